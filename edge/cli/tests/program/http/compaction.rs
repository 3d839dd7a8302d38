//! Topics with holes through every native reader: HTTP, the command line, groups, a backup and an export.

use serde_json::{Value, json};

use super::client::with_console;
use super::records::{ORDERS, RECORDS, numbers, produce, read, records};
use crate::backup::{self, ok, refused};
use crate::process::node::runtime;
use crate::process::{Fixture, wait_for};

fn printed_numbers(fixture: &Fixture, line: &str) -> Vec<usize> {
    ok(fixture, line).lines().map(|line| line.split(' ').next().unwrap().parse().unwrap()).collect()
}

#[test]
fn every_reader_gets_the_last_values_with_their_ids_and_sees_no_loss() {
    let (fixture, api) = with_console(Fixture::new());
    let broker = fixture.start();
    let api = api.login("admin", "admin123");
    ok(&fixture, "topic create t --set max.compaction.lag.ms=1000 --set delete.retention.ms=0");
    let mut ids = Vec::<String>::new();
    // The keys repeat after 17 numbers.
    for batch in [0..300, 300..330, 330..340] {
        ids.extend(serde_json::from_value::<Vec<String>>(produce(&api, batch).ok()["ids"].take()).unwrap());
    }
    ok(&fixture, "range split t 0 --yes");
    let deleted = [325, 326, 333, 339];
    let tombstones = deleted.map(|number| json!({ "key": format!("k{}", number % 17), "tombstone": true }));
    api.post(RECORDS, json!({ "records": tombstones })).ok();
    ok(&fixture, "range merge t 1 2");
    assert_eq!(records(&read(&api, "limit=500")).filter(|it| it["tombstone"] == true).count(), 4);
    refused(&fixture, "topic alter t --compact", &["last record of each key", "--yes"]);
    ok(&fixture, "topic alter t --compact --yes");
    assert_eq!(
        api.post(RECORDS, json!({ "records": [{ "value": "" }] })).error(),
        "400 errors.records.key_required"
    );

    let kept = Vec::from_iter((323..340).filter(|number| !deleted.contains(number)));
    wait_for("compaction", || records(&read(&api, "limit=500")).count() == kept.len());
    for order in ORDERS {
        let pages = read(&api, &format!("order={order}&limit=3"));
        assert!(pages.iter().all(|page| page["lost"] == 0 && page["expired"] == 0), "{pages:?}");
        let mut found = numbers(&pages);
        assert!(records(&pages).zip(&found).all(|(record, number)| record["id"] == ids[*number]));
        if order == "newest" {
            found.reverse();
        }
        assert_eq!(found, kept, "{order}");
    }
    assert_eq!(api.get(&format!("{RECORDS}/{}", ids[327])).ok()["value"], "327 is the number");
    assert_eq!(api.get(&format!("{RECORDS}/{}", ids[326])).error(), "410 errors.records.record_expired");
    assert_eq!(printed_numbers(&fixture, &format!("consume t --from-id {}", ids[325])), kept[2..]);
    assert_eq!(printed_numbers(&fixture, "consume t --last 7"), kept[6..]);
    for line in ["consume t", "consume t --last 99", "consume t --since 1h", "consume t --group all"] {
        assert_eq!(printed_numbers(&fixture, line), kept, "{line}");
    }

    let commit = |id: &str| api.post(&format!("{RECORDS}/commit"), json!({ "group": "g", "id": id })).status;
    assert_eq!(commit(&ids[333]), 204);
    assert_eq!(numbers(&read(&api, "group=g")), kept[8..]);
    // Only removed records follow this one, also in the children.
    assert_eq!(commit(&ids[338]), 204);
    wait_for("no lag", || backup::json(&fixture, "group describe t g")["lag"] == 0);

    let target = Fixture::new();
    let dir = fixture.dir.path().display().to_string();
    let _restored = target.start();
    assert!(ok(&fixture, &format!("backup create {dir}/backup")).contains("at most 344 records"));
    ok(&target, &format!("restore {dir}/backup"));
    assert_eq!(printed_numbers(&target, "consume t"), kept);

    assert!(ok(&fixture, "topic describe t").lines().any(|it| it.split_whitespace().eq(["offsets", "344"])));

    // The key of a removed record is unknown, and so is the half that its consumer was reading.
    ok(&fixture, "range split t 3");
    let late = json!({ "group": "late", "id": ids[333] });
    assert_eq!(api.post(&format!("{RECORDS}/commit"), late).status, 204);
    assert_eq!(numbers(&read(&api, "group=late")).len(), kept.len());

    assert!(broker.stop().success());
    ok(&fixture, &format!("data export t --output {dir}/export"));
    let export = std::fs::read_to_string(format!("{dir}/export")).unwrap();
    let exported: Vec<Value> = export.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(numbers(&[json!({ "records": exported })]), kept);
}

