//! Decides when a fetch must visit the partitions that its connection has declared idle.

use std::sync::Arc;

use types::collections::SortedSet;
use types::{KeySpan, RangeSeq};

use crate::api::kafka::fetch::{IdleTopic, PartitionFetch};
use crate::read::Keys;
use crate::runtime::changes::Changes;

/// The idle partitions of one topic. Each is handed out at most once.
#[derive(Debug)]
pub(super) struct IdlePartitions {
    /// The topic's index among the idle ones of the request.
    pub(super) index: usize,
    topic: Arc<IdleTopic>,
    /// The number of the last change that has been considered.
    seen: u64,
    /// The ranges whose partitions have been handed out.
    taken: SortedSet<RangeSeq>,
    is_exhausted: bool,
}

impl IdlePartitions {
    pub(super) fn new(index: usize, topic: Arc<IdleTopic>, seen: u64) -> Self {
        Self { index, topic, seen, taken: SortedSet::new(), is_exhausted: false }
    }

    pub(super) fn take_changed(&mut self, changes: &Changes) -> Vec<PartitionFetch> {
        if self.is_exhausted {
            return Vec::new();
        }
        let seen = std::mem::replace(&mut self.seen, changes.last());
        let Some(ranges) = changes.since(self.topic.id, seen) else { return self.take_all() };
        let mut changed = Vec::new();
        for range in ranges {
            let mut in_range = self.topic.partitions.range((range, 0)..=(range, u32::MAX)).peekable();
            if in_range.peek().is_some() && self.taken.insert(range) {
                changed.extend(in_range.map(|(_, asked)| *asked));
            }
        }
        changed
    }

    pub(super) fn take_all(&mut self) -> Vec<PartitionFetch> {
        if std::mem::replace(&mut self.is_exhausted, true) {
            return Vec::new();
        }
        let remaining = self.topic.partitions.iter().filter(|((range, _), _)| !self.taken.contains(range));
        remaining.map(|(_, asked)| *asked).collect()
    }

    /// The keys to wait on, for these partitions and for others that have `spans`.
    pub(super) fn keys_with(&self, spans: &[KeySpan]) -> Keys {
        self.topic.keys.clone().filter(|keys| spans.iter().all(|span| keys.binary_search(span).is_ok()))
    }
}
