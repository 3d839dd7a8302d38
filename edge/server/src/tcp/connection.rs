//! Drives one client's [`Connection`]: its socket, its timers and the threads for its slow work.
//!
//! Invariants:
//! - A response is written completely, or the connection closes.
//! - A large frame is read only after its full size is reserved (see `recv_budget`).
//! - One connection per thread decompresses at a time.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use broker::RequestId;
use broker::budget::Charge;
use bytes::{Buf, Bytes};
use connection::{ClientEvent, Connection, Exit, ParseJob, Step};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use wire::clients::Protocol;
use wire::response::LoginRefusal;
use wire::{Reason, VectoredBuf, features};

use super::conn_limits::ConnectionSlot;
use super::host::ServerHost;
use super::input::{Input, Interest, Received};
use super::recv_budget::{RecvBudget, SlowSender};
use super::socket::{self, Socket};
use super::{Shared, handshake, stopped};
use crate::audit;
use crate::budget::{Stopwatch, UserBudget};
use crate::clock::Clock;
use crate::core_client::CoreClient;
use crate::identity::{LoginLimit, PasswordChange, hash_new_password};
use crate::metrics::{Activity, ConnectionState};

/// How long a connection decodes frames before it yields to the others on its thread.
pub(super) const TIME_SLICE: Duration = Duration::from_millis(1);

/// Authenticates a connection and serves it until it closes.
pub(super) async fn run(
    mut socket: Socket,
    mut input: Input,
    client: IpAddr,
    slot: &ConnectionSlot,
    shared: &Shared,
    mut stop: watch::Receiver<bool>,
) {
    let authenticating = shared.metrics.track_connection(ConnectionState::Authenticating);
    let login = handshake::authenticate(&mut socket, &mut input, client, slot, shared, &mut stop).await;
    let Some((handshake, (core_client, verified, token))) = login else { return };
    drop(authenticating);
    slot.set_authenticated();
    let user = shared.budgets.of_user(&verified.session.user);
    let Some(_user_slot) = user.connections.try_take_slot() else {
        shared.metrics.connections_refused.inc();
        tracing::warn!(%client, user = &*verified.session.user, "user has too many connections");
        let refusal = LoginRefusal { reason: Reason::ConnectionLimitExceeded, retry_after: None };
        return socket::refuse(&mut socket, 0, refusal, shared.limits.send_timeout).await;
    };
    let clock = shared.clock;
    let gauge = shared.metrics.track_connection(ConnectionState::Serving);
    let stopwatch = Arc::new(Stopwatch::default());
    let activity =
        Activity::open(&shared.metrics.clients, Protocol::Native, client, verified.session.user.clone());
    let budget = RecvBudget::new(user.clone(), stopwatch.clone(), activity);
    let host = ServerHost { shared, client, clock, budget, gauge };
    let first = RequestId { connection: core_client.id, number: core_client.next_number };
    let connection = handshake.accept(token, verified.session, first, host, clock.now());
    let mut driver = Driver { socket, input, client, shared, user, core_client, connection, job: None };

    let exit = stopwatch.time_polls(Box::pin(driver.serve(clock, verified.expires_at, &mut stop))).await;
    let Some(Exit::Close(reason)) = exit else { return };
    if reason == Some(Reason::SessionExpired) {
        let event = audit::Event::new(audit::Kind::SessionExpired, "close_connection");
        event.user(&driver.connection.session().user).client(client).emit();
    }
    if driver.flush().await {
        socket::drain(&mut driver.socket).await;
    }
}

struct Driver<'a> {
    socket: Socket,
    input: Input,
    client: IpAddr,
    shared: &'a Shared,
    user: Arc<UserBudget>,
    core_client: CoreClient,
    connection: Connection<ServerHost<'a>>,
    /// Runs after the earlier requests have gone to the core.
    job: Option<ParseJob>,
}

