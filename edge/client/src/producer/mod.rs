//! A producer as a state machine without I/O: pipelining, idempotence, ordered retries and rerouting.
//!
//! Invariants:
//! - Whenever a call returns, each completed record is counted as `stored`, `unknown` or `refused`.
//! - The broker applies one connection's produce requests to a topic in order, so without errors records are
//!   stored in send order.
//! - After an error, nothing new is sent until all in-flight requests complete. Retries are then sent in
//!   order: one at a time until one succeeds, and from then on, with idempotence, one per range at a time.
//! - If a range refuses an idempotent retry too, its requests wait in `StuckRanges` while the others continue.
//!   New keyless requests get sequence numbers that lead to other ranges. A retry keeps its number and range.
//! - Each request names its predecessor in the same range, and the broker rejects it if the predecessor is
//!   missing. Without idempotence, later requests can be stored before a failed one;
//!   [`Progress::reordered`] counts them.
//! - Without idempotence, only requests that were definitely not stored are retried. With it, unknown
//!   outcomes and lost connections are retried too: the broker detects the duplicate or reports that it
//!   cannot.
//! - Records go directly to their range's primary if it is known and reachable, and otherwise to the
//!   bootstrap broker. A key's route changes only when nothing is in flight.

mod accumulator;
mod delivery;
mod encoding;
mod partition_count;
mod partitioner;
mod progress;
mod sequencer;
mod stuck;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use types::{Instant, RecordId, limits};
use wire::request::Routing;
use wire::{Payload, Reason, Request};

pub use self::accumulator::Accumulator;
use self::delivery::{Delivery, Failed, with_outcome};
pub use self::encoding::Encoding;
use self::partition_count::PartitionCount;
pub use self::partitioner::Partitioner;
use self::partitioner::{SubBatch, split_by_partition};
pub use self::progress::Progress;
use self::progress::ProgressTracker;
use self::sequencer::Sequencer;
use self::stuck::StuckRanges;
use crate::backoff::Backoff;
use crate::link::{stored_count, stored_ids, unexpected_payload};
use crate::{Batch, Error, ProducerEvent};

/// The index of the broker that forwards whatever has no direct route.
pub const BOOTSTRAP: usize = 0;

/// What the driver does next. It finishes each action before it polls again or reports a response.
#[derive(Debug)]
pub enum Action<R> {
    /// Send this to the bootstrap broker, and pass the result to [`Pipeline::on_producer_id`].
    RequestId(Request),
    /// Send the request without waiting for its response. An error takes the place of that response.
    Send {
        broker: usize,
        request: Result<Request, Error>,
    },
    /// The final outcome of these records: an id for each, or none if they are unknown.
    Complete(Vec<R>, Result<Vec<RecordId>, Error>),
    Report(ProducerEvent),
    Sleep(Duration),
    /// Drop the connection to this broker, which has stopped responding.
    Disconnect(usize),
    /// Keep this broker out of the routes for a while.
    Avoid(usize),
    /// The pipeline has discarded its direct routes.
    DropRoutes,
    RefreshRoutes,
    /// Let requests use a new connection to the bootstrap broker. Until then, those that follow a lost
    /// request must fail too, or they could overtake it.
    AllowReconnect,
}

/// The requests of one producer to one topic. `R` is a receipt, which is handed back with its record's
/// outcome.
pub struct Pipeline<R> {
    topic: Bytes,
    encoding: Encoding,
    in_flight_max: usize,
    delivery_timeout: Duration,
    /// With `None`, everything goes to the bootstrap broker.
    routes: Option<Partitioner>,
    /// The partition that gets all records, if the caller has named one.
    partition: Option<u32>,
    count: PartitionCount,
    /// The producer id and when it was issued.
    sequencer: Option<(Sequencer, Instant)>,
    queued: VecDeque<Delivery<R>>,
    in_flight: VecDeque<Delivery<R>>,
    /// Requests that await their retry, oldest first.
    failed: VecDeque<Failed<R>>,
    stuck: StuckRanges<R>,
    /// The requests that are queued or in flight are retries.
    is_retrying: bool,
    /// How many of this round of retries are back at the front of `failed`.
    failed_again: usize,
    /// The application has been notified of a retry.
    is_reported: bool,
    backoff: Backoff,
    tracker: ProgressTracker,
    /// The permanent failure.
    error: Option<Error>,
    actions: VecDeque<Action<R>>,
}

