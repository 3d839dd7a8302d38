//! Authorization of client requests.
//!
//! Every request is checked against the current user record, so permission and ACL changes apply from the
//! next request. Authentication happens in `login` and in the server.

pub(crate) mod login;
pub(crate) mod users;

use std::sync::Arc;

use metadata::cluster::User;
pub use metadata::cluster::{Operation, Permissions, Role};
use types::TopicName;

use crate::node::Node;

/// An authenticated user. See [`Login`](crate::Login).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    pub user: Arc<str>,
    /// Revision of the user's credentials at login. The session becomes invalid when that revision changes.
    pub revision: u64,
}

impl Node {
    /// Whether the session may perform `operation` on the named topic.
    pub(crate) fn is_authorized(&self, session: &Session, operation: Operation, topic: &[u8]) -> bool {
        let Some(user) = self.session_user(session) else { return false };
        let on_all_topics = match operation {
            Operation::Produce => user.permissions.produce,
            Operation::Consume => user.permissions.consume,
        };
        let granted = || {
            let topic = TopicName::new(topic);
            topic.is_ok_and(|topic| self.ctx.meta.cluster().is_granted(&session.user, operation, &topic))
        };
        user.permissions.admin || (on_all_topics && !self.ctx.config.acl_strict) || granted()
    }

    pub(crate) fn is_admin(&self, session: &Session) -> bool {
        self.session_user(session).is_some_and(|user| user.permissions.admin)
    }

    /// Whether the session may read operator endpoints such as metrics. Administrators and users with any
    /// role may.
    pub(crate) fn is_operator(&self, session: &Session) -> bool {
        self.session_user(session).is_some_and(|user| user.permissions.admin || user.role.is_some())
    }

    /// The current user record, or `None` if the session was revoked.
    fn session_user(&self, session: &Session) -> Option<&User> {
        let user = self.ctx.meta.cluster().user(&session.user)?;
        (user.revision.0 == session.revision).then_some(user)
    }
}
