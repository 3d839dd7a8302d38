//! Drives replication for the segments whose primary is this node.
//!
//! `replication::primary` decides what to send and what is committed. This module sends its requests,
//! acknowledges committed appends, and seals a segment whose replica set is unhealthy.
//!
//! | Condition | Response |
//! |---|---|
//! | Higher epoch, local replica failure or quorum timeout | Delegate the seal to `failover` |
//! | Too few replicas to commit, but enough to seal | Delegate the seal to `failover` |
//! | A follower's replica failed | Drain and seal |
//! | The set is lagging or undersized, and a better one exists | Drain and seal |
//! | A slow node delays the segment, and would not delay the next | Drain and seal |
//! | Too few replicas to seal | Wait for them, unless this node is cut off |

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use replication::follower::{Priority, Window};
use replication::primary::{
    Action as PrimaryAction, BatchSpan, FollowerReply, FollowerRequest, Primary, PrimaryConfig,
    ReplicationStatus,
};
use storage::format::batch::{Batch, HEADER_BYTES};
use storage::store::{self, State as ReplicaState};
use types::collections::SharedSort;
use types::{Instant, NodeId, Offset, RangeId, SegmentId, WallTime, limits, quorum};

use super::{
    Env, Error, FollowUp, InFlightAppend, RETRY_AFTER, RangeWriter, Ranges, SealStep, WriterState, open,
    placement,
};
use crate::api::action::SealCause;
use crate::context::Context;
use crate::metadata::{assignments, placement_rules};
use crate::probe::probe;
use crate::replica::{BUSY_CREATE_TIMEOUT, EPOCH_FIRST, create_extra};
use crate::runtime::scan::STEP_PAUSE;
use crate::runtime::tags::write::{WriteIo, WriteStep, WriteTimer};
use crate::runtime::{InternalEvent, ReplicaResponse};
use crate::write::stuck;

