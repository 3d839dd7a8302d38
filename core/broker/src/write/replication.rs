//! Drives replication for the segments whose primary is this node.
//!
//! `replication::primary` decides what to send and what is committed. This module sends its requests,
//! acknowledges committed appends, and seals a segment whose replica set is unhealthy. Segments with one
//! replica bypass it.
//!
//! | Condition | Response |
//! |---|---|
//! | Higher epoch, local replica failure or quorum timeout | Delegate the seal to `failover` |
//! | Too few replicas to commit, but enough to seal | Delegate the seal to `failover` |
//! | A follower's replica failed | Drain and seal |
//! | The set is lagging or undersized, and a better one exists | Drain and seal |
//! | Too few replicas to seal | Wait for them |

use std::collections::VecDeque;
use std::time::Duration;

use replication::follower::{Priority, Window};
use replication::primary::{
    Action as PrimaryAction, BatchSpan, FollowerReply, FollowerRequest, Primary, PrimaryConfig,
};
use storage::format::batch::{Batch, HEADER_BYTES};
use storage::store::{self, State as ReplicaState};
use types::{Instant, NodeId, Offset, RangeId, SegmentId, WallTime, limits, quorum};

use crate::api::action::SealCause;
use crate::mutants::Mutant;
use crate::node::{Node, StoreWaiter};
use crate::replica::ReplicaResponse;
use crate::write::produce;
use crate::write::range_writer::{EPOCH_FIRST, InFlightAppend, RETRY_AFTER, RangeWriter, WriterState};
use crate::write::sealer::SealStep;

/// Interval between follower health checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between searches for better replica sets.
const PLACEMENT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for creating a new segment's replicas.
const CREATE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of segments rolled per placement check, so that a returning node does not pause all ranges
/// at once.
const MOVES_PER_CHECK: usize = 16;

/// The replicas of a segment whose primary is this node.
#[derive(Debug)]
pub(crate) struct ReplicaSet {
    pub(crate) segment: SegmentId,
    pub(crate) base: Offset,
    /// The primary first.
    pub(crate) replicas: Vec<NodeId>,
    pub(crate) primary: Primary<Batch>,
    /// When the segment was created or started draining.
    pub(crate) since: Instant,
}

/// Deadlines of the periodic replication checks.
#[derive(Debug, Default)]
pub(crate) struct ReplicationChecks {
    followers_at: Instant,
    placement_at: Instant,
}

impl ReplicaSet {
    pub(crate) const CONFIG: PrimaryConfig = PrimaryConfig {
        window: Window { batches: limits::REPLICA_WINDOW_BATCHES, bytes: limits::REPLICA_WINDOW_BYTES },
        read_bytes: limits::BACKFILL_READ_BYTES,
        retry_after: RETRY_AFTER,
    };

    /// Whether a quorum of replicas has been created.
    pub(crate) fn has_quorum(&self) -> bool {
        self.primary.committed().is_some()
    }

    /// The replica nodes, primary first.
    pub(crate) fn replicas(&self) -> &[NodeId] {
        &self.replicas
    }

    /// The error to return if a batch of `bytes` cannot be replicated now.
    pub(crate) fn append_refusal(&self, bytes: usize) -> Option<produce::Error> {
        if bytes + HEADER_BYTES > limits::REPLICA_FRAME_BYTES_MAX {
            return Some(produce::Error::TooLarge);
        }
        let full = self.primary.buffered_bytes() >= limits::REPLICA_BUFFERED_BYTES_MAX;
        full.then_some(produce::Error::Overloaded)
    }

    /// Replicates a batch that has just been assigned its offsets.
    pub(crate) fn on_append(&mut self, batch: &Batch) -> Vec<PrimaryAction<Batch>> {
        let mut actions = Vec::new();
        self.primary.on_append(span_of(batch), || batch.clone(), &mut actions);
        actions
    }

    /// Whether a seal quorum is also a write quorum. With an even number of replicas it is not, so sealed
    /// records may be on too few disks to acknowledge.
    pub(crate) fn seal_implies_quorum(&self) -> bool {
        let replicas = self.replicas.len();
        quorum::seal_count(replicas) >= quorum::ack_count(replicas)
    }

    fn follower_index(&self, node: NodeId) -> Option<usize> {
        self.replicas.iter().position(|replica| *replica == node).filter(|index| *index > 0)
    }
}

