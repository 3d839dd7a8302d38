//! Withdraws a reported loss when late replicas show that nothing acknowledged is missing.
//!
//! A failover that cannot rule out a loss reserves offsets after the segment. If replicas were silent, it first records
//! a *doubt*, which names them as *witnesses*. Each testifies once, and the loss is withdrawn if the failover would
//! not have reported it with those answers. The offsets stay unused.
//!
//! A doubt is keyed by the offset of its gap, because compaction gives the segment another id.

use types::codec::Codec;
use types::collections::SortedMap;
use types::{NodeId, Offset, RangeId, RangeSeq, SegmentId};

use super::tables::Tables;
use super::{Refusal, Reply, SealSegment, Vnode};

/// A topic's doubts, by range and end offset. Each has a segment, or had one at its range's last seal.
pub(super) type Doubts = SortedMap<(RangeSeq, Offset), Doubt>;

/// What a failover lacked to confirm the end of a segment.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Doubt {
    pub segment: SegmentId,
    pub end: Offset,
    /// The replicas that have yet to testify. Nothing may seal or delete them before that.
    pub witnesses: Vec<NodeId>,
    /// How many more replicas must confirm the end, so that no quorum can have had a later record.
    pub confirmations_needed: u64,
    /// The replicas that may have an intact record beyond the end. Torn writes alone are no loss.
    pub unknown_ends: u64,
}

/// What a witness shows about the end of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub enum Testimony {
    /// It never had a record beyond the end.
    Confirms = 0,
    /// It has no record beyond the end, but dropped a torn write.
    Torn = 1,
    /// It has later records, or no longer knows what it had.
    Inconclusive = 2,
}

impl Doubt {
    #[must_use]
    pub fn is_withdrawn(&self) -> bool {
        self.confirmations_needed == 0 || self.unknown_ends == 0
    }
}

impl Vnode {
    /// The doubt about the gap that starts at `end`.
    #[must_use]
    pub fn doubt_at(&self, range: RangeId, end: Offset) -> Option<&Doubt> {
        self.stored(range.topic)?.doubts.get(&(range.seq, end))
    }

    /// Whether the offsets that were reserved from `end` on are known to have held no acknowledged record.
    #[must_use]
    pub fn is_loss_withdrawn(&self, range: RangeId, end: Offset) -> bool {
        self.doubt_at(range, end).is_some_and(Doubt::is_withdrawn)
    }

    /// The doubt that waits for this replica of a sealed segment.
    #[must_use]
    pub fn doubt_awaiting(&self, segment: SegmentId, node: NodeId) -> Option<&Doubt> {
        self.tables.doubt_awaiting(segment, node)
    }
}

impl Tables {
    fn doubt_awaiting(&self, segment: SegmentId, node: NodeId) -> Option<&Doubt> {
        let range = segment.range;
        let doubts = &self.topics.get(range.topic)?.doubts;
        let mut of_range = doubts.range((range.seq, Offset::ZERO)..=(range.seq, Offset(u64::MAX)));
        let (_, doubt) = of_range.find(|(_, doubt)| doubt.segment == segment)?;
        let is_sealed = self.ranges.get(range)?.sealed_end > doubt.end;
        (is_sealed && doubt.witnesses.contains(&node)).then_some(doubt)
    }

    /// A doubt holds whichever node seals the segment at its end. After the seal it is too late, because repair may
    /// have changed a witness.
    pub(super) fn record_doubt(&mut self, doubt: Doubt) -> Result<Reply, Refusal> {
        let range = doubt.segment.range;
        let row = self.segments.get(doubt.segment).ok_or(Refusal::NoSuchSegment)?;
        if !row.is_active() {
            return Err(Refusal::AlreadySealed);
        }
        if doubt.end < row.start {
            return Err(Refusal::OffsetMismatch);
        }
        let topic = self.topics.get_mut(range.topic).expect("a segment's topic exists");
        topic.doubts.retain(|(seq, _), _| self.ranges.get(RangeId { seq: *seq, ..range }).is_some());
        topic.doubts.insert((range.seq, doubt.end), doubt);
        Ok(Reply::DoubtRecorded)
    }

    pub(super) fn testify(
        &mut self,
        segment: SegmentId,
        node: NodeId,
        testimony: Testimony,
    ) -> Result<Reply, Refusal> {
        let mut doubt = self.doubt_awaiting(segment, node).ok_or(Refusal::StaleReplicaSet)?.clone();
        doubt.witnesses.retain(|witness| *witness != node);
        if testimony == Testimony::Confirms {
            doubt.confirmations_needed = doubt.confirmations_needed.saturating_sub(1);
        }
        if testimony != Testimony::Inconclusive {
            doubt.unknown_ends = doubt.unknown_ends.saturating_sub(1);
        }
        if doubt.is_withdrawn() {
            doubt.witnesses.clear();
        }
        let topic = self.topics.get_mut(segment.range.topic).expect("it has the doubt");
        topic.doubts.insert((segment.range.seq, doubt.end), doubt);
        Ok(Reply::DoubtRecorded)
    }

    /// Drops the range's doubts whose gaps have expired, and those that this seal of the segment at `start` does not
    /// match. They must not explain away a later loss at the same offset.
    pub(super) fn prune_doubts(&mut self, seal: &SealSegment, start: Offset) {
        let range = seal.segment.range;
        if self.topics.get(range.topic).is_none_or(|topic| topic.doubts.is_empty()) {
            return;
        }
        let retained = self.segments.of_range(range).next().map_or(start, |(_, oldest)| oldest.start);
        let topic = self.topics.get_mut(range.topic).expect("looked up above");
        topic.doubts.retain(|(seq, end), doubt| {
            let matches_seal =
                seal.lost > 0 && doubt.segment == seal.segment && *end == start.plus(seal.length);
            *seq != range.seq || (retained..start).contains(end) || matches_seal
        });
    }
}
