//! The record locks of a share group's member. The connection reads the records itself, with an ordinary fetch.
//!
//! ```text
//! Begin ─▶ Acknowledge (each topic)
//!       └▶ Acquire ─▶ fetch::Request::FetchUncounted ─▶ Conclude
//! ```
//!
//! A connection has one `Acquire` of a session in progress at a time. All offsets are those of partitions.

use std::sync::Arc;
use std::time::Duration;

use types::codec::Codec;
use types::collections::SortedMap;
use types::{GroupName, Instant, KeySpan, TopicId, TopicName};

use super::share_groups::{Place, Topic};
use super::{Access, Needs};
use crate::api::session::{Operation, Resource};
use crate::budget::Charge;

/// Names a share session among those of its connection.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member {
    pub group: GroupName,
    pub id: Arc<str>,
}

#[derive(Clone, Debug)]
pub enum Request {
    /// Authorizes a client's request for the group. With `opens`, it also adds the session, unless that exists.
    Begin { member: Member, opens: bool },
    /// Replies once the outcomes are committed. The partitions ascend.
    Acknowledge { member: Member, name: TopicName, topic: TopicId, partitions: Vec<Settlement> },
    /// Asks the coordinator for all of the member's topics.
    Assignment(Member),
    /// Opens a session for the member's heartbeats if it needs one. Fails while the last request is in progress.
    Narrow(Narrow),
    /// The connection must have resolved its topics.
    Acquire(Acquire),
    /// Says which offsets of the last `Acquire` do not go to the client, by topic and ascending partition. From then on
    /// the others count as delivered. Without it, all are returned when the session ends.
    Conclude { member: Member, unused: SortedMap<TopicId, Vec<Settlement>> },
    /// Ends the session, and replies once its records are released. A disconnect ends it too. An ordered group's
    /// delivered records stay locked.
    Close(Member),
    /// Needs no session. The connection must have found these topics to be visible.
    Deliverers(Vec<TopicId>),
}

