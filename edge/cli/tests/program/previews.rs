//! A preview or a question says what will really be skipped, repeated, deleted or ignored.

use serde_json::{Value, json};

use crate::backup::{self, command, ok, refused};
use crate::http::client::{Http, with_console};
use crate::http::records::RECORDS;
use crate::process::{Broker, Fixture};

fn start() -> (Fixture, Broker, Http) {
    let (fixture, api) = with_console(Fixture::new());
    let mut broker = fixture.start();
    broker.allow_log("a live value overrides");
    (fixture, broker, api.login("admin", "admin123"))
}

/// What a command that succeeds writes to standard error.
#[track_caller]
fn notes(fixture: &Fixture, line: &str) -> String {
    let output = command(fixture, line).output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{line}: {text}");
    text
}

/// The causes and counts that HTTP predicts for one setting of topic `t`.
fn preview(api: &Http, name: &str, value: Option<&str>) -> Value {
    let found = api.post("/api/v1/config/preview?topic=t", json!({ "settings": { name: value } })).ok();
    found["topics"].as_array().unwrap().iter().map(|loss| json!([loss["cause"], loss["records"]])).collect()
}

#[test]
fn whatever_hastens_compaction_asks_first() {
    let (fixture, _broker, api) = start();
    let fixture = &fixture;
    ok(fixture, "topic create t --partitions 3 --compact --set min.compaction.lag.ms=7d");
    ok(fixture, "topic create empty --compact --set min.compaction.lag.ms=7d");
    for partition in 0..3 {
        ok(fixture, &format!("produce t --sample 100 --key k --partition {partition}"));
    }
    let question =
        ["all but the last record of each key", "topic \"t\": up to 300 records", "requires --yes"];
    for line in [
        "topic alter t --set min.compaction.lag.ms=0",
        "topic alter t --set min.compaction.lag.ms=default",
        "config set --topic t min.compaction.lag.ms=1s",
        "config unset --topic t min.compaction.lag.ms",
    ] {
        refused(fixture, line, &question);
    }
    assert_eq!(preview(&api, "min.compaction.lag.ms", None), json!([["compaction", 300]]));

    // The minimum lag still protects every record, or there is none.
    for line in [
        "topic alter t --set min.compaction.lag.ms=1d",
        "topic alter t --set min.cleanable.dirty.ratio=0.4 --set max.compaction.lag.ms=30d",
        "topic alter empty --set min.compaction.lag.ms=0",
    ] {
        assert_eq!(notes(fixture, line), "", "{line}");
    }

    ok(fixture, "config set log.cleaner.min.compaction.lag.ms=1d");
    ok(fixture, "config unset --topic t min.compaction.lag.ms");
    refused(fixture, "config unset log.cleaner.min.compaction.lag.ms", &question);
    ok(fixture, "config unset log.cleaner.min.compaction.lag.ms --yes");
    for setting in
        ["max.compaction.lag.ms=1s", "min.cleanable.dirty.ratio=0.1", "segment.ms=1s", "segment.bytes=1MiB"]
    {
        refused(fixture, &format!("topic alter t --set {setting}"), &question);
    }
    refused(fixture, "topic alter t --set delete.retention.ms=0", &["older tombstones", "requires --yes"]);
    assert_eq!(preview(&api, "delete.retention.ms", Some("0")), json!([["tombstones", 0]]));
    assert_eq!(preview(&api, "delete.retention.ms", Some("2d")), json!([]));
    assert_eq!(ok(fixture, "consume t").lines().count(), 300);

    ok(fixture, "topic alter t --compact=false");
    assert_eq!(preview(&api, "cleanup.policy", Some("compact")), json!([["compaction", 300]]));
}

