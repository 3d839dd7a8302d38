//! ShareGroupDescribe.

use futures_util::future::join_all;
use interface::api::kafka::groups::{GroupError, GroupReply};
use interface::api::kafka::share_groups::{ASSIGNOR, Details, MemberDetails, Op};
use kafka::messages::share_group_describe_response::{Assignment, DescribedGroup, Member, TopicPartitions};
use kafka::messages::{GroupId, ShareGroupDescribeRequest, ShareGroupDescribeResponse};
use kafka::{Uuid, string};
use types::collections::SortedSet;

use super::{ask, message, rows};
use crate::kafka::Call;
use crate::kafka::groups::{authorized_operations, code};
use crate::kafka::offsets::GROUPS_AT_ONCE;

pub(in crate::kafka) async fn share_group_describe(
    cx: &Call,
    mut request: ShareGroupDescribeRequest,
) -> ShareGroupDescribeResponse {
    // Repeating a large group's name would multiply the response.
    let mut seen = SortedSet::new();
    request.group_ids.retain(|group| seen.insert(group.clone()));
    let mut response = ShareGroupDescribeResponse::default();
    for groups in request.group_ids.chunks(GROUPS_AT_ONCE) {
        let groups = groups.iter().map(|group| describe(cx, group, request.include_authorized_operations));
        response.groups.extend(join_all(groups).await);
    }
    response
}

async fn describe(cx: &Call, id: &GroupId, with_operations: bool) -> DescribedGroup {
    let mut group = DescribedGroup::default().with_group_id(id.clone());
    let details = match details(cx, id).await {
        Ok(details) => details,
        Err(error) => return group.with_error_code(code(error)).with_error_message(message(id, error)),
    };
    if with_operations {
        group.authorized_operations = authorized_operations(cx, id).await;
    }
    group
        .with_group_state(string(details.state.name()))
        .with_group_epoch(details.epoch)
        .with_assignment_epoch(details.epoch)
        .with_assignor_name(string(ASSIGNOR))
        .with_members(details.members.iter().map(member).collect())
}

/// A group that has only rows, as after a restore, is an empty one.
async fn details(cx: &Call, id: &GroupId) -> Result<Details, GroupError> {
    match ask(cx, id, Op::Describe).await {
        Ok(GroupReply::ShareGroup(details)) => Ok(details),
        Ok(_) => Err(GroupError::Unavailable),
        Err(GroupError::NotFound) => {
            let found = rows::find_share(cx, id).await?;
            if found.topics.is_empty() { Err(GroupError::NotFound) } else { Ok(Details::default()) }
        }
        Err(error) => Err(error),
    }
}

fn member(member: &MemberDetails) -> Member {
    let profile = &member.profile;
    let assigned = member.assigned.iter().map(|(name, topic)| {
        TopicPartitions::default()
            .with_topic_id(Uuid::from_u128(topic.id.0))
            .with_topic_name(string(name.as_str()).into())
            .with_partitions((0..topic.partitions.cast_signed()).collect())
    });
    Member::default()
        .with_member_id(string(&*member.id))
        .with_rack_id(profile.rack.as_deref().map(string))
        .with_member_epoch(member.epoch)
        .with_client_id(string(&*profile.client.id))
        // Tools expect Java's notation.
        .with_client_host(string(format!("/{}", profile.client.host)))
        .with_subscribed_topic_names(profile.topics.iter().map(|name| string(name.as_str()).into()).collect())
        .with_assignment(Assignment::default().with_topic_partitions(assigned.collect()))
}
