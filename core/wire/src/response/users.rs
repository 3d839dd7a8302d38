//! Responses that list users and ACL entries.

use bytes::{BufMut, BytesMut};
use types::codec::{Error, Reader, Writer};

use crate::Str;
use crate::request::decode_strings;

/// Minimum encoded user: a null name and no permissions.
const USER_BYTES_MIN: usize = 1 + 4;
/// Minimum encoded `UserV2`, which adds a null role.
const USER_V2_BYTES_MIN: usize = USER_BYTES_MIN + 1;
/// Minimum encoded ACL entry: two nulls.
const GRANT_BYTES_MIN: usize = 2;

/// An entry of a `list_users` response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    pub username: Str,
    pub permissions: Vec<Str>,
}

/// An entry of a `list_users_v2` or `list_users_page` response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserV2 {
    pub username: Str,
    /// The operator role; null if the user has none.
    pub role: Str,
    pub permissions: Vec<Str>,
}

/// One page of users.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserPage {
    /// Sorted bytewise by name.
    pub users: Vec<UserV2>,
    /// Whether another page follows.
    pub more: bool,
}

impl UserPage {
    pub(super) fn decode(reader: &mut Reader) -> Result<Self, Error> {
        Ok(Self { users: decode_v2(reader)?, more: reader.bool()? })
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        encode_v2(&self.users, out);
        out.put_bool(self.more);
    }
}

/// An entry of a `describe_users` response. Times are Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserDetails {
    pub user: UserV2,
    pub created_at: u64,
    /// The last change of password, permissions or role.
    pub updated_at: u64,
}

/// A `describe_users` response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UserDetailsPage {
    /// Sorted bytewise by name.
    pub users: Vec<UserDetails>,
    /// The `from` of the next page; null on the last page.
    pub next: Str,
    /// Whether this broker ignores the global `produce` and `consume` permissions.
    pub acl_strict: bool,
}

impl UserDetailsPage {
    pub(super) fn decode(reader: &mut Reader) -> Result<Self, Error> {
        let mut users = Vec::new();
        for _ in 0..reader.count(USER_V2_BYTES_MIN + 2 * 8)? {
            let (username, role) = (reader.opt_blob()?, reader.opt_blob()?);
            let user = UserV2 { username, role, permissions: decode_strings(reader)? };
            users.push(UserDetails { user, created_at: reader.u64()?, updated_at: reader.u64()? });
        }
        Ok(Self { users, next: reader.opt_blob()?, acl_strict: reader.bool()? })
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        out.put_count(self.users.len());
        for UserDetails { user, created_at, updated_at } in &self.users {
            out.put_opt_blob(user.username.as_deref());
            out.put_opt_blob(user.role.as_deref());
            put_permissions(&user.permissions, out);
            out.put_u64(*created_at);
            out.put_u64(*updated_at);
        }
        out.put_opt_blob(self.next.as_deref());
        out.put_bool(self.acl_strict);
    }
}

/// An entry of a `list_acls` response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// `produce`, `consume` or `group`.
    pub operation: Str,
    /// The pattern of topic or group names.
    pub pattern: Str,
}

pub(super) fn decode(reader: &mut Reader) -> Result<Vec<User>, Error> {
    let mut users = Vec::new();
    for _ in 0..reader.count(USER_BYTES_MIN)? {
        users.push(User { username: reader.opt_blob()?, permissions: decode_strings(reader)? });
    }
    Ok(users)
}

pub(super) fn decode_v2(reader: &mut Reader) -> Result<Vec<UserV2>, Error> {
    let mut users = Vec::new();
    for _ in 0..reader.count(USER_V2_BYTES_MIN)? {
        let (username, role) = (reader.opt_blob()?, reader.opt_blob()?);
        users.push(UserV2 { username, role, permissions: decode_strings(reader)? });
    }
    Ok(users)
}

pub(super) fn decode_grants(reader: &mut Reader) -> Result<Vec<Grant>, Error> {
    let mut grants = Vec::new();
    for _ in 0..reader.count(GRANT_BYTES_MIN)? {
        grants.push(Grant { operation: reader.opt_blob()?, pattern: reader.opt_blob()? });
    }
    Ok(grants)
}

pub(super) fn encode(users: &[User], out: &mut BytesMut) {
    out.put_count(users.len());
    for user in users {
        out.put_opt_blob(user.username.as_deref());
        put_permissions(&user.permissions, out);
    }
}

pub(super) fn encode_v2(users: &[UserV2], out: &mut BytesMut) {
    out.put_count(users.len());
    for user in users {
        out.put_opt_blob(user.username.as_deref());
        out.put_opt_blob(user.role.as_deref());
        put_permissions(&user.permissions, out);
    }
}

fn put_permissions(permissions: &[Str], out: &mut BytesMut) {
    out.put_count(permissions.len());
    permissions.iter().for_each(|permission| out.put_opt_blob(permission.as_deref()));
}

pub(super) fn encode_grants(grants: &[Grant], out: &mut BytesMut) {
    out.put_count(grants.len());
    for grant in grants {
        out.put_opt_blob(grant.operation.as_deref());
        out.put_opt_blob(grant.pattern.as_deref());
    }
}
