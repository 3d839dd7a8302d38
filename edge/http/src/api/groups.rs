//! Creates, describes, explains, resets and deletes one consumer group, and skips its next records.

use serde::Deserialize;
use types::limits::LIST_ITEMS_MAX;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use views::explain::Explanation;
use views::group::{Group, GroupDeleted, GroupReset, MemberEvicted, name_of, nearest};
use views::next_records::{NextRecords, RecordSkipped};
use views::partition::OffsetInput;
use views::wire_name;
use wire::response::GroupLag;
use wire::{Payload, Reason, Request};

use super::source::{ask, node_names};
use super::{AnyCaller, ApiError, Caller, Json, Path, Query, Shared};

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new()
        .routes(routes!(describe_group))
        .routes(routes!(explain_group))
        .routes(routes!(create_group))
        .routes(routes!(reset_group))
        .routes(routes!(next_records))
        .routes(routes!(skip_record))
        .routes(routes!(delete_group))
        .routes(routes!(evict_member))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct GroupPath {
    #[param(example = "orders")]
    pub(super) topic: String,
    /// The group's name, or its `id` from a list of groups.
    #[param(example = "billing")]
    pub(super) group: String,
}

/// Describe a consumer group
#[utoipa::path(
    get, path = "/api/v1/topics/{topic}/groups/{group}", tag = "groups",
    params(GroupPath),
    responses((status = 200, description = "Its members, assignment and lag", body = Group)),
)]
async fn describe_group(
    AnyCaller(mut caller): AnyCaller,
    Path(GroupPath { topic, group }): Path<GroupPath>,
) -> Result<Json<Group>, ApiError> {
    describe(&mut caller, &topic, &name_of(&group)).await.map(Json)
}

async fn describe(caller: &mut Caller, topic: &str, name: &[u8]) -> Result<Group, ApiError> {
    let info =
        ask!(caller, Request::DescribeGroup { topic: wire_name(topic), group: wire_name(name) }, Group);
    let info = name_missing(caller, topic, &[name], info).await?;
    let mut lag = measure_lag(caller, topic, name, 0).await?;
    while lag.more {
        let from_range = lag.ranges.last().map_or(u64::MAX, |last| last.range + 1);
        let page = measure_lag(caller, topic, name, from_range).await?;
        lag.more = page.more && !page.ranges.is_empty();
        lag.ranges.extend(page.ranges);
    }
    Ok(Group::gather(caller, topic, name, &info, &lag).await)
}

/// Makes a `no_such_group` error say which of `names` is missing, and suggest the nearest name.
async fn name_missing<T>(
    caller: &mut Caller,
    topic: &str,
    names: &[&[u8]],
    result: Result<T, ApiError>,
) -> Result<T, ApiError> {
    let error = match result {
        Err(error) if error.is(Reason::NoSuchGroup) => error,
        other => return other,
    };
    let request = Request::ListGroups { topic: wire_name(topic), after: None, max: LIST_ITEMS_MAX };
    let known = ask!(caller, request, Groups).unwrap_or_default().names;
    let Some(name) = names.iter().find(|name| known.iter().all(|other| other != *name)) else {
        return Err(error);
    };
    let hint = nearest(name, &known).map(|other| format!(" Did you mean {other}?")).unwrap_or_default();
    Err(error
        .with_message(format!("Topic {topic} has no such group: {}.{hint}", String::from_utf8_lossy(name))))
}

async fn measure_lag(
    caller: &mut Caller,
    topic: &str,
    group: &[u8],
    from_range: u64,
) -> Result<GroupLag, ApiError> {
    let topic = wire_name(topic);
    let group = wire_name(group);
    ask!(caller, Request::GroupLag { topic, group, from_range, max: LIST_ITEMS_MAX }, GroupLag)
}

/// Explain whether a consumer group makes progress
#[utoipa::path(
    get, path = "/api/v1/topics/{topic}/groups/{group}/explain", tag = "groups",
    params(GroupPath),
    responses((status = 200, description = "The diagnosis", body = Explanation)),
)]
async fn explain_group(
    AnyCaller(mut caller): AnyCaller,
    Path(GroupPath { topic, group }): Path<GroupPath>,
) -> Result<Json<Explanation>, ApiError> {
    let explanation = views::explain::explain_group(&mut caller, &topic, &name_of(&group)).await?;
    Ok(Json(Explanation::new(&explanation, &node_names(&mut caller).await?)))
}

