//! The requests of the `consumer` group protocol (KIP-848).

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::sync::Arc;

use futures_util::future::join_all;
use interface::api::kafka::admin;
use interface::api::kafka::consumer_groups::{
    Assignor, Heartbeat, JOINING, Membership, Partitions, RESTARTING, Unmatched, by_topic,
};
use interface::api::kafka::groups::{GroupError, GroupOp, GroupReply, Request};
use kafka::messages::{
    self, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse, GroupId, consumer_group_describe_response as described,
    consumer_group_heartbeat_response as granted,
};
use kafka::{ErrorCode, Matcher, Pattern, PatternError, Uuid, string};
use types::acl::{Operation, Resource};
use types::collections::SortedSet;
use types::{TopicId, TopicName};

use super::Call;
use super::groups::{FAN_OUT, ask, authorize, authorized_operations, client, code, code_of, identity, text};

/// Matching counts as this much work, because even a short expression can be slow to compile.
pub(super) const MATCHING_BYTES: usize = 1024 * 1024;
const CLASSIC_MEMBER: i8 = 0;
const CONSUMER_MEMBER: i8 = 1;

/// An error code, and a message unless the code says it all.
type Refusal = (i16, Option<&'static str>);

pub(super) async fn consumer_group_heartbeat(
    cx: &Call,
    request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    let response = ConsumerGroupHeartbeatResponse::default();
    let result = heartbeat(cx, &request).await;
    if let Err((_, Some(cause))) = &result {
        cx.report_refused_member(request.group_id.as_bytes(), cause);
    }
    let Membership { member, epoch, assignment, interval } = match result {
        Ok(membership) => membership,
        Err((code, Some(cause))) if code == ErrorCode::GroupIdNotFound.code() => {
            let group = request.group_id.as_str();
            let message =
                format!("Cannot upgrade classic group {group:.255} to consumer group because {cause}");
            return response.with_error_code(code).with_error_message(Some(string(message)));
        }
        Err((code, _)) if code == ErrorCode::UnsupportedAssignor.code() => {
            let name = request.server_assignor.as_deref().unwrap_or_default();
            let message =
                format!("ServerAssignor {name:.255} is not supported. Supported assignors: uniform, range.");
            return response.with_error_code(code).with_error_message(Some(string(message)));
        }
        Err((code, message)) => {
            return response.with_error_code(code).with_error_message(message.map(string));
        }
    };
    let assignment = assignment.map(|partitions| {
        let topics = by_topic(&partitions).into_iter().map(|(id, numbers)| {
            granted::TopicPartitions::default().with_topic_id(Uuid::from_u128(id.0)).with_partitions(numbers)
        });
        granted::Assignment::default().with_topic_partitions(topics.collect())
    });
    response
        .with_member_id(Some(string(&*member)))
        .with_member_epoch(epoch)
        .with_heartbeat_interval_ms(interval.as_millis() as i32)
        .with_assignment(assignment)
}

async fn heartbeat(cx: &Call, request: &ConsumerGroupHeartbeatRequest) -> Result<Membership, Refusal> {
    // After unsubscribing during a revocation, librdkafka joins with nothing but its subscription. Kafka's
    // INVALID_REQUEST would end that consumer, whereas this error makes it send all fields.
    if request.member_epoch == JOINING
        && request.rebalance_timeout_ms < 0
        && cx.state(|state| state.is_librdkafka)
    {
        return Err((code(GroupError::Unavailable), None));
    }
    if let Some(message) = violation(request, cx.version) {
        // Kafka first reports that the protocol is off, and then a missing permission.
        if let Ok(GroupReply::Failed(error)) = cx.send(Request::CheckConsumerProtocol).await {
            return Err((code(error), None));
        }
        authorize(cx, Operation::Read, &request.group_id).await.map_err(|error| (code(error), None))?;
        for topic in request.subscribed_topic_names.iter().flatten().take(FAN_OUT) {
            let permitted = cx.authorize(Operation::Describe, Resource::Topic(topic.as_bytes())).await;
            if permitted == Err(wire::Reason::PermissionDenied) {
                return Err((code(GroupError::TopicDenied), None));
            }
        }
        return Err((ErrorCode::InvalidRequest.code(), Some(message)));
    }
    let mut beat = translate(cx, request)?;
    let mut reply = ask(cx, &request.group_id, GroupOp::ConsumerHeartbeat(beat.clone())).await;
    if let GroupReply::Unmatched(unmatched) = reply {
        beat.matched = Some(match_topics(cx, unmatched).await?);
        reply = ask(cx, &request.group_id, GroupOp::ConsumerHeartbeat(beat)).await;
    }
    let error = match reply {
        GroupReply::Member(membership) => return Ok(membership),
        GroupReply::Failed(error) => error,
        // Another connection has changed the member's pattern meanwhile.
        _ => GroupError::Unavailable,
    };
    let message = match error {
        GroupError::UpgradeDisabled => Some("online upgrade is disabled."),
        GroupError::NotConsumers => Some("the group does not use the consumer embedded protocol."),
        GroupError::CustomAssignor => Some(
            "an unsupported custom assignor is in use. Please refer to the documentation or switch to a default \
             assignor before re-attempting the upgrade.",
        ),
        GroupError::UnreleasedInstance => {
            Some("another member has this group.instance.id until it leaves or its session expires")
        }
        GroupError::TopicDenied => Some("the user has no access to one of the subscribed topics"),
        GroupError::Full => Some("the group has too many members"),
        _ => None,
    };
    Err((code(error), message))
}

fn violation(request: &ConsumerGroupHeartbeatRequest, version: i16) -> Option<&'static str> {
    let epoch = request.member_epoch;
    let is_joining = request.member_epoch == JOINING;
    let wants_an_id = version == 0 && is_joining && request.member_id.is_empty();
    let subscribes = request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some();
    let owns_nothing = request.topic_partitions.as_ref().is_some_and(Vec::is_empty);
    let rules = [
        (request.group_id.is_empty(), "GroupId can't be empty."),
        (request.member_id.is_empty() && !wants_an_id, "the member id is empty"),
        (request.instance_id.as_deref() == Some(""), "the instance id is empty"),
        (request.rack_id.as_deref() == Some(""), "the rack id is empty"),
        (epoch < RESTARTING, "the member epoch is invalid"),
        (epoch == RESTARTING && request.instance_id.is_none(), "member epoch -2 needs an instance id"),
        (is_joining && request.rebalance_timeout_ms < 0, "a join needs a rebalance timeout"),
        (is_joining && !subscribes, "a join needs topic names or a regular expression"),
        (is_joining && !owns_nothing, "a join needs an empty list of partitions"),
    ];
    rules.into_iter().find_map(|(is_broken, message)| is_broken.then_some(message))
}

