//! A drill's cluster, with fault injection and recovery checks.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;

use super::load::{Addresses, Load, Outcome, read_to_end};
use super::replicas;
use super::report::FaultRecord;
use super::{DrillConfig, Random, log, pause_for, wait_until_clear};
use crate::process::ext4::Ext4;
use crate::process::hosts::{Addressing, Hosts};
use crate::process::node::{
    Node, convergence_problem, create_topic, runtime, wait_converged, wait_for_topic,
};
use crate::process::{Broker, Fixture, wait_for};

/// The cluster must recover from any fault within this time.
pub(crate) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);
/// Small, so that many segments are sealed during a drill.
const SEGMENT_BYTES: &str = "1048576";
const TOPICS: usize = 3;
const THREADS: &str = "MALACHI_CONNECTION_THREADS";

/// Non-default settings for all nodes. The report lists them.
pub(crate) const SETTINGS: [(&str, &str); 7] = [
    ("MALACHI_SEGMENT_MAX_BYTES", SEGMENT_BYTES),
    ("MALACHI_SCRUB_INTERVAL_MS", "500"),
    ("MALACHI_SCRUB_SEGMENTS_PER_TICK", "20"),
    ("MALACHI_LOG_FOLLOWER_LAG_MS", "3000"),
    // A killed node may leave a replica of a segment that never opened. By default, orphans are only
    // reported.
    ("MALACHI_RETENTION_ORPHAN_SWEEP", "delete"),
    ("MALACHI_RETENTION_ORPHAN_SWEEP_INTERVAL_MS", "2000"),
    ("MALACHI_RETENTION_ORPHAN_MIN_AGE_MS", "10000"),
];

/// Where the nodes keep their data.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Volumes {
    /// In temporary directories.
    Plain,
    /// Likewise, except that one node's log is on a small volume.
    OneSmall { node: usize, mib: u32 },
    /// Each node has its own ext4 volume.
    Ext4,
}

pub(crate) struct Rig<const N: usize = 3> {
    // Drop order matters: processes stop before their hosts, and volumes unmount before their directories are
    // removed.
    brokers: [Option<Broker>; N],
    _small_volume: Option<Volume>,
    /// One per node with [`Volumes::Ext4`], otherwise empty.
    pub(crate) disks: Vec<Ext4>,
    pub(crate) nodes: [Node; N],
    pub(crate) runtime: Runtime,
    pub(crate) hosts: Hosts,
    pub(crate) topics: Vec<String>,
    /// Substrings of the warnings and errors that the drill is expected to cause.
    expected: Vec<&'static str>,
    began: Instant,
    faults: Vec<FaultRecord>,
}

