//! Turns a topic's settings into its retention limits.

use std::time::Duration;

use metadata::vnode::Topic;
use types::TopicId;
use types::settings::TopicConfig;

use super::catalog::Catalog;
use crate::api::config::Config;

/// A segment is sealed when it has used this fraction of its topic's age limit or size budget.
pub(crate) const ROLL_DIVISOR: u64 = 4;
/// The limit for consumed records is often zero, so it seals segments no more often than this.
const READ_ROLL_MS_MIN: u64 = 60_000;
/// The maximum size of a range may be zero, so it seals no segment below this size.
const RANGE_ROLL_BYTES_MIN: u64 = 4096;
/// Bounds on the effect of `segment.ms`. Each roll costs Raft entries, and a deadline must not overflow.
const SEGMENT_MS_MIN: u64 = 1000;
const SEGMENT_MS_MAX: u64 = 365 * 86_400_000;

/// The budgets that apply to a topic, in bytes of sealed segments.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Limits {
    pub(crate) topic: Option<u64>,
    pub(crate) node: Option<u64>,
}

/// The effective retention limits of one topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Bounds {
    /// Age limit in milliseconds for segments that some group has not consumed, or if there are no groups.
    pub(crate) age_max: Option<u64>,
    /// Age limit for segments that every group has consumed. Never above `age_max`.
    pub(crate) read_age_max: Option<u64>,
    /// A segment goes if each of its partitions has this much without it.
    pub(crate) bytes_min: Option<u64>,
    /// A segment goes if its range has more than this with it.
    pub(crate) bytes_max: Option<u64>,
    pub(crate) budgets: Limits,
}

pub(crate) fn bounds(meta: &Catalog, topic: &Topic) -> Bounds {
    Bounds::of(&meta.config_of(topic))
}

impl Bounds {
    pub(crate) const NONE: Self = Self {
        age_max: None,
        read_age_max: None,
        bytes_min: None,
        bytes_max: None,
        budgets: Limits { topic: None, node: None },
    };

    pub(crate) fn of(config: &TopicConfig) -> Self {
        Self {
            age_max: config.unread_age_limit(),
            read_age_max: config.read_age_limit(),
            bytes_min: config.bytes_min.value,
            bytes_max: config.bytes_max.value,
            budgets: Limits { topic: config.topic_bytes_max.value, node: config.node_bytes_max.value },
        }
    }

    /// Only the limits that are lower than in `old`.
    pub(crate) fn below(self, old: Self) -> Self {
        let lower = |new: Option<u64>, old: Option<u64>| new.filter(|new| old.is_none_or(|old| *new < old));
        let age_max = lower(self.age_max, old.age_max);
        Self {
            age_max,
            read_age_max: lower(self.read_age_max, old.read_age_max).or(age_max.and(self.read_age_max)),
            bytes_min: lower(self.bytes_min, old.bytes_min),
            bytes_max: lower(self.bytes_max, old.bytes_max),
            budgets: Limits {
                topic: lower(self.budgets.topic, old.budgets.topic),
                node: lower(self.budgets.node, old.budgets.node),
            },
        }
    }

    /// The size from which a range may lose records.
    pub(crate) fn range_bytes(&self) -> Option<u64> {
        self.bytes_min.into_iter().chain(self.bytes_max).min()
    }

    /// Whether consumer group progress affects what expires.
    pub(crate) fn depends_on_groups(&self) -> bool {
        self.age_max != self.read_age_max
    }
}

/// The limits by which retention deletes now. An unknown topic has none.
pub(crate) fn retention_bounds(meta: &Catalog, topic: TopicId) -> Bounds {
    let Some(row) = meta.stored(topic).filter(|row| !row.is_importing()) else { return Bounds::NONE };
    let mut bounds = bounds(meta, row);
    // The trash must not push live records out. It is purged instead.
    if row.life.is_deleted() {
        bounds.budgets.node = None;
    }
    meta.spare_tiered(topic, bounds)
}

/// The age and size at which an active segment must be sealed, so that retention can delete its records
/// in time, or because the topic's settings ask for it. `None` if segments do not roll by age.
pub(crate) fn roll_limits(meta: &Catalog, config: &Config, topic: TopicId) -> Option<(Duration, u64)> {
    let vnode = meta.state_for(topic);
    let row = vnode.stored(topic)?;
    let resolved = meta.config_of(row);
    let bounds = Bounds::of(&resolved);
    let share = |limit: Option<u64>| limit.map_or(u64::MAX, |limit| limit / ROLL_DIVISOR);
    let age =
        Duration::from_millis(share(bounds.age_max).min(share(bounds.read_age_max).max(READ_ROLL_MS_MIN)));
    let budget = bounds.budgets.topic.into_iter().chain(bounds.budgets.node).min();
    let bytes =
        budget.map_or(u64::MAX, |budget| budget / ROLL_DIVISOR / vnode.leaf_count_of(topic).max(1) as u64);
    let bytes = bytes.min(share(bounds.bytes_max).max(RANGE_ROLL_BYTES_MIN));
    let own_bytes = resolved.segment_bytes.unwrap_or(u64::MAX);
    Some((segment_age_of(row, &resolved, config).or(config.segment_age)?.min(age), bytes.min(own_bytes)))
}

/// The topic's `segment.ms`, which replaces the node's setting, or its maximum compaction lag if that is lower.
pub(crate) fn own_segment_age(meta: &Catalog, config: &Config, topic: TopicId) -> Option<Duration> {
    let row = meta.stored(topic)?;
    segment_age_of(row, &meta.config_of(row), config)
}

fn segment_age_of(row: &Topic, resolved: &TopicConfig, config: &Config) -> Option<Duration> {
    let own = resolved.segment_ms;
    let age = own.map(Duration::from_millis).or(config.segment_age);
    let applies =
        |lag: &u64| row.settings.is_compacted() && age.is_none_or(|age| Duration::from_millis(*lag) < age);
    let ms = resolved.compaction_lag_ms_max.filter(applies).or(own)?;
    Some(Duration::from_millis(ms.clamp(SEGMENT_MS_MIN, SEGMENT_MS_MAX)))
}

/// The age at which a segment with deleted records is sealed and rewritten. The rest of the period is for the work.
pub(crate) fn rewrite_delay(config: &Config) -> Duration {
    config.settings().erase_rewrite / 2
}

pub(crate) fn is_tiered(meta: &Catalog, topic: &Topic) -> bool {
    meta.cluster().tier().location.is_some() && meta.config_of(topic).tier.value
}
