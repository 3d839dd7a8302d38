//! What a session may do. Every check reads the current user record.
//!
//! Access to a consumer group comes on top of access to its topic.
//! A `group` grant reserves the groups that it matches for the users who hold one. Other groups stay open to
//! every consumer of the topic, so applications that have no grant keep working. Resetting or deleting a
//! group always needs a grant.

use metadata::cluster::{Resource, User};
use types::{TopicName, limits};

use crate::api::session::{Operation, Role, Session, UserInfo};
use crate::context::Context;
use crate::metadata::Catalog;

/// Whether a permission or grant allows `operation` on the named topic or consumer group.
pub(crate) fn is_authorized(ctx: &Context, session: &Session, operation: Operation, name: &[u8]) -> bool {
    let Some(user) = session_user(&ctx.meta, session) else { return false };
    let is_granted = |name: &str| ctx.meta.cluster().is_granted(&session.user, operation, name);
    let on_all_topics = match operation {
        Operation::Produce => user.permissions.produce,
        Operation::Consume => user.permissions.consume,
        _ if operation.resource() == Resource::Topic => false,
        _ => return user.permissions.admin || is_granted(&acl_name(name)),
    };
    user.permissions.admin
        || (on_all_topics && !ctx.rt.config.acl_strict)
        || TopicName::new(name).is_ok_and(|topic| is_granted(topic.as_str()))
}

/// Whether the session may do what `role` allows. The admin permission includes every role.
pub(crate) fn has_role(meta: &Catalog, session: &Session, role: Role) -> bool {
    let user = session_user(meta, session);
    user.is_some_and(|user| user.permissions.admin || user.role >= Some(role))
}

/// Whether the session may read the topic's metadata.
pub(crate) fn can_access_topic(ctx: &Context, session: &Session, name: &[u8]) -> bool {
    uses_topic(ctx, session, name) || is_authorized(ctx, session, Operation::Describe, name)
}

pub(crate) fn can_read_settings(ctx: &Context, session: &Session, name: &[u8]) -> bool {
    uses_topic(ctx, session, name) || is_authorized(ctx, session, Operation::DescribeConfigs, name)
}

pub(crate) fn can_describe_cluster(ctx: &Context, session: &Session) -> bool {
    is_authorized(ctx, session, Operation::DescribeCluster, b"")
}

fn uses_topic(ctx: &Context, session: &Session, name: &[u8]) -> bool {
    is_authorized(ctx, session, Operation::Consume, name)
        || is_authorized(ctx, session, Operation::Produce, name)
        || is_authorized(ctx, session, Operation::Manage, name)
        || has_role(&ctx.meta, session, Role::Viewer)
}

/// Whether the session may grow, configure or delete the topic, or delete its records.
pub(crate) fn can_manage_topic(ctx: &Context, session: &Session, name: &[u8]) -> bool {
    is_authorized(ctx, session, Operation::Manage, name) || has_role(&ctx.meta, session, Role::Operator)
}

pub(crate) fn can_create_topic(ctx: &Context, session: &Session, name: &[u8]) -> bool {
    is_authorized(ctx, session, Operation::Produce, name)
        || can_manage_topic(ctx, session, name)
        || is_authorized(ctx, session, Operation::Create, name)
}

/// Whether the session may read `topic`, and fetch, commit, join or leave as `group` if there is one.
pub(crate) fn can_consume(ctx: &Context, session: &Session, topic: &[u8], group: Option<&[u8]>) -> bool {
    is_authorized(ctx, session, Operation::Consume, topic)
        && group.is_none_or(|group| can_use_group(ctx, session, group))
}

/// Whether the session may see the group's name, members and position. The caller checks the topic.
pub(crate) fn can_describe_group(ctx: &Context, session: &Session, group: &[u8]) -> bool {
    can_use_group(ctx, session, group)
        || monitors_group(ctx, session, group)
        || has_role(&ctx.meta, session, Role::Viewer)
}

/// Whether a grant shows the group, whatever its topics and members.
pub(crate) fn monitors_group(ctx: &Context, session: &Session, group: &[u8]) -> bool {
    is_authorized(ctx, session, Operation::DescribeGroup, group)
}

/// Whether a grant shows at least the group's name, whatever its topics and members.
pub(crate) fn lists_group(ctx: &Context, session: &Session, group: &[u8]) -> bool {
    monitors_group(ctx, session, group) || can_describe_cluster(ctx, session)
}

/// Whether the session may reset or delete the group.
pub(crate) fn can_manage_group(ctx: &Context, session: &Session, topic: &[u8], group: &[u8]) -> bool {
    has_role(&ctx.meta, session, Role::Operator)
        || (is_authorized(ctx, session, Operation::Consume, topic)
            && is_authorized(ctx, session, Operation::Group, group))
}

pub(crate) fn can_use_group(ctx: &Context, session: &Session, group: &[u8]) -> bool {
    is_open_or_granted(ctx, session, Operation::Group, group)
}

pub(crate) fn can_use_transactional_id(ctx: &Context, session: &Session, id: &[u8]) -> bool {
    is_open_or_granted(ctx, session, Operation::Transaction, id)
}

/// Whether a grant or role shows the transactional id, whichever user owns it.
pub(crate) fn monitors_transactional_id(ctx: &Context, session: &Session, id: &[u8]) -> bool {
    is_authorized(ctx, session, Operation::DescribeTransaction, id)
        || has_role(&ctx.meta, session, Role::Viewer)
}

fn is_open_or_granted(ctx: &Context, session: &Session, operation: Operation, name: &[u8]) -> bool {
    let needs_grant =
        ctx.rt.config.group_acl_strict || ctx.meta.cluster().is_reserved(operation, &acl_name(name));
    !needs_grant || is_authorized(ctx, session, operation, name)
}

/// The session's current permissions and role, or `None` if it was revoked.
pub(crate) fn user_info(meta: &Catalog, session: &Session) -> Option<UserInfo> {
    Some(describe_user(session.user.clone(), session_user(meta, session)?))
}

pub(crate) fn describe_user(name: std::sync::Arc<str>, user: &User) -> UserInfo {
    let has_password = !super::sign_on::is_provisioned(user);
    UserInfo { name, permissions: user.permissions, role: user.role, has_password }
}

/// The current user record, or `None` if the session was revoked.
fn session_user<'a>(meta: &'a Catalog, session: &Session) -> Option<&'a User> {
    let user = meta.cluster().user(&session.user)?;
    (user.revision.0 == session.revision).then_some(user)
}

/// An unvalidated group name as text to match patterns against. Only a prefix can match an invalid name.
fn acl_name(group: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(&group[..group.len().min(limits::KAFKA_ID_BYTES_MAX + 1)])
}
