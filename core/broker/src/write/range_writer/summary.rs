//! Summarizes the record timestamps of a segment that holds only batches whose headers tell them.
//!
//! Native batches would have to be decoded, unless they use the append time. The first search by time summarizes
//! their segments instead, and also those whose primary has failed.

use metadata::vnode::{Command, Summary};
use storage::format::batch::Batch;
use types::{Offset, SegmentId};

use super::RangeWriter;
use crate::context::Context;
use crate::payload;
use crate::runtime::tags::Proposal;

/// Covers the records from the start of `segment` to `end`, committed or not.
#[derive(Debug)]
pub(super) struct RunningSummary {
    segment: SegmentId,
    end: Offset,
    summary: Summary,
}

impl RunningSummary {
    /// Accounts for such a batch or an imported hole in the segment that starts at `base`.
    pub(super) fn extend(running: &mut Option<Box<Self>>, segment: SegmentId, base: Offset, batch: &Batch) {
        let header = &batch.header;
        if header.base_offset == base {
            *running = Some(Box::new(Self { segment, end: base, summary: Summary::default() }));
        }
        if let Some(running) = running
            && running.segment == segment
            && running.end == header.base_offset
        {
            let timestamp = payload::declared_timestamp_max(batch).unwrap_or(0);
            running.summary.add(timestamp, header.append_time);
            running.end = header.end_offset();
        }
    }
}

impl RangeWriter {
    /// A summary of at least the segment's records below `end`, if this primary has one.
    pub(crate) fn summary(&self, segment: SegmentId, end: Offset) -> Option<Summary> {
        let running = self.summary.as_ref()?;
        (running.segment == segment && running.end >= end).then_some(running.summary)
    }

    /// Follows the seal of `segment` at `end`.
    pub(super) fn propose_summary(&self, ctx: &mut Context, segment: SegmentId, end: Offset) {
        if let Some(summary) = self.summary(segment, end) {
            ctx.propose(&Command::SummarizeSegment { segment, summary }, Proposal::Ignore);
        }
    }
}
