//! The values that one scope has set.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{
    BYTES_MAX, CLEANUP_POLICY, COUNT_MAX, DEAD_LETTER_USER, DELETE_ON_DISABLE, MAX_SKEW, MIN_DOMAINS,
    OF_COMPACTION, PREFER, READ_RETENTION_MS, REMOTE_STORAGE, REPLICAS, REQUIRE, RETENTION_BYTES,
    RETENTION_MS, RETENTION_TOPIC_BYTES, STRICT_DOMAINS, Scope, UNREAD_RETENTION_MS, check, definition,
    is_true, items,
};
use crate::codec::Codec;

/// All names and values of one map together.
const TOTAL_BYTES_MAX: usize = COUNT_MAX * BYTES_MAX + 2 * super::LIST_BYTES_MAX;

/// Values as they were written, by name. Clones share their memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Codec)]
#[codec(valid = Self::is_bounded)]
pub struct Settings(Arc<BTreeMap<String, String>>);

/// New values by name. `None` removes a setting, and those that are not named stay.
pub type Changes = BTreeMap<String, Option<String>>;

impl Settings {
    /// Sets or removes the named settings.
    pub fn merge(&mut self, changes: impl IntoIterator<Item = (String, Option<String>)>) {
        let values = Arc::make_mut(&mut self.0);
        for (name, value) in changes {
            match value {
                Some(value) => values.insert(name, value),
                None => values.remove(&name),
            };
        }
    }

    /// These settings and one more.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl std::fmt::Display) -> Self {
        self.merge([(name.to_owned(), Some(value.to_string()))]);
        self
    }

    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// The value of a count or limit that is set and not off.
    #[must_use]
    pub fn number(&self, name: &str) -> Option<u64> {
        self.get(name)?.parse().ok()
    }

    /// The value of a switch that is set.
    #[must_use]
    pub fn switch(&self, name: &str) -> Option<bool> {
        self.get(name).map(is_true)
    }

    /// Names and values, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// The changes that set all of these.
    #[must_use]
    pub fn to_changes(&self) -> Changes {
        let mut changes = Changes::new();
        changes.extend(self.0.iter().map(|(name, value)| (name.clone(), Some(value.clone()))));
        changes
    }

    /// Whether the map is small enough to be stored.
    #[must_use]
    pub fn is_bounded(&self) -> bool {
        let bytes: usize = self.iter().map(|(name, value)| name.len() + value.len()).sum();
        self.0.len() <= COUNT_MAX && bytes <= TOTAL_BYTES_MAX
    }

    /// Whether `scope` can have each of these values, and all of them together.
    #[must_use]
    pub fn is_valid(&self, scope: Scope) -> bool {
        // Retention by consumption needs an age limit, or a stalled group would retain data forever.
        let lacks_age_limit =
            self.number(READ_RETENTION_MS).is_some() && self.number(UNREAD_RETENTION_MS).is_none();
        let lacks_replicas =
            self.number(REPLICAS).is_some_and(|count| self.number(MIN_DOMAINS) > Some(count));
        let is_recorded = |name: &str| scope == Scope::Group && name == DEAD_LETTER_USER;
        self.is_bounded()
            && self.iter().all(|(name, value)| is_recorded(name) || check(scope, name, Some(value)).is_ok())
            && !lacks_age_limit
            && !lacks_replicas
    }

    /// Whether only a cluster that offers share groups can have these.
    #[must_use]
    pub fn need_share_groups(&self) -> bool {
        self.iter().any(|(name, value)| super::needs_share_groups(name, value))
    }

    /// Whether any placement constraint is set, including the replication factor.
    #[must_use]
    pub fn has_constraints(&self) -> bool {
        [REPLICAS, REQUIRE, PREFER, MIN_DOMAINS, MAX_SKEW, STRICT_DOMAINS]
            .iter()
            .any(|name| self.get(name).is_some())
    }
}

/// The settings that only a topic can have, which therefore need no resolution.
impl Settings {
    /// Whether the cleanup policy has `compact`.
    #[must_use]
    pub fn is_compacted(&self) -> bool {
        self.get(CLEANUP_POLICY).is_some_and(|list| items(list).any(|item| item == "compact"))
    }

    /// Whether the cleanup policy has `delete`. If not, neither the topic's limits nor the defaults apply.
    #[must_use]
    pub fn expires_records(&self) -> bool {
        self.get(CLEANUP_POLICY).is_none_or(|list| items(list).any(|item| item == "delete"))
    }

    /// A sentence that says why the topic's own value of `name` has no effect, if it has one that has none.
    #[must_use]
    pub fn why_ignored(&self, name: &str) -> Option<String> {
        let value = self.get(name)?;
        let cause = match name {
            RETENTION_MS | RETENTION_BYTES | RETENTION_TOPIC_BYTES
                if !self.expires_records() && self.number(name).is_some() =>
            {
                "cleanup.policy does not include delete"
            }
            _ if OF_COMPACTION.contains(&name) && !self.is_compacted() => {
                "cleanup.policy does not include compact"
            }
            _ if !definition(name)?.has_effect => "it tunes Kafka's internals",
            _ => return None,
        };
        Some(format!("{name}={value} has no effect, because {cause}"))
    }

    /// Whether these are Kafka's settings for removing a topic's remote records. We bring them back first.
    #[must_use]
    pub fn asks_for_recall(&self) -> bool {
        self.switch(REMOTE_STORAGE) == Some(false) && self.switch(DELETE_ON_DISABLE) == Some(true)
    }
}
