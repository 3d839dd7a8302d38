//! Peer traffic of the metadata layer: Raft messages, forwarded proposals, observer polls and incoming RPCs.
//!
//! This module chooses the peer to contact. `forwarding` and `observer` interpret the replies.

use std::time::Duration;

use bytes::Bytes;
use metadata::cluster::{ChangeRing, Command};
use peer::Message;
use peer::message::{
    ForwardReply, Observe, ObserveReply, Propose, ProposeRefusal, ProposeReply, RaftGroupMessage,
    ReadIndexReply,
};
use raft::{Entry, ProposalId, ReadId, Role};
use types::{Instant, NodeId, RaftIndex, VnodeId, limits};

use super::forwarding::{self, ForwardError, ProposalKey};
use super::observer::{self, Update};
use super::origin::Origin;
use super::rpc_handlers::{Caller, ENTRIES_BYTES_MAX, SNAPSHOT_CHUNK_BYTES};
use super::{CLUSTER, Metadata, ProposalFailure};
use crate::api::action::{Action, Actions};
use crate::api::event::{CallId, PeerEvent, RpcId};
use crate::mutants::Mutant;

/// Larger envelopes are sent individually on the bulk stream, to avoid head-of-line blocking.
const BATCHED_ENVELOPE_BYTES_MAX: usize = 64 * 1024;
/// The largest envelope that fits in a bulk message, allowing for framing.
const BULK_ENVELOPE_BYTES_MAX: usize = limits::PEER_BULK_MESSAGE_BYTES_MAX - 64;
/// Wire overhead per entry: its term and length.
const ENTRY_OVERHEAD_BYTES: usize = 8 + 4;
/// How often leaderless local replicas check with peers whether they are still members.
const MEMBERSHIP_PROBE_INTERVAL: Duration = Duration::from_secs(3);

impl Metadata {
    pub(crate) fn on_peer_event(&mut self, node: NodeId, event: PeerEvent, out: &mut Actions) {
        match event {
            PeerEvent::Up => {
                self.connected.insert(node);
                self.reconsider_quorums(node);
            }
            PeerEvent::Down => self.on_peer_disconnected(node),
            PeerEvent::Message(Message::Raft(envelopes)) => {
                for RaftGroupMessage { vnode, message } in envelopes {
                    self.host.receive(node, vnode, message);
                }
            }
            PeerEvent::Message(Message::RaftBulk(RaftGroupMessage { vnode, message })) => {
                self.host.receive(node, vnode, message);
            }
            PeerEvent::Message(_) => {}
            PeerEvent::Request { call, message } => self.on_rpc_request((node, call), message, out),
            PeerEvent::Response { rpc, message } => self.on_rpc_reply(rpc, Some(message)),
            PeerEvent::RpcFailed { rpc } => self.on_rpc_reply(rpc, None),
            // This layer tracks connections and ignores the failure detector.
            PeerEvent::StatusChanged { .. } => {}
        }
        self.drain_events(out);
    }

    fn on_peer_disconnected(&mut self, node: NodeId) {
        self.connected.remove(&node);
        self.host.on_peer_disconnected(node);
        self.fast_election.start(self.now);
        self.inbound.on_peer_disconnected(node);
        self.startup_barrier.on_peer_disconnected(node);
        self.read_barriers.on_peer_disconnected(node);
        self.observer.on_peer_disconnected(node, self.now);
        for (key, error) in self.forwarder.on_peer_disconnected(node, self.now) {
            self.fail_forwarded(key, error);
        }
    }

    fn on_rpc_request(&mut self, caller: Caller, message: Message, out: &mut Actions) {
        let reply = match message {
            Message::Propose(propose) => self.handle_propose(caller, propose).map(Message::ProposeReply),
            Message::Observe(request) => self.handle_observe(caller, request).map(Message::ObserveReply),
            Message::ReadIndex { vnode } => {
                self.handle_read_index(caller, vnode).map(Message::ReadIndexReply)
            }
            Message::Forward(_) => Some(Message::ForwardReply(ForwardReply::NotServed { hint: None })),
            // Not requests. The link never delivers these as RPCs.
            Message::Raft(_)
            | Message::RaftBulk(_)
            | Message::Attributes(_)
            | Message::ForwardReply(_)
            | Message::ObserveReply(_)
            | Message::ProposeReply(_)
            | Message::ReadIndexReply(_)
            | Message::ReplicaReply(_)
            | Message::AppendReply(_)
            | Message::WatermarkReply(_)
            | Message::AssignmentChanged(_)
            | Message::MemberHeartbeatReply(_)
            | Message::CommitReply(_)
            | Message::MembersReply(_)
            | Message::ReadersReply(_)
            | Message::Loads(_) => None,
            // Handled by the driver.
            Message::ClockProbe(_)
            | Message::ClockSample(_)
            | Message::TraceParent(_)
            | Message::Gossip(_) => None,
            // Handled by the node before they get here.
            Message::Replica(_)
            | Message::Append(_)
            | Message::Watermark(_)
            | Message::MemberHeartbeats(_)
            | Message::MemberCommit(_)
            | Message::Heartbeat(_)
            | Message::Members(_)
            | Message::Readers(_) => None,
        };
        out.extend(reply.map(|message| reply_to(caller, message)));
    }

