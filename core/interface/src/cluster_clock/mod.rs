//! Cluster time: the wall-clock time that a majority of the nodes supports.
//!
//! The driver feeds [`ClusterClock`] the local clocks and samples of its peers' clocks, and passes the result
//! to the node instead of the raw wall clock. Every clock is kept as its offset from the local monotonic
//! clock, which is constant until somebody sets that clock.
//!
//! Invariants:
//! - Once a majority has confirmed the time, a minority moves it by at most twice [`TOLERANCE_MS`].
//! - Only raw clocks vote. Otherwise one wrong clock could gain a majority through the nodes that adopt it.
//! - Without a majority, time continues on the monotonic clock. Segments then expire by age only while some peers are
//!   left, and no clock disputes that time. A cluster can lose a zone with most of its nodes, and still take writes.
//! - A step of the cluster time does not age the segments that were sealed before it. On a single node, neither
//!   does a long downtime that the driver could not measure, which looks the same.
//! - Nodes that agree on the time learn from each other of the steps that led to it.

mod history;
mod periods;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::ops::RangeInclusive;
use std::time::Duration;

use peer::message::{ClockPeriod, ClockSample};
use types::collections::{SortedMap, SortedSet};
use types::{Instant, NodeId, WallTime};

pub use self::history::{History, Step};

/// A timestamp that is more than this ahead of the cluster time came from a wrong clock.
pub const FUTURE_MS: u64 = 60_000;
/// Clocks that differ by at most this much agree.
pub const TOLERANCE_MS: u64 = 5_000;
/// How often the driver asks for the [peers to probe](ClusterClock::peers_to_probe).
pub const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// While all clocks agree, a sample is renewed at this age. That leaves three attempts within its lifetime.
const RENEW_AFTER: Duration = Duration::from_secs(6);
/// A slower sample is discarded, because a delay or a paused process would look like skew.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(2);
/// How long a sample votes.
const SAMPLE_LIFETIME: Duration = Duration::from_secs(10);
/// A single node accepts a jump once it has lasted as long as its size, or this long.
const JUMP_HOLD_MAX: Duration = Duration::from_secs(3600);
/// The same for a jump back, which cannot make anything look old.
const JUMP_BACK_HOLD_MAX: Duration = Duration::from_secs(60);
/// A smaller change of the local offset waits for the next periodic vote.
const JITTER_MS: u64 = 100;

/// Derives the cluster time from the clocks of all nodes.
#[derive(Debug, Default)]
pub struct ClusterClock {
    /// The other registered nodes. `None` until the node serves, since it cannot know them earlier.
    peers: Option<SortedSet<NodeId>>,
    samples: SortedMap<NodeId, PeerClock>,
    /// The offset of the local wall clock at the last vote.
    local: i64,
    /// The offset of the cluster time.
    offset: i64,
    /// The offset before the last step, or at which the previous process stopped.
    previous_offset: Option<i64>,
    /// The offset that continues the time of the previous process, if the downtime was measured.
    expected_offset: Option<i64>,
    /// Whether this process may have sealed a segment, so that `history` must follow its time.
    is_resumed: bool,
    confirmed: bool,
    ever_confirmed: bool,
    /// On a single node, since when the wall clock has disagreed with the cluster time.
    jumped_at: Option<Instant>,
    history: History,
    /// The skew and confirmation in the last status. `None` after a step.
    reported: Option<(i64, bool)>,
    /// As of the last vote that has changed them noticeably.
    margins: Margins,
    vote_due: Instant,
}

/// A peer's [`ClockSample`], as offsets.
#[derive(Debug)]
struct PeerClock {
    received_at: Instant,
    round_trip: Duration,
    wall: i64,
    cluster_time: Option<i64>,
    /// Empty once adopted.
    periods: Vec<ClockPeriod>,
}

/// The cluster time at one instant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    /// Equals the local wall clock whenever that is within [`TOLERANCE_MS`] of the majority.
    pub time: WallTime,
    /// How far the local wall clock is ahead of the majority. Negative if it is behind.
    pub skew_ms: i64,
    /// While false, nothing expires by age.
    pub is_confirmed: bool,
}

