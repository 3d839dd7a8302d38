//! Keeps a replication throttle from delaying anything but the copies that it is meant for.

use types::NodeId;

use super::{Condition, RepairJob};
use crate::context::Context;
use crate::maintenance::repair::backfill::Backfill;
use crate::maintenance::repair::throttle::{Transfer, has_throttled_replicas};
use crate::metadata::{Catalog, assignments};

impl RepairJob {
    /// A segment that failures have left with one complete replica is repaired at full speed. So is one that
    /// producers wait for.
    pub(super) fn obeys_throttles(&self) -> bool {
        !self.completes_seal && self.complete_in_set() >= self.replicas.len().min(2)
    }

    pub(super) fn would_be_throttled(&self, meta: &Catalog, to: NodeId) -> bool {
        let range = self.segment.range;
        // Every reply asks this of every job.
        if !has_throttled_replicas(meta, range.topic) {
            return false;
        }
        let transfer = self.sources(meta, to).first().map(|from| Transfer { range, from: *from, to });
        self.obeys_throttles() && transfer.is_some_and(|transfer| !transfer.throttles(meta).is_empty())
    }

    pub(in crate::maintenance::repair) fn is_throttled(&self, meta: &Catalog) -> bool {
        self.current.as_ref().is_some_and(|(target, _)| self.would_be_throttled(meta, *target))
    }

    /// Whether the job waits for a throttle, and has no request in flight.
    pub(in crate::maintenance::repair) fn is_parked(&self, meta: &Catalog) -> bool {
        self.backfill.as_ref().is_some_and(Backfill::is_throttled) && self.is_throttled(meta)
    }

    /// Whether the job would decide differently now. A throttled copy can take days.
    pub(in crate::maintenance::repair) fn is_outdated(&self, ctx: &Context) -> bool {
        let range = self.segment.range;
        let is_lost = |node: &NodeId| self.is(*node, Condition::Complete) && !ctx.rt.liveness.is_up(*node);
        self.is_superseded(ctx)
            || assignments::of(&ctx.meta, range).map(|assignment| &assignment.replicas)
                != self.assigned.as_ref()
            || self.replicas.iter().any(is_lost)
    }
}
