//! The fake broker's admin API for topics, ranges, consumer groups, users and ACLs.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use wire::request::{Acl, list_max_effective};
use wire::response::{
    Grant, GroupInfo, GroupLag, GroupNames, GroupRow, GroupRows, MemberInfo, RangeInfo, RangeLag, RangeState,
    TopicInfo, TopicKind, TopicSetup, TopicState, TopicSummaries, TopicSummary, UserPage, UserV2,
};
use wire::{Payload, Reason, Request, Response, Str};

use super::State;

const KEYSPACE: u64 = 1 << 16;

/// Admin state other than records and committed positions.
#[derive(Default)]
pub struct Admin {
    /// Ranges by topic, created on first use.
    pub ranges: BTreeMap<Bytes, Vec<RangeInfo>>,
    /// Read-only topics.
    pub sealed: BTreeSet<Bytes>,
    /// Users by name.
    pub users: BTreeMap<Bytes, Account>,
    /// ACL grants (operation and pattern) by user.
    pub grants: BTreeMap<Bytes, BTreeSet<(Bytes, Bytes)>>,
}

pub struct Account {
    pub password: Bytes,
    pub permissions: Vec<Str>,
    pub role: Str,
}

impl Admin {
    pub(super) fn is_sealed(&self, topic: &Bytes) -> bool {
        self.sealed.contains(topic)
    }
}

pub(super) fn handle(request: Request, state: &mut State) -> Response {
    execute(request, state).map_or_else(Response::Error, Response::Ok)
}

