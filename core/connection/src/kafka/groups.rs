//! The requests of the classic group protocol, and those that find, list and describe groups.

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use interface::api::kafka::admin;
use interface::api::kafka::groups::{
    Client, GroupError, GroupOp, GroupReply, GroupRequest, Identity, Join, Listed, Request, SyncGroup,
};
use kafka::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka::messages::find_coordinator_response::Coordinator;
use kafka::messages::join_group_response::JoinGroupResponseMember;
use kafka::messages::leave_group_request::MemberIdentity;
use kafka::messages::leave_group_response::MemberResponse;
use kafka::messages::list_groups_response::ListedGroup;
use kafka::messages::{
    BrokerId, DescribeGroupsRequest, DescribeGroupsResponse, FindCoordinatorRequest, FindCoordinatorResponse,
    GroupId, HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest,
    LeaveGroupResponse, ListGroupsRequest, ListGroupsResponse, SyncGroupRequest, SyncGroupResponse,
};
use kafka::{ErrorCode, StrBytes, consumer, string};
use types::TopicName;
use types::acl::{Operation, Resource};
use types::collections::SortedSet;
use wire::Reason;

use super::{Call, offsets};

/// The groups of one request that are asked about at a time.
pub(super) const FAN_OUT: usize = 256;
/// The names that are read from all subscriptions of a JoinGroup. No single one has more.
const TOPICS_MAX: usize = 100_000;
/// Of the reason that a client gives for joining or leaving.
const REASON_CHARS_MAX: usize = 255;

pub(super) async fn find_coordinator(cx: &Call, request: FindCoordinatorRequest) -> FindCoordinatorResponse {
    let mut response = FindCoordinatorResponse::default();
    if cx.version < 4 {
        let found = find(cx, request.key_type, &request.key).await;
        return response
            .with_error_code(found.error_code)
            .with_error_message(found.error_message)
            .with_node_id(found.node_id)
            .with_host(found.host)
            .with_port(found.port);
    }
    for keys in request.coordinator_keys.chunks(FAN_OUT) {
        response.coordinators.extend(join_all(keys.iter().map(|key| find(cx, request.key_type, key))).await);
    }
    response
}

async fn find(cx: &Call, key_type: i8, key: &StrBytes) -> Coordinator {
    let found = Coordinator::default().with_key(key.clone()).with_error_message(None);
    let key = key.clone().into_bytes();
    let listener = cx.listener;
    let request = match key_type {
        0 => Request::FindCoordinator { group: key, listener },
        _ => Request::FindTransactionCoordinator { id: key, listener },
    };
    let (error, message) = match key_type {
        0 | 1 => match locate(cx, request).await {
            GroupReply::Coordinator(it) => {
                return found
                    .with_node_id(BrokerId(it.id))
                    .with_host(string(it.host))
                    .with_port(it.port.into());
            }
            GroupReply::Failed(GroupError::Denied) if key_type == 1 => {
                (ErrorCode::TransactionalIdAuthorizationFailed, "no ACL allows Describe on this id")
            }
            GroupReply::Failed(GroupError::Denied) => {
                (ErrorCode::GroupAuthorizationFailed, "no ACL allows Describe on this group")
            }
            _ => (ErrorCode::CoordinatorNotAvailable, "its vnode has no leader with a Kafka port"),
        },
        _ => (ErrorCode::InvalidRequest, "unknown coordinator type"),
    };
    found
        .with_node_id(BrokerId(-1))
        .with_port(-1)
        .with_error_code(error.code())
        .with_error_message(Some(string(message)))
}

/// After three `COORDINATOR_NOT_AVAILABLE`, librdkafka's `send_offsets_to_transaction` hangs until one of its
/// connections opens or closes. During an election it therefore gets this node, whose `NOT_COORDINATOR` it retries.
async fn locate(cx: &Call, request: Request) -> GroupReply {
    let may_hang =
        matches!(request, Request::FindCoordinator { .. }) && cx.state(|state| state.is_librdkafka);
    let reply = send(cx, request).await;
    if may_hang
        && matches!(reply, GroupReply::Failed(GroupError::Unavailable | GroupError::NotCoordinator))
        && let Ok(admin::Reply::Cluster(cluster)) = cx.send(admin::Request::Cluster(cx.listener)).await
        && let Some(local) = cluster.brokers.get(&cluster.local)
    {
        return GroupReply::Coordinator(local.clone());
    }
    reply
}

