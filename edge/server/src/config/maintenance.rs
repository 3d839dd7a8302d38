//! Settings for background maintenance: retention, orphan collection, scrubbing, automatic split/merge and
//! lag metrics.

use broker::TierConfig;
use broker::api::maintenance_config::{
    AutoSplitConfig, LagConfig, OrphanSweepConfig, RetentionConfig, ScrubConfig,
};

use super::Values;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Maintenance {
    /// When sealed segments expire.
    pub(crate) retention: RetentionConfig,
    /// Safety margins for deleting orphaned replicas.
    pub(crate) orphan_sweep: OrphanSweepConfig,
    pub(crate) compaction_bytes_per_second: u64,
    /// How often and how fast sealed replicas are verified.
    pub(crate) scrub: ScrubConfig,
    /// When ranges are split and merged.
    pub(crate) auto_split: AutoSplitConfig,
    /// How consumer group lag is measured and exported.
    pub(crate) lag: LagConfig,
    pub(crate) tier: TierConfig,
    pub(crate) remote_cache_bytes: usize,
}

pub(super) fn maintenance(values: &Values) -> Maintenance {
    Maintenance {
        retention: RetentionConfig {
            interval: values.millis("RETENTION_INTERVAL_MS"),
            skips_max: values.count("RETENTION_SKIP_LEDGER_MAX"),
            skip_log_interval: values.millis("RETENTION_SKIP_LOG_WINDOW_MS"),
        },
        orphan_sweep: OrphanSweepConfig {
            interval: values.millis("RETENTION_ORPHAN_SWEEP_INTERVAL_MS"),
            min_age: values.millis("RETENTION_ORPHAN_MIN_AGE_MS"),
            passes_min: u32::try_from(values.number("RETENTION_ORPHAN_SIGHTINGS")).unwrap_or(u32::MAX),
            removals_max: values.count("RETENTION_ORPHAN_MAX_PER_PASS"),
            tracked_max: values.count("RETENTION_ORPHAN_MAX_TRACKED"),
        },
        compaction_bytes_per_second: values.number("COMPACTION_BYTES_PER_SECOND"),
        scrub: ScrubConfig {
            interval: values.flag("SCRUB_ENABLED").then(|| values.millis("SCRUB_INTERVAL_MS")),
            replicas_per_pass: values.count("SCRUB_SEGMENTS_PER_TICK"),
            bytes_per_second: values.number("SCRUB_BYTES_PER_SECOND"),
        },
        auto_split: AutoSplitConfig {
            enabled: values.flag("AUTO_SPLIT"),
            records_per_second: values.number("AUTO_SPLIT_RECORDS_PER_SECOND"),
            bytes_per_second: values.number("AUTO_SPLIT_BYTES_PER_SECOND"),
            stored_bytes: values.number("AUTO_SPLIT_RANGE_BYTES"),
            split_after: values.millis("AUTO_SPLIT_AFTER_MS"),
            merge_after: values.millis("AUTO_MERGE_AFTER_MS"),
            ranges_per_topic: values.count("AUTO_SPLIT_TOPIC_RANGES_MAX"),
            ranges_in_cluster: values.count("AUTO_SPLIT_CLUSTER_RANGES_MAX"),
            ..AutoSplitConfig::default()
        },
        remote_cache_bytes: values.count("TIER_CACHE_BYTES"),
        tier: TierConfig {
            sweep_interval: values.millis("TIER_SWEEP_INTERVAL_MS"),
            scan_interval: values.millis("TIER_SCAN_INTERVAL_MS"),
            small_bytes: values.number("TIER_SMALL_SEGMENT_BYTES"),
            small_age: values.millis("TIER_SMALL_SEGMENT_AGE_MS"),
            eviction_percent: u8::try_from(values.number("TIER_EVICTION_PERCENT")).unwrap_or(100),
            producer_state_bytes: values.number("TIER_PRODUCER_STATE_BYTES"),
            producer_state_age: values.millis("TIER_PRODUCER_STATE_AGE_MS"),
            scrub_interval: Some(values.millis("TIER_SCRUB_INTERVAL_MS")).filter(|it| !it.is_zero()),
            fold_rows: values.count("TIER_FOLD_ROWS"),
            ..TierConfig::default()
        },
        lag: LagConfig {
            interval: values.millis("LAG_INTERVAL_MS"),
            groups_max: values.count("LAG_METRICS_MAX_GROUPS"),
            stall_after: values.millis("LAG_STALL_MS"),
        },
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::time::Duration;

    use super::super::load_from;
    use super::super::sources::Sources;
    use super::*;

    fn load(pairs: &[(&str, &str)]) -> Maintenance {
        let pairs = pairs.iter().map(|(name, text)| (format!("MALACHI_{name}"), (*text).to_owned()));
        let dev = [("MALACHI_CONFIG_ENV".to_owned(), "dev".to_owned())];
        load_from(Sources::read(dev.into_iter().chain(pairs), None)).unwrap().config.storage.maintenance
    }

    #[test]
    fn auto_split_can_be_disabled_and_limited() {
        assert!(!load(&[("AUTO_SPLIT", "false")]).auto_split.enabled);
        let config = load(&[("AUTO_SPLIT_AFTER_MS", "5"), ("AUTO_SPLIT_TOPIC_RANGES_MAX", "7")]).auto_split;
        assert_eq!((config.split_after, config.ranges_per_topic), (Duration::from_millis(5), 7));
    }

    #[test]
    fn scrub_can_be_disabled_and_throttled() {
        assert_eq!(load(&[("SCRUB_ENABLED", "false")]).scrub.interval, None);
        let scrub = load(&[("SCRUB_INTERVAL_MS", "5"), ("SCRUB_BYTES_PER_SECOND", "7")]).scrub;
        assert_eq!((scrub.interval, scrub.bytes_per_second), (Some(Duration::from_millis(5)), 7));
    }
}
