//! A connection that has logged in: its buffers, and when it reads and closes.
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
//! - Requests reach the node in the order of their frames, with their records validated.
//! - A request that cannot be pipelined is the only one in flight.
//! - The node is notified after a push is written, so at most one push per stream is buffered.
//! - No request starts after [`Connection::stop`], so the unanswered ones had no effect.

mod replies;
mod requests;

use bytes::{Bytes, BytesMut};
use interface::budget::Charge;
use interface::payload::Routes;
use interface::{ConnectionId, Event, RequestId, Session};
use types::collections::SortedMap;
use types::{Instant, limits};
use wire::frame::{self, PREFIX_BYTES};
use wire::{Reason, Response, Str, VectoredBuf, features};

pub use self::replies::ClientEvent;
use self::requests::Next;
use crate::arrivals::Arrivals;
use crate::in_flight::InFlightRequests;
use crate::streams::Streams;
use crate::{Host, ParseJob, READ_BYTES_MIN, Settings};

/// Maximum buffer growth per step. A frame's length prefix is untrusted until its bytes arrive.
const READ_BYTES_MAX: usize = limits::RECEIVE_UNRESERVED_BYTES;
/// A buffer is replaced after a larger frame, or an idle connection would keep that memory unaccounted.
pub(crate) const KEPT_BUFFER_BYTES_MAX: usize = 2 * READ_BYTES_MAX;
/// Minimum free buffer capacity for a read.
const READ_CAPACITY_MIN: usize = READ_BYTES_MIN / 4;
/// How far to read ahead while requests are in flight, so that a disconnect is noticed.
pub(crate) const READAHEAD_BYTES_MAX: usize = limits::RECEIVE_UNRESERVED_BYTES;

/// After any input, the driver calls [`step`](Self::step) until it is blocked, writes
/// [`outgoing`](Self::outgoing), passes on the [`events`](Self::events), and checks [`exit`](Self::exit).
pub struct Connection<H: Host> {
    host: H,
    settings: Settings,
    id: ConnectionId,
    session: Session,
    /// The feature bits from the client's `hello`.
    features: u64,
    /// The topics for which the node has confirmed the produce permission since it last denied a request.
    /// This only saves asking again: the node still authorizes every produce, and checks its routing.
    permitted_topics: SortedMap<Box<[u8]>, Routes>,
    buffer: BytesMut,
    pub(crate) arrivals: Arrivals,
    /// Whether the node has had a batch without a sequence number, and so wants to know of a close.
    has_sent_unsequenced: bool,
    last_read_at: Instant,
    /// The time of the latest read or event.
    now: Instant,
    input: InputState,
    /// Whether the node has confirmed that the user is an administrator. It still checks each request.
    may_import: bool,
    /// The frame that has left the buffer, but has not started.
    next: Option<Next<H::Change>>,
    in_flight: InFlightRequests<H::Change>,
    /// A [`Step::HashPassword`] that the driver has yet to get.
    unhashed: Option<Box<Step>>,
    streams: Streams,
    events: Vec<Event>,
    out: VectoredBuf,
    /// Pays for the records in `out`.
    unsent: Charge,
    stopping: Option<Reason>,
    /// Set when the user is modified or deleted. In-flight requests complete, and then the connection closes.
    revoked: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InputState {
    Open,
    /// The client closed its write half. Requests already received are still served.
    Eof,
    /// Further input is ignored. Finish the in-flight requests, send this error and close.
    Refused(Reason),
    /// Flush the buffered output and close.
    Closing,
}

/// The result of [`Connection::step`].
pub enum Step {
    /// Nothing can start before the next input.
    Blocked,
    /// Step again, perhaps after yielding to other connections.
    Progress,
    /// Run this, and call [`Connection::on_job_done`]. Later frames wait for it.
    Run(ParseJob),
    /// Hash the password, and deliver [`ClientEvent::PasswordHashed`].
    HashPassword { number: u64, username: Bytes, password: Bytes },
    /// The same for `new`, but only if `current` is the user's password.
    ChangeOwnPassword { number: u64, current: Str, new: Str },
}

/// How a connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The client has closed its side, and has all its responses.
    Finished,
    /// Write the remaining output, which ends with this error if there is one, and let the client read it.
    Close(Option<Reason>),
}