/// Interval between follower health checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// With more active ranges, as after a follower's return, the checks are several intervals apart.
const CHECKS_PER_INTERVAL: usize = 1000;
const CHECK_INTERVALS_MAX: usize = 10;
/// Interval between searches for better replica sets.
const PLACEMENT_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// What such a search adds to the cost of visiting a range.
const PLACEMENT_EXTRA_COST: usize = 7;
/// Timeout for creating a new segment's replicas. The wait for a slot of the pacer does not count.
const CREATE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of segments rolled per placement check, so that a returning node does not pause all ranges
/// at once.
pub(super) const MOVES_PER_CHECK: usize = 16;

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
    pub(crate) fn append_refusal(&self, bytes: usize) -> Option<Error> {
        if bytes + HEADER_BYTES > limits::REPLICA_FRAME_BYTES_MAX && self.primary.has_followers() {
            return Some(Error::TooLarge);
        }
        let full = self.primary.buffered_bytes() >= limits::REPLICA_BUFFERED_BYTES_MAX;
        full.then_some(Error::Overloaded)
    }

    /// Whether a seal quorum is also a write quorum. With an even number of replicas it is not, so sealed
    /// records may be on too few disks to acknowledge.
    pub(crate) fn seal_implies_quorum(&self) -> bool {
        let replicas = self.replicas.len();
        quorum::seal_count(replicas) >= quorum::ack_count(replicas)
    }

    /// Disks that are merely busy or slow get more time, because a failover would only add to their work.
    fn create_timeout(&self, ctx: &Context) -> Duration {
        let is_working = |(index, node): &(usize, &NodeId)| {
            self.primary.matched(*index).is_some() || ctx.replicas.is_making_progress(ctx.rt.now, **node)
        };
        let working = self.replicas.iter().enumerate().filter(is_working).count();
        let needed = quorum::ack_count(self.replicas.len());
        let responsive = self.primary.status(ctx.rt.now).responsive;
        let timeout = if working.min(responsive) >= needed { BUSY_CREATE_TIMEOUT } else { CREATE_TIMEOUT };
        // The segment waits only for the fastest quorum.
        let mut extras = Vec::from_iter(self.replicas.iter().map(|node| create_extra(&ctx.rt, *node)));
        extras.shared_sort();
        timeout + extras[needed - 1]
    }

    /// Steers new segments away from followers whose replica has failed, and from a slow local disk.
    fn avoid_unhealthy_nodes(&self, ctx: &mut Context, status: ReplicationStatus) {
        if status.failed && !ctx.raft.is_topic_in_doubt(&ctx.meta, self.segment.range.topic) {
            for follower in self.primary.failed_followers() {
                placement::avoid(ctx, self.replicas[follower]);
            }
        }
        if status.local_lag >= ctx.rt.config.follower_lag_max {
            // A slow local disk delays readers even though followers keep committing. Let other nodes open
            // the next segments, unless `health` has compared the disks and decided.
            ctx.replicas.mark_disk_slow(&ctx.rt);
            let liveness = &ctx.rt.liveness;
            let local = ctx.rt.config.node;
            if !liveness.is_slow(local) && !liveness.are_most_disks_slow {
                placement::avoid(ctx, local);
            }
        }
    }

    /// Sets up replication and asks the followers to create their replicas.
    pub(super) fn start(ctx: &mut Context, segment: SegmentId, base: Offset, replicas: Vec<NodeId>) -> Self {
        let primary = Primary::new(ctx.rt.now, Self::CONFIG, base, replicas.len());
        let mut set = Self { segment, base, replicas, primary, since: ctx.rt.now };
        set.step(ctx, |primary, _, actions| primary.start(actions));
        set
    }

    /// Replicates a batch that has just been assigned its offsets.
    pub(super) fn replicate(&mut self, ctx: &mut Context, batch: &Batch) {
        self.step(ctx, |primary, _, actions| primary.on_append(span_of(batch), || batch.clone(), actions));
    }

    /// Gives the primary one input and performs the resulting actions.
    fn step(
        &mut self,
        ctx: &mut Context,
        input: impl FnOnce(&mut Primary<Batch>, Instant, &mut Vec<PrimaryAction<Batch>>),
    ) {
        let segment = self.segment;
        let mut actions = Vec::new();
        input(&mut self.primary, ctx.rt.now, &mut actions);
        let tag = |follower, round| WriteIo(segment, WriteStep::Replicate { follower, round, bulk: false });
        for action in actions {
            match action {
                PrimaryAction::Send { follower, round, batch } => {
                    ctx.replicas.append(
                        &mut ctx.rt,
                        &ctx.meta,
                        self.replicas[follower],
                        tag(follower, round),
                        batch,
                    );
                }
                PrimaryAction::Read { follower, round, from, bytes_max } => {
                    let tag = WriteIo(segment, WriteStep::CatchUpRead { follower, round });
                    ctx.submit_to_store(tag, store::Request::Read { segment, from, bytes_max });
                }
                PrimaryAction::Request { follower, round, request } => {
                    let request = match request {
                        FollowerRequest::Create { rebuilding } => {
                            open::create_request(ctx, segment, self.base, rebuilding)
                        }
                        FollowerRequest::Inspect => store::Request::Inspect { segment },
                        FollowerRequest::MarkRebuilt => store::Request::Rebuilt { segment },
                    };
                    ctx.request_replica(self.replicas[follower], tag(follower, round), request);
                }
            }
        }
    }

    /// Best effort. Repair later seals any replica that misses the request, or gets none during a burst.
    pub(super) fn seal_replicas(&self, env: &mut Env<'_>, end: Offset, at: WallTime) {
        let segment = self.segment;
        for node in &self.replicas {
            if !env.shared.pacer.admit_seal(*node, segment) {
                continue;
            }
            env.ctx.request_replica(
                *node,
                WriteIo(segment, WriteStep::Seal),
                store::Request::Seal { segment, end, at },
            );
        }
    }
}

