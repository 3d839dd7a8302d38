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
mod headroom;
mod hello;
mod inspect;
mod login;
mod notices;
mod page;
mod placement;
mod raft_status;
mod routes;
mod runs;
mod share_groups;
mod topics;
mod upgrade;
mod users;
mod wrong_port;

use bytes::Bytes;
use types::codec::{Codec, Error, Format, Length, Reader, Variants, Writer};

pub use crate::tier_status::TierState;
pub use batches::{Batch, BatchPage};
pub use cluster::{
    ClusterNode, ClusterStatus, NodeChanged, NodeHealth, NodeLoadInfo, NodeState, Resharding, RingPage,
    RingStep, VnodeInfo,
};
pub use groups::{
    GroupInfo, GroupLag, GroupNames, GroupProgress, GroupRow, GroupRows, GroupState, GroupType, KafkaGroup,
    KafkaMember, LagOffsets, MemberClient, MemberInfo, NextRecord, NextRecords, Preview, RangeLag,
    ResetEffect,
};
pub use headroom::{Headroom, HeadroomCause};
pub use hello::Hello;
pub use inspect::{Explanation, RemoteInfo, ReplicaHealth, ReplicaInfo, SegmentInfo, SegmentPage, Verdict};
pub use login::LoginRefusal;
pub use notices::{Assignment, Notices};
pub use page::Page;
pub use placement::{Flag, FlagEnabled, Flags, Rebalancing, VnodeMove};
pub use raft_status::{RaftGroupReport, RaftGroupStatus, RaftMemberInfo, RaftMemberState, ReportedStatus};
pub use routes::{Route, Routes};
pub use runs::{Run, StoredAt};
pub use share_groups::{
    BlockedKey, Blocker, DeadLetterTopic, DelayedRecords, KeyOrder, RecordLock, ShareDetails, ShareGroup,
    UnreadableRecord,
};
pub use topics::{
    Attribution, ImportInfo, RangeInfo, RangeState, SetupExtras, TopicHealth, TopicHealthStatus, TopicInfo,
    TopicKind, TopicMeasure, TopicMeasures, TopicSetup, TopicState, TopicSummaries, TopicSummary,
};
pub use upgrade::{FormatFlag, NodeBuild, UpgradeBlocker, UpgradeStatus};
pub use users::{Grant, RulePage, User, UserDetails, UserDetailsPage, UserPage, UserV2};
pub use wrong_port::WrongPort;