impl<H: Host> Connection<H> {
    pub(crate) fn new(
        settings: Settings,
        buffer: BytesMut,
        session: Session,
        first: RequestId,
        host: H,
        now: Instant,
    ) -> Self {
        Self {
            host,
            settings,
            id: first.connection,
            session,
            features: 0,
            permitted_topics: SortedMap::new(),
            may_import: false,
            buffer,
            arrivals: Arrivals::default(),
            has_sent_unsequenced: false,
            last_read_at: now,
            now,
            input: InputState::Open,
            next: None,
            in_flight: InFlightRequests::starting_at(first.number),
            unhashed: None,
            streams: Streams::default(),
            events: Vec::new(),
            out: VectoredBuf::new(),
            unsent: Charge::default(),
            stopping: None,
            revoked: false,
        }
    }

    pub fn host(&mut self) -> &mut H {
        &mut self.host
    }

    pub fn session(&self) -> &Session {
        &self.session
    }

    /// Events for the node, in order. The driver drains them.
    pub fn events(&mut self) -> &mut Vec<Event> {
        &mut self.events
    }

    pub fn wants_input(&self) -> bool {
        self.input == InputState::Open
            && self.stopping.is_none()
            && (self.is_idle() || self.buffer.len() < READAHEAD_BYTES_MAX)
    }

    /// The received and the missing bytes of the frame that the driver should reserve memory for.
    pub fn partial_frame(&self) -> Option<(usize, usize)> {
        let received = self.buffer.len();
        let missing = frame::missing_bytes(&self.buffer)?;
        // Behind a request that cannot start, the connection only reads ahead. An oversized frame is rejected
        // before its body is read.
        (self.next.is_none() && received + missing <= self.frame_bytes_max() + PREFIX_BYTES)
            .then_some((received, missing))
    }

    /// The limit of the first frame in the buffer. It may fall once the frame's key has arrived.
    fn frame_bytes_max(&self) -> usize {
        let carriers =
            [wire::ApiKey::ImportAppend, wire::ApiKey::Backup].map(|key| key.number().to_be_bytes());
        let key = self.buffer.get(PREFIX_BYTES..).and_then(|body| body.first_chunk::<2>());
        if self.has_feature(features::LARGE_BATCHES) && key.is_none_or(|key| carriers.contains(key)) {
            self.settings.batch_frame_bytes_max()
        } else {
            self.settings.frame_bytes_max
        }
    }

    /// Makes room for a read. `is_reserved` says that the current frame is already charged in full.
    pub fn grow_buffer(&mut self, is_reserved: bool) {
        grow_buffer(&mut self.buffer, is_reserved);
    }

    /// The buffer to append received bytes to. The host comes with it, so that a driver can wait for both.
    pub fn incoming(&mut self) -> (&mut BytesMut, &mut H) {
        (&mut self.buffer, &mut self.host)
    }

    pub fn on_read(&mut self, now: Instant) {
        self.last_read_at = now;
        self.now = now;
    }

    /// The driver has appended `bytes`, which reached this machine no earlier than `earliest` on the node's clock.
    pub fn on_arrival(&mut self, bytes: usize, earliest: Instant) {
        self.arrivals.on_bytes(bytes, earliest);
    }

    /// The driver has made the connection wait until `now`, for memory or for a quota.
    pub fn on_delayed(&mut self, now: Instant) {
        self.arrivals.on_delayed(now);
    }

    /// Whether the driver must look for a [hang-up](Self::on_hangup) before it steps, because requests have waited.
    pub fn needs_hangup_check(&self) -> bool {
        self.arrivals.needs_hangup_check(self.now)
    }

    /// Whether the connection knows that the client has closed or reset it.
    pub fn has_client_closed(&self) -> bool {
        self.arrivals.is_closed()
    }