/// The earliest retained record, after the latest record, `time_ms`, the position of `source_group`, or `offset`.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum ResetTarget {
    Start,
    End,
    Time,
    Group,
    Offset,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ResetGroup {
    to: ResetTarget,
    /// Only with `time`: go to the first record appended at or after this Unix time in milliseconds.
    time_ms: Option<u64>,
    /// Only with `group`: the name or id of another group of this topic.
    source_group: Option<String>,
    /// Move only this partition of a fixed topic. The group must exist.
    partition: Option<u32>,
    /// Only with `offset`: the next offset to read in `partition`.
    #[schema(value_type = Option<String>)]
    offset: Option<OffsetInput>,
    /// Reset even if the group has native members, which then follow. A dry run needs this too.
    #[serde(default)]
    force: bool,
    /// Report the records that it would skip and repeat, without changing the position.
    #[serde(default)]
    dry_run: bool,
}

/// Reset a consumer group's position
#[utoipa::path(
    post, path = "/api/v1/topics/{topic}/groups/{group}/reset", tag = "groups",
    params(GroupPath),
    request_body = ResetGroup,
    responses((status = 200, description = "The records that it skips and repeats", body = GroupReset)),
)]
async fn reset_group(
    mut caller: Caller,
    Path(GroupPath { topic, group }): Path<GroupPath>,
    Json(body): Json<ResetGroup>,
) -> Result<Json<GroupReset>, ApiError> {
    set_position(&mut caller, topic, &group, body, Request::ResetGroup).await
}

/// Create a consumer group at a position
#[utoipa::path(
    post, path = "/api/v1/topics/{topic}/groups/{group}", tag = "groups",
    params(GroupPath),
    request_body = ResetGroup,
    responses((status = 200, description = "The lag at the start and at the position", body = GroupReset)),
)]
async fn create_group(
    mut caller: Caller,
    Path(GroupPath { topic, group }): Path<GroupPath>,
    Json(body): Json<ResetGroup>,
) -> Result<Json<GroupReset>, ApiError> {
    if body.partition.is_some() {
        return Err(ApiError::invalid("a group is created for all partitions; reset one of them afterwards"));
    }
    match set_position(&mut caller, topic, &group, body, Request::CreateGroup).await {
        Err(error) if error.is(Reason::AlreadyExists) => {
            Err(error.with_message("The group already exists. Reset it, or choose another name."))
        }
        result => result,
    }
}

