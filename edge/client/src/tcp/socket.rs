//! Moves bytes between an authenticated transport and its [`Link`].
//!
//! Every socket passes `Options::check_hello` before it carries any request other than `auth` and `hello`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::io::AsyncReadExt;
use tokio::task::JoinSet;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep, timeout, timeout_at};
use wire::response::{Hello, LoginRefusal, Reply};
use wire::{Payload, Reason, Request, features, frame};

use super::connection::Ticket;
use super::login::{self, LoginFailure, SessionToken};
use super::transport::Transport;
use super::{Credentials, Options};
use crate::Error;
use crate::link::{Link, Received, protocol_error};

/// Buffer capacity reserved for one read.
const READ_BYTES: usize = 64 * 1024;
/// The receive buffer grows when its spare capacity falls below this.
const READ_CAPACITY_MIN: usize = READ_BYTES / 4;
/// Largest single reservation. A frame's declared length is untrusted, so the buffer grows as data arrives.
const READ_BYTES_MAX: usize = 1024 * 1024;
/// How long to keep reading a failed connection for a final error frame.
const FINAL_READ_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a connection attempt runs before the next address is tried in parallel. The kernel accepts
/// connections for a frozen broker, so such an attempt would last the whole `connect_timeout`.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_secs(2);
/// Keepalive intervals without input that the client tolerates while it waits for the broker.
const SILENT_INTERVALS_MAX: u32 = 5;

#[derive(Debug)]
pub(super) struct Socket {
    transport: Transport,
    pub(super) link: Link<Ticket>,
    /// Present if the next connection to this broker can resume the session.
    pub(super) session: Option<SessionToken>,
    /// Present if the client knows another broker.
    watchdog: Option<Watchdog>,
}

impl Socket {
    /// Connects to the first broker of the cluster that responds, starting at address index `from` and
    /// wrapping around. Index 0 is the bootstrap address, and the fallback addresses follow.
    pub(super) async fn open_any(
        options: &Options,
        from: usize,
        session: Option<&SessionToken>,
    ) -> Result<(usize, Self, Hello), Error> {
        let addresses: Vec<_> =
            std::iter::once(&options.address).chain(&options.fallback_addresses).collect();
        let mut untried = from..from + addresses.len();
        let mut attempts = JoinSet::new();
        let mut failures = Vec::new();
        loop {
            if let Some(step) = untried.next() {
                let index = step % addresses.len();
                let options = Options { address: addresses[index].clone(), ..options.clone() };
                let session = session.cloned();
                attempts.spawn(async move { (index, login::connect(&options, session).await) });
            }
            let finished = tokio::select! {
                finished = attempts.join_next() => finished,
                () = sleep(NEXT_ADDRESS_DELAY), if !untried.is_empty() => continue,
            };
            let Some(finished) = finished else { return Err(likeliest_cause(failures, &addresses)) };
            match finished.map_err(|_| Error::Closed)? {
                (index, Ok((socket, hello))) => return Ok((index, socket, hello)),
                (index, Err(error)) if is_final(options, index, &error) => return Err(error),
                (index, Err(error)) => failures.push((index, error)),
            }
        }
    }

    /// Connects, authenticates and checks the cluster id within `connect_timeout`. A session `token` takes
    /// the place of the credentials.
    pub(super) async fn open(options: &Options, token: Option<Bytes>) -> Result<(Self, Hello), LoginFailure> {
        let deadline = Instant::now() + options.connect_timeout.min(Duration::from_secs(u32::MAX.into()));
        let late = |text: &str| Error::ConnectFailed(Arc::new(io::Error::new(io::ErrorKind::TimedOut, text)));
        let login = match token {
            Some(_) => Request::ResumeSession { token },
            None => timeout_at(deadline, options.credentials.login_request())
                .await
                .map_err(|_| late("cannot get a token: timed out"))??,
        };
        let opened =
            timeout_at(deadline, Self::handshake(options, login)).await.map_err(|_| late("timed out"))?;
        #[cfg(feature = "tls")]
        if let Some(tls) = &options.tls {
            return opened
                .map_err(|it| LoginFailure { error: tls.explain(&options.address, it.error), ..it });
        }
        opened
    }

