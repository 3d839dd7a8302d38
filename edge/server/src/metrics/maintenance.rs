//! Metrics for retention, orphan collection, scrubbing and automatic split/merge.

use std::collections::HashSet;
use std::hash::Hash;
use std::sync::{Mutex, PoisonError};

use broker::api::maintenance_config::{
    ExpiryRefusal, LogEvent, MoveReason, ScrubResult, SkipOrigin, SplitLimit,
};
use broker::api::repair_log::SegmentMoveReason;
use prometheus::{Gauge, Histogram, IntCounter, IntCounterVec, IntGauge};

use super::topics::{Count, OTHER, TopicSeries};
use super::{Registrar, Settings};
use crate::disk::DURATION_BOUNDS;

#[derive(Debug)]
pub(crate) struct MaintenanceSeries {
    pub(crate) clock_skew: Gauge,
    pub(crate) retention_held: IntGauge,
    pub(crate) expiries_with_lag: IntCounter,
    sweep_seconds: Histogram,
    sweeps_skipped: IntCounter,
    expire_failures: IntCounterVec,
    skips: IntCounterVec,
    offsets_skipped: IntCounterVec,
    skip_topics: CappedSet<String>,
    skip_groups: CappedSet<(String, String)>,
    /// The labels that `export_skips_of` last exported. The lock keeps it from removing a series as it rises.
    expected_skips: Mutex<HashSet<[String; 5]>>,
    lost_skips: IntCounter,
    lost_offsets_skipped: IntCounter,
    orphans_removed: IntCounter,
    scrubbed: IntCounterVec,
    splits_and_merges: IntCounterVec,
    splits_refused: IntCounterVec,
    moves: IntCounterVec,
    segment_moves: IntCounterVec,
}

/// The first `max` label values that were seen.
#[derive(Debug)]
struct CappedSet<T> {
    values: Mutex<HashSet<T>>,
    max: usize,
}

impl<T: Eq + Hash> CappedSet<T> {
    /// Whether the value has a place or could get one. Only `takes_place` uses one up.
    fn admits(&self, value: T, takes_place: bool) -> bool {
        let mut values = self.values.lock().unwrap_or_else(PoisonError::into_inner);
        values.contains(&value) || values.len() < self.max && (!takes_place || values.insert(value))
    }
}