#[test]
fn command_line_deletes_the_keys_that_javas_hash_has_placed() {
    let java = types::keyspace::KeyHash::murmur2(4).unwrap();
    for first_count in [4, 2] {
        let (fixture, api) = with_console(Fixture::new());
        let _broker = fixture.start();
        let api = api.login("admin", "admin123");
        let settings = "--set max.compaction.lag.ms=1000 --set delete.retention.ms=0";
        ok(&fixture, &format!("topic create t --compact --partitions {first_count} {settings}"));
        if first_count < 4 {
            ok(&fixture, "topic alter t --partitions 4 --yes");
        }
        let mut tombstones = String::new();
        for key in (0..100).map(|number| format!("key-{number}")) {
            let partition = java.of(key.as_bytes());
            api.post(RECORDS, json!({ "partition": partition, "records": [{ "key": key, "value": "v" }] }))
                .ok();
            tombstones += &format!("{key}\t\n");
        }
        // No hash leads to all of these.
        for partition in 0..4 {
            ok(&fixture, &format!("produce t --sample 1 --key everywhere --partition {partition}"));
        }
        refused(&fixture, "produce t --sample 1 --key k --partition 4", &["no_such_partition"]);

        let path = fixture.dir.path().join("tombstones");
        crate::process::write(&path, &tombstones);
        ok(&fixture, &format!("produce t --format kv --tombstones --file {}", path.display()));
        wait_for("the keys to go", || records(&read(&api, "limit=500")).count() == 4);
        assert_eq!(records(&read(&api, "key=everywhere")).count(), 4);
    }
}

#[test]
fn every_reader_passes_the_holes_of_an_imported_topic() {
    use kafka::batch::{Builder, Record, gap_marker};
    const START: i64 = 3_000_000_000_000;
    let (fixture, api) = with_console(Fixture::new());
    let broker = fixture.start();
    let api = api.login("admin", "admin123");
    let batch = |offsets: &[i64]| {
        let mut builder = Builder::new(START + offsets[0], 0);
        for at in offsets {
            builder.push(START + at, &Record::new(1, None, Some(format!("{at} is the number").as_bytes())));
        }
        builder.finish(None)
    };
    // The markers need a second request.
    let markers = (5..5000).flat_map(|at| gap_marker(START + at)).collect();
    let batches = [batch(&[-1, 1, 4]), markers, batch(&[5000]), batch(&[1 << 33])].concat();
    let kept: [usize; 4] = [1, 4, 5000, 1 << 33];
    let start = START.cast_unsigned();
    runtime().block_on(async {
        let client = client::Client::connect(&fixture.address(), "admin", "admin123").await.unwrap();
        let import = client.import("t", "elsewhere");
        let end = start + (1 << 33) + 9;
        import.create(&[start, 7], &[], false).await.unwrap();
        import.append(0, start..end, batches.into()).await.unwrap();
        assert_eq!(import.ends().await.unwrap(), [end, 7]);
    });
    assert_eq!(backup::json(&fixture, "topic describe t")["importing_from"], "elsewhere");
    assert_eq!(produce(&api, 0..1).error(), "409 errors.topic.topic_importing");
    for order in ORDERS {
        let pages = read(&api, &format!("order={order}&limit=3"));
        assert!(pages.iter().all(|page| page["lost"] == 0), "{pages:?}");
        let mut found = numbers(&pages);
        found.sort_unstable();
        assert_eq!(found, kept, "{order}");
    }
    for options in ["--fail-on-loss", "--last 9", "--since 1h", "--group g --fail-on-loss"] {
        assert_eq!(printed_numbers(&fixture, &format!("consume t {options}")), kept, "{options}");
    }
    wait_for("no lag", || backup::json(&fixture, "group describe t g")["lag"] == 0);

    let dir = fixture.dir.path().display().to_string();
    ok(&fixture, &format!("backup create {dir}/backup"));
    ok(&fixture, "topic delete t --yes");
    ok(&fixture, &format!("restore {dir}/backup"));
    assert_eq!(printed_numbers(&fixture, "consume t --fail-on-loss"), kept);
    assert!(broker.stop().success());
    ok(&fixture, &format!("data export t --output {dir}/export"));
    assert_eq!(std::fs::read_to_string(format!("{dir}/export")).unwrap().lines().count(), kept.len());
}
