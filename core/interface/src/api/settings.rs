//! Checks the settings that clients send, and describes a node's values to clients and to the other nodes.

use metadata::cluster::{Declaration, DeclaredValue};
use types::settings::{self, Changes, Definition, OFF, Scope, Settings, Source};
use wire::Reason;
use wire::request::SettingChanges;

use super::config::Config;

/// The variable, without `MALACHI_`, that takes settings under the names of Kafka's brokers.
pub const BROKER_CONFIG: &str = "KAFKA_BROKER_CONFIG";

/// Declared beside [`settings::VNODE_REPLICAS`], whose value is 3 also where nobody has set it, as in release 0.5.
pub const HAS_VNODE_REPLICAS: &str = "vnode.replication.factor.is.set";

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

/// The values that the node was started with, and on which the nodes must agree. Take it before the node adopts any.
#[must_use]
pub fn declaration(config: &Config) -> Declaration {
    let hand_over_ms = config.settings().hand_over_limit().as_millis();
    let started_with = config.started_with().clone().with(settings::GROUP_HAND_OVER_MS, hand_over_ms);
    let mut declaration = Declaration::new();
    for definition in settings::ALL.iter().filter(|definition| definition.needs_agreement()) {
        let text = started_with.get(definition.name).unwrap_or(definition.default);
        let safety = match text {
            _ if !definition.is_higher_safer => 0,
            OFF | "true" => u64::MAX,
            _ => text.parse().unwrap_or(0),
        };
        declaration.insert(definition.name.into(), DeclaredValue { text: text.into(), safety });
    }
    let is_set = started_with.get(settings::VNODE_REPLICAS).is_some();
    let value = DeclaredValue { text: is_set.to_string().into(), safety: is_set.into() };
    declaration.insert(HAS_VNODE_REPLICAS.into(), value);
    declaration
}

/// The defaults that each node has for itself.
#[must_use]
pub fn node_defaults(config: &Config) -> Settings {
    let mut defaults = config
        .started_with()
        .clone()
        .with(settings::AUTO_SPLIT, config.auto_split.enabled)
        .with(settings::SEGMENT_BYTES, config.segment_bytes.min(i32::MAX as u64));
    let age_ms = config.segment_age.map(|age| age.as_millis().to_string());
    defaults.merge([(settings::SEGMENT_MS.to_owned(), age_ms)]);
    defaults
}
