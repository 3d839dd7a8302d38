//! Compares each new state of the metadata with the last one.
//!
//! The metadata does not say why a list of nodes has changed. A change counts as a balancing move unless the list had a
//! node that is *excused*: one that drains, is nearly full, or has lately been down.

use metadata::vnode::Vnode;
use types::collections::SortedMap;
use types::{NodeId, RangeId, SegmentId, TopicName, VnodeId};

use super::{Checked, MANUAL_TOPIC, PARTITIONS, SECOND, state};
use crate::cluster::records::topic_name;
use crate::cluster::world::World;
use crate::invariants::balance::{Change, FACTOR, MANUAL, RESTART, SAFE, unevenness};
use crate::invariants::{Violation, ensure};

/// A repair that began during a node's absence may end this long after it.
const AFTERMATH: u64 = 10 * SECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Partition {
    pub(super) topic: usize,
    pub(super) number: u32,
}

/// A partition's assignment.
#[derive(Clone, Debug)]
pub(super) struct List {
    pub(super) range: RangeId,
    pub(super) replicas: Vec<NodeId>,
}

/// A sealed segment with records.
#[derive(Clone, Debug)]
pub(super) struct Sealed {
    pub(super) replicas: Vec<NodeId>,
    pub(super) seen_at: u64,
}

#[derive(Default)]
pub(super) struct Watch {
    pub(super) lists: SortedMap<Partition, List>,
    pub(super) sealed: SortedMap<SegmentId, Sealed>,
    pub(super) vnodes: SortedMap<VnodeId, Vec<NodeId>>,
    ring_version: u64,
    /// When an assignment or a vnode last moved, and when a sealed segment did.
    pub(super) moved_at: u64,
    pub(super) segment_moved_at: u64,
    /// The last of those moves, for failure messages.
    pub(super) last_move: String,
    excused_until: SortedMap<NodeId, u64>,
    pub(super) draining: Vec<NodeId>,
    pub(super) flapping: Option<NodeId>,
    pub(super) is_restarting: bool,
}

impl Watch {
    pub(super) fn excuse(&mut self, node: NodeId) {
        self.excused_until.insert(node, u64::MAX);
    }

    pub(super) fn end_excuse(&mut self, node: NodeId, now: u64) {
        self.excused_until.insert(node, now + AFTERMATH);
    }

    fn is_excused(&self, nodes: &[NodeId], now: u64) -> bool {
        nodes.iter().any(|node| self.excused_until.get(node).is_some_and(|until| now < *until))
    }

    fn on_automatic(&self, partition: Partition, change: Change<'_>, now: u64) -> Checked {
        if !self.is_excused(change.before, now) {
            change.keeps_copies(partition)?;
        }
        if let Some(flapping) = self.flapping {
            change.spares(flapping, partition)?;
            let first = Change { before: &change.before[..1], after: &change.after[..1] };
            first.spares(flapping, ("the lead of", partition))?;
        }
        Ok(())
    }

    /// Only a drain changes it, because this world has no hard rules.
    fn on_manual(&self, partition: Partition, change: Change<'_>) -> Checked {
        let is_drained = |node: &NodeId| self.draining.contains(node);
        let keeps_others = change.before.iter().all(|node| is_drained(node) || change.after.contains(node));
        ensure(keeps_others && change.before.iter().any(is_drained), MANUAL, || {
            format!("nobody has asked to change {partition:?}: {change:?}")
        })
    }

    fn on_vnode(&self, vnode: VnodeId, change: Change<'_>, now: u64) -> Checked {
        // The drain of any node may leave too few for five members.
        if !self.is_excused(change.before, now) && !self.is_excused(&self.draining, now) {
            change.keeps_tolerance(vnode)?;
        }
        if let Some(flapping) = self.flapping {
            change.spares(flapping, vnode)?;
        }
        ensure(!self.is_restarting || !change.changes_members(), RESTART, || {
            format!("a rolling restart moves {vnode}: {change:?}")
        })
    }

    /// Returns whether the partition has moved.
    fn on_range(
        &mut self,
        vnode: &Vnode,
        partition: Partition,
        range: RangeId,
        now: u64,
    ) -> Result<bool, Violation> {
        let is_manual = partition.topic == MANUAL_TOPIC;
        let replicas = if is_manual {
            vnode.assignment(range).map(|assignment| &assignment.replicas)
        } else {
            vnode.auto_assignment(range).map(|assignment| &assignment.replicas)
        };
        let missing = || {
            Violation::new(
                if is_manual { MANUAL } else { SAFE },
                format!("{partition:?} lacks its assignment"),
            )
        };
        let after = replicas.ok_or_else(missing)?;
        let before = self.lists.insert(partition, List { range, replicas: after.clone() });
        let Some(before) = before.filter(|before| before.replicas != *after) else { return Ok(false) };
        let change = Change { before: &before.replicas, after };
        if is_manual {
            self.on_manual(partition, change)?;
        } else {
            self.on_automatic(partition, change, now)?;
        }
        self.moved_at = now;
        self.last_move = format!("{partition:?}: {change:?}");
        Ok(true)
    }

