//! Everything outside the vnodes on which the upkeep of assignments depends.
//!
//! Much of it changes with time alone, such as a node that becomes settled. So each repair pass reads it again, which
//! costs little, and only a difference starts a scan.

use std::sync::Arc;

use metadata::cluster::{NodeState, Policy, PolicyName};
use metadata::vnode::Vnode;
use placement::load::DiskUse;
use placement::plan::Standing;
use types::NodeId;
use types::collections::{SortedMap, SortedSet};
use types::settings::Defaults;

use super::decision::must_give_up;
use crate::context::Context;
use crate::metadata::{assignments, nodes};

/// Below this many thousandths, every disk has room, and its growth is no news.
const ROOMY_BELOW: u64 = 800;
/// Above that, a disk counts as changed in steps of this many thousandths.
const DISK_STEP: u64 = 25;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Inputs {
    nodes: SortedMap<NodeId, Condition>,
    rules: RuleSources,
}

type Attributes = SortedMap<Arc<str>, Arc<str>>;

/// What the topics' factors and placement rules are computed from.
#[derive(Debug, Default, PartialEq, Eq)]
struct RuleSources {
    /// The active nodes, with their attributes.
    active: Vec<(NodeId, Attributes)>,
    /// An operator's consent to a drain lowers it.
    cluster_size: usize,
    defaults: Defaults,
    policies: Vec<(PolicyName, Policy)>,
    are_returns_on: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Condition {
    standing: Standing,
    disk_steps: u64,
    must_give_up: bool,
    lead: Lead,
}

/// Whether a node can be a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lead {
    Settled,
    Able,
    /// It is suspected, or was disconnected only now.
    Doubtful,
    /// It is lost or slow, so a stand-in leads.
    Out,
}

impl Inputs {
    /// `lost` are the nodes whose segments fail over.
    pub(super) fn read(ctx: &Context, lost: &SortedSet<NodeId>) -> Self {
        let mut conditions = SortedMap::new();
        for (id, node) in nodes::plan_cluster(&ctx.rt, &ctx.meta).nodes() {
            let lead = if lost.contains(&id) || ctx.rt.liveness.is_slow(id) {
                Lead::Out
            } else if nodes::is_settled(&ctx.rt, &ctx.meta, id) {
                Lead::Settled
            } else if ctx.rt.liveness.is_usable(id) {
                Lead::Able
            } else {
                Lead::Doubtful
            };
            let disk_steps =
                node.load.disk.map_or(0, DiskUse::thousandths).saturating_sub(ROOMY_BELOW) / DISK_STEP;
            let must_give_up = must_give_up(node);
            conditions.insert(id, Condition { standing: node.standing, disk_steps, must_give_up, lead });
        }
        let cluster = ctx.meta.cluster();
        let active = cluster.nodes().filter(|(_, node)| node.state == NodeState::Active);
        let rules = RuleSources {
            active: active.map(|(id, node)| (id, node.attributes.clone())).collect(),
            cluster_size: cluster.size(),
            defaults: ctx.meta.defaults().clone(),
            policies: cluster.policies().map(|(name, policy)| (name.clone(), policy.clone())).collect(),
            are_returns_on: assignments::rebalance_delay(&ctx.rt, &ctx.meta).is_some(),
        };
        Self { nodes: conditions, rules }
    }

    /// Whether the changes since `old` can concern any range of the vnode. A restart does not, unless returns are off or
    /// some range `is_waiting` for a node.
    pub(super) fn needs_scan(&self, old: &Self, vnode: &Vnode, is_waiting: bool) -> bool {
        if self.rules != old.rules || is_waiting && self.nodes != old.nodes {
            return true;
        }
        let needs_stand_in =
            |condition: &Condition| condition.lead == Lead::Out && !self.rules.are_returns_on;
        vnode.assigned_counts().any(|(node, _)| {
            let condition = self.nodes.get(&node);
            condition != old.nodes.get(&node)
                && condition.is_none_or(|condition| condition.must_give_up || needs_stand_in(condition))
        })
    }

    /// Whether a leader may return that could not in `old`.
    pub(super) fn has_settled_node(&self, old: &Self) -> bool {
        let is_settled = |inputs: &Self, node| {
            inputs.nodes.get(node).is_some_and(|condition| condition.lead == Lead::Settled)
        };
        self.rules.are_returns_on
            && self.nodes.keys().any(|node| is_settled(self, node) && !is_settled(old, node))
    }
}
