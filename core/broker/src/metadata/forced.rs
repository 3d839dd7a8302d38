//! Reports what this node has of each Raft group, and forces a group that has lost its quorum.
//!
//! A forced group continues from a snapshot whose index is far above any that the lost members can have
//! reached. Observers and partial views therefore load it like any newer snapshot, without a restart.
//!
//! A node that sees such an index expels removed nodes when they connect, because those could form a quorum of the old
//! group.

use bytes::Bytes;
use metadata::cluster::Cluster;
use metadata::machine::Version;
use metadata::vnode::Vnode;
use raft::{Role, SnapshotMark};
use types::codec::Codec;
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::{NodeId, RaftIndex, Term, VnodeId};

use super::CLUSTER;
use super::catalog::Catalog;
use super::origin::Origin;
use super::raft_groups::RaftGroups;
use super::state_machine::{ReplicatedState, StateMachine};

/// Only a forced group reaches this index, so it also records that the cluster was recovered.
const FORCED_INDEX_MIN: u64 = 1 << 48;
const INDEX_JUMP: u64 = 1 << 36;
/// Small, because a consumer group's generation has 32 bits for the term.
const TERM_JUMP: u64 = 1 << 16;

/// What one node has of a Raft group.
#[derive(Debug, Codec)]
pub(crate) struct GroupReport {
    pub(crate) applied: RaftIndex,
    /// Whether the node serves the group's requests.
    pub(crate) is_available: bool,
    pub(crate) replica: Option<RaftReplica>,
    /// The node's Raft replica is corrupt.
    pub(crate) is_damaged: bool,
    /// Committed states, if they were asked for: the index, whether the state is partial, and its snapshot.
    states: Vec<(RaftIndex, bool, Bytes)>,
}

#[derive(Debug, Codec)]
pub(crate) struct RaftReplica {
    pub(crate) id: u64,
    pub(crate) is_leader: bool,
    /// Each voter's node and replica id.
    pub(crate) voters: Vec<(NodeId, u64)>,
    term: Term,
    last_entry: (Term, RaftIndex),
    /// The commands that it has stored but not applied. The lost leader may have committed them.
    tail: Vec<(RaftIndex, Bytes)>,
}

/// What all surviving nodes have of a Raft group.
pub(crate) struct Remains<'a>(pub(crate) SortedMap<NodeId, &'a GroupReport>);

impl Remains<'_> {
    pub(crate) fn replicas(&self) -> impl Iterator<Item = (NodeId, &RaftReplica)> {
        self.0.iter().filter_map(|(node, report)| Some((*node, report.replica.as_ref()?)))
    }

    /// The member with the most up-to-date log.
    pub(crate) fn survivor(&self) -> Option<(NodeId, &RaftReplica)> {
        self.replicas().filter(|(_, it)| !it.voters.is_empty()).max_by_key(|(_, it)| it.last_entry)
    }

    /// The number of intact voters, and of all voters.
    pub(crate) fn voters(&self) -> (usize, usize) {
        let voters = self.survivor().map_or(&[][..], |(_, survivor)| &survivor.voters);
        (self.replicas().filter(|(node, it)| voters.contains(&(*node, it.id))).count(), voters.len())
    }

    /// Where the forced group's log starts. Replica ids continue from the index too.
    pub(crate) fn next_mark(&self) -> SnapshotMark {
        let used = self.0.values().map(|it| it.applied.0).chain(self.replicas().map(|(_, it)| it.id));
        let term = self.replicas().map(|(_, it)| it.term.0).max().unwrap_or(0);
        SnapshotMark {
            index: RaftIndex(used.fold(FORCED_INDEX_MIN, u64::max).saturating_add(INDEX_JUMP)),
            term: Term(term.saturating_add(TERM_JUMP)),
        }
    }

    pub(crate) fn newest_cluster(&self, supported: Version) -> Result<Cluster, String> {
        self.combine(supported, |_, _| {})
    }

    pub(crate) fn newest_vnode(&self, supported: Version) -> Result<Vnode, String> {
        self.combine(supported, Vnode::update_from_view)
    }

    /// Starts from the newest complete state, and adds the survivor's tail and the newer views in log order. A
    /// view thus overrides the entries that another leader has replaced.
    fn combine<M: ReplicatedState>(&self, supported: Version, add_view: fn(&mut M, &M)) -> Result<M, String> {
        let decode = |bytes: &Bytes| {
            M::decode_snapshot(supported, bytes.clone()).map_err(|error| format!("{error:?}"))
        };
        let states = || self.0.values().flat_map(|report| &report.states);
        let (start, mut state) = match states().filter(|(_, is_partial, _)| !is_partial).max_by_key(|it| it.0)
        {
            Some((index, _, bytes)) => (*index, decode(bytes)?),
            None => (RaftIndex::ZERO, M::default()),
        };
        let tail = self.survivor().into_iter().flat_map(|(_, survivor)| &survivor.tail);
        let tail = tail.map(|(index, command)| (*index, false, command.clone()));
        let mut steps: Vec<_> = tail.chain(states().cloned()).filter(|(index, ..)| *index > start).collect();
        steps.shared_sort_by_key(|(index, is_view, _)| (*index, *is_view));
        for (index, is_view, bytes) in steps {
            if is_view {
                add_view(&mut state, &decode(&bytes)?);
            } else {
                state.apply(supported, index, Some(&bytes));
            }
        }
        state.unsupported_version().map_or(Ok(state), |version| Err(format!("it has version {}", version.0)))
    }
}

