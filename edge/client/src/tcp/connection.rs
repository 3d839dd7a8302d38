//! The task that owns a client's socket and reconnects lazily on the next request.
//!
//! Losing a connection with requests in flight ends its *session*. Those requests fail, and so does every
//! later request tagged with that session, so that it cannot overtake a lost request on the new connection.
//! An idle connection is replaced transparently.

use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout_at};
use wire::response::Hello;
use wire::{Request, Response, features};

use super::Options;
use super::failover::{Brokers, OutageDetector};
use super::socket::Socket;
use crate::Error;
use crate::link::Received;

/// Brokers close idle connections after 30 s. The client closes first, so that a request cannot race with
/// that close.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Send buffer size at which backpressure applies.
const OUTGOING_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The destination of a response.
#[derive(Debug, Default)]
pub(super) enum Ticket {
    /// No channel: the sender reads the response from the link itself.
    #[default]
    None,
    /// The list of brokers is for the connection itself.
    Hello,
    Response(oneshot::Sender<Result<Response, Error>>),
}

impl Ticket {
    /// Delivers the result, unless the caller has timed out or been dropped.
    fn complete(self, result: Result<Response, Error>) {
        if let Self::Response(sender) = self {
            drop(sender.send(result));
        }
    }
}

/// A generation number that advances whenever a connection is lost with work in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Session(u64);

/// The broker's latest notice that the user's produce quota holds up the connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Throttle {
    pub(super) at: Instant,
    pub(super) bytes_per_second: u64,
}

/// A request queued for the connection task.
#[derive(Debug)]
pub(super) struct Command {
    request: Request,
    ticket: Ticket,
    session: Session,
}

/// A handle to the connection task.
#[derive(Clone, Debug)]
pub(super) struct Connection {
    commands: mpsc::Sender<Command>,
    /// The current [`Session`] number.
    session: Arc<AtomicU64>,
    hello: Arc<Mutex<Hello>>,
    options: Arc<Mutex<Arc<Options>>>,
    throttle: Arc<Mutex<Option<Throttle>>>,
    /// Signals the task to drop the socket.
    reset: Arc<Notify>,
}

pub(super) type PendingResponse = oneshot::Receiver<Result<Response, Error>>;

impl Connection {
    /// Opens a connection and starts its task, which ends after the last clone is dropped.
    pub(super) async fn open(options: Options) -> Result<Self, Error> {
        Self::start(None, options).await
    }

    /// Opens a direct route. Any later failure to reconnect is an [`Error::ConnectFailed`], so that producers
    /// fall back to the bootstrap broker whatever has taken over the address.
    pub(super) async fn open_direct(options: Options) -> Result<Self, Error> {
        Self::start(Some(options.address.clone()), options).await
    }

    async fn start(direct_address: Option<String>, options: Options) -> Result<Self, Error> {
        let in_flight_max = options.in_flight_max.max(1);
        let mut brokers = Brokers::new(options);
        let (socket, hello) = brokers.connect().await?;
        let (commands, receiver) = mpsc::channel(in_flight_max);
        let session = Arc::new(AtomicU64::new(0));
        let hello = Arc::new(Mutex::new(hello));
        let reset = Arc::new(Notify::new());
        let options = Arc::new(Mutex::new(brokers.options()));
        let throttle = Arc::new(Mutex::new(None));
        let task = Task {
            throttle: Arc::clone(&throttle),
            options: Arc::clone(&options),
            brokers,
            outage: OutageDetector::new(Instant::now()),
            in_flight_max,
            direct_address,
            reset: Arc::clone(&reset),
            commands: receiver,
            session: Arc::clone(&session),
            hello: Arc::clone(&hello),
            last_error: Error::Closed,
        };
        tokio::spawn(task.run(Some(socket)));
        Ok(Self { commands, session, hello, options, throttle, reset })
    }

