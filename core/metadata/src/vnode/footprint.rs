//! The one admission check for commands that add topics or ranges.
//!
//! The limits belong to the cluster and come from a node's memory, neither of which a vnode knows. So the proposer
//! puts a *ceiling* before its command: the largest footprint that this vnode may have. The vnode checks it when it
//! applies the entry, which also covers requests that are concurrent or come through different nodes.
//!
//! ```text
//! entry = [version:u16 CEILING:u16 topics:u64 ranges:u64] command
//! ```
//!
//! The trash is part of the footprint. A creation therefore never displaces a deleted topic, and an undelete
//! needs no room.

use bytes::{Bytes, BytesMut};
use types::codec::{Codec, Reader};
use types::{TopicName, limits};

use super::{Command, Refusal, Vnode};
use crate::machine::{Envelope, Version};

/// Stands in place of a command's number.
const CEILING: u16 = 0x8000;

/// A number of topics, and of ranges that have no children.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
pub struct Footprint {
    pub topics: u64,
    pub ranges: u64,
}

impl Footprint {
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            topics: self.topics.saturating_add(other.topics),
            ranges: self.ranges.saturating_add(other.ranges),
        }
    }

    #[must_use]
    pub fn minus(self, other: Self) -> Self {
        Self {
            topics: self.topics.saturating_sub(other.topics),
            ranges: self.ranges.saturating_sub(other.ranges),
        }
    }

    #[must_use]
    pub fn divided_by(self, divisor: u64) -> Self {
        Self { topics: self.topics / divisor, ranges: self.ranges / divisor }
    }

    /// Refuses a `growth` that would take this footprint above `ceiling`.
    pub fn admit(self, growth: Self, ceiling: Self) -> Result<(), Refusal> {
        let room = ceiling.minus(self);
        if growth.topics > room.topics {
            Err(Refusal::TopicLimit)
        } else if growth.ranges > room.ranges {
            Err(Refusal::RangeLimit)
        } else {
            Ok(())
        }
    }
}

impl Command {
    /// Like [`encode`](Self::encode), but the vnode refuses to grow beyond `ceiling`.
    #[must_use]
    pub fn encode_within(&self, ceiling: Footprint) -> Bytes {
        let mut out = BytesMut::new();
        Envelope::write_header(Version::FIRST, CEILING, &mut out);
        ceiling.encode_to(&mut out);
        out.extend_from_slice(&self.encode());
        out.freeze()
    }
}

/// Removes the ceiling from the start of an entry, if it has one.
pub(super) fn take_ceiling(entry: &mut Bytes) -> Option<Footprint> {
    let envelope = Envelope::decode(entry).ok()?;
    if envelope.kind != CEILING || envelope.version != Version::FIRST {
        return None;
    }
    let mut reader = Reader::new(envelope.body);
    let ceiling = reader.read().ok()?;
    *entry = reader.take(reader.remaining()).ok()?;
    Some(ceiling)
}

impl Vnode {
    #[must_use]
    pub fn footprint(&self) -> Footprint {
        let (trashed_topics, trashed_ranges) = self.trash_counts();
        Footprint {
            topics: (self.topic_count() + trashed_topics) as u64,
            ranges: (self.leaf_count() + trashed_ranges) as u64,
        }
    }

    /// What `command` would add, or `None` if no such command needs admission. Migrations only move topics, and the
    /// coordinators' topics are few.
    ///
    /// A repeated creation or growth adds nothing, so that a full cluster still says that it has happened.
    #[must_use]
    pub fn growth_by(&self, command: &Command) -> Option<Footprint> {
        let ranges = |count: usize| Footprint { topics: 0, ranges: count as u64 };
        let topic_with = |count: usize| Footprint { topics: 1, ..ranges(count) };
        Some(match command {
            Command::CreateTopic(create) => {
                let is_new =
                    TopicName::new(&create.name).is_ok_and(|name| self.topic_by_name(&name).is_none());
                let count = create.ranges as usize;
                if is_new && count <= limits::ACTIVE_RANGES_PER_TOPIC_MAX {
                    topic_with(count)
                } else {
                    ranges(0)
                }
            }
            Command::RestoreTopic(export) | Command::RestoreStaged { export, .. }
                if self.stored(export.topic().0).is_some() =>
            {
                ranges(0)
            }
            Command::RestoreTopic(export) | Command::RestoreStaged { export, .. } => {
                topic_with(export.ranges().filter(|(_, range)| range.is_leaf()).count())
            }
            Command::AddPartitions { topic, total, .. }
            | Command::GrowTopic { topic, total, .. }
            | Command::GrowMirror { topic, total, .. }
            | Command::GrowImport { topic, total, .. } => {
                ranges((*total as usize).saturating_sub(self.leaf_count_of(*topic)))
            }
            Command::SplitRange { .. } | Command::ForceSplit { .. } | Command::SplitByLoad { .. } => {
                ranges(1)
            }
            _ => return None,
        })
    }

    pub(super) fn execute_within(
        &mut self,
        command: Command,
        ceiling: Option<Footprint>,
    ) -> Result<super::Reply, Refusal> {
        // A partial state gets only the commands that the complete one has accepted.
        if !self.is_partial()
            && let Some(ceiling) = ceiling
            && let Some(growth) = self.growth_by(&command)
        {
            self.footprint().admit(growth, ceiling)?;
        }
        self.execute(command)
    }
}
