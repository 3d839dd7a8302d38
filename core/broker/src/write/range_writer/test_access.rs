//! Lets unit tests set up states that only a rare order of events produces.

use types::{RangeId, WallTime};

use super::{RangeWriter, WriterState};
use crate::context::Context;
use crate::write::Writer;
use crate::write::forwarder::Queued;

impl Writer {
    pub(crate) fn appended_at(&self, id: RangeId) -> WallTime {
        self.ranges.writers[&id].appended_at
    }

    /// Opens a segment whether or not this node is the preferred primary.
    pub(crate) fn claim_range(&mut self, ctx: &mut Context, id: RangeId) {
        self.ranges.writers.entry(id).or_insert_with(|| RangeWriter::new(ctx, id));
        self.ranges.open_next_segment(ctx, id);
    }

    /// Moves the newest waiting request to the forwarder, as if it had arrived while a retired range of its
    /// topic still had a forwarded request in flight.
    pub(crate) fn hold_back_newest(&mut self, ctx: &Context, id: RangeId) {
        let request = self.ranges.writers.get_mut(&id).and_then(|range| range.waiting.pop_back());
        let order = self.forwarders.next_order();
        self.forwarders.insert(id, Queued::new(ctx.rt.now, order, request.expect("a request is waiting")));
    }

    pub(crate) fn forget_open_segment(&mut self, ctx: &mut Context, id: RangeId) {
        self.ranges.update(ctx, id, |range, _| range.state = WriterState::Idle);
    }
}
