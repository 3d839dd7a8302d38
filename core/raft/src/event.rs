//! The inputs (events) and outputs (actions) of a Raft group member.

use bytes::Bytes;
use types::{NodeId, RaftIndex, Term};

use crate::image::Image;
use crate::members::{Change, InvalidChange, Members};
use crate::message::Message;

/// One entry of the group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Starts at 1 and has no gaps.
    pub index: RaftIndex,
    /// Term of the leader that appended it.
    pub term: Term,
    /// In [`Persist`], [`crate::Recovered`] and messages, this is the stored form, which starts with a kind
    /// byte and is empty for a leader's no-op entry. In [`Action::Apply`], it is the proposed command alone.
    pub data: Bytes,
}

/// Uniquely identifies an entry. By Raft's log matching property, two logs that contain it agree on all
/// earlier entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId {
    /// 0 is the position before the first entry.
    pub index: RaftIndex,
    /// Term of the leader that appended it.
    pub term: Term,
}

/// The Raft state that a member must preserve across restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HardState {
    /// Latest term seen.
    pub term: Term,
    /// The vote cast in `term`. This is a replica id stored in a `NodeId`, the type that storage uses for
    /// votes. A node may later host a different replica of the group, which must not inherit the vote.
    pub voted_for: Option<NodeId>,
    /// Highest index known to be committed. It is a hint, and never exceeds the locally durable log.
    pub commit: RaftIndex,
}

/// A snapshot's last included index and term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SnapshotMark {
    /// The last entry it covers.
    pub index: RaftIndex,
    /// That entry's term.
    pub term: Term,
}

/// Chosen by the group and echoed by [`Event::Persisted`]. Increases with each [`Persist`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PersistId(pub u64);

/// Chosen by the proposer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProposalId(pub u64);

/// Chosen by the reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadId(pub u64);

/// An input to [`crate::Group::step`].
#[derive(Clone, Debug)]
pub enum Event {
    /// Starts the member. Send this once after [`crate::Group::new`]; earlier events are ignored or refused.
    /// A sole voter becomes leader as soon as its vote is durable.
    Start,
    /// Advances logical time, which drives elections, heartbeats and retransmissions. A single-member group
    /// needs no ticks.
    Tick,
    /// A message from a peer. It is validated before it can change any state.
    Receive(Message),
    /// The connection to a node broke, so recent messages to it may be lost.
    Unreachable(NodeId),
    /// There is no connection to [`crate::Group::last_known_leader`], so the next tick uses a shortened
    /// election timeout. Send this before every tick while the leader is disconnected.
    LeaderUnreachable,
    /// Proposes a command.
    Propose {
        /// Echoed in the outcome.
        id: ProposalId,
        /// The command.
        data: Bytes,
    },
    /// Proposes a membership change. Further changes are refused until this one is applied.
    Reconfigure {
        /// Echoed in the outcome.
        id: ProposalId,
        change: Change,
    },
    /// Requests a leadership transfer. There is no reply: the transfer either results in
    /// [`Action::RoleChanged`] or is abandoned after an election timeout.
    Transfer {
        /// The new leader. The event is ignored unless this member is the leader and `to` is a voter.
        to: NodeId,
    },
    /// An [`Action::Persist`] is durable. Must be reported in the order of the actions.
    Persisted(PersistId),
    /// An [`Action::Persist`] failed permanently, which stops the member.
    PersistFailed(PersistId),
    /// Requests a linearizable read (ReadIndex).
    Read {
        /// Echoed in the outcome.
        id: ReadId,
    },
    /// The snapshot at `index` is durable, so the entries it covers can be compacted.
    SnapshotSaved {
        /// The index from [`Action::TakeSnapshot`].
        index: RaftIndex,
    },
    /// Saving the snapshot failed. Another is requested after more entries have been applied.
    SnapshotFailed {
        /// The index from [`Action::TakeSnapshot`].
        index: RaftIndex,
    },
    /// The result of [`Action::LoadSnapshot`].
    SnapshotLoaded {
        /// May be newer than the requested snapshot.
        mark: SnapshotMark,
        /// The bytes that were saved.
        image: Bytes,
    },
    /// The stored snapshot cannot be read.
    SnapshotLoadFailed {
        /// The mark from [`Action::LoadSnapshot`].
        mark: SnapshotMark,
    },
}

