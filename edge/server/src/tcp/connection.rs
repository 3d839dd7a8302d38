//! Serves one authenticated client connection.
//!
//! Produce requests are pipelined. Every other request runs alone, so it observes the effects of all earlier
//! ones. Frames that cannot start yet stay in the read buffer, and a full buffer stops reads from the socket,
//! which applies backpressure.
//!
//! ```text
//! requests ──(subscribe accepted)──▶ streaming: acknowledgements in, pushes out, no idle timeout
//! ```
//!
//! Invariants:
//! - A request that cannot be pipelined is the only one in flight.
//! - A response is written completely, or the connection closes.
//! - The core is notified after a push is written, so at most one push per stream is buffered.
//! - A large frame is read only after its full size is reserved (see `recv_budget`).
//! - Compressed batches are validated before they reach the core, by one connection per thread at a time.

use std::net::IpAddr;
use std::pin::pin;

use broker::budget::Charge;
use broker::{Event, FetchFormat, Request, RequestId, Session};
use bytes::{Buf, BytesMut};
use tokio::io::AsyncReadExt;
use tokio::sync::watch;
use tokio::time::Instant;
use types::limits;
use wire::frame::{self, PREFIX_BYTES};
use wire::request::Envelope;
use wire::{ApiKey, Payload, Reason, Response, VectoredBuf, features};

use super::conn_limits::ConnectionSlot;
use super::handshake::{self, AuthenticatedConn};
use super::in_flight::{Continuation, InFlightRequests, Slot};
use super::recv_budget::{RecvBudget, SlowSender};
use super::socket::{self, READ_BYTES_MIN, Socket};
use super::streams::Streams;
use super::translate::{self, Dispatch};
use super::{Shared, stopped};
use crate::audit::{self, Change};
use crate::budget::ORDINARY_REQUEST_BYTES_MAX;
use crate::core_client::CoreClient;
use crate::identity::PasswordChange;
use crate::metrics::{ConnectionState, GaugeGuard, Produced};

/// Maximum buffer growth per step. A frame's length prefix is untrusted until its bytes arrive.
const READ_BYTES_MAX: usize = limits::RECEIVE_UNRESERVED_BYTES;
/// A buffer is replaced after a larger frame, or an idle connection would keep that memory unaccounted.
const KEPT_BUFFER_BYTES_MAX: usize = 2 * READ_BYTES_MAX;
/// Minimum free buffer capacity for a read.
const READ_CAPACITY_MIN: usize = READ_BYTES_MIN / 4;
/// How far to read ahead while requests are in flight, so that a disconnect is noticed.
const READAHEAD_BYTES_MAX: usize = limits::RECEIVE_UNRESERVED_BYTES;
/// How long a connection decodes frames before it yields to the others on its thread.
const TIME_SLICE: std::time::Duration = std::time::Duration::from_millis(1);

/// Authenticates a connection and serves it until it closes.
pub(super) async fn run(
    socket: Socket,
    client: IpAddr,
    slot: &ConnectionSlot,
    shared: &Shared,
    stop: watch::Receiver<bool>,
) {
    let authenticating = shared.metrics.track_connection(ConnectionState::Authenticating);
    let Some(authenticated) = handshake::authenticate(socket, client, shared, stop.clone()).await else {
        return;
    };
    drop(authenticating);
    slot.set_authenticated();
    let AuthenticatedConn { mut socket, buffer, core_client, session, expires_at, out } = authenticated;
    let user = shared.budgets.of_user(&session.user);
    let Some(_user_slot) = user.connections.try_take_slot() else {
        shared.metrics.connections_refused.inc();
        tracing::warn!(%client, user = &*session.user, "user has too many connections");
        let refusal =
            wire::response::LoginRefusal { reason: Reason::ConnectionLimitExceeded, retry_after: None };
        return socket::refuse(&mut socket, 0, refusal, shared.limits.send_timeout).await;
    };
    let connection = Connection {
        socket,
        client,
        in_flight: InFlightRequests::starting_at(core_client.next_number),
        core_client,
        session,
        shared,
        buffer,
        budget: RecvBudget::new(user),
        unsent: Charge::default(),
        out,
        events: Vec::new(),
        next: None,
        input: InputState::Open,
        last_read_at: Instant::now(),
        now: Instant::now(),
        streams: Streams::default(),
        revoked: false,
        expires_at,
        features: 0,
        state_gauge: shared.metrics.track_connection(ConnectionState::Serving),
    };
    connection.serve(stop).await;
}