    async fn handshake(options: &Options, login: Request) -> Result<(Self, Hello), LoginFailure> {
        let transport = Transport::open(options).await?;
        let mut socket =
            Self { transport, link: Link::new(options.frame_bytes_max), session: None, watchdog: None };
        let token = socket.authenticate(&login, options).await?;
        let Received::Response(_, response) = socket.read(Link::receive).await? else {
            unreachable!("no stream is open")
        };
        let hello = options.check_hello(response)?;
        if matches!(login, Request::Auth { .. } | Request::ResumeSession { .. }) {
            socket.session = Some(SessionToken { address: options.address.clone(), token });
        }
        socket.link.accept_keepalives();
        Ok((socket, hello))
    }

    /// Makes the socket fail once the broker has been silent for too long.
    pub(super) fn start_watchdog(&mut self) {
        self.watchdog.get_or_insert_with(Watchdog::new);
    }

    pub(super) fn send_hello(&mut self, options: &Options) {
        let is_renamed = options.client_name != options.software;
        let software = if is_renamed { options.software.clone() } else { String::new() };
        let hello = Request::Hello {
            client: string(&options.client_name),
            features: requested_features(options),
            software,
        };
        self.link.send(&hello, Ticket::Hello);
    }

    /// Returns the session token. `hello` goes in the same write, which asks for the delay in a refusal.
    async fn authenticate(&mut self, login: &Request, options: &Options) -> Result<Bytes, LoginFailure> {
        // The link does not track the login, because it cannot decode that delay.
        login.encode(u32::MAX, self.link.outgoing());
        self.send_hello(options);
        let take = |link: &mut Link<Ticket>| {
            frame::take(link.incoming(), options.frame_bytes_max).map_err(|error| protocol_error(&error))
        };
        let reply = Reply::split(self.read(take).await?).map_err(|error| protocol_error(&error))?;
        if let Some(LoginRefusal { reason, retry_after }) = LoginRefusal::decode(&reply) {
            return Err(LoginFailure { error: Error::Refused(reason), retry_after });
        }
        let response = reply.decode(login.api_key()).map_err(|error| protocol_error(&error))?;
        let Payload::Token(token) = crate::link::into_payload(response)? else {
            unreachable!("a successful login decodes to a token")
        };
        // A slice would keep the receive buffer alive.
        Ok(Bytes::copy_from_slice(&token))
    }

    /// Transfers bytes until `decode` finds a message. One that arrived before an I/O error is still
    /// returned.
    pub(super) async fn read<T>(
        &mut self,
        decode: impl Fn(&mut Link<Ticket>) -> Result<Option<T>, Error>,
    ) -> Result<T, Error> {
        let mut transferred = Ok(());
        loop {
            if let Some(message) = decode(&mut self.link)? {
                return Ok(message);
            }
            transferred?;
            transferred = self.transfer().await;
        }
    }

    /// Performs one read or write, whichever is ready first. Cancel safe.
    pub(super) async fn transfer(&mut self) -> Result<(), Error> {
        let missing = frame::missing_bytes(self.link.incoming()).unwrap_or(0);
        let incoming = self.link.incoming();
        if incoming.capacity() - incoming.len() < missing.max(READ_CAPACITY_MIN) {
            incoming.reserve(missing.clamp(READ_BYTES, READ_BYTES_MAX));
        }
        let is_waiting = self.link.is_waiting();
        let (outgoing, incoming) = self.link.buffers();
        let transfer = self.transport.transfer(outgoing, incoming);
        let transferred = match &mut self.watchdog {
            Some(watchdog) if is_waiting => watchdog.watch(transfer).await,
            Some(_) | None => transfer.await,
        };
        match transferred {
            Ok(Some(0)) => Err(Error::Closed),
            Ok(_) => Ok(()),
            Err(error) => {
                if error.kind() != io::ErrorKind::TimedOut {
                    self.read_final_error().await;
                }
                Err(Error::Network(Arc::new(error)))
            }
        }
    }

