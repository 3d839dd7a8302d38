//! The settings in effect for the cluster, a broker, a policy, a topic or a group.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::settings::{self, Changes, Definition};
use utoipa::ToSchema;

use crate::quantity;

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

/// Replaces `on`, `off` and units by the plain value that the broker stores.
pub fn plain_value(definition: &Definition, text: &str) -> String {
    let plain = match text {
        _ if definition.name == settings::LOG_LEVEL => Some(text.to_ascii_uppercase()),
        "off" => definition.kind.off().map(str::to_owned),
        "on" if definition.kind == settings::Kind::Boolean => Some("true".to_owned()),
        _ if text.parse::<i128>().is_ok() => None,
        _ if definition.name.ends_with(".ms") => quantity::explicit_millis(text).map(|ms| ms.to_string()),
        _ if definition.name.ends_with(".bytes") => quantity::bytes(text).map(|bytes| bytes.to_string()),
        _ => None,
    };
    plain.unwrap_or_else(|| text.to_owned())
}

/// A setting of the cluster whose change in one direction does harm that no preview of retention shows.
#[derive(Debug)]
pub struct Risk {
    pub name: &'static str,
    /// How the new value compares with the old one.
    direction: Ordering,
    pub effect: &'static str,
}

const RISKS: [Risk; 8] = [
    Risk {
        name: "producer.id.expiration.ms",
        direction: Ordering::Less,
        effect: "a Kafka producer's late retry can be stored twice",
    },
    Risk {
        name: "trash.retention.ms",
        direction: Ordering::Less,
        effect: "older topics in the trash are permanently deleted",
    },
    Risk {
        name: "tier.kept.period.ms",
        direction: Ordering::Less,
        effect: "older backups are permanently deleted",
    },
    Risk {
        name: "tier.kept.spacing.ms",
        direction: Ordering::Greater,
        effect: "some of the kept backups are permanently deleted",
    },
    Risk {
        name: "kafka.group.retention.ms",
        direction: Ordering::Less,
        effect: "the offsets of empty Kafka groups are deleted sooner",
    },
    Risk {
        name: "kafka.transactional.id.retention.ms",
        direction: Ordering::Less,
        effect: "unused transactional ids are deleted sooner",
    },
    Risk { name: "replication.factor", direction: Ordering::Less, effect: "new records have fewer replicas" },
    Risk {
        name: "vnode.replication.factor",
        direction: Ordering::Less,
        effect: "the metadata of topics has fewer replicas",
    },
];

/// Whether it is worth reading the cluster's settings for [`LiveConfig::risks_of`].
pub fn may_have_risks(changes: &Changes) -> bool {
    RISKS.iter().any(|risk| changes.contains_key(risk.name))
}

impl LiveConfig {
    /// The harm of making these changes to the cluster's settings.
    pub fn risks_of(&self, changes: &Changes) -> Vec<Risk> {
        RISKS
            .into_iter()
            .filter(|risk| self.direction_of(risk.name, changes) == Some(risk.direction))
            .collect()
    }

    fn direction_of(&self, name: &str, changes: &Changes) -> Option<Ordering> {
        let current = self.settings.iter().find(|setting| setting.name == name)?;
        let new = match changes.get(name)? {
            Some(value) => value.as_str(),
            None if current.source != ConfigSource::Cluster => return None,
            None => current.overridden.as_deref().unwrap_or(settings::definition(name)?.default),
        };
        // The only value that is no such number turns the limit off.
        let amount = |text: &str| text.parse::<u64>().unwrap_or(u64::MAX);
        Some(amount(new).cmp(&amount(&current.value)))
    }
}
