//! A segment's offsets, replicas and seal, and the commands that change them.

use types::codec::Codec;
use types::collections::SortedSet;
use types::{NodeId, Offset, RangeId, SegmentId, SegmentSeq, WallTime};

use super::range::{Prepared, Range, RangeState};
use super::tables::Tables;
use super::{Refusal, Removed, Reply};

/// Maximum number of replicas of one segment.
pub const REPLICAS_MAX: usize = 255;

/// A contiguous sequence of records in one range.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Segment {
    /// Offset of its first record.
    pub start: Offset,
    /// Distinct, and empty only if `remote` has no gaps. While the segment is active, the first is the primary.
    pub replicas: Vec<NodeId>,
    /// When it was registered, by the proposer's clock.
    pub opened_at: WallTime,
    pub state: SegmentState,
    /// Only a sealed segment can have one.
    pub remote: Option<Box<super::Remote>>,
}

/// A segment's lifecycle state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum SegmentState {
    /// Accepts writes. Only its replicas know its current end.
    Active = 1,
    /// Permanently read-only.
    Sealed(Sealed) = 2,
}

/// The values recorded when a segment is sealed. They never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct Sealed {
    /// Number of records.
    pub length: u64,
    /// Total size of the segment's frames.
    pub byte_size: u64,
    /// The number of offsets after the end that may have been acknowledged but are lost, because the only
    /// replica was corrupt. The next segment starts after them.
    pub lost: u64,
    /// The seal time, by the proposer's clock.
    pub at: WallTime,
    /// Added after the seal, at most once.
    pub summary: Option<super::Summary>,
}

/// Arguments of [`Command::RegisterSegment`](super::Command::RegisterSegment).
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct RegisterSegment {
    /// Must have the range's `next_segment_seq`.
    pub segment: SegmentId,
    /// Must equal the range's `sealed_end`.
    pub start: Offset,
    /// The first is the primary.
    pub replicas: Vec<NodeId>,
    /// The proposer's clock, used to roll the segment by age.
    pub opened_at: WallTime,
}

/// Arguments of [`Command::SealSegment`](super::Command::SealSegment).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct SealSegment {
    pub segment: SegmentId,
    /// Number of records.
    pub length: u64,
    /// Total size of the segment's frames.
    pub byte_size: u64,
    /// The proposer's clock, for retention.
    pub sealed_at: WallTime,
    /// Whether the prepared successor becomes active. If false, it is discarded.
    pub activate_prepared: bool,
    /// See [`Sealed::lost`].
    pub lost: u64,
}

/// Arguments of [`Command::PrepareSegment`](super::Command::PrepareSegment).
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct PrepareSegment {
    /// Must have the range's `next_segment_seq`.
    pub segment: SegmentId,
    /// The first must be the active segment's primary.
    pub replicas: Vec<NodeId>,
}

/// Arguments of [`Command::SetSegmentReplicas`](super::Command::SetSegmentReplicas).
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct SetSegmentReplicas {
    /// Must be sealed.
    pub segment: SegmentId,
    /// The replica set that the proposer read. Order matters.
    pub expected: Vec<NodeId>,
    /// The new replica set.
    pub replicas: Vec<NodeId>,
}

impl Segment {
    /// Exclusive end; `None` while it is active.
    #[must_use]
    pub fn end(&self) -> Option<Offset> {
        match self.state {
            SegmentState::Active => None,
            SegmentState::Sealed(sealed) => Some(self.start.plus(sealed.length)),
        }
    }

    /// The start offset of the next segment: the end plus any lost offsets. `None` while the segment is
    /// active.
    #[must_use]
    pub fn next_start(&self) -> Option<Offset> {
        Some(self.end()?.plus(self.lost()))
    }

    /// The number of offsets after the end that may have been acknowledged but that no replica has.
    #[must_use]
    pub fn lost(&self) -> u64 {
        match self.state {
            SegmentState::Active => 0,
            SegmentState::Sealed(sealed) => sealed.lost,
        }
    }

    /// When it was sealed, by the proposer's clock; `None` while it is active.
    #[must_use]
    pub fn sealed_at(&self) -> Option<WallTime> {
        match self.state {
            SegmentState::Active => None,
            SegmentState::Sealed(sealed) => Some(sealed.at),
        }
    }

