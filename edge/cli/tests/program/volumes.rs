//! Tests real brokers with full volumes and externally deleted files.

use std::io::Write;

use client::{Client, Options, Reason, Record};

use crate::drill::rig::Volume;
use crate::explain::wait_told;
use crate::policies::malachi;
use crate::process::node::{create_topic, runtime, start_cluster, three_nodes};
use crate::process::raw::{self, RawClient};
use crate::process::{Broker, Fixture, TARGET_FAILED, wait_for};

fn admin(fixture: &Fixture, line: &str) -> Result<String, String> {
    malachi(fixture, "admin", &line.split(' ').collect::<Vec<_>>())
}

/// Starts a broker whose storage warnings are expected.
fn start(fixture: &Fixture) -> Broker {
    let mut broker = fixture.start();
    allow_storage_logs(&mut broker);
    broker
}

fn allow_storage_logs(broker: &mut Broker) {
    broker.allow_log("malachi_server::log_events");
    broker.allow_log(TARGET_FAILED);
    broker.allow_log("rebuilt a corrupt or missing copy.meta");
}

#[test]
#[ignore = "needs tmpfs"]
fn appends_leave_a_reserve_and_node_starts_on_a_full_volume() {
    let fixture = Fixture::new();
    let _volume = Volume::new(&fixture.log_dir(), 16);
    let broker = start(&fixture);
    admin(&fixture, "produce kept --sample 5 --create").unwrap();
    let load = "loadtest --topic large --duration 1 --connections 1 --record-size 500000";
    wait_for("the volume to be full", || admin(&fixture, load).unwrap().contains("storage_full"));
    let mut filler = std::fs::File::create(fixture.log_dir().join("filler")).unwrap();
    let pages = std::iter::from_fn(|| filler.write_all(&[0; 4096]).ok()).count();
    assert!(pages > 256, "only {pages} pages were left");
    broker.kill();
    while filler.write_all(&[0; 4096]).is_ok() {}
    let _broker = start(&fixture);
    assert_eq!(admin(&fixture, "consume kept").unwrap().lines().count(), 5);
    admin(&fixture, "topic delete large -y").unwrap();
    wait_for("writes to be accepted again", || admin(&fixture, "produce kept --sample 1").is_ok());
}

#[test]
fn deletion_offers_no_undo_for_a_topic_on_a_node_at_its_limit() {
    let fixture = Fixture::new().with("MALACHI_RETENTION_MAX_NODE_BYTES", "1MB");
    let _broker = start(&fixture);
    fixture.run("topic create empty").unwrap();
    fixture.run("produce orders --sample 5 --create").unwrap();
    assert!(fixture.run("topic delete empty -y").unwrap().contains("malachi topic undelete empty"));
    let deleted = fixture.run("topic delete orders -y").unwrap();
    assert!(deleted.contains("space is short on") && !deleted.contains("undelete"), "{deleted}");
}

#[test]
#[ignore = "needs tmpfs"]
fn producers_on_every_node_are_told_that_the_cluster_is_full() {
    let nodes = three_nodes();
    let runtime = runtime();
    let _volumes = nodes.each_ref().map(|node| Volume::new(&node.fixture.log_dir(), 64));
    let mut brokers = start_cluster(&nodes);
    brokers.iter_mut().flatten().for_each(allow_storage_logs);
    create_topic(&nodes[0], "t", &runtime);
    let fillers = nodes.each_ref().map(|node| node.fixture.log_dir().join("filler"));
    assert!(fillers.iter().all(|path| std::fs::write(path, vec![0; 64 << 20]).is_err()));
    let value = "x".repeat(100_000);
    let records = [Record { key: None, value: value.clone().into(), timestamp: 1, headers: Vec::new() }];
    let produce = |fixture: &Fixture| {
        let options = Options::new(fixture.address(), "admin", "admin123");
        let options = Options { direct_routing: false, idempotent: false, ..options };
        runtime.block_on(async { Client::connect_with(options).await?.produce("t", &records).await })
    };
    for node in &nodes {
        wait_for("storage_full", || {
            produce(&node.fixture).is_err_and(|error| error.reason() == Some(Reason::StorageFull))
        });
        wait_told(&node.fixture, "explain range t 0", &["stalled", "the cluster is full"]);
        wait_told(&node.fixture, "cluster status", &["no space on"]);
    }
    let mut older = RawClient::logged_in(&nodes[0].fixture, "admin");
    wait_for("a client without the feature to get `storage`", || {
        older.request(1, &raw::produce("t", &[&value]));
        older.reply().payload.ends_with(b"storage")
    });
    fillers.iter().for_each(|path| std::fs::remove_file(path).unwrap());
    nodes.iter().for_each(|node| wait_for("writes to resume", || produce(&node.fixture).is_ok()));
}

/// Retention alone must free the space.
#[test]
#[ignore = "needs tmpfs"]
fn on_a_full_volume_positions_are_committed_and_segments_expire() {
    let fixture = Fixture::new()
        .with("MALACHI_SEGMENT_MAX_BYTES", "1000000")
        .with("MALACHI_RETENTION_INTERVAL_MS", "100");
    let _volume = Volume::new(&fixture.log_dir(), 16);
    let _broker = start(&fixture);
    admin(&fixture, "produce kept --sample 5 --create").unwrap();
    let load = "loadtest --topic large --duration 1 --connections 1 --record-size 100000";
    wait_for("the volume to be full", || admin(&fixture, load).unwrap().contains("storage_full"));
    let read = |line| admin(&fixture, line).unwrap().lines().count();
    assert_eq!((read("consume kept --group g --limit 2"), read("consume kept --group g")), (2, 3));
    admin(&fixture, "policy define brief --max-bytes 0").unwrap();
    admin(&fixture, "policy bind large brief --yes").unwrap();
    let probe =
        "loadtest --topic after --duration 1 --connections 1 --record-size 100000 --rate 20 --max-errors 0";
    wait_for("writes to be accepted again", || admin(&fixture, probe).is_ok());
}

#[test]
fn deleted_replica_files_are_detected_and_rebuilt() {
    let nodes = three_nodes();
    let mut brokers = start_cluster(&nodes);
    brokers.iter_mut().flatten().for_each(allow_storage_logs);
    let fixture = &nodes[0].fixture;
    create_topic(&nodes[0], "t", &runtime());
    admin(fixture, "produce t --sample 5").unwrap();
    admin(fixture, "range split t 0 --yes").unwrap();
    let is_complete =
        || admin(fixture, "segment verify t").is_ok_and(|output| output.matches("\tcomplete\t").count() == 3);
    wait_for("three complete replicas", is_complete);
    crate::state_log::wait_for_meta_files(fixture);
    let dirs = std::fs::read_dir(fixture.log_dir()).unwrap().map(|entry| entry.unwrap().path());
    let replica = dirs.into_iter().find(|dir| dir.join("copy.meta").exists()).unwrap();

    let log = replica.join("00000000000000000000.log");
    std::fs::remove_file(&log).unwrap();
    wait_for("the log file to be rebuilt", || is_complete() && log.exists());

    brokers[0].take().unwrap().kill();
    std::fs::remove_file(replica.join("copy.meta")).unwrap();
    let _restarted = start(fixture);
    wait_for("the replica to be rebuilt", || is_complete() && replica.join("copy.meta").exists());
}
