//! Tiered storage: its status, its location and its backups.

use axum::http::StatusCode;
use serde::Deserialize;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use views::tier::{BackupRequested, TierStatus, describe_refusal};
use wire::Request;
use wire::tier::{Request as Step, Response};

use super::params::TopicPath;
use super::source::ask;
use super::{ApiError, Caller, Json, Path, Shared};

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new()
        .routes(routes!(tier_status))
        .routes(routes!(enable_tier))
        .routes(routes!(disable_tier))
        .routes(routes!(back_up))
        .routes(routes!(recall_topic))
        .routes(routes!(drop_manifest))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct EnableTier {
    /// A bucket and prefix, or a directory that all nodes share.
    #[schema(example = "s3://bucket/prefix")]
    location: String,
    /// Accept a store that denies deletions; unused objects are still deleted if it allows.
    #[serde(default)]
    without_delete: bool,
}

async fn perform(caller: &mut Caller, step: Step) -> Result<Response, ApiError> {
    match ask!(caller, Request::Tier(step), Tier)? {
        Response::Refused(problems) => {
            Err(ApiError::new(StatusCode::CONFLICT, "cluster", "tier_refused", describe_refusal(&problems)))
        }
        response => Ok(response),
    }
}

/// Show the state of tiered storage and of its backups
#[utoipa::path(
    get, path = "/api/v1/tier", tag = "cluster",
    responses((status = 200, description = "The status", body = TierStatus)),
)]
async fn tier_status(mut caller: Caller) -> Result<Json<TierStatus>, ApiError> {
    Ok(Json(TierStatus::from(*ask!(caller, Request::TierStatus, TierStatus)?)))
}

/// Start a backup now
#[utoipa::path(
    post, path = "/api/v1/tier/backups", tag = "cluster",
    responses((status = 200, description = "It runs in the background", body = BackupRequested)),
)]
async fn back_up(mut caller: Caller) -> Result<Json<BackupRequested>, ApiError> {
    match perform(&mut caller, Step::BackUpNow).await? {
        Response::Round(round) => Ok(Json(BackupRequested { round })),
        _ => Err(ApiError::unexpected_reply()),
    }
}

/// Test a location from every node, and start uploads and backups
#[utoipa::path(
    put, path = "/api/v1/tier", tag = "cluster",
    request_body = EnableTier,
    responses((status = 200, description = "The status afterwards", body = TierStatus)),
)]
async fn enable_tier(
    mut caller: Caller,
    Json(EnableTier { location, without_delete }): Json<EnableTier>,
) -> Result<Json<TierStatus>, ApiError> {
    perform(&mut caller, Step::Enable { location, without_delete }).await?;
    tier_status(caller).await
}

/// Stop uploads and backups, once no segment uses the location
#[utoipa::path(
    delete, path = "/api/v1/tier", tag = "cluster",
    responses((status = 200, description = "The status afterwards", body = TierStatus)),
)]
async fn disable_tier(mut caller: Caller) -> Result<Json<TierStatus>, ApiError> {
    perform(&mut caller, Step::Disable).await?;
    tier_status(caller).await
}

/// Turn a topic's tiering off, and copy its remote segments back in the background
#[utoipa::path(
    post, path = "/api/v1/topics/{topic}/recall", tag = "cluster",
    params(TopicPath),
    responses((status = 200, description = "The status afterwards", body = TierStatus)),
)]
async fn recall_topic(mut caller: Caller, Path(path): Path<TopicPath>) -> Result<Json<TierStatus>, ApiError> {
    perform(&mut caller, Step::Recall { topic: Some(path.topic.into()) }).await?;
    tier_status(caller).await
}

/// Give up a previous owner's last backup
#[utoipa::path(
    delete, path = "/api/v1/tier/protected/{round}", tag = "cluster",
    params(("round" = u64, Path)),
    responses((status = 200, description = "The status afterwards", body = TierStatus)),
)]
async fn drop_manifest(mut caller: Caller, Path(round): Path<u64>) -> Result<Json<TierStatus>, ApiError> {
    perform(&mut caller, Step::DropManifest { round }).await?;
    tier_status(caller).await
}
