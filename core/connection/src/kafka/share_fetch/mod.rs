//! ShareFetch and ShareAcknowledge (KIP-932), which deliver a share group's records and take their acknowledgements.
//!
//! The node passes offsets to and from the leaders that hold the locks. The connection validates, keeps the sessions, and
//! reads the locked records with an ordinary fetch. Any node serves any partition, so no response names another leader.
//!
//! A request with an error at its top level has acknowledged nothing. Once acknowledgements have left for the node, every
//! failure is that of a partition.

mod acknowledge;
mod deliver;
mod divide;
mod failure;
mod member;
mod narrow;
mod session;
#[cfg(test)]
mod tests;
mod topics;

use std::time::Duration;

use bytes::Bytes;
use interface::api::kafka::share::{Member, Partition, Stretch};
use kafka::messages::share_fetch_response::{AcquiredRecords, ShareFetchableTopicResponse};
use kafka::messages::{
    GroupId, ShareAcknowledgeRequest, ShareAcknowledgeResponse, ShareFetchRequest, ShareFetchResponse,
    share_acknowledge_response, share_fetch_response,
};
use kafka::{ErrorCode, StrBytes, Uuid};
use types::collections::{SortedMap, SortedSet};
use types::{GroupName, TopicId};

use self::acknowledge::{Acknowledging, Batch, Listed, Verdicts};
use self::deliver::{Deliveries, Delivery, ERROR_WAIT, Fetching, Limits};
use self::failure::Failure;
use self::session::{FINAL_EPOCH, OPENING_EPOCH};
use self::topics::Topics;
use super::Call;

pub(super) use self::session::Sessions;

/// That of a UUID as text, as in Kafka.
const MEMBER_ID_BYTES_MAX: usize = 36;
/// `batch_optimized` and `record_limit`. Both get at most the records that they ask for.
const ACQUIRE_MODES: [i8; 2] = [0, 1];

/// What a request without an error at its top level has done.
struct Outcome {
    lock_duration: Duration,
    verdicts: Verdicts,
    deliveries: Deliveries,
}

pub(super) async fn share_fetch(cx: &Call, request: ShareFetchRequest) -> ShareFetchResponse {
    // A connection runs one of these requests at a time.
    let mut sessions = cx.state(|state| std::mem::take(&mut state.share_sessions));
    let result = fetch(cx, &mut sessions, &request).await;
    cx.state(|state| state.share_sessions = sessions);
    match result {
        Ok(outcome) => fetch_response(outcome, request.batch_size),
        Err(failure) => {
            // Clients open the session again without a pause.
            if failure.code == ErrorCode::ShareSessionLimitReached {
                cx.sleep_until(cx.now().plus(ERROR_WAIT)).await;
            }
            ShareFetchResponse::default()
                .with_error_code(failure.code.code())
                .with_error_message(failure.text())
        }
    }
}

pub(super) async fn share_acknowledge(
    cx: &Call,
    request: ShareAcknowledgeRequest,
) -> ShareAcknowledgeResponse {
    let mut sessions = cx.state(|state| std::mem::take(&mut state.share_sessions));
    let result = acknowledge(cx, &mut sessions, &request).await;
    cx.state(|state| state.share_sessions = sessions);
    match result {
        Ok(outcome) => acknowledge_response(&outcome),
        Err(failure) => ShareAcknowledgeResponse::default()
            .with_error_code(failure.code.code())
            .with_error_message(failure.text()),
    }
}

