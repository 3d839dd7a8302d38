//! The trash: deleted topics whose rows are kept for a while.
//!
//! A trashed topic has no entry in the index of names.
//!
//! Invariants:
//! - No command of a client changes a trashed topic.
//! - A command that was decided before an undelete neither trashes nor purges the topic after it.
//! - An undeleted topic has no active segment, so a primary that missed the deletion cannot write to it.
//! - Only a forced undelete returns a topic to Kafka consumers that may have lost their place in it.

use types::codec::Codec;
use types::collections::SortedMap;
use types::{GroupName, NodeId, TopicId, TopicName, WallTime};

use super::tables::Tables;
use super::{Export, Life, Refusal, Reply, Topic, TransactionKey, Vnode};

/// Transaction outcomes that one topic stores.
const OUTCOMES_MAX: usize = 1 << 18;

/// What a topic's row says about its deletions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Deletions {
    /// The deletion in progress skips the trash, even if its request has timed out.
    pub purges: bool,
    /// How many were undone.
    pub undone: u64,
    pub(super) undone_at: WallTime,
    /// The transactions that ended while the ranges accepted no markers, and whether each has committed.
    pub outcomes: SortedMap<TransactionKey, bool>,
    /// Another topic has had the name since the deletion. Kafka consumers keep their positions by name.
    pub was_name_reused: bool,
    /// See [`TrashStep::HideOffsets`].
    has_hidden_offsets: bool,
}

/// One step of [`Command::Trash`](super::Command::Trash). `undone` is the proposer's view of [`Deletions::undone`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum TrashStep {
    /// Frees the name of a fenced topic.
    Enter { undone: u64, at: WallTime } = 0,
    /// Removes a trashed or fenced topic.
    Purge { undone: u64 } = 1,
    /// Returns a trashed topic to its former state.
    Undelete { undone: u64, at: WallTime, forces: bool } = 2,
    /// Takes the place of a transaction's markers, and ends its pending offsets. Idempotent.
    EndTransaction { transaction: TransactionKey, is_commit: bool, at: WallTime } = 3,
    /// Precedes an answer to a Kafka client that leaves out its group's offsets in this topic. A consumer does not
    /// ask again after an undelete, but follows `auto.offset.reset`. Idempotent.
    HideOffsets { undone: u64 } = 4,
}

impl Export {
    /// Gives a trashed topic a whole period in the trash, so that an old backup's is not purged at once.
    pub fn restart_trash_period(&mut self, now: WallTime) {
        self.tables.restart_trash_period(self.topic().0, now);
    }
}

impl Vnode {
    #[must_use]
    pub fn is_trashed(&self, id: TopicId) -> bool {
        self.stored(id).is_some_and(Topic::is_trashed)
    }

    /// The trashed topics, oldest first.
    pub fn trash(&self) -> impl Iterator<Item = (WallTime, TopicId)> {
        self.tables.topics.trash_by_age.iter().copied()
    }

    /// The trashed topics from `first` on, sorted by name and id.
    pub fn trash_from(&self, first: Option<(TopicName, TopicId)>) -> impl Iterator<Item = (TopicId, &Topic)> {
        use std::ops::Bound::{Included, Unbounded};
        let keys = self.tables.topics.trash_by_name.range((first.map_or(Unbounded, Included), Unbounded));
        keys.filter_map(|(_, id)| Some((*id, self.stored(*id)?)))
    }

