//! Which way the records of a topic go, by their keys.
//!
//! A way is a number: 0 is the broker the client was told of, the others are brokers that this one named. Pure: who they
//! are, and how they are reached, is the caller's.
//!
//! - Records with one key go one way, and lie in one *slice*: a range, as far as is known.
//! - The parts of a batch keep its order.

use std::collections::BTreeMap;

use types::keyspace::{KeyHash, Keyspace};
use types::record::Walk;
use wire::response::Routes;

use crate::Batch;

/// Where each key position's records go.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Table {
    keyspace: Keyspace,
    hash: KeyHash,
    /// One past the last position of each slice, with its way; together they cover all.
    slices: Vec<(u64, usize)>,
    /// The way of most positions, which records without a key go too: any broker finds a place for them.
    keyless: usize,
}

/// The records of a batch that lie in one slice.
#[derive(Debug)]
pub(crate) struct Part<R> {
    pub(crate) way: usize,
    /// The slice that all of them lie in; `None` for those without a key, which lie anywhere when there are several.
    pub(crate) slice: Option<usize>,
    pub(crate) batch: Batch,
    /// Who wants to know of each record.
    pub(crate) receipts: Vec<R>,
}

impl Table {
    /// Of what a broker said, with the way that leads to each of the brokers it named; `None` when this build does not
    /// know how the topic's keys are placed.
    pub(crate) fn new(routes: &Routes, ways: &[usize]) -> Option<Self> {
        let (keyspace, hash) =
            (Keyspace::from_bits(routes.keyspace_bits)?, KeyHash::from_id(routes.key_hash)?);
        let mut slices: Vec<(u64, usize)> = Vec::new();
        let (mut begin, mut shares) = (0, vec![0; ways.iter().max().map_or(1, |way| way + 1)]);
        for route in &routes.routes {
            let way = route.broker.and_then(|at| ways.get(usize::from(at)).copied()).unwrap_or(0);
            shares[way] += route.key_end.saturating_sub(begin);
            begin = route.key_end;
            slices.push((route.key_end, way));
        }
        if begin < keyspace.size() {
            slices.push((keyspace.size(), 0));
        }
        shares[0] += keyspace.size().saturating_sub(begin);
        let keyless = (0..shares.len()).max_by_key(|way| shares[*way]).unwrap_or(0);
        Some(Self { keyspace, hash, slices, keyless })
    }

    /// Where in the keyspace a key lies.
    pub(crate) fn position(&self, key: &[u8]) -> u64 {
        u64::from(self.keyspace.position(self.hash, key).0)
    }

    fn slice_of(&self, key: Option<&[u8]>) -> Option<usize> {
        let position = self.position(key?);
        Some(self.slices.partition_point(|(end, _)| *end <= position))
    }

    fn way_to(&self, slice: Option<usize>) -> usize {
        slice.and_then(|at| self.slices.get(at)).map_or(self.keyless, |(_, way)| *way)
    }

    /// Divides a batch. Of receipts there is one for each record, or none at all.
    pub(crate) fn split<R>(&self, batch: Batch, receipts: Vec<R>) -> Vec<Part<R>> {
        let part = |slice, batch, receipts| Part { way: self.way_to(slice), slice, batch, receipts };
        if self.slices.len() == 1 {
            return vec![part(Some(0), batch, receipts)];
        }
        let walked: Result<Vec<_>, _> = Walk::new(batch.encoded())
            .map(|span| span.map(|span| (self.slice_of(span.key), span.start..span.end)))
            .collect();
        // Whatever does not walk is the broker's to refuse.
        let places = walked.unwrap_or_default();
        let first = places.first().and_then(|(slice, _)| *slice);
        if places.iter().all(|(slice, _)| *slice == first) {
            return vec![part(first, batch, receipts)];
        }
        let mut parts = BTreeMap::new();
        let mut receipts = receipts.into_iter();
        for (slice, bytes) in places {
            let part = parts.entry(slice).or_insert_with(|| part(slice, Batch::default(), Vec::new()));
            part.batch.push_encoded(&batch.encoded()[bytes]);
            part.receipts.extend(receipts.next());
        }
        parts.into_values().collect()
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

    fn table(of: &[(u64, Option<u16>)]) -> Table {
        Table::new(&routes(of), &[1, 2]).unwrap()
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
    fn what_lies_in_one_range_goes_as_it_came() {
        for (routes, way) in [(&[][..], 0), (&[(16, Some(1))], 2), (&[(16, None)], 0)] {
            let parts = table(routes).split(batch(&[Some(1), None, Some(2)]), vec![1, 2, 3]);
            assert_eq!(parts.len(), 1, "{routes:?}");
            assert_eq!((parts[0].way, parts[0].batch.count()), (way, 3), "{routes:?}");
            assert_eq!(parts[0].receipts, [1, 2, 3]);
        }
        let other_hash = Routes { key_hash: 9, ..routes(&[(16, Some(0))]) };
        assert_eq!(Table::new(&other_hash, &[1, 2]), None);
    }

    #[test]
    fn what_nobody_spoke_of_goes_by_the_first_broker_and_keyless_records_the_widest_way() {
        let table = table(&[(2, None), (12, Some(0))]);
        assert_eq!(table.way_to(None), 1);
        let ways: std::collections::BTreeSet<usize> =
            (0..=255).map(|key| table.way_to(table.slice_of(Some(&[key])))).collect();
        assert_eq!(ways.into_iter().collect::<Vec<_>>(), [0, 1]);
    }

    proptest! {
        #[test]
        fn parts_hold_everything_once_in_order_and_each_key_in_one(
            keys in prop::collection::vec(prop::option::of(0..20_u8), 1..40),
            ends in prop::collection::btree_map(1..=16_u64, prop::option::of(0..2_u16), 0..5),
        ) {
            let table = table(&ends.into_iter().collect::<Vec<_>>());
            let receipts: Vec<usize> = (0..keys.len()).collect();
            let parts = table.split(batch(&keys), receipts);
            let mut seen = Vec::new();
            for part in &parts {
                let records = records(&part.batch);
                prop_assert_eq!(records.len(), part.batch.count() as usize);
                for record in &records {
                    let slice = table.slice_of(record.key.as_deref());
                    prop_assert_eq!(table.way_to(slice), part.way);
                    prop_assert!(slice == part.slice || table.slices.len() == 1);
                }
                let numbers: Vec<usize> = records.iter().map(|record| usize::from(record.value[0])).collect();
                prop_assert!(numbers.is_sorted());
                prop_assert_eq!(&numbers, &part.receipts);
                seen.extend(numbers);
            }
            seen.sort_unstable();
            prop_assert_eq!(seen, (0..keys.len()).collect::<Vec<_>>());
        }
    }
}
