//! A sans-I/O state machine for one peer connection: bytes in, messages and bytes out.
//!
//! It handles the handshake, framing, the streams of both directions, RPCs and the idle timeout. The driver
//! moves the bytes, supplies the time, and calls [`Link::tick`] at [`Link::next_wake`].
//!
//! Invariants:
//! - Only handshake frames are sent or accepted until the peer has authenticated.
//! - Every call that is not cancelled completes exactly once: with a reply, with a failure, or through
//!   [`Link::drain_pending_calls`].
//! - Failure is permanent. If this side refuses the peer, its last frame carries the reason.

mod calls;
mod frame;
mod handshake;
mod inbox;
mod keepalive;
mod outbox;
mod path;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use types::{ControlPlaneId, Instant, NodeId, VectoredBuf, limits};

pub use calls::CallId;
pub(crate) use frame::HEADER_BYTES;
pub use inbox::WindowPermit;
pub use keepalive::ReportLimit;
pub use path::PathTest;

use crate::auth::{Role, Trust};
use crate::hello::{Peer, PeerIdentity};
use crate::message::{Category, Kind, Message, kind};
use crate::refusal::Refusal;
use crate::stream::StreamId;
use frame::{CONNECTION_STREAM, ConnectionFrame, Frame};
use handshake::{Handshake, Step};
use inbox::{Inbox, RawMessage};
use keepalive::Keepalive;
use outbox::Outbox;
use path::Path;

const PING_AFTER: Duration = Duration::from_millis(limits::PEER_PING_MS);
const IDLE_TIMEOUT: Duration = Duration::from_millis(limits::PEER_IDLE_TIMEOUT_MS);

/// The parameters of a new link.
#[derive(Clone, Debug)]
pub struct Setup {
    /// This node's identity.
    pub identity: PeerIdentity,
    /// How to authenticate the peer.
    pub trust: Trust,
    /// A value unique to the underlying TLS session and equal on both sides. Empty without TLS.
    pub channel_binding: Bytes,
    /// Random, and unique to this connection.
    pub nonce: [u8; 32],
}

/// Why a link failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// This node refused the peer.
    #[error("refused the peer: {refusal}: {detail}")]
    Refused {
        /// The reason sent to the peer.
        refusal: Refusal,
        /// Details for the local log. Not sent to the peer.
        detail: String,
    },
    /// The peer refused this node.
    #[error("refused by the peer: {0}{advice}", advice = .0.advice())]
    RefusedByPeer(Refusal),
    /// The peer refused this node with a reason introduced by a newer build.
    #[error("refused by the peer with unknown reason code {0}")]
    UnknownRefusal(u16),
    #[error("the peer did not complete the handshake in time")]
    HandshakeTimeout,
    /// Nothing was received within the timeout.
    #[error("the peer stopped responding")]
    IdleTimeout,
    /// A [`PathTest`] failed at either end. A process that stalls during the test looks the same.
    #[error(
        "the link test got no timely answer: either node is short of CPU or paused, or the network drops large \
         packets or loses too many; check the load of both nodes, then the MTU and packet loss"
    )]
    BadPath,
    #[error("protocol violation by the peer: {0}")]
    Malformed(&'static str),
}

/// Why a message was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The handshake is incomplete or the link has failed.
    #[error("the connection is not established")]
    NotConnected,
    /// The peer is not keeping up: the send queue or the table of pending calls is full.
    #[error("the send queue is full")]
    QueueFull,
    /// The message exceeds its stream's size limit.
    #[error("the message is too large")]
    TooLarge,
}

/// Why a call got no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallFailure {
    /// The deadline passed. The peer may or may not have executed the request.
    TimedOut,
    /// The peer does not know this message kind and did not execute it.
    Unsupported,
}

