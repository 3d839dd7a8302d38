//! ListOffsets, OffsetForLeaderEpoch and DeleteRecords, each of which returns one offset per partition.

use interface::api::kafka::fetch::{Listed, Reply, Request, Target};
use kafka::ErrorCode;
use kafka::messages::delete_records_response::{DeleteRecordsPartitionResult, DeleteRecordsTopicResult};
use kafka::messages::list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse};
use kafka::messages::offset_commit_request::OffsetCommitRequestPartition;
use kafka::messages::offset_for_leader_epoch_response::{EpochEndOffset, OffsetForLeaderTopicResult};
use kafka::messages::{
    DeleteRecordsRequest, DeleteRecordsResponse, ListOffsetsRequest, ListOffsetsResponse,
    OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
};
use types::TopicName;
use types::collections::SortedMap;

use super::{Call, check_epoch, code_of, code_of_reason};

// What ListOffsets can ask for in place of a timestamp.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;
const EARLIEST_PENDING_UPLOAD: i64 = -6;

/// The topics that are looked up concurrently. They share their read barriers.
const TOPICS_IN_FLIGHT_MAX: usize = 256;

pub(in crate::kafka) async fn list_offsets(cx: &Call, request: ListOffsetsRequest) -> ListOffsetsResponse {
    let mut queries = Queries::new();
    for topic in &request.topics {
        for asked in &topic.partitions {
            let partition = asked.partition_index.cast_unsigned();
            let target = match asked.timestamp {
                LATEST => Ok(cx.state(|state| state.resets.end_of(topic.name.as_str(), partition))),
                EARLIEST => Ok(Target::Start),
                MAX_TIMESTAMP if cx.version >= 7 => Ok(Target::MaxTimestamp),
                EARLIEST_LOCAL if cx.version >= 8 => Ok(Target::LocalStart),
                LATEST_TIERED if cx.version >= 9 => Ok(Target::LastUploaded),
                EARLIEST_PENDING_UPLOAD if cx.version >= 11 => Ok(Target::FirstPendingUpload),
                at => u64::try_from(at).map(Target::Time).map_err(|_| ErrorCode::UnsupportedVersion),
            };
            let entry = queries.entry(topic.name.as_str()).or_default().entry(asked.partition_index);
            entry.and_modify(|repeated| *repeated = Err(ErrorCode::InvalidRequest)).or_insert(target);
        }
    }
    let is_committed = request.isolation_level == super::READ_COMMITTED;
    let results =
        look_up(cx, queries, |topic, partitions| Request::ListOffsets { topic, partitions, is_committed })
            .await;
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|asked| {
            let found = results[&(topic.name.as_str(), asked.partition_index)];
            let found = found.and_then(|found| found.in_epoch(asked.current_leader_epoch));
            if found.is_ok() || asked.timestamp != LATEST {
                cx.state(|state| {
                    state.resets.forget(topic.name.as_str(), asked.partition_index.cast_unsigned())
                });
            }
            let row = Row::of(found);
            ListOffsetsPartitionResponse::default()
                .with_partition_index(asked.partition_index)
                .with_error_code(row.code)
                .with_offset(row.offset)
                .with_timestamp(row.timestamp)
                .with_leader_epoch(row.epoch)
        });
        ListOffsetsTopicResponse::default()
            .with_name(topic.name.clone())
            .with_partitions(partitions.collect())
    });
    ListOffsetsResponse::default().with_topics(topics.collect())
}

