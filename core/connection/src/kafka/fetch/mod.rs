//! Fetch, and the requests that look up or move a partition's bounds.
//!
//! The node returns stored batches. The connection filters and converts them, and marks the gaps.

mod encode;
mod lookups;
mod partitions;
mod producers;
pub(super) mod progress;
mod resets;
mod session;
#[cfg(test)]
mod tests;
mod turns;

use std::cmp::Ordering;
use std::time::Duration;

use interface::api::kafka::admin::ReadReplica;
use interface::api::kafka::fetch::{
    Error, Fetch, Idle, PartitionData, PartitionFetch, Reply, Request, Woken,
};
use interface::payload::Served;
use kafka::ErrorCode;
use kafka::messages::FetchRequest;
use types::TopicName;
use types::acl::{Operation, Resource};
use wire::Reason;

use self::encode::{Body, Unserved};
use self::partitions::{Asked, Partitions, TopicPartitions};
use self::progress::{Key, Progress, Topic};
use self::session::{NO_SESSION, OPENING_EPOCH, SESSIONLESS_EPOCH};
use self::turns::{Contender, Outcome, Turns};
use super::{Call, dispatch, redirects, zones};

pub(super) use lookups::{
    begin_replays, delete_records, first_retained, is_any_beyond_end, list_offsets, offset_for_leader_epoch,
};
pub(super) use producers::describe_producers;
pub(super) use resets::Resets;
pub(super) use session::try_resize;

/// The first version of Fetch whose clients know `KAFKA_STORAGE_ERROR`.
const STORAGE_ERROR_VERSION: i16 = 6;
const ZSTD_VERSION: i16 = 10;
/// Some older clients hand control records to the application.
const GAP_MARKER_VERSION: i16 = 11;
const TOPIC_ID_VERSION: i16 = 13;
const READ_COMMITTED: i8 = 1;

/// What a connection remembers between its fetches.
#[derive(Default)]
pub(super) struct Fetches {
    progress: Progress,
    turns: Turns,
    cache: session::Cache,
}

impl Fetches {
    fn reassign_turns(&mut self, contenders: Vec<Contender<'_>>) {
        for Contender { topic, partition, turn, .. } in self.turns.reassign(contenders) {
            if let Some(known) = self.progress.get(topic) {
                known.set_turn(partition, turn);
            }
        }
    }
}

/// Returns the body of the response in parts, which share the buffers that the records were read into.
pub(super) async fn fetch(cx: &Call, mut request: FetchRequest) -> dispatch::Body {
    // A connection runs one fetch at a time.
    let mut fetches = cx.state(|state| std::mem::take(&mut state.fetches));
    let body = if matches!(request.session_epoch, OPENING_EPOCH | SESSIONLESS_EPOCH) {
        fetch_full(cx, &mut fetches, &mut request).await
    } else {
        fetch_incremental(cx, &mut fetches, &mut request).await
    };
    cx.state(|state| state.fetches = fetches);
    body.finish()
}

async fn fetch_full(cx: &Call, fetches: &mut Fetches, request: &mut FetchRequest) -> Body {
    session::close(cx, request.session_id).await;
    let mut partitions = fetches.cache.take_sessionless();
    partitions.replace(cx.version, request);
    let throttle = run(cx, request, fetches, &mut partitions).await;
    let wants_session = request.session_epoch == OPENING_EPOCH && !partitions.topics.is_empty();
    if wants_session && let Some(mut session) = fetches.cache.open(cx, &mut partitions).await {
        let mut body = start_body(cx, throttle, None, session.id);
        session.partitions().put_all(&mut body, request);
        session.put_back();
        return body;
    }
    let mut body = start_body(cx, throttle, None, NO_SESSION);
    partitions.put_all(&mut body, request);
    fetches.cache.keep_sessionless(cx, partitions).await;
    body
}

