//! The followers that still lack records when a majority has drained a segment.
//!
//! The seal records a lag for each of them, which keeps the partition's ISR from being full. Under load, one follower
//! is nearly always an append behind. So the seal waits a moment for it, or every roll and move would shrink the ISR.

use std::time::Duration;

use metadata::machine::Version;
use replication::primary::FollowerActivity;
use types::{NodeId, Offset};

use super::{RangeWriter, ReplicaSet};
use crate::context::Context;
use crate::runtime::tags::write::WriteTimer;

const WAIT_MAX: Duration = Duration::from_millis(200);
/// After a wait in vain, the range's seals wait for nobody for this long. A slow follower then costs it little.
const IMPATIENT_FOR: Duration = Duration::from_secs(5);

impl ReplicaSet {
    /// The nodes that are not known to have fsynced all records below `end`.
    pub(super) fn nodes_short_of(&self, end: Offset) -> impl Iterator<Item = NodeId> {
        self.replicas_short_of(end).map(|replica| self.replicas[replica])
    }

    fn replicas_short_of(&self, end: Offset) -> impl Iterator<Item = usize> {
        (0..self.replicas.len()).filter(move |replica| self.primary.matched(*replica) < Some(end))
    }

    /// Whether all the nodes that lack records could have them in a moment. Otherwise the ISR shrinks anyway.
    fn may_complete_soon(&self, ctx: &Context, end: Offset) -> bool {
        self.replicas_short_of(end).all(|replica| {
            let activity = self.primary.follower_activity(replica);
            matches!(activity, Some(FollowerActivity::Creating | FollowerActivity::Replicating))
                && !ctx.rt.liveness.is_slow(self.replicas[replica])
        })
    }
}

impl RangeWriter {
    /// Whether the seal of the drained segment, which ends at `end`, must wait. A reply or a timer asks again.
    pub(super) fn waits_for_followers(&mut self, ctx: &mut Context, end: Offset) -> bool {
        let now = ctx.rt.now;
        let set = self.replica_set.as_ref().expect("a draining segment was open");
        let records_lags = ctx.meta.state_for(self.id.topic).version() >= Version::RELEASE_0_6;
        let is_impatient = self.waited_in_vain_at.is_some_and(|at| now.since(at) < IMPATIENT_FOR);
        let is_short = end > set.base && set.replicas_short_of(end).next().is_some();
        if !records_lags || is_impatient || !is_short || !set.may_complete_soon(ctx, end) {
            return false;
        }
        let due = *self.state.expect_sealing().followers_due.get_or_insert(now.plus(WAIT_MAX));
        if now >= due {
            self.waited_in_vain_at = Some(now);
            return false;
        }
        ctx.rt.timers.set(WriteTimer::RetrySeal(self.id), due);
        true
    }
}
