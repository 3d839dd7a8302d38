//! Translates the admin operations on users and ACLs.

use std::net::IpAddr;
use std::sync::Arc;

use broker::{AclGrant, FetchFormat, Permissions, Request, Role, UserInfo, UserRequest};
use bytes::Bytes;
use types::WallTime;
use wire::request::Acl;
use wire::response::{Grant, User, UserDetails, UserDetailsPage, UserPage, UserV2};
use wire::{ApiKey, Payload, Reason, Str};

use super::Dispatch;
use crate::audit::Change;

/// A user change that is waiting for its password hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NewPassword {
    /// Creates a user.
    Create { username: Bytes, permissions: Permissions },
    /// Changes an existing user's password.
    Change { username: Bytes },
    /// Changes the password of the session's user, who has proved the current one.
    Own { username: Bytes },
}

impl NewPassword {
    pub(crate) fn username(&self) -> &[u8] {
        let (Self::Create { username, .. } | Self::Change { username } | Self::Own { username }) = self;
        username
    }

    /// Describes the change for the audit log.
    pub(crate) fn audit_change(&self) -> Change {
        match self {
            Self::Create { username, permissions } => Change::user_created(username, *permissions),
            Self::Change { username } | Self::Own { username } => Change::password_changed(username),
        }
    }

    /// Builds the core request from the finished hash.
    pub(crate) fn into_request(self, hash: Arc<str>) -> Request {
        Request::Users(match self {
            Self::Create { username, permissions } => UserRequest::Create { username, hash, permissions },
            Self::Change { username } => UserRequest::ChangePassword { username, hash },
            Self::Own { .. } => UserRequest::ChangeOwnPassword { hash },
        })
    }
}

/// Whether the operation requires an administrator regardless of its payload.
pub(super) fn requires_admin(key: ApiKey) -> bool {
    match key {
        ApiKey::CreateUser
        | ApiKey::DeleteUser
        | ApiKey::ChangePassword
        | ApiKey::ListUsers
        | ApiKey::GrantAcl
        | ApiKey::RevokeAcl
        | ApiKey::ListAcls
        | ApiKey::SetRole
        | ApiKey::SetPermissions
        | ApiKey::ImportUser
        | ApiKey::DescribeUsers
        | ApiKey::ListUsersV2
        | ApiKey::DefinePolicy
        | ApiKey::DeletePolicy
        | ApiKey::BindTopicPolicy
        | ApiKey::GetPolicy
        | ApiKey::ListPolicies
        | ApiKey::UnlockUser
        | ApiKey::ListUsersPage
        | ApiKey::ClusterStatus
        | ApiKey::ChangeNode
        | ApiKey::DescribeRing
        | ApiKey::Reshard
        | ApiKey::Rebalance
        | ApiKey::Backup
        | ApiKey::ListFlags
        | ApiKey::EnableFlag
        | ApiKey::UpgradeStatus
        | ApiKey::FinalizeUpgrade
        | ApiKey::ListSegments
        | ApiKey::Explain => true,
        ApiKey::Auth
        | ApiKey::CreateTopic
        | ApiKey::Produce
        | ApiKey::Fetch
        | ApiKey::Commit
        | ApiKey::Subscribe
        | ApiKey::StreamAck
        | ApiKey::LeaveGroup
        | ApiKey::MtlsAuth
        | ApiKey::TokenAuth
        | ApiKey::ResumeSession
        | ApiKey::Hello
        | ApiKey::ChangeOwnPassword
        | ApiKey::ListTopics
        | ApiKey::DescribeTopic
        | ApiKey::SealTopic
        | ApiKey::DeleteTopic
        | ApiKey::SplitRange
        | ApiKey::MergeRanges
        | ApiKey::ProduceBatch
        | ApiKey::FetchBatches
        | ApiKey::FetchCompressed
        | ApiKey::DescribeLayout
        | ApiKey::FetchSpan
        | ApiKey::OpenStream
        | ApiKey::AckStream
        | ApiKey::CloseStream
        | ApiKey::SeekTime
        | ApiKey::ListGroups
        | ApiKey::DescribeGroup
        | ApiKey::GroupLag
        | ApiKey::ResetGroup
        | ApiKey::CreateGroup
        | ApiKey::DeleteGroup
        | ApiKey::NewProducer
        | ApiKey::Routes
        | ApiKey::ProduceIdempotent
        | ApiKey::ProduceAfter => false,
    }
}