impl MaintenanceSeries {
    pub(super) fn new(registrar: &Registrar<'_>, settings: Settings) -> Self {
        let skip_labels = ["topic", "reader", "group", "origin", "span"];
        let series = Self {
            clock_skew: registrar.float_gauge(
                "malachi_clock_skew_seconds",
                "How far this node's wall clock is ahead of the cluster time; negative if it is behind",
            ),
            retention_held: registrar.gauge(
                "malachi_retention_held",
                "1 while this node expires nothing by age, because no majority has confirmed its clock or a \
                 single node's clock has jumped",
            ),
            expiries_with_lag: registrar.counter(
                "malachi_group_expired_with_lag_total",
                "Times that the offsets of a Kafka group expired on a topic in which it had unread records",
            ),
            sweep_seconds: registrar.histogram(
                "malachi_retention_sweep_duration_seconds",
                "Duration of retention sweeps over the vnodes this node leads, excluding skipped sweeps",
                DURATION_BOUNDS.to_vec(),
            ),
            sweeps_skipped: registrar.counter(
                "malachi_retention_sweeps_skipped_total",
                "Retention sweeps skipped because the current policies could not be read",
            ),
            expire_failures: registrar.fixed_counters(
                "malachi_retention_expire_failures_total",
                "Segment expirations that the metadata rejected, by reason; the next sweep retries them",
                "reply",
                &["migrating", "segment_active", "other"],
            ),
            skips: registrar.counters(
                "malachi_retention_skips_total",
                "Times a consumer skipped expired records; origin `cursor` means it lost records that it \
                 had not read",
                &skip_labels,
            ),
            offsets_skipped: registrar.counters(
                "malachi_retention_offsets_skipped_total",
                "Offsets that consumers skipped because they had expired; span `upper_bound` means the \
                 consumer read only part of the range and may have missed fewer",
                &skip_labels,
            ),
            skip_topics: CappedSet { values: Mutex::default(), max: settings.topics_max },
            skip_groups: CappedSet { values: Mutex::default(), max: settings.groups_max },
            expected_skips: Mutex::default(),
            lost_skips: registrar.counter(
                "malachi_damaged_skips_total",
                "Times a consumer skipped records that have no intact replica",
            ),
            lost_offsets_skipped: registrar.counter(
                "malachi_damaged_offsets_skipped_total",
                "Upper bound on the offsets that consumers skipped because no replica was intact",
            ),
            orphans_removed: registrar.counter(
                "malachi_retention_orphan_directories_removed_total",
                "Orphaned segment replicas deleted",
            ),
            scrubbed: registrar.counters(
                "malachi_storage_scrub_segments_total",
                "Sealed replicas scrubbed, by result; for replicated segments, the node that runs the \
                 repair counts `repaired` and `unrepairable`",
                &["result"],
            ),
            splits_and_merges: registrar.counters(
                "malachi_auto_split_changes_total",
                "Automatic range splits and merges, counted by the vnode leader",
                &["change"],
            ),
            splits_refused: registrar.counters(
                "malachi_range_splits_refused_total",
                "Times a range exceeded a split threshold but was not split, by cause; see `malachi \
                 explain range`",
                &["cause"],
            ),
            moves: registrar.fixed_counters(
                "malachi_balance_moves_total",
                "Changes of a range's replicas or leader that the cluster made by itself, counted by the vnode leader",
                "reason",
                &MoveReason::ALL.map(MoveReason::name),
            ),
            segment_moves: registrar.fixed_counters(
                "malachi_segment_moves_total",
                "Changes of a sealed segment's replicas, counted by the vnode leader",
                "reason",
                &SegmentMoveReason::ALL.map(SegmentMoveReason::name),
            ),
        };
        // Export zeros from the start: an alert cannot detect the first increment of an absent series.
        for result in
            [ScrubResult::Verified, ScrubResult::Repaired, ScrubResult::Damaged, ScrubResult::Unrepairable]
        {
            series.scrubbed.with_label_values(&[scrub_result_label(result)]).reset();
        }
        for change in ["split", "merge"] {
            series.splits_and_merges.with_label_values(&[change]).reset();
        }
        for cause in SplitLimit::ALL.map(SplitLimit::label).into_iter().chain(["metadata"]) {
            series.splits_refused.with_label_values(&[cause]).reset();
        }
        series
    }

    pub(crate) fn groups_max(&self) -> usize {
        self.skip_groups.max
    }

    /// Exports the series that a loss of these (topic, group) pairs would raise, because `increase()` misses the
    /// first value of a series. Those still at 0 go with their group, and take no label from a group that skips.
    pub(super) fn export_skips_of(&self, groups: &[(String, String)]) {
        let mut exported = self.expected_skips.lock().unwrap_or_else(PoisonError::into_inner);
        let labels = groups.iter().flat_map(|(topic, group)| {
            let [topic, reader, group] = self.reader_labels(topic, Some(group), false);
            ["exact", "upper_bound"].map(|span| [topic, reader, group, "cursor", span].map(str::to_owned))
        });
        let current: HashSet<_> = labels.collect();
        for labels in current.symmetric_difference(&exported) {
            let values = labels.each_ref().map(String::as_str);
            // The lookup creates a missing series.
            if self.skips.with_label_values(&values).get() == 0 && !current.contains(labels) {
                drop(self.skips.remove_label_values(&values));
            }
        }
        *exported = current;
    }