pub(super) async fn join_group(cx: &Call, request: JoinGroupRequest) -> JoinGroupResponse {
    let subscriptions =
        request.protocols.iter().filter(|_| request.protocol_type.as_str() == consumer::PROTOCOL_TYPE);
    let topics = subscriptions.filter_map(|it| consumer::subscribed_topics(&it.metadata)).flatten();
    let topics =
        SortedSet::from_iter(topics.take(TOPICS_MAX).filter_map(|name| TopicName::new(name.as_bytes()).ok()));
    let session_timeout_ms = u32::try_from(request.session_timeout_ms).unwrap_or(0);
    let join = Join {
        member: identity(&request.member_id, request.group_instance_id.as_ref()),
        client: client(cx),
        session_timeout_ms,
        // Version 0 has none.
        rebalance_timeout_ms: u32::try_from(request.rebalance_timeout_ms).unwrap_or(session_timeout_ms),
        protocol_type: text(&request.protocol_type),
        protocols: request
            .protocols
            .iter()
            .map(|it| (text(&it.name), Bytes::copy_from_slice(&it.metadata)))
            .collect(),
        topics: topics.into_iter().collect(),
        reason: reason(request.reason.as_ref()),
        can_retry_with_id: cx.version >= 4,
        can_skip_assignment: cx.version >= 9,
    };
    let response = JoinGroupResponse::default().with_generation_id(-1).with_protocol_name(None);
    match ask(cx, &request.group_id, GroupOp::Join(join)).await {
        GroupReply::Joined(joined) => {
            let members = joined.members.into_iter().map(|(member, metadata)| {
                JoinGroupResponseMember::default()
                    .with_member_id(string(&*member.id))
                    .with_group_instance_id(member.instance.as_deref().map(string))
                    .with_metadata(metadata)
            });
            response
                .with_generation_id(joined.generation)
                .with_protocol_type(Some(string(&*joined.protocol_type)))
                .with_protocol_name(Some(string(&*joined.protocol)))
                .with_leader(string(&*joined.leader))
                .with_member_id(string(&*joined.member))
                .with_skip_assignment(joined.skip_assignment)
                .with_members(members.collect())
        }
        GroupReply::MemberIdRequired(id) => {
            response.with_error_code(ErrorCode::MemberIdRequired.code()).with_member_id(string(&*id))
        }
        GroupReply::Failed(error @ GroupError::InconsistentProtocol) => response.with_error_code(code(error)),
        other => response.with_error_code(code_of(&other)).with_member_id(request.member_id),
    }
}

pub(super) async fn sync_group(cx: &Call, request: SyncGroupRequest) -> SyncGroupResponse {
    let sync = SyncGroup {
        member: identity(&request.member_id, request.group_instance_id.as_ref()),
        generation: request.generation_id,
        protocol_type: request.protocol_type.as_ref().map(text),
        protocol: request.protocol_name.as_ref().map(text),
        assignments: request.assignments.into_iter().map(|it| (text(&it.member_id), it.assignment)).collect(),
    };
    match ask(cx, &request.group_id, GroupOp::Sync(sync)).await {
        GroupReply::Synced { protocol_type, protocol, assignment } => SyncGroupResponse::default()
            .with_protocol_type(Some(string(&*protocol_type)))
            .with_protocol_name(Some(string(&*protocol)))
            .with_assignment(assignment),
        other => SyncGroupResponse::default().with_error_code(code_of(&other)),
    }
}

pub(super) async fn heartbeat(cx: &Call, request: HeartbeatRequest) -> HeartbeatResponse {
    let member = identity(&request.member_id, request.group_instance_id.as_ref());
    let reply =
        ask(cx, &request.group_id, GroupOp::Heartbeat { member, generation: request.generation_id }).await;
    HeartbeatResponse::default().with_error_code(code_of(&reply))
}

