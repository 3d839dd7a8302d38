//! Replaces a run of sealed segments by one, and records how far a range is compacted.
//!
//! A replacement has the number of the run's first segment and a new revision, and so an id of its own. It is
//! *staged* before any replica of it exists, and then either swapped in or discarded. Revisions are never
//! reused, so all replicas with one id come from one writer.

use std::sync::Arc;

use types::codec::Codec;
use types::{NodeId, Offset, RangeId, SegmentId, SegmentSeq, WallTime};

use super::segment::is_valid_replica_set;
use super::tables::Tables;
use super::{Erased, Range, Refusal, Reply, Sealed, Segment, SegmentState, Summary, Vnode};

/// Beyond this, the newest entry of [`Compaction::tombstones`] gives way, which at most doubles its wait.
const TOMBSTONE_MARKS_MAX: usize = 8;

/// The compaction state of one range.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Compaction {
    /// The highest revision that was staged.
    pub revision: u32,
    /// How many of the revisions only folded or unfolded rows.
    pub folds: u32,
    /// A restore has reset the revisions of the rows below this offset, so any of them may be a replacement.
    pub restored_end: Offset,
    /// The replacement that is being written.
    pub staged: Option<SegmentSeq>,
    /// No record below this offset has an older one with its key, in this range or in an ancestor.
    pub clean: Offset,
    /// Values of `clean` that passed tombstones or transaction markers, and when. Offsets ascend.
    pub tombstones: Vec<(Offset, WallTime)>,
    /// The tombstones below this offset are gone.
    pub expired: Offset,
    pub erased: Erased,
    /// Why the last pass was incomplete.
    pub stall: Option<Stall>,
}

/// What keeps a compaction pass from completing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum Stall {
    /// No replica has a usable batch at this offset.
    Damaged {
        segment: SegmentId,
        offset: Offset,
    } = 1,
    /// A replica that may have the batch did not serve it.
    Unreachable {
        segment: SegmentId,
    } = 2,
    DiskFull {
        node: NodeId,
    } = 3,
    /// The node failed to write or verify its replica of a replacement.
    WriteFailed {
        node: NodeId,
    } = 4,
    /// The available nodes cannot hold a replacement under the topic's placement rules.
    TooFewNodes = 5,
}

/// Arguments of [`Command::Compact`](super::Command::Compact).
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum CompactionStep {
    /// Stages a replacement with the range's next revision, and discards the previous one.
    Stage(SegmentSeq) = 1,
    Discard(SegmentSeq) = 2,
    Replace(Replacement) = 3,
    /// Ends a pass that has visited every segment below `clean`, and all those of the ancestors.
    Complete {
        clean: Offset,
        /// The proposer's clock, if `clean` passes anything that expires.
        tombstones_at: Option<WallTime>,
        expired: Offset,
    } = 4,
    Stall(Stall) = 5,
    /// Ends a pass that has removed the aborted records below an offset, and nothing else.
    ForgetAborts {
        below: Offset,
    } = 7,
    /// Ends a pass that has removed the records below the start and those of expired keys.
    Erased(Erased) = 13,
    /// Changes no state. Each node that applies it leaves the topic alone for a while, so that a backup can copy it.
    Pause = 6,
    /// Replaces evicted rows, unless they have changed, by one that names their list.
    Fold(Box<super::Fold>) = 8,
    /// Replaces this folded row by the rows of its list.
    Unfold(SegmentSeq, Box<super::Fold>) = 9,
}

/// A staged segment whose replicas are sealed and verified.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Replacement {
    pub seq: SegmentSeq,
    /// The consecutive sealed segments whose offsets it covers. Only the last may have lost offsets.
    pub expected: Vec<SegmentSeq>,
    pub byte_size: u64,
    pub replicas: Vec<NodeId>,
    /// The [`limits_digest`](super::Topic::limits_digest) under which its records were chosen.
    pub limits: u64,
}

impl Range {
    #[must_use]
    pub fn compaction(&self) -> &Compaction {
        static NONE: Compaction = Compaction {
            revision: 0,
            folds: 0,
            restored_end: Offset::ZERO,
            staged: None,
            clean: Offset::ZERO,
            tombstones: Vec::new(),
            expired: Offset::ZERO,
            erased: Erased { start: Offset::ZERO, positions: 0, at: WallTime(0) },
            stall: None,
        };
        self.compaction.as_deref().unwrap_or(&NONE)
    }

    pub(super) fn compaction_mut(&mut self) -> &mut Compaction {
        Arc::make_mut(self.compaction.get_or_insert_default())
    }

    /// Whether the number and the revision are both used up.
    pub(super) fn has_allocated(&self, seq: SegmentSeq) -> bool {
        seq < self.next_segment_seq && seq.revision() <= self.compaction().revision
    }
}

impl Vnode {
    /// Whether the segment is a replacement that may yet be swapped in.
    #[must_use]
    pub fn is_staged(&self, id: SegmentId) -> bool {
        self.range(id.range).is_some_and(|range| range.compaction().staged == Some(id.seq))
    }

    /// Whether a replacement has taken over from this segment, which started at `base`.
    #[must_use]
    pub fn is_replaced(&self, id: SegmentId, base: Offset) -> bool {
        self.tables.is_replaced(id, base)
    }
}

impl super::Export {
    /// See [`Vnode::is_replaced`].
    #[must_use]
    pub fn is_replaced(&self, id: SegmentId, base: Offset) -> bool {
        self.tables.is_replaced(id, base)
    }
}