impl<R> Pipeline<R> {
    pub fn new(
        topic: Bytes,
        encoding: Encoding,
        in_flight_max: usize,
        delivery_timeout: Duration,
        seed: u64,
    ) -> Self {
        Self {
            topic,
            encoding,
            // The broker's deduplication window holds this many requests per producer.
            in_flight_max: in_flight_max.clamp(1, limits::PRODUCER_REQUESTS_MAX),
            delivery_timeout,
            routes: None,
            partition: None,
            count: PartitionCount::default(),
            sequencer: None,
            queued: VecDeque::new(),
            in_flight: VecDeque::new(),
            failed: VecDeque::new(),
            stuck: StuckRanges::new(),
            is_retrying: false,
            failed_again: 0,
            is_reported: false,
            backoff: Backoff::new(seed),
            tracker: ProgressTracker::default(),
            error: None,
            actions: VecDeque::new(),
        }
    }

    /// A reconnect may reach a broker with another frame limit.
    pub fn set_encoding(&mut self, encoding: Encoding) {
        self.encoding = encoding;
    }

    pub fn routes(&self) -> Option<&Partitioner> {
        self.routes.as_ref()
    }

    pub fn set_routes(&mut self, routes: Option<Partitioner>) {
        assert!(self.is_idle(), "a new route could reorder the records of a key");
        self.count.observe(routes.as_ref().map_or(0, Partitioner::partitions));
        self.routes = match self.partition {
            Some(number) => routes.map(|routes| routes.for_partition(number)),
            None => routes,
        };
    }

    /// Sends all records to this partition of a fixed topic. Call it before anything else.
    #[must_use]
    pub fn with_partition(self, partition: Option<u32>) -> Self {
        Self { partition, ..self }
    }

    pub fn progress(&self) -> Progress {
        self.tracker.progress
    }

    /// After an error, nothing is in flight and nothing more may be pushed.
    pub fn status(&self) -> Result<(), Error> {
        self.error.clone().map_or(Ok(()), Err)
    }

    pub fn is_idle(&self) -> bool {
        self.is_drained() && self.stuck.is_empty()
    }

    /// Whether all requests are complete, apart from those of stuck ranges.
    pub fn is_drained(&self) -> bool {
        self.in_flight.is_empty() && !self.is_busy()
    }

    /// When to poll again if nothing is in flight.
    pub fn wake_at(&self) -> Option<Instant> {
        self.stuck.retry_at()
    }

    /// Whether requests wait to be sent, or to be sent again.
    pub fn is_busy(&self) -> bool {
        self.is_retrying || !self.failed.is_empty() || !self.queued.is_empty()
    }

    /// Whether another batch may be pushed. If the driver `has_new_routes`, the pipeline drains first.
    pub fn has_capacity(&self, has_new_routes: bool) -> bool {
        if self.is_busy() {
            return false;
        }
        let has_stuck_ranges = !self.stuck.is_empty();
        if has_stuck_ranges && (self.routes.is_none() || !self.stuck.admits_batches()) {
            return false;
        }
        let Some((oldest, newest)) = self.in_flight.front().zip(self.in_flight.back()) else { return true };
        // A request can only name a predecessor that has a sequence number and a known range.
        let can_chain = self.routes.is_some() && newest.sequence.is_some();
        newest.batch_id.abs_diff(oldest.batch_id) + 1 < self.in_flight_max as u64
            && self.in_flight.len() < limits::PRODUCER_REQUESTS_MAX
            && (has_stuck_ranges || !has_new_routes)
            && !(self.encoding.idempotent && self.count.is_outdated())
            && (can_chain || !self.encoding.idempotent)
    }

    /// The broker of the oldest request in flight, if the request would survive the loss of its connection.
    pub fn expendable_broker(&self) -> Option<usize> {
        self.in_flight.front().filter(|oldest| oldest.sequence.is_some()).map(|oldest| oldest.broker)
    }

    /// Splits a batch by range and queues it. `receipts` has one entry per record, or is empty.
    pub fn push(&mut self, batch: Batch, receipts: Vec<R>, now: Instant) {
        let sub_batches = match &self.routes {
            routes if batch.has_partitions() && self.partition.is_none() => {
                split_by_partition(routes.as_ref(), &batch, receipts)
            }
            Some(routes) => routes.split(batch, receipts),
            None => {
                vec![SubBatch { broker_index: BOOTSTRAP, range: Some(0), partition: None, batch, receipts }]
            }
        };
        self.push_split(sub_batches, now);
    }

