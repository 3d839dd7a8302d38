//! Deletes local replicas and garbage-collects orphans.
//!
//! An orphan is a replica that the metadata does not reference. A crash or disk error between committing a
//! deletion and performing it leaves one behind.
//!
//! Invariants:
//! - Replicas are matched to topics by id, never by name.
//! - No scan starts before all acknowledged entries are applied, and a replica is created only after its
//!   registration is applied. No future entry can therefore reference an orphan.
//! - A pass lists the replicas, runs a read barrier on every vnode, and only then compares. It deletes
//!   nothing if a barrier fails, the ring changed, or topics are migrating.
//! - A replica whose topic is not loaded is never an orphan. The scan starts loading the topic.
//! - While a vnode is unavailable, a pass covers only the topics that the other vnodes own or have deleted.
//! - A replica is deleted only after a minimum number of consecutive passes and a minimum time as an orphan.
//! - GC never runs on metadata that is corrupt, missing or of an unsupported version, because the node does
//!   not serve.
//! - Metadata that is *older* than a replica is not trusted at all: the node stops and reports it. A topic
//!   that is newer than the metadata looks like one deleted long ago, so only [`OrphanPolicy::Delete`]
//!   deletes its replicas.
//! - A replica without a readable `copy.meta` is never deleted, because it may not be ours.
//!
//! A replica that was moved to another node is not an orphan. The node that moved it deletes it.

use std::time::Duration;

use metadata::vnode::RemovedSegments;
use storage::store::{self, Status};
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::{Backoff, Instant, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId, VnodeId};

use super::ask_if_witness;
use crate::api::action::{LogEvent, StopReason};
use crate::api::config::OrphanPolicy;
use crate::api::maintenance_config;
use crate::context::Context;
use crate::metadata::{CLUSTER, Catalog};
use crate::runtime::scan::{STEP_PAUSE, Scan, Visit};
use crate::runtime::tags::Barrier;
use crate::runtime::tags::maintenance::{MaintenanceIo, MaintenanceTimer};

/// Limit on concurrent removals, so that deleting a large topic does not delay appends.
const REMOVALS_MAX: usize = 64;
const REMOVAL_BACKOFF: Backoff = Backoff { initial: Duration::from_secs(1), max: Duration::from_secs(60) };
/// Maximum number of replica names in a log event.
const NAMES_MAX: usize = 10;

/// The replica removal queue and the state of the orphan scan.
#[derive(Debug, Default)]
pub(crate) struct OrphanGc {
    /// Removals to start or retry.
    waiting: SortedSet<SegmentId>,
    in_flight: SortedSet<SegmentId>,
    /// Consecutive failed rounds of removals.
    failures: u32,
    /// Removals that the orphan scan requested.
    swept: SortedSet<SegmentId>,
    scan: Scan<SegmentId>,
    /// The unreferenced replicas that the current pass has found.
    suspects: SortedSet<SegmentId>,
    barrier: Option<PendingBarrier>,
    /// Orphans found by the last pass.
    candidates: SortedMap<SegmentId, Candidate>,
    /// The last pass was skipped and that has been logged.
    skip_logged: bool,
    /// Segments of deleted topics that have not been looked up in the store yet.
    deleted_topics: Vec<RemovedSegments>,
    /// The replicas that [`check_stale_metadata`] could not judge, as they were when the node started.
    unchecked: SortedMap<TopicId, Vec<(SegmentId, Status)>>,
}

/// A pass that waits for its read barrier.
#[derive(Debug)]
struct PendingBarrier {
    /// The ring version at the start of the barrier.
    version: Option<u64>,
    /// The vnodes that the barrier leaves out.
    unavailable: SortedSet<VnodeId>,
    next_pass: Instant,
}

/// Since when, and for how many consecutive passes, a replica has been an orphan.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    since: Instant,
    passes: u32,
}

/// How a local replica relates to the metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReplicaClass {
    /// A topic references the segment.
    Referenced,
    /// The topic or segment was deleted.
    Removed,
    /// The segment was never registered or activated, so the metadata is older than the replica.
    Unregistered,
    /// The replica's ownership cannot be determined.
    Unreadable,
}

impl OrphanGc {
    fn is_removing(&self, segment: SegmentId) -> bool {
        self.waiting.contains(&segment) || self.in_flight.contains(&segment)
    }

