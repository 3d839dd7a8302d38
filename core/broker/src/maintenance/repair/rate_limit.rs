//! The limit on the rate at which repairs and patches read, or at which a source is read.

use std::time::Duration;

use types::Instant;

use super::throttle::{Debts, Transfer};
use crate::context::Context;
use crate::runtime::tags::maintenance::RepairTimer;

#[derive(Debug, Default)]
pub(super) struct RateLimit {
    next_read: Instant,
    pub(super) debts: Debts,
}

impl RateLimit {
    /// Whether a read may start now. If not, sets the timer for when it may.
    pub(super) fn admits(&self, ctx: &mut Context) -> bool {
        if self.next_read > ctx.rt.now {
            // A failover that waits for memory shares this timer, and must not be put off.
            ctx.rt.timers.set_earliest(RepairTimer::Read, self.next_read);
        }
        self.next_read <= ctx.rt.now
    }

    /// Like `admits`, for the replication throttles.
    pub(super) fn admits_transfer(&self, ctx: &mut Context, transfer: Transfer) -> bool {
        let Some(wait) = self.debts.wait(ctx, transfer) else { return true };
        ctx.rt.timers.set_earliest(RepairTimer::Read, ctx.rt.now.plus(wait));
        false
    }

    /// The time until the rate has made up for all that was charged.
    pub(super) fn wait(&self, now: Instant) -> Duration {
        self.next_read.since(now)
    }

    pub(super) fn charge(&mut self, ctx: &Context, bytes: u64) {
        let rate = ctx.rt.config.repair_bytes_per_second.max(1);
        self.pause(ctx.rt.now, Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / rate));
    }

    pub(super) fn pause(&mut self, now: Instant, pause: Duration) {
        self.next_read = self.next_read.max(now).plus(pause);
    }
}
