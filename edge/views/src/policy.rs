//! Storage policies. The client protocol carries them as JSON, so these types also deserialize.

use serde::{Deserialize, Deserializer, Serialize};
use utoipa::ToSchema;

/// The response to a `ListPolicies` request.
#[derive(Clone, Debug, Deserialize)]
pub struct Policies {
    pub policies: Vec<Policy>,
}

/// A named set of storage settings that topics can be bound to.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Policy {
    pub name: String,
    pub settings: PolicySettings,
    /// What needs attention, such as a constraint that no node satisfies. Absent if nothing does.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// An absent setting inherits the cluster default, and null turns the setting off.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct PolicySettings {
    /// Sealed segments older than this are deleted.
    #[serde(rename = "retention.max_age_ms")]
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub max_age_ms: Option<Option<u64>>,
    /// A range's oldest sealed segments are deleted while it is larger than this.
    #[serde(rename = "retention.max_bytes")]
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<Option<u64>>,
    /// The age limit for segments that every consumer group has read. Needs `retention.unread_max_age_ms`.
    #[serde(rename = "retention.read_max_age_ms")]
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub read_max_age_ms: Option<Option<u64>>,
    /// The age limit for segments that a consumer group has not read.
    #[serde(rename = "retention.unread_max_age_ms")]
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub unread_max_age_ms: Option<Option<u64>>,
    /// The node attribute, such as `rack`, to spread a segment's replicas across.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub spread_by: Option<Option<String>>,
    /// Whether ranges split and merge automatically.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub auto_split: Option<Option<bool>>,
    /// A topic's oldest sealed segments are deleted while all its ranges together are larger than this.
    #[serde(rename = "retention.max_topic_bytes")]
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub max_topic_bytes: Option<Option<u64>>,
    /// Replicas of each segment, from 1 to 16. It cannot be turned off.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub replication_factor: Option<Option<u8>>,
    /// A label selector, such as `disk=ssd,zone in (a,b),!spot`. Only matching nodes receive replicas.
    #[serde(rename = "placement.require")]
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub require: Option<Option<String>>,
    /// A label selector. Nodes that match more of its terms are used first.
    #[serde(rename = "placement.prefer")]
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub prefer: Option<Option<String>>,
    /// The number of values of `spread_by` that a segment should span.
    #[serde(rename = "placement.min_domains")]
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub min_domains: Option<Option<u8>>,
    /// The largest difference between a segment's replica counts in any two domains.
    #[serde(rename = "placement.max_skew")]
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub max_skew: Option<Option<u8>>,
    /// Whether writes are refused while the two domain rules cannot be met.
    #[serde(rename = "placement.strict_domains")]
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub strict_domains: Option<Option<bool>>,
    /// Whether new records are uploaded and backed up, if the cluster has a location.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub tier: Option<Option<bool>>,
    /// Uploaded segments older than this leave the disks.
    #[serde(rename = "retention.local_max_age_ms")]
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub local_max_age_ms: Option<Option<u64>>,
    /// A range's oldest uploaded segments leave the disks while it has more than this on them.
    #[serde(rename = "retention.local_max_bytes")]
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub local_max_bytes: Option<Option<u64>>,
}

/// Keeps null distinct from an absent key.
fn present<'de, T: Deserialize<'de>, D: Deserializer<'de>>(deserializer: D) -> Result<Option<T>, D::Error> {
    T::deserialize(deserializer).map(Some)
}

/// The storage settings in effect for a topic.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct TopicPolicy {
    /// The name of the bound policy, if any.
    #[schema(required)]
    pub policy: Option<String>,
    /// False if the bound policy has no definition.
    pub defined: bool,
    pub settings: EffectivePolicy,
    /// One sentence for each of the topic's own settings that its policy overrides. Absent if there is none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overridden: Vec<String>,
    /// What needs attention, such as a constraint that no node satisfies. Absent if nothing does.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// For `malachi doctor`. A node of release 0.5 reports none.
    #[serde(default, skip_serializing)]
    #[schema(ignore)]
    pub zone_risks: Vec<ZoneRisk>,
}

/// The partitions of one topic that the loss of a zone would stop.
#[derive(Clone, Debug, Deserialize)]
pub struct ZoneRisk {
    /// `None` for the nodes that have no zone.
    pub zone: Option<String>,
    /// Whether their manual assignments are the cause.
    #[serde(rename = "manual")]
    pub is_manual: bool,
    pub count: usize,
    /// The first few.
    pub partitions: Vec<u32>,
}

impl TopicPolicy {
    /// Parses the response to `GetPolicy`.
    pub fn parse(json: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(json)
    }
}

/// The value and source of each setting in `PolicySettings`.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct EffectivePolicy {
    #[serde(rename = "retention.max_age_ms")]
    pub max_age_ms: EffectiveNumber,
    #[serde(rename = "retention.max_bytes")]
    pub max_bytes: EffectiveNumber,
    #[serde(rename = "retention.read_max_age_ms")]
    pub read_max_age_ms: EffectiveNumber,
    #[serde(rename = "retention.unread_max_age_ms")]
    pub unread_max_age_ms: EffectiveNumber,
    pub spread_by: EffectiveText,
    pub auto_split: EffectiveSwitch,
    #[serde(rename = "retention.max_topic_bytes")]
    pub max_topic_bytes: EffectiveNumber,
    pub replication_factor: EffectiveNumber,
    #[serde(rename = "placement.require")]
    pub require: EffectiveText,
    #[serde(rename = "placement.prefer")]
    pub prefer: EffectiveText,
    #[serde(rename = "placement.min_domains")]
    pub min_domains: EffectiveNumber,
    #[serde(rename = "placement.max_skew")]
    pub max_skew: EffectiveNumber,
    #[serde(rename = "placement.strict_domains")]
    pub strict_domains: EffectiveSwitch,
    pub tier: EffectiveSwitch,
    #[serde(rename = "retention.local_max_age_ms")]
    pub local_max_age_ms: EffectiveNumber,
    #[serde(rename = "retention.local_max_bytes")]
    pub local_max_bytes: EffectiveNumber,
}

// A macro instead of a generic type, so that each schema has a plain name.
macro_rules! effective {
    ($name:ident, $value:ident) => {
        /// One setting in effect.
        #[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
        pub struct $name {
            /// Null if the setting is off.
            #[schema(required)]
            pub value: Option<$value>,
            pub from: PolicySource,
        }
    };
}

effective!(EffectiveNumber, u64);
effective!(EffectiveText, String);
effective!(EffectiveSwitch, bool);

/// Where a value comes from. `undefined` is the fallback for a topic whose policy has no definition.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PolicySource {
    Topic,
    Policy,
    #[default]
    Default,
    Undefined,
}
