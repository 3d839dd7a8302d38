//! Gives new ranges their automatic assignments in the entry that creates them.
//!
//! A vnode does not know the cluster's nodes. So the proposer puts a *layout* before a command that creates, grows or
//! restores a topic. The commands themselves are those of release 0.5.
//!
//! ```text
//! entry = [version:u16 LAYOUT:u16 layout] [ceiling] command
//! ```

use bytes::{Bytes, BytesMut};
use types::codec::{Codec, Reader};
use types::{NodeId, RangeId, RangeSeq, TopicId};

use super::segment::is_valid_replica_set;
use super::tables::Tables;
use super::{AutoAssignment, Command, Scope};
use crate::machine::{Envelope, Version};

/// Stands in place of a command's number.
const LAYOUT: u16 = 0x8001;

/// Replica sets, each with its preferred leader first. The new ranges take them in turn, starting over at the end.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_valid)]
pub struct Layout {
    sets: Vec<Vec<NodeId>>,
}

impl Layout {
    /// Keeps the entry of a very wide topic small.
    pub const SETS_MAX: usize = 4096;

    /// `None` unless there are 1 to [`SETS_MAX`](Self::SETS_MAX) valid replica sets.
    #[must_use]
    pub fn new(sets: Vec<Vec<NodeId>>) -> Option<Self> {
        Some(Self { sets }).filter(Self::is_valid)
    }

    /// Puts this before an encoded command. A vnode below machine version 6 refuses the result.
    #[must_use]
    pub fn prefix(&self, entry: &[u8]) -> Bytes {
        let mut out = BytesMut::new();
        Envelope::write_header(Version::RELEASE_0_6, LAYOUT, &mut out);
        self.encode_to(&mut out);
        out.extend_from_slice(entry);
        out.freeze()
    }

    fn is_valid(&self) -> bool {
        (1..=Self::SETS_MAX).contains(&self.sets.len())
            && self.sets.iter().all(|set| is_valid_replica_set(set))
    }
}

/// Removes the layout from the start of an entry, if it has one.
pub(super) fn take_layout(entry: &mut Bytes) -> Option<Layout> {
    let envelope = Envelope::decode(entry).ok()?;
    if envelope.kind != LAYOUT || envelope.version != Version::RELEASE_0_6 {
        return None;
    }
    let mut reader = Reader::new(envelope.body);
    let layout = reader.read().ok()?;
    *entry = reader.take(reader.remaining()).ok()?;
    Some(layout)
}

/// The ranges that a command is about to add to its topic.
#[derive(Clone, Copy, Debug)]
pub(super) struct NewRanges {
    topic: TopicId,
    first: RangeSeq,
}

impl Tables {
    /// Call this before `command` runs.
    pub(super) fn new_ranges_of(&self, command: &Command) -> Option<NewRanges> {
        let (Scope::Creates(_, topic) | Scope::Client(topic)) = command.scope() else { return None };
        let first = self.topics.get(topic).map_or(RangeSeq(0), |row| row.next_range_seq);
        Some(NewRanges { topic, first })
    }

    /// Assigns the new ranges that have no children and no assignment, in the order of their keys.
    pub(super) fn lay_out(&mut self, new: NewRanges, layout: &Layout) {
        let mut unassigned: Vec<RangeId> = Vec::new();
        for (id, range) in self.ranges.leaves(new.topic) {
            if id.seq >= new.first && range.assignment.is_none() && self.automatic.get(id).is_none() {
                unassigned.push(id);
            }
        }
        for (id, set) in unassigned.into_iter().zip(layout.sets.iter().cycle()) {
            self.automatic.insert(id, AutoAssignment::new(set.clone()).expect("a layout's sets are valid"));
        }
    }
}