    /// The topic with this name, and the trashed ones that had it.
    pub fn topics_named(&self, name: &TopicName) -> impl Iterator<Item = (TopicId, &Topic)> + use<'_> {
        let live = self.topic_by_name(name);
        let name = name.clone();
        let trashed = self.trash_from(Some((name.clone(), TopicId(0))));
        live.into_iter().chain(trashed.take_while(move |(_, topic)| topic.name == name))
    }

    /// The number of trashed topics, and of their leaf ranges.
    #[must_use]
    pub fn trash_counts(&self) -> (usize, usize) {
        (self.tables.topics.trash_by_age.len(), self.tables.topics.trashed_leaves)
    }

    /// The sealed bytes of the topic's replicas on `node`. `None` if it has no replica there.
    #[must_use]
    pub fn bytes_on(&self, node: NodeId, topic: TopicId) -> Option<u64> {
        self.tables
            .segments
            .totals_on(node, topic)
            .map(|it| u64::try_from(it.sealed_bytes).unwrap_or(u64::MAX))
    }

    /// The trashed topics that need [`TrashStep::HideOffsets`] before `group` receives its offsets in `name`, each
    /// with its [`Deletions::undone`].
    pub fn offsets_to_hide(
        &self,
        name: &TopicName,
        group: &GroupName,
    ) -> impl Iterator<Item = (TopicId, u64)> {
        let is_taken = self.topic_by_name(name).is_some();
        self.topics_named(name).filter(|(_, topic)| topic.is_trashed()).filter_map(move |(id, topic)| {
            let Deletions { undone, was_name_reused, has_hidden_offsets, .. } = topic.deletions;
            let has_offsets = self.tables.positions.get(id, group).is_some()
                || !self.unstable_partitions(id, group).is_empty();
            let needs_force =
                has_hidden_offsets || (is_taken || was_name_reused) && self.has_kafka_commit(id, group);
            (has_offsets && !needs_force).then_some((id, undone))
        })
    }

    /// A partial state has no groups, so it accepts every undelete that its vnode has accepted.
    fn consumers_may_skip(&self, id: TopicId) -> bool {
        self.stored(id).map(|topic| &topic.deletions).is_some_and(|it| {
            it.has_hidden_offsets
                || it.was_name_reused && self.groups_of(id).any(|group| self.has_kafka_commit(id, group))
        })
    }

    /// However a topic got its name, it passes here before a trashed one can have that name back.
    pub(super) fn begin_deletion(&mut self, id: TopicId, purges: bool) -> Result<Reply, Refusal> {
        let namesakes = self.stored(id).into_iter().flat_map(|topic| self.topics_named(&topic.name));
        let earlier = namesakes.filter(|(_, it)| it.is_trashed() && !it.deletions.was_name_reused);
        let earlier = Vec::from_iter(earlier.map(|(id, _)| id));
        earlier.iter().try_for_each(|it| self.writable_tables(*it).map(drop))?;
        let reply = self.writable_tables(id)?.begin_deletion(id, purges)?;
        for id in earlier {
            self.tables.topics.update(id, |topic| topic.deletions.was_name_reused = true);
        }
        Ok(reply)
    }

    pub(super) fn trash_step(&mut self, id: TopicId, step: TrashStep) -> Result<Reply, Refusal> {
        let is_unsafe =
            matches!(step, TrashStep::Undelete { forces: false, .. }) && self.consumers_may_skip(id);
        let tables = self.writable_tables(id)?;
        let topic = tables.topics.get(id).ok_or(Refusal::NoSuchTopic)?;
        let life = topic.life;
        let current = topic.deletions.undone;
        match (step, life) {
            (_, Life::Following | Life::Open | Life::Sealed) => Err(Refusal::DeletionChanged),
            (TrashStep::Enter { undone, at }, Life::Deleting { was }) if undone == current => {
                let leaves = u32::try_from(tables.ranges.leaf_count(id)).unwrap_or(u32::MAX);
                tables.set_life(id, Life::Trashed { was, at, leaves });
                Ok(Reply::TopicAltered)
            }
            (TrashStep::Purge { undone }, _) if undone == current => self.delete_topic(id),
            (TrashStep::Undelete { undone, at, .. }, Life::Trashed { .. }) if undone == current => {
                if is_unsafe {
                    Err(Refusal::ConsumersMaySkip)
                } else {
                    tables.undelete(id, at)
                }
            }
            (TrashStep::HideOffsets { undone }, Life::Trashed { .. }) if undone == current => {
                tables.topics.update(id, |topic| topic.deletions.has_hidden_offsets = true);
                Ok(Reply::TopicAltered)
            }
            (TrashStep::EndTransaction { transaction, is_commit, at }, _) => {
                let outcomes = &mut tables.topics.get_mut(id).expect("looked up above").deletions.outcomes;
                if outcomes.len() >= OUTCOMES_MAX {
                    return Err(Refusal::TopicTooLarge);
                }
                outcomes.insert(transaction, is_commit);
                self.end_pending_offsets((id, None), transaction, is_commit, at);
                Ok(Reply::TopicAltered)
            }
            _ => Err(Refusal::DeletionChanged),
        }
    }
}

impl Tables {
    pub(super) fn undelete(&mut self, id: TopicId, at: WallTime) -> Result<Reply, Refusal> {
        let topic = self.topics.get(id).ok_or(Refusal::NoSuchTopic)?;
        self.topics.check_name_is_free(&topic.name)?;
        if self.segments.totals(id).active > 0 {
            return Err(Refusal::SegmentActive);
        }
        let life = topic.life.undeleted();
        let Deletions { undone, mut outcomes, .. } = topic.deletions.clone();
        let ledgers = || self.ranges.leaves(id).filter_map(|(id, range)| Some((self.ledger(id)?, range)));
        if ledgers().all(|(ledger, range)| ledger.through == range.sealed_end) {
            let open = ledgers().flat_map(|(ledger, _)| &ledger.open);
            let open = open.map(|it| TransactionKey { producer: it.producer, number: it.number });
            outcomes = open.filter_map(|key| Some((key, *outcomes.get(&key)?))).collect();
        }
        self.topics.update(id, |topic| {
            let undone = undone.saturating_add(1);
            topic.deletions = Deletions { undone, undone_at: at, outcomes, ..Deletions::default() };
        });
        self.set_life(id, life);
        Ok(Reply::TopicAltered)
    }

    pub(super) fn restart_trash_period(&mut self, id: TopicId, now: WallTime) {
        if let Ok(Life::Trashed { was, leaves, .. }) = self.life(id) {
            self.set_life(id, Life::Trashed { was, at: now, leaves });
        }
    }
}
