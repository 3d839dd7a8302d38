//! The pipelined producer, with ordered retries and exact delivery counts.
//!
//! Invariants:
//! - Whenever a call returns, each completed record is counted as `stored`, `unknown` or `refused`.
//! - The broker applies one connection's produce requests to a topic in order, so without errors records are
//!   stored in send order.
//! - After an error, nothing new is sent until all in-flight requests complete. Retries are then sent one at
//!   a time, in order.
//! - Each request names its predecessor in the same range, and the broker rejects it if the predecessor is
//!   missing. Without idempotence, or with an older broker, later requests can be stored before a failed one;
//!   [`Progress::reordered`] counts them.
//! - Without idempotence, only requests that were definitely not stored are retried. With it, unknown
//!   outcomes and lost connections are retried too: the broker detects the duplicate or reports that it
//!   cannot.
//! - Records go directly to their range's primary if it is known and reachable, and otherwise to the
//!   bootstrap broker. A key's route changes only when nothing is in flight.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use types::{ProducerSequence, limits};
use wire::request::Produce;
use wire::{Effect, Reason};

use super::Client;
use super::client::{CHECKSUM_BYTES, PRODUCE_OVERHEAD_BYTES, SEQUENCE_BYTES, into_payload, stored_count};
use super::connection::{PendingResponse, Session};
use super::progress::{Progress, ProgressTracker};
use super::routes::{RouteTable, TopicRoutes};
use crate::backoff::Backoff;
use crate::partitioner::SubBatch;
use crate::sequencer::Sequencer;
use crate::{Batch, Error, ProducerEvent};

/// How often to check for a route change while waiting for a response.
const ROUTE_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Sends batches to one topic with pipelining and retries. Once it returns an error, all further sends fail.
pub struct Producer {
    client: Client,
    /// Connections by broker index. Index 0 is the bootstrap broker.
    brokers: Vec<BrokerConnection>,
    /// The routes in use. With `None`, everything goes to the bootstrap broker.
    route_table: Option<Arc<RouteTable>>,
    /// The latest known routes, which may be newer than `route_table`.
    routes: Arc<TopicRoutes>,
    topic: Bytes,
    in_flight_max: usize,
    in_flight: VecDeque<InFlight>,
    tracker: ProgressTracker,
    failed: Option<Error>,
    backoff: Backoff,
    /// The producer id and when it was issued. `None` if idempotence is disabled or unsupported.
    sequencer: Option<(Sequencer, Instant)>,
    on_event: Box<dyn FnMut(&ProducerEvent) + Send>,
}

/// Result channels for a batch: one per record, or empty.
pub(super) type Receipts = Vec<oneshot::Sender<Result<(), Error>>>;

struct BrokerConnection {
    client: Client,
    /// Ends when the connection is lost with requests in flight. Further sends in this session then fail.
    session: Session,
    /// `None` for the bootstrap broker.
    address: Option<Bytes>,
}

/// A sub-batch that is awaiting its response.
struct InFlight {
    delivery: Delivery,
    receipts: Receipts,
    response: ResponseState,
}

/// A produce request and the state needed to retry it.
struct Delivery {
    produce: Produce,
    /// The caller's batch that this sub-batch came from.
    batch_id: u64,
    /// Index into `Producer::brokers`.
    broker_index: usize,
    /// Order is preserved among requests with the same range; see [`SubBatch::range`].
    range: Option<usize>,
    /// Reused by every retry.
    sequence: Option<ProducerSequence>,
    /// An earlier attempt may have been stored, so a retry must not get a new sequence number.
    maybe_stored: bool,
    /// The last attempt failed before sending, for lack of a producer id or a connection.
    unsent: bool,
    /// No retry starts after this time.
    deadline: Instant,
}

enum ResponseState {
    Waiting { pending: PendingResponse, deadline: Instant },
    Ready(Result<u32, Error>),
}

impl ResponseState {
    /// Waits for the response or its timeout. Cancel safe.
    async fn wait(&mut self) {
        if let Self::Waiting { pending, deadline } = self {
            let response = match timeout_at(*deadline, pending).await {
                // The sender is dropped if the connection task has exited.
                Ok(response) => response.unwrap_or(Err(Error::Closed)),
                Err(_) => Err(Error::TimedOut),
            };
            *self = Self::Ready(response.and_then(into_payload).and_then(stored_count));
        }
    }

    async fn into_result(mut self) -> Result<u32, Error> {
        self.wait().await;
        match self {
            Self::Ready(result) => result,
            Self::Waiting { .. } => unreachable!("wait() always leaves the state Ready"),
        }
    }
}

