//! Peer traffic of the metadata layer: Raft messages, forwarded proposals, observer polls and incoming RPCs.
//!
//! This module chooses the peer to contact. `forwarding` and `observer` interpret the replies.

use bytes::Bytes;
use metadata::vnode::Vnode;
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
use crate::api::task::Output;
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
        self.feeds.on_peer_connection(rt, node, is_up);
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
            Message::Follow(request) => {
                self.handle_follow(caller, *request);
                None
            }
            Message::TopicName(topic) => Some(Message::TopicNameReply(self.name_of(topic))),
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
                return self.observe_reply(caller, vnode, from, snapshot_progress);
            }
            return Some(ObserveReply::NotHosted { hint: self.leader_hint(vnode) });
        };
        if from > group.applied() {
            let queued = self.inbound.add_poll(vnode, caller, from, wait_ms, self.now);
            return (!queued).then_some(ObserveReply::Overloaded);
        }
        self.observe_reply(caller, vnode, from, snapshot_progress)
    }

    /// Returns `None` if the reply waits for a snapshot to be encoded.
    fn observe_reply(
        &mut self,
        caller: Caller,
        group: VnodeId,
        from: RaftIndex,
        resume_at: Option<(RaftIndex, u64)>,
    ) -> Option<ObserveReply> {
        if resume_at.is_none()
            && let Some(entries) = self.host.applied_entries(group, from, ENTRIES_BYTES_MAX)
            // A single command can exceed the bulk message limit. In that case, send a snapshot in chunks
            // instead.
            && entries.iter().map(|(_, entry)| entry.len() + ENTRY_OVERHEAD_BYTES).sum::<usize>() <= BULK_ENVELOPE_BYTES_MAX
        {
            return Some(ObserveReply::Entries(entries));
        }
        // A new transfer can use the cached snapshot if the log still continues from it.
        let is_useful =
            |at: &RaftIndex| *at >= from && self.host.applied_entries(group, at.next(), 0).is_some();
        let restart_at = self.inbound.cached_snapshot_index(group).filter(is_useful).map(|index| (index, 0));
        // The observer would reject an older snapshot, and its retries would keep that one in the cache.
        let resume_at = resume_at.filter(|(index, _)| *index >= from);
        let reply = resume_at.into_iter().chain(restart_at).find_map(|(index, offset)| {
            Some(snapshot_chunk(index, &self.inbound.snapshot(group, index, self.now)?, offset))
        });
        if reply.is_none() && !self.inbound.await_snapshot(group, caller) {
            return Some(ObserveReply::Overloaded);
        }
        reply
    }

    /// Takes the snapshot that observers wait for. A vnode's is encoded off the core thread.
    fn encode_for_observers(&mut self, rt: &mut Runtime, group: VnodeId) {
        // Entries after the last command are empty, so the snapshot covers them too.
        let local = self.host.group(group).filter(|_| !self.is_catching_up(group));
        let applied = local.map_or(RaftIndex::ZERO, raft::Group::applied);
        if group == CLUSTER {
            let snapshot = self.encode_snapshot(group).map(|(index, bytes)| (index.max(applied), bytes));
            return self.on_encoded_for_observers(group, snapshot);
        }
        match self.saved_state(group).filter(|state| !state.is_partial()) {
            Some(state) => rt.compute(move || Output::EncodedForObservers {
                vnode: group,
                snapshot: (state.applied().max(applied), state.encode_snapshot()),
            }),
            None => self.on_encoded_for_observers(group, None),
        }
    }

    pub(super) fn on_encoded_for_observers(&mut self, group: VnodeId, snapshot: Option<(RaftIndex, Bytes)>) {
        let mut reply = ObserveReply::NotHosted { hint: self.leader(group) };
        if let Some((index, bytes)) = snapshot {
            reply = snapshot_chunk(index, &bytes, 0);
            self.inbound.cache_snapshot(group, index, bytes, self.now);
        }
        let callers = self.inbound.take_snapshot_waiters(group).into_iter();
        self.replies.extend(callers.map(|caller| (caller, Message::ObserveReply(reply.clone()))));
    }

    /// Replies to the long polls that newly applied entries of `group` satisfy.
    pub(super) fn wake_observers(&mut self, group: VnodeId) {
        let Some(applied) = self.host.group(group).map(raft::Group::applied) else { return };
        for (caller, from) in self.inbound.wake(group, applied) {
            let reply = self.observe_reply(caller, group, from, None);
            self.replies.extend(reply.map(|reply| (caller, Message::ObserveReply(reply))));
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
            MetadataRpc::Follow(vnode) => self.on_follow_reply(vnode, rpc, response),
            MetadataRpc::TopicName(topic) => self.on_topic_name(topic, response),
            MetadataRpc::ReadIndex(group) => {
                let index = self.read_index_from(group, node, response);
                // The observed member may be cut off from the leader, and logins must not depend on it.
                if group == CLUSTER && index.is_some_and(|index| self.applied_index(group) < index) {
                    self.observer.switch_source(group, node);
                }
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
        if let Some(index) = index {
            self.catch_up(group, index, node, false);
        }
        index
    }

    fn on_propose_reply(&mut self, key @ (group, _): ProposalKey, node: NodeId, reply: &ProposeReply) {
        if let Some(failure) = self.forwarder.on_reply(key, node, reply, self.now) {
            self.on_proposal_lost(key, failure);
        }
        if let ProposeReply::Applied { index, .. } = reply {
            // The proposal completes only when its entry is applied locally. The observed peer may be
            // lagging, so poll the leader.
            if self.is_partial(group) {
                self.on_applied_elsewhere(key, *index, node);
            } else if self.is_observed(group) && self.applied_index(group) < *index {
                self.observer.switch_source(group, node);
                // The state may become partial before the entry arrives.
                self.catch_up(group, *index, node, false);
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
        // Unfiltered entries must not reach a partial state.
        let reply = reply.filter(|it| !(self.is_partial(group) && matches!(it, ObserveReply::Entries(_))));
        match self.observer.on_reply(group, from, rpc, reply, self.now) {
            Some(Update::Entries(entries)) => {
                for (index, (term, data)) in (from.0..).zip(entries) {
                    self.apply_observed(group, Entry { index: RaftIndex(index), term, data });
                }
            }
            Some(Update::Snapshot(index, bytes)) if group == CLUSTER => {
                self.observer.finish_snapshot(group, index, true);
                self.restore_observed(rt, group, index, bytes);
            }
            Some(Update::Snapshot(index, bytes)) => {
                let supported = self.supported;
                rt.compute(move || {
                    let state = Vnode::decode_snapshot_up_to(supported, bytes.clone()).ok().map(Box::new);
                    Output::Observed { vnode: group, snapshot: (index, bytes.clone()), state }
                });
            }
            None => {}
        }
    }

    /// Installs an observed snapshot, unless the vnode is no longer observed.
    pub(super) fn on_observed_snapshot(
        &mut self,
        rt: &mut Runtime,
        vnode: VnodeId,
        (index, bytes): (RaftIndex, Bytes),
        state: Option<Box<Vnode>>,
    ) {
        let is_needed = self.is_observed(vnode) && !self.is_removed(vnode);
        if !self.observer.finish_snapshot(vnode, index, is_needed) {
            return rt.discard(state);
        }
        self.free_off_thread(rt, vnode);
        if let Some(state) = state {
            self.shards.entry(vnode).or_default().state_machine.set_decoded(bytes.clone(), *state);
        }
        self.restore_observed(rt, vnode, index, bytes);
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
        self.inbound.take_snapshots_to_encode().into_iter().for_each(|it| self.encode_for_observers(rt, it));
        self.poll_views(rt);
        for group in self.observer.due(self.now) {
            let (applied, candidates) = (self.applied_index(group), self.candidates(group));
            let is_partial = self.is_partial(group);
            let from = if is_partial { applied.max(RaftIndex(1)) } else { applied.next() };
            self.observer.poll(group, from, &candidates, |to, mut request| {
                if is_partial {
                    // Resuming a transfer that does not exist starts a new one.
                    request.snapshot_progress.get_or_insert((RaftIndex::ZERO, 0));
                }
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
    pub(crate) fn leader_hint(&self, group: VnodeId) -> Option<NodeId> {
        let is_current = |node: &NodeId| {
            group == CLUSTER || self.host.group(group).is_some() || self.placement(group).contains(node)
        };
        self.leader(group).filter(is_current)
    }

    /// Replaces the hint for the topic's vnode, after a peer has said that it is not the leader. A former
    /// member may not know the topic, and then names nobody.
    pub(crate) fn on_wrong_leader(&mut self, topic: types::TopicId, hint: Option<NodeId>) {
        if let Some(vnode) = self.owner_of(topic) {
            self.forwarder.set_hint(vnode, hint.filter(|node| self.connected.contains(node)));
        }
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

    /// Observes every group that has neither an up-to-date local replica nor a partial view.
    pub(super) fn update_observed_groups(&mut self) {
        if self.connected.is_empty() {
            return;
        }
        let groups = std::iter::once(CLUSTER).chain(self.all_vnodes());
        let groups = groups.filter(|group| self.views.get(group).is_none_or(|view| view.needs_snapshot));
        let observed: Vec<VnodeId> = groups.filter(|group| self.is_observed(*group)).collect();
        self.observer.set_groups(observed.into_iter());
    }

    /// Whether the local state of `group` comes from a peer rather than from a local replica.
    pub(super) fn is_observed(&self, group: VnodeId) -> bool {
        self.host.group(group).is_none() || self.is_catching_up(group)
    }
}

fn snapshot_chunk(index: RaftIndex, snapshot: &Bytes, offset: u64) -> ObserveReply {
    let start = usize::try_from(offset).unwrap_or(usize::MAX).min(snapshot.len());
    let bytes = snapshot.slice(start..snapshot.len().min(start + SNAPSHOT_CHUNK_BYTES));
    ObserveReply::SnapshotChunk { index, total: snapshot.len() as u64, offset: start as u64, bytes }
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
