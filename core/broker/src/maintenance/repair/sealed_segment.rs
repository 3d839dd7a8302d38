//! Repairs the replicas of one sealed segment.
//!
//! A job inspects every replica and repairs those that it can in place. It then replaces replicas that are
//! unrepairable or on lost or draining nodes, commits the new replica set, and only after that deletes the
//! replicas that are no longer needed.
//!
//! Invariants:
//! - A node joins the replica set only with a complete replica.
//! - A replica that is or may be complete leaves only when all remaining ones are complete and meet the
//!   replication factor.
//! - An incomplete replica leaves only when a verified, complete one remains.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use metadata::vnode::{SegmentState, SetSegmentReplicas};
use placement::balance::Move;
use placement::rank::Item;
use placement::repair as placement_repair;
use replication::repair::{Diagnosis, Failure, Repair, RepairAction, RepairReply, SealedExtent};
use replication::sealing::BackfillResult;
use storage::store::{self, Error, Reply};
use types::{Instant, NodeId, SegmentId, Term, VnodeId};

use super::backfill::{Backfill, BackfillPurpose};
use super::failover::replica_status;
use super::log_throttle::ThrottleKey;
use super::{REPAIR_QUEUE_MAX, REPAIRS_MAX, RepairLogEvent, RequestPurpose};
use crate::api::maintenance_config::{self, ScrubResult};
use crate::api::trace::TraceEvent;
use crate::metadata::MetadataError;
use crate::mutants::Mutant;
use crate::node::Node;
use crate::replica::ReplicaResponse;
use crate::write::range_writer::EPOCH_FIRST;

/// How many nodes outside the replica set each job probes for stray replicas.
const STRAY_PROBES_MAX: usize = 8;
/// Once a segment has been under-replicated for this long, a replica that keeps failing is moved to another
/// node.
const REPLACE_FAILING_AFTER: Duration = Duration::from_secs(30);

/// The check and repair of one segment.
#[derive(Debug)]
pub(super) struct RepairJob {
    number: u64,
    started_at: Instant,
    /// The vnode and term when the job started. Its findings are valid only in that term.
    leadership: Option<(VnodeId, Term)>,
    expected: SealedExtent,
    /// The replica set when the job started.
    replicas: Vec<NodeId>,
    /// Nodes that have not yet replied.
    awaiting: BTreeSet<NodeId>,
    conditions: BTreeMap<NodeId, Condition>,
    /// Nodes outside the set that have a replica, because it was moved while they were down or was never
    /// added.
    strays: BTreeSet<NodeId>,
    /// Replicas that were read in full and match the metadata.
    verified: BTreeSet<NodeId>,
    /// Replicas to repair, one at a time.
    targets: VecDeque<NodeId>,
    /// The replica being repaired.
    current: Option<(NodeId, Repair)>,
    /// Whether the current repair created the replica or copied records to it.
    backfilled: bool,
    /// Broken replicas that have been queued for an in-place rebuild.
    rebuilt: BTreeSet<NodeId>,
    /// Nodes already tried as replacements, successfully or not.
    tried: BTreeSet<NodeId>,
    /// A balancing move, made only if all replicas are healthy.
    planned_move: Option<Move>,
    /// The replica set being committed to the metadata.
    proposed_set: Option<Vec<NodeId>>,
}

/// What a job has learned about a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Complete,
    /// Can be completed in place.
    Repairable,
    /// Corrupt, but can be rebuilt in place.
    Damaged,
    /// Must be replaced.
    Broken,
    Unreachable,
    /// Could not be checked or repaired in this job.
    Failed,
}

impl RepairJob {
    fn is(&self, node: NodeId, condition: Condition) -> bool {
        self.conditions.get(&node) == Some(&condition)
    }

    fn complete_count(&self) -> usize {
        self.conditions.values().filter(|condition| **condition == Condition::Complete).count()
    }

    fn complete_in_set(&self) -> usize {
        self.replicas.iter().filter(|node| self.is(**node, Condition::Complete)).count()
    }

