//! Executes ring changes on the lease holder.
//!
//! `placement::reshard` chooses the next split or merge, `metadata::ring_change` computes its steps, and this
//! module proposes them. An operator's target is not persisted, so the operator repeats the request until the ring
//! reaches it. Without one, `ring_growth` says when to split. Any lease holder finishes a change that has started.
//!
//! Invariants:
//! - A fence token is used for one change in one direction. The lease is released and reacquired before the
//!   next change, before a rollback, and after a restart, since the previous process's proposals may still
//!   arrive.
//! - Steps are computed from local metadata, which may lag, so both vnodes record the fence token first.
//!   State that shows the token includes everything done under earlier ones, and nothing more can be done
//!   under those. Only this process uses the current token, and it waits for the outcome of each step.
//! - A change is rolled back if a topic cannot move because it is too large or the destination vnode is full.
//!
//! If the ring is bootstrapped with several vnodes, each gets its token range before any node serves
//! requests.

use std::collections::VecDeque;
use std::time::Duration;

use metadata::cluster::{self as cluster_state, ChangeRing, RingAction, RingChange, RollbackCause, Topology};
use metadata::ring_change::{self, Direction, NextStep};
use metadata::vnode::{Command, Ownership, Refusal, SetOwnership};
use placement::rank::{self, Item};
use placement::reshard;
use types::collections::SharedSort;
use types::{FenceToken, NodeId, TopicId, VnodeId};
use wire::Reason;

use super::handover::Handovers;
use super::lease::Lease;
use super::vnode_balancer::{automatic_planner, requested_planner};
use super::vnode_placer::{choose_vnode_members, is_finalized, vnode_size};
use super::{RECONCILE_INTERVAL, ring_growth, schedule_pass};
use crate::api::action::LogEvent;
use crate::context::Context;
use crate::metadata::{CLUSTER, Catalog, nodes};
use crate::runtime::tags::control::{ControlClusterProposal, ControlProposal, RingStage};
use crate::runtime::{ClusterResult, ProposalError, VnodeResult};

/// Maximum number of steps proposed at once. Steps of one batch are independent.
const STEPS_IN_FLIGHT_MAX: usize = 64;

/// The lease holder's state for ring changes.
#[derive(Debug, Default)]
pub(super) struct RingChanger {
    /// The vnode count that an operator requested from this node.
    target: Option<usize>,
    /// Whether the ring should grow by one vnode now. Every pass sets it anew.
    pub(super) is_split_due: bool,
    /// Fence tokens up to and including this one must not be used again. `None` until the cluster metadata
    /// has recovered.
    used_fence: Option<FenceToken>,
    /// The change being rolled back, identified by when it began, and the cause.
    rollback: Option<(u64, RollbackCause)>,
    /// Why the last change was rolled back. Reported to the next reshard request.
    rollback_cause: Option<RollbackCause>,
    /// Steps waiting to be proposed. All are of one kind and were planned under `queue_fence`.
    queue: VecDeque<(VnodeId, Command)>,
    queue_fence: FenceToken,
    steps_in_flight: usize,
    /// Whether a proposal to the cluster Raft group is in flight.
    proposal_in_flight: bool,
    logged_conflict: Option<(FenceToken, TopicId)>,
}

impl RingChanger {
    fn is_busy(&self) -> bool {
        self.proposal_in_flight || self.steps_in_flight > 0
    }

    fn retire_fence(&mut self, fence: FenceToken) {
        self.used_fence = self.used_fence.max(Some(fence));
        self.queue.clear();
    }

    /// Sets the target vnode count. The first call after a rollback fails with the rollback's cause.
    pub(super) fn set_target(&mut self, ctx: &mut Context, vnodes: usize) -> Result<(), Reason> {
        match self.rollback_cause.take() {
            Some(RollbackCause::TopicTooLarge) => return Err(Reason::TopicTooLarge),
            Some(RollbackCause::TooManyTopics) => return Err(Reason::TooManyTopics),
            None => {}
        }
        self.target = Some(vnodes);
        schedule_pass(ctx, Duration::ZERO);
        Ok(())
    }

    /// Forgets an operator's request, and what came of the last change.
    pub(super) fn clear_target(&mut self) {
        self.target = None;
        self.rollback_cause = None;
    }

