//! OffsetFetch.
//!
//! A consumer that receives no offset resets its position. If the offsets are unknown, the error is therefore
//! in the group and, before version 8, in each partition, so that no client overlooks it.

use std::time::Duration;

use futures_util::future::join_all;
use interface::api::kafka::groups::{GroupError, GroupOp, GroupReply};
use interface::api::kafka::offsets::{CommittedOffset, Fetched, Reply, Request, Selection};
use kafka::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use kafka::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use kafka::messages::{self, GroupId, OffsetFetchRequest, OffsetFetchResponse};
use kafka::{ErrorCode, Uuid, string};
use types::acl::{Operation, Resource};
use types::collections::{SortedMap, SortedSet};
use types::{GroupName, Instant, TopicName};
use wire::Reason;

use super::{TOPIC_ID_VERSION, expired, name_of};
use crate::kafka::fetch::begin_replays;
use crate::kafka::groups::{ask, code, text};
use crate::kafka::repeats::{merged, widen};
use crate::kafka::{Call, topic_ids};

/// The groups of one request that are read at a time. Each may need every vnode.
pub(in crate::kafka) const GROUPS_AT_ONCE: usize = 16;
/// How long unknown offsets are asked for again. Some clients do not retry.
const PATIENCE: Duration = Duration::from_secs(2);
const BACKOFF: Duration = Duration::from_millis(200);

pub(in crate::kafka) async fn offset_fetch(cx: &Call, request: OffsetFetchRequest) -> OffsetFetchResponse {
    let mut response = OffsetFetchResponse::default();
    let deadline = cx.now().plus(PATIENCE);
    if cx.version >= 8 {
        let asked = merged(
            request.groups,
            |group| group.group_id.clone(),
            |first, later| widen(&mut first.topics, later.topics),
        );
        for groups in asked.chunks(GROUPS_AT_ONCE) {
            response.groups.extend(
                join_all(
                    groups.iter().map(|group| fetch_one_of_many(cx, group, request.require_stable, deadline)),
                )
                .await,
            );
        }
        return response;
    }
    let topics = request.topics.map(|topics| {
        Vec::from_iter(topics.into_iter().map(|it| {
            OffsetFetchRequestTopics::default()
                .with_name(it.name)
                .with_partition_indexes(it.partition_indexes)
        }))
    });
    let group = OffsetFetchRequestGroup::default().with_group_id(request.group_id).with_topics(topics);
    let group = fetch_group(cx, &group, request.require_stable, deadline).await;
    response
        .with_error_code(group.error_code)
        .with_topics(group.topics.into_iter().map(before_version_8).collect())
}

/// The clients that can ask for several groups look at each one's error, and Kafka then lists no topics.
async fn fetch_one_of_many(
    cx: &Call,
    group: &OffsetFetchRequestGroup,
    must_be_stable: bool,
    deadline: Instant,
) -> OffsetFetchResponseGroup {
    let mut response = if cx.version >= TOPIC_ID_VERSION && group.topics.is_some() {
        fetch_by_id(cx, group.clone(), must_be_stable, deadline).await
    } else {
        fetch_group(cx, group, must_be_stable, deadline).await
    };
    if response.error_code != 0 {
        response.topics.clear();
    }
    response
}

async fn fetch_by_id(
    cx: &Call,
    mut group: OffsetFetchRequestGroup,
    must_be_stable: bool,
    deadline: Instant,
) -> OffsetFetchResponseGroup {
    let asked = group.topics.take().unwrap_or_default();
    let ids = Vec::from_iter(asked.iter().map(|topic| topic.topic_id));
    // The node does not say that a topic without offsets is gone.
    for id in &ids {
        topic_ids::forget(cx, *id);
    }
    let names = topic_ids::resolve(cx, ids).await;
    let mut named = Vec::new();
    let mut refused = Vec::new();
    for topic in asked {
        match name_of("", topic.topic_id, &names) {
            Ok(name) => named.push(topic.with_name(string(name).into())),
            Err(error) => refused.push(refusal(&topic, error)),
        }
    }
    let meant = SortedMap::from_iter(named.iter().map(|topic| (topic.name.clone(), topic.topic_id)));
    group.topics = Some(named);
    let mut response = fetch_group(cx, &group, must_be_stable, deadline).await;
    let mut must_retry =
        names.keys().any(|id| name_of("", *id, &names) == Err(code(GroupError::Unavailable)));
    must_retry |= group.topics.iter().flatten().any(|topic| meant[&topic.name] != topic.topic_id);
    for topic in &mut response.topics {
        let id = meant[&topic.name];
        // The name has passed to another topic, which this node learns soon.
        must_retry |= !topic.topic_id.is_nil() && topic.topic_id != id;
        topic.topic_id = id;
    }
    if must_retry && response.error_code == 0 {
        response.error_code = ErrorCode::CoordinatorLoadInProgress.code();
    }
    response.topics.extend(refused);
    response
}

fn refusal(topic: &OffsetFetchRequestTopics, error: i16) -> OffsetFetchResponseTopics {
    let partitions = topic.partition_indexes.iter().map(|index| {
        OffsetFetchResponsePartitions::default()
            .with_partition_index(*index)
            .with_committed_offset(-1)
            .with_error_code(error)
    });
    OffsetFetchResponseTopics::default().with_topic_id(topic.topic_id).with_partitions(partitions.collect())
}

