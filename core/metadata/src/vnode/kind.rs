//! Elastic and fixed topics, and how an elastic one becomes fixed.
//!
//! A Kafka producer chooses the partition itself, so it writes only to fixed topics. An elastic topic that has only
//! ever had one range becomes fixed in two steps:
//!
//! ```text
//! elastic   range 0: [0, 65536)
//! marked    range 0: [0, 65536)                 no span has changed, so this can be undone
//! grown     range 0: [0, 1)   range 1: [1, 2)   like a topic that was created fixed
//! ```
//!
//! Invariants:
//! - A range of an elastic topic holds no key outside its span.
//! - A range of a fixed topic has neither parents nor children, and range `p` is partition `p`.
//! - A position from before the first growth says nothing about the added partitions.

use types::codec::Codec;
use types::keyspace::KeyHash;
use types::{KeySpan, Keyspace, NodeId, RangeId, RangeSeq, TopicId, WallTime};

use super::assignment::for_new_partitions;
use super::tables::Tables;
use super::{LocalReplica, Range, Refusal, Reply, SpanPosition, Topic, Vnode};

const ROOT: RangeSeq = RangeSeq(0);

/// What a batch shows about a range other than its topic's first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub enum RangeKind {
    /// It comes from a split or a merge.
    Elastic = 0,
    Partition = 1,
}

/// Who made a change, and when.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Attribution {
    /// The name of an authenticated user.
    pub user: String,
    /// The proposer's clock.
    pub at: WallTime,
}

impl Attribution {
    pub(super) fn recovery(at: WallTime) -> Self {
        Self { user: "(recovery)".to_owned(), at }
    }
}

impl Topic {
    /// Whether the ranges are Kafka's kind of partitions, which can be added but neither split nor merge.
    #[must_use]
    pub fn is_fixed(&self) -> bool {
        self.fixed_by.is_some() || self.has_partition_slots()
    }

    /// Whether partition `p` has the span `[p, p + 1)`. That holds for every fixed topic, except one that was
    /// elastic and has not grown yet.
    #[must_use]
    pub fn has_partition_slots(&self) -> bool {
        matches!(self.key_hash, KeyHash::Murmur2 { .. })
    }

    /// Whether the topic is fixed, or has only ever had one range. Once this is false, it stays so.
    #[must_use]
    pub fn can_be_fixed(&self) -> bool {
        self.has_partition_slots() || self.next_range_seq == RangeSeq(1)
    }

    /// Whether a range can split without force.
    #[must_use]
    pub fn can_split(&self) -> bool {
        !self.is_fixed() && self.pin.is_none() && self.life.accepts_appends()
    }

    /// Whether splits since the topic's creation have given it more than `partitions`.
    #[must_use]
    pub fn has_split_beyond(&self, partitions: u32) -> bool {
        let seen = partitions.max(self.initial_splits.saturating_add(1));
        !self.is_fixed() && self.partition_count() > seen as usize
    }

    /// The number of key positions, from 0, that the topic's ranges cover.
    #[must_use]
    pub fn covered_size(&self) -> u64 {
        if self.has_partition_slots() {
            self.next_range_seq.0.min(Keyspace::FIXED.size())
        } else {
            self.keyspace.size()
        }
    }

    /// Whether [`Command::AddPartitions`](super::Command::AddPartitions) would succeed.
    pub fn check_growth(&self, total: u64) -> Result<(), Refusal> {
        if self.mirror().is_some() { Err(Refusal::Importing) } else { self.check_total(total) }
    }

    fn check_total(&self, total: u64) -> Result<(), Refusal> {
        if !self.can_be_fixed() {
            Err(Refusal::NotFixed)
        } else if !self.life.accepts_appends() {
            Err(Refusal::Sealed)
        } else if total <= self.partition_count() as u64 || total > Keyspace::FIXED.size() {
            Err(Refusal::InvalidPartitions)
        } else {
            Ok(())
        }
    }

