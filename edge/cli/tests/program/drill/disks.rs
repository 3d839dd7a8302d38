//! The disk drill: power cuts, dead disks and frozen disks, with each node on its own ext4 volume.
//!
//! A killed process leaves its writes in the page cache. A power cut discards them, so it also tests fsync.

use std::time::{Duration, Instant};

use super::load::Load;
use super::rig::{Rig, Volumes, assert_available_during};
use super::{DrillConfig, Random, log, pause_for};
use crate::explain::wait_told;
use crate::process::{TARGET_FAILED, wait_for};

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// Stops one node and discards everything that has not reached its device.
    PowerCut,
    /// Cuts the power of all nodes at once, so that no replica can make up for a missing fsync.
    PowerCutAll,
    /// Fails all I/O of a running node with `EIO`.
    DeadDisk,
    /// Blocks all writes of a running node.
    FrozenDisk,
}

const ALL: [Fault; 4] = [Fault::PowerCutAll, Fault::PowerCut, Fault::DeadDisk, Fault::FrozenDisk];
const DIRECT_IO: &str = "MALACHI_LOG_DIRECT_IO";

/// Log messages caused by failed and blocked I/O. A checksum mismatch or lost records fail the drill.
const EXPECTED_LOGS: [&str; 10] = [
    TARGET_FAILED,
    "data directory is unusable",
    "withdrawing from the cluster",
    "Input/output error",
    "raft log failed",
    "metadata is read-only",
    "segment failed in storage",
    "cannot write the state log",
    "failed to open segment",
    "read failed",
];

pub(crate) fn run(config: DrillConfig) {
    let mut random = Random::new(config.seed);
    let mut rig = Rig::start(&EXPECTED_LOGS, Volumes::Ext4);
    let load = rig.load();
    let began = Instant::now();
    // Begin with two cuts of all nodes, one in each I/O mode.
    let mut faults = [&[Fault::PowerCutAll][..], &ALL].concat();
    random.shuffle(&mut faults[2..]);
    log(&format!("disk drill, DRILL_SEED={}: {faults:?} first", config.seed));
    let mut faults = faults.into_iter();
    while let Some(fault) =
        faults.next().or_else(|| (began.elapsed() < config.duration).then(|| ALL[random.below(ALL.len())]))
    {
        pause_for(random.between(1000, 3000));
        load.take_longest_pause();
        let target = rig.pick_target(&mut random);
        fault.inject(&mut rig, &load, target, random.between(1000, 3000));
    }
    rig.finish(load, "Disks", config);
}

impl Fault {
    fn inject(self, rig: &mut Rig, load: &Load, target: usize, duration: Duration) {
        let (name, began) = (rig.nodes[target].name, Instant::now());
        let description = match self {
            Self::PowerCut => {
                cut_power(rig, &[target]);
                assert_available_during(load, duration, "a node has no power");
                reboot(rig, &[target]);
                format!("{name}: power cut")
            }
            Self::PowerCutAll => {
                cut_power(rig, &[0, 1, 2]);
                reboot(rig, &[0, 1, 2]);
                "all nodes: power cut".to_owned()
            }
            Self::DeadDisk => {
                rig.disks[target].shut_down();
                wait_reported(rig, target, "failed");
                assert_available_during(load, duration, "a disk is dead");
                rig.kill(target);
                reboot(rig, &[target]);
                format!("{name}: dead disk")
            }
            Self::FrozenDisk => {
                let _frozen = rig.disks[target].freeze();
                wait_reported(rig, target, "hung");
                assert_available_during(load, duration, "a disk is frozen");
                format!("{name}: frozen disk")
            }
        };
        rig.await_recovery(load, description, began.elapsed(), Duration::ZERO);
    }
}

fn cut_power(rig: &mut Rig, nodes: &[usize]) {
    // Pause the brokers first: in a real power cut, none of them gets to react to an I/O error.
    nodes.iter().for_each(|index| rig.freeze(*index));
    nodes.iter().for_each(|index| rig.disks[*index].shut_down());
    nodes.iter().for_each(|index| rig.kill(*index));
}

/// Remounts and starts `nodes`, each in the other I/O mode. Direct I/O is the default, but it reaches a loop
/// device without an fsync, so only buffered I/O exposes every missing one.
fn reboot(rig: &mut Rig, nodes: &[usize]) {
    for index in nodes {
        rig.disks[*index].remount();
        let env = &mut rig.nodes[*index].fixture.env;
        match env.iter().position(|(name, _)| name == DIRECT_IO) {
            Some(position) => drop(env.remove(position)),
            None => env.push((DIRECT_IO.to_owned(), "false".to_owned())),
        }
    }
    rig.start_nodes(nodes);
}

/// Waits until the sick node is not ready, and `explain` on a healthy one names its directory and `cause`.
fn wait_reported(rig: &Rig, target: usize, cause: &str) {
    let (sick, healthy) = (&rig.nodes[target], &rig.nodes[(target + 1) % 3]);
    wait_for(&format!("{} to stop being ready", sick.name), || !sick.is_ready());
    let fault = format!("{} is unusable ({cause})", sick.fixture.log_dir().display());
    wait_told(&healthy.fixture, &format!("explain node {}", sick.name), &["has withdrawn", &fault]);
}
