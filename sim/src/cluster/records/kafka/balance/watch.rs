//! Compares each new state of the metadata with the last one.
//!
//! The metadata does not say why a list of nodes has changed. So a list may lose a node that is *excused*: one that
//! drains, is nearly full, or has lately been down. It must keep the copies and zones that its other nodes gave it.

use std::fmt::Debug;
use std::ops::Range;

use broker::test_hooks::CLUSTER_GROUP;
use metadata::vnode::Vnode;
use types::collections::SortedMap;
use types::{NodeId, RangeId, SegmentId, TopicName, VnodeId};

use super::isr::DETECTION;
use super::{Checked, MANUAL_TOPIC, PARTITIONS, SECOND, state};
use crate::cluster::records::topic_name;
use crate::cluster::world::World;
use crate::invariants::balance::{Change, FACTOR, MANUAL, RESTART, SAFE, SETTLES, unevenness};
use crate::invariants::{Violation, ensure};

/// A repair that began during a node's absence may end this long after it.
const AFTERMATH: u64 = 10 * SECOND;
/// A vnode's preferred leader may connect for two seconds after it is named, and still take over at once.
const TAKEOVER: u64 = 3 * SECOND;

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
    /// The first replica, or its stand-in.
    leader: NodeId,
    /// The open segment, and its primary.
    open: Option<(SegmentId, NodeId)>,
}

/// The node that has opened a partition's latest segments.
#[derive(Clone, Copy, Debug)]
pub(super) struct Primary {
    pub(super) node: NodeId,
    pub(super) since: u64,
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
    pub(super) primaries: SortedMap<Partition, Primary>,
    pub(super) sealed: SortedMap<SegmentId, Sealed>,
    pub(super) vnodes: SortedMap<VnodeId, Vec<NodeId>>,
    /// The node that was last seen to lead each Raft group.
    pub(super) raft_leaders: SortedMap<VnodeId, NodeId>,
    /// When each vnode last got another preferred leader.
    named_at: SortedMap<VnodeId, u64>,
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
    /// While the load of a restarted node is surely not measured again yet.
    pub(super) unmeasured: Range<u64>,
    /// The leaders that each busy partition has had since the cluster settled. Empty before that.
    pub(super) settled_leaders: SortedMap<Partition, Vec<NodeId>>,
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

    fn unexcused(&self, nodes: &[NodeId], now: u64) -> Vec<NodeId> {
        nodes.iter().copied().filter(|node| !self.is_excused(&[*node], now)).collect()
    }

    fn spare_flapping(&self, subject: impl Debug, change: Change<'_>) -> Checked {
        self.flapping.map_or(Ok(()), |flapping| change.spares(flapping, subject))
    }

    fn on_leader(&self, subject: impl Debug, before: NodeId, after: NodeId) -> Checked {
        self.spare_flapping(("the lead of", subject), Change { before: &[before], after: &[after] })
    }

    fn on_automatic(&self, partition: Partition, change: Change<'_>, now: u64) -> Checked {
        Change { before: &self.unexcused(change.before, now), ..change }.keeps_copies(partition)?;
        self.spare_flapping(partition, change)?;
        self.on_leader(partition, change.before[0], change.after[0])
    }

    fn on_automatic_segment(&self, segment: SegmentId, change: Change<'_>, now: u64) -> Checked {
        let staying = self.unexcused(change.before, now);
        Change { before: &staying, ..change }.keeps_copies(segment)?;
        // A repair may use any node that is up.
        if staying.len() < FACTOR { Ok(()) } else { self.spare_flapping(segment, change) }
    }

    /// A manual assignment outranks the zones, and takes its segments back from a stand-in.
    fn on_manual_segment(&self, segment: SegmentId, change: Change<'_>, list: &List, now: u64) -> Checked {
        let staying = self.unexcused(change.before, now);
        let is_dropped = |node: &NodeId| list.replicas.contains(node) && !change.after.contains(node);
        ensure(!staying.iter().any(is_dropped), MANUAL, || {
            format!("{segment} leaves its assignment {:?}: {change:?}", list.replicas)
        })
    }