    /// Number of known orphans and replicas being removed.
    pub(crate) fn count(&self) -> usize {
        let retained = self.candidates.keys().filter(|segment| !self.is_removing(**segment)).count();
        retained + self.waiting.union(&self.in_flight).count()
    }

    /// Replicas queued for removal.
    #[cfg(any(test, feature = "test-hooks"))]
    pub(crate) fn waiting(&self) -> impl Iterator<Item = SegmentId> {
        let deleted = self.deleted_topics.iter().cloned().flatten().map(|removed| removed.segment);
        self.waiting.iter().copied().chain(deleted)
    }

    /// Schedules the first pass, and loads the topics of replicas that no replica set accounts for.
    pub(super) fn start(&mut self, ctx: &mut Context) {
        ctx.rt.timers.set(MaintenanceTimer::OrphanScan, ctx.rt.now);
        if ctx.meta.has_partial_views() {
            let replicas = ctx.replicas.store().replicas();
            for replica in replicas.filter(|(segment, _)| !ctx.meta.is_topic_loaded(segment.range.topic)) {
                self.unchecked.entry(replica.0.range.topic).or_default().push(replica);
            }
            self.unchecked.keys().for_each(|topic| ctx.follower.want_topic(&ctx.meta, *topic));
        }
    }

    /// Completes the startup check for rolled-back metadata.
    pub(super) fn on_topic_loaded(&mut self, ctx: &mut Context, topic: TopicId) {
        let replicas = self.unchecked.remove(&topic).into_iter().flatten();
        if let Some(reason) = find_unregistered(&ctx.meta, None, replicas) {
            ctx.rt.stop(reason);
        }
    }

    fn is_orphan(&self, ctx: &Context, segment: SegmentId) -> bool {
        let topic = segment.range.topic;
        (ctx.meta.is_topic_loaded(topic) || ctx.meta.has_tombstone(topic)) && self.is_suspect(ctx, segment)
    }

    /// Whether the replica is missing from the metadata that this node holds, and not already being removed.
    fn is_suspect(&self, ctx: &Context, segment: SegmentId) -> bool {
        // The store still tracks a replica whose files have vanished, and that record must be collected too.
        let gone = || ctx.replicas.store().is_missing(segment).then_some(Status::MetaPending);
        let status = ctx.replicas.store().status(segment).or_else(gone);
        status.is_some_and(|status| classify(&ctx.meta, segment, status) == ReplicaClass::Removed)
            && !self.is_removing(segment)
    }

    /// Starts or continues a pass.
    pub(super) fn step(&mut self, ctx: &mut Context) {
        if ctx.rt.config.orphans == OrphanPolicy::Off {
            return;
        }
        let store = ctx.replicas.store();
        let mut budget = ctx.rt.config.scan_batch_max;
        let mut listed = Vec::new();
        let replicas = |after| store.replicas_after(after);
        let is_finished = self.scan.step(&mut budget, replicas, |segment, _| {
            listed.push(segment);
            Visit::Cost(1)
        });
        if is_finished {
            listed.extend(store.missing_replicas());
        }
        // Repair seldom probes a replica that was replaced while its node was away.
        let local = ctx.rt.config.node;
        for segment in &listed {
            ask_if_witness(ctx, *segment, local);
        }
        listed.retain(|segment| self.is_suspect(ctx, *segment));
        listed.iter().for_each(|segment| ctx.follower.want_topic(&ctx.meta, segment.range.topic));
        self.suspects.extend(listed);
        if !is_finished {
            return ctx.rt.after(STEP_PAUSE, MaintenanceTimer::OrphanScan);
        }
        let next_pass = ctx.rt.now.plus(ctx.rt.config.orphan_sweep.interval);
        if self.suspects.is_empty() {
            self.candidates.clear();
            return ctx.rt.timers.set(MaintenanceTimer::OrphanScan, next_pass);
        }
        let topology = ctx.meta.cluster().topology();
        let (vnodes, unavailable): (SortedSet<VnodeId>, _) = topology
            .into_iter()
            .flat_map(|ring| ring.placements.keys().copied())
            .partition(|vnode| ctx.meta.is_loaded(*vnode) && !ctx.raft.lacks_quorum(*vnode));
        self.barrier =
            Some(PendingBarrier { version: topology.map(|ring| ring.version), unavailable, next_pass });
        ctx.barriers.start(&mut ctx.rt, Barrier::OrphanGc, std::iter::once(CLUSTER).chain(vnodes));
    }

