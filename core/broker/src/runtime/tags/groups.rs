//! What `groups` waits for.

use std::time::Duration;

use peer::message::group::{GroupKey, Profile};
use types::cursor::SpanPosition;
use types::{Codec, Instant, MemberName, Offset, SegmentId, TopicId, VnodeId};
use wire::Reason;
use wire::response::{GroupLag, GroupProgress, GroupState, KafkaGroup};

use crate::api::event::{ConnectionId, RequestId};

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
    Heartbeat {
        vnode: VnodeId,
        sent_at: Instant,
        members: Vec<HeartbeatEntry>,
    },
    Commit(RequestId, TopicId),
    Members(RequestId),
    Evict(RequestId),
    /// For a list or a skip in a share group.
    Skip(RequestId),
    Positions(GroupKey),
    Kafka(Box<(GroupKey, KafkaQuery)>),
}

/// What waits for the answer of a group's Kafka coordinator.
#[derive(Debug)]
pub(crate) enum KafkaQuery {
    Describe(RequestId),
    Operation(RequestId),
    Explain {
        job: super::JobTag,
        report: Box<LagReport>,
    },
    /// The progress of a group whose offsets may expire.
    Progress {
        job: super::JobTag,
        progress: Box<GroupProgress>,
    },
    /// Whether a group's offsets can be deleted now.
    Expiry {
        /// `None` if it is unknown whether the group lags.
        lag: Option<u64>,
    },
    /// The lag sweep wants to know which ranges share a member, or since when there is none.
    Owners,
    /// Native streams and commits want to know whether the group has Kafka members.
    Guard,
}

/// The result of a lag measurement.
#[derive(Debug, Default)]
pub(crate) struct LagReport {
    pub(crate) lag: GroupLag,
    pub(crate) assessment: Assessment,
    /// A committed position that is beyond the end of its range.
    pub(crate) past_end: Option<SpanPosition>,
}

/// A group's progress, and what `explain` needs beside it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Assessment {
    pub(crate) progress: GroupProgress,
    /// The state that the group would have without its loss, and with members of one protocol.
    pub(crate) movement: GroupState,
    /// Whether all unread records are in ranges where a Kafka consumer may have started at the end.
    pub(crate) awaits_first_commit: bool,
    /// How much longer members whose commit interval is unknown may go without a commit, if they are overdue.
    pub(crate) grace_left: Option<Duration>,
    /// The age of the oldest open transaction, if the group has committed all records but those that are withheld.
    pub(crate) withheld_for: Option<Duration>,
    /// Whether a share group is stalled only by a stuck key or a dead record.
    pub(crate) is_only_stuck: bool,
    /// For how long it has had either.
    pub(crate) stuck_for: Option<Duration>,
}

/// `None` if the coordinator has no such group.
pub(crate) type KafkaAnswer = Result<Option<Box<KafkaGroup>>, Reason>;

#[derive(Debug)]
pub(crate) struct HeartbeatEntry {
    pub(crate) key: GroupKey,
    pub(crate) member: MemberName,
    pub(crate) idle: Duration,
    pub(crate) leaving: bool,
    pub(crate) profile: Option<Profile>,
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

/// The expiry of a Kafka group's offsets on a topic, with what is reported once it has happened.
#[derive(Debug)]
pub(crate) struct ExpiryProposal(pub(crate) Box<crate::api::action::LogEvent>);

/// The result of a lag measurement for a job.
#[derive(Debug, Codec)]
#[repr(u8)]
pub(crate) enum Measured {
    Progress(Box<GroupProgress>) = 0,
    Overloaded = 1,
    Unavailable = 2,
}

/// The result of a lag measurement for `explain`.
pub(crate) type GroupEvidence = Result<(Box<LagReport>, KafkaAnswer), Reason>;

/// Where the result of a lag measurement goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LagRequester {
    Client {
        id: RequestId,
        from_range: u64,
        page_size: usize,
    },
    Explain(super::JobTag),
    Job(super::JobTag),
    /// The periodic sweep over all groups, which reads little.
    Survey,
    /// The sweep's full measurement of the groups that the metrics name.
    Sweep,
    /// The last look at a Kafka group before its offsets expire. It reads as little as a survey.
    Expiry,
    /// The same look, for the expiry in another of the group's topics. The job learns whether the lag is known to be 0.
    CaughtUp(super::JobTag),
}