    /// Only a drain changes it, because this world has no hard rules.
    fn on_manual(&self, partition: Partition, change: Change<'_>) -> Checked {
        let is_drained = |node: &NodeId| self.draining.contains(node);
        let keeps_others = change.before.iter().all(|node| is_drained(node) || change.after.contains(node));
        ensure(keeps_others && change.before.iter().any(is_drained), MANUAL, || {
            format!("nobody has asked to change {partition:?}: {change:?}")
        })
    }

    /// The cluster must have noticed that the `absent` nodes are down.
    fn on_vnode(&self, vnode: VnodeId, change: Change<'_>, absent: &[NodeId], now: u64) -> Checked {
        // The drain of any node may leave too few for five members.
        if !self.is_excused(&self.draining, now) {
            let dropped =
                Vec::from_iter(change.before.iter().copied().filter(|it| !change.after.contains(it)));
            if change.before.iter().any(|node| absent.contains(node)) {
                change.replaces_only(absent, vnode)?;
            } else if !self.is_excused(&dropped, now) {
                change.keeps_tolerance(vnode)?;
            }
        }
        self.spare_flapping(vnode, change)?;
        self.on_leader(vnode, change.before[0], change.after[0])?;
        ensure(!self.is_restarting || !change.changes_members(), RESTART, || {
            format!("a rolling restart moves {vnode}: {change:?}")
        })
    }

    /// The noise of the measurements may make one more move due, but never its opposite.
    fn forbid_return(&mut self, partition: Partition, leader: NodeId) -> Checked {
        let Some(leaders) = self.settled_leaders.get_mut(&partition) else { return Ok(()) };
        if leaders.last() == Some(&leader) {
            return Ok(());
        }
        ensure(!leaders.contains(&leader), SETTLES, || {
            format!("{partition:?} returns to node {leader} under a steady load, after {leaders:?}")
        })?;
        leaders.push(leader);
        Ok(())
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
        let row = if is_manual {
            vnode.assignment(range).map(|assignment| (&assignment.replicas, assignment.leader))
        } else {
            vnode.auto_assignment(range).map(|assignment| (&assignment.replicas, assignment.leader))
        };
        let missing = || {
            Violation::new(
                if is_manual { MANUAL } else { SAFE },
                format!("{partition:?} lacks its assignment"),
            )
        };
        let (after, leader) = row.ok_or_else(missing)?;
        let open = vnode.active_segment(range).map(|(id, segment)| (id, segment.replicas[0]));
        let list = List { range, replicas: after.clone(), leader, open };
        let Some(before) = self.lists.insert(partition, list) else { return Ok(false) };
        // A primary that is back before its failover has committed never lost the range, so it gets nothing.
        let has_kept_segment = open == before.open && open.is_some_and(|(_, primary)| primary == leader);
        if !has_kept_segment {
            self.on_leader(partition, before.leader, leader)?;
        }
        if before.replicas == *after {
            return Ok(false);
        }
        let change = Change { before: &before.replicas, after };
        if is_manual {
            self.on_manual(partition, change)?;
        } else {
            self.on_automatic(partition, change, now)?;
        }
        self.forbid_return(partition, after[0])?;
        self.moved_at = now;
        self.last_move = format!("{partition:?}: {change:?}");
        Ok(true)
    }

