//! The scrubber verifies sealed replicas in the background, to find corruption while an intact replica still
//! exists.
//!
//! It only records findings. `repair` acts on them and then requests another check. Active, missing and
//! quarantined replicas are not scrubbed.
//!
//! Invariants:
//! - A replica passes only if every frame is intact *and* its record count and size match the metadata.
//! - The scrubber never deletes, truncates or quarantines anything.
//! - One replica is verified at a time, within the configured average read rate.
//! - Replicas are verified round-robin, except that one with a failed read goes first.

use std::time::Duration;

use metadata::vnode::SegmentState;
use storage::store::{self, Report, State, Status};
use types::collections::SortedSet;
use types::{Instant, SegmentId};

use crate::api::maintenance_config::{LogEvent, ScrubResult};
use crate::context::Context;
use crate::metadata::Catalog;
use crate::runtime::InternalEvent;
use crate::runtime::tags::maintenance::{MaintenanceIo, MaintenanceTimer};

/// Maximum number of replicas queued for a priority check.
const PRIORITY_QUEUE_MAX: usize = 1024;
/// Maximum number of stored findings. Further ones are reported but not stored.
const FINDINGS_MAX: usize = 10_000;

/// The scrubber's progress and findings.
#[derive(Debug, Default)]
pub(crate) struct Scrubber {
    /// Replicas found since startup that are intact but differ from the metadata, which the store cannot see.
    mismatches: u64,
    /// Number of replicas still to verify in this pass.
    remaining: usize,
    /// The rate limit allows no read before this instant.
    throttled_until: Instant,
    /// The round-robin position.
    last: Option<SegmentId>,
    /// Replicas to verify ahead of the rotation.
    priority: SortedSet<SegmentId>,
    is_verifying: bool,
    findings: SortedSet<SegmentId>,
}

impl Scrubber {
    pub(crate) fn mismatches(&self) -> u64 {
        self.mismatches
    }

    /// The local replicas that failed verification, in id order.
    pub(crate) fn damaged(&self) -> impl Iterator<Item = SegmentId> {
        self.findings.iter().copied()
    }

    /// Drops all state for a removed replica.
    pub(super) fn forget(&mut self, segment: SegmentId) {
        self.findings.remove(&segment);
        self.priority.remove(&segment);
    }

    pub(super) fn schedule_pass(ctx: &mut Context) {
        if let Some(interval) = ctx.rt.config.scrub.interval {
            ctx.rt.after(interval, MaintenanceTimer::ScrubPass);
        }
    }

    pub(super) fn start_pass(&mut self, ctx: &mut Context) {
        Self::schedule_pass(ctx);
        self.remaining = ctx.rt.config.scrub.replicas_per_pass;
        self.verify_next(ctx);
    }

    pub(super) fn verify_next(&mut self, ctx: &mut Context) {
        if !ctx.rt.is_serving() || self.is_verifying {
            return;
        }
        if self.throttled_until > ctx.rt.now {
            return ctx.rt.timers.set(MaintenanceTimer::ScrubRead, self.throttled_until);
        }
        let urgent =
            std::iter::from_fn(|| self.priority.pop_first()).find(|segment| can_scrub(ctx, *segment));
        if let Some(segment) = urgent.or_else(|| self.next_in_rotation(ctx)) {
            self.is_verifying = true;
            ctx.submit_to_store(MaintenanceIo::Scrub(segment), store::Request::Verify { segment });
        }
    }

    /// Drops the findings of removed replicas, so that they are not attributed to a rebuilt one.
    pub(super) fn prune_findings(&mut self, ctx: &Context) {
        self.findings.retain(|segment| ctx.replicas.store().status(*segment).is_some());
    }

    /// Schedules a replica ahead of the rotation, after a failed read or a repair.
    pub(super) fn prioritize(&mut self, ctx: &mut Context, segment: SegmentId) {
        if self.priority.len() < PRIORITY_QUEUE_MAX && can_scrub(ctx, segment) {
            self.priority.insert(segment);
            ctx.rt.timers.set(MaintenanceTimer::ScrubRead, ctx.rt.now);
        }
    }

    fn next_in_rotation(&mut self, ctx: &Context) -> Option<SegmentId> {
        if self.remaining == 0 {
            return None;
        }
        let sealed = |(segment, status): (SegmentId, Status)| {
            (is_sealed(status) && sealed_extent(&ctx.meta, segment).is_some()).then_some(segment)
        };
        let after = |last| ctx.replicas.store().replicas_after(last).find_map(sealed);
        let next = self.last.and_then(|last| after(Some(last))).or_else(|| after(None));
        self.remaining -= 1;
        if next.is_none() {
            self.remaining = 0;
        }
        self.last = next;
        next
    }