async fn fetch_group(
    cx: &Call,
    group: &OffsetFetchRequestGroup,
    must_be_stable: bool,
    deadline: Instant,
) -> OffsetFetchResponseGroup {
    let mut wanted: SortedMap<&str, SortedSet<i32>> = SortedMap::new();
    for topic in group.topics.iter().flatten() {
        wanted.entry(topic.name.as_str()).or_default().extend(&topic.partition_indexes);
    }
    let selection = group.topics.is_some().then(|| {
        Selection::from_iter(wanted.iter().filter_map(|(name, partitions)| {
            let partitions = partitions.iter().flat_map(|it| u32::try_from(*it)).collect();
            Some((TopicName::new(name.as_bytes()).ok()?, partitions))
        }))
    });
    let (fetched, error) = loop {
        match attempt(cx, group, selection.clone()).await {
            Ok(fetched) => break (fetched, 0),
            Err(GroupError::Unavailable) if cx.now() < deadline => {
                cx.sleep_until(cx.now().plus(BACKOFF)).await
            }
            // Java before 3.9 throws on COORDINATOR_NOT_AVAILABLE.
            Err(GroupError::Unavailable) => {
                break (Fetched::default(), ErrorCode::CoordinatorLoadInProgress.code());
            }
            Err(error) => break (Fetched::default(), code(error)),
        }
    };
    for (name, offsets) in fetched.topics.iter().filter(|(_, it)| selection.is_none() && !it.is_empty()) {
        wanted.insert(name.as_str(), offsets.keys().map(|it| it.cast_signed()).collect());
    }
    let none = CommittedOffset::none();
    let topics = wanted.into_iter().map(|(name, partitions)| {
        let error =
            if fetched.hidden.contains(name) { ErrorCode::TopicAuthorizationFailed.code() } else { error };
        let leader_epoch = fetched.leader_epochs.get(name).map_or(-1, |epoch| epoch.cast_signed());
        let unstable = fetched.unstable.get(name).filter(|_| must_be_stable);
        let partitions = partitions.into_iter().map(|index| {
            let found =
                fetched.topics.get(name).and_then(|it| it.get(&index.cast_unsigned())).unwrap_or(&none);
            let is_unstable = unstable.is_some_and(|it| it.contains(&index.cast_unsigned()));
            let (found, error) =
                if is_unstable { (&none, ErrorCode::UnstableOffsetCommit.code()) } else { (found, error) };
            OffsetFetchResponsePartitions::default()
                .with_partition_index(index)
                .with_committed_offset(found.offset)
                .with_committed_leader_epoch(if found.has_leader_epoch { leader_epoch } else { -1 })
                .with_metadata(Some(string(&*found.metadata)))
                .with_error_code(error)
        });
        OffsetFetchResponseTopics::default()
            .with_name(messages::TopicName(string(name)))
            .with_topic_id(Uuid::from_u128(fetched.ids.get(name).map_or(0, |id| id.0)))
            .with_partitions(partitions.collect())
    });
    OffsetFetchResponseGroup::default()
        .with_group_id(group.group_id.clone())
        .with_error_code(error)
        .with_topics(topics.collect())
}

async fn attempt(
    cx: &Call,
    group: &OffsetFetchRequestGroup,
    topics: Option<Selection>,
) -> Result<Fetched, GroupError> {
    if group.member_id.is_some() || group.member_epoch >= 0 {
        let check =
            GroupOp::CheckFetch { member: group.member_id.as_ref().map(text), epoch: group.member_epoch };
        if let GroupReply::Failed(error) = ask(cx, &group.group_id, check).await {
            return Err(error);
        }
    }
    let mut fetched = read(cx, &group.group_id, topics.clone()).await?;
    if fetched.is_share {
        return Err(GroupError::WrongKind);
    }
    if topics.is_some() && cx.state(|state| state.is_sarama) {
        expired::raise(cx, &mut fetched).await?;
    }
    let Some(denied) = fetched.hidden.first().filter(|_| topics.is_some()) else { return Ok(fetched) };
    // A denial is fatal to a consumer, so it must not rest on stale grants.
    match cx.authorize(Operation::Describe, Resource::Topic(denied.as_str().as_bytes())).await {
        Err(Reason::PermissionDenied) => read(cx, &group.group_id, topics).await,
        _ => Err(GroupError::Unavailable),
    }
}

fn before_version_8(topic: OffsetFetchResponseTopics) -> OffsetFetchResponseTopic {
    let partitions = topic.partitions.into_iter().map(|it| {
        OffsetFetchResponsePartition::default()
            .with_partition_index(it.partition_index)
            .with_committed_offset(it.committed_offset)
            .with_committed_leader_epoch(it.committed_leader_epoch)
            .with_metadata(it.metadata)
            .with_error_code(it.error_code)
    });
    OffsetFetchResponseTopic::default().with_name(topic.name).with_partitions(partitions.collect())
}

pub(super) async fn read(
    cx: &Call,
    group: &GroupId,
    topics: Option<Selection>,
) -> Result<Fetched, GroupError> {
    let group = GroupName::new(group.as_bytes()).map_err(|_| GroupError::InvalidGroup)?;
    match cx.send(Request::Fetch { group, topics }).await {
        Ok(Reply::Fetched(fetched)) if begin_replays(cx, &fetched.replays).await => Ok(fetched),
        Err(Reason::PermissionDenied) => Err(GroupError::Denied),
        _ => Err(GroupError::Unavailable),
    }
}
