//! Responses to client requests.
//!
//! ```text
//! response body = correlation_id:u32 error_code:u16 payload        code 0 = ok, 1 = error
//! error payload = reason:str
//! ```
//!
//! A push on an open stream is encoded as a fetch response with the subscription's correlation id.

mod batches;
mod cluster;
mod groups;
mod hello;
mod inspect;
mod login;
mod notices;
mod page;
mod placement;
mod raft_status;
mod routes;
mod topics;
mod upgrade;
mod users;

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::{Error, Reader, Writer};

pub use batches::{Batch, BatchPage};
pub use cluster::{
    ClusterNode, ClusterStatus, NodeChanged, NodeHealth, NodeState, Resharding, RingPage, RingStep, VnodeInfo,
};
pub use groups::{GroupInfo, GroupLag, GroupNames, MemberInfo, RangeLag};
pub use hello::Hello;
pub use inspect::{Explanation, ReplicaHealth, ReplicaInfo, SegmentInfo, SegmentPage, Verdict};
pub use login::LoginRefusal;
pub use notices::{Assignment, Notices};
pub use page::Page;
pub use placement::{Flag, FlagEnabled, Flags, Rebalancing, VnodeMove};
pub use raft_status::{RaftGroupReport, RaftGroupStatus, RaftMemberInfo, RaftMemberState, ReportedStatus};
pub use routes::{Route, Routes};
pub use topics::{RangeInfo, RangeState, TopicInfo, TopicState, TopicSummaries, TopicSummary};
pub use upgrade::{FormatFlag, NodeBuild, UpgradeBlocker, UpgradeStatus};
pub use users::{Grant, User, UserDetails, UserDetailsPage, UserPage, UserV2};

use self::batches::Layout;
use crate::frame::PREFIX_BYTES;
use crate::{ApiKey, Malformed, Reason, VectoredBuf};

/// Size of the envelope that precedes every payload.
pub const ENVELOPE_BYTES: usize = 6;
/// Maximum length of a reason token that this build does not know.
const UNKNOWN_TOKEN_BYTES_MAX: usize = 64;

/// The response to one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    Ok(Payload),
    Error(Reason),
    /// An error from a newer broker that this build does not know. The token is 1 to 64 bytes of `[a-z0-9_]`.
    UnknownError(Bytes),
}

/// The payload of a successful response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Payload {
    Empty,
    /// The session's token, after authentication.
    Token(Bytes),
    /// The number of records stored.
    Stored(u32),
    /// Fetched or pushed records.
    Page(Page),
    /// All users.
    Users(Vec<User>),
    /// A user's ACL entries.
    Grants(Vec<Grant>),
    /// The broker's version, features and limits.
    Hello(Hello),
    /// All users, with their roles.
    UsersV2(Vec<UserV2>),
    /// One page of topics.
    Topics(TopicSummaries),
    /// A topic and one page of its ranges.
    Topic(TopicInfo),
    /// The numbers of the two ranges created by a split.
    Split {
        /// The lower half.
        left: u64,
        /// The upper half.
        right: u64,
    },
    /// The number of the range created by a merge.
    Merged(u64),
    /// The result of a consumer group reset or its dry run.
    GroupReset {
        /// Upper bound on the lag before the reset, in records.
        lag_before: u64,
        /// Upper bound on the lag after the reset, in records.
        lag_after: u64,
    },
    /// Checksummed, uncompressed batches.
    Batches(BatchPage),
    /// Batches as stored, possibly compressed. A page with no batches and an empty cursor confirms that a
    /// stream is open.
    CompressedBatches(BatchPage),
    /// A position in a topic; never null.
    Cursor(Bytes),
    /// One page of a topic's consumer groups.
    Groups(GroupNames),
    Group(GroupInfo),
    /// A consumer group's lag per range.
    GroupLag(GroupLag),
    /// The number of client addresses whose lockout or failed-login count was cleared.
    Unlocked(u32),
    /// One page of users, with their roles.
    UserPage(UserPage),
    /// One page of users, with their roles and times.
    UserDetails(UserDetailsPage),
    /// Storage policies, as JSON text.
    Policies(Bytes),
    /// The cluster's status and one page of nodes.
    ClusterStatus(Box<ClusterStatus>),
    /// The result of a node change or its dry run.
    NodeChanged(NodeChanged),
    /// One page of the ring's vnodes.
    Ring(RingPage),
    /// The plan for changing the vnode count.
    Resharding(Resharding),
    /// The plan for a metadata rebalance.
    Rebalancing(Rebalancing),
    /// The cluster's feature flags.
    Flags(Flags),
    /// The result of enabling a feature flag.
    FlagEnabled(FlagEnabled),
    /// The result of a backup or restore step. Publishing a topic returns `Empty`.
    Backup(crate::backup::Response),
    /// The lineage and the offsets of a topic's ranges.
    Layout(Box<crate::scan::Layout>),
    /// The progress of a rolling upgrade.
    UpgradeStatus(Box<UpgradeStatus>),
    /// One page of segments and their replicas.
    Segments(SegmentPage),
    /// The diagnosis of a range, node or consumer group.
    Explanation(Box<Explanation>),
    /// A new idempotent producer.
    Producer {
        /// The producer id; never 0.
        id: u64,
        /// The broker's clock, in Unix milliseconds.
        now_ms: u64,
    },
    /// Routing hints for a topic.
    Routes(Routes),
}

