//! A rolling upgrade under faults. Nodes restart one at a time on a newer build, which adds a feature flag,
//! a machine version and a format, and one of them is rolled back once. Meanwhile the admin workload keeps
//! trying to enable the flags, to finalize, and to use the canary's command.
//!
//! - The flag is never enabled while a registered node runs the old build (C-10), because that node would
//!   have to stop.
//! - Machine versions obey INV-48, and members on different builds keep equal states (INV-45).
//! - Finalizing and the flag succeed once all nodes are upgraded and the cluster has healed.

use std::sync::Arc;

use broker::Build;
use broker::test_hooks::CLUSTER_GROUP;
use broker::test_hooks::TestHooks;
use metadata::cluster::{Cluster, NodeState};
use types::NodeId;
use types::collections::{SortedMap, SortedSet};

use super::client::Op;
use super::policies::{Change, FLAG};
use super::world::{SimEvent, World};
use crate::invariants::{Violation, control, ensure};

/// Tracks which build each node has.
#[derive(Debug, Default)]
pub(super) struct Upgrade {
    is_enabled: bool,
    /// The canary if the upgrade is enabled. The old build is always the current one.
    new: Build,
    has_rolled_back: bool,
    /// Whether any node has applied the new machine version.
    is_finalized: bool,
    /// Nodes that would run the old build on their next boot.
    old_installed: SortedSet<NodeId>,
    /// Nodes whose last boot ran the old build.
    old_running: SortedSet<NodeId>,
    /// The format markers that have been raised.
    formats: SortedMap<NodeId, u16>,
}

impl Upgrade {
    /// Enables the upgrade in a third of the seeds that have an admin workload.
    pub(super) fn new(seed: u64, nodes: Vec<NodeId>) -> Self {
        let is_enabled = seed % 9 == 8;
        let old_installed: SortedSet<NodeId> = nodes.into_iter().filter(|_| is_enabled).collect();
        let new = if is_enabled { Build::CANARY } else { Build::CURRENT };
        Self { is_enabled, new, old_running: old_installed.clone(), old_installed, ..Self::default() }
    }

    /// Records a boot and returns the feature flags that the node's build supports.
    pub(super) fn on_boot(&mut self, id: NodeId) -> SortedSet<Arc<str>> {
        if self.old_installed.contains(&id) {
            self.old_running.insert(id);
            return SortedSet::new();
        }
        self.old_running.remove(&id);
        SortedSet::from([FLAG.into()])
    }

    /// The format of the node's directories. New ones have the oldest, as in the server.
    pub(super) fn format_of(&self, id: NodeId) -> u16 {
        self.formats.get(&id).copied().unwrap_or(Build::FORMAT_MIN)
    }

    pub(super) fn runs_old_build(&self, id: NodeId) -> bool {
        self.old_running.contains(&id)
    }
}

impl World {
    /// The build of the node's last boot.
    pub(super) fn build_of(&self, id: NodeId) -> Build {
        if self.upgrade.runs_old_build(id) { Build::CURRENT } else { self.upgrade.new }
    }

    /// Upgrades the next node once the previous one has restarted.
    pub(super) fn upgrade_next_node(&mut self) {
        // Two registered old nodes keep a concurrent request from ending the rollback window.
        let is_guarded = self.nodes.values().filter_map(|node| node.process.as_ref()).any(|process| {
            let nodes = process.node.cluster_metadata().nodes();
            nodes
                .filter(|(id, node)| {
                    node.state == NodeState::Active && self.upgrade.old_installed.contains(id)
                })
                .count()
                >= 2
        });
        let upgrade = &mut self.upgrade;
        upgrade.old_running.retain(|id| self.nodes.contains_key(id));
        upgrade.old_installed.retain(|id| self.nodes.contains_key(id));
        let next = upgrade.old_running.difference(&upgrade.old_installed).next().copied();
        let may_roll_back = next.is_none() && !upgrade.has_rolled_back;
        let upgraded = self.nodes.keys().copied().find(|id| !upgrade.runs_old_build(*id));
        if let Some(id) = upgraded.filter(|_| may_roll_back && is_guarded) {
            upgrade.has_rolled_back = true;
            upgrade.old_installed.insert(id);
            self.clock.log(|| format!("node {id} is rolled back"));
            self.clock.schedule_in(1, SimEvent::StartShutdown((id, self.nodes[&id].boot_id)));
        } else if let Some(id) = next.or_else(|| upgrade.old_installed.pop_first()) {
            self.clock.log(|| format!("node {id} is upgraded"));
            self.clock.schedule_in(1, SimEvent::StartShutdown((id, self.nodes[&id].boot_id)));
        }
    }

