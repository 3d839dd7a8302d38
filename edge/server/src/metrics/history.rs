//! Samples this node's activity, and combines the samples of several nodes into the console's charts.
//!
//! The core keeps the last half hour, so that its peers can ask for it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use broker::api::overview::ACTIVITY_SAMPLES_MAX;
use bytes::Bytes;
use prometheus::core::Metric as _;
use prometheus::proto::Metric;
use types::{Codec, WallTime};
use views::history::MetricsPoint;

use super::totals::Totals;
use super::{Metrics, family};
use crate::driver::WeakCoreHandle;

pub const INTERVAL_MS: u64 = 2000;
/// Nodes sample at different instants, so a sample counts until the next one, but for at most this long.
pub const HOLD_MS: u64 = 3 * INTERVAL_MS;

/// One node's activity in one interval, as peers exchange it. See [`MetricsPoint`].
#[derive(Clone, Copy, Debug, Default, Codec)]
struct Activity {
    /// Records and bytes, in thousandths per second.
    produced: (u64, u64),
    consumed: (u64, u64),
    flushed: (u64, u64),
    /// The median and the 99th percentile, in microseconds.
    produce_time: Option<(u64, u64)>,
    flush_time: Option<(u64, u64)>,
    /// Used and total bytes.
    disk: Option<(u64, u64)>,
}

/// Takes a sample at every interval. Never returns.
pub(crate) async fn record(metrics: Arc<Metrics>, core: WeakCoreHandle) {
    let mut previous = Sample::take(&metrics, &Totals::default());
    loop {
        tokio::time::sleep(Duration::from_millis(INTERVAL_MS)).await;
        let Some(totals) = metrics.refresh_totals(&core).await else { continue };
        let sample = Sample::take(&metrics, &totals);
        core.record_activity(sample.since(&previous).to_bytes()).await;
        previous = sample;
    }
}

/// One point for each multiple of the interval after `since_ms`. Each node's samples ascend in time.
pub fn combine(nodes: &[Vec<(WallTime, Bytes)>], since_ms: u64) -> Vec<MetricsPoint> {
    let last = nodes.iter().filter_map(|samples| samples.last()).map(|(at, _)| at.0 / INTERVAL_MS).max();
    let end = last.map_or(0, |last| last + 1);
    let slots = end.saturating_sub(ACTIVITY_SAMPLES_MAX as u64).max(since_ms / INTERVAL_MS + 1)..end;
    let point = |time_ms: u64| {
        let held = nodes.iter().filter_map(|samples| {
            let (at, sample) = samples[..samples.partition_point(|(at, _)| at.0 <= time_ms)].last()?;
            Activity::from_bytes(sample.clone()).ok().filter(|_| time_ms - at.0 < HOLD_MS)
        });
        held.reduce(Activity::plus).map(|sum| sum.at(time_ms))
    };
    slots.filter_map(|slot| point(slot * INTERVAL_MS)).collect()
}

impl Activity {
    /// Percentiles do not add up, so the slower node's stand for both.
    fn plus(self, other: Self) -> Self {
        let sum = |a: (u64, u64), b: (u64, u64)| (a.0.saturating_add(b.0), a.1.saturating_add(b.1));
        let max = |a: (u64, u64), b: (u64, u64)| (a.0.max(b.0), a.1.max(b.1));
        Self {
            produced: sum(self.produced, other.produced),
            consumed: sum(self.consumed, other.consumed),
            flushed: sum(self.flushed, other.flushed),
            produce_time: self.produce_time.into_iter().chain(other.produce_time).reduce(max),
            flush_time: self.flush_time.into_iter().chain(other.flush_time).reduce(max),
            disk: self.disk.into_iter().chain(other.disk).reduce(sum),
        }
    }

    fn at(self, time_ms: u64) -> MetricsPoint {
        let whole = |thousandths: u64| thousandths as f64 / 1000.0;
        MetricsPoint {
            time_ms,
            records_in_per_second: whole(self.produced.0),
            bytes_in_per_second: whole(self.produced.1),
            records_out_per_second: whole(self.consumed.0),
            bytes_out_per_second: whole(self.consumed.1),
            records_flushed_per_second: whole(self.flushed.0),
            bytes_flushed_per_second: whole(self.flushed.1),
            produce_p50_ms: self.produce_time.map(|(p50, _)| whole(p50)),
            produce_p99_ms: self.produce_time.map(|(_, p99)| whole(p99)),
            flush_p50_ms: self.flush_time.map(|(p50, _)| whole(p50)),
            flush_p99_ms: self.flush_time.map(|(_, p99)| whole(p99)),
            disk_used_bytes: self.disk.map(|(used, _)| used),
            disk_total_bytes: self.disk.map(|(_, total)| total),
        }
    }
}

