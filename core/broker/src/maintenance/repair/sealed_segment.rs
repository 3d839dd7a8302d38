//! Repairs the replicas of one sealed segment.
//!
//! A job inspects every replica and repairs those that it can in place. It then replaces replicas that are
//! unrepairable or on lost or draining nodes, commits the new replica set, and only after that deletes the
//! replicas that are no longer needed.
//!
//! Invariants:
//! - A node joins the replica set only with a complete replica.
//! - A replica that is or may be complete leaves only when all remaining ones are verified and meet the
//!   segment's [`Redundancy`].
//! - An incomplete replica leaves only when a verified, complete one remains.
//! - A job ends with the term that it began in. It could commit nothing, and would disturb the next leader's.
//!
//! If a batch is intact nowhere, `with_gaps` counts a replica that has all the others as complete.

mod assigned;
mod awaited;
mod claims;
mod draining;
mod ordered;
mod reason;
mod sources;
mod throttled;
mod with_gaps;

use std::collections::VecDeque;
use std::time::Duration;

use metadata::vnode::{Command, Segment, SetSegmentReplicas};
use placement::balance::Move;
use placement::rank::Item;
use placement::repair::Preferences;
use replication::repair::{Diagnosis, Failure, Repair, RepairAction, RepairReply, SealedExtent};
use replication::sealing::BackfillResult;
use storage::store::{Error, Reply, Request};
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::{Instant, NodeId, SegmentId, Term, VnodeId};

pub(super) use self::draining::missing_draining_node;
pub(super) use self::sources::needs_replicas;
use self::sources::stray_probe_targets;
use super::backfill::{Backfill, BackfillPurpose};
use super::failover::{create_replica_request, replica_status};
use super::gap_copy::GapCopy;
use super::log_throttle::{LogThrottle, ThrottleKey};
use super::rate_limit::RateLimit;
use super::witness::ask_if_witness;
use super::{quarantine_replica, targets, uses_whole_cluster};
use crate::api::action::LogEvent;
use crate::api::maintenance_config::{self, ScrubResult};
use crate::api::repair_log::RepairLogEvent;
use crate::api::trace::TraceEvent;
use crate::context::Context;
use crate::metadata::redundancy::Redundancy;
use crate::metadata::{Catalog, assignments, nodes, placement_rules};
use crate::replica::{EPOCH_FIRST, Source};
use crate::runtime::tags::maintenance::{MaintenanceProposal, RepairIo, RepairStep};
use crate::runtime::{InternalEvent, ReplicaResponse};

/// Once a segment has been under-replicated for this long, a replica that keeps failing is moved to another
/// node.
const REPLACE_FAILING_AFTER: Duration = Duration::from_secs(30);
/// A verified replica can be quarantined while the job waits for a slower one. After this long, the job inspects
/// it again before dropping any. The rounds are limited, so that a node that is always slow blocks no repair.
const REINSPECT_AFTER: Duration = Duration::from_secs(1);
const REINSPECTIONS_MAX: u8 = 3;

/// What all jobs share.
#[derive(Debug, Default)]
pub(super) struct Limits {
    pub(super) reads: RateLimit,
    log: LogThrottle,
    /// Whether the jobs that copy under a replication throttle have all the slots that they may have.
    pub(super) is_throttle_full: bool,
}

/// Whether a job has ended, and how. It ends only when none of its requests is in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(super) enum Progress {
    Waiting,
    /// All reachable replicas are complete.
    Healthy,
    /// The next pass checks the segment again.
    Unresolved,
    /// The segment has a new replica set, which has not been checked yet.
    Changed,
    /// A throttled copy waits until another has ended.
    Deferred,
}