    /// Returns the number of segments that have moved.
    fn on_segments(
        &mut self,
        vnode: &Vnode,
        range: RangeId,
        is_manual: bool,
        now: u64,
    ) -> Result<u64, Violation> {
        let mut moved = 0;
        for (segment, row) in vnode.segments_of(range).filter(|(_, row)| row.end() > Some(row.start)) {
            let sealed = self
                .sealed
                .entry(segment)
                .or_insert_with(|| Sealed { replicas: row.replicas.clone(), seen_at: now });
            if sealed.replicas == row.replicas {
                continue;
            }
            let before = std::mem::replace(&mut sealed.replicas, row.replicas.clone());
            // A manual assignment outranks the zones, and takes its segments back from a stand-in.
            if !is_manual && !self.is_excused(&before, now) {
                Change { before: &before, after: &row.replicas }.keeps_copies(segment)?;
            }
            self.segment_moved_at = now;
            moved += 1;
        }
        Ok(moved)
    }
}

impl World {
    /// Takes the newest state of a vnode.
    pub(in crate::cluster) fn watch_topics(&mut self, vnode: &Vnode) -> Checked {
        let now = self.clock.now;
        let loads_before = state(self).watch.is_restarting.then(|| self.loads_of(&self.ids()));
        let mut has_moved = false;
        for topic in 0..PARTITIONS.len() {
            let name = TopicName::new(topic_name(topic).as_bytes()).expect("the name is valid");
            let Some((id, _)) = vnode.topic_by_name(&name).filter(|_| vnode.owns(&name)) else { continue };
            for (range, _) in vnode.ranges_of(id) {
                let partition = Partition { topic, number: range.seq.0 as u32 };
                let leader_before = state(self).watch.lists.get(&partition).map(|list| list.replicas[0]);
                if self.balance().watch.on_range(vnode, partition, range, now)? {
                    has_moved = true;
                    self.clock.log(|| format!("balance: moved {}", state(self).watch.last_move));
                    self.summary.range_moves += 1;
                    self.start_burst(partition);
                    let leader = state(self).watch.lists[&partition].replicas[0];
                    if let Some(old_leader) = leader_before.filter(|node| *node != leader) {
                        self.start_switches(partition, old_leader);
                    }
                }
                let moved = self.balance().watch.on_segments(vnode, range, topic == MANUAL_TOPIC, now)?;
                self.summary.segment_moves += moved;
            }
        }
        // A move whose gain lies at the planner's threshold becomes due whenever a measurement is a request off. A move
        // that the restart has caused rests on wrong loads, and does not even out the true ones.
        if let Some(before) = loads_before.filter(|_| has_moved) {
            let is_gain = unevenness(&self.loads_of(&self.ids())) < unevenness(&before);
            ensure(is_gain, RESTART, || format!("a rolling restart moves {}", state(self).watch.last_move))?;
        }
        Ok(())
    }

    pub(super) fn watch_vnodes(&mut self) -> Checked {
        let now = self.clock.now;
        let topology = self.newest_cluster().and_then(|cluster| cluster.topology());
        let Some(topology) = topology.filter(|it| it.version > state(self).watch.ring_version).cloned()
        else {
            return Ok(());
        };
        self.balance().watch.ring_version = topology.version;
        self.balance().watch.moved_at = now;
        for (vnode, after) in topology.placements {
            let watch = &mut self.balance().watch;
            let before = watch.vnodes.insert(vnode, after.clone()).unwrap_or_default();
            if before == after {
                continue;
            }
            let change = Change { before: &before, after: &after };
            // A new vnode's members were chosen when its split began.
            if !before.is_empty() {
                watch.on_vnode(vnode, change, now)?;
            }
            watch.last_move = format!("{vnode}: {change:?}");
            self.clock.log(|| format!("balance: moved {vnode}: {change:?}"));
            self.summary.vnode_moves += 1;
        }
        Ok(())
    }

    pub(super) fn find_narrow_assignment(&self) -> Option<String> {
        let (partition, list) =
            state(self).watch.lists.iter().find(|(_, list)| list.replicas.len() < FACTOR)?;
        Some(format!("{partition:?} stays on {:?}", list.replicas))
    }
}
