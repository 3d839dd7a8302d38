//! Remembers the partitions whose reads were too slow for a connection's fetches, and decides when one is waited for.
//!
//! Only waiting tells a slow read from one that hangs, and it delays the other partitions. So a partition must first
//! miss some fetches, and many more after a wait that was in vain.

use types::TopicId;
use types::collections::SortedMap;

use crate::api::event::ConnectionId;
use crate::api::kafka::fetch::PartitionFetch;

/// The fetches that a partition misses before one waits for it. A single slow read thus costs the others nothing more.
const MISSES_BEFORE_WAIT: u32 = 2;
/// The same after a wait that has not helped.
const MISSES_BETWEEN_WAITS: u32 = 32;
/// Further partitions of a connection are noted once earlier ones have been served.
const PARTITIONS_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Stragglers {
    /// How many more fetches each partition has to miss. No inner map is empty.
    misses_left: SortedMap<ConnectionId, SortedMap<Key, u32>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    topic: TopicId,
    partition: u32,
}

/// A partition that is still being read when its fetch would reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct Late {
    pub(super) key: Key,
    /// Its place among the partitions of the fetch.
    pub(super) index: usize,
    /// Whether it is sure to find room in the reply. Otherwise it keeps its claim until its turn comes.
    pub(super) leads: bool,
}

impl Key {
    pub(super) fn of(asked: &PartitionFetch) -> Self {
        Self { topic: asked.topic, partition: asked.partition }
    }
}

impl Stragglers {
    /// Returns the indexes of the partitions that the fetch must wait for. The others have missed it.
    pub(super) fn select_overdue(&mut self, connection: ConnectionId, late: &[Late]) -> Vec<usize> {
        let mut overdue = Vec::new();
        if late.is_empty() {
            return overdue;
        }
        let known = self.misses_left.entry(connection).or_default();
        if known.len() >= PARTITIONS_MAX {
            // The client may no longer fetch the others.
            *known = late.iter().filter_map(|partition| known.remove_entry(&partition.key)).collect();
        }
        for partition in late {
            if known.len() >= PARTITIONS_MAX && !known.contains_key(&partition.key) {
                continue;
            }
            let misses_left = known.entry(partition.key).or_insert(MISSES_BEFORE_WAIT);
            if *misses_left == 0 && partition.leads {
                *misses_left = MISSES_BETWEEN_WAITS;
                overdue.push(partition.index);
            } else {
                *misses_left = misses_left.saturating_sub(1);
            }
        }
        overdue
    }

    /// Takes the partitions whose reads have ended in time.
    pub(super) fn forget(&mut self, connection: ConnectionId, keys: impl Iterator<Item = Key>) {
        let Some(known) = self.misses_left.get_mut(&connection) else { return };
        for key in keys {
            known.remove(&key);
        }
        if known.is_empty() {
            self.misses_left.remove(&connection);
        }
    }

    pub(super) fn on_disconnected(&mut self, connection: ConnectionId) {
        self.misses_left.remove(&connection);
    }
}