/// A response with an undecoded payload. The payload's layout depends on the request's API key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    pub correlation_id: u32,
    /// Whether the request succeeded.
    pub ok: bool,
    pub payload: Bytes,
}

impl Reply {
    /// Splits a frame body into envelope and payload.
    pub fn split(body: Bytes) -> Result<Self, Malformed> {
        let mut reader = Reader::new(body);
        let correlation_id = reader.u32()?;
        let ok = match reader.u16()? {
            0 => true,
            1 => false,
            _ => return Err(Error::Invalid("an error code").into()),
        };
        let payload = reader.take(reader.remaining())?;
        Ok(Self { correlation_id, ok, payload })
    }

    /// Decodes the payload as a response to `api_key` and rejects trailing bytes.
    pub fn decode(self, api_key: ApiKey) -> Result<Response, Malformed> {
        if self.ok {
            Ok(Response::Ok(decode_payload(api_key, self.payload)?))
        } else {
            Ok(decode_error(self.payload)?)
        }
    }

    /// Decodes an unsolicited frame, which must be an error.
    pub fn decode_error(self) -> Result<Response, Malformed> {
        if self.ok {
            return Err(Error::Invalid("an unsolicited success response").into());
        }
        Ok(decode_error(self.payload)?)
    }
}

fn decode_error(payload: Bytes) -> Result<Response, Error> {
    let mut reader = Reader::new(payload);
    let token = reader.opt_blob()?.ok_or(Error::Invalid("a null reason"))?;
    reader.finish()?;
    if let Some(reason) = Reason::from_token(&token) {
        return Ok(Response::Error(reason));
    }
    let allowed = |b: &u8| b.is_ascii_lowercase() || b.is_ascii_digit() || *b == b'_';
    // Restrict the token so that it is safe to log or print without escaping.
    if token.is_empty() || token.len() > UNKNOWN_TOKEN_BYTES_MAX || !token.iter().all(allowed) {
        return Err(Error::Invalid("a reason"));
    }
    Ok(Response::UnknownError(token))
}

