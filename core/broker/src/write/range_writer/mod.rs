//! The only code that changes a range. The rest of the broker sees `&RangeWriter` at most.
//!
//! A [`RangeWriter`] is the state machine of one range. It never touches another range: it leaves a
//! [`FollowUp`], which [`Ranges`] runs as soon as the call has returned.
//!
//! A split or merged range is fenced in two stages. First the metadata replaces it, so no new records are
//! routed to it. Then its active segment is drained and sealed. Only after that may a child open a segment,
//! so a child never accepts a record while an ancestor still could (INV-11).

mod activity;
mod append;
mod append_times;
mod balance;
mod data_loss;
mod idempotence;
mod in_sync;
#[cfg(any(test, feature = "test-hooks"))]
mod invariants;
mod meter;
mod moves;
mod open;
mod pacing;
mod prepared_segment;
mod range;
mod replication;
mod sealer;
mod stragglers;
mod summary;
#[cfg(test)]
mod test_access;
pub(crate) mod transaction_shares;
mod transactions;

use std::collections::VecDeque;
use std::time::Duration;

use metadata::vnode::RangeState;
use types::collections::{SortedMap, SortedSet};
use types::{Instant, NodeId, RangeId, SegmentId, TopicId, TopicName};

use super::{Error, placement, topic_ranges};
use crate::api::action::SealCause;
use crate::api::append::{Appended, StoredBatch};
use crate::api::stats::{DedupStats, Gauges, QuorumStats};
use crate::api::trace::{Requester, TraceEvent};
use crate::context::Context;
use crate::metadata::{Catalog, MetadataError};
use crate::probe::probe;
use crate::replica::Source;
use crate::runtime::awaited::Waiter;
use crate::runtime::scan::Scan;
use crate::runtime::tags::write::{WriteIo, WriteProposal, WriteStep, WriteTimer};
use crate::runtime::{InternalEvent, ReplicaResponse};

pub(crate) use append_times::ended_before;
pub(crate) use data_loss::{Gaps, log_data_loss, replica_records_max};
pub(crate) use idempotence::AwaitedSeal;
pub(super) use idempotence::ChunkEvent;
pub(crate) use meter::{Meter, Rate};
pub(crate) use range::{InFlightAppend, OpenSegment, PendingAppend, RangeWriter, WriterState};
pub(crate) use replication::ReplicaSet;
pub(crate) use sealer::{SealStep, Sealer};
pub(crate) use transactions::{answer_of, ask_coordinator};

/// Delay before a retry after a disk failure.
const RETRY_AFTER: Duration = Duration::from_millis(500);
const AGE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Limit on concurrent seals of segments left by a previous process, so that startup does not flood the
/// store.
const RECOVERY_SEALS_MAX: usize = 64;

/// The node that accepts writes for a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PrimaryLocation {
    /// This node.
    Local,
    /// Another node, which may be unreachable.
    Remote(NodeId),
    /// No node accepts writes until a pending seal completes elsewhere.
    Unavailable,
}

#[derive(Debug, Default)]
pub(super) struct Ranges {
    writers: SortedMap<RangeId, RangeWriter>,
    shared: Shared,
    follower_scan: Scan<RangeId>,
    uninformed: SortedMap<NodeId, activity::Uninformed>,
    #[cfg(test)]
    follower_checks: usize,
    placement_pass: activity::Pass,
    age_pass: activity::Pass,
    /// Ranges that the current placement pass has moved.
    moved: usize,
    /// Requests in the producer tables that the current expiry pass has visited.
    producer_requests: usize,
    snapshot_scans: idempotence::SnapshotScans,
}

