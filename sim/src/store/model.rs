//! The reference model of each replica, built only from requests and replies.
//!
//! The model knows no file formats or recovery rules. It knows only that frames are contiguous, and which
//! replies prove which bytes durable.

use storage::format::batch::Batch;
use types::collections::SortedMap;
use types::{Epoch, Offset, SegmentId, WallTime};

/// Whether a replica exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exists {
    No,
    /// A create or delete request has an unknown outcome.
    Maybe,
    Yes,
}

/// One appended batch.
#[derive(Clone, Debug)]
pub(super) struct Frame {
    pub(super) batch: Batch,
    pub(super) acked: bool,
    /// The log bytes already acknowledged when this frame was submitted. The frame proves that they were
    /// synced.
    pub(super) synced_watermark: u64,
    /// A bit flipped in the journal record that holds this frame, so only the log file can still have it.
    pub(super) journal_record_corrupt: bool,
}

/// A flipped bit in a frame of the log.
#[derive(Clone, Debug)]
pub(super) struct Corruption {
    /// Byte position of the corrupt frame.
    pub(super) position: u64,
    /// The log prefix right after the flip, if the store must leave it unchanged.
    pub(super) preserved: Option<Vec<u8>>,
}

/// The expected state of one replica.
#[derive(Clone, Debug)]
pub(super) struct Replica {
    pub(super) exists: Exists,
    pub(super) base: Offset,
    pub(super) frames: Vec<Frame>,
    /// The highest epoch of an acknowledged fence.
    pub(super) fenced: Epoch,
    /// The highest epoch of any requested fence.
    pub(super) epoch_max: Epoch,
    pub(super) sealed: Option<Offset>,
    /// End offsets of seal requests that failed or got no reply.
    pub(super) seals_pending: Vec<Offset>,
    /// Damage to the state log erased its seal, so it must be fenced instead.
    pub(super) has_lost_seal: bool,
    /// It had no `copy.meta` when the state log was lost.
    pub(super) was_undescribed: bool,
    pub(super) quarantined: bool,
    pub(super) quarantine_pending: bool,
    pub(super) delete_pending: bool,
    /// Whether it replaces a lost replica and is not yet marked rebuilt; `None` if unknown.
    pub(super) rebuilding: Option<bool>,
    /// The log length persisted by an acknowledged fence.
    pub(super) recorded_bytes: u64,
    /// The acknowledged log length at the last pause or clean stop, which the state log must have.
    pub(super) checkpointed_bytes: u64,
    pub(super) corruption: Option<Corruption>,
    pub(super) meta_corrupt: bool,
    /// A journal bit flipped while the replica was writable, so it may be quarantined.
    pub(super) journal_corrupt: bool,
    /// A bit flipped in one of a journal file's two headers while the replica was writable.
    pub(super) journal_header_corrupt: bool,
    /// Appends may be durable only in the journal, so frames prove less about the log file itself.
    pub(super) journaled: bool,
    /// A fault affects this replica, so its requests may fail.
    pub(super) may_fail: bool,
    /// Its state has been checked since the last boot.
    pub(super) audited: bool,
    /// `copy.meta` is unreadable, so nothing more can be checked.
    pub(super) unreadable: bool,
    /// A write failed since the last boot.
    pub(super) write_failed: bool,
    /// A create failed. Its leftovers may appear as an empty replica after a restart.
    pub(super) half_created: bool,
    /// A write failed in an earlier boot, and the replica has not been audited since.
    pub(super) poisoned: bool,
}

impl Replica {
    pub(super) fn new() -> Self {
        Self {
            exists: Exists::No,
            base: Offset::ZERO,
            frames: Vec::new(),
            fenced: Epoch(1),
            epoch_max: Epoch(1),
            sealed: None,
            seals_pending: Vec::new(),
            has_lost_seal: false,
            was_undescribed: false,
            quarantined: false,
            quarantine_pending: false,
            delete_pending: false,
            rebuilding: Some(false),
            recorded_bytes: 0,
            checkpointed_bytes: 0,
            journaled: false,
            corruption: None,
            meta_corrupt: false,
            journal_corrupt: false,
            journal_header_corrupt: false,
            may_fail: false,
            audited: true,
            unreadable: false,
            write_failed: false,
            half_created: false,
            poisoned: false,
        }
    }

    /// Records that a request to clear the rebuilding flag has an unknown outcome.
    pub(super) fn mark_rebuild_unknown(&mut self) {
        self.rebuilding = self.rebuilding.filter(|rebuilding| !rebuilding);
    }

    /// The offset of the next batch, assuming that every submitted batch is stored.
    pub(super) fn submitted_end(&self) -> Offset {
        self.frames.last().map_or(self.base, |frame| frame.batch.header.end_offset())
    }