/// An event from the connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Received {
    /// The peer has authenticated and messages may now be sent. Always the first event.
    Up(Peer),
    /// The test that [`Link::test_path`] started has passed at both ends. No message precedes this event.
    PathConfirmed,
    /// A message that expects no reply.
    OneWay {
        message: Message,
        /// Pass to [`Link::release`] once the message is processed.
        permit: WindowPermit,
    },
    /// A request. Respond with [`Link::reply`].
    Request {
        call: CallId,
        message: Message,
        /// Pass to [`Link::release`] once the message is processed.
        permit: WindowPermit,
    },
    /// The reply to an outgoing call.
    Reply {
        call: CallId,
        message: Message,
        /// Pass to [`Link::release`] once the message is processed.
        permit: WindowPermit,
    },
    /// An outgoing call failed and will get no reply.
    Failed { call: CallId, failure: CallFailure },
    /// The peer cancelled one of its requests.
    Cancelled { call: CallId },
    /// The peer dropped a one-way message of a kind that it does not know.
    Unsupported {
        /// The message kind's wire number.
        kind: u16,
    },
    /// The peer has not answered a ping. If the node's [`ReportLimit`] admits it, call [`Link::report_silent`] on all
    /// other links.
    Silent,
    /// The peer reports that this node is silent. Call [`Link::suspect`] on the link to it.
    Reported(NodeId),
}

#[derive(Debug)]
enum State {
    Handshake(Box<Handshake>),
    Up,
    Failed(Error),
}

/// One end of a peer connection.
#[derive(Debug)]
pub struct Link {
    advertised_cluster: Option<ControlPlaneId>,
    advertised_features: u64,
    state: State,
    incoming: BytesMut,
    out: VectoredBuf,
    inbox: Inbox,
    outbox: Outbox,
    outgoing_calls: calls::Outgoing,
    incoming_calls: calls::Incoming,
    cancels: VecDeque<CallId>,
    events: VecDeque<Received>,
    /// The sequence number of a ping that still needs a pong.
    pending_pong: Option<u64>,
    /// The size of a probe that still needs an echo.
    pending_echo: Option<usize>,
    /// `None` unless both ends test the path.
    path: Option<Path>,
    keepalive: Keepalive,
}

impl Link {
    /// Creates the dialing end. `node` is the expected peer, if known.
    ///
    /// Panics if the identity in `setup` is invalid.
    #[must_use]
    pub fn dial(setup: Setup, node: Option<NodeId>, now: Instant) -> Self {
        Self::new(setup, Role::Dialer, node, now)
    }

    /// Creates the accepting end.
    ///
    /// Panics if the identity in `setup` is invalid.
    #[must_use]
    pub fn accept(setup: Setup, now: Instant) -> Self {
        Self::new(setup, Role::Acceptor, None, now)
    }

    fn new(setup: Setup, role: Role, expected_peer: Option<NodeId>, now: Instant) -> Self {
        let deadline = now.plus(Duration::from_millis(limits::PEER_HANDSHAKE_MS));
        let advertised_cluster = setup.identity.control_plane;
        let advertised_features = setup.identity.features;
        let (handshake, hello) = Handshake::start(setup, role, expected_peer, deadline);
        let mut out = VectoredBuf::new();
        if let Some(hello) = hello {
            hello.encode(out.fields());
        }
        Self {
            advertised_cluster,
            advertised_features,
            state: State::Handshake(Box::new(handshake)),
            incoming: BytesMut::new(),
            out,
            inbox: Inbox::default(),
            outbox: Outbox::default(),
            outgoing_calls: calls::Outgoing::default(),
            incoming_calls: calls::Incoming::default(),
            cancels: VecDeque::new(),
            events: VecDeque::new(),
            pending_pong: None,
            pending_echo: None,
            path: None,
            keepalive: Keepalive::new(now),
        }
    }

    /// The cluster id that this end sent in its hello.
    #[must_use]
    pub fn advertised_cluster(&self) -> Option<ControlPlaneId> {
        self.advertised_cluster
    }

    /// The feature bits that this end sent in its hello.
    #[must_use]
    pub fn advertised_features(&self) -> u64 {
        self.advertised_features
    }

    /// Starts the first test of the path. Call it right after [`Received::Up`] if both ends have the feature
    /// [`PeerIdentity::TESTS_PATH`], and send nothing until [`Received::PathConfirmed`].
    pub fn test_path(&mut self, test: PathTest, now: Instant) {
        self.path = Some(Path::new(now));
        self.retest_path(test, now);
    }

    /// Tests a confirmed path again while it carries messages. Only a failure is reported. Does nothing
    /// during another test, or if the path was never tested.
    pub fn retest_path(&mut self, test: PathTest, now: Instant) {
        if let Some(probe) = self.path.as_mut().and_then(|path| path.start(test, now)) {
            self.keepalive.watch(now, self.out.fields());
            probe.encode(self.out.fields());
        }
    }

