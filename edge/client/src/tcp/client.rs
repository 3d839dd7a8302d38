//! [`Client`]: request dispatch, produce and fetch calls, and constructors for producers.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use types::limits;
use wire::request::{Commit, Fetch, Produce, Routing};
use wire::response::{Hello, Page};
use wire::{Payload, Request, Str};

use super::connection::{Connection, PendingResponse, Session};
use super::read_retry::{self, ReadRetry};
use super::routes::RouteCache;
use super::{BufferOptions, BufferedProducer, Options, Producer};
use crate::consumer::Delivery;
use crate::link::{into_payload, stored_count, stored_ids, unexpected_payload};
use crate::producer::Encoding;
use crate::{Batch, ClusterId, Error, ProducerEvent, Record, RecordId, link};

type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// An authenticated connection to a broker.
///
/// Clones share the connection and pipeline their requests on it. Requests from one clone are sent in call
/// order.
#[derive(Clone, Debug)]
pub struct Client {
    connection: Connection,
    options: Arc<Options>,
    routes: Arc<RouteCache>,
    read_retry: Option<Arc<ReadRetry>>,
}

impl Client {
    /// Connects to `address` (`host:port`) and authenticates, using the default [`Options`].
    pub async fn connect(address: &str, user: &str, password: &str) -> Result<Self, Error> {
        Self::connect_with(Options::new(address, user, password)).await
    }

    /// Connects and authenticates using the given options.
    pub async fn connect_with(options: Options) -> Result<Self, Error> {
        Self::open(Arc::new(options)).await
    }