    /// Queues one in-place rebuild for broken replicas that have no replacement, since a full disk may have
    /// space again. Returns whether any were queued.
    fn queue_rebuilds<'a>(&mut self, broken: impl Iterator<Item = &'a NodeId>) -> bool {
        self.targets = broken.copied().filter(|node| self.rebuilt.insert(*node)).collect();
        !self.targets.is_empty()
    }

    /// Backfill sources, complete replicas first. A damaged replica is the last resort: every frame is
    /// checksummed in transit, and a read that failed may succeed now.
    fn sources(&self, target: NodeId) -> Vec<NodeId> {
        let others = || self.conditions.keys().copied().filter(move |node| *node != target);
        let best_first = [Condition::Complete, Condition::Repairable, Condition::Failed, Condition::Damaged];
        best_first
            .into_iter()
            .flat_map(|condition| others().filter(move |node| self.is(*node, condition)))
            .collect()
    }
}

impl Node {
    /// Queues a segment for checking, if this node leads its vnode.
    pub(super) fn enqueue_repair(&mut self, segment: SegmentId) {
        self.repair.healthy.remove(&segment);
        if self.leads_segment(segment) && self.has_other_nodes() && self.repair.queue.len() < REPAIR_QUEUE_MAX
        {
            self.repair.queue.push_back(segment);
            self.start_queued_repairs();
        }
    }

    /// Starts queued jobs up to the concurrency limit.
    pub(super) fn start_queued_repairs(&mut self) {
        while self.repair.jobs.len() < REPAIRS_MAX
            && let Some(segment) = self.repair.queue.pop_front()
        {
            self.start_repair(segment);
        }
    }

    fn start_repair(&mut self, segment: SegmentId) {
        let entry = self.ctx.meta.state_for(segment.range.topic).segment(segment);
        let Some(entry) = entry.filter(|_| !self.repair.jobs.contains_key(&segment)) else { return };
        let SegmentState::Sealed(sealed) = entry.state else { return };
        let (base, replicas) = (entry.start, entry.replicas.clone());
        let expected = SealedExtent { base, end: base.plus(sealed.length), bytes: sealed.byte_size };
        let number = self.repair.allocate_id();
        let others = self.stray_probe_targets(&replicas, number);
        let job = RepairJob {
            started_at: self.ctx.now,
            number,
            leadership: self.ctx.topic_leadership(segment.range.topic),
            expected,
            awaiting: replicas.iter().chain(&others).copied().collect(),
            replicas: replicas.clone(),
            conditions: BTreeMap::new(),
            strays: BTreeSet::new(),
            verified: BTreeSet::new(),
            targets: VecDeque::new(),
            current: None,
            backfilled: false,
            rebuilt: BTreeSet::new(),
            tried: BTreeSet::new(),
            proposed_set: None,
            planned_move: self.repair.moves.remove(&segment),
        };
        self.repair.jobs.insert(segment, job);
        for node in replicas.into_iter().chain(others) {
            let purpose = RequestPurpose::Probe { segment, job: number, node };
            self.send_repair_request(node, purpose, true, store::Request::Inspect { segment });
        }
    }

    /// A rotating subset of the connected nodes outside the set, so that all are eventually probed for stray
    /// replicas.
    fn stray_probe_targets(&self, replicas: &[NodeId], number: u64) -> Vec<NodeId> {
        let nodes = self.ctx.meta.cluster().nodes().map(|(node, _)| node);
        let others: Vec<NodeId> =
            nodes.filter(|node| !replicas.contains(node) && self.ctx.liveness.is_up(*node)).collect();
        let count = others.len() as u64;
        let rotation = number.checked_rem(count).unwrap_or_default();
        let skip = usize::try_from(rotation).unwrap_or_default();
        others.iter().cycle().skip(skip).take(others.len().min(STRAY_PROBES_MAX)).copied().collect()
    }

    /// Whether the running job has verified this replica, and may therefore remove others.
    #[cfg(feature = "mutants")]
    #[must_use]
    pub fn has_verified_replica(&self, segment: SegmentId, node: NodeId) -> bool {
        self.repair.jobs.get(&segment).is_some_and(|job| job.verified.contains(&node))
    }

    fn repair_job(&mut self, (segment, number): (SegmentId, u64)) -> Option<&mut RepairJob> {
        self.repair.jobs.get_mut(&segment).filter(|job| job.number == number)
    }