impl RangeWriter {
    /// Makes a segment whose replicas are being created the current one.
    pub(super) fn await_replicas(
        &mut self,
        env: &mut Env<'_>,
        segment: SegmentId,
        base: Offset,
        mut replica_set: Box<ReplicaSet>,
    ) {
        assert_eq!((replica_set.segment, replica_set.base), (segment, base), "the replicas start elsewhere");
        replica_set.since = env.ctx.rt.now;
        env.shared.pacer.take_slot(env.ctx.rt.now, self.id);
        self.state = WriterState::Creating { segment, base };
        self.replica_set = Some(replica_set);
        if self.has_followers() {
            env.shared.replicated.insert(self.id);
            env.ctx.rt.timers.set_earliest(WriteTimer::CheckFollowers, env.ctx.rt.now.plus(CHECK_INTERVAL));
        }
    }

    /// The replica set of the current or the prepared segment. `None` once `segment` is sealed.
    fn replica_set_of(&mut self, segment: SegmentId) -> Option<&mut ReplicaSet> {
        if self.segment() == Some(segment) {
            return self.replica_set.as_deref_mut();
        }
        probe!("write: a follower replies for an earlier segment", self.segment() > Some(segment));
        Some(&mut *self.prepared_mut()?.replica_set).filter(|set| set.segment == segment)
    }

    pub(super) fn on_follower_reply(
        &mut self,
        env: &mut Env<'_>,
        segment: SegmentId,
        follower: usize,
        round: u32,
        response: ReplicaResponse,
    ) {
        if let (Some(set), Some(reply)) = (self.replica_set_of(segment), to_follower_reply(response)) {
            set.step(env.ctx, |primary, now, actions| primary.on_reply(now, follower, round, reply, actions));
            self.advance_commit(env);
        }
    }

    /// Sends a lagging follower the batches read from the local replica.
    pub(super) fn on_catch_up_read(
        &mut self,
        env: &mut Env<'_>,
        segment: SegmentId,
        follower: usize,
        round: u32,
        reply: store::Reply,
    ) {
        use store::Error::{Damaged, NoSuchSegment, Quarantined, Storage};
        let Some(set) = self.replica_set_of(segment) else { return };
        let is_broken =
            matches!(reply, store::Reply::Failed(Damaged(_) | Quarantined(_) | Storage(_) | NoSuchSegment));
        let batches = if let store::Reply::Read(batches) = reply { batches } else { Vec::new() };
        let spans: Vec<BatchSpan> = batches.iter().map(span_of).collect();
        let (count, priority) = set.primary.on_catch_up_read(env.ctx.rt.now, follower, round, &spans);
        if is_broken {
            return self.abandon_segment(env);
        }
        let tag =
            WriteIo(segment, WriteStep::Replicate { follower, round, bulk: priority == Priority::Bulk });
        for batch in batches.into_iter().take(count) {
            env.ctx.replicas.append(&mut env.ctx.rt, &env.ctx.meta, set.replicas[follower], tag, batch);
        }
        set.step(env.ctx, |primary, _, actions| primary.resume(follower, actions));
    }

    /// Records that the local replica has fsynced `offsets`.
    pub(super) fn on_local_synced(&mut self, env: &mut Env<'_>, offsets: Range<Offset>) {
        let set = self.replica_set.as_mut().expect("this process opened the segment");
        let end = offsets.end;
        let synced = set.primary.matched(0).unwrap_or(set.base);
        assert!(offsets.start <= synced, "the store acknowledged an append before an earlier one");
        set.step(env.ctx, |primary, now, actions| primary.on_local_synced(now, end, actions));
        self.advance_commit(env);
    }

