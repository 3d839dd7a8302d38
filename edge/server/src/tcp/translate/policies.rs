//! Converts storage policies to and from JSON.
//!
//! A policy is accepted or rejected as a whole. An unknown key is an error, because it would otherwise be
//! ignored silently. An omitted key inherits the default, and `null` disables the setting.

use broker::{
    EffectiveSetting, FetchFormat, Policy, PolicyRequest, Request, Setting, SettingSource, TopicPolicy,
};
use bytes::Bytes;
use serde_json::{Map, Value, json};
use wire::{Payload, Reason, Str};

use super::Dispatch;

const AGE: &str = "retention.max_age_ms";
const BYTES: &str = "retention.max_bytes";
const READ_AGE: &str = "retention.read_max_age_ms";
const UNREAD_AGE: &str = "retention.unread_max_age_ms";
const SPREAD: &str = "spread_by";
const AUTO_SPLIT: &str = "auto_split";

pub(super) fn define(name: Str, json: &[u8]) -> Dispatch {
    match parse(json) {
        Some(policy) => to_core(PolicyRequest::Define { name: name.unwrap_or_default(), policy }),
        None => Dispatch::Refuse(Reason::InvalidPolicy),
    }
}

pub(super) fn delete(name: Str, force: bool) -> Dispatch {
    to_core(PolicyRequest::Delete { name: name.unwrap_or_default(), force })
}

pub(super) fn bind(topic: Str, name: Str) -> Dispatch {
    to_core(PolicyRequest::Bind { topic, name })
}

pub(super) fn get(topic: Str) -> Dispatch {
    to_core(PolicyRequest::Get { topic })
}

pub(super) fn list() -> Dispatch {
    to_core(PolicyRequest::List)
}

fn to_core(request: PolicyRequest) -> Dispatch {
    Dispatch::Core(Request::Policies(request), FetchFormat::Records)
}

/// Parses one JSON object that contains only known keys.
fn parse(json: &[u8]) -> Option<Policy> {
    let Value::Object(settings) = serde_json::from_slice(json).ok()? else { return None };
    let mut policy = Policy::default();
    for (name, value) in &settings {
        match name.as_str() {
            AGE => policy.age_ms_max = number(value)?,
            BYTES => policy.bytes_max = number(value)?,
            READ_AGE => policy.read_age_ms_max = number(value)?,
            UNREAD_AGE => policy.unread_age_ms_max = number(value)?,
            SPREAD => policy.spread_by = setting(value, |key| Some(key.as_str()?.to_owned().into()))?,
            AUTO_SPLIT => policy.auto_split = setting(value, Value::as_bool)?,
            _ => return None,
        }
    }
    Some(policy)
}

fn number(value: &Value) -> Option<Setting<u64>> {
    setting(value, Value::as_u64)
}

fn setting<T>(value: &Value, read: impl FnOnce(&Value) -> Option<T>) -> Option<Setting<T>> {
    if value.is_null() { Some(Setting::Off) } else { read(value).map(Setting::Value) }
}

/// Encodes a topic's effective policy: each setting's value (`null` if disabled) and source.
pub(super) fn policy(policy: TopicPolicy) -> Payload {
    let TopicPolicy {
        name,
        is_defined,
        age_ms_max,
        bytes_max,
        read_age_ms_max,
        unread_age_ms_max,
        spread_by,
        auto_split,
    } = policy;
    let spread_by =
        EffectiveSetting { value: spread_by.value.map(|key| text(&key)), source: spread_by.source };
    to_payload(&json!({
        "policy": name,
        "defined": is_defined,
        "settings": {
            AGE: effective_json(age_ms_max),
            BYTES: effective_json(bytes_max),
            READ_AGE: effective_json(read_age_ms_max),
            UNREAD_AGE: effective_json(unread_age_ms_max),
            SPREAD: effective_json(spread_by),
            AUTO_SPLIT: effective_json(auto_split),
        },
    }))
}

fn effective_json<T: Into<Value>>(effective: EffectiveSetting<T>) -> Value {
    let source = match effective.source {
        SettingSource::Policy => "policy",
        SettingSource::Default => "default",
        SettingSource::Undefined => "undefined",
    };
    json!({ "value": effective.value.map(Into::into), "from": source })
}

/// Encodes all policy definitions.
pub(super) fn policies(policies: Vec<(String, Policy)>) -> Payload {
    let row = |(name, policy): (String, Policy)| json!({ "name": name, "settings": settings(&policy) });
    to_payload(&json!({ "policies": policies.into_iter().map(row).collect::<Value>() }))
}

/// The inverse of [`parse`].
pub(crate) fn settings(policy: &Policy) -> Map<String, Value> {
    let Policy { age_ms_max, bytes_max, read_age_ms_max, unread_age_ms_max, spread_by, auto_split } = policy;
    let numbers =
        [(AGE, age_ms_max), (BYTES, bytes_max), (READ_AGE, read_age_ms_max), (UNREAD_AGE, unread_age_ms_max)];
    let numbers =
        numbers.into_iter().map(|(name, setting)| (name, setting_json(setting, |value| (*value).into())));
    let spread = (SPREAD, setting_json(spread_by, |key| text(key).into()));
    let all = numbers.chain([spread, (AUTO_SPLIT, setting_json(auto_split, |on| (*on).into()))]);
    all.filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

fn setting_json<T>(setting: &Setting<T>, value: impl FnOnce(&T) -> Value) -> Option<Value> {
    match setting {
        Setting::Inherit => None,
        Setting::Off => Some(Value::Null),
        Setting::Value(set) => Some(value(set)),
    }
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
    use super::*;

    #[test]
    fn policy_round_trips_and_any_invalid_key_rejects_it() {
        let all = r#"{"retention.max_age_ms":0,"retention.max_bytes":null,"retention.read_max_age_ms":1,
            "retention.unread_max_age_ms":18446744073709551615,"spread_by":"rack","auto_split":false}"#;
        let policy = parse(all.as_bytes()).unwrap();
        let expected = Policy {
            age_ms_max: Setting::Value(0),
            bytes_max: Setting::Off,
            read_age_ms_max: Setting::Value(1),
            unread_age_ms_max: Setting::Value(u64::MAX),
            spread_by: Setting::Value("rack".into()),
            auto_split: Setting::Value(false),
        };
        assert_eq!(policy, expected);
        assert_eq!(parse(b"{}"), Some(Policy::default()));
        let encoded = Value::Object(settings(&expected)).to_string();
        assert_eq!(parse(encoded.as_bytes()), Some(expected));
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
            r#"{"auto_split":"true"}"#,
            r#"{"auto_split":1}"#,
            r#"{"max_age_ms":1}"#,
        ] {
            assert_eq!(parse(bad.as_bytes()), None, "{bad}");
            let refused = define(Some("p".into()), bad.as_bytes());
            assert!(matches!(refused, Dispatch::Refuse(Reason::InvalidPolicy)), "{bad}");
        }
    }
}