impl Producer {
    /// The size of the largest kind of produce request, without its topic name and records.
    pub const REQUEST_OVERHEAD_BYTES: usize = PRODUCE_OVERHEAD_BYTES + CHECKSUM_BYTES + SEQUENCE_BYTES;

    pub(super) fn new(client: Client, topic: &str, in_flight_max: usize) -> Self {
        let topic = Bytes::copy_from_slice(topic.as_bytes());
        let broker = BrokerConnection { client: client.clone(), session: client.session(), address: None };
        Self {
            brokers: vec![broker],
            route_table: None,
            routes: client.routes().topic(&topic),
            backoff: Backoff::new(client.options().seed),
            sequencer: None,
            topic,
            // The broker's deduplication window holds this many requests per producer.
            in_flight_max: in_flight_max.clamp(1, limits::PRODUCER_REQUESTS_MAX),
            client,
            in_flight: VecDeque::new(),
            tracker: ProgressTracker::default(),
            failed: None,
            on_event: Box::new(|_| {}),
        }
    }

    /// Sets the hook that is called on each retry and on recovery. It must not block.
    pub fn on_event(&mut self, hook: impl FnMut(&ProducerEvent) + Send + 'static) {
        self.on_event = Box::new(hook);
    }

    /// Like [`on_event`](Self::on_event), whose hook it replaces, but only for the error before each retry.
    pub fn on_retry(&mut self, mut hook: impl FnMut(&Error) + Send + 'static) {
        self.on_event(move |event| {
            if let ProducerEvent::Retrying(error) = event {
                hook(error);
            }
        });
    }

    /// Returns the delivery counts of all completed requests.
    #[must_use]
    pub fn progress(&self) -> Progress {
        self.tracker.progress
    }

    /// Gives up on all unfinished requests, counts their records as `unknown`, and makes further sends fail.
    /// Call this after cancelling [`send`](Self::send) or [`flush`](Self::flush).
    pub fn abandon(&mut self) {
        self.in_flight.clear();
        self.failed.get_or_insert(Error::Closed);
        let progress = &mut self.tracker.progress;
        progress.unknown = self.tracker.dispatched.saturating_sub(progress.stored + progress.refused);
    }

    /// Sends a batch, first waiting if the in-flight limit is reached.
    ///
    /// An error may come from an earlier batch. After an error nothing is in flight, and
    /// [`progress`](Self::progress) is final.
    pub async fn send(&mut self, batch: Batch) -> Result<(), Error> {
        self.ready().await?;
        self.dispatch(batch, Receipts::new()).await;
        Ok(())
    }

