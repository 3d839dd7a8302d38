//! What a search by record timestamp needs to know of a segment without reading it.

use types::codec::Codec;
use types::{SegmentId, WallTime};

use super::tables::Tables;
use super::{Refusal, Reply, Sealed, Segment, SegmentState};

/// Upper bounds on the record timestamps of a segment. Producers choose those, so they have no order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
pub struct Summary {
    /// No record has a larger timestamp.
    pub timestamp_max: u64,
    /// No record's timestamp exceeds its append time by more. This lets the index of append times serve
    /// searches by timestamp.
    pub lead_ms_max: u64,
}

impl Summary {
    /// Accounts for a batch with this largest timestamp.
    pub fn add(&mut self, timestamp: u64, appended: WallTime) {
        self.timestamp_max = self.timestamp_max.max(timestamp);
        self.lead_ms_max = self.lead_ms_max.max(timestamp.saturating_sub(appended.0));
    }
}

impl Segment {
    /// `None` while the segment is active, and until a node that knows all its records has proposed one.
    #[must_use]
    pub fn summary(&self) -> Option<Summary> {
        match self.state {
            SegmentState::Active => None,
            SegmentState::Sealed(sealed) => sealed.summary,
        }
    }
}

impl Tables {
    pub(super) fn summarize_segment(&mut self, id: SegmentId, summary: Summary) -> Result<Reply, Refusal> {
        let segment = self.segments.get(id).ok_or(Refusal::NoSuchSegment)?;
        let SegmentState::Sealed(sealed) = segment.state else { return Err(Refusal::SegmentActive) };
        let state = SegmentState::Sealed(Sealed { summary: sealed.summary.or(Some(summary)), ..sealed });
        self.segments.insert(id, Segment { state, ..segment.clone() });
        Ok(Reply::SegmentSummarized)
    }
}
