//! Deletes a key wherever it is stored.
//!
//! In a fixed topic, that need not be where the key hashes to: Kafka's clients use different hashes, and a topic
//! can grow. So this searches newest first, and leaves each partition at its first match.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::Offset;
use types::record::Record;
use utoipa::ToSchema;
use views::partition::{DeletedValue, tombstone_effect};
use views::topic::TopicSetup;
use wire::{ApiKey, Payload};

use super::query::{Read, RecordOrder, RecordQuery};
use super::topic::Topic;
use super::{AnyCaller, ApiError, Caller, Json, Path, frontier, produce_request, with_outcome};

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct DeleteKey {
    key: Option<String>,
    /// The key in base64, instead of `key`.
    key_base64: Option<String>,
    /// The `next` of the previous response.
    after: Option<String>,
    /// Find the key without writing anything.
    #[serde(default)]
    dry_run: bool,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct KeyDeleted {
    /// The values that this request has written a tombstone for, or would have.
    deleted: Vec<DeletedValue>,
    /// In the first response, the partitions that can be searched only up to an open transaction.
    unstable_partitions: Vec<u32>,
    /// Repeat the request with this as `after`. Null once the search is complete.
    #[schema(required)]
    next: Option<String>,
    /// Whether the topic is compacted. Null if the caller may not read its settings.
    #[schema(required)]
    compacted: Option<bool>,
    /// What a tombstone does to the key's values in this topic, in words.
    effect: String,
}

/// Delete a key wherever it is stored
///
/// Writes a tombstone to each partition in which the key's last record is a value. Compaction then removes the
/// values, if the topic is compacted. Needs the rights to consume and to produce.
#[utoipa::path(
    post,
    path = "/api/v1/topics/{topic}/records/delete-key",
    tag = "records",
    params(("topic" = String, Path, description = "The topic's name.")),
    request_body = DeleteKey,
    responses((status = 200, description = "What this part of the search has found.", body = KeyDeleted)),
)]
pub(super) async fn delete_key(
    AnyCaller(mut caller): AnyCaller,
    Path(name): Path<String>,
    Json(body): Json<DeleteKey>,
) -> Result<Json<KeyDeleted>, ApiError> {
    let key = views::record::decode_field("key", body.key.clone(), body.key_base64.clone())
        .map_err(|error| ApiError::invalid(error.to_string()))?
        .ok_or_else(|| ApiError::invalid("give key or key_base64"))?;
    caller.check_produce(&name, key.len()).await?;
    let mut topic = Topic::open(caller, name.clone()).await?;
    let dry_run = body.dry_run;
    let found = Box::pin(search(&mut topic, &name, body)).await?;
    if !dry_run {
        for value in &found.deleted {
            write_tombstone(&mut topic.caller, &name, key.clone(), value.partition).await?;
        }
    }
    Ok(Json(found))
}

/// Searches as far as one page of a read goes.
async fn search(topic: &mut Topic, name: &str, body: DeleteKey) -> Result<KeyDeleted, ApiError> {
    let unstable_partitions = match body.after {
        Some(_) => Vec::new(),
        None => client::partitions::unstable(&mut topic.caller, name).await?,
    };
    let describe = wire::Request::DescribeSetup { topic: views::wire_name(name) };
    let compacted = match topic.caller.request(describe).await {
        Ok(Payload::Setup(setup)) => Some(TopicSetup::from(*setup).is_compacted()),
        _ => None,
    };
    let effect = tombstone_effect(compacted).to_owned();
    let read = Read::try_from(RecordQuery {
        order: Some(RecordOrder::Newest),
        key: body.key,
        key_base64: body.key_base64,
        cursor: body.after,
        ..RecordQuery::default()
    })?;
    let _memory = topic.reserve_page().await;
    let page = read.run_in_time_order(topic).await?;

    // `None` stands for all of an elastic topic, where a key has one history.
    let mut decided: BTreeSet<Option<u64>> = BTreeSet::new();
    let mut deleted = Vec::new();
    for record in page.records {
        let is_newest = decided.insert(record.partition.map(u64::from));
        if is_newest && !record.tombstone {
            let id = record.id.unwrap_or_default();
            deleted.push(DeletedValue { id, partition: record.partition, offset: record.offset });
        }
    }
    if !page.more || decided.contains(&None) {
        return Ok(KeyDeleted { deleted, unstable_partitions, next: None, compacted, effect });
    }
    let (mut cursor, _) =
        frontier::decode(page.cursor.as_bytes(), true).map_err(|_| ApiError::unexpected_reply())?;
    for position in &mut cursor.positions {
        if decided.contains(&Some(position.range.0)) {
            position.next = Offset::ZERO;
        }
    }
    // Without the cursor's times, the next request must visit every range before it can go on.
    let next =
        if decided.is_empty() { page.cursor } else { String::from_utf8_lossy(&cursor.encode()).into_owned() };
    Ok(KeyDeleted { deleted, unstable_partitions, next: Some(next), compacted, effect })
}

async fn write_tombstone(
    caller: &mut Caller,
    topic: &str,
    key: Bytes,
    partition: Option<u32>,
) -> Result<(), ApiError> {
    let timestamp = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    let record = Record { key: Some(key), value: Bytes::new(), timestamp, headers: Vec::new() };
    let frame_bytes_max = caller.shared.config.connections.frame_bytes_max;
    let produce = produce_request(topic, &[record.into_tombstone()], partition, frame_bytes_max)?;
    caller.send(ApiKey::Produce, broker::Request::Produce(produce)).await.map(drop).map_err(with_outcome)
}