    /// Waits until [`send`](Self::send) would not wait for a response. Fails like `send`. Not cancel safe.
    pub async fn ready(&mut self) -> Result<(), Error> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        while !self.has_capacity() {
            self.complete_oldest().await?;
        }
        Ok(())
    }

    /// Awaits `future`, and meanwhile completes and retries the batches in flight. Use this to wait for
    /// input: otherwise a failure goes unnoticed until the next call. Not cancel safe.
    pub async fn drive_until<T>(&mut self, future: impl Future<Output = T>) -> Result<T, Error> {
        let mut future = std::pin::pin!(future);
        loop {
            tokio::select! {
                biased;
                () = self.wait_for_oldest() => self.complete_oldest().await?,
                output = &mut future => return Ok(output),
            }
        }
    }

    /// Whether another batch may be sent. The pipeline must drain before a route change, or records with the
    /// same key could be reordered.
    pub(super) fn has_capacity(&self) -> bool {
        let Some((oldest, newest)) = self.in_flight.front().zip(self.in_flight.back()) else { return true };
        let batches = newest.delivery.batch_id - oldest.delivery.batch_id + 1;
        // A request can only name a predecessor that has a sequence number and a known range.
        let can_chain = self.route_table.is_some() && newest.delivery.sequence.is_some();
        batches < self.in_flight_max as u64
            && self.in_flight.len() < limits::PRODUCER_REQUESTS_MAX
            && !self.routes.differs_from(self.route_table.as_ref())
            && (can_chain || !self.client.enforces_order())
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Splits a batch by range and sends it, ignoring the in-flight limit.
    pub(super) async fn dispatch(&mut self, batch: Batch, receipts: Receipts) {
        self.client.refresh_routes_if_due(&self.routes);
        if self.is_idle() && self.routes.differs_from(self.route_table.as_ref()) {
            self.adopt_routes();
        }
        let sub_batches = match &self.route_table {
            Some(route_table) => route_table.partitioner.split(batch, receipts),
            None => vec![SubBatch { broker_index: 0, range: Some(0), batch, receipts }],
        };
        let batch_id = self.tracker.register_batch(sub_batches.len());
        let deadline = Instant::now() + self.client.options().delivery_timeout;
        for SubBatch { broker_index, range, batch: records, receipts } in sub_batches {
            let produce = records.into_produce(Some(self.topic.clone()));
            self.tracker.dispatched += u64::from(produce.count);
            let mut delivery = Delivery {
                produce,
                batch_id,
                broker_index,
                range,
                sequence: None,
                maybe_stored: false,
                unsent: false,
                deadline,
            };
            let response = self.submit(&mut delivery).await;
            self.in_flight.push_back(InFlight { delivery, receipts, response });
        }
    }

    /// Switches to the latest known routes. Nothing may be in flight.
    fn adopt_routes(&mut self) {
        self.route_table = self.routes.route_table();
        self.brokers.truncate(1);
        let others = self.route_table.iter().flat_map(|route_table| &route_table.brokers);
        self.brokers.extend(others.map(|(address, connection)| BrokerConnection {
            client: self.client.with_connection(connection),
            session: connection.session(),
            address: Some(address.clone()),
        }));
    }

    /// Sends one request, with a sequence number if idempotence is enabled and supported.
    async fn submit(&mut self, delivery: &mut Delivery) -> ResponseState {
        let sequenced =
            self.assign_sequence(delivery).await.and_then(|()| self.link_to_predecessor(delivery));
        delivery.unsent = sequenced.is_err();
        if let Err(error) = sequenced {
            return ResponseState::Ready(Err(error));
        }
        let deadline = Instant::now() + self.client.options().request_timeout;
        let produce = delivery.produce.clone();
        let broker = &self.brokers[delivery.broker_index];
        let submitted = match delivery.sequence {
            Some(sequence) => broker.client.submit_idempotent(produce, sequence, broker.session).await,
            None => broker.client.submit_produce(produce, broker.session).await,
        };
        match submitted {
            Ok(pending) => ResponseState::Waiting { pending, deadline },
            Err(error) => ResponseState::Ready(Err(error)),
        }
    }

    /// Makes the request name its in-flight predecessor in the same range. If it cannot, the request fails
    /// locally with `out_of_order` and is retried later.
    fn link_to_predecessor(&self, delivery: &mut Delivery) -> Result<(), Error> {
        let mut earlier = self.in_flight.iter().rev().map(|other| &other.delivery);
        let predecessor = earlier.find(|other| other.range == delivery.range);
        let predecessor = predecessor.filter(|_| delivery.range.is_some() && self.client.enforces_order());
        match (&mut delivery.sequence, predecessor.map(|predecessor| predecessor.sequence)) {
            (None, None) => {}
            (Some(sequence), None) => sequence.after = None,
            (Some(sequence), Some(Some(predecessor))) if predecessor.producer == sequence.producer => {
                sequence.after = Some(predecessor.first)
            }
            (_, Some(_)) => return Err(Error::Refused(Reason::OutOfOrder)),
        }
        Ok(())
    }

    /// Assigns a sequence number, unless the request has one or may already be stored.
    async fn assign_sequence(&mut self, delivery: &mut Delivery) -> Result<(), Error> {
        let count = delivery.produce.count;
        let enabled =
            self.client.options().idempotent && count > 0 && self.client.can_sequence(&delivery.produce);
        if delivery.sequence.is_some() || delivery.maybe_stored || !enabled {
            return Ok(());
        }
        // The second iteration uses a new producer id, if the old one was missing or exhausted.
        for _ in 0..2 {
            if let Some((sequencer, issued_at)) = &mut self.sequencer {
                let sequences = self.in_flight.iter().filter_map(|other| other.delivery.sequence);
                let oldest_unacked = sequences
                    .filter(|sequence| sequencer.issued(sequence))
                    .map(|sequence| sequence.first)
                    .min();
                delivery.sequence = sequencer.next_sequence(count, oldest_unacked, issued_at.elapsed());
                if delivery.sequence.is_some() {
                    return Ok(());
                }
            }
            let sequencer = self.client.init_producer_id(Some(self.topic.clone())).await?;
            self.sequencer = Some((sequencer, Instant::now()));
        }
        Ok(())
    }

    /// Waits for the oldest in-flight request's response, which [`complete_oldest`](Self::complete_oldest)
    /// then handles. Cancel safe. Never returns if nothing is in flight.
    ///
    /// A directly connected broker may be partitioned from its cluster and stop responding. Its connection is
    /// reset as soon as the routes no longer include it, provided that the request is safe to retry.
    pub(super) async fn wait_for_oldest(&mut self) {
        let Some(front) = self.in_flight.front_mut() else { return std::future::pending().await };
        let broker = &self.brokers[front.delivery.broker_index];
        if front.delivery.sequence.is_some()
            && let Some(address) = &broker.address
        {
            while timeout(ROUTE_CHECK_INTERVAL, front.response.wait()).await.is_err() {
                self.routes.request_refresh();
                self.client.refresh_routes_if_due(&self.routes);
                if self.routes.excludes(address) {
                    broker.client.reset_connection();
                }
            }
        }
        front.response.wait().await;
    }

    /// Waits until all in-flight batches are stored, or returns the first permanent failure.
    pub async fn flush(&mut self) -> Result<(), Error> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        while !self.in_flight.is_empty() {
            self.complete_oldest().await?;
        }
        Ok(())
    }

    /// Completes the oldest in-flight request, retrying if necessary. Not cancel safe.
    pub(super) async fn complete_oldest(&mut self) -> Result<(), Error> {
        if self.is_idle() {
            return Ok(());
        }
        self.wait_for_oldest().await;
        let Some(InFlight { delivery, receipts, response }) = self.in_flight.pop_front() else {
            return Ok(());
        };
        match response.into_result().await {
            Ok(count) => {
                self.tracker.record_stored(delivery.batch_id, count, false);
                complete_receipts(receipts, &Ok(()));
                Ok(())
            }
            Err(error) => self.recover(FailedBatch::new(delivery, receipts, error)).await,
        }
    }

    /// Drains the pipeline after a failure, then retries the failed requests in order.
    async fn recover(&mut self, first: FailedBatch) -> Result<(), Error> {
        let mut failed = VecDeque::from([first]);
        while !self.is_idle() {
            self.wait_for_oldest().await;
            let Some(InFlight { delivery, receipts, response }) = self.in_flight.pop_front() else { break };
            match response.into_result().await {
                Ok(count) => {
                    let same_range = |other: &FailedBatch| other.delivery.range == delivery.range;
                    let reordered = !self.client.enforces_order() && failed.iter().any(same_range);
                    self.tracker.record_stored(delivery.batch_id, count, reordered);
                    complete_receipts(receipts, &Ok(()));
                }
                Err(error) => failed.push_back(FailedBatch::new(delivery, receipts, error)),
            }
        }
        let mut trial_backoff = self.backoff.clone();
        let permanent_failure = failed.iter().find(|batch| batch.retry_delay(&mut trial_backoff).is_none());
        if let Some(error) = permanent_failure.map(FailedBatch::reported_error) {
            return Err(self.fail(failed, error));
        }
        self.fall_back_to_bootstrap(&mut failed);
        self.routes.request_refresh();
        let mut recovered = false;
        while let Some(batch) = failed.pop_front() {
            // One successful retry shows that the fault has cleared, so the rest need no delay.
            let skip_delay =
                std::mem::replace(&mut recovered, true) || batch.error.reason() == Some(Reason::OutOfOrder);
            if let Err(batch) = self.retry(batch, skip_delay).await {
                let error = batch.reported_error();
                failed.push_front(*batch);
                return Err(self.fail(failed, error));
            }
        }
        Ok(())
    }

    /// Redirects failed requests to the bootstrap broker, which forwards them. Brokers whose connection was
    /// lost are temporarily avoided.
    fn fall_back_to_bootstrap(&mut self, failed: &mut VecDeque<FailedBatch>) {
        for batch in failed {
            let broker = &self.brokers[std::mem::take(&mut batch.delivery.broker_index)];
            let Some(address) = broker.address.as_ref().filter(|_| batch.error.is_connection_lost()) else {
                continue;
            };
            self.client.routes().avoid(address);
            if matches!(batch.error, Error::TimedOut) {
                broker.client.reset_connection();
            }
        }
        if self.brokers.len() > 1 {
            self.brokers.truncate(1);
            self.route_table = None;
            self.routes.invalidate();
        }
    }

    /// Retries one batch until it is stored or fails permanently.
    async fn retry(&mut self, mut batch: FailedBatch, mut skip_delay: bool) -> Result<(), Box<FailedBatch>> {
        let mut is_reported = false;
        loop {
            let Some(delay) = batch.retry_delay(&mut self.backoff) else {
                return Err(Box::new(batch));
            };
            if !std::mem::take(&mut skip_delay) {
                (self.on_event)(&ProducerEvent::Retrying(batch.error.clone()));
                is_reported = true;
                sleep(delay).await;

                if matches!(batch.error, Error::TimedOut) {
                    self.client.reset_connection();
                }
            }
            if batch.delivery.sequence.is_some() || batch.delivery.unsent {
                self.prepare_retry(&mut batch);
            }
            match self.submit(&mut batch.delivery).await.into_result().await {
                Ok(count) => {
                    self.backoff.reset();
                    if is_reported {
                        (self.on_event)(&ProducerEvent::Recovered);
                    }
                    self.tracker.record_stored(batch.delivery.batch_id, count, false);
                    complete_receipts(batch.receipts, &Ok(()));
                    return Ok(());
                }
                Err(error) => batch.record_failure(error),
            }
        }
    }

    /// Adopts the current session, so that the retry can use a new connection.
    fn prepare_retry(&mut self, batch: &mut FailedBatch) {
        // Safe, because no request is in flight for the retry to overtake.
        self.brokers[0].session = self.client.session();
        if batch.error.reason() == Some(Reason::ProducerForgotten) {
            // The batch was never stored, so resend it as a new request with a new producer id and timestamp.
            (self.sequencer, batch.delivery.sequence) = (None, None);
        }
    }

    fn fail(&mut self, failed: VecDeque<FailedBatch>, error: Error) -> Error {
        for batch in failed {
            let count = u64::from(batch.delivery.produce.count);
            if batch.delivery.maybe_stored {
                self.tracker.progress.unknown += count;
            } else {
                self.tracker.progress.refused += count;
            }
            let (error, receipts) = (batch.reported_error(), batch.receipts);
            complete_receipts(receipts, &Err(error));
        }
        // The caller's error stands for all failed batches, not only the one that was refused.
        let hides_unknown = self.tracker.progress.unknown > 0 && error.effect() == Effect::None;
        let error = if hides_unknown { Error::UnknownOutcome(Arc::new(error)) } else { error };
        self.failed = Some(error.clone());
        error
    }
}

