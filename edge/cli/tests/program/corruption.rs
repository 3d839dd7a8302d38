//! Tests what consumers see when a segment's only replica is corrupt.

use std::fs;
use std::path::PathBuf;

use crate::explain::wait_told;
use crate::policies::malachi;
use crate::process::Fixture;
use crate::process::node::Node;
use crate::process::raw::{self, RawClient};
use client::Fetch;
use wire::{ApiKey, Payload, Reason, Request, Response};

#[test]
fn skipped_corrupt_records_are_reported_to_clients_that_opt_in() {
    let fixture = Fixture::new();
    // The first segment is sealed by the time the second accepts a record.
    for values in [&["first", "second", "third"][..], &["fourth"]] {
        let broker = fixture.start();
        let mut raw = RawClient::logged_in(&fixture, "admin");
        raw.request(1, &raw::create("t"));
        raw.reply();
        for value in values {
            raw.request(2, &raw::produce("t", &[value]));
            assert!(raw.reply().ok);
        }
        assert!(broker.stop().success());
    }
    fixture.corrupt_record(b"second");
    let mut broker = fixture.start();
    ["corrupt", "no intact replica", "quarantined"].into_iter().for_each(|part| broker.allow_log(part));

    let port = fixture.port.to_string();
    for command in [&["consume", "t"][..], &["subscribe", "t", "--group", "g", "--limit", "3"]] {
        let output = fixture.command(&[command, &["--port", &port]].concat()).output().unwrap();
        let [stdout, stderr] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
        assert!(
            !output.status.success() && stdout.contains("third") && !stdout.contains("econd"),
            "{output:?}"
        );
        assert!(stderr.contains("warning: topic t: 1 unread record was lost"), "{output:?}");
    }

    // A client that does not opt in through `hello` cannot receive the count, so it stops at the gap.
    let mut raw = RawClient::logged_in(&fixture, "admin");
    let Request::Fetch(fetch) = raw::fetch("t", 0) else { unreachable!() };
    raw.request(1, &Request::FetchCompressed(fetch.clone()));
    let Ok(Response::Ok(Payload::CompressedBatches(page))) = raw.reply().decode(ApiKey::FetchCompressed)
    else {
        panic!("no page")
    };
    assert_eq!((page.count(), page.lost), (1, 0));
    raw.request(2, &Request::FetchCompressed(Fetch { cursor: Some(page.next_cursor), ..fetch }));
    assert_eq!(raw.reply().decode(ApiKey::FetchCompressed), Ok(Response::Error(Reason::DataLoss)));

    // With the setting, every client does.
    assert!(broker.stop().success());
    let fixture = fixture.with("MALACHI_STOP_AT_DATA_LOSS", "true");
    let mut broker = fixture.start();
    ["corrupt", "no intact replica", "quarantined"].into_iter().for_each(|part| broker.allow_log(part));
    for command in [&["consume", "t"][..], &["subscribe", "t", "--group", "h"]] {
        let output = fixture.command(&[command, &["--port", &port]].concat()).output().unwrap();
        let [stdout, stderr] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
        assert!(stdout.contains("first") && !stdout.contains("third"), "{output:?}");
        assert!(!output.status.success() && stderr.contains("data_loss"), "{output:?}");
    }
    wait_told(&fixture, "explain range t 0", &["data_loss"]);
    fixture.run("topic accept-loss t --yes").unwrap();
    assert_eq!(fixture.run("consume t").unwrap(), "first\nthird\nfourth\n");
}

/// Runs a broker that writes one batch per value to a new segment of the topic `t`.
pub(crate) fn write_segment(fixture: &Fixture, values: &[&str]) {
    let broker = fixture.start();
    let mut raw = RawClient::logged_in(fixture, "admin");
    raw.request(1, &raw::create("t"));
    raw.reply();
    for value in values {
        raw.request(2, &raw::produce("t", &[value]));
        assert!(raw.reply().ok);
    }
    drop(raw);
    crate::state_log::wait_for_meta_files(fixture);
    assert!(broker.stop().success());
}

/// Accepts the losses of the topic `t` as they are found, until `consume` succeeds with all of `values`.
fn wait_read_after_accepting(fixture: &Fixture, values: &[&str]) {
    crate::process::wait_for("the intact records", || {
        let accepted = fixture.run("topic accept-loss t --yes --no-direct-routing");
        let output = accepted.and_then(|_| fixture.run("consume t --no-direct-routing"));
        output.is_ok_and(|output| values.iter().all(|value| output.contains(value)))
    });
}

/// Writes a sealed and an active segment, and returns their directories.
fn two_segments(fixture: &Fixture) -> Vec<PathBuf> {
    write_segment(fixture, &["first"]);
    write_segment(fixture, &["second"]);
    let dirs = fs::read_dir(fixture.log_dir()).unwrap().flatten().map(|dir| dir.path());
    let mut dirs = Vec::from_iter(dirs.filter(|dir| dir.join("copy.meta").exists()));
    dirs.sort();
    dirs
}

