//! Applies a change of users or ACLs to the fetches that were authorized before it.
//!
//! Long polls fail at once. A fetch that is waiting for a disk or a peer fails when it resumes.

use types::cursor::SpanPosition;
use types::{Instant, limits};
use wire::Reason;

use super::start::wait_time;
use super::{ActiveFetch, Fetches, Pending};
use crate::api::event::RequestId;
use crate::api::request::Fetch;
use crate::api::session::Session;
use crate::auth;
use crate::context::Context;
use crate::native::consume::Deps;
use crate::runtime::InternalEvent;

#[derive(Debug)]
pub(super) struct AuthorizedFetch {
    id: RequestId,
    pub(super) session: Session,
    topic: Box<[u8]>,
    group: Option<Box<[u8]>>,
    is_revoked: bool,
    /// The position that filled the connection's last page.
    pub(super) filled_by: Option<SpanPosition>,
    /// Whether the location failed the connection's previous fetch.
    pub(super) knows_stall: bool,
}

impl Fetches {
    /// Notes what a fetch was authorized for, and returns its deadline. Its group name must be valid.
    pub(crate) fn register(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        session: &Session,
        request: &Fetch,
    ) -> Instant {
        let topic = request.topic.as_deref().filter(|topic| topic.len() <= limits::TOPIC_NAME_BYTES_MAX);
        let topic = topic.unwrap_or_default().into();
        let group = request.group.as_deref().map(Box::from);
        let previous = self.authorized.get(&id.connection);
        let (filled_by, knows_stall) = previous.map_or((None, false), |it| (it.filled_by, it.knows_stall));
        let session = session.clone();
        let fetch = AuthorizedFetch { id, session, topic, group, is_revoked: false, filled_by, knows_stall };
        if self.authorized.insert(id.connection, fetch).is_none() {
            ctx.emit(InternalEvent::FirstFetch(id.connection));
        }
        ctx.rt.now.plus(wait_time(request))
    }

    /// Checks every fetch again, because a grant to one user can exclude others from a group. Returns the failed
    /// ones that were waiting for new records.
    pub(crate) fn fail_denied(&mut self, deps: &mut Deps<'_>) -> Vec<ActiveFetch> {
        let fetches = self.authorized.values();
        let denied =
            fetches.filter(|it| !auth::can_consume(deps.ctx, &it.session, &it.topic, it.group.as_deref()));
        let mut polls = Vec::new();
        for id in denied.map(|fetch| fetch.id).collect::<Vec<_>>() {
            self.authorized.entry(id.connection).and_modify(|fetch| fetch.is_revoked = true);
            if matches!(self.pending.get(&id), Some(Pending::NoTopic(_) | Pending::Polling(_))) {
                polls.extend(self.cancel(deps, id));
                deps.ctx.reply(id, Err(Reason::PermissionDenied));
            }
        }
        polls
    }

    pub(crate) fn is_revoked(&self, id: RequestId) -> bool {
        self.authorized.get(&id.connection).is_some_and(|fetch| fetch.id == id && fetch.is_revoked)
    }
}