    /// Queues the requests of one batch, which must be split by the current routes.
    fn push_split(&mut self, sub_batches: Vec<SubBatch<R>>, now: Instant) {
        let can_grow =
            self.partition.is_none() && self.routes.as_ref().is_none_or(Partitioner::can_gain_partitions);
        self.count.on_push(can_grow && self.is_idle(), now);
        let batch_id = self.tracker.register_batch(sub_batches.len());
        for SubBatch { broker_index, range, partition, batch, receipts } in sub_batches {
            self.tracker.dispatched += u64::from(batch.count());
            let delivery = Delivery {
                produce: batch.into_produce(Some(self.topic.clone())),
                receipts,
                batch_id,
                broker: broker_index,
                range,
                is_keyless: range.is_none(),
                sequence: None,
                routing: partition.or(self.partition).map_or(Routing::Current, Routing::Partition),
                maybe_stored: false,
                unsent: false,
                deadline: now.plus(self.delivery_timeout),
            };
            if self.stuck.contains(range) {
                self.stuck.hold(delivery);
            } else if delivery.is_keyless && self.is_every_range_stuck() {
                // Any range will do: behind it, the request counts against the limit on held bytes.
                self.stuck.hold(Delivery { range: Some(0), ..delivery });
            } else {
                self.queued.push_back(delivery);
            }
        }
    }

    fn is_every_range_stuck(&self) -> bool {
        let Some(routes) = &self.routes else { return false };
        (0..routes.range_count()).all(|range| self.stuck.contains(Some(range)))
    }

    /// Returns `None` if only a response, a new batch or [time](Self::wake_at) can lead further.
    pub fn poll(&mut self, now: Instant) -> Option<Action<R>> {
        self.resume_stuck_ranges(now);
        if let Some(action) = self.actions.pop_front() {
            return Some(action);
        }
        let mut delivery = self.queued.pop_front()?;
        if !self.assign_sequence(&mut delivery, now) {
            self.queued.push_front(delivery);
            return Some(Action::RequestId(Request::NewProducer { topic: Some(self.topic.clone()) }));
        }
        let linked = self.link_to_predecessor(&mut delivery);
        Some(self.send(delivery, linked))
    }

    fn resume_stuck_ranges(&mut self, now: Instant) {
        let is_due = self.stuck.check_timer(now);
        if !self.is_drained() {
            return;
        }
        if is_due {
            self.failed.extend(self.stuck.take_failed());
            return self.retry_oldest(false, now);
        }
        for delivery in self.stuck.release() {
            self.queued.push_back(Delivery { deadline: now.plus(self.delivery_timeout), ..delivery });
        }
    }

    fn send(&mut self, mut delivery: Delivery<R>, prepared: Result<(), Error>) -> Action<R> {
        delivery.unsent = prepared.is_err();
        if let Some(sequence) = &mut delivery.sequence {
            sequence.is_retry = delivery.maybe_stored;
        }
        let request = prepared.and_then(|()| {
            self.encoding.request(delivery.produce.clone(), delivery.sequence, delivery.routing)
        });
        let broker = delivery.broker;
        self.in_flight.push_back(delivery);
        Action::Send { broker, request }
    }

    /// Assigns a sequence number, unless the request has one or may already be stored. Returns `false` if the
    /// producer id is missing or exhausted, or if the partition count may be stale.
    fn assign_sequence(&mut self, delivery: &mut Delivery<R>, now: Instant) -> bool {
        if delivery.sequence.is_some()
            || delivery.maybe_stored
            || !self.encoding.idempotent
            || delivery.produce.count == 0
        {
            return true;
        }
        let Some((sequencer, issued_at)) = &mut self.sequencer else { return false };
        let unacked = self.in_flight.iter().chain(self.failed.iter().map(|failed| &failed.delivery));
        let has_unresolved =
            unacked.clone().any(|other| other.sequence.is_some()) || self.stuck.retry_at().is_some();
        let Some(count) = self.count.for_request(has_unresolved) else { return false };
        if !matches!(delivery.routing, Routing::Partition(_)) {
            delivery.routing = Routing::Count(count);
        }
        if delivery.is_keyless {
            delivery.range = None;
            if let Some(routes) = &self.routes {
                let stuck = &self.stuck;
                let routing = delivery.routing;
                sequencer
                    .skip_until(|sequence| !stuck.contains(Some(routes.keyless_range(sequence, routing))));
            }
        }
        let sequences = unacked.filter_map(|other| other.sequence).filter(|other| sequencer.issued(other));
        let oldest_unacked = sequences.map(|sequence| sequence.first).min();
        delivery.sequence =
            sequencer.next_sequence(delivery.produce.count, oldest_unacked, now.since(*issued_at));
        if delivery.sequence.is_none() {
            self.sequencer = None;
        }
        delivery.sequence.is_some()
    }

