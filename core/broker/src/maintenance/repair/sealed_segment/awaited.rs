//! Completes a seal that producers wait for.
//!
//! With an even factor or a high `min.insync.replicas`, a seal can leave fewer complete replicas than an acknowledgement
//! needs, and the primary refuses every retry of the segment's records. The job then replaces the missing replicas
//! without the usual delays, and no rate limit or throttle applies. The rule for removing a replica stays the same.
//!
//! This happens only on a primary's request. Otherwise each restart of a node would copy all its active segments.

use types::NodeId;

use super::{Condition, Limits, Progress, RepairJob};
use crate::context::Context;
use crate::metadata::{Catalog, redundancy};
use crate::runtime::ReplicaResponse;
use crate::runtime::tags::maintenance::RepairTimer;

impl RepairJob {
    /// Notes that producers wait for the segment. The job stops waiting for the `silent` nodes' probes.
    pub(in crate::maintenance::repair) fn expedite(
        &mut self,
        ctx: &mut Context,
        limits: &mut Limits,
        silent: &[NodeId],
    ) -> Progress {
        self.is_awaited = true;
        self.update_urgency(ctx);
        // The job's backfill may be waiting for a limit.
        ctx.rt.timers.set_earliest(RepairTimer::Read, ctx.rt.now);
        let mut progress = Progress::Waiting;
        for node in silent {
            progress = self.on_probed(ctx, limits, *node, ReplicaResponse::NoReply);
        }
        progress
    }

    /// The suspected nodes that have not answered their probes, if too few others have a replica. A paused node stays
    /// connected for several seconds.
    pub(in crate::maintenance::repair) fn silent_nodes(&self, ctx: &Context) -> Vec<NodeId> {
        let is_usable = |node: &NodeId| ctx.rt.liveness.is_usable(*node);
        let usable = self.replicas.iter().copied().filter(is_usable).count();
        if !self.is_probing || usable == 0 || usable >= self.complete_min(&ctx.meta) {
            return Vec::new();
        }
        self.awaiting.iter().copied().filter(|node| !is_usable(node)).collect()
    }

    pub(super) fn update_urgency(&mut self, ctx: &Context) {
        let complete = self.complete_replicas().filter(|node| ctx.rt.liveness.is_up(*node)).count();
        self.completes_seal = self.is_awaited && complete < self.complete_min(&ctx.meta);
    }

    /// The replicas that are replaced now, although their nodes may return soon.
    pub(super) fn given_up_replicas(&self) -> impl Iterator<Item = NodeId> {
        self.replicas
            .iter()
            .copied()
            .filter(|node| self.completes_seal && self.is(*node, Condition::Unreachable))
    }

    fn complete_min(&self, meta: &Catalog) -> usize {
        redundancy::complete_min(meta, self.segment.range, self.replicas.len())
    }
}
