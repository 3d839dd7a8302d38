//! Drives a producer's [`Pipeline`] with connections, timeouts and the route cache.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};
use wire::{Payload, Request};

use super::clock::Clock;
use super::connection::{PendingResponse, Session, Throttle};
use super::routes::{RouteTable, TopicRoutes};
use super::{Client, Receipt};
use crate::link::into_payload;
use crate::producer::{Accumulator, Action, BOOTSTRAP, Encoding, Partitioner, Pipeline, Progress};
use crate::{Batch, Error, ProducerEvent, RecordId};

/// How often to check for a route change or a throttle notice while waiting for a response.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Sends batches to one topic with pipelining and retries. Once it returns an error, all further sends fail.
pub struct Producer {
    client: Client,
    /// Connections by broker index. Index 0 is the bootstrap broker.
    brokers: Vec<BrokerConnection>,
    /// The routes in use. With `None`, everything goes to the bootstrap broker.
    route_table: Option<Arc<RouteTable>>,
    /// The latest known routes, which may be newer than `route_table`.
    routes: Arc<TopicRoutes>,
    pub(super) pipeline: Pipeline<ReceiptSender>,
    /// One for each request in flight, oldest first.
    responses: VecDeque<ResponseState>,
    pub(super) clock: Clock,
    /// Throttle notices up to this time need no report.
    throttled_at: Instant,
    on_event: Box<dyn FnMut(&ProducerEvent) + Send>,
}

/// The result channel of one record.
pub(super) type ReceiptSender = oneshot::Sender<Result<Option<RecordId>, Error>>;

struct BrokerConnection {
    client: Client,
    /// Ends when the connection is lost with requests in flight. Further sends in this session then fail.
    session: Session,
    /// `None` for the bootstrap broker.
    address: Option<Bytes>,
}

enum ResponseState {
    Waiting { pending: PendingResponse, broker: usize, sent_at: Instant },
    Ready(Result<Payload, Error>),
}

impl ResponseState {
    /// Returns whether the response has arrived by `until`. Cancel safe.
    async fn wait(&mut self, until: Instant) -> bool {
        if let Self::Waiting { pending, .. } = self {
            let Ok(response) = timeout_at(until, pending).await else { return false };
            // The sender is dropped if the connection task has exited.
            *self = Self::Ready(response.unwrap_or(Err(Error::Closed)).and_then(into_payload));
        }
        true
    }
}

impl Producer {
    /// The size of the largest kind of produce request, without its topic name and records.
    pub const REQUEST_OVERHEAD_BYTES: usize = Encoding::OVERHEAD_BYTES_MAX;

    pub(super) fn new(client: Client, topic: &str, partition: Option<u32>, in_flight_max: usize) -> Self {
        let topic = Bytes::copy_from_slice(topic.as_bytes());
        let broker = BrokerConnection { client: client.clone(), session: client.session(), address: None };
        let options = client.options();
        Self {
            brokers: vec![broker],
            route_table: None,
            routes: client.routes().topic(&topic),
            pipeline: Pipeline::new(
                topic,
                client.encoding(),
                in_flight_max,
                options.delivery_timeout,
                options.seed,
            )
            .with_partition(partition),
            client,
            responses: VecDeque::new(),
            clock: Clock::start(),
            throttled_at: Instant::now(),
            on_event: Box::new(|_| {}),
        }
    }

