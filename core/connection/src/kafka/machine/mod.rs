//! One Kafka client's connection: its buffers, its timeouts, and when it reads and closes.
//!
//! Invariants:
//! - Responses leave in the order of their requests.
//! - Only consecutive Produce or OffsetCommit requests overlap, and one starts only after its predecessor has
//!   sent all its changes to the node. Every other request sees the effects of all earlier ones.
//! - A Metadata request that waits for earlier produces does not hold up later ones.
//! - Before a login, only ApiVersions and SASL requests are decoded, and nothing reaches the node.
//! - No request starts once the connection has a cause to close.

mod denials;
mod login;
mod requests;
mod tasks;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use interface::Event;
use interface::api::kafka::Listener;
use interface::budget::Charge;
use kafka::{ApiKey, ErrorCode};
use types::collections::SortedMap;
use types::{Instant, UserTag};
use wire::frame::{self, PREFIX_BYTES};
use wire::{Reason, VectoredBuf};

use self::login::Sasl;
pub use self::login::{Credential, Login, Mechanisms, Verdict};
use self::requests::Frame;
use self::tasks::{Sent, Task};
use super::Host;
use super::mailbox::{ComputeJob, Mailbox};
use crate::arrivals::Arrivals;
use crate::serving::{KEPT_BUFFER_BYTES_MAX, READAHEAD_BYTES_MAX, grow_buffer};

/// The most requests that a connection has at the node. Further ones wait for a reply.
pub const NODE_REQUESTS_MAX: usize = 16 * 1024;
/// How long a flush waits for the next byte of a half-sent request. The client's host may have died.
const HALF_SENT_WAIT_MAX: Duration = Duration::from_secs(2);

/// What all connections of a port have in common.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    pub node: crate::Settings,
    pub listener: Listener,
    pub mechanisms: Mechanisms,
    pub login_timeout: Duration,
    /// Does not run while a request is in progress.
    pub idle_timeout: Duration,
}

/// After any input, and at the [`deadline`](Self::deadline), the driver calls [`step`](Self::step) until it is
/// blocked, writes [`outgoing`](Self::outgoing), passes on the [`events`](Self::events), and checks
/// [`exit`](Self::exit).
pub struct Connection<H: Host> {
    host: H,
    settings: Settings,
    client_host: Arc<str>,
    now: Instant,
    opened_at: Instant,
    last_read_at: Instant,
    /// `None` until the first response.
    last_response_at: Option<Instant>,
    sasl: Sasl,
    login: Option<Login>,
    buffer: BytesMut,
    arrivals: Arrivals,
    /// Whether the node has heard of a Produce of this connection.
    has_announced_produce: bool,
    /// Set while the node waits for the batches that arrived before this time.
    flush_before: Option<Instant>,
    /// Whether the socket has input that is not in `buffer`. Valid only while `flush_before` is set.
    has_unread_input: bool,
    /// Set while the buffer starts with an oversized Produce.
    trimmer: Option<kafka::Trimmer>,
    /// The first error of a Produce with `acks=0`, until all its parts have ended.
    silent_error: Option<ErrorCode>,
    is_eof: bool,
    /// The frame that has left the buffer, but has not started.
    next: Option<Frame>,
    /// No request starts before this time, because of a quota.
    throttled_until: Instant,
    /// Whether that time covers the debt of the produce quota.
    knows_debt: bool,
    /// The requests in progress, oldest first.
    tasks: VecDeque<Task>,
    /// The number of the first of `tasks`.
    first_task: u64,
    /// The size of their frames.
    task_bytes: usize,
    mailbox: Mailbox,
    jobs: VecDeque<ComputeJob>,
    /// The node requests without a reply, by number. Includes `backlog`.
    sent: SortedMap<u64, Sent<H::Change>>,
    /// The node requests beyond [`NODE_REQUESTS_MAX`].
    backlog: VecDeque<Event>,
    events: Vec<Event>,
    out: VectoredBuf,
    /// Pays for the records and large responses in `out`.
    unsent: Charge,
    closing: Option<Close>,
}

/// The result of [`Connection::step`].
pub enum Step {
    /// Nothing can happen before the next input or the deadline.
    Blocked,
    /// Step again, perhaps after yielding to other connections.
    Progress,
    /// Run this, and call [`Connection::on_job_done`].
    Run(ComputeJob),
    /// Verify this, and call [`Connection::on_verdict`]. Later frames wait for it.
    Verify(Credential),
}