fn decode_payload(api_key: ApiKey, payload: Bytes) -> Result<Payload, Error> {
    let mut reader = Reader::new(payload.clone());
    let r = &mut reader;
    let decoded = match api_key {
        ApiKey::Fetch | ApiKey::Subscribe => return Page::decode(payload).map(Payload::Page),
        ApiKey::Auth | ApiKey::MtlsAuth | ApiKey::TokenAuth | ApiKey::ResumeSession => {
            Payload::Token(r.opt_blob()?.ok_or(Error::Invalid("a null token"))?)
        }
        ApiKey::Produce | ApiKey::ProduceBatch | ApiKey::ProduceIdempotent | ApiKey::ProduceAfter => {
            Payload::Stored(r.u32()?)
        }
        ApiKey::NewProducer => Payload::Producer { id: r.u64()?, now_ms: r.u64()? },
        ApiKey::Routes => Payload::Routes(Routes::decode(r)?),
        ApiKey::ListUsers => Payload::Users(users::decode(r)?),
        ApiKey::ListUsersV2 => Payload::UsersV2(users::decode_v2(r)?),
        ApiKey::GetPolicy | ApiKey::ListPolicies => Payload::Policies(r.blob()?),
        ApiKey::ListAcls => Payload::Grants(users::decode_grants(r)?),
        ApiKey::Hello => Payload::Hello(Hello::decode(r)?),
        ApiKey::ListTopics => Payload::Topics(TopicSummaries::decode(r)?),
        ApiKey::DescribeTopic => Payload::Topic(TopicInfo::decode(r)?),
        ApiKey::SplitRange => Payload::Split { left: r.u64()?, right: r.u64()? },
        ApiKey::MergeRanges => Payload::Merged(r.u64()?),
        ApiKey::ResetGroup | ApiKey::CreateGroup => {
            Payload::GroupReset { lag_before: r.u64()?, lag_after: r.u64()? }
        }
        ApiKey::FetchBatches => Payload::Batches(BatchPage::decode(r, Layout::Plain)?),
        ApiKey::DescribeLayout => Payload::Layout(Box::new(crate::scan::Layout::decode(r)?)),
        ApiKey::FetchCompressed | ApiKey::FetchSpan | ApiKey::OpenStream => {
            Payload::CompressedBatches(BatchPage::decode(r, Layout::Compressed)?)
        }
        ApiKey::SeekTime => Payload::Cursor(r.opt_blob()?.ok_or(Error::Invalid("a null cursor"))?),
        ApiKey::ListGroups => Payload::Groups(GroupNames::decode(r)?),
        ApiKey::DescribeGroup => Payload::Group(GroupInfo::decode(r)?),
        ApiKey::GroupLag => Payload::GroupLag(GroupLag::decode(r)?),
        ApiKey::UnlockUser => Payload::Unlocked(r.u32()?),
        ApiKey::DescribeUsers => Payload::UserDetails(UserDetailsPage::decode(r)?),
        ApiKey::ListUsersPage => Payload::UserPage(UserPage::decode(r)?),
        ApiKey::ClusterStatus => Payload::ClusterStatus(Box::new(ClusterStatus::decode(r)?)),
        ApiKey::ChangeNode => Payload::NodeChanged(NodeChanged::decode(r)?),
        ApiKey::DescribeRing => Payload::Ring(RingPage::decode(r)?),
        ApiKey::Reshard => Payload::Resharding(Resharding::decode(r)?),
        ApiKey::Rebalance => Payload::Rebalancing(Rebalancing::decode(r)?),
        ApiKey::ListFlags => Payload::Flags(Flags::decode(r)?),
        ApiKey::EnableFlag => Payload::FlagEnabled(FlagEnabled::decode(r)?),
        ApiKey::Backup if payload.is_empty() => Payload::Empty,
        ApiKey::Backup => Payload::Backup(crate::backup::Response::decode(r)?),
        ApiKey::UpgradeStatus => Payload::UpgradeStatus(Box::new(UpgradeStatus::decode(r)?)),
        ApiKey::ListSegments => Payload::Segments(SegmentPage::decode(r)?),
        ApiKey::Explain => Payload::Explanation(Box::new(Explanation::decode(r)?)),
        ApiKey::StreamAck => return Err(Error::Invalid("a success response to stream_ack")),
        ApiKey::CreateTopic
        | ApiKey::Commit
        | ApiKey::LeaveGroup
        | ApiKey::CreateUser
        | ApiKey::DeleteUser
        | ApiKey::ChangePassword
        | ApiKey::GrantAcl
        | ApiKey::RevokeAcl
        | ApiKey::SetRole
        | ApiKey::SetPermissions
        | ApiKey::ChangeOwnPassword
        | ApiKey::ImportUser
        | ApiKey::FinalizeUpgrade
        | ApiKey::DefinePolicy
        | ApiKey::DeletePolicy
        | ApiKey::BindTopicPolicy
        | ApiKey::DeleteGroup
        | ApiKey::AckStream
        | ApiKey::CloseStream
        | ApiKey::SealTopic
        | ApiKey::DeleteTopic => Payload::Empty,
    };
    reader.finish()?;
    Ok(decoded)
}

