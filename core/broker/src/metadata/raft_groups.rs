//! The local Raft replicas, and what this node knows about the leader and the quorum of every Raft group.
//!
//! When a peer disconnects, leaderless Raft groups get 7 extra ticks, 25 ms apart, to shorten failover.
//! Safety does not depend on tick length: members that still hear from a leader ignore an early candidate.

use std::time::Duration;

use bytes::Bytes;
use consensus::Host;
use metadata::vnode::{Range, Vnode};
use peer::Message;
use peer::message::RaftGroupMessage;
use raft::{Group, ProposalId, Role};
use storage::raft_log;
use types::collections::{SortedMap, SortedSet};
use types::{NodeId, RaftIndex, RangeId, Term, TopicId, VnodeId, limits};

use super::catalog::Catalog;
use super::{CLUSTER, group_name};
use crate::api::action::{Action, Actions, LogEvent};
use crate::api::config::Config;
use crate::runtime::tags::metadata::MetadataTimer;
use crate::runtime::{InternalEvent, Runtime};

/// Longer than it takes to persist and deliver a vote on a reasonable disk.
const EXTRA_TICK_INTERVAL: Duration = Duration::from_millis(25);
/// Enough for two members to campaign twice each, two ticks apart. Less than an election timeout, so
/// in-flight votes still count.
const EXTRA_TICKS: u8 = 7;
/// Proposal id for membership changes. Callers poll the group's membership instead of waiting for a result.
const UNTRACKED_PROPOSAL: ProposalId = ProposalId((1 << 63) - 1);
/// Larger envelopes are sent individually on the bulk stream, to avoid head-of-line blocking.
const BATCHED_ENVELOPE_BYTES_MAX: usize = 64 * 1024;
/// The largest envelope that fits in a bulk message, allowing for framing.
pub(super) const BULK_ENVELOPE_BYTES_MAX: usize = limits::PEER_BULK_MESSAGE_BYTES_MAX - 64;

/// What an owner needs to send work to a Raft group.
pub(crate) struct Env<'a> {
    pub(crate) rt: &'a mut Runtime,
    pub(crate) meta: &'a Catalog,
    pub(crate) raft: &'a mut RaftGroups,
}

/// Borrows an [`Env`] from a struct that has its three references, and leaves the other fields usable.
macro_rules! env_of {
    ($parts:ident) => {
        &mut $crate::metadata::Env { rt: $parts.rt, meta: $parts.meta, raft: $parts.raft }
    };
}
pub(super) use env_of;

#[derive(Debug)]
pub(crate) struct RaftGroups {
    node: NodeId,
    /// The other owners of this module give it input. Only `Dispatcher` takes its actions.
    pub(super) host: Host,
    /// This layer tracks connections and ignores the failure detector.
    connected: SortedSet<NodeId>,
    /// Peers with which only Raft messages pass, because they or this node have withdrawn (`health`).
    voting_only: SortedSet<NodeId>,
    /// Whether this node has withdrawn, but still votes.
    only_votes: bool,
    /// The latest leader hint for each group.
    hints: SortedMap<VnodeId, NodeId>,
    /// Groups whose local role changed. A group stays here while this node is its leader but is not yet
    /// ready.
    role_changes: SortedSet<VnodeId>,
    /// The local replicas that have been ready leaders in this process.
    once_ready: SortedMap<VnodeId, raft::ReplicaId>,
    /// Vnodes that failed their last quorum probe.
    without_quorum: SortedSet<VnodeId>,
    /// Ticks left of the current fast election.
    extra_ticks: u8,
    /// The last applied entry or snapshot of the cluster Raft group that may have taken a permission away.
    pub(super) last_applied_revocation: RaftIndex,
    #[cfg(any(test, feature = "test-hooks"))]
    pub(crate) history: super::leader_history::History,
}

