//! The cluster lease, and the vnode placement that its holder performs.
//!
//! A vnode keeps its members while they belong to the cluster, gains members while it is under-replicated,
//! and loses those that are draining. Any other move requires a rebalance.

use std::collections::BTreeMap;
use std::time::Duration;

use metadata::cluster::{
    self as cluster_state, AcquireLease, ChangeRing, Command, Renewal, Reply, RingAction,
};
use placement::lease::{Action, Attempt, LeaseHolder, LeaseReply, Timing};
use placement::rank::Item;
use types::{FenceToken, Instant, NodeId, VnodeId};

use super::{ControlProposal, NodeView, members};
use crate::mutants::Mutant;
use crate::node::Node;
use crate::node::cluster_events;

/// This node's view of the lease.
#[derive(Debug)]
pub(super) struct Lease {
    timing: Timing,
    /// Created once per process, because it remembers released fence tokens and recognizes stale replies.
    holder: Option<LeaseHolder>,
    /// Whether this node led the cluster Raft group on the previous pass.
    was_leader: bool,
    /// The latest renewal in the metadata, and when this node first saw it by its own clock.
    last_renewal: Option<(Renewal, Instant)>,
}

impl Lease {
    pub(super) fn new(timing: Timing) -> Self {
        Self { timing, holder: None, was_leader: false, last_renewal: None }
    }

    fn holder(&mut self, now: Instant) -> &mut LeaseHolder {
        self.holder.get_or_insert_with(|| LeaseHolder::new(self.timing, now))
    }

    /// Records the time if the lease has been renewed.
    fn observe(&mut self, lease: &cluster_state::Lease, now: Instant) {
        let renewal = lease.renewal();
        if self.last_renewal.is_none_or(|(last_renewal, _)| last_renewal != renewal) {
            self.last_renewal = Some((renewal, now));
        }
    }

    /// The latest renewal, if a full lease duration has passed since this node saw it. Assuming equal clock
    /// rates, its holder has already stopped using it. If there is a newer renewal that this node has not
    /// seen, the state machine refuses the takeover.
    fn expired_renewal(&self, lease: &cluster_state::Lease, now: Instant) -> Option<Renewal> {
        let duration = Duration::from_millis(lease.duration_ms).max(self.timing.duration());
        self.last_renewal.filter(|(_, since)| now.since(*since) >= duration).map(|(renewal, _)| renewal)
    }

    pub(super) fn fence(&self, now: Instant) -> Option<FenceToken> {
        self.holder.as_ref()?.fence(now)
    }
}

impl Node {
    /// Acquires, renews or releases the lease. Only the cluster Raft leader tries to hold it, because its
    /// proposals commit fastest.
    pub(super) fn tick_lease(&mut self) {
        let now = self.ctx.now;
        let mut actions = Vec::new();
        self.control.lease.observe(self.ctx.meta.cluster().lease(), now);
        let is_leader = self.ctx.meta.leads(crate::metadata::CLUSTER);
        let was_leader = std::mem::replace(&mut self.control.lease.was_leader, is_leader);
        let holder = self.control.lease.holder(now);
        match (was_leader, is_leader) {
            (false, false) => return,
            (true, false) => holder.release(now, &mut actions),
            (false, true) => {
                holder.expedite(now);
                holder.tick(now, &mut actions);
            }
            (true, true) => holder.tick(now, &mut actions),
        }
        self.run_lease_actions(actions);
    }

    pub(super) fn on_lease_result(&mut self, attempt: Attempt, result: Result<Reply, cluster_events::Error>) {
        let reply = match result {
            Ok(Reply::LeaseGranted(fence)) => LeaseReply::Granted(fence),
            Ok(Reply::LeaseHeld { .. }) => LeaseReply::HeldByOther,
            Ok(_) | Err(_) => LeaseReply::Unreachable,
        };
        let mut actions = Vec::new();
        if let Some(holder) = &mut self.control.lease.holder {
            holder.on_reply(self.ctx.now, attempt, reply, &mut actions);
        }
        self.run_lease_actions(actions);
    }

    fn run_lease_actions(&mut self, actions: Vec<Action>) {
        let candidate = self.ctx.config.node;
        for action in actions {
            match action {
                Action::Acquire(attempt) => {
                    let duration_ms =
                        u64::try_from(self.ctx.config.lease.duration().as_millis()).unwrap_or(u64::MAX);
                    let lease = self.ctx.meta.cluster().lease();
                    let expired = match self.ctx.config.has_mutant(Mutant::TakeLease) {
                        true => Some(lease.renewal()),
                        false => self.control.lease.expired_renewal(lease, self.ctx.now),
                    };
                    let acquire = AcquireLease { candidate, duration_ms, at: self.ctx.wall, expired };
                    let continuation = cluster_events::Continuation::Control(ControlProposal::Lease(attempt));
                    self.ctx.propose_cluster(&Command::AcquireLease(acquire), continuation);
                }
                Action::Release(fence) => {
                    let continuation = cluster_events::Continuation::Control(ControlProposal::ReleaseLease);
                    self.ctx.propose_cluster(&Command::ReleaseLease { candidate, fence }, continuation);
                }
                // The control loop derives its work from the metadata.
                Action::Acquired(_) | Action::Lost(_) => {}
            }
        }
    }

