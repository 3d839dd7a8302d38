//! Series with a `topic` label. At most `MALACHI_METRICS_MAX_TOPICS` topics are named in each family, and the
//! rest share the label [`OTHER`], so sums stay exact.
//!
//! Gauges name the largest topics. Counters name the first topics that moved them, until those are deleted:
//! passing a label on to a busier topic would make the series jump.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{PoisonError, RwLock};
use std::time::Instant;

use prometheus::proto::{Metric, MetricFamily, MetricType};
use types::collections::SharedSort;

use super::family::{counter, family, gauge};
use super::topic_list::TopicRow;

/// Not a valid topic name, so it collides with none.
pub(super) const OTHER: &str = "(other)";

#[derive(Clone, Copy, Debug)]
pub(super) enum Count {
    RecordsProduced,
    BytesProduced,
    RecordsConsumed,
    BytesConsumed,
    SegmentsExpired,
    BytesExpired,
    UnresolvedSweeps,
    OrphansLeft,
}

#[rustfmt::skip]
pub(super) const COUNTERS: [(&str, &str, Count); 8] = [
    ("malachi_topic_records_produced_total", "Records acknowledged to this node's producers", Count::RecordsProduced),
    ("malachi_topic_bytes_produced_total", "Value bytes of records acknowledged to this node's producers", Count::BytesProduced),
    ("malachi_topic_records_consumed_total", "Records delivered to this node's consumers", Count::RecordsConsumed),
    ("malachi_topic_bytes_consumed_total", "Stored bytes of records delivered to this node's consumers", Count::BytesConsumed),
    ("malachi_retention_segments_expired_total", "Segments deleted by retention, counted by the vnode leader", Count::SegmentsExpired),
    ("malachi_retention_bytes_expired_total", "Bytes of segments deleted by retention", Count::BytesExpired),
    ("malachi_retention_unresolved_policy_sweeps_total", "Retention sweeps that found the topic bound to an undefined policy", Count::UnresolvedSweeps),
    ("malachi_retention_orphan_directories_left_total", "Replicas of expired segments left behind on unreachable nodes", Count::OrphansLeft),
];

type RowAccessor = fn(&TopicRow) -> u64;

#[rustfmt::skip]
pub(super) const GAUGES: [(&str, &str, RowAccessor); 6] = [
    ("malachi_topic_ranges", "Ranges of the topic, including those that were split or merged", |row| row.range_count),
    ("malachi_topic_ranges_active", "Ranges of the topic that accept writes", |row| row.active_range_count),
    ("malachi_topic_segments", "Segments of the topic", |row| row.segment_count),
    ("malachi_topic_bytes", "Bytes in the topic's sealed segments, before replication; active segments count as 0", |row| row.total_bytes),
    ("malachi_topic_consumer_groups", "Consumer groups with a committed position in the topic", |row| row.groups.len() as u64),
    ("malachi_domain_violations", "Segments of the topic that break a placement rule; at least 1 while its policy cannot be met", |row| row.domain_violations),
];

type OptionalAccessor = fn(&TopicRow) -> Option<u64>;

/// Gauges that only some topics have. Each names the topics with the highest values.
#[rustfmt::skip]
pub(super) const MAXIMA: [(&str, &str, OptionalAccessor); 4] = [
    ("malachi_topic_backup_age_seconds", "The last backup has all older records of the topic; absent without backups; `(other)` is a maximum", |row| Some(row.backup_age_ms? / 1000)),
    ("malachi_mirror_age_seconds", "The mirror has all older records and committed offsets of its source; counts from 1970 until the first checkpoint; `(other)` is a maximum", |row| Some(row.mirror?.age_ms / 1000)),
    ("malachi_mirror_records_age_seconds", "The mirror has all older records of its source; counts from 1970 until it has caught up; `(other)` is a maximum", |row| Some(row.mirror?.records_age_ms / 1000)),
    ("malachi_mirror_stopped", "1 if the mirror no longer follows its source; `(other)` is a maximum", |row| Some(u64::from(row.mirror?.is_stopped))),
];

#[derive(Debug)]
pub(super) struct TopicSeries {
    named: RwLock<HashMap<Box<[u8]>, Counts>>,
    other: Counts,
    named_max: usize,
}

#[derive(Debug)]
struct Counts {
    values: [AtomicU64; COUNTERS.len()],
    created_at: Instant,
}

impl Counts {
    fn new() -> Self {
        Self { values: Default::default(), created_at: Instant::now() }
    }

    fn add(&self, amounts: &[(Count, u64)]) {
        for (count, amount) in amounts {
            self.values[*count as usize].fetch_add(*amount, Ordering::Relaxed);
        }
    }

    fn has_moved(&self) -> bool {
        self.values.iter().any(|value| value.load(Ordering::Relaxed) > 0)
    }
}

impl TopicSeries {
    pub(super) fn new(named_max: usize) -> Self {
        Self { named: RwLock::default(), other: Counts::new(), named_max }
    }

    /// Adds to the counters of a topic that exists.
    pub(super) fn add(&self, topic: &[u8], amounts: &[(Count, u64)]) {
        let named = self.named.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(counts) = named.get(topic).or((named.len() >= self.named_max).then_some(&self.other)) {
            return counts.add(amounts);
        }
        drop(named);
        let mut named = self.named.write().unwrap_or_else(PoisonError::into_inner);
        if named.len() < self.named_max {
            named.entry(topic.into()).or_insert_with(Counts::new);
        }
        named.get(topic).unwrap_or(&self.other).add(amounts);
    }

