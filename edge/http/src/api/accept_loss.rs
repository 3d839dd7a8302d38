//! Giving up a topic's unreadable records.

use serde::{Deserialize, Serialize};
use types::{AcceptedLoss, LostOffsets, Offset, RangeSeq};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use wire::Request;

use super::source::ask;
use super::{ACKNOWLEDGED, Acknowledged, ApiError, Caller, Json, Path, Shared};

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new().routes(routes!(accept_loss, withdraw_accepted_loss)).routes(routes!(list_gaps))
}

#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum LossToAccept {
    /// The missing or corrupt objects that were uploaded up to this backup round.
    Round(u64),
    /// The lost batches of the segment with this token, which the explanation of its range shows.
    Token(u32),
    /// Gaps from the topic's list.
    Gaps(Vec<Gap>),
}

/// Offsets whose records are lost, or may be.
#[derive(Serialize, Deserialize, ToSchema)]
struct Gap {
    /// In a fixed topic, the partition.
    range: u64,
    start: u64,
    /// Exclusive.
    end: u64,
    /// Whether a node that is down may yet show that nothing acknowledged is missing.
    #[serde(default)]
    suspected: bool,
}

#[derive(Serialize, ToSchema)]
struct GapList {
    /// At most 1,000, by range and offset.
    gaps: Vec<Gap>,
}

/// List the gaps at which Kafka consumers stop
///
/// These are the losses that the cluster has found, and that no operator has accepted.
#[utoipa::path(get, path = "/api/v1/topics/{topic}/gaps", tag = "topics",
    params(("topic" = String, Path)),
    responses((status = 200, description = "The gaps", body = GapList)))]
async fn list_gaps(mut caller: Caller, Path(topic): Path<String>) -> Result<Json<GapList>, ApiError> {
    let gaps = ask!(caller, Request::ListGaps { topic: Some(topic.into()) }, Gaps)?;
    let gaps = gaps.into_iter().map(|types::OpenGap { lost, is_suspected }| Gap {
        range: lost.range.0,
        start: lost.start.0,
        end: lost.end.0,
        suspected: is_suspected,
    });
    Ok(Json(GapList { gaps: gaps.collect() }))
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
    let topic = Some(topic.into());
    let request = match body {
        LossToAccept::Round(round) => Request::AcceptLoss { topic, loss: AcceptedLoss::Objects { round } },
        LossToAccept::Token(token) => Request::AcceptLoss { topic, loss: AcceptedLoss::Batches { token } },
        LossToAccept::Gaps(gaps) => {
            let offsets =
                |gap: Gap| LostOffsets::new(RangeSeq(gap.range), Offset(gap.start)..Offset(gap.end));
            Request::AcceptGaps { topic, gaps: gaps.into_iter().map(offsets).collect() }
        }
    };
    caller.request(request).await?;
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
