//! Values that are valid alone, but not together.

use super::{
    COMPACTION_LAG_MS_MAX, COMPACTION_LAG_MS_MIN, CONSUMER_HEARTBEAT_MS, CONSUMER_SESSION_MS, Changes,
    Layers, MIN_DOMAINS, REPLICAS, RETENTION_BYTES, RETENTION_RANGE_BYTES, RETENTION_TOPIC_BYTES,
    SHARE_DELIVERY_LIMIT, SHARE_HEARTBEAT_MS, SHARE_LOCK_MS, SHARE_LOCKS, SHARE_SESSION_MS, Scope,
};

/// The first of each pair must not exceed the second.
const ORDERED: [[&str; 2]; 22] = [
    [RETENTION_BYTES, RETENTION_RANGE_BYTES],
    [RETENTION_BYTES, RETENTION_TOPIC_BYTES],
    [MIN_DOMAINS, REPLICAS],
    [COMPACTION_LAG_MS_MIN, COMPACTION_LAG_MS_MAX],
    ["group.session.timeout.ms", "group.hand.over.timeout.ms"],
    ["group.min.session.timeout.ms", "group.max.session.timeout.ms"],
    ["group.consumer.min.heartbeat.interval.ms", CONSUMER_HEARTBEAT_MS],
    [CONSUMER_HEARTBEAT_MS, "group.consumer.max.heartbeat.interval.ms"],
    ["group.consumer.min.session.timeout.ms", CONSUMER_SESSION_MS],
    [CONSUMER_SESSION_MS, "group.consumer.max.session.timeout.ms"],
    [CONSUMER_HEARTBEAT_MS, CONSUMER_SESSION_MS],
    ["group.share.min.heartbeat.interval.ms", SHARE_HEARTBEAT_MS],
    [SHARE_HEARTBEAT_MS, "group.share.max.heartbeat.interval.ms"],
    ["group.share.min.session.timeout.ms", SHARE_SESSION_MS],
    [SHARE_SESSION_MS, "group.share.max.session.timeout.ms"],
    [SHARE_HEARTBEAT_MS, SHARE_SESSION_MS],
    ["group.share.min.record.lock.duration.ms", SHARE_LOCK_MS],
    [SHARE_LOCK_MS, "group.share.max.record.lock.duration.ms"],
    ["group.share.min.delivery.count.limit", SHARE_DELIVERY_LIMIT],
    [SHARE_DELIVERY_LIMIT, "group.share.max.delivery.count.limit"],
    ["group.share.min.partition.max.record.locks", SHARE_LOCKS],
    [SHARE_LOCKS, "group.share.max.partition.max.record.locks"],
];

impl Layers<'_> {
    /// Says which value of `changes` conflicts with another one in effect. The layers already have the changes.
    /// Returning to an inherited value is always possible.
    #[must_use]
    pub fn conflict(&self, scope: Scope, changes: &Changes) -> Option<String> {
        let number = |name: &str| self.get(name).value.parse::<u64>().ok();
        let is_set = |name: &str| matches!(changes.get(name), Some(Some(_)));
        for [lower, upper] in ORDERED {
            // A topic's factor and sizes have rules of their own, which take its policy into account.
            let is_exempt = (upper == REPLICAS || lower == RETENTION_BYTES) && scope == Scope::Topic;
            if is_exempt || number(upper).is_none() || !(is_set(lower) || is_set(upper)) {
                continue;
            }
            let is_strict = matches!(
                [lower, upper],
                [CONSUMER_HEARTBEAT_MS, CONSUMER_SESSION_MS] | [SHARE_HEARTBEAT_MS, SHARE_SESSION_MS]
            );
            if is_strict && number(lower) >= number(upper) {
                return Some(format!("{upper} must be greater than {lower}"));
            }
            if number(lower) > number(upper) {
                return Some(if is_set(upper) {
                    format!("{upper} must be greater than or equal to {lower}")
                } else {
                    format!("{lower} must be less than or equal to {upper}")
                });
            }
        }
        None
    }
}
