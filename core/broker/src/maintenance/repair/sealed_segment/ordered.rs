//! The leader's part of a copy that its target pulls. See [`pulls`](crate::maintenance::repair::pulls).
//!
//! Only the records take the short way. The job itself fences, creates, verifies and seals the replica, as it does when
//! it copies by itself, so it relies on nothing that the target reports here.

use peer::message::copy;
use replication::repair::RepairReply;

use super::{Limits, Progress, RepairJob};
use crate::context::Context;
use crate::maintenance::repair::uses_whole_cluster;
use crate::runtime::ReplicaResponse;

impl RepairJob {
    /// `None` if this node must copy by itself.
    pub(super) fn order_priority(&self, ctx: &Context) -> Option<copy::Priority> {
        let copies = self.complete_replicas().filter(|node| ctx.rt.liveness.is_up(*node)).count();
        uses_whole_cluster(&ctx.meta).then_some(copy::Priority {
            is_balancing: self.planned_move.is_some() && copies == self.replicas.len(),
            copies: copies.try_into().unwrap_or(u8::MAX),
        })
    }

    /// Renews the order while the copy is still wanted. `progress` is `None` if the target has not answered.
    pub(in crate::maintenance::repair) fn on_order_ended(
        &mut self,
        ctx: &mut Context,
        limits: &mut Limits,
        progress: Option<copy::Progress>,
    ) -> Progress {
        // A move may wait for long behind other repairs, and must not keep its own segment from one.
        if self.is_superseded(ctx) || self.planned_move.is_some() && self.is_outdated(ctx) {
            return Progress::Unresolved;
        }
        let Some(progress) = progress else {
            self.backfill = None;
            self.target_error = Some(ReplicaResponse::NoReply);
            let (_, repair) = self.current.as_mut().expect("a repair outlives its actions");
            let action = repair.on_reply(RepairReply::NoReply);
            return self.run(ctx, limits, action);
        };
        let priority = self.order_priority(ctx);
        let backfill = self.backfill.as_mut().expect("a backfill outlives its requests");
        backfill.order_priority = priority;
        backfill.on_progress(ctx, &mut limits.reads, progress);
        backfill.advance(ctx, (!self.completes_seal).then_some(&limits.reads));
        Progress::Waiting
    }
}