// The core validates names and patterns; a null one becomes empty and matches nothing. Everything else is
// validated here.

pub(super) fn create(username: Str, password: Str, permissions: &[Str]) -> Dispatch {
    let Some(permissions) = parse_permissions(permissions) else {
        return Dispatch::Refuse(Reason::InvalidPermissions);
    };
    let username = username.unwrap_or_default();
    with_password(NewPassword::Create { username, permissions }, password)
}

pub(super) fn change_password(username: Str, password: Str) -> Dispatch {
    with_password(NewPassword::Change { username: username.unwrap_or_default() }, password)
}

pub(super) fn set_permissions(username: Str, permissions: &[Str]) -> Dispatch {
    let Some(permissions) = parse_permissions(permissions) else {
        return Dispatch::Refuse(Reason::InvalidPermissions);
    };
    to_core(UserRequest::SetPermissions { username: username.unwrap_or_default(), permissions })
}

pub(super) fn import(username: Str, hash: Str, role: Str, permissions: &[Str]) -> Dispatch {
    let Some(permissions) = parse_permissions(permissions) else {
        return Dispatch::Refuse(Reason::InvalidPermissions);
    };
    let Some(hash) = hash.as_deref().and_then(crate::identity::importable_hash) else {
        return Dispatch::Refuse(Reason::InvalidPassword);
    };
    to_core(UserRequest::Import {
        username: username.unwrap_or_default(),
        hash: hash.into(),
        permissions,
        role,
    })
}

pub(super) fn describe(from: Str, max: u32) -> Dispatch {
    to_core(UserRequest::Describe { from: from.unwrap_or_default(), max })
}

pub(super) fn delete(username: Str) -> Dispatch {
    to_core(UserRequest::Delete { username: username.unwrap_or_default() })
}

pub(super) fn list() -> Dispatch {
    to_core(UserRequest::List)
}

pub(super) fn list_roles() -> Dispatch {
    to_core(UserRequest::ListRoles)
}

pub(super) fn list_page(after: Str, max: u32) -> Dispatch {
    to_core(UserRequest::ListPage { after, max })
}

pub(super) fn set_role(username: Str, role: Str) -> Dispatch {
    to_core(UserRequest::SetRole { username: username.unwrap_or_default(), role })
}

/// Canonicalizes the address, because failed logins are keyed by that form.
pub(super) fn unlock(username: Str, address: Str) -> Dispatch {
    let parse = |address: Bytes| std::str::from_utf8(&address).ok()?.parse::<IpAddr>().ok();
    match address.map(|address| parse(address).ok_or(Reason::MalformedRequest)).transpose() {
        Ok(address) => {
            let address = address.map(|address| address.to_canonical().to_string().into());
            to_core(UserRequest::Unlock { username: username.unwrap_or_default(), address })
        }
        Err(reason) => Dispatch::Refuse(reason),
    }
}

pub(super) fn grant(acl: Acl) -> Dispatch {
    to_core(UserRequest::Grant(acl_grant(acl)))
}

pub(super) fn revoke(acl: Acl) -> Dispatch {
    to_core(UserRequest::Revoke(acl_grant(acl)))
}

pub(super) fn list_grants(username: Str) -> Dispatch {
    to_core(UserRequest::ListGrants { username: username.unwrap_or_default() })
}

fn to_core(users: UserRequest) -> Dispatch {
    Dispatch::Core(Request::Users(users), FetchFormat::Records)
}

fn with_password(change: NewPassword, password: Str) -> Dispatch {
    match password {
        Some(password) => Dispatch::HashPassword(change, password),
        None => Dispatch::Refuse(Reason::InvalidPassword),
    }
}

fn acl_grant(acl: Acl) -> AclGrant {
    AclGrant {
        username: acl.username.unwrap_or_default(),
        operation: acl.operation.unwrap_or_default(),
        pattern: acl.pattern.unwrap_or_default(),
    }
}

fn parse_permissions(list: &[Str]) -> Option<Permissions> {
    let mut permissions = Permissions::default();
    for permission in list {
        match permission.as_deref()? {
            b"admin" => permissions.admin = true,
            b"produce" => permissions.produce = true,
            b"consume" => permissions.consume = true,
            _ => return None,
        }
    }
    Some(permissions)
}

pub(super) fn users(users: Vec<UserInfo>) -> Payload {
    let user = |user: UserInfo| User {
        username: Some(Bytes::copy_from_slice(user.name.as_bytes())),
        permissions: permission_names(user.permissions),
    };
    Payload::Users(users.into_iter().map(user).collect())
}

