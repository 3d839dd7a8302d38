//! Produces and reads records over HTTP. Permissions and topic ACLs decide, and roles do not.
//!
//! A read keeps no state between requests: its cursor has everything, so any node can serve the next page.
//! [`query`] finds the start, [`in_log_order`] or [`in_time_order`] fetches, and [`page`] bounds the work.

mod by_id;
mod delete_key;
mod encoding;
mod frontier;
mod in_log_order;
mod in_time_order;
mod page;
mod query;
mod tail;
mod topic;

use std::collections::BTreeMap;

use axum::Extension;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use broker::{Dispatch, Reply};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::cursor::Cursor;
use types::record::Record;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use views::record::NewRecord;
use views::topic::TopicKind;
use wire::request::{Commit, Produce, Routing};
use wire::{ApiKey, Effect, Payload, Reason};

use self::page::RecordPage;
use self::query::{Read, RecordQuery};
use self::topic::Topic;
use super::{AnyCaller, ApiError, Caller, Json, Path, Query, Shared};
use crate::budget::ConnectionBudget;
use crate::extract;

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new()
        .routes(routes!(produce_records, read_records))
        .routes(routes!(search_records))
        .routes(routes!(commit_cursor))
        .routes(routes!(record_access))
        .routes(routes!(by_id::read_record))
        .routes(routes!(by_id::read_offset))
        .routes(routes!(delete_key::delete_key))
        .routes(routes!(tail::tail_records))
}

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ProduceRecords {
    #[schema(min_items = 1)]
    records: Vec<NewRecord>,
    /// Sends every record to this partition of a fixed topic, instead of the one that its key hashes to.
    partition: Option<u32>,
}

#[derive(Debug, Serialize, ToSchema)]
struct RecordsStored {
    /// The number of records in the request.
    stored: u32,
    /// The id of each record, in the request's order. Null if the broker could not tell all of them.
    #[schema(required)]
    ids: Option<Vec<String>>,
}

/// Produce records
///
/// After a 4xx, nothing was stored. After `errors.records.outcome_unknown`, any of the records may be stored,
/// and a retry may duplicate them. The body may have `Content-Encoding: gzip`.
#[utoipa::path(
    post,
    path = "/api/v1/topics/{topic}/records",
    tag = "records",
    params(("topic" = String, Path, description = "The topic's name.")),
    request_body = ProduceRecords,
    responses((status = 200, description = "A quorum has fsynced every record.", body = RecordsStored)),
)]
async fn produce_records(
    AnyCaller(mut caller): AnyCaller,
    Path(topic): Path<String>,
    headers: HeaderMap,
    request: axum::extract::Request,
) -> Result<Json<RecordsStored>, ApiError> {
    // A client that is still sending might see a reset instead of the denial, so the body is received first.
    let body = extract::read_body(request).await?;
    caller.check_produce(&topic, body.len()).await?;
    let sent_bytes = body.len();
    let body = encoding::decode(&headers, body);
    let bytes = match &body {
        Ok(body) => body.len(),
        Err(error) if error.status == extract::too_large().status => crate::middleware::BODY_BYTES_MAX,
        Err(_) => sent_bytes,
    };
    let frame_bytes_max = caller.shared.config.connections.frame_bytes_max;
    let parts = match body {
        Ok(body) => parse_produce(&mut caller, &topic, body, frame_bytes_max).await,
        Err(error) => Err(error),
    };
    if parts.is_err() {
        // A valid request pays when it is sent.
        caller.budget.throttle_produce(bytes, &caller.activity).await;
    }
    let mut stored = 0;
    let mut ids: BTreeMap<usize, String> = BTreeMap::new();
    for (indexes, produce) in parts? {
        let encoded = produce.records.clone();
        let reply = caller.send(ApiKey::Produce, broker::Request::Produce(produce)).await;
        match reply.map_err(if stored == 0 { with_outcome } else { partly_stored })? {
            Reply::Ok(Payload::Stored(count)) => stored += count,
            Reply::Ok(Payload::StoredAt(at)) => {
                stored += at.count;
                let new_ids = at.ids(&encoded).into_iter().flatten().map(|id| id.to_string());
                ids.extend(indexes.into_iter().zip(new_ids));
            }
            _ => return Err(ApiError::unexpected_reply()),
        }
    }
    let ids = (ids.len() == stored as usize).then(|| ids.into_values().collect());
    Ok(Json(RecordsStored { stored, ids }))
}

