//! Ordered share groups with Java's and librdkafka's workers, on several partitions and while the cluster changes.
//!
//! `ordered_workers.py` writes the records, runs the workers and judges their log. This file supplies the faults.

#![expect(clippy::print_stdout, reason = "the harness shows it if the test fails")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use client::{Client, NodeId, VnodeInfo};
use kafka::messages::metadata_request::MetadataRequestTopic;
use kafka::messages::{MetadataRequest, TopicName};
use serde_json::Value;
use tokio::runtime::Runtime;

use super::{SOURCES, install};
use crate::process::node::{Node, runtime, wait_converged};
use crate::process::{Broker, wait_for};
use crate::security::authentication::kafka_port::{connect, with_kafka};

const NAMES: [&str; 4] = ["a", "b", "c", "d"];
/// The deliveries between two changes of the cluster. They take about 45 polls.
const DELIVERIES_PER_STEP: usize = 200;
const LINES_PER_WAIT_MAX: usize = 10_000;
/// In the line of the workers' log for a delivery.
const HOLD: &str = r#""kind": "Hold""#;

/// One test, because each part keeps two cores busy.
#[test]
#[ignore = "needs python"]
fn keys_stay_in_order_through_crashes_failovers_handovers_and_a_split() {
    let mut cluster = Cluster::start(&[("MALACHI_BALANCE_DELAY_MS", "0")]);
    group_without_order_fails_the_check(&cluster);
    order_survives_faults(&mut cluster);
}

fn group_without_order_fails_the_check(cluster: &Cluster) {
    cluster.run("topic create unordered --partitions 1");
    let options = ["--unordered", "--workers=8", "--crashes=0", "--delay-seconds=0.1"];
    let summary = Workers::start(cluster, "unordered", &options).finish();
    let violations = Vec::from_iter(summary["violations"].as_object().unwrap().keys());
    assert_eq!(violations, ["held_twice", "out_of_order"], "{summary:#}");
}

