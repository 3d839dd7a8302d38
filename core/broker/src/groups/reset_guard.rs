//! Keeps running consumers from undoing a reset or a deletion.
//!
//! Members commit through the coordinator, which *fences* the generations up to the reset: their cursors commit
//! nothing, and their streams start again. The cursors of other consumers have no generation, so every node is
//! asked for such consumers first, and the request is refused if there is one.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use peer::Message;
use types::{Generation, NodeId, limits};
use wire::Reason;

use super::GroupKey;
use super::coordinator::vnode_tag;
use super::offset_reset::GroupOperation;
use crate::api::action::{Action, Reply};
use crate::api::event::{CallId, ConnectionId, RequestId, RpcId};
use crate::node::Node;

/// Groups whose last reset is remembered.
const FENCES_MAX: usize = 4096;
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether `generation` precedes a reset that followed generation `fence`.
pub(crate) fn is_fenced(generation: Generation, fence: Generation) -> bool {
    fence > Generation(0) && generation <= fence && vnode_tag(generation) == vnode_tag(fence)
}

/// The coordinator's record of resets.
#[derive(Debug, Default)]
pub(super) struct Fences {
    in_flight: BTreeMap<RequestId, GroupKey>,
    last: BTreeMap<GroupKey, Generation>,
    /// Keys of `last`, oldest first.
    order: VecDeque<GroupKey>,
}

impl Fences {
    /// Blocks the members' commits, which would follow proposal `id` in the log.
    pub(super) fn begin(&mut self, id: RequestId, key: GroupKey) {
        self.in_flight.insert(id, key);
    }

    pub(super) fn of(&self, key: &GroupKey) -> Generation {
        self.last.get(key).copied().unwrap_or_default()
    }

    pub(super) fn blocks(&self, key: &GroupKey, generation: Generation) -> bool {
        is_fenced(generation, self.of(key)) || self.in_flight.values().any(|other| other == key)
    }

    fn set(&mut self, key: &GroupKey, generation: Generation) {
        if self.last.insert(key.clone(), generation).is_none() {
            self.order.push_back(key.clone());
        }
        if self.order.len() > FENCES_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.last.remove(&oldest);
        }
    }
}

/// Operations that wait for the peers to report consumers without a member name.
#[derive(Debug, Default)]
pub(super) struct ReaderProbes {
    rpcs: BTreeMap<RpcId, (RequestId, NodeId)>,
    /// Each with its number of outstanding replies.
    waiting: BTreeMap<RequestId, (GroupKey, GroupOperation, usize)>,
}

impl ReaderProbes {
    pub(super) fn owns_rpc(&self, rpc: RpcId) -> bool {
        self.rpcs.contains_key(&rpc)
    }

    pub(super) fn rpcs_to(&self, node: NodeId) -> Vec<RpcId> {
        self.rpcs.iter().filter(|(_, (_, to))| *to == node).map(|(rpc, _)| *rpc).collect()
    }
}

impl Node {
    /// Restarts the members if proposal `id` was a reset. Even a failed one has made them lose commits.
    pub(super) fn fence_after_reset(&mut self, id: RequestId) {
        let Some(key) = self.groups.fences.in_flight.remove(&id) else { return };
        let first = self.first_generation(key.topic);
        let Some(group) = self.groups.groups.get(&key) else { return self.groups.fences.set(&key, first) };
        self.groups.fences.set(&key, group.generation);
        self.rebalance_group(&key);
    }

    /// Keeps an evicted member's late commit from bringing the group back.
    pub(crate) fn fence_deleted_group(&mut self, key: &GroupKey) {
        if self.is_coordinator(key) && !self.groups.has_members(key) {
            let generation = self.first_generation(key.topic);
            self.groups.fences.set(key, generation);
        }
    }

    fn has_unnamed_readers(&self, key: &GroupKey, except: Option<ConnectionId>) -> bool {
        self.groups.local.has_unnamed(key, except)
            || self.streams.of_group(key).any(|stream| stream.member.is_none())
    }

    /// Goes on with `operation` unless a reachable node has a consumer of the group that is not a member.
    pub(super) fn probe_readers(&mut self, id: RequestId, key: GroupKey, operation: GroupOperation) {
        if self.has_unnamed_readers(&key, Some(id.connection)) {
            return self.ctx.reply(id, Reply::Failed(Reason::GroupActive));
        }
        let nodes = self.ctx.meta.cluster().nodes().map(|(node, _)| node);
        let peers: Vec<_> =
            nodes.filter(|node| *node != self.ctx.config.node && self.ctx.liveness.is_up(*node)).collect();
        if peers.is_empty() {
            return self.start_group_operation(id, key, operation);
        }
        let probes = &mut self.remote_members.probes;
        if probes.rpcs.len() >= limits::GROUP_RPCS_MAX {
            return self.ctx.reply(id, Reply::Failed(Reason::Overloaded));
        }
        for &to in &peers {
            let (rpc, message) = (self.ctx.meta.allocate_rpc_id(), Message::Readers(key.clone()));
            probes.rpcs.insert(rpc, (id, to));
            self.ctx.out.push(Action::SendRequest { to, rpc, message, timeout: PROBE_TIMEOUT });
        }
        probes.waiting.insert(id, (key, operation, peers.len()));
    }

    pub(crate) fn handle_readers_query(&mut self, to: NodeId, call: CallId, key: &GroupKey) {
        let message = Message::ReadersReply(self.has_unnamed_readers(key, None));
        self.ctx.out.push(Action::SendResponse { to, call, message });
    }

    pub(super) fn on_readers_reply(&mut self, rpc: RpcId, has_readers: bool) {
        let probes = &mut self.remote_members.probes;
        let Some((id, _)) = probes.rpcs.remove(&rpc) else { return };
        let Some((key, operation, outstanding)) = probes.waiting.remove(&id) else { return };
        if has_readers {
            self.ctx.reply(id, Reply::Failed(Reason::GroupActive));
        } else if outstanding > 1 {
            probes.waiting.insert(id, (key, operation, outstanding - 1));
        } else {
            self.start_group_operation(id, key, operation);
        }
    }
}
