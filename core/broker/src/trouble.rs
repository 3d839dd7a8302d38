//! What is wrong with this node's volume of segment copies, for whoever asks: it is full, it fails, it is slow.
//!
//! Owns what the last answers of the store say about that, and nothing is decided by it: who is given segments is
//! `spread`'s, and a copy that failed is its segment's business. One write that succeeds ends what is told of failures.
//! How fast the disk is, is told by one append at a time: a follower's disk is named by its own node so.

use std::time::Duration;

use storage::disk::{self, ErrorKind};
use storage::store::{self, FailReason};
use types::Instant;

use crate::explain::Cause;

/// A disk that was slow is told of for so long.
const SLOW_FOR: Duration = Duration::from_secs(60);
/// An append that takes so long is late,
const LATE_AFTER: Duration = Duration::from_millis(100);
/// and a disk is slow of which so many are in a row: a process that stood still makes one late, not these.
const LATE_IN_A_ROW: u32 = 8;
/// A disk is slow, too, while an append has waited for so long.
const STUCK_AFTER: Duration = Duration::from_secs(2);

/// Requests that failed in storage, and copies found damaged, counted since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Failures {
    /// The volume was full.
    pub enospc: u64,
    /// The device failed.
    pub eio: u64,
    /// The volume was read-only.
    pub erofs: u64,
    /// Damage, and everything else.
    pub other: u64,
}

/// What is wrong.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Trouble {
    /// Since when every write has failed, and why the last one did.
    failing: Option<(Instant, FailReason)>,
    /// When the disk was last seen to be slow.
    slow_at: Option<Instant>,
    /// The append that is timed, and since when.
    timed: Option<(store::RequestId, Instant)>,
    /// Timed appends that were late since the last one that was not.
    late: u32,
    pub(crate) failures: Failures,
}

impl Trouble {
    /// The store is asked.
    pub(crate) fn asked(&mut self, now: Instant, id: store::RequestId, request: &store::Request) {
        if self.timed.is_none() && matches!(request, store::Request::Append { .. }) {
            self.timed = Some((id, now));
        }
    }

    /// The store tells of something.
    pub(crate) fn noticed(&mut self, notice: &store::Notice) {
        // For any other reason a request has failed, too.
        if let store::Notice::Latched { reason: FailReason::Other, .. } = notice {
            self.failures.other += 1;
        }
    }

    /// The store answered.
    pub(crate) fn heard(&mut self, now: Instant, id: store::RequestId, reply: &store::Reply) {
        if let Some((_, since)) = self.timed.take_if(|(timed, _)| *timed == id) {
            self.late = if now.since(since) >= LATE_AFTER { self.late.saturating_add(1) } else { 0 };
            if self.late >= LATE_IN_A_ROW {
                self.lags(now);
            }
        }
        match reply {
            store::Reply::Created | store::Reply::Appended { .. } => self.failing = None,
            store::Reply::Failed(store::Error::Storage(error)) => self.failed(now, error),
            store::Reply::Failed(
                store::Error::NoSuchSegment
                | store::Error::Exists
                | store::Error::Sealed { .. }
                | store::Error::Fenced { .. }
                | store::Error::OutOfSync { .. }
                | store::Error::OutOfRange { .. }
                | store::Error::EndOfData { .. }
                | store::Error::CannotSeal { .. }
                | store::Error::Damaged(_)
                | store::Error::Latched(_)
                | store::Error::Overloaded,
            )
            | store::Reply::Read(_)
            | store::Reply::Sought(_)
            | store::Reply::Fenced(_)
            | store::Reply::Sealed(_)
            | store::Reply::Rebuilt(_)
            | store::Reply::Latched
            | store::Reply::Verified(_)
            | store::Reply::Deleted
            | store::Reply::Inspected(_) => {}
        }
    }