    /// Boxed, because every crate that awaits an `async fn` compiles its body again.
    pub(super) fn open(options: Arc<Options>) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(async move {
            let connection = Connection::open(Options::clone(&options)).await?;
            // Direct routes connect with these options, and so check the same cluster id.
            let options = connection.options();
            Ok(Self { connection, options, routes: Arc::default(), read_retry: Some(Arc::default()) })
        })
    }

    /// For a caller that has its own timeout and events for retries.
    pub(super) fn without_retries(self) -> Self {
        Self { read_retry: None, ..self }
    }

    /// Returns a clone that sends its requests on `connection`.
    pub(super) fn with_connection(&self, connection: &Connection) -> Self {
        Self { connection: connection.clone(), ..self.clone() }
    }

    pub(super) fn connection(&self) -> &Connection {
        &self.connection
    }

    pub(super) fn routes(&self) -> &RouteCache {
        &self.routes
    }

    pub(super) fn options(&self) -> &Arc<Options> {
        &self.options
    }

    /// Returns the broker's version, features and limits from the latest handshake.
    #[must_use]
    pub fn server_info(&self) -> Hello {
        self.connection.hello()
    }

    /// Returns the cluster id that this client requires on all its connections.
    #[must_use]
    pub fn cluster_id(&self) -> ClusterId {
        self.options.cluster_id.expect("learned from the first broker")
    }

    /// Appends records in one request, without retries. Returns the number of records stored durably.
    pub async fn produce(&self, topic: &str, records: &[Record]) -> Result<u32, Error> {
        self.produce_batch(topic, records.iter().collect()).await
    }

    /// Appends a batch in one request, without retries. Returns the number of records stored durably.
    pub async fn produce_batch(&self, topic: &str, batch: Batch) -> Result<u32, Error> {
        stored_count(&self.produce_once(&batch.into_produce(string(topic.as_bytes()))).await?)
    }

    /// Like [`produce`](Self::produce), but returns each record's id. All are missing in the rare case that the node
    /// does not know a range that stored some.
    pub async fn produce_with_ids(&self, topic: &str, records: &[Record]) -> Result<Vec<RecordId>, Error> {
        let produce = Produce::new(topic.as_bytes(), records);
        let payload = self.produce_once(&produce).await?;
        stored_count(&payload).map(|_| stored_ids(&payload, &produce.records))
    }

    async fn produce_once(&self, produce: &Produce) -> Result<Payload, Error> {
        across_expiry(|| async {
            let request = self.encoding().request(produce.clone(), None, Routing::Current)?;
            self.await_produce(self.submit_produce(request, self.session()).await?).await
        })
        .await
    }

    /// Creates a producer that keeps up to `in_flight_max` batches in flight (at least 1).
    #[must_use]
    pub fn producer(&self, topic: &str, in_flight_max: usize) -> Producer {
        Producer::new(self.clone(), topic, None, in_flight_max)
    }

    /// Like [`producer`](Self::producer), but all records go to this partition of a fixed topic, whatever their
    /// keys are. They fail with `no_such_partition` if the topic does not have it.
    #[must_use]
    pub fn partition_producer(&self, topic: &str, partition: u32, in_flight_max: usize) -> Producer {
        Producer::new(self.clone(), topic, Some(partition), in_flight_max)
    }

    /// Creates a producer that batches single records automatically.
    #[must_use]
    pub fn buffered_producer(&self, topic: &str) -> BufferedProducer {
        self.buffered_producer_with(topic, BufferOptions::default())
    }

    /// Creates a [`BufferedProducer`] with a custom batch size and in-flight limit.
    #[must_use]
    pub fn buffered_producer_with(&self, topic: &str, options: BufferOptions) -> BufferedProducer {
        self.buffered_producer_observed(topic, options, |_| {})
    }

    /// Creates a [`BufferedProducer`] that tells `hook` of each retry and of the recovery. The hook must not
    /// block.
    #[must_use]
    pub fn buffered_producer_observed(
        &self,
        topic: &str,
        options: BufferOptions,
        hook: impl FnMut(&ProducerEvent) + Send + 'static,
    ) -> BufferedProducer {
        let mut producer = Producer::new(self.clone(), topic, options.partition, options.in_flight_max);
        producer.on_event(hook);
        BufferedProducer::start(self, topic, producer, options)
    }

    /// Fetches one page of records in one request, without retries. A long poll delays the requests that are
    /// queued after it. To read a topic, use [`stream_consumer`](Self::stream_consumer).
    ///
    /// An empty page is the end only if its cursor has not moved.
    pub async fn fetch(&self, fetch: Fetch) -> Result<Page, Error> {
        Ok(self.fetch_with_notices(fetch).await?.page)
    }

    pub(super) async fn fetch_with_notices(&self, fetch: Fetch) -> Result<Delivery, Error> {
        let wait = Duration::from_millis(fetch.wait_ms_effective().into());
        let payload = self.call_with_extra_timeout(Request::FetchCompressed(fetch), wait).await?;
        Delivery::decode(payload, self.options.frame_bytes_max)
    }

    /// Durably commits `cursor` as the consumer group's position.
    pub async fn commit(&self, topic: &str, group: &[u8], cursor: Bytes) -> Result<(), Error> {
        let commit = Commit { topic: string(topic.as_bytes()), group: string(group), cursor: Some(cursor) };
        self.call_empty(Request::Commit(commit)).await
    }

    /// Returns a cursor at the first record in each range that was appended at or after `at_ms` (Unix
    /// milliseconds). Pass 0 for the beginning of the topic and `u64::MAX` for the end.
    ///
    /// If the cluster's clock is more than 5 s behind this machine's, the seek starts that much earlier.
    pub async fn seek_time(&self, topic: &str, at_ms: u64) -> Result<Bytes, Error> {
        let at_ms = in_cluster_time(at_ms, self.call(Request::ClusterTime)).await?;
        let payload = self.call(Request::SeekTime { topic: string(topic.as_bytes()), at_ms }).await?;
        let Payload::Cursor(cursor) = payload else { return Err(unexpected_payload()) };
        Ok(cursor)
    }

    /// Reads the record with this id. Fails with `invalid_record_id`, `record_expired` or `no_such_record`.
    pub async fn fetch_record(&self, topic: &str, id: &str) -> Result<Record, Error> {
        let page = self.fetch_id(topic, id).await?;
        page.decode_records().ok().and_then(|mut records| records.pop()).ok_or_else(unexpected_payload)
    }

    /// Like [`fetch_record`](Self::fetch_record), as a page of one.
    pub async fn fetch_id(&self, topic: &str, id: &str) -> Result<Page, Error> {
        let request = Request::FetchRecord { topic: string(topic.as_bytes()), id: id.to_owned().into() };
        Ok(Delivery::decode(self.call(request).await?, self.options.frame_bytes_max)?.page)
    }

    /// Reads the record that a Kafka consumer gets at this partition and offset, as a page of one. If there is none,
    /// [`explain_absence`](crate::partitions::explain_absence) says why.
    pub async fn fetch_offset(&self, topic: &str, partition: u32, offset: u64) -> Result<Page, Error> {
        let request = Request::FetchOffset { topic: string(topic.as_bytes()), partition, offset };
        Ok(Delivery::decode(self.call(request).await?, self.options.frame_bytes_max)?.page)
    }

    /// Returns a cursor before the record with this id. The keys of its range continue exactly there, and all
    /// other keys at its append time. Fails like [`fetch_record`](Self::fetch_record).
    pub async fn seek_record(&self, topic: &str, id: &str) -> Result<Bytes, Error> {
        let request =
            Request::SeekRecord { topic: string(topic.as_bytes()), id: id.to_owned().into(), is_end: false };
        let Payload::Cursor(cursor) = self.call(request).await? else { return Err(unexpected_payload()) };
        Ok(cursor)
    }

    /// Sends any request and waits for its response. Stream requests fail with [`Error::InvalidUsage`].
    ///
    /// If the client knows another broker, it retries listings, descriptions, seeks and reads by id for up to 8 s.
    pub async fn call(&self, request: Request) -> Result<Payload, Error> {
        self.call_with_timeout(request, self.options.request_timeout).await
    }

    /// Sends a request whose success response has no payload.
    pub(super) async fn call_empty(&self, request: Request) -> Result<(), Error> {
        let Payload::Empty = self.call(request).await? else { return Err(unexpected_payload()) };
        Ok(())
    }

    /// Sends a request, allowing it `extra` time beyond the request timeout.
    pub(super) async fn call_with_extra_timeout(
        &self,
        request: Request,
        extra: Duration,
    ) -> Result<Payload, Error> {
        self.call_with_timeout(request, self.options.request_timeout.saturating_add(extra)).await
    }

    /// Boxed like [`Self::open`]. That also keeps the future of every caller small.
    fn call_with_timeout(&self, request: Request, limit: Duration) -> BoxFuture<'_, Result<Payload, Error>> {
        Box::pin(async move {
            if link::is_stream_api(request.api_key()) {
                return Err(Error::InvalidUsage("stream requests require a StreamConsumer"));
            }
            let attempt = || across_expiry(|| self.call_once(request.clone(), limit));
            match &self.read_retry {
                Some(retry) if read_retry::applies_to(request.api_key()) => {
                    retry.run(&self.connection.options(), attempt).await
                }
                _ => attempt().await,
            }
        })
    }

    async fn call_once(&self, request: Request, limit: Duration) -> Result<Payload, Error> {
        let session = self.session();
        let exchange = async { await_payload(self.connection.submit(request, session).await?).await };
        self.connection.timeout(limit, exchange).await.unwrap_or_else(|| {
            // Responses arrive in order, so later requests are blocked too. Fail over to another broker.
            if !self.connection.options().fallback_addresses.is_empty() && self.session() == session {
                self.reset_connection();
            }
            Err(Error::TimedOut)
        })
    }

    /// The session that requests sent now belong to.
    pub(super) fn session(&self) -> Session {
        self.connection.session()
    }

    /// Sends a produce request. On return, it is queued after all earlier requests.
    pub(super) async fn submit_produce(
        &self,
        request: Request,
        session: Session,
    ) -> Result<PendingResponse, Error> {
        let submit = self.connection.submit(request, session);
        self.connection.timeout(self.options.request_timeout, submit).await.unwrap_or(Err(Error::TimedOut))
    }

    /// How to build produce requests for the broker of the latest connection.
    pub(super) fn encoding(&self) -> Encoding {
        let Options { idempotent, compression, frame_bytes_max, .. } = *self.options;
        let frame_bytes_max =
            frame_bytes_max.min(limits::FRAME_BYTES_MAX).min(self.connection.frame_bytes_max());
        Encoding { idempotent, compression, frame_bytes_max }
    }

    /// Drops the connection and fails its in-flight requests. The next request reconnects.
    pub(super) fn reset_connection(&self) {
        self.connection.reset();
    }

    /// Waits for the response to [`submit_produce`](Self::submit_produce).
    async fn await_produce(&self, pending: PendingResponse) -> Result<Payload, Error> {
        let result = self.connection.timeout(self.options.request_timeout, await_payload(pending)).await;
        result.unwrap_or(Err(Error::TimedOut))
    }
}