#[test]
fn limit_that_a_compacted_topic_ignores_is_not_shown_as_in_effect() {
    let (fixture, _broker, api) = start();
    let fixture = &fixture;
    let warning = "retention.ms=1000 has no effect, because cleanup.policy does not include delete";
    assert!(notes(fixture, "topic create u --compact --set retention.ms=1s").contains(warning));
    ok(fixture, "topic create t --compact");
    ok(fixture, "produce t --sample 5 --key k");
    let predicted = api.post("/api/v1/topics/t/preview", json!({ "retention": "1s" })).ok();
    assert_eq!(predicted, json!({ "topics": [], "ignored": [warning] }));
    assert!(notes(fixture, "topic alter t --retention 1s").contains(warning));
    assert_eq!(ok(fixture, "config get --topic t retention.ms"), "retention.ms\t1000\ttopic (no effect)\n");
    assert!(ok(fixture, "topic describe t").contains("retention.ms\t1000 (no effect)"));
    assert_eq!(api.get("/api/v1/topics/t").ok()["ignored"], json!([warning]));

    refused(fixture, "config set --topic t cleanup.policy=compact,delete", &["5 records", "requires --yes"]);
    ok(fixture, "config set --topic u cleanup.policy=compact,delete");
    assert_eq!(ok(fixture, "config get --topic u retention.ms"), "retention.ms\t1000\ttopic\n");
    assert!(notes(fixture, "config set --topic u cleanup.policy=compact").contains(warning));
}

#[test]
fn removing_what_has_kept_records_asks_first() {
    let (fixture, _broker, _) = start();
    let fixture = &fixture;
    ok(fixture, "topic create t");
    ok(fixture, "policy define forever --max-age off");
    ok(fixture, "policy bind t forever");
    ok(fixture, "produce t --sample 5");
    ok(fixture, "config set retention.undefined.policy.ms=1s");
    refused(fixture, "policy delete forever --force", &["topic \"t\": 5 records", "requires --yes"]);
    ok(fixture, "config unset retention.undefined.policy.ms");
    ok(fixture, "policy delete forever --force");

    refused(fixture, "config set kafka.group.retention.ms=30d", &["even if they have unread records"]);
    ok(fixture, "config set kafka.group.retention.ms=30d --yes");
    ok(fixture, "config set kafka.group.retention.ms=40d");

    ok(fixture, "config set --group jobs errors.deadletterqueue.topic.name=dead");
    let line = "config unset --group jobs errors.deadletterqueue.topic.name";
    refused(fixture, line, &["dead records are discarded", "requires --yes"]);
}

#[test]
fn denied_preview_does_not_pass_for_an_empty_one() {
    let (fixture, _broker, api) = start();
    let fixture = &fixture;
    ok(fixture, "topic create t");
    ok(fixture, "produce t --sample 5");
    api.new_user("ann", &[], None);
    ok(fixture, "acl add allow ann alter_configs --cluster");
    let as_ann = |line: &str| {
        crate::shell::outcome(
            fixture.cli(line).env("MALACHI_USER", "ann").env("MALACHI_PASS", "test-password"),
        )
    };
    let error = as_ann("config set retention.ms=1s").unwrap_err();
    assert!(error.contains("cannot tell which records this change deletes"), "{error}");
    as_ann("config set max.message.bytes=500000").unwrap();
    as_ann("config set retention.ms=30d --yes").unwrap();
}

#[test]
fn reset_counts_skipped_and_repeated_records_apart() {
    let (fixture, _broker, api) = start();
    let fixture = &fixture;
    ok(fixture, "topic create t --partitions 2");
    for (group, partition) in [("g", 0), ("other", 1)] {
        ok(fixture, &format!("produce t --sample 100 --partition {partition}"));
        ok(fixture, &format!("group create t {group}"));
        ok(fixture, &format!("group reset t {group} --partition {partition} --to-offset 50 --yes"));
    }
    let effect = "skips 50 unread record(s) and repeats 50";
    refused(fixture, "group reset t g --to-group other", &[effect, "from 150 to 150"]);
    let body = json!({ "to": "group", "source_group": "other", "dry_run": true });
    let predicted = api.post("/api/v1/topics/t/groups/g/reset", body).ok();
    assert_eq!(predicted["effect"], json!({ "skipped": 50, "repeated": 50, "exact": true }));
    let one = backup::json(fixture, "group reset t g --partition 0 --to-offset 20 --dry-run");
    assert_eq!(one["effect"], json!({ "skipped": 0, "repeated": 30, "exact": true }));
    refused(fixture, "group delete t g", &["skips 150 unread record(s)"]);
    assert!(ok(fixture, "group reset t g --to-group other --yes").contains(effect));
}