fn execute(request: Request, state: &mut State) -> Result<Payload, Reason> {
    match request {
        Request::ListTopics { prefix, after, max } => {
            let prefix = prefix.unwrap_or_default();
            let is_match = |name: &&Bytes| name.starts_with(&prefix) && Some(*name) > after.as_ref();
            let mut names: Vec<Bytes> = state.topics.keys().filter(is_match).cloned().collect();
            let more = truncate_page(&mut names, max);
            let topics = names.into_iter().map(|name| summary(name, state)).collect();
            Ok(Payload::Topics(TopicSummaries { topics, more }))
        }
        Request::DescribeTopic { topic, from_range, max } => {
            let topic = existing_topic(topic, state)?;
            let mut ranges = ranges(&topic, state).clone();
            ranges.retain(|range| range.range >= from_range);
            let more = truncate_page(&mut ranges, max);
            Ok(Payload::Topic(TopicInfo { summary: summary(topic, state), ranges, more }))
        }
        Request::SealTopic { topic } => {
            let topic = existing_topic(topic, state)?;
            ranges(&topic, state).iter_mut().filter(|range| range.state == RangeState::Active).for_each(
                |range| {
                    range.state = RangeState::Sealed;
                },
            );
            state.admin.sealed.insert(topic);
            Ok(Payload::Empty)
        }
        Request::ListTrash { .. } => Ok(Payload::Trash(Default::default())),
        Request::GetPolicy { .. } => Ok(Payload::Policies("{}".into())),
        Request::DescribeKafkaGroup { .. } => Ok(Payload::KafkaGroup(None)),
        Request::DescribeSetup { topic } => {
            let partitions = summary(existing_topic(topic, state)?, state).active_ranges;
            Ok(Payload::Setup(Box::new(TopicSetup {
                kind: TopicKind::Elastic,
                partitions,
                pin: None,
                fixed_by: None,
                settings: Vec::new(),
                import: None,
                extras: wire::response::SetupExtras::default(),
            })))
        }
        Request::DeleteTopic { topic } => {
            let topic = existing_topic(topic, state)?;
            state.topics.remove(&topic);
            state.admin.ranges.remove(&topic);
            state.admin.sealed.remove(&topic);
            state.positions.retain(|(group_topic, _), _| *group_topic != topic);
            Ok(Payload::Empty)
        }
        Request::SplitRange { topic, range } => {
            let topic = existing_topic(topic, state)?;
            let parent = mark_replaced(ranges(&topic, state), range)?;
            let middle = parent.key_start + (parent.key_end - parent.key_start) / 2;
            let left = add_range(&topic, state, parent.key_start, middle, vec![range]);
            let right = add_range(&topic, state, middle, parent.key_end, vec![range]);
            Ok(Payload::Split { left, right })
        }
        Request::MergeRanges { topic, a, b } => {
            let topic = existing_topic(topic, state)?;
            let all = ranges(&topic, state);
            let find = |range| {
                all.iter().find(|candidate| candidate.range == range).cloned().ok_or(Reason::NoSuchRange)
            };
            let first = find(a)?;
            let second = find(b)?;
            if first.key_end != second.key_start {
                return Err(Reason::NotBuddies);
            }
            mark_replaced(all, a)?;
            mark_replaced(all, b)?;
            Ok(Payload::Merged(add_range(&topic, state, first.key_start, second.key_end, vec![a, b])))
        }
        Request::ListGroups { topic, after, max } => {
            let topic = existing_topic(topic, state)?;
            let groups = state
                .positions
                .keys()
                .filter(|(group_topic, _)| *group_topic == topic)
                .map(|(_, group)| group.clone());
            let mut names: Vec<Bytes> = groups.filter(|name| Some(name) > after.as_ref()).collect();
            let more = truncate_page(&mut names, max);
            Ok(Payload::Groups(GroupNames { names, more }))
        }
        Request::ListGroupStates { topic, .. } => {
            let topic = topic.map(|name| existing_topic(Some(name), state)).transpose()?;
            let is_listed = |of: &Bytes| topic.as_ref().is_none_or(|topic| topic == of);
            let groups = BTreeSet::from_iter(state.positions.keys().filter(|(of, _)| is_listed(of)));
            let rows = groups.into_iter().map(|(topic, group)| GroupRow {
                group: group.clone(),
                topic: String::from_utf8_lossy(topic).into_owned(),
                members: Some(1),
                ..GroupRow::default()
            });
            Ok(Payload::GroupRows(Box::new(GroupRows { rows: rows.collect(), next: None })))
        }
        Request::DescribeGroup { topic, group } => {
            let topic = existing_topic(topic, state)?;
            let group = (topic, group.unwrap_or_default());
            let offset = state.positions.get(&group).copied().unwrap_or(0);
            let lag = state.topics[&group.0].len().saturating_sub(offset) as u64;
            let members = vec![MemberInfo { name: "m1".into(), ranges: 1, idle_ms: 5 }];
            Ok(Payload::Group(GroupInfo {
                generation: 1,
                members,
                lag,
                lag_exact: true,
                clients: Vec::new(),
            }))
        }
        Request::GroupLag { topic, group, from_range, .. } => {
            let topic = existing_topic(topic, state)?;
            let group = (topic, group.unwrap_or_default());
            let offset = state.positions.get(&group).copied().unwrap_or(0);
            let records = state.topics[&group.0].len().saturating_sub(offset) as u64;
            let age = (records > 0).then_some(1500);
            let range_lag =
                |range| RangeLag { range, records, exact: true, oldest_ms: age, ..RangeLag::default() };
            // Two ranges, one per page.
            let ranges = vec![range_lag(from_range)];
            let commit_rate = Some(2500);
            let retention_headroom_ms = Some(60_000);
            let more = from_range == 0;
            Ok(Payload::GroupLag(GroupLag {
                records,
                exact: true,
                oldest_ms: age,
                commit_rate,
                retention_headroom_ms,
                ranges,
                more,
            }))
        }
        Request::CreateUserWithRole { username, password, role, permissions } => {
            execute(Request::CreateUser { username: username.clone(), password, permissions }, state)?;
            execute(Request::SetRole { username, role }, state)
        }
        Request::CreateUser { .. }
        | Request::DeleteUser { .. }
        | Request::ChangePassword { .. }
        | Request::ListUsersPage { .. }
        | Request::SetRole { .. } => handle_user_request(request, &mut state.admin),
        Request::GrantAcl(acl) => {
            let (username, grant) = parse_acl(acl)?;
            state.admin.grants.entry(username).or_default().insert(grant);
            Ok(Payload::Empty)
        }
        Request::RevokeAcl(acl) => {
            let (username, grant) = parse_acl(acl)?;
            state.admin.grants.entry(username).or_default().remove(&grant);
            Ok(Payload::Empty)
        }
        Request::ListRules { .. } => Ok(Payload::Rules(Default::default())),
        Request::ListAcls { username } => {
            let grants = state.admin.grants.get(&username.unwrap_or_default()).into_iter().flatten().cloned();
            let grant = |(operation, pattern)| Grant { operation: Some(operation), pattern: Some(pattern) };
            // Reversed, to check that the caller sorts them.
            Ok(Payload::Grants(grants.rev().map(grant).collect()))
        }
        _ => unreachable!("not an admin request"),
    }
}