/// How far the node can rely on the time that it is given.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClockStatus {
    /// See [`Reading::skew_ms`].
    pub skew_ms: i64,
    /// See [`Reading::is_confirmed`].
    pub is_confirmed: bool,
    /// The time is confirmed, or continues from a confirmed time on the monotonic clock.
    pub was_confirmed: bool,
    pub history: History,
    pub margins: Margins,
}

/// The differences among the clocks that agree. What must never be early has to allow for them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Margins {
    /// How far this node's time is ahead of the majority's.
    pub lead_ms: u64,
    /// How far the time of another node, or of this one, is behind the majority's.
    pub lag_ms: u64,
}

impl ClockStatus {
    /// The timestamps that a slow clock may have given to what really happened at or after `at`, if any are
    /// before `at`.
    pub fn slow_dates(&self, at: WallTime, now: WallTime) -> Option<RangeInclusive<WallTime>> {
        // A client that asks for the future sides with the jump that this node still disputes.
        let disputed = u64::try_from(self.skew_ms).ok().filter(|ms| *ms > TOLERANCE_MS && !self.is_confirmed);
        let mut known = Cow::Borrowed(self.history.periods.as_slice());
        if let Some(by_ms) = disputed.filter(|_| at.0 > now.0.saturating_add(TOLERANCE_MS)) {
            let to = WallTime(now.0.saturating_add(by_ms));
            periods::end(known.to_mut(), self.history.steady_since, now, to);
        }
        let dates = known.iter().filter(|it| it.first < at && at <= it.ended_at).filter_map(|period| {
            let earliest = WallTime(at.0.saturating_sub(periods::slow_by_ms(period)?));
            Some((earliest.max(period.first), periods::latest_date(period)))
        });
        dates.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1))).map(|(first, last)| first..=last)
    }
}

impl ClusterClock {
    /// Continues the history of the previous process.
    #[must_use]
    pub fn new(history: History) -> Self {
        Self { history, ..Self::default() }
    }

    /// Tells how much time has really passed between [`History::last`] and `now`, so that a clock that was set
    /// meanwhile is not taken for downtime. Must precede the first [`Self::read`].
    pub fn set_downtime(&mut self, now: Instant, downtime_ms: u64) {
        self.expected_offset = Some(offset_of(self.history.last, now).saturating_add_unsigned(downtime_ms));
    }

    /// What the next process must be given.
    #[must_use]
    pub fn history(&self) -> &History {
        &self.history
    }

    /// The status after the last [`Self::read`], if the node must be notified of it.
    pub fn take_status(&mut self) -> Option<ClockStatus> {
        let skew_ms = self.local.saturating_sub(self.offset);
        let is_confirmed = self.confirmed;
        let is_current = |(skew, confirmed): (i64, bool)| {
            agree(skew, skew_ms) && agree(skew, 0) == agree(skew_ms, 0) && confirmed == is_confirmed
        };
        if self.reported.is_some_and(is_current) {
            return None;
        }
        self.reported = Some((skew_ms, is_confirmed));
        Some(ClockStatus {
            skew_ms,
            is_confirmed,
            was_confirmed: self.ever_confirmed,
            history: self.history.clone(),
            margins: self.margins,
        })
    }

    /// Returns the cluster time, given both local clocks. Takes constant time between votes.
    pub fn read(&mut self, now: Instant, wall: WallTime) -> Reading {
        let local = offset_of(wall, now);
        if now >= self.vote_due || local.abs_diff(self.local) > JITTER_MS {
            (self.local, self.vote_due) = (local, now.plus(PROBE_INTERVAL));
            self.vote(now);
        }
        Reading {
            time: if agree(local, self.offset) { wall } else { time_at(self.offset, now) },
            skew_ms: local.saturating_sub(self.offset),
            is_confirmed: self.confirmed,
        }
    }

    /// Sets the other registered nodes. The time is unconfirmed until the first call.
    pub fn set_peers(&mut self, peers: impl IntoIterator<Item = NodeId>) {
        self.peers = Some(peers.into_iter().collect());
        self.vote_due = Instant(0);
    }

