//! The settings in effect for the cluster, a broker, a policy, a topic or a group.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use types::settings::{self, Changes, Definition, Scope};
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
    /// False for a setting that tunes Kafka's internals, and for a topic's own value that its cleanup policy ignores.
    pub has_effect: bool,
    /// One sentence, for a topic's own value that has no effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why_ignored: Option<String>,
    /// The node's own limit, which is in effect because `value` is higher.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capped_at: Option<String>,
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

/// A change of a setting that does harm which no preview of a topic's records shows.
#[derive(Debug)]
pub struct Risk {
    scope: Scope,
    pub name: &'static str,
    trigger: Trigger,
    pub effect: &'static str,
}

/// How the new value differs from the old one.
#[derive(Clone, Copy, Debug)]
enum Trigger {
    Lowered,
    /// For a limit whose default has exceptions, which any value of an operator ends.
    LoweredOrFirstSet,
    Raised,
    Cleared,
}

const RISKS: [Risk; 9] = [
    Risk {
        scope: Scope::Cluster,
        name: "producer.id.expiration.ms",
        trigger: Trigger::Lowered,
        effect: "a Kafka producer's late retry can be stored twice",
    },
    Risk {
        scope: Scope::Cluster,
        name: "trash.retention.ms",
        trigger: Trigger::Lowered,
        effect: "older topics in the trash are permanently deleted",
    },
    Risk {
        scope: Scope::Cluster,
        name: "tier.kept.period.ms",
        trigger: Trigger::Lowered,
        effect: "older backups are permanently deleted",
    },
    Risk {
        scope: Scope::Cluster,
        name: "tier.kept.spacing.ms",
        trigger: Trigger::Raised,
        effect: "some of the kept backups are permanently deleted",
    },
    Risk {
        scope: Scope::Cluster,
        name: "kafka.group.retention.ms",
        trigger: Trigger::LoweredOrFirstSet,
        effect: "the offsets of empty Kafka groups are deleted sooner, even if they have unread records",
    },
    Risk {
        scope: Scope::Cluster,
        name: "kafka.transactional.id.retention.ms",
        trigger: Trigger::Lowered,
        effect: "unused transactional ids are deleted sooner",
    },
    Risk {
        scope: Scope::Cluster,
        name: "replication.factor",
        trigger: Trigger::Lowered,
        effect: "the topics that inherit it have fewer replicas, also of their existing records",
    },
    Risk {
        scope: Scope::Cluster,
        name: "vnode.replication.factor",
        trigger: Trigger::Lowered,
        effect: "the metadata of topics has fewer replicas",
    },
    Risk {
        scope: Scope::Group,
        name: settings::DEAD_LETTER_TOPIC,
        trigger: Trigger::Cleared,
        effect: "the group's dead records are discarded, also those that wait to be written",
    },
];

/// Whether it is worth reading the settings of `scope` for [`LiveConfig::risks_of`].
pub fn may_have_risks(scope: Scope, changes: &Changes) -> bool {
    RISKS.iter().any(|risk| risk.scope == scope && changes.contains_key(risk.name))
}

impl LiveConfig {
    /// The harm of making `changes` to these settings, which are those of `scope`.
    pub fn risks_of(&self, scope: Scope, changes: &Changes) -> Vec<Risk> {
        // The only value that is no such number turns the limit off.
        let amount = |text: &str| text.parse::<u64>().unwrap_or(u64::MAX);
        let is_triggered = |risk: &Risk| {
            self.old_and_new(risk.name, changes).is_some_and(|(old, new)| match risk.trigger {
                Trigger::LoweredOrFirstSet if old.source == ConfigSource::Default => true,
                Trigger::Lowered | Trigger::LoweredOrFirstSet => amount(new) < amount(&old.value),
                Trigger::Raised => amount(new) > amount(&old.value),
                Trigger::Cleared => new.is_empty() && !old.value.is_empty(),
            })
        };
        RISKS.into_iter().filter(|risk| risk.scope == scope && is_triggered(risk)).collect()
    }

    fn old_and_new<'a>(&'a self, name: &str, changes: &'a Changes) -> Option<(&'a ConfigValue, &'a str)> {
        let current = self.settings.iter().find(|setting| setting.name == name)?;
        let new = match changes.get(name)? {
            Some(value) => value.as_str(),
            None if !matches!(current.source, ConfigSource::Cluster | ConfigSource::Group) => return None,
            None => current.overridden.as_deref().unwrap_or(settings::definition(name)?.default),
        };
        Some((current, new))
    }
}