impl Node {
    /// Sets up replication for a newly registered segment whose primary is this node.
    pub(crate) fn start_replication(&mut self, id: RangeId, segment: SegmentId, base: Offset) {
        let now = self.ctx.now;
        let entry = self.ctx.meta.state_for(id.topic).segment(segment);
        let replicas = entry.map(|entry| entry.replicas.clone()).unwrap_or_default();
        let Some(range) = self.ranges.get_mut(&id) else { return };
        if replicas.len() < 2 {
            range.replica_set = None;
            return;
        }
        range.replica_set = Some(Box::new(ReplicaSet::new(now, segment, base, replicas)));
        self.replicated.insert(id);
        self.create_follower_replicas(segment);
    }

    pub(crate) fn create_follower_replicas(&mut self, segment: SegmentId) {
        let Some(replica_set) = self.replica_set_mut(segment) else { return };
        let mut actions = Vec::new();
        replica_set.primary.start(&mut actions);
        self.run_primary_actions(segment, actions);
    }

    /// The replica set of `segment`, which may be the range's current or prepared segment.
    fn replica_set_mut(&mut self, segment: SegmentId) -> Option<&mut ReplicaSet> {
        let range = self.ranges.get_mut(&segment.range)?;
        let next = match &mut range.state {
            WriterState::Sealing(sealer) => {
                sealer.next.as_deref_mut().and_then(|next| next.replica_set.as_deref_mut())
            }
            _ => None,
        };
        range
            .replica_set
            .as_deref_mut()
            .into_iter()
            .chain(next)
            .find(|replica_set| replica_set.segment == segment)
    }

    pub(crate) fn run_primary_actions(&mut self, segment: SegmentId, actions: Vec<PrimaryAction<Batch>>) {
        let Some(base) = self.replica_set_mut(segment).map(|replica_set| replica_set.base) else { return };
        let mutant = self.ctx.config.has_mutant(Mutant::CountRebuilding);
        for action in actions {
            let (follower, round, request) = match action {
                PrimaryAction::Read { follower, round, from, bytes_max } => {
                    let waiter = StoreWaiter::CatchUpRead { segment, follower, round };
                    self.ctx.submit_to_store(waiter, store::Request::Read { segment, from, bytes_max });
                    continue;
                }
                PrimaryAction::Request { follower, round, request } => {
                    let request = match request {
                        FollowerRequest::Create { rebuilding } => store::Request::Create {
                            segment,
                            base,
                            epoch: EPOCH_FIRST,
                            expect_full: base > Offset::ZERO,
                            rebuilding: rebuilding && !mutant,
                        },
                        FollowerRequest::Inspect => store::Request::Inspect { segment },
                        FollowerRequest::MarkRebuilt => store::Request::Rebuilt { segment },
                    };
                    (follower, round, request)
                }
                PrimaryAction::Send { follower, round, batch } => {
                    self.send_to_follower(segment, follower, round, batch);
                    continue;
                }
            };
            let node = self
                .replica_set_mut(segment)
                .and_then(|replica_set| replica_set.replicas.get(follower).copied());
            let Some(node) = node else { return };
            self.ctx.request_replica(
                node,
                StoreWaiter::Replicate { segment, follower, round, bulk: false },
                request,
            );
        }
    }

    fn send_to_follower(&mut self, segment: SegmentId, follower: usize, round: u32, batch: Batch) {
        let node =
            self.replica_set_mut(segment).and_then(|replica_set| replica_set.replicas.get(follower).copied());
        let waiter = StoreWaiter::Replicate { segment, follower, round, bulk: false };
        if let Some(node) = node {
            self.ctx.append_to_replica(node, waiter, segment, batch);
        }
    }

    /// Records a follower's reply and acknowledges the appends that it commits.
    pub(crate) fn on_follower_reply(
        &mut self,
        segment: SegmentId,
        follower: usize,
        round: u32,
        reply: ReplicaResponse,
    ) {
        let now = self.ctx.now;
        let Some(reply) = to_follower_reply(reply) else { return };
        // Ignore replies for a segment that has since been sealed.
        let Some(replica_set) = self.replica_set_mut(segment) else { return };
        let mut actions = Vec::new();
        replica_set.primary.on_reply(now, follower, round, reply, &mut actions);
        self.run_primary_actions(segment, actions);
        self.advance_commit(segment.range);
    }

