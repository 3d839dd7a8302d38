//! Storage policies as clients see them, and their JSON form.
//!
//! A policy is accepted or rejected as a whole. An unknown key is an error, because it would otherwise be
//! ignored silently. An omitted key inherits the default, and `null` disables the setting.

use bytes::Bytes;
use metadata::cluster::{Policy, Setting};
use serde_json::{Map, Value, json};
use types::selector::{self, Selector};
use wire::Payload;

const AGE: &str = "retention.max_age_ms";
const BYTES: &str = "retention.max_bytes";
const READ_AGE: &str = "retention.read_max_age_ms";
const UNREAD_AGE: &str = "retention.unread_max_age_ms";
const SPREAD: &str = "spread_by";
const AUTO_SPLIT: &str = "auto_split";
const TOPIC_BYTES: &str = "retention.max_topic_bytes";
const REPLICAS: &str = "replication_factor";
const REQUIRE: &str = "placement.require";
const PREFER: &str = "placement.prefer";
const MIN_DOMAINS: &str = "placement.min_domains";
const MAX_SKEW: &str = "placement.max_skew";
const STRICT_DOMAINS: &str = "placement.strict_domains";
const TIER: &str = "tier";
const LOCAL_AGE: &str = "retention.local_max_age_ms";
const LOCAL_BYTES: &str = "retention.local_max_bytes";

/// A topic's effective storage settings and the source of each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicPolicy {
    /// Name of the policy that the topic is bound to.
    pub name: Option<String>,
    /// Whether the named policy exists.
    pub is_defined: bool,
    /// Sealed segments older than this are deleted.
    pub age_ms_max: EffectiveSetting<u64>,
    /// A range's oldest sealed segments are deleted while the range exceeds this size.
    pub bytes_max: EffectiveSetting<u64>,
    /// Retention age for sealed segments that every consumer group has consumed.
    pub read_age_ms_max: EffectiveSetting<u64>,
    /// Retention age for sealed segments that some consumer group has not consumed.
    pub unread_age_ms_max: EffectiveSetting<u64>,
    /// Node attribute, such as a rack, that a segment's replicas are spread across.
    pub spread_by: EffectiveSetting<Bytes>,
    /// Whether ranges are split and merged automatically based on load.
    pub auto_split: EffectiveSetting<bool>,
    /// The oldest sealed segments are deleted while the whole topic exceeds this size.
    pub topic_bytes_max: EffectiveSetting<u64>,
    /// This and the following settings are described at [`metadata::cluster::Constraints`].
    pub replicas: EffectiveSetting<usize>,
    pub require: EffectiveSetting<String>,
    pub prefer: EffectiveSetting<String>,
    pub min_domains: EffectiveSetting<usize>,
    pub max_skew: EffectiveSetting<usize>,
    pub strict_domains: EffectiveSetting<bool>,
    /// This and the following settings are described at [`metadata::cluster::Tiering`].
    pub tier: EffectiveSetting<bool>,
    pub local_age_ms_max: EffectiveSetting<u64>,
    pub local_bytes_max: EffectiveSetting<u64>,
    /// What an operator should know, such as a constraint that no node satisfies.
    pub warnings: Vec<String>,
    /// One sentence for each of the topic's own settings that its policy overrides.
    pub overridden: Vec<String>,
}

/// A policy's definition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedPolicy {
    pub name: String,
    pub policy: Policy,
    /// The placement rules that the cluster's nodes cannot meet.
    pub warnings: Vec<String>,
}

/// The value of a setting after applying policy and defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EffectiveSetting<T> {
    /// `None` if the setting is disabled.
    pub value: Option<T>,
    pub source: SettingSource,
}

/// Where a topic's effective setting comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingSource {
    /// The topic's policy.
    Policy,
    /// The topic's own settings.
    Topic,
    /// The cluster default.
    Default,
    /// The topic is bound to a policy that does not exist.
    Undefined,
}

