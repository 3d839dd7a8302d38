//! Previews and runs the replay of a share group's dead letters, one step for each request.

use std::time::Duration;

use axum::http::StatusCode;
use broker::Scan;
use client::replay::{Consent, Replay, ReplayError, Selection, Timer};
use client::topic_setup::Requester;
use serde::Deserialize;
use types::replay::Report;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use views::group::name_of;
use wire::{Payload, Reason, Request};

use super::{AnyCaller, ApiError, Caller, Json, Path, Shared};

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new().routes(routes!(replay_dead_letters))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ReplayDeadLetters {
    /// Count the letters without sending any. Every replay starts with this.
    #[serde(default)]
    dry_run: bool,
    /// The `end` of the preview. Only the first request of a preview has none.
    end: Option<String>,
    /// The `next` of the previous response.
    after: Option<String>,
    /// Send although the group is ordered, or `to_topic` is compacted.
    #[serde(default)]
    force: bool,
    /// Pass the letters that cannot be sent now, for good. Otherwise the replay sends the others, and its last request
    /// fails.
    #[serde(default)]
    skip_blocked: bool,
    /// Append the letters' copies to this topic, where every group sees them. A record of a transaction is left out,
    /// unless that is known to have committed.
    to_topic: Option<String>,
    /// Only the records of this topic.
    topic: Option<String>,
    /// Only the records that died in this partition.
    partition: Option<u32>,
    /// Only the records at or after this offset.
    first_offset: Option<u64>,
    /// Only the records at or before this offset.
    last_offset: Option<u64>,
    /// Only the records with this key.
    key: Option<String>,
    /// Only the letters that were written at or after this time, in milliseconds since 1970.
    since_ms: Option<u64>,
    /// Only the letters that were written before this time.
    until_ms: Option<u64>,
}

/// Give a share group the records of its dead letters again
///
/// One request works for about a second, and counts only its own letters. Repeat it until `next` is null. Needs the
/// rights to use the group, and to consume its topics and its dead-letter topic. No other group receives the records.
#[utoipa::path(
    post, path = "/api/v1/consumer-groups/{group}/replay", tag = "groups",
    params(("group" = String, Path, description = "The group's name, or its `id` from a list of groups.")),
    request_body = ReplayDeadLetters,
    responses((status = 200, description = "What this step has sent and skipped", body = views::replay::Replay)),
)]
async fn replay_dead_letters(
    AnyCaller(caller): AnyCaller,
    Path(group): Path<String>,
    Json(body): Json<ReplayDeadLetters>,
) -> Result<Json<views::replay::Replay>, ApiError> {
    if body.end.is_none() && (!body.dry_run || body.after.is_some()) {
        return Err(ApiError::invalid("give the end that a dry run has returned"));
    }
    // A client that disconnects must not cancel the step between a batch and its commit.
    let step = tokio::spawn(run_step(caller, group, body));
    step.await.map_err(|_| Reason::ServerShutdown)?.map(Json)
}

async fn run_step(
    caller: Caller,
    group: String,
    body: ReplayDeadLetters,
) -> Result<views::replay::Replay, ApiError> {
    let ReplayDeadLetters { dry_run, end, after, force, skip_blocked, to_topic, .. } = body;
    let selection = Selection {
        topic: body.topic,
        partition: body.partition,
        offsets: Some(body.first_offset.unwrap_or(0)..=body.last_offset.unwrap_or(u64::MAX)),
        key: body.key.map(Into::into),
        since_ms: body.since_ms,
        until_ms: body.until_ms,
    };
    let group = name_of(&group);
    let replay = Replay {
        group: &group,
        selection: &selection,
        to_topic: to_topic.as_deref(),
        consent: (!dry_run).then_some(Consent { force, skip_blocked }),
        frame_bytes_max: caller.shared.config.connections.frame_bytes_max,
    };
    // A page, and the batch that is copied from it.
    let _memory = caller.budget.http_pages.take(2 * Scan::BYTES_MAX).await;
    let mut report = Report { end, next: after, ..Report::default() };
    Box::pin(replay.step(&mut Producing(caller), &mut report)).await.map_err(explain)?;
    Ok(views::replay::Replay::new(&group, &report, dry_run))
}

fn explain(error: ReplayError<ApiError>) -> ApiError {
    match error {
        ReplayError::Refused { reason, message, next_step } => {
            ApiError::from(reason).with_message(format!("{message} {next_step}"))
        }
        ReplayError::NeedsForce(warning) => {
            let message = format!("{warning} Set `force` to accept that.");
            ApiError::new(StatusCode::CONFLICT, "group", "force_required", message)
        }
        ReplayError::Blocked(reason, message) => ApiError::from(reason).with_message(format!(
            "{message} The other letters are sent. Set `to_topic` to send copies, or `skip_blocked` to give them up."
        )),
        ReplayError::Failed(error) => error,
        ReplayError::Unconfirmed(letters, error) => {
            let message =
                format!("{error} Another replay continues, and may repeat up to {letters} letter(s).");
            error.with_message(message)
        }
    }
}

/// A caller that looks up the routes and the codec for each produce request.
struct Producing(Caller);

impl Timer for Producing {
    async fn sleep(duration: Duration) {
        tokio::time::sleep(duration).await;
    }
}

impl Requester for Producing {
    type Error = ApiError;

    async fn send(&mut self, request: Request) -> Result<Payload, ApiError> {
        if let Request::ProduceBatch(batch) | Request::ProducePartition { batch, .. } = &request {
            let topic = String::from_utf8_lossy(batch.topic.as_deref().unwrap_or_default());
            self.0.check_produce(&topic, batch.records.len()).await?;
        }
        self.0.request(request).await
    }

    fn refusal(reason: Reason) -> ApiError {
        Caller::refusal(reason)
    }

    fn is_refusal(error: &ApiError, reason: Reason) -> bool {
        Caller::is_refusal(error, reason)
    }
}
