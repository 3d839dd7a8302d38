//! Turns this node's counts of traffic into rates over the balance delay.
//!
//! Time is cut into *intervals* of a quarter of the delay. The coordinator ends them on all nodes at once, so a load
//! that begins everywhere does not appear on one node first.
//!
//! A rate is a plain average, and the node that measured it keeps it. After a move, the old primary's part falls as
//! fast as the new one's rises, and their sum stays the same.
//!
//! Only *lasting* load moves a range: the average, but no more than the busiest interval of the delay before. One
//! interval lies between the two, so a short burst is never in both.
//!
//! What a node serves for a range that it does not lead is *immovable*. Just after a move, the former leader still
//! counts it for the range, because Kafka's consumers stay until they are redirected.

use std::cmp::Reverse;
use std::time::Duration;

use placement::plan::RangeLoad;
use types::collections::{SharedSort, SortedMap};
use types::{Codec, Instant, NodeId, RangeId, WallTime};

use crate::runtime::traffic::{Flow, Traffic};

/// The intervals of one balance delay.
pub(super) const INTERVALS: usize = 4;
/// Two delays, and one interval between them, so that a short burst never lies in both.
const INTERVALS_KEPT: usize = 2 * INTERVALS + 1;
/// The busiest ranges that a node tells apart. The others count as its immovable load.
pub(super) const BUSY_RANGES_MAX: usize = 8192;
/// For this long after it has led a range, what a node serves of it is still the range's load. Kafka's consumers stay
/// with the former leader until it redirects them, after 10 s.
const READERS_FOLLOW_WITHIN: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct Meter {
    ranges: SortedMap<RangeId, History>,
    /// For each of `ranges`, the end of the last interval in which this node led it.
    led_until: SortedMap<RangeId, Instant>,
    immovable: History,
    interval_began_at: Option<Instant>,
    first_surveyed_at: Option<WallTime>,
}

/// Tells a node's meter from those that it had before it restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub(super) struct MeterId {
    pub(super) node: NodeId,
    pub(super) first_surveyed_at: WallTime,
}

/// Bytes per second. The rates that several nodes have measured for one range add up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
pub(super) struct Rate {
    /// Over the last delay.
    pub(super) average: Flow,
    /// Of the busiest interval in the delay before that.
    pub(super) earlier_peak: Flow,
}

/// The rate in each interval, latest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct History([Flow; INTERVALS_KEPT]);

impl Meter {
    pub(super) fn id(&mut self, node: NodeId, now: WallTime) -> MeterId {
        MeterId { node, first_surveyed_at: *self.first_surveyed_at.get_or_insert(now) }
    }

    /// Whether the nodes' loads would be wrong without this meter.
    pub(super) fn is_busy(&self) -> bool {
        let sum = self.ranges().map(|(_, rate)| rate).fold(self.immovable(), Rate::plus);
        sum.average.total().max(sum.earlier_peak.total()) >= RangeLoad::BUSY_MIN
    }

    /// `traffic` is all since the previous call, or else since `serving_since`.
    pub(super) fn end_interval(&mut self, now: Instant, serving_since: Instant, mut traffic: Traffic) {
        let began_at = self.interval_began_at.replace(now).unwrap_or(serving_since);
        let micros = now.0.saturating_sub(began_at.0);
        let per_second = |bytes: Flow| bytes.scaled(1_000_000, micros);
        self.led_until.extend(traffic.ranges.keys().map(|range| (*range, now)));
        self.divide_foreign_reads(began_at, &mut traffic);
        for (range, history) in self.ranges.iter_mut() {
            history.push(per_second(traffic.ranges.remove(range).unwrap_or_default()));
        }
        for (range, bytes) in traffic.ranges {
            self.ranges.entry(range).or_default().push(per_second(bytes));
        }
        self.ranges.retain(|_, history| *history != History::default());
        let dropped = self.drop_quietest();
        self.led_until.retain(|range, _| self.ranges.contains_key(range));
        self.immovable.push(per_second(traffic.immovable).plus(dropped));
    }

    /// If readers that are about to leave counted as immovable, each move would look like a reason for the next.
    fn divide_foreign_reads(&self, began_at: Instant, traffic: &mut Traffic) {
        for (range, served) in std::mem::take(&mut traffic.led_by_others) {
            let led_until = self.led_until.get(&range);
            let will_leave = led_until.is_some_and(|until| began_at < until.plus(READERS_FOLLOW_WITHIN));
            let flow =
                if will_leave { traffic.ranges.entry(range).or_default() } else { &mut traffic.immovable };
            *flow = flow.plus(served);
        }
    }

    /// Returns what the dropped ranges had in the latest interval.
    fn drop_quietest(&mut self) -> Flow {
        let mut dropped = Flow::default();
        if self.ranges.len() <= BUSY_RANGES_MAX {
            return dropped;
        }
        let mut ranked = Vec::from_iter(self.ranges().map(|(range, rate)| (rate.average.total(), range)));
        ranked.shared_sort_by_key(|(load, _)| Reverse(*load));
        for (_, range) in &ranked[BUSY_RANGES_MAX..] {
            let history = self.ranges.remove(range).unwrap_or_default();
            dropped = dropped.plus(history.0[0]);
        }
        dropped
    }

    pub(super) fn ranges(&self) -> impl Iterator<Item = (RangeId, Rate)> {
        self.ranges.iter().map(|(range, history)| (*range, history.rate()))
    }