    /// Returns the number of segments that have moved.
    fn on_segments(&mut self, vnode: &Vnode, partition: Partition, now: u64) -> Result<u64, Violation> {
        let range = self.lists[&partition].range;
        if let Some(&node) = vnode.active_segment(range).and_then(|(_, row)| row.replicas.first())
            && self.primaries.get(&partition).is_none_or(|primary| primary.node != node)
        {
            self.primaries.insert(partition, Primary { node, since: now });
        }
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
            let change = Change { before: &before, after: &row.replicas };
            if partition.topic == MANUAL_TOPIC {
                self.on_manual_segment(segment, change, &self.lists[&partition], now)?;
            } else {
                self.on_automatic_segment(segment, change, now)?;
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
                let moved = self.balance().watch.on_segments(vnode, partition, now)?;
                self.summary.segment_moves += moved;
            }
        }
        if !has_moved {
            return Ok(());
        }
        let watch = &state(self).watch;
        ensure(!watch.unmeasured.contains(&now), RESTART, || {
            format!("the load of a restarted node is unknown, and yet it moves {}", watch.last_move)
        })?;
        loads_before.map_or(Ok(()), |before| self.check_move_during_restart(&before))
    }

    /// A move whose gain lies at the planner's threshold becomes due whenever a measurement is a request off. A move
    /// that the restart has caused rests on wrong loads, and does not even out the true ones.
    fn check_move_during_restart(&mut self, loads_before: &SortedMap<NodeId, u64>) -> Checked {
        let before = unevenness(loads_before);
        let after = unevenness(&self.loads_of(&self.ids()));
        // After a move of the first kind, others may even out the numbers again, if that leaves the loads as even.
        let may_follow = self.summary.restart_moves > 0 && after == before;
        self.summary.restart_moves += 1;
        ensure(after < before || may_follow, RESTART, || {
            format!("a rolling restart moves {}", state(self).watch.last_move)
        })
    }

    pub(super) fn watch_vnodes(&mut self) -> Checked {
        let now = self.clock.now;
        self.watch_raft_leaders()?;
        let topology = self.newest_cluster().and_then(|cluster| cluster.topology());
        let Some(topology) = topology.filter(|it| it.version > state(self).watch.ring_version).cloned()
        else {
            return Ok(());
        };
        self.balance().watch.ring_version = topology.version;
        self.balance().watch.moved_at = now;
        let absent = self.absent_nodes();
        for (vnode, after) in topology.placements {
            let watch = &mut self.balance().watch;
            let before = watch.vnodes.insert(vnode, after.clone()).unwrap_or_default();
            if before == after {
                continue;
            }
            if before.first() != after.first() {
                watch.named_at.insert(vnode, now);
            }
            let change = Change { before: &before, after: &after };
            // A new vnode's members were chosen when its split began.
            if !before.is_empty() {
                watch.on_vnode(vnode, change, &absent, now)?;
            }
            watch.last_move = format!("{vnode}: {change:?}");
            self.clock.log(|| format!("balance: moved {vnode}: {change:?}"));
            self.summary.vnode_moves += 1;
        }
        Ok(())
    }

    fn watch_raft_leaders(&mut self) -> Checked {
        let now = self.clock.now;
        for group in self.groups() {
            let Some((leader, _)) = self.leader(group) else { continue };
            let watch = &mut self.balance().watch;
            // That leader was chosen before it began to flap, as when the vnode's split began.
            let is_planned =
                group != CLUSTER_GROUP && watch.named_at.get(&group).is_none_or(|at| now < at + TAKEOVER);
            if let Some(before) = watch.raft_leaders.insert(group, leader)
                && !is_planned
            {
                watch.on_leader(group, before, leader)?;
            }
        }
        Ok(())
    }

    /// The nodes that have been down for so long that every other one knows it.
    fn absent_nodes(&self) -> Vec<NodeId> {
        let stopped = state(self).isr.stopped_at.iter();
        stopped.filter(|(_, at)| **at + DETECTION < self.clock.now).map(|(node, _)| *node).collect()
    }

    pub(super) fn find_narrow_assignment(&self) -> Option<String> {
        let (partition, list) =
            state(self).watch.lists.iter().find(|(_, list)| list.replicas.len() < FACTOR)?;
        Some(format!("{partition:?} stays on {:?}", list.replicas))
    }
}
