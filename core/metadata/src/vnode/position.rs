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

use bytes::Bytes;
use imbl::OrdMap;
use types::codec::Codec;
use types::{GroupName, ResetEpoch, TopicId, WallTime, limits};

use super::overlay::overlay;
use super::tables::Tables;
use super::{Refusal, Reply, SpanPosition};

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
    /// The epoch in which the consumer started to read.
    #[codec(absent = ResetEpoch::ZERO)]
    pub reset_epoch: ResetEpoch,
}

impl Commit {
    /// A commit that precedes every reset.
    #[must_use]
    pub fn new(topic: TopicId, group: Bytes, positions: Vec<SpanPosition>, at: WallTime) -> Self {
        Self { topic, group, positions, at, reset_epoch: ResetEpoch::ZERO }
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
}

/// The size of a set of committed positions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PositionUsage {
    pub groups: usize,
    /// Span positions, summed over the groups.
    pub positions: usize,
}

impl PositionUsage {
    /// Estimated memory in bytes, assuming the longest group names.
    #[must_use]
    pub fn bytes(self) -> usize {
        self.groups * (limits::GROUP_NAME_BYTES_MAX + 128) + self.positions * size_of::<SpanPosition>()
    }

    fn subtract(&mut self, group: &GroupPositions) {
        self.groups -= 1;
        self.positions -= group.positions.len();
    }
}

/// The committed position table.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Positions {
    by_topic: OrdMap<TopicId, OrdMap<GroupName, Arc<GroupPositions>>>,
    usage: PositionUsage,
}

impl Positions {
    pub(super) fn usage(&self) -> PositionUsage {
        self.usage
    }

    pub(super) fn group_count(&self, topic: TopicId) -> usize {
        self.by_topic.get(&topic).map_or(0, OrdMap::len)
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

    pub(super) fn set(
        &mut self,
        topic: TopicId,
        group: GroupName,
        committed: impl Into<Arc<GroupPositions>>,
    ) {
        let committed = committed.into();
        self.usage.groups += 1;
        self.usage.positions += committed.positions.len();
        if let Some(replaced) = self.by_topic.entry(topic).or_default().insert(group, committed) {
            self.usage.subtract(&replaced);
        }
    }

    pub(super) fn copy_topic(&mut self, from: &Self, topic: TopicId) {
        for (group, committed) in from.by_topic.get(&topic).into_iter().flatten() {
            self.set(topic, group.clone(), committed.clone());
        }
    }

    pub(super) fn remove_topic(&mut self, topic: TopicId) {
        for (_, removed) in self.by_topic.remove(&topic).into_iter().flatten() {
            self.usage.subtract(&removed);
        }
    }

    fn remove(&mut self, topic: TopicId, group: &GroupName) {
        if let Some(groups) = self.by_topic.get_mut(&topic) {
            if let Some(removed) = groups.remove(group) {
                self.usage.subtract(&removed);
            }
            if groups.is_empty() {
                self.by_topic.remove(&topic);
            }
        }
    }
}

impl Tables {
    pub(super) fn commit(&mut self, commit: Commit) -> Result<(), Refusal> {
        let Commit { topic, group, positions, at, .. } = commit;
        if self.topics.get(topic).is_none() {
            return Err(Refusal::NoSuchTopic);
        }
        let group = GroupName::new(&group).map_err(|_| Refusal::InvalidGroup)?;
        if !self.are_valid_positions(topic, &positions) {
            return Err(Refusal::InvalidPosition);
        }
        if positions.is_empty() {
            return Ok(());
        }
        let merge_into = |committed: &mut GroupPositions| {
            if !overlay(&mut committed.positions, &positions, limits::CURSOR_POSITIONS_MAX) {
                return Err(Refusal::TooManyPositions);
            }
            committed.committed_at = committed.committed_at.max(at);
            Ok(())
        };
        let groups = self.positions.by_topic.get_mut(&topic);
        let group_count = groups.as_ref().map_or(0, |groups| groups.len());
        if let Some(existing) = groups.and_then(|groups| groups.get_mut(&group)).map(Arc::make_mut) {
            self.positions.usage.positions -= existing.positions.len();
            let merged = merge_into(existing);
            self.positions.usage.positions += existing.positions.len();
            return merged;
        }
        if group_count >= limits::GROUPS_PER_TOPIC_MAX {
            return Err(Refusal::TooManyGroups);
        }
        let mut committed = GroupPositions::default();
        merge_into(&mut committed)?;
        self.positions.set(topic, group, committed);
        Ok(())
    }

    pub(super) fn expire_group(&mut self, expire: ExpireGroup) -> Result<Reply, Refusal> {
        if self.topics.get(expire.topic).is_none() {
            return Err(Refusal::NoSuchTopic);
        }
        let group = GroupName::new(&expire.group).map_err(|_| Refusal::InvalidGroup)?;
        let committed = self.positions.get(expire.topic, &group).ok_or(Refusal::NoSuchGroup)?;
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
