//! Answers what other nodes ask of the local Raft replicas: forwarded proposals, read indexes and polls.

use bytes::Bytes;
use peer::Message;
use peer::message::{Observe, ObserveReply, Propose, ProposeRefusal, ProposeReply, ReadIndexReply};
use raft::{ProposalId, ReadId};
use types::collections::SortedSet;
use types::{NodeId, RaftIndex, TopicId, VnodeId};

use super::CLUSTER;
use super::catalog::Catalog;
use super::feed::Feeds;
use super::raft_groups::{BULK_ENVELOPE_BYTES_MAX, Env, RaftGroups};
use super::rpc_handlers::{Caller, ENTRIES_BYTES_MAX, InboundRpcs, SNAPSHOT_CHUNK_BYTES};
use super::snapshots::{encode_snapshot, saved_state};
use crate::api::event::CallId;
use crate::api::task::{Output, Priority};
use crate::runtime::Runtime;

/// Wire overhead per entry: its term and length.
const ENTRY_OVERHEAD_BYTES: usize = 8 + 4;

#[derive(Debug, Default)]
pub(crate) struct PeerService {
    inbound: InboundRpcs,
    pub(super) feeds: Feeds,
    /// Replies wait for the Raft messages of the same step, which carry the commit index.
    replies: Vec<(Caller, Message)>,
    /// Groups with newly applied entries whose observers have not been woken. Waking waits until the state
    /// machine has caught up with the Raft replica, or a snapshot could claim entries that it lacks.
    advanced_groups: SortedSet<VnodeId>,
}

impl PeerService {
    /// Handles a forwarded proposal, an observer's poll or a read index request, and ignores anything else.
    pub(super) fn on_request(&mut self, env: &mut Env<'_>, node: NodeId, call: CallId, message: Message) {
        let caller = (node, call);
        let reply = match message {
            Message::Propose(propose) => self.handle_propose(env, caller, propose).map(Message::ProposeReply),
            Message::Observe(request) => self.handle_observe(env, caller, request).map(Message::ObserveReply),
            Message::Follow(request) => {
                self.advanced_groups.insert(request.vnode);
                self.replies.extend(self.feeds.handle_follow(env.rt, env.meta, env.raft, caller, *request));
                None
            }
            Message::TopicName(topic) => Some(Message::TopicNameReply(env.meta.name_of(topic))),
            Message::ReadIndex { vnode } => {
                self.handle_read_index(env, caller, vnode).map(Message::ReadIndexReply)
            }
            _ => None,
        };
        self.replies.extend(reply.map(|reply| (caller, reply)));
    }

    /// Handles a forwarded proposal. Returns `None` if the reply is deferred.
    fn handle_propose(
        &mut self,
        env: &mut Env<'_>,
        caller: Caller,
        propose: Propose,
    ) -> Option<ProposeReply> {
        let Propose { vnode, command, .. } = propose;
        if !env.raft.leads(vnode) || env.raft.only_votes() {
            let hint = env.raft.leader_hint(env.meta, vnode);
            return Some(ProposeReply::NotLeader { hint });
        }
        let Some(number) = self.inbound.register_proposal(caller) else {
            return Some(ProposeReply::Refused(ProposeRefusal::Overloaded));
        };
        env.raft.host.propose(vnode, ProposalId(number), command);
        None
    }

    fn handle_read_index(
        &mut self,
        env: &mut Env<'_>,
        caller: Caller,
        vnode: VnodeId,
    ) -> Option<ReadIndexReply> {
        if !env.raft.leads(vnode) {
            return Some(ReadIndexReply::NotLeader { hint: env.raft.leader_hint(env.meta, vnode) });
        }
        let Some(number) = self.inbound.register_read(caller) else {
            return Some(ReadIndexReply::Overloaded);
        };
        env.raft.host.read(vnode, ReadId(number));
        None
    }

