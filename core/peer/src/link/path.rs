//! Tests whether the network path of a connection carries full-size packets without heavy loss.
//!
//! The handshake and pings are small, so they pass a path that drops large packets. The first large message
//! then blocks the connection until it times out, and the next connection looks healthy again. Both ends
//! therefore echo padded probes before they use a connection. A bad path stays disconnected, which relays,
//! elections and failover already handle.
//!
//! A busy process answers as late as a lossy path does, and cutting it off would give it even more work. So a late
//! echo counts only if TCP has retransmitted something, where the driver can tell.

use std::ops::Range;
use std::time::Duration;

use types::Instant;

use super::Error;
use super::frame::ConnectionFrame;

/// Larger than a jumbo frame.
const PROBE_BYTES: usize = 16 * 1024;
/// Every so many probes are empty. They measure the round trip even if all large ones are retransmitted.
const EMPTY_EVERY: u32 = 8;
/// A round trip that exceeds the fastest one by this much has stalled. TCP retransmits after 200 ms or more.
const STALL: Duration = Duration::from_millis(180);
/// A distant peer gets only the rounds that would fit into this time without stalls.
const ROUNDS_TIME_MAX: Duration = Duration::from_secs(2);
/// Limits the wait for a peer that answers pings but never finishes its test.
const TIMEOUT: Duration = Duration::from_secs(30);

/// What a path must achieve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PathTest {
    rounds: u32,
    /// This many stalls fail the test.
    stalls: u32,
}

impl PathTest {
    /// One large probe passes in each direction.
    pub const SIZE: Self = Self { rounds: 1, stalls: 1 };
    /// Fewer than a quarter of the round trips stall.
    pub const HEAVY_LOSS: Self = Self { rounds: 32, stalls: 8 };
    /// Stricter than what breaks a connection, so that a lossy path does not come and go.
    const LOSS: Self = Self { rounds: 64, stalls: 6 };

    /// The test for a new connection. A lossy path is refused only if `has_broken` an earlier connection to
    /// the same process, and if the cluster can do without it: `others` says which of the remaining nodes
    /// are connected.
    #[must_use]
    pub fn for_connection(has_broken: bool, is_relayed: bool, others: &[bool]) -> Self {
        match has_broken && !others.is_empty() && !others.contains(&false) {
            false => Self::SIZE,
            true if is_relayed => Self::HEAVY_LOSS,
            true => Self::LOSS,
        }
    }
}

/// The tests of one link.
#[derive(Debug)]
pub(super) struct Path {
    run: Option<Run>,
    /// Set until the first test has passed at both ends.
    deadline: Option<Instant>,
    has_peer_passed: bool,
}

#[derive(Debug)]
struct Run {
    test: PathTest,
    sent_at: Instant,
    round_trips: Vec<Duration>,
    /// The first and the latest total of retransmissions that the driver has given.
    retransmissions: Option<Range<u64>>,
}

impl Path {
    pub(super) fn new(now: Instant) -> Self {
        Self { run: None, deadline: Some(now.plus(TIMEOUT)), has_peer_passed: false }
    }

    /// Returns the first probe, or `None` if a test is running already.
    pub(super) fn start(&mut self, test: PathTest, now: Instant) -> Option<ConnectionFrame> {
        self.run.is_none().then(|| {
            self.run = Some(Run { test, sent_at: now, round_trips: Vec::new(), retransmissions: None });
            probe(test.rounds)
        })
    }

    pub(super) fn note_retransmissions(&mut self, total: u64) {
        if let Some(run) = &mut self.run {
            run.retransmissions.get_or_insert(total..total).end = total;
        }
    }

