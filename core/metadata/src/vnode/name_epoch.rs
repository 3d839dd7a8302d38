//! Tells apart the topics that have had one name.
//!
//! Kafka clients keep their positions by name. So a topic that takes a name from another one, by whatever command,
//! gets a higher *name epoch*, which they see as its leader epoch. They then ask where their own epoch ended, and go
//! back to the first record, as after a truncation.

use types::codec::Codec;
use types::keyspace::KeyHash;
use types::{RaftIndex, TopicId, TopicName};

use super::{Command, Topic, TrashStep, Vnode};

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
    pub(super) fn on_name_taken(&mut self, id: TopicId) {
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
        let topic = self.tables.topics.get_mut(id).expect("looked up above");
        topic.name_epoch = topic.name_epoch.max(lowest_unused).min(EPOCH_MAX);
    }
}
