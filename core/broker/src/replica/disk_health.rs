//! Tracks whether the segment volume is full, failing or slow.
//!
//! Of these, only a full volume affects placement, and none affects sealing. One successful write clears a
//! failure. Latency is sampled one append at a time, including appends from remote primaries, so followers
//! report their own slow disks.

use std::time::Duration;

use storage::disk::{self, ErrorKind};
use storage::store::{self, FailReason};
use types::Instant;

use crate::api::stats::StorageFailures;

/// How long a disk is still reported after it was last slow.
const SLOW_REPORT_DURATION: Duration = Duration::from_secs(60);
/// How long a write that found no space speaks against a volume whose measurement shows some.
const FULL_REPORT_DURATION: Duration = Duration::from_secs(60);
/// An append that takes at least this long counts as slow.
const SLOW_APPEND_THRESHOLD: Duration = Duration::from_millis(100);
/// Consecutive slow appends that mark the disk as slow. A process pause delays only one.
const SLOW_APPEND_STREAK: u32 = 8;
/// The disk also counts as slow while a single append has been pending for this long.
const STUCK_AFTER: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskProblem {
    Failing(FailReason),
    Slow,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DiskHealth {
    /// When the current run of failures started, and the latest reason.
    failing: Option<(Instant, FailReason)>,
    /// The latest failure of that run.
    failed_at: Instant,
    /// When the disk was last seen to be slow.
    slow_at: Option<Instant>,
    /// The append being timed and its start time.
    sampled: Option<(store::RequestId, Instant)>,
    /// Number of consecutive slow samples.
    slow_streak: u32,
    pub(crate) failures: StorageFailures,
}

impl DiskHealth {
    /// Starts timing an append unless one is already being timed.
    pub(crate) fn on_request(&mut self, now: Instant, id: store::RequestId, request: &store::Request) {
        if self.sampled.is_none() && matches!(request, store::Request::Append { .. }) {
            self.sampled = Some((id, now));
        }
    }

    pub(crate) fn on_log_event(&mut self, event: &store::LogEvent) {
        // Other quarantine reasons are already counted through the failed request.
        if let store::LogEvent::Quarantined { reason: FailReason::Other, .. } = event {
            self.failures.other += 1;
        }
    }

    pub(crate) fn on_reply(&mut self, now: Instant, id: store::RequestId, reply: &store::Reply) {
        if let Some((sampled, since)) = self.sampled
            && sampled == id
        {
            self.sampled = None;
            self.slow_streak = if now.since(since) >= SLOW_APPEND_THRESHOLD {
                self.slow_streak.saturating_add(1)
            } else {
                0
            };
            if self.slow_streak >= SLOW_APPEND_STREAK {
                self.mark_slow(now);
            }
        }
        match reply {
            // An empty replica still fits into the reserve of a full volume.
            store::Reply::Created if self.is_full() => {}
            store::Reply::Created | store::Reply::Appended { .. } => self.failing = None,
            store::Reply::Failed(store::Error::Storage(error)) => self.on_error(now, error),
            _ => {}
        }
    }

    fn on_error(&mut self, now: Instant, error: &disk::Error) {
        let failures = &mut self.failures;
        let (reason, count) = match error.kind {
            ErrorKind::Full => (FailReason::Enospc, &mut failures.enospc),
            ErrorKind::Io => (FailReason::Eio, &mut failures.eio),
            ErrorKind::ReadOnly => (FailReason::Erofs, &mut failures.erofs),
            // These concern a single file, not the device.
            ErrorKind::NotFound
            | ErrorKind::Exists
            | ErrorKind::NotEmpty
            | ErrorKind::Poisoned
            | ErrorKind::NotOpen
            | ErrorKind::Other => return failures.other += 1,
        };
        *count += 1;
        let since = self.failing.map_or(now, |(since, _)| since);
        self.failing = Some((since, reason));
        self.failed_at = now;
    }

    /// Returns whether the volume has ceased to count as full. A full node gets no new replicas, so one that has no open
    /// ones would never make the write that clears it.
    pub(crate) fn expire_lack_of_space(&mut self, now: Instant) -> bool {
        let has_expired = self.is_full() && now.since(self.failed_at) >= FULL_REPORT_DURATION;
        if has_expired {
            self.failing = None;
        }
        has_expired
    }

    pub(crate) fn is_full(&self) -> bool {
        matches!(self.failing, Some((_, FailReason::Enospc)))
    }

    pub(crate) fn mark_slow(&mut self, now: Instant) {
        self.slow_at = Some(now);
    }

    /// Why writes on this node fail or are slow, and for how long. `None` if the disk looks healthy.
    pub(crate) fn problem(&self, now: Instant) -> Option<(DiskProblem, Duration)> {
        if let Some((since, reason)) = self.failing {
            return Some((DiskProblem::Failing(reason), now.since(since)));
        }
        let stuck = self.sampled.map(|(_, since)| since).filter(|since| now.since(*since) >= STUCK_AFTER);
        let slow = stuck.or(self.slow_at.filter(|at| now.since(*at) < SLOW_REPORT_DURATION))?;
        Some((DiskProblem::Slow, now.since(slow)))
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use types::Offset;

    use super::*;

    const ID: store::RequestId = store::RequestId(1);

    fn failed(kind: ErrorKind) -> store::Reply {
        store::Reply::Failed(store::Error::Storage(disk::Error { kind, step: 0, detail: String::new() }))
    }

    #[test]
    fn reports_first_failure_time_and_last_reason_until_a_write_succeeds() {
        let mut health = DiskHealth::default();
        let at = |seconds| Instant(0).plus(Duration::from_secs(seconds));
        assert!(health.problem(at(0)).is_none());
        health.on_reply(at(1), ID, &failed(ErrorKind::NotFound));
        assert!(health.problem(at(1)).is_none(), "a single-file error is not a disk failure");
        health.on_reply(at(2), ID, &failed(ErrorKind::Io));
        health.on_reply(at(3), ID, &failed(ErrorKind::Full));
        assert_eq!(
            health.problem(at(5)),
            Some((DiskProblem::Failing(FailReason::Enospc), Duration::from_secs(3)))
        );
        health.on_reply(at(6), ID, &store::Reply::Appended { end: Offset(1) });
        assert!(health.problem(at(6)).is_none());
        health.mark_slow(at(7));
        assert_eq!(health.problem(at(8)).unwrap().0, DiskProblem::Slow);
        assert!(health.problem(at(68)).is_none());
        assert_eq!(health.failures, StorageFailures { enospc: 1, eio: 1, erofs: 0, other: 1 });
    }

    #[test]
    fn lack_of_space_expires_a_minute_after_its_last_failed_write() {
        let mut health = DiskHealth::default();
        let at = |seconds| Instant(0).plus(Duration::from_secs(seconds));
        health.on_reply(at(0), ID, &failed(ErrorKind::Io));
        assert!(!health.expire_lack_of_space(at(60)));
        health.on_reply(at(100), ID, &failed(ErrorKind::Full));
        assert!(!health.expire_lack_of_space(at(159)) && health.is_full());
        assert!(health.expire_lack_of_space(at(160)) && !health.is_full());
    }

    #[test]
    fn only_a_streak_of_slow_appends_marks_disk_slow() {
        let mut health = DiskHealth::default();
        let mut now = Instant(0);
        let mut is_slow_after = |millis| {
            health.sampled = Some((ID, now));
            now = now.plus(Duration::from_millis(millis));
            health.on_reply(now, ID, &store::Reply::Appended { end: Offset(1) });
            health.problem(now).is_some()
        };
        assert!(!is_slow_after(30_000) && !is_slow_after(1));
        assert!((1..SLOW_APPEND_STREAK).all(|_| !is_slow_after(200)));
        assert!(is_slow_after(200));
    }
}
