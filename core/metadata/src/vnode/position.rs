//! Committed positions of consumer groups.
//!
//! A group has a sorted list of disjoint span positions per topic. Each says that, for the keys in its span,
//! the group has consumed all ancestors of the named range, and that range up to the offset. Uncovered keys
//! are read from the beginning. Splits and merges therefore change no position.
//!
//! A commit replaces only the spans it covers, and the last write wins. Members with different assignments
//! never overwrite each other.
//!
//! Positions are stored in canonical form (see `overlay`), so fragments coalesce once their offsets agree
//! again.

use std::ops::Bound;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use imbl::{OrdMap, OrdSet};
use types::codec::{Codec, Reader, Writer};
use types::collections::SortedMap;
use types::{GroupName, KeySpan, Offset, RangeId, ResetEpoch, TopicId, WallTime, limits};

use super::added_partitions::Marks;
use super::expired::{Expired, within};
use super::kafka_offsets::{KafkaOffsets, OffsetChanges};
use super::kind::fixed_span;
use super::overlay::overlay;
use super::share_locks::ShareLocks;
use super::share_runs::ShareRuns;
use super::share_section::ShareIndex;
use super::table::Table;
use super::tables::Tables;
use super::{Refusal, Reply, SpanPosition, Topic};
use crate::machine::Version;
use crate::sections::{Error, Sections, put_section};

/// A commit by one consumer group on one topic.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Commit {
    pub topic: TopicId,
    /// The unvalidated group name.
    pub group: Bytes,
    /// Sorted and disjoint. Spans that are not covered keep their position.
    pub positions: Vec<SpanPosition>,
    /// The proposer's clock, used to expire idle groups.
    pub at: WallTime,
    /// The epoch in which the consumer started to read, or a Kafka coordinator accepted the commit.
    pub reset_epoch: ResetEpoch,
    /// Takes the place of `positions`.
    pub kafka: Option<Box<OffsetChanges>>,
}

impl Commit {
    /// A commit that precedes every reset.
    #[must_use]
    pub fn new(topic: TopicId, group: Bytes, positions: Vec<SpanPosition>, at: WallTime) -> Self {
        Self { topic, group, positions, at, reset_epoch: ResetEpoch::ZERO, kafka: None }
    }
}

/// Arguments of [`Command::ExpireGroup`](super::Command::ExpireGroup).
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct ExpireGroup {
    pub topic: TopicId,
    pub group: Bytes,
    /// A group that committed at or after this time is kept, so that a concurrent commit wins.
    pub idle_since: WallTime,
}

/// A consumer group's committed positions on one topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub(super) struct GroupPositions {
    /// The highest timestamp of any commit.
    pub(super) committed_at: WallTime,
    /// At least one, in canonical form.
    pub(super) positions: Vec<SpanPosition>,
    pub(super) kafka: Option<Box<KafkaOffsets>>,
    pub(super) expired: Expired,
    /// Earlier reads may be those of a deleted group of this name. It is stored in [`Positions::FLOOR_SECTION`].
    #[codec(absent = ResetEpoch::ZERO)]
    pub(super) floor: ResetEpoch,
    /// Set in the row of a share group. It is stored in [`Positions::SHARE_SECTION`].
    #[codec(absent = None)]
    pub(super) share: Option<Box<ShareRuns>>,
    /// The added partitions in which it has yet to commit. They are stored in [`Positions::MARK_SECTION`].
    #[codec(absent = Marks::default())]
    pub(super) marks: Marks,
}

impl GroupPositions {
    /// A copy in which no position or run is beyond the end that `end_of` returns for its range in `tables`.
    /// It has no locks.
    pub(super) fn rewound(
        &self,
        tables: &Tables,
        topic: TopicId,
        end_of: impl Fn(RangeId) -> Option<Offset>,
    ) -> Self {
        let rewind = |at: &SpanPosition| {
            let next = end_of(RangeId { topic, seq: at.range }).filter(|end| *end < at.next)?;
            Some(SpanPosition { next, ..*at })
        };
        let mut row = self.clone();
        let moved = self.positions.iter().filter_map(rewind).collect::<Vec<_>>();
        row.merge(&moved, self.committed_at).expect("the group has committed the same spans before");
        if let Some(share) = &mut row.share {
            share.cut(|span| tables.surviving_end(topic, span, &end_of));
            share.extension.locks = ShareLocks::default();
        }
        row
    }

    /// Whether every key of `span` has a position.
    pub(super) fn has_position_for(&self, span: KeySpan) -> bool {
        within(&self.positions, span).map(|at| at.span.size()).sum::<u64>() == span.size()
    }

    /// Whether a Kafka client finds an offset in any partition. A deleted one may have left its position behind.
    pub(super) fn has_offsets(&self) -> bool {
        let Some(kafka) = &self.kafka else { return true };
        self.positions.iter().any(|at| !kafka.is_blank(at.span))
    }