/// The requests to send in turn, each for one partition or for hashing, and with its records' indexes in the body.
async fn parse_produce(
    caller: &mut Caller,
    topic: &str,
    body: Bytes,
    frame_bytes_max: usize,
) -> Result<Vec<(Vec<usize>, broker::Produce)>, ApiError> {
    let Json::<ProduceRecords>(body) = extract::parse(&body)?;
    if body.records.is_empty() {
        return Err(ApiError::invalid("records must have at least one record"));
    }
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    let mut partition_count = None;
    if body.partition.is_none() && body.records.iter().any(|record| record.source().is_some()) {
        // A page beyond the last partition waits for no leader.
        let page = client::partitions::page(caller, topic, u32::MAX, 1).await?;
        partition_count = (TopicKind::from(page.kind) == TopicKind::Fixed).then_some(page.total);
    }
    // A hashed record may share its partition with a placed one, so the runs of either kind keep their order.
    let mut run = 0;
    let mut was_placed = false;
    let mut parts = BTreeMap::<_, (Vec<usize>, Vec<Record>)>::new();
    for (index, record) in body.records.into_iter().enumerate() {
        let source = record.source().filter(|(_, count)| Some(*count) == partition_count);
        if source.is_some_and(|(number, count)| number >= count) {
            return Err(Reason::NoSuchPartition.into());
        }
        let record = record.into_record(now);
        let record = record.map_err(|error| ApiError::invalid(format!("records[{index}]: {error}")))?;
        let partition = body.partition.or(source.map(|it| it.0));
        run += usize::from(partition.is_some() != was_placed);
        was_placed = partition.is_some();
        let (indexes, records) = parts.entry((run, partition)).or_default();
        indexes.push(index);
        records.push(record);
    }
    let mut requests = Vec::new();
    for ((_, partition), (indexes, records)) in parts {
        requests.push((indexes, produce_request(topic, &records, partition, frame_bytes_max)?));
    }
    Ok(requests)
}

fn produce_request(
    topic: &str,
    records: &[Record],
    partition: Option<u32>,
    frame_bytes_max: usize,
) -> Result<broker::Produce, ApiError> {
    let request = wire::Request::Produce(Produce::new(topic.as_bytes(), records));
    // Consumers on the client port must be able to receive whatever is stored here.
    let mut frame = bytes::BytesMut::new();
    request.encode(0, &mut frame);
    if frame.len() - wire::frame::PREFIX_BYTES > frame_bytes_max {
        return Err(Reason::FrameTooLarge.into());
    }
    let Dispatch::Core(broker::Request::Produce(produce)) = Dispatch::from_wire(request)? else {
        return Err(ApiError::unexpected_reply());
    };
    let routing = partition.map_or(Routing::Current, Routing::Partition);
    Ok(broker::Produce { routing, wants_ids: true, ..produce })
}

/// Gives one reason to all failures that may have stored records, so that a client need not know them all.
fn with_outcome(error: ApiError) -> ApiError {
    let is_unknown = Reason::ALL.iter().any(|reason| error.is(*reason) && reason.effect() == Effect::Unknown);
    if is_unknown { partly_stored(error) } else { error }
}

fn partly_stored(error: ApiError) -> ApiError {
    let cause = Reason::ALL.iter().find(|reason| error.is(**reason)).unwrap_or(&Reason::Unavailable);
    let message = format!(
        "All, some or none of the records may be stored, and a retry may duplicate them. Cause: {}. {}",
        cause.as_str(),
        cause.description(),
    );
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "records", "outcome_unknown", message)
}

/// Read records
///
/// One request scans at most about 64 MiB, for about a second. Repeat it with the cursor while `more` is true.
#[utoipa::path(
    get,
    path = "/api/v1/topics/{topic}/records",
    tag = "records",
    params(("topic" = String, Path, description = "The topic's name."), RecordQuery),
    responses((status = 200, description = "A page of records.", body = RecordPage)),
)]
async fn read_records(
    Extension(connection): Extension<ConnectionBudget>,
    AnyCaller(caller): AnyCaller,
    Path(topic): Path<String>,
    Query(query): Query<RecordQuery>,
) -> Result<Response, ApiError> {
    Read::try_from(query)?.run(caller, topic).await.map(|page| page.respond(&connection))
}

