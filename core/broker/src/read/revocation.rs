//! Applies a change of users or ACLs to the fetches that were authorized before it.
//!
//! Long polls fail at once. A fetch that is waiting for a disk or a peer fails when it resumes.

use std::collections::BTreeMap;

use types::limits;
use wire::Reason;

use super::Reader;
use crate::api::event::{ConnectionId, RequestId};
use crate::api::request::Fetch;
use crate::api::session::Session;
use crate::auth;
use crate::context::Context;

/// What each connection's latest fetch was authorized for. A connection runs one fetch at a time.
#[derive(Debug, Default)]
pub(crate) struct AuthorizedFetches(BTreeMap<ConnectionId, AuthorizedFetch>);

#[derive(Debug)]
struct AuthorizedFetch {
    id: RequestId,
    session: Session,
    topic: Box<[u8]>,
    group: Option<Box<[u8]>>,
    is_revoked: bool,
}

impl AuthorizedFetches {
    /// The fetch's group name must already be validated.
    pub(crate) fn insert(&mut self, id: RequestId, session: &Session, fetch: &Fetch) {
        let topic = fetch.topic.as_deref().filter(|topic| topic.len() <= limits::TOPIC_NAME_BYTES_MAX);
        let (topic, group) = (topic.unwrap_or_default().into(), fetch.group.as_deref().map(Box::from));
        let fetch = AuthorizedFetch { id, session: session.clone(), topic, group, is_revoked: false };
        self.0.insert(id.connection, fetch);
    }

    pub(crate) fn forget(&mut self, connection: ConnectionId) {
        self.0.remove(&connection);
    }
}

impl Reader {
    /// Checks every fetch again, because a grant to one user can exclude others from a group.
    pub(super) fn fail_denied_fetches(&mut self, ctx: &mut Context) {
        let fetches = self.fetches.0.values();
        let denied = fetches
            .filter(|fetch| !auth::can_consume(ctx, &fetch.session, &fetch.topic, fetch.group.as_deref()));
        for id in denied.map(|fetch| fetch.id).collect::<Vec<_>>() {
            self.fetches.0.entry(id.connection).and_modify(|fetch| fetch.is_revoked = true);
            if let Some(poll) = self.long_polls.take(id) {
                self.on_long_poll_ended(ctx, id, &poll);
                ctx.reply(id, Err(Reason::PermissionDenied));
            }
        }
    }

    pub(crate) fn has_fetched(&self, connection: ConnectionId) -> bool {
        self.fetches.0.contains_key(&connection)
    }

    pub(crate) fn is_revoked(&self, id: RequestId) -> bool {
        self.fetches.0.get(&id.connection).is_some_and(|fetch| fetch.id == id && fetch.is_revoked)
    }
}