/// Node-wide indexes, counters and output queues, which any range may update.
#[derive(Debug, Default)]
struct Shared {
    /// Ranges waiting for an ancestor's segment to be sealed.
    blocked: SortedSet<RangeId>,
    /// Ranges with an active segment left by a previous process, for which sealing has not started.
    stale: SortedSet<RangeId>,
    /// Ranges whose seal counts against [`RECOVERY_SEALS_MAX`].
    recovering: SortedSet<RangeId>,
    /// Ranges whose segment has followers.
    replicated: SortedSet<RangeId>,
    /// Ranges that every periodic pass visits. See [`activity`].
    active: SortedSet<RangeId>,
    /// An upper bound on the requests in the producer tables of the other ranges.
    idle_producer_requests: usize,
    /// No segment is opened before this instant, because the volume was recently full.
    disk_full_until: Instant,
    pacer: pacing::Pacer,
    moves: moves::MoveQueue,
    quorum_checks: idempotence::QuorumChecks,
    kafka_limit: idempotence::KafkaLimit,
    newcomers: idempotence::Newcomers,
    /// Numbers the requests to confirm a transactional batch or to read Kafka producer state, to tell late replies.
    last_ticket: u64,
    dedup: DedupStats,
    quorums: QuorumStats,
    follow_ups: VecDeque<(RangeId, FollowUp)>,
    /// Ranges whose queued requests must be routed again.
    handed_back: SortedSet<RangeId>,
    results: Vec<SubBatchResult>,
}

/// A completed sub-batch: its requester, its admitted bytes, and its result.
type SubBatchResult = (Requester, usize, Result<Appended, Error>);

/// Work that involves other ranges.
#[derive(Clone, Copy, Debug)]
enum FollowUp {
    OpenNext,
    /// The segment is sealed, so descendants may open theirs.
    Sealed,
    /// The segment cannot be sealed for now, so writes to descendants fail.
    Stuck,
    /// Its replicas were not created in time, nor were any others. Writes that wait for a slot fail.
    Stalled,
}

/// All that a [`RangeWriter`] can reach outside itself.
struct Env<'a> {
    ctx: &'a mut Context,
    shared: &'a mut Shared,
}

impl Env<'_> {
    /// Completes a sub-batch that was not appended. A duplicate succeeds, with the batches of its original.
    fn complete(&mut self, request: &PendingAppend, result: Result<Vec<StoredBatch>, Error>) {
        let count = request.records.count;
        let result = result.map(|batches| Appended { count, batches });
        self.shared.results.push((request.requester, request.bytes(), result));
    }

    /// Completes an in-flight append and any duplicates that are waiting for it.
    fn complete_append(&mut self, range: RangeId, append: &InFlightAppend, result: Result<(), Error>) {
        let InFlightAppend { requester, count, batch, .. } = *append;
        self.ctx.rt.trace(|| TraceEvent::Committed { requester, range, error: result.err() });
        self.shared.quorums.reached += u64::from(result.is_ok());
        self.shared.quorums.missed +=
            u64::from(matches!(result, Err(Error::NoQuorum | Error::NotEnoughReplicasAfterAppend)));
        let batches = || append.parts.iter().copied().chain([batch]).collect();
        self.shared.results.push((
            requester,
            append.bytes,
            result.map(|()| Appended { count, batches: batches() }),
        ));
        for duplicate in &append.duplicates {
            self.complete(duplicate, result.map(|()| batches()));
        }
    }

    fn follow_up(&mut self, id: RangeId, follow_up: FollowUp) {
        self.shared.follow_ups.push_back((id, follow_up));
    }
}

impl Ranges {
    /// Appends an admitted sub-batch to a range, or queues it until a segment is open.
    pub(super) fn append(&mut self, ctx: &mut Context, id: RangeId, request: PendingAppend) {
        self.inform_now(ctx, id);
        let env = &mut Env { ctx, shared: &mut self.shared };
        let range = self.writers.entry(id).or_insert_with(|| RangeWriter::new(env.ctx, id));
        range.append(env, request);
        range.note_activity(env);
        #[cfg(any(test, feature = "test-hooks"))]
        range.check_invariants(env.shared);
        self.run_follow_ups(ctx);
    }

