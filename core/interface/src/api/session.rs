//! Sessions, and the permissions and roles of their users.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
pub use metadata::cluster::{Permissions, Role, StoredHash, UserName};
use types::WallTime;
pub use types::acl::{Operation, Resource};
use types::codec::{self, Codec, Reader, Writer};
use wire::response::UserV2;
use wire::{Reason, Str};

use super::certificate::Certificate;

/// An authenticated user. See [`Login`](crate::Login).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    pub user: Arc<str>,
    /// Revision of the user's credentials at login. A later one ends the session, unless Kafka's API has only
    /// replaced a credential that it made.
    pub revision: u64,
    /// Where the request came from, which the hosts of ACL rules are compared with.
    pub address: Option<IpAddr>,
    /// Selects quotas: a Kafka request's client id, or the name in a native client's `hello`.
    pub client_id: Arc<str>,
    /// Whether the request has no way to be refused for the quota on mutations, so that its client pauses afterwards.
    pub may_overdraw: bool,
    /// Set if the client logged in with one.
    pub certificate: Option<Arc<Certificate>>,
    /// Whether every node can decode the certificate's other name. The node sets this for each request.
    pub may_send_other_name: bool,
}

impl Session {
    /// The revision of a principal that uses no account. Only ACLs give it rights, and no change of a user revokes it.
    pub const NO_ACCOUNT: u64 = u64::MAX;
    /// What Kafka calls a client that does not log in.
    pub const ANONYMOUS: &'static str = types::acl::ANONYMOUS;

    #[must_use]
    pub fn new(user: Arc<str>, revision: u64) -> Self {
        Self {
            user,
            revision,
            address: None,
            client_id: Arc::default(),
            may_overdraw: false,
            certificate: None,
            may_send_other_name: false,
        }
    }

    /// The name that the session's certificate has on the other ports. Only deny rules apply under it.
    #[must_use]
    pub fn other_name(&self) -> Option<&str> {
        self.certificate.as_ref()?.other_name.as_deref()
    }

    /// The user's name, and then any [other name](Self::other_name).
    pub fn names(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&*self.user).chain(self.other_name())
    }

    /// Whose quotas apply.
    #[must_use]
    pub fn client(&self) -> types::quota::Client {
        types::quota::Client { user: self.user.clone(), id: self.client_id.clone() }
    }
}

/// Precedes the other name in the encoding of a session. No user name contains it.
const NAME_SEPARATOR: char = '\n';

/// What another node needs to authorize the session: `names:blob revision:u64 address`. From machine version 6 on,
/// the user's name may be followed by the certificate's other name.
impl Codec for Session {
    const BYTES_MIN: usize = String::BYTES_MIN + u64::BYTES_MIN + Option::<IpAddr>::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        match self.other_name().filter(|_| self.may_send_other_name) {
            Some(other_name) => format!("{}{NAME_SEPARATOR}{other_name}", self.user).encode_to(out),
            None => self.user.encode_to(out),
        }
        self.revision.encode_to(out);
        self.address.encode_to(out);
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Self> {
        let names: Arc<str> = reader.read()?;
        let mut session = Self::new(names.clone(), reader.read()?);
        session.address = reader.read()?;
        if let Some((user, other_name)) = names.split_once(NAME_SEPARATOR) {
            session.user = user.into();
            session.certificate = Some(Arc::new(Certificate { other_name: Some(other_name.into()) }));
            session.may_send_other_name = true;
        }
        Ok(session)
    }
}

/// A person whom the single sign-on provider vouches for.
#[derive(Clone, Debug)]
pub struct Subject {
    pub username: Arc<str>,
    /// Identifies the person at the provider for good, which the name may not. In base64url.
    pub id: String,
    /// The role that the provider's claims map to.
    pub role: Option<Role>,
    /// Whether the operator lets the provider log in as a local user of this name.
    pub may_be_local: bool,
}

impl Subject {
    /// An account that single sign-on created has this and the subject's id in place of a password hash.
    pub const HASH_PREFIX: &'static str = metadata::cluster::scram::SIGN_ON_PREFIX;
}

/// A user name that may not log in from one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockedUser<'a> {
    pub user: &'a str,
    pub address: &'a str,
    pub failures: u32,
    pub until: WallTime,
}

/// What a user may do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserInfo {
    pub name: Arc<str>,
    /// Permissions that apply to all topics.
    pub permissions: Permissions,
    /// Role for operator endpoints such as metrics.
    pub role: Option<Role>,
    /// False for an account that single sign-on created.
    pub has_password: bool,
}

impl UserInfo {
    #[must_use]
    pub fn to_wire(&self) -> UserV2 {
        UserV2 {
            username: Some(Bytes::copy_from_slice(self.name.as_bytes())),
            role: self.role.map(|role| role_name(role).into()),
            permissions: permission_names(self.permissions),
        }
    }
}

#[must_use]
pub fn role_name(role: Role) -> &'static str {
    match role {
        Role::Viewer => "viewer",
        Role::Operator => "operator",
        Role::Admin => "admin",
    }
}

pub fn parse_permissions(names: &[Str]) -> Result<Permissions, Reason> {
    let mut permissions = Permissions::default();
    for name in names {
        match name.as_deref() {
            Some(b"admin") => permissions.admin = true,
            Some(b"produce") => permissions.produce = true,
            Some(b"consume") => permissions.consume = true,
            _ => return Err(Reason::InvalidPermissions),
        }
    }
    Ok(permissions)
}

#[must_use]
pub fn permission_names(permissions: Permissions) -> Vec<Str> {
    let Permissions { admin, produce, consume } = permissions;
    let all = [("admin", admin), ("produce", produce), ("consume", consume)];
    let granted = all.into_iter().filter(|(_, granted)| *granted);
    granted.map(|(name, _)| Some(Bytes::from_static(name.as_bytes()))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_name_reaches_only_the_nodes_that_can_decode_it() {
        let mut session = Session::new("a".into(), 7);
        session.certificate = Some(Arc::new(Certificate { other_name: Some("CN=a".into()) }));
        assert_eq!(&session.to_bytes()[..], b"\0\0\0\x01a\0\0\0\0\0\0\0\x07\0", "as in release 0.5");
        session.may_send_other_name = true;
        assert_eq!(&session.to_bytes()[..], b"\0\0\0\x06a\nCN=a\0\0\0\0\0\0\0\x07\0");
        assert_eq!(Session::from_bytes(session.to_bytes()).ok(), Some(session));
    }

    #[test]
    fn only_the_three_permission_names_parse() {
        let parse = |names: &[&'static str]| {
            let names: Vec<Str> =
                names.iter().map(|name| Some(Bytes::from_static(name.as_bytes()))).collect();
            parse_permissions(&names).ok()
        };
        let both = Permissions { produce: true, consume: true, ..Permissions::default() };
        assert_eq!(parse(&["produce", "consume", "produce"]), Some(both));
        assert_eq!(parse(&[]), Some(Permissions::default()));
        assert_eq!(parse(&["admin", "root"]), None);
        assert_eq!(parse(&["Admin"]), None);
        assert_eq!(parse_permissions(&[None]), Err(Reason::InvalidPermissions));
        assert_eq!(permission_names(both), [Some("produce".into()), Some("consume".into())]);
    }
}