async fn fetch(cx: &Call, sessions: &mut Sessions, request: &ShareFetchRequest) -> Result<Outcome, Failure> {
    let member = member_of(request.group_id.as_ref(), request.member_id.as_ref())?;
    let listed = listed_in_fetch(request);
    let has_acknowledgements = listed.values().any(|batches| !batches.is_empty());
    check_fetch(request, has_acknowledgements)?;
    let mut session = sessions.begin(cx, member, request.share_session_epoch, true).await?;
    let forgotten = request.forgotten_topics_data.iter();
    let forgotten = forgotten.flat_map(|it| it.partitions.iter().map(|index| partition(it.topic_id, *index)));
    session.on_acknowledged(&listed);
    let fits = session.edit(listed.keys().copied(), forgotten);
    if !fits && !has_acknowledgements {
        session.close(cx).await;
        return Err(Failure::SESSION_LIMIT);
    }
    // If the session no longer fits, its client learns that from its next request.
    let ends = !fits || request.share_session_epoch == FINAL_EPOCH;
    let limits = Limits {
        records_max: if ends { 0 } else { request.max_records.try_into().unwrap_or(0) },
        bytes_min: request.min_bytes.try_into().unwrap_or(0),
        bytes_max: request.max_bytes.try_into().unwrap_or(0),
        deadline: cx.now().plus(Duration::from_millis(request.max_wait_ms.try_into().unwrap_or(0))),
    };
    // Unlike in a Fetch, a limit of 0 bytes also withholds the first batch. Kafka does the same.
    let has_room = limits.records_max > 0 && limits.bytes_max > 0;
    let fetched = if has_room { session.fetched() } else { Vec::new() };
    let acknowledged = listed.iter().filter(|(_, batches)| !batches.is_empty()).map(|(it, _)| *it);
    let mut named: SortedSet<Partition> = acknowledged.chain(fetched.clone()).collect();
    if has_room {
        member::learn_habits(cx, &mut session, request.share_acquire_mode).await;
        named.extend(member::assigned_topics(&session));
    }
    let topics = Topics::resolve(cx, &mut sessions.known, named).await;

    let acknowledging = Acknowledging::start(cx, &session, &topics, &listed, request.is_renew_ack);
    let mut fetching = Fetching::new(cx, &topics, limits, fetched);
    fetching.run(&mut session).await;
    let verdicts = acknowledging.finish().await;
    let lock_duration = fetching.lock_time_left(&session);
    let mut deliveries = fetching.conclude(&mut session);

    let failed = deliveries.iter().filter_map(|(it, result)| Some((*it, *result.as_ref().err()?)));
    topics::forget_failed(&mut sessions.known, failed.chain(failures(&verdicts)));
    for partition in listed.keys() {
        deliveries.entry(*partition).or_insert_with(|| Ok(Delivery::default()));
    }
    sessions.finish(cx, session, ends).await;
    Ok(Outcome { lock_duration, verdicts, deliveries })
}

async fn acknowledge(
    cx: &Call,
    sessions: &mut Sessions,
    request: &ShareAcknowledgeRequest,
) -> Result<Outcome, Failure> {
    let member = member_of(request.group_id.as_ref(), request.member_id.as_ref())?;
    let listed = listed_in_acknowledge(request);
    let mut session = sessions.begin(cx, member, request.share_session_epoch, false).await?;
    session.on_acknowledged(&listed);
    let topics = Topics::resolve(cx, &mut sessions.known, listed.keys().copied().collect()).await;
    let acknowledging = Acknowledging::start(cx, &session, &topics, &listed, request.is_renew_ack);
    let mut verdicts = acknowledging.finish().await;
    for partition in listed.keys() {
        verdicts.entry(*partition).or_insert_with(|| topics.get(*partition).map(drop));
    }
    topics::forget_failed(&mut sessions.known, failures(&verdicts));
    let lock_duration = session.lock_duration;
    sessions.finish(cx, session, request.share_session_epoch == FINAL_EPOCH).await;
    Ok(Outcome { lock_duration, verdicts, deliveries: Deliveries::new() })
}

fn failures(verdicts: &Verdicts) -> impl Iterator<Item = (Partition, Failure)> {
    verdicts.iter().filter_map(|(partition, verdict)| Some((*partition, verdict.err()?)))
}

fn member_of(group: Option<&GroupId>, id: Option<&StrBytes>) -> Result<Member, Failure> {
    let group =
        group.filter(|group| !group.is_empty()).and_then(|group| GroupName::new(group.as_bytes()).ok());
    let group = group.ok_or(Failure::invalid("the group id must have 1 to 32,767 bytes"))?;
    let id = id.filter(|id| (1..=MEMBER_ID_BYTES_MAX).contains(&id.len()));
    let id = id.ok_or(Failure::invalid("the member id must have 1 to 36 bytes"))?;
    Ok(Member { group, id: id.as_str().into() })
}

fn check_fetch(request: &ShareFetchRequest, has_acknowledgements: bool) -> Result<(), Failure> {
    let limits = [request.max_records, request.max_bytes, request.min_bytes, request.max_wait_ms];
    if has_acknowledgements && request.share_session_epoch == OPENING_EPOCH {
        Err(Failure::invalid("the request that opens a share session cannot acknowledge records"))
    } else if request.is_renew_ack && limits != [0; 4] {
        Err(Failure::invalid("a request that renews locks cannot ask or wait for records"))
    } else if !ACQUIRE_MODES.contains(&request.share_acquire_mode) {
        Err(Failure::invalid("the acquire mode is unknown"))
    } else {
        Ok(())
    }
}

/// A negative index becomes that of no partition.
fn partition(topic: Uuid, index: i32) -> Partition {
    Partition { topic: TopicId(topic.as_u128()), number: index.cast_unsigned() }
}

