//! An independent implementation of the retention rules.

use metadata::cluster::Cluster;
use metadata::vnode::{Segment, Topic, Vnode};
use types::TopicId;
use types::settings::{READ_RETENTION_MS, RETENTION_MS, RETENTION_RANGE_BYTES, UNREAD_RETENTION_MS};

/// A topic's retention limits. `read_age` applies to segments that every group has consumed and `age` to all
/// others, both in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RetentionLimits {
    pub(super) age: Option<u64>,
    pub(super) read_age: Option<u64>,
    pub(super) bytes: Option<u64>,
}

/// Resolves a topic's limits from its policy, its own settings and the cluster's.
pub(super) fn effective_limits(config: &broker::Config, cluster: &Cluster, topic: &Topic) -> RetentionLimits {
    let live = cluster.live_settings();
    let cluster_age = resolve(live.get(RETENTION_MS), config.settings().age_ms_max);
    let cluster_bytes = resolve(live.get(RETENTION_RANGE_BYTES), config.settings().range_bytes_max);
    let defaults = (resolve(topic.settings.get(RETENTION_MS), cluster_age), cluster_bytes);
    let plain = |(age, bytes)| RetentionLimits { age, read_age: age, bytes };
    let Some(name) = &topic.policy else { return plain(defaults) };
    let Some(policy) = cluster.policy(name.as_str()) else {
        return plain((config.settings().unresolved_age_ms_max, None));
    };
    let mut limits = plain((
        resolve(policy.get(RETENTION_MS), defaults.0),
        resolve(policy.get(RETENTION_RANGE_BYTES), defaults.1),
    ));
    if let Some(unread) = policy.number(UNREAD_RETENTION_MS) {
        limits.age = Some(unread);
        limits.read_age = Some(limits.read_age.map_or(unread, |age| age.min(unread)));
        if let Some(read) = policy.number(READ_RETENTION_MS) {
            limits.read_age = limits.read_age.map(|age| age.min(read));
        }
    }
    limits
}

/// Returns the lowest committed offset among the groups of a single-range topic, or 0 if it has none.
pub(super) fn read_by_all(vnode: &Vnode, topic: TopicId) -> u64 {
    let committed_offset = |group| match vnode.positions(topic, group) {
        [position] => position.next.0,
        _ => 0,
    };
    vnode.groups_of(topic).map(committed_offset).min().unwrap_or(0)
}

fn resolve(setting: Option<&str>, default: Option<u64>) -> Option<u64> {
    setting.map_or(default, |text| text.parse().ok())
}

impl RetentionLimits {
    /// Whether the first segment may expire at wall-clock time `wall`. `segments` holds the whole range in
    /// order, and every group has committed the offsets below `consumed`.
    pub(super) fn allows_expiry(self, segments: &[Segment], consumed: u64, wall: u64) -> bool {
        let Some(first) = segments.first() else { return false };
        let (Some(sealed_at), Some(end)) = (first.sealed_at(), first.end()) else { return false };
        let total: u64 = segments.iter().map(Segment::sealed_bytes).sum();
        let age = if end.0 <= consumed { self.read_age } else { self.age };
        let is_too_old = age.is_some_and(|age| wall.saturating_sub(sealed_at.0) > age);
        is_too_old || self.bytes.is_some_and(|bytes| total > bytes)
    }
}
