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

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use metadata::vnode::Vnode;
use storage::store::{self, Status};
use types::{Instant, SegmentId, TopicId, VnodeId};

use crate::api::action::{LogEvent, StopReason};
use crate::api::config::OrphanPolicy;
use crate::api::maintenance_config;
use crate::maintenance::retention::STEP_PAUSE;
use crate::metadata::{BarrierPurpose, CLUSTER};
use crate::mutants::Mutant;
use crate::node::{Node, StoreWaiter};

/// Limit on concurrent removals, so that deleting a large topic does not delay appends.
const REMOVALS_MAX: usize = 64;
/// Initial backoff after a failed removal.
const RETRY_AFTER: Duration = Duration::from_secs(1);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);
/// Maximum number of replica names in a log event.
const NAMES_MAX: usize = 10;

/// The replica removal queue and the state of the orphan scan.
#[derive(Debug, Default)]
pub(crate) struct OrphanGc {
    /// Removals to start or retry.
    waiting: BTreeSet<SegmentId>,
    in_flight: BTreeSet<SegmentId>,
    /// No removal starts before this instant.
    pub(crate) retry_at: Option<Instant>,
    /// Consecutive failed rounds of removals.
    failures: u32,
    /// Removals that the orphan scan requested.
    swept: BTreeSet<SegmentId>,
    pass: Pass,
    /// Orphans found by the last pass.
    candidates: BTreeMap<SegmentId, Candidate>,
    /// The last pass was skipped and that has been logged.
    skip_logged: bool,
}

/// Progress of the orphan scan.
#[derive(Debug, Default)]
struct Pass {
    /// When the next step or pass is due. `None` until the node is serving.
    due: Option<Instant>,
    /// During the incremental scan: the last replica visited and the suspected orphans so far.
    scanning: Option<(SegmentId, BTreeSet<SegmentId>)>,
    /// During the read barrier: the suspected orphans and the ring version at its start.
    confirming: Option<(BTreeSet<SegmentId>, Option<u64>)>,
    /// The vnodes that the read barrier leaves out.
    unavailable: BTreeSet<VnodeId>,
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
    #[cfg(feature = "mutants")]
    pub(crate) fn waiting(&self) -> impl Iterator<Item = SegmentId> {
        self.waiting.iter().copied()
    }
}

impl Node {
    fn classify_replica(&self, segment: SegmentId, status: Status) -> ReplicaClass {
        classify(self.ctx.meta.state_for(segment.range.topic), segment, status)
    }

    /// Whether the replica is unreferenced and not already being removed.
    fn is_orphan(&self, segment: SegmentId) -> bool {
        // The store still tracks a replica whose files have vanished, and that record must be collected too.
        let gone = || self.ctx.store().is_missing(segment).then_some(Status::MetaPending);
        let status = self.ctx.local_replica(segment).or_else(gone);
        status.is_some_and(|status| self.classify_replica(segment, status) == ReplicaClass::Removed)
            && !self.orphans.is_removing(segment)
    }

    /// Returns a fatal error if local replicas prove that the metadata was rolled back.
    ///
    /// Migrating topics are exempt, because the local view of such a topic dates from when it left its old
    /// vnode.
    pub(crate) fn check_stale_metadata(&self, only: Option<VnodeId>) -> Option<StopReason> {
        let meta = &self.ctx.meta;
        let is_in_owning_vnode = |segment: &SegmentId| {
            let topic = segment.range.topic;
            let vnode = meta
                .owner_of(topic)
                .filter(|vnode| !meta.is_removed(*vnode) && meta.is_topic_loaded(topic))
                .filter(|vnode| only.is_none_or(|only| only == *vnode))
                .map(|vnode| meta.vnode_state(vnode));
            vnode.is_some_and(|state| state.topic(topic).is_some_and(|row| state.owns(&row.name)))
        };
        let replicas = self.ctx.store().replicas();
        let unregistered = replicas.filter(|(segment, status)| {
            self.classify_replica(*segment, *status) == ReplicaClass::Unregistered
        });
        let unregistered: Vec<SegmentId> =
            unregistered.map(|(segment, _)| segment).filter(is_in_owning_vnode).collect();
        let stop =
            StopReason::StaleMetadata { replicas: unregistered.len(), names: names(unregistered.iter()) };
        (!unregistered.is_empty()).then_some(stop)
    }

