//! Cluster bootstrap: decides whether a new node creates a cluster or joins one.
//!
//! The driver reports each authenticated peer with its cluster id and persists the result.
//!
//! A node joins the cluster of the first peer that has one. The founder, which is first in the seed list,
//! creates a cluster only when every other seed is connected and has none. A majority is not enough, because
//! the absent seed may be the one that has the data. The operator can accept that risk with
//! [`Quorum::Majority`].
//!
//! Invariants:
//! - If all nodes share one seed list, exactly one creates the cluster, despite partitions and power loss.
//! - With [`Quorum::All`], no node creates a cluster while one of its seeds has one, even a stopped seed.
//! - A founder never regenerates its cluster id, even before anything is committed, because peers may have
//!   persisted it.
//! - A node that has a Raft log belongs to its cluster permanently.

use types::collections::SortedMap;
use types::{ControlPlaneId, NodeId};

/// The cluster that a node's data belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterIdentity {
    /// The cluster id.
    pub control_plane: ControlPlaneId,
    /// Whether this node generated the id.
    pub founded: bool,
    /// Whether this node has had a Raft log.
    pub initialized: bool,
}

impl ClusterIdentity {
    /// The identity of a node that creates a cluster with a newly generated id.
    #[must_use]
    pub fn founded(control_plane: ControlPlaneId) -> Self {
        Self { control_plane, founded: true, initialized: false }
    }

    /// The identity of a node that joins an existing cluster.
    #[must_use]
    pub fn joined(control_plane: ControlPlaneId) -> Self {
        Self { control_plane, founded: false, initialized: false }
    }
}

/// A node's bootstrap role, derived from the seed list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The list has no other nodes, so this node creates its own cluster.
    Standalone,
    /// This node's name sorts first. It creates the cluster once a [`Quorum`] is connected, unless a peer
    /// already has one.
    Founder,
    /// This node joins the first cluster it finds.
    Joiner,
}

/// How much of the seed list, including the founder, must have no cluster before the founder creates one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Quorum {
    /// Every seed.
    All,
    /// More than half of the seeds. The operator guarantees that the others have no cluster.
    Majority,
}

/// The first step of startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartupPlan {
    /// Continue as a member of this cluster.
    Resume(ClusterIdentity),
    /// Create a single-node cluster.
    Create,
    /// Contact peers to find or create a cluster.
    Discover,
    /// Refuse to start. The node has joined a cluster, but peer networking is not configured.
    PeersRequired,
}

/// Chooses how to start, given the identity persisted by earlier runs and whether peer networking is enabled.
#[must_use]
pub fn plan_startup(stored: Option<ClusterIdentity>, role: Role, has_peers: bool) -> StartupPlan {
    match stored {
        Some(stored) if !stored.founded && !has_peers => StartupPlan::PeersRequired,
        // Nothing is committed yet and the seed list has other nodes, so check for an existing cluster first.
        Some(stored) if stored.founded && !stored.initialized && role != Role::Standalone => {
            StartupPlan::Discover
        }
        Some(stored) => StartupPlan::Resume(stored),
        None if role == Role::Standalone => StartupPlan::Create,
        None => StartupPlan::Discover,
    }
}

/// The outcome of cluster discovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Discovery {
    /// Join a peer's cluster.
    Join(ControlPlaneId),
    /// Finish creating the cluster that an earlier run started.
    ResumeCreate(ClusterIdentity),
    /// No peer has a cluster, so create one.
    Create,
}

/// The cluster discovery state machine.
#[derive(Clone, Debug)]
pub struct Bootstrap {
    role: Role,
    quorum: Quorum,
    /// Names of the other nodes in the seed list.
    seeds: Vec<String>,
    /// The cluster that an earlier run started to create.
    pending: Option<ClusterIdentity>,
    /// Connected peers that have no cluster, with their names.
    connected: SortedMap<NodeId, String>,
}

impl Bootstrap {
    /// `stored` is the identity persisted by earlier runs, if any.
    #[must_use]
    pub fn new(role: Role, quorum: Quorum, seeds: Vec<String>, stored: Option<ClusterIdentity>) -> Self {
        let pending = stored.filter(|stored| stored.founded);
        Self { role, quorum, seeds, pending, connected: SortedMap::new() }
    }

    /// Records a connected peer and its cluster id. Returns the outcome once discovery is complete.
    #[must_use]
    pub fn on_connected(
        &mut self,
        node: NodeId,
        name: String,
        cluster: Option<ControlPlaneId>,
    ) -> Option<Discovery> {
        if let Some(control_plane) = cluster {
            let own = self.pending.filter(|pending| pending.control_plane == control_plane);
            return Some(own.map_or(Discovery::Join(control_plane), Discovery::ResumeCreate));
        }
        self.connected.insert(node, name);
        self.can_create().then(|| self.pending.map_or(Discovery::Create, Discovery::ResumeCreate))
    }

    pub fn on_disconnected(&mut self, node: NodeId) {
        self.connected.remove(&node);
    }

