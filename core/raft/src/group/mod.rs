//! One member of a Raft group: its state and step function.
//!
//! raft-rs decides leadership and commitment. This module drives it and implements everything that its
//! contract leaves to the caller. Node addressing, time, storage and transport are outside its scope.
//!
//! Invariants:
//! - A vote, term, accepted entry or installed snapshot is durable ([`Event::Persisted`]) before any message
//!   reveals it, even if the member was elected by its own vote alone.
//! - A member counts its own entry towards a quorum, and applies it, only once it is durable.
//! - A restarted member is a follower and can lead only in a *later* term, so entries that it sent but did
//!   not persist are never resumed under their old term.
//! - Every persisted change includes the current commit index. A member that holds a membership change
//!   therefore knows that the previous one is committed, and never campaigns with a configuration that is two
//!   changes old.
//! - Entries are applied exactly once, in order. A read waits for everything that was committed when it was
//!   requested.
//! - A message that contradicts the member's durable log stops the member, so it never continues with lost
//!   history.

mod apply;
mod drive;
mod election;
mod leader;
mod persist_queue;
mod reads;
mod receive;
mod recover;
mod snapshot_transfer;
mod snapshots;

use bytes::Bytes;
use types::collections::SortedMap;
use types::{NodeId, RaftIndex, Term, limits, quorum};

use crate::engine::{Engine, StateRole, entry_from_engine, eraftpb};
use crate::entry::{command_of, is_membership_entry};
use crate::event::{Action, Entry, EntryId, Event, HardState, ProposalId, Refusal, Role, SnapshotMark};
use crate::members::{Member, MemberRole, Members, ReplicaId};
use election::Election;
use persist_queue::PersistQueue;
use reads::Reads;
use snapshots::Snapshots;

/// Configuration of a Raft group member.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node.
    pub node: NodeId,
    /// The initial voters of a new group, including this node. All initial members must use the same list.
    /// Ignored if state is stored, and empty for a joining node.
    pub voters: Vec<NodeId>,
    /// This member's replica id, if it is joining or storage does not record it. Take it from the message
    /// that created the member. Never reuse an id under which this node may have lost state.
    pub replica: Option<ReplicaId>,
    /// Seeds the election timeouts. Must differ between members and across restarts.
    pub seed: u64,
    /// A follower campaigns after one to two times this many ticks without a leader. A leader steps down
    /// after this many ticks without a quorum. The caller chooses the tick length.
    pub election_ticks: u32,
    /// Heartbeat interval. Must be less than half of `election_ticks`.
    pub heartbeat_ticks: u32,
    /// A snapshot is requested after this many entry bytes have been applied since the last one.
    pub snapshot_bytes: u64,
    /// A snapshot is also requested after this many entries have been applied since the last one.
    pub snapshot_entries: u64,
    /// Snapshot bytes per message, from 1 to [`types::limits::RAFT_SNAPSHOT_CHUNK_BYTES`].
    pub snapshot_chunk_bytes: usize,
}

impl Config {
    /// Default settings for a group whose only member is this node.
    #[must_use]
    pub fn single_node(node: NodeId) -> Self {
        Self { voters: vec![node], ..Self::joining(node) }
    }

    /// Default settings for a node that joins a group or restarts from stored state.
    #[must_use]
    pub fn joining(node: NodeId) -> Self {
        Self {
            node,
            voters: Vec::new(),
            replica: None,
            seed: 0,
            election_ticks: 10,
            heartbeat_ticks: 2,
            snapshot_bytes: 8 * 1024 * 1024,
            snapshot_entries: 10_000,
            snapshot_chunk_bytes: limits::RAFT_SNAPSHOT_CHUNK_BYTES,
        }
    }
}

/// A member's state as recovered from storage.
#[derive(Clone, Debug, Default)]
pub struct Recovered {
    /// All zero for a new member.
    pub hard_state: HardState,
    /// The snapshot that the state machine was restored from; all zero if there is none.
    pub snapshot: SnapshotMark,
    /// The membership from the snapshot image; empty if there is no snapshot.
    pub members: Members,
    /// Contiguous, from the entry after the snapshot.
    pub entries: Vec<Entry>,
}

impl Recovered {
    /// Whether there is no snapshot and no entry: the member has never run, or has lost its log.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        self.snapshot.index == RaftIndex::ZERO && self.entries.is_empty()
    }
}

/// Why a member cannot be created.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The node is in neither the stored nor the configured membership, and no replica id was given.
    #[error("node {0} is not a member of the group")]
    NotAMember(NodeId),
    /// The initial voters exceed the member limit.
    #[error("{0} members are too many")]
    TooManyMembers(usize),
    /// Heartbeats would come too late to prevent elections.
    #[error("the heartbeat must be shorter than half of the election timeout")]
    Timing,
    #[error("recovered state is inconsistent: {0}")]
    Inconsistent(&'static str),
}