    /// Tries to finalize and to use the new version, if node `id` runs the new build.
    pub(super) fn try_new_version(&mut self, id: NodeId) -> Result<(), Violation> {
        if !self.upgrade.is_enabled || self.upgrade.runs_old_build(id) {
            return Ok(());
        }
        self.request(id, Op::Administer(Change::CanaryCommand))?;
        self.request(id, Op::Administer(Change::Finalize))?;
        let (flag, _) = self.upgrade.new.flags().last().expect("the canary has a format flag");
        self.request(id, Op::Administer(Change::RaiseFormat(flag)))
    }

    /// Raises a node's format marker, which every registered node must be able to read.
    pub(super) fn raise_format(&mut self, id: NodeId, format: u16) -> Result<(), Violation> {
        self.upgrade.formats.insert(id, format);
        let states = self.nodes[&id].process.iter().map(|process| process.node.cluster_metadata());
        let mut members =
            states.flat_map(Cluster::nodes).filter(|(_, node)| node.state != NodeState::Joining);
        let outdated = members.find(|(node, _)| self.build_of(*node).format() < format);
        ensure(outdated.is_none(), "C-10", || format!("format {format} shuts out {outdated:?}"))
    }

    /// Checks INV-48 against one node's metadata.
    pub(super) fn check_machine_versions(&mut self, id: NodeId) -> Result<(), Violation> {
        let Some(process) = self.nodes[&id]
            .process
            .as_ref()
            .filter(|_| self.upgrade.is_enabled && !self.upgrade.is_finalized)
        else {
            return Ok(());
        };
        let node = &process.node;
        let old = Build::CURRENT.version();
        let state = node.cluster_metadata();
        if state.version() > old {
            self.upgrade.is_finalized = true;
            let members = state.nodes().filter(|(_, node)| node.state != NodeState::Joining);
            return control::supported_by_all(
                state.version(),
                members.map(|(id, _)| (id, self.build_of(id).version())),
            );
        }
        let vnodes = self.groups_of(id).into_iter().filter_map(|group| node.vnode_metadata(group));
        vnodes
            .map(|vnode| vnode.version())
            .try_for_each(|version| control::not_ahead("a vnode", version, old))
    }

    /// Whether every node has every Raft group at the new machine version.
    fn runs_new_version(&self) -> bool {
        let new = self.upgrade.new.version();
        self.nodes.values().filter_map(|node| node.process.as_ref()).all(|process| {
            let state = process.node.cluster_metadata();
            let mut vnodes = state.topology().into_iter().flat_map(|topology| topology.placements.keys());
            state.version() == new
                && vnodes
                    .all(|id| process.node.vnode_metadata(*id).is_some_and(|vnode| vnode.version() == new))
        })
    }

    /// Checks C-10 against one node's cluster metadata.
    pub(super) fn check_feature_flag(&self, id: NodeId) -> Result<(), Violation> {
        let Some(process) = self.nodes[&id].process.as_ref().filter(|_| self.upgrade.is_enabled) else {
            return Ok(());
        };
        let state = process.node.cluster_metadata();
        // An old node that arrives after the flag is enabled is listed as joining, and stops.
        let mut members = state.nodes().filter(|(_, node)| node.state != NodeState::Joining);
        let outdated = members.find(|(node, _)| state.is_enabled(FLAG) && self.upgrade.runs_old_build(*node));
        ensure(outdated.is_none(), "C-10", || {
            format!("the feature flag is enabled while {outdated:?} runs the old build")
        })
    }

    /// Upgrades all remaining nodes at once.
    pub(super) fn finish_upgrade(&mut self) {
        self.upgrade.old_installed.clear();
        for id in self.ids() {
            if self.upgrade.runs_old_build(id) {
                self.stop_process(id, false);
            }
        }
    }

    /// Checks that the healed cluster can finalize and enable the feature flag.
    pub(super) fn enable_feature_flag(&mut self) -> Result<(), Violation> {
        let deadline = self.clock.now + 40_000_000;
        while self.upgrade.is_enabled {
            let leader = self.leader(CLUSTER_GROUP).map(|(id, _)| id);
            if self.runs_new_version()
                && self.nodes.keys().all(|id| self.upgrade.format_of(*id) == self.upgrade.new.format())
                && leader.is_some_and(|id| self.process(id).node.cluster_metadata().is_enabled(FLAG))
            {
                self.summary.upgrades += 1;
                break;
            }
            ensure(self.clock.now < deadline, "LIVENESS", || {
                "all nodes are upgraded, but a flag or the machine version does not follow".to_owned()
            })?;
            self.try_new_version(leader.unwrap_or(self.ids()[0]))?;
            self.request_and_wait(leader.unwrap_or(self.ids()[0]), Op::Administer(Change::EnableFlag))?;
        }
        Ok(())
    }
}
