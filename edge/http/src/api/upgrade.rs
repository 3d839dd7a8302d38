//! Rolling upgrades: their status, whether a node can be stopped, and finalizing.

use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use views::Source;
use views::cluster::find_node;
use views::upgrade::{Finalized, StopCheck, UpgradeStatus};
use wire::{Reason, Request};

use super::changes::ChangeOptions;
use super::params::NodePath;
use super::source::ask;
use super::{ApiError, Caller, Json, Path, Shared};

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new()
        .routes(routes!(upgrade_status))
        .routes(routes!(check_stop))
        .routes(routes!(finalize_upgrade))
}

/// Show each node's release, and how far the cluster can be rolled back
#[utoipa::path(
    get, path = "/api/v1/upgrade", tag = "cluster",
    responses((status = 200, description = "The status", body = UpgradeStatus)),
)]
async fn upgrade_status(mut caller: Caller) -> Result<Json<UpgradeStatus>, ApiError> {
    Ok(Json(UpgradeStatus::from(&*ask!(caller, Request::UpgradeStatus { stop: None }, UpgradeStatus)?)))
}

/// Check whether a node can be stopped now without losing a quorum
#[utoipa::path(
    get, path = "/api/v1/upgrade/check/{node}", tag = "cluster",
    params(NodePath),
    responses((status = 200, description = "The verdict", body = StopCheck)),
)]
async fn check_stop(
    mut caller: Caller,
    Path(NodePath { node }): Path<NodePath>,
) -> Result<Json<StopCheck>, ApiError> {
    let cluster = caller.cluster().await?;
    let node = find_node(&cluster, &node).ok_or(Reason::NoSuchNode)?;
    let status = ask!(caller, Request::UpgradeStatus { stop: Some(node.node) }, UpgradeStatus)?;
    Ok(Json(StopCheck::new(node, &cluster, &caller.ring().await?, status.segments_at_risk)))
}

/// Permanently raise the machine version
///
/// Every node must be alive, upgraded and not capped. The vnodes follow in the background, until the status
/// shows 0 in `vnodes_behind`.
#[utoipa::path(
    post, path = "/api/v1/upgrade/finalize", tag = "cluster",
    request_body = ChangeOptions,
    responses((status = 200, description = "The outcome", body = Finalized)),
)]
async fn finalize_upgrade(
    mut caller: Caller,
    Json(ChangeOptions { dry_run }): Json<ChangeOptions>,
) -> Result<Json<Finalized>, ApiError> {
    let before = ask!(caller, Request::UpgradeStatus { stop: None }, UpgradeStatus)?;
    let plan = Finalized::plan(&before);
    if dry_run {
        return Ok(Json(plan));
    }
    caller.request(Request::FinalizeUpgrade).await?;
    Ok(Json(plan.done()))
}
