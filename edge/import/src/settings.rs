//! The settings of a source's topic, and the changes that give them to its mirror.

use std::time::Duration;

use types::settings::{self, CLEANUP_POLICY, Changes, Settings};

use crate::{Importer, Result};

/// These decide which records a topic accepts and keeps, so the source's broker defaults are copied too.
const INHERITED: [&str; 10] = [
    CLEANUP_POLICY,
    settings::RETENTION_MS,
    settings::RETENTION_BYTES,
    settings::DELETE_RETENTION_MS,
    settings::COMPACTION_LAG_MS_MIN,
    settings::COMPACTION_LAG_MS_MAX,
    settings::MESSAGE_BYTES,
    settings::TIMESTAMP_TYPE,
    settings::TIMESTAMP_BEFORE_MS,
    settings::TIMESTAMP_AFTER_MS,
];
/// The config source of a topic's own settings.
const TOPIC_CONFIG: i8 = 1;
/// The starts of the names that concern placement and tiering. After a topic's creation, each cluster has its own.
const LOCAL: [&str; 6] = [
    settings::REPLICAS,
    settings::MIN_INSYNC_REPLICAS,
    settings::LEADER_THROTTLED_REPLICAS,
    settings::FOLLOWER_THROTTLED_REPLICAS,
    "local.",
    "remote.",
];
/// Kafka's default of `delete.retention.ms`.
const DAY_MS: u64 = 86_400_000;

#[derive(Default)]
pub(crate) struct SourceSettings {
    pub(crate) values: Settings,
    /// Whether the source is a Malachi topic whose key routing a fixed topic cannot have.
    pub(crate) is_elastic: bool,
    /// The names whose values the target cannot have.
    invalid: Vec<String>,
}

impl Importer<'_> {
    pub(crate) async fn read_settings(&self, topic: &str) -> Result<SourceSettings> {
        let mut read = SourceSettings::default();
        for config in Box::pin(self.source.configs(topic)).await? {
            let (name, Some(value)) = (config.name.as_str(), config.value.as_deref()) else { continue };
            read.is_elastic |= name == settings::KEY_ROUTING && value != settings::FIXED_ROUTING;
            // Throttles name the source's brokers.
            if config.config_source == TOPIC_CONFIG && !name.ends_with(".throttled.replicas")
                || INHERITED.contains(&name)
            {
                match settings::check(settings::Scope::Topic, name, Some(value)) {
                    Ok(()) => read.values.merge([(name.to_owned(), Some(value.trim().to_owned()))]),
                    Err(error) => {
                        self.warn(format!("a setting of topic {topic:?} is not copied: {error}"));
                        read.invalid.push(name.to_owned());
                    }
                }
            }
        }
        Ok(read)
    }
}

impl SourceSettings {
    /// What makes a mirror's `own` settings equal to these.
    pub(crate) fn changes_of(&self, own: &Settings) -> Changes {
        let mut changes = Changes::new();
        for (name, _) in self.values.iter().chain(own.iter()) {
            // Without a value, the target's default would delete what the source keeps.
            let wanted =
                self.values.get(name).or(settings::is_retention_limit(name).then_some(settings::OFF));
            let is_local = LOCAL.iter().any(|start| name.starts_with(*start));
            let is_invalid = self.invalid.iter().any(|invalid| invalid.as_str() == name);
            if !is_local && !is_invalid && wanted != own.get(name) {
                changes.insert(name.to_owned(), wanted.map(str::to_owned));
            }
        }
        changes
    }

    /// How long the source keeps tombstones, now or under the settings that its mirror still has.
    pub(crate) fn tombstone_retention(&self, own: &Settings) -> Option<Duration> {
        let compacted = [&self.values, own].into_iter().filter(|side| side.is_compacted());
        compacted
            .map(|side| Duration::from_millis(side.number(settings::DELETE_RETENTION_MS).unwrap_or(DAY_MS)))
            .min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placement_and_tiering_stay_and_a_removed_limit_is_turned_off() {
        let values =
            Settings::default().with(settings::RETENTION_MS, 7).with(settings::REMOTE_STORAGE, false);
        let source = SourceSettings { values, ..SourceSettings::default() };
        let local = Settings::default().with(settings::REPLICAS, 2);
        let mut own = local.clone().with(settings::SEGMENT_MS, 5).with(settings::RETENTION_TOPIC_BYTES, 9);
        let changes = source.changes_of(&own);
        own.merge(changes);
        assert_eq!(own, local.with(settings::RETENTION_MS, 7).with(settings::RETENTION_TOPIC_BYTES, -1));
        assert!(source.changes_of(&own).is_empty());
    }
}
