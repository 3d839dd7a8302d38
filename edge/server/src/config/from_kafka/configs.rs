//! Translates the configs of topics and groups, and the settings that only have another name here.

use broker::api::settings::BROKER_CONFIG;
use kafka::properties::Property;
use types::settings::{self, RETENTION_BYTES, RETENTION_MS, SEGMENT_BYTES};

use super::Verdict::{Translated, Unnecessary, Unsupported};
use super::draft::{Draft, is_placeholder};
use super::names::{Meaning, meaning};
use crate::config::broker_config;

const KEPT_FOR_COMPACTION: &str =
    "Kafka applies no retention under log.cleanup.policy=compact, so it is left out";

pub(super) fn translate(draft: &mut Draft<'_>) {
    let mut properties = Vec::from_iter(draft.properties.values().copied());
    properties.retain(|property| !property.value.is_empty());
    properties.sort_by_key(|property| property.line);
    let mut kept = Vec::new();
    for property in properties {
        match meaning(&property.name) {
            Some(Meaning::BrokerConfig(_)) => kept.extend(broker_config(draft, property)),
            Some(Meaning::Same(_)) if property.name.starts_with("listener.name.") => {
                draft.remark(&property.name, Unsupported, "only the whole node can have this config");
            }
            Some(Meaning::Same(setting)) => {
                draft.translate(property, setting, &property.value);
            }
            _ => {}
        }
    }
    keep_defaults(draft);
    if !kept.is_empty() {
        draft.set(BROKER_CONFIG, kept.join("\n"));
    }
    if draft.value("unclean.leader.election.enable").is_some_and(settings::is_true) {
        let text = "no election is unclean, so a partition waits for its replicas";
        draft.remark("unclean.leader.election.enable", Unsupported, text);
    }
    if draft.value("remote.log.storage.system.enable").is_some_and(|value| !settings::is_true(value)) {
        draft.remark("remote.log.storage.system.enable", Unnecessary, "tiered storage is off by default");
    }
}

/// Returns the entry for `MALACHI_KAFKA_BROKER_CONFIG`, if the config has no setting of its own.
fn broker_config(draft: &mut Draft<'_>, property: &Property) -> Option<String> {
    let name = property.name.as_str();
    if let Some(finer) = broker_config::finer_names(name).into_iter().find(|finer| draft.get(finer).is_some())
    {
        draft.remark(name, Unnecessary, format!("{finer} replaces it"));
        return None;
    } else if name.starts_with("log.local.retention.") && property.value == "-2" {
        draft.remark(name, Unnecessary, "it is Kafka's default; with tiering, segments stay local for a day");
        return None;
    } else if is_placeholder(&property.value) {
        draft.remark(name, Unsupported, "its value is a placeholder; put the value itself in the file");
        return None;
    }
    let value = Vec::from_iter(settings::items(&property.value)).join(",");
    let entry = match broker_config::parse(name, &value) {
        Ok(entry) => entry,
        Err(problem) => {
            draft.remark(name, Unsupported, problem);
            return None;
        }
    };
    if [RETENTION_MS, RETENTION_BYTES].contains(&entry.definition.name) {
        if !deletes_by_default(draft) {
            draft.remark(name, Unsupported, KEPT_FOR_COMPACTION);
            return None;
        } else if entry.definition.name == RETENTION_MS && entry.value == "0" {
            draft.remark(name, Unsupported, "0 would delete records at once, and Kafka refuses it");
            return None;
        }
    }
    if exceeds_our_segments(&entry) {
        draft.remark(name, Unnecessary, "segments are the unit of repair here, so they stay at 64 MiB");
        return None;
    }
    let mut kept = None;
    match entry.definition.any_variable() {
        Some(variable) if variable.spell(&entry.value).is_empty() => {
            draft.remark(name, Unnecessary, "there is no limit by default");
        }
        Some(variable) => {
            draft.translate(property, variable.name, variable.spell(&entry.value));
        }
        None => {
            draft.remark(name, Translated, "it keeps its name, in kafka_broker_config");
            kept = Some(format!("{name}={value}"));
        }
    }
    if let Some(text) = caveat(name, &value) {
        draft.remark(name, Unnecessary, text);
    }
    kept
}

/// Where the same value does not quite mean the same.
fn caveat(name: &str, value: &str) -> Option<&'static str> {
    match (name, value) {
        ("default.replication.factor", "1") => Some("one lost disk then loses records"),
        ("default.replication.factor", "2") => Some("a write needs both replicas here, so prefer 3"),
        _ => None,
    }
}

/// Most files have Kafka's 1 GiB, which would make each repair and move here that large.
fn exceeds_our_segments(entry: &broker_config::Entry<'_>) -> bool {
    let bytes = |text: &str| text.parse::<u64>().ok();
    entry.definition.name == SEGMENT_BYTES && bytes(&entry.value) > bytes(entry.definition.default)
}

fn deletes_by_default(draft: &Draft<'_>) -> bool {
    let policy = draft.properties.get("log.cleanup.policy");
    policy.is_none_or(|policy| settings::items(&policy.value).any(|item| item == "delete"))
}

/// What a file leaves out has Kafka's default, on which applications rely.
fn keep_defaults(draft: &mut Draft<'_>) {
    let names = ["log.retention.ms", "log.retention.minutes", "log.retention.hours"];
    if deletes_by_default(draft) && names.iter().all(|name| draft.get(name).is_none()) {
        let line = draft.set("RETENTION_MAX_AGE_MS", "7d");
        draft.step(format!(
            "Records expire as by Kafka's default: {line}. Without that line, nothing expires."
        ));
    }
    if draft.get("auto.create.topics.enable").is_none() {
        let line = draft.set("KAFKA_AUTO_CREATE", "true");
        draft.step(format!(
            "Clients that may create topics do so by asking for them, as by Kafka's default: {line}."
        ));
    }
}
