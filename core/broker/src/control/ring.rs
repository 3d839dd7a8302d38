//! Executes ring changes on the lease holder.
//!
//! `placement::reshard` chooses the next split or merge, `metadata::ring_change` computes its steps, and this
//! module proposes them. The target vnode count is not persisted, so the operator repeats the request until
//! the ring reaches it. Any lease holder finishes a change that has already started.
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

use metadata::cluster::{self as cluster_state, ChangeRing, Reply, RingAction, Topology};
use metadata::ring_change::{self, Direction, NextStep};
use metadata::vnode::{Command, Migration, Ownership, Refusal, SetOwnership};
use placement::rank::{self, Item};
use placement::reshard;
use types::{FenceToken, NodeId, VnodeId};
use wire::Reason;

use super::{ControlProposal, RECONCILE_INTERVAL};
use crate::metadata::CLUSTER;
use crate::mutants::Mutant;
use crate::node::Node;
use crate::node::cluster_events;

/// Maximum number of steps proposed at once. Steps of one batch are independent.
const STEPS_IN_FLIGHT_MAX: usize = 64;

/// A proposal to the cluster Raft group that starts or finishes a ring change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RingProposal {
    fence: FenceToken,
    kind: ProposalKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProposalKind {
    Begin,
    Advance,
    Clear,
}

/// The lease holder's state for ring changes.
#[derive(Debug, Default)]
pub(super) struct RingChangeState {
    /// The vnode count that an operator requested from this node.
    target: Option<usize>,
    /// Fence tokens up to and including this one must not be used again. `None` until the cluster metadata
    /// has recovered.
    used_fence: Option<FenceToken>,
    /// The change being rolled back, identified by when it began, and the cause.
    rollback: Option<(u64, Reason)>,
    /// Why the last change was rolled back. Reported to the next reshard request.
    rollback_reason: Option<Reason>,
    /// Steps waiting to be proposed. All are of one kind and were planned under `queue_fence`.
    queue: VecDeque<(VnodeId, Command)>,
    queue_fence: FenceToken,
    steps_in_flight: usize,
    /// Whether a `RingProposal` is in flight.
    proposal_in_flight: bool,
}

impl RingChangeState {
    fn is_busy(&self) -> bool {
        self.proposal_in_flight || self.steps_in_flight > 0
    }

    fn retire_fence(&mut self, fence: FenceToken) {
        self.used_fence = self.used_fence.max(Some(fence));
        self.queue.clear();
    }
}

impl Node {
    /// Sets the target vnode count. The first call after a rollback fails with the rollback's cause.
    pub(super) fn set_target_vnode_count(&mut self, vnodes: usize) -> Result<(), Reason> {
        if let Some(reason) = self.control.ring.rollback_reason.take() {
            return Err(reason);
        }
        self.control.ring.target = Some(vnodes);
        self.control.reconcile_at = Some(self.ctx.now);
        Ok(())
    }

    /// Whether this node leads the cluster Raft group and the ring needs changing.
    pub(super) fn has_ring_work(&self) -> bool {
        if !self.ctx.meta.leads(CLUSTER) {
            return false;
        }
        let Some(topology) = self.ctx.meta.cluster().topology() else { return false };
        let off_target = self.control.ring.target.is_some_and(|target| target != topology.ring.len());
        topology.pending.is_some() || off_target || self.unassigned_token_ranges(topology).next().is_some()
    }

    /// A single node holds the lease only while it has ring work, because renewal costs a write every few
    /// seconds.
    pub(super) fn tick_single_node_lease(&mut self) {
        if self.has_ring_work() {
            self.tick_lease();
            self.control.reconcile_at = Some(self.ctx.now.plus(RECONCILE_INTERVAL));
        } else {
            self.release_lease();
        }
    }

    /// Proposes the next steps, if this node holds the lease and nothing is in flight.
    pub(super) fn drive_ring_change(&mut self) {
        if !self.has_ring_work() {
            // If leadership moved, the operator repeats the request at the new leader.
            self.control.ring.target = None;
            return self.control.ring.queue.clear();
        }
        if self.control.ring.is_busy() {
            return;
        }
        let Some(fence) = self.ring_fence() else { return };
        if self.control.ring.queue_fence != fence {
            self.control.ring.queue.clear();
        }
        if self.control.ring.queue.is_empty() {
            self.plan_ring_steps(fence);
        }
        self.propose_queued_ring_steps(fence);
    }

    /// Returns an unused fence token. If the current one has been used, releases the lease to get another and
    /// returns `None`.
    fn ring_fence(&mut self) -> Option<FenceToken> {
        let fence = self.control.lease.fence(self.ctx.now)?;
        if !self.ctx.meta.is_cluster_recovered() {
            return None;
        }
        // After a restart, the lease may be granted with the token that the previous process used.
        let latest = self.ctx.meta.cluster().lease().fence;
        let used_fence = *self.control.ring.used_fence.get_or_insert(latest);
        if fence > used_fence {
            return Some(fence);
        }
        self.release_lease();
        self.control.reconcile_at = Some(self.ctx.now);
        None
    }