    /// The broker's `hello` response on the latest connection.
    pub(super) fn hello(&self) -> Hello {
        self.hello.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The options for a further connection, with the brokers that this one knows by now.
    pub(super) fn options(&self) -> Arc<Options> {
        Arc::clone(&self.options.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// The frame limit of the broker on the latest connection.
    pub(super) fn frame_bytes_max(&self) -> usize {
        self.hello.lock().unwrap_or_else(PoisonError::into_inner).frame_bytes_max as usize
    }

    pub(super) fn throttle(&self) -> Option<Throttle> {
        *self.throttle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// When a request that was made at `since` times out. Its time starts again after each wait for the quota.
    pub(super) fn deadline(&self, since: Instant, limit: Duration) -> Instant {
        let throttled_until =
            self.throttle().map_or(since, |throttle| throttle.at + features::KEEPALIVE_INTERVAL);
        since.max(throttled_until) + limit.min(Duration::from_secs(u32::MAX.into()))
    }

    /// Awaits `future`, or returns `None` at its [`deadline`](Self::deadline).
    pub(super) async fn timeout<T>(&self, limit: Duration, future: impl Future<Output = T>) -> Option<T> {
        let since = Instant::now();
        let mut future = pin!(future);
        loop {
            let output = timeout_at(self.deadline(since, limit), &mut future).await.ok();
            if output.is_some() || self.deadline(since, limit) <= Instant::now() {
                return output;
            }
        }
    }

    /// Whether both handles refer to the same connection.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.commands.same_channel(&other.commands)
    }

    /// Drops the socket, if one is open, and fails its in-flight requests.
    pub(super) fn reset(&self) {
        self.reset.notify_waiters();
    }

    pub(super) fn session(&self) -> Session {
        Session(self.session.load(Ordering::Acquire))
    }

    /// Queues a request, waiting while too many are in flight. The request fails if `session` has ended, so
    /// requests that must stay in order should use the same session.
    pub(super) async fn submit(&self, request: Request, session: Session) -> Result<PendingResponse, Error> {
        let (sender, pending) = oneshot::channel();
        let command = Command { request, ticket: Ticket::Response(sender), session };
        self.commands.send(command).await.map_err(|_| Error::Closed)?;
        Ok(pending)
    }
}

struct Task {
    brokers: Brokers,
    outage: OutageDetector,
    in_flight_max: usize,
    /// Set for a direct route.
    direct_address: Option<String>,
    reset: Arc<Notify>,
    commands: mpsc::Receiver<Command>,
    session: Arc<AtomicU64>,
    hello: Arc<Mutex<Hello>>,
    options: Arc<Mutex<Arc<Options>>>,
    throttle: Arc<Mutex<Option<Throttle>>>,
    /// The error that ended the previous session.
    last_error: Error,
}

impl Task {
    async fn run(mut self, mut socket: Option<Socket>) {
        loop {
            let Some(open) = &mut socket else {
                let Some(command) = self.commands.recv().await else { return };
                socket = self.reconnect(command).await;
                continue;
            };
            match self.serve(open).await {
                Ok(()) => return,
                Err(error) => {
                    self.on_disconnect(open, error);
                    socket = None;
                }
            }
        }
    }

    /// Serves one socket until it fails. Returns `Ok` once all handles are dropped and no request is in
    /// flight.
    async fn serve(&mut self, socket: &mut Socket) -> Result<(), Error> {
        let mut last_used = Instant::now();
        let mut has_handles = true;
        // Created outside the loop, or it would miss a notification sent while another branch runs.
        let reset = Arc::clone(&self.reset);
        let mut reset_requested = pin!(reset.notified());
        // Reused across iterations, because registering a timer takes a lock.
        let mut idle = pin!(sleep_until(last_used + IDLE_TIMEOUT));
        loop {
            let in_flight = socket.link.in_flight();
            if !has_handles && in_flight == 0 {
                return Ok(());
            }
            // Only an idle connection moves, so no request fails or is overtaken because of it.
            if in_flight == 0 && self.brokers.has_alternative() && self.outage.take_move() {
                self.brokers.advance();
                return Err(Error::Closed);
            }
            let accepting = has_handles && self.has_capacity(socket);
            tokio::select! {
                command = self.commands.recv(), if accepting => match command {
                    None => has_handles = false,
                    Some(command) => {
                        self.send(socket, command);
                        self.send_queued(socket);
                        last_used = Instant::now();
                    }
                },
                transferred = socket.transfer() => {
                    if self.dispatch_responses(socket)? {
                        last_used = Instant::now();
                    }
                    transferred?;
                },
                () = &mut reset_requested => return Err(Error::TimedOut),
                () = &mut idle, if in_flight == 0 => {
                    // The connection may have been used since the timer was armed.
                    if last_used + IDLE_TIMEOUT <= Instant::now() {
                        return Err(Error::Closed);
                    }
                    idle.as_mut().reset(last_used + IDLE_TIMEOUT);
                }
            }
        }
    }

    fn has_capacity(&self, socket: &mut Socket) -> bool {
        socket.link.in_flight() < self.in_flight_max && socket.link.outgoing().len() < OUTGOING_BYTES_MAX
    }

    /// Drains the command queue, so that small requests share one write.
    fn send_queued(&mut self, socket: &mut Socket) {
        while self.has_capacity(socket) {
            let Ok(command) = self.commands.try_recv() else { return };
            self.send(socket, command);
        }
    }

    fn is_current(&self, command: &Command) -> bool {
        command.session == Session(self.session.load(Ordering::Acquire))
    }

    fn send(&mut self, socket: &mut Socket, command: Command) {
        if !self.is_current(&command) {
            return command.ticket.complete(Err(self.last_error.clone()));
        }
        if socket.link.in_flight() == 0 {
            self.outage.on_busy(Instant::now());
        }
        // Only ahead of a request, so that the loss of an idle connection still ends no session.
        self.brokers.refresh_if_due(socket);
        socket.link.send(&command.request, command.ticket);
    }

    /// Delivers all decoded messages. Returns whether there were any.
    fn dispatch_responses(&mut self, socket: &mut Socket) -> Result<bool, Error> {
        let mut received_any = false;
        while let Some(received) = socket.link.receive()? {
            let Received::Response(ticket, response) = received else {
                unreachable!("a member streams on a socket of its own")
            };
            if let Ticket::Hello = ticket {
                self.brokers.on_hello(socket, response);
                self.publish_brokers();
                continue;
            }
            self.outage.on_response(&response, Instant::now());
            ticket.complete(Ok(response));
            received_any = true;
        }
        if let Some(bytes_per_second) = socket.link.take_throttle_notice() {
            let throttle = Throttle { at: Instant::now(), bytes_per_second };
            *self.throttle.lock().unwrap_or_else(PoisonError::into_inner) = Some(throttle);
        }
        Ok(received_any)
    }

    async fn reconnect(&mut self, command: Command) -> Option<Socket> {
        if !self.is_current(&command) {
            command.ticket.complete(Err(self.last_error.clone()));
            return None;
        }
        match self.brokers.connect().await {
            Ok((mut socket, hello)) => {
                *self.hello.lock().unwrap_or_else(PoisonError::into_inner) = hello;
                self.publish_brokers();
                self.send(&mut socket, command);
                Some(socket)
            }
            Err(mut error) => {
                if let Some(address) = &self.direct_address {
                    error = Error::ConnectFailed(error.at_broker(address));
                }
                self.fail_session(error.clone());
                command.ticket.complete(Err(error));
                None
            }
        }
    }

    fn on_disconnect(&mut self, socket: &mut Socket, error: Error) {
        if socket.link.in_flight() == 0 {
            return;
        }
        let error = match (&error, self.direct_address.as_ref().or(self.brokers.current_fallback())) {
            (Error::Network(_) | Error::Closed, Some(address)) => Error::Network(error.at_broker(address)),
            _ => error,
        };
        self.fail_session(error.clone());
        if error.reason() != Some(wire::Reason::SessionExpired) {
            self.brokers.advance();
        }
        for ticket in socket.link.abandon() {
            ticket.complete(Err(error.clone()));
        }
    }

    fn publish_brokers(&self) {
        *self.options.lock().unwrap_or_else(PoisonError::into_inner) = self.brokers.options();
    }

    fn fail_session(&mut self, error: Error) {
        self.last_error = error;
        self.session.fetch_add(1, Ordering::AcqRel);
    }
}