    /// Handles a forwarded proposal. Returns `None` if the reply is deferred.
    fn handle_propose(&mut self, caller: Caller, propose: Propose) -> Option<ProposeReply> {
        let Propose { vnode, command, .. } = propose;
        if !self.leads(vnode) {
            let hint = self.leader_hint(vnode);
            return Some(ProposeReply::NotLeader { hint });
        }
        let Some(number) = self.inbound.register_proposal(caller) else {
            return Some(ProposeReply::Refused(ProposeRefusal::Overloaded));
        };
        self.host.propose(vnode, ProposalId(number), command);
        None
    }

    fn handle_read_index(&mut self, caller: Caller, vnode: VnodeId) -> Option<ReadIndexReply> {
        if !self.leads(vnode) {
            if self.mutants.has(Mutant::FollowerReadIndex) && self.leader(vnode).is_some() {
                return Some(ReadIndexReply::Ready(self.applied_index(vnode)));
            }
            return Some(ReadIndexReply::NotLeader { hint: self.leader_hint(vnode) });
        }
        let Some(number) = self.inbound.register_read(caller) else {
            return Some(ReadIndexReply::Overloaded);
        };
        self.host.read(vnode, ReadId(number));
        None
    }

    /// Delivers a read index result to the peer or local barrier that requested it.
    pub(super) fn complete_read_index(&mut self, id: ReadId, reply: ReadIndexReply) {
        match self.inbound.take_reader(id.0) {
            Some(caller) => self.replies.push((caller, Message::ReadIndexReply(reply))),
            None => self.read_barriers.on_local_read_index(id, &reply),
        }
    }

    /// Replies to the peer that forwarded proposal `id`. Returns `false` if no peer is waiting for it.
    pub(super) fn reply_to_proposer(&mut self, id: ProposalId, reply: ProposeReply) -> bool {
        let Some(caller) = self.inbound.take_proposer(id.0) else { return false };
        self.replies.push((caller, Message::ProposeReply(reply)));
        true
    }

    fn handle_observe(&mut self, caller: Caller, request: Observe) -> Option<ObserveReply> {
        let Observe { vnode, from, snapshot_progress, wait_ms } = request;
        let Some(group) = self.host.group(vnode) else {
            // A joining node may know no peer but this one, and needs the cluster metadata to discover the
            // others.
            let is_new_node = vnode == CLUSTER && from == RaftIndex(1);
            if is_new_node && self.cluster().applied() > RaftIndex::ZERO {
                return Some(self.observe_reply(vnode, from, snapshot_progress));
            }
            return Some(ObserveReply::NotHosted { hint: self.leader_hint(vnode) });
        };
        if from > group.applied() {
            let queued = self.inbound.add_poll(vnode, caller, from, wait_ms, self.now);
            return (!queued).then_some(ObserveReply::Overloaded);
        }
        Some(self.observe_reply(vnode, from, snapshot_progress))
    }

    fn observe_reply(
        &mut self,
        group: VnodeId,
        from: RaftIndex,
        resume_at: Option<(RaftIndex, u64)>,
    ) -> ObserveReply {
        if resume_at.is_none()
            && let Some(entries) = self.host.applied_entries(group, from, ENTRIES_BYTES_MAX)
            // A single command can exceed the bulk message limit. In that case, send a snapshot in chunks
            // instead.
            && entries.iter().map(|(_, entry)| entry.len() + ENTRY_OVERHEAD_BYTES).sum::<usize>() <= BULK_ENVELOPE_BYTES_MAX
        {
            return ObserveReply::Entries(entries);
        }
        let cached = resume_at
            .and_then(|(index, at)| Some((index, at, self.inbound.snapshot(group, index, self.now)?)));
        let (index, offset, state) = match cached {
            Some(cached) => cached,
            None => match self.snapshot_for_observer(group) {
                Some((index, state)) => (index, 0, state),
                None => return ObserveReply::NotHosted { hint: self.leader(group) },
            },
        };
        let total = state.len() as u64;
        let start = usize::try_from(offset.min(total)).unwrap_or(state.len());
        let bytes = state.slice(start..state.len().min(start + SNAPSHOT_CHUNK_BYTES));
        ObserveReply::SnapshotChunk { index, total, offset: start as u64, bytes }
    }

