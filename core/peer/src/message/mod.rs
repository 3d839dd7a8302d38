//! The messages that authenticated nodes exchange.
//!
//! This module defines each message, its kind number and its default stream. Raft messages, commands and
//! client requests are carried as opaque slices. Framing, calls and flow control are in `link`.

mod checksummed;
pub mod copy;
pub mod follow;
pub mod group;
pub(crate) mod kind;
pub mod load;
pub mod primary;
pub mod replica;
pub mod survey;
pub mod transaction;

use bytes::Bytes;
use types::codec::{self, Codec, Length, Variants};
use types::{
    FenceToken, GroupName, Instant, MemberName, NodeId, RaftIndex, Term, TopicId, TopicName, VectoredBuf,
    VnodeId, WallTime, limits,
};

pub use checksummed::Checksummed;
pub use kind::Category;

use crate::stream::{Class, StreamId};

/// A node-to-node message. The discriminant is its kind number; 0x1003 is reserved.
#[derive(Clone, Debug, PartialEq, Eq, Variants)]
#[codec(kind = Kind)]
#[repr(u16)]
pub enum Message {
    /// A non-empty, ordered batch of Raft messages for any Raft groups.
    ///
    /// Single-group batches (log entries) stay in order per group. Multi-group batches (heartbeats) use a
    /// separate stream, so neither kind blocks the other.
    Raft(#[codec(len = 1..=limits::PEER_BATCH_MESSAGES_MAX)] Vec<RaftGroupMessage>) = 0x1001,
    /// A large Raft message that fits the bulk streams' size limit.
    RaftBulk(RaftGroupMessage) = 0x1002,
    /// Long-polls for the entries that a vnode has applied.
    Observe(Observe) = 0x2002,
    ObserveReply(ObserveReply) = 0x3002,
    /// Long-polls for the changes to some topics of a vnode.
    Follow(Box<follow::Follow>) = 0x2020,
    FollowReply(follow::FollowReply) = 0x3020,
    /// The sender took the receiver for disconnected, and will not answer its earlier `Follow` requests.
    FollowDropped = 0x1020,
    /// Asks for the name of a topic that the receiver has mentioned by id.
    TopicName(TopicId) = 0x2021,
    TopicNameReply(Option<TopicName>) = 0x3021,
    /// Proposes a command to a vnode's leader.
    Propose(Propose) = 0x2003,
    ProposeReply(ProposeReply) = 0x3003,
    /// Asks a vnode's leader for the index that a linearizable read must wait for.
    ReadIndex {
        vnode: VnodeId,
    } = 0x2004,
    ReadIndexReply(ReadIndexReply) = 0x3004,
    /// A request to a segment replica on the receiver.
    Replica(replica::ReplicaRequest) = 0x2005,
    ReplicaReply(replica::Reply) = 0x3005,
    /// Orders the receiver to pull a sealed segment's records from another node.
    Copy(copy::Order) = 0x20c0,
    CopyReply(copy::Progress) = 0x30c0,
    /// The sender has read this much from the receiver for an ordered copy.
    CopyCharge {
        bytes: u64,
    } = 0x20c1,
    /// How long the source's repair rate limit takes to make up for all reads so far.
    CopyChargeReply {
        wait_micros: u64,
    } = 0x30c1,
    /// Asks the primary of a range to append records.
    Append(primary::Append) = 0x2006,
    AppendReply(primary::AppendReply) = 0x3006,
    /// Long-polls a range's primary for the high watermark.
    Watermark(primary::WatermarkRequest) = 0x2007,
    WatermarkReply(primary::WatermarkReply) = 0x3007,
    /// Asks a primary whether it has applied a topic's seal or deletion, and so admits no more records.
    ConfirmClosed {
        topic: TopicId,
        /// The undeletes that precede that change. A primary that has applied only an earlier deletion says no.
        undeletes: u64,
    } = 0x2022,
    ConfirmClosedReply(bool) = 0x3022,
    /// Notifies a node that its members of a consumer group must refresh their assignments.
    AssignmentChanged(group::AssignmentChanged) = 0x1004,
    /// A non-empty batch of heartbeats for consumer groups that the receiver coordinates.
    MemberHeartbeats(#[codec(len = 1..=limits::HEARTBEAT_MEMBERS_MAX)] Vec<group::MemberHeartbeat>) = 0x2008,
    /// One status per heartbeat, in the same order.
    MemberHeartbeatReply(#[codec(len = ..=limits::HEARTBEAT_MEMBERS_MAX)] Vec<group::MemberStatus>) = 0x3008,
    /// Asks a consumer group's coordinator to commit a member's positions.
    MemberCommit(group::MemberCommit) = 0x2009,
    CommitReply(group::CommitReply) = 0x3009,
    /// Asks a consumer group's coordinator for the member list.
    Members(group::GroupKey) = 0x200a,
    MembersReply(group::MembersReply) = 0x300a,
    /// Asks whether consumers on the receiver use a group without being its members.
    Readers(group::GroupKey) = 0x200b,
    ReadersReply(bool) = 0x300b,
    /// Asks a consumer group's coordinator to remove a member.
    Evict {
        key: group::GroupKey,
        member: MemberName,
    } = 0x2012,
    EvictReply(group::EvictReply) = 0x3012,
    /// Asks a member of the topic's vnode for a consumer group's committed positions.
    Positions(group::GroupKey) = 0x200d,
    PositionsReply(group::PositionsReply) = 0x300d,
    /// Asks the leader of a topic's vnode to store a Kafka group's offsets.
    OffsetCommit(Box<group::OffsetCommit>) = 0x2090,
    OffsetCommitReply(group::CommitReply) = 0x3090,
    /// Asks a Kafka group's coordinator for its state, and its members on one topic.
    KafkaGroup {
        group: GroupName,
        topic: TopicName,
    } = 0x2091,
    KafkaGroupReply(group::KafkaGroupReply) = 0x3091,
    /// Asks the coordinator of a Kafka producer's transactions.
    Transaction(Box<transaction::Question>) = 0x20a1,
    TransactionReply(transaction::Answer) = 0x30a1,
    /// Asks whether a Kafka producer is too new to have a batch in some sealed records.
    Newcomer(primary::Newcomer) = 0x20a7,
    NewcomerReply(bool) = 0x30a7,
    /// Needs machine version 6.
    SwitchBarrier(primary::SwitchBarrier) = 0x20a8,
    SwitchBarrierReply(primary::BarrierState) = 0x30a8,
    /// A request from a job, such as an upload or a census. The broker defines the kinds and their bodies.
    Job {
        /// The Raft group that the receiver must lead.
        leader_of: Option<VnodeId>,
        kind: u8,
        body: Bytes,
    } = 0x20b0,
    JobReply(JobReply) = 0x30b0,
    /// A non-empty batch of load reports for ranges whose vnode the receiver leads.
    Loads(#[codec(len = 1..=limits::LOADS_PER_MESSAGE_MAX)] Vec<load::Load>) = 0x1005,
    /// Asks for a [`ClockSample`]. Carries the sender's monotonic time, which the receiver only echoes.
    ClockProbe(Instant) = 0x1006,
    ClockSample(ClockSample) = 0x1007,
    Heartbeat(Heartbeat) = 0x100c,
    DiskSpeed(DiskSpeed) = 0x1012,
    /// The sender's process has compared its replicas with the metadata, and the vnodes have recorded what it lacks.
    /// Follows each [`Heartbeat`] from then on. It belongs to machine version 6.
    ReplicasAudited = 0x1013,
    TraceParent(primary::TraceParent) = 0x1010,
    /// A packet of the failure detector. Nodes with TLS send it here instead of over UDP.
    Gossip(#[codec(len = ..=limits::MEMBER_PACKET_BYTES_MAX)] Bytes) = 0x1011,
    /// Asks what the receiver has left of some Raft groups.
    Survey(survey::Survey) = 0x2040,
    SurveyReply(survey::SurveyReply) = 0x3040,
    /// The receiver was removed from a cluster that has been recovered, and must stop.
    Expelled = 0x1040,
}

/// Shows that the sender's core runs, and reports its storage. Sent on connect, on change and every 1 to 3 s.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_valid)]
pub struct Heartbeat {
    /// The sender must be treated as dead. It ignores all other messages, except Raft's if `fault` says so.
    pub withdrawn: bool,
    /// The sender's Raft replicas have stopped until it restarts.
    pub raft_log_failed: bool,
    /// The sender has no disk space for records, by its measurement or because its latest write failed.
    pub full: bool,
    /// The sender hears from no leader of the cluster Raft group, or has no replica of it.
    pub leaderless: bool,
    pub revocations: Revocations,
    /// The sender's monotonic clock.
    pub sent_at: Instant,
    /// `sent_at` of the last heartbeat from the receiver, which bounds the age of this one.
    pub echo: Instant,
    /// Names the sender's unusable data directories and their faults.
    pub fault: Option<String>,
}

impl Heartbeat {
    pub const FAULT_BYTES_MAX: usize = 4096;

    fn is_valid(&self) -> bool {
        self.fault.as_ref().is_none_or(|fault| fault.len() <= Self::FAULT_BYTES_MAX)
    }
}

/// The entries of the cluster Raft group that may take a permission away or change its members. Only a member that
/// hears no leader reports them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
pub struct Revocations {
    /// The sender is a voter, and its log has none beyond this index, committed or not.
    pub last_logged: Option<RaftIndex>,
    /// The sender knows from a majority of the voters that none beyond this index has been acknowledged.
    pub last_acknowledged: Option<RaftIndex>,
}

/// How fast the sender's disks are. Follows each [`Heartbeat`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct DiskSpeed {
    /// The duration of the latest test write on the slower volume.
    pub fsync_ms: u32,
    /// The sender is much slower than the others, and should be neither a primary nor a Raft leader.
    pub is_slow: bool,
}

/// A node's clocks, sent in answer to [`Message::ClockProbe`].
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct ClockSample {
    /// Echoed from the probe, to measure the round trip.
    pub probed_at: Instant,
    /// The sender's uncorrected wall clock.
    pub wall: WallTime,
    /// The sender's cluster time, if it has been confirmed since the sender started.
    pub cluster_time: Option<WallTime>,
    /// Tells of the steps that the receiver may have missed.
    #[codec(len = ..=CLOCK_PERIODS_MAX)]
    pub periods: Vec<ClockPeriod>,
}

/// How many periods a node remembers. They must fit the 4 KiB file in which it saves its clock's history.
pub const CLOCK_PERIODS_MAX: usize = 24;

/// A stretch of the cluster time that ended with a step, judged by the present cluster time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct ClockPeriod {
    /// The earliest timestamp that it gave out.
    pub first: WallTime,
    /// The latest timestamp that it gave out.
    pub last: WallTime,
    /// When it really ended, at the latest.
    pub ended_at: WallTime,
    /// How much too early its timestamps are, at most. Negative if they are too late.
    #[codec(with = Signed)]
    pub behind_ms: i64,
    /// The time since that was taken for downtime, but may hide a forward step.
    pub unmeasured_ms: u64,
}

/// Two's complement.
struct Signed;

impl codec::Format<i64> for Signed {
    const BYTES_MIN: usize = size_of::<i64>();

    fn encode_to(value: &i64, out: &mut impl codec::Writer) {
        value.cast_unsigned().encode_to(out);
    }

    fn decode_from(reader: &mut codec::Reader) -> codec::Result<i64> {
        reader.u64().map(u64::cast_signed)
    }
}

/// An encoded Raft message and the Raft group it belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct RaftGroupMessage {
    pub vnode: VnodeId,
    #[codec(len = ..=limits::RAFT_MESSAGE_BYTES_MAX)]
    pub message: Bytes,
}

/// The outcome of a [`Message::Job`].
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum JobReply {
    /// The encoded reply.
    Response(Bytes) = 0,
    /// Not executed: the receiver does not serve this request.
    NotServed {
        /// The node that does, if known.
        hint: Option<NodeId>,
    } = 1,
    /// Not executed: the receiver is overloaded.
    Overloaded = 2,
}

/// A long poll for a vnode's applied entries. A non-member observes a Raft group by repeating this request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_valid)]
pub struct Observe {
    pub vnode: VnodeId,
    /// The first entry the observer has not applied.
    pub from: RaftIndex,
    /// The snapshot transfer in progress: the snapshot's last index and the bytes received so far.
    pub snapshot_progress: Option<(RaftIndex, u64)>,
    /// Long-poll timeout, in milliseconds.
    pub wait_ms: u32,
}

impl Observe {
    fn is_valid(&self) -> bool {
        self.from.is_bounded() && self.snapshot_progress.is_none_or(|(index, _)| index.is_bounded())
    }
}

/// The reply to [`Observe`].
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
#[codec(valid = Self::is_valid)]
pub enum ObserveReply {
    /// Contiguous entries from the requested index, each with its term. Empty if the long poll timed out.
    Entries(#[codec(len = ..=limits::PEER_BATCH_MESSAGES_MAX)] Vec<(Term, Bytes)>) = 0,
    /// A snapshot chunk, sent when the requested entries are no longer retained. Chunks arrive in order and
    /// without gaps.
    SnapshotChunk {
        /// The last entry included in the snapshot.
        #[codec(valid = RaftIndex::is_bounded)]
        index: RaftIndex,
        /// Size of the whole snapshot, in bytes.
        total: u64,
        /// Byte offset of this chunk. The chunk ends at or before `total`.
        offset: u64,
        bytes: Bytes,
    } = 1,
    /// The receiver has no replica of the vnode.
    NotHosted {
        /// The vnode's leader, if known.
        hint: Option<NodeId>,
    } = 2,
    /// The receiver has too many observers.
    Overloaded = 3,
}

impl ObserveReply {
    fn is_valid(&self) -> bool {
        let Self::SnapshotChunk { total, offset, bytes, .. } = self else { return true };
        *total <= limits::RAFT_SNAPSHOT_BYTES_MAX as u64
            && offset.checked_add(bytes.len() as u64).is_some_and(|end| end <= *total)
    }
}

/// A command for the leader of a vnode.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Propose {
    pub vnode: VnodeId,
    /// The proposer's lease token. The command is refused if a newer lease was granted.
    pub fence: Option<FenceToken>,
    #[codec(len = ..=limits::RAFT_COMMAND_BYTES_MAX)]
    pub command: Bytes,
}

/// The outcome of a proposal.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum ProposeReply {
    /// Committed and applied.
    Applied {
        /// The command's log index.
        #[codec(valid = RaftIndex::is_bounded)]
        index: RaftIndex,
        /// The command's result, for a proposer that will not apply the entry. May be empty.
        reply: Bytes,
    } = 0,
    /// Not proposed: the receiver is not the leader.
    NotLeader {
        /// The leader, if known.
        hint: Option<NodeId>,
    } = 1,
    /// The outcome is unknown: the command may have been applied, or may still be.
    Unknown = 2,
    /// Not proposed.
    Refused(ProposeRefusal) = 3,
}

/// Why a node refused a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub enum ProposeRefusal {
    /// The receiver has no replica of the vnode.
    NoVnode = 0,
    Overloaded = 1,
    /// A newer lease was granted.
    Fenced = 2,
    /// The command exceeds the size limit.
    TooLarge = 3,
}

