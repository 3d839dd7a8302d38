//! The requests that commit and delete offsets, and delete groups.

mod expired;
mod fetch;
mod native_groups;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use futures_util::future::join_all;
use interface::api::kafka::admin;
use interface::api::kafka::groups::{
    Committer, Description, GroupError, GroupOp, GroupReply, GroupRequest, Request,
};
use interface::api::kafka::offsets::CommittedOffset;
use kafka::messages::delete_groups_response::DeletableGroupResult;
use kafka::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use kafka::messages::offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic};
use kafka::messages::offset_delete_request::OffsetDeleteRequestTopic;
use kafka::messages::offset_delete_response::{OffsetDeleteResponsePartition, OffsetDeleteResponseTopic};
use kafka::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, GroupId, OffsetCommitRequest, OffsetCommitResponse,
    OffsetDeleteRequest, OffsetDeleteResponse,
};
use kafka::{ErrorCode, Uuid, consumer};
use types::acl::Operation;
use types::collections::SortedSet;
use types::{TopicId, TopicName};
use wire::Reason;

use super::groups::{ask, authorize, code, code_of, text};
use super::{Call, topic_ids};
pub(super) use fetch::{GROUPS_AT_ONCE, offset_fetch};
pub(super) use native_groups::{complete_list, describe_all};

/// The topics of one request that are changed at a time.
const FAN_OUT: usize = 256;
/// Of OffsetCommit and OffsetFetch.
const TOPIC_ID_VERSION: i16 = 10;

pub(super) async fn offset_commit(cx: &Call, request: OffsetCommitRequest) -> OffsetCommitResponse {
    let by = Committer {
        member: text(&request.member_id),
        instance: request.group_instance_id.as_ref().map(text),
        generation: request.generation_id_or_member_epoch,
        knows_member_epochs: cx.version >= 9,
        leader_epoch: None,
        topic_id: None,
        transaction: None,
    };
    let ids = request
        .topics
        .iter()
        .filter(|_| cx.version >= TOPIC_ID_VERSION)
        .map(|topic| topic.topic_id)
        .collect();
    let names = topic_ids::resolve(cx, ids).await;
    // An application that commits without waiting would otherwise queue its heartbeats behind an fsync each.
    if request.topics.len() <= FAN_OUT {
        cx.allow_overlap();
    }
    let mut response = OffsetCommitResponse::default();
    for topics in request.topics.chunks(FAN_OUT) {
        response
            .topics
            .extend(join_all(topics.iter().map(|it| commit(cx, &request.group_id, &by, it, &names))).await);
    }
    response
}

/// The name of a topic that a request gives by name or by id, or an error code.
pub(super) fn name_of<'a>(name: &'a str, id: Uuid, by_id: &'a topic_ids::Names) -> Result<&'a str, i16> {
    match by_id.get(&id) {
        None => Ok(name),
        Some(Ok(name)) => Ok(name.as_str()),
        Some(Err(Reason::NoSuchTopic)) => Err(code(GroupError::UnknownTopicId)),
        Some(Err(Reason::PermissionDenied)) => Err(code(GroupError::TopicDenied)),
        Some(Err(_)) => Err(code(GroupError::Unavailable)),
    }
}

