//! The cluster control loop. It registers this node, reconciles the membership of the Raft groups that it
//! leads and, while it holds the lease, decides which nodes host each vnode.
//!
//! Each pass reads the metadata and proposes the next step. Steps are idempotent, and no state has to survive
//! a restart. The placement algorithms are in `core/placement`.
//!
//! ```text
//!  register ─▶ node list ─▶ lease holder: placements ─▶ each group's leader: add, promote, remove
//! ```

mod advertised;
pub mod bootstrap;
mod canary;
mod flags;
mod lease;
mod members;
mod operator;
mod rebalance;
mod register_node;
mod ring;
mod shutdown;
pub(crate) mod upgrade;

use std::time::Duration;

use metadata::cluster::{NodeState, Reply};
use types::{Instant, NodeId};

use crate::api::action::{Action, RegistrationConflict};
use crate::api::config::Config;
use crate::metadata::CLUSTER;
use crate::node::Node;
use crate::node::cluster_events;
use lease::Lease;
pub(crate) use members::{NodeView, cluster_group_size, is_lagging};
pub(crate) use operator::{PendingNodeChange, take_page};
use rebalance::Rebalance;
use ring::RingChangeState;
use shutdown::ShutdownState;

/// How often the control loop runs in a multi-node cluster.
const RECONCILE_INTERVAL: Duration = Duration::from_millis(500);
/// A gap this long between passes means that the process was paused. Its liveness view is then treated as
/// stale for the same duration.
const PAUSE_THRESHOLD: Duration = Duration::from_secs(2);

/// Identifies a proposal made by the control loop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ControlProposal {
    /// Registers or updates this node, or creates the initial ring.
    Register,
    /// Acquires or renews the lease.
    Lease(placement::lease::Attempt),
    /// Releases the lease. The result is ignored.
    ReleaseLease,
    /// Sets the members of a vnode.
    PlaceVnode,
    /// Starts or finishes a ring change.
    Ring(ring::RingProposal),
}

/// State of the control loop.
#[derive(Debug)]
pub(crate) struct Control {
    /// When the next pass runs. If `None`, only a metadata change triggers one.
    reconcile_at: Option<Instant>,
    /// No Raft membership change is proposed before this time.
    members_frozen_until: Instant,
    members_checked_at: Option<Instant>,
    register_in_flight: bool,
    /// The conflict between this node and the node list found by the last pass.
    registration_conflict: Option<RegistrationConflict>,
    placement_in_flight: bool,
    lease: Lease,
    ring: RingChangeState,
    rebalance: Rebalance,
    upgrader: upgrade::Upgrader,
    shutdown: ShutdownState,
    /// The peer list last sent to the driver.
    peers: Vec<(NodeId, String)>,
}

impl Control {
    pub(crate) fn new(config: &Config) -> Self {
        Self {
            reconcile_at: None,
            members_frozen_until: Instant(0),
            members_checked_at: None,
            register_in_flight: false,
            registration_conflict: None,
            placement_in_flight: false,
            lease: Lease::new(config.lease),
            ring: RingChangeState::default(),
            rebalance: Rebalance::default(),
            upgrader: upgrade::Upgrader::default(),
            shutdown: ShutdownState::Running,
            peers: Vec::new(),
        }
    }

    /// The lease's fence token, while this node believes that it holds the lease.
    #[cfg(feature = "mutants")]
    pub(crate) fn fence(&self, now: Instant) -> Option<types::FenceToken> {
        self.lease.fence(now)
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.reconcile_at
    }
}