    /// Names of the seeds that are not connected, and so may have a cluster.
    pub fn absent_seeds(&self) -> impl Iterator<Item = &str> {
        self.seeds
            .iter()
            .filter(|name| !self.connected.values().any(|peer| peer == *name))
            .map(String::as_str)
    }

    fn can_create(&self) -> bool {
        let absent_max = match self.quorum {
            Quorum::All => 0,
            Quorum::Majority => self.seeds.len() / 2,
        };
        self.role == Role::Founder && self.absent_seeds().count() <= absent_max
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const ID: ControlPlaneId = ControlPlaneId(5);

    fn bootstrap(role: Role, seeds: &[&str], stored: Option<ClusterIdentity>) -> Bootstrap {
        Bootstrap::new(role, Quorum::All, seeds.iter().map(|name| (*name).to_owned()).collect(), stored)
    }

    fn connect(
        bootstrap: &mut Bootstrap,
        node: u128,
        name: &str,
        cluster: Option<ControlPlaneId>,
    ) -> Option<Discovery> {
        bootstrap.on_connected(NodeId(node), name.to_owned(), cluster)
    }

    #[test]
    fn founder_creates_cluster_once_every_seed_has_none() {
        let mut founder = bootstrap(Role::Founder, &["b", "c"], None);
        assert_eq!(connect(&mut founder, 2, "b", None), None);
        assert_eq!(connect(&mut founder, 7, "x", None), None, "x is not a seed");
        assert!(founder.absent_seeds().eq(["c"]));
        founder.on_disconnected(NodeId(2));
        assert_eq!(connect(&mut founder, 3, "c", None), None, "b may have joined a cluster since");
        assert!(founder.absent_seeds().eq(["b"]));
        assert_eq!(connect(&mut founder, 2, "b", None), Some(Discovery::Create));
    }

    #[test]
    fn founder_joins_the_cluster_of_a_late_seed() {
        let mut founder = bootstrap(Role::Founder, &["b", "c"], None);
        assert_eq!(connect(&mut founder, 2, "b", None), None);
        assert_eq!(connect(&mut founder, 3, "c", Some(ID)), Some(Discovery::Join(ID)));
    }

    #[test]
    fn majority_quorum_needs_more_than_half_of_the_list() {
        for (seed_count, needed) in [(1, 1), (2, 1), (3, 2), (4, 2)] {
            let seeds = &["b", "c", "d", "e"][..seed_count];
            let mut founder = Bootstrap { quorum: Quorum::Majority, ..bootstrap(Role::Founder, seeds, None) };
            assert_eq!(connect(&mut founder, 7, "x", None), None);
            for (node, name) in (1..=needed).zip(seeds) {
                let expected = (node == needed).then_some(Discovery::Create);
                assert_eq!(connect(&mut founder, node, name, None), expected, "{seeds:?}");
            }
        }
    }

    #[test]
    fn joiner_waits_for_a_cluster() {
        let mut joiner = bootstrap(Role::Joiner, &["a"], None);
        assert_eq!(connect(&mut joiner, 1, "a", None), None);
        assert_eq!(connect(&mut joiner, 1, "a", Some(ID)), Some(Discovery::Join(ID)));
    }

    /// Power failed right after the id was persisted, so peers may already have adopted it.
    #[test]
    fn interrupted_bootstrap_resumes_with_same_id() {
        let pending = ClusterIdentity::founded(ID);
        assert_eq!(plan_startup(Some(pending), Role::Founder, true), StartupPlan::Discover);
        let mut founder = bootstrap(Role::Founder, &["b", "c"], Some(pending));
        assert_eq!(
            connect(&mut founder, 2, "b", Some(ID)),
            Some(Discovery::ResumeCreate(pending)),
            "b is waiting for the founder"
        );
        let mut founder = bootstrap(Role::Founder, &["b", "c"], Some(pending));
        assert_eq!(connect(&mut founder, 3, "c", None), None);
        assert_eq!(
            connect(&mut founder, 2, "b", None),
            Some(Discovery::ResumeCreate(pending)),
            "a peer may be persisting the id"
        );
        let other = ControlPlaneId(6);
        let mut founder = bootstrap(Role::Founder, &["b", "c"], Some(pending));
        assert_eq!(connect(&mut founder, 2, "b", Some(other)), Some(Discovery::Join(other)));
    }

    #[test]
    fn startup_plan_follows_stored_identity() {
        let founded = ClusterIdentity::founded(ID);
        let joined = ClusterIdentity::joined(ID);
        let initialized = ClusterIdentity { initialized: true, ..founded };
        for (stored, role, has_peers, expected) in [
            (None, Role::Standalone, false, StartupPlan::Create),
            (None, Role::Founder, true, StartupPlan::Discover),
            (None, Role::Joiner, true, StartupPlan::Discover),
            (Some(founded), Role::Standalone, false, StartupPlan::Resume(founded)),
            (Some(initialized), Role::Founder, true, StartupPlan::Resume(initialized)),
            (Some(joined), Role::Joiner, true, StartupPlan::Resume(joined)),
            (Some(joined), Role::Standalone, false, StartupPlan::PeersRequired),
        ] {
            assert_eq!(plan_startup(stored, role, has_peers), expected, "{stored:?} {role:?}");
        }
    }
}