    /// Makes the request name its in-flight predecessor in the same range. If it cannot, the request fails
    /// locally with `out_of_order` and is retried later.
    fn link_to_predecessor(&self, delivery: &mut Delivery<R>) -> Result<(), Error> {
        let predecessor = self.in_flight.iter().rfind(|other| other.range == delivery.range);
        let predecessor = predecessor.filter(|_| delivery.range.is_some() && self.encoding.idempotent);
        match (&mut delivery.sequence, predecessor.map(|predecessor| predecessor.sequence)) {
            (None, None) => {}
            (Some(sequence), None) => sequence.after = None,
            (Some(sequence), Some(Some(predecessor))) if predecessor.producer == sequence.producer => {
                sequence.after = Some(predecessor.first);
            }
            (_, Some(_)) => return Err(Error::Refused(Reason::OutOfOrder)),
        }
        Ok(())
    }

    pub fn on_producer_id(&mut self, response: Result<Payload, Error>, now: Instant) {
        if let Ok(Payload::Producer { id, now_ms, partitions }) = response {
            // If only the count was wanted, a new id would add to the brokers' tables for nothing.
            self.sequencer.get_or_insert((Sequencer::new(id, now_ms), now));
            self.count.confirm(partitions);
            return;
        }
        let delivery = self.queued.pop_front().expect("a request needed the id");
        let action = self.send(delivery, Err(response.err().unwrap_or_else(unexpected_payload)));
        self.actions.push_back(action);
    }

    /// Restarts the delivery timeouts. Waiting for a quota must not use up the time for retries.
    pub fn on_throttled(&mut self, now: Instant) {
        let failed = self.failed.iter_mut().chain(self.stuck.failed_mut()).map(|failed| &mut failed.delivery);
        for delivery in self.in_flight.iter_mut().chain(&mut self.queued).chain(failed) {
            delivery.deadline = now.plus(self.delivery_timeout);
        }
    }

    /// Takes the result of the oldest [`Action::Send`] that has had none.
    pub fn on_response(&mut self, response: Result<Payload, Error>, now: Instant) {
        let delivery = self.in_flight.pop_front().expect("a request is in flight");
        let ids = match &response {
            Ok(payload) if !delivery.receipts.is_empty() => stored_ids(payload, &delivery.produce.records),
            _ => Vec::new(),
        };
        match response.and_then(|payload| stored_count(&payload)) {
            Ok(count) if self.is_retrying => {
                self.backoff.reset();
                if self.is_reported && self.stuck.retry_at().is_none() {
                    self.is_reported = false;
                    self.actions.push_back(Action::Report(ProducerEvent::Recovered));
                }
                self.complete(delivery, count, ids, false);
            }
            Err(error) if self.is_retrying => {
                self.failed.insert(self.failed_again, delivery.fail(error));
                self.failed_again += 1;
            }
            Ok(count) => {
                let overtook = self.failed.iter().any(|failed| failed.delivery.range == delivery.range);
                self.complete(delivery, count, ids, overtook && !self.encoding.idempotent);
            }
            Err(error) => self.failed.push_back(delivery.fail(error)),
        }
        if !self.in_flight.is_empty() {
            return;
        }
        match (std::mem::take(&mut self.is_retrying), std::mem::take(&mut self.failed_again)) {
            _ if self.failed.is_empty() => {}
            (false, _) => self.start_retries(now),
            // A successful retry shows that the fault has cleared, so the rest need no delay.
            (true, 0) => {
                self.retry_oldest(false, now);
                self.retry_other_ranges(now);
            }
            (true, _) if self.failed[0].is_range_stuck() && self.knows_ranges() => {
                self.set_oldest_range_aside(now);
                self.retry_oldest(false, now);
            }
            (true, _) => self.retry_oldest(true, now),
        }
    }

    /// Whether a range can be retried apart from others.
    fn knows_ranges(&self) -> bool {
        self.encoding.idempotent && self.routes.as_ref().is_some_and(Partitioner::has_several_ranges)
    }