pub(super) async fn commit(
    cx: &Call,
    group: &GroupId,
    by: &Committer,
    topic: &OffsetCommitRequestTopic,
    names: &topic_ids::Names,
) -> OffsetCommitResponseTopic {
    let fits = |partition: &OffsetCommitRequestPartition| {
        partition
            .committed_metadata
            .as_ref()
            .is_none_or(|text| text.encode_utf16().count() <= CommittedOffset::METADATA_CHARS_MAX)
    };
    let offsets = topic.partitions.iter().filter(|it| fits(it)).filter_map(|it| {
        let offset = CommittedOffset {
            offset: it.committed_offset,
            has_leader_epoch: it.committed_leader_epoch >= 0,
            metadata: it.committed_metadata.as_ref().map(text).unwrap_or_default(),
        };
        Some((u32::try_from(it.partition_index).ok()?, offset))
    });
    let mut offsets = offsets.collect();
    let topic_id = (!topic.topic_id.is_nil()).then_some(TopicId(topic.topic_id.as_u128()));
    let leader_epoch = earliest_epoch(cx, topic).or(by.leader_epoch);
    let by = Committer { leader_epoch, topic_id, ..by.clone() };
    let mut name = name_of(&topic.name, topic.topic_id, names);
    let jumps = expired::jumps_in(&offsets);
    if let Ok(known) = name
        && by.generation >= 0
        && !jumps.is_empty()
    {
        name = expired::shorten_jumps(cx, (group, known), jumps, &mut offsets).await.map_err(code).and(name);
    }
    let result = match name {
        Ok(name) => change(cx, group, name, |topic| GroupOp::Commit { by, topic, offsets }).await,
        Err(error) => Err(error),
    };
    if result == Err(code(GroupError::UnknownTopicId)) {
        topic_ids::forget(cx, topic.topic_id);
    }
    let partitions = topic.partitions.iter().map(|it| {
        let error = match partition_code(result, it.partition_index) {
            0 if !fits(it) => ErrorCode::OffsetMetadataTooLarge.code(),
            other => other,
        };
        OffsetCommitResponsePartition::default()
            .with_partition_index(it.partition_index)
            .with_error_code(error)
    });
    OffsetCommitResponseTopic::default()
        .with_topic_id(topic.topic_id)
        .with_name(topic.name.clone())
        .with_partitions(partitions.collect())
}

/// Leaves out offset 0, which skips nothing in any topic.
pub(super) fn earliest_epoch(cx: &Call, topic: &OffsetCommitRequestTopic) -> Option<u32> {
    // Some clients send 0 for an epoch that they do not know.
    let lowest = u32::from(!cx.state(|state| state.commits_true_epochs));
    let advanced = topic.partitions.iter().filter(|partition| partition.committed_offset > 0);
    let epochs = advanced.flat_map(|partition| u32::try_from(partition.committed_leader_epoch));
    epochs.filter(|epoch| *epoch >= lowest).min()
}

/// Changes the offsets on one topic. Returns its partition count, or an error code.
async fn change(
    cx: &Call,
    group: &GroupId,
    topic: &str,
    op: impl FnOnce(TopicName) -> GroupOp,
) -> Result<u32, i16> {
    let topic = TopicName::new(topic.as_bytes()).map_err(|_| code(GroupError::UnknownPartition))?;
    let request = GroupRequest { group: group.0.clone().into_bytes(), op: op(topic) };
    let operation =
        if matches!(request.op, GroupOp::Commit { .. }) { Operation::Read } else { Operation::Delete };
    match cx.send(Request::Group(request)).await {
        Ok(GroupReply::OffsetsChanged { partitions }) => Ok(partitions),
        Ok(other) => Err(code_of(&other)),
        // Kafka tells which of the two permissions is missing.
        Err(Reason::PermissionDenied) => Err(match authorize(cx, operation, group).await {
            Ok(()) => ErrorCode::TopicAuthorizationFailed.code(),
            Err(error) => code(error),
        }),
        Err(_) => Err(code(GroupError::Unavailable)),
    }
}

pub(super) fn partition_code(result: Result<u32, i16>, partition: i32) -> i16 {
    match result {
        Ok(count) if u32::try_from(partition).is_ok_and(|partition| partition < count) => 0,
        Ok(_) => code(GroupError::UnknownPartition),
        Err(code) => code,
    }
}

pub(super) async fn offset_delete(cx: &Call, request: OffsetDeleteRequest) -> OffsetDeleteResponse {
    let group = &request.group_id;
    let mut response = OffsetDeleteResponse::default();
    if group.is_empty() {
        return response.with_error_code(code(GroupError::InvalidGroup));
    }
    // Only consumers say which topics they use.
    if let Err(error) = check_deletion(cx, group, Some(consumer::PROTOCOL_TYPE)).await {
        return response.with_error_code(code(error));
    }
    for topics in request.topics.chunks(FAN_OUT) {
        response.topics.extend(join_all(topics.iter().map(|topic| delete_offsets(cx, group, topic))).await);
    }
    // Clients expect these only as errors of the whole request. A denial there says that nothing was deleted.
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
    let codes = SortedSet::from_iter(partitions.map(|partition| partition.error_code));
    let denied = (!codes.contains(&0)).then_some(GroupError::Denied);
    let of_group = [GroupError::NotCoordinator, GroupError::Unavailable].into_iter().chain(denied);
    let error = of_group.map(code).find(|code| codes.contains(code));
    response.with_error_code(error.unwrap_or(0))
}