impl Response {
    /// Appends the frame to `out`, including its length prefix. A page's records are shared, not copied.
    pub fn encode(&self, correlation_id: u32, out: &mut VectoredBuf) {
        match self {
            Self::Ok(Payload::Page(page)) => page.encode(correlation_id, out),
            Self::Ok(Payload::Batches(page)) => page.encode(correlation_id, Layout::Plain, out),
            Self::Ok(Payload::CompressedBatches(page)) => {
                page.encode(correlation_id, Layout::Compressed, out)
            }
            Self::Ok(payload) => put_frame(out, correlation_id, 0, |fields| encode_payload(payload, fields)),
            Self::Error(reason) => {
                put_frame(out, correlation_id, 1, |fields| {
                    fields.put_opt_blob(Some(reason.as_str().as_bytes()))
                });
            }
            Self::UnknownError(token) => {
                put_frame(out, correlation_id, 1, |fields| fields.put_opt_blob(Some(token)));
            }
        }
    }
}

fn encode_payload(payload: &Payload, fields: &mut BytesMut) {
    match payload {
        Payload::Empty => {}
        Payload::Token(bytes) | Payload::Cursor(bytes) => fields.put_opt_blob(Some(bytes)),
        Payload::Stored(count) | Payload::Unlocked(count) => fields.put_u32(*count),
        Payload::UserDetails(page) => page.encode(fields),
        Payload::UserPage(page) => page.encode(fields),
        Payload::Policies(json) => fields.put_blob(json),
        Payload::ClusterStatus(status) => status.encode(fields),
        Payload::NodeChanged(changed) => changed.encode(fields),
        Payload::Ring(page) => page.encode(fields),
        Payload::Resharding(resharding) => resharding.encode(fields),
        Payload::Rebalancing(rebalancing) => rebalancing.encode(fields),
        Payload::Flags(flags) => flags.encode(fields),
        Payload::FlagEnabled(enabled) => enabled.encode(fields),
        Payload::Backup(result) => result.encode(fields),
        Payload::Layout(layout) => layout.encode(fields),
        Payload::UpgradeStatus(status) => status.encode(fields),
        Payload::Segments(page) => page.encode(fields),
        Payload::Explanation(explanation) => explanation.encode(fields),
        Payload::Users(users) => users::encode(users, fields),
        Payload::UsersV2(users) => users::encode_v2(users, fields),
        Payload::Grants(grants) => users::encode_grants(grants, fields),
        Payload::Hello(hello) => hello.encode(fields),
        Payload::Topics(topics) => topics.encode(fields),
        Payload::Topic(topic) => topic.encode(fields),
        Payload::Split { left, right } => {
            fields.put_u64(*left);
            fields.put_u64(*right);
        }
        Payload::Producer { id, now_ms } => {
            fields.put_u64(*id);
            fields.put_u64(*now_ms);
        }
        Payload::Routes(routes) => routes.encode(fields),
        Payload::GroupReset { lag_before, lag_after } => {
            fields.put_u64(*lag_before);
            fields.put_u64(*lag_after);
        }
        Payload::Merged(range) => fields.put_u64(*range),
        Payload::Groups(groups) => groups.encode(fields),
        Payload::Group(group) => group.encode(fields),
        Payload::GroupLag(lag) => lag.encode(fields),
        Payload::Page(_) | Payload::Batches(_) | Payload::CompressedBatches(_) => {
            unreachable!("record pages have their own encoders")
        }
    }
}

/// Writes the length prefix and envelope of a success response. The caller then appends `payload_bytes` of
/// payload.
fn put_envelope(out: &mut VectoredBuf, correlation_id: u32, payload_bytes: usize) {
    let fields = out.fields();
    fields.put_count(ENVELOPE_BYTES + payload_bytes);
    fields.put_u32(correlation_id);
    fields.put_u16(0);
}

/// Writes a frame that has no shared slices, and fills in the length prefix afterwards.
fn put_frame(
    out: &mut VectoredBuf,
    correlation_id: u32,
    error_code: u16,
    payload: impl FnOnce(&mut BytesMut),
) {
    let fields = out.fields();
    let start = fields.len();
    fields.put_u32(0);
    fields.put_u32(correlation_id);
    fields.put_u16(error_code);
    payload(fields);
    let length = u32::try_from(fields.len() - start - PREFIX_BYTES).expect("responses stay below 4 GiB");
    fields[start..start + PREFIX_BYTES].copy_from_slice(&length.to_be_bytes());
}