impl RaftGroups {
    pub(crate) fn new(config: &Config) -> Self {
        let host = consensus::Config {
            snapshot_bytes: config.snapshot_bytes,
            snapshot_entries: config.snapshot_entries,
            log: config.raft_log.clone(),
            ..consensus::Config::new(config.node, incarnation_of(config))
        };
        Self {
            node: config.node,
            host: Host::new(host),
            connected: SortedSet::new(),
            voting_only: SortedSet::new(),
            only_votes: false,
            hints: SortedMap::new(),
            role_changes: SortedSet::new(),
            once_ready: SortedMap::new(),
            without_quorum: SortedSet::new(),
            extra_ticks: 0,
            last_applied_revocation: RaftIndex::ZERO,
            #[cfg(any(test, feature = "test-hooks"))]
            history: Default::default(),
        }
    }

    pub(crate) fn group(&self, group: VnodeId) -> Option<&Group> {
        self.host.group(group)
    }

    /// Whether this node has, or is creating, a Raft replica of `group`.
    pub(crate) fn hosts_group(&self, group: VnodeId) -> bool {
        self.host.has_replica(group)
    }

    /// Whether the local replica of `group` has lost its data and is waiting to be replaced.
    pub(crate) fn has_lost_replica(&self, group: VnodeId) -> bool {
        self.host.has_lost_replica(group)
    }

    /// The role of each local Raft replica, or `None` if its data is corrupt or missing.
    pub(crate) fn local_groups(&self) -> impl Iterator<Item = (VnodeId, Option<Role>)> {
        let lost = self.host.lost_groups().map(|group| (group, None));
        self.host.groups().map(|(group, replica)| (group, Some(replica.role()))).chain(lost)
    }

    pub(crate) fn has_log_failed(&self) -> bool {
        self.host.has_failed()
    }

    pub(crate) fn log_gauges(&self) -> raft_log::Gauges {
        self.host.gauges()
    }

    /// Whether the local state of `group` comes from a peer rather than from a local replica.
    pub(super) fn is_observed(&self, meta: &Catalog, group: VnodeId) -> bool {
        self.host.group(group).is_none() || meta.is_catching_up(group)
    }

    /// The last index applied to the local state of `group`, counting entries that carry no command.
    pub(super) fn applied_index(&self, meta: &Catalog, group: VnodeId) -> RaftIndex {
        meta.applied_through(group, self.group(group).map(Group::applied))
    }

    /// The applied index of the vnode that owns `topic`.
    pub(crate) fn topic_applied_index(&self, meta: &Catalog, topic: TopicId) -> RaftIndex {
        meta.owner_of(topic).map_or(RaftIndex::ZERO, |owner| self.applied_index(meta, owner))
    }

    /// Creates the local replica of a new vnode's Raft group.
    pub(crate) fn create_raft_group(&mut self, rt: &mut Runtime, vnode: VnodeId, initial_members: &[NodeId]) {
        self.host.create_group(vnode, initial_members);
        rt.wake_metadata();
    }

    /// Does nothing if `to` is `None`.
    pub(crate) fn transfer_leadership(&mut self, rt: &mut Runtime, group: VnodeId, to: Option<NodeId>) {
        let Some(to) = to else { return };
        let was_transferring = self.group(group).is_some_and(Group::is_transferring_leadership);
        self.host.transfer(group, to);
        if !was_transferring && self.group(group).is_some_and(Group::is_transferring_leadership) {
            rt.log(LogEvent::LeadershipTransfer { group: group_name(group), to });
        }
        rt.wake_metadata();
    }

    /// Proposes one Raft membership change. Nothing reports the result.
    pub(crate) fn change_members(&mut self, rt: &mut Runtime, group: VnodeId, change: raft::Change) {
        self.host.reconfigure(group, UNTRACKED_PROPOSAL, change);
        rt.wake_metadata();
    }

    pub(super) fn on_peer_connection(&mut self, rt: &mut Runtime, node: NodeId, is_up: bool) {
        if is_up {
            self.connected.insert(node);
            return;
        }
        self.connected.remove(&node);
        self.hints.retain(|_, leader| *leader != node);
        self.host.on_peer_disconnected(node);
        if self.extra_ticks == 0 {
            self.extra_ticks = EXTRA_TICKS;
            rt.after(EXTRA_TICK_INTERVAL, MetadataTimer::FastElection);
        }
    }