pub(super) fn users_and_roles(users: Vec<UserInfo>) -> Payload {
    Payload::UsersV2(users.into_iter().map(with_role).collect())
}

pub(super) fn user_page(users: Vec<UserInfo>, more: bool) -> Payload {
    Payload::UserPage(UserPage { users: users.into_iter().map(with_role).collect(), more })
}

pub(super) fn details(
    users: Vec<(UserInfo, WallTime, WallTime)>,
    next: Option<Arc<str>>,
    acl_strict: bool,
) -> Payload {
    let details = |(user, WallTime(created_at), WallTime(updated_at))| UserDetails {
        user: with_role(user),
        created_at,
        updated_at,
    };
    let next = next.map(|name| Bytes::copy_from_slice(name.as_bytes()));
    Payload::UserDetails(UserDetailsPage {
        users: users.into_iter().map(details).collect(),
        next,
        acl_strict,
    })
}

pub(crate) fn role_name(role: Role) -> &'static str {
    match role {
        Role::Viewer => "viewer",
        Role::Operator => "operator",
        Role::Admin => "admin",
    }
}

pub(crate) fn with_role(user: UserInfo) -> UserV2 {
    UserV2 {
        username: Some(Bytes::copy_from_slice(user.name.as_bytes())),
        role: user.role.map(|value| Bytes::from_static(role_name(value).as_bytes())),
        permissions: permission_names(user.permissions),
    }
}

fn permission_names(permissions: Permissions) -> Vec<Str> {
    let Permissions { admin, produce, consume } = permissions;
    let all = [("admin", admin), ("produce", produce), ("consume", consume)];
    let granted = all.into_iter().filter(|(_, granted)| *granted);
    granted.map(|(name, _)| Some(Bytes::from_static(name.as_bytes()))).collect()
}

pub(super) fn grants(grants: Vec<(&'static str, String)>) -> Payload {
    let grant = |(operation, pattern): (&'static str, String)| Grant {
        operation: Some(Bytes::from_static(operation.as_bytes())),
        pattern: Some(pattern.into()),
    };
    Payload::Grants(grants.into_iter().map(grant).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_three_permission_names_parse() {
        let parse = |names: &[&'static str]| {
            let names: Vec<Str> =
                names.iter().map(|name| Some(Bytes::from_static(name.as_bytes()))).collect();
            parse_permissions(&names)
        };
        let both = Permissions { produce: true, consume: true, ..Permissions::default() };
        assert_eq!(parse(&["produce", "consume", "produce"]), Some(both));
        assert_eq!(parse(&[]), Some(Permissions::default()));
        assert_eq!(parse(&["admin", "root"]), None);
        assert_eq!(parse(&["Admin"]), None);
        assert_eq!(parse_permissions(&[None]), None);
        assert_eq!(permission_names(both), [Some("produce".into()), Some("consume".into())]);
    }

    #[test]
    fn validation_errors_go_through_the_admin_check() {
        let create = |password: Option<&'static str>, permission: &'static str| {
            create(Some("u".into()), password.map(Bytes::from), &[Some(permission.into())])
        };
        assert!(matches!(create(Some("p"), "admin"), Dispatch::HashPassword(NewPassword::Create { .. }, _)));
        assert!(matches!(create(Some("p"), "x"), Dispatch::Refuse(Reason::InvalidPermissions)));
        assert!(matches!(create(None, "admin"), Dispatch::Refuse(Reason::InvalidPassword)));
    }

    #[test]
    fn unlock_address_is_canonicalized() {
        let unlock = |address: Option<&'static str>| unlock(Some("u".into()), address.map(Bytes::from));
        for (input, canonical) in [("::ffff:192.0.2.7", "192.0.2.7"), ("2001:DB8::1", "2001:db8::1")] {
            let Dispatch::Core(Request::Users(UserRequest::Unlock { address, .. }), _) = unlock(Some(input))
            else {
                panic!("{input}")
            };
            assert_eq!(address.as_deref(), Some(canonical));
        }
        assert!(matches!(unlock(Some("somewhere")), Dispatch::Refuse(Reason::MalformedRequest)));
        assert!(matches!(
            unlock(None),
            Dispatch::Core(Request::Users(UserRequest::Unlock { address: None, .. }), _)
        ));
    }
}
