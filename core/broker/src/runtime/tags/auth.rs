//! What `auth` waits for.

use std::sync::Arc;

use crate::api::event::RequestId;
use crate::api::session::{Session, Subject};

#[derive(Debug)]
pub(crate) enum AuthProposal {
    /// Creates this seed user at startup.
    Seed(Arc<str>),
    /// A step of `Login::Reinstate`.
    Reinstate(RequestId),
    LoginFailed {
        id: RequestId,
        user: Arc<str>,
        address: Arc<str>,
    },
    /// Creates the subject's account or changes its role.
    Provision(RequestId, Box<Subject>),
    /// Resets the failure count after a successful login.
    LoggedIn {
        id: RequestId,
        session: Session,
    },
}
