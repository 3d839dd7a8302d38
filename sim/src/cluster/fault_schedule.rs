//! The random fault schedule of the cluster worlds.

use broker::Event;
use rand::RngExt;
use storage::disk::ErrorKind;
use types::NodeId;

use super::world::{SimEvent, World};
use crate::disk::{Chance, Injection, StepClass};
use crate::harness::shrink::FaultKind;
use crate::invariants::Violation;

/// Maximum wall-clock skew in either direction.
pub(super) const CLOCK_STEP_MS: i64 = 4 * 3_600_000;
/// How far ahead a record's timestamp may be: the default hour, plus [`CLOCK_STEP_MS`]. A node takes its stepped clock
/// for the cluster time here, and would otherwise rightly refuse the records of a producer whose clock is right.
pub(super) const TIMESTAMP_LEAD_MS: &str = "18000000";

impl World {
    /// Usually heals the network, picks the next fault, and schedules another change.
    pub(super) fn change_faults(&mut self) {
        if self.healing || self.is_scenario {
            return;
        }
        let next = self.fault_rng.random_range(300_000..6_000_000);
        self.clock.schedule_in(next, SimEvent::ChangeFaults);
        if self.targeted_fault_is_active() {
            return;
        }
        if self.fault_rng.random_bool(0.7) {
            self.heal_network();
        }
        let id = self.pick_victim();
        let ids = self.ids();
        let roll = self.fault_rng.random_range(0..100);
        if kind_of(roll).is_some_and(|kind| self.options.scope.excludes(kind)) {
            return;
        }
        match roll {
            0..8 => {}
            8..13 => self.slow_down_randomly(id),
            13..18 => self.spoil_random_paths(id),
            18..30 => {
                self.network.links.isolate(&mut self.fault_rng, &ids, id);
                self.summary.partitions += 1;
            }
            30..37 => {
                self.network.links.partition(&mut self.fault_rng, &ids);
                self.summary.partitions += 1;
            }
            37..46 => {
                self.network.links.partition_partially(&mut self.fault_rng, &ids);
                self.summary.partitions += 1;
            }
            46..50 => {
                let times = self.fault_rng.random_range(4..20);
                self.flap(times);
            }
            50..58 => {
                self.network.links.degrade(&mut self.fault_rng);
            }
            58..66 => self.crash(id),
            66..70 => {
                let boot_id = self.nodes[&id].boot_id;
                self.clock.schedule_in(1, SimEvent::StartShutdown((id, boot_id)));
            }
            70..75 => ids.into_iter().for_each(|id| self.crash(id)),
            75..83 => self.pause(id),
            83..90 => {
                let skew: i64 = self.fault_rng.random_range(-CLOCK_STEP_MS..CLOCK_STEP_MS);
                self.clock.log(|| format!("the clock of node {id} is skewed by {skew} ms"));
                self.node(id).skew_ms = skew;
            }
            _ => self.break_disk(id),
        }
    }

    /// Alternately cuts and restores links every few hundred milliseconds.
    pub(super) fn flap(&mut self, remaining: u32) {
        if self.healing || self.targeted_fault_is_active() {
            return;
        }
        self.heal_network();
        if remaining == 0 {
            return;
        }
        if remaining.is_multiple_of(2) {
            let ids = self.ids();
            self.network.links.partition_partially(&mut self.fault_rng, &ids);
            self.summary.partitions += 1;
        }
        let next = self.fault_rng.random_range(100_000..1_200_000);
        self.clock.schedule_in(next, SimEvent::Flap(remaining - 1));
    }

    /// Picks a node, choosing among Raft leaders half of the time because faults matter most there.
    fn pick_victim(&mut self) -> NodeId {
        let is_leader = |node: &super::node::Node| {
            node.process.as_ref().is_some_and(|process| !process.state.led_groups.is_empty())
        };
        let leaders: Vec<NodeId> =
            self.nodes.iter().filter(|(_, node)| is_leader(node)).map(|(id, _)| *id).collect();
        let candidates =
            if leaders.is_empty() || self.fault_rng.random_bool(0.5) { self.ids() } else { leaders };
        candidates[self.fault_rng.random_range(0..candidates.len())]
    }

