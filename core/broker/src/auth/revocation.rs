//! Applies a change of users or ACLs to the consumers that were authorized before it.
//!
//! Streams end, long polls fail and members leave their groups. A fetch that is waiting for a disk or a peer
//! fails when it resumes, without returning records.

use std::collections::BTreeMap;

use bytes::Bytes;
use types::limits;
use wire::Reason;

use super::Session;
use crate::api::action::Reply;
use crate::api::event::{ConnectionId, Fetch, Membership, RequestId};
use crate::node::Node;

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

    pub(crate) fn has_fetched(&self, connection: ConnectionId) -> bool {
        self.0.contains_key(&connection)
    }

    pub(crate) fn is_revoked(&self, id: RequestId) -> bool {
        self.0.get(&id.connection).is_some_and(|fetch| fetch.id == id && fetch.is_revoked)
    }
}

impl Node {
    /// Checks every consumer on this node again. A grant to one user can exclude others from a group, so the
    /// check is not limited to the user that changed.
    pub(super) fn reauthorize_consumers(&mut self) {
        if self.is_serving() {
            self.end_denied_streams();
            self.fail_denied_fetches();
            self.remove_denied_members();
        }
    }

    fn fail_denied_fetches(&mut self) {
        let fetches = self.reads.fetches.0.values();
        let denied =
            fetches.filter(|fetch| !self.can_consume(&fetch.session, &fetch.topic, fetch.group.as_deref()));
        for id in denied.map(|fetch| fetch.id).collect::<Vec<_>>() {
            self.reads.fetches.0.entry(id.connection).and_modify(|fetch| fetch.is_revoked = true);
            if let Some(poll) = self.long_polls.take(id) {
                self.on_long_poll_ended(&poll);
                self.ctx.reply(id, Reply::Failed(Reason::PermissionDenied));
            }
        }
    }

    /// Otherwise their ranges would go unread until the session timeout.
    fn remove_denied_members(&mut self) {
        let members = self.reads.consumers.members(self.ctx.now);
        let denied =
            members.filter(|([topic, group, _], session)| !self.can_consume(session, topic, Some(group)));
        for names in denied.map(|(names, _)| names.clone()).collect::<Vec<_>>() {
            self.reads.consumers.remove_member(&names);
            let [topic, group, member] = names.map(|name| Some(Bytes::from(name)));
            if let Some((key, member)) = self.resolve_membership(&Membership { topic, group, member }) {
                self.leave_unless_waiting(&key, &member);
            }
        }
    }
}