    /// Releases the lease. The next holder gets a new fence token, even if it is this node.
    pub(super) fn release_lease(&mut self) {
        let Some(holder) = &mut self.control.lease.holder else { return };
        let mut actions = Vec::new();
        holder.release_and_reacquire(self.ctx.now, &mut actions);
        self.run_lease_actions(actions);
    }

    /// If this node holds the lease, proposes the next change of a vnode's members.
    pub(super) fn place_vnodes(&mut self) {
        let held_fence = self.control.lease.fence(self.ctx.now);
        self.reset_rebalance_if_deposed(held_fence);
        let Some(fence) = held_fence.filter(|_| !self.control.placement_in_flight) else { return };
        // Repair takes priority over rebalancing.
        let Some((vnode, nodes)) = self.next_placement().or_else(|| self.next_rebalance_move()) else {
            return;
        };
        let expected = self.ctx.meta.cluster().topology().map_or(0, |topology| topology.version);
        let action = RingAction::SetPlacement { vnode, nodes };
        self.control.placement_in_flight = true;
        let change = Command::ChangeRing(ChangeRing { expected, fence, action });
        self.ctx.propose_cluster(&change, cluster_events::Continuation::Control(ControlProposal::PlaceVnode));
    }

    fn next_placement(&self) -> Option<(VnodeId, Vec<NodeId>)> {
        let view = self.node_view();
        let topology = self.ctx.meta.cluster().topology()?;
        topology.placements.iter().find_map(|(vnode, current)| {
            let repaired = self.choose_vnode_members(*vnode, current, &view);
            let desired = self.order_by_preferred_leader(*vnode, current, repaired);
            (!desired.is_empty() && desired != *current).then_some((*vnode, desired))
        })
    }

    /// Chooses a vnode's members given its `current` ones, which may be empty. With `max_skew` set, new
    /// members come from nodes below the load cap, provided that there are enough of them.
    pub(super) fn choose_vnode_members(
        &self,
        vnode: VnodeId,
        current: &[NodeId],
        view: &NodeView,
    ) -> Vec<NodeId> {
        let rf = self.ctx.config.vnode_replicas.max(1);
        let (item, rules) = (Item::Vnode(vnode), self.ctx.vnode_rules());
        let repair =
            |view: &NodeView| members::repair_members(item, current, view, rf, rules.domains.as_ref());
        let eligible = view.eligible.iter().copied().filter(|node| rules.allows(*node)).collect();
        let allowed = NodeView { eligible, ..view.clone() };
        // A quorum matters more than a constraint. Rebalancing corrects the placement later.
        let view = if allowed.eligible.len() < rf { view } else { &allowed };
        let unconstrained = repair(view);
        let Some(max_skew) = self.ctx.config.placement.max_skew else { return unconstrained };
        let Some(topology) = self.ctx.meta.cluster().topology() else { return unconstrained };
        let mut loads: BTreeMap<NodeId, usize> = BTreeMap::new();
        let others = topology.placements.iter().filter(|(other, _)| **other != vnode);
        others.flat_map(|(_, nodes)| nodes).for_each(|node| *loads.entry(*node).or_default() += 1);
        let vnodes = topology.placements.len().max(1);
        let cap = placement::place::load_cap(vnodes, rf, view.eligible.len(), max_skew);
        let has_capacity =
            |node: &NodeId| current.contains(node) || loads.get(node).is_none_or(|load| *load < cap);
        let eligible = view.eligible.iter().copied().filter(has_capacity).collect();
        let within_cap = repair(&NodeView { eligible, ..view.clone() });
        if within_cap.len() < unconstrained.len() { unconstrained } else { within_cap }
    }

    /// The first member is the preferred leader. When the set changes, sorts it by rendezvous rank to spread
    /// leaders.
    fn order_by_preferred_leader(
        &self,
        vnode: VnodeId,
        current: &[NodeId],
        repaired: Vec<NodeId>,
    ) -> Vec<NodeId> {
        if repaired == current {
            return repaired;
        }
        placement::rank::rank(Item::Vnode(vnode), &repaired)
    }
}
