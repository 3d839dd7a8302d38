//! Changes the cluster: drains and removes nodes, reshards, rebalances and enables feature flags.
//!
//! A dry run is the real request with a flag set, so it gets the core's actual validation.

use serde::Deserialize;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use views::change::{FlagEnabled, NodeChanged, RebalancePlan, ReshardPlan};
use views::cluster::find_node;
use views::{Source, wire_name};
use wire::request::NodeChange;
use wire::{Reason, Request};

use super::params::NodePath;
use super::source::{ask, node_names};
use super::{ApiError, Caller, Json, Path, Shared};

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new()
        .routes(routes!(drain_node))
        .routes(routes!(undrain_node))
        .routes(routes!(remove_node))
        .routes(routes!(reshard))
        .routes(routes!(rebalance))
        .routes(routes!(enable_flag))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ChangeOptions {
    /// Report the impact, and any refusal, without changing anything.
    #[serde(default)]
    pub(super) dry_run: bool,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct DrainNode {
    /// Accept fewer replicas than a topic's factor, if fewer nodes remain. Otherwise the drain waits for a new node.
    #[serde(default)]
    shrink: bool,
    /// Report the impact, and any refusal, without changing anything.
    #[serde(default)]
    dry_run: bool,
}

/// Drain a node
///
/// Its replicas move in the background. Repeat the request as a dry run to see what remains.
#[utoipa::path(
    post, path = "/api/v1/cluster/nodes/{node}/drain", tag = "cluster",
    params(NodePath),
    request_body = DrainNode,
    responses((status = 200, description = "What the node holds", body = NodeChanged)),
)]
async fn drain_node(
    caller: Caller,
    Path(NodePath { node }): Path<NodePath>,
    Json(body): Json<DrainNode>,
) -> Result<Json<NodeChanged>, ApiError> {
    let change = if body.shrink { NodeChange::Shrink } else { NodeChange::Drain };
    change_node(caller, &node, change, body.dry_run).await
}

/// Cancel a drain
#[utoipa::path(
    post, path = "/api/v1/cluster/nodes/{node}/undrain", tag = "cluster",
    params(NodePath),
    request_body = ChangeOptions,
    responses((status = 200, description = "What the node holds", body = NodeChanged)),
)]
async fn undrain_node(
    caller: Caller,
    Path(NodePath { node }): Path<NodePath>,
    Json(body): Json<ChangeOptions>,
) -> Result<Json<NodeChanged>, ApiError> {
    change_node(caller, &node, NodeChange::Undrain, body.dry_run).await
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct RemoveNode {
    /// Remove a permanently dead node without draining it. Data with no other replica is lost.
    #[serde(default)]
    force: bool,
    /// Report the impact, and any refusal, without changing anything.
    #[serde(default)]
    dry_run: bool,
}

/// Permanently remove a drained node
#[utoipa::path(
    post, path = "/api/v1/cluster/nodes/{node}/remove", tag = "cluster",
    params(NodePath),
    request_body = RemoveNode,
    responses((status = 200, description = "What the node held", body = NodeChanged)),
)]
async fn remove_node(
    caller: Caller,
    Path(NodePath { node }): Path<NodePath>,
    Json(body): Json<RemoveNode>,
) -> Result<Json<NodeChanged>, ApiError> {
    let change = if body.force { NodeChange::ForceRemove } else { NodeChange::Remove };
    change_node(caller, &node, change, body.dry_run).await
}

async fn change_node(
    mut caller: Caller,
    node: &str,
    change: NodeChange,
    dry_run: bool,
) -> Result<Json<NodeChanged>, ApiError> {
    let status = caller.cluster().await?;
    let node = find_node(&status, node).ok_or(Reason::NoSuchNode)?;
    let warnings = views::risks::find(&mut caller, &status, node.node, change).await;
    let changed = ask!(caller, Request::ChangeNode { node: node.node, change, dry_run }, NodeChanged)?;
    Ok(Json(NodeChanged::new(node, change, dry_run, &changed, warnings)))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Reshard {
    /// The target number of vnodes, which then stays fixed. With 0, it grows with the nodes again.
    #[schema(minimum = 0, maximum = 4096, example = 8)]
    to: u32,
    /// Return the plan without executing it.
    #[serde(default)]
    dry_run: bool,
}

/// Change the number of vnodes
///
/// The steps run in the background on the cluster's leader. The request is idempotent: repeat it if the
/// leader changes before the cluster's status shows the target.
#[utoipa::path(
    post, path = "/api/v1/cluster/reshard", tag = "cluster",
    request_body = Reshard,
    responses((status = 200, description = "The remaining steps", body = ReshardPlan)),
)]
async fn reshard(
    mut caller: Caller,
    Json(Reshard { to, dry_run }): Json<Reshard>,
) -> Result<Json<ReshardPlan>, ApiError> {
    Ok(Json(ReshardPlan::from(&ask!(caller, Request::Reshard { to, dry_run }, Resharding)?)))
}

/// Move the Raft replicas of vnodes to their preferred nodes
///
/// The moves run in the background on the cluster's leader. Repeat the request until `move_count` is 0.
#[utoipa::path(
    post, path = "/api/v1/cluster/rebalance", tag = "cluster",
    request_body = ChangeOptions,
    responses((status = 200, description = "The remaining moves", body = RebalancePlan)),
)]
async fn rebalance(
    mut caller: Caller,
    Json(ChangeOptions { dry_run }): Json<ChangeOptions>,
) -> Result<Json<RebalancePlan>, ApiError> {
    let names = node_names(&mut caller).await?;
    Ok(Json(RebalancePlan::new(&ask!(caller, Request::Rebalance { dry_run }, Rebalancing)?, &names)))
}

/// Permanently enable a feature flag
///
/// Every node must be alive and support it.
#[utoipa::path(
    post, path = "/api/v1/flags/{flag}/enable", tag = "cluster",
    params(("flag" = String, Path)),
    request_body = ChangeOptions,
    responses((status = 200, description = "The outcome", body = FlagEnabled)),
)]
async fn enable_flag(
    mut caller: Caller,
    Path(flag): Path<String>,
    Json(ChangeOptions { dry_run }): Json<ChangeOptions>,
) -> Result<Json<FlagEnabled>, ApiError> {
    let before = ask!(caller, Request::UpgradeStatus { stop: None }, UpgradeStatus)?;
    let result = ask!(caller, Request::EnableFlag { flag: wire_name(&flag), dry_run }, FlagEnabled)?;
    Ok(Json(FlagEnabled::new(&flag, dry_run, &result, Some(&before))))
}
