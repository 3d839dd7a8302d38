//! Peer traffic of the metadata layer: Raft messages, forwarded proposals, observer polls and incoming RPCs.
//!
//! This module chooses the peer to contact. `forwarding` and `observer` interpret the replies.

use bytes::Bytes;
use peer::Message;
use peer::message::{
    Observe, ObserveReply, Propose, ProposeRefusal, ProposeReply, RaftGroupMessage, ReadIndexReply,
};
use raft::{Entry, ProposalId, ReadId, Role};
use types::{NodeId, RaftIndex, VnodeId, limits};

use super::forwarding::{self, ProposalKey};
use super::observer::{self, Update};
use super::rpc_handlers::{Caller, ENTRIES_BYTES_MAX, SNAPSHOT_CHUNK_BYTES};
use super::{CLUSTER, Metadata};
use crate::api::action::{Action, Actions};
use crate::api::event::{CallId, RpcId};
use crate::runtime::tags::metadata::MetadataRpc;
use crate::runtime::{ProposalFailure, Runtime};

/// Larger envelopes are sent individually on the bulk stream, to avoid head-of-line blocking.
const BATCHED_ENVELOPE_BYTES_MAX: usize = 64 * 1024;
/// The largest envelope that fits in a bulk message, allowing for framing.
const BULK_ENVELOPE_BYTES_MAX: usize = limits::PEER_BULK_MESSAGE_BYTES_MAX - 64;
/// Wire overhead per entry: its term and length.
const ENTRY_OVERHEAD_BYTES: usize = 8 + 4;

impl Metadata {
    /// This layer tracks connections and ignores the failure detector.
    pub(crate) fn on_peer_connection(&mut self, rt: &mut Runtime, node: NodeId, is_up: bool) {
        if is_up {
            self.connected.insert(node);
            self.reconsider_quorums(rt, node);
        } else {
            self.connected.remove(&node);
            self.host.on_peer_disconnected(node);
            self.start_fast_election(rt);
            self.inbound.on_peer_disconnected(node);
            self.forwarder.forget_hints_to(node);
        }
        self.drain(rt);
    }

    pub(crate) fn on_raft_messages(
        &mut self,
        rt: &mut Runtime,
        node: NodeId,
        messages: impl IntoIterator<Item = RaftGroupMessage>,
    ) {
        for RaftGroupMessage { vnode, message } in messages {
            self.host.receive(node, vnode, message);
        }
        self.drain(rt);
    }