/// An authenticated client connection.
pub(super) struct Connection<'a> {
    socket: Socket,
    pub(super) client: IpAddr,
    pub(super) core_client: CoreClient,
    pub(super) session: Session,
    pub(super) shared: &'a Shared,
    buffer: BytesMut,
    budget: RecvBudget,
    /// Pays for the records in `out`.
    pub(super) unsent: Charge,
    pub(super) out: VectoredBuf,
    /// Events to send to the core, in order.
    pub(super) events: Vec<Event>,
    pub(super) in_flight: InFlightRequests,
    /// A decoded frame that cannot start yet.
    next: Option<Decoded>,
    pub(super) input: InputState,
    last_read_at: Instant,
    /// When the replies now being processed were received.
    pub(super) now: Instant,
    pub(super) streams: Streams,
    /// Set when the user is modified or deleted. In-flight requests complete, and then the connection closes.
    pub(super) revoked: bool,
    /// When the JWT of the login expires. No request starts after that, so unanswered ones had no effect.
    expires_at: Option<Instant>,
    /// The feature bits from the client's `hello`.
    pub(super) features: u64,
    /// Counts this connection in `malachi_connections`.
    pub(super) state_gauge: GaugeGuard,
}

/// The state of the connection's inbound side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum InputState {
    Open,
    /// The client closed its write half. Requests already received are still served.
    Eof,
    /// Further input is ignored. Finish the in-flight requests, send this error and close.
    Refused(Reason),
    /// Flush the buffered output and close.
    Closing,
}

/// A decoded frame and what to do with it.
enum Decoded {
    Request(Slot, Request),
    /// A frame that would take too long to parse on this thread.
    Large(Envelope, bytes::Bytes, Charge),
    /// A compressed produce request, which must be decompressed and validated first.
    Decompress(Slot, broker::Produce),
    /// The core must confirm that the session is an administrator before a password is hashed or an error is
    /// revealed.
    AdminCheck(Slot),
    OwnPassword(Slot, PasswordChange),
    Respond(u32, Response),
}

impl Decoded {
    fn is_large(&self) -> bool {
        match self {
            Self::Large(..) => true,
            Self::Decompress(slot, _) => slot.bytes > ORDINARY_REQUEST_BYTES_MAX,
            _ => false,
        }
    }

    fn paid_by(mut self, memory: Charge) -> Self {
        if let Self::Request(slot, _) | Self::Decompress(slot, _) | Self::AdminCheck(slot) = &mut self {
            slot.memory = memory;
        }
        self
    }
}

/// A request, and its totals if it is an uncompressed produce.
type Parsed = (Result<Dispatch, Reason>, Option<Produced>);

/// The part of decoding whose time grows with the payload.
fn parse(envelope: Envelope, payload: bytes::Bytes, frame_bytes_max: usize) -> Parsed {
    let translated = translate::request(envelope.api_key, payload, frame_bytes_max);
    let produced = match &translated {
        Ok(Dispatch::Core(Request::Produce(produce), _)) if produce.compression.is_none() => {
            Some(Produced::uncompressed(produce))
        }
        _ => None,
    };
    (translated, produced)
}

/// Why the event loop exited.
enum Exit {
    /// No response is outstanding.
    Done,
    /// The client disconnected or timed out.
    Lost,
    /// The login's token has expired.
    Expired,
    /// The node is shutting down.
    Shutdown,
}