    /// Works out which ranges the failed keyless requests went to, so that each waits only for its own.
    fn locate_failed_keyless(&mut self) {
        let Some(routes) = &self.routes else { return };
        for Failed { delivery, .. } in &mut self.failed {
            if delivery.is_keyless
                && let Some(sequence) = delivery.sequence
            {
                delivery.range = Some(routes.keyless_range(&sequence, delivery.routing));
            }
        }
    }

    fn set_oldest_range_aside(&mut self, now: Instant) {
        self.locate_failed_keyless();
        let range = self.failed[0].delivery.range;
        // One report for each round of retries is enough.
        if self.stuck.retry_at().is_none() {
            self.is_reported = true;
            self.actions.push_back(Action::Report(ProducerEvent::Retrying(self.failed[0].error.clone())));
        }
        self.backoff.reset();
        for failed in std::mem::take(&mut self.failed) {
            if failed.delivery.range != range {
                self.failed.push_back(failed);
                continue;
            }
            // Later requests with this id would push the stuck one out of the brokers' deduplication window.
            if let (Some((sequencer, _)), Some(sequence)) = (&self.sequencer, &failed.delivery.sequence)
                && sequencer.issued(sequence)
            {
                self.sequencer = None;
            }
            self.stuck.set_aside(failed, now);
        }
    }

    fn complete(&mut self, delivery: Delivery<R>, count: u32, ids: Vec<RecordId>, is_reordered: bool) {
        self.tracker.record_stored(delivery.batch_id, count, is_reordered);
        self.actions.push_back(Action::Complete(delivery.receipts, Ok(ids)));
    }

    /// Redirects the failed requests to the bootstrap broker, unless one of them has failed for good.
    fn start_retries(&mut self, now: Instant) {
        let mut trial = self.backoff.clone();
        if let Some(hopeless) =
            self.failed.iter().find(|failed| failed.retry_delay(&mut trial, now).is_none())
        {
            return self.give_up(hopeless.reported_error());
        }
        for Failed { delivery, error } in &mut self.failed {
            let broker = std::mem::replace(&mut delivery.broker, BOOTSTRAP);
            if broker != BOOTSTRAP && error.is_connection_lost() {
                self.actions.push_back(Action::Avoid(broker));
                self.actions.extend(matches!(error, Error::TimedOut).then_some(Action::Disconnect(broker)));
            }
        }
        if self.routes.as_ref().is_some_and(Partitioner::has_direct_route) {
            let ranges = self.routes.clone().filter(|_| self.knows_ranges());
            self.drop_routes();
            self.routes = ranges.map(Partitioner::via_bootstrap);
        }
        self.actions.push_back(Action::RefreshRoutes);
        self.retry_oldest(self.failed[0].error.reason() != Some(Reason::OutOfOrder), now);
    }

    fn drop_routes(&mut self) {
        self.routes = None;
        self.actions.push_back(Action::DropRoutes);
    }

    fn retry_oldest(&mut self, should_wait: bool, now: Instant) {
        let Some(failed) = self.failed.pop_front() else { return };
        let Some(delay) = failed.retry_delay(&mut self.backoff, now) else {
            let error = failed.reported_error();
            self.failed.push_front(failed);
            return self.give_up(error);
        };
        if failed.has_excess_count() {
            self.count = PartitionCount::default();
            self.drop_routes();
        }
        let needs_new_sequence = failed.needs_new_sequence();
        let Failed { mut delivery, error } = failed;
        if should_wait {
            self.is_reported = true;
            self.actions
                .extend([Action::Report(ProducerEvent::Retrying(error.clone())), Action::Sleep(delay)]);
            self.actions.extend(matches!(error, Error::TimedOut).then_some(Action::Disconnect(BOOTSTRAP)));
        }
        if delivery.is_safe_to_repeat() {
            // No request is in flight for the retry to overtake.
            self.actions.push_back(Action::AllowReconnect);
        }
        if needs_new_sequence {
            // The batch was never stored, so resend it as a new request with a new producer id and timestamp.
            (self.sequencer, delivery.sequence) = (None, None);
        }
        self.queued.push_back(delivery);
        self.is_retrying = true;
    }

    /// Adds the following requests to the queued retry, up to the first that shares a range with another.
    /// Otherwise the ranges of a lost broker would open their next segments one after the other.
    ///
    /// A request that needs a new sequence number goes alone, because it would declare the queued ones resolved.
    fn retry_other_ranges(&mut self, now: Instant) {
        let Some(first) = self.queued.front().filter(|first| first.sequence.is_some()) else { return };
        let mut ranges = BTreeSet::from([first.range]);
        let can_join = |failed: &&Failed<R>| {
            failed.delivery.sequence.is_some()
                && !failed.needs_new_sequence()
                && failed.retry_delay(&mut self.backoff.clone(), now).is_some()
                && ranges.insert(failed.delivery.range)
        };
        let count = self.failed.iter().take_while(can_join).count();
        self.queued.extend(self.failed.drain(..count).map(|failed| failed.delivery));
    }