/// Whether a recovery has ever forced a Raft group of this cluster.
pub(crate) fn was_forced(meta: &Catalog) -> bool {
    let mut indexes = meta.vnodes().map(Vnode::applied).chain([meta.cluster().applied()]);
    indexes.any(|index| index.0 >= FORCED_INDEX_MIN)
}

/// A snapshot of each topic that has left its vnode, and that this node has not seen in another.
pub(crate) fn in_transit_snapshots(meta: &Catalog) -> Vec<Bytes> {
    meta.in_transit().map(Vnode::encode_snapshot).collect()
}

/// Reports on every group, with the state of the `wanted` ones. Returns `None` while a Raft replica is
/// loading, because it would pass for a missing one.
pub(crate) fn group_reports(
    meta: &Catalog,
    raft: &RaftGroups,
    wanted: &SortedSet<VnodeId>,
) -> Option<SortedMap<VnodeId, GroupReport>> {
    let groups = meta.machines().keys().copied().chain(raft.host.lost_groups()).chain([CLUSTER]);
    let reports = groups.map(|group| (group, group_report(meta, raft, group, wanted.contains(&group))));
    (!raft.host.is_loading()).then(|| reports.collect())
}

fn group_report(meta: &Catalog, raft: &RaftGroups, group: VnodeId, is_wanted: bool) -> GroupReport {
    let applied = raft.applied_index(meta, group);
    let replica = raft.group(group).map(|running| {
        let entries = if is_wanted { raft.host.unapplied_entries(group) } else { Vec::new() };
        let tail = entries.into_iter().filter_map(|entry| {
            let (origin, command) = Origin::decode_entry(&raft::command_of(&entry.data)?).ok()?;
            (!origin.has_stale_term(entry.term)).then_some((entry.index, command))
        });
        let last = raft.host.stored(group).map(|view| view.last).unwrap_or_default();
        RaftReplica {
            id: running.replica().0,
            is_leader: running.role() == Role::Leader,
            voters: running.members().voters().map(|voter| (voter.node, voter.replica.0)).collect(),
            term: running.term(),
            last_entry: (last.term, last.index),
            tail: tail.collect(),
        }
    });
    let states = match meta.machines().get(&group) {
        Some(machine) if is_wanted => states_of(machine, applied),
        None if is_wanted && group == CLUSTER => states_of(meta.cluster_machine(), applied),
        _ => Vec::new(),
    };
    let is_available = group == CLUSTER || meta.is_loaded(group) && !raft.lacks_quorum(group);
    GroupReport { applied, is_available, replica, is_damaged: raft.host.has_lost_replica(group), states }
}

fn states_of<M: ReplicatedState>(machine: &StateMachine<M>, at: RaftIndex) -> Vec<(RaftIndex, bool, Bytes)> {
    let visible = machine.state();
    let mut states = vec![(at, visible.is_partial(), visible.encode_snapshot())];
    // A new member's own state is complete, but older than its view.
    if visible.is_partial() && machine.is_catching_up() {
        states.extend(machine.save().map(|(index, bytes)| (index, false, bytes)));
    }
    states
}
