//! Turns policies and settings into a topic's retention limits.

use std::time::Duration;

use metadata::cluster::{Cluster, Policy, Setting};
use metadata::vnode::Topic;
use types::TopicId;
use types::settings::{COMPACTION_LAG_MS_MAX, SEGMENT_BYTES, SEGMENT_MS};

use super::catalog::Catalog;
use crate::api::config::Config;
use crate::api::maintenance_config::RetentionConfig;

/// A segment is sealed when it has used this fraction of its topic's age limit or size budget.
pub(crate) const ROLL_DIVISOR: u64 = 4;
/// The limit for consumed records is often zero, so it seals segments no more often than this.
const READ_ROLL_MS_MIN: u64 = 60_000;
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
    pub(crate) bytes_max: Option<u64>,
    pub(crate) budgets: Limits,
}

/// Resolves a topic's limits from its policy, its own settings and the defaults. An undefined policy may have
/// overridden either, so only the fallback applies then.
pub(crate) fn bounds(defaults: &RetentionConfig, cluster: &Cluster, topic: &Topic) -> Bounds {
    match topic.policy.as_ref().map(|name| cluster.policy(name.as_str())) {
        None => policy_bounds(defaults, &topic.settings.under(Policy::inherit())),
        Some(Some(policy)) => policy_bounds(defaults, &topic.settings.under(policy)),
        Some(None) => {
            let age_max = defaults.unresolved_age_ms_max.filter(|_| topic.settings.expires_records());
            Bounds { age_max, read_age_max: age_max, ..Bounds::NONE }
        }
    }
}

/// The limits by which retention deletes now.
pub(crate) fn enforced_bounds(defaults: &RetentionConfig, cluster: &Cluster, topic: &Topic) -> Bounds {
    let mut bounds = if topic.is_importing() { Bounds::NONE } else { bounds(defaults, cluster, topic) };
    // The trash must not push live records out. It is purged instead.
    bounds.budgets.node.take_if(|_| topic.life.is_deleted());
    bounds
}

/// Applies a policy on top of the defaults.
pub(crate) fn policy_bounds(defaults: &RetentionConfig, policy: &Policy) -> Bounds {
    let age_max = policy.age_ms_max.or(defaults.age_ms_max);
    let (read, unread) = (policy.read_age_ms_max.or(None), policy.unread_age_ms_max.or(None));
    Bounds {
        // The limit for unconsumed segments, if set, replaces the general one.
        age_max: unread.or(age_max),
        read_age_max: [read, unread, age_max].into_iter().flatten().min(),
        bytes_max: policy.bytes_max.or(defaults.bytes_max),
        budgets: Limits {
            topic: policy.topic_bytes_max.or(defaults.topic_bytes_max),
            node: defaults
                .node_bytes_max
                .filter(|_| ![&policy.bytes_max, &policy.topic_bytes_max].contains(&&Setting::Off)),
        },
    }
}

impl Bounds {
    pub(crate) const NONE: Self = Self {
        age_max: None,
        read_age_max: None,
        bytes_max: None,
        budgets: Limits { topic: None, node: None },
    };

    /// Only the limits that are lower than in `old`.
    pub(crate) fn below(self, old: Self) -> Self {
        let lower = |new: Option<u64>, old: Option<u64>| new.filter(|new| old.is_none_or(|old| *new < old));
        let age_max = lower(self.age_max, old.age_max);
        Self {
            age_max,
            read_age_max: lower(self.read_age_max, old.read_age_max).or(age_max.and(self.read_age_max)),
            bytes_max: lower(self.bytes_max, old.bytes_max),
            budgets: Limits {
                topic: lower(self.budgets.topic, old.budgets.topic),
                node: lower(self.budgets.node, old.budgets.node),
            },
        }
    }

    /// Whether consumer group progress affects what expires.
    pub(crate) fn depends_on_groups(&self) -> bool {
        self.age_max != self.read_age_max
    }
}

/// The limits of a topic, or none if it is unknown.
pub(crate) fn retention_bounds(meta: &Catalog, config: &Config, topic: TopicId) -> Bounds {
    let entry = meta.stored(topic);
    entry.map_or(Bounds::NONE, |entry| {
        meta.spare_tiered(topic, enforced_bounds(&config.retention, meta.cluster(), entry))
    })
}

/// The age and size at which an active segment must be sealed, so that retention can delete its records
/// in time, or because the topic's settings ask for it. `None` if segments do not roll by age.
pub(crate) fn roll_limits(meta: &Catalog, config: &Config, topic: TopicId) -> Option<(Duration, u64)> {
    let vnode = meta.state_for(topic);
    let bounds = bounds(&config.retention, meta.cluster(), vnode.stored(topic)?);
    let share = |limit: Option<u64>| limit.map_or(u64::MAX, |limit| limit / ROLL_DIVISOR);
    let age =
        Duration::from_millis(share(bounds.age_max).min(share(bounds.read_age_max).max(READ_ROLL_MS_MIN)));
    let budget = bounds.budgets.topic.into_iter().chain(bounds.budgets.node).min();
    let bytes =
        budget.map_or(u64::MAX, |budget| budget / ROLL_DIVISOR / vnode.leaf_count_of(topic).max(1) as u64);
    let own_bytes = vnode.stored(topic)?.settings.limit(SEGMENT_BYTES).or(None).unwrap_or(u64::MAX);
    Some((own_segment_age(meta, config, topic).or(config.segment_age)?.min(age), bytes.min(own_bytes)))
}

/// The topic's `segment.ms`, which replaces the node's setting, or its maximum compaction lag if that is lower.
pub(crate) fn own_segment_age(meta: &Catalog, config: &Config, topic: TopicId) -> Option<Duration> {
    let settings = &meta.stored(topic)?.settings;
    let own = settings.limit(SEGMENT_MS).or(None);
    let age = own.map(Duration::from_millis).or(config.segment_age);
    let applies =
        |lag: &u64| settings.is_compacted() && age.is_none_or(|age| Duration::from_millis(*lag) < age);
    let ms = settings.limit(COMPACTION_LAG_MS_MAX).or(None).filter(applies).or(own)?;
    Some(Duration::from_millis(ms.clamp(SEGMENT_MS_MIN, SEGMENT_MS_MAX)))
}

pub(crate) fn is_tiered(cluster: &Cluster, topic: &Topic) -> bool {
    cluster.tier().location.is_some() && cluster.tiering_of(topic).is_enabled()
}
