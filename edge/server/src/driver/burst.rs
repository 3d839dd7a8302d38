//! When a burst of events is over, so that what it gathered goes to the disk and to other nodes.
//!
//! A flush costs each copy a write and a sync, whatever is in it. Producers that were answered together come back over
//! some hundred microseconds; were a burst over as soon as its queue is empty, the last of them would get a flush of their
//! own, and stay apart from then on. So a burst of small appends asks the connections once more, for as long as that brings
//! others.
//!
//! - Nobody is waited for: a look that finds nothing ends the burst, and a burst of one event does not look.
//! - Answers that clients were given are written meanwhile. What goes to disks and other nodes waits for the end, and what
//!   comes from them for the next burst.

use std::time::{Duration, Instant};

use broker::{Event, Request};

/// After so long a burst takes no more of what clients asked: other nodes and the timer must not wait behind all of it.
const TAKES_FOR: Duration = Duration::from_millis(20);
/// After so long it does not look for more either.
const LOOKS_FOR: Duration = Duration::from_millis(1);
/// Nor with so many bytes of records: their sync is cheap beside them, and the device would rest meanwhile.
const SMALL_BYTES: usize = 64 * 1024;

/// What the burst under way has come to.
#[derive(Debug)]
pub(super) struct Burst {
    began: Instant,
    /// Of the time since, what it was not at work.
    lent: Duration,
    events: usize,
    /// Of records.
    bytes: usize,
    /// Whether records came since the last look.
    has_grown: bool,
}

impl Burst {
    pub(super) fn new(began: Instant) -> Self {
        Self { began, lent: Duration::ZERO, events: 0, bytes: 0, has_grown: false }
    }

    pub(super) fn count(&mut self, event: &Event) {
        self.events += 1;
        if let Event::Request { request: Request::Produce(produce), .. } = event {
            self.bytes += produce.records.len();
            self.has_grown = true;
        }
    }

    /// Whether what still waits is left to the next.
    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        now - self.began >= TAKES_FOR
    }

    /// Whether the connections are asked once more.
    pub(super) fn looks_again(&mut self, now: Instant) -> bool {
        std::mem::take(&mut self.has_grown)
            && self.events > 1
            && self.bytes < SMALL_BYTES
            && now - self.began < LOOKS_FOR
    }

    /// Lets connections read and write, if they share the thread; comes back whether they had anything or not.
    pub(super) async fn lend_thread(&mut self) {
        let since = Instant::now();
        tokio::task::yield_now().await;
        self.lent += since.elapsed();
    }

    /// How long the core has worked on it.
    pub(super) fn busy(&self) -> Duration {
        self.began.elapsed().saturating_sub(self.lent)
    }
}

#[cfg(test)]
mod tests {
    use broker::{ConnectionId, Produce, RequestId, Session};

    use super::*;

    fn produce(bytes: usize) -> Event {
        let (records, compression) = (vec![0; bytes].into(), types::Compression::None);
        let produce = Produce { topic: None, records, compression, count: 1, crc: 0, stamp: None };
        let session = Session { user: "u".into(), revision: 0 };
        let id = RequestId { connection: ConnectionId(1), number: 0 };
        Event::Request { id, session, request: Request::Produce(produce) }
    }

    fn of(began: Instant, events: &[Event]) -> Burst {
        let mut burst = Burst::new(began);
        events.iter().for_each(|event| burst.count(event));
        burst
    }

    #[test]
    fn it_looks_again_for_as_long_as_that_brings_records() {
        let now = Instant::now();
        let mut burst = of(now, &[Event::Timer, produce(100)]);
        assert!(burst.looks_again(now));
        burst.count(&produce(100));
        assert!(burst.looks_again(now));
        burst.count(&Event::Timer);
        assert!(!burst.looks_again(now));
    }

    #[test]
    fn what_is_alone_large_late_or_no_append_goes_at_once() {
        let (now, half) = (Instant::now(), SMALL_BYTES / 2);
        assert!(!of(now, &[produce(100)]).looks_again(now));
        assert!(!of(now, &[produce(half), produce(half)]).looks_again(now));
        assert!(!of(now, &[produce(100), produce(100)]).looks_again(now + LOOKS_FOR));
        assert!(!of(now, &[Event::Timer, Event::Timer]).looks_again(now));
    }
}