async fn fetch_incremental(cx: &Call, fetches: &mut Fetches, request: &mut FetchRequest) -> Body {
    let mut session = match fetches.cache.resume(cx, request).await {
        Ok(session) => session,
        Err(error) => return empty_body(cx, Some(error)),
    };
    session.partitions().edit(cx.version, request);
    if session.partitions().topics.is_empty() {
        session::close(cx, session.id).await;
        return empty_body(cx, None);
    }
    // Otherwise a tiny request could cause more work than the largest full fetch.
    let is_too_large = session.partitions().count() > kafka::ELEMENTS_MAX;
    if is_too_large || !session.try_charge() {
        session::close(cx, session.id).await;
        return empty_body(cx, Some(ErrorCode::FetchSessionIdNotFound));
    }
    let throttle = run(cx, request, fetches, session.partitions()).await;
    let mut body = start_body(cx, throttle, None, session.id);
    session.partitions().put_news(&mut body);
    session.put_back();
    body
}

fn start_body(cx: &Call, throttle: Duration, error: Option<ErrorCode>, session_id: i32) -> Body {
    let throttle = throttle.min(super::call::THROTTLE_MAX).max(cx.throttled_until.since(cx.now()));
    Body::new(cx.version, throttle, error, session_id)
}

/// A response without a session, after which the client sends a full fetch.
fn empty_body(cx: &Call, error: Option<ErrorCode>) -> Body {
    let mut body = start_body(cx, Duration::ZERO, error, NO_SESSION);
    body.start_topics(0);
    body
}

/// Reads `partitions`, and leaves the results there. Returns how far the user is ahead of their consume quota.
async fn run(
    cx: &Call,
    request: &FetchRequest,
    fetches: &mut Fetches,
    partitions: &mut Partitions,
) -> Duration {
    let progress = &mut fetches.progress;
    let deadline = cx.now().plus(Duration::from_millis(request.max_wait_ms.try_into().unwrap_or(0)));
    partitions.sweep_if_due(cx.now(), cx.version, request.isolation_level);
    let plans = plan_due(cx, request, progress, partitions).await;
    let is_committed = request.isolation_level == READ_COMMITTED;
    let mut fetch = Fetch {
        partitions: Vec::with_capacity(plans.len()),
        idle: Idle { topics: Vec::new(), last_change: partitions.last_change },
        wait: Duration::ZERO,
        bytes_min: request.min_bytes.try_into().unwrap_or(0),
        bytes_max: request.max_bytes.try_into().unwrap_or(0),
        accepts_zstd: cx.version >= ZSTD_VERSION,
        is_committed,
        is_metered: true,
        stops_at_corruption: false,
    };
    if !partitions.topics.is_empty() && plans.iter().all(Plan::may_wait) {
        fetch.wait = deadline.since(cx.now());
    }
    let mut topics: Vec<(&Key, &mut TopicPartitions)> = partitions.topics.iter_mut().collect();
    // The partition of each result that the node returns.
    let mut places = Vec::with_capacity(plans.len());
    for Plan { place, outcome, .. } in plans {
        match outcome {
            Ok(planned) => {
                fetch.partitions.push(planned);
                places.push(place);
            }
            Err(error) => topics[place.topic_index].1.report(place.partition, Err(error)),
        }
    }
    let mut idle_indexes = Vec::new();
    for (topic_index, (_, topic)) in topics.iter_mut().enumerate() {
        if let Some(idle) = topic.share_idle() {
            fetch.idle.topics.push(idle);
            idle_indexes.push(topic_index);
        }
    }
    let Some(mut answer) = read(cx, fetch).await else {
        for (_, topic) in topics {
            topic.fail_remaining(code_of(Error::Unavailable));
        }
        return Duration::ZERO;
    };
    for Woken { topic_index, partition } in answer.woken {
        places.push(Place { topic_index: idle_indexes[topic_index], partition: partition.cast_signed() });
    }
    if !request.rack_id.is_empty() && cx.state(|state| state.is_librdkafka) {
        let mut refused = Vec::new();
        for (place, result) in places.iter().zip(&mut answer.results) {
            if let (Err(Error::OutOfRange), Some(known)) =
                (&*result, progress.get(topics[place.topic_index].0))
            {
                refused.push((known.name.clone(), place.partition.cast_unsigned(), result));
            }
        }
        resets::leave_to_leaders(cx, refused).await;
    }
    let mut contenders = Vec::new();
    for (place, result) in places.into_iter().zip(answer.results) {
        let (key, topic) = &mut topics[place.topic_index];
        let known = progress.get(key).expect("a planned or idle partition has a known topic");
        let partition = place.partition.cast_unsigned();
        let planned = known.plan(partition, topic.asked(place.partition).offset.cast_unsigned(), 0);
        if let Some(outcome) =
            Outcome::of(result.as_ref().map(|(data, _)| data), planned.offset, is_committed)
        {
            contenders.push(Contender { topic: key, partition, turn: planned.turn, outcome });
        }
        on_result(cx, known, topic, place.partition, result);
    }
    if !answer.throttle.is_zero() {
        // The quota has held up the others, so they keep their turns.
        contenders.retain(|contender| contender.outcome == Outcome::Advanced);
    }
    fetches.reassign_turns(contenders);
    partitions.last_change = answer.last_change;
    answer.throttle
}