    /// Sends a lagging follower the batches read from the local replica.
    pub(crate) fn on_catch_up_read(
        &mut self,
        segment: SegmentId,
        follower: usize,
        round: u32,
        reply: store::Reply,
    ) {
        let now = self.ctx.now;
        let Some(replica_set) = self.replica_set_mut(segment) else { return };
        let Some(node) = replica_set.replicas.get(follower).copied() else { return };
        let (batches, failed) = match reply {
            store::Reply::Read(batches) => (batches, false),
            store::Reply::Failed(error) => (Vec::new(), is_replica_failure(&error)),
            _ => (Vec::new(), false),
        };
        let spans: Vec<BatchSpan> = batches.iter().map(span_of).collect();
        let (count, priority) = replica_set.primary.on_catch_up_read(now, follower, round, &spans);
        let waiter = StoreWaiter::Replicate { segment, follower, round, bulk: priority == Priority::Bulk };
        for batch in batches.into_iter().take(count) {
            self.ctx.append_to_replica(node, waiter, segment, batch);
        }
        if failed {
            return self.abandon_segment(segment.range);
        }
        let Some(replica_set) = self.replica_set_mut(segment) else { return };
        let mut actions = Vec::new();
        replica_set.primary.resume(follower, &mut actions);
        self.run_primary_actions(segment, actions);
    }

    /// Records that the local replica has fsynced everything below `end`.
    pub(crate) fn on_local_replica_synced(&mut self, id: RangeId, end: Offset) {
        let now = self.ctx.now;
        let Some(replica_set) = self.ranges.get_mut(&id).and_then(|range| range.replica_set.as_deref_mut())
        else {
            return;
        };
        let mut actions = Vec::new();
        let segment = replica_set.segment;
        replica_set.primary.on_local_synced(now, end, &mut actions);
        self.run_primary_actions(segment, actions);
        self.advance_commit(id);
    }

    /// Acknowledges committed appends, advances the high watermark, and resumes whatever was waiting for the
    /// quorum.
    pub(crate) fn advance_commit(&mut self, id: RangeId) {
        let Some(range) = self.ranges.get_mut(&id) else { return };
        let Some(replica_set) = range.replica_set.as_deref() else { return };
        let (committed, readable) = (replica_set.primary.committed(), replica_set.primary.readable_end());
        let committed = mutate_commit(&self.ctx.config, &replica_set.primary, committed);
        let (in_flight, end) = match &mut range.state {
            WriterState::Creating { .. } => return self.open_if_quorum(id),
            WriterState::Open(open) => (&mut open.in_flight, &mut open.committed_end),
            WriterState::Sealing(sealer) => {
                let Some(end) = sealer.committed_end.as_mut() else { return };
                (&mut sealer.in_flight, end)
            }
            _ => return,
        };
        let advanced = readable > *end;
        *end = (*end).max(readable);
        let mut acked: Vec<InFlightAppend> = Vec::new();
        while in_flight.front().is_some_and(|append| Some(append.end) <= committed) {
            acked.extend(in_flight.pop_front());
        }
        let topic = range.topic.clone();
        for append in acked {
            self.complete_append(id, &append, Ok(append.count));
        }
        if advanced {
            self.wake_readers(&topic, Some(id));
        }
        self.seal_if_drained(id);
    }

    /// Updates every replica set that includes `node` after it connects or disconnects.
    pub(crate) fn on_follower_connectivity(&mut self, node: NodeId, up: bool) {
        let now = self.ctx.now;
        for id in self.replicated.iter().copied().collect::<Vec<_>>() {
            let replica_set = self.ranges.get_mut(&id).and_then(|range| range.replica_set.as_deref_mut());
            let Some((replica_set, follower)) = replica_set
                .and_then(|replica_set| replica_set.follower_index(node).map(|index| (replica_set, index)))
            else {
                continue;
            };
            let (segment, mut actions) = (replica_set.segment, Vec::new());
            if up {
                replica_set.primary.on_connected(now, follower, &mut actions);
            } else {
                replica_set.primary.on_disconnected(now, follower);
            }
            self.run_primary_actions(segment, actions);
            self.check_replica_set(id);
        }
    }

