//! What a node establishes before a request reaches its handler: the permissions, the topic's metadata, and how
//! fresh the metadata must be.
//!
//! Each request declares this once, in [`Request::needs`](crate::Request::needs). No match there has a `_` arm, so
//! a new request does not compile until it says who may send it.

mod table;

use peer::message::follow::TopicKey;
use types::{RangeSeq, SegmentId, TopicId, TopicName};
use wire::request::SettingChanges;

use super::kafka;
use super::request::Produce;
use super::session::{Operation, Resource, Role};

#[derive(Clone, Copy, Debug, Default)]
pub struct Needs<'a> {
    /// Without both, the request fails with `PermissionDenied`, or with the retriable `StalePermissions` if no read
    /// barrier confirms that.
    pub access: [Access<'a>; 2],
    /// The topic to load. A connection's requests for one topic keep their order while they wait.
    pub topic: Topic<'a>,
    /// Without it, the request fails with `Unavailable` at once.
    pub vnode: Vnode,
    /// If the node does not find this, it passes a read barrier first, so that the handler may say so.
    pub existing: Existing<'a>,
    /// Must include every acknowledged change. Otherwise the request fails with `Unavailable`.
    pub fresh: Metadata<'a>,
    /// What a list or description shows. Operators need those during an outage too, so the local state answers if it
    /// cannot be brought up to date. Only counts if `fresh` needs no barrier.
    pub reported: Metadata<'a>,
}

/// A permission. "The topic" is [`Needs::topic`].
#[derive(Clone, Copy, Debug, Default)]
pub enum Access<'a> {
    /// None at all, not even a valid session.
    Unchecked,
    /// A session that has not been revoked. Expired permissions suffice, so this alone must not allow a change or
    /// show records.
    #[default]
    Session,
    /// Like `Session`, to change its own user.
    AlterOwnUser,
    On(Operation, Resource<'a>),
    /// Like `On`, but this role allows it in place of the usual one.
    OnOrRole(Operation, Resource<'a>, Role),
    /// This operation on the topic.
    Topic(Operation),
    /// This role, which no rule can stand in for.
    Role(Role),
    /// No rule denies this operation on the topic.
    NotDenied(Operation),
    /// The `admin` permission, for requests that reach the records of every topic.
    Superuser,
    /// `Create` on this topic, or on the cluster.
    CreateTopic(&'a [u8]),
    /// `Delete` on the topic, or on the cluster.
    DeleteTopic,
    /// `Describe` on the topic, or `ClusterAction` on the cluster.
    DescribeEpochs,
    /// To give a new fixed topic these settings.
    FixedSetup(&'a SettingChanges),
    /// To choose a new elastic topic's ranges, and these settings.
    ElasticSetup(&'a SettingChanges),
    /// To see what a change of the topic's limits or policy would delete.
    Preview,
    /// `Write` on the topic and on this transactional id.
    ProduceAs(&'a [u8]),
    /// That operation on the cluster, or `Write` on any topic.
    IdempotentWrite,
    /// `Read` on the topic and on this group.
    ConsumeAs(&'a [u8]),
    /// To give this group its first positions in the topic, as any consumer could by a commit.
    CreateGroup(&'a [u8]),
    /// To reset this group or evict its members. Like `ConsumeAs`, but an operator may, and no group is open to it.
    MoveGroup(&'a [u8]),
    /// `Read` on the topic, and `Delete` on this group.
    DeleteOffsets(&'a [u8]),
    /// To delete this whole group, which has used the topic.
    DeleteGroup(&'a [u8]),
}

#[derive(Clone, Copy, Debug, Default)]
pub enum Topic<'a> {
    #[default]
    None,
    /// As the client sent it, so it may be invalid.
    Name(&'a [u8]),
    Id(TopicId),
}

/// What a request needs of its topic's vnode. A vnode's outage is thus confined to its own topics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Vnode {
    /// The request runs even if its topic could not be loaded.
    #[default]
    Nothing,
    /// The local state.
    Loaded,
    /// Also a quorum if the topic is missing, because this node may have missed its creation.
    State,
    /// Also a quorum in any case.
    Leader,
    /// The local state of every vnode.
    AllLoaded,
}

/// What another node may have created a moment ago.
#[derive(Clone, Copy, Debug, Default)]
pub enum Existing<'a> {
    #[default]
    Nothing,
    Topic,
    Range(RangeSeq),
    /// An open topic, with the partitions of this request. A closed topic's name may have been reused.
    Writable(Option<&'a Produce>),
    /// A topic in the state that the request's own [`kafka::Needs`] describe.
    Kafka(&'a kafka::Request),
}

/// A part of the metadata. "The topic" is [`Needs::topic`].
#[derive(Clone, Copy, Debug, Default)]
pub enum Metadata<'a> {
    #[default]
    Nothing,
    Cluster,
    /// The cluster's, if this node does not know the user.
    UnknownUser(&'a [u8]),
    Topic,
    ClusterAndTopic,
    /// The topic's, if this node has it. [`Existing`] has dealt with one that it lacks.
    KnownTopic,
    /// The topic's, if it is a fixed one.
    FixedTopic,
    /// The topic's, if this node has no positions of the group.
    UnknownGroup(&'a [u8]),
    /// Everything, if this node does not know the segment.
    UnknownSegment(SegmentId),
    /// Like `UnknownSegment`, but always its vnode's with tiering: by stale metadata, an evicted segment looks lost.
    SegmentCopies(SegmentId),
    /// The vnodes of which this node has all topics.
    CompleteVnodes,
}

impl<'a> Topic<'a> {
    /// Empty if the request names none.
    #[must_use]
    pub fn name(self) -> &'a [u8] {
        if let Self::Name(name) = self { name } else { &[] }
    }

    /// `None` also for a name that no topic can have.
    #[must_use]
    pub fn key(self) -> Option<TopicKey> {
        match self {
            Self::None => None,
            Self::Name(name) => TopicName::new(name).ok().map(TopicKey::Name),
            Self::Id(topic) => Some(TopicKey::Id(topic)),
        }
    }
}

impl Needs<'_> {
    /// What the request is about, for the audit log: `topic orders, group billing`.
    #[must_use]
    pub fn target(&self) -> String {
        let topic = if let Topic::Name(name) = self.topic { Some(Resource::Topic(name)) } else { None };
        let others = self.access.into_iter().filter_map(|access| match access {
            Access::On(_, resource) | Access::OnOrRole(_, resource, _) => Some(resource),
            Access::ConsumeAs(group)
            | Access::CreateGroup(group)
            | Access::MoveGroup(group)
            | Access::DeleteOffsets(group)
            | Access::DeleteGroup(group) => Some(Resource::Group(group)),
            Access::CreateTopic(name) => Some(Resource::Topic(name)),
            _ => None,
        });
        let mut names: Vec<String> = topic.into_iter().chain(others).map(describe).collect();
        names.dedup();
        names.join(", ")
    }
}

/// The name is not validated yet, and can be as long as a frame.
fn describe(resource: Resource<'_>) -> String {
    let (kind, name) = match resource {
        Resource::Cluster => return "cluster".to_owned(),
        Resource::Topic(name) => ("topic", name),
        Resource::Group(name) => ("group", name),
        Resource::TransactionalId(name) => ("transactional id", name),
    };
    format!(
        "{kind} {}",
        String::from_utf8_lossy(&name[..name.len().min(types::limits::TOPIC_NAME_BYTES_MAX)])
    )
}
