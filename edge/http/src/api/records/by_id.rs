//! Reads one record by its id or its offset, and finds the position that commits it.

use axum::Extension;
use axum::response::Response;
use broker::{Fetch, Fetched, Scan};
use bytes::Bytes;
use schema::Lookups;
use serde::Deserialize;
use types::cursor::{Cursor, SpanPosition};
use types::{KeySpan, Offset, RecordId};
use utoipa::IntoParams;
use views::partition::OffsetInput;
use views::record::JsonRecord;
use wire::Reason;

use super::page::{Stored, respond};
use super::topic::{Topic, TopicDecoder};
use super::{AnyCaller, ApiError, Path, Query};
use crate::budget::ConnectionBudget;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct DecodeQuery {
    /// Adds the JSON of a key or value that names a schema.
    decode: Option<bool>,
}

/// Read one record
#[utoipa::path(
    get,
    path = "/api/v1/topics/{topic}/records/{id}",
    tag = "records",
    params(
        ("topic" = String, Path, description = "The topic's name."),
        ("id" = String, Path, description = "The record's id."),
        DecodeQuery,
    ),
    responses((status = 200, description = "The record.", body = JsonRecord)),
)]
pub(super) async fn read_record(
    Extension(connection): Extension<ConnectionBudget>,
    AnyCaller(caller): AnyCaller,
    Path((topic, id)): Path<(String, String)>,
    Query(query): Query<DecodeQuery>,
) -> Result<Response, ApiError> {
    let mut topic = Topic::open(caller, topic).await?;
    let decoder = topic.decoder(query.decode.unwrap_or(false))?;
    let fetched = topic.fetch_record(id).await?;
    let record = to_json(&mut topic, &fetched, decoder.as_ref()).await?;
    Ok(respond(&record, &fetched.memory, &connection))
}

/// Read the record at a partition and offset
///
/// It also finds what a Kafka consumer got from an elastic topic. If there is no record, the error says why.
#[utoipa::path(
    get,
    path = "/api/v1/topics/{topic}/partitions/{partition}/offsets/{offset}",
    tag = "records",
    params(
        ("topic" = String, Path, description = "The topic's name."),
        ("partition" = u32, Path),
        ("offset" = String, Path),
        DecodeQuery,
    ),
    responses((status = 200, description = "The record.", body = JsonRecord)),
)]
pub(super) async fn read_offset(
    Extension(connection): Extension<ConnectionBudget>,
    AnyCaller(caller): AnyCaller,
    Path((topic, partition, offset)): Path<(String, u32, String)>,
    Query(query): Query<DecodeQuery>,
) -> Result<Response, ApiError> {
    let offset = OffsetInput::try_from(serde_json::Value::String(offset)).map_err(ApiError::invalid)?;
    let mut topic = Topic::open(caller, topic).await?;
    let decoder = topic.decoder(query.decode.unwrap_or(false))?;
    let fetched = topic.fetch_offset(partition, offset.0).await?;
    let record = to_json(&mut topic, &fetched, decoder.as_ref()).await?;
    Ok(respond(&record, &fetched.memory, &connection))
}

async fn to_json(
    topic: &mut Topic,
    fetched: &Fetched,
    decoder: Option<&TopicDecoder>,
) -> Result<JsonRecord, ApiError> {
    let mut stored = Stored::decode_one(fetched)?;
    if let Some(decoder) = decoder {
        let mut decoded = decoder.decode_some(&[&stored.record], &mut Lookups::default()).await;
        stored.decoded = decoded.pop().map(Box::new);
    }
    let mut record = stored.to_json();
    topic.add_partition_count(std::slice::from_mut(&mut record)).await?;
    Ok(record)
}

/// The cursor that moves `group` past the record `id`, or `None` if the group need not move.
///
/// It covers only the keys of one current range. A reader may get the records of a split range one half at a
/// time, so a record says nothing about the earlier ones of the other half.
pub(super) async fn cursor_after(
    topic: &mut Topic,
    group: Bytes,
    id: String,
) -> Result<Option<Cursor>, ApiError> {
    let record = match topic.fetch_record(id.clone()).await {
        // Compaction may remove a record while its consumer works on it.
        Err(error) if error.is(Reason::RecordExpired) => None,
        fetched => Some(Stored::decode_one(&fetched?)?.record),
    };
    let no_records = topic.scan(None, 1, Scan { span: None, until: Some(Offset::ZERO) });
    let committed = topic.fetch(Fetch { group: Some(group), ..no_records }).await?.cursor;
    let committed = Cursor::decode(&committed).map_err(|_| ApiError::unexpected_reply())?;
    let layout = topic.layout().await?;

    let id = RecordId::parse(id.as_bytes(), layout.topic).map_err(|_| Reason::InvalidRecordId)?;
    let range =
        layout.ranges.get(&id.range).filter(|it| !it.holes.iter().any(|hole| hole.contains(&id.offset)));
    let stored = range.ok_or(Reason::RecordExpired)?.span;
    let slot =
        stored.stored_position(layout.hash, record.as_ref().and_then(|it| it.key.as_deref()), id.offset);
    let leaf = layout.ranges.values().find(|range| range.children.is_empty() && range.span.contains(slot));
    let own = committed.positions.iter().find(|at| at.span.contains(slot));
    let (leaf, own) = leaf.zip(own).ok_or(Reason::Unavailable)?;
    // Without the record, any of the range's keys must give the same cursor. Otherwise the group stays where it
    // is: it cannot get this record again, and a guess could skip records of the other half.
    if record.is_none() && !(leaf.span.covers(stored) && own.span.covers(stored)) {
        return Ok(None);
    }
    // A child range has a higher number than its parents.
    if (own.range, own.next) > (id.range, id.offset) {
        return Ok(None);
    }
    let narrower = |a: KeySpan, b: KeySpan| if a.covers(b) { b } else { a };
    let span = narrower(stored, leaf.span);
    // A reader enters a merged range with all its keys at once, unless some were there before it started.
    let is_entered = committed.positions.iter().any(|at| span.covers(at.span) && at.range >= id.range);
    let span = if is_entered { narrower(span, own.span) } else { span };
    let after = SpanPosition { range: id.range, span, next: id.offset.plus(1) };
    Ok(Some(Cursor { topic: id.topic, positions: vec![after], ..committed }))
}