/// Read records, with the parameters in the body
///
/// Use this when the cursor is too long for a URL, or to keep keys and search text out of a proxy's log.
#[utoipa::path(
    post,
    path = "/api/v1/topics/{topic}/records/search",
    tag = "records",
    params(("topic" = String, Path, description = "The topic's name.")),
    request_body = RecordQuery,
    responses((status = 200, description = "A page of records.", body = RecordPage)),
)]
async fn search_records(
    Extension(connection): Extension<ConnectionBudget>,
    AnyCaller(caller): AnyCaller,
    Path(topic): Path<String>,
    Json(query): Json<RecordQuery>,
) -> Result<Response, ApiError> {
    Read::try_from(query)?.run(caller, topic).await.map(|page| page.respond(&connection))
}

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct CommitCursor {
    /// The consumer group. The first commit creates it.
    group: String,
    /// The cursor of a page in log order. Required unless there is an `id`.
    cursor: Option<String>,
    /// Commits only this record and the earlier ones in its current range, and never moves the group back. With
    /// the `cursor` of the record's page, it fails if the group was reset since that page was read.
    id: Option<String>,
}

/// Commit a consumer group's position
#[utoipa::path(
    post,
    path = "/api/v1/topics/{topic}/records/commit",
    tag = "records",
    params(("topic" = String, Path, description = "The topic's name.")),
    request_body = CommitCursor,
    responses((status = 204, description = "The position is durable.")),
)]
async fn commit_cursor(
    AnyCaller(mut caller): AnyCaller,
    Path(topic): Path<String>,
    Json(body): Json<CommitCursor>,
) -> Result<StatusCode, ApiError> {
    // The client protocol allows an empty name, but no URL could refer to that group.
    if body.group.is_empty() {
        return Err(Reason::InvalidGroup.into());
    }
    let name = Bytes::from(topic.clone());
    let group = Bytes::from(body.group);
    let cursor = match (body.id, body.cursor) {
        (None, None) => return Err(ApiError::invalid("give a cursor or an id")),
        (None, Some(cursor)) => Some(cursor.into()),
        (Some(id), page) => {
            let page = page
                .map(|page| Cursor::decode(page.as_bytes()))
                .transpose()
                .map_err(|_| Reason::InvalidCursor)?;
            let mut topic = Topic::open(caller, topic).await?;
            let after = by_id::cursor_after(&mut topic, group.clone(), id).await?;
            caller = topic.caller;
            after.map(|it| {
                Cursor { reset_epoch: page.map_or(it.reset_epoch, |page| page.reset_epoch), ..it }.encode()
            })
        }
    };
    caller.request(wire::Request::Commit(Commit { topic: Some(name), group: Some(group), cursor })).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// What the caller's permissions and ACLs allow on a topic.
#[derive(Debug, Serialize, ToSchema)]
struct RecordAccess {
    produce: bool,
    consume: bool,
}

/// Show whether the caller may produce and consume
#[utoipa::path(
    get,
    path = "/api/v1/topics/{topic}/records/access",
    tag = "records",
    params(("topic" = String, Path, description = "The topic's name.")),
    responses((status = 200, description = "The allowed operations.", body = RecordAccess)),
)]
async fn record_access(
    AnyCaller(mut caller): AnyCaller,
    Path(topic): Path<String>,
) -> Result<Json<RecordAccess>, ApiError> {
    let is_allowed = |result: Result<Payload, ApiError>| match result {
        Err(error) if error.is(Reason::PermissionDenied) => Ok(false),
        result => result.map(|_| true),
    };
    // Each of these requests needs one of the two rights, and has no effect.
    let topic = views::wire_name(topic);
    let produce = is_allowed(caller.request(wire::Request::NewProducer { topic: topic.clone() }).await)?;
    let consume = is_allowed(caller.request(wire::Request::DescribeLayout { topic }).await)?;
    Ok(Json(RecordAccess { produce, consume }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_produce_that_may_be_partly_stored_says_so() {
        for cause in [Reason::Sealed, Reason::NoQuorum, Reason::Timeout] {
            let body = serde_json::json!(with_outcome(cause.into()).body());
            assert_eq!(body["reason"], "errors.records.outcome_unknown");
        }
        assert!(with_outcome(Reason::Overloaded.into()).is(Reason::Overloaded));
    }
}
