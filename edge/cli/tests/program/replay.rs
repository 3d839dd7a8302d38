//! Replaying dead letters, through the command line and over HTTP.

use std::net::TcpStream;
use std::ops::Range;

use bytes::Bytes;
use client::{Header, Record};
use kafka::messages::share_fetch_request::{AcknowledgementBatch, FetchPartition, FetchTopic};
use kafka::messages::{GroupId, ShareFetchRequest, ShareGroupHeartbeatRequest, TopicName};
use serde_json::{Value, json};
use wire::request::Fetch;

use crate::backup::{json, ok, refused};
use crate::http::client::{Http, with_console};
use crate::process::raw::{RawClient, text};
use crate::process::{Broker, Fixture, node, wait_for};
use crate::security::authentication::kafka_port::{Client, connect, with_kafka};

const REPLAY: &str = "/api/v1/consumer-groups/g/replay";
const REJECT: i8 = 3;

/// A broker on which the share groups `g` and `h` copy their dead records to `dlq`.
struct Scene {
    broker: Broker,
    fixture: Fixture,
    api: Http,
    kafka_port: u16,
}

impl Scene {
    fn start(fixture: Fixture, dead_letter_options: &str) -> Self {
        let (fixture, api) = with_console(fixture);
        let (fixture, kafka_port) = with_kafka(fixture.with("MALACHI_KAFKA_ANONYMOUS_USER", "admin"));
        let mut broker = fixture.start();
        broker.allow_log("dead letter");
        ok(&fixture, &format!("topic create dlq {dead_letter_options}"));
        ok(&fixture, "config set --topic dlq errors.deadletterqueue.group.enable=true");
        for group in ["g", "h"] {
            let configs = "share.auto.offset.reset=earliest errors.deadletterqueue.topic.name=dlq \
                           errors.deadletterqueue.copy.record.enable=true";
            ok(&fixture, &format!("config set --group {group} {configs}"));
        }
        Self { broker, fixture, api, kafka_port }
    }

    fn admin(&self) -> Http {
        self.api.login("admin", "admin123")
    }

