//! One client connection after its login, to its last byte.
//!
//! Owns the connection's states, timers and buffers, and the order of its requests: produce requests overlap
//! with one another, everything else runs alone, so each request finds what the ones before it did. Frames
//! that nobody can work on yet stay in the buffer, and a full buffer is not read into: that is the back
//! pressure.
//!
//! ```text
//! requests ──(subscribe accepted)──▶ streaming: acknowledgements in, pushes out, no idle timeout
//! ```
//!
//! Invariants:
//! - at most one frame is in work that is not a produce request, and then nothing else is;
//! - an answer is written whole, or the connection closes;
//! - the core is told of a push once it was written, so at most one of each stream waits here;
//! - a large frame is received only with room for all of it (`room`);
//! - packed records are checked before the core sees them, by one connection of each thread at a time.

use std::net::IpAddr;
use std::pin::pin;

use broker::{Event, Form, Request, RequestId, Session};
use bytes::{Buf, BytesMut};
use tokio::io::AsyncReadExt;
use tokio::sync::watch;
use tokio::time::Instant;
use types::limits;
use wire::frame::{self, PREFIX_BYTES};
use wire::request::Envelope;
use wire::{ApiKey, Gather, Reason, Response};

use super::in_work::{InWork, Slot, Then};
use super::room::{Place, Room, Share};
use super::socket::{self, READ_BYTES_MIN, Socket};
use super::streams::Streams;
use super::translate::{self, Ask};
use super::welcome::{self, Guest};
use super::{Shared, stopped};
use crate::audit::Change;
use crate::line::Line;
use crate::metrics::{Doing, Held};

/// Most room made in one go for a frame that was announced: a claim until its bytes arrive.
const READ_BYTES_MAX: usize = 1024 * 1024;
/// Room that is worth a read.
const READ_ROOM_MIN: usize = READ_BYTES_MIN / 4;
/// Unread frames kept while requests are in work, so that a close is noticed.
const AHEAD_BYTES_MAX: usize = limits::RECEIVE_FREE_BYTES;
/// How long one connection decodes frames before the others on its thread go on.
const TURN: std::time::Duration = std::time::Duration::from_millis(1);

/// Serves a connection until it ends.
pub(super) async fn run(socket: Socket, client: IpAddr, shared: &Shared, stop: watch::Receiver<bool>) {
    let waiting = shared.metrics.hold(Doing::Welcome);
    let Some(guest) = welcome::receive(socket, client, shared, stop.clone()).await else { return };
    drop(waiting);
    let Guest { socket, buffer, line, session, out } = guest;
    let connection = Connection {
        socket,
        client,
        in_work: InWork::starting_at(line.next),
        line,
        session,
        shared,
        buffer,
        share: None,
        place: None,
        out,
        events: Vec::new(),
        next: None,
        input: Input::Open,
        arrived: Instant::now(),
        now: Instant::now(),
        streams: Streams::default(),
        revoked: false,
        features: 0,
        doing: shared.metrics.hold(Doing::Serving),
    };
    connection.serve(stop).await;
}

/// A connection that serves requests.
pub(super) struct Connection<'a> {
    socket: Socket,
    pub(super) client: IpAddr,
    pub(super) line: Line,
    pub(super) session: Session,
    pub(super) shared: &'a Shared,
    buffer: BytesMut,
    /// Room for the large frame that is being received.
    share: Option<Share>,
    /// The wait for it.
    place: Option<Place>,
    pub(super) out: Gather,
    /// For the core, in order.
    pub(super) events: Vec<Event>,
    pub(super) in_work: InWork,
    /// Decoded, but not its turn.
    next: Option<Next>,
    pub(super) input: Input,
    /// When bytes came last.
    arrived: Instant,
    /// When the answers came that are being taken.
    pub(super) now: Instant,
    pub(super) streams: Streams,
    /// Whether the user was changed or deleted: what is in work is answered, then the connection closes.
    pub(super) revoked: bool,
    /// What the client said in its `hello` that it understands.
    pub(super) features: u64,
    /// Counts it.
    pub(super) doing: Held,
}

/// What the peer may still send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Input {
    Open,
    /// The peer sends nothing more; what it sent is still answered.
    Ended,
    /// Nothing that comes can be understood or is wanted: answer what is in work, say this, close.
    Refused(Reason),
    /// What is to be said was said: write it, close.
    Closing,
}

/// A frame whose turn has not come.
enum Next {
    Ask(Slot, Request),
    /// The same once its records were unpacked and found to be records.
    Unpack(Slot, broker::Produce),
    /// Hashing, or a refusal, for administrators only: the core is asked whether the session is one.
    Check(Slot),
    Say(u32, Response),
}