/// Why a connection ends. The protocol cannot tell the client, so the driver logs it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Close {
    #[error("the client has closed its side")]
    Finished,
    #[error("the idle timeout has passed")]
    Idle,
    #[error("the client began a TLS handshake, but this port is plaintext; check its security.protocol")]
    UnexpectedTls,
    #[error("a request has {length} bytes, and the limit is {limit}")]
    TooLarge { length: usize, limit: usize },
    #[error("{0}")]
    BadRequest(String),
    #[error("the client did not log in with SASL; check its security.protocol")]
    LoginRequired,
    #[error("the login failed: {}", .0.as_str())]
    LoginFailed(Reason),
    #[error("a Produce with acks=0 failed: {0}")]
    ProduceFailed(ErrorCode),
    #[error("the user's credentials were changed or deleted")]
    Revoked,
    #[error("the token has expired, and the client did not log in again")]
    Expired,
    #[error(
        "an EndTxn or TxnOffsetCommit came on an outdated connection, so it may be a delayed one; a live client retries"
    )]
    LateRequest,
    #[error("cannot encode the response to {0:?} version {1}")]
    Unencodable(ApiKey, i16),
    /// See [`Connection::stop`].
    #[error("{}", .0.as_str())]
    Stopped(Reason),
}

impl<H: Host> Connection<H> {
    /// `client_host` is the client's IP address, which group descriptions show. Here and in every other call, `now`
    /// must be of the node's own clock, because the node compares the connection's age with that of its transactions.
    pub fn new(settings: Settings, client_host: Arc<str>, host: H, now: Instant) -> Self {
        Self {
            host,
            settings,
            client_host,
            now,
            opened_at: now,
            last_read_at: now,
            last_response_at: None,
            sasl: Sasl::Unused,
            login: None,
            buffer: BytesMut::new(),
            arrivals: Arrivals::default(),
            has_announced_produce: false,
            flush_before: None,
            has_unread_input: false,
            trimmer: None,
            silent_error: None,
            is_eof: false,
            next: None,
            throttled_until: now,
            knows_debt: false,
            tasks: VecDeque::new(),
            first_task: 0,
            task_bytes: 0,
            mailbox: Mailbox::new(now),
            jobs: VecDeque::new(),
            sent: SortedMap::new(),
            backlog: VecDeque::new(),
            events: Vec::new(),
            out: VectoredBuf::new(),
            unsent: Charge::default(),
            closing: None,
        }
    }

    /// Advances one request.
    pub fn step(&mut self, now: Instant) -> Step {
        self.now = now;
        let step = self.advance();
        self.announce_produce();
        self.confirm_flush(matches!(step, Step::Blocked));
        step
    }

    fn advance(&mut self) -> Step {
        let ready = self.mailbox.lock().next_ready(self.now);
        if let Some(task) = ready {
            self.poll_task(task);
            Step::Progress
        } else if let Some(job) = self.jobs.pop_front() {
            Step::Run(job)
        } else if self.closing.is_some() || self.sasl.is_verifying() {
            Step::Blocked
        } else {
            self.start_next().unwrap_or_else(|cause| {
                self.close(cause);
                Step::Blocked
            })
        }
    }

    /// The node flushes only the connections that it knows to produce. A request that has started tells it that.
    fn announce_produce(&mut self) {
        let Some(login) = self.login.as_ref().filter(|_| !self.has_announced_produce) else { return };
        let waiting = self.next.as_ref().map(|frame| &frame.body[..]);
        let mut unstarted = waiting.into_iter().chain(self.buffer.get(PREFIX_BYTES..));
        if unstarted.any(|body| requests::has_key(body, ApiKey::Produce)) {
            self.has_announced_produce = true;
            let user = UserTag::of(&login.session.user);
            self.events.push(Event::ProducePending { connection: login.connection, user });
        }
    }

