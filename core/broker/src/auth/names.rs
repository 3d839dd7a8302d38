//! Sessions that are made from a name alone: for dead letters, which the node writes for a user, and for questions
//! about a user's access.

use std::sync::Arc;

use types::acl::ResourceType;

use crate::api::certificate::{Certificate, common_name};
use crate::api::session::Session;
use crate::context::Context;

/// The session in which the node acts for `user`. That of a deleted user is revoked. A name that has never had an
/// account is a principal to which only ACL rules give permissions. A subject counts as a certificate.
pub(super) fn session_for(ctx: &Context, user: Arc<str>) -> Session {
    if &*user == Session::ANONYMOUS {
        return anonymous_session(ctx);
    }
    let cluster = ctx.meta.cluster();
    let revision = match cluster.user(&user) {
        Some(account) => account.revision.0,
        None if user.is_empty() || cluster.is_user_deleted(&user) => 0,
        None => Session::NO_ACCOUNT,
    };
    let certificate = other_name(ctx, &user).map(|name| Certificate { other_name: Some(name.into()) });
    Session { certificate: certificate.map(Arc::new), ..Session::new(user, revision) }
}

/// The session of a client that does not log in. Anybody who reaches the port can have it, so only development mode
/// lends it the account of that name.
pub(super) fn anonymous_session(ctx: &Context) -> Session {
    let namesake = ctx.meta.cluster().user(Session::ANONYMOUS);
    let account = namesake.filter(|_| ctx.rt.config.kafka.anonymous.uses_namesake());
    Session::new(Session::ANONYMOUS.into(), account.map_or(Session::NO_ACCOUNT, |account| account.revision.0))
}

/// The second name of the certificate whose subject is `user`.
fn other_name(ctx: &Context, user: &str) -> Option<String> {
    if ctx.rt.config.certificates_have_two_names { common_name(user) } else { None }
}

/// The subjects that have this common name, among those that a rule for this type of resource names.
pub(super) fn subjects_of<'a>(
    ctx: &'a Context,
    name: &'a str,
    kind: ResourceType,
) -> impl Iterator<Item = &'a str> {
    let users = ctx.meta.cluster().rules().users(kind);
    users.filter(move |user| other_name(ctx, user).as_deref() == Some(name))
}
