//! A rolling upgrade: nodes begin with a build that cannot honour the switch, and people restart one after the other
//! with one that can, while everything else goes on going wrong and administrators try to put the switch on too early.
//!
//! - The switch is never on while a node of the earlier build is listed (C-10): it would have to stop.
//! - When all are upgraded and everything has healed, it can be put on.

use std::collections::BTreeSet;
use std::sync::Arc;

use broker::witness::CLUSTER_GROUP;
use metadata::cluster::NodeState;
use types::NodeId;

use super::client::Op;
use super::policies::{Change, FLAG};
use super::world::{Happening, World};
use crate::invariants::{Violation, ensure};

/// Which build is where.
#[derive(Debug, Default)]
pub(super) struct Upgrade {
    is_on: bool,
    /// Nodes that start the earlier build.
    installed: BTreeSet<NodeId>,
    /// Nodes whose last start was of that.
    running: BTreeSet<NodeId>,
}

impl Upgrade {
    /// Of a third of the seeds that have administrators.
    pub(super) fn new(seed: u64, nodes: Vec<NodeId>) -> Self {
        let is_on = seed % 9 == 8;
        let installed: BTreeSet<NodeId> = nodes.into_iter().filter(|_| is_on).collect();
        Self { is_on, running: installed.clone(), installed }
    }

    /// A node starts: the switches that its build can honour.
    pub(super) fn starts(&mut self, id: NodeId) -> BTreeSet<Arc<str>> {
        if self.installed.contains(&id) {
            return BTreeSet::new();
        }
        self.running.remove(&id);
        BTreeSet::from([FLAG.into()])
    }

    /// Whether a node runs the earlier build.
    pub(super) fn is_behind(&self, id: NodeId) -> bool {
        self.running.contains(&id)
    }
}

impl World {
    /// People go on with the next node once the one before has started anew.
    pub(super) fn roll_on(&mut self) {
        let upgrade = &mut self.upgrade;
        upgrade.running.retain(|id| self.nodes.contains_key(id));
        upgrade.installed.retain(|id| self.nodes.contains_key(id));
        let next = upgrade.running.difference(&upgrade.installed).next().copied();
        if let Some(id) = next.or_else(|| upgrade.installed.pop_first()) {
            self.say(|| format!("node {id} is upgraded"));
            self.later(1, Happening::Leave((id, self.nodes[&id].life)));
        }
    }

    /// Judges the cluster's tables as a node has them.
    pub(super) fn look_at_builds(&self, id: NodeId) -> Result<(), Violation> {
        let Some(process) = self.nodes[&id].process.as_ref().filter(|_| self.upgrade.is_on) else {
            return Ok(());
        };
        let tables = process.node.cluster_tables();
        // One that knocks later is listed as joining, and stops.
        let mut members = tables.nodes().filter(|(_, node)| node.state != NodeState::Joining);
        let behind = members.find(|(node, _)| tables.is_enabled(FLAG) && self.upgrade.is_behind(*node));
        ensure(behind.is_none(), "C-10", || {
            format!("the switch is on beside {behind:?} of the earlier build")
        })
    }

    /// Whoever is left is upgraded at once.
    pub(super) fn end_upgrade(&mut self) {
        self.upgrade.installed.clear();
        for id in self.ids() {
            if self.upgrade.is_behind(id) {
                self.end(id, false);
            }
        }
    }

    /// The switch is put on, in a cluster that has healed.
    pub(super) fn switch_on(&mut self) -> Result<(), Violation> {
        let deadline = self.now + 40_000_000;
        while self.upgrade.is_on {
            let leader = self.leader(CLUSTER_GROUP).map(|(id, _)| id);
            if leader.is_some_and(|id| self.process(id).node.cluster_tables().is_enabled(FLAG)) {
                self.summary.upgrades += 1;
                break;
            }
            ensure(self.now < deadline, "LIVENESS", || {
                "all are upgraded, and the switch stays off".to_owned()
            })?;
            self.request_and_wait(leader.unwrap_or(self.ids()[0]), Op::Administer(Change::EnableFlag))?;
        }
        Ok(())
    }
}