/// An output of [`crate::Group::step`]. The caller must perform actions in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Persist this change atomically, after all earlier ones.
    Persist(Persist),
    /// Send a message. It may be lost, duplicated or reordered.
    Send { to: NodeId, message: Message },
    /// Apply a committed entry to the state machine immediately, because later actions depend on it.
    Apply {
        /// The entry, with the data that was proposed.
        entry: Entry,
        /// Set if this member proposed the entry since it last started. Complete it with the state machine's
        /// result.
        proposal: Option<ProposalId>,
    },
    /// A membership entry was applied.
    MembersChanged {
        /// Index of the entry.
        index: RaftIndex,
        /// The new membership. If it excludes this member, the node should eventually forget the group.
        members: Members,
        /// Set if this member proposed the change since it last started. That proposal succeeded.
        proposal: Option<ProposalId>,
    },
    /// Replace the state machine with a snapshot from the leader, which is already durable.
    Restore {
        /// The last entry it covers.
        mark: SnapshotMark,
        /// The encoded state machine.
        state: Bytes,
        /// The members at that entry.
        members: Members,
    },
    /// The proposal was not appended and will never commit.
    Refused { id: ProposalId, reason: Refusal },
    /// The proposal may or may not commit, and this member will not report which.
    OutcomeUnknown { id: ProposalId },
    /// Everything committed when the read was requested has been applied, so the state machine can serve it.
    ReadReady { id: ReadId },
    /// This member cannot serve the read.
    ReadRefused { id: ReadId, reason: Refusal },
    /// Encode the current state machine, save its image durably under the request's mark, and report the
    /// result.
    TakeSnapshot(SnapshotRequest),
    /// Load the stored snapshot for a lagging member.
    LoadSnapshot {
        /// The snapshot to load. A newer one is also acceptable.
        mark: SnapshotMark,
    },
    /// The member's role or term changed.
    RoleChanged { role: Role, term: Term },
    /// A peer's message is impossible unless durable state was lost. The member stops instead of continuing
    /// with a possibly incomplete log.
    SafetyViolation(SafetyViolation),
}

/// Evidence that a Raft safety property has been violated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SafetyViolation {
    /// Another member claims leadership in the term that this member leads.
    #[error("two members are leader in the same term")]
    TwoLeaders,
    /// This member acknowledged entries that it no longer has, perhaps because its files were restored from
    /// an old backup. It may have lost a vote too.
    #[error("entries that this member acknowledged to the leader are missing from its log")]
    MissingEntries,
    /// The leader's log conflicts with a locally committed entry.
    #[error("the leader's log conflicts with locally committed entries")]
    CommittedConflict,
}

/// An atomic change to the member's persistent state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Persist {
    /// Echoed by [`Event::Persisted`].
    pub id: PersistId,
    /// Replaces the stored hard state.
    pub hard_state: HardState,
    /// A snapshot that replaces the whole log and must be durable before the rest of this change. If it is
    /// set, `entries` is empty.
    pub snapshot: Option<Snapshot>,
    /// Contiguous entries. Stored entries at and after the first one's index are dropped.
    pub entries: Vec<Entry>,
}

/// A snapshot as it is stored and sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The last entry it covers.
    pub mark: SnapshotMark,
    /// An encoded [`Image`].
    pub image: Bytes,
}

/// Describes the snapshot to take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotRequest {
    /// The last entry it covers, which is the last one applied.
    pub mark: SnapshotMark,
    /// The members at that entry.
    pub members: Members,
}

impl SnapshotRequest {
    /// Wraps the encoded state machine in the stored format. [`Image::decode`] reads it back.
    #[must_use]
    pub fn image(&self, state: &[u8]) -> Bytes {
        Image::encode(&self.members, state)
    }
}

/// Why a proposal or read was refused. A refused request has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// This member is not the leader, or is transferring leadership.
    #[error("not the leader")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// The member's storage failed, and it is inactive until restarted.
    #[error("the member stopped")]
    Stopped,
    /// Too many requests are pending. For a membership change: another change or a leadership transfer is in
    /// progress.
    #[error("too many pending requests")]
    Busy,
    /// A command larger than [`types::limits::RAFT_COMMAND_BYTES_MAX`].
    #[error("the command is too large")]
    TooLarge,
    /// The membership change is invalid.
    #[error(transparent)]
    InvalidChange(#[from] InvalidChange),
}

/// A member's Raft role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A non-voting member, or one that has not yet learned of its membership.
    Learner,
    Follower,
    /// A candidate or pre-candidate.
    Candidate,
    Leader,
    /// The member's storage failed, or it detected a safety violation.
    Stopped,
}
