//! When the frames in a read buffer arrived, what they have waited for, and whether their client is still there.
//!
//! The node refuses a batch without a sequence number that its client may have given up, and needs these facts for
//! that. The connection decides one case itself: it drops such a batch if it has had to wait for a quota or for
//! memory, and its client has closed. See the broker's `runtime::abandonment`.
//!
//! A client's close arrives only behind all that it has sent. Under a low quota, the socket's receive buffer is
//! therefore kept small, or the client's requests would time out in it. If a close is still stuck behind unsent data,
//! one more request is stored, and its response provokes a reset.

use std::collections::VecDeque;
use std::time::Duration;

use interface::arrival::{Arrival, CLOSED_WAIT_MAX};
use types::Instant;

/// Further reads count as part of the last one, which only makes them seem older.
const READS_MAX: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Arrivals {
    /// The reads that the buffer has bytes of, oldest first.
    reads: VecDeque<Read>,
    /// The number of bytes that the driver has reported.
    received_bytes: u64,
    /// The frame that left the buffer last.
    current: Stamp,
    /// Whatever had arrived by this time has had to wait.
    delayed_until: Option<Instant>,
    stall: Stall,
    /// Since when the current frame waits for the end of an earlier request.
    blocked_since: Option<Instant>,
    is_closed: bool,
}

#[derive(Debug)]
struct Read {
    /// The value of `received_bytes` after it.
    end: u64,
    earliest: Instant,
}

/// Where a frame begins in the connection's input, and when that byte arrived at the earliest.
#[derive(Clone, Copy, Debug, Default)]
struct Stamp {
    position: u64,
    earliest: Option<Instant>,
}

/// A wait for the node, during which frames lay in the buffer.
#[derive(Debug, Default)]
struct Stall {
    /// The frames that begin before this position have waited.
    end: u64,
    length: Duration,
}

impl Arrivals {
    /// The driver has appended `bytes` to the buffer, which reached this machine no earlier than `earliest`.
    pub(crate) fn on_bytes(&mut self, bytes: usize, earliest: Instant) {
        self.received_bytes += bytes as u64;
        let is_full = self.reads.len() >= READS_MAX;
        match self.reads.back_mut() {
            Some(last) if is_full || last.earliest == earliest => last.end = self.received_bytes,
            _ => self.reads.push_back(Read { end: self.received_bytes, earliest }),
        }
    }

    /// A frame has left the buffer, which had `buffered` bytes with it and has `remaining` without.
    ///
    /// Its first byte counts, because the rest of a large frame stays with a client that has long closed.
    pub(crate) fn on_frame(&mut self, buffered: usize, remaining: usize) {
        let position = self.received_bytes.saturating_sub(buffered as u64);
        let first_read = self.reads.iter().find(|read| read.end > position);
        self.current = Stamp { position, earliest: first_read.map(|read| read.earliest) };
        let taken_end = self.received_bytes.saturating_sub(remaining as u64);
        self.reads.retain(|read| read.end > taken_end);
    }

    /// A quota or a lack of memory holds up the connection's input until `until`.
    pub(crate) fn on_delayed(&mut self, until: Instant) {
        self.delayed_until = self.delayed_until.max(Some(until));
    }

    /// The frames that have arrived have waited for the node from `since` until `now`, as for a login.
    pub(crate) fn on_stalled(&mut self, since: Instant, now: Instant) {
        let length = now.since(since);
        // Adding them up would never end for a connection whose buffer is always full.
        if length >= self.stalled_for() {
            self.stall = Stall { end: self.received_bytes, length };
        }
    }

    /// Whether the current frame cannot start because the node has yet to answer an earlier request.
    ///
    /// A long poll does not count. It waits on purpose, and a close ends its connection at once.
    pub(crate) fn set_blocked(&mut self, is_blocked: bool, now: Instant) {
        if is_blocked {
            self.blocked_since.get_or_insert(now);
        } else if let Some(since) = self.blocked_since.take() {
            self.on_stalled(since, now);
        }
    }

    fn stalled_for(&self) -> Duration {
        if self.current.position < self.stall.end { self.stall.length } else { Duration::ZERO }
    }

    /// Returns whether that is news.
    pub(crate) fn on_closed(&mut self) -> bool {
        !std::mem::replace(&mut self.is_closed, true)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Whether the current frame has had to wait. While it has not, neither have those behind it.
    fn is_delayed(&self) -> bool {
        let had_arrived = |time| self.current.earliest.is_none_or(|earliest| earliest <= time);
        self.delayed_until.is_some_and(had_arrived) || self.stalled_for() > CLOSED_WAIT_MAX
    }

    /// Whether a close that lies behind unread input could decide about the current frame.
    pub(crate) fn needs_hangup_check(&self, now: Instant) -> bool {
        let is_long_blocked = self.blocked_since.is_some_and(|since| now.since(since) > CLOSED_WAIT_MAX);
        !self.is_closed && (self.is_delayed() || is_long_blocked)
    }

    /// Whether the current frame's batches without a sequence number must be dropped.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.is_closed && self.is_delayed()
    }

    /// Describes the current frame to the node.
    pub(crate) fn arrival(&self) -> Arrival {
        Arrival {
            earliest: self.current.earliest,
            waited: self.stalled_for(),
            is_closed: self.is_closed,
            ..Arrival::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_is_as_old_as_its_first_byte() {
        let mut arrivals = Arrivals::default();
        arrivals.on_bytes(15, Instant(1));
        arrivals.on_bytes(15, Instant(2));
        let mut earliest = Vec::new();
        for buffered in [30, 20, 10] {
            arrivals.on_frame(buffered, buffered - 10);
            earliest.extend(arrivals.arrival().earliest);
        }
        assert_eq!(earliest, [Instant(1), Instant(1), Instant(2)]);
    }

    #[test]
    fn buffer_that_is_never_empty_does_not_keep_an_old_time() {
        let mut arrivals = Arrivals::default();
        arrivals.on_bytes(1, Instant(0));
        for frame in 1..=3 {
            for byte in 0..100 {
                arrivals.on_bytes(1, Instant(frame * 100 + byte));
            }
            assert!(arrivals.reads.len() <= READS_MAX);
            arrivals.on_frame(101, 1);
        }
        assert!(arrivals.arrival().earliest >= Some(Instant(200)));
    }

    #[test]
    fn waits_count_only_for_the_frames_that_had_arrived() {
        let mut arrivals = Arrivals::default();
        arrivals.on_bytes(10, Instant(0));
        arrivals.on_stalled(Instant(0), Instant(6_000_000));
        arrivals.on_bytes(10, Instant(7_000_000));
        arrivals.on_closed();
        arrivals.on_frame(20, 10);
        assert_eq!(arrivals.arrival().waited, Duration::from_secs(6));
        assert!(arrivals.is_abandoned());
        arrivals.on_frame(10, 0);
        assert_eq!(arrivals.arrival().waited, Duration::ZERO);
        assert!(!arrivals.is_abandoned());
    }
}