    /// Sets the hook that is called on each retry, on recovery and while a quota delays the producer.
    /// It must not block.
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
        self.pipeline.progress()
    }

    /// Gives up on all unfinished requests, counts their records as `unknown`, and makes further sends fail.
    /// Call this after cancelling [`send`](Self::send) or [`flush`](Self::flush).
    pub fn abandon(&mut self) {
        self.responses.clear();
        self.pipeline.abandon();
    }

    /// Sends a batch, first waiting if the in-flight limit is reached.
    ///
    /// An error may come from an earlier batch. After an error nothing is in flight, and
    /// [`progress`](Self::progress) is final.
    pub async fn send(&mut self, batch: Batch) -> Result<(), Error> {
        self.push(batch, Vec::new()).await
    }

    /// Like [`send`](Self::send), and returns a receipt for each record, which gives its id. Receipts complete
    /// only during calls of this producer, such as [`flush`](Self::flush).
    pub async fn send_with_receipts(&mut self, batch: Batch) -> Result<Vec<Receipt>, Error> {
        let (senders, receipts) = (0..batch.count()).map(|_| Receipt::new()).unzip();
        self.push(batch, senders).await.map(|()| receipts)
    }

    async fn push(&mut self, batch: Batch, receipts: Vec<ReceiptSender>) -> Result<(), Error> {
        self.ready().await?;
        self.update_routes().await;
        self.pipeline.push(batch, receipts, self.clock.now());
        self.perform_actions().await;
        Ok(())
    }

    /// Waits until [`send`](Self::send) would not wait for a response. Fails like `send`. Not cancel safe.
    pub async fn ready(&mut self) -> Result<(), Error> {
        self.pipeline.status()?;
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

    pub(super) fn has_capacity(&self) -> bool {
        self.pipeline.has_capacity(self.routes.differs_from(self.route_table.as_ref()))
    }

    pub(super) fn is_idle(&self) -> bool {
        self.pipeline.is_idle()
    }

    /// Sends accumulated records, ignoring the in-flight limit.
    pub(super) async fn dispatch(&mut self, records: &mut Accumulator<ReceiptSender>) {
        self.update_routes().await;
        records.send(&mut self.pipeline, self.clock.now());
        self.perform_actions().await;
    }

    async fn update_routes(&mut self) {
        self.client.refresh_routes_if_due(&self.routes);
        if self.is_idle() && self.routes.differs_from(self.route_table.as_ref()) {
            self.adopt_routes();
        }
        // A request that spans all ranges would wait for any that is stuck, and all later ones with it.
        if self.is_idle() && self.pipeline.routes().is_none() && self.client.options().idempotent {
            let ranges = self.routes.ranges().await;
            self.pipeline.set_routes(ranges.filter(Partitioner::has_several_ranges));
        }
    }

    /// Switches to the latest known routes. Nothing may be in flight.
    fn adopt_routes(&mut self) {
        self.route_table = self.routes.route_table();
        self.pipeline.set_routes(self.route_table.as_ref().map(|table| table.partitioner.clone()));
        self.brokers.truncate(1);
        let others = self.route_table.iter().flat_map(|route_table| &route_table.brokers);
        self.brokers.extend(others.map(|(address, connection)| BrokerConnection {
            client: self.client.with_connection(connection),
            session: connection.session(),
            address: Some(address.clone()),
        }));
    }

    /// Waits for the oldest in-flight request's response, which [`complete_oldest`](Self::complete_oldest)
    /// then handles. Cancel safe. With nothing in flight, returns only when a stuck range is due for a retry.
    ///
    /// A directly connected broker may be partitioned from its cluster and stop responding. Its connection is
    /// reset as soon as the routes no longer include it, provided that the request is safe to retry.
    pub(super) async fn wait_for_oldest(&mut self) {
        if self.responses.is_empty() {
            return match self.pipeline.wake_at() {
                Some(at) => self.clock.sleep_until(at).await,
                None => std::future::pending().await,
            };
        }
        let limit = self.client.options().request_timeout;
        while let ResponseState::Waiting { broker, sent_at, .. } = self.responses[0] {
            self.report_throttle(broker);
            let broker = &self.brokers[broker];
            let connection = broker.client.connection();
            let check_at = connection.deadline(sent_at, limit).min(Instant::now() + CHECK_INTERVAL);
            if self.responses[0].wait(check_at).await {
                return;
            }
            if connection.deadline(sent_at, limit) <= Instant::now() {
                self.responses[0] = ResponseState::Ready(Err(Error::TimedOut));
            } else if let Some(address) = &broker.address
                && self.pipeline.expendable_broker().is_some()
            {
                self.routes.request_refresh();
                self.client.refresh_routes_if_due(&self.routes);
                if self.routes.excludes(address) {
                    broker.client.reset_connection();
                }
            }
        }
    }

    fn report_throttle(&mut self, broker: usize) {
        if let Some(Throttle { at, bytes_per_second }) = self.brokers[broker].client.connection().throttle()
            && at > self.throttled_at
        {
            self.throttled_at = at;
            self.pipeline.on_throttled(self.clock.now());
            (self.on_event)(&ProducerEvent::Throttled { bytes_per_second });
        }
    }

    /// Waits until all in-flight batches are stored, or returns the first permanent failure.
    pub async fn flush(&mut self) -> Result<(), Error> {
        self.pipeline.status()?;
        while !self.is_idle() {
            self.complete_oldest().await?;
        }
        Ok(())
    }

    /// Completes the oldest in-flight request, retrying if necessary. Not cancel safe.
    pub(super) async fn complete_oldest(&mut self) -> Result<(), Error> {
        loop {
            if !self.responses.is_empty() || self.pipeline.wake_at().is_some() {
                self.wait_for_oldest().await;
            }
            if let Some(ResponseState::Ready(response)) = self.responses.pop_front() {
                self.pipeline.on_response(response, self.clock.now());
            }
            self.perform_actions().await;
            if !self.pipeline.is_busy() {
                return self.pipeline.status();
            }
        }
    }

    async fn perform_actions(&mut self) {
        loop {
            self.pipeline.set_encoding(self.client.encoding());
            let Some(action) = self.pipeline.poll(self.clock.now()) else { return };
            match action {
                Action::RequestId(request) => {
                    let response = self.client.call(request).await;
                    self.pipeline.on_producer_id(response, self.clock.now());
                }
                Action::Send { broker, request: Ok(request) } => self.submit(broker, request).await,
                Action::Send { request: Err(error), .. } => {
                    self.responses.push_back(ResponseState::Ready(Err(error)))
                }
                Action::Complete(receipts, result) => {
                    for (index, receipt) in receipts.into_iter().enumerate() {
                        // The caller may have dropped the receipt.
                        drop(
                            receipt.send(
                                result.as_ref().map(|ids| ids.get(index).copied()).map_err(Error::clone),
                            ),
                        );
                    }
                }
                Action::Report(event) => (self.on_event)(&event),
                Action::Sleep(delay) => sleep(delay).await,
                Action::Disconnect(broker) => self.brokers[broker].client.reset_connection(),
                Action::Avoid(broker) => {
                    self.client.routes().avoid(self.brokers[broker].address.as_ref().expect("a direct route"))
                }
                Action::DropRoutes => {
                    self.brokers.truncate(1);
                    self.route_table = None;
                    self.routes.invalidate();
                }
                Action::RefreshRoutes => self.routes.request_refresh(),
                Action::AllowReconnect => self.brokers[BOOTSTRAP].session = self.client.session(),
            }
        }
    }

    async fn submit(&mut self, broker: usize, request: Request) {
        let sent_at = Instant::now();
        let BrokerConnection { client, session, .. } = &self.brokers[broker];
        let index = self.responses.len();
        // If the call is cancelled, later responses must still meet their own requests.
        self.responses.push_back(ResponseState::Ready(Err(Error::Closed)));
        self.responses[index] = match client.submit_produce(request, *session).await {
            Ok(pending) => ResponseState::Waiting { pending, broker, sent_at },
            Err(error) => ResponseState::Ready(Err(error)),
        };
    }
}
