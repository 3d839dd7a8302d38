//! The disk drill: power cuts, dead disks and frozen disks, with each node on its own ext4 volume.
//!
//! A killed process leaves its writes in the page cache. A power cut discards them, so it also tests fsync.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use storage::format::meta::Meta;
use storage::format::state_log::{Contents, Entries, FILES};
use types::{Epoch, SegmentId};

use super::load::Load;
use super::rig::{Rig, Volumes, assert_available_during};
use super::{DrillConfig, Random, log, pause_for, replicas};
use crate::explain::wait_told;
use crate::process::{TARGET_FAILED, wait_for};

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// Stops one node and discards everything that has not reached its device.
    PowerCut,
    /// Cuts the power of all nodes at once, so that no replica can make up for a missing fsync.
    PowerCutAll,
    /// Cuts the power of one node, and of the others while the failover's fences are only in their state logs.
    PowerCutAfterFences,
    /// Cuts the power of all nodes while the seals of a topic are only in their state logs.
    PowerCutAfterSeals,
    /// Fails all I/O of a running node with `EIO`.
    DeadDisk,
    /// Blocks all writes of a running node.
    FrozenDisk,
}

const ALL: [Fault; 6] = [
    Fault::PowerCutAll,
    Fault::PowerCut,
    Fault::PowerCutAfterFences,
    Fault::PowerCutAfterSeals,
    Fault::DeadDisk,
    Fault::FrozenDisk,
];
const WIDE_RANGES: usize = 512;
const WIDE_RECORDS: usize = 4 * WIDE_RANGES;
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
    rig.assert_no_gaps();
    rig.finish(load, "Disks", config);
}

impl Fault {
    fn inject(self, rig: &mut Rig, load: &Load, target: usize, duration: Duration) {
        let name = rig.nodes[target].name;
        let began = Instant::now();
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
            Self::PowerCutAfterFences => {
                let topic = fill_wide_topic(rig);
                // A node that has just failed gets no primaries, so its loss would fence nothing.
                let target = rig.busiest();
                let others = [(target + 1) % 3, (target + 2) % 3];
                cut_power(rig, &[target]);
                let count = cut_power_before_copy_meta(rig, &others, &topic, |meta| meta.epoch > Epoch(1));
                format!("all nodes: power cut with {count} fences only in a state log")
            }
            Self::PowerCutAfterSeals => {
                let topic = fill_wide_topic(rig);
                rig.cli(0, &format!("topic seal {topic} --yes")).unwrap();
                let count =
                    cut_power_before_copy_meta(rig, &[0, 1, 2], &topic, |meta| meta.sealed_at.is_some());
                format!("all nodes: power cut with {count} seals only in a state log")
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

/// Creates a topic with more active segments than the background can write `copy.meta` for in a few seconds.
fn fill_wide_topic(rig: &Rig) -> String {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let topic = format!("wide-{}", NEXT.fetch_add(1, Ordering::Relaxed));
    let input = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&input, String::from_iter((0..WIDE_RECORDS).map(|n| format!("k{n}\trecord-{n}\n"))))
        .unwrap();
    rig.cli(0, &format!("topic create {topic} --ranges {WIDE_RANGES}")).unwrap();
    rig.cli(0, &format!("produce {topic} --format kv --file {}", input.path().display())).unwrap();
    topic
}

/// Cuts the power of the running `nodes` while one of them has changes only in its state log, and checks that
/// they and the records of `topic` survive. Returns how many changes `copy.meta` lacked.
fn cut_power_before_copy_meta(
    rig: &mut Rig,
    nodes: &[usize],
    topic: &str,
    has_change: fn(&Meta) -> bool,
) -> usize {
    let dirs = rig.log_dirs();
    let read =
        |node: usize| Contents::read(&FILES.map(|name| std::fs::read(dirs[node].join(name)).unwrap().into()));
    let is_in_file = |node: usize, id: &SegmentId| {
        replicas::meta(&dirs[node].join(id.to_string())).is_some_and(|meta| has_change(&meta))
    };
    let mut watched = nodes[0];
    let mut changed = Entries::new();
    wait_for("changes that only the state log has", || {
        // New segments avoid a node for a minute after its disk failed, so it may have no replica of the topic.
        for &node in nodes {
            changed = read(node).entries;
            changed.retain(|id, entry| has_change(&entry.meta) && !is_in_file(node, id));
            if changed.len() >= WIDE_RANGES / 8 {
                watched = node;
                return true;
            }
        }
        false
    });
    // A write starts after the previous one is acknowledged. The first difference may be the rest of that one.
    for _ in 0..2 {
        let before = read(watched).entries;
        wait_for("another write to the state log", || read(watched).entries != before);
    }
    cut_power(rig, nodes);
    rig.disks[watched].remount();
    let after = read(watched);
    assert!(after.health.is_complete(), "{:?}", after.health);
    changed.retain(|id, _| !is_in_file(watched, id));
    assert!(!changed.is_empty(), "copy.meta had every change before the power cut");
    for id in changed.keys() {
        assert!(after.entries.get(id).is_some_and(|entry| has_change(&entry.meta)), "{id} lost its change");
    }
    reboot(rig, &[0, 1, 2]);
    wait_for("every record of the wide topic", || {
        let consumed = rig.cli(0, &format!("consume {topic} --fail-on-loss"));
        consumed.is_ok_and(|records| records.matches("record-").count() == WIDE_RECORDS)
    });
    rig.cli(0, &format!("topic delete {topic} --yes --purge")).unwrap();
    changed.len()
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
    let sick = &rig.nodes[target];
    let healthy = &rig.nodes[(target + 1) % 3];
    wait_for(&format!("{} to stop being ready", sick.name), || !sick.is_ready());
    let fault = format!("{} is unusable ({cause})", sick.fixture.log_dir().display());
    wait_told(&healthy.fixture, &format!("explain node {}", sick.name), &["has withdrawn", &fault]);
}
