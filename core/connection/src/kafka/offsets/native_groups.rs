//! Shows the groups that the Kafka coordinator does not know, or takes for empty: native and restored ones.
//! One with native members looks like a stable group of consumers.

use futures_util::future::join_all;
use interface::api::kafka::groups::{
    Client, DescribedMember, Description, GroupError, GroupOp, GroupReply, GroupState, Listed, NativeGroups,
};
use interface::api::kafka::offsets::{Reply, Request, Selection};
use interface::api::kafka::share_groups::SHARE;
use interface::api::kafka::share_offsets;
use kafka::consumer;
use kafka::messages::GroupId;
use types::collections::{SortedMap, SortedSet};
use types::{GroupName, MemberName, TopicName};

use super::fetch::read;
use crate::kafka::Call;
use crate::kafka::groups::ask;

/// Stands in for the assignor and the client id.
const NATIVE: &str = "malachi";

/// Like `GroupOp::Describe`, but a group that has only offsets is an empty one.
pub(super) async fn describe_group(cx: &Call, group: &GroupId) -> GroupReply {
    let reply = ask(cx, group, GroupOp::Describe).await;
    if reply != GroupReply::Failed(GroupError::NotFound) {
        return reply;
    }
    match read(cx, group, None).await {
        Ok(fetched) if fetched.topics.is_empty() => reply,
        Ok(fetched) => {
            let description = Description { is_share: fetched.is_share, ..Description::default() };
            GroupReply::Described { description }
        }
        Err(error) => GroupReply::Failed(error),
    }
}

/// Describes each group, by its native members if it has no others.
pub(in crate::kafka) async fn describe_all(cx: &Call, groups: &[GroupId]) -> Vec<GroupReply> {
    let mut replies = join_all(groups.iter().map(|group| describe_group(cx, group))).await;
    let mut empty = SortedMap::new();
    for (group, reply) in groups.iter().zip(&mut replies) {
        match &*reply {
            GroupReply::Described { description } if description.members.is_empty() => {}
            GroupReply::Failed(GroupError::NotFound) => {}
            _ => continue,
        }
        empty.extend(GroupName::new(group.as_bytes()).ok().map(|name| (name, reply)));
    }
    let names = SortedSet::from_iter(empty.keys().cloned());
    let native = if names.is_empty() { Ok(NativeGroups::new()) } else { find(cx, Some(names)).await };
    for (name, reply) in empty {
        *reply = match native.as_ref().map(|all| all.get(&name)) {
            Ok(None) => continue,
            Ok(Some(members)) => GroupReply::Described { description: description(members) },
            Err(error) => GroupReply::Failed(*error),
        };
    }
    replies
}

fn description(members: &SortedMap<MemberName, Selection>) -> Description {
    let signed = |numbers: &SortedSet<u32>| Vec::from_iter(numbers.iter().map(|it| it.cast_signed()));
    let members = members.iter().map(|(name, topics)| DescribedMember {
        id: String::from_utf8_lossy(name.as_bytes()).into(),
        client: Client { id: NATIVE.into(), ..Client::default() },
        metadata: consumer::subscription(&Vec::from_iter(topics.keys().map(TopicName::as_str))),
        assignment: consumer::assignment(&Vec::from_iter(
            topics.iter().map(|it| (it.0.as_str(), signed(it.1))),
        )),
        ..DescribedMember::default()
    });
    Description {
        state: GroupState::Stable,
        generation: 0,
        protocol_type: consumer::PROTOCOL_TYPE.into(),
        protocol: NATIVE.into(),
        members: members.collect(),
        ..Description::default()
    }
}

/// Completes the coordinator's list of groups.
pub(in crate::kafka) async fn complete_list(cx: &Call, groups: &mut Vec<Listed>) -> Result<(), GroupError> {
    let Ok(Reply::Groups(with_offsets)) = cx.send(Request::Groups).await else {
        return Err(GroupError::Unavailable);
    };
    let active = find(cx, None).await?;
    let mut all = SortedMap::from_iter(groups.drain(..).map(|group| (group.name.clone(), group)));
    if with_offsets.iter().any(|name| !all.contains_key(name)) {
        let share_groups = find_share_groups(cx).await?;
        for name in with_offsets.iter().filter(|name| share_groups.contains(*name)) {
            let listed = Listed {
                name: name.clone(),
                kind: SHARE,
                state: GroupState::Empty,
                protocol_type: SHARE.into(),
            };
            all.entry(name.clone()).or_insert(listed);
        }
    }
    for name in with_offsets.iter().chain(active.keys()) {
        let listed = |state, protocol_type: &str| Listed {
            name: name.clone(),
            kind: "classic",
            state,
            protocol_type: protocol_type.into(),
        };
        let group = all.entry(name.clone()).or_insert_with(|| listed(GroupState::Empty, ""));
        if group.state == GroupState::Empty && active.contains_key(name) {
            *group = listed(GroupState::Stable, consumer::PROTOCOL_TYPE);
        }
    }
    groups.extend(all.into_values());
    Ok(())
}

/// Whether the group has native members on a topic that the user may see.
pub(super) async fn has_members(cx: &Call, group: &GroupId) -> Result<bool, GroupError> {
    let name = GroupName::new(group.as_bytes()).map_err(|_| GroupError::InvalidGroup)?;
    Ok(!find(cx, Some([name].into())).await?.is_empty())
}

async fn find_share_groups(cx: &Call) -> Result<SortedSet<GroupName>, GroupError> {
    match cx.send(share_offsets::Request::Groups).await {
        Ok(share_offsets::Reply::Groups(found)) => Ok(found),
        Ok(share_offsets::Reply::Failed(share_offsets::Error::Unsupported)) => Ok(SortedSet::new()),
        _ => Err(GroupError::Unavailable),
    }
}

async fn find(cx: &Call, groups: Option<SortedSet<GroupName>>) -> Result<NativeGroups, GroupError> {
    match cx.send(Request::NativeMembers(groups)).await {
        Ok(Reply::NativeMembers(found)) => Ok(found),
        _ => Err(GroupError::Unavailable),
    }
}