/// The current epoch ends where the partition does. Clients take a lower end for data loss, so it must be confirmed.
///
/// Any other ends at the start. That answer names the current epoch too, so that the client may commit it. Without an
/// end, the client would follow `auto.offset.reset`, which skips records by default.
pub(in crate::kafka) async fn offset_for_leader_epoch(
    cx: &Call,
    request: OffsetForLeaderEpochRequest,
) -> OffsetForLeaderEpochResponse {
    let mut queries = Queries::new();
    for topic in &request.topics {
        for asked in &topic.partitions {
            let target = Ok(Target::EndOfEpoch(asked.leader_epoch.cast_unsigned()));
            queries.entry(topic.topic.as_str()).or_default().insert(asked.partition, target);
        }
    }
    let results = look_up(cx, queries, |topic, partitions| Request::ListOffsets {
        topic,
        partitions,
        is_committed: false,
    })
    .await;
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|asked| {
            let end = results[&(topic.topic.as_str(), asked.partition)];
            let end = end.and_then(|end| end.in_epoch(asked.current_leader_epoch));
            let row = Row::of(end.map(|end| end.only_if(asked.leader_epoch >= 0)));
            EpochEndOffset::default()
                .with_partition(asked.partition)
                .with_error_code(row.code)
                .with_end_offset(row.offset)
                .with_leader_epoch(row.epoch)
        });
        OffsetForLeaderTopicResult::default()
            .with_topic(topic.topic.clone())
            .with_partitions(partitions.collect())
    });
    OffsetForLeaderEpochResponse::default().with_topics(topics.collect())
}

pub(in crate::kafka) async fn delete_records(
    cx: &Call,
    request: DeleteRecordsRequest,
) -> DeleteRecordsResponse {
    let mut queries = Queries::new();
    for topic in &request.topics {
        for asked in &topic.partitions {
            let below = match asked.offset {
                -1 => Ok(None),
                offset => u64::try_from(offset).map(Some).map_err(|_| ErrorCode::OffsetOutOfRange),
            };
            queries.entry(topic.name.as_str()).or_default().insert(asked.partition_index, below);
        }
    }
    let results =
        look_up(cx, queries, |topic, partitions| Request::DeleteRecords { topic, partitions }).await;
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|asked| {
            let row = Row::of(results[&(topic.name.as_str(), asked.partition_index)]);
            DeleteRecordsPartitionResult::default()
                .with_partition_index(asked.partition_index)
                .with_error_code(row.code)
                .with_low_watermark(row.offset)
        });
        DeleteRecordsTopicResult::default()
            .with_name(topic.name.clone())
            .with_partitions(partitions.collect())
    });
    DeleteRecordsResponse::default().with_topics(topics.collect())
}

/// Returns whether a consumer may start at these offsets. A user who cannot consume only monitors the group.
pub(in crate::kafka) async fn begin_replays(
    cx: &Call,
    replays: &SortedMap<TopicName, SortedMap<u32, u64>>,
) -> bool {
    let queries = replays.iter().map(|(topic, starts)| {
        (topic.as_str(), starts.iter().map(|(partition, at)| (partition.cast_signed(), Ok(*at))).collect())
    });
    let results =
        look_up(cx, queries.collect(), |topic, partitions| Request::BeginReplay { topic, partitions }).await;
    results.values().all(|result| matches!(result, Ok(_) | Err(ErrorCode::TopicAuthorizationFailed)))
}

