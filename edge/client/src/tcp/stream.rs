//! The background task of a subscription, and streaming over a dedicated socket. See `multiplexed` for shared
//! connections.
//!
//! The task resubscribes after failures, tracks acknowledgements on the current connection and sends member
//! heartbeats. The broker never has more than one credit window outstanding, which also bounds the queue to
//! the application.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OnceCell, mpsc};
use tokio::time::{Instant, sleep_until, timeout};
use wire::request::{StreamAck, Subscribe};
use wire::response::Page;
use wire::{Reason, Response};

use super::Options;
use super::connection::{Connection, Ticket};
use super::consumer::RetryState;
use super::failover::Brokers;
use super::socket::Socket;
use crate::Error;
use crate::backoff::Backoff;
use crate::link::{Received, into_payload};

/// Acknowledgements whose credit is tracked in case they are refused. Far more than fit in one round trip.
const TRACKED_ACKS_MAX: usize = 1024;
/// How long to wait on close for the broker to process the final acknowledgements.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A page and the generation of the connection that delivered it. Credit is valid only on that connection.
#[derive(Debug)]
pub(super) struct ReceivedPage {
    pub(super) generation: u64,
    /// Counts the member's assignments on that connection.
    pub(super) assignment: u64,
    pub(super) page: Page,
}

/// An acknowledgement from the application to the task.
#[derive(Debug)]
pub(super) struct PageAck {
    pub(super) generation: u64,
    pub(super) assignment: u64,
    pub(super) cursor: Bytes,
    pub(super) count: u32,
}

pub(super) struct Task {
    pub(super) options: Arc<Options>,
    /// The multiplexed connection, or `None` to use a dedicated one.
    pub(super) shared: Option<Arc<OnceCell<Connection>>>,
    pub(super) subscribe: Subscribe,
    /// Interval between heartbeats.
    pub(super) heartbeat: Duration,
    pub(super) pages: mpsc::Sender<Result<ReceivedPage, Error>>,
    pub(super) acks: mpsc::Receiver<PageAck>,
    /// Increments on each resubscribe, so that stale pages and acknowledgements can be discarded.
    pub(super) generation: Arc<AtomicU64>,
    pub(super) on_retry: RetryHook,
}

/// Called with the error before each retry.
pub(super) type RetryHook = Box<dyn FnMut(&Error) + Send>;

/// Acknowledgement state of one connection.
#[derive(Default)]
struct AckState {
    /// Correlation id and credit of acknowledgements that may still be refused, oldest first.
    sent: VecDeque<(u32, u32)>,
    /// The latest acknowledged cursor.
    cursor: Option<Bytes>,
    /// Credit from refused acknowledgements, to be resent.
    pending_credit: u32,
    /// When to resend `pending_credit`.
    retry_at: Option<Instant>,
}

enum StreamEnd {
    /// The application closed the subscription.
    Closed,
    /// The connection failed, or the broker ended the stream.
    Failed(Error),
}

impl Task {
    pub(super) async fn run(mut self) {
        let mut backoff = Backoff::new(self.options.seed);
        let mut retry = RetryState::default();
        let mut brokers = Brokers::new(Options::clone(&self.options));
        loop {
            let end = match self.shared.clone() {
                Some(shared) => self
                    .run_multiplexed(&shared, &mut retry, &mut backoff)
                    .await
                    .map_or_else(StreamEnd::Failed, |()| StreamEnd::Closed),
                None => match brokers.connect().await {
                    Ok(socket) => {
                        // Every retry needs a new connection anyway, so it tries the next broker.
                        brokers.advance();
                        self.run_dedicated(socket, &mut retry, &mut backoff).await
                    }
                    Err(error) => StreamEnd::Failed(error),
                },
            };
            let StreamEnd::Failed(error) = end else { return };
            let cannot_multiplex =
                matches!(error.reason(), Some(Reason::TooManyStreams | Reason::UnknownApiKey));
            if cannot_multiplex && self.shared.take().is_some() {
                continue;
            }
            // Only group members retry `not_owner`. Without a member, there is no other coordinator to find.
            let retriable = self.subscribe.member.is_some() || error.reason() != Some(Reason::NotOwner);
            let delay = retry.retry_delay(&error, self.options.reconnect_timeout, &mut backoff);
            let Some(delay) = delay.filter(|_| retriable) else {
                // The application may have dropped the subscription.
                let _ = self.pages.send(Err(error)).await;
                return;
            };
            (self.on_retry)(&error);
            if self.wait_before_retry(delay).await.is_err() {
                return;
            }
        }
    }

    /// Sleeps for `delay`, discarding stale acknowledgements. Returns `Err` if the subscription is closed.
    async fn wait_before_retry(&mut self, delay: Duration) -> Result<(), ()> {
        let deadline = Instant::now() + delay;
        loop {
            tokio::select! {
                () = sleep_until(deadline) => return Ok(()),
                ack = self.acks.recv() => drop(ack.ok_or(())?),
            }
        }
    }

