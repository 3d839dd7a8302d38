//! Partitions and offsets in the HTTP API and on the command line.

use serde_json::{Value, json};

use super::client::{Http, with_console};
use super::records::{FORBIDDEN, RECORDS, get, numbers, read, records};
use crate::backup::{self, ok, refused};
use crate::process::node::runtime;
use crate::process::{Broker, Fixture, wait_for};

const PARTITIONS: &str = "/api/v1/topics/t/partitions";

fn start() -> (Fixture, Broker, Http) {
    let (fixture, api) = with_console(Fixture::new());
    let broker = fixture.start();
    (fixture, broker, api.login("admin", "admin123"))
}

/// Creates `t` with four partitions of five records. The value at partition 3, offset 2 is 32.
fn fill(fixture: &Fixture, api: &Http) {
    ok(fixture, "topic create t --partitions 4");
    for partition in 0..4_u32 {
        let values = (0..5_u32).map(|offset| json!({ "value": 10 * partition + offset }));
        api.post(RECORDS, json!({ "partition": partition, "records": values.collect::<Value>() })).ok();
    }
}

#[test]
fn a_record_shows_its_offset_and_is_found_by_it() {
    let (fixture, _broker, api) = start();
    fill(&fixture, &api);
    let record = api.get(&format!("{PARTITIONS}/3/offsets/2")).ok();
    assert_eq!(json!([record["value"], record["partition"], record["offset"]]), json!(["32", 3, "2"]));
    assert!(records(&read(&api, "limit=7")).any(|listed| *listed == record));
    for (order, expected) in
        [("log", vec![32, 33, 34]), ("oldest", vec![32, 33, 34]), ("newest", vec![31, 30])]
    {
        assert_eq!(numbers(&read(&api, &format!("order={order}&partition=3&offset=2&limit=1"))), expected);
    }
    assert_eq!(numbers(&read(&api, "partition=0&limit=2")), [0, 1, 2, 3, 4]);
    let event = api.events(&format!("{RECORDS}/tail?partition=3&offset=2")).next().unwrap();
    assert_eq!(event.data["records"][0], record);

    assert_eq!(ok(&fixture, "consume t --at 3:2"), "32\n");
    assert!(ok(&fixture, "consume t --at 3:2 --format full").contains("partition=3 offset=2 "));
    assert_eq!(ok(&fixture, "consume t --partition 3 --offset 3 --print-offsets"), "3:3\t33\n3:4\t34\n");
    assert_eq!(ok(&fixture, "consume t --partition 1 --last 1"), "14\n");
    assert_eq!(ok(&fixture, "consume t --partition 1 --offset 5"), "");

    refused(&fixture, "consume t --at 3:5", &["no_such_record", "next offset of partition 3 is 5"]);
    refused(&fixture, "consume t --partition 4", &["no_such_partition", "last one is 3"]);
    assert_eq!(get(&api, "partition=3&offset=6").error(), "400 errors.records.position_beyond_end");
    for query in ["offset=1", "partition=1&offset=-1", "partition=1&offset=1&from=5", "partition=1&group=g"] {
        assert_eq!(get(&api, query).error(), "400 errors.request.invalid_request", "{query}");
    }
    assert_eq!(api.post(RECORDS, json!({ "records": [{ "value": "", "partition": 1 }] })).status, 400);
    assert_eq!(api.post(RECORDS, json!({ "records": [record] })).status, 200);
}

#[test]
fn a_copy_keeps_its_partition_in_a_topic_of_the_same_size() {
    let (fixture, _broker, api) = start();
    ok(&fixture, "topic create t --partitions 4");
    for partition in [3, 0, 2] {
        api.post(RECORDS, json!({ "partition": partition, "records": [{ "key": "k", "value": partition }] }))
            .ok();
    }
    let mut originals: Vec<Value> = records(&read(&api, "order=log")).cloned().collect();
    originals.sort_by_key(|record| std::cmp::Reverse(record["partition"].as_u64()));
    let copy = |topic: &str, count: u32| {
        ok(&fixture, &format!("topic create {topic} --partitions {count}"));
        let path = format!("/api/v1/topics/{topic}/records");
        let stored = api.post(&path, json!({ "records": originals })).ok();
        let ids = stored["ids"].as_array().unwrap().iter();
        let copies = ids.map(|id| api.get(&format!("{path}/{}", id.as_str().unwrap())).ok());
        Vec::from_iter(copies.map(|record| record["partition"].as_u64().unwrap()))
    };
    assert_eq!(copy("same", 4), [3, 2, 0]);
    let hashed = copy("larger", 5);
    assert_eq!(hashed, [hashed[0]; 3]);
}