    /// Handles a forwarded proposal, an observer's poll or a read index request, and ignores anything else.
    pub(crate) fn on_request(&mut self, rt: &mut Runtime, node: NodeId, call: CallId, message: Message) {
        let caller = (node, call);
        let reply = match message {
            Message::Propose(propose) => self.handle_propose(caller, propose).map(Message::ProposeReply),
            Message::Observe(request) => self.handle_observe(caller, request).map(Message::ObserveReply),
            Message::ReadIndex { vnode } => {
                self.handle_read_index(caller, vnode).map(Message::ReadIndexReply)
            }
            _ => None,
        };
        self.replies.extend(reply.map(|reply| (caller, reply)));
        self.drain(rt);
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
            return Some(ReadIndexReply::NotLeader { hint: self.leader_hint(vnode) });
        }
        let Some(number) = self.inbound.register_read(caller) else {
            return Some(ReadIndexReply::Overloaded);
        };
        self.host.read(vnode, ReadId(number));
        None
    }

    /// Delivers a read index result to the peer or local barrier that requested it.
    pub(super) fn complete_read_index(&mut self, group: VnodeId, id: ReadId, reply: ReadIndexReply) {
        match self.inbound.take_reader(id.0) {
            Some(caller) => self.replies.push((caller, Message::ReadIndexReply(reply))),
            None => self.read_barriers.on_local_read_index(group, id, &reply),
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

    /// A response of the wrong type counts as a failed RPC.
    pub(crate) fn on_rpc(
        &mut self,
        rt: &mut Runtime,
        node: NodeId,
        rpc: RpcId,
        tag: MetadataRpc,
        response: Option<Message>,
    ) {
        match tag {
            MetadataRpc::Propose(group, number) => {
                let reply = if let Some(Message::ProposeReply(reply)) = response {
                    reply
                } else {
                    ProposeReply::Unknown
                };
                self.on_propose_reply((group, number), node, &reply);
            }
            MetadataRpc::Observe(group, from) => {
                let reply =
                    if let Some(Message::ObserveReply(reply)) = response { Some(reply) } else { None };
                self.on_observe_reply(rt, rpc, group, from, reply);
            }
            MetadataRpc::ReadIndex(group) => {
                let index = self.read_index_from(group, node, response);
                self.read_barriers.on_remote_read_index(group, rpc, index);
            }
            MetadataRpc::StartupIndex(group) => {
                let index = self.read_index_from(group, node, response);
                self.startup_barrier.on_read_index(group, index);
            }
        }
        self.drain(rt);
    }

    /// Returns the read index in a response, and learns the group's leader from it.
    fn read_index_from(
        &mut self,
        group: VnodeId,
        node: NodeId,
        response: Option<Message>,
    ) -> Option<RaftIndex> {
        let (leader, index) = match response? {
            Message::ReadIndexReply(ReadIndexReply::Ready(index)) => (Some(node), Some(index)),
            Message::ReadIndexReply(ReadIndexReply::NotLeader { hint }) => {
                (hint.filter(|hint| ![node, self.node].contains(hint)), None)
            }
            _ => return None,
        };
        self.forwarder.set_hint(group, leader);
        index
    }

    fn on_propose_reply(&mut self, key @ (group, _): ProposalKey, node: NodeId, reply: &ProposeReply) {
        if let Some(failure) = self.forwarder.on_reply(key, node, reply, self.now) {
            self.on_proposal_lost(key, failure);
        }
        if let ProposeReply::Applied { index, .. } = reply {
            // The proposal completes only when its entry is applied locally. The observed peer may be
            // lagging, so poll the leader.
            if self.is_observed(group) && self.applied_index(group) < *index {
                self.observer.switch_source(group, node);
            }
            self.resolve_skipped_proposals(group);
        }
    }

    fn on_observe_reply(
        &mut self,
        rt: &mut Runtime,
        rpc: RpcId,
        group: VnodeId,
        from: RaftIndex,
        reply: Option<ObserveReply>,
    ) {
        // Discard the reply in two cases. If this node has since become a member, its replica is about to
        // apply the same entries, and their proposers would be told that they were already applied. If the
        // vnode has left the ring, no state remains to apply them to. Treat both as a failed RPC, because
        // entries counted as received but not applied would leave a gap.
        let reply = reply.filter(|_| self.is_observed(group) && !self.is_removed(group));
        match self.observer.on_reply(group, from, rpc, reply, self.now) {
            Some(Update::Entries(entries)) => {
                for (index, (term, data)) in (from.0..).zip(entries) {
                    self.apply_observed(group, Entry { index: RaftIndex(index), term, data });
                }
            }
            Some(Update::Snapshot(index, state)) => self.restore_observed(rt, group, index, state),
            None => {}
        }
    }

    /// Proposes to the local replica, or queues the proposal for forwarding to the leader.
    pub(super) fn append_or_forward(&mut self, group: VnodeId, number: u64, entry: Bytes) {
        let handles_locally = |group: &raft::Group| {
            matches!(group.role(), Role::Leader | Role::Stopped) && !group.is_transferring_leadership()
        };
        let alone = self.connected.is_empty() && self.host.has_replica(group);
        if alone || self.host.group(group).is_some_and(handles_locally) {
            return self.host.propose(group, ProposalId(number), entry);
        }
        if entry.len() > limits::RAFT_COMMAND_BYTES_MAX {
            return self.on_proposal_lost((group, number), ProposalFailure::NotCommitted);
        }
        self.forwarder.enqueue((group, number), entry, self.now);
    }

    /// Sends pending requests, Raft messages and replies. Called after the host's actions are drained.
    pub(super) fn flush_outbound(&mut self, rt: &mut Runtime) {
        for key in self.forwarder.ready_to_send(self.now) {
            self.send_proposal(rt, key);
        }
        for group in self.observer.due(self.now) {
            let (from, candidates) = (self.applied_index(group).next(), self.candidates(group));
            self.observer.poll(group, from, &candidates, |to, request| {
                rt.call(
                    to,
                    MetadataRpc::Observe(group, from),
                    Message::Observe(request),
                    observer::RPC_TIMEOUT,
                )
            });
        }
        for (to, envelopes) in self.host.take_outbox() {
            if self.connected.contains(&to) {
                send_envelopes(to, envelopes, &mut rt.out);
            }
        }
        self.replies.drain(..).for_each(|((to, call), message)| rt.respond(to, call, message));
    }

    fn send_proposal(&mut self, rt: &mut Runtime, key: ProposalKey) {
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
        let message = Message::Propose(self.forwarder.start_request(key));
        rt.call(to, MetadataRpc::Propose(key.0, key.1), message, forwarding::RPC_TIMEOUT);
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
    pub(super) fn expire_requests(&mut self, rt: &mut Runtime) {
        for (key, error) in self.forwarder.overdue(self.now) {
            self.probe_quorum(rt, key.0);
            self.on_proposal_lost(key, error);
        }
        for key in self.forwarder.stranded(|group| self.is_removed(group) && !self.host.has_replica(group)) {
            self.on_proposal_lost(key, ProposalFailure::Unknown);
        }
        for caller in self.inbound.take_expired(self.now) {
            self.replies.push((caller, Message::ObserveReply(ObserveReply::Entries(Vec::new()))));
        }
    }

    /// Fails the long polls on a group that this node has left.
    pub(super) fn release_observers(&mut self, group: VnodeId) {
        for caller in self.inbound.take_all(group) {
            let reply = ObserveReply::NotHosted { hint: None };
            self.replies.push((caller, Message::ObserveReply(reply)));
        }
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
