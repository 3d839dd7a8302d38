//! Decides when an event batch ends and its writes go to the disk and to other nodes.
//!
//! A flush costs each replica a write and an fsync, whatever its size. Producers that were acknowledged
//! together send their next requests over a few hundred microseconds. If a batch ended as soon as the queue
//! was empty, the stragglers would get their own flush and stay out of phase. A batch of small appends
//! therefore polls the connections again while that yields more records.
//!
//! - The batch never sleeps. An empty poll ends it, and a single-event batch does not poll again.
//! - Replies to clients are written between polls. Disk and peer output waits for the end of the batch, and
//!   disk and peer input waits for the next batch.

use std::time::{Duration, Instant};

use broker::api::kafka::Request as KafkaRequest;
use broker::api::kafka::produce::Request::Append;
use broker::{Event, Request};

/// A batch stops polling for more input after this long.
const REPOLL_WINDOW: Duration = Duration::from_millis(1);
/// A batch stops polling at this many record bytes: the fsync is already amortized, and waiting would leave
/// the device idle.
const REPOLL_BYTES_MAX: usize = 64 * 1024;

/// Accounting for the current event batch.
#[derive(Debug)]
pub(super) struct EventBatch {
    started_at: Instant,
    /// Time spent yielding to connection tasks.
    yielded: Duration,
    events: usize,
    /// Record bytes in the batch's produce requests.
    bytes: usize,
    /// Whether records arrived since the last poll.
    has_new_records: bool,
}

impl EventBatch {
    pub(super) fn new(started_at: Instant) -> Self {
        Self { started_at, yielded: Duration::ZERO, events: 0, bytes: 0, has_new_records: false }
    }

    pub(super) fn record(&mut self, event: &Event) {
        self.events += 1;
        if let Event::Request { request, .. } = event
            && let Some(bytes) = produced_bytes(request)
        {
            self.bytes += bytes;
            self.has_new_records = true;
        }
    }

    pub(super) fn should_poll_again(&mut self, now: Instant) -> bool {
        std::mem::take(&mut self.has_new_records)
            && self.events > 1
            && self.bytes < REPOLL_BYTES_MAX
            && now - self.started_at < REPOLL_WINDOW
    }

    /// Yields once, so that connection tasks on this thread can read and write.
    pub(super) async fn yield_to_connections(&mut self) {
        let since = Instant::now();
        tokio::task::yield_now().await;
        self.yielded += since.elapsed();
    }

    /// Time the core has spent on this batch, excluding yields.
    pub(super) fn busy_time(&self) -> Duration {
        self.started_at.elapsed().saturating_sub(self.yielded)
    }
}

/// The record bytes of a produce request of either protocol.
fn produced_bytes(request: &Request) -> Option<usize> {
    match request {
        Request::Produce(produce) => Some(produce.records.len()),
        Request::Kafka(request) => {
            let KafkaRequest::Produce(Append { batches, .. }) = &**request else { return None };
            Some(batches.iter().map(|(_, batch)| batch.stored.len()).sum())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use broker::{ConnectionId, Produce, RequestId, Session};

    use super::*;

    fn produce(bytes: usize) -> Event {
        let records = vec![0; bytes].into();
        let compression = types::Compression::None;
        let produce = Produce {
            topic: None,
            records,
            compression,
            count: 1,
            crc: 0,
            sequence: None,
            routing: wire::request::Routing::Current,
            partitioned: None,
            wants_ids: false,
            arrival: None,
        };
        let session = Session::new("u".into(), 0);
        let id = RequestId { connection: ConnectionId(1), number: 0 };
        Event::Request { id, session, request: Request::Produce(produce) }
    }

    fn batch_of(started_at: Instant, events: &[Event]) -> EventBatch {
        let mut batch = EventBatch::new(started_at);
        events.iter().for_each(|event| batch.record(event));
        batch
    }

    #[test]
    fn polls_again_while_new_records_arrive() {
        let now = Instant::now();
        let mut batch = batch_of(now, &[Event::Timer, produce(100)]);
        assert!(batch.should_poll_again(now));
        batch.record(&produce(100));
        assert!(batch.should_poll_again(now));
        batch.record(&Event::Timer);
        assert!(!batch.should_poll_again(now));
    }

    #[test]
    fn kafka_append_counts_the_bytes_of_every_partition() {
        use kafka::batch::{Codec, Record, validate};
        let sent = kafka::client::batch(&[Record::new(0, None, Some(&[0; 100]))], Codec::None, None);
        let batch = broker::payload::KafkaBatch::new(validate(&sent, 11, 1000).expect("a valid batch"));
        let bytes = batch.stored.len();
        let topic = types::TopicName::new(b"t").expect("a valid name");
        let append = Append { topic, batches: vec![(0, batch.clone()), (1, batch)] };
        assert_eq!(produced_bytes(&append.into()), Some(2 * bytes));
    }

    #[test]
    fn single_large_late_or_non_append_batch_ends_immediately() {
        let now = Instant::now();
        let half = REPOLL_BYTES_MAX / 2;
        assert!(!batch_of(now, &[produce(100)]).should_poll_again(now));
        assert!(!batch_of(now, &[produce(half), produce(half)]).should_poll_again(now));
        assert!(!batch_of(now, &[produce(100), produce(100)]).should_poll_again(now + REPOLL_WINDOW));
        assert!(!batch_of(now, &[Event::Timer, Event::Timer]).should_poll_again(now));
    }
}
