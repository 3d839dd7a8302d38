//! Keeps running consumers from undoing a reset or a deletion.
//!
//! Members commit through the coordinator, which *fences* the generations up to the reset: their cursors
//! commit nothing, and their streams start again. The cursors of other consumers have no generation, so every
//! node is asked for such consumers first, and the request is refused if there is one.
//!
//! Both are soft state. From machine version 3, the vnode also refuses every commit whose cursor has an earlier
//! reset epoch, which covers disconnected consumers and a change of coordinator.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use peer::Message;
use peer::message::group::GroupKey;
use types::{Generation, limits};
use wire::Reason;

use super::coordinator::{Coordinator, vnode_tag};
use super::local_consumers::LocalConsumers;
use super::offset_reset::GroupOperation;
use super::{Deps, Groups};
use crate::api::event::{ConnectionId, RequestId};
use crate::context::Context;
use crate::runtime::tags::groups::GroupsRpc;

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
    rpcs_in_flight: usize,
    /// Each with its number of outstanding replies.
    waiting: BTreeMap<RequestId, (GroupKey, GroupOperation, usize)>,
}

impl Coordinator {
    /// Restarts the members if proposal `id` was a reset. Even a failed one has made them lose commits.
    pub(super) fn fence_after_reset(&mut self, ctx: &mut Context, local: &LocalConsumers, id: RequestId) {
        let Some(key) = self.fences.in_flight.remove(&id) else { return };
        let first = self.first_generation(ctx, key.topic);
        let Some(group) = self.groups.get(&key) else { return self.fences.set(&key, first) };
        self.fences.set(&key, group.generation);
        self.rebalance_group(ctx, local, &key);
    }

    /// Keeps an evicted member's late commit from bringing the group back.
    pub(super) fn fence_deleted_group(&mut self, ctx: &Context, key: &GroupKey) {
        if self.is_coordinator(ctx, key) && !self.has_members(key) {
            let generation = self.first_generation(ctx, key.topic);
            self.fences.set(key, generation);
        }
    }
}

impl Groups {
    pub(super) fn has_unnamed_readers(&self, key: &GroupKey, except: Option<ConnectionId>) -> bool {
        self.members.local.has_unnamed(key, except)
            || self.streams.of_group(key).any(|stream| stream.member.is_none())
    }

    /// Goes on with `operation` unless a reachable node has a consumer of the group that is not a member.
    pub(super) fn probe_readers(
        &mut self,
        deps: &mut Deps<'_>,
        id: RequestId,
        key: GroupKey,
        operation: GroupOperation,
    ) {
        if self.has_unnamed_readers(&key, Some(id.connection)) {
            return deps.ctx.reply(id, Err(Reason::GroupActive));
        }
        let nodes = deps.ctx.meta.cluster().nodes().map(|(node, _)| node);
        let peers: Vec<_> = nodes
            .filter(|node| *node != deps.ctx.rt.config.node && deps.ctx.rt.liveness.is_up(*node))
            .collect();
        if peers.is_empty() {
            return self.start_group_operation(deps, id, key, operation);
        }
        let probes = &mut self.probes;
        if probes.rpcs_in_flight >= limits::GROUP_RPCS_MAX {
            return deps.ctx.reply(id, Err(Reason::Overloaded));
        }
        for &to in &peers {
            probes.rpcs_in_flight += 1;
            deps.ctx.rt.call(to, GroupsRpc::Readers(id), Message::Readers(key.clone()), PROBE_TIMEOUT);
        }
        probes.waiting.insert(id, (key, operation, peers.len()));
    }

    pub(super) fn on_readers_reply(&mut self, deps: &mut Deps<'_>, id: RequestId, has_readers: bool) {
        let probes = &mut self.probes;
        probes.rpcs_in_flight -= 1;
        let Some((key, operation, outstanding)) = probes.waiting.remove(&id) else { return };
        if has_readers {
            deps.ctx.reply(id, Err(Reason::GroupActive));
        } else if outstanding > 1 {
            probes.waiting.insert(id, (key, operation, outstanding - 1));
        } else {
            self.start_group_operation(deps, id, key, operation);
        }
    }
}
