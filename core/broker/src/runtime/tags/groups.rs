//! What `groups` waits for.

use std::time::Duration;

use peer::message::group::GroupKey;
use types::cursor::SpanPosition;
use types::{Instant, MemberName, NodeId, Offset, SegmentId, TopicId, VnodeId};
use wire::Reason;
use wire::response::{GroupLag, KafkaGroup};

use crate::api::event::{CallId, ConnectionId, RequestId};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum GroupsTimer {
    /// The members of a closed connection have not reconnected in time.
    Departure(ConnectionId),
    /// Checks for expired sessions.
    Eviction,
    /// The earliest of the coordinator's own timers.
    Coordinator,
    /// Retries or fails a request whose positions are not known to be within their ranges.
    BoundsCheck(RequestId),
    /// Repeats a query for committed positions whose answer was ahead of the local metadata.
    Positions(GroupKey),
    /// Commits or assignments have waited too long for the local metadata.
    CatchUp,
    Heartbeats,
    /// The lag measurement with this number has timed out.
    Measurement(u64),
    LagSweep,
    KafkaExpiry,
}

/// A query for consumers without a member name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupsRpc(pub(crate) RequestId);

#[derive(Debug)]
pub(crate) enum GroupsCall {
    Heartbeat { vnode: VnodeId, sent_at: Instant, members: Vec<HeartbeatEntry> },
    Commit(RequestId, TopicId),
    Members(RequestId),
    Positions(GroupKey),
    Kafka(Box<(GroupKey, KafkaQuery)>),
}

/// What waits for the answer of a group's Kafka coordinator.
#[derive(Debug)]
pub(crate) enum KafkaQuery {
    Describe(RequestId),
    Operation(RequestId),
    Explain { requester: LagRequester, lag: GroupLag, past_end: Option<SpanPosition> },
    Expiry,
}

/// `None` if the coordinator has no such group.
pub(crate) type KafkaAnswer = Result<Option<Box<KafkaGroup>>, Reason>;

#[derive(Debug)]
pub(crate) struct HeartbeatEntry {
    pub(crate) key: GroupKey,
    pub(crate) member: MemberName,
    pub(crate) idle: Duration,
    pub(crate) leaving: bool,
}

/// A read for the lag measurement with this number.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupsIo {
    pub(crate) number: u64,
    pub(crate) segment: SegmentId,
    pub(crate) from: Offset,
}

/// A client's request to delete a group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct GroupsProposal(pub(crate) RequestId);

/// Where the result of a lag measurement goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LagRequester {
    Client {
        id: RequestId,
        from_range: u64,
        page_size: usize,
    },
    Explain(RequestId),
    ExplainForPeer(NodeId, CallId),
    /// The periodic sweep for metrics.
    Sweep,
}