    /// Sets whether Raft messages pass between this node and `node`, although it counts as disconnected.
    pub(crate) fn set_voting_only(&mut self, rt: &mut Runtime, node: NodeId, is_voting_only: bool) {
        if is_voting_only && self.voting_only.insert(node) {
            rt.wake_metadata();
        } else if !is_voting_only && self.voting_only.remove(&node) {
            self.host.on_peer_disconnected(node);
            rt.wake_metadata();
        }
    }

    pub(crate) fn set_only_votes(&mut self, only_votes: bool) {
        self.only_votes = only_votes;
    }

    /// Whether this node has withdrawn, but still votes. It then sees all peers as down, so it must propose nothing,
    /// even in a group that it leads for a moment.
    pub(crate) fn only_votes(&self) -> bool {
        self.only_votes
    }

    /// The peers that count as disconnected, but vote.
    pub(crate) fn voting_only_peers(&self) -> &SortedSet<NodeId> {
        &self.voting_only
    }

    /// Tells the leaders that should be replaced at once. To a node in service, a withdrawn leader is one.
    fn leader_filter(&self) -> impl Fn(NodeId) -> bool + use<> {
        let mut accepted = if self.only_votes { self.voting_only.clone() } else { self.connected.clone() };
        accepted.insert(self.node);
        move |node| !accepted.contains(&node)
    }

    pub(super) fn tick(&mut self, meta: &Catalog) {
        self.host.mark_unreachable_leaders(self.leader_filter());
        self.host.tick();
        self.without_quorum.retain(|vnode| {
            meta.cluster().topology().is_some_and(|ring| ring.placements.contains_key(vnode))
        });
    }

    pub(super) fn tick_fast_election(&mut self, rt: &mut Runtime) {
        self.extra_ticks -= 1;
        if self.extra_ticks > 0 {
            rt.after(EXTRA_TICK_INTERVAL, MetadataTimer::FastElection);
        }
        self.host.tick_leaderless(self.leader_filter());
    }

    pub(super) fn send_messages(&mut self, rt: &mut Runtime) {
        for (to, envelopes) in self.host.take_outbox() {
            if self.connected.contains(&to) || self.voting_only.contains(&to) {
                send_envelopes(to, envelopes, &mut rt.out);
            }
        }
    }
}

/// Leaders.
impl RaftGroups {
    pub(crate) fn leads(&self, group: VnodeId) -> bool {
        self.leader_term(group).is_some()
    }

    /// The current term of `group`, if this node is its leader.
    pub(super) fn leader_term(&self, group: VnodeId) -> Option<Term> {
        self.host.group(group).filter(|group| group.role() == Role::Leader).map(Group::term)
    }

    /// The term in which this node answers for `group`: as its leader, or as a sole voter whose log has failed.
    pub(crate) fn serving_term(&self, group: VnodeId) -> Option<Term> {
        self.group(group).filter(|it| it.role() == Role::Leader || self.is_sole_voter(group)).map(Group::term)
    }

    /// Whether this node leads `group` and has applied all entries of earlier terms.
    pub(crate) fn is_ready_leader(&self, group: VnodeId) -> bool {
        self.group(group).is_some_and(Group::is_ready)
    }

    /// Whether this node leads the topic's vnode, but followers may have applied entries that it has not. That happens
    /// after an election, and when its disk is slower than those of a quorum.
    pub(crate) fn leads_from_behind(&self, meta: &Catalog, topic: TopicId) -> bool {
        let group = meta.owner_of(topic).and_then(|vnode| self.group(vnode));
        group.is_some_and(|it| it.role() == Role::Leader && (!it.is_ready() || it.applied() < it.commit()))
    }

    /// Groups that this node leads and in which it has applied all entries of earlier terms.
    pub(crate) fn led_groups(&self) -> impl Iterator<Item = VnodeId> {
        self.host.groups().filter(|(_, group)| group.is_ready()).map(|(id, _)| id)
    }

