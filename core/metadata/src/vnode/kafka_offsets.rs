//! The offsets that Kafka clients commit. Needs machine version 3.
//!
//! A commit sets the group's position, which both protocols read. Beside it, the offset and its metadata are
//! kept as they were sent, because Kafka accepts offsets that no position has: negative or expired ones.
//!
//! Invariants:
//! - A partition number becomes a key span only here. A proposer that has missed a split would otherwise
//!   commit for keys that the consumer never received.
//! - An offset is stored by span, so both halves of a split inherit it. A native commit removes it.
//! - A group's commits on a topic apply in their [`CommitOrder`], or not at all.

use std::collections::BTreeMap;
use std::sync::Arc;

use types::codec::Codec;
use types::{GroupName, KeySpan, TopicId, WallTime, limits};

use super::overlay::{overlay, without};
use super::position::GroupPositions;
use super::{Commit, Refusal, SpanPosition, Vnode};

/// Estimated memory of one stored offset without its metadata, and of an empty table of them.
const OFFSET_BYTES: usize = 96;
const TABLE_BYTES: usize = 640;

/// What a Kafka client has committed for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedOffset {
    pub offset: i64,
    /// Whether the client named a leader epoch. Partitions have only one.
    pub has_leader_epoch: bool,
    /// At most [`CommittedOffset::METADATA_BYTES_MAX`] bytes.
    pub metadata: Arc<str>,
}

types::encode_as!(
    CommittedOffset => (u64, Arc<str>, bool),
    |it| (it.offset.cast_unsigned(), it.metadata.clone(), it.has_leader_epoch),
    |it| (it.1.len() <= Self::METADATA_BYTES_MAX)
        .then(|| Self { offset: it.0.cast_signed(), metadata: it.1, has_leader_epoch: it.2 })
);

impl CommittedOffset {
    pub const METADATA_BYTES_MAX: usize = 4096;

    /// An offset without metadata.
    #[must_use]
    pub fn new(offset: i64) -> Self {
        Self { offset, has_leader_epoch: false, metadata: Arc::default() }
    }

    /// What Kafka reports for a partition without a commit.
    #[must_use]
    pub fn none() -> Self {
        Self::new(-1)
    }

    fn bytes(&self) -> usize {
        OFFSET_BYTES + self.metadata.len()
    }
}

/// The order in which a group's coordinators have accepted its commits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub struct CommitOrder {
    pub coordinator_epoch: u64,
    /// Rises within an epoch.
    pub sequence: u64,
}

/// The part of a [`Commit`] that replaces its positions if it comes from a Kafka client.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct OffsetChanges {
    pub order: CommitOrder,
    /// By partition. `None` deletes the offset.
    pub offsets: BTreeMap<u32, Option<CommittedOffset>>,
}

impl OffsetChanges {
    /// Estimated memory in bytes, which exceeds the encoded size.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.offsets.values().map(|it| it.as_ref().map_or(OFFSET_BYTES, CommittedOffset::bytes)).sum()
    }
}

/// What a group's row has once a Kafka client has committed to it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_valid)]
pub(super) struct KafkaOffsets {
    last: CommitOrder,
    /// Whether only Kafka clients have ever written the row.
    expires: bool,
    /// The sum over `offsets`.
    bytes: u64,
    /// Disjoint, and keyed by the start of the span.
    offsets: BTreeMap<u64, (KeySpan, CommittedOffset)>,
}

impl KafkaOffsets {
    pub(super) fn bytes(&self) -> usize {
        TABLE_BYTES + self.bytes as usize
    }

    pub(super) fn on_native_commit(&mut self, positions: &[SpanPosition]) {
        self.expires = false;
        positions.iter().for_each(|position| self.remove(position.span));
    }

    /// Another cluster's epochs mean nothing, and an old backup must not expire as soon as it is restored.
    pub(super) fn on_restored(&mut self) {
        (self.last, self.expires) = (CommitOrder::default(), false);
    }

    fn last_overlapping(&self, span: KeySpan) -> Option<&(KeySpan, CommittedOffset)> {
        let (_, last) = self.offsets.range(..span.end()).next_back()?;
        (last.0.end() > span.start()).then_some(last)
    }

    fn insert(&mut self, span: KeySpan, offset: CommittedOffset) {
        self.bytes += offset.bytes() as u64;
        self.offsets.insert(span.start(), (span, offset));
    }

