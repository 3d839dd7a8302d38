//! Drives one Kafka client's [`Connection`]: its socket, its timer and the threads for its slow work.
//!
//! The invariants of the client port's driver hold here too.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;

use broker::api::kafka::Listener;
use broker::budget::Charge;
use connection::ClientEvent;
use connection::kafka::{
    Close, ComputeJob, Connection, Credential, Login, NODE_REQUESTS_MAX, Settings, Step, Verdict,
};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use wire::Reason;
use wire::clients::Protocol;

use super::host::KafkaHost;
use super::login::Authenticator;
use crate::audit;
use crate::budget::{ANONYMOUS, Stopwatch};
use crate::clock::Clock;
use crate::core_client::CoreClient;
use crate::identity::Verified;
use crate::metrics::{Activity, ConnectionState, GaugeGuard};
use crate::tcp::conn_limits::ConnectionSlot;
use crate::tcp::connection::{TIME_SLICE, write_output};
use crate::tcp::input::{Input, Interest, Received};
use crate::tcp::recv_budget::{RecvBudget, SlowSender};
use crate::tcp::socket::{self, Socket};
use crate::tcp::wrong_port::Speech;
use crate::tcp::{Shared, stopped};

/// Up to this quota, in bytes per second, a connection's receive buffer is limited to [`SMALL_BUFFER_BYTES`]. The
/// megabytes to which it would grow take so long to serve that the requests in it time out, and are sent twice.
const LOW_PRODUCE_RATE_MAX: u64 = 1024 * 1024;
/// Enough for that rate at a round trip of 100 ms.
const SMALL_BUFFER_BYTES: usize = 100 * 1024;

/// Serves a connection until it closes.
pub(in crate::tcp) async fn run(
    listener: Listener,
    mut socket: Socket,
    input: Input,
    client: IpAddr,
    slot: &ConnectionSlot,
    shared: &Shared,
    mut stop: watch::Receiver<bool>,
) {
    let clock = shared.clock;
    // Taken before the wait for the first bytes. A connection that seemed younger could end a later transaction.
    let opened_at = clock.now();
    if !Box::pin(shared.ports.screen(&mut socket, Speech::Kafka, client)).await {
        return;
    }
    let _open = shared.metrics.kafka.track_connection();
    let settings = Settings {
        node: shared.settings(),
        listener,
        mechanisms: shared.kafka.port(listener).security.mechanisms,
        login_timeout: shared.limits.auth_timeout,
        idle_timeout: shared.kafka.idle_timeout,
    };
    let stopwatch = Arc::new(Stopwatch::default());
    let activity = Activity::open(&shared.metrics.clients, Protocol::Kafka, client, ANONYMOUS.into());
    let budget = RecvBudget::new(shared.budgets.of_user(ANONYMOUS), stopwatch.clone(), activity);
    let host = KafkaHost { shared, client, budget };
    let mut driver = Driver {
        connection: Connection::new(settings, client.to_string().into(), host, opened_at),
        authenticator: Authenticator::new(shared, listener, client, socket.peer_certificate()),
        gauge: shared.metrics.track_connection(ConnectionState::Authenticating),
        user: None,
        has_small_buffer: false,
        socket,
        input,
        client,
        slot,
        shared,
        clock,
    };
    let exit = stopwatch.time_polls(Box::pin(driver.serve(&mut stop))).await;
    if let Some(cause) = exit {
        driver.report(&cause);
        // sarama discards an idle connection only if that was reset. Otherwise it fails its next request.
        if cause == Close::Stopped(Reason::ServerShutdown) {
            socket::discard_on_close(&driver.socket);
        }
        socket::drain(&mut driver.socket).await;
    }
}

struct Driver<'a> {
    socket: Socket,
    input: Input,
    client: IpAddr,
    slot: &'a ConnectionSlot,
    shared: &'a Shared,
    clock: Clock,
    connection: Connection<KafkaHost<'a>>,
    authenticator: Authenticator<'a>,
    gauge: GaugeGuard,
    /// `None` before the login.
    user: Option<User>,
    has_small_buffer: bool,
}

struct User {
    /// The core revokes the session through this client, because it carried the login.
    core_client: CoreClient,
    _connection_slot: Charge,
}

