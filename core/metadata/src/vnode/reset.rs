//! Resets and deletions of consumer groups that no earlier read can undo.
//!
//! Each raises the topic's *reset epoch*. A commit carries the epoch in which its consumer started to read,
//! and is refused if its group was reset later. The epochs are in the topic's row, so partial states have
//! them and they outlast a deleted group.

use std::sync::Arc;

use types::codec::Codec;
use types::collections::SortedMap;
use types::{GroupName, ResetEpoch, TopicId, WallTime};

use super::kind::fixed_span;
use super::{Commit, ExpireGroup, Refusal, Reply, SpanPosition, Vnode};
use crate::machine::CappedList;

/// Deleted consumer groups that one topic remembers.
pub(super) const DELETED_GROUPS_MAX: usize = 1024;
/// Skips that one topic remembers. A late commit can undo an older one, which only repeats its record.
const SKIPS_MAX: usize = 1024;
/// What long names may add to each of those lists. They displace only each other.
const EXCESS_BYTES_MAX: usize = 256 * 1024;

/// The last reset of each of a topic's consumer groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Resets(Option<Arc<Table>>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
struct Table {
    epoch: ResetEpoch,
    /// Only groups that exist, which bounds its size.
    reset: SortedMap<GroupName, ResetEpoch>,
    deleted: SortedMap<GroupName, ResetEpoch>,
    /// The position after each skipped record, oldest first.
    skips: Vec<(ResetEpoch, GroupName, SpanPosition)>,
}

impl Resets {
    pub(super) fn capped_list(&self) -> Option<CappedList> {
        let deleted = &self.0.as_ref()?.deleted;
        let entries = deleted.len();
        let bytes = deleted.encoded_len();
        Some(CappedList { name: "deleted_groups", entries, entries_max: DELETED_GROUPS_MAX, bytes })
    }

    fn record(&mut self, group: GroupName, is_deletion: bool) {
        let Table { epoch, reset, deleted, skips } = Arc::make_mut(self.0.get_or_insert_default());
        epoch.0 = epoch.0.saturating_add(1);
        reset.remove(&group);
        deleted.remove(&group);
        skips.retain(|(_, other, _)| *other != group);
        if is_deletion && deleted.len() >= DELETED_GROUPS_MAX {
            let oldest = deleted.values().min().copied();
            deleted.retain(|_, at| Some(*at) != oldest);
        }
        while deleted.keys().map(GroupName::excess_bytes).sum::<usize>() > EXCESS_BYTES_MAX {
            let oldest = deleted.iter().filter(|(name, _)| name.excess_bytes() > 0).map(|(_, at)| *at).min();
            deleted.retain(|_, at| Some(*at) != oldest);
        }
        let table = if is_deletion { deleted } else { reset };
        table.insert(group, *epoch);
    }

    /// Restricts all skips to partition 0, in the topic's first growth.
    pub(super) fn narrow_skips(&mut self) {
        if let Some(table) = &mut self.0 {
            for (.., to) in &mut Arc::make_mut(table).skips {
                to.span = fixed_span(0);
            }
        }
    }

    pub(super) fn record_skip(&mut self, group: GroupName, to: SpanPosition) {
        let Table { epoch, skips, .. } = Arc::make_mut(self.0.get_or_insert_default());
        epoch.0 = epoch.0.saturating_add(1);
        skips.retain(|(_, other, earlier)| *other != group || !to.span.covers(earlier.span));
        if skips.len() >= SKIPS_MAX {
            skips.remove(0);
        }
        while skips.iter().map(|(_, name, _)| name.excess_bytes()).sum::<usize>() > EXCESS_BYTES_MAX
            && let Some(oldest) = skips.iter().position(|(_, name, _)| name.excess_bytes() > 0)
        {
            skips.remove(oldest);
        }
        skips.push((*epoch, group, to));
    }
}

impl Vnode {
    /// The epoch of a read that starts from this state.
    #[must_use]
    pub fn reset_epoch(&self, topic: TopicId) -> ResetEpoch {
        self.resets(topic).map(|table| table.epoch).unwrap_or_default()
    }

