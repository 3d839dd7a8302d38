//! Collects single records into one batch per range.
//!
//! A broker writes small appends to many ranges twice, first to its journal. So the size limit applies to each
//! range, and the batches of all ranges are sent together, as one *round*.
//!
//! - All waiting records are partitioned by the same routes, so those of one key are in one batch, in order.
//! - A round starts as small as one batch, and grows only while rounds are acknowledged quickly. Otherwise a
//!   slow link or a quota would make the requests in flight time out.

use std::collections::BTreeMap;
use std::time::Duration;

use types::Instant;
use types::record::Record;

use super::partitioner::SubBatch;
use super::{Partitioner, Pipeline};
use crate::Batch;

/// The largest round, in full batches.
const ROUND_BATCHES_MAX: usize = 32;
/// A round that takes longer than this halves the limit.
const ROUND_TIME_MAX: Duration = Duration::from_secs(1);

/// The records that wait for one [`Pipeline`], with their receipts.
pub struct Accumulator<R> {
    batch_bytes_max: usize,
    round_bytes_max: usize,
    /// The routes that `batches` is partitioned by.
    routes: Option<Partitioner>,
    batches: BTreeMap<Option<usize>, (Batch, Vec<R>)>,
    bytes: usize,
    is_full: bool,
    timed: Option<TimedRound>,
}

/// The one round in flight whose latency is being measured.
struct TimedRound {
    sent_at: Instant,
    bytes: usize,
    /// The pipeline's count of stored records once this round is complete.
    stored_end: u64,
}