/// Another member's replication progress. It is accurate only on the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerView {
    pub member: Member,
    pub role: MemberRole,
    /// Raft's match index: the highest entry known to be durable on the peer.
    pub matched: RaftIndex,
    /// The peer's last reported commit index. For membership entries, the peer has also persisted it.
    pub commit: RaftIndex,
    /// Whether the peer responded within the last election timeout.
    pub is_active: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    New,
    Running,
    Stopped,
}

/// One member of one group.
pub struct Group {
    config: Config,
    me: Member,
    phase: Phase,
    engine: Engine,
    /// As of the last entry applied, or the snapshot being installed.
    members: Members,
    /// Index of the entry that established `members`, or a later one.
    members_since: RaftIndex,
    /// Nodes of senders that are not in the local membership, which may be out of date.
    unknown_peers: SortedMap<ReplicaId, NodeId>,
    /// The last entry applied.
    applied: EntryId,
    /// The first entry of a new group, until it is handed to storage.
    bootstrap_entry: Option<Entry>,
    persists: PersistQueue,
    /// Pending proposals by log index. Empty unless this member is the leader.
    proposals: SortedMap<RaftIndex, ProposalId>,
    /// The message that completes a leadership transfer, while it waits for `proposals`.
    timeout_now: Option<eraftpb::Message>,
    reads: Reads,
    election: Election,
    snapshots: Snapshots,
    /// The no-op entry of the latest term in which this member was leader.
    term_start: EntryId,
    /// The role and term last reported to the caller.
    reported_role: (Role, Term),
}

impl std::fmt::Debug for Group {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Group")
            .field("me", &self.me)
            .field("role", &self.role())
            .field("term", &self.term())
            .field("commit", &self.commit())
            .field("applied", &self.applied)
            .finish_non_exhaustive()
    }
}

impl Group {
    /// Handles one event and appends the resulting actions to `out`.
    pub fn step(&mut self, event: Event, out: &mut Vec<Action>) {
        match event {
            Event::Start => self.start(out),
            Event::Tick => self.tick(out),
            Event::Receive(message) => self.receive(message, out),
            Event::Unreachable(node) => self.on_unreachable(node, out),
            Event::LeaderUnreachable => self.on_leader_unreachable(),
            Event::Propose { id, data } => self.propose(id, data, out),
            Event::Reconfigure { id, change } => self.reconfigure(id, change, out),
            Event::Transfer { to } => self.transfer(to, out),
            Event::Persisted(id) => self.on_persisted(id, out),
            Event::PersistFailed(_) => self.stop(out),
            Event::Read { id } => self.read(id, out),
            Event::SnapshotSaved { index } => self.on_snapshot_saved(index, out),
            Event::SnapshotFailed { index } => self.on_snapshot_failed(index, out),
            Event::SnapshotLoaded { mark, image } => self.on_snapshot_loaded(mark, &image, out),
            Event::SnapshotLoadFailed { mark } => self.on_snapshot_load_failed(mark, out),
        }
    }

    #[must_use]
    pub fn role(&self) -> Role {
        if self.phase == Phase::Stopped {
            return Role::Stopped;
        }
        match self.engine.raft.state {
            // Elected by its own vote alone, which is not durable yet.
            StateRole::Leader if self.persists.durable().term < self.term() => Role::Candidate,
            StateRole::Leader => Role::Leader,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
            StateRole::Follower => match self.members.of_replica(self.me.replica) {
                Some((_, MemberRole::Voter)) => Role::Follower,
                Some((_, MemberRole::Learner)) | None => Role::Learner,
            },
        }
    }

    #[must_use]
    pub fn term(&self) -> Term {
        Term(self.engine.raft.term)
    }