    /// Total size of the frames if the segment is sealed; 0 while it is active.
    #[must_use]
    pub fn sealed_bytes(&self) -> u64 {
        match self.state {
            SegmentState::Active => 0,
            SegmentState::Sealed(sealed) => sealed.byte_size,
        }
    }

    /// Whether the segment accepts writes.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.state == SegmentState::Active
    }
}

/// Higher bits hold the revision.
const NUMBER_MAX: u64 = u32::MAX as u64;

pub(super) fn is_valid_replica_set(replicas: &[NodeId]) -> bool {
    let distinct: SortedSet<&NodeId> = replicas.iter().collect();
    !replicas.is_empty() && replicas.len() <= REPLICAS_MAX && distinct.len() == replicas.len()
}

impl Tables {
    pub(super) fn register_segment(&mut self, register: RegisterSegment) -> Result<Reply, Refusal> {
        let id = register.segment;
        if self.segments.get(id).is_some() {
            return Err(Refusal::SegmentExists);
        }
        let range = self.ranges.get(id.range).ok_or_else(|| self.missing_range(id.range))?;
        if range.state != RangeState::Active {
            return Err(Refusal::Sealed);
        }
        if id.seq != range.next_segment_seq || id.seq.0 >= NUMBER_MAX {
            return Err(Refusal::InvalidSegmentId);
        }
        if !is_valid_replica_set(&register.replicas) {
            return Err(Refusal::InvalidReplicaSet);
        }
        if self.segments.active(id.range).is_some() || !self.open_ancestors_of(id.range).is_empty() {
            return Err(Refusal::RangeHasActiveSegment);
        }
        if register.start != range.sealed_end {
            return Err(Refusal::OffsetMismatch);
        }
        let range = self.ranges.get_mut(id.range).expect("looked up above");
        range.next_segment_seq = SegmentSeq(id.seq.0 + 1);
        let RegisterSegment { start, replicas, opened_at, .. } = register;
        self.segments
            .insert(id, Segment { start, replicas, opened_at, state: SegmentState::Active, remote: None });
        Ok(Reply::SegmentRegistered)
    }

    /// Registers the active segment's successor in advance. The active segment's seal either activates or
    /// discards it. Discarding is safe, because nothing is appended to it before activation.
    pub(super) fn prepare_segment(&mut self, prepare: PrepareSegment) -> Result<Reply, Refusal> {
        let PrepareSegment { segment: id, replicas } = prepare;
        let range = self.ranges.get(id.range).ok_or_else(|| self.missing_range(id.range))?;
        if range.state != RangeState::Active {
            return Err(Refusal::Sealed);
        }
        if range.prepared.is_some() {
            return Err(Refusal::SegmentExists);
        }
        if id.seq != range.next_segment_seq || id.seq.0 >= NUMBER_MAX {
            return Err(Refusal::InvalidSegmentId);
        }
        let (_, active) = self.segments.active(id.range).ok_or(Refusal::NoSuchSegment)?;
        if !is_valid_replica_set(&replicas) || active.replicas.first() != replicas.first() {
            return Err(Refusal::InvalidReplicaSet);
        }
        let range = self.ranges.get_mut(id.range).expect("looked up above");
        range.next_segment_seq = SegmentSeq(id.seq.0 + 1);
        self.ranges.set_prepared(id.range, Some(Box::new(Prepared { seq: id.seq, replicas })));
        Ok(Reply::SegmentPrepared)
    }

    /// The ancestors whose active segments must be sealed before the range can open its first segment. If an
    /// ancestor could still accept appends, per-key order would depend on which range a consumer read first.
    ///
    /// A range that has had a segment already passed this check, and ancestors never get new segments. The
    /// search therefore stops at such ranges, which are usually the direct parents.
    pub(super) fn open_ancestors_of(&self, id: RangeId) -> Vec<RangeId> {
        if !self.ranges.get(id).is_some_and(Range::was_never_written) {
            return Vec::new();
        }
        // Parents have lower numbers than their children, so nothing is to be found below this range.
        let Some(oldest) = self.segments.oldest_open_range(id.topic) else { return Vec::new() };
        let may_lead_there = |range: &Range| range.parents.iter().any(|parent| *parent >= oldest.seq);
        let ancestors = self.ranges.ancestors(id, |range| range.was_never_written() && may_lead_there(range));
        ancestors.map(|(id, _)| id).filter(|id| self.segments.active(*id).is_some()).collect()
    }