    /// Reads any remaining bytes after an I/O error. They may hold an error such as `frame_too_large`, which
    /// callers report in preference to the less specific OS error.
    async fn read_final_error(&mut self) {
        let read_to_end =
            async { while let Ok(1..) = self.transport.read_buf(self.link.incoming()).await {} };
        // A timeout is harmless: the caller decodes whatever has arrived.
        let _ = timeout(FINAL_READ_TIMEOUT, read_to_end).await;
    }
}

/// Whether the other brokers would reject the client too, after this error at address `index`.
fn is_final(options: &Options, index: usize, error: &Error) -> bool {
    let has_password =
        matches!(options.credentials, Credentials::Password { .. } | Credentials::DevelopmentPassword { .. });
    match error {
        Error::WrongCluster(_) => false,
        _ if error.is_temporary() => false,
        // The broker has shown its cluster id by now, and repeating a wrong password would lock the account.
        Error::Refused(Reason::InvalidCredentials) if has_password => true,
        // Whatever has taken over a fallback address must not turn an outage into a permanent error.
        _ => index == 0 || options.cluster_id.is_none(),
    }
}

/// Picks the error to report from those of all addresses. A refusal says more than an unreachable address,
/// and a configured address more than an advertised one.
fn likeliest_cause(failures: Vec<(usize, Error)>, addresses: &[&String]) -> Error {
    let rank = |(index, error): &(usize, Error)| match error {
        Error::WrongCluster(_) if *index == 0 => (0, 0),
        Error::Tls(_) | Error::Refused(_) => (1, *index),
        _ => (2, *index),
    };
    match failures.into_iter().min_by_key(rank).expect("there is a bootstrap address") {
        (index @ 1.., error) if !error.is_temporary() => {
            Error::ConnectFailed(error.at_broker(addresses[index]))
        }
        (_, error) => error,
    }
}

/// Detects a frozen broker. It counts ticks instead of elapsed time, so that a pause of the client itself is
/// not blamed on the broker.
#[derive(Debug)]
struct Watchdog {
    ticks: Interval,
    silent_intervals: u32,
}

impl Watchdog {
    fn new() -> Self {
        let mut ticks = interval(features::KEEPALIVE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self { ticks, silent_intervals: 0 }
    }

    /// Runs a [`Transport::transfer`], and fails it if nothing has been read for too long. Cancel safe.
    async fn watch(
        &mut self,
        transfer: impl Future<Output = io::Result<Option<usize>>>,
    ) -> io::Result<Option<usize>> {
        let mut transfer = std::pin::pin!(transfer);
        while self.silent_intervals <= SILENT_INTERVALS_MAX {
            tokio::select! {
                biased;
                transferred = &mut transfer => {
                    if let Ok(Some(_)) = transferred {
                        self.silent_intervals = 0;
                    }
                    return transferred;
                }
                _ = self.ticks.tick() => self.silent_intervals += 1,
            }
        }
        Err(io::Error::new(io::ErrorKind::TimedOut, "the broker stopped responding"))
    }
}

fn requested_features(options: &Options) -> u64 {
    let discovery = if options.direct_routing { features::BROKER_DISCOVERY } else { 0 };
    features::BATCHES
        | features::LOSS_REPORTING
        | features::CLUSTER_ID
        | features::KEEPALIVE
        | features::STORAGE_FULL
        | features::STALE_PERMISSIONS
        | features::TOPIC_DELETING
        | features::OBJECT_STORE
        | features::UNROUTED_KEYS
        | features::LOGIN_RETRY
        | features::MEMBER_PROGRESS
        | features::READER_NOTICES
        | features::RECORD_IDS
        | features::RESET_EFFECT
        | features::THROTTLE_NOTICES
        | features::LARGE_BATCHES
        | features::HELD_SPLITS
        | features::OFFSETS_EXPIRY
        | features::SHARE_DETAILS
        | features::DELAYED_RECORDS
        | discovery
}

fn string(text: &str) -> wire::Str {
    Some(Bytes::copy_from_slice(text.as_bytes()))
}
