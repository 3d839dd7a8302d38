//! Reads and changes the *rows* of share groups: a group's start offsets on one topic. Any node answers these.

use types::collections::{SortedMap, SortedSet};
use types::mirror::FinishedRuns;
use types::{Codec, GroupName, TopicId, TopicName};

use super::fetch::Target;
use super::{Access, Needs};
use crate::api::session::{Operation, Resource};

/// Offsets by partition.
pub type Starts = SortedMap<u32, u64>;

#[derive(Clone, Debug)]
pub enum Request {
    /// Asks every vnode for the rows under this name.
    Rows(GroupName),
    /// The share groups with rows that this node would coordinate, visible or not. Leaves out those whose topics'
    /// vnodes do not answer.
    Groups,
    OnRow(Row, Op),
}

#[derive(Clone, Debug)]
pub struct Row {
    pub group: GroupName,
    pub topic: TopicName,
    /// If set, no other topic of this name will do.
    pub id: Option<TopicId>,
}

#[derive(Clone, Debug)]
pub enum Op {
    /// Answered with [`Reply::Found`]. With `may_be_stale`, it may find a row that has just been deleted.
    Find { may_be_stale: bool },
    /// Answered with [`Reply::Progress`]. The sender checks that the user may describe the group.
    Describe { with_runs: bool },
    /// Succeeds without a change if the row exists.
    Create(Starts),
    /// Moves these partitions of a row that exists. The sender keeps members out meanwhile.
    Reset(Starts),
    /// The sender keeps members out meanwhile.
    Delete,
}

impl Request {
    #[must_use]
    pub fn needs(&self) -> Needs<'_> {
        let (row, op) = match self {
            Self::Rows(group) => return Needs::on(Operation::Describe, Resource::Group(group.as_bytes())),
            Self::Groups => return Needs::default(),
            Self::OnRow(row, op) => (row, op),
        };
        let access = match op {
            Op::Find { .. } | Op::Describe { .. } => Access::Topic(Operation::Describe),
            Op::Create(_) | Op::Reset(_) => Access::ConsumeAs(row.group.as_bytes()),
            Op::Delete => Access::DeleteOffsets(row.group.as_bytes()),
        };
        Needs { leader: true, id: row.id, ..Needs::topic(&row.topic, access) }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Failed(Error),
    Rows(Rows),
    Groups(SortedSet<GroupName>),
    Found(Found),
    Progress(Progress),
    Changed(TopicId),
}

/// The rows under one name, except those of trashed topics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rows {
    pub has_share_rows: bool,
    pub has_ordinary_rows: bool,
    /// The topics with a share group's row that the session may see.
    pub topics: Vec<TopicName>,
    /// Whether every vnode has answered.
    pub is_complete: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found {
    pub topic: TopicId,
    pub partitions: u32,
    /// `None` if the row exists.
    pub first_start: Option<FirstStart>,
}

/// Where a group starts on a topic that is new to it: its `share.auto.offset.reset` and isolation level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FirstStart {
    pub target: Target,
    pub is_committed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    pub topic: TopicId,
    /// Empty if the group has no row.
    pub partitions: SortedMap<u32, PartitionProgress>,
    /// Empty unless they were asked for, and the upgrade to 0.7 is finalized.
    pub finished: FinishedRuns,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionProgress {
    pub start: u64,
    /// The number of offsets above `start` that are finished, that wait for their time, or that the partition has
    /// jumped.
    pub finished: u64,
}

/// Why a request failed. Only `Unknown` may have changed something. The numbers are sent between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub enum Error {
    /// A retry may succeed.
    Unavailable = 0,
    /// The change may have been committed, or may still be.
    Unknown = 1,
    /// The upgrade that brings share groups is not finalized.
    Unsupported = 2,
    Denied = 3,
    NoTopic = 4,
    NoRow = 5,
    /// An ordinary consumer group of this name uses the topic.
    WrongKind = 6,
    /// The topic has no room for another group.
    TooManyGroups = 7,
    /// No partition can reach one of the offsets.
    InvalidOffset = 8,
}
