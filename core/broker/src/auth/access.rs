//! A session's user, and the questions to the authorizer that many handlers share.

use metadata::cluster::{User, UserRevision};

use super::authorizer::{authorize, monitors};
use crate::api::session::{Operation, Resource, Role, Session, UserInfo};
use crate::context::Context;
use crate::metadata::Catalog;

/// Whether the session may do what `role` allows. The admin permission includes every role.
pub(crate) fn has_role(meta: &Catalog, session: &Session, role: Role) -> bool {
    let user = session_user(meta, session);
    user.is_some_and(|user| user.permissions.admin || user.role >= Some(role))
}

/// Whether the session may read the topic's metadata.
pub(crate) fn can_access_topic(ctx: &Context, session: &Session, name: &[u8]) -> bool {
    authorize(ctx, session, Operation::Describe, Resource::Topic(name))
}

/// What a report about a node or the cluster calls the topic.
pub(crate) fn shown_topic_name<'a>(ctx: &Context, session: &Session, name: &'a str) -> &'a str {
    if can_access_topic(ctx, session, name.as_bytes()) { name } else { "(hidden)" }
}

/// Whether the session may read `topic`, and fetch, commit, join or leave as `group` if there is one.
pub(crate) fn can_consume(ctx: &Context, session: &Session, topic: &[u8], group: Option<&[u8]>) -> bool {
    authorize(ctx, session, Operation::Read, Resource::Topic(topic))
        && group.is_none_or(|group| authorize(ctx, session, Operation::Read, Resource::Group(group)))
}

/// Whether the session may see the group's name, members and position. The caller checks the topic.
pub(crate) fn can_describe_group(ctx: &Context, session: &Session, group: &[u8]) -> bool {
    authorize(ctx, session, Operation::Describe, Resource::Group(group))
}

/// Whether a rule or a role shows the group, whatever its topics and members.
pub(crate) fn monitors_group(ctx: &Context, session: &Session, group: &[u8]) -> bool {
    monitors(ctx, session, Resource::Group(group))
}

/// Whether a rule or a role shows at least the group's name, whatever its topics and members.
pub(crate) fn lists_group(ctx: &Context, session: &Session, group: &[u8]) -> bool {
    monitors_group(ctx, session, group)
        || super::is_granted(ctx, session, Operation::Describe, Resource::Cluster)
}

/// The session's current permissions and role, or `None` if it was revoked or its credential was replaced. A token
/// logs in again at each HTTP request, so it does not outlast its password as an open connection may.
pub(crate) fn user_info(meta: &Catalog, session: &Session) -> Option<UserInfo> {
    let user = session_user(meta, session)?;
    let is_current = session.revision == Session::NO_ACCOUNT || session.revision == user.revision.0;
    is_current.then(|| describe_user(session.user.clone(), user))
}

pub(crate) fn describe_user(name: std::sync::Arc<str>, user: &User) -> UserInfo {
    let has_password = user != User::without_rights() && !super::sign_on::is_provisioned(user);
    UserInfo { name, permissions: user.permissions, role: user.role, has_password }
}

/// The current user record, or `None` if the session was revoked.
pub(super) fn session_user<'a>(meta: &'a Catalog, session: &Session) -> Option<&'a User> {
    if is_stopped_by_deletion(meta, session) {
        return None;
    }
    if session.revision == Session::NO_ACCOUNT {
        return Some(User::without_rights());
    }
    meta.cluster().user_of_session(&session.user, UserRevision(session.revision))
}

/// Whether the session may no longer do anything.
pub(crate) fn is_revoked(meta: &Catalog, session: &Session) -> bool {
    session_user(meta, session).is_none()
}

/// Whether the session has a certificate, one of whose names belonged to an account that was deleted.
pub(super) fn is_stopped_by_deletion(meta: &Catalog, session: &Session) -> bool {
    session.certificate.is_some() && session.names().any(|name| meta.cluster().is_user_deleted(name))
}