/// A batch whose last attempt failed. It may still have been stored.
struct FailedBatch {
    delivery: Delivery,
    receipts: Receipts,
    error: Error,
}

impl FailedBatch {
    fn new(delivery: Delivery, receipts: Receipts, error: Error) -> Self {
        let mut failed = Self { delivery, receipts, error: error.clone() };
        failed.record_failure(error);
        failed
    }

    fn record_failure(&mut self, error: Error) {
        // A failed direct connection sent nothing, so the batch can go through the bootstrap broker.
        self.delivery.unsent |= self.delivery.broker_index > 0 && matches!(error, Error::ConnectFailed(_));
        // The broker answers every request that it has started before it ends an expired session.
        self.delivery.unsent |= error.reason() == Some(Reason::SessionExpired);
        self.delivery.maybe_stored |= error.effect() == Effect::Unknown && !self.delivery.unsent;
        self.error = error;
    }

    /// The error for the caller. It accounts for all attempts, not only the last.
    fn reported_error(&self) -> Error {
        if self.delivery.maybe_stored && self.error.effect() == Effect::None {
            Error::UnknownOutcome(Arc::new(self.error.clone()))
        } else {
            self.error.clone()
        }
    }

    /// Returns the delay before the next attempt, or `None` to give up. Without a sequence number, only
    /// transient errors that stored nothing are retried.
    fn retry_delay(&self, backoff: &mut Backoff) -> Option<Duration> {
        let reason = self.error.reason();
        if self.delivery.sequence.is_none() && !self.delivery.unsent {
            return backoff.retry_delay(reason?);
        }
        if Instant::now() >= self.delivery.deadline {
            return None;
        }
        let retriable = match reason {
            Some(Reason::ProducerForgotten) => !self.delivery.maybe_stored,
            Some(reason) => reason.is_retriable() || super::login::is_connection_limit(reason),
            None => self.error.is_connection_lost(),
        };
        retriable.then(|| backoff.next_delay())
    }
}

fn complete_receipts(receipts: Receipts, result: &Result<(), Error>) {
    for receipt in receipts {
        // The caller may have dropped the receipt.
        let _ = receipt.send(result.clone());
    }
}