    fn plan_ring_steps(&mut self, fence: FenceToken) {
        let Some(topology) = self.ctx.meta.cluster().topology() else { return };
        let token_ranges: VecDeque<_> =
            self.unassigned_token_ranges(topology).map(|set| initial_assignment(set, fence)).collect();
        if !token_ranges.is_empty() {
            return self.queue_ring_steps(token_ranges, fence);
        }
        let Some(intent) = &topology.pending else { return self.begin_ring_change(fence) };
        let is_rollback =
            self.control.ring.rollback.is_some_and(|(change_id, _)| change_id == intent.start_version);
        let direction = if is_rollback { Direction::Rollback } else { Direction::Forward };
        // A vnode with no local state, including one whose group is still being created, reads as empty.
        let state_of = |vnode| Some(self.ctx.meta.vnode_state(vnode));
        match ring_change::next_step(topology, fence, direction, state_of) {
            Some(NextStep::Propose { vnode, commands }) => {
                let unfence_steps: Vec<_> =
                    commands.iter().flat_map(|command| self.mutate_unfence_early(command, fence)).collect();
                let steps =
                    commands.into_iter().map(|command| self.mutate_remove_uncopied(vnode, command, fence));
                let steps = steps.chain(unfence_steps).collect();
                self.queue_ring_steps(steps, fence);
            }
            Some(NextStep::Finish(change)) => {
                let kind = if is_rollback { ProposalKind::Clear } else { ProposalKind::Advance };
                self.propose_ring_change(change, kind);
            }
            // Lagging metadata can cause this briefly. If it persists, an operator must investigate.
            Some(NextStep::Conflict(_)) => {}
            Some(NextStep::CreateGroup { .. } | NextStep::Read(_)) | None => {}
        }
    }

    fn queue_ring_steps(&mut self, steps: VecDeque<(VnodeId, Command)>, fence: FenceToken) {
        self.control.ring.queue = steps;
        self.control.ring.queue_fence = fence;
    }