    /// Frees the labels of deleted topics. While there is room for all, idle topics get counters too, because
    /// `rate` misses the first increment of an absent series. `topics` is sorted by name.
    pub(super) fn reconcile(&self, topics: &[TopicRow], listed_at: Instant) {
        let has_room = topics.len() <= self.named_max;
        let mut named = self.named.write().unwrap_or_else(PoisonError::into_inner);
        named.retain(|name, counts| {
            let is_listed = topics.binary_search_by(|row| row.name.as_bytes().cmp(name)).is_ok();
            (is_listed || counts.created_at > listed_at) && (has_room || counts.has_moved())
        });
        for row in topics {
            if !has_room || named.len() >= self.named_max {
                break;
            }
            named.entry(row.name.as_bytes().into()).or_insert_with(Counts::new);
        }
    }

    pub(super) fn families(&self, topics: &[TopicRow]) -> impl Iterator<Item = MetricFamily> {
        let mut rows: Vec<&TopicRow> = topics.iter().collect();
        // An alert on a domain violation should name the topic, however small it is.
        rows.shared_sort_by_key(|row| Reverse((row.domain_violations, row.total_bytes, row.segment_count)));
        let (named, rest) = rows.split_at(rows.len().min(self.named_max));
        let gauges = GAUGES.map(|(name, help, value)| {
            let named = named.iter().map(|row| gauge(&[("topic", &row.name)], value(row) as f64));
            let sum = rest.iter().map(|row| value(row)).reduce(u64::saturating_add);
            let other = sum.map(|sum| gauge(&[("topic", OTHER)], sum as f64));
            family(name, help, MetricType::GAUGE, named.chain(other).collect())
        });
        let counts = self.read_counts();
        let counters = COUNTERS.map(|(name, help, count)| {
            let metrics =
                counts.iter().map(|(topic, values)| counter(&[("topic", topic)], values[count as usize]));
            family(name, help, MetricType::COUNTER, metrics.collect())
        });
        let maxima = MAXIMA
            .map(|(name, help, value)| family(name, help, MetricType::GAUGE, self.highest(topics, value)));
        gauges.into_iter().chain(maxima).chain(counters)
    }

    fn highest(&self, topics: &[TopicRow], value: OptionalAccessor) -> Vec<Metric> {
        let mut values = Vec::from_iter(topics.iter().filter_map(|row| Some((&row.name, value(row)?))));
        values.shared_sort_by_key(|(_, value)| Reverse(*value));
        let mut metrics = Vec::new();
        for (index, (name, value)) in values.into_iter().enumerate().take(self.named_max.saturating_add(1)) {
            let label = if index < self.named_max { name.as_str() } else { OTHER };
            metrics.push(gauge(&[("topic", label)], value as f64));
        }
        metrics
    }

    /// Copies the counters, so that a produce does not wait for the lock while a scrape is encoded.
    fn read_counts(&self) -> Vec<(String, [u64; COUNTERS.len()])> {
        let named = self.named.read().unwrap_or_else(PoisonError::into_inner);
        let other = self.other.has_moved().then_some((OTHER.as_bytes(), &self.other));
        let all = named.iter().map(|(name, counts)| (&**name, counts)).chain(other).map(|(name, counts)| {
            let values = counts.values.each_ref().map(|value| value.load(Ordering::Relaxed));
            (String::from_utf8_lossy(name).into_owned(), values)
        });
        let mut all: Vec<_> = all.collect();
        all.shared_sort();
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::{Metrics, Settings};

    #[test]
    fn topics_beyond_the_cap_are_summed_and_a_deleted_topic_frees_its_label() {
        let metrics = Metrics::new(Settings { topics_max: 1, groups_max: 1, tls_required: false });
        let rows = [("a", 1), ("b", 50), ("c", 2)].map(|(name, total_bytes)| TopicRow {
            name: name.to_owned(),
            total_bytes,
            backup_age_ms: Some(100_000 / total_bytes),
            ..TopicRow::default()
        });
        let series = |name: &str| -> Vec<String> {
            let text = metrics.render(None, &rows, 0);
            text.lines()
                .filter_map(|line| line.strip_prefix(name)?.strip_prefix('{').map(str::to_owned))
                .collect()
        };
        let produce = |topic: &str| metrics.topics.add(topic.as_bytes(), &[(Count::RecordsProduced, 1)]);
        ["a", "b", "c"].into_iter().for_each(produce);
        assert_eq!(series(MAXIMA[0].0), [r#"topic="a"} 100"#, r#"topic="(other)"} 50"#]);
        assert_eq!(series("malachi_topic_bytes"), [r#"topic="b"} 50"#, r#"topic="(other)"} 3"#]);
        assert_eq!(series(COUNTERS[0].0), [r#"topic="(other)"} 2"#, r#"topic="a"} 1"#]);
        metrics.topics.reconcile(&rows[1..], Instant::now());
        produce("c");
        assert_eq!(series(COUNTERS[0].0), [r#"topic="(other)"} 2"#, r#"topic="c"} 1"#]);
    }
}