    pub(super) fn on_repair_probe_reply(
        &mut self,
        key: (SegmentId, u64),
        node: NodeId,
        reply: ReplicaResponse,
    ) {
        let Some(job) = self.repair_job(key) else { return };
        let exists = matches!(reply, ReplicaResponse::Store(Reply::Inspected(_)));
        let condition = match reply {
            ReplicaResponse::Store(Reply::Inspected(extent)) => {
                match job.expected.diagnose(&replica_status(&extent)) {
                    Diagnosis::Complete => Condition::Complete,
                    Diagnosis::Seal | Diagnosis::Verify | Diagnosis::Backfill => Condition::Repairable,
                    Diagnosis::Rebuild => Condition::Damaged,
                    Diagnosis::Replace | Diagnosis::Inconsistent => Condition::Broken,
                }
            }
            ReplicaResponse::Store(Reply::Failed(Error::NoSuchSegment)) => Condition::Repairable,
            ReplicaResponse::Store(Reply::Failed(Error::Damaged(_))) => Condition::Damaged,
            ReplicaResponse::Store(Reply::Failed(Error::Quarantined(_))) => Condition::Broken,
            ReplicaResponse::Store(_) => Condition::Failed,
            ReplicaResponse::Unreachable | ReplicaResponse::NoReply => Condition::Unreachable,
        };
        job.awaiting.remove(&node);
        if job.replicas.contains(&node) {
            job.conditions.insert(node, condition);
        } else if exists {
            job.strays.insert(node);
        }
        if job.replicas.contains(&node) && matches!(condition, Condition::Repairable | Condition::Damaged) {
            job.targets.push_back(node);
        }
        if job.awaiting.is_empty() {
            self.repair_next_replica(key);
        }
    }

    /// Repairs the next target, or chooses the new replica set if none is left.
    fn repair_next_replica(&mut self, key: (SegmentId, u64)) {
        let segment = key.0;
        let current_set =
            self.ctx.meta.state_for(segment.range.topic).segment(segment).map(|entry| entry.replicas.clone());
        let Some(job) = self.repair_job(key) else { return };
        // The replica set changed concurrently, or the segment was deleted.
        if current_set.as_ref() != Some(&job.replicas) {
            return self.finish_repair(segment, false);
        }
        let Some(target) = job.targets.pop_front() else { return self.choose_replica_set(key) };
        // Reads prefer the first replica, so reorder the set before deleting that one for a rebuild.
        if job.is(target, Condition::Damaged)
            && job.replicas.first() == Some(&target)
            && job.complete_count() > 0
        {
            let mut set = job.replicas.clone();
            set.sort_by_key(|node| !job.is(*node, Condition::Complete));
            return self.propose_replica_set(key, set);
        }
        let sources = job.sources(target);
        let repair = Repair::new(job.expected, target, sources, EPOCH_FIRST.next());
        let mut repair = if job.rebuilt.contains(&target) { repair.rebuild_in_place() } else { repair };
        let action = repair.start();
        job.current = Some((target, repair));
        job.backfilled = false;
        self.run_repair_action(key, action);
    }

    fn run_repair_action(&mut self, key: (SegmentId, u64), action: RepairAction) {
        let (segment, number) = key;
        let purpose = RequestPurpose::RepairStep { segment, job: number };
        let Some(job) = self.repair_job(key) else { return };
        match action {
            RepairAction::Fence { node, epoch } => {
                self.send_repair_request(node, purpose, true, store::Request::Fence { segment, epoch });
            }
            RepairAction::Create { node, epoch } => {
                job.backfilled = true;
                let request = self.create_replica_request(segment, epoch, true);
                self.send_repair_request(node, purpose, true, request);
            }
            RepairAction::Remove { node } => {
                self.send_repair_request(node, purpose, true, store::Request::Delete { segment })
            }
            RepairAction::Verify { node } => {
                self.send_repair_request(node, purpose, true, store::Request::Verify { segment })
            }
            RepairAction::Seal { node } => {
                let expected = job.expected;
                let truncate = self.ctx.config.has_mutant(Mutant::TrimBelowSeal);
                let (end, at) = (if truncate { expected.base } else { expected.end }, self.ctx.wall);
                self.send_repair_request(node, purpose, true, store::Request::Seal { segment, end, at });
            }
            RepairAction::Backfill { from, to, at, epoch } => {
                job.backfilled = true;
                let end = job.expected.end;
                let purpose = BackfillPurpose::Repair { job: number };
                self.start_backfill(Backfill::new(segment, purpose, (from, to), (at, end), epoch));
            }
            RepairAction::Complete => self.on_replica_repair_finished(key, None),
            RepairAction::Failed(failure) => self.on_replica_repair_finished(key, Some(failure)),
        }
    }