pub(super) async fn leave_group(cx: &Call, request: LeaveGroupRequest) -> LeaveGroupResponse {
    let response = LeaveGroupResponse::default();
    let is_batch = cx.version >= 3;
    let members = if is_batch {
        request.members
    } else {
        vec![MemberIdentity::default().with_member_id(request.member_id)]
    };
    let leaving = Vec::from_iter(
        members
            .iter()
            .map(|it| (identity(&it.member_id, it.group_instance_id.as_ref()), reason(it.reason.as_ref()))),
    );
    let results = match ask(cx, &request.group_id, GroupOp::Leave(leaving)).await {
        GroupReply::Left(results) => results,
        GroupReply::Failed(error @ GroupError::UnknownMember) => vec![Err(error); members.len()],
        other => return response.with_error_code(code_of(&other)),
    };
    let mut codes = results.into_iter().map(|result| result.err().map_or(0, code));
    if !is_batch {
        return response.with_error_code(codes.next().unwrap_or_default());
    }
    let members = members.into_iter().zip(codes).map(|(member, code)| {
        MemberResponse::default()
            .with_member_id(member.member_id)
            .with_group_instance_id(member.group_instance_id)
            .with_error_code(code)
    });
    response.with_members(members.collect())
}

pub(super) async fn describe_groups(cx: &Call, mut request: DescribeGroupsRequest) -> DescribeGroupsResponse {
    // Repeating a large group's name would multiply the response.
    let mut seen = SortedSet::new();
    request.groups.retain(|group| seen.insert(group.clone()));
    let mut response = DescribeGroupsResponse::default();
    for groups in request.groups.chunks(offsets::GROUPS_AT_ONCE) {
        let replies = offsets::describe_all(cx, groups).await;
        for (id, reply) in groups.iter().zip(replies) {
            let mut described = describe(cx, id, reply);
            if request.include_authorized_operations && described.error_code == 0 {
                described.authorized_operations = authorized_operations(cx, id).await;
            }
            response.groups.push(described);
        }
    }
    response
}

/// The lowest number says that they are unknown.
pub(super) async fn authorized_operations(cx: &Call, group: &GroupId) -> i32 {
    cx.operations(Resource::Group(group.as_bytes())).await.map_or(i32::MIN, |operations| operations.0)
}

/// Checks a permission on the group alone.
pub(super) async fn authorize(cx: &Call, operation: Operation, group: &GroupId) -> Result<(), GroupError> {
    cx.authorize(operation, Resource::Group(group.as_bytes())).await.map_err(|reason| match reason {
        Reason::PermissionDenied => GroupError::Denied,
        _ => GroupError::Unavailable,
    })
}

fn describe(cx: &Call, group: &GroupId, reply: GroupReply) -> DescribedGroup {
    let described = DescribedGroup::default().with_group_id(group.clone());
    let description = match reply {
        GroupReply::Described { description } if !description.is_share => description,
        GroupReply::Described { .. } | GroupReply::Failed(GroupError::NotFound) => {
            return described
                .with_group_state(string("Dead"))
                .with_error_code(if cx.version >= 6 { ErrorCode::GroupIdNotFound.code() } else { 0 })
                .with_error_message(Some(string(format!("Group {:.255} not found.", group.as_str()))));
        }
        other => return described.with_error_code(code_of(&other)),
    };
    let members = description.members.into_iter().map(|member| {
        DescribedGroupMember::default()
            .with_member_id(string(&*member.id))
            .with_group_instance_id(member.instance.as_deref().map(string))
            .with_client_id(string(&*member.client.id))
            // Tools expect Java's notation.
            .with_client_host(string(format!("/{}", member.client.host)))
            .with_member_metadata(member.metadata)
            .with_member_assignment(member.assignment)
    });
    described
        .with_group_state(string(description.state.name()))
        .with_protocol_type(string(&*description.protocol_type))
        .with_protocol_data(string(&*description.protocol))
        .with_members(members.collect())
}

pub(super) async fn list_groups(cx: &Call, request: ListGroupsRequest) -> ListGroupsResponse {
    let mut groups: Vec<Listed> = Vec::new();
    loop {
        match send(cx, Request::List { after: groups.last().map(|last| last.name.clone()) }).await {
            GroupReply::Listed(page) if page.is_empty() => break,
            GroupReply::Listed(page) => groups.extend(page),
            _ => return ListGroupsResponse::default().with_error_code(code(GroupError::Unavailable)),
        }
    }
    if let Err(error) = offsets::complete_list(cx, &mut groups).await {
        return ListGroupsResponse::default().with_error_code(code(error));
    }
    let [states, kinds] = [request.states_filter, request.types_filter]
        .map(|filter| SortedSet::from_iter(filter.iter().map(|name| name.trim().to_ascii_lowercase())));
    let passes = |filter: &SortedSet<String>, name: &str| {
        filter.is_empty() || filter.contains(&name.to_ascii_lowercase())
    };
    groups.retain(|group| passes(&states, group.state.name()) && passes(&kinds, group.kind));
    let groups = groups.into_iter().map(|group| {
        ListedGroup::default()
            .with_group_id(GroupId(string(String::from_utf8_lossy(group.name.as_bytes()))))
            .with_protocol_type(string(&*group.protocol_type))
            .with_group_state(string(group.state.name()))
            .with_group_type(string(group.kind))
    });
    ListGroupsResponse::default().with_groups(groups.collect())
}

