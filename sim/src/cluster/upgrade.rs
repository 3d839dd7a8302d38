//! A rolling upgrade under faults. Nodes start on a build that lacks a feature flag and restart one at a time
//! on a build that supports it. Meanwhile the admin workload tries to enable the flag prematurely.
//!
//! - The flag is never enabled while a registered node runs the old build (C-10), because that node would
//!   have to stop.
//! - The flag can be enabled once all nodes are upgraded and the cluster has healed.

use std::collections::BTreeSet;
use std::sync::Arc;

use broker::test_hooks::CLUSTER_GROUP;
use metadata::cluster::NodeState;
use types::NodeId;

use super::client::Op;
use super::policies::{Change, FLAG};
use super::world::{SimEvent, World};
use crate::invariants::{Violation, ensure};

/// Tracks which build each node has.
#[derive(Debug, Default)]
pub(super) struct Upgrade {
    is_enabled: bool,
    /// Nodes that would run the old build on their next boot.
    old_installed: BTreeSet<NodeId>,
    /// Nodes whose last boot ran the old build.
    old_running: BTreeSet<NodeId>,
}

impl Upgrade {
    /// Enables the upgrade in a third of the seeds that have an admin workload.
    pub(super) fn new(seed: u64, nodes: Vec<NodeId>) -> Self {
        let is_enabled = seed % 9 == 8;
        let old_installed: BTreeSet<NodeId> = nodes.into_iter().filter(|_| is_enabled).collect();
        Self { is_enabled, old_running: old_installed.clone(), old_installed }
    }

    /// Records a boot and returns the feature flags that the node's build supports.
    pub(super) fn on_boot(&mut self, id: NodeId) -> BTreeSet<Arc<str>> {
        if self.old_installed.contains(&id) {
            return BTreeSet::new();
        }
        self.old_running.remove(&id);
        BTreeSet::from([FLAG.into()])
    }

    pub(super) fn runs_old_build(&self, id: NodeId) -> bool {
        self.old_running.contains(&id)
    }
}

impl World {
    /// Upgrades the next node once the previous one has restarted.
    pub(super) fn upgrade_next_node(&mut self) {
        let upgrade = &mut self.upgrade;
        upgrade.old_running.retain(|id| self.nodes.contains_key(id));
        upgrade.old_installed.retain(|id| self.nodes.contains_key(id));
        let next = upgrade.old_running.difference(&upgrade.old_installed).next().copied();
        if let Some(id) = next.or_else(|| upgrade.old_installed.pop_first()) {
            self.log(|| format!("node {id} is upgraded"));
            self.schedule_in(1, SimEvent::StartShutdown((id, self.nodes[&id].boot_id)));
        }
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

    /// Checks that the healed cluster can enable the feature flag.
    pub(super) fn enable_feature_flag(&mut self) -> Result<(), Violation> {
        let deadline = self.now + 40_000_000;
        while self.upgrade.is_enabled {
            let leader = self.leader(CLUSTER_GROUP).map(|(id, _)| id);
            if leader.is_some_and(|id| self.process(id).node.cluster_metadata().is_enabled(FLAG)) {
                self.summary.upgrades += 1;
                break;
            }
            ensure(self.now < deadline, "LIVENESS", || {
                "all nodes are upgraded, but the feature flag cannot be enabled".to_owned()
            })?;
            self.request_and_wait(leader.unwrap_or(self.ids()[0]), Op::Administer(Change::EnableFlag))?;
        }
        Ok(())
    }
}
