//! Maps record keys to ranges and brokers.
//!
//! Brokers are identified by index: 0 is the bootstrap broker, and the rest come from its routing response.
//! The caller owns the connections.
//!
//! - Records with the same key map to the same range and broker.
//! - Sub-batches preserve the record order of their batch.

use std::collections::BTreeMap;
use std::sync::Arc;

use types::ProducerSequence;
use types::keyspace::{KeyHash, Keyspace};
use types::record::RecordScanner;
use wire::request::Routing;
use wire::response::Routes;

use super::BOOTSTRAP;
use crate::Batch;

/// A snapshot of one topic's key ranges and their brokers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Partitioner {
    keyspace: Keyspace,
    hash: KeyHash,
    /// The exclusive end token and broker index of each range. Together they cover the keyspace. Shared, so
    /// that cloning and comparing a snapshot is cheap.
    ranges: Arc<Vec<(u64, usize)>>,
    /// The broker that owns the most tokens. It receives keyless records, which any broker can place.
    keyless_broker: usize,
}

/// The records of a batch that belong to one range.
#[derive(Debug)]
pub(crate) struct SubBatch<R> {
    pub(crate) broker_index: usize,
    /// Index of the range. `None` for keyless records in a topic with several ranges, since the broker picks
    /// the range.
    pub(crate) range: Option<usize>,
    /// Set if the caller has chosen it for these records.
    pub(crate) partition: Option<u32>,
    pub(crate) batch: Batch,
    /// One receipt per record, or empty.
    pub(crate) receipts: Vec<R>,
}

/// Splits a batch whose records name their partitions. Each partition of a fixed topic is the range with its number.
pub(super) fn split_by_partition<R>(
    routes: Option<&Partitioner>,
    batch: &Batch,
    receipts: Vec<R>,
) -> Vec<SubBatch<R>> {
    let mut sub_batches = BTreeMap::new();
    let mut receipts = receipts.into_iter();
    for (span, &partition) in RecordScanner::new(batch.encoded()).zip(batch.partitions()) {
        let span = span.expect("the batch has encoded its records");
        let range = Some(partition as usize);
        let sub_batch = sub_batches.entry(partition).or_insert_with(|| SubBatch {
            broker_index: routes.map_or(BOOTSTRAP, |routes| routes.broker_for(range)),
            range,
            partition: Some(partition),
            batch: Batch::default(),
            receipts: Vec::new(),
        });
        sub_batch.batch.push_encoded(&batch.encoded()[span.start..span.end]);
        sub_batch.receipts.extend(receipts.next());
    }
    sub_batches.into_values().collect()
}

impl Partitioner {
    /// Builds a partitioner from a routing response. `broker_indexes[i]` is the index to use for
    /// `routes.brokers[i]`. Returns `None` if this client does not support the topic's keyspace or key hash.
    pub fn new(routes: &Routes, broker_indexes: &[usize]) -> Option<Self> {
        let keyspace = Keyspace::from_bits(routes.keyspace_bits)?;
        let hash = routes.hash()?;
        let mut ranges: Vec<(u64, usize)> = Vec::new();
        let mut start = 0;
        let mut tokens_per_broker =
            vec![0; broker_indexes.iter().max().map_or(1, |broker_index| broker_index + 1)];
        for route in &routes.routes {
            let broker_index =
                route.broker.and_then(|index| broker_indexes.get(usize::from(index)).copied()).unwrap_or(0);
            tokens_per_broker[broker_index] += route.key_end.saturating_sub(start);
            start = route.key_end;
            ranges.push((route.key_end, broker_index));
        }
        let size = keyspace.routed_size(hash);
        if start < size {
            ranges.push((size, 0));
        }
        tokens_per_broker[0] += size.saturating_sub(start);
        let keyless_broker = (0..tokens_per_broker.len())
            .max_by_key(|broker_index| tokens_per_broker[*broker_index])
            .unwrap_or(0);
        Some(Self { keyspace, hash, ranges: Arc::new(ranges), keyless_broker })
    }

    /// The routes of a producer that sends every record to one partition.
    pub(super) fn for_partition(self, number: u32) -> Self {
        let index = self.range_at(number.into());
        let broker = self.broker_for(Some(index));
        Self { ranges: Arc::new(vec![(self.keyspace.size(), broker)]), keyless_broker: broker, ..self }
    }

