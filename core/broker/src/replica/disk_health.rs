//! Tracks whether the segment volume is full, failing or slow.
//!
//! This is for diagnostics only and does not affect placement or sealing. One successful write clears a
//! failure. Latency is sampled one append at a time, including appends from remote primaries, so followers
//! report their own slow disks.

use std::time::Duration;

use storage::disk::{self, ErrorKind};
use storage::store::{self, FailReason};
use types::Instant;

use crate::admin::explain::Cause;

/// How long a disk is still reported after it was last slow.
const SLOW_REPORT_DURATION: Duration = Duration::from_secs(60);
/// An append that takes at least this long counts as slow.
const SLOW_APPEND_THRESHOLD: Duration = Duration::from_millis(100);
/// Consecutive slow appends that mark the disk as slow. A process pause delays only one.
const SLOW_APPEND_STREAK: u32 = 8;
/// The disk also counts as slow while a single append has been pending for this long.
const STUCK_AFTER: Duration = Duration::from_secs(2);

/// The next step for a full volume.
pub(crate) const FREE_SPACE: &str = "grow the volume, delete a topic or shorten retention; the next write that \
                                     succeeds there clears this report";

/// Storage errors and corrupt replicas since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StorageFailures {
    /// The volume was full.
    pub enospc: u64,
    /// The device failed.
    pub eio: u64,
    /// The volume was read-only.
    pub erofs: u64,
    /// Corruption and all other errors.
    pub other: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DiskHealth {
    /// When the current run of failures started, and the latest reason.
    failing: Option<(Instant, FailReason)>,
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
        if let Some((_, since)) = self.sampled.take_if(|(sampled, _)| *sampled == id) {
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
    }

    pub(crate) fn is_full(&self) -> bool {
        matches!(self.failing, Some((_, FailReason::Enospc)))
    }

    pub(crate) fn mark_slow(&mut self, now: Instant) {
        self.slow_at = Some(now);
    }

    /// Explains why writes on this node fail or are slow, or returns `None` if the disk looks healthy. `node`
    /// is this node's name.
    pub(crate) fn cause(&self, now: Instant, node: &str) -> Option<Cause> {
        if let Some((since, reason)) = self.failing {
            let since = Some(now.since(since));
            return Some(match reason {
                FailReason::Enospc => {
                    let text = format!(
                        "the volume of {node} is full: it rejects appends, but reads, commits, \
                         deletions and retention continue"
                    );
                    Cause::stalled("full", text, FREE_SPACE).since(since)
                }
                FailReason::Erofs => {
                    let text = format!("the volume of {node} is read-only");
                    Cause::stalled("read_only", text, "remount the volume read-write").since(since)
                }
                FailReason::Eio | FailReason::Other => {
                    let text = format!("writes to the disk of {node} are failing");
                    Cause::stalled("disk_failing", text, "repair or replace the disk").since(since)
                }
            });
        }
        let stuck = self.sampled.map(|(_, since)| since).filter(|since| now.since(*since) >= STUCK_AFTER);
        let slow = stuck.or(self.slow_at.filter(|at| now.since(*at) < SLOW_REPORT_DURATION))?;
        let text = format!("the disk of {node} is slow and is delaying writes");
        let next = "check the disk; ranges that it lags on move to other nodes if any are available";
        Some(Cause::waiting("slow_disk", text, next).since(Some(now.since(slow))))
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
        assert!(health.cause(at(0), "n1").is_none());
        health.on_reply(at(1), ID, &failed(ErrorKind::NotFound));
        assert!(health.cause(at(1), "n1").is_none(), "a single-file error is not a disk failure");
        health.on_reply(at(2), ID, &failed(ErrorKind::Io));
        health.on_reply(at(3), ID, &failed(ErrorKind::Full));
        let cause = format!("{:?}", health.cause(at(5), "n1").unwrap());
        assert!(cause.contains("\"full\"") && cause.contains("Some(3s)"), "{cause}");
        health.on_reply(at(6), ID, &store::Reply::Appended { end: Offset(1) });
        assert!(health.cause(at(6), "n1").is_none());
        health.mark_slow(at(7));
        assert!(format!("{:?}", health.cause(at(8), "n1").unwrap()).contains("slow_disk"));
        assert!(health.cause(at(68), "n1").is_none());
        assert_eq!(health.failures, StorageFailures { enospc: 1, eio: 1, erofs: 0, other: 1 });
    }

    #[test]
    fn only_a_streak_of_slow_appends_marks_disk_slow() {
        let (mut health, mut now) = (DiskHealth::default(), Instant(0));
        let mut is_slow_after = |millis| {
            health.sampled = Some((ID, now));
            now = now.plus(Duration::from_millis(millis));
            health.on_reply(now, ID, &store::Reply::Appended { end: Offset(1) });
            health.cause(now, "n1").is_some()
        };
        assert!(!is_slow_after(30_000) && !is_slow_after(1));
        assert!((1..SLOW_APPEND_STREAK).all(|_| !is_slow_after(200)));
        assert!(is_slow_after(200));
    }
}
