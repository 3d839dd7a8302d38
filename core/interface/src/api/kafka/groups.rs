//! Requests to the coordinator of Kafka groups, and what it reports.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use types::collections::{SortedMap, SortedSet};
use types::{Codec, GroupName, Instant, MemberName, TopicId, TopicName};

use super::admin::Broker;
use super::consumer_groups::{Details, Heartbeat, Membership, Unmatched};
use super::offsets::{Offsets, Selection};
use super::{Access, Listener, Needs, share_groups};
use crate::api::session::{Operation, Resource};

/// The members of native groups, and the partitions of their ranges.
pub type NativeGroups = SortedMap<GroupName, SortedMap<MemberName, Selection>>;

#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "it is always boxed")]
pub enum Request {
    /// Any node answers this, with [`GroupReply::Coordinator`].
    FindCoordinator {
        group: Bytes,
        listener: Listener,
    },
    /// The same for a transactional id.
    FindTransactionCoordinator {
        id: Bytes,
        listener: Listener,
    },
    /// The groups that this node coordinates and the session may see, in pages. An empty page is the last.
    List {
        after: Option<GroupName>,
    },
    /// Any node answers this, with [`GroupReply::Done`] unless the `consumer` protocol is turned off.
    CheckConsumerProtocol,
    Group(GroupRequest),
}

impl Request {
    #[must_use]
    pub fn needs(&self) -> Needs<'_> {
        let of_offsets = |access, topic, highest: Option<&u32>| Needs {
            leader: true,
            partition: highest.copied(),
            ..Needs::topic(topic, access)
        };
        match self {
            Self::List { .. } | Self::CheckConsumerProtocol => Needs::default(),
            Self::Group(GroupRequest { group, op: GroupOp::Commit { by, topic, offsets } }) => Needs {
                id: by.topic_id,
                ..of_offsets(Access::ConsumeAs(group), topic, offsets.keys().next_back())
            },
            Self::Group(GroupRequest { group, op: GroupOp::DeleteOffsets { topic, partitions } }) => {
                // Without partitions, this only fences the commits of a group that is being deleted.
                let access = if partitions.is_empty() {
                    Access::DeleteGroup(group)
                } else {
                    Access::DeleteOffsets(group)
                };
                of_offsets(access, topic, partitions.last())
            }
            Self::FindTransactionCoordinator { id, .. } => {
                Needs::on(Operation::Describe, Resource::TransactionalId(id))
            }
            Self::FindCoordinator { group, .. }
            | Self::Group(GroupRequest {
                group,
                op: GroupOp::Describe | GroupOp::DescribeConsumers | GroupOp::CheckFetch { .. },
            }) => Needs::on(Operation::Describe, Resource::Group(group)),
            Self::Group(GroupRequest {
                group,
                op: GroupOp::BeginDelete | GroupOp::ContinueDelete | GroupOp::Delete,
            }) => Needs::on(Operation::Delete, Resource::Group(group)),
            Self::Group(GroupRequest { group, op: GroupOp::Share(op) }) => {
                Needs::on(op.operation(), Resource::Group(group))
            }
            Self::Group(GroupRequest { group, .. }) => Needs::on(Operation::Read, Resource::Group(group)),
        }
    }
}

/// A request that only the group's coordinator answers.
#[derive(Clone, Debug)]
pub struct GroupRequest {
    /// Not validated yet.
    pub group: Bytes,
    pub op: GroupOp,
}

#[derive(Clone, Debug)]
pub enum GroupOp {
    /// Waits until the other members have joined too.
    Join(Join),
    /// Waits for the leader's assignment.
    Sync(SyncGroup),
    Heartbeat {
        member: Identity,
        generation: i32,
    },
    /// The members to remove, each with the client's reason.
    Leave(Vec<(Identity, Option<String>)>),
    Describe,
    /// Answered with [`GroupReply::Member`] or [`GroupReply::Unmatched`].
    ConsumerHeartbeat(Heartbeat),
    /// Answered with [`GroupReply::Consumers`].
    DescribeConsumers,
    Share(share_groups::Op),
    Commit {
        by: Committer,
        topic: TopicName,
        offsets: Offsets,
    },
    /// Also fences the group's earlier commits on the topic, even without partitions.
    DeleteOffsets {
        topic: TopicName,
        partitions: SortedSet<u32>,
    },
    /// Checks the member that an offset query names.
    CheckFetch {
        member: Option<Arc<str>>,
        epoch: i32,
    },
    /// Keeps joins and commits out of an empty group until `Delete`, or for a limited time, which each repetition
    /// restarts. Answered with [`GroupReply::Described`].
    BeginDelete,
    /// Like a repetition of `BeginDelete`, but fails with `Unavailable` if that deletion has ended or was abandoned.
    ContinueDelete,
    /// Forgets a group whose deletion has begun, but not its offsets.
    Delete,
}

