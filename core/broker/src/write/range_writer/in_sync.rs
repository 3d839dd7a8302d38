//! `min.insync.replicas`: a write that needs more replicas than a majority of its segment.
//!
//! A majority still commits such a write, and seals count as always. Only its acknowledgement waits, and with it the
//! high watermark. If the other replicas do not follow, the write fails although its records stay in the log.

use replication::primary::{FollowerActivity, ReplicationStatus};
use types::{Acks, Instant, NodeId, Offset, RangeId, quorum};

use super::{Env, Error, InFlightAppend, RETRY_AFTER, RangeWriter, ReplicaSet, placement};
use crate::api::action::SealCause;
use crate::context::Context;
use crate::metadata::{Catalog, placement_rules, redundancy};
use crate::payload::Records;
use crate::runtime::InternalEvent;

/// The number of replicas that must store `records`, even if a majority is fewer.
pub(super) fn replicas_min(meta: &Catalog, range: RangeId, records: &Records) -> usize {
    match records.acks {
        Acks::All => redundancy::in_sync_min_of_appends(meta, range),
        Acks::Majority => 1,
    }
}

impl ReplicaSet {
    fn exceeds_majority(&self, count: usize) -> bool {
        count > quorum::ack_count(self.replicas.len())
    }

    /// Whether fewer than `count` replicas respond. The loss of a majority is left to failover.
    pub(super) fn lacks_replicas(&self, now: Instant, count: usize) -> bool {
        self.exceeds_majority(count) && self.primary.status(now).responsive < count
    }

    /// Whether `count` replicas have fsynced the committed records below `end`.
    pub(super) fn is_stored_on(&self, count: usize, end: Offset) -> bool {
        let has_records = |replica: &usize| self.primary.matched(*replica) >= Some(end);
        !self.exceeds_majority(count) || (0..self.replicas.len()).filter(has_records).count() >= count
    }

    /// `None` while the append must wait.
    pub(super) fn outcome_of(&self, ctx: &Context, append: &InFlightAppend) -> Option<Result<(), Error>> {
        if Some(append.batch.end()) > self.primary.committed() {
            return None;
        }
        if self.is_stored_on(append.replicas_min, append.batch.end()) {
            return Some(Ok(()));
        }
        let is_overdue = ctx.rt.now.since(append.at) >= ctx.rt.config.replication_timeout;
        let gives_up = is_overdue || self.lacks_replicas(ctx.rt.now, append.replicas_min);
        gives_up.then_some(Err(Error::NotEnoughReplicasAfterAppend))
    }

    /// Takes the nodes that lag or have failed out of the ISR, as `replica.lag.time.max.ms` does in Kafka.
    pub(super) fn report_lagging_nodes(&self, ctx: &mut Context, status: ReplicationStatus) {
        let topic = self.segment.range.topic;
        let lag_max = ctx.rt.config.follower_lag_max;
        let slow = self.primary.lagging_followers(ctx.rt.now, lag_max, ctx.rt.config.follower_lag_bytes_max);
        let local = (status.local_lag >= lag_max).then_some(0);
        for index in slow.chain(self.primary.failed_followers()).chain(local) {
            let node = self.replicas[index];
            // A primary that is cut off would blame all its followers.
            if ctx.meta.state_for(topic).is_new_lag(self.segment, node)
                && !ctx.raft.is_topic_in_doubt(&ctx.meta, topic)
            {
                ctx.emit(InternalEvent::ReplicaLags(self.segment, node));
            }
        }
    }

    fn unresponsive_followers(&self) -> Vec<NodeId> {
        let is_unresponsive = |follower: &usize| {
            matches!(
                self.primary.follower_activity(*follower),
                Some(FollowerActivity::Backoff | FollowerActivity::Failed)
            )
        };
        (1..self.replicas.len()).filter(is_unresponsive).map(|follower| self.replicas[follower]).collect()
    }
}

impl RangeWriter {
    /// The end of the committed records whose producers no longer wait for further replicas.
    pub(crate) fn answered_end(&self) -> Option<Offset> {
        let committed = self.replica_set.as_ref()?.primary.committed()?;
        let waiting = match self.open() {
            Some(open) => open.in_flight.front(),
            None => self.sealer().and_then(|sealer| sealer.in_flight.front()),
        };
        Some(waiting.map_or(committed, |append| append.batch.base.min(committed)))
    }

    /// Seals an open segment that would refuse `records`, if the next one could take them.
    pub(super) fn roll_if_too_narrow(&mut self, env: &mut Env<'_>, records: &Records) {
        let Some(open) = self.open() else { return };
        let set = self.replica_set.as_ref().expect("an open segment has a replica set");
        let ctx = &mut *env.ctx;
        let topic = self.id.topic;
        let needed = replicas_min(&ctx.meta, self.id, records);
        if !set.lacks_replicas(ctx.rt.now, needed) || ctx.raft.topic_lacks_quorum(&ctx.meta, topic) {
            return;
        }
        // Nodes that fail in turn must not cost a segment for each request.
        if ctx.rt.now.since(open.opened_at) < RETRY_AFTER {
            return;
        }
        let unresponsive = set.unresponsive_followers();
        let possible = placement::possible_replicas(ctx, &placement_rules::segment_rules(&ctx.meta, topic));
        if possible.iter().filter(|node| !unresponsive.contains(node)).count() < needed {
            return;
        }
        for node in unresponsive.into_iter().filter(|node| possible.contains(node)) {
            placement::avoid(ctx, node);
        }
        self.roll(env, SealCause::Moved);
    }
}