    /// The ranges of the vnodes that this node leads, in (vnode, id) order.
    pub(crate) fn led_ranges_after<'a>(
        &self,
        meta: &'a Catalog,
        after: Option<(VnodeId, RangeId)>,
    ) -> impl Iterator<Item = ((VnodeId, RangeId), &'a Range)> {
        meta.rows_after(after, |vnode| self.is_ready_leader(vnode), Vnode::ranges_after)
    }

    /// Like [`Self::led_ranges_after`], but see [`Vnode::wanted_ranges_after`].
    pub(crate) fn wanted_ranges_after<'a>(
        &self,
        meta: &'a Catalog,
        after: Option<(VnodeId, RangeId)>,
        is_wanted: fn(&Vnode, TopicId) -> bool,
    ) -> impl Iterator<Item = ((VnodeId, RangeId), &'a Range)> {
        let rows = move |state: &'a Vnode, after| state.wanted_ranges_after(after, is_wanted);
        meta.rows_after(after, |vnode| self.is_ready_leader(vnode), rows)
    }

    /// The topic's vnode and its current term, if this node is the leader.
    pub(crate) fn topic_leadership(&self, meta: &Catalog, topic: TopicId) -> Option<(VnodeId, Term)> {
        meta.owner_of(topic).and_then(|vnode| Some((vnode, self.leader_term(vnode)?)))
    }

    /// Whether the local replica of the cluster Raft group leads or hears from a leader. That implies a
    /// recent quorum, because a leader without one steps down. Always `false` on a node without a replica.
    pub(crate) fn has_cluster_leader(&self) -> bool {
        self.group(CLUSTER).is_some_and(Group::has_recent_leader)
    }

    pub(super) fn on_role_changed(&mut self, group: VnodeId) {
        self.role_changes.insert(group);
    }

    /// Emits `BecameLeader` once this node leads a group and has applied all entries of earlier terms.
    pub(super) fn report_new_leadership(&mut self, rt: &mut Runtime) {
        let host = &self.host;
        let mut became_leader = false;
        self.role_changes.retain(|group| {
            let led = host.group(*group).filter(|group| group.role() == raft::Role::Leader);
            if let Some(ready) = led.filter(|led| led.is_ready()) {
                became_leader = true;
                self.once_ready.insert(*group, ready.replica());
            }
            led.is_some_and(|group| !group.is_ready())
        });
        if became_leader {
            self.once_ready.retain(|group, _| host.has_replica(*group));
            rt.report_metadata(InternalEvent::BecameLeader);
        }
    }

    /// The last known leader of `group`.
    pub(crate) fn leader(&self, group: VnodeId) -> Option<NodeId> {
        let known = self.host.leader(group).map(|(leader, _)| leader);
        known.or_else(|| self.hints.get(&group).copied().filter(|_| self.host.group(group).is_none()))
    }

    /// The leader to suggest to a peer. A non-member's own hint can predate a move of the vnode, and such
    /// hints could lead in a circle, so it passes on only one that the ring confirms.
    pub(crate) fn leader_hint(&self, meta: &Catalog, group: VnodeId) -> Option<NodeId> {
        let is_current = |node: &NodeId| {
            group == CLUSTER || self.host.group(group).is_some() || meta.placement(group).contains(node)
        };
        self.leader(group).filter(is_current)
    }

    /// Connected peers, with the hinted leader and the assigned members of `group` first.
    pub(crate) fn candidates(&self, meta: &Catalog, group: VnodeId) -> Vec<NodeId> {
        let hint = self.hints.get(&group).copied().into_iter();
        let members = meta.placement(group).iter().copied();
        let mut nodes: Vec<NodeId> =
            hint.chain(members).filter(|node| self.connected.contains(node)).collect();
        nodes.extend(self.connected.iter().filter(|node| !nodes.contains(node)).copied().collect::<Vec<_>>());
        nodes
    }

    /// The peer to ask about `group` after so many attempts have failed: each likely member in turn. The actual
    /// members can differ from those, so every fourth attempt goes to another peer.
    pub(super) fn candidate(&self, meta: &Catalog, group: VnodeId, failures: usize) -> Option<NodeId> {
        let members = self.likely_members(meta, group);
        let other_count = self.connected.len().saturating_sub(members.len());
        let other = |turn: usize| {
            let mut others = self.connected.iter().filter(|node| !members.contains(node));
            others.nth(turn.checked_rem(other_count)?).copied()
        };
        match members.len() {
            0 => other(failures),
            count if other_count == 0 => Some(members[failures % count]),
            _ if failures % 4 == 3 => other(failures / 4),
            count => Some(members[(failures - failures / 4) % count]),
        }
    }

    /// The connected peers to which the ring assigns `group`, its preferred leader first. Of the cluster Raft group,
    /// which the ring does not list, only the hinted leader is known.
    pub(super) fn likely_members(&self, meta: &Catalog, group: VnodeId) -> Vec<NodeId> {
        let mut members =
            if group == CLUSTER { Vec::from_iter(self.hint(group)) } else { meta.placement(group).to_vec() };
        members.retain(|node| self.connected.contains(node));
        members
    }

    /// Records the leader that a member has named.
    pub(crate) fn note_leader(&mut self, vnode: VnodeId, leader: NodeId) {
        if self.connected.contains(&leader) {
            self.hints.insert(vnode, leader);
        }
    }

    pub(super) fn hint(&self, group: VnodeId) -> Option<NodeId> {
        self.hints.get(&group).copied()
    }

    /// Records that `node` did not serve a call, and the leader that it named.
    pub(super) fn replace_hint(&mut self, group: VnodeId, node: NodeId, leader: Option<NodeId>) {
        if self.hint(group) == Some(node) {
            self.hints.remove(&group);
        }
        self.hints.extend(leader.map(|leader| (group, leader)));
    }
}

