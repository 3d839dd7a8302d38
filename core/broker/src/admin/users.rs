//! Changes users and ACL grants.
//!
//! Passwords never reach this module: the driver hashes them first. A null name is empty and matches nothing.

use std::sync::Arc;

use bytes::Bytes;
use metadata::cluster::{AccessChange, Command, CreateUser, Grant, PasswordHash, UserName};
use metadata::machine::Version;
use types::acl::GrantKind;
use wire::request::Acl;
use wire::{Payload, Reason, Str};

use super::{Outcome, propose_cluster, ready, text};
use crate::api::action::Action;
use crate::api::event::RequestId;
use crate::api::request::NewPassword;
use crate::api::session::{Role, Session, parse_permissions};
use crate::context::Context;
use crate::metadata::cluster_error_reason;
use crate::runtime::tags::admin::ClusterChange;
use crate::runtime::{InternalEvent, ProposalError};

pub(crate) fn set_password(
    ctx: &mut Context,
    id: RequestId,
    session: &Session,
    change: NewPassword,
    hash: &str,
) -> Outcome {
    super::credentials::check_storable(&ctx.meta, hash)?;
    let (user, permissions, role) = match change {
        NewPassword::Create { username, permissions } => (username, permissions, None),
        NewPassword::CreateWithRole { username, permissions, role } => (username, permissions, role),
        NewPassword::Change { username } => return change_password(ctx, id, session, username, hash),
        NewPassword::Own { .. } => return change_password(ctx, id, session, text(&session.user), hash),
    };
    if !UserName::is_creatable(&user) {
        return Err(Reason::InvalidUsername);
    }
    let create =
        CreateUser { user, hash: parse_hash(hash)?, permissions, role: parse_role(role)?, at: ctx.rt.wall };
    propose_cluster(ctx, id, &Command::CreateUser(create), ClusterChange::User)
}

fn change_password(ctx: &mut Context, id: RequestId, session: &Session, user: Bytes, hash: &str) -> Outcome {
    let is_own = user == session.user.as_bytes();
    let change =
        if is_own { ClusterChange::OwnPassword(Arc::clone(&session.user)) } else { ClusterChange::User };
    let command = Command::ChangePassword { user, hash: parse_hash(hash)?, at: ctx.rt.wall };
    propose_cluster(ctx, id, &command, change)
}

/// A user who changes their own password keeps the current session. Their other sessions are revoked next.
pub(super) fn renew_session(ctx: &mut Context, id: RequestId, session: Session) -> Outcome {
    ctx.emit(InternalEvent::SessionRenewed(id.connection, session.clone()));
    ctx.rt.out.push(Action::SessionRenewed { connection: id.connection, session });
    ready(Payload::Empty)
}

pub(crate) fn delete(ctx: &mut Context, id: RequestId, user: Str) -> Outcome {
    change_access(ctx, id, AccessChange::DeleteUser { user: user.unwrap_or_default() }, ClusterChange::User)
}

/// Proposes a change that must leave an administrator. This node's own check misses a concurrent change. It is the only
/// one until the upgrade is finalized, and the only one that knows the unusable passwords.
pub(super) fn change_access(
    ctx: &mut Context,
    id: RequestId,
    change: AccessChange,
    tag: ClusterChange,
) -> Outcome {
    let cluster = ctx.meta.cluster();
    let is_finalized = cluster.version() >= Version::RELEASE_0_7;
    if !is_finalized || !ctx.unusable_hashes.is_empty() {
        cluster
            .check_keeps_administrator(&change, &ctx.unusable_hashes)
            .map_err(|refusal| cluster_error_reason(ProposalError::Refused(refusal)))?;
    }
    let command = if is_finalized { Command::ChangeAccess(change) } else { change.unchecked() };
    propose_cluster(ctx, id, &command, tag)
}

pub(crate) fn set_role(ctx: &mut Context, id: RequestId, user: Str, role: Str) -> Outcome {
    let user = user.unwrap_or_default();
    let role = parse_role(role)?;
    let at = ctx.rt.wall;
    change_access(ctx, id, AccessChange::SetRole { user, role, at }, ClusterChange::User)
}

pub(crate) fn set_permissions(ctx: &mut Context, id: RequestId, user: Str, names: &[Str]) -> Outcome {
    let user = user.unwrap_or_default();
    let permissions = parse_permissions(names)?;
    let at = ctx.rt.wall;
    change_access(ctx, id, AccessChange::SetPermissions { user, permissions, at }, ClusterChange::User)
}

pub(crate) fn unlock(ctx: &mut Context, id: RequestId, user: Str, address: Str) -> Outcome {
    let user = user.filter(|user| UserName::new(user).is_ok()).ok_or(Reason::InvalidUsername)?;
    propose_cluster(ctx, id, &Command::Unlock { user, address }, ClusterChange::Unlock)
}

pub(crate) fn change_acl(
    ctx: &mut Context,
    id: RequestId,
    command: fn(Grant) -> Command,
    acl: Acl,
) -> Outcome {
    let is_named = |operation: &GrantKind| acl.operation.as_deref() == Some(operation.name().as_bytes());
    let operation = GrantKind::ALL.into_iter().find(is_named).ok_or(Reason::InvalidOperation)?;
    let [user, pattern] = [acl.username, acl.pattern].map(Option::unwrap_or_default);
    propose_cluster(ctx, id, &command(Grant { user, operation, pattern }), ClusterChange::Plain)
}

/// The edge produced or checked this hash, so anything but a PHC string is a bug.
fn parse_hash(hash: &str) -> Result<PasswordHash, Reason> {
    PasswordHash::new(hash.as_bytes()).map_err(|_| Reason::InternalError)
}

fn parse_role(role: Option<Bytes>) -> Result<Option<Role>, Reason> {
    match role.as_deref() {
        None => Ok(None),
        Some(b"viewer") => Ok(Some(Role::Viewer)),
        Some(b"operator") => Ok(Some(Role::Operator)),
        Some(b"admin") => Ok(Some(Role::Admin)),
        Some(_) => Err(Reason::InvalidRole),
    }
}
