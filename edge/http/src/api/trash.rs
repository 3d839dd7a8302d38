//! Lists, undeletes and purges deleted topics.

use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use views::topic::TopicDeleted;
use views::trash::{TopicUndeleted, Trash, parse_id};
use views::wire_name;
use wire::Request;

use super::params::Paging;
use super::source::ask;
use super::{ApiError, Caller, Json, Path, Query, Shared};

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new()
        .routes(routes!(list_trash))
        .routes(routes!(undelete_topic))
        .routes(routes!(purge_topic))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Filter {
    /// List only the topics that had this name.
    topic: Option<String>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
struct TrashPath {
    #[param(example = "orders")]
    topic: String,
    /// The topic's id in the list of the trash.
    id: String,
}

/// List deleted topics
///
/// These can be undeleted until they are purged.
#[utoipa::path(
    get, path = "/api/v1/trash", tag = "topics",
    params(Filter, Paging),
    responses((status = 200, description = "One page of the trash", body = Trash)),
)]
async fn list_trash(
    mut caller: Caller,
    Query(Filter { topic }): Query<Filter>,
    Query(paging): Query<Paging>,
) -> Result<Json<Trash>, ApiError> {
    let after = paging.start(|after| {
        let (name, id) = after.split_once('/')?;
        Some(wire_name(name).zip(Some(parse_id(id).ok()?)))
    })?;
    let request = Request::ListTrash { topic: topic.and_then(wire_name), after, max: paging.limit()? };
    Ok(Json(ask!(caller, request, Trash)?.into()))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct UndeleteOptions {
    /// Confirm that the topic's Kafka consumers are stopped. Any that still run may skip records.
    #[serde(default)]
    force: bool,
}

/// Undelete a topic
///
/// Restores its records, settings and consumer groups' positions. Fails with `already_exists` if the name is taken.
/// Without `force`, fails with `consumers_may_skip` if running Kafka consumers could skip records.
#[utoipa::path(
    post, path = "/api/v1/trash/{topic}/{id}/undelete", tag = "topics",
    params(TrashPath, UndeleteOptions),
    responses((status = 200, description = "The topic exists again", body = TopicUndeleted)),
)]
async fn undelete_topic(
    mut caller: Caller,
    Path(TrashPath { topic, id }): Path<TrashPath>,
    Query(UndeleteOptions { force }): Query<UndeleteOptions>,
) -> Result<Json<TopicUndeleted>, ApiError> {
    let id = Some(parse_id(&id).map_err(ApiError::invalid)?);
    caller.request(Request::UndeleteTopic { topic: wire_name(&topic), id, force }).await?;
    Ok(Json(TopicUndeleted { topic, undeleted: true }))
}

/// Purge a deleted topic
///
/// Permanently removes it from the trash.
#[utoipa::path(
    delete, path = "/api/v1/trash/{topic}/{id}", tag = "topics",
    params(TrashPath),
    responses((status = 200, description = "The topic is purged", body = TopicDeleted)),
)]
async fn purge_topic(
    mut caller: Caller,
    Path(TrashPath { topic, id }): Path<TrashPath>,
) -> Result<Json<TopicDeleted>, ApiError> {
    let id = Some(parse_id(&id).map_err(ApiError::invalid)?);
    caller.request(Request::PurgeTopic { topic: wire_name(&topic), id, force: false }).await?;
    Ok(Json(TopicDeleted { topic, deleted: true }))
}