async fn set_position(
    caller: &mut Caller,
    topic: String,
    group: &str,
    body: ResetGroup,
    request: fn(wire::request::ResetGroup) -> Request,
) -> Result<Json<GroupReset>, ApiError> {
    let ResetGroup { to, time_ms, source_group, partition, offset, force, dry_run } = body;
    let offset = offset.map(|offset| offset.0);
    if matches!(to, ResetTarget::Offset) != offset.is_some() || (offset.is_some() && partition.is_none()) {
        return Err(ApiError::invalid("give offset exactly when `to` is offset, and a partition with it"));
    }
    let name = name_of(group);
    let source_group = source_group.as_deref().map(name_of);
    let at_ms = match (to, time_ms, &source_group) {
        (ResetTarget::Start, None, None) => Some(0),
        (ResetTarget::End, None, None) => Some(u64::MAX),
        (ResetTarget::Time, Some(at_ms), None) => Some(at_ms),
        (ResetTarget::Group, None, Some(_)) | (ResetTarget::Offset, None, None) => None,
        _ => {
            let message = "give time_ms exactly when `to` is time, and source_group exactly when it is group";
            return Err(ApiError::invalid(message));
        }
    };
    if let Some(partition) = partition {
        client::partitions::check_position(caller, &topic, partition, offset).await?;
    }
    // A reset computes its lags from the high watermarks that this node knows. A measurement refreshes them.
    measure_lag(caller, &topic, &name, 0).await?;
    let cursor = match at_ms {
        Some(at_ms) => Some(ask!(caller, Request::SeekTime { topic: wire_name(&topic), at_ms }, Cursor)?),
        None => None,
    };
    let group = String::from_utf8_lossy(&name).into_owned();
    let reset = wire::request::ResetGroup {
        topic: wire_name(&topic),
        group: Some(name.clone()),
        cursor,
        source_group: source_group.clone(),
        force,
        dry_run,
    };
    let request = match partition {
        Some(partition) => Request::ResetPartition { reset: Box::new(reset), partition, offset },
        None => request(reset),
    };
    let result = caller.request(request).await;
    let names: Vec<&[u8]> = source_group.as_deref().into_iter().chain([&name[..]]).collect();
    match name_missing(caller, &topic, &names, result).await? {
        Payload::GroupReset { lag_before, lag_after, effect } => {
            let effect = effect.map(Into::into);
            Ok(Json(GroupReset { topic, group, lag_before, lag_after, effect, dry_run }))
        }
        _ => Err(ApiError::unexpected_reply()),
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct NextRecordsQuery {
    /// Maximum number of records. Defaults to 20.
    #[param(minimum = 1, maximum = 100)]
    limit: Option<usize>,
}

/// List the next uncommitted records of the ranges with the largest lag
#[utoipa::path(
    get, path = "/api/v1/topics/{topic}/groups/{group}/next-records", tag = "groups",
    params(GroupPath, NextRecordsQuery),
    responses((status = 200, description = "The records that can be skipped", body = NextRecords)),
)]
async fn next_records(
    AnyCaller(mut caller): AnyCaller,
    Path(GroupPath { topic, group }): Path<GroupPath>,
    Query(query): Query<NextRecordsQuery>,
) -> Result<Json<NextRecords>, ApiError> {
    let limit = Some(query.limit.unwrap_or(20)).filter(|limit| (1..=100).contains(limit));
    let limit = limit.ok_or_else(|| ApiError::invalid("limit must be from 1 to 100"))?;
    let name = name_of(&group);
    let group = describe(&mut caller, &topic, &name).await?;
    let topic = wire_name(topic);
    let ranges = NextRecords::worst_ranges(&group, limit);
    let found = match ranges.is_empty() {
        true => wire::response::NextRecords::default(),
        false => ask!(
            caller,
            Request::NextRecords { topic, group: Some(name), ranges, from_range: 0 },
            NextRecords
        )?,
    };
    Ok(Json(NextRecords::new(&group, found, limit)))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SkipRecord {
    /// The id of one of the group's next records.
    id: String,
}

/// Move a consumer group past one record
///
/// No other record is dropped, and native members may be running. Repeating the request changes nothing.
#[utoipa::path(
    post, path = "/api/v1/topics/{topic}/groups/{group}/skip", tag = "groups",
    params(GroupPath),
    request_body = SkipRecord,
    responses((status = 200, description = "The group is past the record", body = RecordSkipped)),
)]
async fn skip_record(
    mut caller: Caller,
    Path(GroupPath { topic, group }): Path<GroupPath>,
    Json(SkipRecord { id }): Json<SkipRecord>,
) -> Result<Json<RecordSkipped>, ApiError> {
    let name = name_of(&group);
    let request =
        Request::SkipRecord { topic: wire_name(&topic), group: wire_name(&name), id: wire_name(id) };
    match ask!(caller, request, Skipped) {
        Err(error) if error.is(Reason::GroupActive) => Err(error.with_message(
            "The group has Kafka consumers, which keep their own position. Stop them, skip the record, and start \
             them again.",
        )),
        result => Ok(Json(name_missing(&mut caller, &topic, &[&name], result).await?.map(|it| *it).into())),
    }
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct EvictMember {
    /// The name of a native member.
    #[schema(example = "worker-1")]
    member: String,
}

/// Evict a member from a consumer group
///
/// Its ranges move at once, and its uncommitted records are delivered again. It joins again when its
/// application next reads.
#[utoipa::path(
    post, path = "/api/v1/topics/{topic}/groups/{group}/evict", tag = "groups",
    params(GroupPath), request_body = EvictMember,
    responses((status = 200, description = "The member is evicted", body = MemberEvicted)),
)]
async fn evict_member(
    mut caller: Caller,
    Path(GroupPath { topic, group }): Path<GroupPath>,
    Json(EvictMember { member }): Json<EvictMember>,
) -> Result<Json<MemberEvicted>, ApiError> {
    let name = name_of(&group);
    let request = Request::EvictMember {
        topic: wire_name(&topic),
        group: wire_name(&name),
        member: wire_name(&member),
    };
    caller.request(request).await?;
    Ok(Json(MemberEvicted { topic, group: String::from_utf8_lossy(&name).into_owned(), member }))
}

/// Delete a consumer group and its position
///
/// Refused while the group has consumers, which would create it again.
#[utoipa::path(
    delete, path = "/api/v1/topics/{topic}/groups/{group}", tag = "groups",
    params(GroupPath),
    responses((status = 200, description = "The group is deleted", body = GroupDeleted)),
)]
async fn delete_group(
    mut caller: Caller,
    Path(GroupPath { topic, group }): Path<GroupPath>,
) -> Result<Json<GroupDeleted>, ApiError> {
    let name = name_of(&group);
    let result = caller
        .request(Request::DeleteGroup { topic: wire_name(&topic), group: wire_name(&name), force: false })
        .await;
    name_missing(&mut caller, &topic, &[&name], result).await?;
    Ok(Json(GroupDeleted { topic, group: String::from_utf8_lossy(&name).into_owned(), deleted: true }))
}