    /// The current leader, if known.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        match self.role() {
            Role::Leader => Some(self.me.node),
            Role::Follower | Role::Learner => self.node_of(ReplicaId(self.engine.raft.leader_id)),
            Role::Candidate | Role::Stopped => None,
        }
    }

    /// Whether this member is the leader and has applied its no-op entry, and therefore everything that
    /// earlier leaders committed.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.role() == Role::Leader && self.applied.index >= self.term_start.index
    }

    /// Highest index known to be committed.
    #[must_use]
    pub fn commit(&self) -> RaftIndex {
        RaftIndex(self.engine.raft.raft_log.committed)
    }

    /// Highest index applied.
    #[must_use]
    pub fn applied(&self) -> RaftIndex {
        self.applied.index
    }

    /// An index beyond which no entry, committed or not, changes the members or is a command that matches. Commands
    /// up to `after` need not count.
    #[must_use]
    pub fn last_change(&self, after: RaftIndex, is_match: impl Fn(&Bytes) -> bool) -> RaftIndex {
        let index = self.engine.store().last_match_after(after.min(self.applied.index).0, |entry| {
            let data = entry_from_engine(entry).data;
            is_membership_entry(&data) || command_of(&data).is_some_and(|command| is_match(&command))
        });
        self.members_since.max(index.map_or(RaftIndex::ZERO, RaftIndex))
    }

    /// The commands in the log that are not applied yet, committed or not, newest first.
    pub fn unapplied_commands(&self) -> impl Iterator<Item = Bytes> {
        let entries = self.engine.store().newest_after(self.applied.index.0);
        entries.filter_map(|entry| command_of(&entry_from_engine(entry).data))
    }

    /// The last durable snapshot.
    #[must_use]
    pub fn snapshot(&self) -> SnapshotMark {
        self.snapshots.latest()
    }

    /// This member's replica id.
    #[must_use]
    pub fn replica(&self) -> ReplicaId {
        self.me.replica
    }

    /// The members, as of the last entry applied.
    #[must_use]
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// The other members, in replica id order.
    pub fn peers(&self) -> impl Iterator<Item = PeerView> {
        let others = self.members.iter().filter(|(member, _)| *member != self.me);
        others.filter_map(|(member, role)| {
            let progress = self.engine.raft.prs().get(member.replica.0)?;
            let matched = RaftIndex(progress.matched);
            let commit = RaftIndex(progress.committed_index);
            Some(PeerView { member, role, matched, commit, is_active: progress.recent_active })
        })
    }

    /// Whether a removed replica may delete its state. True only on the leader, once a quorum of the
    /// remaining voters has persisted the removal as committed. Until then they may need the replica's vote
    /// to make progress.
    #[must_use]
    pub fn may_forget(&self, replica: ReplicaId) -> bool {
        let has_left = self.members.was_allocated(replica) && self.members.of_replica(replica).is_none();
        let has_committed =
            |peer: &PeerView| peer.role == MemberRole::Voter && peer.commit >= self.members_since;
        let self_committed = self.members.voters().any(|voter| voter == self.me)
            && self.persists.durable().commit >= self.members_since;
        let committed_count = self.peers().filter(has_committed).count() + usize::from(self_committed);
        has_left && self.is_ready() && committed_count >= quorum::ack_count(self.members.voters().count())
    }

    fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        let known = self.members.of_replica(replica).map(|(node, _)| node);
        known.or_else(|| self.unknown_peers.get(&replica).copied())
    }

    fn is_running(&self) -> bool {
        self.phase == Phase::Running
    }

    /// Whether this member is the only voter, and so a quorum by itself.
    fn is_sole_voter(&self) -> bool {
        self.members.voters().all(|voter| voter.replica == self.me.replica) && self.engine.raft.promotable()
    }

    fn start(&mut self, out: &mut Vec<Action>) {
        if self.phase != Phase::New {
            return;
        }
        self.phase = Phase::Running;
        // Apply the entries committed before the restart first, because they may change the membership.
        self.drive(out);
        if self.is_sole_voter() {
            // The bootstrap entry is persisted together with the vote.
            self.campaign(out);
        } else if let Some(bootstrap_entry) = self.bootstrap_entry.take() {
            let hard_state = self.hard_state();
            self.persists.submit(hard_state, None, vec![bootstrap_entry], 0, out);
        }
        self.drive(out);
    }

    /// Whether this leader is transferring leadership. It refuses proposals until the transfer completes or
    /// an election timeout passes.
    #[must_use]
    pub fn is_transferring_leadership(&self) -> bool {
        self.role() == Role::Leader && self.engine.raft.lead_transferee.is_some()
    }

    /// Why this member currently refuses proposals and reads, or `None` if it accepts them.
    fn refusal(&self) -> Option<Refusal> {
        match (self.phase, self.role()) {
            (_, Role::Stopped) => Some(Refusal::Stopped),
            (Phase::Running, Role::Leader) => None,
            (_, Role::Leader | Role::Follower | Role::Learner | Role::Candidate) => {
                Some(Refusal::NotLeader { leader: self.leader() })
            }
        }
    }

    /// Stops the member until it is restarted.
    fn stop(&mut self, out: &mut Vec<Action>) {
        if self.phase == Phase::Stopped {
            return;
        }
        self.phase = Phase::Stopped;
        self.persists.clear();
        self.report_role(out);
    }

    /// Reports a change of role or term. A deposed leader also fails its pending proposals and reads.
    fn report_role(&mut self, out: &mut Vec<Action>) {
        let current = (self.role(), self.term());
        if current == self.reported_role {
            return;
        }
        let was_leader = self.reported_role.0 == Role::Leader;
        if self.reported_role.1 != current.1 {
            self.election.randomize_timeout();
            self.election.forget_leader();
        }
        self.reported_role = current;
        out.push(Action::RoleChanged { role: current.0, term: current.1 });
        if was_leader && current.0 != Role::Leader {
            let proposals = std::mem::take(&mut self.proposals);
            out.extend(proposals.into_values().map(|id| Action::OutcomeUnknown { id }));
            self.snapshots.stop_sending();
        }
        if let Some(reason) = self.refusal() {
            self.reads.refuse(reason, out);
        }
    }
}