    /// While this is true, call [`note_retransmissions`](Self::note_retransmissions) before each input.
    #[must_use]
    pub fn is_testing_path(&self) -> bool {
        self.path.as_ref().is_some_and(Path::is_testing)
    }

    /// Gives the path test a running total of TCP's retransmissions, which may include those of other connections.
    /// Without it, every late echo counts as a loss.
    pub fn note_retransmissions(&mut self, total: u64) {
        if let Some(path) = &mut self.path {
            path.note_retransmissions(total);
        }
    }

    /// Makes both ends notice silence quickly for the next 5 s. Raft traffic and appends do so by themselves.
    pub fn watch(&mut self, now: Instant) {
        if matches!(self.state, State::Up) {
            self.keepalive.watch(now, self.out.fields());
        }
    }

    /// Tells the peer that `node` is [silent](Received::Silent), and checks that the peer itself is not.
    pub fn report_silent(&mut self, node: NodeId, now: Instant) {
        if matches!(self.state, State::Up) && self.keepalive.can_be_quiet {
            ConnectionFrame::Silent(node).encode(self.out.fields());
            self.keepalive.check(now);
        }
    }

    /// Pings a peer that another node has [reported](Received::Reported).
    pub fn suspect(&mut self, now: Instant) {
        self.keepalive.suspect(now);
    }

    /// Whether nothing depends on the link, so that its next tick may be seconds away.
    #[must_use]
    pub fn is_quiet(&self) -> bool {
        self.keepalive.is_quiet()
    }

    fn is_path_unconfirmed(&self) -> bool {
        self.path.as_ref().is_some_and(Path::is_unconfirmed)
    }

    /// The buffer to append received bytes to. After each append, call [`receive`](Self::receive) until it
    /// returns `None`, so that at most one partial frame stays buffered.
    pub fn incoming(&mut self) -> &mut BytesMut {
        &mut self.incoming
    }

    /// The bytes to send. Advance the buffer by what was written, then call this again. Only a little is
    /// framed in advance, so that urgent messages do not queue behind bulk data.
    pub fn outgoing(&mut self) -> &mut VectoredBuf {
        match self.state {
            State::Handshake(_) | State::Failed(_) => {}
            State::Up => self.fill_output(),
        }
        &mut self.out
    }

    /// Borrows the outgoing and incoming buffers together.
    pub fn buffers(&mut self) -> (&mut VectoredBuf, &mut BytesMut) {
        self.outgoing();
        (&mut self.out, &mut self.incoming)
    }

    fn fill_output(&mut self) {
        use bytes::Buf as _;
        let mut next_frame = || {
            if let Some(number) = self.pending_pong.take() {
                return Some(ConnectionFrame::Pong(number));
            }
            if let Some(bytes) = self.pending_echo.take() {
                return Some(ConnectionFrame::Echo(bytes));
            }
            if let Some((stream, bytes)) = self.inbox.take_credit() {
                return Some(ConnectionFrame::Credit { stream: stream.number(), bytes });
            }
            if let Some(call) = self.cancels.pop_front() {
                return Some(ConnectionFrame::Cancel(call.0));
            }
            self.incoming_calls
                .pop_unsupported()
                .map(|(kind, call)| ConnectionFrame::Unsupported { kind, call })
        };
        while self.out.remaining() < limits::PEER_OUT_BYTES {
            match next_frame() {
                Some(frame) => frame.encode(self.out.fields()),
                None => break,
            }
        }
        if !self.keepalive.is_holding() {
            self.outbox.fill(&mut self.out);
        }
    }

    /// Queues a one-way message on its default stream.
    ///
    /// Panics if `message` is a request or a reply.
    pub fn send(&mut self, message: &Message) -> Result<(), SendError> {
        assert_eq!(
            message.kind().category(),
            Category::OneWay,
            "use `call` for requests and `reply` for replies"
        );
        if message.needs_watch() {
            self.keepalive.watch_soon();
        }
        self.push(message.stream(), message, 0)
    }

    /// Queues a request on its default stream. The reply or failure carries the returned id.
    ///
    /// Panics if `message` is not a request.
    pub fn call(&mut self, message: &Message, now: Instant, deadline: Instant) -> Result<CallId, SendError> {
        assert_eq!(message.kind().category(), Category::Request, "`call` requires a request message");
        let call = self.outgoing_calls.start(message, now, deadline).ok_or(SendError::QueueFull)?;
        if let Err(error) = self.push(message.stream(), message, call.0) {
            self.outgoing_calls.remove(call);
            return Err(error);
        }
        if message.needs_watch() {
            self.watch(now);
        } else if !message.is_idle_poll() {
            self.keepalive.on_call(now);
        }
        // A forwarded batch that arrives late could overwrite its producer's newer records.
        if matches!(message, Message::Append(_)) {
            self.keepalive.hold_until_watched(now);
        }
        Ok(call)
    }