    /// Joins the share group, and returns a fetch of all partitions that it is assigned.
    fn subscribe(
        &self,
        group: &'static str,
        topics: &[&'static str],
    ) -> (Client<TcpStream>, ShareFetchRequest) {
        let mut worker = connect(self.kafka_port);
        let mut heartbeat = ShareGroupHeartbeatRequest::default()
            .with_group_id(GroupId(group.into()))
            .with_member_id("worker".into())
            .with_subscribed_topic_names(Some(topics.iter().map(|name| TopicName((*name).into())).collect()));
        let mut assigned = Vec::new();
        wait_for("the assignment", || {
            let response = worker.call(heartbeat.clone()).unwrap();
            heartbeat.member_epoch = if response.error_code == 0 { response.member_epoch } else { 0 };
            assigned = response.assignment.map(|it| it.topic_partitions).unwrap_or_default();
            assigned.len() == topics.len()
        });
        let mut fetch = ShareFetchRequest::default()
            .with_group_id(Some(GroupId(group.into())))
            .with_member_id(Some("worker".into()))
            .with_max_wait_ms(50)
            .with_min_bytes(1)
            .with_max_bytes(1 << 20)
            .with_max_records(100);
        for topic in assigned {
            let partitions =
                topic.partitions.iter().map(|number| FetchPartition::default().with_partition_index(*number));
            fetch.topics.push(
                FetchTopic::default().with_topic_id(topic.topic_id).with_partitions(partitions.collect()),
            );
        }
        (worker, fetch)
    }

    /// Rejects all that the group gets of `topic`, until `dlq` has `total` records.
    fn reject(&self, group: &'static str, topic: &'static str, total: usize) {
        let (mut worker, mut fetch) = self.subscribe(group, &[topic]);
        wait_for("the dead letters", || {
            let response = worker.call(fetch.clone()).unwrap();
            assert_eq!(response.error_code, 0, "{response:?}");
            fetch.share_session_epoch += 1;
            for asked in &mut fetch.topics[0].partitions {
                asked.acknowledgement_batches.clear();
                let answers = response.responses.iter().flat_map(|topic| &topic.partitions);
                for answer in answers.filter(|answer| answer.partition_index == asked.partition_index) {
                    for acquired in &answer.acquired_records {
                        let batch = AcknowledgementBatch::default()
                            .with_first_offset(acquired.first_offset)
                            .with_last_offset(acquired.last_offset)
                            .with_acknowledge_types(vec![REJECT]);
                        asked.acknowledgement_batches.push(batch);
                    }
                }
            }
            self.read("dlq").len() == total
        });
    }

    fn produce(&self, topic: &str, partition: Option<u32>, records: &[Record]) {
        let mut raw = RawClient::logged_in(&self.fixture, "admin");
        for chunk in records.chunks(1000) {
            let batch = wire::request::ProduceBatch::from_produce(wire::request::Produce::new(
                topic.as_bytes(),
                chunk,
            ));
            let request = match partition {
                Some(partition) => wire::Request::ProducePartition { partition, batch },
                None => wire::Request::ProduceBatch(batch),
            };
            raw.request(2, &request);
            let response = raw.reply().decode(request.api_key()).unwrap();
            assert!(matches!(response, wire::Response::Ok(_)), "{response:?}");
        }
    }

    /// All records with their ranges, and without their timestamps. Those of one range are in order.
    fn read(&self, topic: &str) -> Vec<(u64, Record)> {
        node::runtime().block_on(async {
            let client = client::Client::connect(&self.fixture.address(), "admin", "admin123").await.unwrap();
            let mut fetch = Fetch { topic: text(topic), max: 4000, ..Fetch::default() };
            let mut all = Vec::new();
            loop {
                let page = client.fetch(fetch.clone()).await.unwrap();
                for (id, record) in page.ids().zip(page.decode_records().unwrap()) {
                    all.push((id.range.0, Record { timestamp: 0, ..record }));
                }
                if fetch.cursor.replace(page.next_cursor) == fetch.cursor {
                    all.sort_by_key(|(range, _)| *range);
                    return all;
                }
            }
        })
    }

    fn values(&self, topic: &str) -> Vec<String> {
        self.read(topic)
            .iter()
            .map(|(_, record)| String::from_utf8_lossy(&record.value).into_owned())
            .collect()
    }
}

fn record(key: Option<&str>, value: &str, headers: &[(&str, &str)]) -> Record {
    let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let headers = headers.iter().map(|&(name, value)| Header { name: bytes(name), value: bytes(value) });
    Record { key: key.map(bytes), value: bytes(value), timestamp: 0, headers: headers.collect() }
}

/// What anyone can write who may produce to the dead-letter topic.
fn letter(topic: &str, partition: &str, key: &str, value: &str) -> Record {
    let headers = [
        ("__dlq.errors.topic", topic),
        ("__dlq.errors.partition", partition),
        ("__dlq.errors.offset", "0"),
        ("__dlq.errors.group", "g"),
        ("__dlq.errors.delivery.count", "1"),
        ("__dlq.errors.message", "Offset rejected by client."),
    ];
    record(Some(key), value, &headers)
}

/// The rows of a report, as `topic cause letters`.
fn rows(report: &Value) -> Vec<String> {
    let all = ["sent", "skipped"].into_iter().flat_map(|list| report[list].as_array().unwrap());
    let shown = |row: &Value| {
        let cause = row["cause"].as_str().unwrap_or("sent");
        format!("{} {cause} {}", row["topic"].as_str().unwrap_or("-"), row["letters"])
    };
    all.map(shown).collect()
}

#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| text.contains(part)), "{parts:?} in {text}");
}