    /// Runs the periodic follower and placement checks.
    pub(crate) fn tick_replication(&mut self) {
        let now = self.ctx.now;
        if !self.is_serving() || self.replication_checks.followers_at > now {
            return;
        }
        self.replication_checks.followers_at = now.plus(CHECK_INTERVAL);
        // Skip idle ranges. They are the majority on a large node, and this runs ten times a second.
        let is_busy = |id: &RangeId| !self.ranges.get(id).is_some_and(RangeWriter::is_idle);
        for id in self.replicated.iter().copied().filter(is_busy).collect::<Vec<_>>() {
            let Some(replica_set) =
                self.ranges.get_mut(&id).and_then(|range| range.replica_set.as_deref_mut())
            else {
                self.replicated.remove(&id);
                continue;
            };
            let (segment, mut actions) = (replica_set.segment, Vec::new());
            replica_set.primary.tick(now, &mut actions);
            self.run_primary_actions(segment, actions);
            self.advance_commit(id);
            self.check_replica_set(id);
        }
        if self.replication_checks.placement_at <= now {
            self.replication_checks.placement_at = now.plus(PLACEMENT_CHECK_INTERVAL);
            self.improve_placement();
        }
    }

    pub(crate) fn next_replication_check(&self) -> Option<Instant> {
        let placement = self.can_improve_placement().then_some(self.replication_checks.placement_at);
        let followers = (!self.replicated.is_empty()).then_some(self.replication_checks.followers_at);
        placement
            .map(|at| at.max(self.replication_checks.followers_at))
            .into_iter()
            .chain(followers)
            .min()
            .filter(|_| self.is_serving())
    }

    fn can_improve_placement(&self) -> bool {
        let cluster = self.ctx.meta.cluster();
        cluster.any_policy_constrains()
            || self.ctx.config.segment_replicas > 1 && cluster.nodes().nth(1).is_some()
    }

    /// Seals the range's segment if its replica set is unhealthy.
    fn check_replica_set(&mut self, id: RangeId) {
        let (now, timeout) = (self.ctx.now, self.append_timeout());
        let Some(range) = self.ranges.get(&id) else { return };
        let Some(replica_set) = range.replica_set.as_deref() else { return };
        let status = replica_set.primary.status(now);
        let (replicas, since) = (replica_set.replicas.len(), replica_set.since);
        let can_commit = status.responsive >= quorum::ack_count(replicas);
        let can_seal = status.responsive >= quorum::seal_count(replicas);
        let needs_failover = status.superseded || (!can_commit && can_seal);
        if status.failed {
            self.avoid_failed_followers(id);
        }
        if status.local_lag >= self.ctx.config.follower_lag_max {
            // A slow local disk delays readers even though followers keep committing. Let other nodes open
            // the next segments.
            self.ctx.disk_health.mark_slow(now);
            self.ctx.avoid(self.ctx.config.node);
        }
        let Some(range) = self.ranges.get(&id) else { return };
        match &range.state {
            WriterState::Open(open) => {
                let timed_out = oldest_timed_out(&open.in_flight, now, timeout);
                if needs_failover || timed_out {
                    self.abandon_segment(id);
                } else if status.failed {
                    self.drain_segment(id, SealCause::Moved);
                    self.seal_if_drained(id);
                }
            }
            WriterState::Creating { .. } if needs_failover || now.since(since) >= CREATE_TIMEOUT => {
                self.abandon_segment(id)
            }
            WriterState::Sealing(sealer) if matches!(sealer.step, SealStep::Draining { .. }) => {
                if needs_failover
                    || now.since(since) >= timeout
                    || oldest_timed_out(&sealer.in_flight, now, timeout)
                {
                    self.abandon_segment(id);
                }
            }
            WriterState::Creating { .. }
            | WriterState::Sealing(_)
            | WriterState::Idle
            | WriterState::Blocked
            | WriterState::Registering
            | WriterState::CreateFailed { .. }
            | WriterState::Stale { .. }
            | WriterState::Stopped => {}
        }
        self.expire_appends(id);
        if self.full_wait_max().is_some_and(|max| now.since(since) >= max)
            && self.ranges.get(&id).is_some_and(|range| !matches!(range.state, WriterState::Open(_)))
        {
            self.fail_waiting(id, produce::Error::Storage);
        }
    }