fn translate(cx: &Call, request: &ConsumerGroupHeartbeatRequest) -> Result<Heartbeat, Refusal> {
    let unsupported =
        (ErrorCode::UnsupportedAssignor.code(), Some("the assignors are `uniform` and `range`"));
    let assignor = |name| Assignor::ALL.into_iter().find(|it| it.name() == name).ok_or(unsupported);
    // An invalid name is like that of a topic that nobody creates.
    let topics = request
        .subscribed_topic_names
        .as_ref()
        .map(|names| names.iter().filter_map(|name| TopicName::new(name.as_bytes()).ok()).collect());
    let owned = request.topic_partitions.iter().flatten().flat_map(|topic| {
        topic.partitions.iter().map(|number| (TopicId(topic.topic_id.as_u128()), number.cast_unsigned()))
    });
    Ok(Heartbeat {
        member: identity(&request.member_id, request.instance_id.as_ref()),
        epoch: request.member_epoch,
        client: client(cx),
        rack: request.rack_id.as_ref().map(text),
        rebalance_timeout_ms: request.rebalance_timeout_ms.try_into().ok(),
        topics,
        pattern: request.subscribed_topic_regex.as_ref().map(text),
        assignor: request.server_assignor.as_deref().map(assignor).transpose()?,
        owned: request.topic_partitions.is_some().then(|| owned.collect()),
        matched: None,
        classic: None,
    })
}