    /// The `topic`, `reader` and `group` labels of a skip.
    fn reader_labels<'a>(&self, topic: &'a str, group: Option<&'a str>, has_skipped: bool) -> [&'a str; 3] {
        let topic = if self.skip_topics.admits(topic.to_owned(), has_skipped) { topic } else { OTHER };
        match group {
            Some(group) if self.skip_groups.admits((topic.to_owned(), group.to_owned()), has_skipped) => {
                [topic, "group", group]
            }
            Some(_) => [topic, "other", ""],
            None => [topic, "none", ""],
        }
    }

    pub(crate) fn record_segment_move(&self, reason: SegmentMoveReason) {
        self.segment_moves.with_label_values(&[reason.name()]).inc();
    }

    /// Updates the metrics for a maintenance event.
    pub(super) fn record(&self, event: &LogEvent, topics: &TopicSeries) {
        match event {
            LogEvent::SegmentExpired { topic, bytes, unreachable_replicas, .. } => {
                let left = (Count::OrphansLeft, *unreachable_replicas as u64);
                topics.add(
                    topic.as_bytes(),
                    &[(Count::SegmentsExpired, 1), (Count::BytesExpired, *bytes), left],
                );
            }
            LogEvent::ExpiryRefused { reason, .. } => {
                let reply = match reason {
                    ExpiryRefusal::Migrating => "migrating",
                    ExpiryRefusal::Other => "other",
                };
                self.expire_failures.with_label_values(&[reply]).inc();
            }
            LogEvent::RetentionSkipped => self.sweeps_skipped.inc(),
            LogEvent::RetentionSwept { elapsed } => self.sweep_seconds.observe(elapsed.as_secs_f64()),
            LogEvent::PolicyUnresolved { topic, .. } => {
                topics.add(topic.as_bytes(), &[(Count::UnresolvedSweeps, 1)])
            }
            LogEvent::Scrubbed { result, .. } => {
                self.scrubbed.with_label_values(&[scrub_result_label(*result)]).inc();
            }
            LogEvent::OrphanRemoved { .. } => self.orphans_removed.inc(),
            LogEvent::OrphanSweepSkipped { .. } | LogEvent::ReplicaDamaged { .. } => {}
            LogEvent::Compacted { .. } | LogEvent::CompactionStalled { .. } => {}
            LogEvent::RangeSplit { .. } => self.splits_and_merges.with_label_values(&["split"]).inc(),
            LogEvent::RangesMerged { .. } => self.splits_and_merges.with_label_values(&["merge"]).inc(),
            LogEvent::RangeMoved { reason, .. } => self.moves.with_label_values(&[reason.name()]).inc(),
            LogEvent::RangeLimited { limit, .. } => {
                self.splits_refused.with_label_values(&[limit.label()]).inc()
            }
            LogEvent::AutoSplitRefused { .. } => self.splits_refused.with_label_values(&["metadata"]).inc(),
            LogEvent::Skipped { topic, group, offsets, lost, lost_unknown, origin, exact, .. } => {
                if *lost > 0 || *lost_unknown {
                    self.lost_skips.inc();
                    self.lost_offsets_skipped.inc_by(*lost);
                }
                let expired = offsets.saturating_sub(*lost);
                if expired == 0 {
                    return;
                }
                let _guard = self.expected_skips.lock();
                let [topic, reader, group] = self.reader_labels(topic, group.as_deref(), true);
                let origin = match origin {
                    SkipOrigin::Cursor => "cursor",
                    SkipOrigin::Start => "start",
                };
                let labels = [topic, reader, group, origin, if *exact { "exact" } else { "upper_bound" }];
                self.skips.with_label_values(&labels).inc();
                self.offsets_skipped.with_label_values(&labels).inc_by(expired);
            }
        }
    }
}

/// The name of a scrub result in metric labels and log fields.
pub(crate) fn scrub_result_label(result: ScrubResult) -> &'static str {
    match result {
        ScrubResult::Verified => "verified",
        ScrubResult::Repaired => "repaired",
        ScrubResult::Damaged => "damaged",
        ScrubResult::Unrepairable => "unrepairable",
        ScrubResult::Skipped => "skipped",
    }
}
