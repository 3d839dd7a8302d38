//! The requests and replies of groups that use Kafka's `consumer` protocol (KIP-848).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use types::collections::{SortedMap, SortedSet};
use types::{Codec, TopicId, TopicName};

use super::groups::{Client, GroupState, Identity};

/// The member epoch with which a client joins. It then owns no partitions.
pub const JOINING: i32 = 0;
/// The member epoch with which it leaves.
pub const LEAVING: i32 = -1;
/// The member epoch with which a static member leaves, but keeps its place until its session ends.
pub const RESTARTING: i32 = -2;

/// Topics and partition numbers.
pub type Partitions = SortedSet<(TopicId, u32)>;

/// A member's only request. `None` means unchanged.
#[derive(Clone, Debug, Default)]
pub struct Heartbeat {
    pub member: Identity,
    pub epoch: i32,
    pub client: Client,
    pub rack: Option<Arc<str>>,
    /// How long the member may take to release partitions.
    pub rebalance_timeout_ms: Option<u32>,
    pub topics: Option<SortedSet<TopicName>>,
    /// A regular expression, or empty for none.
    pub pattern: Option<Arc<str>>,
    pub assignor: Option<Assignor>,
    pub owned: Option<Partitions>,
    /// The answer to [`Unmatched`]: its pattern, and the topics that match.
    pub matched: Option<(Arc<str>, SortedSet<TopicName>)>,
    /// Set if this stands for a JoinGroup.
    pub classic: Option<ClassicTerms>,
}

impl Heartbeat {
    pub fn updates_profile(&self) -> bool {
        self.epoch == JOINING
            || self.rack.is_some()
            || self.rebalance_timeout_ms.is_some()
            || self.topics.is_some()
            || self.pattern.is_some()
            || self.assignor.is_some()
            || self.matched.is_some()
    }
}

/// The heartbeat must be repeated with [`Heartbeat::matched`]. Connections do the matching, so that a
/// client's regular expression never runs in the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unmatched {
    pub pattern: Arc<str>,
    /// Earlier matches that may still exist. The list of all topics can lack those of an unavailable vnode.
    pub candidates: Vec<TopicName>,
    /// Whether to match the list of all topics too.
    pub needs_all_topics: bool,
}

/// The answer to a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Membership {
    pub member: Arc<str>,
    pub epoch: i32,
    /// All that the member may read now, unless it already knows.
    pub assignment: Option<Partitions>,
    /// The time until its next heartbeat.
    pub interval: Duration,
}

/// How a group divides its partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
pub enum Assignor {
    /// Evenly over all topics, moving as few as it can.
    #[default]
    Uniform = 0,
    /// Each topic in contiguous runs, so that topics with equal partition counts can be joined.
    Range = 1,
}

impl Assignor {
    /// The value of `group.remote.assignor`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }
}

/// What a member has said about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Profile {
    pub user: Arc<str>,
    pub instance: Option<Arc<str>>,
    pub client: Client,
    pub rack: Option<Arc<str>>,
    pub rebalance_timeout_ms: u32,
    pub assignor: Option<Assignor>,
    pub topics: SortedSet<TopicName>,
    pub pattern: Option<Arc<str>>,
    /// The topics that match `pattern`, and that `user` may consume.
    pub matched: SortedSet<TopicName>,
    /// Set for a member that uses the classic protocol.
    pub classic: Option<ClassicTerms>,
}

impl Profile {
    /// Sorted and distinct.
    pub fn subscribed(&self) -> impl Iterator<Item = &TopicName> {
        self.topics.union(&self.matched)
    }
}

/// What only a member of the classic protocol chooses.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct ClassicTerms {
    pub session_timeout_ms: u32,
    /// Its assignors, each with its subscription, preferred first.
    pub protocols: Vec<(Arc<str>, Bytes)>,
}

impl ClassicTerms {
    #[must_use]
    pub fn supports(&self, protocol: &str) -> bool {
        self.protocols.iter().any(|(name, _)| **name == *protocol)
    }

    /// The subscriptions differ only in the data of their assignors.
    #[must_use]
    pub fn subscription(&self) -> &[u8] {
        self.protocols.first().map_or(&[][..], |(_, metadata)| &metadata[..])
    }
}

/// The directions in which a group with members may change its protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MigrationPolicy {
    /// From `classic` to `consumer`.
    pub upgrades: bool,
    pub downgrades: bool,
}

impl MigrationPolicy {
    /// Takes a value of `group.consumer.migration.policy`.
    #[must_use]
    pub fn of(name: &str) -> Self {
        let allows = |direction: &str| {
            name.eq_ignore_ascii_case(direction) || name.eq_ignore_ascii_case("bidirectional")
        };
        Self { upgrades: allows("upgrade"), downgrades: allows("downgrade") }
    }
}

/// The answer to ConsumerGroupDescribe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Details {
    pub state: GroupState,
    pub epoch: i32,
    pub assignment_epoch: i32,
    pub assignor: Assignor,
    /// The subscribed topics that exist. Members may still have partitions of others.
    pub names: SortedMap<TopicId, TopicName>,
    pub members: Vec<MemberDetails>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberDetails {
    pub id: Arc<str>,
    pub profile: Profile,
    pub epoch: i32,
    /// Includes those that it has yet to release.
    pub assigned: Partitions,
    pub target: Partitions,
}

/// The partition numbers of each topic, ascending.
#[must_use]
pub fn by_topic(partitions: &Partitions) -> SortedMap<TopicId, Vec<i32>> {
    let mut topics = SortedMap::<_, Vec<_>>::new();
    partitions
        .iter()
        .for_each(|(topic, number)| topics.entry(*topic).or_default().push(number.cast_signed()));
    topics
}