    fn crash(&mut self, id: NodeId) {
        let power_loss = self.fault_rng.random_bool(0.8);
        self.stop_process(id, power_loss);
        self.clear_disk_faults(id);
        let delay = [600_000, 600_000, 8_000_000, 25_000_000][self.fault_rng.random_range(0..4)];
        let delay = self.fault_rng.random_range(0..delay);
        self.clock.schedule_in(delay, SimEvent::Boot(id));
    }

    /// Starts a graceful shutdown, in which the node hands over leadership.
    pub(super) fn start_shutdown(&mut self, id: NodeId) -> Result<(), Violation> {
        let boot_id = self.nodes[&id].boot_id;
        if self.healing || std::mem::replace(&mut self.process(id).state.is_leaving, true) {
            return Ok(());
        }
        self.clock.log(|| format!("node {id} begins a graceful shutdown"));
        self.summary.graceful_shutdowns += 1;
        self.clock.schedule_in(5_000_000, SimEvent::FinishShutdown((id, boot_id)));
        self.step(id, Event::Shutdown)
    }

    /// Stops a node whose handover finished or timed out, and schedules its restart.
    pub(super) fn finish_shutdown(&mut self, id: NodeId) {
        self.stop_process(id, false);
        self.clear_disk_faults(id);
        let delay = self.fault_rng.random_range(0..2_000_000);
        self.clock.schedule_in(delay, SimEvent::Boot(id));
    }

    pub(super) fn pause(&mut self, id: NodeId) {
        let until = self.clock.now + self.fault_rng.random_range(200_000..6_000_000);
        self.clock.log(|| format!("node {id} is paused until {until}"));
        // Never shorten a pause, or newer events would overtake the deferred ones.
        let node = self.node(id);
        node.paused_until = node.paused_until.max(until);
    }

    /// Makes the metadata volume fail or fill up until a scheduled restart.
    fn break_disk(&mut self, id: NodeId) {
        let kind = self.fault_rng.random_range(0..4);
        let free_bytes = self.fault_rng.random_range(0..8000);
        let skip = self.fault_rng.random_range(0..20);
        let classes =
            [StepClass::Write, StepClass::Sync, StepClass::SyncDir, StepClass::Namespace, StepClass::Open];
        let class = classes[self.fault_rng.random_range(0..classes.len())];
        let boot_id = self.nodes[&id].boot_id;
        if self.nodes[&id].process.is_none() {
            return;
        }
        self.clock.log(|| format!("the disk of node {id} fails: {kind} {class:?}"));
        self.operator.faulty.insert(id, boot_id);
        let disk = &mut self.node(id).disks[1];
        match kind {
            0 | 1 => disk.faults_mut().capacity_bytes = Some(disk.listed_bytes() + free_bytes),
            2 => disk.faults_mut().write_error = Chance::one_in(60),
            _ => disk.inject(Injection { skip, ..Injection::next(class, ErrorKind::Io) }),
        }
        let delay = self.fault_rng.random_range(500_000..8_000_000);
        self.clock.schedule_in(delay, SimEvent::Restart((id, boot_id)));
    }
}

/// Maps a roll in `change_faults` to its fault kind.
fn kind_of(roll: u32) -> Option<FaultKind> {
    match roll {
        0..8 => None,
        8..13 => Some(FaultKind::Disks),
        13..50 => Some(FaultKind::Partitions),
        50..58 => Some(FaultKind::Delays),
        66..70 => Some(FaultKind::Shutdowns),
        58..75 => Some(FaultKind::Crashes),
        75..83 => Some(FaultKind::Pauses),
        83..90 => Some(FaultKind::Clocks),
        _ => Some(FaultKind::Disks),
    }
}