/// The first retained offsets of these partitions, except those that the user may not see or that do not exist.
pub(in crate::kafka) async fn first_retained<'a>(
    cx: &Call,
    partitions: Vec<(&'a str, i32)>,
) -> Result<SortedMap<(&'a str, i32), i64>, ErrorCode> {
    let mut queries: Queries<'_, Target> = Queries::new();
    for (topic, partition) in partitions {
        queries.entry(topic).or_default().insert(partition, Ok(Target::Start));
    }
    let request = |topic, partitions| Request::ListOffsets { topic, partitions, is_committed: false };
    let mut starts = SortedMap::new();
    for (partition, result) in look_up(cx, queries, request).await {
        match result {
            Ok(found) => starts.extend(found.listed.map(|start| (partition, start.offset.cast_signed()))),
            Err(ErrorCode::UnknownTopicOrPartition | ErrorCode::TopicAuthorizationFailed) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(starts)
}

/// Whether one of these offsets is beyond the end of its partition, so that no consumer can have reached it there.
pub(in crate::kafka) async fn is_any_beyond_end(
    cx: &Call,
    name: &str,
    commits: &[OffsetCommitRequestPartition],
) -> Result<bool, ErrorCode> {
    let mut queries: Queries<'_, Target> = Queries::new();
    for commit in commits {
        queries.entry(name).or_default().insert(commit.partition_index, Ok(Target::End));
    }
    let request = |topic, partitions| Request::ListOffsets { topic, partitions, is_committed: false };
    let ends = look_up(cx, queries, request).await;
    for commit in commits {
        match ends[&(name, commit.partition_index)] {
            Ok(Found { listed: Some(end), .. }) if commit.committed_offset > end.offset.cast_signed() => {
                return Ok(true);
            }
            // A retry would not change these errors, and the commit has its own checks for both.
            Ok(_) | Err(ErrorCode::UnknownTopicOrPartition | ErrorCode::TopicAuthorizationFailed) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}

/// What is asked of each topic and partition, or why it cannot be.
type Queries<'a, T> = SortedMap<&'a str, SortedMap<i32, Result<T, ErrorCode>>>;
type Outcome = Result<Found, ErrorCode>;

#[derive(Clone, Copy)]
struct Found {
    listed: Option<Listed>,
    leader_epoch: i32,
}

impl Found {
    fn in_epoch(self, asked: i32) -> Outcome {
        check_epoch(asked, self.leader_epoch).map(|()| self)
    }

    fn only_if(self, has_offset: bool) -> Self {
        Self { listed: self.listed.filter(|_| has_offset), ..self }
    }
}

/// Returns a result for every query.
async fn look_up<'a, T: Copy>(
    cx: &Call,
    mut queries: Queries<'a, T>,
    request: impl Fn(TopicName, Vec<(u32, T)>) -> Request,
) -> SortedMap<(&'a str, i32), Outcome> {
    let mut results = SortedMap::new();
    while !queries.is_empty() {
        let mut calls = Vec::new();
        while calls.len() < TOPICS_IN_FLIGHT_MAX
            && let Some((topic, partitions)) = queries.pop_first()
        {
            let mut valid = Vec::new();
            for (partition, query) in partitions {
                results.insert((topic, partition), query.and(Err(ErrorCode::UnknownTopicOrPartition)));
                valid.extend(u32::try_from(partition).ok().zip(query.ok()));
            }
            if let Some(name) = TopicName::new(topic.as_bytes()).ok().filter(|_| !valid.is_empty()) {
                calls.push((topic, cx.send(request(name, valid.clone())), valid));
            }
        }
        for (topic, call, partitions) in calls {
            let reply = call.await;
            for (index, (partition, _)) in partitions.into_iter().enumerate() {
                let result = match &reply {
                    Ok(Reply::Offsets { results: offsets, leader_epoch }) => {
                        let leader_epoch = leader_epoch.cast_signed();
                        offsets[index].map(|listed| Found { listed, leader_epoch }).map_err(code_of)
                    }
                    Ok(_) => Err(ErrorCode::UnknownServerError),
                    Err(reason) => Err(code_of_reason(*reason)),
                };
                results.insert((topic, partition.cast_signed()), result);
            }
        }
    }
    results
}

/// The fields of a result, with -1 for those that it lacks.
struct Row {
    code: i16,
    offset: i64,
    timestamp: i64,
    epoch: i32,
}

impl Row {
    fn of(result: Outcome) -> Self {
        let listed = result.ok().and_then(|found| found.listed);
        Self {
            code: result.err().map_or(0, |error| error.code()),
            offset: listed.map_or(-1, |it| it.offset.cast_signed()),
            timestamp: listed.and_then(|it| it.timestamp).map_or(-1, u64::cast_signed),
            epoch: listed.and(result.ok()).map_or(-1, |found| found.leader_epoch),
        }
    }
}