    /// Sweeps the suspected orphans if the read barrier succeeded and the ring is stable.
    pub(super) fn on_barrier(&mut self, ctx: &mut Context, confirmed: bool) {
        let PendingBarrier { version, unavailable, next_pass } =
            self.barrier.take().expect("a barrier was started");
        ctx.rt.timers.set(MaintenanceTimer::OrphanScan, next_pass);
        let mut suspects = std::mem::take(&mut self.suspects);
        let topology = ctx.meta.cluster().topology();
        let detail = if !confirmed {
            "the read barrier failed on at least one vnode"
        } else if topology.map(|ring| ring.version) != version {
            "the ring changed during the scan"
        } else if topology.is_some_and(|ring| ring.pending.is_some()) {
            "a ring change is in progress"
        } else if !unavailable.is_empty() {
            suspects.retain(|segment| has_confirmed_owner(&ctx.meta, &unavailable, segment.range.topic));
            self.sweep_orphans(ctx, &suspects);
            "a vnode is unavailable, so replicas that may belong to it are kept"
        } else if !ctx.meta.covers_ring() {
            "topics are migrating between vnodes"
        } else {
            self.skip_logged = false;
            return self.sweep_orphans(ctx, &suspects);
        };
        if !std::mem::replace(&mut self.skip_logged, true) {
            ctx.rt.log_maintenance(maintenance_config::LogEvent::OrphanSweepSkipped { detail });
        }
    }

    /// Logs new orphans and removes those whose grace period has passed.
    fn sweep_orphans(&mut self, ctx: &mut Context, suspects: &SortedSet<SegmentId>) {
        let now = ctx.rt.now;
        let config = ctx.rt.config.orphan_sweep.clone();
        let orphans: SortedSet<SegmentId> =
            suspects.iter().copied().filter(|segment| self.is_orphan(ctx, *segment)).collect();
        let previous = std::mem::take(&mut self.candidates);
        let is_new = orphans.iter().any(|segment| !previous.contains_key(segment));
        if is_new {
            let removing = orphans.iter().all(|segment| may_delete_orphan(ctx, *segment));
            let replicas = orphans.len();
            let names = names(orphans.iter());
            ctx.log(LogEvent::OrphansFound { replicas, names, removing });
        }
        let candidate = |segment: &SegmentId| {
            let before = previous.get(segment).copied().unwrap_or(Candidate { since: now, passes: 0 });
            Candidate { passes: before.passes.saturating_add(1), ..before }
        };
        let mut candidates: Vec<(SegmentId, Candidate)> =
            orphans.iter().map(|segment| (*segment, candidate(segment))).collect();
        // Deletable orphans sort first, so that retained ones cannot fill the tracking limit.
        candidates.shared_sort_by_key(|(segment, candidate)| {
            (!may_delete_orphan(ctx, *segment), candidate.since, *segment)
        });
        candidates.truncate(config.tracked_max.max(1));
        let is_due = |(_, candidate): &&(SegmentId, Candidate)| {
            candidate.passes >= config.passes_min && now.since(candidate.since) >= config.min_age
        };
        let due = candidates.iter().filter(is_due).map(|(segment, _)| *segment);
        let due: Vec<SegmentId> =
            due.filter(|segment| may_delete_orphan(ctx, *segment)).take(config.removals_max.max(1)).collect();
        // Do not report a removal for a replica whose files had already vanished.
        let on_disk = due.iter().filter(|segment| ctx.replicas.store().status(**segment).is_some());
        self.swept.extend(on_disk);
        self.waiting.extend(due);
        self.candidates = candidates.into_iter().collect();
        self.start_removals(ctx);
    }

    /// Without a list of segments, only a tombstone proves the deletion, because the local views of different
    /// vnodes can differ in age. Otherwise the replicas are left to a pass, which runs a read barrier first.
    pub(super) fn on_topic_deleted(
        &mut self,
        ctx: &mut Context,
        topic: TopicId,
        segments: Option<RemovedSegments>,
    ) {
        if let Some(segments) = segments {
            self.deleted_topics.push(segments);
            if self.deleted_topics.len() == 1 {
                self.step_deleted_topics(ctx);
            }
        } else if ctx.meta.has_tombstone(topic) {
            let first = SegmentId { range: RangeId { topic, seq: RangeSeq(0) }, seq: SegmentSeq(0) };
            let store = ctx.replicas.store();
            self.waiting.extend(store.status(first).map(|_| first));
            let local = store.replicas_after(Some(first)).map(|(segment, _)| segment);
            self.waiting.extend(local.take_while(|segment| segment.range.topic == topic));
            self.start_removals(ctx);
        }
    }