pub type Reply = GroupReply;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupReply {
    Failed(GroupError),
    Done,
    Coordinator(Broker),
    /// The client must join again with this id. A client that retries then leaves no members behind.
    MemberIdRequired(Arc<str>),
    Joined(Joined),
    Synced {
        protocol_type: Arc<str>,
        protocol: Arc<str>,
        assignment: Bytes,
    },
    /// One result per member, in request order.
    Left(Vec<Result<(), GroupError>>),
    Described {
        description: Description,
    },
    Listed(Vec<Listed>),
    Member(Membership),
    Unmatched(Unmatched),
    ShareMember(share_groups::Membership),
    ShareGroup(share_groups::Details),
    Consumers {
        details: Details,
    },
    /// The offsets of all partitions below this number were changed. The others do not exist.
    OffsetsChanged {
        partitions: u32,
    },
}

/// Why a request was refused. Each has a Kafka error code of a similar name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupError {
    NotCoordinator,
    /// A retry may succeed.
    Unavailable,
    Denied,
    InvalidGroup,
    NotFound,
    /// A request of share groups names an ordinary group, or the reverse.
    WrongKind,
    NonEmpty,
    InvalidSessionTimeout,
    InconsistentProtocol,
    UnknownMember,
    /// Another process has joined with the same instance id.
    FencedInstance,
    IllegalGeneration,
    RebalanceInProgress,
    /// The member must give up its partitions and join again.
    FencedEpoch,
    /// The member may retry once it has its new epoch.
    StaleEpoch,
    /// Another member has the instance id, and has not left.
    UnreleasedInstance,
    /// The migration policy keeps a classic group from taking a member of the `consumer` protocol.
    UpgradeDisabled,
    /// Its members do, because they are no consumers or their subscriptions are malformed.
    NotConsumers,
    /// Its assignor does, because it does more than to divide partitions.
    CustomAssignor,
    /// The request's version cannot carry a member epoch, or its protocol is turned off.
    UnsupportedVersion,
    /// The user may not consume a topic of the subscription.
    TopicDenied,
    UnknownPartition,
    UnknownTopicId,
    /// The commit has too much metadata, or the topic's vnode has no room for it.
    CommitTooLarge,
    /// Members still read the topic.
    Subscribed,
    /// The group has too many members, or its user has too much of the coordinator's memory.
    Full,
    /// The coordinator of the commit's transaction has refused it.
    Transaction(super::transactions::Error),
}

/// Who a member says it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// Empty if the coordinator has not assigned one.
    pub id: Arc<str>,
    /// A static member's `group.instance.id`, which outlasts its process.
    pub instance: Option<Arc<str>>,
}

/// Who commits offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committer {
    pub member: Arc<str>,
    pub instance: Option<Arc<str>>,
    /// Or the member epoch. Negative for a client that assigns its own partitions.
    pub generation: i32,
    /// Whether the request has version 9 or later.
    pub knows_member_epochs: bool,
    /// The earliest leader epoch in which the client reached one of the offsets, if it says so.
    pub leader_epoch: Option<u32>,
    /// The topic that the client means, if it named one by id.
    pub topic_id: Option<TopicId>,
    pub transaction: Option<super::transactions::InTransaction>,
}

/// A member's `client.id`, IP address and user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct Client {
    pub id: Arc<str>,
    pub host: Arc<str>,
    pub user: Arc<str>,
}

#[derive(Clone, Debug)]
pub struct Join {
    pub member: Identity,
    pub client: Client,
    pub session_timeout_ms: u32,
    /// How long the group waits for this member to join again.
    pub rebalance_timeout_ms: u32,
    /// For example `consumer` or `connect`.
    pub protocol_type: Arc<str>,
    /// Names and opaque metadata, preferred first. The coordinator keeps these buffers.
    pub protocols: Vec<(Arc<str>, Bytes)>,
    /// The topics that a consumer's metadata names, sorted and distinct.
    pub topics: Vec<TopicName>,
    pub reason: Option<String>,
    /// Whether the client understands [`GroupReply::MemberIdRequired`].
    pub can_retry_with_id: bool,
    /// Whether it understands [`Joined::skip_assignment`].
    pub can_skip_assignment: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    pub generation: i32,
    pub protocol_type: Arc<str>,
    pub protocol: Arc<str>,
    pub leader: Arc<str>,
    pub member: Arc<str>,
    /// For the leader only: every member, with its metadata for `protocol`.
    pub members: Vec<(Identity, Bytes)>,
    /// The leader has only restarted, and the group keeps its assignment.
    pub skip_assignment: bool,
}