    fn append_timeout(&self) -> Duration {
        self.ctx.config.replication_timeout.min(self.full_wait_max().unwrap_or(Duration::MAX))
    }

    /// Fails appends that exceeded the replication timeout. Their outcome is unknown.
    fn expire_appends(&mut self, id: RangeId) {
        let (now, timeout) = (self.ctx.now, self.append_timeout());
        let Some(range) = self.ranges.get_mut(&id) else { return };
        let in_flight = match &mut range.state {
            WriterState::Open(open) => &mut open.in_flight,
            WriterState::Sealing(sealer) => &mut sealer.in_flight,
            _ => return,
        };
        let mut expired: Vec<InFlightAppend> = Vec::new();
        while oldest_timed_out(in_flight, now, timeout) {
            expired.extend(in_flight.pop_front());
        }
        for append in expired {
            self.complete_append(id, &append, Err(produce::Error::NoQuorum));
        }
    }

    fn avoid_failed_followers(&mut self, id: RangeId) {
        let Some(replica_set) = self.ranges.get(&id).and_then(|range| range.replica_set.as_deref()) else {
            return;
        };
        let failed: Vec<NodeId> = replica_set
            .primary
            .failed_followers()
            .filter_map(|follower| replica_set.replicas.get(follower).copied())
            .collect();
        if !self.ctx.meta.is_topic_in_doubt(id.topic) {
            failed.into_iter().for_each(|node| self.ctx.avoid(node));
        }
    }

    /// Rolls segments that could have more replicas or healthier ones, or that break their policy.
    fn improve_placement(&mut self) {
        if !self.can_improve_placement() {
            return;
        }
        let (now, lag_max) = (self.ctx.now, self.ctx.config.follower_lag_max);
        let bytes_max = self.ctx.config.follower_lag_bytes_max;
        let eligible = self.ctx.eligible_nodes();
        let mut moves: Vec<(RangeId, Vec<NodeId>)> = Vec::new();
        for (id, range) in &self.ranges {
            let WriterState::Open(open) = &range.state else { continue };
            // Without a quorum, no segment could follow this one.
            if now.since(open.opened_at) < lag_max || self.ctx.meta.topic_lacks_quorum(id.topic) {
                continue;
            }
            let (healthy, lagging) = match range.replica_set.as_deref() {
                Some(replica_set) => {
                    let lagging = replica_set.primary.lagging_followers(now, lag_max, bytes_max);
                    let lagging: Vec<NodeId> =
                        lagging.filter_map(|index| replica_set.replicas.get(index).copied()).collect();
                    (
                        replica_set
                            .replicas
                            .iter()
                            .filter(|node| eligible.contains(node) && !lagging.contains(node))
                            .count(),
                        lagging,
                    )
                }
                None => (usize::from(eligible.contains(&self.ctx.config.node)), Vec::new()),
            };
            // Roll only if the new set would be larger without counting the lagging nodes.
            let rules =
                self.ctx.policy_of(id.topic).has_constraints().then(|| self.ctx.segment_rules(id.topic));
            let allowed = eligible.iter().filter(|node| rules.as_ref().is_none_or(|it| it.allows(**node)));
            let usable = allowed.filter(|node| !lagging.contains(node)).count();
            let achievable = usable.min(self.ctx.replication_factor(id.topic));
            let entry = self.ctx.meta.state_for(id.topic).segment(open.segment);
            let is_misplaced =
                entry.is_some_and(|entry| self.ctx.is_misplaced(open.segment, &entry.replicas));
            if self.ctx.declines_primary(id.topic) || achievable > healthy || is_misplaced {
                moves.push((*id, lagging));
                if moves.len() >= MOVES_PER_CHECK {
                    break;
                }
            }
        }
        for (id, lagging) in moves {
            // Placement already skips unreachable nodes.
            let slow =
                lagging.into_iter().filter(|node| self.ctx.liveness.is_usable(*node)).collect::<Vec<_>>();
            slow.into_iter().for_each(|node| self.ctx.avoid(node));
            self.drain_segment(id, SealCause::Moved);
            self.seal_if_drained(id);
        }
    }