    /// Starts or continues a scan if one is due.
    pub(crate) fn tick_orphan_gc(&mut self) {
        let now = self.ctx.now;
        let off =
            self.ctx.config.orphans == OrphanPolicy::Off || self.ctx.config.has_mutant(Mutant::KeepOrphans);
        if off || !self.is_serving() || self.orphans.pass.confirming.is_some() {
            return;
        }
        let due = *self.orphans.pass.due.get_or_insert(now);
        if due > now {
            return;
        }
        let (after, mut removed) = match self.orphans.pass.scanning.take() {
            Some((after, found)) => (Some(after), found),
            None => (None, BTreeSet::new()),
        };
        let (store, limit) = (self.ctx.store(), self.ctx.config.scan_batch_max);
        let chunk: Vec<SegmentId> =
            store.replicas_after(after).map(|(segment, _)| segment).take(limit).collect();
        removed.extend(chunk.iter().filter(|segment| self.is_orphan(**segment)));
        if let Some(last) = chunk.get(limit - 1) {
            self.orphans.pass.scanning = Some((*last, removed));
            self.orphans.pass.due = Some(now.plus(STEP_PAUSE));
            return;
        }
        removed.extend(store.missing_replicas().filter(|segment| self.is_orphan(*segment)));
        self.orphans.pass.due = Some(now.plus(self.ctx.config.orphan_sweep.interval));
        if removed.is_empty() {
            return self.orphans.candidates.clear();
        }
        if self.ctx.config.has_mutant(Mutant::SweepCached) {
            return self.sweep_orphans(&removed);
        }
        let topology = self.ctx.meta.cluster().topology();
        let (vnodes, unavailable): (BTreeSet<VnodeId>, _) = topology
            .into_iter()
            .flat_map(|ring| ring.placements.keys().copied())
            .partition(|vnode| self.ctx.meta.is_loaded(*vnode) && !self.ctx.meta.lacks_quorum(*vnode));
        self.orphans.pass.unavailable = unavailable;
        self.orphans.pass.confirming = Some((removed, topology.map(|ring| ring.version)));
        self.ctx.start_read_barrier(BarrierPurpose::OrphanGc, std::iter::once(CLUSTER).chain(vnodes));
    }

    pub(crate) fn next_orphan_gc(&self) -> Option<Instant> {
        self.orphans.pass.due.filter(|_| self.orphans.pass.confirming.is_none())
    }

    /// Sweeps the suspected orphans if the read barrier succeeded and the ring is stable.
    pub(crate) fn on_orphan_barrier(&mut self, confirmed: bool) {
        let Some((mut suspects, version)) = self.orphans.pass.confirming.take() else { return };
        let topology = self.ctx.meta.cluster().topology();
        let detail = if !confirmed {
            "the read barrier failed on at least one vnode"
        } else if topology.map(|ring| ring.version) != version {
            "the ring changed during the scan"
        } else if topology.is_some_and(|ring| ring.pending.is_some()) {
            "a ring change is in progress"
        } else if !self.orphans.pass.unavailable.is_empty() {
            suspects.retain(|segment| self.has_confirmed_owner(segment.range.topic));
            self.sweep_orphans(&suspects);
            "a vnode is unavailable, so replicas that may belong to it are kept"
        } else if !self.ctx.meta.covers_ring() {
            "topics are migrating between vnodes"
        } else {
            self.orphans.skip_logged = false;
            return self.sweep_orphans(&suspects);
        };
        if !std::mem::replace(&mut self.orphans.skip_logged, true) {
            self.ctx.log_maintenance(maintenance_config::LogEvent::OrphanSweepSkipped { detail });
        }
    }