    /// Returns the cached snapshot if the log still continues from it, or else takes and caches a new one.
    fn snapshot_for_observer(&mut self, group: VnodeId) -> Option<(RaftIndex, Bytes)> {
        if let Some(index) = self.inbound.cached_snapshot_index(group)
            && self.host.applied_entries(group, index.next(), 0).is_some()
        {
            return Some((index, self.inbound.snapshot(group, index, self.now)?));
        }
        let (last_command, state) = self.encode_snapshot(group)?;
        // Entries after the last command are empty, so the snapshot covers them too.
        let local = self.host.group(group).filter(|_| !self.is_catching_up(group)).map(raft::Group::applied);
        let index = local.map_or(last_command, |local| local.max(last_command));
        self.inbound.cache_snapshot(group, index, state.clone(), self.now);
        Some((index, state))
    }

    /// Replies to the long polls that newly applied entries of `group` satisfy.
    pub(super) fn wake_observers(&mut self, group: VnodeId) {
        let Some(applied) = self.host.group(group).map(raft::Group::applied) else { return };
        for (caller, from) in self.inbound.wake(group, applied) {
            let reply = self.observe_reply(group, from, None);
            self.replies.push((caller, Message::ObserveReply(reply)));
        }
    }

    fn on_rpc_reply(&mut self, rpc_id: RpcId, message: Option<Message>) {
        match message {
            Some(Message::ObserveReply(reply)) => self.on_observe_reply(rpc_id, Some(reply)),
            Some(Message::ProposeReply(reply)) => self.on_propose_reply(rpc_id, Some(&reply)),
            Some(Message::ReadIndexReply(reply)) => self.on_read_index_reply(rpc_id, Some(&reply)),
            // The RPC failed or got an unexpected reply type.
            Some(_) | None => {
                self.on_observe_reply(rpc_id, None);
                self.on_propose_reply(rpc_id, None);
                self.on_read_index_reply(rpc_id, None);
            }
        }
    }

    fn on_propose_reply(&mut self, rpc_id: RpcId, reply: Option<&ProposeReply>) {
        // The proposal completes only when its entry is applied locally. The observed peer may be lagging, so
        // poll the leader.
        if let (Some(ProposeReply::Applied { index, .. }), Some((group, leader))) =
            (reply, self.forwarder.target_of(rpc_id))
            && self.is_observed(group)
            && self.applied_index(group) < *index
        {
            self.observer.switch_source(group, leader);
        }
        let not_leader = ProposeReply::NotLeader { hint: None };
        let is_unknown = matches!(reply, None | Some(ProposeReply::Unknown));
        let reply =
            if is_unknown && self.mutants.has(Mutant::ResendUnknown) { Some(&not_leader) } else { reply };
        let committed_in = matches!(reply, Some(ProposeReply::Applied { .. }))
            .then(|| self.forwarder.target_of(rpc_id))
            .flatten()
            .map(|(group, _)| group);
        if let Some((key, error)) = self.forwarder.on_reply(rpc_id, reply, self.now) {
            self.fail_forwarded(key, error);
        }
        if let Some(group) = committed_in {
            self.resolve_skipped_proposals(group);
        }
    }

    fn on_observe_reply(&mut self, rpc_id: RpcId, reply: Option<ObserveReply>) {
        // Discard the reply in two cases. If this node has since become a member, its replica is about to
        // apply the same entries, and their proposers would be told that they were already applied. If the
        // vnode has left the ring, no state remains to apply them to. Treat both as a failed RPC, because
        // entries counted as received but not applied would leave a gap.
        let still_observed = self
            .observer
            .group_of(rpc_id)
            .is_some_and(|group| self.is_observed(group) && !self.is_removed(group));
        match self.observer.on_reply(rpc_id, reply.filter(|_| still_observed), self.now) {
            Some((group, Update::Entries(first, entries))) => {
                let gap = usize::from(entries.len() > 1 && self.mutants.has(Mutant::ObservePastGap));
                for (index, (term, data)) in (first.0..).zip(entries).skip(gap) {
                    self.apply_observed(group, Entry { index: RaftIndex(index), term, data });
                }
            }
            Some((group, Update::Snapshot(index, state))) => self.restore_observed(group, index, state),
            None => {}
        }
    }