impl Tables {
    pub(super) fn is_replaced(&self, id: SegmentId, base: Offset) -> bool {
        let current = self.segments.at_or_after(id.range, base);
        current.is_some_and(|(current, row)| row.start <= base && current.seq.revision() > id.seq.revision())
    }

    pub(super) fn compact(&mut self, id: RangeId, step: CompactionStep) -> Result<Reply, Refusal> {
        let range = self.ranges.get(id).ok_or_else(|| self.missing_range(id))?;
        let mut state = range.compaction().clone();
        let mut removed = Vec::new();
        match step {
            CompactionStep::Stage(seq) => {
                if state.revision.checked_add(1) != Some(seq.revision()) || seq >= range.next_segment_seq {
                    return Err(Refusal::InvalidSegmentId);
                }
                state.revision = seq.revision();
                removed.extend(state.staged.replace(seq));
            }
            CompactionStep::Discard(seq) | CompactionStep::Replace(Replacement { seq, .. })
                if state.staged != Some(seq) =>
            {
                return Err(Refusal::InvalidSegmentId);
            }
            CompactionStep::Discard(_) => removed.extend(state.staged.take()),
            CompactionStep::Replace(replacement) => {
                removed = self.replace_segments(id, replacement)?;
                state.staged = None;
            }
            CompactionStep::Complete { clean, expired, .. }
                if clean > range.sealed_end || expired > state.clean =>
            {
                return Err(Refusal::OffsetMismatch);
            }
            CompactionStep::Complete { clean, tombstones_at, expired } => {
                state.tombstones.retain(|(end, _)| *end > expired);
                if let Some(at) = tombstones_at.filter(|_| clean > state.clean) {
                    state.tombstones.truncate(TOMBSTONE_MARKS_MAX - 1);
                    state.tombstones.push((clean, at));
                }
                (state.clean, state.expired) = (state.clean.max(clean), state.expired.max(expired));
                state.stall = None;
                self.forget_aborts(id, clean);
            }
            CompactionStep::Fold(fold) => removed = self.fold(id, &fold, state.allocate_for_fold()?)?,
            CompactionStep::Unfold(seq, fold) => {
                removed = self.unfold(SegmentId { range: id, seq }, *fold, state.allocate_for_fold()?)?;
            }
            CompactionStep::Pause => return Ok(Reply::Compacted { removed: Vec::new() }),
            CompactionStep::ForgetAborts { below } => {
                state.stall = None;
                self.forget_aborts(id, below);
            }
            CompactionStep::Erased(erased) => {
                state.erased = erased;
                state.stall = None;
            }
            CompactionStep::Stall(stall) => state.stall = Some(stall),
        }
        self.ranges.get_mut(id).expect("looked up above").compaction = Some(Arc::new(state));
        Ok(Reply::Compacted {
            removed: removed.into_iter().map(|seq| SegmentId { range: id, seq }).collect(),
        })
    }

    fn replace_segments(&mut self, range: RangeId, with: Replacement) -> Result<Vec<SegmentSeq>, Refusal> {
        let Replacement { seq, expected, byte_size, replicas, limits } = with;
        if self.topics.get(range.topic).is_none_or(|topic| topic.limits_digest() != limits) {
            return Err(Refusal::LimitsChanged);
        }
        if !is_valid_replica_set(&replicas) {
            return Err(Refusal::InvalidReplicaSet);
        }
        let from = std::ops::Bound::Included(seq.with_revision(0));
        let run: Vec<_> = self.segments.of_range_from(range, from).take(expected.len()).collect();
        if !run.iter().map(|(id, _)| &id.seq).eq(&expected) {
            return Err(Refusal::NoSuchSegment);
        }
        let first = run.first().filter(|(id, _)| id.seq.number() == seq.number());
        let &Segment { start, opened_at, .. } = first.ok_or(Refusal::NoSuchSegment)?.1;
        let summary = merged_summary(run.iter().map(|(_, row)| *row));
        let mut merged = Sealed { length: 0, byte_size, lost: 0, at: WallTime(0), summary };
        for (_, row) in run {
            let SegmentState::Sealed(sealed) = &row.state else { return Err(Refusal::SegmentActive) };
            // Readers must still learn of the loss.
            if merged.lost > 0 {
                return Err(Refusal::OffsetMismatch);
            }
            merged.length += sealed.length;
            (merged.lost, merged.at) = (sealed.lost, merged.at.max(sealed.at));
        }
        if self.awaits_producers(range, start.plus(merged.length)) {
            return Err(Refusal::ProducersBehind);
        }
        expected.iter().for_each(|&seq| drop(self.segments.remove(SegmentId { range, seq })));
        let state = SegmentState::Sealed(merged);
        self.segments
            .insert(SegmentId { range, seq }, Segment { start, replicas, opened_at, state, remote: None });
        Ok(expected)
    }
}

/// A summary holds upper bounds, which removing records leaves true.
pub(super) fn merged_summary<'a>(run: impl Iterator<Item = &'a Segment>) -> Option<Summary> {
    run.filter(|row| row.end() != Some(row.start)).try_fold(Summary::default(), |all, row| {
        let one = row.summary()?;
        Some(Summary {
            timestamp_max: all.timestamp_max.max(one.timestamp_max),
            lead_ms_max: all.lead_ms_max.max(one.lead_ms_max),
        })
    })
}
