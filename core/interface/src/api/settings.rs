//! Connects the table of settings with the fields of [`Config`], and describes values to clients.

use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

use metadata::cluster::{Declaration, DeclaredValue};
use types::collections::SortedMap;
use types::settings::{self, Changes, Definition, OFF, Scope, Settings, Source};
use wire::Reason;
use wire::request::SettingChanges;

use super::config::Config;
use super::kafka;
use super::kafka::consumer_groups::MigrationPolicy;

/// The variable, without `MALACHI_`, that takes settings under the names of Kafka's brokers.
pub const BROKER_CONFIG: &str = "KAFKA_BROKER_CONFIG";

/// Checks the names and values that a client sent.
pub fn parse(scope: Scope, changes: &SettingChanges) -> Result<Changes, Reason> {
    let mut parsed = Changes::new();
    for (name, value) in &changes.0 {
        let name = String::from_utf8_lossy(name).into_owned();
        let value = value.as_ref().map(|value| String::from_utf8_lossy(value).trim().to_owned());
        if settings::check(scope, &name, value.as_deref()).is_err() || parsed.insert(name, value).is_some() {
            return Err(Reason::invalid_setting(scope));
        }
    }
    Ok(parsed)
}

/// A setting's value, as every interface reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReportedSetting {
    pub definition: &'static Definition,
    pub value: String,
    pub source: Source,
}

/// A setting for which the node uses the cluster's value instead of the one that it was started with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OverriddenSetting {
    /// Its name in the table.
    pub name: &'static str,
    /// Its variable, without `MALACHI_`.
    pub variable: &'static str,
    /// This and `effective` are written as the variable takes them. An empty text means unset.
    pub configured: String,
    pub effective: String,
    /// Whether a live value applies. Otherwise the other nodes were started with another one.
    pub is_live: bool,
    /// Whether the node was started with the default.
    pub has_default: bool,
}

/// The cluster's setting whose variable is `MALACHI_` and `variable`.
#[must_use]
pub fn of_variable(variable: &str) -> Option<&'static Definition> {
    settings::ALL.iter().find(|definition| definition.variable == Some(variable))
}

/// A value, as its variable takes it.
#[must_use]
pub fn variable_text(name: &str, value: &str) -> String {
    match (name, value) {
        (settings::STRICT_DOMAINS, _) if settings::is_true(value) => "hard",
        (settings::STRICT_DOMAINS, _) => "soft",
        _ if settings::is_true(value) => "true",
        (_, OFF) => "",
        _ => value,
    }
    .to_owned()
}

/// The values in `config` on which the nodes must agree.
#[must_use]
pub fn declaration(config: &Config) -> Declaration {
    let mut config = config.clone();
    let mut declaration = Declaration::new();
    for definition in settings::ALL.iter().filter(|definition| definition.needs_agreement()) {
        let text = match definition.variable {
            Some(_) => field(&mut config, definition.name).text(),
            None => Some(config.kafka.defaults.get(definition.name).unwrap_or(definition.default).to_owned()),
        };
        let text = text.as_deref().or(definition.kind.off()).unwrap_or_default();
        let safety = match text {
            _ if !definition.is_higher_safer => 0,
            OFF | "true" => u64::MAX,
            _ => text.parse().unwrap_or(0),
        };
        declaration.insert(definition.name.into(), DeclaredValue { text: text.into(), safety });
    }
    declaration
}

/// The defaults that each node has for itself.
#[must_use]
pub fn node_defaults(config: &Config) -> Settings {
    let mut defaults = config
        .kafka
        .defaults
        .clone()
        .with(settings::AUTO_SPLIT, config.auto_split.enabled)
        .with(settings::SEGMENT_BYTES, config.segment_bytes.min(i32::MAX as u64));
    defaults.merge([(settings::SEGMENT_MS.to_owned(), config.segment_age.and_then(|age| age.text()))]);
    defaults
}

/// Gives the cluster's settings in `config` their values in effect.
pub fn apply(config: &mut Config, defaults: &settings::Defaults) {
    for definition in with_fields() {
        field(config, definition.name).set(defaults.get(definition.name).value);
    }
    // One of the two may change before the other.
    config.group_hand_over_timeout = config.group_hand_over_timeout.max(config.group_session_timeout);
}

/// The other settings of the cluster are read from its [`Defaults`](settings::Defaults).
fn with_fields() -> impl Iterator<Item = &'static Definition> {
    settings::ALL.iter().filter(|definition| definition.variable.is_some())
}

/// What applies to a Kafka group whose settings are the `own` of `layers`.
#[must_use]
pub fn group_config(node: &kafka::Config, layers: settings::Layers<'_>) -> kafka::Config {
    let session_ms = layers.own.number(settings::CONSUMER_SESSION_MS);
    let heartbeat_ms: Option<u64> = layers.parse(settings::CONSUMER_HEARTBEAT_MS).unless_default().flatten();
    kafka::Config {
        consumer_session_timeout: session_ms.map_or(node.consumer_session_timeout, Duration::from_millis),
        consumer_heartbeat: heartbeat_ms.map(Duration::from_millis),
        classic_members_max: layers
            .parse(settings::CLASSIC_GROUP_SIZE)
            .value
            .unwrap_or(node.classic_members_max),
        consumer_members_max: layers
            .parse(settings::CONSUMER_GROUP_SIZE)
            .value
            .unwrap_or(node.consumer_members_max),
        group_migration: MigrationPolicy::of(layers.get(settings::GROUP_MIGRATION).value),
        ..node.clone()
    }
}