    fn give_up(&mut self, error: Error) {
        self.failed.extend(self.stuck.take_failed());
        let progress = &mut self.tracker.progress;
        for failed in self.failed.drain(..) {
            let error = failed.reported_error();
            let delivery = failed.delivery;
            let total = if delivery.maybe_stored { &mut progress.unknown } else { &mut progress.refused };
            *total += u64::from(delivery.produce.count);
            self.actions.push_back(Action::Complete(delivery.receipts, Err(error)));
        }
        let not_sent = Error::NotSent(error.clone().into());
        for delivery in self.stuck.take_held() {
            progress.refused += u64::from(delivery.produce.count);
            self.actions.push_back(Action::Complete(delivery.receipts, Err(not_sent.clone())));
        }
        // The caller's error stands for all failed batches, not only the one that was refused.
        self.error = Some(with_outcome(error, progress.unknown > 0));
    }

    /// Drops all unfinished requests, and counts their records as unknown.
    pub fn abandon(&mut self) {
        (self.queued, self.in_flight, self.failed, self.actions, self.is_retrying) = Default::default();
        self.stuck = StuckRanges::new();
        self.error.get_or_insert(Error::Closed);
        let progress = &mut self.tracker.progress;
        progress.unknown = self.tracker.dispatched.saturating_sub(progress.stored + progress.refused);
    }
}

#[cfg(test)]
mod tests {
    use types::keyspace::{KeyHash, Keyspace};
    use types::record::Record;

    use super::*;

    /// Queues `count` requests of one record, which rotate over four ranges.
    fn with_requests(count: usize) -> Pipeline<usize> {
        let encoding =
            Encoding { idempotent: true, compression: types::Compression::None, frame_bytes_max: 1 << 20 };
        let mut pipeline = Pipeline::new("t".into(), encoding, 8, Duration::from_secs(60), 0);
        for number in 0..count {
            let mut batch = Batch::default();
            batch.push(&Record { key: None, value: "v".into(), timestamp: 0, headers: Vec::new() });
            let range = Some(number % 4);
            let receipts = vec![number];
            pipeline.push_split(
                vec![SubBatch { broker_index: BOOTSTRAP, range, partition: None, batch, receipts }],
                Instant(0),
            );
        }
        pipeline
    }

    /// Returns the sequences of the requests that the pipeline sends without waiting.
    fn send_all(pipeline: &mut Pipeline<usize>) -> Vec<types::ProducerSequence> {
        let mut sent = Vec::new();
        while let Some(action) = pipeline.poll(Instant(0)) {
            match action {
                Action::RequestId(_) => {
                    pipeline.on_producer_id(
                        Ok(Payload::Producer { id: 1, now_ms: 1, partitions: 1 }),
                        Instant(0),
                    );
                }
                Action::Send { request: Ok(Request::ProduceIdempotent(it)), .. } => sent.push(it.sequence),
                _ => {}
            }
        }
        sent
    }

    /// Answers everything that the pipeline sends without waiting, and returns its receipts.
    fn round(pipeline: &mut Pipeline<usize>, failing: &[usize]) -> Vec<usize> {
        send_all(pipeline);
        let sent: Vec<_> = pipeline.in_flight.iter().map(|it| it.receipts[0]).collect();
        for receipt in &sent {
            let response =
                if failing.contains(receipt) { Err(Error::TimedOut) } else { Ok(Payload::Stored(1)) };
            pipeline.on_response(response, Instant(0));
        }
        sent
    }

    #[test]
    fn request_names_its_predecessor_in_the_same_range() {
        let named: Vec<_> = send_all(&mut with_requests(6)).iter().map(|it| it.after).collect();
        assert_eq!(named, [None, None, None, None, Some(0), Some(1)]);
    }

