//! The memory that a backfill, a patch or a gap copy reserves for a batch before it reads one.
//!
//! A job returns what it holds before it asks for more, and never waits for another job while it holds some. So a
//! reservation cannot deadlock.

use std::time::Duration;

use types::SegmentId;

use crate::budget::Charge;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::replica::{largest_batch_bytes, shrink_reservation};
use crate::runtime::tags::maintenance::RepairTimer;

/// A job that ends returns its memory without waking the others.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct ReadMemory(Charge);

impl ReadMemory {
    /// Whether a repair has memory for a read now. If not, sets the timer for the next try.
    pub(super) fn reserve(&mut self, ctx: &mut Context, segment: SegmentId) -> bool {
        self.0 = Charge::default();
        let bytes = largest_sealed_batch(&ctx.meta, segment);
        let charge = ctx.replicas.copy_budget.reserve_for_repair(bytes);
        self.keep(ctx, charge)
    }

    /// Like [`reserve`](Self::reserve), for a copy that writes wait for.
    pub(super) fn reserve_for_seal(&mut self, ctx: &mut Context, batch_bytes: usize) -> bool {
        self.0 = Charge::default();
        let charge = ctx.replicas.copy_budget.reserve_for_seal(batch_bytes);
        self.keep(ctx, charge)
    }

    fn keep(&mut self, ctx: &mut Context, charge: Option<Charge>) -> bool {
        let Some(charge) = charge else {
            ctx.rt.timers.set_earliest(RepairTimer::Read, ctx.rt.now.plus(RETRY_INTERVAL));
            return false;
        };
        self.0 = charge;
        true
    }

    /// Keeps at most `bytes`, and wakes the jobs that wait for the rest.
    pub(super) fn shrink(&mut self, ctx: &mut Context, bytes: usize) {
        if shrink_reservation(&mut self.0, bytes) {
            ctx.rt.timers.set_earliest(RepairTimer::Read, ctx.rt.now);
        }
    }
}

/// An estimate in bytes, which is 0 unless the segment is sealed.
pub(super) fn largest_sealed_batch(meta: &Catalog, segment: SegmentId) -> usize {
    meta.segment(segment).map_or(0, |row| largest_batch_bytes(meta, segment, row))
}
