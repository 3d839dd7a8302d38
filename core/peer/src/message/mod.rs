//! The messages that authenticated nodes exchange.
//!
//! This module defines each message, its kind number and its default stream. Raft messages, commands and
//! client requests are carried as opaque slices. Framing, calls and flow control are in `link`.

mod codec;
pub mod group;
pub(crate) mod kind;
pub mod load;
pub mod primary;
pub mod replica;

use std::collections::BTreeMap;

use bytes::{Buf as _, Bytes};
use types::{ControlPlaneId, FenceToken, Incarnation, Instant, NodeId, RaftIndex, Term, VnodeId, WallTime};

pub use kind::{Category, Kind};

use crate::rope::Rope;
use crate::stream::{Class, StreamId};

/// A node-to-node message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// A non-empty, ordered batch of Raft messages for any Raft groups.
    ///
    /// Single-group batches (log entries) stay in order per group. Multi-group batches (heartbeats) use a
    /// separate stream, so neither kind blocks the other.
    Raft(Vec<RaftGroupMessage>),
    /// A large Raft message that fits the bulk streams' size limit.
    RaftBulk(RaftGroupMessage),
    /// The sender's attributes. Sent when the connection comes up and after every change.
    Attributes(Attributes),
    /// A client request, forwarded to a node that can serve it.
    Forward(Forward),
    ForwardReply(ForwardReply),
    /// Long-polls for the entries that a vnode has applied.
    Observe(Observe),
    ObserveReply(ObserveReply),
    /// Proposes a command to a vnode's leader.
    Propose(Propose),
    ProposeReply(ProposeReply),
    /// Asks a vnode's leader for the index that a linearizable read must wait for.
    ReadIndex {
        vnode: VnodeId,
    },
    ReadIndexReply(ReadIndexReply),
    /// A request to a segment replica on the receiver.
    Replica(replica::ReplicaRequest),
    ReplicaReply(replica::Reply),
    /// Asks the primary of a range to append records.
    Append(primary::Append),
    AppendReply(primary::AppendReply),
    /// Long-polls a range's primary for the high watermark.
    Watermark(primary::WatermarkRequest),
    WatermarkReply(primary::WatermarkReply),
    /// Notifies a node that its members of a consumer group must refresh their assignments.
    AssignmentChanged(group::AssignmentChanged),
    /// A non-empty batch of heartbeats for consumer groups that the receiver coordinates.
    MemberHeartbeats(Vec<group::MemberHeartbeat>),
    /// One status per heartbeat, in the same order.
    MemberHeartbeatReply(Vec<group::MemberStatus>),
    /// Asks a consumer group's coordinator to commit a member's positions.
    MemberCommit(group::MemberCommit),
    CommitReply(group::CommitReply),
    /// Asks a consumer group's coordinator for the member list.
    Members(group::GroupKey),
    MembersReply(group::MembersReply),
    /// Asks whether consumers on the receiver use a group without being its members.
    Readers(group::GroupKey),
    ReadersReply(bool),
    /// A non-empty batch of load reports for ranges whose vnode the receiver leads.
    Loads(Vec<load::Load>),
    /// Asks for a [`ClockSample`]. Carries the sender's monotonic time, which the receiver only echoes.
    ClockProbe(Instant),
    ClockSample(ClockSample),
    Heartbeat(Heartbeat),
    TraceParent(primary::TraceParent),
    /// A packet of the failure detector. Nodes with TLS send it here instead of over UDP.
    Gossip(Bytes),
}

/// Shows that the sender's core runs, and reports its storage. Sent on connect, on change and every second.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Heartbeat {
    /// The sender ignores all other messages, and must be treated as dead.
    pub withdrawn: bool,
    /// The sender's Raft replicas have stopped until it restarts.
    pub raft_log_failed: bool,
    /// The sender's latest write failed for lack of disk space.
    pub full: bool,
    /// The sender hears from no leader of the cluster Raft group, or has no replica of it.
    pub leaderless: bool,
    /// Names the sender's unusable data directories and their faults.
    pub fault: Option<String>,
}

