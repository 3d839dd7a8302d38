//! What clients ask, one variant for each operation.
//!
//! ```text
//! request body = api_key:u16 correlation_id:u32 payload
//! ```
//!
//! Decoding has two steps because the broker checks between them: the envelope says which operation it is
//! and whom to answer even when the payload turns out to be garbage. Does not judge values: a null topic or
//! an impossible name decodes, and is then simply a topic that does not exist.

mod cluster;
mod codec;
mod consume;
mod inspect;
mod produce;

use bytes::{Buf, Bytes, BytesMut};
use types::codec::{Error, Reader, Writer};
use types::{NodeId, limits};

pub use cluster::NodeChange;
pub(crate) use cluster::{node, opt_node, put_opt_node};
pub use consume::{Commit, Fetch, MoveGroup, StreamAck, Subscribe};
pub use inspect::{Depth, Subject};
pub use produce::{Produce, ProduceBatch, ProduceOnce, checksum};

use crate::{ApiKey, Str};

/// Bytes in front of every payload.
pub const ENVELOPE_BYTES: usize = 6;

/// Most permissions in one list; there are three to name.
const PERMISSIONS_MAX: usize = 256;

/// What stands in front of every payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// Number of the operation; not necessarily one there is, see [`ApiKey::from_number`].
    pub api_key: u16,
    /// Chosen by the client and echoed; any value.
    pub correlation_id: u32,
}

impl Envelope {
    /// Takes the envelope off a frame's body and leaves the payload; `None` when the body is too short.
    #[must_use]
    pub fn split(mut body: Bytes) -> Option<(Self, Bytes)> {
        if body.len() < ENVELOPE_BYTES {
            return None;
        }
        let envelope = Self { api_key: body.get_u16(), correlation_id: body.get_u32() };
        Some((envelope, body))
    }
}