    /// In a ring of several vnodes, those that have not yet been assigned their token range, with that range.
    fn unassigned_token_ranges<'a>(
        &'a self,
        topology: &'a Topology,
    ) -> impl Iterator<Item = (VnodeId, Ownership)> + 'a {
        let several = topology.ring.len() > 1;
        let token_ranges = topology.ring.token_ranges().filter(move |(vnode, _)| {
            several && self.ctx.meta.vnode_state(*vnode).ownership() == Ownership::All
        });
        token_ranges.map(|(vnode, token_range)| (vnode, Ownership::Tokens(token_range)))
    }

    fn begin_ring_change(&mut self, fence: FenceToken) {
        let Some(topology) = self.ctx.meta.cluster().topology() else { return };
        let Some(target) = self.control.ring.target else { return };
        let plan = reshard::plan(&topology.ring, topology.next_vnode, target);
        let Some(step) = plan.ok().and_then(|plan| plan.first().copied()) else { return };
        let action = match step {
            reshard::Step::Split { vnode, token, .. } => {
                let nodes = self.initial_vnode_members(vnode);
                if nodes.is_empty() {
                    return;
                }
                RingAction::BeginSplit { token, nodes }
            }
            reshard::Step::Merge { vnode, .. } => RingAction::BeginMerge { vnode },
        };
        let change = ChangeRing { expected: topology.version, fence, action };
        self.propose_ring_change(change, ProposalKind::Begin);
    }

    /// The members of a new vnode, with the preferred leader first.
    fn initial_vnode_members(&self, vnode: VnodeId) -> Vec<NodeId> {
        let view = self.node_view();
        let mut members = rank::rank(Item::Vnode(vnode), &self.choose_vnode_members(vnode, &[], &view));
        // A group of two is lost for good if either disk fails, so add a third member even if it is currently
        // unreachable.
        if members.len() == 2 && self.ctx.config.vnode_replicas > 2 {
            let third = view.members.difference(&view.lost).find(|node| !members.contains(node));
            members.extend(third);
        }
        members
    }

    fn propose_ring_change(&mut self, change: ChangeRing, kind: ProposalKind) {
        self.control.ring.proposal_in_flight = true;
        let proposal = RingProposal { fence: change.fence, kind };
        let command = cluster_state::Command::ChangeRing(change);
        self.ctx.propose_cluster(
            &command,
            cluster_events::Continuation::Control(ControlProposal::Ring(proposal)),
        );
    }

    pub(super) fn on_ring_proposal_result(
        &mut self,
        proposal: RingProposal,
        result: &Result<Reply, cluster_events::Error>,
    ) {
        let ring = &mut self.control.ring;
        ring.proposal_in_flight = false;
        match (result, proposal.kind) {
            (Ok(_), ProposalKind::Begin) => {}
            (Ok(_), ProposalKind::Advance) => ring.retire_fence(proposal.fence),
            (Ok(_), ProposalKind::Clear) => {
                ring.retire_fence(proposal.fence);
                ring.rollback_reason = ring.rollback.take().map(|(_, reason)| reason);
            }
            // Another node has acquired the lease since.
            (Err(cluster_events::Error::Refused(cluster_state::Refusal::StaleFence)), _) => {
                ring.retire_fence(proposal.fence)
            }
            // The ring version changed or the outcome is unknown. The next pass plans again.
            (Err(_), _) => {}
        }
    }

    fn propose_queued_ring_steps(&mut self, fence: FenceToken) {
        let ring = &mut self.control.ring;
        let count = ring.queue.len().min(STEPS_IN_FLIGHT_MAX);
        let steps: Vec<(VnodeId, Command)> = ring.queue.drain(..count).collect();
        ring.steps_in_flight += count;
        for (vnode, command) in steps {
            self.ctx.propose_ring_step(vnode, &command, fence);
        }
    }

    /// Handles the result of one step. `Err(None)` means that the outcome is unknown.
    pub(crate) fn on_ring_step_result(&mut self, fence: FenceToken, result: Result<(), Option<Refusal>>) {
        let change_id = self.pending_ring_change_id();
        let ring = &mut self.control.ring;
        ring.steps_in_flight = ring.steps_in_flight.saturating_sub(1);
        let back_off = match result {
            Ok(()) => false,
            Err(refusal) => {
                ring.queue.clear();
                let reason = match refusal {
                    Some(Refusal::TopicTooLarge) => Some(Reason::TopicTooLarge),
                    Some(Refusal::TooManyTopics) => Some(Reason::TooManyTopics),
                    _other => None,
                };
                if let (Some(reason), Some(change_id)) = (reason, change_id)
                    && ring.rollback.is_none_or(|(rollback, _)| rollback != change_id)
                {
                    ring.rollback = Some((change_id, reason));
                    ring.target = None;
                    ring.retire_fence(fence);
                }
                if refusal == Some(Refusal::StaleFence) {
                    ring.retire_fence(fence);
                }
                true
            }
        };
        if !ring.is_busy() {
            let at = if back_off { self.ctx.now.plus(RECONCILE_INTERVAL) } else { self.ctx.now };
            self.control.reconcile_at =
                Some(self.control.reconcile_at.map_or(at, |scheduled| scheduled.min(at)));
        }
    }

    fn pending_ring_change_id(&self) -> Option<u64> {
        let topology = self.ctx.meta.cluster().topology()?;
        topology.pending.as_ref().map(|intent| intent.start_version)
    }

    /// Mutant hook: lifts both fences on the source vnode too early, the topic's and the token range's.
    fn mutate_unfence_early(&self, command: &Command, lease: FenceToken) -> Vec<(VnodeId, Command)> {
        let Command::InsertTopic { export, .. } = command else { return Vec::new() };
        let id = export.migration().filter(|_| self.ctx.config.has_mutant(Mutant::UnfenceEarly));
        let (topic, _) = export.topic();
        let (Some(id), Some(source)) = (id, self.ctx.meta.owner_of(topic)) else { return Vec::new() };
        let state = self.ctx.meta.vnode_state(source);
        let (ring_version, expected) = (state.ring_version(), state.ownership());
        let set = SetOwnership { ring_version, expected, ownership: Ownership::All, lease };
        let end = Command::EndMigration(Migration { topic, id, lease });
        vec![(source, Command::SetOwnership(set)), (source, end)]
    }

    /// Mutant hook: removes the topic from the source instead of copying it.
    fn mutate_remove_uncopied(
        &self,
        vnode: VnodeId,
        command: Command,
        lease: FenceToken,
    ) -> (VnodeId, Command) {
        if self.ctx.config.has_mutant(Mutant::RemoveUncopied)
            && let Command::InsertTopic { export, .. } = &command
            && let Some(id) = export.migration()
            && let (topic, _) = export.topic()
            && let Some(source) = self.ctx.meta.owner_of(topic)
        {
            return (source, Command::ExtractTopic(Migration { topic, id, lease }));
        }
        (vnode, command)
    }
}

/// The step that assigns a vnode its first token range.
fn initial_assignment((vnode, ownership): (VnodeId, Ownership), lease: FenceToken) -> (VnodeId, Command) {
    (
        vnode,
        Command::SetOwnership(SetOwnership { ring_version: 0, expected: Ownership::All, ownership, lease }),
    )
}