#[test]
fn real_dead_letters_return_once_to_their_partitions() {
    let scene = Scene::start(Fixture::new(), "--partitions 1");
    let fixture = &scene.fixture;
    ok(fixture, "topic create jobs --partitions 3");
    ok(fixture, "topic create payments --partitions 1");
    let jobs = [
        record(Some("k"), "first", &[("trace", "1"), ("trace", "2")]),
        Record::tombstone("k", 0),
        record(None, "", &[]).into_tombstone(),
        record(None, "", &[]),
        // Its producer tries to redirect it.
        letter("payments", "0", "k", "last"),
    ];
    scene.produce("jobs", Some(2), &jobs);
    scene.reject("g", "jobs", 5);
    ok(fixture, "config set --group h errors.deadletterqueue.copy.record.enable=false");
    scene.reject("h", "jobs", 10);
    scene.produce("dlq", None, &[letter("payments", "0", "k", "forged"), record(None, "stray", &[])]);

    let preview = json(fixture, "group replay g --dry-run");
    assert_eq!(rows(&preview), ["jobs sent 5", "payments other_topic 1"]);
    assert_eq!(preview["other_records"], 6);
    refused(&scene.fixture, "group replay g", &["requires --yes", "Every group of those topics will see"]);
    assert_eq!(scene.read("jobs").len(), 5);

    refused(&scene.fixture, "group replay g", &["Ordered groups among them get each record after its key's"]);
    assert_has(&ok(fixture, "group replay g --yes"), &["jobs\t5\tsent", "sent 5 and skipped 1"]);
    let twice = Vec::from_iter(jobs.iter().chain(&jobs).map(|job| (2, job.clone())));
    assert_eq!(scene.read("jobs"), twice);
    assert_has(&ok(fixture, "group replay g --yes"), &["no new dead letters"]);
    // The other group has its own progress, and no copies.
    assert_eq!(rows(&json(fixture, "group replay h --yes")), ["jobs not_copied 5"]);
    assert_eq!(scene.read("jobs"), twice);
    assert_eq!(scene.read("payments"), []);

    ok(fixture, "group create jobs plain");
    refused(&scene.fixture, "group replay plain", &["wrong_group_kind", "not a share group"]);
    refused(&scene.fixture, "group replay absent", &["no_such_group"]);
    ok(fixture, "config unset --group h errors.deadletterqueue.topic.name --yes");
    refused(&scene.fixture, "group replay h", &["has no dead-letter topic"]);
}

#[test]
fn replay_has_its_callers_permissions_and_passes_nothing_that_can_be_cured() {
    let scene = Scene::start(Fixture::new(), "--partitions 1");
    let fixture = &scene.fixture;
    for topic in ["a", "b", "sealed"] {
        ok(fixture, &format!("topic create {topic} --partitions 1"));
    }
    ok(fixture, "config set --topic b cleanup.policy=compact --yes");
    scene.subscribe("g", &["a", "b", "sealed"]);
    let letters = [letter("a", "0", "k", "1"), letter("b", "0", "k", "2"), letter("a", "0", "k", "3")];
    scene.produce("dlq", None, &letters);

    let ann = scene.admin().new_user("ann", &[], None);
    let preview = || ann.post(REPLAY, json!({ "dry_run": true }));
    assert_has(&preview().body, &["insufficient_permissions", "may not consume the dead-letter topic dlq"]);
    ok(fixture, "acl grant ann consume dlq");
    ok(fixture, "acl grant ann produce a");
    ok(fixture, "acl grant ann consume b");
    let counted = preview().ok();
    assert_eq!(rows(&counted), ["a sent 2", "b permission_denied 1"]);
    let mut as_ann = fixture.cli("group replay g --yes --force --user ann");
    let denied = crate::shell::outcome(as_ann.env("MALACHI_PASS", "test-password")).unwrap_err();
    assert_has(&denied, &["permission_denied", "cannot go to topic b"]);
    assert_eq!(scene.read("a"), []);

    // Each attempt continues exactly where the one before has stopped.
    let send = |force: bool| ann.post(REPLAY, json!({ "end": counted["end"], "force": force }));
    assert_eq!(ann.post(REPLAY, json!({})).status, 400);
    assert_eq!(send(true).error(), "403 errors.auth.insufficient_permissions");
    ok(fixture, "acl grant ann produce b");
    assert_eq!(send(false).error(), "409 errors.group.force_required");
    refused(&scene.fixture, "group replay g --yes --skip-blocked", &["b is compacted", "--force"]);
    assert_eq!(scene.values("a"), ["1"]);
    scene.produce("dlq", None, &[letter("a", "0", "k", "after the preview")]);
    assert_eq!(rows(&send(true).ok()), ["a sent 1", "b sent 1"]);
    assert_eq!(scene.values("a"), ["1", "3"]);
    assert_eq!(scene.values("b"), ["2"]);

    ok(fixture, "topic seal sealed --yes");
    scene.produce("dlq", None, &[letter("a", "1", "k", "5"), letter("sealed", "0", "k", "6")]);
    refused(&scene.fixture, "group replay g --yes", &["no_such_partition", "--skip-blocked"]);
    let report = json(fixture, "group replay g --yes --skip-blocked");
    assert_eq!(rows(&report), ["a sent 1", "a no_such_partition 1", "sealed read_only 1"]);
    assert_eq!(scene.values("a"), ["1", "3", "after the preview"]);
}