    /// Which of the `connected` peers to probe now, based on the last [`Self::read`]. That is all of them unless all
    /// clocks agree. It is always at least one, so that a step of the majority shows soon.
    #[must_use]
    pub fn peers_to_probe(&self, now: Instant, connected: impl IntoIterator<Item = NodeId>) -> Vec<NodeId> {
        let mut peers = Vec::from_iter(connected);
        let mut clocks = self.samples.values().map(|peer| peer.wall).chain([self.local]);
        if !self.confirmed || !clocks.all(|clock| agree(clock, self.offset)) {
            return peers;
        }
        let age =
            |node: &NodeId| self.samples.get(node).map_or(Duration::MAX, |it| now.since(it.received_at));
        let oldest = peers.iter().map(age).max().unwrap_or_default();
        let next_in_turn = peers.iter().copied().find(|node| age(node) == oldest);
        peers.retain(|node| age(node) >= RENEW_AFTER || Some(*node) == next_in_turn);
        peers
    }

    /// The reply to a peer's probe, based on the last [`Self::read`].
    #[must_use]
    pub fn sample(&self, now: Instant, probed_at: Instant) -> ClockSample {
        let cluster_time = self.ever_confirmed.then(|| time_at(self.offset, now));
        ClockSample {
            probed_at,
            wall: time_at(self.local, now),
            cluster_time,
            periods: self.history.periods.clone(),
        }
    }

    /// Records a peer's reply to a probe.
    pub fn on_sample(&mut self, now: Instant, from: NodeId, sample: ClockSample) {
        let round_trip = now.since(sample.probed_at);
        if sample.probed_at > now || round_trip > ROUND_TRIP_MAX {
            return;
        }
        let offset = |time| offset_of(time, sample.probed_at.plus(round_trip / 2));
        let wall = offset(sample.wall);
        let cluster_time = sample.cluster_time.map(offset);
        self.samples.insert(
            from,
            PeerClock { received_at: now, round_trip, wall, cluster_time, periods: sample.periods },
        );
        self.vote_due = Instant(0);
    }

    fn vote(&mut self, now: Instant) {
        self.samples.retain(|node, sample| {
            now.since(sample.received_at) <= SAMPLE_LIFETIME
                && self.peers.as_ref().is_none_or(|peers| peers.contains(node))
        });
        let jumped_at = self.jumped_at.take();
        let supported = match self.peers.as_ref().map(|peers| peers.len() + 1) {
            None => None,
            Some(1) => self.single_node_offset(now, jumped_at.unwrap_or(now)),
            Some(node_count) => self.majority_offset(node_count / 2 + 1).or_else(|| self.undisputed_offset()),
        };
        self.confirmed = supported.is_some();
        self.ever_confirmed |= self.confirmed;
        let offset = match supported {
            Some(offset) => offset,
            None if self.ever_confirmed => self.offset,
            None => self.provisional_offset(),
        };
        self.move_to(now, offset);
        if self.is_resumed {
            self.adopt_periods(now);
        }
        self.measure_margins();
    }

    /// A node whose clock does not agree uses the majority's time, and a single node has nobody to differ from.
    fn measure_margins(&mut self) {
        let mut margins = Margins::default();
        if !self.samples.is_empty() {
            let distance = |clock: i64| Some(clock.abs_diff(self.offset)).filter(|ms| *ms <= TOLERANCE_MS);
            let behind = self.sorted_clocks().into_iter().filter(|clock| *clock < self.offset);
            margins.lag_ms = behind.filter_map(distance).max().unwrap_or(0);
            margins.lead_ms = distance(self.local.max(self.offset)).unwrap_or(0);
        }
        let slowest = self.samples.values().map(|peer| peer.round_trip).max().unwrap_or_default();
        let noise_ms = JITTER_MS + slowest.as_millis() as u64;
        if margins.lead_ms.abs_diff(self.margins.lead_ms) > noise_ms
            || margins.lag_ms.abs_diff(self.margins.lag_ms) > noise_ms
        {
            self.margins = margins;
            self.reported = None;
        }
    }

    /// A peer's periods are judged by its time. They apply only once both nodes have taken the same steps.
    fn adopt_periods(&mut self, now: Instant) {
        let offset = self.offset;
        let agreeing =
            self.samples.values_mut().filter(|it| agree(it.cluster_time.unwrap_or(it.wall), offset));
        for period in agreeing.flat_map(|it| std::mem::take(&mut it.periods)) {
            if periods::adopt(&mut self.history.periods, period, time_at(offset, now)) {
                self.reported = None;
            }
        }
    }

