//! A compacted topic through every native reader: HTTP, the command line, groups, a backup and an export.

use serde_json::{Value, json};

use super::client::with_console;
use super::records::{ORDERS, RECORDS, numbers, produce, read, records};
use crate::backup::{self, ok, refused};
use crate::process::{Fixture, wait_for};

fn printed_numbers(fixture: &Fixture, line: &str) -> Vec<usize> {
    ok(fixture, line).lines().map(|line| line.split(' ').next().unwrap().parse().unwrap()).collect()
}

#[test]
fn every_reader_gets_the_last_values_with_their_ids_and_sees_no_loss() {
    let (fixture, api) = with_console(Fixture::new());
    let (broker, api) = (fixture.start(), api.login("admin", "admin123"));
    ok(&fixture, "topic create t --set max.compaction.lag.ms=1000 --set delete.retention.ms=0");
    let mut ids = Vec::<String>::new();
    // The keys repeat after 17 numbers.
    for batch in [0..300, 300..330, 330..340] {
        ids.extend(serde_json::from_value::<Vec<String>>(produce(&api, batch).ok()["ids"].take()).unwrap());
    }
    ok(&fixture, "range split t 0");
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

    let (target, dir) = (Fixture::new(), fixture.dir.path().display().to_string());
    let _restored = target.start();
    ok(&fixture, &format!("backup create {dir}/backup"));
    ok(&target, &format!("restore {dir}/backup"));
    assert_eq!(printed_numbers(&target, "consume t"), kept);

    assert!(broker.stop().success());
    ok(&fixture, &format!("data export t --output {dir}/export"));
    let export = std::fs::read_to_string(format!("{dir}/export")).unwrap();
    let exported: Vec<Value> = export.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(numbers(&[json!({ "records": exported })]), kept);
}
