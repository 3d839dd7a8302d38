//! Authorization of client requests.
//!
//! Every request is checked against the current user record, and `revocation` applies changes to requests in
//! progress. Authentication happens in `login` and in the server.

mod groups;
pub(crate) mod login;
pub(crate) mod revocation;
pub(crate) mod users;

use std::sync::Arc;

use metadata::cluster::User;
pub use metadata::cluster::{Operation, Permissions, Role};
use types::{TopicName, WallTime};

use crate::api::action::UserInfo;
use crate::node::Node;

/// An authenticated user. See [`Login`](crate::Login).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    pub user: Arc<str>,
    /// Revision of the user's credentials at login. The session becomes invalid when that revision changes.
    pub revision: u64,
    /// Whether the user's role counts in addition to their permissions. It does over HTTP only.
    pub uses_role: bool,
}

/// A user name that may not log in from one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockedUser<'a> {
    pub user: &'a str,
    pub address: &'a str,
    pub failures: u32,
    pub until: WallTime,
}

impl Node {
    /// Whether a permission or grant allows `operation` on the named topic or consumer group.
    pub(crate) fn is_authorized(&self, session: &Session, operation: Operation, name: &[u8]) -> bool {
        let Some(user) = self.session_user(session) else { return false };
        let is_granted = |name: &str| self.ctx.meta.cluster().is_granted(&session.user, operation, name);
        let on_all_topics = match operation {
            Operation::Produce => user.permissions.produce,
            Operation::Consume => user.permissions.consume,
            Operation::Group => return user.permissions.admin || is_granted(&groups::acl_name(name)),
        };
        user.permissions.admin
            || (on_all_topics && !self.ctx.config.acl_strict)
            || TopicName::new(name).is_ok_and(|topic| is_granted(topic.as_str()))
    }

    /// Whether the session may do what `role` allows. The admin permission includes every role.
    pub(crate) fn has_role(&self, session: &Session, role: Role) -> bool {
        let user = self.session_user(session);
        user.is_some_and(|user| user.permissions.admin || (session.uses_role && user.role >= Some(role)))
    }

    /// The session's current permissions and role, or `None` if it was revoked.
    #[must_use]
    pub fn user_info(&self, session: &Session) -> Option<UserInfo> {
        let user = self.session_user(session)?;
        Some(UserInfo { name: session.user.clone(), permissions: user.permissions, role: user.role })
    }

    /// The lockouts in force, sorted by user and address.
    pub fn locked_users(&self) -> impl Iterator<Item = LockedUser<'_>> {
        self.ctx.meta.cluster().all_lockouts().filter_map(|(user, address, lockout)| {
            let until = lockout.locked_until.filter(|until| *until > self.ctx.wall)?;
            Some(LockedUser {
                user: user.as_str(),
                address: address.as_str(),
                failures: lockout.count,
                until,
            })
        })
    }

    /// The current user record, or `None` if the session was revoked.
    fn session_user(&self, session: &Session) -> Option<&User> {
        let user = self.ctx.meta.cluster().user(&session.user)?;
        (user.revision.0 == session.revision).then_some(user)
    }
}
