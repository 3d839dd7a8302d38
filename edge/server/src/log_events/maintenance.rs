//! Log lines for retention, orphan collection, scrubbing and automatic split/merge.

use broker::api::maintenance_config::{LogEvent, ScrubResult, SkipOrigin};

use super::names::{Names, join};
use crate::metrics::scrub_result_label;
use crate::telemetry::truncate;

/// Logs an event at the appropriate level.
pub(super) fn log(event: &LogEvent, names: &mut Names<'_>) {
    match event {
        LogEvent::SegmentExpired { topic, segment, bytes, unreachable_replicas } => {
            tracing::info!(topic, %segment, bytes, unreachable_replicas, "segment expired");
        }
        LogEvent::ExpiryRefused { segment, detail, .. } => {
            tracing::warn!(
                topic = names.topic(segment.range), %segment, reason = detail,
                "failed to expire segment; the next sweep will retry"
            );
        }
        LogEvent::RetentionSkipped => {
            tracing::warn!(
                "retention sweep skipped except by topics' own limits: could not read the policies"
            );
        }
        LogEvent::RetentionSwept { elapsed } => {
            tracing::debug!(elapsed_ms = elapsed.as_secs_f64() * 1000.0, "retention sweep completed");
        }
        LogEvent::PolicyUnresolved { topic, policy, first: true } => {
            tracing::warn!(
                topic,
                policy,
                "topic is bound to an undefined policy; default retention does not apply"
            );
        }
        LogEvent::PolicyUnresolved { first: false, .. } => {}
        LogEvent::Scrubbed { segment, result: ScrubResult::Repaired } => {
            tracing::info!(topic = names.topic(segment.range), %segment, "corrupt segment replica repaired");
        }
        LogEvent::Scrubbed { segment, result } => {
            tracing::debug!(
                topic = names.topic(segment.range), %segment, result = scrub_result_label(*result),
                "segment replica scrubbed"
            );
        }
        LogEvent::ReplicaDamaged { segment, detail, only_replica: false } => {
            tracing::error!(
                topic = names.topic(segment.range), %segment, reason = detail,
                "segment replica is corrupt; other nodes have replicas"
            );
        }
        LogEvent::ReplicaDamaged { segment, detail, only_replica: true } => {
            tracing::error!(
                topic = names.topic(segment.range), %segment, reason = detail,
                "the only replica of a segment is corrupt; leaving it in place"
            );
        }
        LogEvent::OrphanSweepSkipped { detail } => {
            tracing::warn!(reason = detail, "orphan sweep skipped");
        }
        LogEvent::OrphanRemoved { segment } => {
            tracing::info!(topic = names.topic(segment.range), %segment, "orphaned segment replica deleted");
        }
        LogEvent::Compacted { topic, range, freed_bytes } => {
            tracing::info!(topic, %range, freed_bytes, "range compacted");
        }
        LogEvent::CompactionStalled { topic, range, detail } => {
            tracing::warn!(topic, %range, reason = detail, "compaction is stalled; will retry");
        }
        LogEvent::RangeSplit { topic, range, records_per_second } => {
            tracing::info!(topic, %range, records_per_second, "range split by load");
        }
        LogEvent::RangesMerged { topic, ranges: [low, high] } => {
            tracing::info!(topic, range = %low, other = %high, "ranges merged by load");
        }
        LogEvent::RangeMoved { range, reason, old_replicas, replicas, leader } => {
            let nodes = join(replicas.iter().map(|node| Some(node.to_string())));
            let node_names = join(replicas.iter().map(|node| names.node(*node)));
            let old_node_names = join(old_replicas.iter().map(|node| names.node(*node)));
            tracing::info!(
                topic = names.topic(*range), %range, reason = reason.name(), nodes, node_names, old_node_names,
                %leader, leader_name = names.node(*leader), "range moved"
            );
        }
        LogEvent::RangeLimited { topic, range, limit } => {
            tracing::warn!(
                topic, %range, reason = limit.label(),
                "range exceeds a split threshold but cannot be split"
            );
        }
        LogEvent::AutoSplitRefused { range, detail } => {
            tracing::info!(
                topic = names.topic(*range), %range, reason = detail,
                "automatic split or merge was rejected; will re-evaluate"
            );
        }
        LogEvent::Skipped { suppressed: None, .. } => {}
        LogEvent::Skipped {
            topic,
            group,
            user,
            range,
            to,
            offsets,
            lost,
            lost_unknown,
            origin,
            suppressed: Some(suppressed),
            ..
        } => {
            let group = group.as_deref().map(truncate);
            if *lost > 0 || *lost_unknown {
                return tracing::warn!(
                    topic, group, user = user.as_deref().map(truncate), %range, offset = %to,
                    records = (!lost_unknown).then_some(*lost), suppressed,
                    "consumer skipped records that have no intact replica"
                );
            }
            match origin {
                SkipOrigin::Cursor => tracing::warn!(
                    topic, group, %range, offset = %to, offsets, suppressed,
                    "consumer offset is out of range because of retention; reset to earliest"
                ),
                SkipOrigin::Start => tracing::info!(
                    topic, group, %range, offset = %to, offsets, suppressed,
                    "consumer starts at the earliest retained offset"
                ),
            }
        }
    }
}

/// The event's `kind` metric label.
pub(super) fn kind(event: &LogEvent) -> &'static str {
    match event {
        LogEvent::SegmentExpired { .. } => "segment_expired",
        LogEvent::ExpiryRefused { .. } => "expiry_refused",
        LogEvent::RetentionSkipped => "retention_skipped",
        LogEvent::RetentionSwept { .. } => "retention_swept",
        LogEvent::PolicyUnresolved { .. } => "policy_unresolved",
        LogEvent::Scrubbed { .. } => "replica_scrubbed",
        LogEvent::ReplicaDamaged { .. } => "replica_corrupt",
        LogEvent::OrphanSweepSkipped { .. } => "orphan_sweep_skipped",
        LogEvent::OrphanRemoved { .. } => "orphan_removed",
        LogEvent::Compacted { .. } => "range_compacted",
        LogEvent::CompactionStalled { .. } => "compaction_stalled",
        LogEvent::RangeSplit { .. } => "range_split_by_load",
        LogEvent::RangesMerged { .. } => "ranges_merged_by_load",
        LogEvent::RangeMoved { .. } => "range_moved",
        LogEvent::RangeLimited { .. } => "auto_split_limited",
        LogEvent::AutoSplitRefused { .. } => "auto_split_refused",
        LogEvent::Skipped { .. } => "consumer_skipped",
    }
}