    /// Stops tracking a forwarded proposal and reports its failure.
    pub(super) fn fail_forwarded(&mut self, key: ProposalKey, error: ForwardError) {
        self.forwarder.remove(key);
        let failure = match error {
            ForwardError::NotCommitted => ProposalFailure::NotCommitted,
            ForwardError::Unknown => ProposalFailure::Unknown,
        };
        self.on_proposal_failed(key.0, ProposalId(key.1), failure);
    }

    /// Proposes to the local replica, or queues the proposal for forwarding to the leader.
    pub(super) fn submit(&mut self, group: VnodeId, number: u64, entry: Bytes) {
        let handles_locally = |group: &raft::Group| {
            matches!(group.role(), Role::Leader | Role::Stopped) && !group.is_transferring_leadership()
        };
        let alone = self.connected.is_empty() && self.host.has_replica(group);
        if alone || self.host.group(group).is_some_and(handles_locally) {
            return self.host.propose(group, ProposalId(number), entry);
        }
        if entry.len() > limits::RAFT_COMMAND_BYTES_MAX {
            return self.on_proposal_failed(group, ProposalId(number), ProposalFailure::NotCommitted);
        }
        self.forwarder.enqueue((group, number), entry, self.now);
    }

    /// Sends pending requests, Raft messages and replies. Called after the host's actions are drained.
    pub(super) fn flush_outbound(&mut self, out: &mut Actions) {
        for key in self.forwarder.ready_to_send(self.now) {
            self.send_proposal(key, out);
        }
        for group in self.observer.due(self.now) {
            let (from, candidates) = (self.applied_index(group).next(), self.candidates(group));
            let rpc = self.allocate_rpc_id();
            if let Some((to, request)) = self.observer.next_request(group, from, &candidates, rpc) {
                let (message, timeout) = (Message::Observe(request), observer::RPC_TIMEOUT);
                out.push(Action::SendRequest { to, rpc, message, timeout });
            }
        }
        for (to, envelopes) in self.host.take_outbox() {
            if self.connected.contains(&to) {
                send_envelopes(to, envelopes, out);
            }
        }
        out.extend(self.replies.drain(..).map(|(caller, message)| reply_to(caller, message)));
    }

    fn send_proposal(&mut self, key: ProposalKey, out: &mut Actions) {
        if self.is_removed(key.0) {
            return self.redirect_from_removed_vnode(key);
        }
        if self.leads(key.0) {
            // No node accepts proposals during a leadership transfer, so wait for the new leader.
            if self.host.group(key.0).is_some_and(raft::Group::is_transferring_leadership) {
                return;
            }
            if let Some(entry) = self.forwarder.take(key) {
                self.host.propose(key.0, ProposalId(key.1), entry);
            }
            return;
        }
        let known = self.leader(key.0).filter(|leader| self.connected.contains(leader));
        // Any peer is safe to try: a non-leader does nothing and returns a leader hint.
        let fallback = || self.forwarder.next_candidate(key, &self.candidates(key.0));
        let Some(to) = known.or_else(fallback) else { return };
        let rpc = self.allocate_rpc_id();
        if let Some(propose) = self.forwarder.start_request(key, to, rpc) {
            let (message, timeout) = (Message::Propose(propose), forwarding::RPC_TIMEOUT);
            out.push(Action::SendRequest { to, rpc, message, timeout });
        }
    }

    /// Mutant hook: claims every entry for this process.
    pub(super) fn mutate_origin(&self, origin: Option<Origin>) -> Option<Origin> {
        let number = origin?.number;
        if self.mutants.has(Mutant::MatchForeignProposal) {
            Some(self.vnode_proposals.origin(number))
        } else {
            origin
        }
    }

    /// Mutant hook: gives a ring change the current fence token instead of the proposer's.
    pub(super) fn mutate_fence(&self, command: &Command) -> Option<Command> {
        let Command::ChangeRing(change) = command else { return None };
        let change = ChangeRing { fence: self.cluster().lease().fence, ..change.clone() };
        self.mutants.has(Mutant::AnyFence).then_some(Command::ChangeRing(change))
    }

