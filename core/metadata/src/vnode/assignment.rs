//! Explicit assignments: the nodes that an operator has chosen for a partition of a fixed topic.
//!
//! An assignment only states a goal. New segments prefer its nodes, and repair moves the sealed ones there.
//!
//! A reassignment that lowers the factor has two steps. All segments keep the old factor until the assigned nodes have
//! every one of them. Only then does the factor fall, and the other nodes give up their replicas.
//!
//! Invariants:
//! - A reassignment ends only while every segment is on exactly the assigned nodes.
//! - If all partitions are assigned one factor, that is also the topic's own setting.

use std::sync::Arc;

use types::codec::Codec;
use types::collections::SortedMap;
use types::settings::{REPLICAS, REPLICAS_MAX};
use types::{NodeId, RangeId, RangeSeq, TopicId};

use super::segment::is_valid_replica_set;
use super::tables::Tables;
use super::{Refusal, Reply, Segment, SegmentState, Vnode};

#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_valid)]
pub struct Assignment {
    /// The first is the preferred leader. During a reassignment, these are its target.
    pub replicas: Vec<NodeId>,
    /// Exceeds the number of `replicas` while a node that was removed from the cluster has no successor.
    pub factor: u8,
    /// The one of `replicas` that should be the primary.
    pub leader: NodeId,
    pub reassignment: Option<Reassignment>,
}

/// A change of an assignment that the segments may not have followed yet.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Reassignment {
    /// What a cancellation returns to.
    pub original: Vec<NodeId>,
    /// If this exceeds the assignment's factor, it stays in force until [`Assignment::lower_factor`].
    pub original_factor: u8,
    /// The nodes that the operator has taken out, also from the targets that this one has replaced.
    pub removing: Vec<NodeId>,
}

/// One partition's part of [`Command::Assign`](super::Command::Assign).
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct AssignmentChange {
    /// What the proposer read.
    pub expected: Option<Assignment>,
    pub new: Assignment,
}

impl Reassignment {
    /// The factor before the reassignment began, also after [`Assignment::lower_factor`].
    fn initial_factor(&self) -> u8 {
        let nodes = self.original.len().min(REPLICAS_MAX) as u8;
        self.original_factor.max(nodes)
    }
}

impl AssignmentChange {
    /// Whether segments may have to gain or lose replicas.
    #[must_use]
    pub fn changes_replicas(&self) -> bool {
        self.expected.as_ref().is_none_or(|old| {
            old.replicas != self.new.replicas || old.current_factor() != self.new.current_factor()
        })
    }
}

impl Assignment {
    /// `None` unless the nodes are distinct, and their number is a valid factor.
    #[must_use]
    pub fn new(replicas: Vec<NodeId>) -> Option<Self> {
        let factor = u8::try_from(replicas.len()).ok()?;
        let leader = *replicas.first()?;
        Some(Self { replicas, factor, leader, reassignment: None }).filter(Self::is_valid)
    }

    fn is_valid(&self) -> bool {
        let fits = |nodes: &[NodeId], factor: u8| {
            is_valid_replica_set(nodes) && (1..=REPLICAS_MAX).contains(&usize::from(factor))
        };
        fits(&self.replicas, self.factor)
            && self.replicas.contains(&self.leader)
            && self.reassignment.as_ref().is_none_or(|moving| fits(&moving.original, moving.original_factor))
    }

    /// Starts a reassignment, or replaces the current one. `replicas` must not be empty.
    #[must_use]
    pub fn reassigned(&self, replicas: Vec<NodeId>, factor: u8) -> Self {
        let removing = self.nodes().filter(|node| !replicas.contains(node)).collect();
        let reassignment = match &self.reassignment {
            Some(current) => {
                Reassignment { removing, original_factor: current.initial_factor(), ..current.clone() }
            }
            None => Reassignment { original: self.replicas.clone(), original_factor: self.factor, removing },
        };
        Self { factor, reassignment: Some(reassignment), ..self.with_replicas(replicas) }
    }

    /// A reassignment back to the original nodes, because some segments may have left them.
    #[must_use]
    pub fn cancelled(&self) -> Option<Self> {
        let current = self.reassignment.as_ref()?;
        Some(self.reassigned(current.original.clone(), current.initial_factor()))
    }

    /// The factor that segments have now. A raised factor acts at once, and a lowered one does not.
    #[must_use]
    pub fn current_factor(&self) -> u8 {
        self.reassignment.as_ref().map_or(self.factor, |moving| moving.original_factor.max(self.factor))
    }

    /// The factor of a new segment that cannot be on the assigned nodes alone. It falls only when the reassignment ends.
    #[must_use]
    pub fn stand_in_factor(&self) -> u8 {
        self.reassignment.as_ref().map_or(self.factor, |moving| moving.initial_factor().max(self.factor))
    }

    /// Whether a reassignment to a lower factor is in its first step.
    #[must_use]
    pub fn keeps_old_factor(&self) -> bool {
        self.current_factor() > self.factor
    }

    /// Begins the second step of a reassignment that [keeps the old factor](Self::keeps_old_factor).
    pub fn lower_factor(&mut self) {
        if let Some(moving) = &mut self.reassignment {
            moving.original_factor = self.factor;
        }
    }

    /// The leader stays if it can. `replicas` must not be empty.
    #[must_use]
    pub fn with_replicas(&self, replicas: Vec<NodeId>) -> Self {
        let leader = if replicas.contains(&self.leader) { self.leader } else { replicas[0] };
        Self { replicas, leader, ..self.clone() }
    }

    #[must_use]
    pub fn preferred_leader(&self) -> NodeId {
        self.replicas[0]
    }

