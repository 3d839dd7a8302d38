//! The restore drill: backs up three nodes to MinIO under load and splits, destroys them, and restores to one
//! node and to five.

use ::load::s3::{Minio, variables};

use super::load::{Load, read_to_end};
use super::{DrillConfig, log, pause_for};
use crate::backup::{json, ok};
use crate::process::consume::without_ids;
use crate::process::node::{Node, create_topic, runtime, wait_converged, wait_for_topic};
use crate::process::{Broker, wait_for};

const LOCATION: &str = "s3://drill/nightly";
const BACKUPS: u32 = 3;

fn cluster(minio: &Minio, size: usize) -> (Vec<Node>, Vec<Broker>) {
    let mut nodes = Vec::<Node>::new();
    let mut brokers = Vec::new();
    for name in ["a", "b", "c", "d", "e"].into_iter().take(size) {
        let mut node = Node::new(name);
        node.fixture.env.extend(variables(minio.port));
        node.fixture = node.fixture.with("MALACHI_SEGMENT_MAX_BYTES", "262144");
        if let Some(first) = nodes.first() {
            node = node.with_seeds(&first.seed_entry());
        }
        let mut broker = node.start();
        broker.allow_log(" WARN ");
        brokers.push(broker);
        nodes.push(node);
    }
    for node in &nodes {
        wait_for("all nodes to connect", || {
            size == 1 || node.metric("malachi_peers_up") == Some(size as u64 - 1)
        });
    }
    (nodes, brokers)
}

fn values(node: &Node, arguments: &str) -> Vec<String> {
    without_ids(&ok(&node.fixture, &format!("consume {arguments} --json")))
        .lines()
        .map(str::to_owned)
        .collect()
}

pub(crate) fn run(config: DrillConfig) {
    let minio = Minio::start(&std::env::temp_dir(), "drill").unwrap();
    let runtime = runtime();
    let (nodes, brokers) = cluster(&minio, 3);
    wait_converged(&nodes.iter().collect::<Vec<_>>());
    let topics = ["drill-0", "drill-1"].map(str::to_owned);
    for topic in &topics {
        create_topic(&nodes[0], topic, &runtime);
        nodes.iter().for_each(|node| wait_for_topic(node, topic, &runtime));
    }
    let load = Load::start([0, 1, 2].map(|index| nodes[index].fixture.address()), &topics);
    let mut acked = load.acked();
    let mut consumed = Vec::new();
    for (round, node) in (0..BACKUPS).zip(nodes.iter().cycle()) {
        pause_for(config.duration / BACKUPS);
        wait_for("every writer to make progress", || load.stalled_writer(&acked).is_none());
        consumed.extend(values(node, "drill-0 --group paused --limit 100"));
        acked = load.acked();
        std::thread::scope(|scope| {
            for topic in &topics {
                scope.spawn(move || ok(&node.fixture, &format!("range split {topic} {round} --yes")));
            }
            scope.spawn(|| load.assert_complete_during("ranges split and a backup runs", None));
            log(ok(&node.fixture, &format!("backup create {LOCATION}")).trim());
        });
    }
    let writers = load.stop().writers;
    brokers.into_iter().for_each(Broker::kill);
    drop(nodes);

    for size in [1, 5] {
        let (nodes, _brokers) = cluster(&minio, size);
        let restored = json(&nodes[0].fixture, &format!("restore {LOCATION}"));
        let reader = &nodes[size - 1];
        let mut records = 0;
        for topic in &topics {
            wait_for_topic(reader, topic, &runtime);
            let checker = read_to_end(&reader.fixture.address(), topic);
            for (writer, acked) in writers.iter().zip(&acked).filter(|(writer, _)| writer.topic == *topic) {
                assert!(
                    checker.first_missing(&writer.name) >= *acked,
                    "records of {} are missing",
                    writer.name
                );
            }
            records += checker.records;
            ok(&reader.fixture, &format!("segment verify {topic}"));
        }
        let mut all = values(reader, "drill-0");
        let mut delivered = [consumed.clone(), values(reader, "drill-0 --group paused")].concat();
        all.sort();
        delivered.sort();
        assert!(delivered == all, "the group resumed at the wrong record");
        ok(&reader.fixture, "produce drill-0 --sample 10");
        assert_eq!(values(reader, "drill-0 --group paused").len(), 10);
        let acked: u64 = acked.iter().sum();
        log(&format!(
            "{size} nodes: {records} records read, {acked} acknowledged before the backup; {restored}"
        ));
    }
}
