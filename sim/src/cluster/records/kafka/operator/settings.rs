//! The settings that the operator chooses, and the record of what it has asked for.

use rand::seq::IndexedRandom;
use types::collections::{SortedMap, SortedSet};
use types::settings::{self, Definition, Kind, Scope};
use wire::request::SettingChanges;

use super::state;
use crate::cluster::fault_schedule::TIMESTAMP_LEAD_MS;
use crate::cluster::records::bytes;
use crate::cluster::world::World;

pub(super) const DEFAULT_FACTOR: usize = 3;
pub(super) const TRASH_MS: &str = "trash.retention.ms";

/// These decide which records and copies exist, so most changes are of them.
const FAVOURITES: [&str; 4] =
    [settings::REPLICAS, settings::MIN_INSYNC_REPLICAS, settings::RETENTION_BYTES, settings::CLEANUP_POLICY];

/// `None` removes a setting.
pub(super) type Changes = SortedMap<&'static str, Option<&'static str>>;

/// Every value that was ever requested in one scope. A request may take effect long after it has failed.
#[derive(Debug, Default)]
pub(super) struct Asked(SortedMap<&'static str, SortedSet<Option<&'static str>>>);

impl Asked {
    pub(super) fn add(&mut self, changes: &Changes) {
        for (name, value) in changes {
            self.0.entry(name).or_default().insert(*value);
        }
    }

    /// For a request that leaves all other settings at their defaults.
    pub(super) fn replace(&mut self, changes: &Changes) {
        let mut all = Changes::from_iter(FAVOURITES.map(|name| (name, None)));
        all.extend(changes.clone());
        self.add(&all);
    }

    pub(super) fn values(&self, name: &'static str) -> impl Iterator<Item = &'static str> {
        self.0.get(name).into_iter().flatten().flatten().copied()
    }

    pub(super) fn numbers(&self, name: &'static str) -> impl Iterator<Item = u64> {
        self.values(name).filter_map(|value| value.parse().ok())
    }

    pub(super) fn was_unset(&self, name: &'static str) -> bool {
        self.0.get(name).is_none_or(|values| values.contains(&None))
    }
}

pub(super) fn is_size_limit(name: &str) -> bool {
    settings::is_retention_limit(name) && name.ends_with("bytes")
}

pub(super) fn is_age_limit(name: &str) -> bool {
    settings::is_retention_limit(name) && name.ends_with(".ms")
}

/// Values that act within a run. A setting that is not named here gets those that its kind suggests.
fn values(definition: &'static Definition) -> &'static [&'static str] {
    match definition.name {
        settings::REPLICAS => &["1", "2", "2", "3", "3", "4", "5"],
        settings::MIN_INSYNC_REPLICAS => &["1", "2", "2", "3"],
        settings::CLEANUP_POLICY => &["compact", "compact,delete", "compact,delete", "delete"],
        settings::RETENTION_NODE_BYTES => &["20000", "-1"],
        name if is_size_limit(name) => &["0", "1500", "1500", "1500", "4500", "-1"],
        name if is_age_limit(name) => &["0", "3000", "15000", "30000", "-1"],
        settings::DELETE_RETENTION_MS | settings::COMPACTION_LAG_MS_MIN => &["0", "2000"],
        settings::COMPACTION_LAG_MS_MAX | settings::SEGMENT_MS => &["2000", "5000"],
        settings::DIRTY_RATIO_MIN => &["0", "0.1", "0.9"],
        settings::LOCAL_RETENTION_MS | settings::LOCAL_RETENTION_BYTES => &["0", "3000", "-1"],
        settings::LEADER_THROTTLED_REPLICAS | settings::FOLLOWER_THROTTLED_REPLICAS => {
            &["*", "*", "0:1,0:2,1:3"]
        }
        settings::SPREAD_BY => &["rack", "odd"],
        settings::REQUIRE | settings::PREFER => &["rack=0", "rack!=1", "odd"],
        settings::MIN_DOMAINS | settings::MAX_SKEW => &["1", "2", "3"],
        TRASH_MS | "tier.kept.period.ms" => &["0", "3000"],
        "erasure.files.ms" | "erasure.rewrite.ms" => &["2000", "8000"],
        "tier.backup.interval.ms" | "tier.kept.spacing.ms" => &["1000", "4000"],
        // Records carry their numbers in their timestamps.
        settings::TIMESTAMP_TYPE => &["CreateTime"],
        settings::TIMESTAMP_AFTER_MS => &[TIMESTAMP_LEAD_MS],
        // The checks of the Raft groups assume one size for the whole run.
        "vnode.replication.factor" => &[],
        // Each world chooses whether it balances.
        settings::BALANCE_DELAY_MS => &[],
        // The clients rely on the timeouts that the nodes start with, and on creating each topic themselves.
        _ if definition.broker_name.is_some() && !definition.is_kafka => &[],
        _ => match definition.kind {
            Kind::Boolean => &["true", "false"],
            Kind::Choice(choices) => choices,
            _ => std::slice::from_ref(&definition.default),
        },
    }
}

pub(super) fn encode(changes: &Changes) -> SettingChanges {
    SettingChanges(changes.iter().map(|(name, value)| (bytes(name), value.map(bytes))).collect())
}

impl World {
    pub(super) fn choose_settings(&mut self) -> Vec<&'static str> {
        let mut chosen = Vec::new();
        for definition in settings::ALL {
            let probability = match definition.name {
                name if FAVOURITES.contains(&name) => 0.55,
                // Only this limit takes records from a range while its ancestors are within it.
                settings::RETENTION_RANGE_BYTES => 0.3,
                name if settings::is_retention_limit(name) => 0.12,
                _ if values(definition).len() > 1 => 0.35,
                _ => 0.05,
            };
            if self.chance(probability) {
                chosen.push(definition.name);
            }
        }
        self.clock.log(|| format!("operator changes {chosen:?}"));
        chosen
    }

    /// Sets or removes about this share of the seed's settings.
    pub(super) fn random_changes(&mut self, scope: Scope, share: f64) -> Changes {
        let mut changes = Changes::new();
        for definition in settings::of_scope(scope) {
            let weight = if FAVOURITES.contains(&definition.name) { 2.0 } else { 1.0 };
            if state(self).settings.contains(&definition.name) && self.chance(share * weight) {
                let value = values(definition).choose(&mut self.records.rng).copied();
                let is_removed = self.chance(0.1);
                // Such as a cleanup policy for the cluster, which would void the other changes.
                let is_refused = settings::check(scope, definition.name, value).is_err();
                changes.insert(definition.name, value.filter(|_| !is_removed && !is_refused));
            }
        }
        changes
    }
}