#[test]
fn letters_of_other_topics_are_announced_block_nothing_and_can_be_sent_later() {
    let scene = Scene::start(Fixture::new(), "--partitions 1");
    let fixture = &scene.fixture;
    for topic in ["a", "gone", "secret"] {
        ok(fixture, &format!("topic create {topic} --partitions 1"));
    }
    scene.subscribe("g", &["a", "gone"]);
    ok(fixture, "topic delete gone --yes");
    scene.produce(
        "dlq",
        None,
        &["absent", "gone", "secret", "a"].map(|topic| letter(topic, "0", "k", topic)),
    );
    let expected = ["a sent 1", "absent other_topic 1", "gone other_topic 1", "secret other_topic 1"];

    let ann = scene.admin().new_user("ann", &[], None);
    ok(fixture, "acl grant ann consume dlq");
    // She sees no topic of the group, so she must not pass all its letters.
    assert_has(&ann.post(REPLAY, json!({ "dry_run": true })).body, &["no_such_group"]);
    ok(fixture, "acl grant ann produce a");
    assert_eq!(rows(&ann.post(REPLAY, json!({ "dry_run": true })).ok()), expected);
    assert_eq!(rows(&json(fixture, "group replay g --dry-run")), expected);

    let warnings = |command: &str| {
        let output = fixture.cli(command).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    let finding = ["3 letter(s) name topics", "absent, gone, secret."];
    let before = warnings("group replay g --dry-run");
    assert_has(&before, &finding);
    assert_has(&before, &["will pass them"]);
    let after = warnings("group replay g --yes");
    assert_has(&after, &finding);
    assert_has(&after, &["has passed them", "malachi group reset dlq g.dlq-replay --to-time"]);
    assert_eq!(scene.values("a"), ["a"]);

    ok(fixture, "topic undelete gone");
    ok(fixture, "group reset dlq g.dlq-replay --to-time 2h --yes");
    ok(fixture, "group replay g --yes");
    assert_eq!(scene.values("gone"), ["gone"]);
    assert_eq!(scene.read("secret"), []);
}

#[test]
fn replay_waits_for_a_rate_limit_and_sends_each_letter_once() {
    const PARTITIONS: u32 = 16;
    let limited =
        Fixture::new().with("MALACHI_RATE_LIMIT_ENABLED", "true").with("MALACHI_PUBLISH_RATE_LIMIT", "5");
    let scene = Scene::start(limited, "--partitions 1");
    ok(&scene.fixture, &format!("topic create jobs --partitions {PARTITIONS}"));
    scene.subscribe("g", &["jobs"]);
    // Two letters for each partition, and then two more.
    let numbered = |number: u32| letter("jobs", &(number % PARTITIONS).to_string(), "k", &number.to_string());
    scene.produce("dlq", None, &Vec::from_iter((0..32).map(numbered)));
    let ann = scene.admin().new_user("ann", &[], None);
    ok(&scene.fixture, "acl grant ann consume dlq");
    ok(&scene.fixture, "acl grant ann produce jobs");
    let end = ann.post(REPLAY, json!({ "dry_run": true })).ok()["end"].clone();
    wait_for("the last step", || ann.post(REPLAY, json!({ "end": end })).ok()["next"].is_null());
    scene.produce("dlq", None, &Vec::from_iter((32..64).map(numbered)));
    assert_eq!(rows(&json(&scene.fixture, "group replay g --yes")), ["jobs sent 32"]);

    let mut expected = Vec::from_iter(0..64);
    expected.sort_by_key(|number| number % PARTITIONS);
    assert_eq!(scene.values("jobs"), Vec::from_iter(expected.iter().map(u32::to_string)));
    assert_has(&ok(&scene.fixture, "group replay g --yes"), &["no new dead letters"]);
}

#[test]
fn ordered_group_needs_force_and_a_large_record_a_larger_frame() {
    let mut scene = Scene::start(Fixture::new(), "--partitions 1");
    ok(&scene.fixture, "topic create jobs --partitions 1");
    ok(&scene.fixture, "config set --group g malachi.key.order=true");
    scene.subscribe("g", &["jobs"]);
    scene.produce("dlq", None, &[letter("jobs", "0", "k", "small")]);
    refused(&scene.fixture, "group replay g --yes", &["keeps each key in order", "--force"]);
    let admin = scene.admin();
    let end = admin.post(REPLAY, json!({ "dry_run": true })).ok()["end"].clone();
    assert_eq!(admin.post(REPLAY, json!({ "end": end })).error(), "409 errors.group.force_required");
    assert_eq!(rows(&json(&scene.fixture, "group replay g --yes --force")), ["jobs sent 1"]);

    scene.produce("dlq", None, &[letter("jobs", "0", "k", &"x".repeat(100_000))]);
    scene.broker.kill();
    scene.fixture = scene.fixture.with("MALACHI_MAX_FRAME_SIZE", "64KiB");
    scene.broker = scene.fixture.start();
    refused(&scene.fixture, "group replay g --yes --force", &["frame_too_large", "MALACHI_MAX_FRAME_SIZE"]);
}

#[test]
fn long_replay_resumes_after_a_restart_and_keeps_each_keys_order_through_splits() {
    const KEYS: u32 = 50;
    const LETTERS: u32 = 45_000;
    let mut scene = Scene::start(Fixture::new(), "--ranges 1");
    ok(&scene.fixture, "topic create jobs");
    scene.subscribe("g", &["jobs"]);
    let add = |numbers: Range<u32>| {
        let numbered = |number: u32| letter("jobs", "7", &(number % KEYS).to_string(), &number.to_string());
        scene.produce("dlq", None, &Vec::from_iter(numbers.map(numbered)));
    };
    add(0..10_000);
    ok(&scene.fixture, "range split dlq 0 --yes");
    add(10_000..35_000);
    ok(&scene.fixture, "range merge dlq 1 2");
    add(35_000..LETTERS);

    let admin = scene.admin();
    let first = admin.post(REPLAY, json!({ "dry_run": true })).ok();
    assert!(first["next"].is_string(), "one request is bounded: {first}");
    let send = || admin.post(REPLAY, json!({ "end": first["end"] }));
    let mut rival = RawClient::logged_in(&scene.fixture, "admin");
    let join =
        Fetch { topic: text("dlq"), group: text("g.dlq-replay"), member: text("rival"), ..Fetch::default() };
    rival.request(2, &wire::Request::Fetch(join));
    rival.reply();
    assert_eq!(send().error(), "409 errors.group.group_active");
    assert_eq!(scene.read("jobs"), []);
    drop(rival);
    let mut sent = 0;
    wait_for("the rival to be gone", || {
        let response = send();
        if response.status != 409 {
            sent = response.ok()["sent"][0]["letters"].as_u64().unwrap();
        }
        sent > 0
    });

    scene.broker.kill();
    scene.broker = scene.fixture.start();
    let rest = u64::from(LETTERS) - sent;
    assert_eq!(rows(&json(&scene.fixture, "group replay g --yes")), [format!("jobs sent {rest}")]);
    let mut numbers = Vec::from_iter(scene.values("jobs").iter().map(|value| value.parse::<u32>().unwrap()));
    let mut expected = Vec::from_iter(0..LETTERS);
    // A stable sort keeps the order within each key.
    numbers.sort_by_key(|number| number % KEYS);
    expected.sort_by_key(|number| number % KEYS);
    assert!(numbers == expected, "{} records are not each key's letters once and in order", numbers.len());
}
