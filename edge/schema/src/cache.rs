//! Remembers compiled schemas, and for a shorter time why an id has none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use crate::limits::{CACHE_BYTES_MAX, FAILURE_LIFETIME, SCHEMA_LIFETIME};
use crate::{Result, Schema, SchemaId};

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
pub(crate) type Found = Result<Arc<Schema>>;

pub(crate) fn bytes_of(found: &Found) -> usize {
    found.as_ref().map_or(0, |schema| schema.bytes).max(ENTRY_BYTES_MIN)
}

/// When it is full, it evicts what expires first. A flood of unknown ids thus displaces its own failures.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    entries: BTreeMap<Key, Entry>,
    by_expiry: BTreeSet<(Instant, Key)>,
    bytes: usize,
}

#[derive(Debug)]
struct Entry {
    found: Found,
    expires_at: Instant,
}

impl Cache {
    pub(crate) fn get(&self, key: &Key, now: Instant) -> Option<Found> {
        self.entries.get(key).filter(|entry| now < entry.expires_at).map(|entry| entry.found.clone())
    }

    pub(crate) fn insert(&mut self, key: Key, found: Found, now: Instant) {
        self.remove(&key);
        self.bytes += bytes_of(&found);
        while let Some((expires_at, first)) = self.by_expiry.first().cloned()
            && (expires_at <= now || self.bytes > CACHE_BYTES_MAX)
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
