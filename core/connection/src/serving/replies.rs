//! Handles the replies and other events that arrive for a connection.
//!
//! Most replies are encoded for the client. Setting a password takes three steps: the node authorizes the
//! session, the driver hashes the password, and the node applies the change. No other request of the
//! connection runs between these steps.

use std::sync::Arc;

use interface::{Fetched, Reply, Request, Session};
use types::Instant;
use wire::response::{GroupRow, TopicState, TopicSummary};
use wire::{ApiKey, BatchPage, Payload, Reason, Response, features};

use super::{Connection, InputState};
use crate::Host;
use crate::in_flight::{Continuation, Slot};

/// A message for one client. `number` identifies a request, and `stream` the request that opened a stream.
#[derive(Debug)]
pub enum ClientEvent {
    Reply {
        number: u64,
        reply: Reply,
    },
    Push {
        stream: u64,
        fetched: Fetched,
    },
    StreamEnded {
        stream: u64,
        reason: Reason,
    },
    /// The user changed their own password on this connection, and this session replaces the old one.
    SessionRenewed(Session),
    /// The user was modified or deleted, so the connection must close.
    SessionRevoked,
    /// The node wants to know when it has all the batches that arrived before this time. Only for Kafka connections.
    FlushInput {
        before: Instant,
    },
    /// The node is stopping, and has given its partitions away. Only for Kafka connections.
    Redirect,
    /// Comes from the driver, and not from the node.
    PasswordHashed {
        number: u64,
        hash: Result<Arc<str>, Reason>,
    },
}

impl<H: Host> Connection<H> {
    pub fn on_event(&mut self, event: ClientEvent, now: Instant) {
        self.now = now;
        match event {
            ClientEvent::Reply { number, reply } => self.on_reply(number, reply, now),
            ClientEvent::Push { stream, fetched } => self.on_push(stream, fetched),
            ClientEvent::StreamEnded { stream, reason } => self.on_stream_ended(stream, reason),
            ClientEvent::PasswordHashed { number, hash } => self.on_password_hashed(number, hash, now),
            ClientEvent::SessionRenewed(session) => self.session.revision = session.revision,
            ClientEvent::SessionRevoked => self.revoked = true,
            ClientEvent::FlushInput { .. } | ClientEvent::Redirect => {}
        }
    }

    fn on_reply(&mut self, number: u64, mut reply: Reply, now: Instant) {
        let Some(mut slot) = self.in_flight.finish(number) else { return };
        match &mut reply {
            Reply::Fetched(fetched) => self.prepare_records(fetched),
            Reply::Ok(Payload::Topic(info)) => self.prepare_topic(&mut info.summary),
            Reply::Ok(Payload::Topics(page)) => page.topics.iter_mut().for_each(|it| self.prepare_topic(it)),
            Reply::Ok(Payload::TopicMeasures(page)) => {
                for topic in &mut page.topics {
                    self.prepare_topic(&mut topic.summary);
                }
            }
            Reply::Ok(Payload::Group(info)) if !self.has_feature(features::MEMBER_PROGRESS) => {
                info.clients.clear()
            }
            Reply::Ok(Payload::GroupProgress(progress)) if !self.has_feature(features::OFFSETS_EXPIRY) => {
                progress.headroom = progress.headroom.without_cause();
            }
            Reply::Ok(Payload::GroupRows(page)) => {
                for row in &mut page.rows {
                    self.prepare_group(row);
                }
            }
            Reply::Ok(Payload::ShareGroup(Some(group))) if !self.has_feature(features::SHARE_DETAILS) => {
                group.details = None;
                group.delayed = None;
            }
            Reply::Ok(Payload::ShareGroup(Some(group))) if !self.has_feature(features::DELAYED_RECORDS) => {
                group.delayed = None;
            }
            Reply::Ok(Payload::GroupReset { effect, .. }) if !self.has_feature(features::RESET_EFFECT) => {
                *effect = None;
            }
            Reply::Ok(Payload::Setup(setup)) if !self.has_feature(features::HELD_SPLITS) => {
                setup.extras.are_splits_held = false;
            }
            Reply::Subscribed => {
                self.streams.insert(number, slot.correlation_id, slot.operation == ApiKey::Subscribe);
                self.host.on_streaming(true);
            }
            _ => {}
        }
        match (slot.continuation.take().map(|boxed| *boxed), reply) {
            (Some(Continuation::Parse), reply) => self.on_authorized(&slot, &reply),
            (Some(Continuation::Refuse(reason)), Reply::DONE) => {
                self.respond(&slot, Reply::Failed(reason), now)
            }
            (Some(Continuation::HashPassword(change, password)), Reply::DONE) => {
                let username = bytes::Bytes::copy_from_slice(change.username());
                let slot = slot.then(Continuation::ApplyPassword(change));
                let number = self.in_flight.start_internal(slot, false);
                self.unhashed = Some(Box::new(super::Step::HashPassword { number, username, password }));
            }
            // The result, or a failed admin check.
            (_, reply) => self.respond(&slot, reply, now),
        }
    }

