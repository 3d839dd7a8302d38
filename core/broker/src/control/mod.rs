//! The cluster control loop. It registers this node, reconciles the membership of the Raft groups that it
//! leads and, while it holds the lease, decides which nodes host each vnode.
//!
//! Each pass reads the metadata and proposes the next step. Steps are idempotent, and no state has to survive
//! a restart. The placement algorithms are in `core/placement`.
//!
//! ```text
//!  register ─▶ node list ─▶ lease holder: placements ─▶ each group's leader: add, promote, remove
//! ```

pub(crate) mod advertised;
pub mod bootstrap;
mod handover;
mod join_check;
mod lease;
mod members;
pub mod recovery;
mod register_node;
mod release_0_5;
mod ring;
mod ring_growth;
mod survey;
pub(crate) mod upgrade;
mod vnode_balancer;
mod vnode_placer;
pub(crate) mod vnode_status;

use std::time::Duration;

use metadata::cluster::{Cluster, VnodeCount};
use metadata::vnode::Ownership;
use types::{NodeId, VnodeId};
use wire::Reason;

use crate::api::action::Action;
use crate::api::config::Config;
use crate::context::Context;
use crate::metadata::{CLUSTER, nodes};
use crate::runtime::tags::Timer;
use crate::runtime::tags::control::{ControlClusterProposal, ControlProposal};
use crate::runtime::{ClusterResult, InternalEvent, VnodeResult};

pub use join_check::JoinCheck;
pub(crate) use join_check::{StatusQuery, StatusReply};
pub use register_node::Registration;
pub(crate) use register_node::registration;
pub(crate) use survey::Report as SurveyReport;
pub(crate) use vnode_placer::rebalance_plan;

/// How often the control loop runs in a multi-node cluster.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(500);

/// The node that an operator means by an id, a name, or either side of a name's `@`.
pub(crate) fn matching_node(cluster: &Cluster, query: &str) -> Option<NodeId> {
    let mut matches = cluster.nodes().filter(|(id, row)| {
        id.to_string() == query || row.name.as_str().split('@').any(|part| part == query)
    });
    let found = cluster.node_by_name(query).or_else(|| matches.next().filter(|_| matches.next().is_none()));
    found.map(|(id, _)| id)
}

#[derive(Debug)]
pub(crate) struct Control {
    registrar: register_node::Registrar,
    lease: lease::Lease,
    placer: vnode_placer::VnodePlacer,
    members: members::RaftMembers,
    ring: ring::RingChanger,
    growth: ring_growth::RingGrowth,
    survey: survey::Survey,
    handovers: handover::Handovers,
    upgrader: upgrade::Upgrader,
    /// The cluster metadata has changed since the last pass.
    has_changes: bool,
    /// The peer list last sent to the driver.
    peers: Vec<(NodeId, String)>,
}