    /// Ends a round, and returns the frame to send.
    pub(super) fn on_echo(&mut self, now: Instant) -> Result<Option<ConnectionFrame>, Error> {
        let run = self.run.as_mut().ok_or(Error::Malformed("echo without a probe"))?;
        run.round_trips.push(now.since(std::mem::replace(&mut run.sent_at, now)));
        let fastest = run.round_trips.iter().copied().min().unwrap_or_default();
        let late_by = |delay| run.round_trips.iter().filter(|time| **time >= fastest + delay).count();
        // A second retransmission counts again, so that the worst paths do not take the longest to fail.
        let stalls = (late_by(STALL) + late_by(3 * STALL)) as u64;
        let explained =
            run.retransmissions.as_ref().map_or(u64::MAX, |totals| totals.end.saturating_sub(totals.start));
        if stalls.min(explained) >= u64::from(run.test.stalls) {
            return Err(Error::BadPath);
        }
        let done = u32::try_from(run.round_trips.len()).unwrap_or(u32::MAX);
        if done < run.test.rounds && (done <= EMPTY_EVERY || fastest * done < ROUNDS_TIME_MAX) {
            return Ok(Some(probe(run.test.rounds - done)));
        }
        self.run = None;
        Ok(self.is_unconfirmed().then_some(ConnectionFrame::PathPassed))
    }

    pub(super) fn on_peer_passed(&mut self) {
        self.has_peer_passed = true;
    }

    /// Returns `true` once, when the first test has passed at both ends.
    pub(super) fn confirm(&mut self) -> bool {
        self.run.is_none() && self.has_peer_passed && self.deadline.take().is_some()
    }

    pub(super) fn is_unconfirmed(&self) -> bool {
        self.deadline.is_some()
    }

    pub(super) fn is_testing(&self) -> bool {
        self.run.is_some() || self.is_unconfirmed()
    }

    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        self.deadline.is_some_and(|deadline| now >= deadline)
    }
}

fn probe(remaining: u32) -> ConnectionFrame {
    ConnectionFrame::Probe(if remaining.is_multiple_of(EMPTY_EVERY) { 0 } else { PROBE_BYTES })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `test` with the round trip that `millis` gives for each round and probe size.
    fn passes(test: PathTest, millis: fn(u64, usize) -> u64) -> bool {
        let mut path = Path::new(Instant(0));
        let mut now = Instant(0);
        let mut round = 0;
        let mut next = Ok(path.start(test, now));
        while let Ok(Some(ConnectionFrame::Probe(bytes))) = next {
            (now, round) = (now.plus(Duration::from_millis(millis(round, bytes))), round + 1);
            next = path.on_echo(now);
        }
        next == Ok(Some(ConnectionFrame::PathPassed))
    }

    #[test]
    fn retransmissions_fail_a_path_but_distance_and_pauses_do_not() {
        let verdicts =
            |millis| [PathTest::SIZE, PathTest::HEAVY_LOSS, PathTest::LOSS].map(|test| passes(test, millis));
        assert_eq!(verdicts(|_, _| 300), [true; 3]);
        assert_eq!(verdicts(|round, _| if round < 2 { 1400 } else { round % 2 * 150 }), [true; 3]);
        assert_eq!(verdicts(|round, _| if round % 6 == 1 { 200 } else { 1 }), [true, true, false]);
        assert_eq!(verdicts(|_, bytes| if bytes > 0 { 200 } else { 1 }), [true, false, false]);
    }

    #[test]
    fn late_echoes_fail_a_path_only_if_tcp_has_retransmitted() {
        for (per_round, passes) in [(0, true), (1, false)] {
            let mut path = Path::new(Instant(0));
            let mut now = Instant(0);
            let mut next = Ok(path.start(PathTest::LOSS, now));
            let mut round = 0;
            while matches!(next, Ok(Some(ConnectionFrame::Probe(_)))) {
                now = now.plus(Duration::from_millis(round % 2 * 300));
                round += 1;
                path.note_retransmissions(1000 + round * per_round);
                next = path.on_echo(now);
            }
            assert_eq!(next.is_ok(), passes);
        }
    }

    #[test]
    fn lossy_path_is_used_if_a_quorum_may_need_it() {
        assert_eq!(PathTest::for_connection(true, false, &[true, true]), PathTest::LOSS);
        assert_eq!(PathTest::for_connection(true, false, &[true, false]), PathTest::SIZE);
        assert_eq!(PathTest::for_connection(true, false, &[]), PathTest::SIZE);
    }
}