impl Driver<'_> {
    /// Returns `None` if the client disconnects or times out. `expires_at` is the end of the login's JWT.
    async fn serve(
        &mut self,
        clock: Clock,
        expires_at: Option<Instant>,
        stop: &mut watch::Receiver<bool>,
    ) -> Option<Exit> {
        let mut last_activity = clock.now();
        let mut inbox_events = Vec::new();
        // Reuse these futures across iterations, because registering one takes a lock.
        let mut stopped = pin!(stopped(stop));
        let mut idle_timer = pin!(tokio::time::sleep(self.shared.limits.recv_timeout));
        let mut keepalive = pin!(tokio::time::sleep(features::KEEPALIVE_INTERVAL));
        let mut expiry = pin!(sleep_until(expires_at.unwrap_or_else(Instant::now)));
        loop {
            // The timer only wakes the loop: a busy connection might never poll it.
            if expires_at.is_some_and(|at| at <= Instant::now()) {
                self.connection.stop(Reason::SessionExpired);
            }
            // This delays the denial itself, so a client gains nothing by reconnecting after each one.
            if let Some(bytes) = self.connection.host().budget.take_denied()
                && !self.connection.is_stopping()
            {
                tokio::select! {
                    () = self.user.throttle_denied(bytes) => {}
                    () = &mut stopped => self.connection.stop(Reason::ServerShutdown),
                }
                self.connection.host().budget.restart_clock();
                last_activity = clock.now();
            }
            if self.connection.needs_hangup_check() && self.socket.has_peer_closed() {
                self.connection.on_hangup();
            }
            let has_more = match self.job.take() {
                Some(job) => self.run_job(job).await,
                None => self.dispatch(false),
            };
            if !(self.flush().await && self.send_to_core().await) {
                return None;
            }
            if has_more {
                tokio::task::yield_now().await;
                continue;
            }
            if let Some(exit) = self.connection.exit() {
                return Some(exit);
            }
            let reading = self.connection.wants_input() && self.prepare_read();
            let connection = &mut self.connection;
            let interest = Interest::new(reading, connection.has_client_closed());
            let stopping = connection.is_stopping();
            let needs_keepalive = connection.needs_keepalive();
            let may_time_out = connection.is_unused() && !connection.host().budget.is_waiting();
            let (buffer, host) = connection.incoming();
            let received = reading.then_some(buffer.len());
            tokio::select! {
                biased;
                // First, because a client can keep its socket readable for ever.
                () = &mut stopped, if !stopping => connection.stop(Reason::ServerShutdown),
                is_open = self.core_client.inbox.recv_all(&mut inbox_events) => {
                    if !is_open {
                        return None;
                    }
                    last_activity = clock.now();
                    if !reading {
                        host.budget.restart_clock();
                    }
                    inbox_events.drain(..).for_each(|event| connection.on_event(event, last_activity));
                }
                input = self.input.receive(&mut self.socket, buffer, interest) => match input.ok()? {
                    Received::End => connection.on_eof().then_some(())?,
                    Received::Hangup => connection.on_hangup(),
                    Received::Bytes { count, earliest } => {
                        self.shared.metrics.input_bytes.inc_by(count as u64);
                        connection.host().budget.activity.on_received(count);
                        last_activity = clock.now();
                        connection.on_arrival(count, earliest);
                        connection.on_read(last_activity);
                    }
                },
                changed = host.budget.changed(received) => match changed {
                    // Time spent waiting for budget does not count as idle.
                    Ok(()) => {
                        last_activity = clock.now();
                        connection.on_delayed(last_activity);
                    }
                    Err(SlowSender) => {
                        self.user.report_cut(self.client, "slow_sender", host.budget.finish_frame().amount());
                        connection.refuse_input(Reason::Timeout);
                    }
                },
                () = &mut expiry, if !stopping && expires_at.is_some() => {}
                () = &mut keepalive, if needs_keepalive => {
                    let quota = host.budget.awaited_quota();
                    connection.send_keepalive(quota);
                    keepalive.as_mut().reset(Instant::now() + features::KEEPALIVE_INTERVAL);
                }
                () = &mut idle_timer, if may_time_out => {
                    // The timer is reset lazily, so check for activity since it was set.
                    let idle_until = clock.to_tokio(last_activity) + self.shared.limits.recv_timeout;
                    if idle_until <= Instant::now() {
                        return None;
                    }
                    idle_timer.as_mut().reset(idle_until);
                }
            }
        }
    }

    /// Starts every request that may start now. Returns `true` if it yielded with work left.
    fn dispatch(&mut self, may_decompress: bool) -> bool {
        let mut started_at = may_decompress.then(Instant::now);
        loop {
            match self.job.take().map_or_else(|| self.connection.step(), Step::Run) {
                Step::Blocked => return false,
                Step::Progress if started_at.get_or_insert_with(Instant::now).elapsed() >= TIME_SLICE => {
                    return true;
                }
                Step::Progress => {}
                Step::Run(job) if may_decompress && !job.is_large() => self.connection.on_job_done(job.run()),
                Step::Run(job) => {
                    self.job = Some(job);
                    return true;
                }
                Step::HashPassword { number, username, password } => {
                    self.hash_password(number, username, password)
                }
                Step::ChangeOwnPassword { number, current, new } => {
                    self.change_own_password(number, PasswordChange::new(current, new));
                }
            }
        }
    }

    /// Runs `job`, and then continues like [`dispatch`](Self::dispatch).
    async fn run_job(&mut self, job: ParseJob) -> bool {
        if job.is_large() {
            let stopwatch = self.connection.host().budget.stopwatch.clone();
            let work = move || stopwatch.time(|| job.run());
            self.connection.on_job_done(Box::pin(self.user.compute(work)).await);
            return self.dispatch(false);
        }
        // A few compressed bytes can take much CPU to validate, so connections queue for the permit and other
        // tasks run between any two of them.
        self.job = Some(job);
        let _permit = self.shared.decompress_permits.acquire().await;
        let has_more = self.dispatch(true);
        tokio::task::yield_now().await;
        has_more
    }

    /// The inbox has room for the result, as it has for that of every request in flight.
    fn hash_password(&self, number: u64, username: Bytes, password: Bytes) {
        let auth = self.shared.auth.clone();
        let core = self.shared.core.clone();
        let inbox = self.core_client.inbox.handle();
        tokio::spawn(async move {
            let hash = match CoreClient::open(&core, 1).await {
                Some(core) => hash_new_password(&auth, core, &username, password).await,
                None => Err(Reason::ServerShutdown),
            };
            inbox.try_send(ClientEvent::PasswordHashed { number, hash });
        });
    }

    /// Uses a task, so that streams continue and a wrong guess counts even after a disconnect.
    fn change_own_password(&self, number: u64, change: PasswordChange) {
        let auth = self.shared.auth.clone();
        let core = self.shared.core.clone();
        let user = self.connection.session().user.clone();
        let client = self.client;
        let inbox = self.core_client.inbox.handle();
        tokio::spawn(async move {
            let limit = LoginLimit { limiter: auth.login_limiter.as_ref() };
            let hash = match CoreClient::open(&core, 1).await {
                Some(core) => change.verify_and_hash(&auth, core, &user, client, limit).await,
                None => Err(Reason::ServerShutdown),
            };
            inbox.try_send(ClientEvent::PasswordHashed { number, hash });
        });
    }

    /// Returns `false` if the core has stopped.
    async fn send_to_core(&mut self) -> bool {
        let events = self.connection.events();
        events.is_empty() || self.core_client.core.send_all(events).await
    }

    /// Returns whether the socket may be read. A large frame needs a reservation, which this requests.
    fn prepare_read(&mut self) -> bool {
        let frame = self.connection.partial_frame();
        let budget = &mut self.connection.host().budget;
        if frame.is_some_and(|(received, missing)| !budget.may_receive(received, missing)) {
            return false;
        }
        let is_reserved = budget.has_reservation();
        self.connection.grow_buffer(is_reserved);
        true
    }

    /// Writes the buffered output. Returns `false` on an error or timeout.
    async fn flush(&mut self) -> bool {
        let output = self.connection.outgoing();
        if output.0.is_empty() {
            return true;
        }
        let written = write_output(&mut self.socket, output, self.client, &self.user, self.shared).await;
        let Some(bytes) = written else { return false };
        self.connection.host().budget.activity.on_sent(bytes);
        self.connection.on_written(bytes);
        true
    }
}

/// Returns the number of bytes, or `None` on an error or if the client reads too slowly.
pub(super) async fn write_output(
    socket: &mut Socket,
    (out, memory): (&mut VectoredBuf, &Charge),
    client: IpAddr,
    user: &UserBudget,
    shared: &Shared,
) -> Option<usize> {
    let bytes = out.remaining();
    shared.metrics.output_bytes.inc_by(bytes as u64);
    let is_written = tokio::select! {
        biased;
        is_written = socket::write(socket, out, Duration::MAX) => is_written,
        () = user.slow_reader(client, bytes, memory.account()) => false,
    };
    if !is_written {
        socket::discard_on_close(socket);
    }
    is_written.then_some(bytes)
}
