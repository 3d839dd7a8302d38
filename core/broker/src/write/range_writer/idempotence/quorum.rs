//! Checks that a sealed segment is stored on a quorum before any of its records are acknowledged.
//!
//! A seal guarantees that `seal_count` replicas have every record. That is a quorum for an odd replica count,
//! but one fewer for an even count until the segment is repaired. In that case the replicas are inspected in
//! the background, and the caller gets an error and retries. The same goes for a higher `min.insync.replicas`.

use metadata::vnode::Segment;
use storage::store::{Reply, Request, State};
use types::collections::SortedSet;
use types::quorum::{ack_count, seal_count};
use types::{NodeId, SegmentId};

use crate::api::append::Cause;
use crate::context::Context;
use crate::metadata::{Catalog, redundancy};
use crate::runtime::ReplicaResponse;
use crate::runtime::tags::write::{WriteIo, WriteStep};

/// Limit on in-flight checks and on cached results. An evicted result is checked again.
const REPLICAS_MAX: usize = 65_536;

#[derive(Debug, Default)]
pub(crate) struct QuorumChecks {
    in_flight: SortedSet<(SegmentId, NodeId)>,
    complete: SortedSet<(SegmentId, NodeId)>,
}

impl QuorumChecks {
    /// Fails unless enough replicas are known to have the whole sealed segment, and then starts checking.
    pub(crate) fn check(&mut self, ctx: &mut Context, segment: SegmentId) -> Result<(), Cause> {
        let Some(entry) = ctx.meta.segment(segment).filter(|it| !it.is_evicted()) else { return Ok(()) };
        let total = entry.replicas.len();
        let mut unknown = entry.replicas.clone();
        unknown.retain(|node| !self.complete.contains(&(segment, *node)));
        let known = seal_count(total).max(total - unknown.len());
        let in_sync_min = redundancy::in_sync_min(&ctx.meta, segment.range);
        if known >= ack_count(total).max(in_sync_min) {
            return Ok(());
        }
        for node in unknown {
            let in_flight = &mut self.in_flight;
            if in_flight.len() < REPLICAS_MAX && in_flight.insert((segment, node)) {
                ctx.request_replica(
                    node,
                    WriteIo(segment, WriteStep::CheckQuorum),
                    Request::Inspect { segment },
                );
            }
        }
        Err(if known < in_sync_min { Cause::NotEnoughReplicasAfterAppend } else { Cause::NoQuorum })
    }

    pub(crate) fn on_reply(
        &mut self,
        meta: &Catalog,
        segment: SegmentId,
        node: NodeId,
        reply: &ReplicaResponse,
    ) {
        let QuorumChecks { in_flight, complete } = self;
        in_flight.remove(&(segment, node));
        let ReplicaResponse::Store(Reply::Inspected(extent)) = reply else { return };
        let end = meta.segment(segment).and_then(Segment::end);
        let is_trusted = !extent.rebuilding && !matches!(extent.state, State::Quarantined(_));
        if is_trusted && end.is_some_and(|end| extent.end >= end) {
            if complete.len() == REPLICAS_MAX {
                complete.clear();
            }
            complete.insert((segment, node));
        }
    }
}
