//! Automatic assignments: the nodes that the cluster has chosen for a range's new segments.
//!
//! Unlike an operator's [`Assignment`](super::Assignment), an automatic one has no factor of its own, and sealed
//! segments do not follow it. It belongs to machine version 6.
//!
//! Invariants:
//! - Only a range without children has one, and never beside a manual assignment.
//! - The children of a split inherit their parent's, and a merged range takes that of its lower parent.
//! - A row never leaves its cluster: backups omit the table, and a restore ignores it.
//! - The indexes match a full scan of the table and are not stored in snapshots.

use std::ops::Bound;

use bytes::BytesMut;
use imbl::{OrdMap, OrdSet};
use types::codec::{Codec, Reader, Writer};
use types::collections::SortedMap;
use types::{NodeId, RangeId, RangeSeq, SegmentSeq, TopicId};

use super::range::id_bounds;
use super::segment::is_valid_replica_set;
use super::table::{Table, row_bytes};
use super::tables::Tables;
use super::{Export, Refusal, Reply, Vnode};
use crate::machine::{self, Version};
use crate::sections::Error;

/// The nodes of one range.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_valid)]
pub struct AutoAssignment {
    /// Distinct and not empty. The first is the preferred leader.
    pub replicas: Vec<NodeId>,
    /// The one of `replicas` that should be the primary. It is not the first while a stand-in leads.
    pub leader: NodeId,
    /// An open segment with a lower number gives way at once if it is on other nodes. A later one keeps its nodes
    /// until it rolls, or until a returned node has been healthy for the balance delay.
    pub moves_below: SegmentSeq,
}

/// One range's part of [`Command::AssignAutomatically`](super::Command::AssignAutomatically).
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct AutoChange {
    /// What the proposer read.
    pub expected: Option<AutoAssignment>,
    pub replicas: Vec<NodeId>,
    pub leader: NodeId,
    /// Whether the open segment must follow now, instead of at its next roll.
    pub is_urgent: bool,
}

/// How many ranges have a node in their automatic assignment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AssignedCounts {
    /// As the preferred leader.
    pub leaders: u64,
    /// As the preferred leader or a follower.
    pub replicas: u64,
}

impl AutoAssignment {
    /// `None` unless the nodes are distinct, and their number is a valid factor.
    #[must_use]
    pub fn new(replicas: Vec<NodeId>) -> Option<Self> {
        let leader = *replicas.first()?;
        Some(Self { replicas, leader, moves_below: SegmentSeq(0) }).filter(Self::is_valid)
    }

    #[must_use]
    pub fn preferred_leader(&self) -> NodeId {
        self.replicas[0]
    }

    /// A sort key that puts the leader first, then the other replicas in their order, and then the rest.
    #[must_use]
    pub fn rank(&self, node: NodeId) -> usize {
        let mut order = std::iter::once(&self.leader).chain(&self.replicas);
        order.position(|other| *other == node).unwrap_or(usize::MAX)
    }

    fn is_valid(&self) -> bool {
        is_valid_replica_set(&self.replicas) && self.replicas.contains(&self.leader)
    }

    /// For a range that replaces this one's, and whose segments are numbered from zero again.
    fn inherited(&self) -> Self {
        Self { moves_below: SegmentSeq(0), ..self.clone() }
    }
}

/// The table of automatic assignments, with its indexes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct AutoAssignments {
    by_range: OrdMap<RangeId, AutoAssignment>,
    /// The ranges whose leader is not the preferred one.
    displaced: OrdSet<RangeId>,
    counts: OrdMap<NodeId, AssignedCounts>,
    /// The XOR of the digests of the rows.
    pub(super) digest: u64,
}

impl AutoAssignments {
    pub(super) fn get(&self, range: RangeId) -> Option<&AutoAssignment> {
        self.by_range.get(&range)
    }

    fn of_topic(&self, topic: TopicId) -> impl Iterator<Item = (RangeId, &AutoAssignment)> {
        self.by_range.range(id_bounds(topic)).map(|(range, row)| (*range, row))
    }

    pub(super) fn insert(&mut self, range: RangeId, row: AutoAssignment) {
        self.remove(range);
        self.digest ^= digest_of(range, &row);
        if row.leader != row.preferred_leader() {
            self.displaced.insert(range);
        }
        for node in &row.replicas {
            let counts = self.counts.entry(*node).or_default();
            counts.replicas += 1;
            counts.leaders += u64::from(*node == row.preferred_leader());
        }
        self.by_range.insert(range, row);
    }

    pub(super) fn remove(&mut self, range: RangeId) -> Option<AutoAssignment> {
        let row = self.by_range.remove(&range)?;
        self.digest ^= digest_of(range, &row);
        self.displaced.remove(&range);
        for node in &row.replicas {
            let counts = self.counts.get_mut(node).expect("every listed node is counted");
            counts.replicas -= 1;
            counts.leaders -= u64::from(*node == row.preferred_leader());
            if counts.replicas == 0 {
                self.counts.remove(node);
            }
        }
        Some(row)
    }