    /// Whether `topic` has a tombstone, or a vnode that passed the read barrier lists and owns it.
    fn has_confirmed_owner(&self, topic: TopicId) -> bool {
        let meta = &self.ctx.meta;
        meta.has_tombstone(topic)
            || meta.owner_of(topic).zip(meta.state_for(topic).topic(topic)).is_some_and(|(vnode, row)| {
                !self.orphans.pass.unavailable.contains(&vnode)
                    && meta.vnode_for_name(&row.name) == vnode
                    && meta.is_authoritative_for(vnode, &row.name)
            })
    }

    /// Logs new orphans and removes those whose grace period has passed.
    fn sweep_orphans(&mut self, suspects: &BTreeSet<SegmentId>) {
        let (now, config) = (self.ctx.now, self.ctx.config.orphan_sweep.clone());
        let orphans: BTreeSet<SegmentId> =
            suspects.iter().copied().filter(|segment| self.is_orphan(*segment)).collect();
        let previous = std::mem::take(&mut self.orphans.candidates);
        let is_new = orphans.iter().any(|segment| !previous.contains_key(segment));
        if is_new {
            let removing = orphans.iter().all(|segment| self.may_delete_orphan(*segment));
            let (replicas, names) = (orphans.len(), names(orphans.iter()));
            self.ctx.log(LogEvent::OrphansFound { replicas, names, removing });
        }
        let candidate = |segment: &SegmentId| {
            let before = previous.get(segment).copied().unwrap_or(Candidate { since: now, passes: 0 });
            Candidate { passes: before.passes.saturating_add(1), ..before }
        };
        let mut candidates: Vec<(SegmentId, Candidate)> =
            orphans.iter().map(|segment| (*segment, candidate(segment))).collect();
        // Deletable orphans sort first, so that retained ones cannot fill the tracking limit.
        candidates.sort_by_key(|(segment, candidate)| {
            (!self.may_delete_orphan(*segment), candidate.since, *segment)
        });
        candidates.truncate(config.tracked_max.max(1));
        let skip_grace = self.ctx.config.has_mutant(Mutant::SweepWithoutGrace);
        let is_due = |(_, candidate): &&(SegmentId, Candidate)| {
            (candidate.passes >= config.passes_min && now.since(candidate.since) >= config.min_age)
                || skip_grace
        };
        let due = candidates.iter().filter(is_due).map(|(segment, _)| *segment);
        let due: Vec<SegmentId> =
            due.filter(|segment| self.may_delete_orphan(*segment)).take(config.removals_max.max(1)).collect();
        // Do not report a removal for a replica whose files had already vanished.
        let on_disk = due.iter().filter(|segment| self.ctx.local_replica(**segment).is_some());
        self.orphans.swept.extend(on_disk);
        self.orphans.waiting.extend(due);
        self.orphans.candidates = candidates.into_iter().collect();
        self.start_replica_removals();
    }

    /// Whether the configured policy allows deleting this orphan.
    fn may_delete_orphan(&self, segment: SegmentId) -> bool {
        match self.ctx.config.orphans {
            OrphanPolicy::Delete => true,
            // This includes deleted topics that this process has seen in a snapshot or log entry.
            OrphanPolicy::Known => {
                let (meta, topic) = (&self.ctx.meta, segment.range.topic);
                (meta.owner_of(topic).is_some() || meta.has_tombstone(topic))
                    && self.is_below_range_start(segment)
            }
            OrphanPolicy::Report | OrphanPolicy::Off => false,
        }
    }

    /// Whether the replica starts below the range's first retained offset. If not, it may hold the records of
    /// a segment that was sealed empty while this replica was missing.
    fn is_below_range_start(&self, segment: SegmentId) -> bool {
        let vnode = self.ctx.meta.state_for(segment.range.topic);
        let Some(range) = vnode.range(segment.range) else { return true };
        let first =
            vnode.segments_of(segment.range).next().map_or(range.sealed_end, |(_, entry)| entry.start);
        match self.ctx.local_replica(segment) {
            Some(Status::Present(extent)) => extent.base < first,
            Some(Status::Deleting) | None => true,
            Some(Status::Creating | Status::MetaPending | Status::Unreadable) => false,
        }
    }