    /// Records a verification result and applies the rate limit.
    pub(crate) fn on_verified(
        &mut self,
        ctx: &mut Context,
        segment: SegmentId,
        result: Result<Report, store::Error>,
    ) {
        self.is_verifying = false;
        ctx.rt.timers.set(MaintenanceTimer::ScrubRead, ctx.rt.now);
        let Some((records, bytes)) = sealed_extent(&ctx.meta, segment) else {
            return self.forget(segment);
        };
        let read = result.as_ref().map_or(bytes, |report| report.bytes);
        let rate = ctx.rt.config.scrub.bytes_per_second.max(1);
        // Round up so that the pause is never truncated to zero.
        let micros = (u128::from(read) * 1_000_000).div_ceil(u128::from(rate));
        let pause = Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX));
        self.throttled_until = ctx.rt.now.plus(pause);
        let finding = match result {
            Ok(Report { damage: Some(damage), .. }) => {
                Some(format!("{:?} at position {} (offset {})", damage.class, damage.position, damage.offset))
            }
            Ok(report) if (report.records, report.bytes) == (records, bytes) => None,
            Ok(report) => {
                self.mismatches += u64::from(!self.findings.contains(&segment));
                Some(format!(
                    "found {} records in {} bytes, expected {records} records in {bytes} bytes",
                    report.records, report.bytes
                ))
            }
            // The replica was removed or the store is overloaded, so the check is inconclusive.
            Err(store::Error::NoSuchSegment | store::Error::Overloaded) => {
                return ctx.rt.log_maintenance(LogEvent::Scrubbed { segment, result: ScrubResult::Skipped });
            }
            Err(error) => Some(error.to_string()),
        };
        match finding {
            None => {
                self.record_ok(ctx, segment);
                ctx.emit(InternalEvent::VerificationPassed(segment, records, bytes));
            }
            Some(finding) => self.record_damage(ctx, segment, finding),
        }
    }

    /// Drops a finding that a later verification has disproved. Repair may now delete the other replicas, and
    /// nothing would lift a quarantine of the last one.
    pub(super) fn on_found_intact(&mut self, ctx: &mut Context, segment: SegmentId, extent: (u64, u64)) {
        if self.findings.contains(&segment)
            && can_scrub(ctx, segment)
            && sealed_extent(&ctx.meta, segment) == Some(extent)
        {
            self.record_ok(ctx, segment);
        }
    }

    fn record_ok(&mut self, ctx: &mut Context, segment: SegmentId) {
        let was_damaged = self.findings.remove(&segment);
        let result = if was_damaged { ScrubResult::Repaired } else { ScrubResult::Verified };
        ctx.rt.log_maintenance(LogEvent::Scrubbed { segment, result });
    }

    fn record_damage(&mut self, ctx: &mut Context, segment: SegmentId, finding: String) {
        let entry = ctx.meta.segment(segment);
        let only_replica = entry.is_none_or(|entry| !entry.is_redundant());
        // Keep the replica either way, because its intact part may be all that is left.
        let result = if only_replica { ScrubResult::Unrepairable } else { ScrubResult::Damaged };
        let known = self.findings.contains(&segment);
        ctx.rt.log_maintenance(LogEvent::Scrubbed { segment, result });
        if self.findings.len() < FINDINGS_MAX {
            self.findings.insert(segment);
        }
        if !known {
            ctx.rt.log_maintenance(LogEvent::ReplicaDamaged { segment, detail: finding, only_replica });
        }
    }
}

fn is_sealed(status: Status) -> bool {
    matches!(status, Status::Present(extent) if matches!(extent.state, State::Sealed))
}

/// Whether the segment is sealed both in the metadata and in the local store.
fn can_scrub(ctx: &Context, segment: SegmentId) -> bool {
    ctx.replicas.store().status(segment).is_some_and(is_sealed) && sealed_extent(&ctx.meta, segment).is_some()
}

/// The expected record count and byte size of a sealed segment.
fn sealed_extent(meta: &Catalog, segment: SegmentId) -> Option<(u64, u64)> {
    match meta.segment(segment)?.state {
        SegmentState::Active => None,
        SegmentState::Sealed(sealed) => Some((sealed.length, sealed.byte_size)),
    }
}