/// Repeats a request that the expiry of the connection's token cut off, which had no effect. The next token
/// may be about to expire too, so one repetition is not enough.
async fn across_expiry<T, F: Future<Output = Result<T, Error>>>(send: impl Fn() -> F) -> Result<T, Error> {
    let mut repetitions_left = 3;
    loop {
        match send().await {
            Err(Error::Refused(wire::Reason::SessionExpired)) if repetitions_left > 0 => {
                repetitions_left -= 1
            }
            result => return result,
        }
    }
}

async fn await_payload(pending: PendingResponse) -> Result<Payload, Error> {
    // The sender is dropped if the connection task has exited.
    into_payload(pending.await.unwrap_or(Err(Error::Closed))?)
}

pub(super) fn string(bytes: &[u8]) -> Str {
    Some(Bytes::copy_from_slice(bytes))
}

/// Moves the start of a read back by as much as the cluster's clock is behind ours. A cluster cannot notice that
/// all its clocks are slow, and the read would pass the records that it has dated too early.
pub(super) async fn in_cluster_time(
    at_ms: u64,
    cluster_time: impl Future<Output = Result<Payload, Error>>,
) -> Result<u64, Error> {
    const TOLERANCE_MS: u64 = 5_000;
    if at_ms == 0 || at_ms == u64::MAX {
        return Ok(at_ms);
    }
    let now_ms = || std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
    // A slow response must neither look like a slow clock, nor make the correction too small.
    let asked_ms = now_ms();
    match cluster_time.await {
        Ok(Payload::Time(time_ms)) if asked_ms.saturating_sub(time_ms) > TOLERANCE_MS => {
            Ok(at_ms.saturating_sub(now_ms().saturating_sub(time_ms)))
        }
        Ok(_) => Ok(at_ms),
        Err(error) => Err(error),
    }
}