#[test]
fn reset_of_an_elastic_topic_counts_across_a_split() {
    let (fixture, _broker, _) = start();
    let fixture = &fixture;
    ok(fixture, "topic create t");
    ok(fixture, "produce t --sample 10");
    ok(fixture, "group create t g --to-end");
    ok(fixture, "range split t 0 --yes");
    ok(fixture, "produce t --sample 30");
    let effect =
        |to: &str| backup::json(fixture, &format!("group reset t g {to} --dry-run"))["effect"].take();
    assert_eq!(effect("--to-end"), json!({ "skipped": 30, "repeated": 0, "exact": true }));
    assert_eq!(effect("--to-start"), json!({ "skipped": 0, "repeated": 10, "exact": true }));
}

#[test]
fn no_preview_counts_the_jump_of_a_restored_topic() {
    let (fixture, _broker, api) = start();
    let fixture = &fixture;
    let dir = fixture.dir.path().join("backup").display().to_string();
    ok(fixture, "topic create t --partitions 2");
    ok(fixture, "produce t --sample 5 --partition 0");
    ok(fixture, "group create t g");
    ok(fixture, &format!("backup create {dir}"));
    ok(fixture, "topic delete t --yes");
    ok(fixture, &format!("restore {dir} --topic t"));
    ok(fixture, "produce t --sample 4 --partition 0");
    let end = backup::json(fixture, "topic partitions t")[0]["end_offset"].take();
    assert!(end.as_str().unwrap().parse::<u64>().unwrap() > 9, "{end}");

    assert_eq!(preview(&api, "cleanup.policy", Some("compact")), json!([["compaction", 9]]));
    assert_eq!(preview(&api, "retention.ms", Some("1s")), json!([["retention", 9]]));
    let effect = |to: &str| backup::json(fixture, &format!("group reset t g {to} --yes"))["effect"].take();
    assert_eq!(effect("--to-end"), json!({ "skipped": 9, "repeated": 0, "exact": true }));
    assert_eq!(effect("--to-start"), json!({ "skipped": 0, "repeated": 9, "exact": true }));
}

#[test]
fn delete_key_promises_removal_only_on_a_compacted_topic() {
    let (fixture, _broker, api) = start();
    let fixture = &fixture;
    ok(fixture, "topic create t");
    ok(fixture, "produce t --sample 1 --key k");
    let by_http = || api.post(&format!("{RECORDS}/delete-key"), json!({ "key": "k", "dry_run": true })).ok();
    refused(fixture, "topic delete-key t k", &["not compacted, so a tombstone removes nothing"]);
    assert_eq!(by_http()["compacted"], false);
    ok(fixture, "topic alter t --compact --yes");
    refused(fixture, "topic delete-key t k", &["until compaction removes them"]);
    assert_eq!(by_http()["compacted"], true);
}

/// A search in each batch or request would make a stream of tombstones cost the square of its length.
#[test]
fn produced_tombstone_reads_nothing_and_only_delete_key_searches_the_topic() {
    let (fixture, _broker, api) = start();
    let fixture = &fixture;
    ok(fixture, "topic create t --partitions 4 --compact");
    let elsewhere = (types::keyspace::KeyHash::murmur2(4).unwrap().of(b"k") + 1) % 4;
    ok(fixture, &format!("produce t --sample 1 --key k --partition {elsewhere}"));
    let input = fixture.dir.path().join("input");
    crate::process::write(&input, "k:\n");
    ok(fixture, &format!("produce t --file {} -K: --tombstones", input.display()));
    api.post(RECORDS, json!({ "records": [{ "key": "k", "tombstone": true }] })).ok();
    assert_eq!(ok(fixture, "consume t --json").lines().count(), 3);
    let deleted = backup::json(fixture, "topic delete-key t k --yes")["deleted"].take();
    assert_eq!((&deleted[0]["partition"], &deleted[1]), (&json!(elsewhere), &Value::Null));
}