#[test]
fn a_copy_and_a_new_record_of_one_key_keep_their_order() {
    let (fixture, _broker, api) = start();
    ok(&fixture, "topic create t --partitions 4");
    let record = |value: &str| json!({ "key": "k", "value": value });
    api.post(RECORDS, json!({ "records": [record("copy")] })).ok();
    let copy = records(&read(&api, "order=log")).next().unwrap().clone();
    api.post(RECORDS, json!({ "records": [copy, record("new"), copy, record("last")] })).ok();
    let page = read(&api, "order=log");
    let values = Vec::from_iter(records(&page).map(|record| record["value"].as_str().unwrap()));
    assert_eq!(values, ["copy", "copy", "new", "copy", "last"]);
}

#[test]
fn a_viewer_gets_the_partition_table_but_no_record() {
    let (fixture, _broker, api) = start();
    fill(&fixture, &api);
    let viewer = api.new_user("viewer", &[], Some("viewer"));
    let all = viewer.get(PARTITIONS).ok()["items"].take();
    assert_eq!(backup::json(&fixture, "topic partitions t"), all);
    let page = viewer.get(&format!("{PARTITIONS}?after=1&limit=1")).ok();
    assert_eq!(page, json!({ "items": [all[2]], "next": "2" }));
    let leader = all[3]["leader"].as_u64().unwrap();
    assert!(
        ok(&fixture, "topic partitions t").ends_with(&format!("3\t0\t5\t5\t{leader}\t{leader}\t{leader}\n"))
    );
    let notes = backup::command(&fixture, "topic partitions t").output().unwrap().stderr;
    assert!(String::from_utf8_lossy(&notes).contains(&format!("broker ids: {leader} is ")));
    assert_eq!(viewer.get(&format!("{PARTITIONS}/3/offsets/2")).error(), FORBIDDEN);
}

#[test]
fn offsets_beyond_53_bits_are_exact_and_missing_ones_are_explained() {
    use kafka::batch::{Builder, Record};
    const START: u64 = (1 << 53) + 1;
    let (fixture, _broker, api) = start();
    let mut batch = Builder::new(START.cast_signed(), 0);
    batch.push(START.cast_signed(), &Record::new(1, None, Some("first".as_bytes())));
    batch.push(START.cast_signed() + 2, &Record::new(1, None, Some("third".as_bytes())));
    let batches = [batch.finish(None)].concat();
    runtime().block_on(async {
        let client = client::Client::connect(&fixture.address(), "admin", "admin123").await.unwrap();
        let import = client.import("t", "elsewhere");
        import.create(&[START], &[], false).await.unwrap();
        import.append(0, START..START + 3, batches.into()).await.unwrap();
    });
    let at = |offset: u64| api.get(&format!("{PARTITIONS}/0/offsets/{offset}"));
    assert_eq!(at(START).ok()["offset"], "9007199254740993");
    assert_eq!(api.get(PARTITIONS).ok()["items"][0]["start_offset"], "9007199254740993");
    assert_eq!(backup::json(&fixture, &format!("consume t --at 0:{START}"))["offset"], "9007199254740993");
    for (offset, status, text) in [
        (START - 1, 410, "no longer retained"),
        (START + 1, 410, "Compaction"),
        (u64::MAX, 404, "not written yet"),
    ] {
        let response = at(offset);
        assert!(response.status == status && response.body.contains(text), "{offset}: {response:?}");
    }
    assert_eq!(ok(&fixture, &format!("consume t --partition 0 --offset {}", START + 1)), "third\n");
    refused(&fixture, "consume t --partition 0 --offset 0", &["record_expired"]);
}

#[test]
fn a_reset_of_one_partition_leaves_the_others() {
    let (fixture, _broker, api) = start();
    fill(&fixture, &api);
    ok(&fixture, "group create t g --to-end");
    let reset = |body: Value| api.post("/api/v1/topics/t/groups/g/reset", body);
    assert_eq!(reset(json!({ "to": "start", "partition": 2, "dry_run": true })).ok()["lag_after"], 5);
    assert_eq!(reset(json!({ "to": "offset", "partition": 0, "offset": "4" })).ok()["lag_after"], 1);
    assert_eq!(backup::json(&fixture, "group reset t g --partition 3 --to-offset 3 --yes")["lag_after"], 3);
    refused(&fixture, "group reset t g --partition 3 --to-offset 6 --yes", &["not written yet"]);
    refused(&fixture, "group reset t g --to-offset 1 --yes", &["--partition"]);
    refused(&fixture, "group reset t g --partition 1 --to-offset 1 --to-start --yes", &["--to-start"]);
    assert_eq!(reset(json!({ "to": "offset", "offset": 1 })).status, 400);
    assert_eq!(reset(json!({ "to": "start", "partition": 1, "offset": 1 })).status, 400);
    let mut unread = numbers(&read(&api, "group=g"));
    unread.sort_unstable();
    assert_eq!(unread, [4, 33, 34]);

    let group = api.get("/api/v1/topics/t/groups/g").ok();
    assert_eq!(group["ranges"][0]["partition"], 0);
    assert_eq!(group["ranges"][0]["committed_offset"], "4");
    assert_eq!(group["ranges"][0]["end_offset"], "5");
    let described = fixture.run("group describe t g").unwrap();
    let is_last = |line: &str| line.split_whitespace().take(4).eq(["3", "3", "5", "2"]);
    assert!(described.lines().any(is_last), "{described}");
}

