//! Tells the nodes that may run a failover that requests wait for it.
//!
//! All members of the vnode are told, because the lost node may have been its leader too. The next leader then knows
//! what is urgent as soon as it is elected. A report only changes the order of failovers, and never causes one.

use types::collections::{SortedMap, SortedSet};
use types::{Codec, NodeId, SegmentId};

use super::Admin;
use super::job::{Job, NODE_TIMEOUT};
use crate::context::Context;
use crate::jobs::calls::Call;
use crate::runtime::InternalEvent;
use crate::runtime::awaited::Waiter;

const SEGMENTS_PER_CALL: usize = 512;

impl Admin {
    pub(super) fn report_awaited_failovers(&mut self, ctx: &mut Context) {
        let mut by_node: SortedMap<NodeId, Vec<(SegmentId, Waiter)>> = SortedMap::new();
        for (segment, waiter) in ctx.rt.awaited_failovers.take_unreported() {
            for node in sealers_of(ctx, segment) {
                by_node.entry(node).or_default().push((segment, waiter));
            }
        }
        for (node, segments) in by_node {
            for chunk in segments.chunks(SEGMENTS_PER_CALL) {
                let request = ExpediteFailovers { segments: chunk.to_vec() };
                self.jobs.spawn(move |job| async move {
                    job.call(node, request, NODE_TIMEOUT).await;
                });
            }
        }
    }
}

/// The segment's primary if it is reachable, and otherwise the nodes that lead its vnode or soon may.
fn sealers_of(ctx: &Context, segment: SegmentId) -> SortedSet<NodeId> {
    let primary = ctx.meta.segment(segment).and_then(|row| row.replicas.first().copied());
    if let Some(primary) = primary.filter(|node| ctx.rt.liveness.is_up(*node)) {
        return SortedSet::from([primary]);
    }
    let Some(vnode) = ctx.meta.owner_of(segment.range.topic) else { return SortedSet::new() };
    ctx.meta.placement(vnode).iter().copied().chain(ctx.raft.leader_hint(&ctx.meta, vnode)).collect()
}

#[derive(Debug, Codec)]
pub(crate) struct ExpediteFailovers {
    segments: Vec<(SegmentId, Waiter)>,
}

impl Call for ExpediteFailovers {
    const KIND: u8 = 174;
    type Host = Admin;
    type Reply = ();

    async fn serve(self, job: &Job) {
        job.with(move |ctx| ctx.emit(InternalEvent::FailoversAwaited(self.segments))).await;
    }
}
