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

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use metadata::vnode::SegmentState;
use storage::store::{self, Report, State, Status};
use types::{Instant, SegmentId};

use crate::api::maintenance_config::{LogEvent, ScrubResult};
use crate::node::{Node, StoreWaiter};

/// Maximum number of replicas queued for a priority check.
const PRIORITY_QUEUE_MAX: usize = 1024;
/// Maximum number of stored findings. Further ones are reported but not stored.
const FINDINGS_MAX: usize = 10_000;

/// The scrubber's progress and findings.
#[derive(Debug, Default)]
pub(crate) struct Scrubber {
    /// Replicas found since startup that are intact but differ from the metadata, which the store cannot see.
    pub(crate) mismatches: u64,
    /// When the next pass starts. `None` until the node is serving.
    due: Option<Instant>,
    /// Number of replicas still to verify in this pass.
    remaining: usize,
    /// The rate limit allows no read before this instant.
    throttled_until: Instant,
    /// The round-robin position.
    last: Option<SegmentId>,
    /// Replicas to verify ahead of the rotation.
    priority: BTreeSet<SegmentId>,
    /// The replica being verified.
    current: Option<SegmentId>,
    findings: BTreeMap<SegmentId, String>,
}

impl Scrubber {
    /// The local replicas that failed verification, each with its finding, in id order.
    pub(crate) fn damaged(&self) -> impl Iterator<Item = (SegmentId, &str)> {
        self.findings.iter().map(|(segment, finding)| (*segment, finding.as_str()))
    }

    #[cfg(test)]
    pub(crate) fn finding(&self, segment: SegmentId) -> Option<&str> {
        self.findings.get(&segment).map(String::as_str)
    }

    /// Drops all state for a removed replica.
    pub(crate) fn forget(&mut self, segment: SegmentId) {
        self.findings.remove(&segment);
        self.priority.remove(&segment);
    }
}

impl Node {
    /// Verifies the next replica if one is due.
    pub(crate) fn tick_scrub(&mut self) {
        let now = self.ctx.now;
        if !self.is_serving() || self.scrub.current.is_some() {
            return;
        }
        if let Some(interval) = self.ctx.config.scrub.interval {
            let due = *self.scrub.due.get_or_insert(now.plus(interval));
            if due <= now {
                self.scrub.due = Some(now.plus(interval));
                self.scrub.remaining = self.ctx.config.scrub.replicas_per_pass;
            }
        }
        if self.scrub.throttled_until > now {
            return;
        }
        let next = self.next_priority_scrub().or_else(|| self.next_rotation_scrub());
        if let Some(segment) = next {
            self.scrub.current = Some(segment);
            self.ctx.submit_to_store(StoreWaiter::Scrub(segment), store::Request::Verify { segment });
        }
    }

    pub(crate) fn next_scrub(&self) -> Option<Instant> {
        if !self.is_serving() || self.scrub.current.is_some() {
            return None;
        }
        let has_work = self.scrub.remaining > 0 || !self.scrub.priority.is_empty();
        Instant::earliest([self.scrub.due, has_work.then_some(self.scrub.throttled_until)])
    }

    /// Drops the findings of removed replicas, so that they are not attributed to a rebuilt one.
    pub(crate) fn prune_scrub_findings(&mut self) {
        self.scrub.findings.retain(|segment, _| self.ctx.local_replica(*segment).is_some());
    }

    /// Schedules a replica ahead of the rotation, after a failed read or a repair.
    pub(crate) fn prioritize_scrub(&mut self, segment: SegmentId) {
        self.schedule_seal_if_quarantined(segment);
        if self.scrub.priority.len() < PRIORITY_QUEUE_MAX && self.can_scrub(segment) {
            self.scrub.priority.insert(segment);
        }
    }

    fn next_priority_scrub(&mut self) -> Option<SegmentId> {
        while let Some(segment) = self.scrub.priority.pop_first() {
            if self.can_scrub(segment) {
                return Some(segment);
            }
        }
        None
    }

    /// Whether the segment is sealed both in the metadata and in the local store.
    fn can_scrub(&self, segment: SegmentId) -> bool {
        self.ctx.local_replica(segment).is_some_and(is_sealed) && self.sealed_extent(segment).is_some()
    }