/// The reply to [`Message::ReadIndex`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum ReadIndexReply {
    /// The reader must apply up to this index, inclusive.
    Ready(#[codec(valid = RaftIndex::is_bounded)] RaftIndex) = 0,
    /// The receiver is not the leader.
    NotLeader {
        /// The leader, if known.
        hint: Option<NodeId>,
    } = 1,
    /// Too many reads are pending, or no quorum responded.
    Overloaded = 2,
}

impl Message {
    /// Encodes the message body, without its kind. Opaque slices are shared, not copied.
    pub fn encode(&self, out: &mut VectoredBuf) {
        self.encode_fields(out);
    }

    /// Decodes a message body of `kind` and rejects trailing bytes.
    pub fn decode(kind: Kind, bytes: Bytes) -> codec::Result<Self> {
        Self::decode_fields(kind, bytes)
    }

    /// Whether the encoded message is within its default stream's size limit. Oversized messages are never
    /// sent, so senders must ensure this.
    #[must_use]
    pub fn fits_stream(&self) -> bool {
        Length::of(|out| self.encode_fields(out)) <= self.stream().class().message_bytes_max()
    }

    /// Whether this request only waits for the next change of the metadata, which may never come.
    pub(crate) fn is_idle_poll(&self) -> bool {
        match self {
            Self::Observe(_) => true,
            Self::Follow(follow) => follow.missing.is_empty() && follow.until <= follow.after,
            _ => false,
        }
    }