    /// The exclusive end of the acknowledged prefix.
    pub(super) fn acked_end(&self) -> Offset {
        let acked = self.frames.iter().take_while(|frame| frame.acked).last();
        acked.map_or(self.base, |frame| frame.batch.header.end_offset())
    }

    /// Bytes of the acknowledged frames.
    pub(super) fn acked_bytes(&self) -> u64 {
        self.frames.iter().take_while(|frame| frame.acked).map(|frame| frame.batch.header.frame_len()).sum()
    }

    /// Each frame with its byte position in the log.
    pub(super) fn frames_with_positions(&self) -> impl Iterator<Item = (u64, &Frame)> {
        self.frames.iter().scan(0, |position, frame| {
            let at = *position;
            *position += frame.batch.header.frame_len();
            Some((at, frame))
        })
    }

    /// The state of this replica when it does not exist. Keeps only the flags that outlive it.
    pub(super) fn absent(&self) -> Self {
        Self {
            may_fail: self.may_fail,
            half_created: self.half_created,
            base: if self.half_created { self.base } else { Offset::ZERO },
            journaled: self.journaled,
            // An unacknowledged create may have completed before the journal was damaged.
            journal_corrupt: self.journal_corrupt,
            journal_header_corrupt: self.journal_header_corrupt,
            ..Self::new()
        }
    }

    /// The start position of the frame that contains byte `at`.
    pub(super) fn frame_at(&self, at: u64) -> Option<u64> {
        self.frames_with_positions()
            .find(|(position, frame)| (*position..*position + frame.batch.header.frame_len()).contains(&at))
            .map(|(p, _)| p)
    }

    /// The log length that surviving evidence proves synced. Evidence is any acknowledged frame except the
    /// corrupt one, and any recorded fence, seal or checkpoint.
    pub(super) fn synced_watermark(&self) -> u64 {
        let corrupt_at = self.corruption.as_ref().map(|corruption| corruption.position);
        let frames = self
            .frames_with_positions()
            .filter(|(at, frame)| !self.journaled && frame.acked && Some(*at) != corrupt_at);
        frames
            .map(|(_, frame)| frame.synced_watermark)
            .max()
            .unwrap_or(0)
            .max(self.recorded_bytes)
            .max(self.checkpointed_bytes)
    }

    /// Whether recovery must recognize the corrupt frame as corruption rather than a torn write.
    pub(super) fn corruption_is_detectable(&self) -> bool {
        self.corruption
            .as_ref()
            .is_some_and(|corruption| corruption.position < self.synced_watermark() || self.sealed.is_some())
    }

    /// The base offset of the frame that starts at byte `position`.
    pub(super) fn offset_at(&self, position: u64) -> Option<Offset> {
        self.frames_with_positions()
            .find(|(at, _)| *at == position)
            .map(|(_, frame)| frame.batch.header.base_offset)
    }

    /// The exclusive end of the records that are acknowledged and precede any corruption.
    pub(super) fn readable_end(&self) -> Offset {
        let corrupt_at = self.corruption.as_ref().and_then(|corruption| self.offset_at(corruption.position));
        corrupt_at.map_or(self.acked_end(), |corrupt_at| corrupt_at.min(self.acked_end()))
    }

    /// The submitted batches in order.
    pub(super) fn batches(&self) -> Vec<Batch> {
        self.frames.iter().map(|frame| frame.batch.clone()).collect()
    }

    /// Whether the replica has no injected fault and no known failure.
    pub(super) fn is_healthy(&self) -> bool {
        !self.may_fail
            && self.corruption.is_none()
            && !self.meta_corrupt
            && !self.quarantined
            && !self.quarantine_pending
            && !self.write_failed
            && !self.journal_corrupt
    }

    /// When the last batch was appended.
    pub(super) fn last_time(&self) -> WallTime {
        self.frames.last().map_or(WallTime(1000), |frame| frame.batch.header.append_time)
    }

    /// Records that the log ends at `end`: earlier frames are durable and later ones are dropped.
    pub(super) fn truncate(&mut self, end: Offset) {
        self.frames.retain(|frame| frame.batch.header.end_offset() <= end);
        for frame in &mut self.frames {
            frame.acked = true;
        }
    }
}

impl Replica {
    /// Records a seal at `end`, which discards later frames and any corruption in them.
    pub(super) fn seal(&mut self, end: Offset) {
        let corrupt_at = self.corruption.as_ref().and_then(|corruption| self.offset_at(corruption.position));
        if corrupt_at.is_some_and(|at| at >= end) {
            self.corruption = None;
        }
        self.truncate(end);
        let bytes = usize::try_from(self.acked_bytes()).unwrap_or(usize::MAX);
        if let Some(preserved) = self.corruption.as_mut().and_then(|corruption| corruption.preserved.as_mut())
        {
            preserved.truncate(bytes);
        }
    }
}

pub(super) type Model = SortedMap<SegmentId, Replica>;