impl Heartbeat {
    /// The hello feature bit of a node that sends heartbeats.
    pub const FEATURE: u64 = 1;
    pub const FAULT_BYTES_MAX: usize = 4096;
}

/// A node's clocks, sent in answer to [`Message::ClockProbe`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockSample {
    /// Echoed from the probe, to measure the round trip.
    pub probed_at: Instant,
    /// The sender's uncorrected wall clock.
    pub wall: WallTime,
    /// The sender's cluster time, if it has been confirmed since the sender started.
    pub cluster_time: Option<WallTime>,
}

/// An encoded Raft message and the Raft group it belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftGroupMessage {
    pub vnode: VnodeId,
    pub message: Bytes,
}

/// What a node advertises about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attributes {
    /// The node's current cluster, if it has joined one.
    pub control_plane: Option<ControlPlaneId>,
    /// Attributes from a lower incarnation are stale.
    pub incarnation: Incarnation,
    /// Printable ASCII.
    pub name: String,
    /// Peer address, as `host:port`.
    pub address: String,
    /// Placement attributes.
    pub attributes: BTreeMap<Bytes, Bytes>,
    /// The feature flags that the node's build supports, sorted.
    pub capabilities: Vec<Bytes>,
    /// The newest ring version the node knows.
    pub ring_version: u64,
    /// The vnodes that the node leads, with their terms.
    pub led_vnodes: BTreeMap<VnodeId, Term>,
}

/// A forwarded client request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forward {
    /// The client's session on the forwarding node. Requests of one session stay in order.
    pub session: u64,
    /// The session's user; empty if there is none.
    pub user: Bytes,
    /// The user and ACL revision that the sender authorized against. A lagging receiver catches up first.
    pub revision: u64,
    pub body: Bytes,
}

/// The outcome of a forwarded request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ForwardReply {
    /// The encoded response for the client.
    Response(Bytes),
    /// Not executed: the receiver does not serve this request.
    NotServed {
        /// The node that does, if known.
        hint: Option<NodeId>,
    },
    /// Not executed: the receiver is overloaded.
    Overloaded,
}

/// A long poll for a vnode's applied entries. A non-member observes a Raft group by repeating this request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Observe {
    pub vnode: VnodeId,
    /// The first entry the observer has not applied.
    pub from: RaftIndex,
    /// The snapshot transfer in progress: the snapshot's last index and the bytes received so far.
    pub snapshot_progress: Option<(RaftIndex, u64)>,
    /// Long-poll timeout, in milliseconds.
    pub wait_ms: u32,
}

/// The reply to [`Observe`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObserveReply {
    /// Contiguous entries from the requested index, each with its term. Empty if the long poll timed out.
    Entries(Vec<(Term, Bytes)>),
    /// A snapshot chunk, sent when the requested entries are no longer retained. Chunks arrive in order and
    /// without gaps.
    SnapshotChunk {
        /// The last entry included in the snapshot.
        index: RaftIndex,
        /// Size of the whole snapshot, in bytes.
        total: u64,
        /// Byte offset of this chunk. The chunk ends at or before `total`.
        offset: u64,
        bytes: Bytes,
    },
    /// The receiver has no replica of the vnode.
    NotHosted {
        /// The vnode's leader, if known.
        hint: Option<NodeId>,
    },
    /// The receiver has too many observers.
    Overloaded,
}

/// A command for the leader of a vnode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Propose {
    pub vnode: VnodeId,
    /// The proposer's lease token. The command is refused if a newer lease was granted.
    pub fence: Option<FenceToken>,
    pub command: Bytes,
}