    /// The same ranges, without direct routes.
    pub(super) fn via_bootstrap(self) -> Self {
        let ranges = self.ranges.iter().map(|(end, _)| (*end, BOOTSTRAP)).collect();
        Self { ranges: Arc::new(ranges), keyless_broker: BOOTSTRAP, ..self }
    }

    pub(crate) fn has_several_ranges(&self) -> bool {
        self.ranges.len() > 1
    }

    pub(super) fn range_count(&self) -> usize {
        self.ranges.len()
    }

    pub(super) fn partitions(&self) -> u32 {
        self.hash.partitions()
    }

    /// An elastic topic that has split never becomes fixed.
    pub(super) fn can_gain_partitions(&self) -> bool {
        self.hash != KeyHash::Xxh32 || self.ranges.len() == 1
    }

    /// Hashes a key to its token in the keyspace.
    pub(crate) fn position(&self, key: &[u8]) -> u64 {
        u64::from(self.keyspace.position(self.hash, key).0)
    }

    pub(super) fn has_direct_route(&self) -> bool {
        self.ranges.iter().any(|(_, broker_index)| *broker_index > 0)
    }

    /// Returns `None` if the broker picks the range.
    pub fn range_of(&self, key: Option<&[u8]>) -> Option<usize> {
        if self.ranges.len() == 1 {
            return Some(0);
        }
        Some(self.range_at(self.position(key?)))
    }

    /// The range that brokers pick for the keyless records of an idempotent request.
    pub(super) fn keyless_range(&self, sequence: &ProducerSequence, routing: Routing) -> usize {
        let hash = match (self.hash, routing) {
            (KeyHash::Murmur2 { .. }, Routing::Count(count)) => {
                KeyHash::murmur2(u64::from(count)).unwrap_or(self.hash)
            }
            _ => self.hash,
        };
        self.range_at(u64::from(sequence.keyless_position(self.keyspace, hash).0))
    }

    fn range_at(&self, position: u64) -> usize {
        self.ranges.partition_point(|(end, _)| *end <= position)
    }

    pub(super) fn broker_for(&self, range: Option<usize>) -> usize {
        range
            .and_then(|index| self.ranges.get(index))
            .map_or(self.keyless_broker, |(_, broker_index)| *broker_index)
    }