#[derive(Clone, Debug, Default)]
pub struct SyncGroup {
    pub member: Identity,
    pub generation: i32,
    pub protocol_type: Option<Arc<str>>,
    pub protocol: Option<Arc<str>>,
    /// From the leader only: opaque assignments by member id.
    pub assignments: Vec<(Arc<str>, Bytes)>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
pub enum GroupState {
    #[default]
    Empty = 0,
    /// The group waits for its members to join.
    PreparingRebalance = 1,
    /// The group waits for its leader's assignment.
    CompletingRebalance = 2,
    Stable = 3,
    /// The coordinator has yet to compute the targets of a `consumer` group.
    Assigning = 4,
    /// Some of its members have yet to reach their targets.
    Reconciling = 5,
}

impl GroupState {
    /// The name that Kafka gives it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::PreparingRebalance => "PreparingRebalance",
            Self::CompletingRebalance => "CompletingRebalance",
            Self::Stable => "Stable",
            Self::Assigning => "Assigning",
            Self::Reconciling => "Reconciling",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    pub name: GroupName,
    /// Kafka's group type, such as `classic`.
    pub kind: &'static str,
    pub state: GroupState,
    /// Empty if no member has ever joined.
    pub protocol_type: Arc<str>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Description {
    pub state: GroupState,
    pub generation: i32,
    pub protocol_type: Arc<str>,
    /// For consumers, the assignor.
    pub protocol: Arc<str>,
    pub members: Vec<DescribedMember>,
    /// A classic group can have any protocol type, so that does not tell.
    pub is_share: bool,
    /// The topics that a commit may still reach. Not for the client, which may have no access to them.
    pub used_topics: SortedSet<TopicName>,
    /// Whether `used_topics` has had no room for some.
    pub has_used_others: bool,
    /// Whether a deletion has begun, so that some offsets may be gone.
    pub is_deleting: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DescribedMember {
    pub id: Arc<str>,
    /// Its last heartbeat. `None` while it waits for a reply.
    pub heard_at: Option<Instant>,
    pub instance: Option<Arc<str>>,
    pub client: Client,
    pub metadata: Bytes,
    pub assignment: Bytes,
    /// What `assignment` says, if the member is a consumer.
    pub partitions: Vec<(TopicName, Vec<u32>)>,
}

/// Something that happened to a group, for the log. Its text comes from clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// `subject` names the member or topic. The cause starts a rebalance if `is_first`, or else joins one.
    Rebalancing {
        cause: Cause,
        is_first: bool,
        subject: String,
        client_reason: Option<String>,
    },
    Stable {
        generation: i32,
        members: usize,
        took: Duration,
    },
    /// A static member has a new process, and the former one is fenced.
    Replaced {
        subject: String,
    },
    /// A group with members now has this type: `classic` or `consumer`.
    Converted {
        protocol: &'static str,
    },
    /// A split has interrupted the group, which gets this topic's first retained offset where it has no commit.
    Rewound {
        topic: TopicName,
    },
    /// The group asked for offsets that are in the trash, so an undelete of this topic must be forced.
    OffsetsTrashed {
        topic: TopicName,
    },
    /// A commit was refused, because its offsets may be those of an earlier topic of this name.
    StaleCommit {
        topic: TopicName,
    },
    /// Nothing shows whether a transaction's offsets are those of this topic, or of an earlier one of its name.
    UnverifiedCommit {
        topic: TopicName,
    },
    /// A request got [`GroupError::Full`].
    Full,
}

/// Why a group rebalances.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    MemberJoined,
    MemberLeft,
    /// A member sent no heartbeat for its session timeout.
    SessionExpired,
    /// A member did not do its part of a rebalance in time.
    RebalanceTimeout,
    SubscriptionChanged,
    /// A member asked for it, as in the second round of a cooperative rebalance.
    MemberRejoined,
    PartitionsChanged,
    /// Another topic has the name under which a member has read.
    TopicReplaced,
}

impl Cause {
    /// For log fields and metric labels.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::MemberJoined => "member_joined",
            Self::MemberLeft => "member_left",
            Self::SessionExpired => "session_expired",
            Self::RebalanceTimeout => "rebalance_timeout",
            Self::SubscriptionChanged => "subscription_changed",
            Self::MemberRejoined => "member_rejoined",
            Self::PartitionsChanged => "partitions_changed",
            Self::TopicReplaced => "topic_replaced",
        }
    }
}

/// The groups that one node coordinates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Including empty ones.
    pub groups: usize,
    pub rebalancing: usize,
    pub members: usize,
    /// Estimated memory.
    pub bytes: usize,
    /// Rebalances since startup, indexed by the [`Cause`] that started them.
    pub rebalances: [u64; 8],
}
