//! Lists, creates, describes, seals and deletes topics.

use axum::http::StatusCode;
use serde::Deserialize;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use views::topic::{Topic, TopicCreated, TopicDeleted, TopicSealed};
use views::{Page, wire_name};
use wire::{Reason, Request};

use super::params::{Paging, Prefix, TopicPath};
use super::source::ask;
use super::{ApiError, Caller, Json, Path, Query, Shared};

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new()
        .routes(routes!(list_topics))
        .routes(routes!(create_topic))
        .routes(routes!(describe_topic))
        .routes(routes!(seal_topic))
        .routes(routes!(delete_topic))
}

/// List topics
#[utoipa::path(
    get, path = "/api/v1/topics", tag = "topics",
    params(Prefix, Paging),
    responses((status = 200, description = "Topics, sorted by name", body = Page<Topic>)),
)]
async fn list_topics(
    mut caller: Caller,
    Query(Prefix { prefix }): Query<Prefix>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<Topic>>, ApiError> {
    let max = paging.limit()?;
    let request =
        Request::ListTopics { prefix: prefix.map(Into::into), after: paging.after.map(Into::into), max };
    let page = ask!(caller, request, Topics)?;
    Ok(Json(Page::new(page.topics.iter().map(Topic::from).collect(), page.more, |last| last.topic.clone())))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct CreateTopic {
    #[schema(pattern = "^[A-Za-z0-9._-]{1,200}$", example = "orders")]
    topic: String,
    /// Size of the key hash space in bits, which limits how often a range can split. 0 means 16.
    #[serde(default)]
    #[schema(maximum = 32)]
    keyspace_bits: u8,
    /// Succeed if the topic already exists.
    #[serde(default)]
    if_not_exists: bool,
}

/// Create a topic
///
/// A topic starts with one range, which splits under load.
#[utoipa::path(
    post, path = "/api/v1/topics", tag = "topics",
    request_body = CreateTopic,
    responses(
        (status = 201, description = "The topic was created", body = TopicCreated),
        (status = 200, description = "It exists, and `if_not_exists` is set", body = TopicCreated),
    ),
)]
async fn create_topic(
    mut caller: Caller,
    Json(body): Json<CreateTopic>,
) -> Result<(StatusCode, Json<TopicCreated>), ApiError> {
    let CreateTopic { topic, keyspace_bits, if_not_exists } = body;
    if types::Keyspace::requested(keyspace_bits).is_none() {
        return Err(ApiError::invalid("keyspace_bits must be between 0 and 32"));
    }
    match caller.request(Request::CreateTopic { topic: wire_name(&topic), keyspace_bits }).await {
        Ok(_) => Ok((StatusCode::CREATED, Json(TopicCreated { topic, created: true }))),
        Err(error) if if_not_exists && error.is(Reason::AlreadyExists) => {
            Ok((StatusCode::OK, Json(TopicCreated { topic, created: false })))
        }
        Err(error) => Err(error),
    }
}

/// Describe a topic
#[utoipa::path(
    get, path = "/api/v1/topics/{topic}", tag = "topics",
    params(TopicPath),
    responses((status = 200, description = "Its state and totals", body = Topic)),
)]
async fn describe_topic(
    mut caller: Caller,
    Path(TopicPath { topic }): Path<TopicPath>,
) -> Result<Json<Topic>, ApiError> {
    let request = Request::DescribeTopic { topic: wire_name(topic), from_range: 0, max: 1 };
    Ok(Json(Topic::from(&ask!(caller, request, Topic)?.summary)))
}

/// Make a topic permanently read-only
#[utoipa::path(
    post, path = "/api/v1/topics/{topic}/seal", tag = "topics",
    params(TopicPath),
    responses((status = 200, description = "The topic is sealed", body = TopicSealed)),
)]
async fn seal_topic(
    mut caller: Caller,
    Path(TopicPath { topic }): Path<TopicPath>,
) -> Result<Json<TopicSealed>, ApiError> {
    caller.request(Request::SealTopic { topic: wire_name(&topic) }).await?;
    Ok(Json(TopicSealed { topic, sealed: true }))
}

/// Delete a topic
///
/// Permanently deletes its records and its consumer groups' positions.
#[utoipa::path(
    delete, path = "/api/v1/topics/{topic}", tag = "topics",
    params(TopicPath),
    responses((status = 200, description = "The topic is deleted", body = TopicDeleted)),
)]
async fn delete_topic(
    mut caller: Caller,
    Path(TopicPath { topic }): Path<TopicPath>,
) -> Result<Json<TopicDeleted>, ApiError> {
    caller.request(Request::DeleteTopic { topic: wire_name(&topic) }).await?;
    Ok(Json(TopicDeleted { topic, deleted: true }))
}
