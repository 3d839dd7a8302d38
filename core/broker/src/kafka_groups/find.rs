//! Tells a client which node coordinates a group.

use peer::Message;
use types::collections::SortedMap;
use types::{NodeId, VnodeId};

use super::fail;
use crate::api::event::RequestId;
use crate::api::kafka::Listener;
use crate::api::kafka::groups::{GroupError, GroupReply};
use crate::context::Context;
use crate::metadata::brokers;
use crate::metadata::leader_calls::{Retry, Target};
use crate::runtime::CallResult;
use crate::runtime::tags::kafka_groups::KafkaGroupsCall;

/// Requests that wait for the leader of one vnode.
const WAITING_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct Finder {
    /// A vnode has an entry exactly while a call to its leader is in progress.
    waiting: SortedMap<VnodeId, Vec<(RequestId, Listener)>>,
}

impl Finder {
    /// Only a member of the vnode learns of elections. Another node asks, or it could repeat a stale hint forever.
    pub(super) fn find(&mut self, ctx: &mut Context, id: RequestId, vnode: VnodeId, listener: Listener) {
        let is_reachable = |node: &NodeId| *node == ctx.rt.config.node || ctx.raft.is_connected(*node);
        let known = ctx.raft.group(vnode).and(ctx.raft.leader(vnode)).filter(is_reachable);
        if known.is_some() || ctx.raft.is_cut_off_from(vnode) {
            return answer(ctx, id, known, listener);
        }
        let waiting = self.waiting.entry(vnode).or_insert_with(|| {
            let tag = KafkaGroupsCall::FindLeader(vnode);
            ctx.call_leader(Target::Group(vnode), Message::ReadIndex { vnode }, Retry::Idempotent, tag);
            Vec::new()
        });
        if waiting.len() >= WAITING_MAX {
            return fail(ctx, id, GroupError::Unavailable);
        }
        waiting.push((id, listener));
    }

    pub(super) fn on_call(&mut self, ctx: &mut Context, vnode: VnodeId, result: CallResult) {
        let leader = result.ok().map(|(node, _)| node);
        for (id, listener) in self.waiting.remove(&vnode).unwrap_or_default() {
            answer(ctx, id, leader, listener);
        }
    }
}

fn answer(ctx: &mut Context, id: RequestId, leader: Option<NodeId>, listener: Listener) {
    match leader.and_then(|node| brokers::broker(&ctx.meta, node, listener as u8)) {
        Some(broker) => ctx.reply(id, GroupReply::Coordinator(broker)),
        None => fail(ctx, id, GroupError::Unavailable),
    }
}
