//! Automatic failover and repair: seals segments whose primary is lost, and restores the replicas of sealed
//! segments.
//!
//! This module schedules the work, limits its concurrency and routes replies. `failover` seals a segment,
//! `sealed_segment` repairs one, `backfill` copies records between replicas, and `patch` replaces single
//! corrupt batches. The protocol decisions are in `core/replication`.
//!
//! All work is derived from the metadata and from replica replies. No state has to survive a restart, and it
//! is safe to repeat the work or run it on two nodes at once.
//!
//! - A vnode's leader checks its segments every few seconds, and shortly after a peer disconnects.
//! - A primary that cannot seal its own segment cleanly runs the failover itself.
//! - A failing segment does not block the others.

mod backfill;
mod balance;
mod failover;
mod log_event;
mod log_throttle;
mod pass;
mod patch;
mod quorum;
mod scan;
mod sealed_segment;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use replication::status::ReplicaStatus;
use storage::store;
use types::{Instant, NodeId, Offset, SegmentId, VnodeId};

use crate::api::action;
use crate::node::{Node, StoreWaiter};
use crate::replica::ReplicaResponse;

pub(crate) use failover::SealProgress;
pub use log_event::{Failure, RepairLogEvent};

/// Maximum number of concurrent failover seals.
const SEALS_MAX: usize = 64;
/// Maximum number of segments being checked or repaired at once.
pub(crate) const REPAIRS_MAX: usize = 16;
/// Maximum number of queued segments. The next pass finds the rest.
const REPAIR_QUEUE_MAX: usize = 8_192;
/// How long a primary may be disconnected before its segments fail over. A live peer reconnects within 100
/// ms.
const FAILOVER_DELAY: Duration = Duration::from_millis(150);
/// The failover delay for a primary that has not connected since this node started.
const STARTUP_FAILOVER_DELAY: Duration = Duration::from_secs(10);
const PASS_INTERVAL: Duration = Duration::from_secs(5);

/// All failover and repair work in progress.
#[derive(Debug, Default)]
pub(crate) struct RepairManager {
    seals: BTreeMap<SegmentId, failover::SealJob>,
    /// Seals waiting for a free slot.
    queued_seals: BTreeMap<SegmentId, action::SealCause>,
    /// Failed seals waiting to be retried.
    seal_retries: BTreeMap<SegmentId, failover::SealRetry>,
    jobs: BTreeMap<SegmentId, sealed_segment::RepairJob>,
    /// Segments waiting to be checked, in FIFO order.
    queue: VecDeque<SegmentId>,
    /// Segments of locally led vnodes whose reachable replicas were all found complete.
    healthy: BTreeSet<SegmentId>,
    /// The ring version and locally led vnodes at the last pass. `None` during a ring change.
    led_vnodes: Option<(u64, Vec<VnodeId>)>,
    /// Segments that had too few complete replicas at their last check, and since when.
    under_replicated: BTreeMap<SegmentId, Instant>,
    /// Replica moves to emptier nodes, planned by the last pass.
    moves: BTreeMap<SegmentId, placement::balance::Move>,
    backfills: BTreeMap<u64, backfill::Backfill>,
    patches: patch::Patches,
    /// When to seal the open segments in which a read has found corruption.
    quarantine_check_at: Option<Instant>,
    /// In-flight replica requests.
    requests: BTreeMap<u64, RequestPurpose>,
    next_id: u64,
    /// When each disconnected peer was lost.
    disconnected: BTreeMap<NodeId, Instant>,
    /// When to check next for segments whose primary is disconnected.
    failover_check_at: Option<Instant>,
    pass_at: Instant,
    /// The current pass's scan, if it is unfinished.
    scan: Option<scan::Scan>,
    serving_since: Option<Instant>,
    /// The last segment that the previous scan could queue.
    scan_cursor: Option<SegmentId>,
    /// The last healthy segment that was picked for a periodic recheck.
    recheck_cursor: Option<SegmentId>,
    log_throttle: log_throttle::LogThrottle,
    quorums: quorum::QuorumChecks,
    /// Rate limit: repair reads wait until this time.
    pub(crate) throttled_until: Instant,
}

/// Why a request was sent to a replica.
#[derive(Clone, Copy, Debug)]
enum RequestPurpose {
    /// Fences or creates a replica during failover.
    Fence { segment: SegmentId, job: u64, round: u32, node: NodeId },
    /// Reads at the end of a fenced, corrupt replica, to learn whether that is its true end.
    EndCheck { segment: SegmentId, job: u64, round: u32, node: NodeId, status: ReplicaStatus },
    /// One step of patching the local replica.
    Patch { segment: SegmentId },
    /// Inspects a replica at the start of a repair.
    Probe { segment: SegmentId, job: u64, node: NodeId },
    /// Verifies a remaining replica before another is removed.
    Verify { segment: SegmentId, job: u64, node: NodeId },
    /// Checks that a replica is complete before records of its segment are acknowledged.
    QuorumCheck { segment: SegmentId, node: NodeId },
    /// One step of repairing a replica.
    RepairStep { segment: SegmentId, job: u64 },
    /// Reads from a backfill's source.
    BackfillRead { backfill: u64 },
    /// Appends to a backfill's target.
    BackfillAppend { backfill: u64, end: Offset },
    /// Inspects the target after a backfill.
    BackfillInspect { backfill: u64 },
    /// Quarantines a corrupt replica.
    Quarantine { segment: SegmentId },
    /// Deletes a replica that has left the replica set.
    Delete { segment: SegmentId, node: NodeId },
}

impl RepairManager {
    /// The number of segments whose seal failed and is waiting for a retry.
    pub(crate) fn unavailable(&self) -> usize {
        self.seal_retries.len()
    }