    /// Queues the reply to `call` on the request's stream. Does nothing if the peer cancelled the call.
    ///
    /// Panics if the reply's kind does not match the request.
    pub fn reply(&mut self, call: CallId, message: &Message) -> Result<(), SendError> {
        let Some((request_kind, stream)) = self.incoming_calls.close(call) else { return Ok(()) };
        assert_eq!(
            message.kind().number(),
            kind::reply_kind(request_kind),
            "reply kind must match the request"
        );
        self.push(stream, message, call.0)
    }

    /// Cancels an outgoing call. No reply or failure will be reported for it.
    pub fn cancel(&mut self, call: CallId) {
        if self.outgoing_calls.remove(call) {
            self.cancels.push_back(call);
        }
    }

    fn push(&mut self, stream: StreamId, message: &Message, call: u32) -> Result<(), SendError> {
        use bytes::Buf as _;
        match self.state {
            State::Handshake(_) | State::Failed(_) => return Err(SendError::NotConnected),
            State::Up => {}
        }
        let mut bytes = VectoredBuf::new();
        message.encode(&mut bytes);
        if bytes.remaining() > stream.class().message_bytes_max() {
            return Err(SendError::TooLarge);
        }
        let pushed = self.outbox.push(stream, message.kind().number(), call, bytes);
        if pushed { Ok(()) } else { Err(SendError::QueueFull) }
    }

    /// Returns a processed message's flow-control credit to its stream.
    pub fn release(&mut self, permit: &WindowPermit) {
        self.inbox.release(permit);
    }

    /// Sets the size of the send queue, within the default size and that of the largest message.
    pub fn limit_queue(&mut self, bytes: usize) {
        let bytes_min = limits::PEER_MESSAGE_BYTES_MAX + limits::PEER_CHUNK_BYTES;
        self.outbox.bytes_max = Some(bytes.clamp(bytes_min, limits::PEER_QUEUE_BYTES_MAX));
    }

    /// Whether a replica's large batch must stay out of the queue for now. A few of them would fill it, which ends the
    /// connection for Raft too. Only replica traffic may be left out, because its offsets keep it in order.
    #[must_use]
    pub fn is_congested_for(&self, message: &Message) -> bool {
        use crate::message::replica::{Frame, ReplicaRequest, Reply, Request};
        let queued = self.outbox.bytes();
        if queued <= limits::PEER_WINDOW_BYTES as usize {
            return false;
        }
        let (Message::Replica(ReplicaRequest { request: Request::Append { frames, .. }, .. })
        | Message::ReplicaReply(Reply::Read(frames))) = message
        else {
            return false;
        };
        let bytes: usize = frames.iter().map(Frame::encoded_bytes).sum();
        let capacity = self.outbox.bytes_max.unwrap_or(limits::PEER_QUEUE_BYTES_MAX);
        // The other half is for forwarded batches and everything small.
        bytes > limits::REPLICA_READ_BYTES_MAX && queued + bytes > capacity / 2
    }

    /// Bytes queued but not yet framed.
    #[must_use]
    pub fn queued_bytes(&self) -> usize {
        self.outbox.bytes()
    }

    /// Returns the next event, or `None` if more bytes are needed.
    ///
    /// An error is fatal. Flush [`outgoing`](Self::outgoing), which may hold the refusal for the peer, and
    /// close the connection.
    pub fn receive(&mut self, now: Instant) -> Result<Option<Received>, Error> {
        self.keepalive.last_polled = now;
        loop {
            if let Some(event) = self.events.pop_front() {
                return Ok(Some(event));
            }
            let limit = match &self.state {
                State::Failed(error) => return Err(error.clone()),
                State::Handshake(_) => limits::PEER_HANDSHAKE_BYTES_MAX,
                State::Up => limits::PEER_CHUNK_BYTES,
            };
            let frame = match frame::take(&mut self.incoming, limit) {
                Ok(Some(frame)) => frame,
                Ok(None) => return Ok(None),
                Err(frame::TooLarge) => {
                    return Err(self.fail(Error::Malformed("frame exceeds the size limit")));
                }
            };
            self.on_frame(frame, now).map_err(|error| self.fail(error))?;
            self.keepalive.on_frame(now, self.outgoing_calls.awaits_reply());
        }
    }

