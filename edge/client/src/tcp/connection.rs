//! The task that owns a client's socket and reconnects lazily on the next request.
//!
//! Losing a connection with requests in flight ends its *session*. Those requests fail, and so does every
//! later request tagged with that session, so that it cannot overtake a lost request on the new connection.
//! An idle connection is replaced transparently.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, sleep_until};
use wire::request::Subscribe;
use wire::response::Hello;
use wire::{Request, Response};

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
/// Queued messages of a stream that use no credit: its confirmation, notices and final error. A notice can
/// follow each push of the largest window.
const STREAM_NOTICES_MAX: usize = 16 * 1024;

/// The destination of a response.
#[derive(Debug, Default)]
pub(super) enum Ticket {
    /// No channel: the sender reads the response from the link itself.
    #[default]
    None,
    Response(oneshot::Sender<Result<Response, Error>>),
    /// Receives every message of a stream.
    Stream(mpsc::Sender<StreamEvent>),
}

/// A stream id and a message for that stream, or the error that ended the connection.
pub(super) type StreamEvent = Result<(u32, Response), Error>;

impl Ticket {
    /// Delivers the result, unless the caller has timed out or been dropped.
    fn complete(self, result: Result<Response, Error>) {
        match (self, result) {
            (Self::Response(sender), result) => drop(sender.send(result)),
            (Self::Stream(sender), Err(error)) => drop(sender.try_send(Err(error))),
            (Self::Stream(_) | Self::None, _) => {}
        }
    }
}

/// A generation number that advances whenever a connection is lost with work in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Session(u64);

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
    hello: Arc<Mutex<Option<Hello>>>,
    /// Signals the task to drop the socket.
    reset: Arc<Notify>,
}

pub(super) type PendingResponse = oneshot::Receiver<Result<Response, Error>>;

impl Connection {
    /// Opens a connection and starts its task, which ends after the last clone is dropped.
    pub(super) async fn open(options: Options) -> Result<Self, Error> {
        Self::start(options, |error| error).await
    }

    /// Opens a direct route. Any later failure to reconnect is an [`Error::ConnectFailed`], so that producers
    /// fall back to the bootstrap broker whatever has taken over the address.
    pub(super) async fn open_direct(options: Options) -> Result<Self, Error> {
        Self::start(options, |error| Error::ConnectFailed(Arc::new(std::io::Error::other(error)))).await
    }

    async fn start(options: Options, reconnect_error: fn(Error) -> Error) -> Result<Self, Error> {
        let in_flight_max = options.in_flight_max.max(1);
        let mut brokers = Brokers::new(options);
        let socket = brokers.connect().await?;
        let (commands, receiver) = mpsc::channel(in_flight_max);
        let session = Arc::new(AtomicU64::new(0));
        let hello = Arc::new(Mutex::new(socket.hello.clone()));
        let reset = Arc::new(Notify::new());
        let task = Task {
            brokers,
            outage: OutageDetector::new(Instant::now()),
            in_flight_max,
            reconnect_error,
            reset: Arc::clone(&reset),
            commands: receiver,
            session: Arc::clone(&session),
            hello: Arc::clone(&hello),
            last_error: Error::Closed,
            streams: BTreeMap::new(),
        };
        tokio::spawn(task.run(Some(socket)));
        Ok(Self { commands, session, hello, reset })
    }