    /// Whether this node leads the cluster Raft group and the ring needs changing.
    pub(super) fn has_work(&self, ctx: &Context) -> bool {
        if !ctx.raft.leads(CLUSTER) {
            return false;
        }
        let Some(topology) = ctx.meta.cluster().topology() else { return false };
        let off_target = self.target.is_some_and(|target| target != topology.ring.len());
        topology.pending.is_some()
            || off_target
            || self.is_split_due
            || unassigned_token_ranges(&ctx.meta, topology).next().is_some()
    }

    /// Proposes the next steps, if this node holds the lease and nothing is in flight.
    pub(super) fn reconcile(&mut self, ctx: &mut Context, lease: &mut Lease, handovers: &mut Handovers) {
        if !self.has_work(ctx) {
            // If leadership moved, the operator repeats the request at the new leader.
            self.target = None;
            return self.queue.clear();
        }
        if self.is_busy() {
            return;
        }
        let Some(fence) = self.unused_fence(ctx, lease) else { return };
        if self.queue_fence != fence {
            self.queue.clear();
        }
        if self.queue.is_empty() {
            self.plan_steps(ctx, fence, handovers);
        }
        self.propose_queued_steps(ctx, fence);
    }

    /// Returns an unused fence token. If the current one has been used, releases the lease to get another and
    /// returns `None`.
    fn unused_fence(&mut self, ctx: &mut Context, lease: &mut Lease) -> Option<FenceToken> {
        let fence = lease.fence(ctx.rt.now)?;
        if !ctx.meta.is_cluster_recovered() {
            return None;
        }
        // After a restart, the lease may be granted with the token that the previous process used.
        let latest = ctx.meta.cluster().lease().fence;
        let used_fence = *self.used_fence.get_or_insert(latest);
        if fence > used_fence {
            return Some(fence);
        }
        lease.release(ctx);
        schedule_pass(ctx, Duration::ZERO);
        None
    }

    fn plan_steps(&mut self, ctx: &mut Context, fence: FenceToken, handovers: &mut Handovers) {
        let Some(topology) = ctx.meta.cluster().topology() else { return };
        let upgrades = missing_upgrades(&ctx.meta, topology);
        if !upgrades.is_empty() {
            return self.queue_steps(upgrades, fence);
        }
        let token_ranges: VecDeque<_> =
            unassigned_token_ranges(&ctx.meta, topology).map(|set| initial_assignment(set, fence)).collect();
        if !token_ranges.is_empty() {
            return self.queue_steps(token_ranges, fence);
        }
        let Some(intent) = &topology.pending else { return self.begin_ring_change(ctx, fence) };
        let is_rollback = self.rollback.is_some_and(|(change_id, _)| change_id == intent.start_version);
        let direction = if is_rollback { Direction::Rollback } else { Direction::Forward };
        // A vnode with no local state, including one whose group is still being created, reads as empty.
        // A partial state is about to be replaced by the complete one.
        let state_of = |vnode| Some(ctx.meta.vnode_state(vnode)).filter(|state| !state.is_partial());
        match ring_change::next_step(topology, fence, direction, state_of) {
            Some(NextStep::Propose { vnode, commands }) => {
                if let [Command::SetOwnership(set)] = commands[..]
                    && !handovers.is_ready(ctx, vnode, set.ownership)
                {
                    return;
                }
                let steps = commands.into_iter().map(|command| (vnode, command)).collect();
                self.queue_steps(steps, fence);
            }
            Some(NextStep::Finish(change)) => {
                let stage = if is_rollback { RingStage::Clear } else { RingStage::Advance };
                self.propose_ring_change(ctx, change, stage);
            }
            // Lagging metadata can cause this briefly. If it persists, an operator must investigate.
            Some(NextStep::Conflict(id)) => {
                let previous = self.logged_conflict.replace((fence, id));
                if previous != self.logged_conflict {
                    let topic = ctx.meta.topic_display_name(id);
                    ctx.log(LogEvent::ReshardStalled { topic, id });
                }
            }
            Some(NextStep::CreateGroup { .. } | NextStep::Read(_)) | None => {}
        }
    }

