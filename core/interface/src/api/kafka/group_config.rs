//! The settings in effect for one classic or `consumer` group.

use std::time::Duration;

use types::settings::{self, Binding, ClusterConfig, Defaults, Layers, Settings};

use super::consumer_groups::MigrationPolicy;

/// The cluster's values, and the group's own where it has any.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupConfig {
    /// How long the first rebalance of an empty group waits for more members.
    pub initial_delay: Duration,
    /// The shortest session timeout that a member of a classic group may ask for.
    pub session_timeout_min: Duration,
    pub session_timeout_max: Duration,
    /// The interval of heartbeats under the `consumer` protocol, if one is set.
    pub consumer_heartbeat: Option<Duration>,
    /// The session timeout under the `consumer` protocol, whose members do not choose one.
    pub consumer_session_timeout: Duration,
    pub classic_members_max: usize,
    pub consumer_members_max: usize,
    pub migration: MigrationPolicy,
}

impl GroupConfig {
    /// What applies to the group whose settings are the `own` of `layers`.
    #[must_use]
    pub fn of(cluster: &ClusterConfig, layers: Layers<'_>) -> Self {
        let session_ms = layers.own.number(settings::CONSUMER_SESSION_MS);
        let heartbeat_ms: Option<u64> =
            layers.parse(settings::CONSUMER_HEARTBEAT_MS).unless_default().flatten();
        Self {
            initial_delay: cluster.group_initial_delay,
            session_timeout_min: cluster.group_session_timeout_min,
            session_timeout_max: cluster.group_session_timeout_max,
            consumer_heartbeat: heartbeat_ms.map(Duration::from_millis),
            consumer_session_timeout: session_ms
                .map_or(cluster.consumer_session_timeout, Duration::from_millis),
            classic_members_max: cluster.classic_members_max,
            consumer_members_max: cluster.consumer_members_max,
            migration: MigrationPolicy::of(layers.get(settings::GROUP_MIGRATION).value),
        }
    }

    /// How often members of the `consumer` protocol send a heartbeat: every 5 s by default.
    ///
    /// Moving a partition takes up to two intervals. But librdkafka also uses the interval as the heartbeat's
    /// timeout, and then drops the connection with its other requests, so it must outlast a slow fsync.
    pub fn consumer_heartbeat_interval(&self) -> Duration {
        let session = self.consumer_session_timeout;
        let default = (session / 9).clamp(Duration::from_secs(1), Duration::from_secs(5)).min(session / 3);
        // The cluster's session timeout may have fallen below a group's own interval.
        self.consumer_heartbeat.filter(|interval| *interval < session).unwrap_or(default)
    }
}

impl Default for GroupConfig {
    fn default() -> Self {
        Self::of(&ClusterConfig::default(), Defaults::default().layers(Binding::None, &Settings::default()))
    }
}