    async fn run_dedicated(
        &mut self,
        mut socket: Socket,
        retry: &mut RetryState,
        backoff: &mut Backoff,
    ) -> StreamEnd {
        let generation = self.generation.fetch_add(1, Ordering::AcqRel) + 1;
        socket.link.subscribe(&self.subscribe, Ticket::None);
        let mut acks = AckState::default();
        let mut last_sent_at = Instant::now();
        loop {
            let heartbeat_at = self.subscribe.member.is_some().then(|| last_sent_at + self.heartbeat);
            tokio::select! {
                ack = self.acks.recv() => match ack {
                    None => {
                        let _ = timeout(CLOSE_TIMEOUT, socket.close()).await;
                        return StreamEnd::Closed;
                    }
                    Some(ack) if ack.generation == generation => {
                        acks.send(&mut socket, &self.subscribe, Some(ack.cursor), ack.count);
                        last_sent_at = Instant::now();
                    }
                    // A stale acknowledgement from an earlier connection. Its records are redelivered on this
                    // one.
                    Some(_) => {}
                },
                transferred = socket.transfer() => {
                    match self.process_received(&mut socket, generation, &mut acks, backoff) {
                        Ok(false) => {}
                        Ok(true) => {
                            retry.reset();
                            backoff.reset();
                        }
                        Err(error) => return StreamEnd::Failed(error),
                    }
                    if let Err(error) = transferred {
                        return StreamEnd::Failed(error);
                    }
                }
                () = sleep_until_some(acks.retry_at) => {
                    acks.resend_credit(&mut socket, &self.subscribe);
                    last_sent_at = Instant::now();
                }
                () = sleep_until_some(heartbeat_at) => {
                    acks.send(&mut socket, &self.subscribe, None, 0);
                    last_sent_at = Instant::now();
                }
            }
        }
    }

    /// Queues a page for the application. A dropped subscription is detected through the `acks` channel
    /// instead.
    pub(super) fn deliver(&self, received: ReceivedPage) -> Result<(), Error> {
        match self.pages.try_send(Ok(received)) {
            Ok(()) | Err(mpsc::error::TrySendError::Closed(_)) => Ok(()),
            Err(mpsc::error::TrySendError::Full(_)) => {
                Err(Error::Protocol("push exceeds the credit window".to_owned()))
            }
        }
    }

    /// Handles all decoded messages. Returns whether any contained records.
    fn process_received(
        &self,
        socket: &mut Socket,
        generation: u64,
        acks: &mut AckState,
        backoff: &mut Backoff,
    ) -> Result<bool, Error> {
        let mut received_any = false;
        while let Some(received) = socket.link.receive()? {
            match received {
                Received::Push(page) => {
                    received_any = true;
                    self.deliver(ReceivedPage { generation, assignment: 0, page })?;
                }
                Received::AckRefused(id, response) => acks.on_refused(id, response, backoff)?,
                Received::StreamEnded(_, response) => {
                    return Err(into_error(response));
                }
                Received::Response(..) | Received::StreamResponse(..) => {
                    unreachable!("a dedicated stream connection sends no other requests")
                }
            }
        }
        Ok(received_any)
    }
}

impl AckState {
    fn send(&mut self, socket: &mut Socket, stream: &Subscribe, cursor: Option<Bytes>, count: u32) {
        let Subscribe { topic, group, member, .. } = stream.clone();
        let id = socket.link.ack(&StreamAck { topic, group, member, cursor: cursor.clone(), count });
        if cursor.is_some() {
            self.cursor = cursor;
        }
        if self.sent.len() == TRACKED_ACKS_MAX {
            self.sent.pop_front();
        }
        self.sent.push_back((id, count));
    }

    fn resend_credit(&mut self, socket: &mut Socket, stream: &Subscribe) {
        self.retry_at = None;
        let (cursor, pending_credit) = (self.cursor.clone(), std::mem::take(&mut self.pending_credit));
        self.send(socket, stream, cursor, pending_credit);
    }

    /// Schedules a refused acknowledgement's credit to be resent with the latest cursor, if the error is
    /// retriable.
    fn on_refused(&mut self, id: u32, response: Response, backoff: &mut Backoff) -> Result<(), Error> {
        let error = into_error(response);
        let delay = match error.reason() {
            Some(reason) if reason.is_retriable() => {
                backoff.retry_delay(reason).unwrap_or_else(|| backoff.next_delay())
            }
            Some(_) | None => return Err(error),
        };
        if let Some(index) = self.sent.iter().position(|(sent, _)| *sent == id) {
            self.pending_credit += self.sent.remove(index).map_or(0, |(_, count)| count);
        }
        self.retry_at.get_or_insert(Instant::now() + delay);
        Ok(())
    }
}

fn into_error(response: Response) -> Error {
    match into_payload(response) {
        Err(error) => error,
        Ok(_) => Error::Protocol("unexpected success response".to_owned()),
    }
}

/// Sleeps until `time`, or forever if it is `None`.
async fn sleep_until_some(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}