    /// Replies to the peer that requested read `id`. Returns the reply if no peer is waiting for it.
    pub(super) fn reply_to_reader(&mut self, id: ReadId, reply: ReadIndexReply) -> Option<ReadIndexReply> {
        let Some(caller) = self.inbound.take_reader(id.0) else { return Some(reply) };
        self.replies.push((caller, Message::ReadIndexReply(reply)));
        None
    }

    /// Replies to the peer that forwarded proposal `id`. Returns `false` if no peer is waiting for it.
    pub(super) fn reply_to_proposer(&mut self, id: ProposalId, reply: ProposeReply) -> bool {
        let Some(caller) = self.inbound.take_proposer(id.0) else { return false };
        self.replies.push((caller, Message::ProposeReply(reply)));
        true
    }

    fn handle_observe(
        &mut self,
        env: &mut Env<'_>,
        caller: Caller,
        request: Observe,
    ) -> Option<ObserveReply> {
        let Observe { vnode, from, snapshot_progress, wait_ms } = request;
        let Some(group) = env.raft.group(vnode) else {
            // A joining node may know no peer but this one, and needs the cluster metadata to discover the
            // others.
            let is_new_node = vnode == CLUSTER && from == RaftIndex(1);
            if is_new_node && env.meta.cluster().applied() > RaftIndex::ZERO {
                return self.observe_reply(env, caller, vnode, from, snapshot_progress);
            }
            return Some(ObserveReply::NotHosted { hint: env.raft.leader_hint(env.meta, vnode) });
        };
        if from > group.applied() {
            let queued = self.inbound.add_poll(vnode, caller, from, wait_ms, env.rt.now);
            return (!queued).then_some(ObserveReply::Overloaded);
        }
        self.observe_reply(env, caller, vnode, from, snapshot_progress)
    }

    /// Returns `None` if the reply waits for a snapshot to be encoded.
    fn observe_reply(
        &mut self,
        env: &mut Env<'_>,
        caller: Caller,
        group: VnodeId,
        from: RaftIndex,
        resume_at: Option<(RaftIndex, u64)>,
    ) -> Option<ObserveReply> {
        if resume_at.is_none()
            && let Some(entries) = env.raft.host.applied_entries(group, from, ENTRIES_BYTES_MAX)
            // A single command can exceed the bulk message limit. In that case, send a snapshot in chunks
            // instead.
            && entries.iter().map(|(_, entry)| entry.len() + ENTRY_OVERHEAD_BYTES).sum::<usize>() <= BULK_ENVELOPE_BYTES_MAX
        {
            return Some(ObserveReply::Entries(entries));
        }
        // A new transfer can use the cached snapshot if the log still continues from it.
        let is_useful =
            |at: &RaftIndex| *at >= from && env.raft.host.applied_entries(group, at.next(), 0).is_some();
        let restart_at = self.inbound.cached_snapshot_index(group).filter(is_useful).map(|index| (index, 0));
        // The observer would reject an older snapshot, and its retries would keep that one in the cache.
        let resume_at = resume_at.filter(|(index, _)| *index >= from);
        let reply = resume_at.into_iter().chain(restart_at).find_map(|(index, offset)| {
            Some(snapshot_chunk(index, &self.inbound.snapshot(group, index, env.rt.now)?, offset))
        });
        if reply.is_none() && !self.inbound.await_snapshot(group, caller) {
            return Some(ObserveReply::Overloaded);
        }
        reply
    }

    /// Takes the snapshot that observers wait for. A vnode's is encoded off the core thread.
    fn encode_for_observers(&mut self, env: &mut Env<'_>, group: VnodeId) {
        // Entries after the last command are empty, so the snapshot covers them too.
        let local = env.raft.group(group).filter(|_| !env.meta.is_catching_up(group));
        let applied = local.map_or(RaftIndex::ZERO, raft::Group::applied);
        if group == CLUSTER {
            let snapshot = encode_snapshot(env.meta, group).map(|(index, bytes)| (index.max(applied), bytes));
            return self.on_encoded_for_observers(env, group, snapshot);
        }
        match saved_state(env.meta, group).filter(|state| !state.is_partial()) {
            Some(state) => env.rt.compute(Priority::Snapshot(group), move || Output::EncodedForObservers {
                vnode: group,
                snapshot: (state.applied().max(applied), state.encode_snapshot()),
            }),
            None => self.on_encoded_for_observers(env, group, None),
        }
    }

