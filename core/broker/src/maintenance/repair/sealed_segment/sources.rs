//! Where a repair looks for records: in other replicas, and last in the location.

use metadata::vnode::Segment;
use placement::rank::{Item, rank};
use replication::repair::RepairReply;
use storage::store::{Reply, Request};
use types::{NodeId, Offset, SegmentId};

use super::{Condition, RepairJob};
use crate::context::Context;
use crate::maintenance::repair::backfill::READ_BYTES;
use crate::maintenance::repair::uses_whole_cluster;
use crate::metadata::Catalog;
use crate::replica::Source;
use crate::runtime::ReplicaResponse;
use crate::runtime::tags::maintenance::{RepairIo, RepairStep};

/// How many nodes outside the replica set each job probes for stray replicas.
const STRAY_PROBES_MAX: usize = 8;

/// An evicted segment is healthy as it is. A recall takes only the room that producers do not need.
pub(crate) fn needs_replicas(ctx: &Context, id: SegmentId, row: &Segment) -> bool {
    !row.is_evicted()
        || !row.is_folded()
            && ctx.meta.is_recalled(id.range.topic)
            && ctx.rt.space.recall.allows(row.sealed_bytes(), ctx.meta.cluster().nodes().count())
}

impl RepairJob {
    /// Backfill sources, complete replicas first. A damaged replica is the last resort: every frame is
    /// checksummed in transit, and a read that failed may succeed now.
    pub(super) fn sources(&self, meta: &Catalog, target: NodeId) -> Vec<Source> {
        let mut others: Vec<NodeId> =
            self.conditions.keys().copied().filter(|node| *node != target).collect();
        // Each segment has its own order, so that all its holders share the reads.
        if uses_whole_cluster(meta) {
            others = rank(Item::Segment(self.segment), &others);
        }
        let best_first = [Condition::Complete, Condition::Repairable, Condition::Failed, Condition::Damaged];
        best_first
            .into_iter()
            .flat_map(|condition| others.iter().copied().filter(move |node| self.is(*node, condition)))
            .map(Source::Node)
            .chain(self.is_uploaded(meta).then_some(Source::Location))
            .collect()
    }

    pub(super) fn is_uploaded(&self, meta: &Catalog) -> bool {
        meta.segment(self.segment).is_some_and(Segment::is_uploaded)
    }

    pub(super) fn read_location(&self, ctx: &mut Context, from: Offset) {
        let request = Request::Read { segment: self.segment, from, bytes_max: READ_BYTES };
        ctx.request_replica(Source::Location, RepairIo::Job(self.segment, RepairStep::Action), request);
    }

    /// Verifies the location's copy by reading all of it. Returns `None` while that goes on.
    pub(super) fn on_location_read(&self, ctx: &mut Context, reply: ReplicaResponse) -> Option<RepairReply> {
        let Reply::Read(batches) = reply.into_store_reply() else { return Some(RepairReply::NoReply) };
        let Some(next) = batches.last().map(|it| it.header.end_offset()) else {
            return Some(RepairReply::NoReply);
        };
        if next < self.expected.end {
            self.read_location(ctx, next);
            return None;
        }
        Some(RepairReply::Verified { records: next.since(self.expected.base), bytes: self.expected.bytes })
    }
}

/// A random subset of the connected nodes outside the set, so that all are eventually probed for stray
/// replicas.
pub(super) fn stray_probe_targets(ctx: &mut Context, replicas: &[NodeId]) -> Vec<NodeId> {
    let nodes = ctx.meta.cluster().nodes().map(|(node, _)| node);
    let others: Vec<NodeId> =
        nodes.filter(|node| !replicas.contains(node) && ctx.rt.liveness.is_up(*node)).collect();
    let skip = (ctx.rt.random() as usize).checked_rem(others.len()).unwrap_or_default();
    others.iter().cycle().skip(skip).take(others.len().min(STRAY_PROBES_MAX)).copied().collect()
}