/// Parses one JSON object that contains only known keys. The error names the setting and its problem.
pub fn parse(json: &[u8]) -> Result<Policy, String> {
    let settings: Map<String, Value> = serde_json::from_slice(json).map_err(|_| "expected a JSON object")?;
    let mut policy = Policy::default();
    for (name, value) in &settings {
        let placement = &mut policy.placement;
        match name.as_str() {
            AGE => set(&mut policy.age_ms_max, value, number),
            BYTES => set(&mut policy.bytes_max, value, number),
            TOPIC_BYTES => set(&mut policy.topic_bytes_max, value, number),
            READ_AGE => set(&mut policy.read_age_ms_max, value, number),
            UNREAD_AGE => set(&mut policy.unread_age_ms_max, value, number),
            SPREAD => set(&mut policy.spread_by, value, attribute),
            AUTO_SPLIT => set(&mut policy.auto_split, value, switch),
            REPLICAS => count(value).map(|count| placement.replicas = Setting::Value(count)),
            REQUIRE => set(&mut placement.require, value, constraint),
            PREFER => set(&mut placement.prefer, value, constraint),
            MIN_DOMAINS => set(&mut placement.min_domains, value, count),
            MAX_SKEW => set(&mut placement.max_skew, value, count),
            STRICT_DOMAINS => set(&mut placement.strict_domains, value, switch),
            TIER => set(&mut policy.tiering.enabled, value, switch),
            LOCAL_AGE => set(&mut policy.tiering.local_age_ms_max, value, number),
            LOCAL_BYTES => set(&mut policy.tiering.local_bytes_max, value, number),
            _ => Err("no such setting".to_owned()),
        }
        .map_err(|problem| format!("{name:.64}: {problem}"))?;
    }
    Ok(policy)
}

fn set<T>(
    setting: &mut Setting<T>,
    value: &Value,
    read: fn(&Value) -> Result<T, String>,
) -> Result<(), String> {
    *setting = if value.is_null() { Setting::Off } else { Setting::Value(read(value)?) };
    Ok(())
}

fn number(value: &Value) -> Result<u64, String> {
    Ok(value.as_u64().ok_or("expected a non-negative integer")?)
}

fn count(value: &Value) -> Result<u8, String> {
    Ok((1..=16).find(|count: &u8| value == count).ok_or("expected an integer from 1 to 16")?)
}

fn switch(value: &Value) -> Result<bool, String> {
    Ok(value.as_bool().ok_or("expected true or false")?)
}

fn attribute(value: &Value) -> Result<Bytes, String> {
    let key = value.as_str().ok_or("expected a string")?;
    selector::check_key(key).map(|()| key.to_owned().into()).map_err(|error| error.to_string())
}

fn constraint(value: &Value) -> Result<Selector, String> {
    value.as_str().ok_or("expected a string")?.parse::<Selector>().map_err(|error| error.to_string())
}

/// Encodes a topic's effective policy: each setting's value (`null` if disabled) and source.
pub(super) fn encode_effective(policy: TopicPolicy) -> Payload {
    let EffectiveSetting { value, source } = policy.spread_by;
    to_payload(&json!({
        "policy": policy.name,
        "defined": policy.is_defined,
        "warnings": policy.warnings,
        "overridden": policy.overridden,
        "settings": {
            AGE: effective_json(policy.age_ms_max),
            BYTES: effective_json(policy.bytes_max),
            TOPIC_BYTES: effective_json(policy.topic_bytes_max),
            READ_AGE: effective_json(policy.read_age_ms_max),
            UNREAD_AGE: effective_json(policy.unread_age_ms_max),
            SPREAD: effective_json(EffectiveSetting { value: value.map(|key| text(&key)), source }),
            AUTO_SPLIT: effective_json(policy.auto_split),
            REPLICAS: effective_json(policy.replicas),
            REQUIRE: effective_json(policy.require),
            PREFER: effective_json(policy.prefer),
            MIN_DOMAINS: effective_json(policy.min_domains),
            MAX_SKEW: effective_json(policy.max_skew),
            STRICT_DOMAINS: effective_json(policy.strict_domains),
            TIER: effective_json(policy.tier),
            LOCAL_AGE: effective_json(policy.local_age_ms_max),
            LOCAL_BYTES: effective_json(policy.local_bytes_max),
        },
    }))
}

fn effective_json<T: Into<Value>>(effective: EffectiveSetting<T>) -> Value {
    let source = match effective.source {
        // Clients of release 0.2 reject any other source.
        SettingSource::Topic => {
            return json!({ "value": effective.value.map(Into::into), "from": "policy", "own": true });
        }
        SettingSource::Policy => "policy",
        SettingSource::Default => "default",
        SettingSource::Undefined => "undefined",
    };
    json!({ "value": effective.value.map(Into::into), "from": source })
}

/// Encodes all policy definitions.
pub(super) fn encode_list(policies: Vec<ListedPolicy>) -> Payload {
    let row = |ListedPolicy { name, policy, warnings }| {
        let settings = settings(&policy);
        json!({ "name": name, "settings": settings, "warnings": warnings })
    };
    to_payload(&json!({ "policies": policies.into_iter().map(row).collect::<Value>() }))
}