impl Rig {
    /// Starts the cluster. Log lines that contain one of `expected` do not fail the drill.
    pub(crate) fn start(expected: &[&'static str], volumes: Volumes) -> Self {
        Self::start_with(expected, volumes, |_| {})
    }

    /// Like [`start`](Self::start), but `configure` adjusts each node first.
    pub(crate) fn start_with(
        expected: &[&'static str],
        volumes: Volumes,
        configure: impl Fn(&mut Fixture),
    ) -> Self {
        let mut rig = Self::prepare(expected, volumes, configure);
        rig.start_nodes(&[0, 1, 2]);
        wait_converged(&[&rig.nodes[0], &rig.nodes[1], &rig.nodes[2]]);
        for topic in rig.topics.clone() {
            create_topic(&rig.nodes[0], &topic, &rig.runtime);
            rig.nodes.iter().for_each(|node| wait_for_topic(node, &topic, &rig.runtime));
        }
        rig
    }

    pub(crate) fn load(&self) -> Load {
        let addresses: Addresses = [0, 1, 2].map(|index| self.nodes[index].fixture.address());
        let load = Load::start(addresses, &self.topics);
        wait_for("every writer to make progress", || load.stalled_writer(&[0; TOPICS * 3]).is_none());
        load
    }
}

impl<const N: usize> Rig<N> {
    /// Creates the hosts and volumes, but starts no node.
    pub(crate) fn prepare(
        expected: &[&'static str],
        volumes: Volumes,
        configure: impl Fn(&mut Fixture),
    ) -> Self {
        let hosts = Hosts::new(&["a", "b", "c", "d", "e"][..N]);
        let seeds = hosts.node(0, Addressing::Ipv4).seed_entry();
        let nodes: [Node; N] = std::array::from_fn(|index| {
            let mut node = hosts.node(index, Addressing::Ipv4);
            node.fixture.env.extend(SETTINGS.map(|(name, value)| (name.to_owned(), value.to_owned())));
            configure(&mut node.fixture);
            // By default, both threading modes meet every fault.
            let threads = super::env_number(THREADS).unwrap_or([2, 2, 0, 0, 2][index]);
            node.fixture.env.push((THREADS.to_owned(), threads.to_string()));
            if index == 0 { node } else { node.with_seeds(&seeds) }
        });
        let (small_volume, disks) = match volumes {
            Volumes::Plain => (None, Vec::new()),
            Volumes::OneSmall { node, mib } => {
                (Some(Volume::new(&nodes[node].fixture.log_dir(), mib)), Vec::new())
            }
            Volumes::Ext4 => (None, nodes.iter().map(|node| Ext4::new(&node.fixture)).collect()),
        };
        let expected = [&[" WARN "], expected].concat();
        Self {
            brokers: [const { None }; N],
            _small_volume: small_volume,
            disks,
            nodes,
            runtime: runtime(),
            hosts,
            topics: (0..TOPICS).map(|index| format!("drill-{index}")).collect(),
            expected,
            began: Instant::now(),
            faults: Vec::new(),
        }
    }

    pub(crate) fn start_node(&mut self, index: usize) {
        self.start_nodes(&[index]);
    }

    /// Starts all of `nodes` before waiting for any, because each may need the others for a quorum.
    pub(crate) fn start_nodes(&mut self, nodes: &[usize]) {
        self.spawn_nodes(nodes);
        for index in nodes {
            wait_for(&format!("{} to be ready", self.nodes[*index].name), || self.nodes[*index].is_ready());
        }
    }

    pub(crate) fn spawn_nodes(&mut self, nodes: &[usize]) {
        for index in nodes {
            let mut broker = self.nodes[*index].spawn();
            self.expected.iter().for_each(|pattern| broker.allow_log(pattern));
            self.brokers[*index] = Some(broker);
        }
    }

    pub(crate) fn kill(&mut self, index: usize) {
        self.brokers[index].take().expect("the node is running").kill();
    }

    /// Stops a node gracefully and checks its exit status.
    pub(crate) fn stop(&mut self, index: usize) {
        let status = self.brokers[index].take().expect("the node is running").stop();
        assert!(status.success(), "{} exited with {status}", self.nodes[index].name);
    }

    /// Restarts a node gracefully with its fixture's current binary and settings, and waits for recovery.
    pub(crate) fn restart(&mut self, load: &Load, index: usize, how: &str) {
        let began = Instant::now();
        self.stop(index);
        assert_available_during(load, Duration::from_millis(200), "a node is stopped");
        self.start_node(index);
        let description = format!("{} restarted {how}", self.nodes[index].name);
        self.await_recovery(load, description, began.elapsed(), Duration::ZERO);
    }

    /// Starts a stopped node, which must exit with `status` and print `text` without ever becoming ready.
    #[track_caller]
    pub(crate) fn assert_refuses_to_start(&self, index: usize, status: i32, text: &str) {
        let node = &self.nodes[index];
        let log = tempfile::NamedTempFile::new().unwrap();
        let mut broker = node.fixture.spawn_with_stderr(log.reopen().unwrap());
        wait_for("the refusal", || {
            assert!(!node.is_ready(), "{} started", node.name);
            broker.has_exited()
        });
        let output = std::fs::read_to_string(log.path()).unwrap();
        assert!(broker.wait().code() == Some(status) && output.contains(text), "{}: {output}", broker.wait());
    }

    /// Runs a `malachi` command as the administrator on a node's host. The error is everything it printed.
    pub(crate) fn cli(&self, index: usize, line: &str) -> Result<String, String> {
        let mut command = self.nodes[index].fixture.command(&line.split(' ').collect::<Vec<_>>());
        command.env("MALACHI_HOST", "127.0.0.1");
        let output = command.env("MALACHI_USER", "admin").env("MALACHI_PASS", "admin123").output().unwrap();
        let [stdout, stderr] = [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        if output.status.success() { Ok(stdout) } else { Err(stdout + &stderr) }
    }

    pub(crate) fn freeze(&self, index: usize) {
        self.brokers[index].as_ref().expect("the node is running").signal("-STOP");
    }

    pub(crate) fn thaw(&self, index: usize) {
        self.brokers[index].as_ref().expect("the node is running").signal("-CONT");
    }

    /// Picks the vnode leader, the busiest node or a random one.
    pub(crate) fn pick_target(&self, random: &mut Random) -> usize {
        match random.below(3) {
            0 => self.leader(),
            1 => self.busiest(),
            _ => random.below(N),
        }
    }

    /// The leader of the first vnode, or node 0 if there is none.
    fn leader(&self) -> usize {
        self.nodes.iter().position(|node| node.leads_vnode(&self.runtime)).unwrap_or(0)
    }

    /// The node that is primary for the most active segments.
    pub(crate) fn busiest(&self) -> usize {
        self.highest("malachi_open_segments")
    }

    /// The node with the highest value of a metric.
    pub(crate) fn highest(&self, metric: &str) -> usize {
        (0..N).max_by_key(|index| self.nodes[*index].metric(metric)).expect("the cluster has nodes")
    }

    pub(crate) fn log_dirs(&self) -> Vec<PathBuf> {
        self.nodes.iter().map(|node| node.fixture.log_dir()).collect()
    }

    /// Sums a node's metric over all label values.
    pub(crate) fn metric_sum(&self, index: usize, name: &str) -> Option<u64> {
        let text = self.nodes[index].fixture.http("/metrics")?;
        let series = text.lines().filter(|line| line.starts_with(&format!("{name}{{")));
        series.map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
    }

    /// Describes why the cluster is unhealthy, if it is.
    pub(crate) fn problem(&self) -> Option<String> {
        for node in &self.nodes {
            if !node.is_ready() {
                return Some(format!("{} is not ready", node.name));
            }
            let expected = [
                ("malachi_peers_up", N as u64 - 1),
                ("malachi_raft_groups_leaderless", 0),
                ("malachi_segments_unavailable", 0),
                ("malachi_stopped_ranges", 0),
            ];
            for ((name, value), actual) in expected.into_iter().zip(node.metrics(expected.map(|it| it.0))) {
                if actual != Some(value) {
                    return Some(format!("{}: {name} is {actual:?}", node.name));
                }
            }
        }
        None
    }

    /// Says why not every Raft group has a leader among `nodes` and all of them as voters, if that is so.
    pub(crate) fn raft_problem(&self, nodes: &[usize]) -> Option<String> {
        convergence_problem(&Vec::from_iter(nodes.iter().map(|index| &self.nodes[*index])))
    }

    /// Checks that Kafka consumers would stop nowhere in the workload's topics.
    pub(crate) fn assert_no_gaps(&self) {
        for topic in &self.topics {
            let gaps = self.runtime.block_on(async { self.nodes[0].admin().await.list_gaps(topic).await });
            assert_eq!(gaps.unwrap(), [], "{topic} has gaps");
        }
    }

    /// What `explain balance` says, unless that is that no move would help.
    pub(crate) fn imbalance(&self) -> Option<String> {
        let explained = self.runtime.block_on(async { self.nodes[0].admin().await.explain_balance().await });
        let explanation = match explained {
            Ok(explanation) => explanation,
            Err(error) => return Some(error.to_string()),
        };
        let cause = String::from_utf8_lossy(&explanation.cause);
        let is_even = cause == "balanced" || cause == "limited";
        (!is_even).then(|| format!("{cause}: {}", String::from_utf8_lossy(&explanation.text)))
    }

    /// Waits until the cluster is healthy and every writer has a new acknowledgement, then records the fault.
    /// `repair_time` is recovery time that the caller has already waited.
    #[track_caller]
    pub(crate) fn await_recovery(
        &mut self,
        load: &Load,
        description: String,
        duration: Duration,
        repair_time: Duration,
    ) {
        let before = load.acked();
        let took = wait_until_clear(RECOVERY_TIMEOUT, || {
            load.assert_no_violations();
            self.problem()
                .or_else(|| load.stalled_writer(&before).map(|name| format!("writer {name} is stalled")))
        });
        let took = took.unwrap_or_else(|problem| panic!("after {description}: {problem}"));
        self.record_fault(load, description, duration, repair_time + took);
    }

    fn record_fault(
        &mut self,
        load: &Load,
        description: String,
        duration: Duration,
        recovery_time: Duration,
    ) {
        let at = self.began.elapsed();
        let pause = load.take_longest_pause();
        log(&format!(
            "{:6.1} s: {description}, for {duration:.1?}; write pause {pause:.2?}, recovered after \
             {recovery_time:.2?}",
            at.as_secs_f64()
        ));
        self.faults.push(FaultRecord { at, description, duration, pause, recovery_time });
    }

    /// Stops the workload and verifies the clients' observations, the records on every node, the metadata
    /// and the replicas on disk. Then writes the result record.
    pub(crate) fn finish(mut self, load: Load, name: &str, config: DrillConfig) {
        let outcome = load.stop();
        let dirs = self.log_dirs();
        let convergence_time = wait_until_clear(RECOVERY_TIMEOUT, || {
            self.problem().or_else(|| replicas::verify_all(&dirs).err())
        });
        let convergence_time =
            convergence_time.unwrap_or_else(|problem| panic!("the cluster did not converge: {problem}"));
        log(&format!("converged after {convergence_time:.1?}; client errors: {:?}", outcome.errors));
        let (records, duplicates) = self.read_back(&outcome);
        let raft_groups = super::metadata::assert_equal(&self.nodes);
        for index in 0..N {
            self.stop(index);
        }
        let totals =
            replicas::verify_stopped(&dirs).unwrap_or_else(|problem| panic!("after shutdown: {problem}"));
        let acked: u64 = outcome.writers.iter().map(|writer| writer.acked()).sum();
        log(&format!("{acked} records acknowledged, {records} stored, {duplicates} duplicates; {totals:?}"));
        let final_check =
            super::report::FinalCheck { outcome, convergence_time, records, duplicates, totals, raft_groups };
        super::report::write(name, config, &self.faults, &final_check);
    }

    /// Checks that every node serves every acknowledged record. Returns the counts of stored and duplicate
    /// records.
    fn read_back(&self, outcome: &Outcome) -> (u64, u64) {
        let mut totals = (0, 0);
        for node in &self.nodes {
            totals = (0, 0);
            for topic in &self.topics {
                let checker = read_to_end(&node.fixture.address(), topic);
                for writer in outcome.writers.iter().filter(|writer| writer.topic == *topic) {
                    let first_missing = checker.first_missing(&writer.name);
                    let acked = writer.acked();
                    assert!(
                        first_missing >= acked,
                        "{} is missing record {first_missing} of {}, although {acked} were acknowledged",
                        node.name,
                        writer.name
                    );
                }
                totals = (totals.0 + checker.records, totals.1 + checker.duplicates);
            }
        }
        totals
    }
}

/// Holds the fault for `duration`, and then until every topic has taken a write and been read in full.
#[track_caller]
pub(crate) fn assert_available_during(load: &Load, duration: Duration, description: &str) {
    // Wait first, so that acknowledgements of requests sent before the fault do not count.
    pause_for(duration);
    let before = load.acked();
    let took = wait_until_clear(RECOVERY_TIMEOUT, || load.stalled_topic(&before));
    took.unwrap_or_else(|topic| panic!("{topic} accepts no writes while {description}"));
    load.assert_complete_during(description, None);
}

/// A size-limited tmpfs mounted over a directory.
pub(crate) struct Volume {
    mount_point: PathBuf,
}

impl Volume {
    /// Mounts are named with this prefix and the owning process id.
    const PREFIX: &str = "malachi-volume-";

    pub(crate) fn new(mount_point: &Path, mib: u32) -> Self {
        Self::remove_stale();
        std::fs::create_dir_all(mount_point).unwrap();
        let name = format!("{}{}", Self::PREFIX, std::process::id());
        let size = format!("size={mib}m");
        let mount = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &size, &name])
            .arg(mount_point)
            .status()
            .unwrap();
        assert!(mount.success(), "this test needs permission to mount a tmpfs");
        Self { mount_point: mount_point.to_owned() }
    }

    /// Unmounts volumes left behind by killed test processes.
    fn remove_stale() {
        let mounts = std::fs::read_to_string("/proc/mounts").unwrap_or_default();
        for line in mounts.lines() {
            let mut words = line.split(' ');
            let id = words.next().and_then(|name| name.strip_prefix(Self::PREFIX)?.parse::<u32>().ok());
            if id.is_some_and(|id| !Path::new(&format!("/proc/{id}")).exists()) {
                drop(
                    words.next().map(|mount_point| Command::new("umount").args(["-l", mount_point]).status()),
                );
            }
        }
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        drop(Command::new("umount").arg("-l").arg(&self.mount_point).status());
    }
}