    pub fn adding(&self) -> impl Iterator<Item = NodeId> {
        let is_new = move |node: &NodeId| {
            self.reassignment.as_ref().is_some_and(|moving| !moving.original.contains(node))
        };
        self.replicas.iter().copied().filter(is_new)
    }

    pub fn removing(&self) -> impl Iterator<Item = NodeId> {
        self.reassignment.iter().flat_map(|moving| &moving.removing).copied()
    }

    /// The assigned nodes, and then those that are being removed.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.replicas.iter().copied().chain(self.removing())
    }

    /// A sort key that puts the leader first, then the other [`nodes`](Self::nodes), and then the rest.
    #[must_use]
    pub fn rank(&self, node: NodeId) -> usize {
        std::iter::once(self.leader).chain(self.nodes()).position(|other| other == node).unwrap_or(usize::MAX)
    }

    /// Whether the segment is on all assigned nodes and perhaps on others, or has nothing to move.
    #[must_use]
    pub fn is_covered_by(&self, segment: &Segment) -> bool {
        !segment.has_local_records() || self.replicas.iter().all(|node| segment.replicas.contains(node))
    }

    /// Whether the segment is on exactly the assigned nodes, or has nothing to move.
    #[must_use]
    pub fn is_met_by(&self, segment: &Segment) -> bool {
        let set = &segment.replicas;
        !segment.has_local_records()
            || set.len() == self.replicas.len() && set.iter().all(|node| self.replicas.contains(node))
    }
}

impl Segment {
    /// Whether its replicas hold records, or may yet get some.
    #[must_use]
    pub fn has_local_records(&self) -> bool {
        let is_empty = matches!(self.state, SegmentState::Sealed(sealed) if sealed.length == 0);
        !self.is_evicted() && !is_empty
    }
}

impl Vnode {
    #[must_use]
    pub fn assignment(&self, range: RangeId) -> Option<&Assignment> {
        self.tables.ranges.assignment(range)
    }

    /// Sorted by range.
    pub fn assignments_after(&self, after: Option<RangeId>) -> impl Iterator<Item = (RangeId, &Assignment)> {
        self.tables.ranges.assignments_after(after)
    }

    #[must_use]
    pub fn has_assignments(&self, topic: TopicId) -> bool {
        self.ranges_of(topic).any(|(_, range)| range.assignment.is_some())
    }

    /// The number of partitions with a [`Reassignment`]. O(1).
    #[must_use]
    pub fn reassignment_count(&self) -> usize {
        self.tables.ranges.reassignment_count
    }

    /// Whether operators should see a reassignment. One that adds no node, such as a new order or a cancellation,
    /// shows only while a segment has to move, or while new segments still use the nodes that it removes.
    #[must_use]
    pub fn is_reassigning(&self, range: RangeId) -> bool {
        let Some(assignment) = self.assignment(range).filter(|found| found.reassignment.is_some()) else {
            return false;
        };
        let uses_old_nodes = assignment.keeps_old_factor() && assignment.removing().next().is_some();
        uses_old_nodes || assignment.adding().next().is_some() || !self.tables.follows(range, assignment)
    }
}

/// Validates the nodes of `count` new partitions. Either all of them are assigned, or none.
pub(super) fn for_new_partitions(sets: Vec<Vec<NodeId>>, count: usize) -> Result<Vec<Assignment>, Refusal> {
    if !sets.is_empty() && sets.len() != count {
        return Err(Refusal::InvalidReplicaSet);
    }
    sets.into_iter().map(|set| Assignment::new(set).ok_or(Refusal::InvalidReplicaSet)).collect()
}

impl Tables {
    fn follows(&self, range: RangeId, assignment: &Assignment) -> bool {
        self.segments.of_range(range).rev().all(|(_, segment)| assignment.is_met_by(segment))
    }

    pub(super) fn assign(
        &mut self,
        topic: TopicId,
        changes: SortedMap<RangeSeq, AssignmentChange>,
    ) -> Result<Reply, Refusal> {
        if !self.topics.get(topic).ok_or(Refusal::NoSuchTopic)?.is_fixed() {
            return Err(Refusal::NotFixed);
        }
        for (seq, AssignmentChange { expected, new }) in &changes {
            let range = RangeId { topic, seq: *seq };
            let current = self.ranges.get(range).ok_or(Refusal::NoSuchRange)?.assignment.as_deref();
            let ends = new.reassignment.is_none() && current.is_some_and(|old| old.reassignment.is_some());
            if current != expected.as_ref() || ends && !self.follows(range, new) {
                return Err(Refusal::StaleReplicaSet);
            }
        }
        for (seq, change) in changes {
            self.automatic.remove(RangeId { topic, seq });
            self.ranges.set_assignment(RangeId { topic, seq }, Some(Arc::new(change.new)));
        }
        if let Some(factor) = self.common_factor(topic) {
            let row = self.topics.get_mut(topic).expect("looked up above");
            // Full settings only keep their old factor, which no assigned partition uses.
            _ = row.configure([(REPLICAS.to_owned(), Some(factor.to_string()))].into_iter().collect());
        }
        Ok(Reply::TopicAltered)
    }

    fn common_factor(&self, topic: TopicId) -> Option<u8> {
        let mut factors =
            self.ranges.of_topic(topic).map(|(_, range)| Some(range.assignment.as_ref()?.factor));
        let first = factors.next()??;
        factors.all(|factor| factor == Some(first)).then_some(first)
    }

    /// Assigns the partitions from `first` on, which must exist.
    pub(super) fn assign_from(&mut self, topic: TopicId, first: u64, assignments: Vec<Assignment>) {
        for (number, assignment) in (first..).zip(assignments) {
            self.ranges.set_assignment(RangeId { topic, seq: RangeSeq(number) }, Some(Arc::new(assignment)));
        }
    }
}