    /// Queues the removal of a replica that the metadata no longer references.
    pub(crate) fn remove_replica(&mut self, segment: SegmentId) {
        self.orphans.waiting.insert(segment);
        self.start_replica_removals();
    }

    /// Starts queued removals, up to [`REMOVALS_MAX`] at a time.
    pub(crate) fn start_replica_removals(&mut self) {
        if self.orphans.retry_at.is_some_and(|at| at > self.ctx.now) {
            return;
        }
        self.orphans.retry_at = None;
        while self.orphans.in_flight.len() < REMOVALS_MAX
            && let Some(segment) = self.orphans.waiting.pop_first()
        {
            self.orphans.in_flight.insert(segment);
            // The store orders this after its pending operations on the replica.
            self.ctx.submit_to_store(StoreWaiter::Delete(segment), store::Request::Delete { segment });
        }
    }

    pub(crate) fn on_replica_removed(&mut self, segment: SegmentId, result: Result<(), store::Error>) {
        self.orphans.in_flight.remove(&segment);
        match result {
            Ok(()) => {
                self.orphans.failures = 0;
                self.orphans.candidates.remove(&segment);
                self.scrub.forget(segment);
                if self.orphans.swept.remove(&segment) {
                    self.ctx.log_maintenance(maintenance_config::LogEvent::OrphanRemoved { segment });
                }
            }
            // Without a valid `copy.meta` the replica may not be ours, so do not retry.
            Err(error @ store::Error::Damaged(_)) => {
                self.orphans.swept.remove(&segment);
                self.log_removal_failure(segment, &error);
            }
            Err(error) => {
                self.orphans.waiting.insert(segment);
                // Concurrent failures count as one round.
                if self.orphans.retry_at.is_none() {
                    self.orphans.failures = self.orphans.failures.saturating_add(1);
                    let pause = RETRY_AFTER.saturating_mul(self.orphans.failures).min(RETRY_AFTER_MAX);
                    self.orphans.retry_at = Some(self.ctx.now.plus(pause));
                    // Log a persistent failure at exponentially growing intervals.
                    if self.orphans.failures.is_power_of_two() {
                        self.log_removal_failure(segment, &error);
                    }
                }
            }
        }
        self.start_replica_removals();
    }

    /// Removes the replica of a segment that a previous process prepared, if it is empty. Records in it mean
    /// that the segment was used and the metadata is stale.
    pub(crate) fn on_unused_replica_inspected(&mut self, segment: SegmentId, reply: &store::Reply) {
        if matches!(reply, store::Reply::Inspected(extent) if extent.end > extent.base) {
            let detail = "the replica holds records that are newer than the metadata";
            return self.ctx.log(LogEvent::ReplicaDeleteFailed { segment, detail: detail.to_owned() });
        }
        if matches!(reply, store::Reply::Inspected(_)) {
            self.remove_replica(segment);
        }
    }

    fn log_removal_failure(&mut self, segment: SegmentId, error: &store::Error) {
        self.ctx.log(LogEvent::ReplicaDeleteFailed { segment, detail: error.to_string() });
    }

    /// Counts unreferenced local replicas, including those being removed, with a full scan.
    #[cfg(any(test, feature = "mutants"))]
    #[must_use]
    pub fn count_orphan_replicas(&self) -> usize {
        let is_referenced = |segment: SegmentId| self.ctx.meta.contains_segment(segment);
        self.ctx.store().replicas().filter(|(segment, _)| !is_referenced(*segment)).count()
    }
}

fn classify(vnode: &Vnode, segment: SegmentId, status: Status) -> ReplicaClass {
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
    match vnode.range(segment.range) {
        Some(range) if segment.seq >= range.next_segment_seq => ReplicaClass::Unregistered,
        // Ranges are deleted only with their topic, and topic ids are never reused.
        None if vnode.topic(segment.range.topic).is_some() => ReplicaClass::Unregistered,
        Some(_) | None => ReplicaClass::Removed,
    }
}

fn names<'a>(segments: impl Iterator<Item = &'a SegmentId>) -> Vec<String> {
    segments.take(NAMES_MAX).map(ToString::to_string).collect()
}