impl<R> Accumulator<R> {
    pub fn new(batch_bytes_max: usize) -> Self {
        Self {
            batch_bytes_max,
            round_bytes_max: batch_bytes_max,
            routes: None,
            batches: BTreeMap::new(),
            bytes: 0,
            is_full: false,
            timed: None,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// A full accumulator takes no record until it has been emptied.
    pub fn is_full(&self) -> bool {
        self.is_full
    }

    /// Adds a record, or hands its receipt back if it must wait for the next round.
    pub fn push(&mut self, pipeline: &Pipeline<R>, record: &Record, receipt: R) -> Result<(), R> {
        if self.is_full {
            return Err(receipt);
        }
        if self.is_empty() {
            self.routes.clone_from(&pipeline.routes);
        }
        let range = self.routes.as_ref().and_then(|routes| routes.range_of(record.key.as_deref()));
        let (batch, receipts) = self.batches.entry(range).or_default();
        let bytes = record.encoded_len();
        if !batch.is_empty() && batch.bytes() + bytes > self.batch_bytes_max {
            self.is_full = true;
            return Err(receipt);
        }
        batch.push(record);
        receipts.push(receipt);
        self.bytes += bytes;
        self.is_full = batch.bytes() >= self.batch_bytes_max || self.bytes >= self.round_bytes_max;
        Ok(())
    }

    /// Moves the round to the pipeline. If the routes have changed, moves only as much as fits in one request.
    pub fn send(&mut self, pipeline: &mut Pipeline<R>, now: Instant) {
        if let Some(routes) = self.routes.as_ref().filter(|_| self.routes == pipeline.routes) {
            let round = std::mem::take(&mut self.batches).into_iter().map(|(range, (batch, receipts))| {
                SubBatch { broker_index: routes.broker_for(range), range, partition: None, batch, receipts }
            });
            pipeline.push_split(round.collect(), now);
            let bytes = std::mem::take(&mut self.bytes);
            let stored_end = pipeline.tracker.dispatched;
            self.timed.get_or_insert(TimedRound { sent_at: now, bytes, stored_end });
        } else if let Some((_, (mut batch, mut receipts))) = self.batches.pop_first() {
            while let Some(next) = self.batches.first_entry()
                && batch.bytes() + next.get().0.bytes() <= self.batch_bytes_max
            {
                let (records, more_receipts) = next.remove();
                batch.append(records);
                receipts.extend(more_receipts);
            }
            self.bytes -= batch.bytes();
            pipeline.push(batch, receipts, now);
        }
        self.is_full = !self.is_empty();
    }

    /// Adapts the size of rounds. Call this after the pipeline has had a response.
    pub fn on_progress(&mut self, pipeline: &Pipeline<R>, now: Instant) {
        let Some(round) = self.timed.take_if(|round| round.stored_end <= pipeline.progress().stored) else {
            return;
        };
        let is_slow = now.since(round.sent_at) > ROUND_TIME_MAX;
        let bytes =
            if is_slow { self.round_bytes_max / 2 } else { self.round_bytes_max.max(2 * round.bytes) };
        self.round_bytes_max =
            bytes.clamp(self.batch_bytes_max, self.batch_bytes_max.saturating_mul(ROUND_BATCHES_MAX));
    }

    /// The receipts of the records that were never sent.
    pub fn into_receipts(self) -> impl Iterator<Item = R> {
        self.batches.into_values().flat_map(|(_, receipts)| receipts)
    }
}

#[cfg(test)]
mod tests {
    use wire::Payload;
    use wire::response::{Route, Routes};

    use super::super::Encoding;
    use super::*;

    const BATCH_RECORDS: usize = 20;

    fn routes(ranges: u64) -> Option<Partitioner> {
        let routes = (1..=ranges).map(|n| Route { key_end: n * 256 / ranges, broker: None }).collect();
        Partitioner::new(&Routes { keyspace_bits: 8, key_hash: 1, brokers: Vec::new(), routes }, &[])
    }

    fn record(key: usize) -> Record {
        Record { key: Some(format!("{key:09}").into()), value: "v".into(), timestamp: 0, headers: Vec::new() }
    }

    /// Receipts are record numbers, and keys are those modulo `keys`.
    struct Fixture {
        accumulator: Accumulator<usize>,
        pipeline: Pipeline<usize>,
        keys: usize,
        next: usize,
        stored: Vec<usize>,
    }

    impl Fixture {
        fn new(ranges: u64, keys: usize) -> Self {
            let encoding = Encoding {
                idempotent: false,
                compression: types::Compression::None,
                frame_bytes_max: 1 << 20,
            };
            let mut pipeline = Pipeline::new("t".into(), encoding, 4, Duration::from_secs(60), 0);
            pipeline.set_routes(routes(ranges));
            let accumulator = Accumulator::new(BATCH_RECORDS * record(0).encoded_len());
            Self { accumulator, pipeline, keys, next: 0, stored: Vec::new() }
        }

        fn fill(&mut self) {
            while self.accumulator.push(&self.pipeline, &record(self.next % self.keys), self.next).is_ok() {
                self.next += 1;
            }
        }

        /// Completes `count` full rounds, and returns the number of records in the last.
        fn rounds(&mut self, count: usize, latency: Duration) -> usize {
            let now = Instant::default();
            let mut before = 0;
            for _ in 0..count {
                before = self.stored.len();
                self.fill();
                self.accumulator.send(&mut self.pipeline, now);
                while self.pipeline.poll(now).is_some() {}
                while let Some(request) = self.pipeline.in_flight.front() {
                    assert!(request.receipts.len() <= BATCH_RECORDS);
                    for number in &request.receipts {
                        let key = record(number % self.keys).key;
                        assert!(
                            self.pipeline
                                .routes()
                                .is_none_or(|it| it.range_of(key.as_deref()) == request.range)
                        );
                    }
                    self.stored.extend(&request.receipts);
                    self.pipeline.on_response(Ok(Payload::Stored(request.produce.count)), now);
                }
                self.accumulator.on_progress(&self.pipeline, now.plus(latency));
            }
            self.stored.len() - before
        }
    }

    #[test]
    fn rounds_grow_while_they_are_quick_and_shrink_when_they_are_slow() {
        let mut fixture = Fixture::new(256, 100_000);
        assert_eq!(fixture.rounds(1, Duration::ZERO), BATCH_RECORDS);
        assert_eq!(fixture.rounds(8, Duration::ZERO), ROUND_BATCHES_MAX * BATCH_RECORDS);
        assert_eq!(fixture.rounds(8, 2 * ROUND_TIME_MAX), BATCH_RECORDS);
    }

    #[test]
    fn one_full_batch_ends_the_round() {
        assert_eq!(Fixture::new(64, 1).rounds(8, Duration::ZERO), BATCH_RECORDS);
    }

    #[test]
    fn keys_stay_in_order_when_the_routes_change_under_a_round() {
        let mut fixture = Fixture::new(8, 50);
        for routes in [routes(8), routes(16), None, routes(4), routes(1)] {
            fixture.fill();
            fixture.pipeline.set_routes(routes);
            fixture.rounds(20, Duration::ZERO);
        }
        let mut sent: Vec<_> = (0..fixture.next).collect();
        sent.sort_by_key(|number| number % 50);
        fixture.stored.sort_by_key(|number| number % 50);
        assert_eq!(fixture.stored, sent);
    }
}
