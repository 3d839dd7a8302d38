//! Replaying dead letters, through the command line and over HTTP.

use std::net::TcpStream;
use std::ops::Range;
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use client::{Header, Record};
use kafka::batch::{Codec, Producer};
use kafka::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use kafka::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka::messages::share_fetch_request::{AcknowledgementBatch, FetchPartition, FetchTopic};
use kafka::messages::{
    DeleteRecordsRequest, EndTxnRequest, GroupId, InitProducerIdRequest, ProduceRequest, ShareFetchRequest,
    ShareGroupHeartbeatRequest, TopicName, TransactionalId,
};
use serde_json::{Value, json};
use wire::request::Fetch;

use crate::backup::{json, ok, refused};
use crate::http::client::{Http, with_console};
use crate::process::raw::{RawClient, text};
use crate::process::{Broker, Fixture, node, wait_for};
use crate::security::authentication::kafka_port::{Client, connect, with_kafka};

const REPLAY: &str = "/api/v1/consumer-groups/g/replay";
const ACCEPT: i8 = 1;
const REJECT: i8 = 3;

/// A broker on which the share groups `g` and `h` have the dead-letter topic `dlq`.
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
            let configs = "share.auto.offset.reset=earliest errors.deadletterqueue.topic.name=dlq";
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
            .with_max_records(2000);
        for topic in assigned {
            let partitions =
                topic.partitions.iter().map(|number| FetchPartition::default().with_partition_index(*number));
            fetch.topics.push(
                FetchTopic::default().with_topic_id(topic.topic_id).with_partitions(partitions.collect()),
            );
        }
        (worker, fetch)
    }

    /// Acknowledges all that the group gets of `topic`, which must be at least `count` jobs. Returns their values.
    fn work(
        &self,
        group: &'static str,
        topic: &'static str,
        acknowledgement: i8,
        count: usize,
    ) -> Vec<String> {
        let (mut worker, mut fetch) = self.subscribe(group, &[topic]);
        let mut jobs = Vec::new();
        wait_for("the jobs", || {
            let response = worker.call(fetch.clone()).unwrap();
            assert_eq!(response.error_code, 0, "{response:?}");
            fetch.share_session_epoch += 1;
            let before = jobs.len();
            for asked in &mut fetch.topics[0].partitions {
                asked.acknowledgement_batches.clear();
                let answers = response.responses.iter().flat_map(|topic| &topic.partitions);
                for answer in answers.filter(|answer| answer.partition_index == asked.partition_index) {
                    assert_eq!(answer.acknowledge_error_code, 0, "{answer:?}");
                    let fetched =
                        kafka::client::fetched(answer.records.as_deref().unwrap_or_default()).unwrap();
                    for acquired in &answer.acquired_records {
                        assert_eq!(acquired.delivery_count, 1, "{acquired:?}");
                        let offsets = acquired.first_offset..=acquired.last_offset;
                        for job in fetched.records.iter().filter(|job| offsets.contains(&job.offset)) {
                            jobs.push(
                                String::from_utf8_lossy(job.value.as_deref().unwrap_or_default())
                                    .into_owned(),
                            );
                        }
                        let batch = AcknowledgementBatch::default()
                            .with_first_offset(acquired.first_offset)
                            .with_last_offset(acquired.last_offset)
                            .with_acknowledge_types(vec![acknowledgement]);
                        asked.acknowledgement_batches.push(batch);
                    }
                }
            }
            jobs.len() >= count && jobs.len() == before
        });
        jobs
    }

    /// Rejects `count` jobs, and waits for their letters.
    fn reject(&self, group: &'static str, topic: &'static str, count: usize) {
        let total = self.read("dlq").len() + count;
        assert_eq!(self.work(group, topic, REJECT, count).len(), count);
        wait_for("the dead letters", || self.read("dlq").len() == total);
    }

    /// The group `g` must get these jobs of the topic `jobs`, in any order, and no others.
    #[track_caller]
    fn expect_jobs(&self, expected: &[&str]) {
        let mut jobs = self.work("g", "jobs", ACCEPT, expected.len());
        jobs.sort_unstable();
        assert_eq!(jobs, expected);
    }

    /// Appends a record to partition 0 of `jobs`, in a transaction that stays open without `is_commit`.
    fn transact(&self, id: &'static str, value: &str, is_commit: Option<bool>) {
        let mut client = connect(self.kafka_port);
        let id = TransactionalId(id.into());
        let init = InitProducerIdRequest::default()
            .with_transactional_id(Some(id.clone()))
            .with_transaction_timeout_ms(600_000);
        let mut producer = Producer { id: 0, epoch: 0, base_sequence: 0 };
        wait_for("a producer id", || {
            let issued = client.call_in(5, init.clone()).unwrap();
            producer.id = issued.producer_id.0;
            producer.epoch = issued.producer_epoch;
            issued.error_code == 0
        });
        let records = [kafka::batch::Record::new(now_ms().cast_signed(), None, Some(value.as_bytes()))];
        let batch = kafka::client::batch(&records, Codec::None, Some(producer));
        let partition = PartitionProduceData::default().with_records(Some(batch));
        let topic = TopicProduceData::default()
            .with_name(TopicName("jobs".into()))
            .with_partition_data(vec![partition]);
        let produce = ProduceRequest::default()
            .with_transactional_id(Some(id.clone()))
            .with_acks(-1)
            .with_topic_data(vec![topic]);
        wait_for("the append", || {
            client.call_in(12, produce.clone()).unwrap().responses[0].partition_responses[0].error_code == 0
        });
        let Some(is_commit) = is_commit else { return };
        let end = EndTxnRequest::default()
            .with_transactional_id(id)
            .with_producer_id(producer.id.into())
            .with_producer_epoch(producer.epoch)
            .with_committed(is_commit);
        wait_for("the transaction's end", || client.call_in(5, end.clone()).unwrap().error_code == 0);
    }

    /// Deletes the records of `jobs` below `offset` of partition 0.
    fn trim(&self, offset: i64) {
        let mut topic = DeleteRecordsTopic::default().with_name(TopicName("jobs".into()));
        topic.partitions.push(DeleteRecordsPartition::default().with_offset(offset));
        let request = DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
        let mut client = connect(self.kafka_port);
        wait_for("the deletion", || {
            client.call(request.clone()).unwrap().topics[0].partitions[0].error_code == 0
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

/// Records whose keys are their values.
fn jobs(values: &[&str]) -> Vec<Record> {
    values.iter().map(|value| record(Some(value), value, &[])).collect()
}

fn now_ms() -> u64 {
    u64::try_from(UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap()
}

/// What release 0.6 writes, and what anyone can write who may produce to the dead-letter topic.
fn letter(topic: &str, offset: u32) -> Record {
    let offset = offset.to_string();
    let headers = [
        ("__dlq.errors.topic", topic),
        ("__dlq.errors.partition", "0"),
        ("__dlq.errors.offset", &offset),
        ("__dlq.errors.group", "g"),
        ("__dlq.errors.delivery.count", "1"),
        ("__dlq.errors.message", "Offset rejected by client."),
    ];
    Record { timestamp: now_ms(), ..record(Some(&offset), "copy", &headers) }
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
fn only_the_group_gets_its_jobs_again_and_once_for_each_death() {
    let scene = Scene::start(Fixture::new(), "--partitions 1");
    let fixture = &scene.fixture;
    ok(fixture, "topic create jobs --partitions 3");
    scene.produce("jobs", Some(2), &jobs(&["a", "b", "c", "d", "e"]));
    scene.reject("g", "jobs", 5);
    scene.reject("h", "jobs", 5);
    // A failover can write a letter twice.
    let first = Record { timestamp: now_ms(), ..scene.read("dlq").remove(0).1 };
    scene.produce("dlq", None, &[first, letter("payments", 0), record(None, "stray", &[])]);

    let preview = json(fixture, "group replay g --dry-run");
    assert_eq!(rows(&preview), ["jobs sent 5", "payments other_topic 1"]);
    assert_eq!(preview["other_records"], 6);
    refused(fixture, "group replay g", &["requires --yes", "to this group alone"]);

    assert_eq!(rows(&json(fixture, "group replay g --key b --yes"))[0], "jobs sent 1");
    assert_eq!(rows(&json(fixture, "group replay g --partition 2 --offset 1-2 --yes")), ["jobs sent 1"]);
    assert_has(&ok(fixture, "group replay g --until 1h --yes"), &["no new dead letters"]);
    scene.expect_jobs(&["b", "c"]);

    assert_has(&ok(fixture, "group replay g --since 1h --yes"), &["jobs\t3\tsent", "sent 3 and skipped 1"]);
    scene.reject("g", "jobs", 3);
    // As if a replay had ended before it stored its position.
    ok(fixture, "group reset dlq g.dlq-replay --to-time 2h --yes");
    assert_eq!(rows(&json(fixture, "group replay g --yes"))[0], "jobs sent 3");
    scene.expect_jobs(&["a", "d", "e"]);
    assert_has(&ok(fixture, "group replay g --yes"), &["no new dead letters"]);
    assert_eq!(scene.values("jobs").len(), 5);
    assert_eq!(scene.work("h", "jobs", ACCEPT, 0), [""; 0]);

    ok(fixture, "group create jobs plain");
    refused(fixture, "group replay plain", &["wrong_group_kind", "not a share group"]);
    refused(fixture, "group replay absent", &["no_such_group"]);
    ok(fixture, "config unset --group h errors.deadletterqueue.topic.name --yes");
    refused(fixture, "group replay h", &["has no dead-letter topic"]);
}

#[test]
fn replay_needs_only_the_right_to_consume_and_passes_nothing_that_can_be_cured() {
    let scene = Scene::start(Fixture::new(), "--partitions 1");
    let fixture = &scene.fixture;
    for topic in ["jobs", "other", "secret"] {
        ok(fixture, &format!("topic create {topic} --partitions 1"));
        scene.produce(topic, None, &jobs(&["a"]));
    }
    scene.reject("g", "other", 1);
    scene.reject("g", "jobs", 1);
    scene.produce("dlq", None, &[letter("secret", 0), letter("absent", 0)]);

    let ann = scene.admin().new_user("ann", &[], None);
    let preview = || ann.post(REPLAY, json!({ "dry_run": true }));
    assert_has(&preview().body, &["insufficient_permissions", "may not consume the dead-letter topic dlq"]);
    ok(fixture, "acl grant ann consume dlq");
    // She sees no topic of the group, so she must not pass all its letters.
    assert_has(&preview().body, &["no_such_group"]);
    ok(fixture, "acl grant ann consume jobs");
    ok(fixture, "acl grant ann produce other");
    let counted = preview().ok();
    let forged = ["absent other_topic 1", "secret other_topic 1"];
    assert_eq!(rows(&counted), [["jobs sent 1", "other permission_denied 1"], forged].concat());
    let warned = fixture.cli("group replay g --dry-run").output().unwrap();
    assert_has(&String::from_utf8(warned.stderr).unwrap(), &["absent, secret.", "will pass them"]);

    let send = || {
        let mut body = json!({ "end": counted["end"] });
        loop {
            let response = ann.post(REPLAY, body.clone());
            if response.status != 200 {
                return Err(response.error());
            }
            body["after"] = response.ok()["next"].clone();
            if body["after"].is_null() {
                return Ok(());
            }
        }
    };
    assert_eq!(ann.post(REPLAY, json!({})).status, 400);
    assert!(send().is_err());
    scene.expect_jobs(&["a"]);
    let copies = ann.post(REPLAY, json!({ "dry_run": true, "to_topic": "jobs" }));
    assert_has(&copies.body, &["may not produce to topic jobs"]);
    ok(fixture, "acl grant ann consume other");
    assert_eq!(send(), Ok(()));
    assert_eq!(scene.work("g", "other", ACCEPT, 1), ["a"]);
    scene.expect_jobs(&[]);
}

#[test]
fn removed_records_fail_the_replay_and_their_copies_can_go_to_a_topic() {
    let scene = Scene::start(Fixture::new(), "--partitions 1");
    let fixture = &scene.fixture;
    ok(fixture, "topic create jobs --partitions 1");
    ok(fixture, "topic create retry --partitions 2");
    scene.produce("jobs", None, &jobs(&["bare"]));
    scene.reject("g", "jobs", 1);
    ok(fixture, "config set --group g errors.deadletterqueue.copy.record.enable=true");
    scene.produce("jobs", None, &[record(Some("k"), "gone", &[("trace", "1")]), record(None, "kept", &[])]);
    scene.reject("g", "jobs", 2);
    scene.trim(2);

    refused(fixture, "group replay g --dry-run", &["no_such_record"]);
    refused(fixture, "group replay g --yes", &["retention or compaction", "--to-topic"]);
    scene.expect_jobs(&["kept"]);
    for _ in 0..2 {
        refused(fixture, "group replay g --yes --to-topic retry", &["has no copy"]);
        let copies = Vec::from_iter(scene.read("retry").into_iter().map(|(_, copy)| copy));
        assert_eq!(
            copies,
            [record(Some("k"), "gone", &[("trace", "1"), ("malachi-dlq-replayed", "jobs/0/1")])]
        );
    }
    assert_eq!(rows(&json(fixture, "group replay g --yes --skip-blocked")), ["jobs removed 1"]);
    assert_has(&ok(fixture, "group replay g --yes"), &["no new dead letters"]);
    scene.expect_jobs(&[]);
}

#[test]
fn record_of_a_transaction_is_copied_only_if_that_has_committed() {
    let scene = Scene::start(Fixture::new(), "--partitions 1");
    let fixture = &scene.fixture;
    ok(fixture, "topic create jobs --partitions 1");
    ok(fixture, "topic create retry --partitions 1");
    ok(fixture, "config set --group g errors.deadletterqueue.copy.record.enable=true");
    scene.transact("x", "aborted", Some(false));
    scene.reject("g", "jobs", 1);
    scene.transact("y", "committed", Some(true));
    scene.transact("z", "open", None);
    scene.reject("g", "jobs", 2);

    wait_for("the copy", || {
        refused(fixture, "group replay g --yes --to-topic retry", &["transaction that has not committed"]);
        !scene.values("retry").is_empty()
    });
    assert_eq!(scene.values("retry"), ["committed"]);
    // The group reads uncommitted records, so it gets them as it did before.
    assert_eq!(rows(&json(fixture, "group replay g --yes")), ["jobs sent 2"]);
    scene.reject("g", "jobs", 2);
    assert!(!scene.values("jobs").iter().any(|value| value != "committed"));

    ok(fixture, "topic delete jobs --yes");
    refused(fixture, "group replay g --yes --to-topic retry", &["transaction that has not committed"]);
    assert_eq!(scene.values("retry"), ["committed"]);
}

#[test]
fn ordered_group_needs_force_and_gets_its_jobs_across_a_split() {
    let scene = Scene::start(Fixture::new(), "--partitions 1");
    let fixture = &scene.fixture;
    ok(fixture, "topic create jobs --ranges 1");
    ok(fixture, "config set --group g malachi.key.order=true");
    let values = ["a", "b", "c", "d", "e", "f", "g", "h"];
    scene.produce("jobs", None, &jobs(&values));
    scene.reject("g", "jobs", values.len());
    scene.produce("jobs", None, &[record(Some("a"), "newer", &[])]);
    scene.expect_jobs(&["newer"]);

    refused(fixture, "group replay g --yes", &["keeps each key in order", "--force"]);
    let admin = scene.admin();
    let end = admin.post(REPLAY, json!({ "dry_run": true })).ok()["end"].clone();
    assert_eq!(admin.post(REPLAY, json!({ "end": end })).error(), "409 errors.group.force_required");
    assert_eq!(rows(&json(fixture, "group replay g --yes --force --key a")), ["jobs sent 1"]);
    scene.expect_jobs(&["a"]);
    ok(fixture, "range split jobs 0 --yes");
    assert_eq!(rows(&json(fixture, "group replay g --yes --force")), ["jobs sent 7"]);
    scene.expect_jobs(&values[1..]);
}

#[test]
fn letters_count_for_a_restored_topic_but_not_for_a_recreated_one() {
    let scene = Scene::start(Fixture::new(), "--partitions 1");
    let fixture = &scene.fixture;
    ok(fixture, "topic create jobs --partitions 1");
    scene.produce("jobs", None, &jobs(&["a", "b", "c"]));
    scene.reject("g", "jobs", 3);
    ok(fixture, "group replay g --key a --yes");
    scene.expect_jobs(&["a"]);
    ok(fixture, "group replay g --key b --yes");
    let backup = tempfile::tempdir().unwrap();
    ok(fixture, &format!("backup create {}", backup.path().display()));

    ok(fixture, "topic delete jobs --yes");
    ok(fixture, &format!("restore {} --topic jobs", backup.path().display()));
    assert_eq!(rows(&json(fixture, "group replay g --offset 0-2 --yes")), ["jobs sent 1"]);
    scene.reject("g", "jobs", 2);

    scene.produce("dlq", None, &[Record { timestamp: 1, ..letter("jobs", 0) }]);
    ok(fixture, "topic delete jobs --yes");
    ok(fixture, "topic create jobs --partitions 1");
    scene.produce("jobs", None, &jobs(&["x", "y", "z"]));
    scene.expect_jobs(&["x", "y", "z"]);
    refused(fixture, "group replay g --yes", &["earlier topic of this name"]);
    assert_eq!(rows(&json(fixture, "group replay g --yes --skip-blocked")), ["jobs earlier_topic 3"]);
    scene.expect_jobs(&[]);
}

#[test]
fn replay_waits_for_the_upgrade() {
    let scene = Scene::start(Fixture::new().with("MALACHI_RA_MACHINE_VERSION", "6"), "--partitions 1");
    ok(&scene.fixture, "topic create jobs --partitions 1");
    scene.produce("jobs", None, &jobs(&["a"]));
    scene.reject("g", "jobs", 1);
    assert!(scene.read("dlq")[0].1.headers.iter().all(|header| header.name != "malachi-dlq-topic-id"));
    refused(&scene.fixture, "group replay g --yes", &["upgrade_pending", "malachi upgrade finalize"]);
}

#[test]
fn replay_goes_on_as_room_appears() {
    /// The unfinished offsets that a topic's only user may have.
    const ROOM: i64 = 131_072;
    let scene = Scene::start(Fixture::new(), "--partitions 1");
    let fixture = &scene.fixture;
    ok(fixture, "topic create jobs --partitions 14");
    ok(
        fixture,
        "config set --group g share.partition.max.record.locks=10000 share.record.lock.duration.ms=3600000",
    );
    scene.produce("jobs", Some(0), &jobs(&["a", "b", "c"]));
    scene.reject("g", "jobs", 3);
    let blanks = vec![record(None, "", &[]); 10_000];
    for partition in 0..14 {
        scene.produce("jobs", Some(partition), &blanks);
    }
    let (mut worker, mut fetch) = scene.subscribe("g", &["jobs"]);
    let mut held = Vec::new();
    let mut count = 0;
    wait_for("the locks", || {
        let response = worker.call(fetch.clone().with_max_records(100_000)).unwrap();
        fetch.share_session_epoch += 1;
        for answer in response.responses.iter().flat_map(|topic| &topic.partitions) {
            for acquired in &answer.acquired_records {
                count += acquired.last_offset + 1 - acquired.first_offset;
                held.push((answer.partition_index, acquired.first_offset));
            }
        }
        count >= ROOM
    });

    let admin = scene.admin();
    let end = admin.post(REPLAY, json!({ "dry_run": true })).ok()["end"].clone();
    let send = || admin.post(REPLAY, json!({ "end": end })).ok();
    let full = send();
    assert_eq!((rows(&full).len(), full["waiting"].as_bool()), (0, Some(true)), "{full}");

    let mut replay = fixture.cli("group replay g --yes --json");
    let replay = std::thread::spawn(move || replay.output().unwrap());
    let (partition, first) = held[0];
    let accepted = AcknowledgementBatch::default()
        .with_first_offset(first)
        .with_last_offset(first + 2)
        .with_acknowledge_types(vec![ACCEPT]);
    let asked = fetch.topics[0].partitions.iter_mut().find(|asked| asked.partition_index == partition);
    asked.unwrap().acknowledgement_batches.push(accepted);
    worker.call(fetch.with_max_records(0)).unwrap();
    wait_for("the replay", || replay.is_finished());
    assert_eq!(rows(&serde_json::from_slice(&replay.join().unwrap().stdout).unwrap()), ["jobs sent 3"]);
}

#[test]
fn long_replay_follows_splits_and_resumes_after_a_restart() {
    const LETTERS: u32 = 22_000;
    let mut scene = Scene::start(Fixture::new(), "--ranges 1");
    ok(&scene.fixture, "topic create jobs --partitions 1");
    ok(&scene.fixture, "config set --group g share.auto.offset.reset=latest");
    scene.produce("jobs", None, &Vec::from_iter((0..=LETTERS).map(|it| record(None, &it.to_string(), &[]))));
    scene.subscribe("g", &["jobs"]);
    let add = |offsets: Range<u32>| {
        scene.produce("dlq", None, &Vec::from_iter(offsets.map(|it| letter("jobs", it))))
    };
    add(0..LETTERS - 2000);
    ok(&scene.fixture, "range split dlq 0 --yes");
    add(LETTERS - 2000..LETTERS - 1000);
    ok(&scene.fixture, "range merge dlq 1 2");
    add(LETTERS - 1000..LETTERS);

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
    let values = scene.work("g", "jobs", ACCEPT, LETTERS as usize);
    let mut numbers = Vec::from_iter(values.iter().map(|value| value.parse::<u32>().unwrap()));
    numbers.sort_unstable();
    assert!(numbers.iter().copied().eq(0..LETTERS), "{} jobs are not each letter's once", numbers.len());
}
