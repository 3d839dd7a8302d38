//! Giving up a topic's unreadable records.

use serde::Deserialize;
use types::AcceptedLoss;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use wire::Request;

use super::{ACKNOWLEDGED, Acknowledged, ApiError, Caller, Json, Path, Shared};

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new().routes(routes!(accept_loss, withdraw_accepted_loss))
}

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum LossToAccept {
    /// The missing or corrupt objects that were uploaded up to this backup round.
    Round(u64),
    /// The lost batches of the segment with this token, which the explanation of its range shows.
    Token(u32),
}

/// Give up records that cannot be read any more
///
/// Needs the admin role or the `manage` grant. Readers, compaction and recalls then go on without them.
#[utoipa::path(post, path = "/api/v1/topics/{topic}/accepted-loss", tag = "topics",
    params(("topic" = String, Path)), request_body = LossToAccept,
    responses((status = 200, description = "Accepted", body = Acknowledged)))]
async fn accept_loss(
    mut caller: Caller,
    Path(topic): Path<String>,
    Json(body): Json<LossToAccept>,
) -> Result<Json<Acknowledged>, ApiError> {
    let loss = match body {
        LossToAccept::Round(round) => AcceptedLoss::Objects { round },
        LossToAccept::Token(token) => AcceptedLoss::Batches { token },
    };
    caller.request(Request::AcceptLoss { topic: Some(topic.into()), loss }).await?;
    Ok(ACKNOWLEDGED)
}

/// Wait again for the records that were given up, unless they have been removed since
///
/// Needs the admin role or the `manage` grant.
#[utoipa::path(delete, path = "/api/v1/topics/{topic}/accepted-loss", tag = "topics",
    params(("topic" = String, Path)),
    responses((status = 200, description = "Withdrawn", body = Acknowledged)))]
async fn withdraw_accepted_loss(
    mut caller: Caller,
    Path(topic): Path<String>,
) -> Result<Json<Acknowledged>, ApiError> {
    caller.request(Request::AcceptLoss { topic: Some(topic.into()), loss: AcceptedLoss::Nothing }).await?;
    Ok(ACKNOWLEDGED)
}