    fn on_frame(&mut self, frame: Frame, now: Instant) -> Result<(), Error> {
        let is_path_unconfirmed = self.is_path_unconfirmed();
        match &mut self.state {
            State::Failed(error) => Err(error.clone()),
            State::Handshake(handshake) => {
                if frame.stream != CONNECTION_STREAM {
                    return Err(Error::Malformed("message before authentication"));
                }
                match handshake.on_frame(decode_connection_frame(frame)?)? {
                    Step::Send(frame) => frame.encode(self.out.fields()),
                    Step::Up(frame, peer) => {
                        if let Some(frame) = frame {
                            frame.encode(self.out.fields());
                        }
                        let [ours, theirs] = [self.advertised_features, peer.identity.features];
                        // A relay closes a tunnel that is silent for some seconds.
                        self.keepalive.can_be_quiet = ours & theirs & PeerIdentity::QUIET_LINKS != 0
                            && (ours | theirs) & PeerIdentity::RELAYED == 0;
                        self.state = State::Up;
                        self.events.push_back(Received::Up(peer));
                    }
                }
                Ok(())
            }
            State::Up if frame.stream == CONNECTION_STREAM => {
                self.on_connection_frame(decode_connection_frame(frame)?, now)
            }
            State::Up if is_path_unconfirmed => Err(Error::Malformed("message during the path test")),
            State::Up => match self.inbox.on_frame(frame).map_err(Error::Malformed)? {
                None => Ok(()),
                Some(raw) => self.on_message(raw),
            },
        }
    }

    fn on_connection_frame(&mut self, frame: ConnectionFrame, now: Instant) -> Result<(), Error> {
        match frame {
            ConnectionFrame::Hello(_) | ConnectionFrame::Proof(_) => {
                return Err(Error::Malformed("handshake frame on an established connection"));
            }
            ConnectionFrame::Refused(reason) => return Err(handshake::refused_by_peer(reason)),
            ConnectionFrame::Ping(number) => self.pending_pong = Some(number),
            ConnectionFrame::Probe(bytes) => self.pending_echo = Some(bytes),
            ConnectionFrame::Echo(_) | ConnectionFrame::PathPassed => {
                let Some(path) = &mut self.path else { return Ok(()) };
                if frame == ConnectionFrame::PathPassed {
                    path.on_peer_passed();
                } else if let Some(next) = path.on_echo(now)? {
                    next.encode(self.out.fields());
                }
                self.events.extend(path.confirm().then_some(Received::PathConfirmed));
            }
            ConnectionFrame::Pong(number) => self.keepalive.on_pong(now, number)?,
            ConnectionFrame::Watch => self.keepalive.set_watched_by_peer(true),
            ConnectionFrame::Unwatch => self.keepalive.set_watched_by_peer(false),
            ConnectionFrame::Silent(node) => self.events.push_back(Received::Reported(node)),
            // Frame kinds from newer builds are ignored.
            ConnectionFrame::Unrecognized(_) => {}
            ConnectionFrame::Credit { stream, bytes } => {
                let stream = StreamId::from_number(stream).ok_or(Error::Malformed("invalid stream id"))?;
                let credit = self.outbox.credit(stream, bytes);
                credit
                    .map_err(|outbox::ExcessCredit| Error::Malformed("credit exceeds the bytes in flight"))?;
            }
            ConnectionFrame::Cancel(call) => {
                let call = CallId(call);
                if self.incoming_calls.close(call).is_some() {
                    self.events.push_back(Received::Cancelled { call });
                }
            }
            ConnectionFrame::Unsupported { kind, call: 0 } => {
                self.events.push_back(Received::Unsupported { kind })
            }
            ConnectionFrame::Unsupported { call, .. } => {
                let call = CallId(call);
                if self.outgoing_calls.remove(call) {
                    self.events.push_back(Received::Failed { call, failure: CallFailure::Unsupported });
                }
            }
        }
        Ok(())
    }