/// Asks this node, as the coordinator of `group`.
pub(super) async fn ask(cx: &Call, group: &GroupId, op: GroupOp) -> GroupReply {
    send(cx, Request::Group(GroupRequest { group: group.0.clone().into_bytes(), op })).await
}

async fn send(cx: &Call, request: Request) -> GroupReply {
    cx.send(request).await.unwrap_or_else(|reason| match reason {
        Reason::PermissionDenied => GroupReply::Failed(GroupError::Denied),
        _ => GroupReply::Failed(GroupError::Unavailable),
    })
}

pub(super) fn code(error: GroupError) -> i16 {
    let error = match error {
        GroupError::NotCoordinator => ErrorCode::NotCoordinator,
        GroupError::Unavailable => ErrorCode::CoordinatorNotAvailable,
        GroupError::Denied => ErrorCode::GroupAuthorizationFailed,
        GroupError::InvalidGroup => ErrorCode::InvalidGroupId,
        GroupError::NotFound
        | GroupError::WrongKind
        | GroupError::UpgradeDisabled
        | GroupError::NotConsumers
        | GroupError::CustomAssignor => ErrorCode::GroupIdNotFound,
        GroupError::NonEmpty => ErrorCode::NonEmptyGroup,
        GroupError::InvalidSessionTimeout => ErrorCode::InvalidSessionTimeout,
        GroupError::InconsistentProtocol => ErrorCode::InconsistentGroupProtocol,
        GroupError::UnknownMember => ErrorCode::UnknownMemberId,
        GroupError::FencedInstance => ErrorCode::FencedInstanceId,
        GroupError::IllegalGeneration => ErrorCode::IllegalGeneration,
        GroupError::RebalanceInProgress => ErrorCode::RebalanceInProgress,
        GroupError::UnknownPartition => ErrorCode::UnknownTopicOrPartition,
        GroupError::UnknownTopicId => ErrorCode::UnknownTopicId,
        GroupError::CommitTooLarge => ErrorCode::InvalidCommitOffsetSize,
        GroupError::Subscribed => ErrorCode::GroupSubscribedToTopic,
        GroupError::FencedEpoch => ErrorCode::FencedMemberEpoch,
        GroupError::StaleEpoch => ErrorCode::StaleMemberEpoch,
        GroupError::UnreleasedInstance => ErrorCode::UnreleasedInstanceId,
        GroupError::UnsupportedVersion => ErrorCode::UnsupportedVersion,
        GroupError::TopicDenied => ErrorCode::TopicAuthorizationFailed,
        GroupError::Full => ErrorCode::GroupMaxSizeReached,
        GroupError::Transaction(error) => super::transactions::code(error),
    };
    error.code()
}

/// The error code for a reply that carries no result.
pub(super) fn code_of(reply: &GroupReply) -> i16 {
    match reply {
        GroupReply::Done => 0,
        GroupReply::Failed(error) => code(*error),
        _ => ErrorCode::UnknownServerError.code(),
    }
}

pub(super) fn client(cx: &Call) -> Client {
    Client {
        id: String::from_utf8_lossy(&cx.client_id).into(),
        host: cx.client_host.clone(),
        user: cx.user.clone(),
    }
}

pub(super) fn identity(id: &StrBytes, instance: Option<&StrBytes>) -> Identity {
    Identity { id: text(id), instance: instance.map(text) }
}

fn reason(reason: Option<&StrBytes>) -> Option<String> {
    reason.filter(|it| !it.is_empty()).map(|it| it.chars().take(REASON_CHARS_MAX).collect())
}

pub(super) fn text(text: &StrBytes) -> Arc<str> {
    text.as_str().into()
}
