//! Tells apart the topics that have had one name.
//!
//! Kafka clients keep their positions by name. So a topic that takes a name from another one, by whatever command,
//! gets a higher *name epoch*, which they see as its leader epoch. They then ask where their own epoch ended, and go
//! back to the first record, as after a truncation.

use types::codec::Codec;
use types::collections::{SortedMap, SortedSet};
use types::keyspace::KeyHash;
use types::{RaftIndex, TokenRange, TopicId, TopicName};

use super::{Command, Reply, TOMBSTONES_MAX, Topic, TrashStep, Vnode};

/// Kafka's epochs are signed.
const EPOCH_MAX: u32 = i32::MAX.cast_unsigned();

/// What a vnode remembers of a purged topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub(super) struct Tombstone {
    pub(super) index: RaftIndex,
    /// A collision only makes the other name start at a higher epoch.
    name_hash: u32,
    name_epoch: u32,
}

impl Tombstone {
    pub(super) fn new(topic: &Topic, index: RaftIndex) -> Self {
        Self { index, name_hash: hash_of(&topic.name), name_epoch: topic.name_epoch }
    }

    fn next_epoch(&self) -> u32 {
        self.name_epoch.saturating_add(1)
    }
}

/// The lowest unused epochs of purged topics' names, where the tombstone is gone or in another vnode.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct UsedNames {
    pub(super) by_hash: SortedMap<u32, u32>,
    /// Stands for the names that `by_hash` has had no room for, and so applies to every new topic.
    pub(super) floor: u32,
}

impl UsedNames {
    fn get(&self, hash: u32) -> u32 {
        self.by_hash.get(&hash).copied().unwrap_or(0)
    }

    fn raise(&mut self, hash: u32, epoch: u32) {
        let known = self.by_hash.entry(hash).or_default();
        *known = epoch.max(*known);
    }
}

fn hash_of(name: &TopicName) -> u32 {
    KeyHash::Xxh32.of(name.as_str().as_bytes())
}

impl Command {
    /// The topic that takes its name if the command succeeds. An import begins with a creation.
    #[must_use]
    pub fn name_taker(&self) -> Option<TopicId> {
        match self {
            Self::CreateTopic(create) => Some(create.id),
            Self::RestoreTopic(export) | Self::RestoreStaged { export, .. }
                if !export.topic().1.is_trashed() =>
            {
                Some(export.topic().0)
            }
            Self::Trash { topic, step: TrashStep::Undelete { .. } } => Some(*topic),
            _ => None,
        }
    }
}

impl Vnode {
    /// Raises the topic's epoch above those of all others that have had its name.
    ///
    /// One that `was_trashed` ignores the floor, which would send its own consumers back to the first record.
    pub(super) fn on_name_taken(&mut self, id: TopicId, was_trashed: bool) {
        // It lacks tombstones, and gets the resulting row together with the command.
        if self.is_partial {
            return;
        }
        let name = self.stored(id).expect("the command has succeeded").name.clone();
        let hash = hash_of(&name);
        let trashed = self.topics_named(&name).filter(|(other, _)| *other != id);
        let trashed = trashed.map(|(_, topic)| topic.name_epoch);
        let purged = self.tombstones.values().filter(|tombstone| tombstone.name_hash == hash);
        let purged = purged.map(|tombstone| tombstone.name_epoch);
        let lowest_unused = trashed.chain(purged).max().map_or(0, |epoch| epoch.saturating_add(1));
        let floor = if was_trashed { 0 } else { self.used_names.floor };
        let lowest_unused = lowest_unused.max(self.used_names.get(hash)).max(floor);
        let topic = self.tables.topics.get_mut(id).expect("looked up above");
        topic.name_epoch = topic.name_epoch.max(lowest_unused).min(EPOCH_MAX);
    }

    pub(super) fn drop_oldest_tombstone(&mut self) {
        let Some((&id, &oldest)) = self.tombstones.iter().min_by_key(|(_, tombstone)| tombstone.index) else {
            return;
        };
        self.tombstones.remove(&id);
        if self.is_partial {
            return;
        }
        self.used_names.raise(oldest.name_hash, oldest.next_epoch());
        if self.used_names.by_hash.len() > TOMBSTONES_MAX + self.trash_counts().0 {
            self.fold_used_names();
        }
    }

    /// Keeps the names that an undelete may need, here or after a migration.
    pub(super) fn fold_used_names(&mut self) {
        let trashed = self.trash().filter_map(|(_, id)| self.stored(id));
        let trashed: SortedSet<u32> = trashed.map(|topic| hash_of(&topic.name)).collect();
        for (hash, epoch) in std::mem::take(&mut self.used_names.by_hash) {
            if trashed.contains(&hash) || !self.ownership().covers(hash) {
                self.used_names.raise(hash, epoch);
            } else {
                self.used_names.floor = self.used_names.floor.max(epoch);
            }
        }
    }

    /// What `heir` has yet to learn before it takes over these tokens, or a part of that.
    pub(crate) fn used_names_for(&self, heir: &Self, tokens: TokenRange) -> Option<UsedNames> {
        let purged = self.tombstones.values().map(|tombstone| (tombstone.name_hash, tombstone.next_epoch()));
        let all = self.used_names.by_hash.iter().map(|(hash, epoch)| (*hash, *epoch)).chain(purged);
        let news = all.filter(|(hash, epoch)| tokens.covers(*hash) && heir.used_names.get(*hash) < *epoch);
        let mut names = UsedNames { floor: self.used_names.floor, ..UsedNames::default() };
        for (hash, epoch) in news.take(TOMBSTONES_MAX) {
            names.raise(hash, epoch);
        }
        (names.floor > heir.used_names.floor || !names.by_hash.is_empty()).then_some(names)
    }

    pub(super) fn inherit_names(&mut self, names: UsedNames) -> Reply {
        if !self.is_partial {
            self.used_names.floor = self.used_names.floor.max(names.floor);
            for (hash, epoch) in names.by_hash {
                self.used_names.raise(hash, epoch);
            }
        }
        Reply::NamesInherited
    }
}