    /// An older client would reject the whole page for a state that it does not know.
    fn prepare_topic(&self, topic: &mut TopicSummary) {
        if topic.state == TopicState::Deleting && !self.has_feature(features::TOPIC_DELETING) {
            topic.state = TopicState::Sealed;
        }
    }

    /// Drops what an older client could not decode.
    fn prepare_group(&self, row: &mut GroupRow) {
        if !self.has_feature(features::SHARE_DETAILS) {
            row.group_type = None;
        }
        if !self.has_feature(features::OFFSETS_EXPIRY)
            && let Some(progress) = &mut row.progress
        {
            progress.headroom = progress.headroom.without_cause();
        }
    }

    /// An older client would not retry an error that it does not know.
    pub(super) fn known_reason(&self, reason: Reason) -> Reason {
        match reason {
            Reason::TopicDeleting if !self.has_feature(features::TOPIC_DELETING) => Reason::Unavailable,
            Reason::ObjectStoreUnavailable if !self.has_feature(features::OBJECT_STORE) => {
                Reason::Unavailable
            }
            Reason::ObjectUnreadable if !self.has_feature(features::OBJECT_STORE) => Reason::Storage,
            Reason::StorageFull if !self.has_feature(features::STORAGE_FULL) => Reason::Storage,
            Reason::StalePermissions if !self.has_feature(features::STALE_PERMISSIONS) => Reason::Unavailable,
            _ => reason,
        }
    }

    fn respond(&mut self, slot: &Slot<H::Change>, mut reply: Reply, now: Instant) {
        if let Reply::Failed(Reason::PermissionDenied | Reason::StalePermissions) = reply {
            self.permitted_topics.clear();
            self.may_import = false;
            self.host.on_denied(slot.bytes.max(slot.memory.amount()));
        }
        if matches!(&reply, Reply::Ok(Payload::Layout(layout)) if layout.has_unrouted_keys)
            && !self.has_feature(features::UNROUTED_KEYS)
        {
            reply = Reply::Failed(Reason::Unsupported);
        }
        if let Reply::Failed(reason) = &mut reply {
            *reason = self.known_reason(*reason);
        }
        if let Some(change) = &slot.change {
            self.host.audit(change, &self.session.user, slot.operation, &reply);
        }
        self.host.on_reply(slot.operation, &reply, now.since(slot.received_at), slot.produced.as_ref());
        // Unlike an exclusive stream, a multiplexed one gets confirmations.
        let reply = match (slot.operation, reply) {
            (ApiKey::OpenStream, Reply::Subscribed) => {
                Payload::CompressedBatches(BatchPage::default()).into()
            }
            (ApiKey::AckStream, Reply::Acked) => Reply::DONE,
            (_, reply) => reply,
        };
        if let Some(response) = reply.into_response(slot.format) {
            response.encode(slot.correlation_id, &mut self.out);
        }
    }

    /// Keeps the records' memory until they are written, and drops the fields that the client would reject as
    /// trailing bytes.
    fn prepare_records(&mut self, fetched: &mut Fetched) {
        if fetched.memory.amount() > 0 {
            fetched.memory.resize(fetched.memory.amount() + self.unsent.amount());
            self.unsent = std::mem::take(&mut fetched.memory);
        }
        if !self.has_feature(features::RECORD_IDS) {
            fetched.topic_id = None;
        }
        if !self.has_feature(features::READER_NOTICES) {
            fetched.notices = wire::response::Notices::default();
        }
    }

    fn on_password_hashed(&mut self, number: u64, hash: Result<Arc<str>, Reason>, now: Instant) {
        let Some(mut slot) = self.in_flight.finish(number) else { return };
        let Some(Continuation::ApplyPassword(change)) = slot.continuation.take().map(|boxed| *boxed) else {
            panic!("request {number} needs no hash")
        };
        match hash {
            Ok(hash) => self.submit(slot, Request::SetPassword { change, hash }),
            Err(reason) => {
                self.respond(&slot, Reply::Failed(reason), now);
                if reason.closes_connection() {
                    self.input = InputState::Closing;
                }
            }
        }
    }

    fn on_push(&mut self, number: u64, mut fetched: Fetched) {
        let Some((correlation_id, format)) = self.streams.begin_push(number) else { return };
        self.prepare_records(&mut fetched);
        self.host.on_push(&fetched);
        match fetched.into_response(format) {
            Response::Error(reason) => self.on_stream_ended(number, reason),
            push => push.encode(correlation_id, &mut self.out),
        }
    }

    fn on_stream_ended(&mut self, number: u64, reason: Reason) {
        let Some(correlation_id) = self.streams.remove(number) else { return };
        Response::Error(self.known_reason(reason)).encode(correlation_id, &mut self.out);
        if self.streams.is_exclusive() {
            self.input = InputState::Closing;
        } else if self.streams.is_empty() {
            self.host.on_streaming(false);
        }
    }
}
