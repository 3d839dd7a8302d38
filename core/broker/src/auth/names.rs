//! Sessions that are made from a name alone: for dead letters, which the node writes for a user, and for questions
//! about a user's access.

use std::sync::Arc;

use super::access::session_user;
use crate::api::certificate::{Certificate, common_name};
use crate::api::session::Session;
use crate::context::Context;

/// The session in which the node acts for `user`. That of a deleted user is revoked. A name that has never had an
/// account is a principal such as `ANONYMOUS`, to which only ACL rules give permissions. A subject counts as a
/// certificate.
pub(crate) fn session_for(ctx: &Context, user: Arc<str>) -> Session {
    let cluster = ctx.meta.cluster();
    let revision = match cluster.user(&user) {
        Some(account) => account.revision.0,
        None if &*user == Session::ANONYMOUS => Session::NO_ACCOUNT,
        None if user.is_empty() || cluster.is_user_deleted(&user) => 0,
        None => Session::NO_ACCOUNT,
    };
    let certificate = other_name(ctx, &user).map(|name| Certificate { other_name: Some(name.into()) });
    Session { certificate: certificate.map(Arc::new), ..Session::new(user, revision) }
}

/// What the native and HTTP ports call the certificate whose name on the Kafka ports is `user`.
pub(super) fn other_name(ctx: &Context, user: &str) -> Option<String> {
    if ctx.rt.config.certificates_have_two_names { common_name(user) } else { None }
}

/// Whether [`session_for`] gives the session's name no more than the session itself has. A certificate without an
/// account must not borrow that of its namesake. Nor may it shed the deny rules of its subject, which cannot be
/// found from its common name.
pub(crate) fn can_act_by_name(ctx: &Context, session: &Session) -> bool {
    let by_name = session_for(ctx, session.user.clone());
    let has_same_account =
        (by_name.revision == Session::NO_ACCOUNT) == (session.revision == Session::NO_ACCOUNT);
    let is_admin = session_user(&ctx.meta, session).is_some_and(|user| user.permissions.admin);
    let lost_name = session.other_name().filter(|name| by_name.other_name() != Some(*name));
    let sheds_rules = lost_name.is_some_and(|name| ctx.meta.cluster().rules().has_own_deny_rules(name));
    has_same_account && (is_admin || !sheds_rules)
}