/// Why the connection is over.
enum End {
    /// Nothing more is owed.
    Done,
    /// The peer is gone, or too slow to be told anything.
    Lost,
    /// The node shuts down.
    Shutdown,
}

impl Connection<'_> {
    async fn serve(mut self, mut stop: watch::Receiver<bool>) {
        match self.work(&mut stop).await {
            End::Lost => {}
            End::Done => match self.input {
                Input::Refused(reason) => self.say(reason).await,
                Input::Closing => socket::drain(&mut self.socket).await,
                Input::Open | Input::Ended => {}
            },
            End::Shutdown => self.say(Reason::ServerShutdown).await,
        }
    }

    /// A last word under no request, then the close.
    async fn say(mut self, reason: Reason) {
        Response::Error(reason).encode(0, &mut self.out);
        if self.flush().await {
            socket::drain(&mut self.socket).await;
        }
    }

    async fn work(&mut self, stop: &mut watch::Receiver<bool>) -> End {
        let mut quiet_since = Instant::now();
        let mut answers = Vec::new();
        let mut stopping = false;
        // Kept over all turns: to ask for either anew each time costs a lock.
        let mut stopped = pin!(stopped(stop));
        let mut quiet = pin!(tokio::time::sleep_until(quiet_since + self.shared.limits.recv_timeout));
        loop {
            let has_more = !stopping && !self.revoked && self.take_turn().await;
            if !(self.flush().await && self.tell_core().await) {
                return End::Lost;
            }
            if has_more {
                tokio::task::yield_now().await;
                continue;
            }
            let idle = self.in_work.is_empty();
            let over = idle || self.in_work.is_polling();
            if self.revoked && over {
                self.part();
            }
            if stopping && over {
                return End::Shutdown;
            }
            if self.input == Input::Closing {
                return if self.flush().await { End::Done } else { End::Lost };
            }
            if idle && self.input != Input::Open {
                return End::Done;
            }
            let wanted =
                self.input == Input::Open && !stopping && (idle || self.buffer.len() < AHEAD_BYTES_MAX);
            let reading = wanted && self.has_room();
            if reading {
                self.make_room();
            }
            if !wanted {
                self.place = None;
            }
            let overdue = self
                .share
                .as_ref()
                .map(|share| share.until(self.buffer.len(), frame::missing(&self.buffer).unwrap_or(0)));
            tokio::select! {
                biased;
                goes_on = self.line.inbox.take_all(&mut answers) => {
                    if !goes_on {
                        return End::Lost;
                    }
                    self.now = Instant::now();
                    quiet_since = self.now;
                    answers.drain(..).for_each(|answer| self.answer(answer));
                }
                read = self.socket.read_buf(&mut self.buffer), if reading => match read {
                    Ok(0) => {
                        self.input = Input::Ended;
                        // A long poll has nobody left to wait for.
                        if self.in_work.is_polling() {
                            return End::Lost;
                        }
                    }
                    Ok(read) => {
                        self.shared.metrics.input_bytes.inc_by(read as u64);
                        self.arrived = Instant::now();
                        quiet_since = self.arrived;
                    }
                    Err(_) => return End::Lost,
                },
                share = given(&mut self.place), if self.place.is_some() => {
                    (self.share, self.place) = (Some(share), None);
                    // Bytes may have waited for it.
                    quiet_since = Instant::now();
                }
                () = &mut stopped, if !stopping => stopping = true,
                () = Share::overdue(overdue), if overdue.is_some() => self.hurry(),
                () = &mut quiet, if idle && self.streams.is_empty() && self.place.is_none() => {
                    // It was set when less had been heard.
                    let idle_until = quiet_since + self.shared.limits.recv_timeout;
                    if idle_until <= Instant::now() {
                        return End::Lost;
                    }
                    quiet.as_mut().reset(idle_until);
                }
            }
        }
    }

    /// [`dispatch`](Self::dispatch). A few packed bytes can be much work to check: connections queue for that, so that
    /// however many do, everybody else gets on between any two of them.
    async fn take_turn(&mut self) -> bool {
        if !matches!(self.next, Some(Next::Unpack(..))) {
            return self.dispatch(false);
        }
        let _turn = self.shared.unpacking.acquire().await;
        let has_more = self.dispatch(true);
        tokio::task::yield_now().await;
        has_more
    }

    /// Starts every request whose turn it is; `true` when it stopped only to give other connections theirs.
    fn dispatch(&mut self, may_unpack: bool) -> bool {
        let mut began = None;
        while !self.in_work.is_opening() && (self.next.is_some() || !self.buffer.is_empty()) {
            let began = *began.get_or_insert_with(Instant::now);
            let Some(next) = self.next.take().or_else(|| self.decode()) else { break };
            match next {
                Next::Ask(slot, mut request) if self.in_work.admits(&request) => {
                    if let (Request::Fetch(fetch), Input::Ended) = (&mut request, self.input) {
                        fetch.wait_ms = 0;
                    }
                    self.ask(slot, request);
                }
                Next::Unpack(slot, produce) if may_unpack => {
                    self.next =
                        Some(match translate::check_packed(&produce, self.shared.limits.frame_bytes_max) {
                            Ok(()) => Next::Ask(slot, Request::Produce(produce)),
                            Err(reason) => self.refusal(slot, reason),
                        });
                }
                Next::Unpack(..) => {
                    self.next = Some(next);
                    return true;
                }
                Next::Check(slot) if self.in_work.is_empty() => {
                    self.ask(slot, Request::Users(broker::Users::Check));
                }
                Next::Say(correlation_id, response) if self.in_work.is_empty() => {
                    response.encode(correlation_id, &mut self.out);
                }
                Next::Ask(..) | Next::Check(_) | Next::Say(..) => {
                    self.next = Some(next);
                    break;
                }
            }
            if !self.buffer.is_empty() && began.elapsed() >= TURN {
                return true;
            }
        }
        false
    }

    /// Hands a request to the core.
    pub(super) fn ask(&mut self, slot: Slot, request: Request) {
        self.shared.metrics.requested(slot.operation);
        let number = self.in_work.start(slot, &request);
        let id = RequestId { connection: self.line.id, number };
        self.events.push(Event::Request { id, session: self.session.clone(), request });
    }

    /// Sends what was gathered; `false` when the core is gone.
    async fn tell_core(&mut self) -> bool {
        let connection = self.line.id;
        let pushed = |number| Event::Pushed { stream: RequestId { connection, number } };
        self.events.extend(self.streams.written().map(pushed));
        self.events.is_empty() || self.line.core.send_all(&mut self.events).await
    }

    /// The next whole frame, decoded.
    fn decode(&mut self) -> Option<Next> {
        if matches!(self.input, Input::Refused(_) | Input::Closing) {
            return None;
        }
        match frame::take(&mut self.buffer, self.shared.limits.frame_bytes_max) {
            Ok(body) => Some(match Envelope::split(body?) {
                None => refusal(0, Reason::MalformedRequest),
                Some((envelope, payload)) if self.streams.is_exclusive() => self.streaming(envelope, payload),
                Some((envelope, payload)) => self.request(envelope, payload),
            }),
            Err(_) => {
                self.input = Input::Refused(Reason::FrameTooLarge);
                None
            }
        }
    }

    fn request(&mut self, envelope: Envelope, payload: bytes::Bytes) -> Next {
        let Envelope { api_key, correlation_id } = envelope;
        let asked = translate::request(api_key, payload, self.shared.limits.frame_bytes_max);
        let slot = |then| self.slot(envelope, then);
        match asked {
            Ok(Ask::Node(mut request, form)) => {
                let mut slot = slot(Then::Answer(form));
                if let Err(reason) = self.streams.admit(correlation_id, &mut request) {
                    return self.refusal(slot, reason);
                }
                slot.change = Change::of(&request).map(Box::new);
                if let Request::Produce(produce) = request {
                    if !self.may_publish() {
                        return self.refusal(slot, Reason::RateLimited);
                    }
                    // What packed records may come to in the core is what they count for.
                    slot.bytes = compression::plain_len(produce.compression, &produce.records, usize::MAX)
                        .unwrap_or(0);
                    return if produce.compression.is_none() {
                        Next::Ask(slot, Request::Produce(produce))
                    } else {
                        Next::Unpack(slot, produce)
                    };
                }
                if let Request::Subscribe(_) | Request::OpenStream(_) = &request {
                    slot.then = Then::Stream;
                }
                Next::Ask(slot, request)
            }
            Ok(Ask::Hash(new, password)) => {
                let change = Some(Box::new(new.change()));
                let allowed = self.shared.doors.passwords.allow(&password);
                let refused = Then::Refuse(Reason::InvalidPassword);
                let then = if allowed { Then::Hash(new, password) } else { refused };
                Next::Check(Slot { change, ..slot(then) })
            }
            Ok(Ask::Refuse(reason)) => Next::Check(slot(Then::Refuse(reason))),
            Ok(Ask::Hello(response, features)) => {
                self.features = features;
                self.shared.metrics.requested(ApiKey::Hello);
                self.shared.metrics.answered(ApiKey::Hello, &broker::Reply::Done, std::time::Duration::ZERO);
                Next::Say(correlation_id, response)
            }
            Err(reason) => match ApiKey::from_number(api_key) {
                Some(_) => self.refusal(slot(Then::Refuse(reason)), reason),
                None => refusal(correlation_id, reason),
            },
        }
    }

    /// A refusal of an operation there is.
    fn refusal(&self, slot: Slot, reason: Reason) -> Next {
        self.shared.metrics.refused(slot.operation, reason);
        refusal(slot.correlation_id, reason)
    }

    fn streaming(&self, envelope: Envelope, payload: bytes::Bytes) -> Next {
        match translate::stream_ack(envelope.api_key, payload) {
            Ok(request) => Next::Ask(self.slot(envelope, Then::Answer(Form::Records)), request),
            Err((reason, attributed)) => {
                refusal(if attributed { envelope.correlation_id } else { 0 }, reason)
            }
        }
    }

    fn slot(&self, envelope: Envelope, then: Then) -> Slot {
        let operation =
            ApiKey::from_number(envelope.api_key).expect("a request has an operation this build knows");
        Slot {
            correlation_id: envelope.correlation_id,
            operation,
            arrived: self.arrived,
            bytes: 0,
            then,
            change: None,
        }
    }

    fn may_publish(&self) -> bool {
        let publish = self.shared.doors.publish.as_ref();
        let may = publish.is_none_or(|buckets| buckets.take(&self.session.user, self.arrived).is_ok());
        if !may {
            self.shared.metrics.blocked("publish");
        }
        may
    }

    /// The user was changed or deleted: streams are told so.
    fn part(&mut self) {
        for correlation_id in self.streams.end_all() {
            Response::Error(Reason::PermissionDenied).encode(correlation_id, &mut self.out);
        }
        self.input = Input::Closing;
    }

    /// Whether what comes next may be read: a large frame only with room for all of it, which is asked for here.
    fn has_room(&mut self) -> bool {
        let missing = frame::missing(&self.buffer).unwrap_or(0);
        let frame_bytes = self.buffer.len() + missing;
        if missing == 0 || !Room::is_for(frame_bytes) {
            (self.share, self.place) = (None, None);
            return true;
        }
        if frame_bytes > self.shared.limits.frame_bytes_max + PREFIX_BYTES {
            // It is refused when it is decoded, and never received.
            return true;
        }
        if self.share.is_none() && self.place.is_none() {
            self.place = Some(self.shared.room.queue(frame_bytes));
        }
        self.share.is_some()
    }

    /// A large frame takes long. While others wait for its room it may not take longer.
    fn hurry(&mut self) {
        if self.shared.room.is_wanted() {
            self.input = Input::Refused(Reason::Timeout);
        } else if let Some(share) = &mut self.share {
            share.extend();
        }
    }

    fn make_room(&mut self) {
        let wanted = frame::missing(&self.buffer).unwrap_or(PREFIX_BYTES);
        if self.buffer.capacity() - self.buffer.len() >= wanted.clamp(READ_ROOM_MIN, READ_BYTES_MAX / 2) {
            return;
        }
        if self.share.is_some() {
            // It is counted whole, so it is received where it stays, with the beginning of the next.
            return self.buffer.reserve(wanted.min(READ_BYTES_MAX) + READ_ROOM_MIN);
        }
        // Twice what has arrived at most: memory follows bytes, not claims.
        let most = READ_BYTES_MAX.min((2 * self.buffer.len()).max(READ_BYTES_MIN));
        self.buffer.reserve(wanted.clamp(READ_BYTES_MIN, most));
    }

    /// Writes what there is to write; `false` when that cannot be done in time.
    async fn flush(&mut self) -> bool {
        if !self.out.has_remaining() {
            return true;
        }
        self.shared.metrics.output_bytes.inc_by(self.out.remaining() as u64);
        socket::write(&mut self.socket, &mut self.out, self.shared.limits.send_timeout).await
    }
}

/// The room that was waited for.
async fn given(place: &mut Option<Place>) -> Share {
    match place {
        Some(place) => place.await,
        None => std::future::pending().await,
    }
}

fn refusal(correlation_id: u32, reason: Reason) -> Next {
    Next::Say(correlation_id, Response::Error(reason))
}