    /// Whether the message belongs to lasting work, which each end must soon give up if the other falls silent.
    pub(crate) fn needs_watch(&self) -> bool {
        match self {
            Self::Raft(_) | Self::RaftBulk(_) | Self::Append(_) | Self::MemberHeartbeats(_) => true,
            Self::Replica(replica) => matches!(replica.request, replica::Request::Append { .. }),
            _ => false,
        }
    }

    /// The message's default stream. Replies use their request's stream instead.
    #[must_use]
    pub fn stream(&self) -> StreamId {
        let request_stream = |vnode: VnodeId| StreamId::for_key(Class::Request, vnode.0);
        match self {
            Self::Raft(batch) => match batch.as_slice() {
                // Lane 0 is reserved for multi-group batches, which are small.
                [first, rest @ ..] if rest.iter().all(|other| other.vnode == first.vnode) => {
                    let lanes = u64::from(limits::PEER_LANES_MAX) - 1;
                    StreamId::for_key(Class::Control, 1 + first.vnode.0 % lanes)
                }
                _ => StreamId::for_key(Class::Control, 0),
            },
            Self::ClockProbe(_)
            | Self::ClockSample(_)
            | Self::Heartbeat(_)
            | Self::DiskSpeed(_)
            | Self::ReplicasAudited
            | Self::Gossip(_) => StreamId::for_key(Class::Control, 0),
            Self::RaftBulk(message) => StreamId::for_key(Class::Bulk, message.vnode.0),
            Self::Observe(observe) => StreamId::for_key(Class::Bulk, observe.vnode.0),
            Self::Job { .. } => StreamId::for_key(Class::Request, 1),
            Self::Follow(follow) => request_stream(follow.vnode),
            Self::Propose(propose) => request_stream(propose.vnode),
            Self::ReadIndex { vnode } => request_stream(*vnode),
            Self::Replica(request) => {
                StreamId::for_key(if request.bulk { Class::Bulk } else { Class::Request }, request.lane())
            }
            Self::Append(append) => StreamId::for_key(Class::Request, primary::lane(append.range)),
            Self::TraceParent(parent) => StreamId::for_key(Class::Request, primary::lane(parent.range)),
            Self::Watermark(request) => {
                StreamId::for_key(Class::Request, primary::lane(request.segment.range))
            }
            // Consumer group messages share one stream, so that joins and leaves stay in order.
            _ => StreamId::for_key(Class::Request, 0),
        }
    }
}