    /// The client has closed or reset the connection. Input may still be unread.
    pub fn on_hangup(&mut self) {
        if self.arrivals.on_closed() && self.has_sent_unsequenced {
            self.events.push(Event::ClientClosed(self.id));
        }
    }

    /// The client has closed its write half. Returns `false` if it thereby abandoned a long poll, in which
    /// case the driver drops the connection.
    pub fn on_eof(&mut self) -> bool {
        self.on_hangup();
        self.input = InputState::Eof;
        !self.in_flight.is_polling()
    }

    /// Discards the buffered input, and closes with `reason` after the requests that were already decoded.
    pub fn refuse_input(&mut self, reason: Reason) {
        (self.buffer, self.input) = (BytesMut::new(), InputState::Refused(reason));
    }

    /// The bytes to write, and the reply memory that they hold.
    pub fn outgoing(&mut self) -> (&mut VectoredBuf, &Charge) {
        (&mut self.out, &self.unsent)
    }

    /// Call when all of the output, `bytes` in total, is written.
    pub fn on_written(&mut self, bytes: usize) {
        if bytes > KEPT_BUFFER_BYTES_MAX {
            self.out = VectoredBuf::new();
        }
        self.unsent.resize(0);
        let pushed = |number| Event::Pushed { stream: RequestId { connection: self.id, number } };
        self.events.extend(self.streams.take_written().map(pushed));
    }

    fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.next.is_none()
    }

    /// Whether the client has no request and no stream, so that the idle timeout applies.
    pub fn is_unused(&self) -> bool {
        self.is_idle() && self.streams.is_empty()
    }

    /// Whether the client asked for keepalive frames and has a request, a stream or a partial frame pending.
    pub fn needs_keepalive(&self) -> bool {
        self.has_feature(features::KEEPALIVE) && !(self.is_unused() && self.buffer.is_empty())
    }

    /// `quota` has the user's bytes per second if a request is waiting for them.
    pub fn send_keepalive(&mut self, quota: Option<u64>) {
        let quota = quota.filter(|_| self.has_feature(features::THROTTLE_NOTICES));
        wire::response::put_keepalive(&mut self.out, quota);
    }

    fn has_feature(&self, feature: u64) -> bool {
        self.features & feature != 0
    }

    /// Closes with `reason` after the requests in flight, without waiting for a long poll.
    pub fn stop(&mut self, reason: Reason) {
        self.stopping = Some(reason);
    }

    pub fn is_stopping(&self) -> bool {
        self.stopping.is_some()
    }

    /// Ends the connection if that is due.
    pub fn exit(&mut self) -> Option<Exit> {
        let can_close = self.in_flight.is_empty() || self.in_flight.is_polling();
        if self.revoked && can_close {
            for correlation_id in self.streams.remove_all() {
                Response::Error(Reason::PermissionDenied).encode(correlation_id, &mut self.out);
            }
            self.input = InputState::Closing;
        }
        let reason = match (self.stopping, self.input) {
            (Some(reason), _) if can_close => reason,
            (_, InputState::Refused(reason)) if self.is_idle() => reason,
            (_, InputState::Eof) if self.is_idle() => return Some(Exit::Finished),
            (_, InputState::Closing) => return Some(Exit::Close(None)),
            _ => return None,
        };
        Response::Error(reason).encode(0, &mut self.out);
        Some(Exit::Close(Some(reason)))
    }
}

pub(crate) fn grow_buffer(buffer: &mut BytesMut, is_reserved: bool) {
    let needed = frame::missing_bytes(buffer).unwrap_or(PREFIX_BYTES);
    if buffer.capacity() - buffer.len() >= needed.clamp(READ_CAPACITY_MIN, READ_BYTES_MAX / 2) {
        return;
    }
    if is_reserved {
        // Allocate for the frame and the start of the next one, to avoid copying.
        return buffer.reserve(needed + READ_CAPACITY_MIN);
    }
    // Reserve at most twice what has arrived, so memory use follows received bytes and not the length
    // prefix.
    let max = READ_BYTES_MAX.min((2 * buffer.len()).max(READ_BYTES_MIN));
    buffer.reserve(needed.clamp(READ_BYTES_MIN, max));
}
