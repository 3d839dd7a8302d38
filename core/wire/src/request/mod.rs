//! Client requests, with one variant per operation.
//!
//! ```text
//! request body = api_key:u16 correlation_id:u32 payload
//! ```
//!
//! Decoding has two steps, and the broker runs its checks between them. The envelope yields the operation and
//! correlation id even if the payload is malformed. Values are not validated here: a null or invalid topic
//! name decodes, and is later treated as a topic that does not exist.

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
pub use consume::{Commit, Fetch, ResetGroup, StreamAck, Subscribe};
pub use inspect::{Depth, Subject};
pub use produce::{Produce, ProduceBatch, ProduceIdempotent, checksum};

use crate::{ApiKey, Str};

/// Size of the envelope that precedes every payload.
pub const ENVELOPE_BYTES: usize = 6;

/// Maximum length of a permission list. Only three distinct permissions exist.
const PERMISSIONS_MAX: usize = 256;

/// The request header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The operation number, which may be unknown. See [`ApiKey::from_number`].
    pub api_key: u16,
    /// An arbitrary value chosen by the client and echoed in the response.
    pub correlation_id: u32,
}

impl Envelope {
    /// Splits a frame body into envelope and payload. Returns `None` if the body is too short.
    #[must_use]
    pub fn split(mut body: Bytes) -> Option<(Self, Bytes)> {
        if body.len() < ENVELOPE_BYTES {
            return None;
        }
        let envelope = Self { api_key: body.get_u16(), correlation_id: body.get_u32() };
        Some((envelope, body))
    }
}

