//! The settings in effect for the cluster, a policy or a topic.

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
}

/// Where a value comes from. Each source overrides those before it. `cluster` is a live value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ConfigSource {
    Default,
    Environment,
    Cluster,
    Topic,
    Policy,
    UndefinedPolicy,
    Recall,
}
