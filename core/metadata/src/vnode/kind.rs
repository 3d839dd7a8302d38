//! Elastic, pinned and fixed topics.
//!
//! A Kafka producer chooses the partition itself, by `hash % count`, and needs consecutive offsets. So each
//! partition that it writes to has a range of its own, and the count does not change unasked.
//!
//! Invariants:
//! - In a pinned or fixed topic, the leaf ranges have exactly the spans of the partitions.
//! - In a fixed topic, range `p` has the span `[p, p + 1)`, and neither parents nor children.

use types::codec::Codec;
use types::keyspace::KeyHash;
use types::{KeySpan, Keyspace, RangeId, TopicId, WallTime};

use super::split_merge::Trigger;
use super::tables::Tables;
use super::{Range, Refusal, Reply, Topic};

/// How a topic's ranges may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicKind {
    /// They split and merge.
    Elastic,
    /// They split only by force.
    Pinned,
    /// They can only be added.
    Fixed,
}

/// Who pinned a topic, and when.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Pin {
    /// The name of an authenticated user.
    pub user: String,
    /// The proposer's clock.
    pub at: WallTime,
    /// Whether a Kafka write caused it, and not an operator's request.
    pub is_implicit: bool,
}

impl Topic {
    #[must_use]
    pub fn kind(&self) -> TopicKind {
        match self.pin {
            _ if self.is_fixed() => TopicKind::Fixed,
            Some(_) => TopicKind::Pinned,
            None => TopicKind::Elastic,
        }
    }

    #[must_use]
    pub fn is_fixed(&self) -> bool {
        matches!(self.key_hash, KeyHash::Murmur2 { .. })
    }

    /// Whether a Kafka producer may have put a key in another range than the one that it hashes to.
    #[must_use]
    pub fn has_unrouted_keys(&self) -> bool {
        self.is_fixed() || self.was_pinned && self.partition_count() > 1
    }

    /// The number of key positions, from 0, that the topic's ranges cover.
    #[must_use]
    pub fn covered_size(&self) -> u64 {
        if self.is_fixed() { self.next_range_seq.0.min(Keyspace::FIXED.size()) } else { self.keyspace.size() }
    }

    /// Whether [`Command::AddPartitions`](super::Command::AddPartitions) would succeed.
    pub fn check_growth(&self, total: u64) -> Result<(), Refusal> {
        if !self.is_fixed() {
            Err(Refusal::NotFixed)
        } else if !self.life.accepts_appends() {
            Err(Refusal::Sealed)
        } else if self.is_importing() {
            Err(Refusal::Importing)
        } else if total <= self.covered_size() || total > self.keyspace.size() {
            Err(Refusal::InvalidPartitions)
        } else {
            Ok(())
        }
    }
}

/// The span of a fixed topic's partition.
pub(super) fn fixed_span(number: u64) -> KeySpan {
    KeySpan::new(number, number + 1).expect("a single position is an aligned block")
}

impl Tables {
    pub(super) fn add_partitions(&mut self, id: TopicId, total: u64) -> Result<Reply, Refusal> {
        let topic = self.topics.get(id).ok_or(Refusal::NoSuchTopic)?;
        topic.check_growth(total)?;
        for number in topic.covered_size()..total {
            self.add_range(id, Range::new(fixed_span(number), Vec::new()));
        }
        Ok(Reply::TopicAltered)
    }

    /// Redoes a lost `AddPartitions`, if that is the only way in which the range can have been created.
    pub(super) fn recover_partition(&mut self, id: RangeId) {
        _ = self.add_partitions(id.topic, id.seq.0.saturating_add(1));
    }

    /// Redoes the lost first pin of a topic that has Kafka batches. Without it, the topic could split under its
    /// producers, and reads by key would search only one range.
    pub(super) fn recover_pin(&mut self, id: TopicId, at: WallTime) {
        if self.topics.get(id).is_some_and(|topic| !topic.is_fixed() && !topic.was_pinned) {
            self.pin_for_recovery(id, at);
        }
    }

    pub(super) fn pin_for_recovery(&mut self, id: TopicId, at: WallTime) {
        _ = self.pin_topic(id, Pin { user: "(recovery)".to_owned(), at, is_implicit: false });
        // The keys are misplaced even if the topic is sealed, or has no room for the pin's splits.
        self.topics.get_mut(id).expect("the caller has found it").was_pinned = true;
    }

    pub(super) fn pin_topic(&mut self, id: TopicId, pin: Pin) -> Result<Reply, Refusal> {
        let topic = self.topics.get(id).ok_or(Refusal::NoSuchTopic)?;
        if topic.kind() != TopicKind::Elastic {
            return Ok(Reply::TopicAltered);
        }
        if !topic.life.accepts_appends() {
            return Err(Refusal::Sealed);
        }
        // One stray Kafka write must not stop the scaling that a topic relies on.
        if pin.is_implicit && topic.has_split_by_load() {
            return Err(Refusal::SplitByLoad);
        }
        let splits = topic.partition_count().saturating_sub(self.ranges.leaf_count(id));
        self.check_range_limits(id, 2 * splits as u64, splits)?;
        let leaves = self.ranges.leaves(id).map(|(range, _)| range);
        let replaced: Vec<RangeId> = leaves.filter(|range| self.is_shared(*range)).collect();
        let mut shared = replaced.clone();
        while let Some(range) = shared.pop() {
            if let Reply::RangeSplit { left, right } = self.split_range(range, Trigger::Manual)? {
                shared.extend([right, left].into_iter().filter(|half| self.is_shared(*half)));
            }
        }
        let topic = self.topics.get_mut(id).expect("looked up above");
        topic.pin = Some(Box::new(pin));
        topic.was_pinned = true;
        Ok(Reply::TopicPinned { replaced })
    }

    pub(super) fn unpin_topic(&mut self, id: TopicId) -> Result<Reply, Refusal> {
        let topic = self.topics.get_mut(id).ok_or(Refusal::NoSuchTopic)?;
        if topic.is_fixed() {
            return Err(Refusal::Fixed);
        }
        topic.pin = None;
        Ok(Reply::TopicAltered)
    }

    /// Whether the range covers several partitions.
    fn is_shared(&self, id: RangeId) -> bool {
        let rows = self.topics.get(id.topic).zip(self.ranges.get(id));
        rows.is_some_and(|(topic, range)| topic.partitions_in(range.span).nth(1).is_some())
    }

    /// Checks the invariants of a decoded topic.
    pub(super) fn fits_kind(&self, id: TopicId, topic: &Topic) -> bool {
        match topic.kind() {
            TopicKind::Elastic => true,
            TopicKind::Pinned => topic.was_pinned && self.ranges.leaf_count(id) == topic.partition_count(),
            TopicKind::Fixed => {
                topic.keyspace == Keyspace::FIXED
                    && topic.removed_ranges() == 0
                    && topic.keyspace.routed_size(topic.key_hash) <= topic.covered_size()
                    && self.ranges.of_topic(id).all(|(_, range)| range.parents.is_empty())
            }
        }
    }
}
