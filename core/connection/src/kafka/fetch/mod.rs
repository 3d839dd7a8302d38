//! Fetch, and the requests that look up or move a partition's bounds.
//!
//! The node returns stored batches. The connection filters and converts them, and marks the gaps.

mod encode;
mod lookups;
mod producers;
mod progress;
#[cfg(test)]
mod tests;

use std::cmp::Ordering;
use std::time::Duration;

use interface::api::kafka::fetch::{Error, Fetch, PartitionData, PartitionFetch, Reply, Request};
use interface::payload::Served;
use kafka::ErrorCode;
use kafka::messages::FetchRequest;
use kafka::messages::fetch_request::FetchPartition;
use types::acl::{Operation, Resource};
use types::collections::SortedSet;
use wire::Reason;

use self::encode::Body;
use self::progress::{Key, Topic};
use super::{Call, dispatch, redirects};

pub(super) use lookups::{begin_replays, delete_records, list_offsets, offset_for_leader_epoch};
pub(super) use producers::describe_producers;
pub(super) use progress::Progress;

/// The first version of Fetch whose clients know `KAFKA_STORAGE_ERROR`.
const STORAGE_ERROR_VERSION: i16 = 6;
const ZSTD_VERSION: i16 = 10;
/// Some older clients hand control records to the application.
const GAP_MARKER_VERSION: i16 = 11;
const TOPIC_ID_VERSION: i16 = 13;
const READ_COMMITTED: i8 = 1;

/// Returns the body of the response in parts, which share the buffers that the records were read into.
pub(super) async fn fetch(cx: &Call, mut request: FetchRequest) -> dispatch::Body {
    // No session is ever created, so every fetch must be a full one.
    if !matches!(request.session_epoch, -1 | 0) {
        return Body::new(cx.version, Duration::ZERO, Some(ErrorCode::FetchSessionIdNotFound), 0).finish();
    }
    let deadline = cx.now().plus(Duration::from_millis(request.max_wait_ms.try_into().unwrap_or(0)));
    let keys: Vec<_> = request.topics.iter().map(|topic| Key::of(cx.version, topic)).collect();
    let mut listed = SortedSet::new();
    for (key, topic) in keys.iter().zip(&mut request.topics).filter(|(key, _)| **key != Key::Invalid) {
        topic.partitions.retain(|it| listed.insert((key, it.partition)));
    }
    // A client that calls itself a replica is served like any other, but needs a replica's permission too.
    let is_replica = request.replica_id.0 >= 0 || request.replica_state.replica_id.0 >= 0;
    let permitted =
        if is_replica { cx.authorize(Operation::ClusterAction, Resource::Cluster).await } else { Ok(()) };
    // A connection runs one fetch at a time.
    let mut progress = cx.state(|state| std::mem::take(&mut state.fetches));
    let errors = progress.resolve(cx, &keys, &request.topics).await;
    redirects::refresh(cx).await;
    let mut plans = Vec::with_capacity(listed.len());
    let mut has_redirect = false;
    for ((key, topic), error) in keys.iter().zip(&request.topics).zip(errors) {
        let known = progress.get(key);
        for asked in &topic.partitions {
            let planned = permitted.map_err(code_of_reason).and(plan(known.as_deref(), error, asked));
            if let (Some(known), Ok(fetch)) = (known.as_deref(), planned)
                && is_redirected(cx, known, fetch.partition)
            {
                has_redirect = true;
                plans.push(Err(ErrorCode::NotLeaderOrFollower));
            } else {
                plans.push(planned);
            }
        }
    }
    let may_wait = |plan: &Result<_, _>| matches!(plan, Ok(_) | Err(ErrorCode::NotLeaderOrFollower));
    let waits = !has_redirect && !plans.is_empty() && plans.iter().all(may_wait);
    let fetch = Fetch {
        partitions: plans.iter().flatten().copied().collect(),
        wait: if waits { deadline.since(cx.now()) } else { Duration::ZERO },
        bytes_min: request.min_bytes.try_into().unwrap_or(0),
        bytes_max: request.max_bytes.try_into().unwrap_or(0),
        accepts_zstd: cx.version >= ZSTD_VERSION,
        is_committed: request.isolation_level == READ_COMMITTED,
    };
    let (results, throttle) = read(cx, fetch).await;
    let throttle =
        throttle.min(super::call::THROTTLE_MAX).max(cx.throttled_until.max(cx.now()).since(cx.now()));
    let mut plans = plans.into_iter();
    let mut results = results.into_iter();
    let mut body = Body::new(cx.version, throttle, None, request.topics.len());
    for (key, topic) in keys.iter().zip(&request.topics) {
        body.start_topic(topic);
        for (asked, plan) in topic.partitions.iter().zip(&mut plans) {
            let result = plan.and_then(|_| {
                let known = progress.get(key).expect("a planned partition has a known topic");
                deliver(cx, known, asked, results.next().unwrap_or(Err(Error::Unavailable)))
            });
            body.put_partition(asked.partition, result);
        }
        body.end_struct();
    }
    cx.state(|state| state.fetches = progress);
    body.finish()
}

