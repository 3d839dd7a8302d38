//! Remembers compiled schemas and their owners, and for a shorter time why an id has none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use crate::limits::{CACHE_BYTES_MAX, FAILURE_LIFETIME, OWNERS_BYTES_MAX, SCHEMA_LIFETIME};
use crate::{Owners, Result, Schema, SchemaId};

/// The least that an entry counts for. It covers an error's text.
const ENTRY_BYTES_MIN: usize = 2048;

/// What is looked up. A number is unique only within one of the registry's contexts, which the subject selects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    pub(crate) id: SchemaId,
    /// `None` for a GUID, which is unique.
    pub(crate) subject: Option<Arc<str>>,
}

impl Key {
    pub(crate) fn new(id: SchemaId, subject: &Arc<str>) -> Self {
        Self { id, subject: matches!(id, SchemaId::Number(_)).then(|| subject.clone()) }
    }
}

/// The outcome of a lookup.
pub(crate) type Found<T = Schema> = Result<Arc<T>>;

pub(crate) trait Cached {
    /// The size of a cache of these.
    const BYTES_MAX: usize;

    fn bytes(&self) -> usize;
}

impl Cached for Schema {
    const BYTES_MAX: usize = CACHE_BYTES_MAX;

    fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Cached for Owners {
    const BYTES_MAX: usize = OWNERS_BYTES_MAX;

    fn bytes(&self) -> usize {
        self.names().map(|name| name.len() + 2 * size_of::<String>()).sum()
    }
}

pub(crate) fn bytes_of<T: Cached>(found: &Found<T>) -> usize {
    found.as_deref().map_or(0, T::bytes).max(ENTRY_BYTES_MIN)
}

/// When it is full, it evicts what expires first. A flood of unknown ids thus displaces its own failures.
#[derive(Debug)]
pub(crate) struct Cache<T> {
    entries: BTreeMap<Key, Entry<T>>,
    by_expiry: BTreeSet<(Instant, Key)>,
    bytes: usize,
}

#[derive(Debug)]
struct Entry<T> {
    found: Found<T>,
    expires_at: Instant,
}

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), by_expiry: BTreeSet::new(), bytes: 0 }
    }
}

impl<T: Cached> Cache<T> {
    pub(crate) fn get(&self, key: &Key, now: Instant) -> Option<Found<T>> {
        self.entries.get(key).filter(|entry| now < entry.expires_at).map(|entry| entry.found.clone())
    }

    pub(crate) fn insert(&mut self, key: Key, found: Found<T>, now: Instant) {
        self.remove(&key);
        self.bytes += bytes_of(&found);
        while let Some((expires_at, first)) = self.by_expiry.first().cloned()
            && (expires_at <= now || self.bytes > T::BYTES_MAX)
        {
            self.remove(&first);
        }
        let expires_at = now + if found.is_ok() { SCHEMA_LIFETIME } else { FAILURE_LIFETIME };
        self.by_expiry.insert((expires_at, key.clone()));
        self.entries.insert(key, Entry { found, expires_at });
    }

    fn remove(&mut self, key: &Key) {
        if let Some(entry) = self.entries.remove(key) {
            self.by_expiry.remove(&(entry.expires_at, key.clone()));
            self.bytes -= bytes_of(&entry.found);
        }
    }
}