/// A decoded request. Byte strings are unvalidated, and nullable ones are [`Str`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Password authentication. A null username or password counts as invalid credentials.
    Auth { username: Str, password: Str },
    /// Creates a topic.
    CreateTopic {
        topic: Str,
        /// Keyspace width in bits; 0 selects the default.
        keyspace_bits: u8,
    },
    /// Appends records.
    Produce(Produce),
    /// Reads records.
    Fetch(Fetch),
    /// Commits a consumer group's positions.
    Commit(Commit),
    /// Opens a push stream.
    Subscribe(Subscribe),
    /// Commits and returns credit on a push stream.
    StreamAck(StreamAck),
    /// Removes a member from its consumer group.
    LeaveGroup { topic: Str, group: Str, member: Str },
    /// Creates a user.
    CreateUser {
        username: Str,
        /// Plaintext.
        password: Str,
        permissions: Vec<Str>,
    },
    /// Removes a user.
    DeleteUser { username: Str },
    /// Sets a user's password.
    ChangePassword {
        username: Str,
        /// Plaintext.
        new_password: Str,
    },
    /// Lists users.
    ListUsers,
    /// Authentication by the connection's client certificate.
    MtlsAuth,
    /// Authentication by token.
    TokenAuth { jwt: Str },
    /// Authentication by the token that an earlier `auth` on the same broker returned.
    ResumeSession { token: Str },
    /// Grants an ACL entry.
    GrantAcl(Acl),
    /// Revokes an ACL entry.
    RevokeAcl(Acl),
    /// Lists a user's ACL entries.
    ListAcls { username: Str },
    /// Exchanges versions, feature bits and broker limits.
    Hello {
        /// Name and version, for logs.
        client: Str,
        /// The client's [`crate::features`] bits. Unknown bits are ignored.
        features: u64,
    },
    /// Sets a user's operator role.
    SetRole {
        username: Str,
        /// Null clears the role.
        role: Str,
    },
    /// Replaces a user's global permissions.
    SetPermissions { username: Str, permissions: Vec<Str> },
    /// Sets the password of the session's user, who proves the current one.
    ChangeOwnPassword { current_password: Str, new_password: Str },
    /// Creates a user from an Argon2 hash in PHC format.
    ImportUser { username: Str, password_hash: Str, role: Str, permissions: Vec<Str> },
    /// Lists one page of users with their creation and modification times.
    DescribeUsers {
        /// The first name, inclusive; null for the first page.
        from: Str,
        /// Page size; 0 selects the default.
        max: u32,
    },
    /// Lists users with their roles.
    ListUsersV2,
    /// Creates or replaces a storage policy.
    DefinePolicy {
        name: Str,
        /// The policy as JSON text, not validated here.
        json: Bytes,
    },
    /// Removes a storage policy.
    DeletePolicy {
        name: Str,
        /// Delete the policy even if topics are bound to it.
        force: bool,
    },
    /// Binds a topic to a storage policy.
    BindTopicPolicy {
        topic: Str,
        /// The policy name; null unbinds the topic.
        name: Str,
    },
    /// Returns a topic's effective settings and the source of each.
    GetPolicy { topic: Str },
    /// Lists storage policies.
    ListPolicies,
    /// Lists topics, sorted by name.
    ListTopics {
        /// Name prefix filter; null matches all.
        prefix: Str,
        /// Start after this name; null for the first page.
        after: Str,
        /// Requested page size. See [`list_max_effective`].
        max: u32,
    },
    /// Describes a topic and its ranges, sorted by range number.
    DescribeTopic {
        topic: Str,
        /// First range number, inclusive: 0 for the first page, then the last one returned plus 1.
        from_range: u64,
        /// Requested page size. See [`list_max_effective`].
        max: u32,
    },
    /// Makes a topic permanently read-only.
    SealTopic { topic: Str },
    /// Removes a topic and all its records.
    DeleteTopic { topic: Str },
    /// Splits a range into two halves.
    SplitRange { topic: Str, range: u64 },
    /// Merges the buddy ranges numbered `a` and `b` into one.
    MergeRanges { topic: Str, a: u64, b: u64 },
    /// Appends records that carry their own checksum.
    ProduceBatch(ProduceBatch),
    /// Reads records as checksummed, uncompressed batches.
    FetchBatches(Fetch),
    /// Reads batches as stored, for clients that can decompress them.
    FetchCompressed(Fetch),
    /// Returns the lineage and the offsets of a topic's ranges.
    DescribeLayout { topic: Str },
    /// Reads only the ranges that cover one span of keys.
    FetchSpan(crate::scan::FetchSpan),
    /// Opens a multiplexed push stream. The request's correlation id becomes the stream id.
    OpenStream(Subscribe),
    /// Commits and returns credit on a multiplexed stream.
    AckStream {
        /// Correlation id of the request that opened the stream.
        stream: u32,
        /// Positions to commit; null commits nothing.
        cursor: Str,
        /// Credit returned, in records.
        count: u32,
    },
    /// Closes a multiplexed stream.
    CloseStream {
        /// Correlation id of the request that opened the stream.
        stream: u32,
    },
    /// Returns the cursor for a timestamp.
    SeekTime {
        topic: Str,
        /// Append time in Unix milliseconds. 0 seeks to the earliest position and `u64::MAX` to the latest.
        at_ms: u64,
    },
    /// Lists a topic's consumer groups, sorted by name.
    ListGroups {
        topic: Str,
        /// Start after this name; null for the first page.
        after: Str,
        /// Requested page size. See [`list_max_effective`].
        max: u32,
    },
    /// Returns a consumer group's members and total lag.
    DescribeGroup { topic: Str, group: Str },
    /// Returns a consumer group's lag per range, sorted by range number.
    GroupLag {
        topic: Str,
        group: Str,
        /// First range number, inclusive.
        from_range: u64,
        /// Requested page size. See [`list_max_effective`].
        max: u32,
    },
    /// Resets a consumer group's committed positions.
    ResetGroup(ResetGroup),
    /// Like a reset, for a group that does not exist. `force` is ignored.
    CreateGroup(ResetGroup),
    /// Deletes a consumer group and its committed positions.
    DeleteGroup {
        topic: Str,
        group: Str,
        /// Delete the group even if it has active members.
        force: bool,
    },
    /// Clears a user's login lockouts.
    UnlockUser {
        /// The user need not exist.
        username: Str,
        /// Clear only the lockout for this client address; null clears all.
        address: Str,
    },
    /// Lists one page of users with their roles, sorted by name.
    ListUsersPage {
        /// Start after this name; null for the first page.
        after: Str,
        /// Requested page size. See [`list_max_effective`].
        max: u32,
    },
    /// Returns the cluster's status and one page of nodes, sorted by id.
    ClusterStatus {
        /// Start after this node; null for the first page.
        after: Option<NodeId>,
        /// Requested page size. See [`list_max_effective`].
        max: u32,
    },
    /// Drains, undrains or removes a node.
    ChangeNode {
        node: NodeId,
        change: NodeChange,
        /// Report the outcome without applying the change.
        dry_run: bool,
    },
    /// Lists the ring's vnodes, sorted by token.
    DescribeRing {
        /// First token, inclusive: 0 for the first page, then the last one returned plus 1.
        from_token: u32,
        /// Requested page size. See [`list_max_effective`].
        max: u32,
    },
    /// Changes the number of vnodes.
    Reshard {
        /// Target vnode count.
        to: u32,
        /// Return the plan without executing it.
        dry_run: bool,
    },
    /// Moves the Raft replicas of vnodes to their preferred nodes.
    Rebalance {
        /// Return the plan without executing it.
        dry_run: bool,
    },
    /// One step of a backup or a restore.
    Backup(crate::backup::Request),
    /// Lists the cluster's feature flags.
    ListFlags,
    /// Reports releases, versions and formats. With `stop`, also counts the segments that need that node.
    UpgradeStatus { stop: Option<NodeId> },
    /// Permanently raises the machine version to the highest one of any node's build.
    FinalizeUpgrade,
    /// Enables a feature flag permanently.
    EnableFlag {
        flag: Str,
        /// Only check whether the flag can be enabled.
        dry_run: bool,
    },
    /// Lists a topic's segments and their replicas, sorted by range and segment number.
    ListSegments {
        topic: Str,
        /// First range number, inclusive.
        from_range: u64,
        /// First segment number within `from_range`, inclusive.
        from_segment: u64,
        /// Requested page size. See [`list_max_effective`].
        max: u32,
        /// How thoroughly to inspect the replicas.
        depth: Depth,
    },
    /// Diagnoses a range, node or consumer group.
    Explain(Subject),
    /// Returns a new producer id and the broker's time, for use in idempotent produce requests.
    NewProducer {
        /// The topic the producer will write to.
        topic: Str,
    },
    /// Appends records unless a request with the same producer sequence already did.
    ProduceIdempotent(ProduceIdempotent),
    /// Returns a topic's primary brokers, so that the client can produce to them directly.
    Routes { topic: Str },
}