impl Driver<'_> {
    /// Returns `None` if the socket fails or the core has stopped.
    async fn serve(&mut self, stop: &mut watch::Receiver<bool>) -> Option<Close> {
        let clock = self.clock;
        let mut inbox_events = Vec::new();
        let mut stopped = pin!(stopped(stop));
        let mut is_stopping = false;
        let mut timer = pin!(sleep_until(Instant::now()));
        loop {
            if self.connection.needs_hangup_check() && self.socket.has_peer_closed() {
                self.connection.on_hangup();
            }
            if self.connection.is_flushing() {
                self.connection.set_unread_input(!self.socket.is_drained(false));
            }
            let step = self.dispatch(false);
            self.flush().await?;
            if !self.perform(step).await {
                continue;
            } else if let Some(cause) = self.connection.exit() {
                return Some(cause);
            }
            // Resetting the timer takes a lock, so one that is early is left to fire.
            let deadline = self.connection.deadline().map(|at| clock.to_tokio(at));
            if let Some(at) = deadline.filter(|at| timer.is_elapsed() || *at < timer.deadline()) {
                timer.as_mut().reset(at);
            }
            let reading = self.connection.wants_input() && self.prepare_read();
            let connection = &mut self.connection;
            let interest = Interest::new(reading, connection.has_client_closed());
            let (buffer, host) = connection.incoming();
            let received = reading.then_some(buffer.len());
            tokio::select! {
                biased;
                // First, because a client can keep its socket readable for ever.
                () = &mut stopped, if !is_stopping => {
                    is_stopping = true;
                    connection.stop(Reason::ServerShutdown);
                }
                is_open = receive(self.user.as_mut(), &mut inbox_events) => {
                    is_open.then_some(())?;
                    inbox_events.drain(..).for_each(|event| connection.on_event(event));
                }
                input = self.input.receive(&mut self.socket, buffer, interest) => match input {
                    Ok(Received::Bytes { count, earliest }) => {
                        self.shared.metrics.input_bytes.inc_by(count as u64);
                        connection.host().budget.activity.on_received(count);
                        connection.on_arrival(count, earliest);
                        connection.on_read(clock.now());
                    }
                    Ok(Received::Hangup) => connection.on_hangup(),
                    // Many clients close without ending TLS, also right after a Produce with `acks=0`.
                    Ok(Received::End) | Err(_) => connection.on_eof(),
                },
                changed = host.budget.changed(received) => match changed {
                    Ok(()) => connection.on_delayed(clock.now()),
                    Err(SlowSender) => {
                        let bytes = host.budget.finish_frame().amount();
                        host.budget.user.report_cut(self.client, "slow_sender", bytes);
                        connection.stop(Reason::Timeout);
                    }
                },
                () = &mut timer, if deadline.is_some() => {}
            }
            if !reading {
                self.connection.host().budget.restart_clock();
            }
        }
    }

    /// Steps until the connection needs something, or has used its time slice.
    fn dispatch(&mut self, may_compute: bool) -> Step {
        let mut now = self.clock.now();
        let until = now.plus(TIME_SLICE);
        while now < until {
            match self.connection.step(now) {
                Step::Progress => {}
                Step::Run(job) if may_compute && !job.is_large() => self.connection.on_job_done(job.run()),
                step => return step,
            }
            now = self.clock.now();
        }
        Step::Progress
    }

    /// Returns whether the connection was blocked, so that there was nothing to do.
    async fn perform(&mut self, mut step: Step) -> bool {
        let is_blocked = matches!(step, Step::Blocked);
        while let Step::Run(job) = step {
            step = self.run_job(job).await;
        }
        if let Step::Verify(credential) = step {
            self.slot.set_verifying(true);
            let verdict = Box::pin(self.verify(credential)).await.unwrap_or_else(Verdict::Refused);
            self.slot.set_verifying(false);
            self.connection.on_verdict(verdict, self.clock.now());
        } else if let Step::Progress = step {
            tokio::task::yield_now().await;
        }
        is_blocked
    }

    async fn run_job(&mut self, job: ComputeJob) -> Step {
        if job.is_large() {
            let is_exclusive = job.is_exclusive();
            let stopwatch = self.connection.host().budget.stopwatch.clone();
            let work = move || stopwatch.time(|| job.run());
            let user = &self.connection.host().budget.user;
            let result = if is_exclusive {
                Box::pin(user.compute_exclusively(work)).await
            } else {
                Box::pin(user.compute(work)).await
            };
            self.connection.on_job_done(result);
            return Step::Progress;
        }
        // Other tasks run between any two holders of the permit.
        let _permit = self.shared.decompress_permits.acquire().await;
        self.connection.on_job_done(job.run());
        let step = self.dispatch(true);
        tokio::task::yield_now().await;
        step
    }

    /// Each step has a core client of its own, because replies to abandoned requests may still be due.
    async fn verify(&mut self, credential: Credential) -> Result<Verdict, Reason> {
        let core_client = CoreClient::open(&self.shared.core, NODE_REQUESTS_MAX).await;
        let mut core_client = core_client.ok_or(Reason::ServerShutdown)?;
        let (verified, message) = self.authenticator.verify(&mut core_client, credential).await?;
        let Some(Verified { session, expires_at }) = verified else { return Ok(Verdict::Challenge(message)) };
        let connection = self.user.as_ref().map_or(core_client.id, |user| user.core_client.id);
        if self.user.is_none() {
            let budget = self.shared.budgets.of_user(&session.user);
            let Some(slot) = budget.connections.try_take_slot() else {
                self.shared.metrics.connections_refused.inc();
                tracing::warn!(client = %self.client, user = &*session.user, "user has too many connections");
                return Err(Reason::ConnectionLimitExceeded);
            };
            self.slot.set_authenticated();
            self.gauge = self.shared.metrics.track_connection(ConnectionState::Serving);
            let host = self.connection.host();
            let activity = host.budget.activity.clone();
            activity.set_user(session.user.clone());
            host.budget = RecvBudget::new(budget, host.budget.stopwatch.clone(), activity);
            self.user = Some(User { core_client, _connection_slot: slot });
        }
        let expires_at = expires_at.map(|at| self.clock.now().plus(at - Instant::now()));
        Ok(Verdict::Accepted(Login { session, connection, expires_at }, message))
    }

    /// Returns whether the socket may be read. A large frame needs a reservation, which this requests.
    fn prepare_read(&mut self) -> bool {
        let frame = self.connection.partial_frame().filter(|_| self.user.is_some());
        let budget = &mut self.connection.host().budget;
        if !self.has_small_buffer
            && budget.quotas.produce_rate().is_some_and(|rate| rate <= LOW_PRODUCE_RATE_MAX)
        {
            self.has_small_buffer = true;
            self.socket.limit_receive_buffer(SMALL_BUFFER_BYTES);
        }
        if frame.is_some_and(|(received, missing)| !budget.may_receive(received, missing)) {
            return false;
        }
        let is_reserved = budget.has_reservation();
        self.connection.grow_buffer(is_reserved);
        true
    }

    /// Hands the events to the core, and the output to the socket.
    async fn flush(&mut self) -> Option<()> {
        let events = self.connection.events();
        (events.is_empty() || self.shared.core.send_all(events).await).then_some(())?;
        // This delays the denial itself, so a client gains nothing by reconnecting after each one.
        let budget = &mut self.connection.host().budget;
        if let Some(bytes) = budget.take_denied() {
            budget.user.throttle_denied(bytes).await;
            budget.restart_clock();
        }
        if !self.connection.outgoing().0.is_empty() {
            let user = self.connection.host().budget.user.clone();
            let output = self.connection.outgoing();
            let bytes = write_output(&mut self.socket, output, self.client, &user, self.shared).await?;
            self.connection.host().budget.activity.on_sent(bytes);
            self.connection.on_written(bytes);
        }
        Some(())
    }

    fn report(&self, close: &Close) {
        let client = self.client;
        let user = self.connection.user();
        let cause = match close {
            Close::Finished => return,
            Close::Idle => "idle",
            Close::UnexpectedTls | Close::BadRequest(_) => "bad_request",
            Close::TooLarge { .. } => "too_large",
            Close::LoginRequired => "login_required",
            Close::LoginFailed(_) => "login_failed",
            Close::ProduceFailed(_) => "produce_failed",
            Close::LateRequest => "late_request",
            Close::Revoked => "revoked",
            Close::Expired => "token_expired",
            Close::Unencodable(..) => "internal_error",
            Close::Stopped(reason) => reason.as_str(),
        };
        self.shared.metrics.kafka.disconnects.with_label_values(&[cause]).inc();
        match close {
            Close::Idle | Close::Stopped(_) if *close != Close::Stopped(Reason::Overloaded) => {}
            Close::LoginRequired => {
                let setting = self.authenticator.anonymous_setting();
                let detail = format!("{close}, or admit it as User:ANONYMOUS with MALACHI_{setting}=true");
                tracing::info!(%client, cause, detail, "closed Kafka connection");
            }
            Close::Unencodable(..) => tracing::error!(%client, error = %close, "connection task failed"),
            _ => tracing::info!(%client, user, cause, detail = close.to_string(), "closed Kafka connection"),
        }
        if *close == Close::Expired {
            let event = audit::Event::new(audit::Kind::SessionExpired, "close_connection");
            event.user(user.unwrap_or_default()).client(client).emit();
        }
    }
}

/// Returns `false` if the core has stopped.
async fn receive(user: Option<&mut User>, events: &mut Vec<ClientEvent>) -> bool {
    match user {
        Some(user) => user.core_client.inbox.recv_all(events).await,
        None => std::future::pending().await,
    }
}