/// A request. Byte strings are as they came: [`Str`] where null is possible, unchecked bytes inside.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Password authentication.
    Auth {
        /// Null is refused like a wrong one.
        username: Str,
        /// Null is refused like a wrong one.
        password: Str,
    },
    /// Makes a topic.
    CreateTopic {
        /// Its name.
        topic: Str,
        /// Width of its keyspace; 0 asks for the default.
        keyspace_bits: u8,
    },
    /// Appends records.
    Produce(Produce),
    /// Reads records.
    Fetch(Fetch),
    /// Stores a group's positions.
    Commit(Commit),
    /// Opens a push stream.
    Subscribe(Subscribe),
    /// Commits and returns credit on a push stream.
    StreamAck(StreamAck),
    /// Takes a member out of its group.
    LeaveGroup {
        /// The topic.
        topic: Str,
        /// The group.
        group: Str,
        /// The member.
        member: Str,
    },
    /// Makes a user.
    CreateUser {
        /// The name.
        username: Str,
        /// In clear.
        password: Str,
        /// What it may do.
        permissions: Vec<Str>,
    },
    /// Removes a user.
    DeleteUser {
        /// The name.
        username: Str,
    },
    /// Sets a user's password.
    ChangePassword {
        /// The name.
        username: Str,
        /// In clear.
        new_password: Str,
    },
    /// Lists users.
    ListUsers,
    /// Authentication by the connection's client certificate.
    MtlsAuth,
    /// Authentication by token.
    TokenAuth {
        /// The token.
        jwt: Str,
    },
    /// Gives a right.
    GrantAcl(Acl),
    /// Takes a right away.
    RevokeAcl(Acl),
    /// Lists a user's rights.
    ListAcls {
        /// The user.
        username: Str,
    },
    /// Says what the client is and asks what the broker is.
    Hello {
        /// Name and version, for logs.
        client: Str,
        /// What it understands, see [`crate::features`]; unknown bits are ignored.
        features: u64,
    },
    /// Gives a user its role in the console.
    SetRole {
        /// The user.
        username: Str,
        /// The role; null takes it away.
        role: Str,
    },
    /// Lists users with their roles.
    ListUsersV2,
    /// Defines a storage policy, or puts another in its place.
    DefinePolicy {
        /// Its name.
        name: Str,
        /// What it says, as JSON text. Not judged here.
        json: Bytes,
    },
    /// Removes a storage policy.
    DeletePolicy {
        /// Its name.
        name: Str,
        /// Although topics point at it.
        force: bool,
    },
    /// Points a topic at a storage policy.
    BindTopicPolicy {
        /// The topic.
        topic: Str,
        /// The policy; null is none.
        name: Str,
    },
    /// What holds for a topic, and where it comes from.
    GetPolicy {
        /// The topic.
        topic: Str,
    },
    /// Lists storage policies.
    ListPolicies,
    /// Lists topics in order of their names.
    ListTopics {
        /// Only names that begin with it; null for all.
        prefix: Str,
        /// Only names after it, so that a list goes on; null for all.
        after: Str,
        /// Topics wanted; as sent, see [`list_max_effective`].
        max: u32,
    },
    /// Describes a topic and its ranges in order of their numbers.
    DescribeTopic {
        /// The topic.
        topic: Str,
        /// First range number wanted, inclusive: 0, then one more than the last that came.
        from_range: u64,
        /// Ranges wanted; as sent, see [`list_max_effective`].
        max: u32,
    },
    /// Ends a topic for writers.
    SealTopic {
        /// The topic.
        topic: Str,
    },
    /// Removes a topic and all its records.
    DeleteTopic {
        /// The topic.
        topic: Str,
    },
    /// Replaces a range by its two halves.
    SplitRange {
        /// The topic.
        topic: Str,
        /// Number of the range.
        range: u64,
    },
    /// Replaces two buddies by one range.
    MergeRanges {
        /// The topic.
        topic: Str,
        /// Number of one.
        a: u64,
        /// Number of the other.
        b: u64,
    },
    /// Appends records that carry their own checksum.
    ProduceBatch(ProduceBatch),
    /// Reads records with the checksum of each run of them; fields as in [`Request::Fetch`].
    FetchBatches(Fetch),
    /// The same for whoever unpacks: batches come as they are stored.
    FetchPacked(Fetch),
    /// Opens a push stream that shares its connection, and is named by this request's correlation id.
    OpenStream(Subscribe),
    /// Commits and returns credit on such a stream.
    AckStream {
        /// Which one.
        stream: u32,
        /// The positions; null commits nothing.
        cursor: Str,
        /// Credit returned, records.
        count: u32,
    },
    /// Ends such a stream.
    CloseStream {
        /// Which one.
        stream: u32,
    },
    /// Asks for the cursor of a point in time.
    SeekTime {
        /// The topic.
        topic: Str,
        /// Append time, milliseconds since 1970: 0 is the beginning, `u64::MAX` the end.
        at_ms: u64,
    },
    /// Lists a topic's groups in order of their names.
    ListGroups {
        /// The topic.
        topic: Str,
        /// Only names after it; null for all.
        after: Str,
        /// Groups wanted; as sent, see [`list_max_effective`].
        max: u32,
    },
    /// Describes a group of a topic: its members and how far it is behind.
    DescribeGroup {
        /// The topic.
        topic: Str,
        /// The group.
        group: Str,
    },
    /// What a group of a topic has not read, range by range in their order.
    GroupLag {
        /// The topic.
        topic: Str,
        /// The group.
        group: Str,
        /// Only ranges from this one on, inclusive.
        from_range: u64,
        /// Ranges wanted; as sent, see [`list_max_effective`].
        max: u32,
    },
    /// Puts a group of a topic somewhere else.
    MoveGroup(MoveGroup),
    /// Forgets a group of a topic and where it stands.
    DeleteGroup {
        /// The topic.
        topic: Str,
        /// The group.
        group: Str,
        /// Also while it has members.
        force: bool,
    },
    /// Ends a user's lockouts.
    UnlockUser {
        /// The user; does not have to exist.
        username: Str,
        /// Only of logins from there; null for all.
        address: Str,
    },
    /// Lists users with their roles, in order of their names.
    ListUsersPage {
        /// Only names after it; null for all.
        after: Str,
        /// Users wanted; as sent, see [`list_max_effective`].
        max: u32,
    },
    /// How the cluster is, and its nodes in the order of their ids.
    ClusterStatus {
        /// Only nodes after it; null for all.
        after: Option<NodeId>,
        /// Nodes wanted; as sent, see [`list_max_effective`].
        max: u32,
    },
    /// Changes how far a node belongs to the cluster.
    ChangeNode {
        /// Which node.
        node: NodeId,
        /// What becomes of it.
        change: NodeChange,
        /// Only say what would come of it.
        dry_run: bool,
    },
    /// Lists the vnodes of the ring in the order of their tokens.
    DescribeRing {
        /// First token wanted, inclusive: 0, then one more than the last that came.
        from_token: u32,
        /// Vnodes wanted; as sent, see [`list_max_effective`].
        max: u32,
    },
    /// Gives the ring another number of vnodes.
    Reshard {
        /// How many.
        to: u32,
        /// Only say what it takes.
        dry_run: bool,
    },
    /// Brings the members of vnodes to where they would be placed now.
    Rebalance {
        /// Only say what it takes.
        dry_run: bool,
    },
    /// Lists the switches of the cluster.
    ListFlags,
    /// Puts a switch of the cluster on, for good.
    EnableFlag {
        /// Its name.
        flag: Str,
        /// Only say whether it would be.
        dry_run: bool,
    },
    /// Lists a topic's segments in the order of their ranges and numbers, with their copies.
    ListSegments {
        /// The topic.
        topic: Str,
        /// First range number wanted, inclusive.
        from_range: u64,
        /// First segment number wanted of that range, inclusive.
        from_segment: u64,
        /// Segments wanted; as sent, see [`list_max_effective`].
        max: u32,
        /// How closely their copies are looked at.
        depth: Depth,
    },
    /// Asks why something does or does not move.
    Explain(Subject),
    /// Asks for a producer's name and the time, to stamp requests with.
    NewProducer {
        /// The topic it is going to produce to.
        topic: Str,
    },
    /// Appends records, unless a request with the same stamp has appended them.
    ProduceOnce(ProduceOnce),
    /// Asks which brokers take the records of a topic, to send them there.
    Routes {
        /// The topic.
        topic: Str,
    },
}

