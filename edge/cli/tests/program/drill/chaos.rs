//! The chaos drill: process kills, pauses, restarts and network partitions.

use std::time::{Duration, Instant};

use super::load::Load;
use super::rig::{Rig, Volumes, assert_available_during};
use super::{DrillConfig, Random, log, pause_for};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// Kills a node and restarts it later.
    Kill,
    /// Pauses a node with SIGSTOP. Its connections stay open but unresponsive.
    Freeze,
    /// Partitions a node from its peers. Clients can still reach it.
    Isolate,
    /// Drops packets from one node to another, in that direction only.
    OneWayPartition,
    /// Kills two nodes at once, so that quorum is temporarily lost.
    KillTwo,
    /// Gracefully restarts each node in turn.
    RollingRestart,
}

const ALL: [Fault; 6] = [
    Fault::Kill,
    Fault::Freeze,
    Fault::Isolate,
    Fault::OneWayPartition,
    Fault::KillTwo,
    Fault::RollingRestart,
];

pub(crate) fn run(config: DrillConfig) {
    let mut random = Random::new(config.seed);
    let mut rig = Rig::start(&[], Volumes::Plain);
    let load = rig.load();
    let began = Instant::now();
    // Inject each fault once, then random ones until time runs out.
    let mut faults = ALL.to_vec();
    random.shuffle(&mut faults);
    log(&format!("chaos drill, DRILL_SEED={}: {faults:?} first", config.seed));
    let mut faults = faults.into_iter();
    while let Some(fault) =
        faults.next().or_else(|| (began.elapsed() < config.duration).then(|| ALL[random.below(5)]))
    {
        pause_for(random.between(300, 1500));
        load.take_longest_pause();
        let target = rig.pick_target(&mut random);
        fault.inject(&mut rig, &load, target, &mut random);
    }
    rig.finish(load, "Chaos", config);
}

impl Fault {
    fn inject(self, rig: &mut Rig, load: &Load, target: usize, random: &mut Random) {
        let other = (target + 1 + random.below(2)) % 3;
        let [name, other_name] = [target, other].map(|index| rig.nodes[index].name);
        let duration = random.between(1000, 7000);
        let began = Instant::now();
        let description = match self {
            Self::Kill => {
                rig.kill(target);
                assert_available_during(load, duration, "a node is down");
                rig.start_node(target);
                format!("{name} killed")
            }
            Self::Freeze => {
                rig.freeze(target);
                assert_available_during(load, duration, "a node is paused");
                rig.thaw(target);
                format!("{name} paused")
            }
            Self::Isolate => {
                rig.hosts.set_link_up(target, false);
                assert_available_during(load, duration, "a node is isolated");
                rig.hosts.set_link_up(target, true);
                format!("{name} isolated")
            }
            Self::OneWayPartition => {
                rig.hosts.partition_one_way(target, other);
                assert_available_during(load, duration, "a link is partitioned one way");
                rig.hosts.heal(target, other);
                format!("packets from {name} to {other_name} dropped")
            }
            Self::KillTwo => {
                rig.kill(target);
                rig.kill(other);
                pause_for(duration / 4);
                rig.start_nodes(&[target, other]);
                format!("{name} and {other_name} killed")
            }
            Self::RollingRestart => {
                for index in 0..3 {
                    let began = Instant::now();
                    rig.stop(index);
                    assert_available_during(load, random.between(200, 1000), "a node is stopped");
                    rig.start_node(index);
                    let description = format!("{} restarted", rig.nodes[index].name);
                    rig.await_recovery(load, description, began.elapsed(), Duration::ZERO);
                }
                return;
            }
        };
        rig.await_recovery(load, description, began.elapsed(), Duration::ZERO);
    }
}