    /// Acknowledges committed appends, advances the high watermark, and resumes whatever was waiting for the
    /// quorum.
    pub(super) fn advance_commit(&mut self, env: &mut Env<'_>) {
        // The reply may have come from a follower of the prepared segment.
        let Some(set) = &self.replica_set else { return };
        if let WriterState::Creating { segment, base } = self.state {
            return self.open_if_quorum(env, segment, base);
        }
        let Some((in_flight, high_watermark)) = self.state.progress_mut() else { return };
        let mut readable = set.primary.readable_end();
        while let Some(append) = in_flight.front() {
            let Some(outcome) = set.outcome_of(env.ctx, append) else {
                readable = readable.min(append.batch.base);
                break;
            };
            assert!(
                Some(append.batch.end()) <= set.primary.committed(),
                "no answer precedes a quorum's fsync"
            );
            env.complete_append(self.id, append, outcome);
            in_flight.pop_front();
        }
        if readable > *high_watermark {
            assert!(Some(readable) <= set.primary.committed(), "readers see only committed records");
            *high_watermark = readable;
            env.ctx.emit(InternalEvent::RangeAdvanced(self.id));
        }
        self.seal_if_drained(env);
    }

    pub(super) fn on_follower_connection(&mut self, env: &mut Env<'_>, node: NodeId, is_up: bool) {
        if let Some(set) = &mut self.replica_set
            && let Some(follower @ 1..) = set.replicas.iter().position(|replica| *replica == node)
        {
            if is_up {
                set.step(env.ctx, |primary, now, actions| primary.on_connected(now, follower, actions));
            } else {
                set.primary.on_disconnected(env.ctx.rt.now, follower);
            }
            self.check_replica_set(env);
        }
    }

    /// Seals the segment if its replica set is unhealthy, and fails the requests that have waited for too long.
    fn check_replica_set(&mut self, env: &mut Env<'_>) {
        let Some(set) = &self.replica_set else { return };
        let now = env.ctx.rt.now;
        let full_wait_max = env.ctx.rt.space.full_wait_max().unwrap_or(Duration::MAX);
        let is_cut_off = env.ctx.rt.liveness.is_cut_off(now) || stuck::lacks_replicas(env.ctx, &set.replicas);
        let timeout = if is_cut_off {
            Duration::ZERO
        } else {
            env.ctx.rt.config.replication_timeout.min(full_wait_max)
        };
        let status = set.primary.status(now);
        let waited = now.since(set.since);
        set.avoid_unhealthy_nodes(env.ctx, status);
        set.report_lagging_nodes(env.ctx, status);
        self.seal_if_unhealthy(env, status, timeout);
        self.fail_overdue_appends(env, timeout);
        if is_cut_off {
            self.fail_waiting(env, Error::Unavailable);
        }
        // While volumes are full, requests wait only briefly for the next segment.
        if waited >= full_wait_max && self.open().is_none() {
            self.fail_waiting(env, Error::Storage);
        }
    }

    /// Whether the creation, an append or the drain has waited too long for the replicas.
    fn has_timed_out(&self, ctx: &Context, set: &ReplicaSet, timeout: Duration) -> bool {
        let now = ctx.rt.now;
        let waited = now.since(set.since);
        match &self.state {
            WriterState::Creating { .. } => waited >= set.create_timeout(ctx),
            WriterState::Open(open) => count_overdue(&open.in_flight, now, timeout) > 0,
            WriterState::Sealing(sealer) if matches!(sealer.step, SealStep::Draining { .. }) => {
                waited >= timeout || count_overdue(&sealer.in_flight, now, timeout) > 0
            }
            _ => false,
        }
    }