    pub(super) fn step_deleted_topics(&mut self, ctx: &mut Context) {
        for _ in 0..types::limits::SCAN_STEP_ITEMS_MAX {
            let Some(segments) = self.deleted_topics.last_mut() else { return };
            match segments.next() {
                Some(removed) => self.on_segment_deleted(ctx, removed.segment),
                None => drop(self.deleted_topics.pop()),
            }
        }
        ctx.rt.after(STEP_PAUSE, MaintenanceTimer::DeletedTopics);
    }

    pub(super) fn on_segment_deleted(&mut self, ctx: &mut Context, segment: SegmentId) {
        let store = ctx.replicas.store();
        if store.status(segment).is_some() || store.is_missing(segment) {
            self.remove_replica(ctx, segment);
        }
    }

    /// Queues the removal of a replica that the metadata no longer references.
    pub(super) fn remove_replica(&mut self, ctx: &mut Context, segment: SegmentId) {
        self.waiting.insert(segment);
        self.start_removals(ctx);
    }

    /// Starts queued removals, up to [`REMOVALS_MAX`] at a time.
    pub(super) fn start_removals(&mut self, ctx: &mut Context) {
        if is_backing_off(ctx) {
            return;
        }
        while self.in_flight.len() < REMOVALS_MAX
            && let Some(segment) = self.waiting.pop_first()
        {
            let local = ctx.rt.config.node;
            // A later pass finds it again.
            if ask_if_witness(ctx, segment, local) {
                continue;
            }
            self.in_flight.insert(segment);
            // The store orders this after its pending operations on the replica.
            ctx.submit_to_store(MaintenanceIo::Remove(segment), store::Request::Delete { segment });
        }
    }

    pub(super) fn on_removed(
        &mut self,
        ctx: &mut Context,
        segment: SegmentId,
        result: Result<(), store::Error>,
    ) {
        self.in_flight.remove(&segment);
        match result {
            Ok(()) => {
                self.failures = 0;
                self.candidates.remove(&segment);
                if self.swept.remove(&segment) {
                    ctx.rt.log_maintenance(maintenance_config::LogEvent::OrphanRemoved { segment });
                }
            }
            // Without a valid `copy.meta` the replica may not be ours, so do not retry.
            Err(error @ store::Error::Damaged(_)) => {
                self.swept.remove(&segment);
                log_removal_failure(ctx, segment, &error);
            }
            Err(error) => {
                self.waiting.insert(segment);
                // Concurrent failures count as one round.
                if !is_backing_off(ctx) {
                    ctx.rt.after(REMOVAL_BACKOFF.delay(self.failures), MaintenanceTimer::RetryRemovals);
                    self.failures = self.failures.saturating_add(1);
                    // Log a persistent failure at exponentially growing intervals.
                    if self.failures.is_power_of_two() {
                        log_removal_failure(ctx, segment, &error);
                    }
                }
            }
        }
        self.start_removals(ctx);
    }
}

fn classify(meta: &Catalog, segment: SegmentId, status: Status) -> ReplicaClass {
    let vnode = meta.state_for(segment.range.topic);
    if vnode.is_staged(segment) {
        return ReplicaClass::Referenced;
    }
    if vnode.references_segment(segment) {
        // A prepared segment accepts no writes until it is activated.
        let has_records = matches!(status, Status::Present(extent) if extent.end > extent.base);
        return if has_records && vnode.segment(segment).is_none() {
            ReplicaClass::Unregistered
        } else {
            ReplicaClass::Referenced
        };
    }
    match status {
        Status::Unreadable => return ReplicaClass::Unreadable,
        // The store defers the removal of a replica that it has not loaded yet. A failed removal is retried.
        Status::Present(_) | Status::Creating | Status::MetaPending | Status::Deleting => {}
    }
    // Topic ids are never reused.
    if vnode.was_allocated(segment) || vnode.stored(segment.range.topic).is_none() {
        ReplicaClass::Removed
    } else {
        ReplicaClass::Unregistered
    }
}

fn names<'a>(segments: impl Iterator<Item = &'a SegmentId>) -> Vec<String> {
    segments.take(NAMES_MAX).map(ToString::to_string).collect()
}