    pub(super) fn on_repair_step_reply(&mut self, key: (SegmentId, u64), reply: ReplicaResponse) {
        let local = self.ctx.config.node;
        let Some(job) = self.repair_job(key) else { return };
        let expected = job.expected;
        // Other nodes start patching when they send such a reply.
        if matches!(&reply, ReplicaResponse::Store(Reply::Verified(report)) if report.damage.is_some())
            && job.current.as_ref().is_some_and(|(_, repair)| repair.verifying() == Some(local))
        {
            self.patch_replica(key.0);
        }
        self.advance_repair(key, to_repair_reply(reply, expected));
    }

    pub(super) fn on_repair_backfilled(&mut self, segment: SegmentId, number: u64, result: BackfillResult) {
        let reply = match result {
            BackfillResult::Complete(status) => RepairReply::Status(status),
            BackfillResult::SourceFailed => RepairReply::SourceFailed,
            BackfillResult::TargetFailed => RepairReply::NoReply,
            BackfillResult::Refused { epoch } => RepairReply::Refused { epoch },
        };
        self.advance_repair((segment, number), reply);
    }

    fn advance_repair(&mut self, key: (SegmentId, u64), reply: RepairReply) {
        let Some((_, repair)) = self.repair_job(key).and_then(|job| job.current.as_mut()) else { return };
        let action = repair.on_reply(reply);
        self.run_repair_action(key, action);
    }

    fn on_replica_repair_finished(&mut self, key: (SegmentId, u64), failure: Option<Failure>) {
        let segment = key.0;
        let is_overdue = self.is_repair_overdue(segment);
        let Some(job) = self.repair_job(key) else { return };
        let Some((node, _)) = job.current.take() else { return };
        let condition = match failure {
            None => Condition::Complete,
            Some(Failure::OutOfService | Failure::Inconsistent) => Condition::Broken,
            // Stay `Damaged`, so that the replica does not become a preferred source.
            Some(Failure::NoSource | Failure::Target) if job.is(node, Condition::Damaged) => {
                Condition::Damaged
            }
            Some(Failure::NoSource | Failure::Target) => Condition::Failed,
        };
        let was_damaged = job.conditions.insert(node, condition) == Some(Condition::Damaged);
        let RepairJob { backfilled, started_at, expected, .. } = *job;
        // Corrupt replicas first get time to patch each other.
        let is_unrepairable = failure == Some(Failure::NoSource)
            && is_overdue
            && job
                .conditions
                .values()
                .all(|condition| matches!(condition, Condition::Damaged | Condition::Broken));
        if was_damaged || backfilled || failure.is_some() {
            let (records, elapsed) = (expected.end.since(expected.base), self.ctx.now.since(started_at));
            self.ctx.trace(|| TraceEvent::Repaired {
                segment,
                records,
                bytes: expected.bytes,
                elapsed,
                failure,
            });
        }
        if was_damaged && (failure.is_none() || is_unrepairable) {
            let result = if is_unrepairable { ScrubResult::Unrepairable } else { ScrubResult::Repaired };
            self.ctx.log_maintenance(maintenance_config::LogEvent::Scrubbed { segment, result });
        }
        match failure {
            None if backfilled => self.log_repair_event(RepairLogEvent::Repaired { segment, node }),
            None => {}
            Some(failure) => {
                let event = |suppressed| RepairLogEvent::RepairFailed { segment, node, failure, suppressed };
                self.log_repair_event_throttled(ThrottleKey::RepairFailed(node, failure), event);
            }
        }
        self.repair_next_replica(key);
    }

    fn is_repair_overdue(&self, segment: SegmentId) -> bool {
        let since = self.repair.under_replicated.get(&segment);
        since.is_some_and(|at| self.ctx.now.since(*at) >= REPLACE_FAILING_AFTER)
    }

