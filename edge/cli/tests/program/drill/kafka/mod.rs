//! The Kafka drill: Kafka's own verifiable clients on five nodes, through kills, pauses, network partitions,
//! resharding and a rolling restart.

mod clients;
mod history;

use std::time::{Duration, Instant};

use clients::{PARTITIONS, SESSION_TIMEOUT_MS, Workload};

use super::rig::{RECOVERY_TIMEOUT, Rig, Volumes};
use super::{DrillConfig, Random, log, metadata, pause_for, replicas, report, wait_until_clear};

const NODES: usize = 5;
const EVERY_NODE: [usize; NODES] = [0, 1, 2, 3, 4];
/// Keeps the output of every client and node until the next run.
const OUTPUT_DIR: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/drill-kafka");

#[derive(Clone, Copy, Debug)]
enum Fault {
    KillPrimary,
    /// Also kills a member of each group, so that the new coordinator has to rebalance.
    KillCoordinator,
    /// Segments that are on both nodes lose their quorum. No Raft group does, because each has five members.
    KillTwo,
    /// Pauses a node with SIGSTOP. When it resumes, it reads requests that clients have retried elsewhere.
    Freeze,
    /// Partitions a node from its peers. Clients can still reach it.
    Isolate,
    /// Partitions two nodes from the other three, with the same effect on quorums. Clients can reach both sides.
    Divide,
    /// Adds vnodes and removes some again, which moves topics and coordinators.
    Reshard,
    RollingRestart,
}

const ALL: [Fault; 8] = [
    Fault::KillPrimary,
    Fault::KillCoordinator,
    Fault::KillTwo,
    Fault::Freeze,
    Fault::Isolate,
    Fault::Divide,
    Fault::Reshard,
    Fault::RollingRestart,
];

struct Drill {
    workloads: [Workload; 2],
    rig: Rig<NODES>,
    random: Random,
    /// The rows of the result's table.
    rows: String,
}

pub(crate) fn run(config: DrillConfig) {
    let mut random = Random::new(config.seed);
    let mut faults = ALL;
    random.shuffle(&mut faults);
    log(&format!("Kafka drill, DRILL_SEED={}: {faults:?} first; logs are in {OUTPUT_DIR}", config.seed));
    let mut drill = Drill::start(random);
    let began = Instant::now();
    faults.into_iter().for_each(|fault| drill.inject(fault));
    while began.elapsed() < config.duration {
        let fault = ALL[drill.random.below(ALL.len())];
        drill.inject(fault);
    }
    drill.finish(config);
}

/// Waits until every Raft group has all of `nodes` as voters, and one of them as its leader.
#[track_caller]
fn await_raft_groups(rig: &Rig<NODES>, nodes: &[usize]) {
    wait_until_clear(RECOVERY_TIMEOUT, || rig.raft_problem(nodes)).unwrap();
}

impl Drill {
    fn start(random: Random) -> Self {
        drop(std::fs::remove_dir_all(OUTPUT_DIR));
        std::fs::create_dir_all(OUTPUT_DIR).unwrap();
        let mut rig = Rig::<NODES>::prepare(&[], Volumes::Plain, |_| {});
        let addresses = rig.nodes.each_ref().map(|node| format!("[{}]:9092", node.fixture.host));
        for (node, address) in rig.nodes.iter_mut().zip(&addresses) {
            let settings = [
                ("MALACHI_BALANCE_DELAY_MS", "5s"),
                ("MALACHI_KAFKA_PORT", "9092"),
                ("MALACHI_KAFKA_ADVERTISED_ADDRESS", address),
                ("MALACHI_KAFKA_GROUP_CONSUMER_SESSION_TIMEOUT_MS", SESSION_TIMEOUT_MS),
            ];
            node.fixture.env.extend(settings.map(|(name, value)| (name.to_owned(), value.to_owned())));
            let kept = format!("{OUTPUT_DIR}/node-{}.log", node.name);
            std::os::unix::fs::symlink(kept, node.fixture.output_path()).unwrap();
        }
        rig.start_nodes(&EVERY_NODE);
        await_raft_groups(&rig, &EVERY_NODE);
        // The second topic starts elastic. Segments also roll between the faults.
        rig.cli(0, &format!("topic create fixed -p {PARTITIONS} --set segment.ms=20000")).unwrap();
        rig.cli(0, "topic create grown --set segment.ms=20000").unwrap();
        rig.cli(0, &format!("topic alter grown -p {PARTITIONS} --yes")).unwrap();
        let workloads = [("fixed", "classic"), ("grown", "consumer")]
            .map(|(topic, protocol)| Workload::start(&addresses.join(","), topic, protocol));
        let mut drill = Self { workloads, rig, random, rows: String::new() };
        drill.await_progress("at the start");
        drill
    }

