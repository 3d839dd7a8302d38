//! Generates one connection's requests and accounts for their responses.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use client::consumer::Delivery;
use client::link::into_payload;
use client::{Error, Fetch, Payload, Produce, ProduceIdempotent, Request, Response, Routing, batch_codec};
use load::{Ledger, Tag};
use types::record::RecordScanner;
use types::{ProducerEpoch, ProducerId, ProducerSequence, WallTime};

use super::Run;
use super::stats::Tally;

pub(super) struct Workload {
    run: Arc<Run>,
    connection: u32,
    ledger: Ledger,
    /// Start of the next fetch.
    cursor: Option<Bytes>,
    /// The first sequence number of each in-flight request.
    in_flight: BTreeSet<u64>,
    /// For an idempotent producer: its id, and the broker's and the local clock when the id was issued.
    producer: Option<(ProducerId, u64, Instant)>,
    routing: Routing,
}

/// Context returned with a request's response.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ticket {
    /// The actual send time in a closed loop, or the scheduled one in an open loop.
    pub(super) sent_at: Instant,
    /// Sequence number of the request's first record.
    first: u64,
}

impl Workload {
    pub(super) fn new(run: &Arc<Run>, connection: u32) -> Self {
        let ledger = Ledger::new(connection);
        let cursor = None;
        let in_flight = BTreeSet::new();
        let producer = None;
        Self {
            run: Arc::clone(run),
            connection,
            ledger,
            cursor,
            in_flight,
            producer,
            routing: Routing::Current,
        }
    }

    /// Makes all further produce requests idempotent.
    pub(super) fn set_producer_id(&mut self, id: u64, now_ms: u64, partitions: u32) {
        // The count is that of the first topic.
        if self.run.topics.len() == 1 {
            self.routing = Routing::Count(partitions);
        }
        self.producer = Some((ProducerId(id), now_ms, Instant::now()));
    }

    /// Builds a request's sequence header. The load test never retries, so the broker may forget every
    /// completed request.
    fn producer_sequence(&self, first: u64) -> Option<ProducerSequence> {
        let (producer, now_ms, issued_at) = self.producer?;
        // No practical run exhausts 32-bit sequence numbers.
        let first = u32::try_from(first).ok()?;
        first.checked_add(self.run.args.batch)?;
        let elapsed_ms = u64::try_from(issued_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        let resolved_below =
            self.in_flight.first().map_or(first, |oldest| u32::try_from(*oldest).unwrap_or(first));
        let first_sent_at = WallTime(now_ms.saturating_add(elapsed_ms).max(1));
        Some(ProducerSequence {
            after: None,
            producer,
            epoch: ProducerEpoch(0),
            first,
            resolved_below,
            first_sent_at,
            is_retry: false,
        })
    }

    pub(super) fn connection(&self) -> u32 {
        self.connection
    }

    pub(super) fn is_producer(&self) -> bool {
        self.run.args.is_producer(self.connection)
    }

    pub(super) fn is_subscriber(&self) -> bool {
        self.run.args.is_subscriber(self.connection)
    }

    /// Returns the ledger, or `None` if this connection does not produce.
    pub(super) fn into_ledger(self) -> Option<Ledger> {
        self.is_producer().then_some(self.ledger)
    }

    /// Builds the next request. Its latency is measured from `sent_at`.
    pub(super) fn next_request(&mut self, sent_at: Instant) -> (Request, Ticket) {
        if self.is_producer() {
            return self.produce(sent_at);
        }
        let fetch = Fetch {
            topic: Some(Bytes::copy_from_slice(self.run.read_topic(self.connection).as_bytes())),
            cursor: self.cursor.clone(),
            max: self.run.args.max,
            ..Fetch::default()
        };
        (Request::FetchCompressed(fetch), Ticket { sent_at, first: 0 })
    }

    fn produce(&mut self, sent_at: Instant) -> (Request, Ticket) {
        let args = &self.run.args;
        let first = self.ledger.reserve(args.batch);
        let nanos =
            u64::try_from(sent_at.saturating_duration_since(self.run.epoch).as_nanos()).unwrap_or(u64::MAX);
        let mut records = BytesMut::with_capacity(self.run.shape.bytes().saturating_mul(args.batch as usize));
        for sequence in first..first + u64::from(args.batch) {
            let tag = Tag { run: self.run.id, connection: self.connection, sequence, nanos };
            self.run.shape.put_record(tag, &mut records);
        }
        let topic = Some(Bytes::copy_from_slice(self.run.topic_of(self.connection, first).as_bytes()));
        let produce = Produce { topic, records: records.freeze(), count: args.batch };
        let batch = batch_codec::compress(produce, args.compression);
        let request = match self.producer_sequence(first) {
            Some(sequence) => {
                Request::ProduceIdempotent(ProduceIdempotent { sequence, routing: self.routing, batch })
            }
            None => Request::ProduceBatch(batch),
        };
        self.in_flight.insert(first);
        (request, Ticket { sent_at, first })
    }

    /// Counts a response in `tally`. Returns whether the request succeeded.
    pub(super) fn on_response(&mut self, ticket: Ticket, response: Response, tally: &mut Tally) -> bool {
        self.in_flight.remove(&ticket.first);
        match into_payload(response).and_then(|payload| self.on_success(ticket, payload)) {
            Ok((records, bytes)) => {
                tally.operations += 1;
                tally.records += records;
                tally.bytes += bytes;
                true
            }
            Err(error) => {
                tally.record_error(error.to_string());
                false
            }
        }
    }

    /// Updates the ledger or cursor, and returns the response's record count and value bytes.
    fn on_success(&mut self, ticket: Ticket, payload: Payload) -> Result<(u64, u64), Error> {
        if let Some(count) = payload.stored_count() {
            self.ledger.acknowledge(ticket.first, count);
            return Ok((u64::from(count), u64::from(count) * self.run.args.record_size as u64));
        }
        let page = Delivery::decode(payload, self.run.options.frame_bytes_max)?.page;
        // Restart from the beginning after reaching the end of the topic.
        self.cursor = (page.count > 0).then_some(page.next_cursor);
        Ok((u64::from(page.count), value_bytes(&page.records)))
    }
}

/// Sums the value sizes of encoded records.
pub(super) fn value_bytes(slices: &[Bytes]) -> u64 {
    let spans = slices.iter().flat_map(|slice| RecordScanner::new(slice));
    spans.map(|span| span.map_or(0, |span| span.value_bytes as u64)).sum()
}
