//! Real volumes that fill up, and files that a hand removes under a broker.

use std::io::Write;

use crate::drill::rig::Volume;
use crate::policies::malachi;
use crate::process::node::{create, runtime, started, three};
use crate::process::{Broker, Place, wait_for};

fn admin(place: &Place, line: &str) -> Result<String, String> {
    malachi(place, "admin", &line.split(' ').collect::<Vec<_>>())
}

/// It has much to warn of.
fn start(place: &Place) -> Broker {
    let mut broker = place.start();
    broker.expect("malachi_server::notices");
    broker
}

/// Needs to be permitted a file system of its own, so it is one of `make e2e`.
#[test]
fn records_leave_room_and_a_node_starts_without_any() {
    if std::env::var_os("E2E_HOSTS").is_none() {
        return;
    }
    let place = Place::new();
    let _volume = Volume::new(&place.log_dir(), 16);
    let broker = start(&place);
    admin(&place, "produce kept 5 --create").unwrap();
    let load = "loadtest --topic large --duration 1 --connections 1 --record-size 500000";
    wait_for("the volume to be full", || admin(&place, load).unwrap().contains("storage"));
    let mut filler = std::fs::File::create(place.log_dir().join("filler")).unwrap();
    let pages = std::iter::from_fn(|| filler.write_all(&[0; 4096]).ok()).count();
    assert!(pages > 256, "only {pages} pages were left");
    broker.kill();
    while filler.write_all(&[0; 4096]).is_ok() {}
    let _broker = start(&place);
    assert_eq!(admin(&place, "consume kept").unwrap().lines().count(), 5);
    admin(&place, "topic delete large -y").unwrap();
    wait_for("records to be taken again", || admin(&place, "produce kept 1").is_ok());
}

/// The same permission. Nobody removes anything by hand: a policy makes the room.
#[test]
fn on_a_full_volume_positions_are_committed_and_segments_expire() {
    if std::env::var_os("E2E_HOSTS").is_none() {
        return;
    }
    let place = Place::new()
        .with("MALACHI_SEGMENT_MAX_BYTES", "1000000")
        .with("MALACHI_RETENTION_INTERVAL_MS", "100");
    let _volume = Volume::new(&place.log_dir(), 16);
    let _broker = start(&place);
    admin(&place, "produce kept 5 --create").unwrap();
    let load = "loadtest --topic large --duration 1 --connections 1 --record-size 100000";
    wait_for("the volume to be full", || admin(&place, load).unwrap().contains("storage"));
    let read = |line| admin(&place, line).unwrap().lines().count();
    assert_eq!((read("consume kept --group g --limit 2"), read("consume kept --group g")), (2, 3));
    admin(&place, "policy define brief --max-bytes 0").unwrap();
    admin(&place, "policy bind large brief").unwrap();
    let taken =
        "loadtest --topic after --duration 1 --connections 1 --record-size 100000 --rate 20 --max-errors 0";
    wait_for("records to be taken again", || admin(&place, taken).is_ok());
}

#[test]
fn files_removed_under_a_broker_are_missed_and_made_anew() {
    let nodes = three();
    let mut brokers = started(&nodes);
    brokers.iter_mut().flatten().for_each(|broker| broker.expect("malachi_server::notices"));
    let place = &nodes[0].place;
    create(&nodes[0], "t", &runtime());
    admin(place, "produce t 5").unwrap();
    admin(place, "range split t 0").unwrap();
    let is_settled =
        || admin(place, "segment verify t").is_ok_and(|told| told.matches("settled").count() == 3);
    wait_for("three copies", is_settled);
    let dirs = std::fs::read_dir(place.log_dir()).unwrap().map(|entry| entry.unwrap().path());
    let copy = dirs.into_iter().find(|dir| dir.join("copy.meta").exists()).unwrap();

    let log = copy.join("00000000000000000000.log");
    std::fs::remove_file(&log).unwrap();
    wait_for("the log to be there again", || is_settled() && log.exists());

    brokers[0].take().unwrap().kill();
    std::fs::remove_file(copy.join("copy.meta")).unwrap();
    let _again = start(place);
    wait_for("the copy to be there again", || is_settled() && copy.join("copy.meta").exists());
}
