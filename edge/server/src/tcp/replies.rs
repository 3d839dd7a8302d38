//! Handles the replies and other events that arrive for a connection.
//!
//! Most replies are encoded and sent to the client. Setting a password takes three steps: the core authorizes
//! the session, the hashing pool hashes the password, and the core applies the change. No other request of
//! the connection runs between these steps.

use std::sync::Arc;

use broker::{FetchFormat, Fetched, Reply};
use bytes::Bytes;
use wire::{ApiKey, BatchPage, Payload, Reason, Response};

use super::connection::{Connection, InputState};
use super::in_flight::{Continuation, Slot};
use super::translate::{self, NewPassword};
use crate::audit::Change;
use crate::core_client::{ClientEvent, CoreClient};
use crate::identity::{LoginLimit, Overloaded, PasswordChange};
use crate::inbox::Handle;
use crate::metrics::ConnectionState;

/// The client request that a response belongs to.
#[derive(Clone, Copy)]
struct ReplyTarget {
    correlation_id: u32,
    operation: ApiKey,
}

impl Connection<'_> {
    pub(super) fn on_client_event(&mut self, mut client_event: ClientEvent) {
        if let ClientEvent::Reply { reply: Reply::Fetched(fetched), .. } | ClientEvent::Push { fetched, .. } =
            &mut client_event
        {
            if fetched.memory.amount() > 0 {
                fetched.memory.resize(fetched.memory.amount() + self.unsent.amount());
                self.unsent = std::mem::take(&mut fetched.memory);
            }
            if self.features & wire::features::LOSS_REPORTING == 0 {
                // A client without this feature would reject the extra field as trailing bytes.
                fetched.lost = 0;
            }
            if self.features & wire::features::READER_NOTICES == 0 {
                fetched.notices = wire::response::Notices::default();
            }
        }
        if let ClientEvent::Reply { reply: Reply::Failed(reason @ Reason::StorageFull), .. } =
            &mut client_event
            && self.features & wire::features::STORAGE_FULL == 0
        {
            // An older client would not retry an error that it does not know.
            *reason = Reason::Storage;
        }
        match client_event {
            ClientEvent::Reply { number, reply } => self.on_reply(number, reply),
            ClientEvent::Push { stream, fetched } => self.on_push(stream, fetched),
            ClientEvent::StreamEnded { stream, reason } => self.on_stream_ended(stream, reason),
            ClientEvent::PasswordHashed { number, hash } => self.on_password_hashed(number, hash),
            ClientEvent::SessionRenewed(session) => self.session = session,
            ClientEvent::SessionRevoked => self.revoked = true,
        }
    }

    fn on_reply(&mut self, number: u64, reply: Reply) {
        let Some(slot) = self.in_flight.finish(number) else { return };
        let Slot { correlation_id, operation, received_at, bytes, memory, produced, continuation, change } =
            slot;
        let target = ReplyTarget { correlation_id, operation };
        match (continuation, reply) {
            (Continuation::Refuse(reason), Reply::Done) => {
                self.audit_refusal(change.as_deref(), operation, reason);
                self.refuse(target, reason);
            }
            (Continuation::HashPassword(pending, password), Reply::Done) => {
                let continuation = Continuation::ApplyPassword(pending);
                self.start_hashing(
                    Slot {
                        correlation_id,
                        operation,
                        received_at,
                        bytes,
                        memory,
                        produced,
                        continuation,
                        change,
                    },
                    password,
                );
            }
            // Anything else goes to the client: the result, or a failed admin check.
            (continuation, reply) => {
                if let Some(change) = change {
                    change.log_reply(&self.session.user, self.client, operation.name(), &reply);
                }
                let metrics = &self.shared.metrics;
                metrics.record_reply(operation, &reply, self.now.duration_since(received_at));
                if let (Reply::Stored(count), Some(produced)) = (&reply, &produced) {
                    metrics.record_produced(produced, *count);
                } else if let (Continuation::OpenStream, Reply::Subscribed) = (&continuation, &reply) {
                    self.on_stream_opened(number, target);
                } else if let (ApiKey::AckStream, Reply::Acked) = (operation, &reply) {
                    Response::Ok(Payload::Empty).encode(correlation_id, &mut self.out);
                }
                let form =
                    if let Continuation::Respond(form) = continuation { form } else { FetchFormat::Records };
                if let Some(response) = translate::response(reply, form) {
                    response.encode(correlation_id, &mut self.out);
                }
            }
        }
    }

    fn audit_refusal(&self, change: Option<&Change>, operation: ApiKey, reason: Reason) {
        if let Some(change) = change {
            change.log_refusal(&self.session.user, self.client, operation.name(), reason);
        }
    }

    fn refuse(&mut self, target: ReplyTarget, reason: Reason) {
        self.shared.metrics.record_refusal(target.operation, reason);
        Response::Error(reason).encode(target.correlation_id, &mut self.out);
    }

    fn start_hashing(&mut self, slot: Slot, password: Bytes) {
        let target = ReplyTarget { correlation_id: slot.correlation_id, operation: slot.operation };
        let inbox = self.core_client.inbox.handle();
        let number = self.in_flight.start_exclusive(slot);
        let submitted = self.shared.auth.pool.hash(password, move |hash| send_hash(&inbox, number, hash));
        if submitted == Err(Overloaded) {
            let change = self.in_flight.finish(number).and_then(|slot| slot.change);
            self.audit_refusal(change.as_deref(), target.operation, Reason::Overloaded);
            self.refuse(target, Reason::Overloaded);
        }
    }

    /// Uses a task, so that the connection's streams continue and a wrong guess counts even after a disconnect.
    pub(super) fn start_own_password_change(&mut self, slot: Slot, change: PasswordChange) {
        let (inbox, number) = (self.core_client.inbox.handle(), self.in_flight.start_exclusive(slot));
        let (auth, core) = (self.shared.auth.clone(), self.shared.core.clone());
        let (user, client) = (self.session.user.clone(), self.client);
        tokio::spawn(async move {
            let limit = LoginLimit { limiter: auth.login_limiter.as_ref() };
            let hash = match CoreClient::open(&core, 1).await {
                Some(core) => change.verify_and_hash(&auth, core, &user, client, limit).await,
                None => Err(Reason::ServerShutdown),
            };
            inbox.try_send(ClientEvent::PasswordHashed { number, hash });
        });
    }

    fn on_password_hashed(&mut self, number: u64, hash: Result<Arc<str>, Reason>) {
        let Some(slot) = self.in_flight.finish(number) else { return };
        let target = ReplyTarget { correlation_id: slot.correlation_id, operation: slot.operation };
        match (slot.continuation, hash) {
            (Continuation::ApplyPassword(pending), Ok(hash)) => {
                let continuation = Continuation::Respond(FetchFormat::Records);
                self.submit(Slot { continuation, ..slot }, NewPassword::into_request(pending, hash));
            }
            (_, hash) => {
                let reason = hash.err().unwrap_or(Reason::InternalError);
                self.audit_refusal(slot.change.as_deref(), target.operation, reason);
                self.refuse(target, reason);
                if reason.closes_connection() {
                    self.input = InputState::Closing;
                }
            }
        }
    }

    fn on_stream_opened(&mut self, number: u64, target: ReplyTarget) {
        let exclusive = target.operation == ApiKey::Subscribe;
        self.streams.insert(number, target.correlation_id, exclusive);
        self.state_gauge = self.shared.metrics.track_connection(ConnectionState::Streaming);
        if !exclusive {
            Response::Ok(Payload::CompressedBatches(BatchPage::default()))
                .encode(target.correlation_id, &mut self.out);
        }
    }

    fn on_push(&mut self, number: u64, fetched: Fetched) {
        let Some((correlation_id, form)) = self.streams.begin_push(number) else { return };
        self.shared.metrics.record_consumed(&fetched);
        match translate::fetch_response(fetched, form) {
            Response::Error(reason) => self.on_stream_ended(number, reason),
            push @ (Response::Ok(_) | Response::UnknownError(_)) => {
                push.encode(correlation_id, &mut self.out)
            }
        }
    }

    fn on_stream_ended(&mut self, number: u64, reason: Reason) {
        let Some(correlation_id) = self.streams.remove(number) else { return };
        Response::Error(reason).encode(correlation_id, &mut self.out);
        if self.streams.is_exclusive() {
            self.input = InputState::Closing;
        } else if self.streams.is_empty() {
            self.state_gauge = self.shared.metrics.track_connection(ConnectionState::Serving);
        }
    }
}

/// Called on a hashing thread. The inbox has a slot for every in-flight request.
fn send_hash(inbox: &Handle<ClientEvent>, number: u64, hash: Option<Arc<str>>) {
    // The connection may have closed.
    inbox.try_send(ClientEvent::PasswordHashed { number, hash: hash.ok_or(Reason::InternalError) });
}