async fn match_topics(cx: &Call, unmatched: Unmatched) -> Result<(Arc<str>, SortedSet<TopicName>), Refusal> {
    // Without the list, the member keeps what it has until the next round.
    let all = if unmatched.needs_all_topics
        && let Ok(admin::Reply::AllTopics(all)) = cx.send(admin::Request::AllTopics).await
    {
        all
    } else {
        Vec::new()
    };
    let work = move || {
        let mut matcher = Matcher::new(Pattern::for_topics(&unmatched.pattern)?);
        let mut matched = SortedSet::new();
        for name in all.iter().map(|listed| &listed.topic.name).chain(&unmatched.candidates) {
            if matcher.matches(name.as_str())? {
                matched.insert(name.clone());
            }
        }
        Ok((unmatched.pattern, matched))
    };
    cx.compute(MATCHING_BYTES, work).await.map_err(|error| {
        let message = match error {
            PatternError::Invalid => "the subscription is not a valid RE2 regular expression",
            PatternError::TooComplex => "the subscription's regular expression is too complex",
        };
        (ErrorCode::InvalidRegularExpression.code(), Some(message))
    })
}

pub(super) async fn consumer_group_describe(
    cx: &Call,
    mut request: ConsumerGroupDescribeRequest,
) -> ConsumerGroupDescribeResponse {
    // Repeating a large group's name would multiply the response.
    let mut seen = SortedSet::new();
    request.group_ids.retain(|group| seen.insert(group.clone()));
    let mut response = ConsumerGroupDescribeResponse::default();
    for groups in request.group_ids.chunks(FAN_OUT) {
        let groups = groups.iter().map(|group| describe(cx, group, request.include_authorized_operations));
        response.groups.extend(join_all(groups).await);
    }
    response
}

async fn describe(cx: &Call, id: &GroupId, with_operations: bool) -> described::DescribedGroup {
    let mut group = described::DescribedGroup::default().with_group_id(id.clone());
    let details = match ask(cx, id, GroupOp::DescribeConsumers).await {
        GroupReply::Consumers { details } => details,
        GroupReply::Failed(GroupError::NotFound) if id.is_empty() => {
            return group.with_error_code(code(GroupError::InvalidGroup));
        }
        // Java shows this message if DescribeGroups finds no classic group either.
        GroupReply::Failed(GroupError::NotFound) => {
            let message = string(format!("Group {:.255} not found.", id.as_str()));
            return group
                .with_error_code(ErrorCode::GroupIdNotFound.code())
                .with_error_message(Some(message));
        }
        other => return group.with_error_code(code_of(&other)),
    };
    if with_operations {
        group.authorized_operations = authorized_operations(cx, id).await;
    }
    let name = |name: &TopicName| messages::TopicName(string(name.as_str()));
    let assignment = |partitions: &Partitions| {
        let topics = by_topic(partitions).into_iter().filter_map(|(id, numbers)| {
            let topic = described::TopicPartitions::default().with_topic_name(name(details.names.get(&id)?));
            Some(topic.with_topic_id(Uuid::from_u128(id.0)).with_partitions(numbers))
        });
        described::Assignment::default().with_topic_partitions(topics.collect())
    };
    let members = details.members.iter().map(|member| {
        let profile = &member.profile;
        described::Member::default()
            .with_member_id(string(&*member.id))
            .with_instance_id(profile.instance.as_deref().map(string))
            .with_rack_id(profile.rack.as_deref().map(string))
            .with_member_epoch(member.epoch)
            .with_client_id(string(&*profile.client.id))
            .with_client_host(string(format!("/{}", profile.client.host)))
            .with_subscribed_topic_names(profile.topics.iter().map(name).collect())
            .with_subscribed_topic_regex(Some(string(profile.pattern.as_deref().unwrap_or_default())))
            .with_assignment(assignment(&member.assigned))
            .with_target_assignment(assignment(&member.target))
            .with_member_type(if profile.classic.is_some() { CLASSIC_MEMBER } else { CONSUMER_MEMBER })
    });
    group
        .with_group_state(string(details.state.name()))
        .with_group_epoch(details.epoch)
        .with_assignment_epoch(details.assignment_epoch)
        .with_assignor_name(string(details.assignor.name()))
        .with_members(members.collect())
}
