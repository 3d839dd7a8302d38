//! When something last happened to a node or a range.
//!
//! Every node has these tables, and the surveys merge them. They therefore outlive any change of leaders and a rolling
//! restart, but not a stop of all nodes at once.

use std::time::Duration;

use types::collections::{SharedSort, SortedMap};
use types::{Codec, WallTime};

/// Beyond this, the oldest entries are forgotten early.
const ENTRIES_MAX: usize = 4096;

#[derive(Debug)]
pub(super) struct Recent<K> {
    times: SortedMap<K, WallTime>,
}

impl<K> Default for Recent<K> {
    fn default() -> Self {
        Self { times: SortedMap::new() }
    }
}

impl<K: Codec + Ord + Copy> Recent<K> {
    pub(super) fn note(&mut self, key: K, at: WallTime) {
        let time = self.times.entry(key).or_insert(at);
        *time = at.max(*time);
    }

    /// Adds another node's table. A time from a clock that is ahead counts as `now`.
    pub(super) fn merge(&mut self, times: SortedMap<K, WallTime>, now: WallTime) {
        for (key, at) in times {
            self.note(key, at.min(now));
        }
    }

    /// Forgets what is older than `period`, and enforces the table's limit.
    pub(super) fn expire(&mut self, now: WallTime, period: Duration) {
        for at in self.times.values_mut() {
            *at = now.min(*at);
        }
        self.times.retain(|_, at| Duration::from_millis(now.0 - at.0) < period);
        let excess = self.times.len().saturating_sub(ENTRIES_MAX);
        if excess == 0 {
            return;
        }
        let mut by_age = Vec::from_iter(self.times.iter().map(|(key, at)| (*at, *key)));
        by_age.shared_sort();
        for (_, key) in &by_age[..excess] {
            self.times.remove(key);
        }
    }

    pub(super) fn contains(&self, key: K) -> bool {
        self.times.contains_key(&key)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = K> {
        self.times.keys().copied()
    }

    pub(super) fn times(&self) -> &SortedMap<K, WallTime> {
        &self.times
    }
}