/// One of the [`Partitions`].
#[derive(Clone, Copy)]
struct Place {
    topic_index: usize,
    partition: i32,
}

/// What a fetch does about a due partition.
struct Plan {
    place: Place,
    outcome: Result<PartitionFetch, Unserved>,
    is_redirected: bool,
}

impl Plan {
    fn may_wait(&self) -> bool {
        !self.is_redirected
            && matches!(self.outcome, Ok(_) | Err(Unserved::Failed(ErrorCode::NotLeaderOrFollower)))
    }
}

async fn plan_due(
    cx: &Call,
    request: &FetchRequest,
    progress: &mut Progress,
    partitions: &mut Partitions,
) -> Vec<Plan> {
    // A client that calls itself a replica is served like any other, but needs a replica's permission too.
    let is_replica = request.replica_id.0 >= 0 || request.replica_state.replica_id.0 >= 0;
    let permitted =
        if is_replica { cx.authorize(Operation::ClusterAction, Resource::Cluster).await } else { Ok(()) };
    if permitted.is_err() {
        partitions.sweep();
    }
    let errors = progress.resolve(cx, &partitions.needed()).await;
    redirects::refresh(cx).await;
    let has_rack = !is_replica && !request.rack_id.is_empty();
    if has_rack {
        zones::refresh(cx, request.rack_id.as_str(), due_by_name(progress, partitions)).await;
    }
    let mut plans = Vec::new();
    for (topic_index, (key, topic)) in partitions.topics.iter_mut().enumerate() {
        let known = progress.get(key);
        let known = known.as_deref();
        topic.check_identity(known);
        for asked in topic.due() {
            let planned = permitted.map_err(code_of_reason).and(plan(known, errors[topic_index], asked));
            let redirect = match (known, planned) {
                (Some(known), Ok(_)) => find_redirect(cx, &known.name, asked, has_rack),
                _ => None,
            };
            plans.push(Plan {
                place: Place { topic_index, partition: asked.partition },
                outcome: redirect.map_or(planned.map_err(Unserved::Failed), Err),
                is_redirected: redirect.is_some(),
            });
        }
    }
    plans
}

/// The due partitions that exist.
fn due_by_name(progress: &mut Progress, partitions: &Partitions) -> Vec<(TopicName, Vec<u32>)> {
    let mut topics = Vec::new();
    for (key, topic) in &partitions.topics {
        let Some(known) = progress.get(key) else { continue };
        let numbers = topic.due().filter_map(|asked| u32::try_from(asked.partition).ok());
        let numbers: Vec<u32> = numbers.filter(|number| known.has(*number)).collect();
        topics.push((known.name.clone(), numbers));
    }
    topics
}