async fn delete_offsets(
    cx: &Call,
    group: &GroupId,
    topic: &OffsetDeleteRequestTopic,
) -> OffsetDeleteResponseTopic {
    let partitions = topic.partitions.iter().flat_map(|it| u32::try_from(it.partition_index)).collect();
    let result = change(cx, group, &topic.name, |topic| GroupOp::DeleteOffsets { topic, partitions }).await;
    let partitions = topic.partitions.iter().map(|it| {
        OffsetDeleteResponsePartition::default()
            .with_partition_index(it.partition_index)
            .with_error_code(partition_code(result, it.partition_index))
    });
    OffsetDeleteResponseTopic::default().with_name(topic.name.clone()).with_partitions(partitions.collect())
}

pub(super) async fn delete_groups(cx: &Call, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
    let mut response = DeleteGroupsResponse::default();
    let mut seen = SortedSet::new();
    for group in request.groups_names {
        if seen.insert(group.clone()) {
            let error = delete_group(cx, &group).await.err().map_or(0, code);
            response
                .results
                .push(DeletableGroupResult::default().with_group_id(group).with_error_code(error));
        }
    }
    response
}

/// Every refusal precedes the first change. After that, an error is retriable, and the retry finishes the deletion.
async fn delete_group(cx: &Call, group: &GroupId) -> Result<(), GroupError> {
    let is_resumed = check_deletion(cx, group, None).await?.is_deleting;
    match check_topics(cx, group).await {
        // An earlier attempt may have deleted offsets. But its user's permissions say nothing about this one's.
        Err(GroupError::NonEmpty) if is_resumed => {}
        checked => checked?,
    }
    let description = keep_consumers_out(cx, group, GroupOp::BeginDelete).await?;
    finish_deletion(cx, group, description).await.map_err(|error| match error {
        GroupError::NotCoordinator => error,
        _ => GroupError::Unavailable,
    })
}

/// Fails if the user may not delete the group on one of its topics, or else if it has native consumers.
async fn check_topics(cx: &Call, group: &GroupId) -> Result<(), GroupError> {
    let mut is_active = false;
    for topics in topics_of(cx, group).await?.chunks(FAN_OUT) {
        match prepare_deletions(cx, group, topics).await {
            Ok(_) => {}
            Err(GroupError::NonEmpty) => is_active = true,
            Err(error) => return Err(error),
        }
    }
    if is_active || native_groups::has_members(cx, group).await? { Err(GroupError::NonEmpty) } else { Ok(()) }
}

/// Has the coordinator keep consumers out for a limited time. Each further call restarts that time.
async fn keep_consumers_out(cx: &Call, group: &GroupId, op: GroupOp) -> Result<Description, GroupError> {
    match ask(cx, group, op).await {
        GroupReply::Described { description } => Ok(description),
        GroupReply::Failed(error) => Err(error),
        _ => Err(GroupError::Unavailable),
    }
}

/// Deletes the group on each of its topics as a native client would, and then at the coordinator.
async fn finish_deletion(cx: &Call, group: &GroupId, description: Description) -> Result<(), GroupError> {
    // A first commit that is still in flight has no row yet, so the search below would miss its topic.
    fence_commits(cx, group, description).await?;
    for topics in topics_of(cx, group).await?.chunks(FAN_OUT) {
        let deletions = prepare_deletions(cx, group, topics).await?;
        // This shows that the checks have seen the group that is being deleted, and no successor.
        keep_consumers_out(cx, group, GroupOp::ContinueDelete).await?;
        ask_topics(cx, deletions).await?;
    }
    if let GroupReply::Failed(error) = ask(cx, group, GroupOp::Delete).await { Err(error) } else { Ok(()) }
}

