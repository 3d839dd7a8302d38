//! An independent implementation of the retention rules.

use metadata::cluster::{Cluster, Policy, Setting};
use metadata::vnode::{Segment, Topic, Vnode};
use types::TopicId;

/// A topic's retention limits. `read_age` applies to segments that every group has consumed and `age` to all
/// others, both in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RetentionLimits {
    pub(super) age: Option<u64>,
    pub(super) read_age: Option<u64>,
    pub(super) bytes: Option<u64>,
}

/// Resolves a topic's limits from its policy, its own settings and the node's defaults.
pub(super) fn effective_limits(config: &broker::Config, cluster: &Cluster, topic: &Topic) -> RetentionLimits {
    let own_age = topic.settings.limit(types::settings::RETENTION_MS);
    let defaults = (resolve(&own_age, config.retention.age_ms_max), config.retention.bytes_max);
    let plain = |(age, bytes)| RetentionLimits { age, read_age: age, bytes };
    let Some(name) = &topic.policy else { return plain(defaults) };
    let Some(policy) = cluster.policy(name.as_str()) else {
        return plain((config.retention.unresolved_age_ms_max, None));
    };
    let Policy { age_ms_max, bytes_max, read_age_ms_max, unread_age_ms_max, .. } = policy;
    let mut limits = plain((resolve(age_ms_max, defaults.0), resolve(bytes_max, defaults.1)));
    if let Setting::Value(unread) = unread_age_ms_max {
        limits.age = Some(*unread);
        limits.read_age = Some(limits.read_age.map_or(*unread, |age| age.min(*unread)));
        if let Setting::Value(read) = read_age_ms_max {
            limits.read_age = limits.read_age.map(|age| age.min(*read));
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

fn resolve(setting: &Setting<u64>, default: Option<u64>) -> Option<u64> {
    match setting {
        Setting::Inherit => default,
        Setting::Off => None,
        Setting::Value(value) => Some(*value),
    }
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