fn field<'a>(config: &'a mut Config, name: &str) -> &'a mut dyn Field {
    match name {
        settings::RETENTION_MS => &mut config.retention.age_ms_max,
        settings::RETENTION_RANGE_BYTES => &mut config.retention.bytes_max,
        settings::RETENTION_TOPIC_BYTES => &mut config.retention.topic_bytes_max,
        settings::RETENTION_NODE_BYTES => &mut config.retention.node_bytes_max,
        settings::UNDEFINED_POLICY_RETENTION_MS => &mut config.retention.unresolved_age_ms_max,
        settings::LOCAL_RETENTION_MS => &mut config.tier.local_age_max,
        settings::REPLICAS => &mut config.segment_replicas,
        settings::SPREAD_BY => &mut config.placement.spread_by,
        settings::MIN_DOMAINS => &mut config.placement.min_domains,
        settings::STRICT_DOMAINS => &mut config.placement.strict_domains,
        settings::AUTO_CREATE => &mut config.kafka.auto_create,
        settings::CONSUMER_SESSION_MS => &mut config.kafka.consumer_session_timeout,
        "acl.strict" => &mut config.acl_strict,
        "erasure.files.ms" => &mut config.retention.erase_files,
        "erasure.rewrite.ms" => &mut config.retention.erase_rewrite,
        "group.acl.strict" => &mut config.group_acl_strict,
        "group.hand.over.timeout.ms" => &mut config.group_hand_over_timeout,
        "group.initial.rebalance.delay.ms" => &mut config.kafka.group_initial_delay,
        "group.max.session.timeout.ms" => &mut config.kafka.group_session_timeout_max,
        "group.min.session.timeout.ms" => &mut config.kafka.group_session_timeout_min,
        "group.session.timeout.ms" => &mut config.group_session_timeout,
        "kafka.group.retention.ms" => &mut config.kafka.group_retention,
        "kafka.transactional.id.retention.ms" => &mut config.kafka.transactional_id_retention,
        "node.domains" => &mut config.placement.topology,
        "num.partitions" => &mut config.kafka.partitions,
        "producer.id.expiration.ms" => &mut config.kafka.producer_retention_ms,
        "segment.balance" => &mut config.balance_replicas,
        "stop.at.data.loss" => &mut config.retention.stop_at_loss,
        "tier.backup.interval.ms" => &mut config.tier.backup_interval,
        "tier.kept.period.ms" => &mut config.tier.kept_period,
        "tier.kept.spacing.ms" => &mut config.tier.kept_spacing,
        "trash.retention.ms" => &mut config.retention.trash,
        "vnode.max.skew" => &mut config.placement.max_skew,
        "vnode.prefer" => &mut config.placement.vnode_prefer,
        "vnode.replication.factor" => &mut config.vnode_replicas,
        "vnode.require" => &mut config.placement.vnode_require,

        _ => unreachable!("{name} is in the table, but has no field"),
    }
}

/// A field of [`Config`] that holds a setting.
trait Field {
    /// `None` if the setting is off.
    fn text(&self) -> Option<String>;
    fn set(&mut self, text: &str);
}

impl Field for bool {
    fn text(&self) -> Option<String> {
        Some(self.to_string())
    }

    fn set(&mut self, text: &str) {
        *self = settings::is_true(text);
    }
}

macro_rules! integer_fields {
    ($($integer:ty),*) => {$(
        impl Field for $integer {
            fn text(&self) -> Option<String> {
                Some(self.to_string())
            }

            fn set(&mut self, text: &str) {
                *self = text.parse().unwrap_or(*self);
            }
        }
    )*};
}

integer_fields!(usize, u32, u64);

impl Field for Duration {
    fn text(&self) -> Option<String> {
        Some(u64::try_from(self.as_millis()).ok()?.to_string())
    }

    fn set(&mut self, text: &str) {
        *self = text.parse().map_or(Self::MAX, Self::from_millis);
    }
}

impl<T: Display + FromStr> Field for Option<T> {
    fn text(&self) -> Option<String> {
        self.as_ref().map(T::to_string)
    }

    fn set(&mut self, text: &str) {
        *self = if text.is_empty() { None } else { text.parse().ok() };
    }
}

impl Field for SortedMap<Box<str>, Box<str>> {
    fn text(&self) -> Option<String> {
        Some(Vec::from_iter(self.iter().map(|(name, value)| format!("{name}={value}"))).join(","))
    }

    fn set(&mut self, text: &str) {
        self.clear();
        for (name, value) in settings::items(text).filter_map(|pair| pair.split_once('=')) {
            self.insert(name.trim().into(), value.trim().into());
        }
    }
}

#[cfg(test)]
mod tests {
    use types::settings::{Defaults, Kind};

    use super::*;

    #[test]
    fn each_setting_of_the_cluster_changes_its_own_field() {
        let mut config = Config::new(types::NodeId(1), 1);
        for definition in with_fields() {
            let value = match (definition.kind, definition.default) {
                (Kind::Pairs, _) => "a=x,b=y",
                (Kind::Millis(..), _) => "77000",
                (_, "true") => "false",
                (_, "false") => "true",
                _ => "7",
            };
            let defaults =
                Defaults { live: Settings::default().with(definition.name, value), ..Defaults::default() };
            apply(&mut config, &defaults);
            for (name, declared) in declaration(&config) {
                assert_eq!(&*declared.text, defaults.get(&name).value, "{name} after {}", definition.name);
            }
        }
    }
}