fn order_survives_faults(cluster: &mut Cluster) {
    cluster.run("topic create faults");
    let brokers = Vec::from_iter(cluster.nodes[..3].iter().map(|node| node.fixture.address())).join(",");
    let binary = env!("CARGO_BIN_EXE_malachi");
    let producer = format!("'{binary}' produce faults --format kv --profile none --brokers {brokers}");
    // The split adds a partition.
    let options = ["--producer", &producer, "-Xtopic.metadata.refresh.interval.ms=5000"];
    let mut workers = Workers::start(cluster, "faults", &options);
    workers.await_lines("a crash", r#""is_crash": true"#, 1);
    workers.await_deliveries();

    // One of them leads the vnode, and one serves the workers.
    for index in 0..3 {
        cluster.brokers[index].take().unwrap().kill();
        workers.await_deliveries();
        cluster.start_node(index);
        wait_converged(&Vec::from_iter(&cluster.nodes[..3]));
    }

    cluster.start_node(3);
    cluster.move_vnode_leader();
    workers.await_deliveries();

    cluster.run("range split faults 0 --yes");
    workers.await_lines("the new partition", r#""partition": 1"#, 1);
    workers.await_deliveries();

    let summary = workers.finish();
    assert_in_order(&summary);
    assert!(summary["releases"].as_u64().unwrap() > 0, "{summary:#}");
}

/// Java asks all leaders at once. A record that it buffers during a long job would lose its lock, and run late.
#[test]
#[ignore = "needs java, python"]
fn renewed_long_jobs_leave_each_job_to_run_once_and_in_order() {
    let cluster = Cluster::with_defaults();
    // Each group has its number of workers and of topics. Two have fewer workers than there are leaders.
    let mut groups = vec![(4, 1), (1, 1), (2, 2)];
    // A run counts only if its log shows no stall, because a lock may then expire whatever the broker does.
    for lock_seconds in [3, 9, 27] {
        let mut runs = Vec::new();
        for &(count, topic_count) in &groups {
            let topics =
                Vec::from_iter((0..topic_count).map(|it| format!("long-{lock_seconds}-{count}-{it}")));
            for topic in &topics {
                cluster.create_on_three_leaders(topic);
            }
            let long_seconds = lock_seconds + 1;
            let options = format!(
                "--workers={count} --delay-seconds=0.04 --lock-seconds={lock_seconds} --long-seconds={long_seconds}"
            );
            runs.push(Workers::start_steady(&cluster, &topics.join(","), Library::Java, &options));
        }
        let mut stalled = Vec::new();
        for (group, mut workers) in groups.into_iter().zip(runs) {
            // The long jobs are among the first six of a worker.
            workers.await_jobs_of_each(group.0, 7);
            let summary = workers.finish();
            let has_stalled = summary["slow_commits"] != 0 || summary["possible_overruns"] != 0;
            if has_stalled && summary["redeliveries"] != 0 {
                stalled.push(group);
            } else {
                assert_once_and_in_order(&summary);
            }
        }
        if stalled.is_empty() {
            return;
        }
        groups = stalled;
    }
    panic!("locks have expired in every attempt");
}

/// librdkafka asks one leader at a time, so a fetch that waits at an empty one leaves its worker idle.
#[test]
#[ignore = "needs java, python"]
fn backlog_in_one_of_six_partitions_keeps_every_worker_busy() {
    const JOBS: usize = 100;
    let cluster = Cluster::with_defaults();
    for (library, count) in [(Library::Librdkafka, 4), (Library::Librdkafka, 1), (Library::Java, 4)] {
        let topic = format!("backlog-{library:?}-{count}");
        cluster.create_on_three_leaders(&topic);
        let options = format!("--workers={count} --partition=0 --delay-seconds=0.04 --lock-seconds=600");
        let mut workers = Workers::start_steady(&cluster, &topic, library, &options);
        workers.await_jobs_of_each(count, 3);

        let busy = cluster.leaders(&topic)[0];
        let before = cluster.waiting_fetches_apart_from(busy);
        workers.await_lines("the counted jobs", HOLD, JOBS);
        let waits = cluster.waiting_fetches_apart_from(busy) - before;
        // Workers that waited at each empty leader would do so twice for each job. Java works while it waits.
        if library == Library::Librdkafka {
            assert!(
                waits < JOBS / 2,
                "{count} worker(s) waited {waits} times at empty partitions for {JOBS} jobs"
            );
        }
        assert_once_and_in_order(&workers.finish());
    }
}

/// librdkafka waits a minute for a frozen node, and asks no other meanwhile.
#[test]
#[ignore = "needs java, python"]
fn frozen_node_leaves_some_workers_of_librdkafka_at_work() {
    let cluster = Cluster::with_defaults();
    cluster.create_on_three_leaders("frozen");
    // With its default timeout, a stuck worker would come back just before the test gives up.
    let options =
        "--workers=3 --backlog=130 --delay-seconds=0.1 --lock-seconds=600 -Xsocket.timeout.ms=300000";
    let mut workers = Workers::start_steady(&cluster, "frozen", Library::Librdkafka, options);
    // These take longer than the time for which a new member has all partitions.
    workers.await_jobs_of_each(3, 80);
    let frozen = cluster.brokers[(cluster.vnode_leader() + 1) % 3].as_ref().unwrap();
    frozen.signal("-STOP");
    workers.await_lines("jobs beside the frozen node", HOLD, 60);
    frozen.signal("-CONT");
    assert_once_and_in_order(&workers.finish());
}

/// The locks outlast the test, so a key whose acknowledgement is lost never finishes.
#[test]
#[ignore = "needs java, python"]
fn rolling_restart_leaves_no_key_waiting_for_its_lock() {
    let mut cluster = Cluster::with_defaults();
    let mut groups = [Library::Librdkafka, Library::Java].map(|library| {
        let topic = format!("restarts-{library:?}");
        cluster.create_on_three_leaders(&topic);
        Workers::start_steady(&cluster, &topic, library, "--workers=4 --delay-seconds=0.2 --lock-seconds=600")
    });
    for workers in &mut groups {
        workers.await_jobs_of_each(4, 1);
    }
    for index in 0..3 {
        assert!(cluster.brokers[index].take().unwrap().stop().success());
        cluster.start_node(index);
        wait_converged(&Vec::from_iter(&cluster.nodes[..3]));
        for workers in &mut groups {
            workers.await_lines("jobs after the restart", HOLD, 40);
        }
    }
    for workers in &mut groups {
        workers.stop_writing();
    }
    for workers in groups {
        assert_once_and_in_order(&workers.finish());
    }
}

#[track_caller]
fn assert_once_and_in_order(summary: &Value) {
    assert_in_order(summary);
    assert_eq!(summary["redeliveries"], 0, "{summary:#}");
}

#[track_caller]
fn assert_in_order(summary: &Value) {
    assert!(summary["violations"].as_object().unwrap().is_empty(), "{summary:#}");
}

/// Three nodes and a spare one. Without balancing, they have one vnode that moves only on request.
struct Cluster {
    brokers: [Option<Broker>; 4],
    nodes: Vec<Node>,
    /// Of the nodes that have started.
    ids: [Option<NodeId>; 4],
    kafka_ports: Vec<u16>,
    runtime: Runtime,
}

impl Cluster {
    fn with_defaults() -> Self {
        Self::start(&[])
    }

    fn start(settings: &[(&str, &str)]) -> Self {
        let mut cluster = Self {
            brokers: Default::default(),
            nodes: Vec::new(),
            ids: [None; 4],
            kafka_ports: Vec::new(),
            runtime: runtime(),
        };
        for name in NAMES {
            let mut node = Node::new(name).with_shared_thread();
            if let Some(first) = cluster.nodes.first() {
                node = node.with_seeds(&first.seed_entry());
            }
            let (fixture, port) = with_kafka(node.fixture);
            node.fixture = fixture
                .with("MALACHI_KAFKA_ANONYMOUS_USER", "admin")
                .with("MALACHI_NODE_ATTRIBUTES", &format!("{name}=true"));
            for (name, value) in settings {
                node.fixture = node.fixture.with(name, value);
            }
            cluster.nodes.push(node);
            cluster.kafka_ports.push(port);
        }
        for index in 0..3 {
            cluster.start_node(index);
        }
        wait_converged(&Vec::from_iter(&cluster.nodes[..3]));
        cluster
    }

    fn start_node(&mut self, index: usize) {
        let mut broker = self.nodes[index].start();
        // Kills and a busy machine cause many kinds of warnings. An error still fails the test.
        broker.allow_log(" WARN ");
        self.brokers[index] = Some(broker);
        self.ids[index] = Some(self.nodes[index].status(&self.runtime).responder);
    }

    /// The first node must be running.
    fn run(&self, line: &str) {
        self.nodes[0].fixture.run(line).unwrap();
    }

    fn create_on_three_leaders(&self, topic: &str) {
        self.run(&format!("topic create {topic} --partitions 6"));
        wait_for("a leader on each node", || BTreeSet::from_iter(self.leaders(topic)) == [0, 1, 2].into());
    }

    /// The index of each partition's leader. It is empty while a partition has none.
    fn leaders(&self, topic: &str) -> Vec<usize> {
        let topic = MetadataRequestTopic::default().with_name(Some(TopicName(topic.to_owned().into())));
        let request = MetadataRequest::default().with_topics(Some(vec![topic]));
        let mut metadata = connect(self.kafka_ports[0]).call(request).unwrap();
        let mut partitions = metadata.topics.remove(0).partitions;
        partitions.sort_by_key(|partition| partition.partition_index);
        let leaders = partitions.iter().map(|partition| {
            let broker = metadata.brokers.iter().find(|broker| broker.node_id == partition.leader_id)?;
            self.kafka_ports.iter().position(|port| i32::from(*port) == broker.port)
        });
        leaders.collect::<Option<_>>().unwrap_or_default()
    }

    /// How many share fetches the other nodes have held for over half of the clients' `fetch.max.wait.ms`.
    fn waiting_fetches_apart_from(&self, index: usize) -> usize {
        const SERIES: [&str; 2] = [
            r#"malachi_kafka_request_duration_seconds_count{api="ShareFetch"}"#,
            r#"malachi_kafka_request_duration_seconds_bucket{api="ShareFetch",le="0.25"}"#,
        ];
        assert!(self.nodes[index].metrics(SERIES).iter().all(Option::is_some), "the series have other names");
        let mut waits = 0;
        for other in (0..3).filter(|other| *other != index) {
            let [all, quick] = self.nodes[other].metrics(SERIES).map(Option::unwrap_or_default);
            waits += all - quick;
        }
        usize::try_from(waits).unwrap()
    }

    fn vnode(&self, admin: &Client) -> Option<VnodeInfo> {
        let mut vnodes = self.runtime.block_on(admin.ring()).ok()?.vnodes;
        assert_eq!(vnodes.len(), 1, "the ring has grown");
        vnodes.pop()
    }

    /// The index of the vnode's leader, once that is the preferred one.
    fn vnode_leader(&self) -> usize {
        let admin = self.runtime.block_on(self.nodes[0].admin());
        let mut leader = None;
        wait_for("the vnode's preferred leader", || {
            leader = self.vnode(&admin).and_then(|vnode| vnode.leader.filter(|id| *id == vnode.members[0]));
            leader.is_some()
        });
        self.ids.iter().position(|id| *id == leader).unwrap()
    }

    /// Bars the vnode from its leader's node. Unlike a drain, this moves no partition. It needs all four nodes.
    fn move_vnode_leader(&self) {
        let old = self.vnode_leader();
        self.run(&format!("config set vnode.require=!{}", NAMES[old]));
        let admin = self.runtime.block_on(self.nodes[0].admin());
        wait_for("the vnode's new placement", || {
            // Without a request, the new member would have to be healthy for a while.
            drop(self.runtime.block_on(admin.rebalance(false)));
            self.vnode(&admin).is_some_and(|vnode| Some(vnode.members[0]) != self.ids[old])
        });
        assert_ne!(self.vnode_leader(), old);
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Library {
    Java,
    Librdkafka,
}

/// A run of `ordered_workers.py`. It writes records until [`Self::finish`].
struct Workers {
    program: Child,
    started_at: Instant,
    log: PathBuf,
    summary: PathBuf,
    errors: PathBuf,
}

impl Workers {
    /// Workers as in the guide, which take one job at a time and never fail.
    fn start_steady(cluster: &Cluster, topics: &str, library: Library, options: &str) -> Self {
        let mut words = vec!["--keys=60", "--poll-records=1", "--releases=0", "--crashes=0"];
        words.extend(options.split(' '));
        let java = install::java();
        if library == Library::Java {
            words.extend(["--java", java.get_program().to_str().unwrap()]);
            words.extend(java.get_args().map(|word| word.to_str().unwrap()));
        }
        Self::start(cluster, topics, &words)
    }

    fn start(cluster: &Cluster, topics: &str, options: &[&str]) -> Self {
        let path =
            |extension: &str| cluster.nodes[0].fixture.dir.path().join(format!("{topics}.{extension}"));
        let log = path("log");
        let summary = path("json");
        let errors = path("errors");
        let mut command = install::python();
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("MALACHI_")) {
            command.env_remove(name);
        }
        let addresses =
            Vec::from_iter(cluster.kafka_ports[..3].iter().map(|port| format!("127.0.0.1:{port}")));
        let program = command
            .args(["-I", &format!("{SOURCES}/ordered_workers.py")])
            .args([&addresses.join(","), topics, "--log"])
            .arg(&log)
            .args(options)
            .stdin(Stdio::piped())
            .stdout(File::create(&summary).unwrap())
            .stderr(File::create(&errors).unwrap())
            .spawn()
            .unwrap();
        Self { program, started_at: Instant::now(), log, summary, errors }
    }

    #[track_caller]
    fn await_deliveries(&mut self) {
        self.await_lines("more deliveries", HOLD, DELIVERIES_PER_STEP);
    }

    /// Waits until `workers` workers have had `jobs` jobs each.
    #[track_caller]
    fn await_jobs_of_each(&mut self, workers: usize, jobs: usize) {
        self.await_log("jobs for every worker", |log| {
            let mut counts = BTreeMap::<u64, usize>::new();
            // The last line may be incomplete.
            for line in log.lines().filter(|line| line.contains(HOLD) && line.ends_with('}')) {
                let hold: Value = serde_json::from_str(line).unwrap();
                *counts.entry(hold["worker"].as_u64().unwrap()).or_default() += 1;
            }
            counts.values().filter(|count| **count >= jobs).count() == workers
        });
    }

    /// Waits until `count` more lines of the workers' log contain `pattern`.
    #[track_caller]
    fn await_lines(&mut self, description: &str, pattern: &str, count: usize) {
        let goal = std::fs::read_to_string(&self.log).unwrap_or_default().matches(pattern).count() + count;
        self.await_log(description, |log| log.matches(pattern).count() >= goal);
    }

    /// A slow machine may take any time, as long as the log grows.
    #[track_caller]
    fn await_log(&mut self, description: &str, is_reached: impl Fn(&str) -> bool) {
        println!("{:.1?}: waiting for {description}", self.started_at.elapsed());
        let read = || std::fs::read_to_string(&self.log).unwrap_or_default();
        let mut log = read();
        let lines_max = log.lines().count() + LINES_PER_WAIT_MAX;
        while !is_reached(&log) {
            assert!(log.lines().count() < lines_max, "the workers go on without {description}");
            std::thread::park_timeout(Duration::from_millis(100));
            wait_for(description, || {
                assert_eq!(self.program.try_wait().unwrap(), None, "the workers have ended early");
                read().len() > log.len()
            });
            log = read();
        }
    }

    fn stop_writing(&mut self) {
        drop(self.program.stdin.take());
    }

    /// Returns the summary, once the workers have processed everything or have given up.
    fn finish(mut self) -> Value {
        self.stop_writing();
        let status = self.program.wait().unwrap();
        let text = std::fs::read_to_string(&self.summary).unwrap();
        println!("{:.1?}: {text}", self.started_at.elapsed());
        let summary: Value = serde_json::from_str(&text).expect("the workers print a summary");
        assert_eq!(status.success(), summary["violations"].as_object().unwrap().is_empty());
        summary
    }
}

impl Drop for Workers {
    /// The workers end with their program.
    fn drop(&mut self) {
        drop(self.program.kill());
        drop(self.program.wait());
        if std::thread::panicking() {
            let errors = std::fs::read_to_string(&self.errors).unwrap_or_default();
            let lines = Vec::from_iter(errors.lines());
            println!("the workers' last errors:\n{}", lines[lines.len().saturating_sub(40)..].join("\n"));
        }
    }
}