    /// Drops the range's replica set and, if `sealed` is given, seals every replica at that offset and time.
    ///
    /// Repair later seals any replica that misses the request.
    pub(crate) fn stop_replication(&mut self, id: RangeId, sealed: Option<(Offset, WallTime)>) {
        self.replicated.remove(&id);
        let Some(replica_set) = self.ranges.get_mut(&id).and_then(|range| range.replica_set.take()) else {
            return;
        };
        let Some((end, at)) = sealed else { return };
        let segment = replica_set.segment;
        self.ctx.submit_to_store(StoreWaiter::Seal(segment), store::Request::Seal { segment, end, at });
        for (follower, node) in replica_set.replicas.into_iter().enumerate().skip(1) {
            let waiter = StoreWaiter::Replicate { segment, follower, round: 0, bulk: false };
            self.ctx.request_replica(node, waiter, store::Request::Seal { segment, end, at });
        }
    }
}

fn oldest_timed_out(in_flight: &VecDeque<InFlightAppend>, now: Instant, timeout: Duration) -> bool {
    in_flight.front().is_some_and(|append| now.since(append.at) >= timeout)
}

fn span_of(batch: &Batch) -> BatchSpan {
    let header = &batch.header;
    BatchSpan { from: header.base_offset, end: header.end_offset(), bytes: header.frame_len() }
}

/// Returns `committed` unchanged unless a mutant is enabled.
fn mutate_commit(
    config: &crate::api::config::Config,
    primary: &Primary<Batch>,
    committed: Option<Offset>,
) -> Option<Offset> {
    if config.has_mutant(Mutant::AckUnreplicated) {
        return committed.max(primary.matched(0));
    }
    if config.has_mutant(Mutant::CountPrimaryTwice) {
        let mut ends: Vec<_> = (0..primary.replicas()).map(|replica| primary.matched(replica)).collect();
        ends[1] = ends[0];
        return committed.max(quorum::committed(&ends));
    }
    committed
}

/// Translates a replica's reply for the primary. Returns `None` for replies that do not affect replication.
fn to_follower_reply(reply: ReplicaResponse) -> Option<FollowerReply> {
    use store::{Error as E, Reply as R};
    let converted = match reply {
        ReplicaResponse::Unreachable => FollowerReply::Unreachable,
        ReplicaResponse::NoReply => FollowerReply::NoReply,
        ReplicaResponse::Store(R::Created) => FollowerReply::Created,
        ReplicaResponse::Store(R::Appended { end }) => FollowerReply::Appended { end },
        ReplicaResponse::Store(R::Rebuilt(_)) => FollowerReply::Rebuilt,
        ReplicaResponse::Store(R::Inspected(extent)) => match extent.state {
            ReplicaState::Active if extent.epoch > EPOCH_FIRST => FollowerReply::Superseded,
            ReplicaState::Sealed => FollowerReply::Superseded,
            ReplicaState::Active => {
                FollowerReply::Status { end: extent.end, rebuilding: extent.rebuilding, writable: true }
            }
            ReplicaState::Stopped(_) | ReplicaState::Quarantined(_) => FollowerReply::Failed,
        },
        ReplicaResponse::Store(R::Failed(error)) => match error {
            E::NoSuchSegment => FollowerReply::Missing,
            E::Exists => FollowerReply::Exists,
            E::Sealed { .. } | E::Fenced { .. } => FollowerReply::Superseded,
            E::OutOfSync { end } => FollowerReply::OutOfSync { end },
            E::Overloaded => FollowerReply::Busy,
            E::OutOfRange { .. }
            | E::EndOfData { .. }
            | E::CannotSeal { .. }
            | E::Damaged(_)
            | E::Quarantined(_)
            | E::Storage(_) => FollowerReply::Failed,
        },
        _ => return None,
    };
    Some(converted)
}

/// Whether the error means that the local replica can no longer be trusted.
fn is_replica_failure(error: &store::Error) -> bool {
    use store::Error as E;
    match error {
        E::Damaged(_) | E::Quarantined(_) | E::Storage(_) | E::NoSuchSegment => true,
        E::Exists
        | E::Sealed { .. }
        | E::Fenced { .. }
        | E::OutOfSync { .. }
        | E::OutOfRange { .. }
        | E::EndOfData { .. }
        | E::CannotSeal { .. }
        | E::Overloaded => false,
    }
}