    /// Abandons a segment that cannot commit, and rolls one that has lost a follower.
    fn seal_if_unhealthy(&mut self, env: &mut Env<'_>, status: ReplicationStatus, timeout: Duration) {
        let set = self.replica_set.as_ref().expect("the status is that of a replica set");
        let now = env.ctx.rt.now;
        let can_commit = status.responsive >= quorum::ack_count(set.replicas.len());
        let can_seal = status.responsive >= quorum::seal_count(set.replicas.len());
        let timed_out = self.has_timed_out(env.ctx, set, timeout);
        let is_creating = matches!(self.state, WriterState::Creating { .. });
        if !can_commit {
            // The segment waits for nodes, not for disks, and must not hold up those on other nodes.
            env.shared.pacer.release_slot(now, self.id);
        }
        if timed_out && is_creating && now.since(env.shared.pacer.opened_at) >= CREATE_TIMEOUT {
            env.follow_up(self.id, FollowUp::Stalled);
        }
        probe!("write: a primary finds its segment fenced", status.superseded && self.open().is_some());
        if timed_out || status.superseded || (!can_commit && can_seal) {
            if env.ctx.rt.space.was_cluster_full && is_creating {
                // The next segment would fail in the same way and restart the wait, without end.
                self.fail_waiting(env, Error::Storage);
            }
            self.abandon_segment(env);
        } else if status.failed {
            self.roll(env, SealCause::Moved);
        }
    }

    fn fail_overdue_appends(&mut self, env: &mut Env<'_>, timeout: Duration) {
        let Some((in_flight, _)) = self.state.progress_mut() else { return };
        let overdue = count_overdue(in_flight, env.ctx.rt.now, timeout);
        for append in in_flight.drain(..overdue) {
            env.complete_append(self.id, &append, Err(Error::NoQuorum));
        }
    }

    fn is_slowed(&self, ctx: &Context) -> bool {
        let Some(ReplicaSet { replicas, .. }) = self.replica_set.as_deref() else { return false };
        self.open().is_some_and(|open| placement::is_slowed(ctx, open.segment, replicas))
            && !ctx.raft.is_topic_in_doubt(&ctx.meta, self.id.topic)
    }

    /// If the segment could have more replicas or healthier ones, or breaks its policy, returns its lagging
    /// nodes.
    fn needs_move(&self, ctx: &Context, eligible: &[NodeId]) -> Option<Vec<NodeId>> {
        let open = self.open()?;
        let topic = self.id.topic;
        let config = &ctx.rt.config;
        // Without a quorum, no segment could follow this one. A probe would tell that only after the roll.
        if ctx.raft.is_topic_in_doubt(&ctx.meta, topic) || ctx.rt.is_shutting_down() {
            return None;
        }
        let ReplicaSet { replicas, primary, .. } = self.replica_set.as_deref()?;
        if ctx.rt.now.since(open.opened_at) < config.follower_lag_max {
            let is_assigned = assignments::in_force(&ctx.meta, self.id).is_some();
            return (is_assigned && placement::is_misplaced(ctx, open.segment, replicas)).then(Vec::new);
        }
        let slow =
            primary.lagging_followers(ctx.rt.now, config.follower_lag_max, config.follower_lag_bytes_max);
        let lagging: Vec<_> = slow.map(|follower| replicas[follower]).collect();
        // Roll only if the new set would be larger without counting the lagging nodes.
        let is_automatic = assignments::automatic(&ctx.meta, self.id).is_some();
        let is_passed_over = |node: NodeId| {
            is_automatic && node != config.node && placement::automatic::lacks_space(ctx, node)
        };
        let healthy = || eligible.iter().filter(|node| !lagging.contains(node) && !is_passed_over(**node));
        let rules =
            ctx.meta.config(topic).has_constraints.then(|| placement_rules::segment_rules(&ctx.meta, topic));
        let usable = healthy().filter(|node| rules.as_ref().is_none_or(|rules| rules.allows(**node))).count();
        let current = healthy().filter(|node| replicas.contains(node)).count();
        let should_move = usable.min(placement_rules::replication_factor(&ctx.meta, self.id)) > current
            || placement::declines_primary(ctx, self.id)
            || (!is_automatic && placement::is_misplaced(ctx, open.segment, replicas));
        should_move.then_some(lagging)
    }
}