/// The result that sends the client to the replica in its rack, or else to the leader, if that is due.
fn find_redirect(cx: &Call, topic: &TopicName, asked: Asked, has_rack: bool) -> Option<Unserved> {
    let now = cx.now();
    let number = asked.partition.cast_unsigned();
    cx.state(|state| {
        let replica = if has_rack { state.zones.route(now, topic, number, asked.offset) } else { None };
        let to_leader = match replica {
            Some(ReadReplica::Local) => return None,
            Some(ReadReplica::Other(broker)) => return Some(Unserved::Referred(broker)),
            Some(ReadReplica::AskLeader { leader }) => Unserved::SentBack(leader),
            None => Unserved::Failed(ErrorCode::NotLeaderOrFollower),
        };
        state.redirects.redirects(now, topic, number).then_some(to_leader)
    })
}

/// `unknown` is the error for a partition that is not known.
fn plan(topic: Option<&Topic>, unknown: ErrorCode, asked: Asked) -> Result<PartitionFetch, ErrorCode> {
    let found = topic.zip(u32::try_from(asked.partition).ok());
    let (topic, partition) = found.filter(|(topic, partition)| topic.has(*partition)).ok_or(unknown)?;
    check_epoch(asked.leader_epoch, topic.leader_epoch)?;
    let offset = u64::try_from(asked.offset).map_err(|_| ErrorCode::OffsetOutOfRange)?;
    Ok(topic.plan(partition, offset, asked.bytes_max.try_into().unwrap_or(0)))
}

type Converted = Result<(PartitionData, Served), Error>;

/// The node's reply to a fetch, with the batches in Kafka's encoding.
struct Answer {
    results: Vec<Converted>,
    woken: Vec<Woken>,
    last_change: u64,
    throttle: Duration,
}

/// Returns `None` if the node refuses the whole fetch.
async fn read(cx: &Call, fetch: Fetch) -> Option<Answer> {
    let zstd = fetch.accepts_zstd;
    let Ok(Reply::Fetched(fetched)) = cx.send(Request::Consume(fetch)).await else { return None };
    cx.hold(fetched.memory);
    cx.throttle(fetched.throttle);
    let partitions = fetched.partitions;
    let bytes = partitions.iter().flatten().map(|data| data.frames.work_bytes(zstd)).sum();
    let convert = move || -> Vec<Converted> {
        let serve =
            |data: PartitionData| data.frames.serve(zstd).map(|it| (data, it)).map_err(|_| Error::Storage);
        partitions.into_iter().map(|result| result.and_then(serve)).collect()
    };
    let results = if bytes == 0 { convert() } else { cx.compute(bytes, convert).await };
    Some(Answer {
        results,
        woken: fetched.woken,
        last_change: fetched.last_change,
        throttle: fetched.throttle,
    })
}

fn on_result(cx: &Call, known: &mut Topic, topic: &mut TopicPartitions, partition: i32, result: Converted) {
    let asked = topic.asked(partition);
    let mut idle_in = None;
    if let Ok((data, _)) = &result {
        topic.note_span(data.span);
        idle_in = data.idle_in;
    }
    let delivered = deliver(cx, known, asked, result);
    // A client that repeats its offset must get a gap marker again.
    let is_empty = delivered.as_ref().is_ok_and(|(_, _, records)| records.is_empty());
    topic.report(partition, delivered);
    if is_empty
        && let Some(range) = idle_in
        && let Ok(next) = plan(Some(&*known), ErrorCode::NotLeaderOrFollower, asked)
    {
        topic.make_idle(range, next);
    }
}

/// Notes where the client will continue.
fn deliver(cx: &Call, topic: &mut Topic, asked: Asked, result: Converted) -> encode::Partition {
    let partition = asked.partition.cast_unsigned();
    cx.state(|state| match result {
        Err(Error::OutOfRange) => {
            state.resets.on_refused(&topic.name, partition, asked.offset.cast_unsigned())
        }
        _ => state.resets.forget(topic.name.as_str(), partition),
    });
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
    let mut position = end.unwrap_or(asked.offset.cast_unsigned());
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
        // Clients pass this one on to the application, and keep their position.
        Error::Lost => ErrorCode::CorruptMessage,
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
