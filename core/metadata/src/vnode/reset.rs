//! Resets and deletions of consumer groups that no earlier read can undo.
//!
//! Each raises the topic's *reset epoch*. A commit carries the epoch in which its consumer started to read,
//! and is refused if its group was reset later. The epochs are in the topic's row, so partial states have
//! them and they outlast a deleted group.
//!
//! The row lists only the last deletions. One that it has forgotten still refuses the earlier reads:
//! - A read from before the topic's *horizon* creates no group. No forgotten deletion is later than that epoch.
//! - A group's own row has a *floor*: the horizon at its creation, or its name's deletion if that was forgotten since.
//!   The deletions of other groups never raise it.

use std::sync::Arc;

use types::codec::Codec;
use types::collections::SortedMap;
use types::{GroupName, ResetEpoch, TopicId, WallTime};

use super::kind::fixed_span;
use super::tables::Tables;
use super::{Commit, ExpireGroup, Refusal, Reply, SpanPosition, Vnode};
use crate::machine::CappedList;

/// Deleted consumer groups that one topic remembers.
pub(super) const DELETED_GROUPS_MAX: usize = 1024;
/// Skips that one topic remembers. A late commit can undo an older one, which only repeats its record.
const SKIPS_MAX: usize = 1024;
/// What long names may add to each of those lists. They displace only each other.
pub(super) const EXCESS_BYTES_MAX: usize = 256 * 1024;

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

    /// Returns the deletions that it forgets to make room.
    fn record(&mut self, group: GroupName, is_deletion: bool) -> Vec<(GroupName, ResetEpoch)> {
        let Table { epoch, reset, deleted, skips } = Arc::make_mut(self.0.get_or_insert_default());
        epoch.0 = epoch.0.saturating_add(1);
        reset.remove(&group);
        deleted.remove(&group);
        skips.retain(|(_, other, _)| *other != group);
        let mut forgotten = Vec::new();
        if is_deletion && deleted.len() >= DELETED_GROUPS_MAX {
            forgotten.extend(take_oldest(deleted, |_| true));
        }
        while deleted.keys().map(GroupName::excess_bytes).sum::<usize>() > EXCESS_BYTES_MAX {
            forgotten.extend(take_oldest(deleted, |name| name.excess_bytes() > 0));
        }
        let table = if is_deletion { deleted } else { reset };
        table.insert(group, *epoch);
        forgotten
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

fn take_oldest(
    deleted: &mut SortedMap<GroupName, ResetEpoch>,
    is_candidate: fn(&GroupName) -> bool,
) -> Option<(GroupName, ResetEpoch)> {
    let (oldest, _) = deleted.iter().filter(|(name, _)| is_candidate(name)).min_by_key(|(_, at)| **at)?;
    let oldest = oldest.clone();
    deleted.remove_entry(&oldest)
}

impl Tables {
    /// The latest epoch that a forgotten deletion of this name can have begun.
    pub(super) fn horizon(&self, topic: TopicId, group: &GroupName) -> ResetEpoch {
        let table = self.topics.get(topic).and_then(|row| row.resets.0.as_deref());
        // Each deletion takes an epoch. A few of them are enough to displace a long name.
        let remembered = if group.excess_bytes() > 0 { 0 } else { DELETED_GROUPS_MAX as u64 };
        ResetEpoch(table.map_or(0, |table| table.epoch.0.saturating_sub(remembered)))
    }

    fn delete_group(&mut self, topic: TopicId, group: &GroupName) -> Result<(), Refusal> {
        if self.share_runs(topic, group).is_some() {
            self.positions.remove(topic, group);
            return Ok(());
        }
        let group = group.as_bytes().to_vec().into();
        self.expire_group(&ExpireGroup { topic, group, idle_since: WallTime(u64::MAX) }).map(drop)
    }

    pub(super) fn record_reset(
        &mut self,
        topic: TopicId,
        group: GroupName,
        is_deletion: bool,
    ) -> Result<(), Refusal> {
        let resets = &mut self.topics.get_mut(topic).ok_or(Refusal::NoSuchTopic)?.resets;
        for (forgotten, deleted_at) in resets.record(group, is_deletion) {
            self.positions.update(topic, &forgotten, |row| row.floor = deleted_at);
            self.pending_offsets.remove_before(topic, &forgotten, deleted_at);
        }
        Ok(())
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

    /// The oldest epoch whose reads can commit for the group. Unlike [`last_reset`](Self::last_reset), it covers
    /// forgotten deletions. A partial state does not know the group's floor, and may answer with a later epoch.
    #[must_use]
    pub fn oldest_valid_epoch(&self, topic: TopicId, group: &GroupName) -> ResetEpoch {
        let last_reset = self.last_reset(topic, group);
        if last_reset > ResetEpoch::ZERO {
            return last_reset;
        }
        let row = self.tables.positions.get(topic, group);
        row.map_or_else(|| self.tables.horizon(topic, group), |row| row.floor)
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
            // Held offsets must commit at any age. A deletion removes them when it is forgotten.
            let was_held = commit.kafka.as_ref().is_some_and(|changes| changes.transaction.is_some());
            let oldest = if was_held {
                self.last_reset(commit.topic, &group)
            } else {
                self.oldest_valid_epoch(commit.topic, &group)
            };
            if commit.reset_epoch < oldest {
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
            tables.delete_group(topic, &group)?;
        } else if !is_partial {
            tables.commit(to)?;
        }
        tables.record_reset(topic, group.clone(), is_deletion)?;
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
        self.tables.record_reset(topic, group, false)?;
        Ok(Reply::GroupReset)
    }
}