    fn failed(&mut self, now: Instant, error: &disk::Error) {
        let failures = &mut self.failures;
        let (reason, count) = match error.kind {
            ErrorKind::Full => (FailReason::Enospc, &mut failures.enospc),
            ErrorKind::Io => (FailReason::Eio, &mut failures.eio),
            ErrorKind::ReadOnly => (FailReason::Erofs, &mut failures.erofs),
            // Said of one file, and nothing about the device.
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

    /// The disk here is slow.
    pub(crate) fn lags(&mut self, now: Instant) {
        self.slow_at = Some(now);
    }

    /// Why nothing is written here, or late; `None` when nothing is known against it. `here` is this node's name.
    pub(crate) fn cause(&self, now: Instant, here: &str) -> Option<Cause> {
        if let Some((since, reason)) = self.failing {
            let since = Some(now.since(since));
            return Some(match reason {
                FailReason::Enospc => {
                    let text = format!(
                        "the volume of {here} is full: reads, commits, deletions and retention go on, nothing is written"
                    );
                    let next = "free space on it, or let segments expire: it takes records again by itself";
                    Cause::stands("full", text, next).since(since)
                }
                FailReason::Erofs => {
                    let text = format!("the volume of {here} is read-only");
                    Cause::stands("read_only", text, "mount it for writing").since(since)
                }
                FailReason::Eio | FailReason::Other => {
                    let text = format!("the disk of {here} fails writes");
                    Cause::stands("disk_fails", text, "look at the disk: others take what comes").since(since)
                }
            });
        }
        let stuck = self.timed.map(|(_, since)| since).filter(|since| now.since(*since) >= STUCK_AFTER);
        let slow = stuck.or(self.slow_at.filter(|at| now.since(*at) < SLOW_FOR))?;
        let text = format!("the disk of {here} is slow: records wait for it");
        let next =
            "look at the disk; segments that it falls behind with go on at other nodes, if there are any";
        Some(Cause::waits("slow_disk", text, next).since(Some(now.since(slow))))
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
    fn the_first_failure_says_since_when_and_the_last_one_why_until_a_write_succeeds() {
        let mut trouble = Trouble::default();
        let at = |seconds| Instant(0).plus(Duration::from_secs(seconds));
        assert!(trouble.cause(at(0), "n1").is_none());
        trouble.heard(at(1), ID, &failed(ErrorKind::NotFound));
        assert!(trouble.cause(at(1), "n1").is_none(), "that is one file's");
        trouble.heard(at(2), ID, &failed(ErrorKind::Io));
        trouble.heard(at(3), ID, &failed(ErrorKind::Full));
        let told = format!("{:?}", trouble.cause(at(5), "n1").unwrap());
        assert!(told.contains("\"full\"") && told.contains("Some(3s)"), "{told}");
        trouble.heard(at(6), ID, &store::Reply::Appended { end: Offset(1) });
        assert!(trouble.cause(at(6), "n1").is_none());
        trouble.lags(at(7));
        assert!(format!("{:?}", trouble.cause(at(8), "n1").unwrap()).contains("slow_disk"));
        assert!(trouble.cause(at(68), "n1").is_none());
        assert_eq!(trouble.failures, Failures { enospc: 1, eio: 1, erofs: 0, other: 1 });
    }

    #[test]
    fn one_late_append_is_no_slow_disk_and_many_in_a_row_are() {
        let (mut trouble, mut now) = (Trouble::default(), Instant(0));
        let mut is_slow_after = |millis| {
            trouble.timed = Some((ID, now));
            now = now.plus(Duration::from_millis(millis));
            trouble.heard(now, ID, &store::Reply::Appended { end: Offset(1) });
            trouble.cause(now, "n1").is_some()
        };
        assert!(!is_slow_after(30_000) && !is_slow_after(1));
        assert!((1..LATE_IN_A_ROW).all(|_| !is_slow_after(200)));
        assert!(is_slow_after(200));
    }
}