    /// Decides which nodes should hold the segment, once all possible repairs are done.
    fn choose_replica_set(&mut self, key: (SegmentId, u64)) {
        let segment = key.0;
        let (view, rf) = (self.node_view(), self.ctx.replication_factor(segment.range.topic));
        let rules = self.ctx.segment_rules(segment.range.topic);
        // Only a policy lowers the factor of existing segments. One node's settings may be a mistake.
        let may_shrink = self.ctx.policy_of(segment.range.topic).placement.replicas.value().is_some();
        let spreads = !self.ctx.config.has_mutant(Mutant::NeverSpread);
        let allows_all = self.ctx.config.has_mutant(Mutant::RepairOnExcluded);
        let is_overdue = self.is_repair_overdue(segment);
        let replace_failing = is_overdue && !self.ctx.config.has_mutant(Mutant::KeepFailing);
        let Some(job) = self.repair_job(key) else { return };
        let is_broken = |node: &NodeId| {
            job.is(*node, Condition::Broken)
                || (replace_failing && job.is(*node, Condition::Failed) && job.replicas.contains(node))
        };
        let broken: BTreeSet<NodeId> = job.conditions.keys().copied().filter(is_broken).collect();
        let stays = |node: &NodeId| {
            view.members.contains(node) && !view.lost.contains(node) && !broken.contains(node)
        };
        let keep: Vec<NodeId> = job.replicas.iter().copied().filter(stays).collect();
        let usable = |node: &NodeId| {
            !broken.contains(node) && (!job.tried.contains(node) || job.is(*node, Condition::Complete))
        };
        let eligible = view.eligible.iter().copied().filter(usable);
        let mut alive: BTreeSet<NodeId> = keep.iter().copied().chain(eligible).collect();
        // A constraint that leaves no replacement is no reason to drop a replica.
        let unconstrained = alive.len().min(job.replicas.len());
        alive.retain(|node| rules.allows(*node) || keep.contains(node) || allows_all);
        let replicas_min = rf.min(alive.len().max(unconstrained));
        let item = Item::Segment(segment);
        let repaired = placement_repair::repaired_set(item, &keep, &alive, rf, rules.domains.as_ref());
        // Complete replicas move only when nothing else is wrong with the set.
        let all_healthy =
            job.replicas.iter().all(|node| keep.contains(node) && job.is(*node, Condition::Complete));
        let improved = rules
            .shrink(item, &repaired, rf)
            .filter(|_| may_shrink)
            .or_else(|| rules.improve(item, &repaired, &alive))
            .filter(|_| all_healthy && spreads);
        let is_allowed = |planned: &Move| {
            all_healthy
                && repaired.contains(&planned.from)
                && !repaired.contains(&planned.to)
                && alive.contains(&planned.to)
                && rules.permits(&repaired, *planned)
        };
        let desired = improved
            .or_else(|| job.planned_move.filter(is_allowed).map(|planned| planned.apply_to(&repaired)))
            .unwrap_or(repaired);
        let added: Vec<NodeId> = desired.iter().copied().filter(|node| !keep.contains(node)).collect();
        let missing: Vec<NodeId> =
            added.iter().copied().filter(|node| !job.is(*node, Condition::Complete)).collect();
        // A damaged replica counts, because the last one may be quarantined over a single failed read.
        let has_source = job
            .conditions
            .values()
            .any(|condition| matches!(condition, Condition::Complete | Condition::Damaged));
        if !missing.is_empty() && has_source {
            job.tried.extend(missing.iter().copied());
            job.targets = missing.into();
            return self.repair_next_replica(key);
        }
        let mut set: Vec<NodeId> = desired
            .into_iter()
            .filter(|node| keep.contains(node) || job.is(*node, Condition::Complete))
            .collect();
        let removed: Vec<NodeId> = job.replicas.iter().copied().filter(|node| !set.contains(node)).collect();
        // Without a replacement, a replica that may still be useful is better than none.
        let shortfall = rf.min(job.replicas.len()).saturating_sub(set.len());
        let kept: Vec<NodeId> =
            removed.iter().copied().filter(|node| view.members.contains(node)).take(shortfall).collect();
        set.extend(&kept);
        let complete = set.iter().filter(|node| job.is(**node, Condition::Complete)).count();
        // An unreachable replica may be complete, and one that failed midway may lack only its seal.
        let possibly_complete = [Condition::Complete, Condition::Unreachable, Condition::Failed];
        let drops_complete =
            removed.iter().any(|node| possibly_complete.iter().any(|condition| job.is(*node, *condition)));
        let enough =
            if drops_complete { complete == set.len() && complete >= replicas_min } else { complete > 0 };
        if !enough && job.queue_rebuilds(broken.intersection(&view.eligible)) {
            return self.repair_next_replica(key);
        }
        if !enough && complete > job.complete_in_set() && job.complete_in_set() < 2 {
            // No replica may leave yet, but the set has at most one complete replica, so add the new ones
            // now.
            set.retain(|node| job.is(*node, Condition::Complete));
            let rest: Vec<NodeId> = job.replicas.iter().copied().filter(|node| !set.contains(node)).collect();
            set.extend(rest);
            return self.propose_replica_set(key, set);
        }
        if !enough {
            return self.finish_repair(segment, false);
        }
        if set.first().is_some_and(|first| !job.is(*first, Condition::Complete)) {
            // Put complete replicas first, where reads start. The sort is stable.
            let conditions = &job.conditions;
            set.sort_by_key(|node| conditions.get(node) != Some(&Condition::Complete));
        }
        // Propose even an unchanged set before deleting strays: if another set was committed, they may be
        // members of it.
        let deletes_strays = job.strays.iter().any(|node| !set.contains(node)) && complete == set.len();
        let unverified = set.iter().copied().filter(|node| !job.verified.contains(node));
        // Even a corrupt or short replica may be the only one that has some batch intact.
        let drops_any = job.replicas.iter().any(|node| !set.contains(node));
        let must_verify = |node: &NodeId| {
            drops_complete || deletes_strays || (drops_any && job.is(*node, Condition::Complete))
        };
        let unverified: BTreeSet<NodeId> = unverified.filter(must_verify).collect();
        if !unverified.is_empty() {
            // Verify first, so that silently corrupt replicas are not all that remains.
            let number = job.number;
            job.awaiting.clone_from(&unverified);
            for node in unverified {
                let purpose = RequestPurpose::Verify { segment, job: number, node };
                self.send_repair_request(node, purpose, true, store::Request::Verify { segment });
            }
            return;
        }
        if set == job.replicas && !deletes_strays {
            if job.queue_rebuilds(kept.iter().filter(|node| broken.contains(node))) {
                return self.repair_next_replica(key);
            }
            let healthy = job
                .conditions
                .values()
                .all(|condition| matches!(condition, Condition::Complete | Condition::Unreachable));
            for node in kept {
                self.log_repair_event_throttled(ThrottleKey::NoReplacement(node), |suppressed| {
                    RepairLogEvent::NoReplacement { segment, node, suppressed }
                });
            }
            return self.finish_repair(segment, healthy);
        }
        self.propose_replica_set(key, set);
    }