    /// Whether the position has a span that range 0 lost in the topic's first growth.
    #[must_use]
    pub fn predates_growth(&self, at: &SpanPosition) -> bool {
        self.has_grown_from_elastic() && at.range == ROOT && at.span != fixed_span(0)
    }

    /// Restricts a cursor from before the first growth to partition 0. Returns whether it was one.
    pub fn narrow(&self, positions: &mut [SpanPosition]) -> bool {
        match positions {
            [at] if self.predates_growth(at) && at.span.start() == 0 => {
                at.span = fixed_span(0);
                true
            }
            _ => false,
        }
    }

    fn has_grown_from_elastic(&self) -> bool {
        self.fixed_by.is_some() && self.has_partition_slots()
    }
}

/// The span of a fixed topic's partition.
pub(super) fn fixed_span(number: u64) -> KeySpan {
    KeySpan::new(number, number + 1).expect("a single position is an aligned block")
}

impl Vnode {
    /// [`Topic::narrow`] by id.
    pub fn narrow(&self, topic: TopicId, positions: &mut [SpanPosition]) -> bool {
        self.tables.topics.get(topic).is_some_and(|row| row.narrow(positions))
    }

    /// What a recovery has inferred from replicas about the kind of a topic whose surviving row was `old`.
    #[must_use]
    pub fn describe_inferred_kind(&self, topic: TopicId, old: &Topic) -> Option<String> {
        if !old.can_be_fixed() || old.has_partition_slots() {
            return None;
        }
        let new = self.stored(topic)?;
        let change = match (new.is_fixed(), new.next_range_seq > old.next_range_seq) {
            (true, true) => "been given partitions, and not split",
            (false, true) => "split, and not been given partitions",
            (true, false) if !old.is_fixed() => "become fixed, because it has Kafka batches",
            _ => return None,
        };
        Some(format!("{}: its kind; it is taken to have {change}", new.label(topic)))
    }
}

impl Tables {
    pub(super) fn make_fixed(&mut self, id: TopicId, by: Attribution) -> Result<Reply, Refusal> {
        let topic = self.topics.get_mut(id).ok_or(Refusal::NoSuchTopic)?;
        if topic.is_fixed() {
            return Ok(Reply::TopicAltered);
        }
        if !topic.can_be_fixed() {
            return Err(Refusal::NotFixed);
        }
        if !topic.life.accepts_appends() {
            return Err(Refusal::Sealed);
        }
        let user = by.user.clone();
        topic.fixed_by = Some(Box::new(by));
        Ok(Reply::TopicFixed { topic: id, user })
    }

    pub(super) fn make_elastic(&mut self, id: TopicId) -> Result<Reply, Refusal> {
        let topic = self.topics.get_mut(id).ok_or(Refusal::NoSuchTopic)?;
        if topic.has_partition_slots() || self.ranges.assignment(RangeId { topic: id, seq: ROOT }).is_some() {
            return Err(Refusal::Fixed);
        }
        let has_offsets = self.pending_offsets.has_topic(id);
        if topic.is_fixed() && (has_offsets || !topic.ledgers.is_empty()) {
            return Err(Refusal::Transactional);
        }
        topic.fixed_by = None;
        Ok(Reply::TopicAltered)
    }

    pub(super) fn add_partitions(
        &mut self,
        id: TopicId,
        total: u64,
        by: Attribution,
        assignments: Vec<Vec<NodeId>>,
    ) -> Result<Reply, Refusal> {
        self.topics.get(id).ok_or(Refusal::NoSuchTopic)?.check_growth(total)?;
        self.grow(id, total, by, assignments)
    }

