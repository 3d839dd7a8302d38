//! DescribeShareGroupOffsets, which any node answers.

use interface::api::kafka::fetch::Target;
use interface::api::kafka::groups::GroupError;
use interface::api::kafka::share_offsets::{Error, Op, Progress, Reply};
use kafka::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka::messages::describe_share_group_offsets_response::{
    DescribeShareGroupOffsetsResponseGroup, DescribeShareGroupOffsetsResponsePartition,
    DescribeShareGroupOffsetsResponseTopic,
};
use kafka::messages::{self, DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse, GroupId};
use kafka::string;
use types::acl::Operation;
use types::collections::{SortedMap, SortedSet};
use types::mirror::FINISHED_RUNS_TAG;
use types::{Codec, GroupName};

use super::{Status, row_of, uuid};
use crate::kafka::Call;
use crate::kafka::admin::each;
use crate::kafka::groups::{authorize, code};
use crate::kafka::repeats::{merged, widen};
use crate::kafka::share_groups::message;
use crate::kafka::share_groups::rows::{self, Listing};

/// The partitions of each topic, or `None` for all of them.
type Wanted = SortedMap<messages::TopicName, Option<SortedSet<i32>>>;

/// A group's progress on a topic, and the ends that the topic had afterwards.
struct Measured {
    progress: Progress,
    ends: Listing,
}

pub(in crate::kafka) async fn describe_share_group_offsets(
    cx: &Call,
    request: DescribeShareGroupOffsetsRequest,
) -> DescribeShareGroupOffsetsResponse {
    let groups = merged(
        request.groups,
        |group| group.group_id.clone(),
        |first, later| widen(&mut first.topics, later.topics),
    );
    let mut response = DescribeShareGroupOffsetsResponse::default();
    for asked in groups {
        let group = DescribeShareGroupOffsetsResponseGroup::default().with_group_id(asked.group_id.clone());
        response.groups.push(match describe_group(cx, &asked).await {
            Ok(topics) => group.with_topics(topics),
            Err(error) => {
                group.with_error_code(code(error)).with_error_message(message(&asked.group_id, error))
            }
        });
    }
    response
}

async fn describe_group(
    cx: &Call,
    asked: &DescribeShareGroupOffsetsRequestGroup,
) -> Result<Vec<DescribeShareGroupOffsetsResponseTopic>, GroupError> {
    authorize(cx, Operation::Describe, &asked.group_id).await?;
    let group = rows::group_name(&asked.group_id)?;
    let mut wanted = Wanted::new();
    for topic in asked.topics.iter().flatten() {
        wanted.entry(topic.topic_name.clone()).or_default().get_or_insert_default().extend(&topic.partitions);
    }
    if asked.topics.is_none() {
        wanted = all_topics(cx, &asked.group_id).await?;
    }
    let with_runs = asked.unknown_tagged_fields.contains_key(&FINISHED_RUNS_TAG);
    let names = Vec::from_iter(wanted.keys().cloned());
    let results = each(names, |name| measure(cx, &group, name, with_runs)).await;
    let mut topics = Vec::new();
    for ((name, partitions), result) in wanted.into_iter().zip(results) {
        let partitions = match (partitions, &result) {
            (_, Err(Error::Unsupported)) => return Err(GroupError::UnsupportedVersion),
            (_, Err(Error::WrongKind)) => return Err(GroupError::WrongKind),
            (Some(partitions), _) => partitions,
            (None, Ok(measured)) => measured.progress.partitions.keys().map(|it| it.cast_signed()).collect(),
            (None, Err(Error::NoTopic | Error::Denied)) => continue,
            // The response has no partition to carry this error, and must not pass for complete.
            (None, Err(_)) => return Err(GroupError::Unavailable),
        };
        let mut topic = DescribeShareGroupOffsetsResponseTopic::default()
            .with_topic_name(name)
            .with_topic_id(uuid(result.as_ref().ok().map(|measured| measured.progress.topic)))
            .with_partitions(
                partitions.into_iter().map(|index| describe_partition(index, &result)).collect(),
            );
        if with_runs && let Ok(measured) = &result {
            topic.unknown_tagged_fields.insert(FINISHED_RUNS_TAG, measured.progress.finished.to_bytes());
        }
        topics.push(topic);
    }
    Ok(topics)
}

/// As in Kafka, a group that does not exist has no topics.
async fn all_topics(cx: &Call, group: &GroupId) -> Result<Wanted, GroupError> {
    match rows::find_share(cx, group).await {
        Ok(found) if found.is_complete => {
            Ok(found.topics.iter().map(|name| (string(name.as_str()).into(), None)).collect())
        }
        Ok(_) => Err(GroupError::Unavailable),
        Err(GroupError::NotFound) => Ok(Wanted::new()),
        Err(error) => Err(error),
    }
}

async fn measure(
    cx: &Call,
    group: &GroupName,
    name: messages::TopicName,
    with_runs: bool,
) -> Result<Measured, Error> {
    let row = row_of(group, &name)?;
    let Reply::Progress(progress) = rows::ask(cx, &row, Op::Describe { with_runs }).await? else {
        return Err(Error::Unavailable);
    };
    let partitions = progress.partitions.keys().map(|partition| (*partition, Target::End)).collect();
    let ends = rows::list(cx, &row.topic, partitions, false).await?;
    Ok(Measured { progress, ends })
}

/// As in Kafka, a topic or partition that does not exist has no offset, which is no error.
fn describe_partition(
    index: i32,
    result: &Result<Measured, Error>,
) -> DescribeShareGroupOffsetsResponsePartition {
    let absent = DescribeShareGroupOffsetsResponsePartition::default()
        .with_partition_index(index)
        .with_start_offset(-1)
        .with_leader_epoch(-1)
        .with_lag(-1);
    let failed = |error: Error| {
        let status = Status::of(Some(error));
        absent.clone().with_error_code(status.code).with_error_message(status.message)
    };
    let Measured { progress, ends } = match result {
        Ok(measured) => measured,
        Err(Error::NoTopic) => return absent,
        Err(error) => return failed(*error),
    };
    let Some(partition) = progress.partitions.get(&index.cast_unsigned()) else { return absent };
    let Some(Ok(Some(end))) = ends.offsets.get(&index.cast_unsigned()) else {
        return failed(Error::Unavailable);
    };
    let lag = end.saturating_sub(partition.start).saturating_sub(partition.finished);
    absent
        .with_start_offset(partition.start.cast_signed())
        .with_leader_epoch(ends.leader_epoch.cast_signed())
        .with_lag(lag.cast_signed())
}