    fn remove(&mut self, span: KeySpan) {
        while let Some((stored, offset)) = self.last_overlapping(span).cloned() {
            self.offsets.remove(&stored.start());
            self.bytes -= offset.bytes() as u64;
            if let Some((low, high)) = stored.split().filter(|_| !span.covers(stored)) {
                self.insert(low, offset.clone());
                self.insert(high, offset);
            }
        }
    }

    fn is_valid(&self) -> bool {
        self.offsets.iter().all(|(start, (span, _))| *start == span.start())
            && self.offsets.values().is_sorted_by(|(a, _), (b, _)| a.end() <= b.start())
            && self.bytes == self.offsets.values().map(|(_, offset)| offset.bytes() as u64).sum::<u64>()
    }
}

impl Vnode {
    /// A group's offset in a partition, whichever protocol committed it. `None` if there is none.
    #[must_use]
    pub fn committed_offset(
        &self,
        topic: TopicId,
        group: &GroupName,
        partition: u32,
    ) -> Option<CommittedOffset> {
        let (row, chain) = (self.tables.positions.get(topic, group)?, self.chain(topic, partition)?);
        match row.kafka.as_ref().and_then(|kafka| kafka.last_overlapping(chain.span())) {
            Some((_, sent)) => (*sent != CommittedOffset::none()).then(|| sent.clone()),
            None => {
                Some(CommittedOffset::new(chain.offset_of(&row.positions)?.try_into().unwrap_or(i64::MAX)))
            }
        }
    }

    /// The time of a group's last commit on a topic, if all of them came from Kafka clients.
    #[must_use]
    pub fn expirable_since(&self, topic: TopicId, group: &GroupName) -> Option<WallTime> {
        let row = self.tables.positions.get(topic, group)?;
        row.kafka.as_ref()?.expires.then_some(row.committed_at)
    }

    /// The consumer groups with committed positions that sort after `after`, by name and then topic id.
    pub fn groups_by_name(
        &self,
        after: std::ops::Bound<(GroupName, TopicId)>,
    ) -> impl Iterator<Item = &(GroupName, TopicId)> {
        self.tables.positions.by_name(after)
    }

    pub(super) fn commit_offsets(&mut self, commit: &Commit, changes: OffsetChanges) -> Result<(), Refusal> {
        let (topic, group) =
            (commit.topic, GroupName::new(&commit.group).map_err(|_| Refusal::InvalidGroup)?);
        // The topic's row lists such a group until `ResetGroup` deletes it.
        let must_stay = self.has_been_reset(topic, &group);
        let tables = self.writable_tables(topic)?;
        tables.topics.get(topic).ok_or(Refusal::NoSuchTopic)?;
        let old = tables.positions.get(topic, &group);
        if old.and_then(|row| row.kafka.as_ref()).is_some_and(|kafka| changes.order <= kafka.last) {
            return Err(Refusal::StaleCommit);
        }
        let (mut set, mut deleted, mut sent) = (Vec::new(), Vec::new(), Vec::new());
        for (partition, offset) in changes.offsets {
            let chain = tables.chain(topic, partition).ok_or(Refusal::InvalidPosition)?;
            let offset = offset.or_else(|| must_stay.then(CommittedOffset::none));
            let position =
                chain.position_at(offset.as_ref().map_or(0, |it| it.offset.max(0).cast_unsigned()));
            (if offset.is_some() { &mut set } else { &mut deleted }).push(position);
            sent.push((chain.span(), offset));
        }
        [&mut set, &mut deleted].into_iter().for_each(|it| it.sort_unstable_by_key(|at| at.span.start()));
        let mut positions = without(old.map_or(&[], |row| &row.positions), &deleted);
        let max = limits::CURSOR_POSITIONS_MAX;
        if positions.len() > max || !overlay(&mut positions, &set, max) {
            return Err(Refusal::TooManyPositions);
        }
        let is_new = old.is_none();
        if positions.is_empty() {
            tables.positions.remove(topic, &group);
            return Ok(());
        } else if is_new && tables.positions.group_count(topic) >= limits::GROUPS_PER_TOPIC_MAX {
            return Err(Refusal::TooManyGroups);
        } else if is_new {
            tables.positions.set(topic, group.clone(), GroupPositions::default());
        }
        tables.positions.update(topic, &group, |row| {
            (row.positions, row.committed_at) = (positions, row.committed_at.max(commit.at));
            let kafka = row.kafka.get_or_insert_default();
            (kafka.last, kafka.expires) = (changes.order, kafka.expires || is_new);
            for (span, offset) in sent {
                kafka.remove(span);
                offset.into_iter().for_each(|offset| kafka.insert(span, offset));
            }
        });
        Ok(())
    }
}