    /// Handles the verification result of a replica that is to remain.
    pub(super) fn on_repair_verify_reply(
        &mut self,
        key: (SegmentId, u64),
        node: NodeId,
        reply: &ReplicaResponse,
    ) {
        let segment = key.0;
        let Some(job) = self.repair_job(key) else { return };
        job.awaiting.remove(&node);
        let last = job.awaiting.is_empty();
        let length = job.expected.end.since(job.expected.base);
        match reply {
            ReplicaResponse::Store(Reply::Verified(report)) => {
                let exact = (report.records, report.bytes) == (length, job.expected.bytes);
                if exact && report.damage.is_none() {
                    job.verified.insert(node);
                } else {
                    job.conditions.insert(node, Condition::Damaged);
                    self.quarantine_replica(node, segment);
                }
            }
            ReplicaResponse::Store(_) | ReplicaResponse::Unreachable | ReplicaResponse::NoReply => {
                job.conditions.insert(node, Condition::Failed);
            }
        }
        if last {
            self.choose_replica_set(key);
        }
    }

    fn propose_replica_set(&mut self, key: (SegmentId, u64), set: Vec<NodeId>) {
        let leadership = self.ctx.topic_leadership(key.0.range.topic);
        let Some(job) = self.repair_job(key) else { return };
        if leadership.is_some() && leadership != job.leadership {
            return self.finish_repair(key.0, false);
        }
        job.proposed_set = Some(set.clone());
        let expected = job.replicas.clone();
        if self.ctx.config.has_mutant(Mutant::DeleteBeforeCommit) {
            self.delete_dropped_replicas(key.0, &expected, &set);
        }
        self.ctx.set_replicas(SetSegmentReplicas { segment: key.0, expected, replicas: set });
    }