    pub(super) fn on_event(&mut self, ctx: &mut Context, event: &InternalEvent) {
        use InternalEvent as E;
        self.wake_passes(event);
        match *event {
            E::Started => ctx.rt.after(AGE_CHECK_INTERVAL, WriteTimer::CheckAges),
            E::Serving | E::VnodeLoaded => {
                ctx.rt.timers.set(WriteTimer::ImprovePlacement, ctx.rt.now);
                // Until the first count, a full table would admit everybody.
                ctx.rt.timers.set(WriteTimer::CheckKafkaProducers, ctx.rt.now);
                self.mark_stale_segments(ctx);
            }
            E::Suspended => self.update_all(ctx, |range, env| range.fail_waiting(env, Error::Unavailable)),
            E::ClockChecked => self.update_all(ctx, RangeWriter::rewind_if_ahead),
            E::PeerConnection { node, is_up } => self.on_peer_connection(ctx, node, is_up),
            E::ReadFailed(segment) => {
                ctx.rt.timers.set(WriteTimer::SealIfQuarantined(segment.range), ctx.rt.now)
            }
            E::RangesReplaced(ref ids) => {
                for id in ids {
                    self.update(ctx, *id, RangeWriter::retire);
                }
            }
            E::TopicSealed(topic) | E::TopicTrashed(topic, _) => {
                for id in self.ids_of(topic) {
                    self.update(ctx, id, RangeWriter::retire);
                }
            }
            E::JumpsDue(topic) => {
                for id in self.ids_of(topic) {
                    self.update(ctx, id, RangeWriter::roll_if_jump_is_due);
                }
            }
            E::TopicDeleted { topic, .. } => {
                for id in self.ids_of(topic) {
                    let range = self.writers.remove(&id).expect("the range was just listed");
                    range.close(&mut Env { ctx, shared: &mut self.shared });
                }
            }
            E::SegmentRegistered(segment) => self.recover_stale_segment(ctx, segment.range),
            E::SegmentSealed(segment) => self.on_segment_sealed(ctx, segment),
            E::TopicLoaded(topic) if ctx.serves_topic(topic) => {
                let ids: Vec<_> = ctx.meta.state_for(topic).ranges_of(topic).map(|(id, _)| id).collect();
                for id in ids {
                    self.recover_stale_segment(ctx, id);
                }
            }
            // A restored topic can start with a long tail.
            E::TopicCreated(ref name) => {
                if let Ok(name) = TopicName::new(name)
                    && let Some((topic, _)) = ctx.meta.topic_by_name(&name)
                {
                    for (id, _) in ctx.meta.state_for(topic).ranges_of(topic) {
                        self.shared.newcomers.note_tail(&ctx.meta, id);
                    }
                }
            }
            E::AutoAssigned { topic, ref ranges } => {
                for &seq in ranges {
                    self.update(ctx, RangeId { topic, seq }, RangeWriter::queue_move_if_due);
                }
            }
            E::LedgerChanged(id) => self.update(ctx, id, RangeWriter::append_waiting),
            E::TopicMigrated(topic) => self.reconcile(ctx, self.ids_of(topic)),
            E::SnapshotInstalled(vnode) => {
                let ids = self.writers.keys().filter(|id| ctx.meta.owner_of(id.topic) == Some(vnode));
                let ids = ids.copied().collect();
                self.reconcile(ctx, ids);
            }
            _ => return,
        }
        self.run_follow_ups(ctx);
    }

    pub(super) fn on_timer(&mut self, ctx: &mut Context, timer: WriteTimer) {
        match timer {
            WriteTimer::CheckAges => self.check_ages(ctx),
            WriteTimer::CheckKafkaProducers => self.check_kafka_producers(ctx),
            WriteTimer::ScanProducers => self.start_snapshot_scans(ctx),
            WriteTimer::CheckFollowers => self.check_followers(ctx),
            WriteTimer::ImprovePlacement => self.improve_placement(ctx),
            WriteTimer::FollowerLags => self.placement_pass.pace.wake(),
            WriteTimer::InformIdleRanges(node) => self.inform_idle_ranges(ctx, node),
            WriteTimer::Move => self.step_moves(ctx),
            WriteTimer::RollByAge(id) => self.update(ctx, id, RangeWriter::roll_if_aged),
            WriteTimer::AwaitLedger(id) => self.update(ctx, id, RangeWriter::on_ledger_timeout),
            WriteTimer::RetrySeal(id) => self.update(ctx, id, RangeWriter::retry_seal),
            WriteTimer::SealIfQuarantined(id) => self.update(ctx, id, RangeWriter::on_read_failed),
            WriteTimer::Forward => unreachable!("the forwarder handles its own timer"),
        }
        self.run_follow_ups(ctx);
    }

