//! The memory that a backfill, a patch or a gap copy reserves for a batch before it reads one.

use std::time::Duration;

use types::SegmentId;

use crate::budget::Charge;
use crate::context::Context;
use crate::replica::largest_batch_bytes;
use crate::runtime::tags::maintenance::RepairTimer;

/// A job that ends returns its memory without waking the others.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct ReadMemory(Charge);

impl ReadMemory {
    /// Whether the job has memory for a read now. If not, sets the timer for the next try.
    pub(super) fn reserve(&mut self, ctx: &mut Context, segment: SegmentId) -> bool {
        self.0 = Charge::default();
        let bytes = ctx.meta.segment(segment).map_or(0, |row| largest_batch_bytes(&ctx.meta, segment, row));
        let Some(charge) = ctx.replicas.copy_budget.reserve_for_repair(bytes) else {
            ctx.rt.timers.set_earliest(RepairTimer::Read, ctx.rt.now.plus(RETRY_INTERVAL));
            return false;
        };
        self.0 = charge;
        true
    }

    /// Keeps at most `bytes`, and wakes the jobs that wait for the rest.
    pub(super) fn shrink(&mut self, ctx: &mut Context, bytes: usize) {
        if bytes < self.0.amount() {
            self.0.resize(bytes);
            ctx.rt.timers.set_earliest(RepairTimer::Read, ctx.rt.now);
        }
    }
}