    pub(super) fn is_transactional(&self) -> bool {
        self.kafka.as_ref().is_some_and(|kafka| kafka.is_transactional)
    }

    /// Restricts a row from before the topic's first growth to partition 0, where the slowest key decides.
    pub(super) fn narrow(&mut self, topic: &Topic) {
        let is_old = self.positions.iter().any(|at| topic.predates_growth(at));
        if is_old && let Some(&slowest) = self.positions.iter().min_by_key(|at| at.next) {
            if let Some(share) = &mut self.share {
                // After a forced recovery, the keys may have made different progress.
                if self.positions.len() > 1 {
                    share.remove(slowest.span);
                }
                share.narrow(slowest.span, fixed_span(0));
            }
            self.positions = vec![SpanPosition { span: fixed_span(0), ..slowest }];
            if let Some(kafka) = &mut self.kafka {
                kafka.narrow();
            }
        }
    }

    pub(super) fn merge(&mut self, positions: &[SpanPosition], at: WallTime) -> Result<(), Refusal> {
        if !overlay(&mut self.positions, positions, limits::CURSOR_POSITIONS_MAX) {
            return Err(Refusal::TooManyPositions);
        }
        self.committed_at = self.committed_at.max(at);
        self.kafka.iter_mut().for_each(|kafka| kafka.on_native_commit(positions));
        for position in positions {
            self.marks.clear(position.span);
        }
        if let Some(share) = &mut self.share {
            for position in positions {
                share.remove(position.span);
            }
        }
        Ok(())
    }

    /// The encoded size of the row and its key. Every commit needs it, so it visits no position.
    fn row_bytes(&self, group: &GroupName) -> usize {
        let positions = self.positions.first().map_or(0, Codec::encoded_len) * self.positions.len();
        let kafka = self.kafka.as_deref().map_or(0, KafkaOffsets::encoded_bytes);
        let key = TopicId::BYTES_MIN + group.encoded_len();
        let floor = if self.floor > ResetEpoch::ZERO { key + self.floor.encoded_len() } else { 0 };
        let share = self.share.as_ref().map_or(0, |share| key + share.encoded_bytes());
        let marks = if self.marks.is_empty() { 0 } else { key + self.marks.encoded_bytes() };
        let extension = self.extension().map_or(0, |extension| key + extension.encoded_bytes());
        let redelivered = self.redelivered().map_or(0, |redelivered| key + redelivered.encoded_bytes());
        key + Self::BYTES_MIN + positions + kafka + floor + share + marks + extension + redelivered
    }

    fn offset_bytes(&self) -> usize {
        self.kafka.as_deref().map_or(0, KafkaOffsets::bytes)
            + self.share.as_deref().map_or(0, ShareRuns::bytes)
            + self.marks.bytes()
    }
}

/// The size of a set of committed positions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PositionUsage {
    pub groups: usize,
    /// Span positions, summed over the groups.
    pub positions: usize,
    /// Estimated memory of Kafka's offsets, their metadata, marks, the runs of share groups and long group names.
    pub offset_bytes: usize,
}

impl PositionUsage {
    /// Estimated memory in bytes, assuming the longest native group names.
    #[must_use]
    pub fn bytes(self) -> usize {
        self.groups * (limits::GROUP_NAME_BYTES_MAX + 128)
            + self.positions * size_of::<SpanPosition>()
            + self.offset_bytes
    }

    fn add(&mut self, name: &GroupName, group: &GroupPositions) {
        self.groups += 1;
        self.positions += group.positions.len();
        self.offset_bytes += group.offset_bytes() + name.excess_bytes();
    }

    fn subtract(&mut self, name: &GroupName, group: &GroupPositions) {
        self.groups -= 1;
        self.positions -= group.positions.len();
        self.offset_bytes -= group.offset_bytes() + name.excess_bytes();
    }
}

/// The committed position table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Positions {
    by_topic: OrdMap<TopicId, OrdMap<GroupName, Arc<GroupPositions>>>,
    /// An index, because a Kafka group spans topics.
    by_name: OrdSet<(GroupName, TopicId)>,
    usage: PositionUsage,
    /// The encoded size of each topic's rows. No entry is zero.
    bytes: OrdMap<TopicId, usize>,
    shares: ShareIndex,
}

impl Positions {
    pub(super) fn usage(&self) -> PositionUsage {
        self.usage
    }

    pub(super) fn shares(&self) -> &ShareIndex {
        &self.shares
    }

    pub(super) fn group_count(&self, topic: TopicId) -> usize {
        self.by_topic.get(&topic).map_or(0, OrdMap::len)
    }