    fn check_ages(&mut self, ctx: &mut Context) {
        // A producer outlives `producer.id.expiration.ms` by up to two intervals.
        let interval = Duration::from_millis(ctx.rt.config.settings().producer_retention_ms / 10);
        let interval = interval.clamp(AGE_CHECK_INTERVAL / 10, AGE_CHECK_INTERVAL);
        let (ids, is_last) =
            self.age_pass.step(ctx, &self.writers, &self.shared.active, WriteTimer::CheckAges, interval);
        for id in &ids {
            self.update(ctx, *id, |range, env| {
                range.roll_if_aged(env);
                range.rest_if_quiet(env);
            });
        }
        self.expire_native_producers(ctx, &ids, is_last);
        if is_last {
            self.check_kafka_producers(ctx);
        }
        self.run_follow_ups(ctx);
        for id in ids {
            self.forget_if_removed(&ctx.meta, id);
        }
    }

    pub(super) fn on_replica(
        &mut self,
        ctx: &mut Context,
        source: Source,
        tag: WriteIo,
        response: ReplicaResponse,
    ) {
        let WriteIo(segment, step) = tag;
        if step == WriteStep::Seal {
            self.shared.pacer.on_seal_answered(source.expect_node(), segment);
        }
        match step {
            WriteStep::InspectUnused => {
                prepared_segment::on_unused_inspected(ctx, segment, response.into_store_reply())
            }
            WriteStep::RecoverKafkaProducers { ticket } => {
                self.on_kafka_chunk_event(ctx, segment.range, ticket, &ChunkEvent::Read(source, &response))
            }
            WriteStep::CheckQuorum => {
                self.shared.quorum_checks.on_reply(&ctx.meta, segment, source.expect_node(), &response)
            }
            _ => self.update(ctx, segment.range, |range, env| range.on_replica(env, source, tag, response)),
        }
        self.run_follow_ups(ctx);
    }

    pub(super) fn on_proposal(
        &mut self,
        ctx: &mut Context,
        tag: WriteProposal,
        error: Option<MetadataError>,
    ) {
        let (WriteProposal::Register { segment, .. } | WriteProposal::Seal(segment)) = tag;
        self.update(ctx, segment.range, |range, env| match (tag, error) {
            // The writer that proposed it was closed, and the topic has reappeared since.
            (WriteProposal::Register { .. }, _) if !matches!(range.state, WriterState::Registering) => {}
            (WriteProposal::Register { base, .. }, None) => range.create_segment(env, segment, base),
            (WriteProposal::Register { base, .. }, Some(error)) => {
                range.on_registration_rejected(env, segment, base, error.into())
            }
            // `SegmentSealed` has finished the seal.
            (WriteProposal::Seal(_), None) => {}
            (WriteProposal::Seal(_), Some(error)) => range.on_seal_rejected(env, segment, error),
        });
        self.run_follow_ups(ctx);
    }

    pub(super) fn on_barrier(&mut self, ctx: &mut Context, id: RangeId, confirmed: bool) {
        self.update(ctx, id, |range, env| {
            range.on_native_chunk_event(env, &ChunkEvent::Barrier { confirmed })
        });
        self.run_follow_ups(ctx);
    }

    pub(super) fn seal_quarantined(&mut self, ctx: &mut Context, ids: &[RangeId]) {
        for id in ids {
            self.update(ctx, *id, RangeWriter::seal_if_quarantined);
        }
        self.run_follow_ups(ctx);
    }