    fn queue_steps(&mut self, steps: VecDeque<(VnodeId, Command)>, fence: FenceToken) {
        self.queue = steps;
        self.queue_fence = fence;
    }

    fn begin_ring_change(&mut self, ctx: &mut Context, fence: FenceToken) {
        let Some(topology) = ctx.meta.cluster().topology() else { return };
        let Some(target) = self.target.or(self.is_split_due.then_some(topology.ring.len() + 1)) else {
            return;
        };
        let plan = reshard::plan(&topology.ring, topology.next_vnode, target);
        let Some(step) = plan.ok().and_then(|plan| plan.first().copied()) else { return };
        let action = match step {
            reshard::Step::Split { vnode, token, source } => {
                let nodes = initial_vnode_members(ctx, vnode, source, self.target.is_some());
                // A group that cannot elect a leader would hold up every later ring change.
                let usable = nodes.iter().filter(|node| ctx.rt.liveness.is_usable(**node)).count();
                if usable * 2 <= nodes.len() {
                    return;
                }
                RingAction::BeginSplit { token, nodes }
            }
            reshard::Step::Merge { vnode, into } => {
                // The topics must not lose copies by the move, so it waits until the smaller group has grown.
                if group_size(ctx, into) < group_size(ctx, vnode) {
                    return;
                }
                RingAction::BeginMerge { vnode }
            }
        };
        let change = ChangeRing { expected: topology.version, fence, action };
        if self.target.is_none() {
            ctx.log(LogEvent::RingGrowing { vnodes: target });
        }
        self.propose_ring_change(ctx, change, RingStage::Begin);
    }

    fn propose_ring_change(&mut self, ctx: &mut Context, change: ChangeRing, stage: RingStage) {
        self.proposal_in_flight = true;
        let tag = ControlClusterProposal::Ring(change.fence, stage);
        ctx.propose_cluster(&cluster_state::Command::ChangeRing(change), tag);
    }

    pub(super) fn on_stage_result(&mut self, fence: FenceToken, stage: RingStage, result: &ClusterResult) {
        self.proposal_in_flight = false;
        match (result, stage) {
            (Ok(_), RingStage::Begin) => {}
            (Ok(_), RingStage::Clear) => {
                self.retire_fence(fence);
                self.rollback_cause = self.rollback.take().map(|(_, cause)| cause);
            }
            // A change whose outcome is unknown may have ended too, and the next one must not get its token.
            (_, RingStage::Advance | RingStage::Clear) => self.retire_fence(fence),
            // Another node has acquired the lease since.
            (Err(ProposalError::Refused(cluster_state::Refusal::StaleFence)), _) => self.retire_fence(fence),
            // The ring version changed or the outcome is unknown. The next pass plans again.
            (Err(_), _) => {}
        }
    }

    fn propose_queued_steps(&mut self, ctx: &mut Context, fence: FenceToken) {
        let count = self.queue.len().min(STEPS_IN_FLIGHT_MAX);
        self.steps_in_flight += count;
        for (vnode, command) in self.queue.drain(..count) {
            ctx.propose_to(vnode, &command, ControlProposal(fence));
        }
    }

    /// Returns the cause if this result begins a rollback.
    pub(super) fn on_step_result(
        &mut self,
        ctx: &mut Context,
        fence: FenceToken,
        result: VnodeResult,
    ) -> Option<RollbackCause> {
        self.steps_in_flight -= 1;
        if !self.is_busy() {
            schedule_pass(ctx, if result.is_ok() { Duration::ZERO } else { RECONCILE_INTERVAL });
        }
        let error = result.err()?;
        self.queue.clear();
        let cause = match error {
            ProposalError::Refused(Refusal::TopicTooLarge) => RollbackCause::TopicTooLarge,
            ProposalError::Refused(Refusal::TooManyTopics) => RollbackCause::TooManyTopics,
            ProposalError::Refused(Refusal::StaleFence) => {
                self.retire_fence(fence);
                return None;
            }
            _ => return None,
        };
        let intent = ctx.meta.cluster().topology()?.pending.as_ref()?;
        if self.rollback.is_some_and(|(change_id, _)| change_id == intent.start_version) {
            return None;
        }
        self.rollback = Some((intent.start_version, cause));
        self.target = None;
        self.retire_fence(fence);
        Some(cause)
    }
}