/// Quorums.
impl RaftGroups {
    pub(crate) fn is_connected(&self, node: NodeId) -> bool {
        self.connected.contains(&node)
    }

    pub(crate) fn connected_peers(&self) -> &SortedSet<NodeId> {
        &self.connected
    }

    /// Whether `node` is this node, or exchanges Raft messages with it.
    pub(crate) fn reaches_vote_of(&self, node: NodeId) -> bool {
        node == self.node || self.is_connected(node) || self.voting_only.contains(&node)
    }

    pub(super) fn reaches_majority_of(&self, meta: &Catalog, vnode: VnodeId) -> bool {
        let members = meta.placement(vnode);
        let reached = members.iter().filter(|node| self.reaches_vote_of(**node));
        2 * reached.count() > members.len()
    }

    /// Whether the local replica is a quorum by itself, so that it has applied every acknowledged entry. That
    /// stays true if its log fails, because no other member can be elected. Before it has led, its member
    /// list may still be an old one.
    pub(super) fn is_sole_voter(&self, group: VnodeId) -> bool {
        let Some(replica) = self.group(group) else { return false };
        let has_led = self.once_ready.get(&group) == Some(&replica.replica());
        votes_alone(replica) && (replica.is_ready() || has_led && self.has_log_failed())
    }

    /// Whether this node has nobody to ask for a read index of `group`.
    pub(crate) fn is_cut_off_from(&self, group: VnodeId) -> bool {
        let will_elect_itself = || match self.group(group) {
            Some(replica) => votes_alone(replica) && replica.role() != Role::Stopped,
            None => {
                self.host.is_sole_initial_member(group)
                    && !self.has_lost_replica(group)
                    && !self.has_log_failed()
            }
        };
        let has_nobody = self.connected.is_empty() && !self.leads(group) && !will_elect_itself();
        (has_nobody || self.lacks_quorum(group)) && !self.is_sole_voter(group)
    }

    pub(super) fn failed_quorum_probe(&self, vnode: VnodeId) -> bool {
        self.without_quorum.contains(&vnode)
    }

    pub(super) fn on_quorum_probe(&mut self, vnode: VnodeId, confirmed: bool) {
        if confirmed {
            self.without_quorum.remove(&vnode);
        } else {
            self.without_quorum.insert(vnode);
        }
    }