fn is_redirected(cx: &Call, topic: &Topic, partition: u32) -> bool {
    let now = cx.now();
    cx.state(|state| state.redirects.redirects(now, &topic.name, partition))
}

/// `unknown` is the error for a partition that is not known.
fn plan(
    topic: Option<&Topic>,
    unknown: ErrorCode,
    asked: &FetchPartition,
) -> Result<PartitionFetch, ErrorCode> {
    let found = topic.zip(u32::try_from(asked.partition).ok());
    let (topic, partition) = found.filter(|(topic, partition)| topic.has(*partition)).ok_or(unknown)?;
    check_epoch(asked.current_leader_epoch, topic.leader_epoch)?;
    let offset = u64::try_from(asked.fetch_offset).map_err(|_| ErrorCode::OffsetOutOfRange)?;
    Ok(topic.plan(partition, offset, asked.partition_max_bytes.try_into().unwrap_or(0)))
}

type Converted = Result<(PartitionData, Served), Error>;

/// Returns no results if the node refuses the whole fetch.
async fn read(cx: &Call, fetch: Fetch) -> (Vec<Converted>, Duration) {
    let zstd = fetch.accepts_zstd;
    let Ok(Reply::Fetched(fetched)) = cx.send(Request::Fetch(fetch)).await else { return Default::default() };
    cx.hold(fetched.memory);
    cx.throttle(fetched.throttle);
    let partitions = fetched.partitions;
    let bytes = partitions.iter().flatten().map(|data| data.frames.work_bytes(zstd)).sum();
    let convert = move || -> Vec<Converted> {
        let serve =
            |data: PartitionData| data.frames.serve(zstd).map(|it| (data, it)).map_err(|_| Error::Storage);
        partitions.into_iter().map(|result| result.and_then(serve)).collect()
    };
    (if bytes == 0 { convert() } else { cx.compute(bytes, convert).await }, fetched.throttle)
}

/// Notes where the client will continue.
fn deliver(cx: &Call, topic: &mut Topic, asked: &FetchPartition, result: Converted) -> encode::Partition {
    let partition = asked.partition.cast_unsigned();
    let (data, Served { mut parts, count, end }) = result.map_err(|error| {
        topic.on_error(partition, error);
        if error == Error::Split {
            cx.report_split(&topic.name, partition);
        }
        match error {
            Error::Storage if cx.version < STORAGE_ERROR_VERSION => ErrorCode::NotLeaderOrFollower,
            error => code_of(error),
        }
    })?;
    if count > 0 {
        cx.count_consumed(&topic.name, count, parts.iter().map(|part| part.len() as u64).sum());
    }
    let mut position = end.unwrap_or(asked.fetch_offset.cast_unsigned());
    // Without a marker, a client never reaches an end that follows lost records, or another partition's.
    if position < data.next && cx.version >= GAP_MARKER_VERSION {
        // When librdkafka closes, it drops the records that it has prefetched, but commits the offset of a
        // control record behind them (its issue 3400). The group would skip those records.
        let is_librdkafka = cx.state(|state| state.is_librdkafka);
        let marker = if is_librdkafka { kafka::batch::empty_gap_marker } else { kafka::batch::gap_marker };
        parts.push(marker((data.next - 1).cast_signed()));
        position = data.next;
    }
    topic.on_delivered(partition, position, &data);
    // For a client that gets no marker, the partition ends with its last record. Its lag would never reach 0.
    let start = data.bounds.start;
    let end = if data.next == data.bounds.end { position.max(start) } else { data.bounds.end };
    let stable = if data.next == data.stable { position.max(start) } else { data.stable.min(end) };
    Ok((start..end, stable, kafka::batch::with_leader_epoch(parts, topic.leader_epoch)))
}

/// The leader epoch changes only when the name passes to another topic, because no node ever serves a record that could
/// be truncated.
fn check_epoch(epoch: i32, current: i32) -> Result<(), ErrorCode> {
    match epoch.cmp(&current) {
        Ordering::Greater => Err(ErrorCode::UnknownLeaderEpoch),
        Ordering::Less if epoch != -1 => Err(ErrorCode::FencedLeaderEpoch),
        _ => Ok(()),
    }
}

fn code_of(error: Error) -> ErrorCode {
    match error {
        // The Java consumer throws on most other transient errors.
        Error::Unavailable | Error::Unresolved | Error::Split => ErrorCode::NotLeaderOrFollower,
        Error::NoSuchPartition => ErrorCode::UnknownTopicOrPartition,
        Error::Denied => ErrorCode::TopicAuthorizationFailed,
        Error::OutOfRange => ErrorCode::OffsetOutOfRange,
        Error::Storage => ErrorCode::KafkaStorageError,
        Error::NotDeletable => ErrorCode::PolicyViolation,
    }
}

fn code_of_reason(reason: Reason) -> ErrorCode {
    code_of(match reason {
        Reason::NoSuchTopic => Error::NoSuchPartition,
        Reason::PermissionDenied => Error::Denied,
        _ => Error::Unavailable,
    })
}