impl Connection<'_> {
    async fn serve(mut self, mut stop: watch::Receiver<bool>) {
        match self.event_loop(&mut stop).await {
            Exit::Lost => {}
            Exit::Done => match self.input {
                InputState::Refused(reason) => self.close_with(reason).await,
                InputState::Closing => socket::drain(&mut self.socket).await,
                InputState::Open | InputState::Eof => {}
            },
            Exit::Expired => {
                let event = audit::Event::new(audit::Kind::SessionExpired, "close_connection");
                event.user(&self.session.user).client(self.client).emit();
                self.close_with(Reason::SessionExpired).await;
            }
            Exit::Shutdown => self.close_with(Reason::ServerShutdown).await,
        }
    }

    /// Sends a final error with correlation id 0 and closes the connection.
    async fn close_with(mut self, reason: Reason) {
        Response::Error(reason).encode(0, &mut self.out);
        if self.flush().await {
            socket::drain(&mut self.socket).await;
        }
    }

    async fn event_loop(&mut self, stop: &mut watch::Receiver<bool>) -> Exit {
        let mut last_activity = Instant::now();
        let mut inbox_events = Vec::new();
        let mut stopping = false;
        // Reuse these futures across iterations, because registering one takes a lock.
        let mut stopped = pin!(stopped(stop));
        let mut idle_timer = pin!(tokio::time::sleep_until(last_activity + self.shared.limits.recv_timeout));
        let mut keepalive = pin!(tokio::time::sleep_until(last_activity + features::KEEPALIVE_INTERVAL));
        let mut expiry = pin!(tokio::time::sleep_until(self.expires_at.unwrap_or(last_activity)));
        loop {
            // The timer only wakes the loop: a busy connection might never poll it.
            let is_expired = self.expires_at.is_some_and(|at| at <= Instant::now());
            stopping |= is_expired;
            let has_more = !stopping && !self.revoked && self.dispatch_fairly().await;
            if !(self.flush().await && self.send_to_core().await) {
                return Exit::Lost;
            }
            if has_more {
                tokio::task::yield_now().await;
                continue;
            }
            let idle = self.in_flight.is_empty() && self.next.is_none();
            let can_close = self.in_flight.is_empty() || self.in_flight.is_polling();
            if self.revoked && can_close {
                self.close_revoked();
            }
            if stopping && can_close {
                return if is_expired { Exit::Expired } else { Exit::Shutdown };
            }
            if self.input == InputState::Closing {
                return if self.flush().await { Exit::Done } else { Exit::Lost };
            }
            if idle && self.input != InputState::Open {
                return Exit::Done;
            }
            let wants_input = self.input == InputState::Open
                && !stopping
                && (idle || self.buffer.len() < READAHEAD_BYTES_MAX);
            let reading = wants_input && self.reserve_recv_budget();
            if reading {
                self.grow_buffer();
            }
            let received = reading.then_some(self.buffer.len());
            tokio::select! {
                biased;
                is_open = self.core_client.inbox.recv_all(&mut inbox_events) => {
                    if !is_open {
                        return Exit::Lost;
                    }
                    self.now = Instant::now();
                    last_activity = self.now;
                    if !reading {
                        self.budget.restart_clock();
                    }
                    inbox_events.drain(..).for_each(|event| self.on_client_event(event));
                }
                read = self.socket.read_buf(&mut self.buffer), if reading => match read {
                    Ok(0) => {
                        self.input = InputState::Eof;
                        // Abandon a long poll whose client has disconnected.
                        if self.in_flight.is_polling() {
                            return Exit::Lost;
                        }
                    }
                    Ok(read) => {
                        self.shared.metrics.input_bytes.inc_by(read as u64);
                        self.last_read_at = Instant::now();
                        last_activity = self.last_read_at;
                    }
                    Err(_) => return Exit::Lost,
                },
                changed = self.budget.changed(received) => match changed {
                    // Time spent waiting for budget does not count as idle.
                    Ok(()) => last_activity = Instant::now(),
                    Err(SlowSender) => self.cut_slow_sender(),
                },
                () = &mut expiry, if !stopping && self.expires_at.is_some() => {}
                () = &mut stopped, if !stopping => stopping = true,
                () = &mut keepalive, if self.needs_keepalive() => {
                    Response::Ok(Payload::Empty).encode(0, &mut self.out);
                    keepalive.as_mut().reset(Instant::now() + features::KEEPALIVE_INTERVAL);
                }
                () = &mut idle_timer, if idle && self.streams.is_empty() && !self.budget.is_waiting() => {
                    // The timer is reset lazily, so check for activity since it was set.
                    let idle_until = last_activity + self.shared.limits.recv_timeout;
                    if idle_until <= Instant::now() {
                        return Exit::Lost;
                    }
                    idle_timer.as_mut().reset(idle_until);
                }
            }
        }
    }

    /// Whether the client asked for keepalive frames and has a request, a stream or a partial frame pending.
    fn needs_keepalive(&self) -> bool {
        self.features & features::KEEPALIVE != 0
            && !(self.in_flight.is_empty()
                && self.streams.is_empty()
                && self.buffer.is_empty()
                && self.next.is_none())
    }

    /// Runs [`dispatch`](Self::dispatch), with a permit if it must decompress. A few compressed bytes can
    /// take much CPU to validate, so connections queue for the permit and other tasks run between any two of
    /// them.
    async fn dispatch_fairly(&mut self) -> bool {
        if let Some(next) = self.next.take_if(|next| next.is_large()) {
            self.next = Some(Box::pin(self.parse_large(next)).await);
        }
        if !matches!(self.next, Some(Decoded::Decompress(..))) {
            return self.dispatch(false);
        }
        let _permit = self.shared.decompress_permits.acquire().await;
        let has_more = self.dispatch(true);
        tokio::task::yield_now().await;
        has_more
    }

    /// Parses or decompresses a large request on another thread. It can hold a million records, and its
    /// sender's permissions have not been checked yet.
    async fn parse_large(&mut self, large: Decoded) -> Decoded {
        let (user, limit) = (self.budget.user.clone(), self.shared.limits.frame_bytes_max);
        match large {
            Decoded::Large(envelope, payload, memory) => {
                let parsed = user.compute(move || parse(envelope, payload, limit)).await;
                self.decode_request(envelope, parsed).paid_by(memory)
            }
            Decoded::Decompress(slot, produce) => {
                // The permit bounds the memory of the decompressed batches.
                let _permit = self.shared.large_decompress_permit.acquire().await;
                let validate = move || (translate::validate_compressed(&produce, limit), produce);
                let (value_bytes, produce) = user.compute(validate).await;
                self.decompressed(slot, produce, value_bytes)
            }
            other => other,
        }
    }

    fn decompressed(
        &self,
        mut slot: Slot,
        produce: broker::Produce,
        value_bytes: Result<usize, Reason>,
    ) -> Decoded {
        match value_bytes {
            Ok(value_bytes) => {
                slot.produced = Some(Produced::new(&produce, value_bytes));
                Decoded::Request(slot, Request::Produce(produce))
            }
            Err(reason) => self.refusal(slot, reason),
        }
    }

    /// Starts every request that may start now. Returns `true` if it yielded with work left.
    fn dispatch(&mut self, may_decompress: bool) -> bool {
        let mut started_at = None;
        while !self.in_flight.is_opening_stream() && (self.next.is_some() || !self.buffer.is_empty()) {
            let started_at = *started_at.get_or_insert_with(Instant::now);
            let Some(next) = self.next.take().or_else(|| self.decode()) else { break };
            match next {
                Decoded::Request(mut slot, mut request) if self.in_flight.can_start(&request) => {
                    if !self.budget.may_start(&request, &mut slot, self.in_flight.is_empty()) {
                        self.next = Some(Decoded::Request(slot, request));
                        break;
                    }
                    if let (Request::Fetch(fetch), InputState::Eof) = (&mut request, self.input) {
                        fetch.wait_ms = 0;
                    }
                    self.submit(slot, request);
                }
                Decoded::Decompress(slot, produce)
                    if may_decompress && slot.bytes <= ORDINARY_REQUEST_BYTES_MAX =>
                {
                    let value_bytes =
                        translate::validate_compressed(&produce, self.shared.limits.frame_bytes_max);
                    self.next = Some(self.decompressed(slot, produce, value_bytes));
                }
                Decoded::Decompress(..) | Decoded::Large(..) => {
                    self.next = Some(next);
                    return true;
                }
                Decoded::OwnPassword(slot, change) if self.in_flight.is_empty() => {
                    self.start_own_password_change(slot, change)
                }
                Decoded::AdminCheck(slot) if self.in_flight.is_empty() => {
                    self.submit(slot, Request::Users(broker::UserRequest::CheckAdmin));
                }
                Decoded::Respond(correlation_id, response) if self.in_flight.is_empty() => {
                    response.encode(correlation_id, &mut self.out);
                }
                Decoded::Request(..)
                | Decoded::AdminCheck(_)
                | Decoded::OwnPassword(..)
                | Decoded::Respond(..) => {
                    self.next = Some(next);
                    break;
                }
            }
            if !self.buffer.is_empty() && started_at.elapsed() >= TIME_SLICE {
                return true;
            }
        }
        false
    }

    /// Marks a request as in flight and buffers it for the core.
    pub(super) fn submit(&mut self, slot: Slot, request: Request) {
        self.shared.metrics.record_request(slot.operation);
        let number = self.in_flight.start(slot, &request);
        let id = RequestId { connection: self.core_client.id, number };
        self.events.push(Event::Request { id, session: self.session.clone(), request });
    }

    /// Sends the buffered events. Returns `false` if the core has stopped.
    async fn send_to_core(&mut self) -> bool {
        let connection = self.core_client.id;
        let pushed = |number| Event::Pushed { stream: RequestId { connection, number } };
        self.events.extend(self.streams.take_written().map(pushed));
        self.events.is_empty() || self.core_client.core.send_all(&mut self.events).await
    }

    /// Decodes the next complete frame, if there is one.
    fn decode(&mut self) -> Option<Decoded> {
        if matches!(self.input, InputState::Refused(_) | InputState::Closing) {
            return None;
        }
        let Ok(body) = frame::take(&mut self.buffer, self.shared.limits.frame_bytes_max) else {
            self.input = InputState::Refused(Reason::FrameTooLarge);
            return None;
        };
        let (body, memory) = (body?, self.budget.finish_frame());
        if body.len() > KEPT_BUFFER_BYTES_MAX {
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        let decoded = match Envelope::split(body) {
            None => refusal(0, Reason::MalformedRequest),
            Some((envelope, payload)) if self.streams.is_exclusive() => {
                self.decode_stream_ack(envelope, payload)
            }
            Some((envelope, payload)) if payload.len() > ORDINARY_REQUEST_BYTES_MAX => {
                return Some(Decoded::Large(envelope, payload, memory));
            }
            Some((envelope, payload)) => {
                self.decode_request(envelope, parse(envelope, payload, self.shared.limits.frame_bytes_max))
            }
        };
        Some(decoded.paid_by(memory))
    }

    fn decode_request(&mut self, envelope: Envelope, (translated, produced): Parsed) -> Decoded {
        let Envelope { api_key, correlation_id } = envelope;
        let slot = |continuation| self.slot(envelope, continuation);
        match translated {
            Ok(Dispatch::Core(mut request, form)) => {
                let mut slot = slot(Continuation::Respond(form));
                if let Err(reason) = self.streams.admit(correlation_id, &mut request) {
                    return self.refusal(slot, reason);
                }
                slot.change = Change::from_request(&request).map(Box::new);
                if let Request::Produce(produce) = request {
                    if !self.check_produce_rate() {
                        return self.refusal(slot, Reason::RateLimited);
                    }
                    // Charge the decompressed size, which is what the batch may occupy in the core.
                    slot.bytes =
                        compression::uncompressed_len(produce.compression, &produce.records, usize::MAX)
                            .unwrap_or(0);
                    return if produce.compression.is_none() {
                        slot.produced = produced;
                        Decoded::Request(slot, Request::Produce(produce))
                    } else {
                        Decoded::Decompress(slot, produce)
                    };
                }
                if let Request::OpenStream(stream) = &mut request {
                    stream.notices = self.features & features::READER_NOTICES != 0;
                }
                if let Request::Subscribe(_) | Request::OpenStream(_) = &request {
                    slot.continuation = Continuation::OpenStream;
                }
                Decoded::Request(slot, request)
            }
            Ok(Dispatch::HashPassword(pending, password)) => {
                let change = Some(Box::new(pending.audit_change()));
                let allowed = self.shared.auth.passwords.allows(pending.username(), &password);
                let refused = Continuation::Refuse(Reason::InvalidPassword);
                let continuation =
                    if allowed { Continuation::HashPassword(pending, password) } else { refused };
                Decoded::AdminCheck(Slot { change, ..slot(continuation) })
            }
            Ok(Dispatch::OwnPassword(passwords)) => {
                let pending = translate::NewPassword::Own { username: self.session.user.to_string().into() };
                let change = Some(Box::new(pending.audit_change()));
                Decoded::OwnPassword(Slot { change, ..slot(Continuation::ApplyPassword(pending)) }, passwords)
            }
            Ok(Dispatch::Refuse(reason)) => Decoded::AdminCheck(slot(Continuation::Refuse(reason))),
            Ok(Dispatch::Hello(mut hello, requested)) => {
                self.features = requested;
                hello.cluster_id = (requested & features::CLUSTER_ID != 0).then_some(self.shared.cluster_id);
                if requested & features::BROKER_DISCOVERY != 0 {
                    hello.brokers = self.shared.readiness.other_brokers();
                }
                self.shared.metrics.record_request(ApiKey::Hello);
                self.shared.metrics.record_reply(
                    ApiKey::Hello,
                    &broker::Reply::Done,
                    std::time::Duration::ZERO,
                );
                Decoded::Respond(correlation_id, Response::Ok(Payload::Hello(hello)))
            }
            Err(reason) => match ApiKey::from_number(api_key) {
                Some(_) => self.refusal(slot(Continuation::Refuse(reason)), reason),
                None => refusal(correlation_id, reason),
            },
        }
    }

    /// Builds and counts an error response for a known operation.
    fn refusal(&self, slot: Slot, reason: Reason) -> Decoded {
        self.shared.metrics.record_refusal(slot.operation, reason);
        refusal(slot.correlation_id, reason)
    }

    fn decode_stream_ack(&self, envelope: Envelope, payload: bytes::Bytes) -> Decoded {
        match translate::stream_ack(envelope.api_key, payload) {
            Ok(request) => {
                Decoded::Request(self.slot(envelope, Continuation::Respond(FetchFormat::Records)), request)
            }
            Err((reason, has_correlation_id)) => {
                refusal(if has_correlation_id { envelope.correlation_id } else { 0 }, reason)
            }
        }
    }

    fn slot(&self, envelope: Envelope, continuation: Continuation) -> Slot {
        let operation = ApiKey::from_number(envelope.api_key).expect("the API key was validated");
        Slot {
            correlation_id: envelope.correlation_id,
            operation,
            received_at: self.last_read_at,
            bytes: 0,
            memory: Charge::default(),
            produced: None,
            continuation,
            change: None,
        }
    }

    fn check_produce_rate(&self) -> bool {
        let limiter = self.shared.auth.produce_limiter.as_ref();
        let is_allowed =
            limiter.is_none_or(|limiter| limiter.acquire(&self.session.user, self.last_read_at).is_ok());
        if !is_allowed {
            self.shared.metrics.record_rate_limited("publish");
        }
        is_allowed
    }

    /// Ends all streams with `PermissionDenied` and starts closing, after the session was revoked.
    fn close_revoked(&mut self) {
        for correlation_id in self.streams.remove_all() {
            Response::Error(Reason::PermissionDenied).encode(correlation_id, &mut self.out);
        }
        self.input = InputState::Closing;
    }

    /// Returns whether the socket may be read. A large frame needs a reservation for its full size, which
    /// this requests.
    fn reserve_recv_budget(&mut self) -> bool {
        let missing = frame::missing_bytes(&self.buffer).unwrap_or(0);
        // Behind a request that cannot start, the connection only reads ahead.
        self.next.is_some()
            // The decoder rejects an oversized frame before its body is read.
            || self.buffer.len() + missing > self.shared.limits.frame_bytes_max + PREFIX_BYTES
            || self.budget.may_receive(self.buffer.len(), missing)
    }

    fn cut_slow_sender(&mut self) {
        let bytes = self.budget.finish_frame().amount();
        self.budget.user.report_cut(self.client, "slow_sender", bytes);
        (self.buffer, self.input) = (BytesMut::new(), InputState::Refused(Reason::Timeout));
    }

    fn grow_buffer(&mut self) {
        let needed = frame::missing_bytes(&self.buffer).unwrap_or(PREFIX_BYTES);
        if self.buffer.capacity() - self.buffer.len() >= needed.clamp(READ_CAPACITY_MIN, READ_BYTES_MAX / 2) {
            return;
        }
        if self.budget.has_reservation() {
            // The frame is already charged in full. Allocate for it and the start of the next one, to avoid
            // copying.
            return self.buffer.reserve(needed + READ_CAPACITY_MIN);
        }
        // Reserve at most twice what has arrived, so memory use follows received bytes and not the length
        // prefix.
        let max = READ_BYTES_MAX.min((2 * self.buffer.len()).max(READ_BYTES_MIN));
        self.buffer.reserve(needed.clamp(READ_BYTES_MIN, max));
    }

    /// Writes the buffered output. Returns `false` on an error or timeout.
    async fn flush(&mut self) -> bool {
        if !self.out.has_remaining() {
            return true;
        }
        let bytes = self.out.remaining();
        self.shared.metrics.output_bytes.inc_by(bytes as u64);
        let is_written = tokio::select! {
            biased;
            is_written = socket::write(&mut self.socket, &mut self.out, std::time::Duration::MAX) => is_written,
            () = self.budget.user.slow_reader(self.client, bytes, self.unsent.account()) => false,
        };
        if !is_written {
            socket::discard_on_close(&self.socket);
        }
        if bytes > KEPT_BUFFER_BYTES_MAX {
            self.out = VectoredBuf::new();
        }
        self.unsent.resize(0);
        is_written
    }
}

fn refusal(correlation_id: u32, reason: Reason) -> Decoded {
    Decoded::Respond(correlation_id, Response::Error(reason))
}
