//! Describes, explains, resets and deletes one consumer group.

use serde::Deserialize;
use types::limits::LIST_ITEMS_MAX;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use views::explain::Explanation;
use views::group::{Group, GroupDeleted, GroupReset, name_of};
use views::{Source, wire_name};
use wire::request::Subject;
use wire::response::GroupLag;
use wire::{Payload, Reason, Request};

use super::source::{ask, node_names};
use super::{ApiError, Caller, Json, Path, Query, Shared};

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new()
        .routes(routes!(describe_group))
        .routes(routes!(explain_group))
        .routes(routes!(reset_group))
        .routes(routes!(delete_group))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
struct GroupPath {
    #[param(example = "orders")]
    topic: String,
    /// The group's name, or its `id` from a list of groups.
    #[param(example = "billing")]
    group: String,
}

/// Describe a consumer group
#[utoipa::path(
    get, path = "/api/v1/topics/{topic}/groups/{group}", tag = "groups",
    params(GroupPath),
    responses((status = 200, description = "Its members, assignment and lag", body = Group)),
)]
async fn describe_group(
    mut caller: Caller,
    Path(GroupPath { topic, group }): Path<GroupPath>,
) -> Result<Json<Group>, ApiError> {
    let name = name_of(&group);
    let info =
        ask!(caller, Request::DescribeGroup { topic: wire_name(&topic), group: wire_name(&name) }, Group)?;
    // The core describes an unknown group as one that has read nothing, which would hide a mistyped name.
    let subject = Subject::Group { topic: wire_name(&topic), group: wire_name(&name) };
    if info.members.is_empty() && caller.explain(subject).await?.cause == "unknown_group" {
        return Err(Reason::NoSuchGroup.into());
    }
    let mut lag = measure_lag(&mut caller, &topic, &name, 0).await?;
    while lag.more {
        let from_range = lag.ranges.last().map_or(u64::MAX, |last| last.range + 1);
        let page = measure_lag(&mut caller, &topic, &name, from_range).await?;
        lag.more = page.more && !page.ranges.is_empty();
        lag.ranges.extend(page.ranges);
    }
    Ok(Json(Group::gather(&mut caller, &topic, &name, &info, &lag).await))
}

async fn measure_lag(
    caller: &mut Caller,
    topic: &str,
    group: &[u8],
    from_range: u64,
) -> Result<GroupLag, ApiError> {
    let (topic, group) = (wire_name(topic), wire_name(group));
    ask!(caller, Request::GroupLag { topic, group, from_range, max: LIST_ITEMS_MAX }, GroupLag)
}

/// Explain whether a consumer group makes progress
#[utoipa::path(
    get, path = "/api/v1/topics/{topic}/groups/{group}/explain", tag = "groups",
    params(GroupPath),
    responses((status = 200, description = "The diagnosis", body = Explanation)),
)]
async fn explain_group(
    mut caller: Caller,
    Path(GroupPath { topic, group }): Path<GroupPath>,
) -> Result<Json<Explanation>, ApiError> {
    let subject = Subject::Group { topic: wire_name(topic), group: Some(name_of(&group)) };
    let explanation = caller.explain(subject).await?;
    Ok(Json(Explanation::new(&explanation, &node_names(&mut caller).await?)))
}

/// The earliest retained record, after the latest record, `time_ms`, or the position of `source_group`.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum ResetTarget {
    Start,
    End,
    Time,
    Group,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ResetGroup {
    to: ResetTarget,
    /// Only with `time`: go to the first record appended at or after this Unix time in milliseconds.
    time_ms: Option<u64>,
    /// Only with `group`: the name or id of another group of this topic.
    source_group: Option<String>,
    /// Proceed even if the group has members. A dry run needs this too.
    #[serde(default)]
    force: bool,
    /// Report the resulting lag without changing the position.
    #[serde(default)]
    dry_run: bool,
}

/// Reset a consumer group's position
///
/// Creates the group if it does not exist.
#[utoipa::path(
    post, path = "/api/v1/topics/{topic}/groups/{group}/reset", tag = "groups",
    params(GroupPath),
    request_body = ResetGroup,
    responses((status = 200, description = "The lag before and after", body = GroupReset)),
)]
async fn reset_group(
    mut caller: Caller,
    Path(GroupPath { topic, group }): Path<GroupPath>,
    Json(body): Json<ResetGroup>,
) -> Result<Json<GroupReset>, ApiError> {
    let ResetGroup { to, time_ms, source_group, force, dry_run } = body;
    let (name, source_group) = (name_of(&group), source_group.as_deref().map(name_of));
    let at_ms = match (to, time_ms, &source_group) {
        (ResetTarget::Start, None, None) => Some(0),
        (ResetTarget::End, None, None) => Some(u64::MAX),
        (ResetTarget::Time, Some(at_ms), None) => Some(at_ms),
        (ResetTarget::Group, None, Some(_)) => None,
        _ => {
            let message = "give time_ms exactly when `to` is time, and source_group exactly when it is group";
            return Err(ApiError::invalid(message));
        }
    };
    // A reset computes its lags from the high watermarks that this node knows. A measurement refreshes them.
    measure_lag(&mut caller, &topic, &name, 0).await?;
    let cursor = match at_ms {
        Some(at_ms) => Some(ask!(caller, Request::SeekTime { topic: wire_name(&topic), at_ms }, Cursor)?),
        None => None,
    };
    let group = String::from_utf8_lossy(&name).into_owned();
    let reset = wire::request::ResetGroup {
        topic: wire_name(&topic),
        group: Some(name),
        cursor,
        source_group,
        force,
        dry_run,
    };
    match caller.request(Request::ResetGroup(reset)).await? {
        Payload::GroupReset { lag_before, lag_after } => {
            Ok(Json(GroupReset { topic, group, lag_before, lag_after, dry_run }))
        }
        _ => Err(ApiError::unexpected_reply()),
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct DeleteGroup {
    /// Proceed even if the group has members.
    #[serde(default)]
    force: bool,
}

/// Delete a consumer group and its position
#[utoipa::path(
    delete, path = "/api/v1/topics/{topic}/groups/{group}", tag = "groups",
    params(GroupPath, DeleteGroup),
    responses((status = 200, description = "The group is deleted", body = GroupDeleted)),
)]
async fn delete_group(
    mut caller: Caller,
    Path(GroupPath { topic, group }): Path<GroupPath>,
    Query(DeleteGroup { force }): Query<DeleteGroup>,
) -> Result<Json<GroupDeleted>, ApiError> {
    let name = name_of(&group);
    caller.request(Request::DeleteGroup { topic: wire_name(&topic), group: wire_name(&name), force }).await?;
    Ok(Json(GroupDeleted { topic, group: String::from_utf8_lossy(&name).into_owned(), deleted: true }))
}