/// The cumulative values at one instant.
struct Sample {
    at: Instant,
    records_in: u64,
    bytes_in: u64,
    records_out: u64,
    bytes_out: u64,
    totals: Totals,
    produce: Metric,
    flush: Metric,
}

impl Sample {
    fn take(metrics: &Metrics, totals: &Totals) -> Self {
        Self {
            at: Instant::now(),
            records_in: metrics.records_produced.get(),
            bytes_in: metrics.bytes_produced.get(),
            records_out: metrics.records_consumed.get(),
            bytes_out: metrics.bytes_consumed.get(),
            totals: totals.clone(),
            produce: metrics.produce_seconds.metric(),
            flush: family::histogram(&[], &totals.flushes, 1),
        }
    }

    fn since(&self, before: &Self) -> Activity {
        let seconds = self.at.duration_since(before.at).as_secs_f64();
        let rate =
            |value: fn(&Self) -> u64| thousandths(value(self).saturating_sub(value(before)) as f64 / seconds);
        let times =
            |before, after| quantile_micros(0.5, before, after).zip(quantile_micros(0.99, before, after));
        let [space, _] = self.totals.space;
        Activity {
            produced: (rate(|it| it.records_in), rate(|it| it.bytes_in)),
            consumed: (rate(|it| it.records_out), rate(|it| it.bytes_out)),
            flushed: (rate(|it| it.totals.store.flushed_records), rate(|it| it.totals.store.flushed_bytes)),
            produce_time: times(&before.produce, &self.produce),
            flush_time: times(&before.flush, &self.flush),
            disk: space.map(|it| (it.total_bytes.saturating_sub(it.free_bytes), it.total_bytes)),
        }
    }
}

/// Estimates a quantile of what a histogram observed between two readings, as `histogram_quantile` does.
fn quantile_micros(quantile: f64, before: &Metric, after: &Metric) -> Option<u64> {
    let before = before.get_histogram();
    let after = after.get_histogram();
    let total = after.get_sample_count().checked_sub(before.get_sample_count()).filter(|total| *total > 0)?;
    let rank = quantile * total as f64;
    let mut seconds = 0.0;
    let mut below = 0.0;
    for (index, new) in after.get_bucket().iter().enumerate() {
        // A reading from before the node's first report has no buckets.
        let old = before.get_bucket().get(index).map_or(0, |old| old.cumulative_count());
        let count = new.cumulative_count().saturating_sub(old) as f64;
        if count >= rank {
            seconds += (new.upper_bound() - seconds) * (rank - below) / (count - below);
            break;
        }
        (seconds, below) = (new.upper_bound(), count);
    }
    Some(thousandths(seconds * 1000.0))
}

fn thousandths(value: f64) -> u64 {
    (value * 1000.0).round() as u64
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn point_after(work: impl Fn(&Metrics)) -> MetricsPoint {
        let metrics = Metrics::default();
        metrics.records_produced.inc_by(1000);
        (0..1000).for_each(|_| metrics.produce_seconds.observe(5.0));
        let before = Sample::take(&metrics, &Totals::default());
        work(&metrics);
        let at = before.at + Duration::from_secs(2);
        Sample { at, ..Sample::take(&metrics, &Totals::default()) }.since(&before).at(0)
    }

    #[test]
    fn a_point_covers_only_its_own_interval() {
        let point = point_after(|metrics| {
            metrics.records_produced.inc_by(100);
            (0..100).for_each(|n| metrics.produce_seconds.observe(if n < 95 { 0.001 } else { 0.1 }));
        });
        assert_eq!((point.records_in_per_second, point.flush_p50_ms), (50.0, None));
        assert!((0.7..1.1).contains(&point.produce_p50_ms.unwrap()), "{point:?}");
        assert!((90.0..132.0).contains(&point.produce_p99_ms.unwrap()), "{point:?}");
    }

    #[test]
    fn nodes_that_sample_at_different_instants_add_up_until_one_falls_silent() {
        let node = |first: u64, count: u64, records: u64, p99: u64| {
            let activity = Activity {
                produced: (records * 1000, 0),
                produce_time: Some((0, p99)),
                ..Activity::default()
            };
            Vec::from_iter((0..count).map(|n| (WallTime(first + n * 2010), activity.to_bytes())))
        };
        let nodes = [node(100, 7, 10, 1000), node(1900, 2, 5, 9000), Vec::new()];
        let points = combine(&nodes, 0);
        let rates = Vec::from_iter(points.iter().map(|point| point.records_in_per_second));
        assert_eq!(rates, [15.0, 15.0, 15.0, 15.0, 10.0, 10.0]);
        assert_eq!((points[0].produce_p99_ms, points[5].produce_p99_ms), (Some(9.0), Some(1.0)));
        assert_eq!(combine(&nodes, 8000), points[4..]);
        assert_eq!(combine(&nodes, u64::MAX), []);
    }
}