#[test]
fn an_offline_export_has_partitions_and_offsets() {
    let (fixture, broker, api) = start();
    fill(&fixture, &api);
    assert!(broker.stop().success());
    let path = fixture.dir.path().join("export");
    ok(&fixture, &format!("data export t --output {}", path.display()));
    let export = std::fs::read_to_string(path).unwrap();
    let line = export.lines().find(|line| line.starts_with(r#"{"partition":3,"offset":"2","#)).unwrap();
    assert_eq!(views::record::parse(line.as_bytes(), 0).unwrap().value, "32");
}

/// Returns the partitions that got a tombstone.
fn delete_key(api: &Http, key: &str, dry_run: bool) -> Vec<u64> {
    let mut partitions = Vec::new();
    let mut after = Value::Null;
    wait_for("the end of the search", || {
        let body = json!({ "key": key, "after": after, "dry_run": dry_run });
        let page = api.post(&format!("{RECORDS}/delete-key"), body).ok();
        let deleted = page["deleted"].as_array().unwrap();
        partitions.extend(deleted.iter().map(|value| value["partition"].as_u64().unwrap()));
        after = page["next"].clone();
        after.is_null()
    });
    partitions.sort_unstable();
    partitions
}

#[test]
fn a_key_is_deleted_once_in_each_partition_that_stores_it() {
    let (fixture, _broker, api) = start();
    ok(&fixture, "topic create t --partitions 4");
    for (key, partition) in [("http", 0), ("http", 2), ("cli", 1), ("cli", 2), ("kept", 2)] {
        // Each partition has more matches than one page of the search.
        ok(&fixture, &format!("produce t --sample 150 --key {key} --partition {partition}"));
    }
    assert_eq!(delete_key(&api, "http", true), [0, 2]);
    assert_eq!(delete_key(&api, "http", false), [0, 2]);
    assert!(delete_key(&api, "http", false).is_empty());
    ok(&fixture, "topic delete-key t cli --dry-run");
    assert_eq!(
        ok(&fixture, "topic delete-key t cli --yes"),
        "wrote a tombstone for partition 1, offset 149\nwrote a tombstone for partition 2, offset 299\n"
    );
    assert_eq!(ok(&fixture, "topic delete-key t cli --yes"), "found no value with that key\n");
    ok(
        &fixture,
        "topic alter t --compact --set max.compaction.lag.ms=1000 --set delete.retention.ms=0 --yes",
    );
    wait_for("the keys to go", || {
        records(&read(&api, "limit=1000")).map(|record| &record["key"]).eq([&json!("kept")])
    });
}

#[test]
fn the_default_kind_is_explained_and_takes_no_offset_as_a_position() {
    let (fixture, _broker, api) = start();
    assert!(backup::json(&fixture, "topic create t")["note"].as_str().unwrap().contains("give --partitions"));
    let note = |body: Value| api.post("/api/v1/topics", body).ok()["note"].clone();
    assert!(note(json!({ "topic": "default" })).as_str().unwrap().contains("Kafka producers"));
    assert!(note(json!({ "topic": "chosen", "partitions": 2 })).is_null());

    ok(&fixture, "produce t --sample 1 --key k");
    let record = api.get(&format!("{PARTITIONS}/0/offsets/0")).ok();
    assert!(record["id"].is_string() && record["offset"].is_null(), "{record}");
    assert!(backup::json(&fixture, "consume t")["offset"].is_null());
    assert_eq!(get(&api, "partition=0").error(), "409 errors.topic.no_such_partition");
    refused(&fixture, "consume t --partition 0", &["elastic"]);
    assert_eq!(backup::json(&fixture, "topic delete-key t k --yes")["deleted"][0]["id"], record["id"]);
}