    fn inject(&mut self, fault: Fault) {
        pause_for(self.random.between(300, 1500));
        let coordinator = self.rig.highest("malachi_kafka_group_members");
        let target = match fault {
            Fault::KillPrimary => self.rig.busiest(),
            Fault::KillCoordinator => coordinator,
            _ => [coordinator, self.rig.busiest()][self.random.below(2)],
        };
        let other = (target + 1 + self.random.below(NODES - 1)) % NODES;
        let [name, other_name] = [target, other].map(|index| self.rig.nodes[index].name);
        let majority = Vec::from_iter((0..NODES).filter(|node| ![target, other].contains(node)));
        match fault {
            Fault::KillPrimary => {
                self.rig.kill(target);
                self.hold(&format!("primary {name} killed"), |rig| rig.start_node(target));
            }
            Fault::KillCoordinator => {
                self.workloads.iter_mut().for_each(Workload::replace_member);
                self.rig.kill(target);
                self.hold(&format!("coordinator {name} and two consumers killed"), |rig| {
                    rig.start_node(target)
                });
            }
            Fault::KillTwo => {
                await_raft_groups(&self.rig, &EVERY_NODE);
                self.rig.kill(target);
                self.rig.kill(other);
                pause_for(self.random.between(1000, 5000));
                await_raft_groups(&self.rig, &majority);
                self.rig.start_nodes(&[target, other]);
                self.await_recovery(&format!("{name} and {other_name} killed"), None);
            }
            Fault::Freeze => {
                self.rig.freeze(target);
                self.hold(&format!("{name} paused"), |rig| rig.thaw(target));
            }
            Fault::Isolate => {
                self.rig.hosts.set_link_up(target, false);
                self.hold(&format!("{name} isolated"), |rig| rig.hosts.set_link_up(target, true));
            }
            Fault::Divide => {
                await_raft_groups(&self.rig, &EVERY_NODE);
                let links: Vec<_> =
                    majority.iter().flat_map(|&node| [(target, node), (other, node)]).collect();
                links.iter().for_each(|&(one, another)| self.rig.hosts.partition(one, another));
                pause_for(self.random.between(8000, 15_000));
                await_raft_groups(&self.rig, &majority);
                links.iter().for_each(|&(one, another)| self.rig.hosts.heal(one, another));
                self.await_recovery(&format!("{name} and {other_name} partitioned from the others"), None);
            }
            Fault::Reshard => [8, 3].into_iter().for_each(|vnodes| self.reshard(vnodes)),
            Fault::RollingRestart => {
                for index in 0..NODES {
                    self.rig.stop(index);
                    self.hold(&format!("{} restarted", self.rig.nodes[index].name), |rig| {
                        rig.start_node(index)
                    });
                }
            }
        }
    }

    fn reshard(&mut self, vnodes: u32) {
        // After a kill, no node may hold the lease yet.
        wait_until_clear(RECOVERY_TIMEOUT, || self.rig.cli(0, &format!("reshard --to {vnodes}")).err())
            .unwrap();
        self.await_recovery(&format!("resharded to {vnodes} vnodes"), None);
    }

    /// Holds a fault that leaves every quorum until all clients have made progress in spite of it.
    fn hold(&mut self, fault: &str, end: impl FnOnce(&mut Rig<NODES>)) {
        let began = Instant::now();
        // Acknowledgements of requests that were sent before the fault must not count.
        pause_for(Duration::from_secs(1));
        self.await_progress(&format!("with {fault}"));
        let held = began.elapsed();
        end(&mut self.rig);
        self.await_recovery(fault, Some(held));
    }

    fn await_recovery(&mut self, fault: &str, held: Option<Duration>) {
        let began = Instant::now();
        let healthy = wait_until_clear(RECOVERY_TIMEOUT, || self.rig.problem());
        healthy.unwrap_or_else(|problem| panic!("after {fault}: {problem}"));
        self.await_progress(&format!("after {fault}"));
        let held = held.map_or("not required".to_owned(), |it| format!("{it:.1?}"));
        let recovery = began.elapsed();
        log(&format!("{fault}: progress during the fault {held}, recovered after {recovery:.1?}"));
        self.rows += &format!("| {fault} | {held} | {recovery:.1?} |\n");
    }

    /// Waits until every partition has acknowledged a new record, and its group has read and committed that.
    fn await_progress(&mut self, when: &str) {
        let targets = self.workloads.each_mut().map(|workload| workload.acknowledged().map(|end| end + 1));
        let behind =
            || self.workloads.iter_mut().zip(targets).find_map(|(workload, ends)| workload.behind(ends));
        wait_until_clear(RECOVERY_TIMEOUT, behind)
            .unwrap_or_else(|stall| panic!("no progress {when}: {stall}"));
    }

    fn finish(self, config: DrillConfig) {
        let Self { workloads, mut rig, rows, .. } = self;
        let mut result = format!(
            "## Kafka\n\nCommit {}, seed {}.\n\n| fault | progress during it | recovery |\n\
             |---|---:|---:|\n{rows}\n",
            report::commit(),
            config.seed
        );
        for workload in workloads {
            let topic = workload.topic;
            let summary =
                workload.finish(|topic| rig.cli(0, &format!("consume {topic} --format kv")).unwrap());
            let summary = summary.unwrap_or_else(|violation| panic!("{topic}: {violation}"));
            log(&format!("{topic}: {summary}"));
            result += &format!("- `{topic}`: {summary}.\n");
        }
        wait_until_clear(RECOVERY_TIMEOUT, || replicas::verify_all(&rig.log_dirs()).err()).unwrap();
        let raft_groups = metadata::assert_equal(&rig.nodes);
        (0..NODES).for_each(|index| rig.stop(index));
        std::fs::write(format!("{OUTPUT_DIR}.md"), result).unwrap();
        log(&format!("all replicas and {raft_groups} Raft groups agree; the result is in {OUTPUT_DIR}.md"));
    }
}