    /// Tells the node once it has the batches that it waits for. See the broker's `kafka::switches`.
    fn confirm_flush(&mut self, is_blocked: bool) {
        let (Some(before), Some(login)) = (self.flush_before, &self.login) else { return };
        let is_sending = |task: &Task| task.header.key == ApiKey::Produce && !task.allows_overlap;
        if self.tasks.back().is_some_and(is_sending) || !self.backlog.is_empty() {
            return;
        }
        let awaits_bytes = is_blocked && self.next.is_none() && !self.sasl.is_verifying();
        let has_client_stalled = awaits_bytes && self.now >= self.last_read_at.plus(HALF_SENT_WAIT_MAX);
        let has_buffered_input = !self.buffer.is_empty() && !has_client_stalled;
        let has_input = self.next.is_some() || has_buffered_input || self.has_unread_input;
        let is_input_newer = self.arrivals.arrival().earliest.is_some_and(|earliest| earliest >= before);
        if !has_input || is_input_newer {
            self.flush_before = None;
            self.events.push(Event::InputFlushed { connection: login.connection, before });
        }
    }

    /// Whether the driver must call [`set_unread_input`](Self::set_unread_input) before it steps.
    pub fn is_flushing(&self) -> bool {
        self.flush_before.is_some()
    }

    /// Whether the socket has input that the driver has yet to read.
    pub fn set_unread_input(&mut self, has_unread_input: bool) {
        self.has_unread_input = has_unread_input;
    }

    /// When to step even without input. Valid while the connection is blocked.
    pub fn deadline(&self) -> Option<Instant> {
        let throttle = Some(self.throttled_until).filter(|until| *until > self.now);
        let alarm = self.mailbox.lock().next_alarm();
        let stall = Some(self.last_read_at.plus(HALF_SENT_WAIT_MAX))
            .filter(|at| self.is_flushing() && *at > self.now);
        [throttle, alarm, stall, self.times_out_at()].into_iter().flatten().min()
    }

    fn times_out_at(&self) -> Option<Instant> {
        if self.closing.is_some() || self.sasl.is_verifying() {
            return None;
        } else if self.login.is_none() {
            return Some(self.opened_at.plus(self.settings.login_timeout));
        }
        let active_at = self.last_response_at.unwrap_or(self.opened_at).max(self.last_read_at);
        let is_idle = self.tasks.is_empty() && self.next.is_none();
        is_idle.then(|| active_at.max(self.throttled_until).plus(self.settings.idle_timeout))
    }

    pub fn host(&mut self) -> &mut H {
        &mut self.host
    }

    /// `None` before the login.
    pub fn user(&self) -> Option<&str> {
        self.login.as_ref().map(|login| &*login.session.user)
    }

    /// Events for the node, in order. The driver drains them.
    pub fn events(&mut self) -> &mut Vec<Event> {
        &mut self.events
    }

    /// Behind a request that cannot start, the connection reads just far enough to notice a disconnect.
    ///
    /// During a quota's pause it reads nothing. The client's requests then stay with the client, which can withdraw them.
    pub fn wants_input(&self) -> bool {
        if self.now < self.throttled_until {
            return false;
        }
        let awaits_frame = self.next.is_none() && !self.sasl.is_verifying();
        !self.is_eof && self.closing.is_none() && (awaits_frame || self.buffer.len() < READAHEAD_BYTES_MAX)
    }

    /// The received and the missing bytes of the frame that the driver should reserve memory for.
    pub fn partial_frame(&self) -> Option<(usize, usize)> {
        let received = self.buffer.len();
        let missing = frame::missing_bytes(&self.buffer)?;
        (self.next.is_none()
            && received + missing <= self.settings.node.batch_frame_bytes_max() + PREFIX_BYTES)
            .then_some((received, missing))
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
        if !self.arrivals.on_closed() {
            return;
        }
        self.mailbox.lock().state.has_client_closed = true;
        if let Some(login) = &self.login
            && self.tasks.iter().any(|task| task.header.key == ApiKey::Produce)
        {
            self.events.push(Event::ClientClosed(login.connection));
        }
    }

    /// The requests already received still run: a producer with `acks=0` closes right after its last one.
    pub fn on_eof(&mut self) {
        self.on_hangup();
        self.is_eof = true;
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
    }

    /// Closes after the requests in progress, without waiting for a parked one.
    pub fn stop(&mut self, reason: Reason) {
        self.close(Close::Stopped(reason));
    }

    fn close(&mut self, cause: Close) {
        self.closing.get_or_insert(cause);
        (self.buffer, self.next) = (BytesMut::new(), None);
    }

    /// Returns the cause if the driver should close the socket, once the output is written.
    pub fn exit(&self) -> Option<Close> {
        match self.tasks.front() {
            None => self.closing.clone(),
            Some(task) if task.may_park() => self.closing.clone().or(self.is_eof.then_some(Close::Finished)),
            Some(_) => None,
        }
    }
}