    pub(crate) fn allocate_rpc_id(&mut self) -> RpcId {
        self.next_rpc_id += 1;
        RpcId(self.next_rpc_id)
    }

    pub(crate) fn leads(&self, group: VnodeId) -> bool {
        self.leader_term(group).is_some()
    }

    /// The last known leader of `group`.
    pub(crate) fn leader(&self, group: VnodeId) -> Option<NodeId> {
        let known = self.host.leader(group).map(|(leader, _)| leader);
        known.or_else(|| self.forwarder.hint(group).filter(|_| self.host.group(group).is_none()))
    }

    /// The leader to suggest to a peer. A non-member's own hint can predate a move of the vnode, and such
    /// hints could lead in a circle, so it passes on only one that the ring confirms.
    fn leader_hint(&self, group: VnodeId) -> Option<NodeId> {
        let is_current = |node: &NodeId| {
            group == CLUSTER || self.host.group(group).is_some() || self.placement(group).contains(node)
        };
        self.leader(group).filter(is_current)
    }

    /// The peer to ask for a read index: the leader if known, or else each candidate in turn.
    pub(super) fn read_index_target(&self, group: VnodeId) -> Option<NodeId> {
        let leader = self
            .leader(group)
            .into_iter()
            .chain(self.forwarder.hint(group))
            .find(|node| self.is_connected(*node));
        leader.or_else(|| {
            let candidates = self.candidates(group);
            candidates.get(self.forwarder.misses(group).checked_rem(candidates.len())?).copied()
        })
    }

    /// Connected peers, with the hinted leader and the assigned members of `group` first.
    pub(crate) fn candidates(&self, group: VnodeId) -> Vec<NodeId> {
        let hint = self.forwarder.hint(group).into_iter();
        let members = self.placement(group);
        let mut nodes: Vec<NodeId> =
            hint.chain(members).filter(|node| self.connected.contains(node)).collect();
        nodes.extend(self.connected.iter().filter(|node| !nodes.contains(node)).copied().collect::<Vec<_>>());
        nodes
    }

    /// Times out overdue proposals and long polls.
    pub(super) fn expire_requests(&mut self) {
        for (key, error) in self.forwarder.overdue(self.now) {
            self.probe_quorum(key.0);
            self.fail_forwarded(key, error);
        }
        for key in self.forwarder.stranded(|group| self.is_removed(group) && !self.host.has_replica(group)) {
            self.fail_forwarded(key, ForwardError::Unknown);
        }
        for caller in self.inbound.take_expired(self.now) {
            self.replies.push((caller, Message::ObserveReply(ObserveReply::Entries(Vec::new()))));
        }
    }

    /// Periodically asks peers about leaderless local replicas, which may have been removed while this node
    /// was unreachable.
    pub(super) fn probe_membership(&mut self) {
        if self.membership_probe_at <= self.now {
            self.membership_probe_at = self.now.plus(MEMBERSHIP_PROBE_INTERVAL);
            let others: Vec<NodeId> = self.connected.iter().copied().collect();
            self.host.probe_membership(&others);
        }
    }

    /// Fails the long polls on a group that this node has left.
    pub(super) fn release_observers(&mut self, group: VnodeId) {
        for caller in self.inbound.take_all(group) {
            let reply = ObserveReply::NotHosted { hint: None };
            self.replies.push((caller, Message::ObserveReply(reply)));
        }
    }

    /// The next future deadline, not counting ticks. Overdue work is left to the next tick, because a timer
    /// that has already fired would not be set again.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let due = [
            self.inbound.next_deadline(),
            self.observer.retry_at(),
            self.read_barriers.next_deadline(),
            self.fast_election.next_deadline(),
        ];
        due.into_iter().flatten().filter(|at| *at > self.now).min()
    }

    /// Observes every group that has no up-to-date local replica.
    pub(super) fn update_observed_groups(&mut self) {
        if self.connected.is_empty() {
            return;
        }
        let groups = std::iter::once(CLUSTER).chain(self.all_vnodes());
        let observed: Vec<VnodeId> = groups.filter(|group| self.is_observed(*group)).collect();
        self.observer.set_groups(observed.into_iter());
    }

    /// Whether the local state of `group` comes from a peer rather than from a local replica.
    pub(super) fn is_observed(&self, group: VnodeId) -> bool {
        self.host.group(group).is_none() || self.is_catching_up(group)
    }
}

fn reply_to((to, call): (NodeId, CallId), message: Message) -> Action {
    Action::SendResponse { to, call, message }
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
