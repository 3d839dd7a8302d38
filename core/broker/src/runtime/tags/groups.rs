//! What `groups` waits for.

use std::time::Duration;

use peer::message::group::GroupKey;
use types::{Instant, MemberName, NodeId, Offset, SegmentId};

use crate::api::event::{CallId, ConnectionId, RequestId};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum GroupsTimer {
    /// The members of a closed connection have not reconnected in time.
    Departure(ConnectionId),
    /// The members of a disconnected peer have not been reported again in time.
    ProxyLost(NodeId),
    /// Checks for expired sessions.
    Eviction,
    /// Checks which vnodes this node leads.
    Leadership,
    RebalanceDelay(GroupKey),
    /// Checks whether previous owners have released their keys.
    HandOver(GroupKey),
    NotifyProxies(GroupKey),
    CoordinatorRetry(RequestId),
    /// Retries or fails a request whose positions are not known to be within their ranges.
    BoundsCheck(RequestId),
    /// Retries a query for committed positions.
    Positions(GroupKey),
    /// Commits or assignments have waited too long for the local metadata.
    CatchUp,
    Heartbeats,
    /// The lag measurement with this number has timed out.
    Measurement(u64),
    LagSweep,
}

#[derive(Debug)]
pub(crate) enum GroupsRpc {
    Heartbeat {
        sent_at: Instant,
        members: Vec<HeartbeatEntry>,
    },
    /// A forwarded commit or a query for members.
    Coordinator(RequestId),
    /// A query for consumers without a member name.
    Readers(RequestId),
    Positions(GroupKey),
}

#[derive(Debug)]
pub(crate) struct HeartbeatEntry {
    pub(crate) key: GroupKey,
    pub(crate) member: MemberName,
    pub(crate) idle: Duration,
    pub(crate) leaving: bool,
    /// Whether the destination came from a `NotCoordinator` hint.
    pub(crate) by_hint: bool,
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
