//! The topic table and the commands that remove a topic or bind its policy.

use std::ops::Bound;

use bytes::{Bytes, BytesMut};
use imbl::{OrdMap, OrdSet};
use types::codec::{Codec, Reader, Writer};
use types::collections::SortedMap;
use types::keyspace::KeyHash;
use types::{Keyspace, RangeSeq, TopicId, TopicName, WallTime};

use super::table::{Table, row_bytes};
use super::tables::Tables;
use super::{Life, MigrationId, Refusal, Reply};
use crate::cluster::PolicyName;
use crate::machine::Version;
use crate::sections::Error;

/// A row of the topic table.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Topic {
    /// Unique among the topics that are not trashed.
    pub name: TopicName,
    /// Higher than that of the earlier topics of this name. Kafka clients see it as the leader epoch.
    pub name_epoch: u32,
    /// Changes only in the first growth of a topic that was elastic.
    pub keyspace: Keyspace,
    /// Maps keys to positions. Changes when partitions are added.
    pub key_hash: KeyHash,
    pub life: Life,
    /// The next range number to allocate.
    pub next_range_seq: RangeSeq,
    /// The bound storage policy, which need not be defined.
    pub policy: Option<PolicyName>,
    /// The migration that brought the topic to this vnode. In an export, the migration it was exported for.
    pub last_migration: Option<MigrationId>,
    pub settings: super::Settings,
    /// Whether the topic must leave the location, and stay out of it.
    pub is_recalled: bool,
    pub accepted_losses: super::AcceptedLosses,
    pub(super) doubts: super::doubt::Doubts,
    /// Keeps earlier reads from undoing a consumer group's reset or deletion.
    pub resets: super::Resets,
    /// Like the positions, these are in no partial state.
    pub(super) offset_deletions: super::kafka_offsets::OffsetDeletions,
    pub(super) replays: super::replays::Replays,
    /// The splits that were part of the creation, and so preceded every reader.
    pub(super) initial_splits: u32,
    /// Present while an operator has stopped splits and merges.
    pub pin: Option<Box<super::Attribution>>,
    /// The mark of a fixed topic that was created elastic.
    pub fixed_by: Option<Box<super::Attribution>>,
    /// Follows from the rows until one is removed.
    pub(super) history: super::partitions::History,
    /// Not empty once the topic has had a Kafka transaction.
    pub ledgers: super::Ledgers,
    /// Outlasts [`Life::Following`].
    pub origin: Option<Box<super::Origin>>,
    pub deletions: super::Deletions,
    /// Where the restored records of each range end. Their Kafka producers numbered them for another topic.
    pub restored_ends: SortedMap<types::RangeSeq, types::Offset>,
    /// Present exactly in the topics with an internal name.
    pub(super) coordinator: Option<Box<super::Coordinator>>,
}

impl Topic {
    /// An open topic that has no range yet.
    pub(super) fn new(name: TopicName, keyspace: Keyspace, key_hash: KeyHash) -> Self {
        Self {
            name,
            name_epoch: 0,
            keyspace,
            key_hash,
            life: Life::Open,
            next_range_seq: RangeSeq(0),
            policy: None,
            last_migration: None,
            settings: Default::default(),
            is_recalled: false,
            accepted_losses: super::AcceptedLosses::default(),
            doubts: Default::default(),
            resets: Default::default(),
            offset_deletions: Default::default(),
            replays: Default::default(),
            initial_splits: 0,
            pin: None,
            fixed_by: None,
            history: Default::default(),
            ledgers: Default::default(),
            origin: None,
            deletions: Default::default(),
            restored_ends: Default::default(),
            coordinator: None,
        }
    }
}

/// The topic table, with an index by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Topics {
    by_id: OrdMap<TopicId, Topic>,
    by_name: OrdMap<TopicName, TopicId>,
    pub(super) trash_by_name: OrdSet<(TopicName, TopicId)>,
    pub(super) trash_by_age: OrdSet<(WallTime, TopicId)>,
    pub(super) trashed_leaves: usize,
    /// The topics that accept no appends.
    closed: OrdSet<TopicId>,
    pub(super) with_ledgers: OrdSet<TopicId>,
    /// The XOR of the ids in `by_name`, which are random.
    pub(super) id_digest: u128,
    internal_count: usize,
}

impl Table for Topics {
    const SECTION: u16 = 16;
    const SINCE: Version = Version::FIRST;
    const IS_IN_PARTIAL_STATES: bool = true;

    fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    fn copy_topic(&mut self, from: &Self, topic: TopicId) {
        if let Some(row) = from.get(topic) {
            assert!(self.insert(topic, row.clone()), "the caller looked up both the id and the name");
        }
    }

    fn remove_topic(&mut self, topic: TopicId) {
        self.remove(topic);
    }

    fn bytes_of(&self, topic: TopicId) -> usize {
        self.get(topic).map_or(0, |row| row_bytes(&topic, row))
    }

    fn encode(&self, out: &mut BytesMut) {
        out.put_rows(self.len(), self.iter());
    }

