//! Record ids over HTTP: in acknowledgements and reads, as a start and as a commit.

use serde_json::{Value, json};

use super::records::{FORBIDDEN, ORDERS, RECORDS, Rig, get, numbers, produce, read, records};
use crate::process::{Fixture, wait_for};

/// Stores the numbers up to 60 around a split, a merge and another split. Returns their ids.
fn history(rig: &Rig) -> Vec<String> {
    let mut ids = Vec::new();
    for (round, change) in
        ["range split t 0 --yes", "range merge t 1 2", "range split t 3", "topic describe t"]
            .iter()
            .enumerate()
    {
        let stored = produce(&rig.admin, 15 * round..15 * (round + 1)).ok();
        ids.extend(stored["ids"].as_array().unwrap().iter().map(|id| id.as_str().unwrap().to_owned()));
        rig.cli(change);
    }
    ids
}

#[test]
fn acknowledged_id_names_its_record_in_every_read() {
    let rig = Rig::start(Fixture::new());
    let api = &rig.admin;
    let ids = history(&rig);
    for order in ORDERS {
        let pages = read(api, &format!("order={order}&limit=7"));
        assert_eq!(records(&pages).count(), 60);
        for (record, number) in records(&pages).zip(numbers(&pages)) {
            assert_eq!(record["id"], ids[number], "{order}");
            assert!(order != "log" || api.get(&format!("{RECORDS}/{}", ids[number])).ok() == *record);
        }
    }
    let from_last_of_root = |order| numbers(&read(api, &format!("order={order}&from_id={}", ids[14])));
    assert_eq!(from_last_of_root("newest"), (0..14).rev().collect::<Vec<_>>());
    for found in ["log", "oldest"].map(from_last_of_root) {
        assert_eq!((found[0], found.len()), (14, 46));
    }
    let first = api.events(&format!("{RECORDS}/tail?from_id={}", ids[7])).next().unwrap();
    assert_eq!(first.data["records"][0]["id"], ids[7]);

    // What was read can be produced again.
    let copy = api.post(RECORDS, json!({ "records": [first.data["records"][0]] })).ok();
    assert!(!ids.iter().any(|id| copy["ids"][0] == *id));
    rig.cli("topic create other");
    assert_eq!(
        api.get(&format!("/api/v1/topics/other/records/{}", ids[0])).error(),
        "400 errors.records.invalid_record_id"
    );
    let viewer = api.new_user("viewer", &[], Some("viewer"));
    assert_eq!(viewer.get(&format!("{RECORDS}/{}", ids[0])).error(), FORBIDDEN);
}

#[test]
fn commit_after_each_record_leaves_exactly_the_others() {
    let rig = Rig::start(Fixture::new());
    let api = &rig.admin;
    let ids = history(&rig);
    let commit = |id: &Value, cursor: &Value| {
        api.post(&format!("{RECORDS}/commit"), json!({ "group": "g", "id": id, "cursor": cursor }))
    };
    let mut left: Vec<usize> = (0..60).collect();
    let oldest = get(api, "group=g").ok()["cursor"].clone();
    // Each page after the first starts where the halves of a range are at different offsets.
    while !left.is_empty() {
        let page = [get(api, "group=g&limit=9").ok()];
        for (record, number) in records(&page).zip(numbers(&page)) {
            assert_eq!(commit(&record["id"], &page[0]["cursor"]).status, 204);
            left.retain(|it| *it != number);
            let mut unread = numbers(&read(api, "group=g"));
            unread.sort_unstable();
            assert_eq!(unread, left);
        }
    }
    assert_eq!(commit(&json!(ids[3]), &Value::Null).status, 204);
    assert_eq!(numbers(&read(api, "group=g")), [0; 0]);
    wait_for("the reset", || {
        api.post("/api/v1/topics/t/groups/g/reset", json!({ "to": "start" })).status == 200
    });
    assert_eq!(commit(&json!(ids[3]), &oldest).error(), "409 errors.group.group_reset");
}
