//! Decides when a link pings, and when its peer has been silent for too long.
//!
//! A link is *fast* while either end *watches* it, or while this end awaits a reply. Otherwise it is *quiet*, and the
//! nodes' heartbeats are all that it needs. So that a quiet link finds a frozen peer as soon as a fast one does, a node
//! whose ping goes unanswered reports that peer to all the others, which then ping it themselves.
//!
//! Invariants:
//! - Only a peer's own silence on this link disconnects it, after at least three pings. A report never does.
//! - A link turns quiet only when a frame arrives, so never during a silence.
//! - A link to a peer that cannot be quiet stays fast, and carries no frame that the peer does not know.

use std::time::Duration;

use bytes::BytesMut;
use types::{Instant, limits};

use super::frame::ConnectionFrame;
use super::{Error, IDLE_TIMEOUT, PING_AFTER};

const QUIET_PING_AFTER: Duration = Duration::from_millis(limits::PEER_QUIET_PING_MS);
/// How long an end watches the link after it has last had a reason to.
const WATCH_FOR: Duration = Duration::from_secs(5);
/// The silence after which a peer is reported: its first ping has gone unanswered.
const REPORT_AFTER: Duration = PING_AFTER.saturating_mul(2);
/// Reports per idle timeout. A node that misses more peers is probably overloaded or cut off itself.
const REPORTS_MAX: u32 = 8;

/// Limits a node's reports of silent peers, each of which makes every other node send a ping.
#[derive(Debug, Default)]
pub struct ReportLimit {
    renewed_at: Instant,
    count: u32,
}

impl ReportLimit {
    /// Whether the node may pass on a [`Received::Silent`](super::Received::Silent).
    pub fn admit(&mut self, now: Instant) -> bool {
        if now.since(self.renewed_at) >= IDLE_TIMEOUT {
            *self = Self { renewed_at: now, count: 0 };
        }
        self.count = self.count.saturating_add(1);
        self.count <= REPORTS_MAX
    }
}

#[derive(Debug)]
pub(super) struct Keepalive {
    /// Both ends know about quiet links.
    pub(super) can_be_quiet: bool,
    pub(super) last_polled: Instant,
    /// When a frame last arrived, or a pause of this process ended.
    last_received: Instant,
    /// Where the idle timeout starts. That is after `last_received` if the link was quiet in between.
    silent_since: Instant,
    pinged_at: Instant,
    ping_number: u64,
    /// Nothing has arrived since the last ping.
    is_unanswered: bool,
    /// The present silence needs no report, or no further one.
    is_reported: bool,
    is_quiet: bool,
    /// `None` once this end has told the peer that it does not watch.
    watched_until: Option<Instant>,
    is_watched_by_peer: bool,
    /// The next tick starts or extends the watch.
    is_watch_due: bool,
    /// The ping whose pong shows that the peer knows of this end's watch.
    confirming_ping: Option<u64>,
    /// Since when the messages wait for that pong.
    held_since: Option<Instant>,
}

impl Keepalive {
    /// Both ends of a new link watch it.
    pub(super) fn new(now: Instant) -> Self {
        Self {
            can_be_quiet: false,
            last_polled: now,
            last_received: now,
            silent_since: now,
            pinged_at: now,
            ping_number: 0,
            is_unanswered: false,
            is_reported: false,
            is_quiet: false,
            watched_until: Some(now.plus(WATCH_FOR)),
            is_watched_by_peer: true,
            is_watch_due: false,
            confirming_ping: None,
            held_since: None,
        }
    }

    pub(super) fn is_quiet(&self) -> bool {
        self.is_quiet
    }

    /// Call after the frame has been handled.
    pub(super) fn on_frame(&mut self, now: Instant, awaits_reply: bool) {
        self.end_silence(now);
        self.is_quiet = self.watched_until.is_none() && !self.is_watched_by_peer && !awaits_reply;
    }

    fn end_silence(&mut self, now: Instant) {
        self.last_received = now;
        self.silent_since = now;
        self.is_unanswered = false;
        self.is_reported = false;
    }

    pub(super) fn set_watched_by_peer(&mut self, is_watched: bool) {
        self.is_watched_by_peer = is_watched;
    }

    /// Makes a quiet link fast until the next frame, and counts up to `silence` towards its timeout.
    fn make_fast(&mut self, now: Instant, silence: Duration) {
        if std::mem::take(&mut self.is_quiet) {
            self.silent_since = self.last_received.max(earlier_by(now, silence));
            self.last_polled = now;
        }
    }

    /// A reply that arrives soon saves the ping.
    pub(super) fn on_call(&mut self, now: Instant) {
        self.make_fast(now, Duration::ZERO);
    }