    /// Returns the routing of what the pipeline sends to a topic with `partitions`, and gives each the response.
    fn routings(
        pipeline: &mut Pipeline<usize>,
        partitions: u32,
        response: &Result<Payload, Error>,
    ) -> Vec<Routing> {
        while let Some(action) = pipeline.poll(Instant(0)) {
            if let Action::RequestId(_) = action {
                pipeline.on_producer_id(Ok(Payload::Producer { id: 1, now_ms: 1, partitions }), Instant(0));
            }
        }
        let sent: Vec<_> = pipeline.in_flight.iter().map(|delivery| delivery.routing).collect();
        for _ in &sent {
            pipeline.on_response(response.clone(), Instant(0));
        }
        sent
    }

    fn push_at(pipeline: &mut Pipeline<usize>, seconds: u64) {
        let mut batch = Batch::default();
        batch.push_parts(None, b"v", 0);
        pipeline.push(batch, Vec::new(), Instant(0).plus(Duration::from_secs(seconds)));
    }

    const STORED: &Result<Payload, Error> = &Ok(Payload::Stored(1));

    #[test]
    fn new_count_waits_for_unresolved_requests_and_never_falls() {
        let pipeline = &mut with_requests(2);
        let forgotten = Err(Error::Refused(Reason::ProducerForgotten));
        assert_eq!(routings(pipeline, 2, &forgotten), [Routing::Count(2); 2]);
        assert_eq!(routings(pipeline, 3, &Err(Error::TimedOut)), [Routing::Count(2)]);
        assert_eq!(routings(pipeline, 3, STORED), [Routing::Count(2)]);
        assert_eq!(routings(pipeline, 3, STORED), [Routing::Count(3)]);
        push_at(pipeline, 10);
        assert_eq!(routings(pipeline, 5, STORED), [Routing::Count(5)], "it asks after a pause");
        push_at(pipeline, 20);
        assert_eq!(routings(pipeline, 3, STORED), [Routing::Count(5)], "this broker lags");
    }

    #[test]
    fn producer_follows_a_smaller_namesake_unless_its_partition_is_gone() {
        let refused = Err(Error::Refused(Reason::NoSuchPartition));
        let pipeline = &mut with_requests(1);
        assert_eq!(routings(pipeline, 4, &refused), [Routing::Count(4)]);
        assert_eq!(routings(pipeline, 2, STORED), [Routing::Count(2)]);

        let pipeline = &mut with_requests(0).with_partition(Some(3));
        push_at(pipeline, 0);
        assert_eq!(routings(pipeline, 2, &refused), [Routing::Partition(3)]);
        assert!(matches!(pipeline.status(), Err(Error::Refused(Reason::NoSuchPartition))));
    }

    #[test]
    fn refused_retry_leaves_the_outcome_unknown() {
        let pipeline = &mut with_requests(1);
        for (is_retry, error) in [(false, Error::TimedOut), (true, Error::Refused(Reason::ProducerForgotten))]
        {
            assert_eq!(Vec::from_iter(send_all(pipeline).iter().map(|sent| sent.is_retry)), [is_retry]);
            pipeline.on_response(Err(error), Instant(0));
        }
        assert!(send_all(pipeline).is_empty(), "a new sequence number could store the record twice");
        assert!(matches!(pipeline.status(), Err(Error::UnknownOutcome(_))));
        assert_eq!(pipeline.progress().unknown, 1);
    }

    /// A producer with two ranges. Even receipts go to range 0, which is stuck at first.
    struct Outage {
        pipeline: Pipeline<usize>,
        now: Instant,
        is_over: bool,
        /// Range 1 is stuck too.
        is_total: bool,
        last_id: u64,
        /// Each receipt with its producer id.
        stored: Vec<(usize, u64)>,
    }

    impl Outage {
        fn new() -> Self {
            use wire::response::{Route, Routes};
            let routes = [8, 16].map(|key_end| Route { key_end, broker: None }).to_vec();
            let mut pipeline = with_requests(0);
            pipeline.set_routes(Partitioner::new(
                &Routes { keyspace_bits: 4, key_hash: 1, routes, ..Routes::default() },
                &[],
            ));
            Self {
                pipeline,
                now: Instant(0),
                is_over: false,
                is_total: false,
                last_id: 0,
                stored: Vec::new(),
            }
        }

        fn after_six_requests() -> Self {
            let mut outage = Self::new();
            for number in 0..6 {
                outage.push(number, 1);
            }
            outage
        }

        fn push(&mut self, number: usize, bytes: usize) {
            self.push_to(Some(number % 2), number, bytes);
        }

