//! The requests to the coordinator of a share group (KIP-932), and its replies.

use std::sync::Arc;
use std::time::Duration;

use types::collections::{SortedMap, SortedSet};
use types::{Codec, TopicId, TopicName};

use super::consumer_groups::JOINING;
use super::groups::{Client, GroupState};
use crate::api::session::Operation;

/// Kafka's name for the group type, and for its protocol type.
pub const SHARE: &str = "share";
/// Kafka's name for the only assignor of share groups.
pub const ASSIGNOR: &str = "simple";
/// How long an [`Op::Hold`] lasts without an [`Op::Release`].
pub const HOLD_TIMEOUT: Duration = Duration::from_secs(30);

/// An ordinary group with members refuses each of these with `WrongKind`.
#[derive(Clone, Debug)]
pub enum Op {
    /// Answered with [`GroupReply::ShareMember`](super::groups::GroupReply::ShareMember).
    Heartbeat(Heartbeat, Evidence),
    /// Answered with [`GroupReply::ShareGroup`](super::groups::GroupReply::ShareGroup).
    Describe,
    /// Keeps members out of an empty group while its offsets or its order change. The next coordinator does so too.
    Hold(Purpose, Evidence),
    /// Ends one hold. Its sender must know that the hold has not timed out.
    Release(Purpose),
}

impl Op {
    /// What the user must be allowed to do to the group.
    #[must_use]
    pub fn operation(&self) -> Operation {
        match self {
            Self::Describe => Operation::Describe,
            Self::Hold(Purpose::Delete, _) | Self::Release(Purpose::Delete) => Operation::Delete,
            Self::Hold(Purpose::Configure, _) | Self::Release(Purpose::Configure) => Operation::AlterConfigs,
            Self::Heartbeat(..) | Self::Hold(Purpose::Alter, _) | Self::Release(Purpose::Alter) => {
                Operation::Read
            }
        }
    }

    /// Whether it can make its user the group's first one.
    #[must_use]
    pub fn enters(&self) -> bool {
        matches!(self, Self::Heartbeat(..) | Self::Hold(Purpose::Alter, _))
    }
}

/// What happens to a group during a hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Its offsets are altered.
    Alter,
    /// Its offsets are deleted.
    Delete,
    /// Its key order is turned on or off. The group need not exist, and this does not create it.
    Configure,
}

/// The rows that topics have under the group's name. The coordinator does not know native and restored groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// A request that would create the group fails with `NotFound`.
    Unchecked,
    /// The name is free, unless the coordinator has an ordinary group.
    NoRows,
    /// The group is a share group, even if the coordinator has an empty ordinary one.
    ShareRows,
}

/// A member's only request. `None` means unchanged.
#[derive(Clone, Debug, Default)]
pub struct Heartbeat {
    pub member: Arc<str>,
    pub epoch: i32,
    pub client: Client,
    pub rack: Option<Arc<str>>,
    pub topics: Option<SortedSet<TopicName>>,
    /// The topics on which the group's row is now known to exist. Only the repeat of a heartbeat has any.
    pub ready: SortedSet<TopicId>,
}

impl Heartbeat {
    #[must_use]
    pub fn is_joining(&self) -> bool {
        self.epoch == JOINING && self.ready.is_empty()
    }
}

/// The answer to a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    /// Changes whenever the member's assignment does.
    pub epoch: i32,
    /// The time until its next heartbeat.
    pub interval: Duration,
    pub assigned: Topics,
    /// Its other topics that exist. Each is assigned once it is in [`Heartbeat::ready`].
    pub withheld: Topics,
    pub place: Place,
}

/// A member among its *peers*: those that have the same topics and have not missed a heartbeat, including itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Place {
    /// From 0.
    pub rank: u32,
    pub peers: u32,
}

pub type Topics = SortedMap<TopicName, Topic>;

/// A topic, any of whose partitions a member may read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct Topic {
    pub id: TopicId,
    pub partitions: u32,
}

/// What a member has said about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Profile {
    pub client: Client,
    pub rack: Option<Arc<str>>,
    pub topics: SortedSet<TopicName>,
}

/// The answer to ShareGroupDescribe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Details {
    pub state: GroupState,
    pub epoch: i32,
    pub members: Vec<MemberDetails>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberDetails {
    pub id: Arc<str>,
    pub profile: Profile,
    pub epoch: i32,
    pub assigned: Topics,
}
