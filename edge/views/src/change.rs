//! Changes to the cluster, and their dry runs: nodes, the ring and feature flags.

use serde::Serialize;
use types::NodeId;
use utoipa::ToSchema;
use wire::request::NodeChange;
use wire::response::{self, ClusterNode, Rebalancing, Resharding};

use crate::cluster::NodeNames;
use crate::lossy;
use crate::ring::RingStep;
use crate::upgrade::FloorChange;

/// A change to a node's membership.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum NodeAction {
    Drain,
    Undrain,
    Remove,
}

/// The result of a node change or its dry run, with what the node still holds.
#[derive(Debug, Serialize, ToSchema)]
pub struct NodeChanged {
    /// The node's id.
    pub node: String,
    pub name: String,
    pub change: NodeAction,
    pub dry_run: bool,
    /// In a dry run, the error code with which the change would be refused.
    #[schema(required)]
    pub refusal: Option<String>,
    /// Number of vnodes with a Raft replica on the node.
    pub vnodes: u32,
    /// Their ids. May be truncated.
    pub vnode_list: Vec<u64>,
    /// Whether the node is a member of the cluster Raft group.
    pub in_cluster_group: bool,
    /// Number of segment replicas on the node. During a drain, also of the ranges that are still assigned to it.
    pub segments: u64,
    /// For a drain, what it waits for or why it is refused, and what to do.
    #[schema(required)]
    pub obstacle: Option<String>,
    /// What the change puts at risk.
    pub warnings: Vec<String>,
}

impl NodeChanged {
    /// `warnings` come from [`crate::risks::find`].
    pub fn new(
        node: &ClusterNode,
        change: NodeChange,
        dry_run: bool,
        changed: &response::NodeChanged,
        warnings: Vec<String>,
    ) -> Self {
        Self {
            node: node.node.to_string(),
            name: lossy(&node.name),
            change: match change {
                NodeChange::Drain | NodeChange::Shrink => NodeAction::Drain,
                NodeChange::Undrain => NodeAction::Undrain,
                NodeChange::Remove | NodeChange::ForceRemove => NodeAction::Remove,
            },
            dry_run,
            refusal: changed.refusal.as_deref().map(lossy),
            vnodes: changed.vnode_count,
            vnode_list: changed.vnodes.iter().map(|vnode| vnode.0).collect(),
            in_cluster_group: changed.in_cluster_group,
            segments: changed.segments,
            obstacle: changed.obstacle.as_deref().map(lossy),
            warnings,
        }
    }
}

/// The steps that take the ring from `from` to `to` vnodes.
#[derive(Debug, Serialize, ToSchema)]
pub struct ReshardPlan {
    pub from: u32,
    pub to: u32,
    pub step_count: u32,
    /// In execution order. May be truncated.
    pub steps: Vec<RingStep>,
    /// In a dry run, the error code with which the request would be refused.
    #[schema(required)]
    pub refusal: Option<String>,
}

impl From<&Resharding> for ReshardPlan {
    fn from(plan: &Resharding) -> Self {
        Self {
            from: plan.from,
            to: plan.to,
            step_count: plan.step_count,
            steps: plan.steps.iter().copied().map(RingStep::from).collect(),
            refusal: plan.refusal.as_deref().map(lossy),
        }
    }
}

/// A finished reshard.
#[derive(Debug, Serialize)]
pub struct Resharded {
    pub vnodes: u32,
}

/// The moves that bring the Raft replicas of vnodes to their preferred nodes.
#[derive(Debug, Serialize, ToSchema)]
pub struct RebalancePlan {
    pub move_count: u32,
    /// May be truncated.
    pub moves: Vec<VnodeMove>,
    /// In a dry run, the error code with which the request would be refused.
    #[schema(required)]
    pub refusal: Option<String>,
}

/// The names of the nodes that join a vnode's Raft group, and of those that then leave it.
#[derive(Debug, Serialize, ToSchema)]
pub struct VnodeMove {
    pub vnode: u64,
    pub add: Vec<String>,
    pub remove: Vec<String>,
}

impl RebalancePlan {
    pub fn new(plan: &Rebalancing, names: &NodeNames) -> Self {
        let names_of = |nodes: &[NodeId]| nodes.iter().map(|node| names.name_of(*node)).collect();
        let view = |step: &response::VnodeMove| VnodeMove {
            vnode: step.vnode.0,
            add: names_of(&step.add),
            remove: names_of(&step.remove),
        };
        Self {
            move_count: plan.move_count,
            moves: plan.moves.iter().map(view).collect(),
            refusal: plan.refusal.as_deref().map(lossy),
        }
    }
}

/// A finished rebalance.
#[derive(Debug, Serialize)]
pub struct Rebalanced {
    /// Number of vnodes that were reassigned.
    pub moved: u32,
}

/// The feature flags that are enabled or that the reporting node supports, sorted by name.
#[derive(Debug, Serialize, ToSchema)]
pub struct Flags {
    pub flags: Vec<Flag>,
}

/// A cluster-wide feature flag. Enabling it is permanent.
#[derive(Debug, Serialize, ToSchema)]
pub struct Flag {
    pub name: String,
    /// Whether the reporting node's build supports it.
    pub supported: bool,
    pub enabled: bool,
    /// Names of the nodes that are down or do not support it.
    pub unsupported_by: Vec<String>,
}

impl From<&response::Flags> for Flags {
    fn from(flags: &response::Flags) -> Self {
        let view = |flag: &response::Flag| Flag {
            name: lossy(&flag.name),
            supported: flag.known,
            enabled: flag.enabled,
            unsupported_by: flag.unsupported_by.iter().map(|name| lossy(name)).collect(),
        };
        Self { flags: flags.flags.iter().map(view).collect() }
    }
}

/// The result of enabling a feature flag, or of its dry run.
#[derive(Debug, Serialize, ToSchema)]
pub struct FlagEnabled {
    pub flag: String,
    pub dry_run: bool,
    /// The error code if the flag cannot be enabled.
    #[schema(required)]
    pub refusal: Option<String>,
    /// Names of the nodes that are down or do not support the flag.
    pub unsupported_by: Vec<String>,
    /// The on-disk format that the flag raises the nodes to, if it changes any.
    #[schema(required)]
    pub format: Option<u16>,
    /// Null if the broker is too old to report it.
    #[schema(required)]
    pub rollback_floor: Option<FloorChange>,
}

impl FlagEnabled {
    /// `before` must have been read before the flag was enabled.
    pub fn new(
        flag: &str,
        dry_run: bool,
        result: &response::FlagEnabled,
        before: Option<&response::UpgradeStatus>,
    ) -> Self {
        let raise = before.and_then(|status| status.flags.iter().find(|listed| listed.name == flag));
        Self {
            format: raise.map(|raise| raise.format),
            rollback_floor: before.map(|status| FloorChange {
                before: lossy(&status.floor),
                after: lossy(raise.map_or(&status.floor, |raise| &raise.floor)),
            }),
            flag: flag.to_owned(),
            dry_run,
            refusal: result.refusal.as_deref().map(lossy),
            unsupported_by: result.unsupported_by.iter().map(|name| lossy(name)).collect(),
        }
    }
}