        fn push_to(&mut self, range: Option<usize>, number: usize, bytes: usize) {
            assert!(self.pipeline.has_capacity(false), "request {number} is blocked");
            let mut batch = Batch::default();
            batch.push_parts(None, &vec![0; bytes], 0);
            let request =
                SubBatch { broker_index: BOOTSTRAP, range, partition: None, batch, receipts: vec![number] };
            self.pipeline.push_split(vec![request], self.now);
            self.run_after(0);
        }

        fn run_after(&mut self, seconds: u64) {
            self.now = self.now.plus(Duration::from_secs(seconds));
            for _ in 0..20 {
                while let Some(action) = self.pipeline.poll(self.now) {
                    if let Action::RequestId(_) = action {
                        self.last_id += 1;
                        let id = Payload::Producer { id: self.last_id, now_ms: 1, partitions: 1 };
                        self.pipeline.on_producer_id(Ok(id), self.now);
                    }
                }
                let Some(oldest) = self.pipeline.in_flight.front() else { return };
                let sequence = oldest.sequence.expect("it is idempotent");
                let keyspace = Keyspace::from_bits(4).expect("the size is valid");
                let is_in_range_1 = if oldest.is_keyless {
                    sequence.keyless_position(keyspace, KeyHash::Xxh32).0 >= 8
                } else {
                    oldest.range == Some(1)
                };
                if self.is_over || (is_in_range_1 && !self.is_total) {
                    self.stored.push((oldest.receipts[0], sequence.producer.0));
                    self.pipeline.on_response(STORED.clone(), self.now);
                } else {
                    self.pipeline.on_response(Err(Error::Refused(Reason::Unavailable)), self.now);
                }
            }
        }
    }

    #[test]
    fn stuck_range_holds_up_no_other_and_resumes_in_order() {
        let mut outage = Outage::after_six_requests();
        outage.run_after(1);
        outage.is_over = true;
        outage.push(6, 1);
        assert_eq!(outage.stored, [(1, 2), (3, 2), (5, 2)]);
        assert!(!outage.pipeline.is_idle());
        outage.run_after(1);
        assert_eq!(outage.stored[3..], [(0, 1), (2, 2), (4, 2), (6, 2)]);
        assert!(outage.pipeline.is_idle());
        assert_eq!(outage.pipeline.progress().stored_prefix, 7);
    }

    #[test]
    fn keyless_requests_avoid_a_stuck_range_but_a_retry_stays_there() {
        let mut outage = Outage::new();
        for number in 0..40 {
            outage.push_to(None, number, 1);
            outage.run_after(1);
        }
        assert_eq!(outage.stored.len(), 39, "only the request that found the range stuck waits");
        outage.is_over = true;
        outage.run_after(1);
        assert_eq!(outage.stored[39].1, 1, "the retry keeps its producer id");
        assert!(outage.pipeline.is_idle());
        assert_eq!(outage.pipeline.progress().stored_prefix, 40);
    }

    #[test]
    fn keyless_requests_are_held_while_every_range_is_stuck() {
        let mut outage = Outage { is_total: true, ..Outage::new() };
        for number in 0..4 {
            outage.push_to(None, number, 1);
        }
        outage.push_to(None, 4, 32 << 20);
        assert!(!outage.pipeline.has_capacity(false));
        outage.is_over = true;
        outage.run_after(1);
        assert_eq!(outage.stored, [(0, 1), (1, 2), (2, 3), (3, 3), (4, 3)]);
    }

    #[test]
    fn stuck_range_is_bounded_in_bytes_and_time() {
        let mut outage = Outage::after_six_requests();
        outage.push(6, 32 << 20);
        assert!(!outage.pipeline.has_capacity(false));
        outage.run_after(60);
        assert!(outage.pipeline.status().is_err() && outage.pipeline.is_idle());
        assert_eq!(
            outage.pipeline.progress(),
            Progress { stored: 3, unknown: 1, refused: 3, ..Progress::default() }
        );
    }

    #[test]
    fn ranges_are_retried_concurrently_and_each_in_order() {
        let pipeline = &mut with_requests(8);
        let all: Vec<_> = (0..8).collect();
        assert_eq!(round(pipeline, &all), all);
        assert_eq!(round(pipeline, &[0]), [0]);
        assert_eq!(round(pipeline, &[]), [0]);
        assert_eq!(round(pipeline, &[1, 3]), [1, 2, 3, 4]);
        assert_eq!(round(pipeline, &[]), [1]);
        assert_eq!(round(pipeline, &[]), [3, 5, 6]);
        assert_eq!(round(pipeline, &[]), [7]);
        assert!(pipeline.is_idle() && pipeline.progress().stored == 8);
    }
}