    /// Passes the first assignment that one of `parents` has on to `children`.
    pub(super) fn pass_on(&mut self, parents: &[RangeId], children: &[RangeId]) {
        let mut first = None;
        for parent in parents {
            let row = self.remove(*parent);
            first = first.or(row);
        }
        let Some(row) = first else { return };
        for child in children {
            self.insert(*child, row.inherited());
        }
    }
}

fn digest_of(range: RangeId, row: &AutoAssignment) -> u64 {
    let mut bytes = BytesMut::new();
    range.encode_to(&mut bytes);
    row.encode_to(&mut bytes);
    machine::digest(&bytes)
}

impl Table for AutoAssignments {
    const SECTION: u16 = 25;
    const SINCE: Version = Version::RELEASE_0_6;
    const IS_IN_PARTIAL_STATES: bool = true;

    fn is_empty(&self) -> bool {
        self.by_range.is_empty()
    }

    fn copy_topic(&mut self, from: &Self, topic: TopicId) {
        for (range, row) in from.of_topic(topic) {
            self.insert(range, row.clone());
        }
    }

    fn remove_topic(&mut self, topic: TopicId) {
        let ranges: Vec<RangeId> = self.of_topic(topic).map(|(range, _)| range).collect();
        for range in ranges {
            self.remove(range);
        }
    }

    fn bytes_of(&self, topic: TopicId) -> usize {
        self.of_topic(topic).map(|(range, row)| row_bytes(&range, row)).sum()
    }

    fn encode(&self, out: &mut BytesMut) {
        out.put_rows(self.by_range.len(), self.by_range.iter().map(|(range, row)| (*range, row)));
    }

    fn decode(reader: &mut Reader, tables: &mut Tables) -> Result<(), Error> {
        for row in reader.rows()? {
            let (range, assignment): (RangeId, AutoAssignment) = row?;
            if !tables.ranges.get(range).is_some_and(|row| row.is_leaf() && row.assignment.is_none()) {
                return Err(Error::Inconsistent("an automatic assignment does not fit its range"));
            }
            tables.automatic.insert(range, assignment);
        }
        Ok(())
    }
}

impl Tables {
    /// Skips each range that has been replaced, or has got another assignment since the proposer read it. One such
    /// range must not hold up a batch, and the proposer finds the skipped ones again.
    pub(super) fn assign_automatically(
        &mut self,
        topic: TopicId,
        changes: SortedMap<RangeSeq, AutoChange>,
    ) -> Result<Reply, Refusal> {
        self.topics.get(topic).ok_or(Refusal::NoSuchTopic)?;
        let mut rows = Vec::new();
        for (seq, AutoChange { expected, replicas, leader, is_urgent }) in changes {
            let id = RangeId { topic, seq };
            let Some(range) = self.ranges.get(id) else { continue };
            if !range.is_leaf() || range.assignment.is_some() || self.automatic.get(id) != expected.as_ref() {
                continue;
            }
            let earlier = expected.map_or(SegmentSeq(0), |old| old.moves_below);
            let moves_below = if is_urgent { range.next_segment_seq } else { earlier };
            let row = AutoAssignment { replicas, leader, moves_below };
            if !row.is_valid() {
                return Err(Refusal::InvalidReplicaSet);
            }
            rows.push((id, row));
        }
        if rows.is_empty() {
            return Err(Refusal::StaleReplicaSet);
        }
        for (id, row) in rows {
            self.automatic.insert(id, row);
        }
        Ok(Reply::TopicAltered)
    }
}

impl Vnode {
    /// `None` for a range with a manual assignment, and for one from release 0.5 that has not got its own yet.
    #[must_use]
    pub fn auto_assignment(&self, range: RangeId) -> Option<&AutoAssignment> {
        self.tables.automatic.get(range)
    }

    /// Sorted by range.
    pub fn auto_assignments_of(&self, topic: TopicId) -> impl Iterator<Item = (RangeId, &AutoAssignment)> {
        self.tables.automatic.of_topic(topic)
    }

    /// The rows of all topics after `after`, sorted by range.
    pub fn auto_assignments_after(
        &self,
        after: Option<RangeId>,
    ) -> impl Iterator<Item = (RangeId, &AutoAssignment)> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.tables.automatic.by_range.range((from, Bound::Unbounded)).map(|(range, row)| (*range, row))
    }

    /// Like [`export`](Self::export), without the automatic assignments and the lags. They mean nothing in another
    /// cluster, and would change a quiet topic's backup with every move or restart.
    #[must_use]
    pub fn portable_export(&self, topic: TopicId) -> Option<Export> {
        let mut export = self.export(topic)?;
        export.tables.make_portable();
        Some(export)
    }

    /// The ranges after `after` whose automatic assignment has a stand-in as its leader, sorted.
    pub fn displaced_after(
        &self,
        after: Option<RangeId>,
    ) -> impl Iterator<Item = (RangeId, &AutoAssignment)> {
        let table = &self.tables.automatic;
        let ranges =
            table.displaced.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        ranges.map(|range| (*range, &table.by_range[range]))
    }

    /// The nodes that automatic assignments name, sorted. O(1) for each.
    pub fn assigned_counts(&self) -> impl Iterator<Item = (NodeId, AssignedCounts)> {
        self.tables.automatic.counts.iter().map(|(node, counts)| (*node, *counts))
    }
}