impl Ranges {
    pub(super) fn check_followers(&mut self, ctx: &mut Context) {
        if self.shared.replicated.is_empty() {
            return;
        }
        let active = |rest| self.shared.active.range(rest).copied();
        let (ids, is_last) = self.follower_scan.next_keys(ctx.rt.config.scan_batch_max, active);
        let intervals = self.shared.active.len().div_ceil(CHECKS_PER_INTERVAL).clamp(1, CHECK_INTERVALS_MAX);
        let delay = if is_last { CHECK_INTERVAL * intervals as u32 } else { STEP_PAUSE };
        ctx.rt.after(delay, WriteTimer::CheckFollowers);
        #[cfg(test)]
        {
            self.follower_checks += ids.len();
        }
        let busy = ids.iter().filter(|id| !self.writers[id].is_idle() && self.shared.replicated.contains(id));
        for id in busy.copied().collect::<Vec<RangeId>>() {
            self.update(ctx, id, |range, env| {
                let set = range.replica_set.as_mut().expect("the index of replicated ranges is exact");
                set.step(env.ctx, Primary::tick);
                range.advance_commit(env);
                range.check_replica_set(env);
            });
        }
    }

    pub(super) fn improve_placement(&mut self, ctx: &mut Context) {
        let eligible = placement::eligible_nodes(ctx);
        let timer = WriteTimer::ImprovePlacement;
        let (mut ids, is_last) = self.placement_pass.step(
            ctx,
            &self.writers,
            &self.shared.active,
            timer,
            PLACEMENT_CHECK_INTERVAL,
        );
        if self.placement_pass.is_round {
            self.placement_pass.pace.count(ids.len() * PLACEMENT_EXTRA_COST);
        }
        self.skip_uninformed(&mut ids);
        // `check_followers` leaves out the idle ranges, even if they have lost a follower.
        for id in &ids {
            let range = &self.writers[id];
            if range.active_at.is_none() && range.has_followers() && !range.is_idle() {
                self.update(ctx, *id, RangeWriter::check_replica_set);
            }
        }
        // These moves have no limit, because waiting costs each range more than its pause does.
        for id in &ids {
            if self.writers[id].is_slowed(ctx) {
                self.roll(ctx, *id, SealCause::Moved);
            }
        }
        self.balance_primaries(ctx, &ids, eligible.len());
        let has_choice =
            ctx.rt.config.settings().segment_replicas > 1 || ctx.meta.cluster().any_policy_constrains();
        let ids = ids.into_iter().filter(|id| {
            has_choice
                || ctx.meta.config(id.topic).has_constraints
                || assignments::of(&ctx.meta, *id).is_some()
                || assignments::automatic(&ctx.meta, *id).is_some()
        });
        let moves = ids.filter_map(|id| Some((id, self.writers[&id].needs_move(ctx, &eligible)?)));
        let moves: Vec<_> = moves.take(MOVES_PER_CHECK - self.moved).collect();
        // The limit may have left some ranges for the next pass.
        if self.placement_pass.is_round && self.moved + moves.len() > 0 {
            self.placement_pass.pace.wake();
        }
        self.moved = if is_last { 0 } else { self.moved + moves.len() };
        for (id, mut lagging) in moves {
            // Placement already skips unreachable nodes.
            lagging.retain(|node| ctx.rt.liveness.is_usable(*node));
            for node in lagging {
                placement::avoid(ctx, node);
            }
            self.roll(ctx, id, SealCause::Moved);
        }
    }
}

/// The number of appends, from the oldest on, that have been in flight for at least `timeout`.
fn count_overdue(appends: &VecDeque<InFlightAppend>, now: Instant, timeout: Duration) -> usize {
    appends.iter().take_while(|append| now.since(append.at) >= timeout).count()
}

fn span_of(batch: &Batch) -> BatchSpan {
    let header = &batch.header;
    BatchSpan { from: header.base_offset, end: header.end_offset(), bytes: header.frame_len() }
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
