//! The fields that machine version 3 added to the topic row.
//!
//! To add one, declare it here. Its default must mean what version 2 did, and only a vnode at version 3 may
//! give it another value. Tables in which all of them have their defaults keep the encoding of version 2.

use std::collections::BTreeMap;

use types::codec::Codec;

use super::partitions::History;
use super::tables::Tables;
use super::{Export, Topic, TopicState};
use crate::machine::Version;

/// The version that introduced extensions.
pub(super) const VERSION: Version = Version(3);

/// More fields of a [`Topic`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct TopicExtension {
    pub settings: super::Settings,
    /// Keeps earlier reads from undoing a consumer group's reset or deletion.
    pub resets: super::Resets,
    /// Like the positions, these are in no partial state.
    pub(super) offset_deletions: super::kafka_offsets::OffsetDeletions,
    pub(super) replays: super::replays::Replays,
    /// The splits that were part of the creation, and so preceded every reader.
    pub(super) initial_splits: u32,
    /// Present while the topic is pinned.
    pub pin: Option<Box<super::Pin>>,
    /// Outlasts the pin, as the records of Kafka producers do.
    pub(super) was_pinned: bool,
    /// Follows from the rows until one is removed, so version 2 has it too.
    pub(super) history: History,
    /// Not empty once the topic has had a Kafka transaction.
    pub ledgers: super::Ledgers,
    pub import: Option<Box<super::Import>>,
    pub deletions: super::Deletions,
    /// Where the restored records of each range end. Their Kafka producers numbered them for another topic.
    pub restored_ends: BTreeMap<types::RangeSeq, types::Offset>,
    /// Present exactly in the topics with an internal name.
    pub(super) coordinator: Option<Box<super::Coordinator>>,
}

impl Tables {
    /// Whether the rows hold anything that version 2 cannot represent.
    pub(super) fn is_extended(&self) -> bool {
        let is_plain = |topic: &Topic| {
            let mut plain = TopicExtension::default();
            plain.history.clone_from(&topic.ext.history);
            topic.ext == plain
                && !topic.is_fixed()
                && topic.removed_ranges() == 0
                && [TopicState::Active, TopicState::Sealed].contains(&topic.state)
        };
        self.positions.usage().offset_bytes > 0
            || !self.pending_offsets.is_empty()
            || self.positions.iter().any(|(.., row)| row.expired != Default::default())
            || self.topics.iter().any(|(_, topic)| !is_plain(topic))
            || self.ranges.iter().any(|(_, range)| range.compaction.is_some())
            || self.ranges.iter().any(|(_, range)| range.start > types::Offset::ZERO)
            || self.segments.sum().remote > 0
            || self.segments.iter().any(|(_, segment)| segment.summary().is_some())
    }

    pub(super) fn forget_offset_deletions(&mut self) {
        let used = self.topics.iter().filter(|(_, topic)| topic.ext.offset_deletions != Default::default());
        for id in Vec::from_iter(used.map(|(id, _)| id)) {
            self.topics.get_mut(id).expect("listed above").ext.offset_deletions = Default::default();
        }
    }

    /// The lowest machine version that can hold the rows.
    pub(super) fn version(&self) -> Version {
        if self.is_extended() { VERSION } else { Version::FIRST }
    }
}

impl Export {
    /// The lowest machine version of a vnode that accepts this export.
    #[must_use]
    pub fn version(&self) -> Version {
        self.tables.version()
    }
}