/// The check and repair of one segment.
#[derive(Debug)]
pub(super) struct RepairJob {
    segment: SegmentId,
    under_replicated_since: Option<Instant>,
    started_at: Instant,
    /// The vnode and term when the job started. Its findings are valid only in that term.
    leadership: Option<(VnodeId, Term)>,
    expected: SealedExtent,
    /// The replica set when the job started.
    replicas: Vec<NodeId>,
    /// The nodes of the partition's assignment at that time.
    assigned: Option<Vec<NodeId>>,
    /// Nodes that have not yet replied.
    awaiting: SortedSet<NodeId>,
    /// Whether the replies that are awaited are those to the first probes.
    is_probing: bool,
    /// A primary has refused a retry of the segment's records.
    is_awaited: bool,
    /// That was for lack of complete replicas. See [`awaited`].
    completes_seal: bool,
    conditions: SortedMap<NodeId, Condition>,
    /// Nodes outside the set that have a replica, because it was moved while they were down or was never
    /// added.
    strays: SortedSet<NodeId>,
    /// Replicas that the job has claimed for deletion, and whether their node answered.
    claims: SortedMap<NodeId, bool>,
    /// Replicas that were read in full and match the metadata.
    verified: SortedSet<NodeId>,
    /// When the first of them last answered.
    inspected_at: Option<Instant>,
    reinspections: u8,
    /// Replicas to repair, one at a time.
    targets: VecDeque<NodeId>,
    /// The replica being repaired.
    current: Option<(NodeId, Repair)>,
    backfill: Option<Backfill>,
    /// The copy around lost batches that is running, or whose replica set is being committed.
    gap_copy: Option<GapCopy>,
    /// That copy found no batch that is certainly lost.
    skips_gap_copy: bool,
    /// A replica must testify before anything changes it.
    awaits_witness: bool,
    /// Whether the current repair created the replica or copied records to it.
    backfilled: bool,
    /// The last request of the current repair that its target did not carry out.
    target_error: Option<ReplicaResponse>,
    /// Broken replicas that have been queued for an in-place rebuild.
    rebuilt: SortedSet<NodeId>,
    /// Nodes already tried as replacements, successfully or not.
    tried: SortedSet<NodeId>,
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

    fn has_term_ended(&self, ctx: &Context) -> bool {
        ctx.raft.topic_leadership(&ctx.meta, self.segment.range.topic) != self.leadership
    }

    /// Whether the term has ended, the replica set has changed, or the segment was deleted.
    fn is_superseded(&self, ctx: &Context) -> bool {
        self.has_term_ended(ctx)
            || ctx.meta.segment(self.segment).map(|entry| &entry.replicas) != Some(&self.replicas)
    }

    fn complete_count(&self) -> usize {
        self.conditions.values().filter(|condition| **condition == Condition::Complete).count()
    }

    pub(super) fn complete_replicas(&self) -> impl Iterator<Item = NodeId> {
        self.replicas.iter().copied().filter(|node| self.is(*node, Condition::Complete))
    }

    pub(super) fn complete_in_set(&self) -> usize {
        self.complete_replicas().count()
    }

    /// The complete replicas, and the corrupt ones too if an operator has accepted the segment's loss.
    pub(super) fn sufficient_in_set(&self, meta: &Catalog) -> usize {
        let corrupt = self.replicas.iter().filter(|node| self.is(**node, Condition::Damaged));
        self.complete_in_set() + if self.is_loss_accepted(meta) { corrupt.count() } else { 0 }
    }

    fn is_loss_accepted(&self, meta: &Catalog) -> bool {
        meta.segment(self.segment).is_some()
            && meta.state_for(self.segment.range.topic).has_only_accepted_losses(self.segment)
    }

    pub(super) fn planned_move(&self) -> Option<Move> {
        self.planned_move
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.is_awaited
    }

    /// Whether the job has found more to do than a check.
    pub(super) fn has_work(&self) -> bool {
        self.current.is_some() || !self.tried.is_empty()
    }

