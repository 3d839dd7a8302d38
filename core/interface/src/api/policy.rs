//! Storage policies as clients see them, and their JSON form.
//!
//! A policy is accepted or rejected as a whole. An unknown key is an error, because it would otherwise be
//! ignored silently. An omitted key inherits the default, and `null` disables the setting.

use bytes::Bytes;
use metadata::cluster::Policy;
use serde_json::{Map, Value, json};
use types::selector::{self, Selector};
use types::settings::{Definition, Kind, Scope, Source, check, is_true, of_scope};
use wire::Payload;

use super::settings::ReportedSetting;

/// A topic's effective storage settings and the source of each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicPolicy {
    /// Name of the policy that the topic is bound to.
    pub name: Option<String>,
    /// Whether the named policy exists.
    pub is_defined: bool,
    /// Every setting that a policy can have.
    pub settings: Vec<ReportedSetting>,
    /// What an operator should know, such as a constraint that no node satisfies.
    pub warnings: Vec<String>,
    /// One sentence for each of the topic's own settings that its policy overrides.
    pub overridden: Vec<String>,
    pub zone_risks: Vec<ZoneRisk>,
}

/// The partitions of one topic that the loss of a zone would stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ZoneRisk {
    /// `None` for the nodes that have no zone.
    pub zone: Option<String>,
    /// Whether their manual assignments are the cause.
    pub is_manual: bool,
    pub count: usize,
    /// The first few.
    pub partitions: Vec<u32>,
}

/// A policy's definition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedPolicy {
    pub name: String,
    pub policy: Policy,
    /// The placement rules that the cluster's nodes cannot meet.
    pub warnings: Vec<String>,
}

/// Parses one JSON object that contains only known keys. The error names the setting and its problem.
pub fn parse(json: &[u8]) -> Result<Policy, String> {
    let object: Map<String, Value> = serde_json::from_slice(json).map_err(|_| "expected a JSON object")?;
    let mut policy = Policy::default();
    for (key, value) in &object {
        let definition = of_scope(Scope::Policy).find(|definition| definition.policy_key == Some(key));
        let definition = definition.ok_or_else(|| format!("{key:.64}: no such setting"))?;
        let text = from_json(definition, value).map_err(|problem| format!("{key}: {problem}"))?;
        policy = policy.with(definition.name, text);
    }
    Ok(policy)
}

fn from_json(definition: &Definition, value: &Value) -> Result<String, String> {
    let kind = definition.kind_in(Scope::Policy);
    let text = match (kind, value) {
        (_, Value::Null) => kind.off().map(str::to_owned),
        (Kind::Boolean, Value::Bool(_)) => Some(value.to_string()),
        (Kind::Int(..) | Kind::Limit(..), _) if value.is_u64() => Some(value.to_string()),
        (Kind::Attribute, Value::String(text)) => {
            selector::check_key(text).map_err(|error| error.to_string())?;
            Some(text.clone())
        }
        (Kind::Selector, Value::String(text)) => {
            text.parse::<Selector>().map_err(|error| error.to_string())?;
            Some(text.clone())
        }
        _ => None,
    };
    text.filter(|text| check(Scope::Policy, definition.name, Some(text)).is_ok()).ok_or_else(|| match kind {
        // JSON turns a limit off with null, and not with -1.
        Kind::Limit(0, u64::MAX) => "expected a non-negative integer".to_owned(),
        Kind::Limit(min, max) => format!("expected an integer from {min} to {max}"),
        _ => format!("expected {kind}"),
    })
}

fn to_json(definition: &Definition, text: &str) -> Value {
    match definition.kind {
        Kind::Boolean => is_true(text).into(),
        Kind::Attribute | Kind::Selector if !text.is_empty() => text.into(),
        _ => text.parse::<u64>().ok().into(),
    }
}

/// Encodes a topic's effective policy: each setting's value (`null` if disabled) and source.
pub(super) fn encode_effective(policy: TopicPolicy) -> Payload {
    let mut settings = Map::new();
    for ReportedSetting { definition, value, source } in policy.settings {
        let Some(key) = definition.policy_key else { continue };
        let from = match source {
            Source::Default | Source::Environment | Source::Cluster | Source::Broker | Source::Group => {
                "default"
            }
            Source::Topic | Source::Recall => "topic",
            Source::Policy => "policy",
            Source::UndefinedPolicy => "undefined",
        };
        settings.insert(key.to_owned(), json!({ "value": to_json(definition, &value), "from": from }));
    }
    let zone_risks: Vec<Value> = policy.zone_risks.iter().map(encode_risk).collect();
    to_payload(&json!({
        "policy": policy.name,
        "defined": policy.is_defined,
        "warnings": policy.warnings,
        "overridden": policy.overridden,
        "zone_risks": zone_risks,
        "settings": settings,
    }))
}

fn encode_risk(risk: &ZoneRisk) -> Value {
    json!({ "zone": risk.zone, "manual": risk.is_manual, "count": risk.count, "partitions": risk.partitions })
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
    let entry = |definition: &Definition| {
        Some((definition.policy_key?.to_owned(), to_json(definition, policy.get(definition.name)?)))
    };
    of_scope(Scope::Policy).filter_map(entry).collect()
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
        assert_eq!(policy.iter().count(), of_scope(Scope::Policy).count());
        let names = ["retention.ms", "retention.range.bytes", "placement.prefer", "remote.storage.enable"];
        assert_eq!(names.map(|name| policy.get(name)), ["0", "-1", "", "false"].map(Some));
        assert_eq!(parse(b"{}"), Ok(Policy::default()));
        assert_eq!(Value::Object(settings(&policy)), serde_json::from_str::<Value>(all).unwrap());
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
            r#"{"replication_factor":null}"#,
            r#"{"spread_by":""}"#,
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
