//! Queries for committed offsets, which any node answers. Changes go through the group's coordinator.

pub use metadata::vnode::CommittedOffset;
use types::collections::{SortedMap, SortedSet};
use types::{GroupName, TopicId, TopicName};

use super::Needs;
use super::groups::NativeGroups;
use crate::api::session::{Operation, Resource};

/// Partitions by topic.
pub type Selection = SortedMap<TopicName, SortedSet<u32>>;
/// One topic's offsets, by partition.
pub type Offsets = SortedMap<u32, CommittedOffset>;

#[derive(Clone, Debug)]
pub enum Request {
    /// Reads the selected offsets of a group, or all of them. Fails unless the answer includes every commit
    /// that has been acknowledged. If a split has interrupted the group, a selected partition without a commit
    /// gets its first retained offset, and is listed in [`Fetched::replays`].
    Fetch { group: GroupName, topics: Option<Selection> },
    /// Lists the visible groups that have offsets and that this node would coordinate. Leaves out those whose
    /// topics' vnodes do not answer.
    Groups,
    /// Finds the visible native members of these groups. `None` finds the groups that have any and that this
    /// node would coordinate, without the members. Leaves out the vnodes that do not answer.
    NativeMembers(Option<SortedSet<GroupName>>),
}

impl Request {
    #[must_use]
    pub fn needs(&self) -> Needs<'_> {
        match self {
            Self::Fetch { group, .. } => Needs::on(Operation::Describe, Resource::Group(group.as_bytes())),
            Self::Groups | Self::NativeMembers(_) => Needs::default(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Fetched(Fetched),
    Groups(Vec<GroupName>),
    NativeMembers(NativeGroups),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fetched {
    /// A partition that is not listed has no offset, or does not exist.
    pub topics: SortedMap<TopicName, Offsets>,
    /// The current one of each of the `topics`.
    pub leader_epochs: SortedMap<TopicName, u32>,
    /// The id of each of the `topics`.
    pub ids: SortedMap<TopicName, TopicId>,
    /// The offsets in `topics` that are no commits. Each needs a [`super::fetch::Request::BeginReplay`].
    pub replays: SortedMap<TopicName, SortedMap<u32, u64>>,
    /// The partitions whose offset an unfinished transaction may change.
    pub unstable: Selection,
    /// The topics that were left out because the session may not see them.
    pub hidden: SortedSet<TopicName>,
    /// Whether the group is a share group. Its offsets are then no commits, and no consumer may start from them.
    pub is_share: bool,
}
