//! The cluster lease. Its holder places vnodes and changes the ring, under the lease's fence token.

use std::time::Duration;

use metadata::cluster::{self as cluster_state, AcquireLease, Command, Renewal, Reply};
use placement::lease::{Action, Attempt, LeaseHolder, LeaseReply, Timing};
use types::{FenceToken, Instant};

use crate::context::Context;
use crate::runtime::ClusterResult;
use crate::runtime::tags::control::ControlClusterProposal;

/// This node's view of the lease.
#[derive(Debug)]
pub(super) struct Lease {
    timing: Timing,
    /// Created once per process, because it remembers released fence tokens and recognizes stale replies.
    holder: Option<LeaseHolder>,
    /// Whether this node led the cluster Raft group on the previous pass.
    was_leader: bool,
    /// The latest renewal in the metadata, and when this node first saw it by its own clock.
    last_renewal: Option<(Renewal, Instant)>,
}

impl Lease {
    pub(super) fn new(timing: Timing) -> Self {
        Self { timing, holder: None, was_leader: false, last_renewal: None }
    }

    /// Records the time if the lease has been renewed.
    fn observe(&mut self, lease: &cluster_state::Lease, now: Instant) {
        let renewal = lease.renewal();
        if self.last_renewal.is_none_or(|(last_renewal, _)| last_renewal != renewal) {
            self.last_renewal = Some((renewal, now));
        }
    }

    /// The latest renewal, if a full lease duration has passed since this node saw it. Assuming equal clock
    /// rates, its holder has already stopped using it. If there is a newer renewal that this node has not
    /// seen, the state machine refuses the takeover.
    fn expired_renewal(&self, lease: &cluster_state::Lease, now: Instant) -> Option<Renewal> {
        let duration = Duration::from_millis(lease.duration_ms).max(self.timing.duration());
        self.last_renewal.filter(|(_, since)| now.since(*since) >= duration).map(|(renewal, _)| renewal)
    }

    pub(super) fn fence(&self, now: Instant) -> Option<FenceToken> {
        self.holder.as_ref()?.fence(now)
    }

    /// Acquires, renews or releases the lease. Only the cluster Raft leader tries to hold it, because its
    /// proposals commit fastest.
    pub(super) fn reconcile(&mut self, ctx: &mut Context) {
        let now = ctx.rt.now;
        let mut actions = Vec::new();
        self.observe(ctx.meta.cluster().lease(), now);
        let is_leader = ctx.raft.leads(crate::metadata::CLUSTER);
        let was_leader = std::mem::replace(&mut self.was_leader, is_leader);
        let holder = self.holder.get_or_insert_with(|| LeaseHolder::new(self.timing, now));
        match (was_leader, is_leader) {
            (false, false) => return,
            (true, false) => holder.release(now, &mut actions),
            (false, true) => {
                holder.expedite(now);
                holder.tick(now, &mut actions);
            }
            (true, true) => holder.tick(now, &mut actions),
        }
        self.run(ctx, actions);
    }

    pub(super) fn on_result(&mut self, ctx: &mut Context, attempt: Attempt, result: ClusterResult) {
        let reply = match result {
            Ok(Reply::LeaseGranted(fence)) => LeaseReply::Granted(fence),
            Ok(Reply::LeaseHeld { .. }) => LeaseReply::HeldByOther,
            _ => LeaseReply::Unreachable,
        };
        let mut actions = Vec::new();
        if let Some(holder) = &mut self.holder {
            holder.on_reply(ctx.rt.now, attempt, reply, &mut actions);
        }
        self.run(ctx, actions);
    }

    fn run(&mut self, ctx: &mut Context, actions: Vec<Action>) {
        let candidate = ctx.rt.config.node;
        for action in actions {
            match action {
                Action::Acquire(attempt) => {
                    let duration_ms =
                        u64::try_from(ctx.rt.config.lease.duration().as_millis()).unwrap_or(u64::MAX);
                    let expired = self.expired_renewal(ctx.meta.cluster().lease(), ctx.rt.now);
                    let acquire = AcquireLease { candidate, duration_ms, at: ctx.rt.wall, expired };
                    ctx.propose_cluster(
                        &Command::AcquireLease(acquire),
                        ControlClusterProposal::Lease(attempt),
                    );
                }
                Action::Release(fence) => {
                    ctx.propose_cluster(
                        &Command::ReleaseLease { candidate, fence },
                        ControlClusterProposal::ReleaseLease,
                    );
                }
                // The control loop derives its work from the metadata.
                Action::Acquired(_) | Action::Lost(_) => {}
            }
        }
    }

    /// Releases the lease. The next holder gets a new fence token, even if it is this node.
    pub(super) fn release(&mut self, ctx: &mut Context) {
        let Some(holder) = &mut self.holder else { return };
        let mut actions = Vec::new();
        holder.release_and_reacquire(ctx.rt.now, &mut actions);
        self.run(ctx, actions);
    }
}