    fn on_message(&mut self, arrived: RawMessage) -> Result<(), Error> {
        let RawMessage { kind: number, call, bytes, permit } = arrived;
        let Some(kind) = Kind::from_number(number) else {
            self.inbox.release(&permit);
            return match Category::of(number) {
                Some(Category::OneWay | Category::Request) => {
                    self.incoming_calls.record_unsupported(number, call).map_err(Error::Malformed)
                }
                Some(Category::Reply) | None => Err(Error::Malformed("reply of an unknown kind")),
            };
        };
        let message = Message::decode(kind, bytes).map_err(|_| Error::Malformed("undecodable message"))?;
        let event = match kind.category() {
            Category::OneWay => Received::OneWay { message, permit },
            Category::Request => {
                let call = self.incoming_calls.open(call, number, permit.stream).map_err(Error::Malformed)?;
                Received::Request { call, message, permit }
            }
            Category::Reply => {
                if !self.outgoing_calls.on_reply(call, number).map_err(Error::Malformed)? {
                    self.inbox.release(&permit);
                    return Ok(());
                }
                Received::Reply { call: CallId(call), message, permit }
            }
        };
        self.events.push_back(event);
        Ok(())
    }

    /// Runs timers: fails expired calls, pings an idle peer, and fails the link on the idle timeout. Process
    /// received bytes first, so that they count as activity.
    pub fn tick(&mut self, now: Instant) -> Result<(), Error> {
        self.keepalive.advance(now);
        match &self.state {
            State::Failed(error) => return Err(error.clone()),
            State::Handshake(handshake) => {
                let in_time = now < handshake.deadline();
                return if in_time { Ok(()) } else { Err(self.fail(Error::HandshakeTimeout)) };
            }
            State::Up => {}
        }
        let is_test_overdue = self.path.as_ref().is_some_and(|path| path.is_overdue(now));
        if self.keepalive.has_timed_out(now) || is_test_overdue {
            let error = if self.is_path_unconfirmed() { Error::BadPath } else { Error::IdleTimeout };
            return Err(self.fail(error));
        }
        while let Some((call, sent_at)) = self.outgoing_calls.pop_expired(now) {
            self.cancels.push_back(call);
            self.events.push_back(Received::Failed { call, failure: CallFailure::TimedOut });
            if self.keepalive.has_ignored(sent_at, now) {
                return Err(self.fail(Error::IdleTimeout));
            }
        }
        if self.is_testing_path() {
            self.keepalive.watch_soon();
        }
        if self.keepalive.send_due(now, self.out.fields()) && !self.is_path_unconfirmed() {
            self.events.push_back(Received::Silent);
        }
        Ok(())
    }

    /// When [`tick`](Self::tick) is due.
    #[must_use]
    pub fn next_wake(&self) -> Instant {
        match &self.state {
            State::Handshake(handshake) => handshake.deadline(),
            State::Failed(_) => self.keepalive.last_polled,
            State::Up => {
                let ping = self.keepalive.next_wake();
                self.outgoing_calls.next_deadline().map_or(ping, |deadline| deadline.min(ping))
            }
        }
    }

    /// Fails the link and queues a refusal frame for the peer.
    pub fn refuse(&mut self, refusal: Refusal, detail: String) -> Error {
        self.fail(Error::Refused { refusal, detail })
    }

    fn fail(&mut self, error: Error) -> Error {
        if let State::Failed(first) = &self.state {
            return first.clone();
        }
        let final_refusal = match &error {
            Error::Refused { refusal, .. } => Some(*refusal),
            Error::BadPath => Some(Refusal::BadPath),
            Error::Malformed(_) => Some(Refusal::Malformed),
            Error::RefusedByPeer(_)
            | Error::UnknownRefusal(_)
            | Error::HandshakeTimeout
            | Error::IdleTimeout => None,
        };
        if let Some(refusal) = final_refusal {
            ConnectionFrame::Refused(refusal.number()).encode(self.out.fields());
        }
        self.incoming = BytesMut::new();
        self.state = State::Failed(error.clone());
        error
    }

    /// Removes and returns all outgoing calls that await a reply, in id order.
    pub fn drain_pending_calls(&mut self) -> Vec<CallId> {
        self.outgoing_calls.drain()
    }
}

fn decode_connection_frame(frame: Frame) -> Result<ConnectionFrame, Error> {
    ConnectionFrame::decode(frame.kind, frame.body)
        .map_err(|_| Error::Malformed("undecodable connection frame"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