    pub(super) fn seal_segment(&mut self, seal: SealSegment) -> Result<Reply, Refusal> {
        let segment = self.segments.get(seal.segment).ok_or(Refusal::NoSuchSegment)?;
        match segment.state {
            // A retry after a lost reply. The original seal time is kept.
            SegmentState::Sealed(Sealed { length, byte_size, lost, .. })
                if (length, byte_size, lost) == (seal.length, seal.byte_size, seal.lost) =>
            {
                return Ok(Reply::SegmentSealed);
            }
            SegmentState::Sealed(_) => return Err(Refusal::AlreadySealed),
            SegmentState::Active => {}
        }
        let SealSegment { length, byte_size, lost, sealed_at: at, .. } = seal;
        let end = segment.start.checked_add(length).and_then(|end| end.checked_add(lost));
        let end = end.ok_or(Refusal::InvalidLength)?;
        let state = SegmentState::Sealed(Sealed { length, byte_size, lost, at, summary: None });
        let start = segment.start;
        self.segments.insert(seal.segment, Segment { state, ..segment.clone() });
        self.prune_doubts(&seal, start);
        let range = self.ranges.get_mut(seal.segment.range).expect("a segment's range exists");
        if !range.is_leaf() {
            let topic = self.topics.get_mut(seal.segment.range.topic).expect("a range's topic exists");
            topic.count_retired(range.span, end.0.wrapping_sub(range.sealed_end.0));
        }
        range.sealed_end = end;
        // A recovery may shorten the segment, and the start must not hide the records that follow.
        range.start = range.start.min(end);
        // A replaced or sealed range gets no more segments.
        let activates = seal.activate_prepared && range.state == RangeState::Active;
        if let Some(next) = self.ranges.set_prepared(seal.segment.range, None).filter(|_| activates) {
            let id = SegmentId { seq: next.seq, ..seal.segment };
            let Prepared { replicas, .. } = *next;
            let state = SegmentState::Active;
            self.segments.insert(id, Segment { start: end, replicas, opened_at: at, state, remote: None });
        }
        Ok(Reply::SegmentSealed)
    }

    pub(super) fn delete_segment(&mut self, id: SegmentId) -> Result<Reply, Refusal> {
        let segment = self.segments.get(id).ok_or(Refusal::NoSuchSegment)?;
        let end = segment.next_start().ok_or(Refusal::SegmentActive)?;
        let is_oldest = self.segments.of_range(id.range).next().is_some_and(|(first, _)| first == id);
        if !is_oldest && end != segment.start {
            return Err(Refusal::SegmentNotOldest);
        }
        if end > segment.start {
            if self.ledger(id.range).is_some_and(|ledger| ledger.through < end) {
                return Err(Refusal::LedgerBehind);
            }
            self.forget_aborts(id.range, end);
            self.losses.expire(id.range, end);
            self.expire_ancestors(id.range);
        }
        let segment = self.segments.remove(id).expect("looked up above");
        if let (SegmentState::Sealed(sealed), Some(range)) = (segment.state, self.ranges.get_mut(id.range)) {
            range.removed_until = range.removed_until.max(sealed.at);
        }
        Ok(Reply::SegmentDeleted(Removed { segment: id, replicas: segment.replicas }))
    }

    pub(super) fn set_segment_replicas(&mut self, set: SetSegmentReplicas) -> Result<Reply, Refusal> {
        let segment = self.segments.get(set.segment).ok_or(Refusal::NoSuchSegment)?;
        if !is_valid_replica_set(&set.replicas) || segment.is_folded() {
            return Err(Refusal::InvalidReplicaSet);
        }
        // An active segment's replica set defines its quorum, so it cannot change. Losing a replica seals the
        // segment instead.
        if segment.is_active() {
            return Err(Refusal::SegmentActive);
        }
        if segment.replicas != set.expected {
            return Err(Refusal::StaleReplicaSet);
        }
        self.segments.insert(set.segment, Segment { replicas: set.replicas, ..segment.clone() });
        Ok(Reply::ReplicasSet)
    }
}
