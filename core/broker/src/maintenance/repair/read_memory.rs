//! The memory that a backfill, a patch or a gap copy reserves for a batch before it reads one.
//!
//! A job returns what it holds before it asks for more, and never waits for another job while it holds some. So a
//! reservation cannot deadlock.

use std::time::Duration;

use types::SegmentId;

use super::uses_whole_cluster;
use crate::budget::Charge;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::replica::{largest_batch_bytes, shrink_reservation};
use crate::runtime::tags::maintenance::RepairTimer;

/// A job that ends returns its memory without waking the others.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Default)]
pub(super) struct ReadMemory {
    bytes: Charge,
    /// Since machine version 6, a node takes part in more copies than it has memory for.
    turn: Charge,
}

impl ReadMemory {
    /// Whether a repair has memory for a read now. If not, sets the timer for the next try.
    pub(super) fn reserve(&mut self, ctx: &mut Context, segment: SegmentId) -> bool {
        let batch_bytes = largest_sealed_batch(&ctx.meta, segment);
        self.reserve_batch(ctx, batch_bytes)
    }

    /// Like [`reserve`](Self::reserve), for a node that may not have the segment's metadata.
    pub(super) fn reserve_batch(&mut self, ctx: &mut Context, batch_bytes: usize) -> bool {
        *self = Self::default();
        let budget = &mut ctx.replicas.copy_budget;
        let turn =
            if uses_whole_cluster(&ctx.meta) { budget.take_repair_turn() } else { Some(Charge::default()) };
        let bytes = budget.reserve_for_repair(batch_bytes);
        self.keep(ctx, bytes.zip(turn).map(|(bytes, turn)| Self { bytes, turn }))
    }

    /// Like [`reserve`](Self::reserve), for a copy that writes wait for.
    pub(super) fn reserve_for_seal(&mut self, ctx: &mut Context, batch_bytes: usize) -> bool {
        *self = Self::default();
        let bytes = ctx.replicas.copy_budget.reserve_for_seal(batch_bytes);
        self.keep(ctx, bytes.map(|bytes| Self { bytes, turn: Charge::default() }))
    }

    fn keep(&mut self, ctx: &mut Context, reserved: Option<Self>) -> bool {
        let Some(reserved) = reserved else {
            ctx.rt.timers.set_earliest(RepairTimer::Read, ctx.rt.now.plus(RETRY_INTERVAL));
            return false;
        };
        *self = reserved;
        true
    }

    /// Keeps at most `bytes`, and wakes the jobs that wait for the rest.
    pub(super) fn shrink(&mut self, ctx: &mut Context, bytes: usize) {
        let mut frees_last_turn = false;
        if bytes == 0 {
            frees_last_turn = self.turn.account().is_some_and(|turns| turns.room() == 0);
            self.turn = Charge::default();
        }
        if shrink_reservation(&mut self.bytes, bytes) || frees_last_turn {
            ctx.rt.timers.set_earliest(RepairTimer::Read, ctx.rt.now);
        }
    }
}

/// An estimate in bytes, which is 0 unless the segment is sealed.
pub(super) fn largest_sealed_batch(meta: &Catalog, segment: SegmentId) -> usize {
    meta.segment(segment).map_or(0, |row| largest_batch_bytes(meta, segment, row))
}