    /// Whether `vnode` failed its last probe, and has not been seen to have a leader since.
    pub(crate) fn lacks_quorum(&self, vnode: VnodeId) -> bool {
        self.without_quorum.contains(&vnode) && !self.group(vnode).is_some_and(Group::has_recent_leader)
    }

    pub(crate) fn topic_lacks_quorum(&self, meta: &Catalog, topic: TopicId) -> bool {
        !self.without_quorum.is_empty() && meta.owner_of(topic).is_some_and(|vnode| self.lacks_quorum(vnode))
    }

    /// Whether the topic's vnode could be the reason why a peer refuses work on it. Placement must not hold
    /// such a refusal against the peer, or the other topics would lose a replica.
    pub(crate) fn is_topic_in_doubt(&self, meta: &Catalog, topic: TopicId) -> bool {
        meta.owner_of(topic)
            .is_some_and(|vnode| self.lacks_quorum(vnode) || !self.reaches_majority_of(meta, vnode))
    }

    /// Whether every vnode is loaded and none is known to lack a quorum.
    pub(crate) fn are_all_vnodes_available(&self, meta: &Catalog) -> bool {
        meta.is_fully_loaded() && self.without_quorum.is_empty()
    }

    /// Whether every vnode is unloaded or lacks a quorum.
    pub(crate) fn has_no_usable_vnode(&self, meta: &Catalog) -> bool {
        let is_unusable = |vnode: &VnodeId| !meta.is_loaded(*vnode) || self.lacks_quorum(*vnode);
        meta.cluster().topology().is_some_and(|ring| ring.placements.keys().all(is_unusable))
    }
}

/// Tells this process from the node's earlier ones, because the seed differs in each.
pub(super) fn incarnation_of(config: &Config) -> u64 {
    (config.seed >> 64) as u64 ^ config.seed as u64
}

fn votes_alone(group: &Group) -> bool {
    group.members().voters().map(|voter| voter.replica).eq([group.replica()])
}

fn send_envelopes(to: NodeId, envelopes: Vec<(VnodeId, Bytes)>, out: &mut Actions) {
    let wrap = |(vnode, message)| RaftGroupMessage { vnode, message };
    let (large, small): (Vec<_>, Vec<_>) = envelopes
        .into_iter()
        .map(wrap)
        .partition(|envelope| envelope.message.len() > BATCHED_ENVELOPE_BYTES_MAX);
    if !small.is_empty() {
        out.push(Action::Send { to, message: Message::Raft(small) });
    }
    for envelope in large {
        // An append carries at least one entry, and that entry alone can exceed the bulk message limit.
        let is_bulk = envelope.message.len() <= BULK_ENVELOPE_BYTES_MAX;
        let message = if is_bulk { Message::RaftBulk(envelope) } else { Message::Raft(vec![envelope]) };
        out.push(Action::Send { to, message });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn envelope_of_any_size_fits_its_stream() {
        let sizes = [
            1,
            BATCHED_ENVELOPE_BYTES_MAX + 1,
            limits::RAFT_APPEND_BYTES,
            BULK_ENVELOPE_BYTES_MAX,
            BULK_ENVELOPE_BYTES_MAX + 1,
            limits::RAFT_MESSAGE_BYTES_MAX,
        ];
        for size in sizes {
            let mut out = Actions::default();
            send_envelopes(NodeId(2), vec![(VnodeId(1), Bytes::from(vec![0; size]))], &mut out);
            let mut actions = out.into_iter();
            let (Some(Action::Send { message, .. }), None) = (actions.next(), actions.next()) else {
                panic!("expected exactly one message per envelope");
            };
            assert!(message.fits_stream(), "an envelope of {size} bytes is too large for its stream");
            let is_bulk = matches!(message, Message::RaftBulk(_));
            assert_eq!(
                is_bulk,
                (BATCHED_ENVELOPE_BYTES_MAX + 1..=BULK_ENVELOPE_BYTES_MAX).contains(&size),
                "{size} bytes"
            );
        }
    }
}
