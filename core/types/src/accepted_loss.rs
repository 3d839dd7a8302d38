//! The unreadable records that an operator can give up.

use std::ops::Range;

use crate::codec::Codec;
use crate::{Offset, RangeSeq, Terms, limits};

/// What to give up of a topic, so that nothing waits for it any longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum AcceptedLoss {
    /// Withdraws what was accepted before. What has been removed since then stays removed.
    Nothing = 0,
    /// The missing or corrupt objects that were uploaded up to this backup round.
    Objects { round: u64 } = 1,
    /// The lost batches of one segment, which compaction may then remove. `explain` shows its token.
    Batches { token: u32 } = 2,
}

/// Consecutive offsets of one range whose records are lost, or may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub struct LostOffsets {
    pub range: RangeSeq,
    pub start: Offset,
    /// Exclusive.
    pub end: Offset,
}

impl LostOffsets {
    #[must_use]
    pub fn new(range: RangeSeq, offsets: Range<Offset>) -> Self {
        Self { range, start: offsets.start, end: offsets.end }
    }

    #[must_use]
    pub fn offsets(self) -> Range<Offset> {
        self.start..self.end
    }

    /// `None` for the offsets that were reserved after a segment whose end is unknown. Few or none held records.
    #[must_use]
    pub fn record_count(self) -> Option<u64> {
        Some(self.end.0.saturating_sub(self.start.0)).filter(|count| *count < limits::RESERVED_OFFSETS_MIN)
    }
}

/// A gap that no operator has accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub struct OpenGap {
    pub lost: LostOffsets,
    /// Whether a node that is down may yet show that nothing acknowledged is missing.
    pub is_suspected: bool,
}

impl OpenGap {
    /// The most gaps that one request or response lists.
    pub const LIST_MAX: usize = 1000;

    /// Such as `3 record(s) at offset 7 of partition 0`.
    #[must_use]
    pub fn describe(self, terms: Terms) -> String {
        let place = format!("offset {} of {} {}", self.lost.start, terms.range, self.lost.range.0);
        match self.lost.record_count() {
            Some(count) => format!("{count} record(s) at {place}"),
            None if self.is_suspected => {
                format!("any records from {place} that only a node which is down can vouch for")
            }
            None => format!("an unknown number of records, possibly none, from {place}"),
        }
    }
}