    pub(super) fn immovable(&self) -> Rate {
        self.immovable.rate()
    }
}

impl Rate {
    /// The part of the average that was already there a delay ago. Only that may move a range.
    pub(super) fn lasting(self) -> Flow {
        self.average.combine(self.earlier_peak, u64::min)
    }

    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            average: self.average.plus(other.average),
            earlier_peak: self.earlier_peak.plus(other.earlier_peak),
        }
    }

    /// What is left of a rate whose node has been silent for this many intervals. Its stand-in measures the rest.
    pub(super) fn faded(self, intervals: usize) -> Self {
        let left = INTERVALS.saturating_sub(intervals);
        Self { average: self.average.scaled(left as u64, INTERVALS as u64), ..self }
    }

    /// Whether a report of this age says nothing any more.
    pub(super) fn has_expired(intervals: usize) -> bool {
        intervals >= INTERVALS_KEPT
    }
}

impl History {
    fn push(&mut self, rate: Flow) {
        self.0.rotate_right(1);
        self.0[0] = rate;
    }

    fn rate(&self) -> Rate {
        let sum = self.0[..INTERVALS].iter().copied().fold(Flow::default(), Flow::plus);
        let earlier = self.0[INTERVALS + 1..].iter();
        Rate {
            average: sum.scaled(1, INTERVALS as u64),
            earlier_peak: earlier.fold(Flow::default(), |peak, rate| peak.combine(*rate, u64::max)),
        }
    }
}

#[cfg(test)]
mod tests {
    use types::{RangeSeq, TopicId};

    use super::*;

    fn range(seq: usize) -> RangeId {
        RangeId { topic: TopicId(1), seq: RangeSeq(seq as u64) }
    }

    /// Ends an interval of one second, in which range `n` appended `bytes[n]`.
    fn pass_second(meter: &mut Meter, bytes: &[u64]) {
        let flows = bytes.iter().map(|bytes| Flow { appended: *bytes, served: 0 });
        let ranges = flows.enumerate().map(|(seq, flow)| (range(seq), flow)).collect();
        let now = Instant(meter.interval_began_at.unwrap_or_default().0 + 1_000_000);
        meter.end_interval(now, Instant(0), Traffic { ranges, ..Traffic::default() });
    }

    fn first_rate(meter: &Meter) -> Rate {
        meter.ranges().next().map(|(_, rate)| rate).unwrap_or_default()
    }

    fn lasting_after_each(seconds: &[u64]) -> Vec<u64> {
        let mut meter = Meter::default();
        let mut lasting = Vec::new();
        for bytes in seconds {
            pass_second(&mut meter, &[*bytes]);
            lasting.push(first_rate(&meter).lasting().total());
        }
        lasting
    }

    #[test]
    fn load_counts_once_it_has_lasted_a_delay() {
        assert_eq!(lasting_after_each(&[80; 7]), [0, 0, 0, 0, 0, 80, 80]);
        let periodic = [320, 0, 0, 0].repeat(4);
        assert_eq!(lasting_after_each(&periodic)[5..], [80; 11]);
    }

    #[test]
    fn burst_never_counts() {
        let mut seconds = [8; 24];
        seconds[10..12].fill(8000);
        assert_eq!(lasting_after_each(&seconds)[5..], [8; 19]);
    }

    #[test]
    fn rate_stays_through_a_move_and_through_the_loss_of_the_primary() {
        let mut old = Meter::default();
        for _ in 0..INTERVALS_KEPT {
            pass_second(&mut old, &[80]);
        }
        let last_report = first_rate(&old);
        let mut new = Meter::default();
        for age in 1..20 {
            pass_second(&mut old, &[]);
            pass_second(&mut new, &[80]);
            assert_eq!(first_rate(&old).plus(first_rate(&new)).lasting().total(), 80);
            let silent = if Rate::has_expired(age) { Rate::default() } else { last_report.faded(age) };
            assert_eq!(silent.plus(first_rate(&new)).lasting().total(), 80);
        }
        assert_eq!(old.ranges().count(), 0, "an idle range costs nothing");
    }

    #[test]
    fn readers_of_a_former_leader_count_for_the_range_until_they_should_have_left() {
        let mut meter = Meter::default();
        pass_second(&mut meter, &[80]);
        for second in 2..60 {
            let served = Flow { appended: 0, served: 400 };
            let led_by_others = [(range(0), served), (range(1), served)].into();
            let traffic = Traffic { led_by_others, ..Traffic::default() };
            meter.end_interval(Instant(second * 1_000_000), Instant(0), traffic);
            let divided = [first_rate(&meter), meter.immovable()].map(|rate| rate.average.served);
            match second {
                5..=31 => assert_eq!(divided, [400, 400]),
                35.. => assert_eq!(divided, [0, 800]),
                _ => {}
            }
        }
        assert!(meter.led_until.is_empty());
    }

    #[test]
    fn quietest_ranges_beyond_the_limit_become_immovable() {
        let mut meter = Meter::default();
        let mut bytes = vec![40; BUSY_RANGES_MAX + 2];
        bytes[BUSY_RANGES_MAX + 1] = 4000;
        pass_second(&mut meter, &bytes);
        assert_eq!(meter.ranges().count(), BUSY_RANGES_MAX);
        assert!(meter.ranges().any(|(_, rate)| rate.average.appended == 1000));
        assert_eq!(meter.immovable().average.appended, 20);
    }
}