    pub(super) fn on_encoded_for_observers(
        &mut self,
        env: &mut Env<'_>,
        group: VnodeId,
        snapshot: Option<(RaftIndex, Bytes)>,
    ) {
        let mut reply = ObserveReply::NotHosted { hint: env.raft.leader(group) };
        if let Some((index, bytes)) = snapshot {
            reply = snapshot_chunk(index, &bytes, 0);
            self.inbound.cache_snapshot(group, index, bytes, env.rt.now);
        }
        let callers = self.inbound.take_snapshot_waiters(group).into_iter();
        self.replies.extend(callers.map(|caller| (caller, Message::ObserveReply(reply.clone()))));
    }

    pub(crate) fn last_change(&self, vnode: VnodeId, topic: TopicId) -> RaftIndex {
        self.feeds.last_change(vnode, topic)
    }

    pub(super) fn on_advanced(&mut self, group: VnodeId) {
        self.advanced_groups.insert(group);
    }

    /// Answers the polls that need not wait any longer. The Raft host must have no actions left.
    pub(super) fn wake_polls(&mut self, env: &mut Env<'_>) {
        for group in std::mem::take(&mut self.advanced_groups) {
            self.wake_observers(env, group);
            self.feeds.wake(env.rt, env.meta, env.raft, group, &mut self.replies);
        }
        self.inbound.take_snapshots_to_encode().into_iter().for_each(|it| self.encode_for_observers(env, it));
    }

    /// Replies to the long polls that newly applied entries of `group` satisfy.
    fn wake_observers(&mut self, env: &mut Env<'_>, group: VnodeId) {
        let Some(applied) = env.raft.group(group).map(raft::Group::applied) else { return };
        for (caller, from) in self.inbound.wake(group, applied) {
            let reply = self.observe_reply(env, caller, group, from, None);
            self.replies.extend(reply.map(|reply| (caller, Message::ObserveReply(reply))));
        }
    }

    /// Fails the long polls on a group that this node has left.
    pub(super) fn release_observers(&mut self, group: VnodeId) {
        for caller in self.inbound.take_all(group) {
            let reply = ObserveReply::NotHosted { hint: None };
            self.replies.push((caller, Message::ObserveReply(reply)));
        }
    }

    pub(super) fn send_replies(&mut self, rt: &mut Runtime) {
        self.replies.drain(..).for_each(|((to, call), message)| rt.respond(to, call, message));
    }

    /// Times out long polls, and wakes those that wait for a new leader's empty entry. The Raft host reports no such
    /// entry, but an observer's read barrier needs it.
    pub(super) fn tick(&mut self, rt: &Runtime, meta: &Catalog, raft: &RaftGroups) {
        let applied = |group| raft.group(group).map_or(RaftIndex::ZERO, raft::Group::applied);
        self.advanced_groups.extend(self.inbound.overdue_groups(applied));
        for caller in self.inbound.take_expired(rt.now) {
            self.replies.push((caller, Message::ObserveReply(ObserveReply::Entries(Vec::new()))));
        }
        self.advanced_groups.extend(self.feeds.tick(meta));
    }

    pub(super) fn on_peer_connection(&mut self, rt: &mut Runtime, node: NodeId, is_up: bool) {
        self.feeds.on_peer_connection(rt, node, is_up);
        if !is_up {
            self.inbound.on_peer_disconnected(node);
        }
    }
}

fn snapshot_chunk(index: RaftIndex, snapshot: &Bytes, offset: u64) -> ObserveReply {
    let start = usize::try_from(offset).unwrap_or(usize::MAX).min(snapshot.len());
    let bytes = snapshot.slice(start..snapshot.len().min(start + SNAPSHOT_CHUNK_BYTES));
    ObserveReply::SnapshotChunk { index, total: snapshot.len() as u64, offset: start as u64, bytes }
}
