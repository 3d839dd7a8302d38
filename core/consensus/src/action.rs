//! The output of the Raft host.

use bytes::Bytes;
use raft::{Entry, Members, ProposalId, ReadId, Refusal, ReplicaId, Role, SnapshotRequest};
use storage::disk::DiskJob;
use storage::raft_log;
use types::{NodeId, RaftIndex, Term, VnodeId};

/// A request or notification for the caller. Handle actions one at a time and in order, because a snapshot
/// must capture the state machine exactly as it is when requested.
#[derive(Debug)]
pub enum Action {
    /// Run a job on the log's disk and pass its completion to [`crate::Host::complete`].
    Disk(DiskJob),
    /// The log has been read, and every stored replica has been reported.
    Loaded,
    /// A local replica is ready and waits for [`crate::Host::start_group`]. Discard the state of any earlier
    /// replica of the group, even if no `Left` was emitted for it.
    ReplicaLoaded {
        group: VnodeId,
        /// The encoded initial state, or `None` for an empty state machine.
        state: Option<Bytes>,
        /// Whether the log has neither a snapshot nor an entry.
        is_blank: bool,
    },
    /// The local replica's data is corrupt or missing, and it no longer participates. The leader must replace
    /// it with a new replica, on this node or another.
    ReplicaLost { group: VnodeId, replica: ReplicaId },
    /// A member of a group led by this node reports that it has lost its data and must be replaced. Repeats
    /// until the member is removed.
    MemberLost { group: VnodeId, node: NodeId },
    /// This node has left the group and deleted its data.
    Left { group: VnodeId },
    /// Apply a committed entry to the group's state machine now.
    Apply {
        group: VnodeId,
        entry: Entry,
        /// Set if this process proposed the entry.
        proposal: Option<ProposalId>,
    },
    /// A snapshot has arrived from the leader. Decode it, on any thread, and then call
    /// [`crate::Host::install_snapshot`]. `Restore` follows with the same bytes, unless the replica is reset.
    DecodeSnapshot {
        group: VnodeId,
        /// Pass this back unchanged.
        incarnation: u64,
        state: Bytes,
    },
    /// Replace the group's state machine with a snapshot.
    Restore {
        group: VnodeId,
        /// The last index that the snapshot covers.
        index: RaftIndex,
        /// The encoded state.
        state: Bytes,
    },
    /// Encode the group's current state and pass it to [`crate::Host::save_snapshot`], or call
    /// [`crate::Host::skip_snapshot`].
    TakeSnapshot {
        group: VnodeId,
        /// Pass this back unchanged.
        order: SnapshotRequest,
    },
    /// The group's membership changed.
    MembersChanged {
        group: VnodeId,
        /// Index of the configuration entry.
        index: RaftIndex,
        members: Members,
        /// Set if this process proposed the change.
        proposal: Option<ProposalId>,
    },
    /// The local replica's role changed.
    RoleChanged { group: VnodeId, role: Role, term: Term },
    /// The proposal was not committed and never will be.
    Refused { group: VnodeId, id: ProposalId, reason: Refusal },
    /// This node cannot determine whether the proposal will be committed.
    OutcomeUnknown { group: VnodeId, id: ProposalId },
    /// All entries committed before the read was requested have been applied.
    ReadReady { group: VnodeId, id: ReadId },
    /// This replica cannot serve the read.
    ReadRefused { group: VnodeId, id: ReadId, reason: Refusal },
    /// A replica stopped because a peer's message contradicts its durable state. If it has lost entries,
    /// [`Action::ReplicaLost`] is emitted too.
    Contradiction { group: VnodeId, contradiction: raft::SafetyViolation },
    /// The log accepts no more writes until the process restarts. All replicas stop.
    Failed { detail: String },
    /// The stored data is unusable.
    Stop(Stop),
    /// An event for the operator's log.
    LogEvent(raft_log::LogEvent),
}

/// Why the stored data is unusable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stop {
    /// The directory cannot be read.
    #[error("{0}")]
    Unreadable(String),
    /// A newer build wrote the data.
    #[error("{0}")]
    LaterFormat(String),
    /// The data is malformed or inconsistent.
    #[error("{0}")]
    Damaged(String),
}
