//! The settings in effect for the cluster, a broker, a policy, a topic or a group.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The settings of one scope.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct LiveConfig {
    /// The policy that the source `policy` stands for.
    #[schema(required)]
    pub policy: Option<String>,
    /// Sorted by name.
    pub settings: Vec<ConfigValue>,
    /// The placement rules that the cluster's nodes cannot meet.
    pub warnings: Vec<String>,
    /// With the cluster's settings: the own values of single brokers, by node name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub brokers: BTreeMap<String, BTreeMap<String, String>>,
    /// With the cluster's settings: the own values of Kafka groups.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub groups: BTreeMap<String, BTreeMap<String, String>>,
}

/// One setting in effect.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct ConfigValue {
    #[schema(example = "retention.ms")]
    pub name: String,
    /// A limit is off with `-1`, and a selector or attribute when empty.
    pub value: String,
    pub source: ConfigSource,
    /// The value that is not in effect: the environment's under a live one, or the topic's own under its policy.
    #[schema(required)]
    pub overridden: Option<String>,
    /// False for a setting that tunes Kafka's internals, and is only stored.
    pub has_effect: bool,
}

/// Where a value comes from. Each source overrides those before it. `cluster` is a live value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ConfigSource {
    Default,
    Environment,
    Cluster,
    Broker,
    Group,
    Topic,
    Policy,
    UndefinedPolicy,
    Recall,
}
