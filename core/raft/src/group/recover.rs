//! Creates a member from recovered state, or bootstraps a new group.

use types::collections::SortedMap;
use types::{RaftIndex, Term, limits};

use super::election::Election;
use super::persist_queue::PersistQueue;
use super::reads::Reads;
use super::snapshots::Snapshots;
use super::{Config, Error, Group, Phase, Recovered};
use crate::engine::{self, Log, NO_REPLICA, ToEngine, eraftpb};
use crate::entry::Payload;
use crate::event::{Entry, EntryId, HardState, Role, SnapshotMark};
use crate::members::{Member, Members, ReplicaId};

impl Group {
    /// Creates a member from recovered state. It stays an inactive follower until [`crate::Event::Start`].
    pub fn new(config: Config, recovered: Recovered) -> Result<Self, Error> {
        if config.voters.len() > limits::RAFT_MEMBERS_MAX {
            return Err(Error::TooManyMembers(config.voters.len()));
        }
        if config.heartbeat_ticks == 0 || config.heartbeat_ticks.saturating_mul(2) >= config.election_ticks {
            return Err(Error::Timing);
        }
        let mut recovered = recovered;
        check(&recovered)?;
        let durable = recovered.hard_state;
        let bootstrap_entry = bootstrap_if_new(&config, &mut recovered)?;
        let Recovered { hard_state, snapshot, members: snapshot_members, entries } = recovered;
        let (members, applied) = initial_membership(snapshot, &snapshot_members, &entries);
        let replica = find_replica_id(&config, &members, &entries)?;
        let hard = eraftpb::HardState {
            term: hard_state.term.0,
            vote: vote(hard_state)?,
            commit: hard_state.commit.max(applied.index).0,
            ..eraftpb::HardState::default()
        };
        let entries = entries.iter().map(Entry::to_engine).collect();
        let initial = (hard, members.to_engine());
        let settings = engine::Settings {
            replica,
            applied: applied.index.0,
            election_ticks: config.election_ticks as usize,
            heartbeat_ticks: config.heartbeat_ticks as usize,
        };
        let log = Log::new(snapshot, snapshot_members.to_engine(), entries, initial);
        let engine = engine::new_engine(&settings, log)
            .map_err(|_| Error::Inconsistent("the raft engine rejected it"))?;
        let mut group = Self {
            me: Member { replica, node: config.node },
            phase: Phase::New,
            engine,
            members,
            members_since: applied.index,
            unknown_peers: SortedMap::new(),
            applied,
            bootstrap_entry,
            persists: PersistQueue::new(durable),
            proposals: SortedMap::new(),
            timeout_now: None,
            reads: Reads::default(),
            election: Election::new(config.seed, config.election_ticks),
            snapshots: Snapshots::new(snapshot),
            term_start: EntryId::default(),
            reported_role: (Role::Follower, Term::ZERO),
            config,
        };
        group.reported_role = (group.role(), group.term());
        Ok(group)
    }
}

/// Creates the bootstrap entry if the group is new. All initial members write the same entry, so it counts as
/// committed.
fn bootstrap_if_new(config: &Config, recovered: &mut Recovered) -> Result<Option<Entry>, Error> {
    let is_new = recovered.hard_state == HardState::default()
        && recovered.snapshot.index == RaftIndex::ZERO
        && recovered.entries.is_empty();
    if !is_new || config.voters.is_empty() {
        return Ok(None);
    }
    if !config.voters.contains(&config.node) {
        return Err(Error::NotAMember(config.node));
    }
    let data = Payload::Bootstrap(Members::bootstrap(&config.voters)).encode().freeze();
    let index = RaftIndex(1);
    let term = Term(1);
    let entry = Entry { index, term, data };
    recovered.hard_state = HardState { term, voted_for: None, commit: index };
    recovered.entries.push(entry.clone());
    Ok(Some(entry))
}

/// The membership to start from, and the entry that established it.
fn initial_membership(snapshot: SnapshotMark, members: &Members, entries: &[Entry]) -> (Members, EntryId) {
    let at_snapshot = EntryId { index: snapshot.index, term: snapshot.term };
    match entries.first().map(|entry| (entry, Payload::decode(entry.data.clone()))) {
        Some((entry, Ok(Payload::Bootstrap(initial)))) => {
            (initial, EntryId { index: entry.index, term: entry.term })
        }
        Some(_) | None => (members.clone(), at_snapshot),
    }
}

/// Determines this node's replica id. The node may hold the entry that added it without knowing that it is
/// committed.
fn find_replica_id(config: &Config, members: &Members, entries: &[Entry]) -> Result<ReplicaId, Error> {
    if let Some(replica) = config.replica {
        return Ok(replica);
    }
    let mut latest = members.clone();
    for entry in entries {
        if let Ok(Payload::ConfChange(conf_change)) = Payload::decode(entry.data.clone()) {
            latest.apply(conf_change);
        }
    }
    let found = latest.of_node(config.node).or_else(|| members.of_node(config.node));
    found.map(|(replica, _)| replica).ok_or(Error::NotAMember(config.node))
}

fn vote(hard_state: HardState) -> Result<u64, Error> {
    match hard_state.voted_for.map(|replica| u64::try_from(replica.0)) {
        None => Ok(NO_REPLICA),
        Some(Ok(replica)) if replica != NO_REPLICA => Ok(replica),
        Some(_) => Err(Error::Inconsistent("a vote for an invalid replica id")),
    }
}

/// Validates the recovered state.
fn check(recovered: &Recovered) -> Result<(), Error> {
    let Recovered { hard_state, snapshot, members, entries } = recovered;
    if (snapshot.index == RaftIndex::ZERO) != members.is_empty() {
        return Err(Error::Inconsistent("a snapshot without members, or members without a snapshot"));
    }
    let mut last = *snapshot;
    for entry in entries {
        if entry.index.0 != last.index.0 + 1 {
            return Err(Error::Inconsistent("a gap in the entries"));
        }
        if entry.term < last.term || entry.term == Term::ZERO {
            return Err(Error::Inconsistent("terms go backwards"));
        }
        let payload = Payload::decode(entry.data.clone());
        let payload = payload.map_err(|_| Error::Inconsistent("an entry has an invalid payload"))?;
        if matches!(payload, Payload::Bootstrap(_)) != (entry.index == RaftIndex(1)) {
            return Err(Error::Inconsistent("the bootstrap entry must be at index 1 and nowhere else"));
        }
        last = SnapshotMark { index: entry.index, term: entry.term };
    }
    if last.term > hard_state.term {
        return Err(Error::Inconsistent("an entry's term exceeds the current term"));
    }
    if hard_state.commit > last.index {
        return Err(Error::Inconsistent("the commit index is past the log"));
    }
    Ok(())
}