/// An ACL entry: allows a user one operation on the topics that match a pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acl {
    pub username: Str,
    /// `produce` or `consume`.
    pub operation: Str,
    /// The topic pattern.
    pub pattern: Str,
}

/// The page size for a list operation: the default if `max` is 0, otherwise `max` capped at the limit.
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
            Self::ResumeSession { .. } => ApiKey::ResumeSession,
            Self::GrantAcl(_) => ApiKey::GrantAcl,
            Self::RevokeAcl(_) => ApiKey::RevokeAcl,
            Self::ListAcls { .. } => ApiKey::ListAcls,
            Self::Hello { .. } => ApiKey::Hello,
            Self::SetRole { .. } => ApiKey::SetRole,
            Self::SetPermissions { .. } => ApiKey::SetPermissions,
            Self::ChangeOwnPassword { .. } => ApiKey::ChangeOwnPassword,
            Self::ImportUser { .. } => ApiKey::ImportUser,
            Self::DescribeUsers { .. } => ApiKey::DescribeUsers,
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
            Self::FetchCompressed(_) => ApiKey::FetchCompressed,
            Self::DescribeLayout { .. } => ApiKey::DescribeLayout,
            Self::FetchSpan(_) => ApiKey::FetchSpan,
            Self::OpenStream(_) => ApiKey::OpenStream,
            Self::AckStream { .. } => ApiKey::AckStream,
            Self::CloseStream { .. } => ApiKey::CloseStream,
            Self::SeekTime { .. } => ApiKey::SeekTime,
            Self::ListGroups { .. } => ApiKey::ListGroups,
            Self::DescribeGroup { .. } => ApiKey::DescribeGroup,
            Self::GroupLag { .. } => ApiKey::GroupLag,
            Self::ResetGroup(_) => ApiKey::ResetGroup,
            Self::CreateGroup(_) => ApiKey::CreateGroup,
            Self::DeleteGroup { .. } => ApiKey::DeleteGroup,
            Self::UnlockUser { .. } => ApiKey::UnlockUser,
            Self::ListUsersPage { .. } => ApiKey::ListUsersPage,
            Self::ClusterStatus { .. } => ApiKey::ClusterStatus,
            Self::ChangeNode { .. } => ApiKey::ChangeNode,
            Self::DescribeRing { .. } => ApiKey::DescribeRing,
            Self::Reshard { .. } => ApiKey::Reshard,
            Self::Rebalance { .. } => ApiKey::Rebalance,
            Self::Backup(_) => ApiKey::Backup,
            Self::ListFlags => ApiKey::ListFlags,
            Self::UpgradeStatus { .. } => ApiKey::UpgradeStatus,
            Self::FinalizeUpgrade => ApiKey::FinalizeUpgrade,
            Self::EnableFlag { .. } => ApiKey::EnableFlag,
            Self::ListSegments { .. } => ApiKey::ListSegments,
            Self::Explain(_) => ApiKey::Explain,
            Self::NewProducer { .. } => ApiKey::NewProducer,
            Self::Routes { .. } => ApiKey::Routes,
            Self::ProduceIdempotent(produce) if produce.sequence.after.is_some() => ApiKey::ProduceAfter,
            Self::ProduceIdempotent(_) => ApiKey::ProduceIdempotent,
        }
    }
}

fn put_strings<'a>(out: &mut BytesMut, strings: impl IntoIterator<Item = &'a Str>) {
    for string in strings {
        out.put_opt_blob(string.as_deref());
    }
}

/// Decodes a user's permissions, encoded as `list<str>`.
pub(crate) fn decode_strings(reader: &mut Reader) -> Result<Vec<Str>, Error> {
    let count = reader.count(1)?;
    // A 1-byte null decodes to a 32-byte item, so checking the count against the input is too loose a memory
    // bound.
    if count > PERMISSIONS_MAX {
        return Err(Error::Invalid("a count"));
    }
    (0..count).map(|_| reader.opt_blob()).collect()
}