    /// The middle of the `quorum` clocks that are closest together, if they agree.
    fn majority_offset(&self, quorum: usize) -> Option<i64> {
        let clocks = self.sorted_clocks();
        let closest = clocks.windows(quorum).min_by_key(|group| group[0].abs_diff(group[quorum - 1]))?;
        lower_median(closest).filter(|_| agree(closest[0], closest[quorum - 1]))
    }

    /// The time that a majority once confirmed, if the remaining clocks all agree with it. They cannot move it.
    fn undisputed_offset(&self) -> Option<i64> {
        // A peer may have heard of a correction by the majority that this node has missed.
        let adopted = self.samples.values().filter_map(|peer| peer.cluster_time);
        let is_undisputed = self.sorted_clocks().into_iter().chain(adopted).all(|it| agree(it, self.offset));
        (self.ever_confirmed && !self.samples.is_empty() && is_undisputed).then_some(self.offset)
    }

    /// A single node can check its wall clock only against its monotonic clock. The offset stays fixed while
    /// they agree, so that many small steps add up to a jump.
    fn single_node_offset(&mut self, now: Instant, jumped_at: Instant) -> Option<i64> {
        if !self.ever_confirmed {
            return Some(self.local);
        }
        if agree(self.local, self.offset) {
            return Some(self.offset);
        }
        let hold_max = if self.local < self.offset { JUMP_BACK_HOLD_MAX } else { JUMP_HOLD_MAX };
        let hold = Duration::from_millis(self.local.abs_diff(self.offset)).min(hold_max);
        // A jump that undoes most of the previous one is its correction.
        let returns_to = |previous| self.local.abs_diff(previous) < self.offset.abs_diff(previous) / 2;
        if self.previous_offset.is_some_and(returns_to) || now.since(jumped_at) >= hold {
            return Some(self.local);
        }
        self.jumped_at = Some(jumped_at);
        None
    }

    /// The best guess of a node that has not seen a majority yet: the time that its peers have confirmed, or
    /// else the median clock. A tie goes to the later clock: nodes that start afterwards would expire
    /// records that were dated behind, and their seeks would pass them.
    fn provisional_offset(&self) -> i64 {
        let mut confirmed: Vec<i64> = self.samples.values().filter_map(|peer| peer.cluster_time).collect();
        confirmed.sort_unstable();
        let clocks = self.sorted_clocks();
        lower_median(&confirmed).unwrap_or(clocks[clocks.len() / 2])
    }

    fn sorted_clocks(&self) -> Vec<i64> {
        let mut clocks: Vec<i64> = self.samples.values().map(|peer| peer.wall).chain([self.local]).collect();
        clocks.sort_unstable();
        clocks
    }

    fn move_to(&mut self, now: Instant, offset: i64) {
        let before = std::mem::replace(&mut self.offset, offset);
        let time = time_at(offset, now);
        let Some(peers) = &self.peers else { return };
        if !std::mem::replace(&mut self.is_resumed, true) {
            let last = self.history.last;
            let expected = self.expected_offset.map(|it| time_at(it, now));
            self.history.resume(time, expected, peers.is_empty());
            (self.previous_offset, self.reported) =
                ((last > WallTime(0)).then(|| offset_of(last, now)), None);
        } else if !agree(offset, before) {
            self.history.step(time_at(before, now), time);
            (self.previous_offset, self.reported) = (Some(before), None);
        }
        // A restart may accept the jump that this process still disputes.
        let highest = if self.confirmed { offset } else { offset.max(self.local) };
        (self.history.last, self.history.highest) = (time, self.history.highest.max(time_at(highest, now)));
    }
}

fn agree(a: i64, b: i64) -> bool {
    a.abs_diff(b) <= TOLERANCE_MS
}

fn lower_median(sorted: &[i64]) -> Option<i64> {
    sorted.get(sorted.len().checked_sub(1)? / 2).copied()
}

fn offset_of(time: WallTime, now: Instant) -> i64 {
    i64::try_from(time.0).unwrap_or(i64::MAX).saturating_sub_unsigned(now.0 / 1000)
}

fn time_at(offset: i64, now: Instant) -> WallTime {
    WallTime((now.0 / 1000).saturating_add_signed(offset))
}