impl Node {
    /// Runs a pass if one is due or the cluster metadata has changed.
    pub(crate) fn tick_control(&mut self) {
        let changed = self.ctx.meta.take_cluster_change();
        let due = self.control.reconcile_at.is_some_and(|at| at <= self.ctx.now);
        if !changed && !due {
            return;
        }
        self.control.reconcile_at = None;
        if self.control.shutdown != ShutdownState::Running {
            return self.transfer_all_leaderships();
        }
        if !self.has_cluster_metadata() || self.ctx.meta.left_behind().is_some() {
            return;
        }
        if changed {
            let registered = self.ctx.meta.cluster().nodes().map(|(id, node)| (id, node.incarnation));
            self.ctx.liveness.set_registered(registered);
            self.publish_peer_list();
            if !self.check_flags_supported() {
                return;
            }
            upgrade::raise_format(&mut self.ctx);
        }
        // Before registration, so that a new cluster has its version by the time it has a ring.
        let is_upgrading = self.control.upgrader.tick(&mut self.ctx);
        self.register_local_node();
        self.report_registration_conflict();
        self.create_new_vnode_groups();
        self.ctx.dissolve_removed_vnodes();
        if self.ctx.meta.cluster().nodes().count() > 1 {
            self.tick_lease();
            self.place_vnodes();
            self.reconcile_raft_members();
            self.control.reconcile_at = Some(self.ctx.now.plus(RECONCILE_INTERVAL));
        } else {
            self.tick_single_node_lease();
        }
        self.drive_ring_change();
        if is_upgrading {
            let soon = self.ctx.now.plus(RECONCILE_INTERVAL);
            self.control.reconcile_at = Instant::earliest([self.control.reconcile_at, Some(soon)]);
        }
    }

    /// Whether this node leads the cluster Raft group or has received its node list.
    fn has_cluster_metadata(&self) -> bool {
        let meta = &self.ctx.meta;
        meta.leads(CLUSTER) || meta.cluster().nodes().next().is_some()
    }

    /// Classifies the nodes for Raft membership decisions.
    pub(crate) fn node_view(&self) -> NodeView {
        let (liveness, now) = (&self.ctx.liveness, self.ctx.now);
        let mut view = NodeView::default();
        for (id, node) in self.ctx.meta.cluster().nodes() {
            match node.state {
                NodeState::Draining => drop(view.draining.insert(id)),
                NodeState::Joining => drop(view.members.insert(id)),
                NodeState::Active => {
                    view.members.insert(id);
                    view.active_count += 1;
                }
            }
            if node.state == NodeState::Active && liveness.is_usable(id) {
                view.eligible.insert(id);
            }
            let since = liveness.dead_since(id);
            if since.is_some_and(|since| now.since(since) >= self.ctx.config.replace_after) {
                view.lost.insert(id);
            }
        }
        view
    }

    /// The other nodes that are registered in the local metadata.
    pub fn registered_peers(&self) -> impl Iterator<Item = NodeId> {
        self.ctx.meta.cluster().nodes().map(|(id, _)| id).filter(|id| *id != self.ctx.config.node)
    }

    /// Sends the peer list to the driver if it has changed.
    fn publish_peer_list(&mut self) {
        let local = self.ctx.config.node;
        let others = self.ctx.meta.cluster().nodes().filter(|(id, _)| *id != local);
        let peers: Vec<_> = others.map(|(id, node)| (id, node.peer.as_str().to_owned())).collect();
        if peers != self.control.peers {
            self.control.peers.clone_from(&peers);
            self.ctx.out.push(Action::SetPeers(peers));
        }
    }

    pub(crate) fn on_control_proposal_result(
        &mut self,
        proposal: ControlProposal,
        result: Result<Reply, cluster_events::Error>,
    ) {
        match proposal {
            ControlProposal::Register => self.control.register_in_flight = false,
            ControlProposal::Lease(attempt) => self.on_lease_result(attempt, result),
            ControlProposal::ReleaseLease => {}
            ControlProposal::PlaceVnode => self.control.placement_in_flight = false,
            ControlProposal::Ring(action) => self.on_ring_proposal_result(action, &result),
        }
        if matches!(proposal, ControlProposal::Lease(_) | ControlProposal::Ring(_)) && self.has_ring_work() {
            self.control.reconcile_at = Some(self.ctx.now);
        }
        // The next pass derives the next step from the metadata.
        let soon = self.ctx.now.plus(RECONCILE_INTERVAL);
        self.control.reconcile_at = Some(self.control.reconcile_at.map_or(soon, |at| at.min(soon)));
    }
}
