//! Values that are valid alone, but not together.

use super::{
    COMPACTION_LAG_MS_MAX, COMPACTION_LAG_MS_MIN, CONSUMER_HEARTBEAT_MS, CONSUMER_SESSION_MS, Changes,
    Layers, MIN_DOMAINS, REPLICAS, RETENTION_BYTES, RETENTION_RANGE_BYTES, RETENTION_TOPIC_BYTES, Scope,
};

/// The first of each pair must not exceed the second.
const ORDERED: [[&str; 2]; 11] = [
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
            if [lower, upper] == [CONSUMER_HEARTBEAT_MS, CONSUMER_SESSION_MS]
                && number(lower) >= number(upper)
            {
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