use crate::formats::NonNull;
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
#[derive(Clone, Debug, PartialEq, Eq, Variants)]
#[codec(kind = PayloadKind)]
pub enum Payload {
    Empty,
    /// The session's token, after authentication.
    Token(#[codec(with = NonNull)] Bytes),
    /// The number of records stored.
    Stored(u32),
    /// Replaces `Stored` for a client that wants record ids, if the broker knows them.
    StoredAt(Box<StoredAt>),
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
    /// A topic's kind and own settings.
    Setup(Box<TopicSetup>),
    /// The numbers of the two ranges created by a split.
    Split {
        /// The lower half.
        left: u64,
        /// The upper half.
        right: u64,
    },
    /// The number of the range created by a merge.
    Merged(u64),
    /// Unix milliseconds.
    Time(u64),
    NodeNames(Vec<(types::NodeId, String)>),
    /// The result of a consumer group reset or its dry run.
    GroupReset {
        /// Upper bound on the lag before the reset, in records.
        lag_before: u64,
        /// Upper bound on the lag after the reset, in records.
        lag_after: u64,
        /// `None` without [`RESET_EFFECT`](crate::features::RESET_EFFECT), and from a broker of release 0.6.
        #[codec(trailing, with = crate::formats::Present)]
        effect: Option<ResetEffect>,
    },
    /// Checksummed, uncompressed batches.
    Batches(BatchPage),
    /// Batches as stored, possibly compressed. A page with no batches and an empty cursor confirms that a
    /// stream is open.
    CompressedBatches(#[codec(with = batches::Compressed)] BatchPage),
    /// A position in a topic.
    Cursor(#[codec(with = NonNull)] Bytes),
    /// One page of a topic's consumer groups.
    Groups(GroupNames),
    Group(GroupInfo),
    /// `None` if Kafka clients do not use the group.
    KafkaGroup(Option<Box<KafkaGroup>>),
    /// `None` unless the topic has a share group of this name.
    ShareGroup(Option<Box<ShareGroup>>),
    /// What has become of the first letters of a `redeliver`.
    Redelivered(Vec<crate::redelivery::Verdict>),
    /// A consumer group's lag per range.
    GroupLag(GroupLag),
    GroupProgress(Box<GroupProgress>),
    NextRecords(NextRecords),
    /// The record that a consumer group has skipped. `None` if the group had already passed it.
    Skipped(Option<Box<NextRecord>>),
    /// The number of client addresses whose lockout or failed-login count was cleared.
    Unlocked(u32),
    /// One page of users, with their roles.
    UserPage(UserPage),
    /// One page of users, with their roles and times.
    UserDetails(UserDetailsPage),
    /// Storage policies, as JSON text.
    Policies(Bytes),
    /// A topic's gaps that no operator has accepted. More may follow a full list.
    Gaps(Vec<types::OpenGap>),
    /// All quotas.
    Quotas(types::quota::Quotas),
    /// The largest clients.
    Clients(Box<crate::clients::List>),
    /// The cluster's status and one page of nodes.
    ClusterStatus(Box<ClusterStatus>),
    /// The nodes whose load is known, sorted by id.
    NodeLoads(Vec<NodeLoadInfo>),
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
    /// The result of an import step. The steps that have none return `Empty`.
    Import(crate::import::Response),
    /// One page of topics with their kinds and sizes.
    TopicMeasures(TopicMeasures),
    /// One page of consumer groups with their states.
    GroupRows(Box<GroupRows>),
    /// Unfinished Kafka transactions.
    Transactions(Box<crate::transactions::TransactionList>),
    /// The records that open transactions withhold.
    Withheld(crate::transactions::Withheld),
    /// One page of deleted topics.
    Trash(crate::trash::TrashPage),
    /// One page of ACL rules.
    Rules(RulePage),
    /// What the authorizer would decide.
    Decision(Box<crate::access::Decision>),
    /// The result of a step of `tier`.
    Tier(crate::tier::Response),
    TierStatus(Box<crate::tier_status::Status>),
    /// The lineage and the offsets of a topic's ranges.
    Layout(Box<crate::scan::Layout>),
    /// One page of a topic's partitions.
    Partitions(crate::partitions::PartitionPage),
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
        /// The topic's count for [`Routing::Count`](crate::request::Routing::Count).
        #[codec(with = crate::formats::UnlessOne)]
        partitions: u32,
    },
    /// Routing hints for a topic.
    Routes(Routes),
}

impl Payload {
    /// The number of records stored, if this answers a produce request.
    #[must_use]
    pub fn stored_count(&self) -> Option<u32> {
        match self {
            Self::Stored(count) => Some(*count),
            Self::StoredAt(stored) => Some(stored.count),
            _ => None,
        }
    }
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
    let token = Reader::read_all(payload, NonNull::decode_from)?;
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
    match api_key {
        ApiKey::StreamAck => Err(Error::Invalid("a success response to stream_ack")),
        ApiKey::Backup | ApiKey::Import if payload.is_empty() => Ok(Payload::Empty),
        _ if api_key.response() == PayloadKind::Stored && payload.len() > u32::BYTES_MIN => {
            Payload::decode_fields(PayloadKind::StoredAt, payload)
        }
        _ => Payload::decode_fields(api_key.response(), payload),
    }
}

impl Response {
    /// Appends the frame to `out`, including its length prefix. A page's records are shared, not copied.
    pub fn encode(&self, correlation_id: u32, out: &mut VectoredBuf) {
        match self {
            Self::Ok(payload) => {
                out.put_count(ENVELOPE_BYTES + Length::of(|out| payload.encode_fields(out)));
                (correlation_id, 0_u16).encode_to(out);
                payload.encode_fields(out);
            }
            Self::Error(reason) => put_error(out, correlation_id, reason.as_str().as_bytes(), &[]),
            Self::UnknownError(token) => put_error(out, correlation_id, token, &[]),
        }
    }
}

/// Appends a keepalive frame. For `quota`, see [`THROTTLE_NOTICES`](crate::features::THROTTLE_NOTICES).
pub fn put_keepalive(out: &mut VectoredBuf, quota: Option<u64>) {
    out.put_count(ENVELOPE_BYTES + quota.map_or(0, |_| size_of::<u64>()));
    (0_u32, 0_u16).encode_to(out);
    if let Some(bytes_per_second) = quota {
        bytes_per_second.encode_to(out);
    }
}

fn put_error(out: &mut VectoredBuf, correlation_id: u32, token: &[u8], trailer: &[u8]) {
    out.put_count(ENVELOPE_BYTES + NonNull::BYTES_MIN + token.len() + trailer.len());
    (correlation_id, 1_u16).encode_to(out);
    out.put_opt_blob(Some(token));
    out.put_raw(trailer);
}
