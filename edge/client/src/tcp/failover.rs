//! Chooses the broker for a connection, and decides when to leave one that answers only with errors.
//!
//! A broker that is cut off from its cluster keeps its connections open. The client cannot tell that from an
//! outage of the whole cluster, so it tries another broker, and does so less often while none of them helps.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use wire::response::Hello;
use wire::{Payload, Reason, Response};

use super::Options;
use super::login::SessionToken;
use super::socket::Socket;
use crate::Error;
use crate::error::is_outage;

/// How long requests must fail before the client moves. Most failovers inside a cluster finish sooner.
const MOVE_DELAY_MIN: Duration = Duration::from_secs(3);
const MOVE_DELAY_MAX: Duration = Duration::from_secs(30);

/// Addresses that a refresh keeps although the broker omits them: it may be the one that is cut off.
const UNLISTED_MAX: usize = 4;

/// The brokers that one connection can use.
pub(super) struct Brokers {
    /// The fallback addresses are the initial ones, followed by those that the current broker listed.
    options: Options,
    initial_fallbacks: usize,
    /// The address last connected to: 0 for the bootstrap address, then the fallback addresses.
    index: usize,
    /// Whether the next connection attempt starts after `index`.
    advances: bool,
    /// When the broker was last asked for its list.
    asked_at: Instant,
    /// The session of the previous connection.
    session: Option<SessionToken>,
}

impl Brokers {
    pub(super) fn new(options: Options) -> Self {
        Self {
            initial_fallbacks: options.fallback_addresses.len(),
            options,
            index: 0,
            advances: false,
            asked_at: Instant::now(),
            session: None,
        }
    }

    /// Connects to the first broker that responds, and replaces the discovered addresses with its list.
    pub(super) async fn connect(&mut self) -> Result<(Socket, Hello), Error> {
        let from = self.index + usize::from(self.advances);
        let (index, mut socket, hello) = Socket::open_any(&self.options, from, self.session.as_ref()).await?;
        self.session.clone_from(&socket.session);
        (self.index, self.advances, self.asked_at) = (index, false, Instant::now());
        self.learn(&mut socket, &hello, 0);
        Ok((socket, hello))
    }

    /// Asks for the broker's list again if that is due, because a connection can outlast all the other brokers
    /// that it knows. Pass the response to [`on_hello`](Self::on_hello).
    pub(super) fn refresh_if_due(&mut self, socket: &mut Socket) {
        if self.options.direct_routing && self.asked_at.elapsed() >= self.options.discovery_interval {
            self.asked_at = Instant::now();
            socket.send_hello(&self.options);
        }
    }

    pub(super) fn on_hello(&mut self, socket: &mut Socket, response: Response) {
        if let Ok(hello) = self.options.check_hello(response) {
            self.learn(socket, &hello, UNLISTED_MAX);
        }
    }

    fn learn(&mut self, socket: &mut Socket, hello: &Hello, unlisted_max: usize) {
        let mut discovered = self.options.fallback_addresses.split_off(self.initial_fallbacks);
        // A broker does not list itself.
        let current =
            self.index.checked_sub(self.initial_fallbacks + 1).map(|index| discovered[index].clone());
        self.options.fallback_addresses.extend(current);
        self.index = self.index.min(self.initial_fallbacks + 1);
        self.options.learn_cluster(hello);
        discovered.retain(|address| !self.options.fallback_addresses.contains(address));
        self.options.fallback_addresses.extend(discovered.into_iter().take(unlisted_max));
        // Without another broker to move to, giving up early would only fail requests that may succeed.
        if self.has_alternative() || !hello.brokers.is_empty() {
            socket.start_watchdog();
        }
    }

    /// The options with the cluster id and all known addresses.
    pub(super) fn options(&self) -> Arc<Options> {
        Arc::new(self.options.clone())
    }

    /// The address of the open connection, unless that is the bootstrap address.
    pub(super) fn current_fallback(&self) -> Option<&String> {
        self.options.fallback_addresses.get(self.index.checked_sub(1)?)
    }

    /// Makes the next connection attempt start with another broker.
    pub(super) fn advance(&mut self) {
        self.advances = true;
    }

    pub(super) fn has_alternative(&self) -> bool {
        !self.options.fallback_addresses.is_empty()
    }
}

/// Measures for how long a broker has served no request.
pub(super) struct OutageDetector {
    /// When the broker last served a request, or when the client began to wait for it.
    progress_at: Instant,
    /// When a request last failed, unless one was served since.
    failed_at: Option<Instant>,
    move_delay: Duration,
}

impl OutageDetector {
    pub(super) fn new(now: Instant) -> Self {
        Self { progress_at: now, failed_at: None, move_delay: MOVE_DELAY_MIN }
    }

    /// Call when an idle connection gets a request. Idle time counts only between failures.
    pub(super) fn on_busy(&mut self, now: Instant) {
        if self.failed_at.is_none() {
            self.progress_at = now;
        }
    }

    pub(super) fn on_response(&mut self, response: &Response, now: Instant) {
        match response {
            Response::Error(reason) if is_outage(*reason) => self.failed_at = Some(now),
            // A broker that cannot reach a group's coordinator, or whose disk has failed.
            Response::Error(Reason::NotOwner | Reason::Storage) => self.failed_at = Some(now),
            // A broker gives these from its local state: routes, producer ids and empty pages.
            Response::Ok(Payload::Routes(_) | Payload::Producer { .. }) => {}
            Response::Ok(Payload::CompressedBatches(page)) if page.batches.is_empty() => {}
            Response::Ok(_) => *self = Self::new(now),
            Response::Error(_) | Response::UnknownError(_) => {}
        }
    }

    /// Returns whether to leave the broker. If so, the next broker gets twice the time.
    pub(super) fn take_move(&mut self) -> bool {
        let is_due = self.failed_at.is_some_and(|at| at - self.progress_at >= self.move_delay);
        if is_due {
            self.failed_at = None;
            self.move_delay = (2 * self.move_delay).min(MOVE_DELAY_MAX);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends one request a second, after a long idle time. Returns the seconds at which the client moves.
    fn moves(respond: impl Fn(u64) -> Response) -> Vec<u64> {
        let start = Instant::now();
        let mut detector = OutageDetector::new(start);
        let moves = (0..120).filter(|&second| {
            let now = start + Duration::from_secs(1000 + second);
            detector.on_busy(now);
            detector.on_response(&respond(second), now);
            detector.take_move()
        });
        moves.collect()
    }

    #[test]
    fn moves_slow_down_while_no_broker_helps() {
        for reason in [Reason::NoQuorum, Reason::NotOwner, Reason::Storage] {
            assert_eq!(moves(|_| Response::Error(reason)), [3, 10, 23, 48, 79, 110]);
        }
    }

    #[test]
    fn a_broker_that_serves_some_requests_is_kept() {
        let every_third = |payload: Payload| {
            moves(move |second| match second % 3 {
                2 => Response::Ok(payload.clone()),
                _ => Response::Error(Reason::Unavailable),
            })
        };
        assert!(every_third(Payload::Stored(1)).is_empty());
        assert_eq!(every_third(Payload::Routes(wire::response::Routes::default()))[0], 3);
        assert!(moves(|_| Response::Error(Reason::NoSuchTopic)).is_empty());
    }
}