    /// The number of sealed segments of locally led vnodes that have too few complete replicas.
    pub(crate) fn under_replicated(&self) -> usize {
        self.under_replicated.len()
    }

    /// The number of segments being checked or repaired, or queued for it.
    pub(crate) fn repairing(&self) -> usize {
        self.jobs.len() + self.queue.len()
    }

    fn allocate_id(&mut self) -> u64 {
        self.next_id += 1;
        self.next_id
    }
}

impl Node {
    /// Sends a request to the replica on `node`. `bulk` requests yield to foreground traffic.
    fn send_repair_request(
        &mut self,
        node: NodeId,
        purpose: RequestPurpose,
        bulk: bool,
        request: store::Request,
    ) {
        let request_id = self.repair.allocate_id();
        self.repair.requests.insert(request_id, purpose);
        self.ctx.request_replica(node, StoreWaiter::Repair { step: request_id, bulk }, request);
    }

    /// Dispatches a replica's reply or RPC failure.
    pub(crate) fn on_repair_reply(&mut self, request_id: u64, reply: ReplicaResponse) {
        let Some(purpose) = self.repair.requests.remove(&request_id) else { return };
        match purpose {
            RequestPurpose::Fence { segment, job, round, node } => {
                self.on_failover_fence_reply((segment, job), round, node, reply)
            }
            RequestPurpose::EndCheck { segment, job, round, node, status } => {
                self.on_failover_end_checked((segment, job), round, (node, status), &reply)
            }
            RequestPurpose::Patch { segment } => self.on_patch_reply(segment, reply),
            RequestPurpose::Probe { segment, job, node } => {
                self.on_repair_probe_reply((segment, job), node, reply)
            }
            RequestPurpose::Verify { segment, job, node } => {
                self.on_repair_verify_reply((segment, job), node, &reply)
            }
            RequestPurpose::QuorumCheck { segment, node } => {
                self.on_quorum_check_reply(segment, node, &reply)
            }
            RequestPurpose::RepairStep { segment, job } => self.on_repair_step_reply((segment, job), reply),
            RequestPurpose::BackfillRead { backfill } => self.on_backfill_read(backfill, reply),
            RequestPurpose::BackfillAppend { backfill, end } => {
                self.on_backfill_appended(backfill, end, reply)
            }
            RequestPurpose::BackfillInspect { backfill } => self.on_backfill_inspected(backfill, reply),
            RequestPurpose::Quarantine { segment } => self.on_quarantine_reply(segment, &reply),
            RequestPurpose::Delete { segment, node } => {
                self.on_dropped_replica_deleted(segment, node, &reply)
            }
        }
    }

    /// Called when a peer connects or disconnects.
    pub(crate) fn repair_on_connection_change(&mut self, node: NodeId, connected: bool) {
        if connected {
            self.repair.disconnected.remove(&node);
            self.expedite_seal_retries();
            // The peer may have lost data, so recheck its segments.
            let meta = &self.ctx.meta;
            let has_replica = |segment: &SegmentId| {
                meta.state_for(segment.range.topic)
                    .segment(*segment)
                    .is_some_and(|entry| entry.replicas.contains(&node))
            };
            self.repair.healthy.retain(|segment| !has_replica(segment));
            return;
        }
        self.repair.disconnected.entry(node).or_insert(self.ctx.now);
        self.repair.failover_check_at.get_or_insert(self.ctx.now.plus(FAILOVER_DELAY));
    }

    /// Called when this node becomes a vnode's leader. Primaries may have failed while the vnode had no
    /// leader to commit their seals.
    pub(crate) fn repair_on_became_leader(&mut self) {
        self.expedite_seal_retries();
        if !self.repair.disconnected.is_empty() {
            self.repair.failover_check_at = Some(self.ctx.now);
        }
    }

    pub(crate) fn tick_repair(&mut self) {
        if !self.is_serving() {
            return;
        }
        let now = self.ctx.now;
        self.repair.serving_since.get_or_insert(now);
        self.tick_failover_seals();
        self.resume_throttled_backfills();
        self.resume_throttled_patches();
        if self.repair.quarantine_check_at.take().is_some() {
            self.seal_quarantined_segments();
        }
        if self.repair.failover_check_at.is_some_and(|at| at <= now) {
            let lost_at = self.repair.disconnected.values().map(|since| since.plus(FAILOVER_DELAY));
            self.repair.failover_check_at = lost_at.filter(|at| *at > now).min();
            self.fail_over_lost_primaries();
        }
        if self.repair.pass_at <= now {
            self.repair.pass_at = now.plus(PASS_INTERVAL);
            self.start_repair_pass();
        }
        self.step_repair_scan();
    }

    pub(crate) fn next_repair_deadline(&self) -> Option<Instant> {
        let repairs = &self.repair;
        // A single node has nothing to repair from.
        let had_peers = self.has_other_nodes() || self.ctx.meta.cluster().has_removed_nodes();
        let pass = had_peers.then_some(repairs.pass_at);
        let is_throttled = repairs.patches.is_throttled()
            || repairs.backfills.values().any(backfill::Backfill::is_throttled);
        let throttle = is_throttled.then_some(repairs.throttled_until);
        let scan = repairs.scan.as_ref().map(scan::Scan::due);
        Instant::earliest([
            self.next_failover_deadline(),
            pass,
            scan,
            throttle,
            repairs.quarantine_check_at,
            repairs.failover_check_at,
        ])
        .filter(|_| self.is_serving())
    }

    /// Whether the cluster has other nodes. A removed node counts while it is connected, because it may have
    /// opened a segment before learning of its removal.
    pub(crate) fn has_other_nodes(&self) -> bool {
        self.ctx.meta.cluster().nodes().nth(1).is_some() || self.ctx.liveness.unregistered().next().is_some()
    }
}