    /// How much of [`limits::GROUPS_PER_TOPIC_MAX`] the topic has used. Large groups count as several.
    pub(super) fn group_load(&self, topic: TopicId) -> usize {
        const BYTES_PER_GROUP: usize = limits::POSITION_BYTES_PER_TOPIC_MAX / limits::GROUPS_PER_TOPIC_MAX;
        self.group_count(topic).max(self.bytes_of(topic) / BYTES_PER_GROUP)
    }

    /// Whether the topic refuses new groups. The existing ones can always commit.
    pub(super) fn is_full(&self, topic: TopicId) -> bool {
        self.group_load(topic) >= limits::GROUPS_PER_TOPIC_MAX
    }

    fn on_row_resized(&mut self, topic: TopicId, before: usize, after: usize) {
        if before == after {
            return;
        }
        match self.bytes_of(topic) + after - before {
            0 => self.bytes.remove(&topic),
            bytes => self.bytes.insert(topic, bytes),
        };
    }

    pub(super) fn get(&self, topic: TopicId, group: &GroupName) -> Option<&GroupPositions> {
        self.by_topic.get(&topic)?.get(group).map(Arc::as_ref)
    }

    /// Sorted by topic id and group name.
    pub(super) fn iter(&self) -> impl Iterator<Item = (TopicId, &GroupName, &GroupPositions)> {
        self.by_topic
            .iter()
            .flat_map(|(topic, groups)| groups.iter().map(|(name, committed)| (*topic, name, &**committed)))
    }

    /// Groups with a position on the topic, in byte order.
    pub(super) fn groups(&self, topic: TopicId) -> impl Iterator<Item = &GroupName> {
        self.by_topic.get(&topic).into_iter().flat_map(OrdMap::keys)
    }

    /// The groups of all topics that sort after `after`, by topic id and then name.
    pub(super) fn groups_after(
        &self,
        after: Option<&(TopicId, GroupName)>,
    ) -> impl Iterator<Item = (TopicId, &GroupName)> {
        let rest = after.and_then(|(topic, group)| {
            let groups =
                self.by_topic.get(topic)?.range::<_, GroupName>((Bound::Excluded(group), Bound::Unbounded));
            Some(groups.map(|(name, _)| (*topic, name)))
        });
        let others = after.map_or(Bound::Unbounded, |(topic, _)| Bound::Excluded(*topic));
        let others = self.by_topic.range((others, Bound::Unbounded));
        let others = others.flat_map(|(topic, groups)| groups.keys().map(|name| (*topic, name)));
        rest.into_iter().flatten().chain(others)
    }

    pub(super) fn by_name(
        &self,
        from: Bound<(GroupName, TopicId)>,
    ) -> impl Iterator<Item = &(GroupName, TopicId)> {
        self.by_name.range((from, Bound::Unbounded))
    }

    /// Changes a group's row, if it has one.
    pub(super) fn update<T>(
        &mut self,
        topic: TopicId,
        group: &GroupName,
        change: impl FnOnce(&mut GroupPositions) -> T,
    ) -> Option<T> {
        let row = Arc::make_mut(self.by_topic.get_mut(&topic)?.get_mut(group)?);
        self.usage.subtract(group, row);
        self.shares.subtract(topic, group, row);
        let before = row.row_bytes(group);
        let result = change(row);
        let after = row.row_bytes(group);
        self.usage.add(group, row);
        self.shares.add(topic, group, row);
        self.on_row_resized(topic, before, after);
        Some(result)
    }

    pub(super) fn set(
        &mut self,
        topic: TopicId,
        group: GroupName,
        committed: impl Into<Arc<GroupPositions>>,
    ) {
        let committed = committed.into();
        let before = self.get(topic, &group).map_or(0, |row| row.row_bytes(&group));
        self.on_row_resized(topic, before, committed.row_bytes(&group));
        self.usage.add(&group, &committed);
        self.by_name.insert((group.clone(), topic));
        let groups = self.by_topic.entry(topic).or_default();
        if let Some(replaced) = groups.get(&group) {
            self.usage.subtract(&group, replaced);
            self.shares.subtract(topic, &group, replaced);
        }
        self.shares.add(topic, &group, &committed);
        groups.insert(group, committed);
    }

    pub(super) fn remove(&mut self, topic: TopicId, group: &GroupName) {
        let before = self.get(topic, group).map_or(0, |row| row.row_bytes(group));
        self.on_row_resized(topic, before, 0);
        self.by_name.remove(&(group.clone(), topic));
        if let Some(groups) = self.by_topic.get_mut(&topic) {
            if let Some(removed) = groups.remove(group) {
                self.usage.subtract(group, &removed);
                self.shares.subtract(topic, group, &removed);
            }
            if groups.is_empty() {
                self.by_topic.remove(&topic);
            }
        }
    }
}