/// The inverse of [`parse`].
#[must_use]
pub fn settings(policy: &Policy) -> Map<String, Value> {
    let all = [
        (AGE, setting_json(&policy.age_ms_max)),
        (BYTES, setting_json(&policy.bytes_max)),
        (TOPIC_BYTES, setting_json(&policy.topic_bytes_max)),
        (READ_AGE, setting_json(&policy.read_age_ms_max)),
        (UNREAD_AGE, setting_json(&policy.unread_age_ms_max)),
        (SPREAD, setting_json(&policy.spread_by.map(|key| text(key)))),
        (AUTO_SPLIT, setting_json(&policy.auto_split)),
        (REPLICAS, setting_json(&policy.placement.replicas)),
        (REQUIRE, setting_json(&policy.placement.require.map(ToString::to_string))),
        (PREFER, setting_json(&policy.placement.prefer.map(ToString::to_string))),
        (MIN_DOMAINS, setting_json(&policy.placement.min_domains)),
        (MAX_SKEW, setting_json(&policy.placement.max_skew)),
        (STRICT_DOMAINS, setting_json(&policy.placement.strict_domains)),
        (TIER, setting_json(&policy.tiering.enabled)),
        (LOCAL_AGE, setting_json(&policy.tiering.local_age_ms_max)),
        (LOCAL_BYTES, setting_json(&policy.tiering.local_bytes_max)),
    ];
    all.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

fn setting_json<T: Clone + Into<Value>>(setting: &Setting<T>) -> Option<Value> {
    (!matches!(setting, Setting::Inherit)).then(|| setting.value().cloned().into())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn to_payload(value: &Value) -> Payload {
    Payload::Policies(Bytes::from(value.to_string()))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use wire::Reason;

    use super::*;
    use crate::api::dispatch::Dispatch;

    #[test]
    fn policy_round_trips_and_any_invalid_key_rejects_it() {
        let all = r#"{"retention.max_age_ms":0,"retention.max_bytes":null,"retention.read_max_age_ms":1,
            "retention.unread_max_age_ms":18446744073709551615,"spread_by":"rack","auto_split":false,
            "retention.max_topic_bytes":9,"replication_factor":5,"placement.require":"!spot",
            "placement.prefer":null,"placement.min_domains":3,"placement.max_skew":1,
            "placement.strict_domains":true,"tier":false,"retention.local_max_age_ms":4,
            "retention.local_max_bytes":null}"#;
        let policy = parse(all.as_bytes()).unwrap();
        let expected = Policy {
            age_ms_max: Setting::Value(0),
            bytes_max: Setting::Off,
            read_age_ms_max: Setting::Value(1),
            unread_age_ms_max: Setting::Value(u64::MAX),
            spread_by: Setting::Value("rack".into()),
            auto_split: Setting::Value(false),
            topic_bytes_max: Setting::Value(9),
            placement: Box::new(metadata::cluster::Constraints {
                replicas: Setting::Value(5),
                require: Setting::Value("!spot".parse().unwrap()),
                prefer: Setting::Off,
                min_domains: Setting::Value(3),
                max_skew: Setting::Value(1),
                strict_domains: Setting::Value(true),
            }),
            tiering: metadata::cluster::Tiering {
                enabled: Setting::Value(false),
                local_age_ms_max: Setting::Value(4),
                local_bytes_max: Setting::Off,
            },
        };
        assert_eq!(policy, expected);
        assert_eq!(parse(b"{}"), Ok(Policy::default()));
        let encoded = Value::Object(settings(&expected)).to_string();
        assert_eq!(parse(encoded.as_bytes()), Ok(expected));
        for bad in [
            "",
            "null",
            "[]",
            "{} {}",
            r#"{"retention.max_age_ms":-1}"#,
            r#"{"retention.max_age_ms":1.5}"#,
            r#"{"retention.max_age_ms":18446744073709551616}"#,
            r#"{"retention.max_age_ms":"1"}"#,
            r#"{"spread_by":1}"#,
            r#"{"spread_by":"disk=ssd"}"#,
            r#"{"placement.require":"disk="}"#,
            r#"{"replication_factor":0}"#,
            r#"{"auto_split":"true"}"#,
            r#"{"auto_split":1}"#,
            r#"{"max_age_ms":1}"#,
        ] {
            assert!(parse(bad.as_bytes()).is_err(), "{bad}");
            let define = wire::Request::DefinePolicy { name: Some("p".into()), json: bad.into() };
            assert!(
                matches!(Dispatch::from_wire(define), Ok(Dispatch::Refuse(Reason::InvalidPolicy))),
                "{bad}"
            );
        }
    }
}