    fn decode(reader: &mut Reader, tables: &mut Tables) -> Result<(), Error> {
        tables.decode_topics(reader)
    }
}

impl Topics {
    pub(super) fn get(&self, id: TopicId) -> Option<&Topic> {
        self.by_id.get(&id)
    }

    pub(super) fn id_of(&self, name: &TopicName) -> Option<TopicId> {
        self.by_name.get(name).copied()
    }

    /// The name of a deleting topic is refused differently, so that no client settles for that topic.
    pub(super) fn check_name_is_free(&self, name: &TopicName) -> Result<(), Refusal> {
        match self.id_of(name) {
            Some(id) if self.by_id[&id].life.is_deleted() => Err(Refusal::Deleting),
            Some(_) => Err(Refusal::AlreadyExists),
            None => Ok(()),
        }
    }

    pub(super) fn closed(&self) -> impl Iterator<Item = (TopicId, Life)> {
        self.closed.iter().map(|id| (*id, self.by_id[id].life))
    }

    /// Sorted by id.
    pub(super) fn iter(&self) -> impl Iterator<Item = (TopicId, &Topic)> {
        self.by_id.iter().map(|(id, topic)| (*id, topic))
    }

    /// Sorted bytewise by name.
    pub(super) fn by_name(&self) -> impl Iterator<Item = (TopicId, &Topic)> {
        self.by_name.values().map(|id| (*id, &self.by_id[id]))
    }

    /// The topics whose name is at least `first`, sorted bytewise.
    pub(super) fn by_name_from(&self, first: &str) -> impl Iterator<Item = (TopicId, &Topic)> + use<'_> {
        let ids = self.by_name.range::<_, str>((Bound::Included(first), Bound::Unbounded));
        ids.map(|(_, id)| (*id, &self.by_id[id]))
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Trashed topics do not count against any limit.
    pub(super) fn live_count(&self) -> usize {
        self.by_name.len()
    }

    /// Whether another topic has a name that this one needs.
    pub(super) fn conflicts_with(&self, topic: &Topic) -> bool {
        !topic.is_trashed() && self.by_name.contains_key(&topic.name)
    }

    pub(super) fn internal_count(&self) -> usize {
        self.internal_count
    }

    /// Adds a topic. Returns `false` and changes nothing if the id or name is in use.
    pub(super) fn insert(&mut self, id: TopicId, topic: Topic) -> bool {
        let free = !self.by_id.contains_key(&id) && !self.conflicts_with(&topic);
        if free {
            self.internal_count += usize::from(topic.name.is_internal());
            self.closed.extend((!topic.life.accepts_appends()).then_some(id));
            self.with_ledgers.extend((!topic.ledgers.is_empty()).then_some(id));
            if let Life::Trashed { at, leaves, .. } = topic.life {
                self.trash_by_name.insert((topic.name.clone(), id));
                self.trash_by_age.insert((at, id));
                self.trashed_leaves += leaves as usize;
            } else {
                self.by_name.insert(topic.name.clone(), id);
                self.id_digest ^= id.0;
            }
            self.by_id.insert(id, topic);
        }
        free
    }

    /// The caller must not change the name or the stage, which are indexed.
    pub(super) fn get_mut(&mut self, id: TopicId) -> Option<&mut Topic> {
        self.by_id.get_mut(&id)
    }

    /// Changes indexed fields. The name must be free if the topic leaves the trash.
    pub(super) fn update(&mut self, id: TopicId, change: impl FnOnce(&mut Topic)) {
        let Some(mut topic) = self.remove(id) else { return };
        change(&mut topic);
        assert!(self.insert(id, topic), "the caller looked up the name");
    }

    pub(super) fn remove(&mut self, id: TopicId) -> Option<Topic> {
        let topic = self.by_id.remove(&id)?;
        if let Life::Trashed { at, leaves, .. } = topic.life {
            self.trash_by_name.remove(&(topic.name.clone(), id));
            self.trash_by_age.remove(&(at, id));
            self.trashed_leaves -= leaves as usize;
        } else {
            self.by_name.remove(&topic.name);
            self.id_digest ^= id.0;
        }
        self.closed.remove(&id);
        self.with_ledgers.remove(&id);
        self.internal_count -= usize::from(topic.name.is_internal());
        Some(topic)
    }
}

impl Tables {
    pub(super) fn delete_topic(&mut self, id: TopicId) -> Result<Reply, Refusal> {
        self.topics.get(id).ok_or(Refusal::NoSuchTopic)?;
        Ok(Reply::TopicDeleted { segments: self.remove_topic(id) })
    }

    /// Sets or clears a topic's policy binding. Policies live in the cluster state, so their existence is not
    /// checked here.
    pub(super) fn bind_topic_policy(&mut self, id: TopicId, name: Option<Bytes>) -> Result<Reply, Refusal> {
        let topic = self.topics.get_mut(id).ok_or(Refusal::NoSuchTopic)?;
        let policy = name.map(|name| PolicyName::new(&name)).transpose();
        topic.policy = policy.map_err(|_| Refusal::InvalidPolicy)?;
        Ok(Reply::PolicyBound)
    }
}