/// The steps that raise vnodes to the cluster's machine version before they gain or lose a token range.
fn missing_upgrades(meta: &Catalog, topology: &Topology) -> VecDeque<(VnodeId, Command)> {
    let changing = topology.pending.iter().flat_map(|intent| match intent.change {
        RingChange::Split { vnode, token, .. } => [Some(vnode), topology.ring.route(token)],
        RingChange::Merge { vnode } => [Some(vnode), topology.ring.successor(vnode)],
    });
    let to = meta.cluster().version();
    let vnodes = unassigned_token_ranges(meta, topology).map(|(vnode, _)| vnode).chain(changing.flatten());
    let behind = vnodes.filter(|vnode| meta.vnode_state(*vnode).version() < to);
    behind.map(|vnode| (vnode, Command::Upgrade { to })).collect()
}

/// The step that assigns a vnode its first token range.
fn initial_assignment((vnode, ownership): (VnodeId, Ownership), lease: FenceToken) -> (VnodeId, Command) {
    (
        vnode,
        Command::SetOwnership(SetOwnership { ring_version: 0, expected: Ownership::All, ownership, lease }),
    )
}

/// In a ring of several vnodes, those that have not yet been assigned their token range, with that range.
fn unassigned_token_ranges(
    meta: &Catalog,
    topology: &Topology,
) -> impl Iterator<Item = (VnodeId, Ownership)> {
    let several = topology.ring.len() > 1;
    let token_ranges = topology
        .ring
        .token_ranges()
        .filter(move |(vnode, _)| several && meta.vnode_state(*vnode).ownership() == Ownership::All);
    token_ranges.map(|(vnode, token_range)| (vnode, Ownership::Tokens(token_range)))
}

/// The size of a vnode's placement, or its number of voters if this node sees fewer.
fn group_size(ctx: &Context, vnode: VnodeId) -> usize {
    let placed = ctx.meta.placement(vnode).len();
    // A leaderless replica may have been removed without knowing it.
    let local = ctx.raft.group(vnode).filter(|group| group.leader().is_some());
    local.map_or(placed, |group| group.members().voters().count().min(placed))
}

/// The members of a new vnode that takes topics from `source`, with the preferred leader first.
fn initial_vnode_members(ctx: &Context, vnode: VnodeId, source: VnodeId, is_requested: bool) -> Vec<NodeId> {
    let view = nodes::node_view(&ctx.rt, &ctx.meta);
    let mut spare = ctx.meta.placement(source).to_vec();
    let mut members = if is_finalized(&ctx.meta) {
        let planner = if is_requested { requested_planner(ctx) } else { automatic_planner(ctx) };
        ring_growth::new_members(ctx, &planner, &spare)
    } else {
        rank::rank(Item::Vnode(vnode), &choose_vnode_members(ctx, vnode, &[], &view))
    };
    // The topics must not lose copies by the move, so nodes that are draining or down make up the number.
    let missing = spare.len().min(vnode_size(ctx, &spare, &view)).saturating_sub(members.len());
    spare.retain(|node| !members.contains(node) && ctx.meta.cluster().node(*node).is_some());
    spare.shared_sort_by_key(|node| !ctx.rt.liveness.is_usable(*node));
    members.extend(spare.into_iter().take(missing));
    // A group of two is lost for good if either disk fails, so add a third member even if it is currently
    // unreachable.
    if members.len() == 2 && ctx.rt.config.settings().vnode_replicas > 2 {
        let third = view.members.difference(&view.lost).find(|node| !members.contains(node));
        members.extend(third);
    }
    members
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::ProposalFailure;

    #[test]
    fn token_is_retired_if_its_change_may_have_ended() {
        let retired = [RingStage::Begin, RingStage::Advance, RingStage::Clear].map(|stage| {
            let mut changer = RingChanger::default();
            changer.on_stage_result(
                FenceToken(6),
                stage,
                &Err(ProposalError::Lost(ProposalFailure::Unknown)),
            );
            changer.used_fence
        });
        assert_eq!(retired, [None, Some(FenceToken(6)), Some(FenceToken(6))]);
    }
}