fn handle_user_request(request: Request, admin: &mut Admin) -> Result<Payload, Reason> {
    match request {
        Request::CreateUser { username, password, permissions } => {
            let is_valid =
                |permission: &Str| matches!(permission.as_deref(), Some(b"admin" | b"produce" | b"consume"));
            if !permissions.iter().all(is_valid) {
                return Err(Reason::InvalidPermissions);
            }
            let username = username.ok_or(Reason::InvalidUsername)?;
            let password = password.ok_or(Reason::InvalidPassword)?;
            if admin.users.contains_key(&username) {
                return Err(Reason::UserExists);
            }
            admin.users.insert(username, Account { password, permissions, role: None });
            Ok(Payload::Empty)
        }
        Request::DeleteUser { username } => {
            admin.users.remove(&username.unwrap_or_default());
            Ok(Payload::Empty)
        }
        Request::ChangePassword { username, new_password } => {
            let user = admin.users.get_mut(&username.unwrap_or_default()).ok_or(Reason::UserNotFound)?;
            user.password = new_password.ok_or(Reason::InvalidPassword)?;
            Ok(Payload::Empty)
        }
        Request::SetRole { username, role } => {
            let user = admin.users.get_mut(&username.unwrap_or_default()).ok_or(Reason::UserNotFound)?;
            user.role = role;
            Ok(Payload::Empty)
        }
        Request::ListUsersPage { .. } => {
            let user = |(name, account): (&Bytes, &Account)| UserV2 {
                username: Some(name.clone()),
                role: account.role.clone(),
                permissions: account.permissions.clone(),
            };
            Ok(Payload::UserPage(UserPage { users: admin.users.iter().map(user).collect(), more: false }))
        }
        _ => unreachable!("not a user request"),
    }
}

fn parse_acl(acl: Acl) -> Result<(Bytes, (Bytes, Bytes)), Reason> {
    let operation = acl.operation.unwrap_or_default();
    if !matches!(&operation[..], b"produce" | b"consume") {
        return Err(Reason::InvalidOperation);
    }
    Ok((acl.username.unwrap_or_default(), (operation, acl.pattern.ok_or(Reason::InvalidAcl)?)))
}

fn existing_topic(topic: Str, state: &State) -> Result<Bytes, Reason> {
    topic.filter(|topic| state.topics.contains_key(topic)).ok_or(Reason::NoSuchTopic)
}

pub(super) fn truncate_page<T>(items: &mut Vec<T>, max: u32) -> bool {
    let max = list_max_effective(max) as usize;
    let more = items.len() > max;
    items.truncate(max);
    more
}

fn summary(name: Bytes, state: &mut State) -> TopicSummary {
    let bytes = state.topics[&name].iter().map(|record| record.len() as u64).sum();
    let groups = state.positions.keys().filter(|(group_topic, _)| *group_topic == name).count() as u32;
    let sealed = state.admin.is_sealed(&name);
    let ranges = ranges(&name, state);
    let active = ranges.iter().filter(|range| range.state == RangeState::Active).count();
    TopicSummary {
        state: if sealed { TopicState::Sealed } else { TopicState::Active },
        keyspace_bits: 16,
        ranges: ranges.len() as u32,
        active_ranges: active as u32,
        segments: 1,
        bytes,
        groups,
        name,
    }
}

fn ranges<'a>(topic: &Bytes, state: &'a mut State) -> &'a mut Vec<RangeInfo> {
    state.admin.ranges.entry(topic.clone()).or_insert_with(|| vec![range(0, 0, KEYSPACE, Vec::new())])
}

fn range(range: u64, key_start: u64, key_end: u64, parents: Vec<u64>) -> RangeInfo {
    let state = RangeState::Active;
    RangeInfo { range, state, key_start, key_end, parents, segments: 1, records: 0, bytes: 0 }
}

fn add_range(topic: &Bytes, state: &mut State, key_start: u64, key_end: u64, parents: Vec<u64>) -> u64 {
    let ranges = ranges(topic, state);
    let number = ranges.len() as u64;
    ranges.push(range(number, key_start, key_end, parents));
    number
}

/// Marks an active range as replaced and returns it.
fn mark_replaced(ranges: &mut [RangeInfo], number: u64) -> Result<RangeInfo, Reason> {
    let active = |range: &&mut RangeInfo| range.range == number && range.state == RangeState::Active;
    let range = ranges.iter_mut().find(active).ok_or(Reason::NoSuchRange)?;
    range.state = RangeState::Replaced;
    Ok(range.clone())
}
