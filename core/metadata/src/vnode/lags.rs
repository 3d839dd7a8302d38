//! The nodes that may lack records of a range, although its segments list them. Kafka stores its ISR for the same
//! reason: every node reports it, and only a few can observe it.
//!
//! A healthy range has no row. A row is no part of an assignment, so it outlasts changes of one, and stays with a range
//! that is split. Nothing but Kafka's Metadata depends on it. It belongs to machine version 6.

use std::ops::Bound;

use bytes::BytesMut;
use imbl::OrdMap;
use types::codec::{Codec, Reader, Writer};
use types::{NodeId, Offset, RangeId, RangeSeq, SegmentId, TopicId};

use super::table::{Table, row_bytes};
use super::tables::Tables;
use super::{Command, Refusal, Reply, SealSegment, Segment, Vnode};
use crate::machine::{self, Version};
use crate::sections::Error;

/// All the replicas that one node has of a range's segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub struct RangeReplica {
    pub range: RangeId,
    pub node: NodeId,
}

/// What a node may lack of a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct Lag {
    /// Its replicas below this offset are not in question. A segment's id would not survive compaction.
    pub from: Offset,
    /// Counts the reports, so that a check cannot clear one that came after it began.
    pub reports: u32,
}

/// One part of [`Command::ChangeLags`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct LagChange {
    pub range: RangeSeq,
    pub node: NodeId,
    pub step: LagStep,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum LagStep {
    /// The node may lack records from this offset on. Skipped unless a segment of the range lists it.
    Report(Offset) = 0,
    /// The node has caught up. Skipped unless the row still has this value.
    Clear(Lag) = 1,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Lags {
    rows: OrdMap<RangeReplica, Lag>,
    /// The XOR of the digests of the keys.
    pub(super) digest: u64,
}

impl Lags {
    fn starting_at(&self, range: RangeId) -> impl Iterator<Item = (RangeReplica, Lag)> {
        self.rows.range(RangeReplica { range, node: NodeId(0) }..).map(|(key, lag)| (*key, *lag))
    }

    fn of_topic(&self, topic: TopicId) -> impl Iterator<Item = (RangeReplica, Lag)> {
        let rows = self.starting_at(RangeId { topic, seq: RangeSeq(0) });
        rows.take_while(move |(key, _)| key.range.topic == topic)
    }

    fn insert(&mut self, key: RangeReplica, lag: Lag) {
        if self.rows.insert(key, lag).is_none() {
            self.digest ^= digest_of(key);
        }
    }

    fn remove(&mut self, key: RangeReplica) {
        if self.rows.remove(&key).is_some() {
            self.digest ^= digest_of(key);
        }
    }
}

/// The section keeps it from cancelling the digest of the same node among the range's holders.
fn digest_of(key: RangeReplica) -> u64 {
    machine::digest(&(Lags::SECTION, key).to_bytes())
}

impl Table for Lags {
    const SECTION: u16 = 26;
    const SINCE: Version = Version::RELEASE_0_6;
    const IS_IN_PARTIAL_STATES: bool = true;

    fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    fn copy_topic(&mut self, from: &Self, topic: TopicId) {
        for (key, lag) in from.of_topic(topic) {
            self.insert(key, lag);
        }
    }

    fn remove_topic(&mut self, topic: TopicId) {
        let keys: Vec<RangeReplica> = self.of_topic(topic).map(|(key, _)| key).collect();
        for key in keys {
            self.remove(key);
        }
    }

    fn bytes_of(&self, topic: TopicId) -> usize {
        self.of_topic(topic).map(|(key, lag)| row_bytes(&key, &lag)).sum()
    }

    fn encode(&self, out: &mut BytesMut) {
        out.put_rows(self.rows.len(), self.rows.iter().map(|(key, lag)| (*key, lag)));
    }

    /// A row may outlast its segments and its range, until the vnode's leader clears it.
    fn decode(reader: &mut Reader, tables: &mut Tables) -> Result<(), Error> {
        for row in reader.rows()? {
            let (key, lag): (RangeReplica, Lag) = row?;
            if tables.topics.get(key.range.topic).is_none() {
                return Err(Error::Inconsistent("a lag has no topic"));
            }
            tables.lags.insert(key, lag);
        }
        Ok(())
    }
}

impl Tables {
    pub(super) fn change_lags(&mut self, topic: TopicId, changes: &[LagChange]) -> Result<Reply, Refusal> {
        self.topics.get(topic).ok_or(Refusal::NoSuchTopic)?;
        let mut has_changed = false;
        for change in changes {
            let key = RangeReplica { range: RangeId { topic, seq: change.range }, node: change.node };
            has_changed |= self.change_lag(key, change.step);
        }
        if has_changed { Ok(Reply::TopicAltered) } else { Err(Refusal::StaleReplicaSet) }
    }

    pub(super) fn seal_with_lags(&mut self, seal: SealSegment, lagging: &[NodeId]) -> Result<Reply, Refusal> {
        let reply = self.seal_and_jump(seal)?;
        for &node in lagging {
            if let Some(from) = self.segments.get(seal.segment).and_then(|row| row.lag_start(node)) {
                self.change_lag(RangeReplica { range: seal.segment.range, node }, LagStep::Report(from));
            }
        }
        Ok(reply)
    }

    /// Returns `false` if the step is skipped.
    fn change_lag(&mut self, key: RangeReplica, step: LagStep) -> bool {
        let current = self.lags.rows.get(&key).copied();
        let is_holder = self.segments.holders(key.range).is_some_and(|holders| holders.contains(key.node));
        match step {
            LagStep::Report(from) if is_holder => {
                let old = current.unwrap_or(Lag { from, reports: 0 });
                self.lags.insert(key, Lag { from: old.from.min(from), reports: old.reports.wrapping_add(1) });
                true
            }
            LagStep::Clear(expected) if current == Some(expected) => {
                self.lags.remove(key);
                true
            }
            LagStep::Report(_) | LagStep::Clear(_) => false,
        }
    }
}

impl Segment {
    fn lag_start(&self, node: NodeId) -> Option<Offset> {
        (self.has_local_records() && self.replicas.len() > 1 && self.replicas.contains(&node))
            .then_some(self.start)
    }
}

impl Vnode {
    /// The command that seals a segment of which `lagging` are not known to have all records. One entry says both, so
    /// that no state shows the seal without the lags.
    #[must_use]
    pub fn seal_command(&self, seal: SealSegment, lagging: Vec<NodeId>) -> Command {
        if lagging.is_empty() || self.version < Version::RELEASE_0_6 {
            return Command::SealSegment(seal);
        }
        Command::SealWithLags { seal, lagging }
    }

    #[must_use]
    pub fn lag(&self, key: RangeReplica) -> Option<Lag> {
        self.tables.lags.rows.get(&key).copied()
    }

    /// The nodes that have a [`Lag`] in the range, and that some segment of it still lists.
    pub fn lagging_nodes(&self, range: RangeId) -> impl Iterator<Item = NodeId> {
        let rows = self.tables.lags.starting_at(range).take_while(move |(key, _)| key.range == range);
        let is_holder =
            move |node: &NodeId| self.holders(range).is_some_and(|holders| holders.contains(*node));
        rows.map(|(key, _)| key.node).filter(is_holder)
    }

    /// Sorted by key.
    pub fn lags_after(&self, after: Option<RangeReplica>) -> impl Iterator<Item = (RangeReplica, Lag)> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.tables.lags.rows.range((start, Bound::Unbounded)).map(|(key, lag)| (*key, *lag))
    }

    /// The offset to report if `node` lacks records of `segment`. `None` if it need not have any, if it has the only
    /// replica, or before version 6.
    #[must_use]
    pub fn lag_start(&self, segment: SegmentId, node: NodeId) -> Option<Offset> {
        self.segment(segment).filter(|_| self.version >= Version::RELEASE_0_6)?.lag_start(node)
    }

    /// Whether a report that `node` lacks records of `segment` would say something new.
    #[must_use]
    pub fn is_new_lag(&self, segment: SegmentId, node: NodeId) -> bool {
        let stored = || self.lag(RangeReplica { range: segment.range, node });
        self.lag_start(segment, node).is_some_and(|from| stored().is_none_or(|lag| from < lag.from))
    }
}