/// The topics on which the group has offsets, including those that the user cannot see.
async fn topics_of(cx: &Call, group: &GroupId) -> Result<Vec<TopicName>, GroupError> {
    let fetched = fetch::read(cx, group, None).await?;
    Ok(fetched.hidden.into_iter().chain(fetched.topics.into_keys()).collect())
}

/// Checks the native deletion on each topic, and returns the requests that delete exactly what it has found.
async fn prepare_deletions(
    cx: &Call,
    group: &GroupId,
    topics: &[TopicName],
) -> Result<Vec<interface::Request>, GroupError> {
    let group: wire::Str = Some(group.0.clone().into_bytes());
    let topics: Vec<wire::Str> = topics.iter().map(|topic| Some(topic.as_str().to_owned().into())).collect();
    let checks = topics
        .iter()
        .map(|topic| interface::Request::CheckDeleteGroup { topic: topic.clone(), group: group.clone() });
    let replies = ask_topics(cx, checks.collect()).await?;
    let mut deletions = Vec::new();
    for (topic, reply) in topics.into_iter().zip(replies) {
        if let Some(interface::Reply::GroupChecked(basis)) = reply {
            deletions.push(interface::Request::DeleteCheckedGroup { topic, group: group.clone(), basis });
        }
    }
    Ok(deletions)
}

/// Sends native deletions of a group, or their checks. A reply is `None` where the group is gone. `NonEmpty` hides no
/// other error.
async fn ask_topics(
    cx: &Call,
    requests: Vec<interface::Request>,
) -> Result<Vec<Option<interface::Reply>>, GroupError> {
    let mut replies = Vec::new();
    let mut is_active = false;
    for result in join_all(requests.into_iter().map(|request| cx.send(request))).await {
        match result {
            Ok(reply) => replies.push(Some(reply)),
            // A name that only Kafka allows is invalid once its group is gone.
            Err(Reason::NoSuchTopic | Reason::NoSuchGroup | Reason::InvalidGroup) => replies.push(None),
            Err(Reason::GroupActive) => is_active = true,
            Err(Reason::PermissionDenied) => return Err(GroupError::Denied),
            Err(_) => return Err(GroupError::Unavailable),
        }
    }
    if is_active { Err(GroupError::NonEmpty) } else { Ok(replies) }
}

/// Has every topic that the group may have used refuse its earlier commits.
async fn fence_commits(cx: &Call, group: &GroupId, description: Description) -> Result<(), GroupError> {
    let mut used = description.used_topics;
    if description.has_used_others {
        let Ok(admin::Reply::UnfilteredTopics(all)) = cx.send(admin::Request::UnfilteredTopics).await else {
            return Err(GroupError::Unavailable);
        };
        used.extend(all);
    }
    let fence = |topic| GroupOp::DeleteOffsets { topic, partitions: SortedSet::new() };
    for topics in Vec::from_iter(used).chunks(FAN_OUT) {
        keep_consumers_out(cx, group, GroupOp::ContinueDelete).await?;
        let fenced = join_all(topics.iter().map(|topic| change(cx, group, topic.as_str(), fence))).await;
        let retriable = [GroupError::NotCoordinator, GroupError::Unavailable];
        if let Some(error) = retriable.into_iter().find(|it| fenced.contains(&Err(code(*it)))) {
            return Err(error);
        }
    }
    Ok(())
}

/// Fails unless the group exists, and is empty or has members of the `tolerated` protocol type.
async fn check_deletion(
    cx: &Call,
    group: &GroupId,
    tolerated: Option<&str>,
) -> Result<Description, GroupError> {
    authorize(cx, Operation::Delete, group).await?;
    match native_groups::describe_group(cx, group).await {
        GroupReply::Failed(error) => Err(error),
        GroupReply::Described { description } if description.is_share && tolerated.is_some() => {
            Err(GroupError::WrongKind)
        }
        GroupReply::Described { description: it, .. }
            if it.members.is_empty() || tolerated == Some(&it.protocol_type) =>
        {
            Ok(it)
        }
        _ => Err(GroupError::NonEmpty),
    }
}