/// The groups' floors.
impl Positions {
    /// Holds those above zero, which few topics have.
    pub(super) const FLOOR_SECTION: u16 = 22;

    pub(super) fn put_floor_section(&self, out: &mut BytesMut) {
        let with_floor = || self.iter().filter(|(.., row)| row.floor > ResetEpoch::ZERO);
        let count = with_floor().count();
        if count > 0 {
            let rows = with_floor().map(|(topic, group, row)| ((topic, group.clone()), &row.floor));
            put_section(out, Self::FLOOR_SECTION, |out| out.put_rows(count, rows));
        }
    }

    pub(super) fn read_floor_section(&mut self, sections: &Sections) -> Result<(), Error> {
        if sections.get(Self::FLOOR_SECTION).is_none() {
            return Ok(());
        }
        let floors: SortedMap<(TopicId, GroupName), ResetEpoch> = sections.read(Self::FLOOR_SECTION)?;
        if floors.is_empty() {
            return Err(Error::Inconsistent("a section has no rows"));
        }
        for ((topic, group), floor) in floors {
            if floor == ResetEpoch::ZERO || self.get(topic, &group).is_none() {
                return Err(Error::Inconsistent("a floor is zero or has no group"));
            }
            self.update(topic, &group, |row| row.floor = floor);
        }
        Ok(())
    }
}

impl Table for Positions {
    const SECTION: u16 = 19;
    const SINCE: Version = Version::FIRST;
    const IS_IN_PARTIAL_STATES: bool = false;

    fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    fn copy_topic(&mut self, from: &Self, topic: TopicId) {
        for (group, committed) in from.by_topic.get(&topic).into_iter().flatten() {
            self.set(topic, group.clone(), committed.clone());
        }
    }

    fn remove_topic(&mut self, topic: TopicId) {
        self.bytes.remove(&topic);
        for (group, removed) in self.by_topic.remove(&topic).into_iter().flatten() {
            self.usage.subtract(&group, &removed);
            self.shares.subtract(topic, &group, &removed);
            self.by_name.remove(&(group, topic));
        }
    }

    fn bytes_of(&self, topic: TopicId) -> usize {
        self.bytes.get(&topic).copied().unwrap_or(0)
    }

    fn encode(&self, out: &mut BytesMut) {
        let rows = self.iter().map(|(topic, group, row)| ((topic, group.clone()), row));
        out.put_rows(self.by_name.len(), rows);
    }

    fn decode(reader: &mut Reader, tables: &mut Tables) -> Result<(), Error> {
        tables.decode_positions(reader)
    }
}

impl Tables {
    /// The row of a group that is created now, still without positions.
    pub(super) fn new_group(&self, topic: TopicId, group: &GroupName) -> GroupPositions {
        GroupPositions { floor: self.horizon(topic, group), ..GroupPositions::default() }
    }

    pub(super) fn commit(&mut self, commit: Commit) -> Result<(), Refusal> {
        let Commit { topic, group, positions, at, .. } = commit;
        if self.topics.get(topic).is_none() {
            return Err(Refusal::NoSuchTopic);
        }
        let group = GroupName::new(&group).map_err(|_| Refusal::InvalidGroup)?;
        self.check_not_share(topic, &group)?;
        if !self.are_valid_positions(topic, &positions) {
            return Err(Refusal::InvalidPosition);
        }
        if positions.is_empty() {
            return Ok(());
        }
        if let Some(merged) = self.positions.update(topic, &group, |row| row.merge(&positions, at)) {
            return merged;
        }
        if self.positions.is_full(topic) {
            return Err(Refusal::TooManyGroups);
        }
        let mut committed = self.new_group(topic, &group);
        committed.merge(&positions, at)?;
        self.positions.set(topic, group, committed);
        Ok(())
    }

    pub(super) fn expire_group(&mut self, expire: &ExpireGroup) -> Result<Reply, Refusal> {
        if self.topics.get(expire.topic).is_none() {
            return Err(Refusal::NoSuchTopic);
        }
        let group = GroupName::new(&expire.group).map_err(|_| Refusal::InvalidGroup)?;
        let committed = self.positions.get(expire.topic, &group).ok_or(Refusal::NoSuchGroup)?;
        self.check_not_share(expire.topic, &group)?;
        if committed.committed_at >= expire.idle_since {
            return Err(Refusal::GroupNotIdle);
        }
        self.positions.remove(expire.topic, &group);
        Ok(Reply::GroupExpired)
    }

    /// Whether the positions are sorted and disjoint, and each is within the range it names.
    pub(super) fn are_valid_positions(&self, topic: TopicId, positions: &[SpanPosition]) -> bool {
        let ordered = positions.is_sorted_by(|a, b| a.span.end() <= b.span.start());
        ordered && positions.iter().all(|position| self.is_valid_position(topic, position))
    }
}
