//! Which names a group may have, and who may take part in it.

use types::{GroupName, TopicName};

use super::group::Group;
use super::roster::Roster;
use crate::api::kafka::groups::GroupError;
use crate::api::session::{Operation, Resource, Session};
use crate::auth;
use crate::context::Context;

/// Accepts any string of Kafka's protocol. As in Kafka, the empty name can have offsets but no members.
pub(crate) fn group_name(name: &[u8]) -> Result<GroupName, GroupError> {
    GroupName::new(name).ok().filter(|_| str::from_utf8(name).is_ok()).ok_or(GroupError::InvalidGroup)
}

pub(super) fn has_grant(ctx: &Context, session: &Session, group: &GroupName) -> bool {
    auth::is_granted(ctx, session, Operation::Read, Resource::Group(group.as_bytes()))
}

pub(super) fn may_delete(ctx: &Context, session: &Session, group: &GroupName) -> bool {
    auth::authorize(ctx, session, Operation::Delete, Resource::Group(group.as_bytes()))
}

/// In an open group, a subscription also keeps out the users who may not read its topic.
pub(super) fn may_subscribe(ctx: &Context, session: &Session, group: &GroupName, topic: &TopicName) -> bool {
    let operation = if has_grant(ctx, session, group) { Operation::Describe } else { Operation::Read };
    auth::authorize(ctx, session, operation, Resource::Topic(topic.as_str().as_bytes()))
}

/// A member can stall its group and, as the leader, assigns all its topics. Without a grant, a user may
/// therefore share a group with others only if it has topics and the user may consume them all. The first
/// member keeps others out in turn, so it must be a consumer of something, and pass the check in `claims`.
pub(super) fn may_take_part(ctx: &Context, session: &Session, group: &GroupName, roster: &Roster) -> bool {
    let mut topics = roster.topics().map(|topic| topic.as_str().as_bytes());
    roster.users().all(|user| *user == session.user) && (roster.len() > 0 || is_consumer(ctx, session))
        || has_grant(ctx, session, group)
        || topics.len() > 0 && topics.all(|topic| auth::can_consume(ctx, session, topic, None))
}

fn is_consumer(ctx: &Context, session: &Session) -> bool {
    auth::authorize_any_topic(ctx, session, Operation::Read)
}

pub(super) fn consumes_all(ctx: &Context, session: &Session) -> bool {
    auth::authorize_every_topic(ctx, session, Operation::Read)
}

/// An empty group has no topics to judge by. Other users find it through its offsets, if they may see those.
///
/// `reads_all` is [`consumes_all`], which visits each of the user's patterns and so is asked once for a list.
pub(super) fn may_list(
    ctx: &Context,
    session: &Session,
    name: &GroupName,
    group: &Group,
    reads_all: bool,
) -> bool {
    let is_visible = if group.is_empty() {
        reads_all || group.payer == session.user || has_grant(ctx, session, name)
    } else {
        may_take_part(ctx, session, name, group.machine.roster())
    };
    is_visible && auth::can_describe_group(ctx, session, name.as_bytes())
        || auth::lists_group(ctx, session, name.as_bytes())
}