/// librdkafka lists a partition twice if it both adds it to the session and acknowledges its records.
fn listed_in_fetch(request: &ShareFetchRequest) -> Listed<'_> {
    let mut listed = Listed::new();
    for topic in &request.topics {
        for row in &topic.partitions {
            let batches = listed.entry(partition(topic.topic_id, row.partition_index)).or_default();
            for it in &row.acknowledgement_batches {
                batches.push(Batch {
                    first: it.first_offset,
                    last: it.last_offset,
                    types: &it.acknowledge_types,
                });
            }
        }
    }
    listed
}

fn listed_in_acknowledge(request: &ShareAcknowledgeRequest) -> Listed<'_> {
    let mut listed = Listed::new();
    for topic in &request.topics {
        for row in &topic.partitions {
            let batches = listed.entry(partition(topic.topic_id, row.partition_index)).or_default();
            for it in &row.acknowledgement_batches {
                batches.push(Batch {
                    first: it.first_offset,
                    last: it.last_offset,
                    types: &it.acknowledge_types,
                });
            }
        }
    }
    listed
}

fn fetch_response(
    Outcome { lock_duration, verdicts, deliveries }: Outcome,
    batch_size: i32,
) -> ShareFetchResponse {
    let stretch_max = u64::try_from(batch_size).ok().filter(|size| *size > 0).unwrap_or(u64::MAX);
    let mut topics: SortedMap<TopicId, Vec<share_fetch_response::PartitionData>> = SortedMap::new();
    for (partition, result) in deliveries {
        let mut row = fetch_row(partition, result, stretch_max);
        if let Some(Err(failure)) = verdicts.get(&partition) {
            row.acknowledge_error_code = failure.code.code();
            row.acknowledge_error_message = failure.text();
        }
        topics.entry(partition.topic).or_default().push(row);
    }
    let topics = topics.into_iter().map(|(id, rows)| {
        ShareFetchableTopicResponse::default().with_topic_id(Uuid::from_u128(id.0)).with_partitions(rows)
    });
    ShareFetchResponse::default()
        .with_acquisition_lock_timeout_ms(millis(lock_duration))
        .with_responses(topics.collect())
}

/// No entry of its `AcquiredRecords` has more than `stretch_max` offsets.
fn fetch_row(
    partition: Partition,
    result: Result<Delivery, Failure>,
    stretch_max: u64,
) -> share_fetch_response::PartitionData {
    let no_leader =
        share_fetch_response::LeaderIdAndEpoch::default().with_leader_id(-1).with_leader_epoch(-1);
    // librdkafka cannot parse null records.
    let row = share_fetch_response::PartitionData::default()
        .with_partition_index(partition.number.cast_signed())
        .with_current_leader(no_leader)
        .with_records(Some(Bytes::new()));
    match result {
        Ok(Delivery { records, acquired }) => {
            let mut entries = Vec::new();
            for Stretch { mut start, end, deliveries } in acquired {
                while start < end {
                    let next = end.min(start.saturating_add(stretch_max));
                    let entry = AcquiredRecords::default()
                        .with_first_offset(start.cast_signed())
                        .with_last_offset((next - 1).cast_signed())
                        .with_delivery_count(deliveries.try_into().unwrap_or(i16::MAX));
                    entries.push(entry);
                    start = next;
                }
            }
            row.with_records(Some(records)).with_acquired_records(entries)
        }
        Err(failure) => row.with_error_code(failure.code.code()).with_error_message(failure.text()),
    }
}

fn acknowledge_response(outcome: &Outcome) -> ShareAcknowledgeResponse {
    use share_acknowledge_response::{LeaderIdAndEpoch, PartitionData, ShareAcknowledgeTopicResponse};
    let mut topics: SortedMap<TopicId, Vec<PartitionData>> = SortedMap::new();
    for (partition, verdict) in &outcome.verdicts {
        let mut row = PartitionData::default()
            .with_partition_index(partition.number.cast_signed())
            .with_current_leader(LeaderIdAndEpoch::default().with_leader_id(-1).with_leader_epoch(-1));
        if let Err(failure) = verdict {
            row.error_code = failure.code.code();
            row.error_message = failure.text();
        }
        topics.entry(partition.topic).or_default().push(row);
    }
    let topics = topics.into_iter().map(|(id, rows)| {
        ShareAcknowledgeTopicResponse::default().with_topic_id(Uuid::from_u128(id.0)).with_partitions(rows)
    });
    ShareAcknowledgeResponse::default()
        .with_acquisition_lock_timeout_ms(millis(outcome.lock_duration))
        .with_responses(topics.collect())
}

fn millis(duration: Duration) -> i32 {
    duration.as_millis().try_into().unwrap_or(i32::MAX)
}