/// Returns a fatal error if local replicas prove that the metadata was rolled back.
///
/// Migrating topics are exempt, because the local view of such a topic dates from when it left its old
/// vnode.
pub(crate) fn check_stale_metadata(ctx: &Context, only: Option<VnodeId>) -> Option<StopReason> {
    find_unregistered(&ctx.meta, only, ctx.replicas.store().replicas())
}

fn find_unregistered(
    meta: &Catalog,
    only: Option<VnodeId>,
    replicas: impl Iterator<Item = (SegmentId, Status)>,
) -> Option<StopReason> {
    let is_in_owning_vnode = |segment: &SegmentId| {
        let topic = segment.range.topic;
        let vnode = meta
            .owner_of(topic)
            .filter(|vnode| !meta.is_removed(*vnode) && meta.is_topic_loaded(topic))
            .filter(|vnode| only.is_none_or(|only| only == *vnode))
            .map(|vnode| meta.vnode_state(vnode));
        vnode.is_some_and(|state| state.stored(topic).is_some_and(|row| state.owns(&row.name)))
    };
    let unregistered =
        replicas.filter(|(segment, status)| classify(meta, *segment, *status) == ReplicaClass::Unregistered);
    let unregistered: Vec<SegmentId> =
        unregistered.map(|(segment, _)| segment).filter(is_in_owning_vnode).collect();
    let stop = StopReason::StaleMetadata { replicas: unregistered.len(), names: names(unregistered.iter()) };
    (!unregistered.is_empty()).then_some(stop)
}

/// Whether the configured policy allows deleting this orphan.
fn may_delete_orphan(ctx: &Context, segment: SegmentId) -> bool {
    match ctx.rt.config.orphans {
        // No data is left, and an operator who moved it away cannot remove its entry from the state log.
        _ if ctx.replicas.store().is_missing(segment) => true,
        OrphanPolicy::Delete => true,
        // This includes deleted topics that this process has seen in a snapshot or log entry.
        OrphanPolicy::Known => {
            let meta = &ctx.meta;
            let topic = segment.range.topic;
            (meta.owner_of(topic).is_some() || meta.has_tombstone(topic))
                && (is_below_range_start(ctx, segment) || is_left_by_compaction(ctx, segment))
        }
        OrphanPolicy::Report | OrphanPolicy::Off => false,
    }
}

/// Whether the replica starts below the range's first retained offset. If not, it may hold the records of
/// a segment that was sealed empty while this replica was missing.
fn is_below_range_start(ctx: &Context, segment: SegmentId) -> bool {
    let vnode = ctx.meta.state_for(segment.range.topic);
    let Some(end) = vnode.sealed_end_of(segment.range) else { return true };
    let first = vnode.segments_of(segment.range).next().map_or(end, |(_, entry)| entry.start);
    match ctx.replicas.store().status(segment) {
        Some(Status::Present(extent)) => extent.base < first,
        Some(Status::Deleting) | None => true,
        Some(Status::Creating | Status::MetaPending | Status::Unreadable) => false,
    }
}

/// Whether the orphan is a discarded replacement, or was itself replaced.
fn is_left_by_compaction(ctx: &Context, segment: SegmentId) -> bool {
    let Some(Status::Present(extent)) = ctx.replicas.local(segment) else { return false };
    segment.seq.revision() > 0 || ctx.meta.state_for(segment.range.topic).is_replaced(segment, extent.base)
}

/// Whether `topic` has a tombstone, or a vnode that passed the read barrier lists and owns it.
fn has_confirmed_owner(meta: &Catalog, unavailable: &SortedSet<VnodeId>, topic: TopicId) -> bool {
    meta.has_tombstone(topic)
        || meta.owner_of(topic).zip(meta.stored(topic)).is_some_and(|(vnode, row)| {
            !unavailable.contains(&vnode)
                && meta.vnode_for_name(&row.name) == vnode
                && meta.is_authoritative_for(vnode, &row.name)
        })
}

fn log_removal_failure(ctx: &mut Context, segment: SegmentId, error: &store::Error) {
    ctx.log(LogEvent::ReplicaDeleteFailed { segment, detail: error.to_string() });
}

fn is_backing_off(ctx: &Context) -> bool {
    ctx.rt.timers.deadline(MaintenanceTimer::RetryRemovals).is_some()
}
