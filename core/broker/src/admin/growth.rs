//! Acknowledges new partitions only once every node knows of them, or its lease on the old count has ended.
//!
//! A node hashes the keys of HTTP and non-idempotent writes over the partition count that it knows. If it lagged, a
//! record that is written after the growth would go to its key's old partition, where no later tombstone reaches it.

use std::time::Duration;

use bytes::Bytes;
use types::collections::SortedMap;
use types::{Codec, NodeId, TopicName};

use super::{forward, respond};
use crate::api::event::{CallId, RequestId};
use crate::api::reply::Reply;
use crate::context::Context;
use crate::metadata::barriers::PARTITION_COUNT_LEASE;
use crate::runtime::tags::Barrier;
use crate::runtime::tags::admin::{AdminRpc, AdminTimer};

/// First byte of the forwarded body, followed by the topic's name.
pub(super) const TAG: u8 = 0x9a;
/// Outlasts the lease of a node that does not answer, even if its clock is slow.
const TIMEOUT: Duration = PARTITION_COUNT_LEASE.saturating_add(Duration::from_millis(500));

/// The number of nodes that each request still waits for.
#[derive(Debug, Default)]
pub(super) struct Growths(SortedMap<RequestId, usize>);

impl Growths {
    /// Has the other nodes pass a read barrier, and then replies.
    pub(super) fn announce(&mut self, ctx: &mut Context, id: RequestId, topic: TopicName) {
        let nodes = ctx.meta.cluster().nodes().map(|(node, _)| node);
        let peers: Vec<_> = nodes.filter(|node| *node != ctx.rt.config.node).collect();
        if peers.is_empty() {
            return ctx.reply(id, Reply::DONE);
        }
        self.0.insert(id, peers.len());
        ctx.rt.after(TIMEOUT, AdminTimer::Growth(id));
        let body = (TAG, topic).to_bytes();
        for node in peers {
            if ctx.rt.liveness.is_up(node) {
                ctx.rt.call(node, AdminRpc::Growth(id), forward(body.clone()), TIMEOUT);
            }
        }
    }

    pub(super) fn on_reply(&mut self, ctx: &mut Context, id: RequestId, is_confirmed: bool) {
        let Some(remaining) = self.0.get_mut(&id).filter(|_| is_confirmed) else { return };
        *remaining -= 1;
        if *remaining == 0 {
            ctx.rt.timers.cancel(AdminTimer::Growth(id));
            self.acknowledge(ctx, id);
        }
    }

    pub(super) fn acknowledge(&mut self, ctx: &mut Context, id: RequestId) {
        self.0.remove(&id);
        ctx.reply(id, Reply::DONE);
    }
}

pub(super) fn answer(ctx: &mut Context, node: NodeId, call: CallId, body: Bytes) {
    match <(u8, TopicName)>::from_bytes(body) {
        Ok((_, topic)) if ctx.rt.is_serving() => {
            let vnode = ctx.meta.vnode_for_name(&topic);
            ctx.barriers.start(&mut ctx.rt, Barrier::Growth(node, call), [vnode]);
        }
        _ => respond(ctx, node, call, None),
    }
}

pub(crate) fn on_barrier(ctx: &mut Context, node: NodeId, call: CallId, confirmed: bool) {
    respond(ctx, node, call, confirmed.then(Bytes::new));
}