    /// The broker's `hello` response on the latest connection.
    pub(super) fn hello(&self) -> Option<Hello> {
        self.hello.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Whether the broker supports every bit in `features`.
    pub(super) fn supports(&self, features: u64) -> bool {
        self.features_and_frame_limit().0 & features == features
    }

    pub(super) fn features_and_frame_limit(&self) -> (u64, usize) {
        let hello = self.hello.lock().unwrap_or_else(PoisonError::into_inner);
        hello.as_ref().map_or((0, usize::MAX), |hello| (hello.features, hello.frame_bytes_max as usize))
    }

    /// Whether the `other` broker has all of this broker's features and at least its frame limit.
    pub(super) fn is_subset_of(&self, other: &Self) -> bool {
        let (own, other) = (self.hello(), other.hello());
        own.zip(other).is_some_and(|(own, other)| {
            own.features & !other.features == 0 && own.frame_bytes_max <= other.frame_bytes_max
        })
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

    /// Opens a push stream, which ends with its session at the latest.
    pub(super) async fn open_stream(
        &self,
        subscribe: Subscribe,
        session: Session,
    ) -> Result<mpsc::Receiver<StreamEvent>, Error> {
        // The window bounds the pushes that hold records.
        let (sender, receiver) = mpsc::channel(subscribe.window_effective() as usize + STREAM_NOTICES_MAX);
        let command =
            Command { request: Request::OpenStream(subscribe), ticket: Ticket::Stream(sender), session };
        self.commands.send(command).await.map_err(|_| Error::Closed)?;
        Ok(receiver)
    }
}

struct Task {
    brokers: Brokers,
    outage: OutageDetector,
    in_flight_max: usize,
    /// Converts a failure to reconnect into the error that requests get.
    reconnect_error: fn(Error) -> Error,
    reset: Arc<Notify>,
    commands: mpsc::Receiver<Command>,
    session: Arc<AtomicU64>,
    hello: Arc<Mutex<Option<Hello>>>,
    /// The error that ended the previous session.
    last_error: Error,
    /// Open streams. They count as work in flight.
    streams: BTreeMap<u32, mpsc::Sender<StreamEvent>>,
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
            if self.is_idle(socket) && self.brokers.has_alternative() && self.outage.take_move() {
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
                () = &mut idle, if in_flight == 0 && self.streams.is_empty() => {
                    // The connection may have been used since the timer was armed.
                    if last_used + IDLE_TIMEOUT <= Instant::now() {
                        return Err(Error::Closed);
                    }
                    idle.as_mut().reset(last_used + IDLE_TIMEOUT);
                }
            }
        }
    }

    fn is_idle(&self, socket: &Socket) -> bool {
        socket.link.in_flight() == 0 && self.streams.is_empty()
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
        if self.is_idle(socket) {
            self.outage.on_busy(Instant::now());
        }
        match (command.request, command.ticket) {
            (Request::OpenStream(subscribe), Ticket::Stream(sender)) => {
                self.streams.insert(socket.link.open_stream(subscribe), sender);
            }
            (request, ticket) => socket.link.send(&request, ticket),
        }
    }

    /// Delivers all decoded messages. Returns whether there were any.
    fn dispatch_responses(&mut self, socket: &mut Socket) -> Result<bool, Error> {
        let mut received_any = false;
        while let Some(received) = socket.link.receive()? {
            if let Received::Response(_, response) | Received::StreamResponse(_, response) = &received {
                self.outage.on_response(response, Instant::now());
            }
            match received {
                Received::Response(ticket, response) => ticket.complete(Ok(response)),
                Received::StreamResponse(stream, response) => {
                    self.on_stream_response(socket, stream, response)?
                }
                Received::Push(_) | Received::StreamEnded(..) | Received::AckRefused(..) => {
                    unreachable!("`subscribe` uses a dedicated connection")
                }
            }
            received_any = true;
        }
        Ok(received_any)
    }

    fn on_stream_response(
        &mut self,
        socket: &mut Socket,
        stream: u32,
        response: Response,
    ) -> Result<(), Error> {
        let Some(sender) = self.streams.remove(&stream) else { return Ok(()) };
        let is_open = matches!(response, Response::Ok(_));
        match sender.try_send(Ok((stream, response))) {
            _ if !is_open => {}
            Ok(()) => drop(self.streams.insert(stream, sender)),
            // The subscriber was dropped before it learned the stream id.
            Err(TrySendError::Closed(_)) => socket.link.send(&Request::CloseStream { stream }, Ticket::None),
            Err(TrySendError::Full(_)) => {
                return Err(Error::Protocol("push exceeds the credit window".to_owned()));
            }
        }
        Ok(())
    }

    async fn reconnect(&mut self, command: Command) -> Option<Socket> {
        if !self.is_current(&command) {
            command.ticket.complete(Err(self.last_error.clone()));
            return None;
        }
        match self.brokers.connect().await.map_err(self.reconnect_error) {
            Ok(mut socket) => {
                *self.hello.lock().unwrap_or_else(PoisonError::into_inner) = socket.hello.clone();
                self.send(&mut socket, command);
                Some(socket)
            }
            Err(error) => {
                self.fail_session(error.clone());
                command.ticket.complete(Err(error));
                None
            }
        }
    }

    fn on_disconnect(&mut self, socket: &mut Socket, error: Error) {
        if self.is_idle(socket) {
            return;
        }
        self.fail_session(error.clone());
        if error.reason() != Some(wire::Reason::SessionExpired) {
            self.brokers.advance();
        }
        let streams = std::mem::take(&mut self.streams).into_values().map(Ticket::Stream);
        for ticket in socket.link.abandon().into_iter().chain(streams) {
            ticket.complete(Err(error.clone()));
        }
    }

    fn fail_session(&mut self, error: Error) {
        self.last_error = error;
        self.session.fetch_add(1, Ordering::AcqRel);
    }
}
