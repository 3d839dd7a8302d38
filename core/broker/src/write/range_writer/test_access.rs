//! Lets unit tests set up states that only a rare order of events produces.

use types::{RangeId, WallTime};

use super::{RangeWriter, WriterState};
use crate::context::Context;
use crate::write::Writer;

impl Writer {
    pub(crate) fn appended_at(&self, id: RangeId) -> WallTime {
        self.ranges.writers[&id].appended_at
    }

    /// Opens a segment whether or not this node is the preferred primary.
    pub(crate) fn claim_range(&mut self, ctx: &mut Context, id: RangeId) {
        self.ranges.writers.entry(id).or_insert_with(|| RangeWriter::new(ctx, id));
        self.ranges.open_next_segment(ctx, id);
    }

    pub(crate) fn forget_open_segment(&mut self, ctx: &mut Context, id: RangeId) {
        self.ranges.update(ctx, id, |range, _| range.state = WriterState::Idle);
    }
}
