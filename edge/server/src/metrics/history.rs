//! A ring of recent samples, so that the console's charts are full when it opens.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use prometheus::core::Metric as _;
use prometheus::proto::Metric;
use views::history::MetricsPoint;

use super::totals::Totals;
use super::{Metrics, family, unix_time};
use crate::driver::WeakCoreHandle;

pub(crate) const INTERVAL_MS: u64 = 2000;
/// Half an hour, in about 140 KB.
const POINTS_MAX: usize = 900;

#[derive(Debug, Default)]
pub(crate) struct History(Mutex<VecDeque<MetricsPoint>>);

impl History {
    /// The points later than the Unix time `since_ms`, oldest first.
    pub(crate) fn after(&self, since_ms: u64) -> Vec<MetricsPoint> {
        let points = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        points.iter().filter(|point| point.time_ms > since_ms).copied().collect()
    }

    fn push(&self, point: MetricsPoint) {
        let mut points = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Times must ascend even if the wall clock was set back.
        let earlier = points.partition_point(|other| other.time_ms < point.time_ms);
        points.truncate(earlier);
        if points.len() == POINTS_MAX {
            points.pop_front();
        }
        points.push_back(point);
    }
}

/// Adds a point at every interval. Never returns.
pub(crate) async fn record(metrics: Arc<Metrics>, core: WeakCoreHandle) {
    let mut previous = Sample::take(&metrics, &Totals::default());
    loop {
        tokio::time::sleep(Duration::from_millis(INTERVAL_MS)).await;
        let Some(totals) = metrics.refresh_totals(&core).await else { continue };
        let sample = Sample::take(&metrics, &totals);
        metrics.history.push(sample.since(&previous));
        previous = sample;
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

    fn since(&self, before: &Self) -> MetricsPoint {
        let seconds = self.at.duration_since(before.at).as_secs_f64();
        let rate =
            |value: fn(&Self) -> u64| round(value(self).saturating_sub(value(before)) as f64 / seconds);
        let [space, _] = self.totals.space;
        MetricsPoint {
            time_ms: u64::try_from(unix_time().as_millis()).unwrap_or(u64::MAX),
            records_in_per_second: rate(|sample| sample.records_in),
            bytes_in_per_second: rate(|sample| sample.bytes_in),
            records_out_per_second: rate(|sample| sample.records_out),
            bytes_out_per_second: rate(|sample| sample.bytes_out),
            records_flushed_per_second: rate(|sample| sample.totals.store.flushed_records),
            bytes_flushed_per_second: rate(|sample| sample.totals.store.flushed_bytes),
            produce_p50_ms: quantile_ms(0.5, &before.produce, &self.produce),
            produce_p99_ms: quantile_ms(0.99, &before.produce, &self.produce),
            flush_p50_ms: quantile_ms(0.5, &before.flush, &self.flush),
            flush_p99_ms: quantile_ms(0.99, &before.flush, &self.flush),
            disk_used_bytes: space.map(|space| space.total_bytes.saturating_sub(space.free_bytes)),
            disk_total_bytes: space.map(|space| space.total_bytes),
        }
    }
}

/// Estimates a quantile of what a histogram observed between two readings, as `histogram_quantile` does.
fn quantile_ms(quantile: f64, before: &Metric, after: &Metric) -> Option<f64> {
    let (before, after) = (before.get_histogram(), after.get_histogram());
    let total = after.get_sample_count().checked_sub(before.get_sample_count()).filter(|total| *total > 0)?;
    let rank = quantile * total as f64;
    let (mut seconds, mut below) = (0.0, 0.0);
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
    Some(round(seconds * 1000.0))
}

/// More than three decimals would only lengthen the JSON.
fn round(value: f64) -> f64 {
    (value * 1000.0).round() / 1000.0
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
        Sample { at, ..Sample::take(&metrics, &Totals::default()) }.since(&before)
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
    fn history_is_bounded_and_ascends_after_the_clock_is_set_back() {
        let (history, point) = (History::default(), point_after(|_| {}));
        (1..=1000).for_each(|time_ms| history.push(MetricsPoint { time_ms, ..point }));
        assert_eq!((history.after(0).len(), history.after(998).len()), (POINTS_MAX, 2));
        history.push(MetricsPoint { time_ms: 102, ..point });
        assert_eq!(history.after(0).iter().map(|point| point.time_ms).collect::<Vec<_>>(), [101, 102]);
    }
}