impl Request {
    #[must_use]
    pub fn needs(&self) -> Needs<'_> {
        match self {
            Self::Begin { member, .. } | Self::Narrow(Narrow { member, .. }) => {
                Needs::on(Operation::Read, Resource::Group(member.group.as_bytes()))
            }
            Self::Acknowledge { member, name, .. } => Needs {
                access: Access::ConsumeAs(member.group.as_bytes()),
                topic: Some(name),
                leader: true,
                ..Needs::default()
            },
            // An `Acquire` is authorized for each topic. The others need a session that `Begin` has opened.
            Self::Assignment(_) | Self::Acquire(_) | Self::Conclude { .. } | Self::Close(_) => {
                Needs::default()
            }
            Self::Deliverers(_) => Needs::default(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Begun {
        lock_duration: Duration,
        /// Whether the group keeps its keys in order. Its locks then outlive a session and a split.
        is_ordered: bool,
        /// An empty charge, which pays for what the connection keeps of the session.
        memory: Charge,
    },
    /// In the order of the request.
    Acknowledged(Vec<Result<(), Error>>),
    Assignment(Vec<Topic>),
    /// `None` if the member has all partitions for as long as the members and the leaders stay the same.
    Narrowed(Option<Vec<Wanted>>),
    Acquired(Acquired),
    /// The ids of the brokers that have just delivered records of ordered groups, by topic and partition.
    Deliverers(SortedMap<TopicId, SortedMap<u32, u32>>),
    Done,
    Refused(Error),
}

/// Chooses the partitions to assign to a member, if its client asks one node at a time.
#[derive(Clone, Debug)]
pub struct Narrow {
    pub member: Member,
    pub topics: Vec<Topic>,
    pub place: Place,
}

/// Locks offsets, and waits if there are none. It replies early, but not at once, if only some of its topics fail.
#[derive(Clone, Debug)]
pub struct Acquire {
    pub member: Member,
    /// The earlier ones are asked first.
    pub topics: Vec<Wanted>,
    /// For all topics together. At least 1.
    pub records_max: u32,
    pub wait: Duration,
    pub sharing: Sharing,
}

/// How a fetch shares its member with the member's other sessions. Ignored until the cluster is finalized at 0.7.
#[derive(Clone, Debug, Default)]
pub struct Sharing {
    /// The member's partitions on other nodes. The wait ends when they have a record, which is not locked.
    pub elsewhere: Vec<Wanted>,
    /// Set if the member of an ordered group may have only one batch of records at a time.
    pub turn: Option<Turn>,
    /// Whether the client drops an acknowledgement once Metadata names another leader than the node that delivered.
    pub needs_leader: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Turn {
    pub purpose: Purpose,
    /// The time since the session's last delivery, unless the client has acknowledged all of that.
    pub holding_for: Option<Duration>,
}

/// Why a session asks whether its member is free. Except for `Take`, it names no partitions, and waits only for that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub enum Purpose {
    /// To lock records of this topic.
    Take = 0,
    /// To lock records of another topic afterwards.
    Await = 1,
    /// To deliver the records of another topic that it has locked.
    Confirm = 2,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Wanted {
    pub topic: TopicId,
    /// Ascending.
    pub partitions: Arc<[u32]>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Partition {
    pub topic: TopicId,
    pub number: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acquired {
    /// Those of one topic are adjacent, and ascend.
    pub locked: Vec<Locked>,
    pub failed: SortedMap<Partition, Error>,
    /// The partitions for which a leader was asked, also those without locks. Those of one topic are adjacent.
    pub asked: Vec<(TopicId, Readable)>,
    /// The group's isolation level, by which the offsets must be read.
    pub is_committed: bool,
    /// The time of none of the locks has begun before this.
    pub locked_after: Option<Instant>,
    /// The topics on which the member has another batch, or it is the turn of another node.
    pub busy: Vec<TopicId>,
}

/// The offsets that a fetch has locked in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Locked {
    pub topic: TopicId,
    /// The leader has confirmed its span.
    pub readable: Readable,
    /// Sorted, disjoint and not empty. Their counts include this delivery.
    pub stretches: Vec<Stretch>,
}

impl Locked {
    #[must_use]
    pub fn partition(&self) -> Partition {
        Partition { topic: self.topic, number: self.readable.partition }
    }
}

/// Consecutive offsets with one delivery count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct Stretch {
    pub start: u64,
    /// Exclusive.
    pub end: u64,
    pub deliveries: u16,
}

/// What the serving node can read of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct Readable {
    pub partition: u32,
    pub span: KeySpan,
    /// Exclusive. No offset from here on is granted.
    pub end: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Settlement {
    pub partition: u32,
    /// For a client's acknowledgements, the partition's span when it was delivered the records. After a split, the same
    /// member may hold the same offsets again, without the records that have moved.
    pub span: Option<KeySpan>,
    /// Sorted, disjoint and not empty.
    #[codec(valid = are_disjoint)]
    pub items: Vec<Item>,
}

fn are_disjoint(items: &[Item]) -> bool {
    items.iter().all(|item| item.start < item.end) && items.is_sorted_by(|a, b| a.end <= b.start)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct Item {
    pub start: u64,
    /// Exclusive.
    pub end: u64,
    pub action: Action,
}

/// The first five are a client's acknowledgements, for which it must hold every offset that is not below the start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub enum Action {
    /// The client has found no record at these offsets of a batch.
    Gap = 0,
    Accept = 1,
    Release = 2,
    Reject = 3,
    Renew = 4,
    /// The offsets never reached the client, and count as no delivery. Those that it does not hold are ignored.
    Return = 5,
    /// The offsets have no record. They may reach beyond the holder's locks, and are ignored if it holds none of them.
    Hole = 6,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Error {
    /// Nothing has changed, and a retry may succeed.
    Unavailable,
    /// The request may have taken effect.
    Unknown,
    /// The topic seems to be deleted.
    NoTopic,
    /// The group has no positions on the topic.
    NoGroup,
    /// The name is that of an ordinary consumer group.
    WrongGroupKind,
    Denied,
    /// The member does not hold one of the offsets, and nothing has changed in the partition.
    NotHeld,
    RenewalDisabled,
    /// The partition's next records are lost, and no operator has accepted that.
    Lost,
    /// The user has no memory left for a new session.
    Full,
    /// The cluster is not finalized at a version that has share groups.
    Unsupported,
}