    /// Queues one in-place rebuild for broken replicas that have no replacement, since a full disk may have
    /// space again. Returns whether any were queued.
    fn queue_rebuilds<'a>(&mut self, broken: impl Iterator<Item = &'a NodeId>) -> bool {
        self.targets = broken.copied().filter(|node| self.rebuilt.insert(*node)).collect();
        !self.targets.is_empty()
    }

    /// Probes the replicas. Returns `None` unless the segment is sealed, should have some, and is led here.
    pub(super) fn start(
        ctx: &mut Context,
        segment: SegmentId,
        planned_move: Option<Move>,
        under_replicated_since: Option<Instant>,
    ) -> Option<Self> {
        let leadership = ctx.raft.topic_leadership(&ctx.meta, segment.range.topic)?;
        let entry = ctx.meta.segment(segment).filter(|entry| needs_replicas(ctx, segment, entry))?;
        let expected = SealedExtent { base: entry.start, end: entry.end()?, bytes: entry.sealed_bytes() };
        let replicas = entry.replicas.clone();
        let others = stray_probe_targets(ctx, &replicas);
        replicas.first().or(others.first())?;
        ctx.rt.space.recall.running.extend(replicas.is_empty().then_some((segment, expected.bytes)));
        for node in replicas.iter().chain(&others) {
            ctx.request_replica(
                *node,
                RepairIo::Job(segment, RepairStep::Probe),
                Request::Inspect { segment },
            );
        }
        Some(Self {
            segment,
            started_at: ctx.rt.now,
            under_replicated_since,
            leadership: Some(leadership),
            expected,
            awaiting: replicas.iter().copied().chain(others).collect(),
            replicas,
            assigned: assignments::of(&ctx.meta, segment.range).map(|assignment| assignment.replicas.clone()),
            is_probing: true,
            is_awaited: false,
            completes_seal: false,
            conditions: SortedMap::new(),
            strays: SortedSet::new(),
            claims: SortedMap::new(),
            verified: SortedSet::new(),
            inspected_at: None,
            reinspections: 0,
            targets: VecDeque::new(),
            current: None,
            backfill: None,
            gap_copy: None,
            skips_gap_copy: false,
            awaits_witness: false,
            backfilled: false,
            target_error: None,
            rebuilt: SortedSet::new(),
            tried: SortedSet::new(),
            proposed_set: None,
            planned_move,
        })
    }

    #[cfg(any(test, feature = "test-hooks"))]
    pub(super) fn has_verified(&self, node: NodeId) -> bool {
        self.verified.contains(&node)
    }

    pub(super) fn on_reply(
        &mut self,
        ctx: &mut Context,
        limits: &mut Limits,
        source: Source,
        step: RepairStep,
        reply: ReplicaResponse,
    ) -> Progress {
        if self.current.as_ref().is_some_and(|(target, _)| source == Source::Node(*target))
            && is_error(&reply)
        {
            self.target_error = Some(reply.clone());
        }
        let has_term_ended = self.has_term_ended(ctx);
        let reply = match step {
            RepairStep::Probe => return self.on_probed(ctx, limits, source.expect_node(), reply),
            RepairStep::Claim => return self.on_claimed(ctx, limits, source.expect_node(), &reply),
            RepairStep::Verify => return self.on_verified(ctx, limits, source.expect_node(), &reply),
            RepairStep::GapCopy => return self.on_gap_copy_reply(ctx, limits, source, reply),
            RepairStep::Action if source == Source::Location => {
                let Some(reply) = self.on_location_read(ctx, reply) else { return Progress::Waiting };
                reply
            }
            RepairStep::Action => {
                // Other nodes start patching when they send such a reply.
                if let ReplicaResponse::Store(Reply::Verified(report)) = &reply
                    && report.damage.is_some()
                    && source == Source::Node(ctx.rt.config.node)
                {
                    ctx.emit(InternalEvent::VerificationFailed(self.segment));
                }
                to_repair_reply(reply, self.expected)
            }
            RepairStep::Backfill(step) => {
                let backfill = self.backfill.as_mut().expect("a backfill outlives its requests");
                if has_term_ended {
                    backfill.cancel();
                }
                let limit = (!self.completes_seal).then_some(&mut limits.reads);
                match backfill.on_reply(ctx, limit, step, reply) {
                    None => return Progress::Waiting,
                    Some(BackfillResult::Complete(status)) => RepairReply::Status(status),
                    Some(BackfillResult::SourceFailed) => RepairReply::SourceFailed,
                    Some(BackfillResult::TargetFailed) => RepairReply::NoReply,
                    Some(BackfillResult::Refused { epoch }) => RepairReply::Refused { epoch },
                }
            }
        };
        self.backfill = None;
        // The nodes remove the replicas of a deleted segment. That is no failure, and must not be repaired.
        if ctx.meta.segment(self.segment).is_none() || has_term_ended {
            return Progress::Unresolved;
        }
        if !self.replicas.is_empty() && ctx.meta.segment(self.segment).is_some_and(Segment::is_evicted) {
            return Progress::Unresolved;
        }
        let (_, repair) = self.current.as_mut().expect("a repair outlives its actions");
        let action = repair.on_reply(reply);
        self.run(ctx, limits, action)
    }

    pub(super) fn resume_throttled(&mut self, ctx: &mut Context, limit: &RateLimit) {
        if let Some(copy) = self.gap_copy.as_mut().filter(|_| self.proposed_set.is_none()) {
            copy.resume(ctx, limit);
        }
        if let Some(backfill) = self.backfill.as_mut().filter(|backfill| backfill.is_throttled()) {
            backfill.advance(ctx, (!self.completes_seal).then_some(limit));
        }
    }

    fn on_probed(
        &mut self,
        ctx: &mut Context,
        limits: &mut Limits,
        node: NodeId,
        reply: ReplicaResponse,
    ) -> Progress {
        let exists = matches!(reply, ReplicaResponse::Store(Reply::Inspected(_)));
        let condition = match reply {
            ReplicaResponse::Store(Reply::Inspected(extent)) => {
                match self.expected.diagnose(&replica_status(&extent)) {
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
        self.awaiting.remove(&node);
        self.is_probing = !self.awaiting.is_empty();
        if condition != Condition::Unreachable && ask_if_witness(ctx, self.segment, node) {
            self.awaits_witness = true;
        }
        if self.awaits_witness && self.awaiting.is_empty() {
            return Progress::Unresolved;
        }
        if self.replicas.contains(&node) {
            self.conditions.insert(node, condition);
        } else if exists {
            self.strays.insert(node);
        }
        if self.replicas.contains(&node) && matches!(condition, Condition::Repairable | Condition::Damaged) {
            self.targets.push_back(node);
        }
        if self.awaiting.is_empty() { self.repair_next_replica(ctx, limits) } else { Progress::Waiting }
    }

    /// Repairs the next target, or chooses the new replica set if none is left.
    fn repair_next_replica(&mut self, ctx: &mut Context, limits: &mut Limits) -> Progress {
        if self.is_superseded(ctx) {
            return Progress::Unresolved;
        }
        self.update_urgency(ctx);
        // The next pass does the rest, so that no slow copy takes a slot that producers may need.
        if self.is_awaited && !self.completes_seal {
            return Progress::Unresolved;
        }
        let Some(target) = self.targets.pop_front() else { return self.choose_replica_set(ctx, limits) };
        // A replacement may not have been probed.
        if ask_if_witness(ctx, self.segment, target) {
            return Progress::Unresolved;
        }
        // Reads prefer the first replica, so reorder the set before deleting that one for a rebuild.
        if self.is(target, Condition::Damaged)
            && self.replicas.first() == Some(&target)
            && self.complete_count() > 0
        {
            let mut set = self.replicas.clone();
            set.shared_sort_by_key(|node| !self.is(*node, Condition::Complete));
            return self.propose(ctx, set);
        }
        if limits.is_throttle_full && self.would_be_throttled(&ctx.meta, target) {
            return Progress::Deferred;
        }
        let sources = self.sources(&ctx.meta, target);
        let repair = Repair::new(self.expected, target, sources, EPOCH_FIRST.next());
        let mut repair = if self.rebuilt.contains(&target) { repair.rebuild_in_place() } else { repair };
        let action = repair.start();
        self.current = Some((target, repair));
        (self.backfilled, self.target_error) = (false, None);
        self.run(ctx, limits, action)
    }

    fn run(&mut self, ctx: &mut Context, limits: &mut Limits, action: RepairAction) -> Progress {
        let segment = self.segment;
        let end = self.expected.end;
        self.backfilled |= matches!(action, RepairAction::Create { .. } | RepairAction::Backfill { .. });
        let (node, request) = match action {
            RepairAction::Fence { node, epoch } => (node, Request::Fence { segment, epoch }),
            RepairAction::Create { node, epoch } => {
                // That the replica was missing explains no later failure.
                self.target_error = None;
                (node, create_replica_request(&ctx.meta, segment, epoch, true))
            }
            RepairAction::Remove { node } => (node, Request::Delete { segment }),
            RepairAction::VerifyLocation => {
                self.read_location(ctx, self.expected.base);
                return Progress::Waiting;
            }
            RepairAction::Verify { node } => (node, Request::Verify { segment }),
            RepairAction::Seal { node } => (node, Request::Seal { segment, end, at: ctx.rt.wall }),
            RepairAction::Backfill { from, to, at, epoch } => {
                let mut backfill =
                    Backfill::new(segment, BackfillPurpose::Repair, (from, to), (at, end), epoch);
                backfill.obeys_throttles = self.obeys_throttles();
                backfill.order_priority = self.order_priority(ctx);
                let limit = (!self.completes_seal).then_some(&limits.reads);
                self.backfill.insert(backfill).advance(ctx, limit);
                return Progress::Waiting;
            }
            RepairAction::Complete => return self.on_repaired(ctx, limits, None),
            RepairAction::Failed(failure) => return self.on_repaired(ctx, limits, Some(failure)),
        };
        ctx.request_replica(node, RepairIo::Job(segment, RepairStep::Action), request);
        Progress::Waiting
    }

    fn on_repaired(&mut self, ctx: &mut Context, limits: &mut Limits, failure: Option<Failure>) -> Progress {
        let segment = self.segment;
        let (node, _) = self.current.take().expect("a replica is being repaired");
        let condition = match failure {
            None => Condition::Complete,
            Some(Failure::OutOfService | Failure::Inconsistent) => Condition::Broken,
            // Stay `Damaged`, so that the replica does not become a preferred source.
            Some(Failure::NoSource | Failure::Target) if self.is(node, Condition::Damaged) => {
                Condition::Damaged
            }
            Some(Failure::NoSource | Failure::Target) => Condition::Failed,
        };
        let was_damaged = self.conditions.insert(node, condition) == Some(Condition::Damaged);
        // No retry can help an only replica or an accepted loss. The store, the scrubber and readers report the damage.
        let is_final = self.replicas == [node] || was_damaged && self.is_loss_accepted(&ctx.meta);
        if failure == Some(Failure::NoSource) && is_final {
            return self.repair_next_replica(ctx, limits);
        }
        let RepairJob { backfilled, started_at, expected, .. } = *self;
        // Corrupt replicas first get time to patch each other.
        let is_unrepairable = failure == Some(Failure::NoSource)
            && self.is_overdue(ctx.rt.now)
            && self
                .conditions
                .values()
                .all(|condition| matches!(condition, Condition::Damaged | Condition::Broken));
        if was_damaged || backfilled || failure.is_some() {
            let records = expected.end.since(expected.base);
            let elapsed = ctx.rt.now.since(started_at);
            ctx.rt.trace(|| TraceEvent::Repaired {
                segment,
                records,
                bytes: expected.bytes,
                elapsed,
                failure,
            });
        }
        if was_damaged && (failure.is_none() || is_unrepairable) {
            let result = if is_unrepairable { ScrubResult::Unrepairable } else { ScrubResult::Repaired };
            ctx.rt.log_maintenance(maintenance_config::LogEvent::Scrubbed { segment, result });
        }
        match failure {
            None if backfilled => ctx.log(LogEvent::Repair(RepairLogEvent::Repaired { segment, node })),
            None => {}
            Some(failure) => self.log_failure(ctx, limits, node, failure),
        }
        self.repair_next_replica(ctx, limits)
    }

    /// A node that does not answer has reported nothing about its replica, and every restart causes that.
    fn log_failure(&mut self, ctx: &mut Context, limits: &mut Limits, node: NodeId, failure: Failure) {
        let segment = self.segment;
        let error = match self.target_error.take().filter(|_| failure == Failure::Target) {
            Some(ReplicaResponse::Unreachable | ReplicaResponse::NoReply) => {
                let event = |suppressed| RepairLogEvent::RepairInterrupted { segment, node, suppressed };
                return limits.log.log(ctx, ThrottleKey::RepairInterrupted(node), event);
            }
            Some(ReplicaResponse::Store(Reply::Failed(error))) => Some(error.to_string()),
            _ => None,
        };
        let event = |suppressed| RepairLogEvent::RepairFailed { segment, node, failure, error, suppressed };
        limits.log.log(ctx, ThrottleKey::RepairFailed(node, failure), event);
    }

    fn is_overdue(&self, now: Instant) -> bool {
        self.under_replicated_since.is_some_and(|at| now.since(at) >= REPLACE_FAILING_AFTER)
    }

    fn redundancy(&self, meta: &Catalog) -> Redundancy {
        Redundancy::of(meta, self.segment.range, self.replicas.len())
    }

    /// Whether `set` makes every other replica dispensable, once it is verified.
    fn suffices(&self, ctx: &Context, set: &[NodeId]) -> bool {
        let is_complete = set.iter().all(|node| self.is(*node, Condition::Complete));
        is_complete && self.redundancy(&ctx.meta).is_met_by(&ctx.rt, &ctx.meta, set)
    }

    /// A node that has been given a copy stays the best choice, although that has made it fuller.
    fn preferences(&self, ctx: &Context, candidates: &SortedSet<NodeId>) -> Preferences {
        let mut preferences = targets::preferences(ctx, candidates);
        if uses_whole_cluster(&ctx.meta) {
            preferences
                .complete
                .extend(self.tried.iter().filter(|node| self.is(**node, Condition::Complete)));
            preferences.last_resort.retain(|node| !self.is(*node, Condition::Complete));
        }
        preferences
    }

    /// Decides which nodes should hold the segment, once all possible repairs are done.
    fn choose_replica_set(&mut self, ctx: &mut Context, limits: &mut Limits) -> Progress {
        if self.replicas.iter().any(|node| nodes::is_yet_unknown(&ctx.rt, &ctx.meta, *node)) {
            return Progress::Unresolved;
        }
        let segment = self.segment;
        let mut view = nodes::node_view(&ctx.rt, &ctx.meta);
        for node in self.given_up_replicas() {
            view.lost.insert(node);
            view.eligible.remove(&node);
        }
        let rf = self.redundancy(&ctx.meta).wanted;
        let rules = placement_rules::segment_rules(&ctx.meta, segment.range.topic);
        // Only the topic or its policy lowers the factor of existing segments. A default may be a mistake.
        let may_shrink = ctx.meta.config(segment.range.topic).replicas.is_chosen();
        let replace_failing = self.completes_seal || self.is_overdue(ctx.rt.now);
        let is_broken = |node: &NodeId| {
            self.is(*node, Condition::Broken)
                || (replace_failing && self.is(*node, Condition::Failed) && self.replicas.contains(node))
        };
        let broken: SortedSet<NodeId> = self.conditions.keys().copied().filter(is_broken).collect();
        let stays = |node: &NodeId| view.keeps(*node) && !broken.contains(node);
        let keep: Vec<NodeId> = self.replicas.iter().copied().filter(stays).collect();
        let usable = |node: &NodeId| {
            !broken.contains(node) && (!self.tried.contains(node) || self.is(*node, Condition::Complete))
        };
        let eligible = view.eligible.iter().copied().filter(usable);
        let mut alive: SortedSet<NodeId> = keep.iter().copied().chain(eligible).collect();
        alive.retain(|node| rules.allows(*node) || keep.contains(node));
        let item = Item::Segment(segment);
        let assignment = assignments::in_force(&ctx.meta, segment.range);
        let step = match assignment {
            Some(goal) => self.step_toward(&ctx.meta, goal, &keep, &alive, rf),
            None => assigned::Step { set: keep.clone(), width: rf },
        };
        let preferences = self.preferences(ctx, &alive);
        let repaired = targets::fill(&rules, item, &step.set, step.width, &alive, &preferences);
        // Complete replicas move only when nothing else is wrong with the set.
        let all_healthy =
            self.replicas.iter().all(|node| keep.contains(node) && self.is(*node, Condition::Complete));
        let improved = rules
            .shrink(item, &repaired, rf)
            .filter(|_| may_shrink)
            .or_else(|| {
                let candidates = targets::for_rules(ctx, &rules, &repaired, &alive, &preferences);
                rules.improve(item, &repaired, &candidates)
            })
            .filter(|_| all_healthy);
        let is_allowed = |planned: &Move| {
            all_healthy
                && repaired.contains(&planned.from)
                && !repaired.contains(&planned.to)
                && alive.contains(&planned.to)
                && !preferences.last_resort.contains(&planned.to)
                && rules.permits(&repaired, *planned)
        };
        let desired = improved
            .or_else(|| self.planned_move.filter(is_allowed).map(|planned| planned.apply_to(&repaired)))
            .filter(|_| assignment.is_none())
            .unwrap_or(repaired);
        let added: Vec<NodeId> = desired.iter().copied().filter(|node| !keep.contains(node)).collect();
        let missing: Vec<NodeId> =
            added.iter().copied().filter(|node| !self.is(*node, Condition::Complete)).collect();
        if let Some(progress) = self.start_gap_copy(ctx, &keep, &missing) {
            return progress;
        }
        // A damaged replica counts, because the last one may be quarantined over a single failed read.
        let has_source = self
            .conditions
            .values()
            .any(|condition| matches!(condition, Condition::Complete | Condition::Damaged));
        // A segment that lost all its records before its seal has nothing to copy, and must not block a drain.
        let leaves_empty = self.expected.base == self.expected.end
            && self.replicas.iter().any(|node| !view.members.contains(node));
        if !missing.is_empty() && (has_source || leaves_empty || self.is_uploaded(&ctx.meta)) {
            self.tried.extend(missing.iter().copied());
            self.targets = missing.into();
            return self.repair_next_replica(ctx, limits);
        }
        if added.is_empty()
            && let Some(progress) = self.add_draining_node(ctx, limits)
        {
            return progress;
        }
        let mut set: Vec<NodeId> = desired
            .into_iter()
            .filter(|node| keep.contains(node) || self.is(*node, Condition::Complete))
            .collect();
        let removed: Vec<NodeId> = self.replicas.iter().copied().filter(|node| !set.contains(node)).collect();
        // Without a replacement, a replica that may still be useful is better than none.
        let shortfall = rf.min(self.replicas.len()).saturating_sub(set.len());
        let kept: Vec<NodeId> =
            removed.iter().copied().filter(|node| view.members.contains(node)).take(shortfall).collect();
        set.extend(&kept);
        let complete = set.iter().filter(|node| self.is(**node, Condition::Complete)).count();
        // An unreachable replica may be complete, and one that failed midway may lack only its seal.
        let possibly_complete = [Condition::Complete, Condition::Unreachable, Condition::Failed];
        let drops_complete =
            removed.iter().any(|node| possibly_complete.iter().any(|condition| self.is(*node, *condition)));
        // Operators take the end of a drain to mean that the node is not needed, whatever its replica was worth.
        let ends_drain = removed.iter().any(|node| view.draining.contains(node));
        let suffices = self.suffices(ctx, &set);
        let enough = if drops_complete || ends_drain { suffices } else { complete > 0 };
        if !enough && self.queue_rebuilds(broken.intersection(&view.eligible)) {
            return self.repair_next_replica(ctx, limits);
        }
        let new_count = set.iter().filter(|node| !self.replicas.contains(node)).count();
        let is_short =
            self.completes_seal || self.complete_in_set() < 2 || self.replicas.len() + new_count <= rf;
        if !enough && new_count > 0 && is_short {
            // No replica may leave yet, but the set needs the new ones now.
            set.retain(|node| self.is(*node, Condition::Complete));
            let rest: Vec<NodeId> =
                self.replicas.iter().copied().filter(|node| !set.contains(node)).collect();
            set.extend(rest);
            return self.propose(ctx, set);
        }
        if !enough {
            return Progress::Unresolved;
        }
        if set.first().is_some_and(|first| !self.is(*first, Condition::Complete)) {
            // Put complete replicas first, where reads start. The sort is stable.
            let conditions = &self.conditions;
            set.shared_sort_by_key(|node| conditions.get(node) != Some(&Condition::Complete));
        }
        // Propose even an unchanged set before deleting strays: if another set was committed, they may be
        // members of it.
        let deletes_strays = self.strays.iter().any(|node| !set.contains(node)) && suffices;
        // Even a corrupt or short replica may be the only one that has some batch intact.
        let drops_any = self.replicas.iter().any(|node| !set.contains(node));
        // Nodes delete what a recall has rebuilt if it is cancelled, however briefly.
        let is_recall = self.replicas.is_empty();
        if (drops_any || deletes_strays) && self.claim_others(ctx, &set) {
            return Progress::Waiting;
        }
        let must_verify = |node: &NodeId| {
            drops_complete
                || deletes_strays
                || ((drops_any || is_recall) && self.is(*node, Condition::Complete))
        };
        let unverified = set.iter().copied().filter(|node| !self.verified.contains(node));
        let unverified: SortedSet<NodeId> = unverified.filter(must_verify).collect();
        if !unverified.is_empty() {
            // Verify first, so that silently corrupt replicas are not all that remains.
            let tag = RepairIo::Job(segment, RepairStep::Verify);
            unverified.iter().for_each(|node| ctx.request_replica(*node, tag, Request::Verify { segment }));
            self.awaiting = unverified;
            return Progress::Waiting;
        }
        let relied_on = set.iter().copied().filter(must_verify).collect();
        if self.reinspect_if_stale(ctx, relied_on) {
            return Progress::Waiting;
        }
        if set == self.replicas && !deletes_strays {
            if self.queue_rebuilds(kept.iter().filter(|node| broken.contains(node))) {
                return self.repair_next_replica(ctx, limits);
            }
            let healthy = self
                .conditions
                .values()
                .all(|condition| matches!(condition, Condition::Complete | Condition::Unreachable));
            for node in kept {
                limits.log.log(ctx, ThrottleKey::NoReplacement(node), |suppressed| {
                    RepairLogEvent::NoReplacement { segment, node, suppressed }
                });
            }
            return if healthy { Progress::Healthy } else { Progress::Unresolved };
        }
        self.propose(ctx, set)
    }

    /// Returns whether the job now waits for the verified `nodes`.
    fn reinspect_if_stale(&mut self, ctx: &mut Context, nodes: SortedSet<NodeId>) -> bool {
        let is_stale = self.inspected_at.is_some_and(|at| ctx.rt.now.since(at) >= REINSPECT_AFTER);
        if !is_stale || nodes.is_empty() || self.reinspections == REINSPECTIONS_MAX {
            return false;
        }
        let segment = self.segment;
        let tag = RepairIo::Job(self.segment, RepairStep::Verify);
        nodes.iter().for_each(|node| ctx.request_replica(*node, tag, Request::Inspect { segment }));
        (self.awaiting, self.inspected_at) = (nodes, None);
        self.reinspections += 1;
        true
    }

    /// Handles the verification result of a replica that is to remain.
    fn on_verified(
        &mut self,
        ctx: &mut Context,
        limits: &mut Limits,
        node: NodeId,
        reply: &ReplicaResponse,
    ) -> Progress {
        if self.has_term_ended(ctx) {
            self.awaiting.remove(&node);
            return if self.awaiting.is_empty() { Progress::Unresolved } else { Progress::Waiting };
        }
        let segment = self.segment;
        let length = self.expected.end.since(self.expected.base);
        match reply {
            ReplicaResponse::Store(Reply::Verified(report)) => {
                let exact = (report.records, report.bytes) == (length, self.expected.bytes);
                if exact && report.damage.is_none() {
                    self.verified.insert(node);
                    if node == ctx.rt.config.node {
                        ctx.emit(InternalEvent::VerificationPassed(segment, length, report.bytes));
                    }
                    // Verification also passes on a replica that was quarantined since the job probed it.
                    let tag = RepairIo::Job(segment, RepairStep::Verify);
                    ctx.request_replica(node, tag, Request::Inspect { segment });
                    return Progress::Waiting;
                }
                self.conditions.insert(node, Condition::Damaged);
                quarantine_replica(ctx, node, segment);
            }
            ReplicaResponse::Store(Reply::Inspected(extent))
                if matches!(self.expected.diagnose(&replica_status(extent)), Diagnosis::Complete) => {}
            _ => {
                self.verified.remove(&node);
                self.conditions.insert(node, Condition::Failed);
            }
        }
        self.awaiting.remove(&node);
        self.inspected_at.get_or_insert(ctx.rt.now);
        if self.awaiting.is_empty() { self.choose_replica_set(ctx, limits) } else { Progress::Waiting }
    }

    fn propose(&mut self, ctx: &mut Context, set: Vec<NodeId>) -> Progress {
        let segment = self.segment;
        let leadership = ctx.raft.topic_leadership(&ctx.meta, self.segment.range.topic);
        let is_cancelled_recall = self.replicas.is_empty() && !ctx.meta.is_recalled(segment.range.topic);
        if is_cancelled_recall || leadership.is_some() && leadership != self.leadership {
            return Progress::Unresolved;
        }
        self.proposed_set = Some(set.clone());
        let change = SetSegmentReplicas { segment, expected: self.replicas.clone(), replicas: set };
        ctx.propose_as_leader(
            &Command::SetSegmentReplicas(change),
            MaintenanceProposal::SetReplicas(segment),
        );
        Progress::Waiting
    }

    /// Deletes the replicas that the committed set has dropped.
    pub(super) fn on_committed(&mut self, ctx: &mut Context) -> Progress {
        let segment = self.segment;
        let before = &self.replicas;
        let set = self.proposed_set.take().expect("the job has proposed a set");
        let suffices = self.suffices(ctx, &set) && set.iter().all(|node| self.verified.contains(node));
        let strays = self.strays.iter().filter(|node| {
            suffices || self.gap_copy.as_ref().is_some_and(|copy| !copy.needed.contains(node))
        });
        // A later leader may have put them back in the set. If not, it deletes them as strays.
        let may_delete = !self.has_term_ended(ctx);
        for node in before.iter().chain(strays).filter(|node| !set.contains(node)) {
            if may_delete && self.has_claimed(*node) && !ask_if_witness(ctx, segment, *node) {
                ctx.request_replica(*node, RepairIo::Drop(segment), Request::Delete { segment });
            }
        }
        if *before == set {
            return Progress::Unresolved;
        }
        let is_reorder = before.len() == set.len() && before.iter().all(|node| set.contains(node));
        if !is_reorder {
            let reason = self.reason_for(ctx, &set);
            ctx.log(LogEvent::Repair(RepairLogEvent::Moved { segment, replicas: set, reason }));
        }
        Progress::Changed
    }
}

/// `OutOfSync` does not count: it only follows the append that really failed, or asks for a resync.
fn is_error(reply: &ReplicaResponse) -> bool {
    match reply {
        ReplicaResponse::Store(Reply::Failed(error)) => !matches!(error, Error::OutOfSync { .. }),
        ReplicaResponse::Store(_) => false,
        ReplicaResponse::Unreachable | ReplicaResponse::NoReply => true,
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
        _ => RepairReply::NoReply,
    }
}