impl Control {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            registrar: register_node::Registrar::default(),
            lease: lease::Lease::new(config.lease),
            placer: vnode_placer::VnodePlacer::default(),
            members: members::RaftMembers::default(),
            ring: ring::RingChanger::default(),
            growth: ring_growth::RingGrowth::default(),
            survey: survey::Survey::default(),
            handovers: handover::Handovers::default(),
            upgrader: upgrade::Upgrader::default(),
            has_changes: false,
            peers: Vec::new(),
        }
    }

    /// Starts resharding, and fixes the number of vnodes. The first call after the rollback of such a request fails
    /// with the rollback's cause.
    pub(crate) fn set_target_vnode_count(&mut self, ctx: &mut Context, vnodes: usize) -> Result<(), Reason> {
        if matches!(self.growth.count(&ctx.meta), VnodeCount::RolledBack { .. }) {
            // That split was not an operator's.
            self.ring.clear_target();
        }
        self.ring.set_target(ctx, vnodes)?;
        self.growth.set_count(ctx, VnodeCount::Fixed);
        Ok(())
    }

    /// Lets the number of vnodes follow the nodes again, also during the pause after a rollback.
    pub(crate) fn let_ring_grow(&mut self, ctx: &mut Context) {
        self.ring.clear_target();
        self.growth.set_count(ctx, VnodeCount::Automatic);
    }

    /// How the number of vnodes is chosen, if that has changed on this node and is not committed yet.
    pub(crate) fn unstored_vnode_count(&self) -> Option<VnodeCount> {
        self.growth.unstored
    }

    pub(crate) fn on_survey(&mut self, ctx: &mut Context, report: SurveyReport) {
        self.survey.on_report(report, ctx.rt.now);
        schedule_pass(ctx, Duration::ZERO);
    }

    pub(crate) fn on_handover_prepared(&mut self, ctx: &mut Context, vnode: VnodeId, kept: Ownership) {
        self.handovers.on_prepared(vnode, kept, ctx.rt.now);
        schedule_pass(ctx, Duration::ZERO);
    }

    /// Starts carrying out [`rebalance_plan`].
    pub(crate) fn start_rebalance(&mut self, ctx: &mut Context) {
        self.placer.start_rebalance(&ctx.meta);
        schedule_pass(ctx, Duration::ZERO);
    }

    pub(crate) fn on_event(&mut self, ctx: &mut Context, event: &InternalEvent) {
        if let InternalEvent::ClusterChanged = event {
            // At once, because the node may start to serve before the next pass.
            upgrade::raise_format(ctx);
            self.has_changes = true;
            schedule_pass(ctx, Duration::ZERO);
        }
    }

    /// Runs a pass.
    pub(crate) fn on_timer(&mut self, ctx: &mut Context) {
        let has_changes = std::mem::take(&mut self.has_changes);
        if ctx.rt.is_shutting_down() {
            return;
        }
        let has_metadata = ctx.raft.leads(CLUSTER) || ctx.meta.cluster().nodes().next().is_some();
        if !has_metadata || ctx.meta.left_behind().is_some() {
            return;
        }
        if has_changes {
            ctx.rt
                .liveness
                .set_registered(ctx.meta.cluster().nodes().map(|(id, node)| (id, node.incarnation)));
            self.publish_peer_list(ctx);
            if !upgrade::check_flags_supported(ctx) {
                return;
            }
        }
        let is_in_touch = nodes::is_in_touch(&ctx.rt, &ctx.meta, &ctx.raft);
        ctx.rt.liveness.judge_unheard(ctx.rt.now, is_in_touch);
        // A node that will refuse the cluster must not register: its entry would block finalizing.
        if !ctx.meta.is_cluster_recovered() && ctx.meta.cluster().version() < ctx.rt.config.build.version_min
        {
            return;
        }
        let is_upgrading = self.upgrader.reconcile(ctx);
        self.registrar.reconcile(ctx);
        register_node::create_new_vnode_groups(ctx);
        ctx.dispatcher().dissolve_removed_vnodes();
        let has_peers = ctx.meta.cluster().nodes().count() > 1;
        // A single node avoids the lease, because renewal costs a write every few seconds.
        let needs_lease = has_peers || self.ring.has_work(ctx);
        if needs_lease {
            self.lease.reconcile(ctx)
        } else {
            self.lease.release(ctx)
        }
        self.growth.store(ctx);
        self.ring.is_split_due = false;
        // The founder must stay the only voter until it has created the ring, because no other node would.
        // A node that only votes sees all others as down, and must not choose members from that view.
        if has_peers && ctx.meta.cluster().topology().is_some() && !ctx.raft.only_votes() {
            let now = ctx.rt.now;
            self.ring.is_split_due = self.growth.reconcile(ctx, &mut self.survey);
            self.placer.reconcile(
                ctx,
                self.lease.fence(now),
                &mut self.survey,
                self.growth.has_priority(now),
            );
            self.members.reconcile(ctx, &mut self.handovers);
            self.survey.ask_if_wanted(ctx);
        }
        self.ring.reconcile(ctx, &mut self.lease, &mut self.handovers);
        if needs_lease || is_upgrading {
            schedule_pass(ctx, RECONCILE_INTERVAL);
        }
    }

    pub(crate) fn on_proposal(&mut self, ctx: &mut Context, tag: ControlProposal, result: VnodeResult) {
        if let Some(cause) = self.ring.on_step_result(ctx, tag.0, result) {
            self.growth.on_rollback(ctx, cause);
        }
    }

    pub(crate) fn on_cluster_proposal(
        &mut self,
        ctx: &mut Context,
        tag: ControlClusterProposal,
        result: ClusterResult,
    ) {
        use ControlClusterProposal::{Lease, PlaceVnode, Register, ReleaseLease, Ring};
        match tag {
            Register => self.registrar.on_result(),
            Lease(attempt) => self.lease.on_result(ctx, attempt, result),
            ReleaseLease => {}
            PlaceVnode => self.placer.on_result(ctx, &result),
            ControlClusterProposal::VnodeCount => self.growth.on_result(&result),
            Ring(fence, stage) => self.ring.on_stage_result(fence, stage, &result),
        }
        // The next pass derives the next step from the metadata.
        let is_urgent = matches!(tag, Lease(_) | Ring(..)) && self.ring.has_work(ctx);
        schedule_pass(ctx, if is_urgent { Duration::ZERO } else { RECONCILE_INTERVAL });
    }

    /// Replaces the pass during a shutdown. Returns whether no leadership is left that another node could take.
    pub(crate) fn hand_off(&mut self, ctx: &mut Context) -> bool {
        let is_transferring = members::transfer_leaderships(ctx);
        self.lease.reconcile(ctx);
        !is_transferring
    }

    /// The lease's fence token, while this node believes that it holds the lease.
    #[cfg(any(test, feature = "test-hooks"))]
    pub(crate) fn fence(&self, now: types::Instant) -> Option<types::FenceToken> {
        self.lease.fence(now)
    }

    #[cfg(test)]
    pub(crate) fn placement_searches(&self) -> usize {
        self.placer.searches()
    }

    /// Sends the peer list to the driver if it has changed.
    fn publish_peer_list(&mut self, ctx: &mut Context) {
        let local = ctx.rt.config.node;
        let others = ctx.meta.cluster().nodes().filter(|(id, _)| *id != local);
        let peers: Vec<_> = others.map(|(id, node)| (id, node.peer.as_str().to_owned())).collect();
        if peers != self.peers {
            self.peers.clone_from(&peers);
            ctx.rt.out.push(Action::SetPeers(peers));
        }
    }
}

/// Makes the next pass run within `delay`.
fn schedule_pass(ctx: &mut Context, delay: Duration) {
    ctx.rt.timers.set_earliest(Timer::Control, ctx.rt.now.plus(delay));
}