    /// The epoch that the group's last reset or deletion began, or zero. Earlier reads cannot commit.
    #[must_use]
    pub fn last_reset(&self, topic: TopicId, group: &GroupName) -> ResetEpoch {
        let last = self.resets(topic).and_then(|table| table.reset.get(group).or(table.deleted.get(group)));
        last.copied().unwrap_or_default()
    }

    /// The epoch that each of the group's skips after `epoch` began, and the position after its record.
    pub fn skips_since(
        &self,
        topic: TopicId,
        group: &GroupName,
        epoch: ResetEpoch,
    ) -> impl Iterator<Item = (ResetEpoch, SpanPosition)> {
        let newest_first = self.resets(topic).into_iter().flat_map(|table| table.skips.iter().rev());
        let later = newest_first.take_while(move |(at, ..)| *at > epoch);
        later.filter(move |(_, other, _)| other == group).map(|(at, _, to)| (*at, *to))
    }

    fn resets(&self, topic: TopicId) -> Option<&Table> {
        self.stored(topic)?.resets.0.as_deref()
    }

    /// Whether the group has been reset since it was last deleted.
    pub(super) fn has_been_reset(&self, topic: TopicId, group: &GroupName) -> bool {
        self.resets(topic).is_some_and(|table| table.reset.contains_key(group))
    }

    pub(super) fn commit_unless_reset(&mut self, mut commit: Commit) -> Result<(), Refusal> {
        self.narrow(commit.topic, &mut commit.positions);
        if self.resets(commit.topic).is_some()
            && let Ok(group) = GroupName::new(&commit.group)
        {
            if commit.reset_epoch < self.last_reset(commit.topic, &group) {
                return Err(Refusal::GroupReset);
            }
            self.keep_skips((commit.topic, &group), commit.reset_epoch, &mut commit.positions);
        }
        self.count_expired(commit, |vnode, mut commit| match commit.kafka.take() {
            Some(changes) => vnode.commit_offsets(&commit, *changes),
            None => vnode.writable_tables(commit.topic)?.commit(commit),
        })
    }

    pub(super) fn reset_group(&mut self, mut to: Commit) -> Result<Reply, Refusal> {
        self.narrow(to.topic, &mut to.positions);
        if let [only] = to.positions[..]
            && self.stored(to.topic).is_some_and(|row| row.is_fixed() && row.partition_count() > 1)
        {
            return self.reset_partition(to, only.range.0 as u32);
        }
        let topic = to.topic;
        let is_deletion = to.positions.is_empty();
        let is_partial = self.is_partial;
        let tables = self.writable_tables(topic)?;
        let group = GroupName::new(&to.group).map_err(|_| Refusal::InvalidGroup)?;
        if !is_partial && is_deletion {
            tables.expire_group(ExpireGroup { topic, group: to.group, idle_since: WallTime(u64::MAX) })?;
        } else if !is_partial {
            tables.commit(to)?;
        }
        tables.topics.get_mut(topic).ok_or(Refusal::NoSuchTopic)?.resets.record(group.clone(), is_deletion);
        self.forget_expired(topic, &group);
        Ok(Reply::GroupReset)
    }

    /// Unlike a reset of the whole group, this keeps the count of lost records, and the offsets that open
    /// transactions hold for other partitions.
    fn reset_partition(&mut self, to: Commit, partition: u32) -> Result<Reply, Refusal> {
        let topic = to.topic;
        let group = GroupName::new(&to.group).map_err(|_| Refusal::InvalidGroup)?;
        if !self.is_partial {
            self.count_expired(to, |vnode, to| vnode.writable_tables(topic)?.commit(to))?;
        }
        self.writable_tables(topic)?;
        let next_epoch = ResetEpoch(self.reset_epoch(topic).0.saturating_add(1));
        self.renew_pending_offsets(topic, &group, next_epoch, partition);
        self.tables.topics.get_mut(topic).ok_or(Refusal::NoSuchTopic)?.resets.record(group, false);
        Ok(Reply::GroupReset)
    }
}