#[test]
fn flipped_bits_in_small_files_are_corrected_once() {
    let fixture = Fixture::new();
    let mut files = Vec::from_iter(two_segments(&fixture).iter().map(|dir| dir.join("copy.meta")));
    files.extend(
        ["cluster", "incarnation", "clock-steps"]
            .map(|name| fixture.log_dir().join(format!("malachi.{name}"))),
    );
    files.push(fixture.raft_dir().join("malachi.cluster"));
    for path in &files {
        let mut bytes = fs::read(path).unwrap();
        bytes[16] ^= 2;
        fs::write(path, bytes).unwrap();
    }
    // The log spans both starts, so the second must add nothing.
    for _ in 0..2 {
        let mut broker = fixture.start();
        broker.allow_log("corrected a flipped bit");
        wait_told(&fixture, "consume t --fail-on-loss", &["first", "second"]);
        crate::process::wait_for("the log", || {
            broker.output().matches("corrected a flipped bit").count() == files.len()
        });
        assert!(broker.stop().success());
    }
}

/// Follows "Rebuild a copy.meta" in `docs/operators/troubleshooting.md`.
#[test]
fn destroyed_copy_meta_is_rebuilt_from_the_log() {
    let fixture = Fixture::new();
    for dir in two_segments(&fixture).iter().rev() {
        let segment = dir.file_name().unwrap().to_str().unwrap();
        let rebuild = || {
            fixture.command(&["data", "rebuild-meta", segment, "--yes"]).output().unwrap().status.success()
        };
        assert!(!rebuild(), "an intact file is kept");
        fs::write(dir.join("copy.meta"), [0; 104]).unwrap();
        assert!(rebuild());

        let mut broker = fixture.start();
        broker.allow_log("malachi_server::log_events");
        let mut raw = RawClient::logged_in(&fixture, "admin");
        raw.request(1, &raw::produce("t", &[segment]));
        assert!(raw.reply().ok);
        wait_told(&fixture, "explain range t 0", &["possibly none"]);
        wait_read_after_accepting(&fixture, &["first", "second", segment]);
        broker.kill();
    }
}

#[test]
fn broker_rebuilds_a_lost_copy_meta_before_it_seals_the_segment() {
    for deleted in 0..2 {
        let fixture = Fixture::new();
        let dirs = two_segments(&fixture);
        fs::remove_file(dirs[deleted].join("copy.meta")).unwrap();
        fs::write(dirs[1 - deleted].join("copy.meta"), [0; 104]).unwrap();
        let mut broker = fixture.start();
        ["malachi_server::log_events", "rebuilt a corrupt"].into_iter().for_each(|it| broker.allow_log(it));
        wait_told(&fixture, "explain range t 0", &["possibly none"]);
        wait_read_after_accepting(&fixture, &["first", "second"]);
    }
}

#[test]
fn replica_that_has_lost_its_copy_meta_is_erased_with_its_topic() {
    let fixture = Fixture::new();
    let dirs = two_segments(&fixture);
    fs::remove_file(dirs[0].join("copy.meta")).unwrap();
    fs::write(dirs[1].join("copy.meta"), [0; 104]).unwrap();
    let mut broker = fixture.start();
    ["malachi_server::log_events", "rebuilt a corrupt"].into_iter().for_each(|it| broker.allow_log(it));
    fixture.run("topic delete t --purge --yes").unwrap();
    crate::process::wait_for("the replicas to go", || dirs.iter().all(|dir| !dir.exists()));
}

#[test]
fn deleted_segment_is_a_gap_until_its_files_return() {
    let fixture = Fixture::new();
    let dir = two_segments(&fixture).remove(0);
    let aside = fixture.dir.path().join("aside");
    for path in [dir.clone(), dir.join("00000000000000000000.log")] {
        for (from, to, expected) in [(&path, &aside, "records_lost"), (&aside, &path, "first")] {
            fs::rename(from, to).unwrap();
            let mut broker = fixture.start();
            broker.allow_log("malachi_server::log_events");
            wait_told(&fixture, "consume t --fail-on-loss", &[expected]);
            let is_restored = expected == "first";
            crate::process::wait_for("the loss to begin or end", || {
                fixture.run("topic accept-loss t").is_ok() == is_restored
            });
            let consumed = fixture.cli("consume t").output().unwrap();
            assert!(String::from_utf8_lossy(&consumed.stdout).contains("second"), "{consumed:?}");
            assert_eq!(consumed.status.success(), is_restored, "{consumed:?}");
            assert!(broker.stop().success());
        }
    }
}

#[test]
fn drained_node_hands_over_a_segment_with_a_lost_batch() {
    let [a, b] = ["a", "b"]
        .map(Node::new)
        .map(|node| Node { fixture: node.fixture.with("MALACHI_REPLICATION_FACTOR", "1"), ..node });
    let b = b.with_seeds(&a.seed_entry());
    // The gap is larger than one append of the copy.
    let [lost, also_lost] = ["victim", "casualty"].map(|marker| marker.repeat(50_000));
    write_segment(&a.fixture, &["first", &lost, &also_lost, "last"]);
    ["victim", "casualty"].iter().for_each(|marker| a.fixture.corrupt_record(marker.as_bytes()));
    let mut brokers = [a.start(), b.start()];
    brokers.iter_mut().for_each(|broker| broker.allow_log("malachi_server::log_events"));
    crate::process::wait_for("the drain to start", || {
        malachi(&a.fixture, "admin", &["cluster", "drain", "a", "--shrink"]).is_ok()
    });
    wait_told(&b.fixture, "explain node a", &["holds no vnodes or replicas"]);
    wait_read_after_accepting(&b.fixture, &["first", "last"]);
    wait_told(&b.fixture, "consume t --fail-on-loss", &["records_lost"]);
}