    /// Another node has reported the peer. The link then times out when that node's does.
    pub(super) fn suspect(&mut self, now: Instant) {
        self.make_fast(now, REPORT_AFTER);
        self.silent_since = self.silent_since.min(self.last_received.max(earlier_by(now, REPORT_AFTER)));
        self.is_reported = true;
    }

    /// Another link of this node is silent. Perhaps they all are.
    pub(super) fn check(&mut self, now: Instant) {
        // Reports that cause reports would multiply on an overloaded network.
        self.is_reported |= self.is_quiet;
        self.make_fast(now, PING_AFTER);
    }

    pub(super) fn watch(&mut self, now: Instant, out: &mut BytesMut) {
        self.is_watch_due = false;
        if self.watched_until.replace(now.plus(WATCH_FOR)).is_none() {
            self.make_fast(now, PING_AFTER);
            ConnectionFrame::Watch.encode(out);
            self.ping(now, out);
            self.confirming_ping = Some(self.ping_number);
        }
    }

    /// Like [`watch`](Self::watch), for a caller that does not have the time.
    pub(super) fn watch_soon(&mut self) {
        self.is_watch_due = true;
    }

    /// Holds back all messages until the peer knows of this end's watch. If this process stops before it has written
    /// them, the peer then disconnects, so they cannot arrive much later.
    pub(super) fn hold_until_watched(&mut self, now: Instant) {
        if self.confirming_ping.is_some() {
            self.held_since.get_or_insert(now);
        }
    }

    pub(super) fn is_holding(&self) -> bool {
        self.held_since.is_some()
    }

    /// A pause of this process counts here, because it makes the messages late all the same.
    fn has_held_too_long(&self, now: Instant) -> bool {
        self.held_since.is_some_and(|since| now.since(since) >= IDLE_TIMEOUT)
    }

    pub(super) fn on_pong(&mut self, now: Instant, number: u64) -> Result<(), Error> {
        if self.has_held_too_long(now) {
            return Err(Error::IdleTimeout);
        }
        if self.confirming_ping.is_some_and(|ping| ping <= number) {
            self.confirming_ping = None;
            self.held_since = None;
        }
        Ok(())
    }

    /// Starts a tick.
    pub(super) fn advance(&mut self, now: Instant) {
        if self.is_quiet {
            if now.since(self.last_received) >= QUIET_PING_AFTER {
                self.make_fast(now, PING_AFTER);
            }
        } else if now.since(self.last_polled) > IDLE_TIMEOUT / 2 {
            // This process was paused, so the gap says nothing about the peer.
            self.end_silence(now);
        }
        self.last_polled = now;
    }

    pub(super) fn has_timed_out(&self, now: Instant) -> bool {
        !self.is_quiet && now.since(self.silent_since) >= IDLE_TIMEOUT || self.has_held_too_long(now)
    }

    /// Whether nothing has arrived since `sent_at`, not even the pong that was due.
    pub(super) fn has_ignored(&self, sent_at: Instant, now: Instant) -> bool {
        !self.is_quiet && self.silent_since <= sent_at && now.since(sent_at) >= REPORT_AFTER
    }

    /// Ends a tick with the frames that are due. Returns whether the peer should be reported.
    pub(super) fn send_due(&mut self, now: Instant, out: &mut BytesMut) -> bool {
        if self.is_watch_due {
            self.watch(now, out);
        }
        if self.watch_end().is_some_and(|end| now >= end) {
            self.watched_until = None;
            ConnectionFrame::Unwatch.encode(out);
        }
        if self.is_quiet || now < self.next_ping() {
            return false;
        }
        let should_report = self.can_be_quiet && self.is_unanswered && !self.is_reported;
        self.is_reported |= should_report;
        self.ping(now, out);
        should_report
    }

    fn ping(&mut self, now: Instant, out: &mut BytesMut) {
        self.pinged_at = now;
        self.ping_number += 1;
        self.is_unanswered = true;
        ConnectionFrame::Ping(self.ping_number).encode(out);
    }

    fn watch_end(&self) -> Option<Instant> {
        self.watched_until.filter(|_| self.can_be_quiet && self.confirming_ping.is_none())
    }

    fn next_ping(&self) -> Instant {
        self.silent_since.max(self.pinged_at).plus(PING_AFTER)
    }

    pub(super) fn next_wake(&self) -> Instant {
        if self.is_watch_due && self.watched_until.is_none() {
            self.last_polled
        } else if self.is_quiet {
            self.last_received.plus(QUIET_PING_AFTER)
        } else {
            let timeout =
                self.silent_since.min(self.held_since.unwrap_or(self.silent_since)).plus(IDLE_TIMEOUT);
            let ping = self.next_ping().min(timeout);
            self.watch_end().map_or(ping, |end| end.min(ping))
        }
    }
}

fn earlier_by(now: Instant, time: Duration) -> Instant {
    Instant(now.0.saturating_sub(time.as_micros() as u64))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