    pub(super) fn roll(&mut self, ctx: &mut Context, id: RangeId, cause: SealCause) {
        self.update(ctx, id, |range, env| range.roll(env, cause));
        self.run_follow_ups(ctx);
    }

    /// Takes the queue of a range that was retired or whose primary is another node.
    pub(super) fn take_handed_back(&mut self) -> Option<(RangeId, VecDeque<PendingAppend>)> {
        let id = self.shared.handed_back.pop_first()?;
        let range = self.writers.get_mut(&id).expect("a queue is taken before its topic can be deleted");
        Some((id, std::mem::take(&mut range.waiting)))
    }

    pub(super) fn take_results(&mut self) -> impl Iterator<Item = SubBatchResult> {
        self.shared.results.drain(..)
    }

    /// Does nothing if this node has no state for the range, as after its topic was deleted.
    fn update(
        &mut self,
        ctx: &mut Context,
        id: RangeId,
        change: impl FnOnce(&mut RangeWriter, &mut Env<'_>),
    ) {
        if let Some(range) = self.writers.get_mut(&id) {
            let env = &mut Env { ctx, shared: &mut self.shared };
            change(range, env);
            range.release_slot_if_done(env);
            range.note_activity(env);
            #[cfg(any(test, feature = "test-hooks"))]
            range.check_invariants(env.shared);
        }
    }

    fn update_all(&mut self, ctx: &mut Context, mut change: impl FnMut(&mut RangeWriter, &mut Env<'_>)) {
        let env = &mut Env { ctx, shared: &mut self.shared };
        for range in self.writers.values_mut() {
            change(range, env);
            range.release_slot_if_done(env);
            range.note_activity(env);
            #[cfg(any(test, feature = "test-hooks"))]
            range.check_invariants(env.shared);
        }
    }

    /// Runs the follow-ups, and starts queued seals and creations as far as their limits allow.
    fn run_follow_ups(&mut self, ctx: &mut Context) {
        loop {
            match self.shared.follow_ups.pop_front() {
                Some((id, FollowUp::OpenNext)) => self.open_next_segment(ctx, id),
                Some((id, FollowUp::Sealed)) => {
                    for child in self.blocked_in(id.topic) {
                        self.open_next_segment(ctx, child);
                    }
                    // Readers at the end of a split or merged range can move on to its children.
                    let row = ctx.meta.state_for(id.topic).range(id);
                    if row.is_some_and(|row| row.state == RangeState::Replaced) {
                        ctx.emit(InternalEvent::RangeAdvanced(id));
                    }
                }
                Some((id, FollowUp::Stuck)) => {
                    for child in self.blocked_in(id.topic) {
                        if ctx.meta.state_for(id.topic).open_ancestors_of(child).contains(&id) {
                            self.update(ctx, child, |range, env| range.fail_blocked(env, Error::Storage));
                        }
                    }
                }
                Some((_, FollowUp::Stalled)) => {
                    for id in self.shared.pacer.queued() {
                        if self.get(id).is_some_and(RangeWriter::is_awaiting_slot) {
                            self.update(ctx, id, |range, env| range.fail_waiting(env, Error::Unavailable));
                        }
                    }
                }
                None if self.shared.stale.is_empty()
                    || self.shared.recovering.len() >= RECOVERY_SEALS_MAX =>
                {
                    let Some(id) = self.shared.pacer.dequeue() else { return };
                    self.update(ctx, id, RangeWriter::on_slot_free);
                }
                None => {
                    let id = self.shared.stale.pop_first().expect("the set is not empty");
                    self.update(ctx, id, RangeWriter::seal_stale_segment);
                }
            }
        }
    }

    /// Proposes the range's next segment, or blocks the range until all of its ancestors are sealed.
    fn open_next_segment(&mut self, ctx: &mut Context, id: RangeId) {
        // An earlier follow-up may have opened one.
        if !matches!(self.writers[&id].state, WriterState::Idle | WriterState::Blocked) {
            return;
        }
        let ancestors = ctx.meta.state_for(id.topic).open_ancestors_of(id);
        let error = if placement::is_decommissioning(ctx) {
            // Refuse even if no other node is reachable.
            Error::Unavailable
        } else if ctx.rt.now < self.shared.disk_full_until {
            // A nearly full volume may fit an empty replica but no records. Queued requests would then open
            // and seal segments forever.
            Error::Storage
        } else if ancestors.is_empty() {
            let floor = self.time_floor(ctx, id);
            return self.update(ctx, id, |range, env| range.register_segment(env, floor));
        } else {
            for ancestor in &ancestors {
                self.update(ctx, *ancestor, RangeWriter::seal_if_retired);
            }
            let is_remote = |ancestor: &RangeId| ctx.meta.has_remote_primary(*ancestor);
            let is_stuck = |ancestor: &RangeId| self.get(*ancestor).is_none_or(RangeWriter::is_seal_stuck);
            if ancestors.iter().any(|ancestor| !is_remote(ancestor) && is_stuck(ancestor)) {
                Error::Storage
            } else if ancestors.iter().any(is_remote) {
                // Another node must seal the ancestor. Do not hold requests here while it does.
                Error::Unavailable
            } else {
                probe!("write: a child waits for its parent's seal");
                if ancestors.iter().any(|id| self.get(*id).is_some_and(RangeWriter::is_failing_over)) {
                    ctx.await_failover(id, Waiter::Producer);
                }
                return self.update(ctx, id, RangeWriter::block);
            }
        };
        self.update(ctx, id, |range, env| range.fail_blocked(env, error));
    }

    fn on_segment_sealed(&mut self, ctx: &mut Context, segment: SegmentId) {
        let id = segment.range;
        self.snapshot_scans.queue_if_due(ctx, id);
        self.shared.newcomers.note_tail(&ctx.meta, id);
        let env = &mut Env { ctx, shared: &mut self.shared };
        let own = self.writers.get_mut(&id).filter(|range| range.segment() == Some(segment));
        let is_finished = match own {
            Some(range) => range.finish_if_sealed(env),
            None => false,
        };
        if !is_finished {
            env.follow_up(id, FollowUp::Sealed);
            prepared_segment::discard_prepared_replica(ctx, segment);
        }
        self.recover_stale_segment(ctx, id);
    }

    fn forget_if_removed(&mut self, meta: &Catalog, id: RangeId) {
        let is_unused =
            |range: &RangeWriter| matches!(range.state, WriterState::Idle) && range.waiting.is_empty();
        let state = meta.state_for(id.topic);
        if self.get(id).is_some_and(is_unused) && (state.is_range_removed(id) || state.is_trashed(id.topic)) {
            self.shared.handed_back.remove(&id);
            self.shared.active.remove(&id);
            self.writers.remove(&id);
        }
    }

    /// Brings ranges in line with the metadata after entries that this node never applied.
    fn reconcile(&mut self, ctx: &mut Context, ids: Vec<RangeId>) {
        for id in ids {
            self.update(ctx, id, |range, env| {
                range.finish_if_sealed(env);
                match env.ctx.meta.state_for(id.topic).range(id).map(|entry| entry.state) {
                    None if !env.ctx.meta.knows_range(id) => env.ctx.emit(InternalEvent::TopicDeleted {
                        topic: id.topic,
                        name: None,
                        segments: None,
                    }),
                    Some(RangeState::Active) => range.mark_if_stale(env),
                    Some(_) | None => env.ctx.emit(InternalEvent::RangesReplaced(vec![id])),
                }
            });
        }
    }

    /// Queues the seal of each segment that a previous process opened, because a primary never resumes one.
    fn mark_stale_segments(&mut self, ctx: &mut Context) {
        let own = ctx.meta.active_segments().filter(|(segment, entry, _)| {
            entry.replicas.first() == Some(&ctx.rt.config.node)
                && ctx.meta.is_topic_loaded(segment.range.topic)
        });
        for id in own.map(|(segment, ..)| segment.range).collect::<Vec<_>>() {
            self.recover_stale_segment(ctx, id);
        }
    }

    fn recover_stale_segment(&mut self, ctx: &mut Context, id: RangeId) {
        let is_idle = self.get(id).is_none_or(|range| matches!(range.state, WriterState::Idle));
        if is_idle && sealer::own_active_segment(ctx, id).is_some() {
            let floor = self.time_floor(ctx, id);
            let range = self.writers.entry(id).or_insert_with(|| RangeWriter::new(ctx, id));
            range.appended_at = range.appended_at.max(floor);
            self.update(ctx, id, RangeWriter::mark_if_stale);
        }
    }

    pub(super) fn ids_of(&self, topic: TopicId) -> Vec<RangeId> {
        self.writers.range(topic_ranges(topic)).map(|(id, _)| *id).collect()
    }

    fn blocked_in(&self, topic: TopicId) -> Vec<RangeId> {
        self.shared.blocked.range(topic_ranges(topic)).copied().collect()
    }

    pub(super) fn get(&self, id: RangeId) -> Option<&RangeWriter> {
        self.writers.get(&id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (RangeId, &RangeWriter)> {
        self.writers.iter().map(|(id, range)| (*id, range))
    }

    pub(super) fn next_ids(&self, ctx: &Context, scan: &mut Scan<RangeId>) -> (Vec<RangeId>, bool) {
        scan.next_keys(ctx.rt.config.scan_batch_max, |rest| self.writers.range(rest).map(|(id, _)| *id))
    }

    pub(super) fn open_meter_mut(&mut self, id: RangeId) -> Option<&mut Meter> {
        self.writers.get_mut(&id).filter(|range| range.open().is_some()).map(|range| &mut range.meter)
    }

    /// The primary of an active range's current segment or, if it has none, the node that should open the
    /// next one.
    pub(super) fn primary_of(&self, ctx: &Context, id: RangeId) -> PrimaryLocation {
        let known = self.get(id);
        if known.is_some_and(RangeWriter::is_writing) {
            probe!(
                "write: a request joins local ones although another node is the primary",
                ctx.meta.has_remote_primary(id)
            );
            return PrimaryLocation::Local;
        }
        if known.is_some_and(RangeWriter::is_awaiting_failover) {
            return PrimaryLocation::Unavailable;
        }
        let local = ctx.rt.config.node;
        let vnode = ctx.meta.state_for(id.topic);
        let active = vnode.active_segment(id).and_then(|(_, entry)| entry.replicas.first().copied());
        let primary = active.unwrap_or_else(|| placement::preferred_primary(ctx, id));
        if primary != local {
            return PrimaryLocation::Remote(primary);
        }
        // Wait if another node still has to seal an ancestor's segment.
        let is_blocked = active.is_none()
            && vnode.open_ancestors_of(id).into_iter().any(|ancestor| ctx.meta.has_remote_primary(ancestor));
        if is_blocked { PrimaryLocation::Unavailable } else { PrimaryLocation::Local }
    }

    pub(super) fn quorum_totals(&self) -> QuorumStats {
        self.shared.quorums
    }

    pub(super) fn gauges(&self) -> Gauges {
        let Shared { dedup, quorums, ref blocked, .. } = self.shared;
        let mut gauges = Gauges {
            ranges: self.writers.len(),
            kafka_producers: self.shared.kafka_limit.usage.total,
            producer_snapshots_behind: self.shared.kafka_limit.usage.snapshots_behind,
            blocked_ranges: blocked.len(),
            dedup,
            quorums,
            ..Gauges::default()
        };
        for range in self.writers.values() {
            let (producers, requests) = range.producers.len();
            gauges.producers.0 += producers;
            gauges.producers.1 += requests;
            match &range.state {
                WriterState::Open(_) => gauges.open_segments += 1,
                WriterState::Stopped => gauges.stopped_ranges += 1,
                WriterState::Sealing(sealer) => {
                    gauges.rolling_segments +=
                        usize::from(matches!(sealer.cause, SealCause::Size | SealCause::Age));
                }
                _ => {}
            }
        }
        gauges
    }
}