    fn next_rotation_scrub(&mut self) -> Option<SegmentId> {
        if self.scrub.remaining == 0 {
            return None;
        }
        let sealed = |(segment, status): (SegmentId, Status)| {
            (is_sealed(status) && self.sealed_extent(segment).is_some()).then_some(segment)
        };
        let after = |last| self.ctx.store().replicas_after(last).find_map(sealed);
        let next = after(self.scrub.last).or_else(|| after(None));
        self.scrub.remaining -= 1;
        if next.is_none() {
            self.scrub.remaining = 0;
        }
        self.scrub.last = next;
        next
    }

    /// The expected record count and byte size of a sealed segment.
    fn sealed_extent(&self, segment: SegmentId) -> Option<(u64, u64)> {
        match self.ctx.meta.state_for(segment.range.topic).segment(segment)?.state {
            SegmentState::Active => None,
            SegmentState::Sealed(sealed) => Some((sealed.length, sealed.byte_size)),
        }
    }

    /// Records a verification result and applies the rate limit.
    pub(crate) fn on_scrub_completed(&mut self, segment: SegmentId, result: Result<Report, store::Error>) {
        self.scrub.current = None;
        let Some((records, bytes)) = self.sealed_extent(segment) else {
            return self.scrub.forget(segment);
        };
        let read = result.as_ref().map_or(bytes, |report| report.bytes);
        let rate = self.ctx.config.scrub.bytes_per_second.max(1);
        // Round up so that the pause is never truncated to zero.
        let micros = (u128::from(read) * 1_000_000).div_ceil(u128::from(rate));
        let pause = Duration::from_micros(u64::try_from(micros).unwrap_or(u64::MAX));
        self.scrub.throttled_until = self.ctx.now.plus(pause);
        let finding = match result {
            Ok(Report { damage: Some(damage), .. }) => {
                Some(format!("{:?} at position {} (offset {})", damage.class, damage.position, damage.offset))
            }
            Ok(report) if (report.records, report.bytes) == (records, bytes) => None,
            Ok(report) => {
                self.scrub.mismatches += u64::from(!self.scrub.findings.contains_key(&segment));
                Some(format!(
                    "found {} records in {} bytes, expected {records} records in {bytes} bytes",
                    report.records, report.bytes
                ))
            }
            // The replica was removed or the store is overloaded, so the check is inconclusive.
            Err(store::Error::NoSuchSegment | store::Error::Overloaded) => {
                return self
                    .ctx
                    .log_maintenance(LogEvent::Scrubbed { segment, result: ScrubResult::Skipped });
            }
            Err(error) => Some(error.to_string()),
        };
        match finding {
            None => self.record_scrub_ok(segment),
            Some(finding) => self.record_scrub_damage(segment, finding),
        }
    }

    fn record_scrub_ok(&mut self, segment: SegmentId) {
        let was_damaged = self.scrub.findings.remove(&segment).is_some();
        let result = if was_damaged { ScrubResult::Repaired } else { ScrubResult::Verified };
        self.ctx.log_maintenance(LogEvent::Scrubbed { segment, result });
    }

    fn record_scrub_damage(&mut self, segment: SegmentId, finding: String) {
        let entry = self.ctx.meta.state_for(segment.range.topic).segment(segment);
        let only_replica = entry.is_none_or(|entry| entry.replicas.len() < 2);
        // Keep the replica either way, because its intact part may be all that is left.
        let result = if only_replica { ScrubResult::Unrepairable } else { ScrubResult::Damaged };
        let known = self.scrub.findings.contains_key(&segment);
        self.ctx.log_maintenance(LogEvent::Scrubbed { segment, result });
        if known || self.scrub.findings.len() < FINDINGS_MAX {
            self.scrub.findings.insert(segment, finding.clone());
        }
        if !known {
            self.ctx.log_maintenance(LogEvent::ReplicaDamaged { segment, detail: finding, only_replica });
        }
    }
}

fn is_sealed(status: Status) -> bool {
    match status {
        Status::Present(extent) => match extent.state {
            State::Sealed => true,
            State::Active | State::Stopped(_) | State::Quarantined(_) => false,
        },
        Status::Creating | Status::MetaPending | Status::Unreadable | Status::Deleting => false,
    }
}