    /// Also adds partitions to a topic that is importing.
    pub(super) fn grow(
        &mut self,
        id: TopicId,
        total: u64,
        by: Attribution,
        assignments: Vec<Vec<NodeId>>,
    ) -> Result<Reply, Refusal> {
        let topic = self.topics.get(id).ok_or(Refusal::NoSuchTopic)?;
        topic.check_total(total)?;
        let assignments = for_new_partitions(assignments, total as usize - topic.partition_count())?;
        let key_hash = KeyHash::murmur2(total).ok_or(Refusal::InvalidPartitions)?;
        let reply = self.make_fixed(id, by)?;
        let topic = self.topics.get_mut(id).expect("looked up above");
        let count = topic.partition_count() as u64;
        let is_first_growth = !topic.has_partition_slots();
        topic.key_hash = key_hash;
        if is_first_growth {
            topic.keyspace = Keyspace::FIXED;
            topic.resets.narrow_skips();
            topic.replays.narrow();
            // The index of leaves has only the start of the span, which stays.
            self.ranges.get_mut(RangeId { topic: id, seq: ROOT }).expect("it is the only range").span =
                fixed_span(0);
            // Pending offsets are stored by partition number, and get their span when they commit.
            self.narrow_positions(id);
        }
        for number in count..total {
            let added = self.add_range(id, Range::new(fixed_span(number), Vec::new()));
            self.jump_added_partition(added);
        }
        self.assign_from(id, count, assignments);
        Ok(reply)
    }

    /// Restricts the stored positions that predate the topic's first growth to partition 0.
    pub(super) fn narrow_positions(&mut self, id: TopicId) {
        let Some(topic) = self.topics.get(id).filter(|topic| topic.has_grown_from_elastic()) else { return };
        for group in Vec::from_iter(self.positions.groups(id).cloned()) {
            self.positions.update(id, &group, |row| row.narrow(topic));
        }
    }

    pub(super) fn set_pin(&mut self, id: TopicId, pin: Option<Attribution>) -> Result<Reply, Refusal> {
        let topic = self.topics.get_mut(id).ok_or(Refusal::NoSuchTopic)?;
        let allows_splits = pin.is_none() && topic.pin.is_some() && !topic.is_fixed();
        if allows_splits && self.pending_offsets.has_topic(id) {
            return Err(Refusal::Transactional);
        }
        if topic.pin.is_some() != pin.is_some() {
            topic.pin = pin.map(Box::new);
        }
        Ok(Reply::TopicAltered)
    }

    /// Redoes the lost mark of a topic with Kafka batches. Call this after its lost ranges are back: a batch in
    /// range 0 may have preceded `MakeElastic` and a split.
    pub(super) fn recover_mark(&mut self, id: TopicId, replica: &LocalReplica, now: WallTime) {
        if replica.has_kafka_batch {
            _ = self.make_fixed(id, Attribution::recovery(now));
        }
    }

    /// Redoes the lost `MakeFixed` or `MakeElastic` that must have preceded the replica's range.
    pub(super) fn recover_kind(&mut self, id: RangeId, replica: &LocalReplica, now: WallTime) {
        match replica.range_kind.filter(|_| id.seq != ROOT) {
            Some(RangeKind::Partition) => _ = self.make_fixed(id.topic, Attribution::recovery(now)),
            // Pending offsets are no obstacle here: the end of their transaction is lost too.
            Some(RangeKind::Elastic) => {
                if let Some(topic) = self.topics.get_mut(id.topic)
                    && !topic.has_partition_slots()
                    && topic.ledgers.is_empty()
                {
                    topic.fixed_by = None;
                }
            }
            None => {}
        }
    }

    /// Redoes the lost `AddPartitions` that has created a range of a fixed topic.
    pub(super) fn recover_partition(&mut self, id: RangeId, now: WallTime) {
        if self.topics.get(id.topic).is_some_and(Topic::is_fixed) {
            _ = self.grow(id.topic, id.seq.0.saturating_add(1), Attribution::recovery(now), Vec::new());
        }
    }

    /// Checks the invariants of a decoded topic.
    pub(super) fn fits_kind(&self, id: TopicId, topic: &Topic) -> bool {
        if !topic.is_fixed() {
            return true;
        }
        topic.can_be_fixed()
            && (topic.keyspace == Keyspace::FIXED || !topic.has_partition_slots())
            && topic.removed_ranges() == 0
            && topic.keyspace.routed_size(topic.key_hash) <= topic.covered_size()
            && self.ranges.of_topic(id).all(|(_, range)| range.parents.is_empty())
    }
}