/// The outcome of a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProposeReply {
    /// Committed and applied.
    Applied {
        /// The command's log index.
        index: RaftIndex,
        /// The state machine's encoded reply.
        reply: Bytes,
    },
    /// Not proposed: the receiver is not the leader.
    NotLeader {
        /// The leader, if known.
        hint: Option<NodeId>,
    },
    /// The outcome is unknown: the command may have been applied, or may still be.
    Unknown,
    /// Not proposed.
    Refused(ProposeRefusal),
}

/// Why a node refused a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposeRefusal {
    /// The receiver has no replica of the vnode.
    NoVnode,
    Overloaded,
    /// A newer lease was granted.
    Fenced,
    /// The command exceeds the size limit.
    TooLarge,
}

/// The reply to [`Message::ReadIndex`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadIndexReply {
    /// The reader must apply up to this index, inclusive.
    Ready(RaftIndex),
    /// The receiver is not the leader.
    NotLeader {
        /// The leader, if known.
        hint: Option<NodeId>,
    },
    /// Too many reads are pending, or no quorum responded.
    Overloaded,
}

impl Message {
    /// Whether the encoded message is within its default stream's size limit. Oversized messages are never
    /// sent, so senders must ensure this.
    #[must_use]
    pub fn fits_stream(&self) -> bool {
        let mut bytes = Rope::new();
        self.encode(&mut bytes);
        bytes.remaining() <= self.stream().class().message_bytes_max()
    }

    /// The message's default stream. Replies use their request's stream instead.
    #[must_use]
    pub fn stream(&self) -> StreamId {
        let request_stream = |vnode: VnodeId| StreamId::for_key(Class::Request, vnode.0);
        match self {
            Self::Raft(batch) => match batch.as_slice() {
                // Lane 0 is reserved for multi-group batches, which are small.
                [first, rest @ ..] if rest.iter().all(|other| other.vnode == first.vnode) => {
                    let lanes = u64::from(types::limits::PEER_LANES_MAX) - 1;
                    StreamId::for_key(Class::Control, 1 + first.vnode.0 % lanes)
                }
                _ => StreamId::for_key(Class::Control, 0),
            },
            Self::Attributes(_)
            | Self::ClockProbe(_)
            | Self::ClockSample(_)
            | Self::Heartbeat(_)
            | Self::Gossip(_) => {
                StreamId::for_key(Class::Control, 0)
            }
            Self::RaftBulk(message) => StreamId::for_key(Class::Bulk, message.vnode.0),
            Self::Forward(forward) => StreamId::for_key(Class::Request, forward.session),
            Self::Observe(observe) => StreamId::for_key(Class::Bulk, observe.vnode.0),
            Self::Propose(propose) => request_stream(propose.vnode),
            Self::ReadIndex { vnode } => request_stream(*vnode),
            Self::Replica(request) => StreamId::for_key(if request.bulk { Class::Bulk } else { Class::Request }, request.lane()),
            Self::Append(append) => StreamId::for_key(Class::Request, primary::lane(append.range)),
            Self::TraceParent(parent) => StreamId::for_key(Class::Request, primary::lane(parent.range)),
            Self::Watermark(request) => StreamId::for_key(Class::Request, primary::lane(request.segment.range)),
            Self::ForwardReply(_)
            | Self::ObserveReply(_)
            | Self::ProposeReply(_)
            | Self::ReadIndexReply(_)
            | Self::ReplicaReply(_)
            | Self::AppendReply(_)
            | Self::WatermarkReply(_)
            // Consumer group messages share one stream, so that joins and leaves stay in order.
            | Self::AssignmentChanged(_)
            | Self::MemberHeartbeats(_)
            | Self::MemberHeartbeatReply(_)
            | Self::MemberCommit(_)
            | Self::CommitReply(_)
            | Self::Members(_)
            | Self::MembersReply(_) | Self::Readers(_) | Self::ReadersReply(_)
            | Self::Loads(_) => StreamId::for_key(Class::Request, 0),
        }
    }
}
