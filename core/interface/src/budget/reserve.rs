//! Rations the last entries of a replicated table, whose entries have no owner to charge.

use std::sync::Arc;
use std::time::Duration;

use types::Instant;
use types::collections::SortedMap;

const ENTRIES_PER_USER: usize = 16;
const PERIOD: Duration = Duration::from_secs(3600);

/// The entries that each user has taken through this node, in the current period.
#[derive(Debug)]
pub struct Reserve<Key> {
    taken: SortedMap<Arc<str>, Vec<Key>>,
    period_end: Instant,
}

impl<Key> Default for Reserve<Key> {
    fn default() -> Self {
        Self { taken: SortedMap::new(), period_end: Instant(0) }
    }
}

impl<Key: Clone + PartialEq> Reserve<Key> {
    /// Whether the user may create `key`. A retry does not count again.
    pub fn take(&mut self, user: &Arc<str>, key: &Key, now: Instant) -> bool {
        self.take_several(user, key, 1, now)
    }

    /// Like [`take`](Self::take), for a `key` that counts as `count` entries.
    pub fn take_several(&mut self, user: &Arc<str>, key: &Key, count: usize, now: Instant) -> bool {
        if now >= self.period_end {
            *self = Self { taken: SortedMap::new(), period_end: now.plus(PERIOD) };
        }
        let taken = self.taken.entry(user.clone()).or_default();
        if !taken.contains(key) && count <= ENTRIES_PER_USER - taken.len() {
            taken.resize(taken.len() + count, key.clone());
        }
        taken.contains(key)
    }
}