    /// Deletes the dropped replicas if the new set was committed, and finishes the job.
    pub(crate) fn on_replica_set_result(&mut self, segment: SegmentId, result: Result<(), MetadataError>) {
        let Some(job) = self.repair.jobs.get(&segment) else { return };
        let (Some(set), Ok(())) = (job.proposed_set.clone(), result) else {
            return self.finish_repair(segment, false);
        };
        let before = job.replicas.clone();
        let is_reorder = before.len() == set.len() && before.iter().all(|node| set.contains(node));
        let all_complete = set.iter().all(|node| job.is(*node, Condition::Complete));
        let strays = job.strays.iter().copied().filter(|_| all_complete);
        let with_data: Vec<NodeId> = before.iter().copied().chain(strays).collect();
        let is_same = before == set;
        self.delete_dropped_replicas(segment, &with_data, &set);
        if !is_reorder {
            self.log_repair_event(RepairLogEvent::Moved { segment, replicas: set });
        }
        self.finish_repair(segment, false);
        // The new set has not been checked yet.
        if !is_same {
            self.enqueue_repair(segment);
        }
    }

    fn delete_dropped_replicas(&mut self, segment: SegmentId, before: &[NodeId], set: &[NodeId]) {
        for node in before.iter().copied().filter(|node| !set.contains(node)) {
            self.send_repair_request(
                node,
                RequestPurpose::Delete { segment, node },
                true,
                store::Request::Delete { segment },
            );
        }
    }

    /// Logs a failed deletion. Orphan collection on that node removes the replica later.
    pub(super) fn on_dropped_replica_deleted(
        &mut self,
        segment: SegmentId,
        node: NodeId,
        reply: &ReplicaResponse,
    ) {
        if let ReplicaResponse::Store(Reply::Failed(error)) = reply {
            let detail = format!("on {node}: {error}");
            self.ctx.log(crate::api::action::LogEvent::ReplicaDeleteFailed { segment, detail });
        }
    }

    fn finish_repair(&mut self, segment: SegmentId, healthy: bool) {
        let desired =
            self.ctx.replication_factor(segment.range.topic).min(self.ctx.meta.cluster().nodes().count());
        if self.repair.jobs.remove(&segment).is_some_and(|job| job.complete_in_set() < desired) {
            self.repair.under_replicated.entry(segment).or_insert(self.ctx.now);
        } else {
            self.repair.under_replicated.remove(&segment);
        }
        if healthy {
            self.repair.healthy.insert(segment);
        }
        self.start_queued_repairs();
    }
}

fn to_repair_reply(reply: ReplicaResponse, expected: SealedExtent) -> RepairReply {
    match reply {
        ReplicaResponse::Store(Reply::Fenced(extent) | Reply::Sealed(extent)) => {
            RepairReply::Status(replica_status(&extent))
        }
        ReplicaResponse::Store(Reply::Created) => RepairReply::Created,
        ReplicaResponse::Store(Reply::Deleted | Reply::Failed(Error::NoSuchSegment)) => RepairReply::Missing,
        ReplicaResponse::Store(Reply::Failed(Error::Exists)) => RepairReply::Exists,
        ReplicaResponse::Store(Reply::Failed(Error::Fenced { epoch })) => RepairReply::Refused { epoch },
        ReplicaResponse::Store(Reply::Failed(Error::Damaged(_))) => RepairReply::Unreadable,
        ReplicaResponse::Store(Reply::Verified(report))
            if report.damage.is_none() || expected.is_covered_by(report.records, report.bytes) =>
        {
            RepairReply::Verified { records: report.records, bytes: report.bytes }
        }
        ReplicaResponse::Store(_) | ReplicaResponse::Unreachable | ReplicaResponse::NoReply => {
            RepairReply::NoReply
        }
    }
}