/// A right of a user on the topics a pattern names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acl {
    /// The user.
    pub username: Str,
    /// The right.
    pub operation: Str,
    /// The topics.
    pub pattern: Str,
}

/// Items to answer a list operation with.
#[must_use]
pub fn list_max_effective(max: u32) -> u32 {
    match max {
        0 => limits::LIST_ITEMS_DEFAULT,
        max => max.min(limits::LIST_ITEMS_MAX),
    }
}

impl Acl {
    fn decode(reader: &mut Reader) -> Result<Self, Error> {
        Ok(Self { username: reader.opt_blob()?, operation: reader.opt_blob()?, pattern: reader.opt_blob()? })
    }
}

impl Request {
    /// Which operation it is.
    #[must_use]
    pub fn api_key(&self) -> ApiKey {
        match self {
            Self::Auth { .. } => ApiKey::Auth,
            Self::CreateTopic { .. } => ApiKey::CreateTopic,
            Self::Produce(_) => ApiKey::Produce,
            Self::Fetch(_) => ApiKey::Fetch,
            Self::Commit(_) => ApiKey::Commit,
            Self::Subscribe(_) => ApiKey::Subscribe,
            Self::StreamAck(_) => ApiKey::StreamAck,
            Self::LeaveGroup { .. } => ApiKey::LeaveGroup,
            Self::CreateUser { .. } => ApiKey::CreateUser,
            Self::DeleteUser { .. } => ApiKey::DeleteUser,
            Self::ChangePassword { .. } => ApiKey::ChangePassword,
            Self::ListUsers => ApiKey::ListUsers,
            Self::MtlsAuth => ApiKey::MtlsAuth,
            Self::TokenAuth { .. } => ApiKey::TokenAuth,
            Self::GrantAcl(_) => ApiKey::GrantAcl,
            Self::RevokeAcl(_) => ApiKey::RevokeAcl,
            Self::ListAcls { .. } => ApiKey::ListAcls,
            Self::Hello { .. } => ApiKey::Hello,
            Self::SetRole { .. } => ApiKey::SetRole,
            Self::ListUsersV2 => ApiKey::ListUsersV2,
            Self::DefinePolicy { .. } => ApiKey::DefinePolicy,
            Self::DeletePolicy { .. } => ApiKey::DeletePolicy,
            Self::BindTopicPolicy { .. } => ApiKey::BindTopicPolicy,
            Self::GetPolicy { .. } => ApiKey::GetPolicy,
            Self::ListPolicies => ApiKey::ListPolicies,
            Self::ListTopics { .. } => ApiKey::ListTopics,
            Self::DescribeTopic { .. } => ApiKey::DescribeTopic,
            Self::SealTopic { .. } => ApiKey::SealTopic,
            Self::DeleteTopic { .. } => ApiKey::DeleteTopic,
            Self::SplitRange { .. } => ApiKey::SplitRange,
            Self::MergeRanges { .. } => ApiKey::MergeRanges,
            Self::ProduceBatch(_) => ApiKey::ProduceBatch,
            Self::FetchBatches(_) => ApiKey::FetchBatches,
            Self::FetchPacked(_) => ApiKey::FetchPacked,
            Self::OpenStream(_) => ApiKey::OpenStream,
            Self::AckStream { .. } => ApiKey::AckStream,
            Self::CloseStream { .. } => ApiKey::CloseStream,
            Self::SeekTime { .. } => ApiKey::SeekTime,
            Self::ListGroups { .. } => ApiKey::ListGroups,
            Self::DescribeGroup { .. } => ApiKey::DescribeGroup,
            Self::GroupLag { .. } => ApiKey::GroupLag,
            Self::MoveGroup(_) => ApiKey::MoveGroup,
            Self::DeleteGroup { .. } => ApiKey::DeleteGroup,
            Self::UnlockUser { .. } => ApiKey::UnlockUser,
            Self::ListUsersPage { .. } => ApiKey::ListUsersPage,
            Self::ClusterStatus { .. } => ApiKey::ClusterStatus,
            Self::ChangeNode { .. } => ApiKey::ChangeNode,
            Self::DescribeRing { .. } => ApiKey::DescribeRing,
            Self::Reshard { .. } => ApiKey::Reshard,
            Self::Rebalance { .. } => ApiKey::Rebalance,
            Self::ListFlags => ApiKey::ListFlags,
            Self::EnableFlag { .. } => ApiKey::EnableFlag,
            Self::ListSegments { .. } => ApiKey::ListSegments,
            Self::Explain(_) => ApiKey::Explain,
            Self::NewProducer { .. } => ApiKey::NewProducer,
            Self::Routes { .. } => ApiKey::Routes,
            Self::ProduceOnce(once) if once.stamp.after.is_some() => ApiKey::ProduceAfter,
            Self::ProduceOnce(_) => ApiKey::ProduceOnce,
        }
    }
}

fn put_strings<'a>(out: &mut BytesMut, strings: impl IntoIterator<Item = &'a Str>) {
    for string in strings {
        out.put_opt_blob(string.as_deref());
    }
}

/// `list<str>` of a user's permissions.
pub(crate) fn decode_strings(reader: &mut Reader) -> Result<Vec<Str>, Error> {
    let count = reader.count(1)?;
    // A counted byte becomes an item 32 times its size, so the count alone does not bound memory.
    if count > PERMISSIONS_MAX {
        return Err(Error::Invalid("a count"));
    }
    (0..count).map(|_| reader.opt_blob()).collect()
}