    /// Splits a batch by range. `receipts` holds one entry per record or is empty.
    pub(crate) fn split<R>(&self, batch: Batch, receipts: Vec<R>) -> Vec<SubBatch<R>> {
        let new_sub_batch = |range, batch, receipts| SubBatch {
            broker_index: self.broker_for(range),
            range,
            partition: None,
            batch,
            receipts,
        };
        if self.ranges.len() == 1 {
            return vec![new_sub_batch(Some(0), batch, receipts)];
        }
        let scanned: Result<Vec<_>, _> = RecordScanner::new(batch.encoded())
            .map(|span| span.map(|span| (self.range_of(span.key), span.start..span.end)))
            .collect();
        // A malformed batch is sent unsplit, and the broker rejects it.
        let placements = scanned.unwrap_or_default();
        let first = placements.first().and_then(|(range, _)| *range);
        if placements.iter().all(|(range, _)| *range == first) {
            return vec![new_sub_batch(first, batch, receipts)];
        }
        let mut sub_batches = BTreeMap::new();
        let mut receipts = receipts.into_iter();
        for (range, bytes) in placements {
            let sub_batch = sub_batches
                .entry(range)
                .or_insert_with(|| new_sub_batch(range, Batch::default(), Vec::new()));
            sub_batch.batch.push_encoded(&batch.encoded()[bytes]);
            sub_batch.receipts.extend(receipts.next());
        }
        sub_batches.into_values().collect()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;
    use types::record::Record;
    use wire::response::Route;

    use super::*;

    fn routes(routes: &[(u64, Option<u16>)]) -> Routes {
        let routes = routes.iter().map(|(key_end, broker)| Route { key_end: *key_end, broker: *broker });
        Routes {
            keyspace_bits: 4,
            key_hash: 1,
            brokers: vec!["b".into(), "c".into()],
            routes: routes.collect(),
        }
    }

    fn partitioner(entries: &[(u64, Option<u16>)]) -> Partitioner {
        Partitioner::new(&routes(entries), &[1, 2]).unwrap()
    }

    fn batch(keys: &[Option<u8>]) -> Batch {
        let mut batch = Batch::default();
        for (number, key) in keys.iter().enumerate() {
            let key = key.map(|key| [key]);
            batch.push_parts(key.as_ref().map(|key| &key[..]), &[number as u8], 7);
        }
        batch
    }

    fn records(batch: &Batch) -> Vec<Record> {
        let mut reader = types::codec::Reader::new(bytes::Bytes::copy_from_slice(batch.encoded()));
        let mut records = Vec::new();
        while reader.remaining() > 0 {
            records.push(Record::decode(&mut reader).unwrap());
        }
        records
    }

    #[test]
    fn single_range_batch_is_not_split() {
        for (routes, broker_index) in [(&[][..], 0), (&[(16, Some(1))], 2), (&[(16, None)], 0)] {
            let sub_batches = partitioner(routes).split(batch(&[Some(1), None, Some(2)]), vec![1, 2, 3]);
            assert_eq!(sub_batches.len(), 1, "{routes:?}");
            assert_eq!(
                (sub_batches[0].broker_index, sub_batches[0].batch.count()),
                (broker_index, 3),
                "{routes:?}"
            );
            assert_eq!(sub_batches[0].receipts, [1, 2, 3]);
        }
        let other_hash = Routes { key_hash: 9, ..routes(&[(16, Some(0))]) };
        assert_eq!(Partitioner::new(&other_hash, &[1, 2]), None);
    }

    #[test]
    fn unrouted_keys_use_bootstrap_and_keyless_records_use_largest_owner() {
        let partitioner = partitioner(&[(2, None), (12, Some(0))]);
        assert_eq!(partitioner.broker_for(None), 1);
        let broker_indexes: std::collections::BTreeSet<usize> =
            (0..=255).map(|key| partitioner.broker_for(partitioner.range_of(Some(&[key])))).collect();
        assert_eq!(broker_indexes.into_iter().collect::<Vec<_>>(), [0, 1]);
    }

    proptest! {
        #[test]
        fn split_preserves_records_order_and_key_affinity(
            keys in prop::collection::vec(prop::option::of(0..20_u8), 1..40),
            ends in prop::collection::btree_map(1..=16_u64, prop::option::of(0..2_u16), 0..5),
        ) {
            let partitioner = partitioner(&ends.into_iter().collect::<Vec<_>>());
            let receipts: Vec<usize> = (0..keys.len()).collect();
            let sub_batches = partitioner.split(batch(&keys), receipts);
            let mut seen = Vec::new();
            for sub_batch in &sub_batches {
                let records = records(&sub_batch.batch);
                prop_assert_eq!(records.len(), sub_batch.batch.count() as usize);
                for record in &records {
                    let range = partitioner.range_of(record.key.as_deref());
                    prop_assert_eq!(partitioner.broker_for(range), sub_batch.broker_index);
                    prop_assert!(range == sub_batch.range || partitioner.ranges.len() == 1);
                }
                let numbers: Vec<usize> = records.iter().map(|record| usize::from(record.value[0])).collect();
                prop_assert!(numbers.is_sorted());
                prop_assert_eq!(&numbers, &sub_batch.receipts);
                seen.extend(numbers);
            }
            seen.sort_unstable();
            prop_assert_eq!(seen, (0..keys.len()).collect::<Vec<_>>());
        }
    }

    #[test]
    fn fixed_topic_takes_its_modulus_from_the_last_route() {
        let routes =
            Routes { keyspace_bits: 14, key_hash: 2, ..routes(&[(1, None), (2, Some(0)), (3, Some(0))]) };
        let partitioner = Partitioner::new(&routes, &[1]).unwrap();
        assert_eq!(["a", "abc"].map(|key| partitioner.range_of(Some(key.as_bytes()))), [Some(1), Some(0)]);
        assert_eq!(partitioner.broker_for(None), 1);
    }
}
