//! The key map and the rewriter against a model, and their output through the readers of both protocols.

use bytes::{Bytes, BytesMut};
use kafka::batch::Codec;
use proptest::prelude::*;
use storage::format::batch::{Header, Seed};
use types::collections::SortedMap;
use types::keyspace::KeyHash;
use types::record::Record;
use types::{Compression, Encoding, Epoch, Keyspace, RangeId, SegmentId, SegmentSeq, TopicId, WallTime};

use super::*;
use crate::payload::{
    Frames, Projection, Remainder, Removed, first_record, original_kafka_checksum, records_of,
};

const SEGMENT: SegmentId =
    SegmentId { range: RangeId { topic: TopicId(1), seq: RangeSeq(0) }, seq: SegmentSeq(0) };
const APPENDED_AT: WallTime = WallTime(1000);
/// The codecs are numbered: first the native ones, then Kafka's.
const PLAIN: usize = 0;
const KAFKA: usize = 3;

fn source() -> Source {
    Source { range: RangeSeq(0), aborted: Vec::new() }
}

fn rules(expire_below: u64) -> Rules {
    Rules {
        expire_below: Offset(expire_below),
        now: APPENDED_AT,
        kafka_producer_retention_ms: 5000,
        seed: Seed::of(SEGMENT),
    }
}

fn record(key: u32, value_len: usize) -> Record {
    Record {
        key: Some(key.to_string().into()),
        value: vec![b'v'; value_len].into(),
        timestamp: 7,
        headers: Vec::new(),
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Log(Vec<Batch>);

impl Log {
    fn end(&self) -> Offset {
        self.0.last().map_or(Offset::ZERO, |batch| batch.header.end_offset())
    }

    /// The producer 0 is none.
    fn append(&mut self, codec: usize, id: u64, records: &[Record]) {
        let first_sequence = self.end().0 as u32;
        let (payload, encoding) = if let Some(&codec) = Compression::ALL.get(codec) {
            let mut plain = BytesMut::new();
            records.iter().for_each(|record| record.encode(&mut plain));
            compression::compress(codec, &plain)
                .map_or((plain.freeze(), Encoding::PLAIN), |it| (it, codec.into()))
        } else {
            let records = Vec::from_iter(records.iter().map(|it| {
                kafka::batch::Record::new(7, it.key.as_deref(), (!it.is_tombstone()).then_some(&it.value[..]))
            }));
            let producer =
                kafka::batch::Producer { id: id as i64, epoch: 0, base_sequence: first_sequence as i32 };
            let sent =
                kafka::client::batch(&records, Codec::ALL[codec - KAFKA], (id > 0).then_some(producer));
            (kafka::batch::validate(&sent, 11, usize::MAX).unwrap().stored, Encoding::Kafka)
        };
        let header = Header {
            flags: Flags::of(encoding),
            payload_len: payload.len() as u32,
            record_count: records.len() as u32,
            base_offset: self.end(),
            append_time: APPENDED_AT,
            epoch: Epoch(1),
            producer: storage::format::batch::Producer { id, epoch: 0, first_sequence },
            payload_crc: 0,
        };
        self.0.push(Batch { header, payload });
    }

    /// Appends a transactional record, or a marker if there is no key. Kafka's checksum is then wrong.
    fn transact(&mut self, id: u64, key: Option<u32>) {
        self.append(KAFKA, id, &[record(key.unwrap_or(1), 6)]);
        let batch = self.0.last_mut().unwrap();
        let mut bytes = batch.payload.to_vec();
        bytes[10] |= if key.is_some() { 0x10 } else { 0x30 };
        batch.payload = bytes.into();
    }

    fn map(&self, source: &Source) -> KeyMap {
        let mut map = KeyMap::new(usize::MAX, 5);
        self.0.iter().for_each(|batch| _ = map.add(source, batch).unwrap());
        map
    }

    fn rewrite(&self, mut rewriter: Rewriter, map: &KeyMap, rules: Rules) -> Self {
        let mut out = Vec::new();
        self.0.iter().for_each(|batch| _ = rewriter.push(map, batch, rules, &mut out).unwrap());
        rewriter.flush(rules.seed, &mut out);
        let follows = |end, it: &Batch| (it.header.base_offset == end).then(|| it.header.end_offset());
        assert_eq!(out.iter().try_fold(Offset::ZERO, follows), Some(self.end()));
        assert!(out.iter().all(|batch| batch.is_gap() || batch.is_intact(rules.seed)));
        Self(out)
    }

    fn compact(&self, source: &Source, rules: Rules) -> Self {
        self.rewrite(Rewriter::new(source.clone()), &self.map(source), rules)
    }

    fn records(&self) -> Vec<(Offset, Record)> {
        self.0.iter().flat_map(|batch| records_of(batch).unwrap()).collect()
    }

    /// The base offsets of the frames that have records or are markers.
    fn kept(&self) -> Vec<u64> {
        self.0
            .iter()
            .filter(|it| it.header.flags != Flags::CONTROL)
            .map(|it| it.header.base_offset.0)
            .collect()
    }

    fn after(&self, from: Offset) -> impl Iterator<Item = &Batch> {
        self.0.iter().filter(move |batch| batch.header.end_offset() > from)
    }

    fn read_native(&self, mut next: Offset) -> Vec<(Offset, Record)> {
        let mut found = Vec::new();
        for batch in self.after(next) {
            let mut rest = Some(Remainder::of(SEGMENT, batch, next).unwrap());
            while let Some((slice, more)) = rest.map(Remainder::split_first) {
                assert!(slice.first == next && slice.end > next);
                let mut reader = Reader::new(slice.decompressed().unwrap());
                found.extend(
                    (0..slice.count).map(|at| (next.plus(at.into()), Record::decode(&mut reader).unwrap())),
                );
                (next, rest) = (slice.end, more);
            }
        }
        assert_eq!(next, self.end());
        found
    }

    fn read_kafka(&self, from: Offset) -> Vec<(Offset, Record)> {
        let span = Keyspace::FIXED.full_span();
        let hash = KeyHash::Xxh32;
        let mut frames = Frames::default();
        let projection = Projection { base: 0, from, selected: span, stored: span, hash };
        self.after(from).for_each(|batch| frames.push(projection, batch.clone()));
        let records = kafka::client::fetched(&frames.serve(true).unwrap().parts.concat()).unwrap().records;
        let convert = |kafka::client::FetchedRecord { offset, timestamp, key, value }| {
            let record = Record {
                key,
                value: value.clone().unwrap_or_default(),
                timestamp: timestamp as u64,
                headers: Vec::new(),
            };
            (Offset(offset as u64), if value.is_none() { record.into_tombstone() } else { record })
        };
        records.into_iter().map(convert).filter(|(offset, _)| *offset >= from).collect()
    }
}

fn any_record() -> impl Strategy<Value = Record> {
    (0..20_u32, 0..4_usize).prop_map(|(key, kind)| {
        let record = if kind == 3 { record(key, 0).into_tombstone() } else { record(key, kind * 60) };
        Record { key: record.key.filter(|_| key > 0), ..record }
    })
}

proptest! {
    #[test]
    fn passes_of_any_size_keep_exactly_the_last_record_of_each_key(
        batches in prop::collection::vec((0..8_usize, 0..3_u64, prop::collection::vec(any_record(), 1..9)), 1..9),
        bytes_max in 0..1500_usize, expire_below in 0..40_u64, from in 0..40_u64,
    ) {
        let mut log = Log::default();
        batches.iter().for_each(|(codec, producer, records)| log.append(*codec, *producer, records));
        let mut expected = log.records();
        let last = SortedMap::from_iter(expected.iter().map(|(offset, it)| (it.key.clone(), *offset)));
        let mut clean = Offset::ZERO;
        while clean < log.end() {
            let mut map = KeyMap::new(bytes_max, 9);
            for batch in log.after(clean) {
                if !map.is_full() {
                    map.add(&source(), batch).unwrap();
                    clean = batch.header.end_offset();
                }
            }
            log = log.rewrite(Rewriter::new(source()), &map, rules(0));
        }
        log = log.rewrite(Rewriter::new(source()), &KeyMap::new(0, 0), rules(expire_below));
        expected.retain(|(at, it)| {
            it.key.is_none() || (last[&it.key] == *at && !(it.is_tombstone() && at.0 < expire_below))
        });
        prop_assert_eq!(&log.records(), &expected);
        prop_assert_eq!(&log.compact(&source(), rules(expire_below)), &log);

        let from = Offset(from % log.end().0);
        expected.retain(|(offset, _)| *offset >= from);
        prop_assert_eq!(&log.read_native(from), &expected);
        prop_assert_eq!(&log.read_kafka(from), &expected);
        prop_assert_eq!(log.after(from).find_map(|it| first_record(it, from)), expected.first().map(|it| it.0));
    }

    #[test]
    fn damaged_sparse_frame_is_refused_or_stays_within_its_offsets(codec in 0..8_usize, at: usize, byte: u8) {
        let mut log = Log::default();
        log.append(codec, 0, &[1, 2, 1, 3, 3].map(|key| record(key, 9)));
        let mut log = log.compact(&source(), rules(0));
        let mut bytes = log.0[0].payload.to_vec();
        bytes[at % log.0[0].payload.len()] = byte;
        log.0[0].payload = Bytes::from(bytes);
        if records_of(&log.0[0]).is_ok() {
            prop_assert!(log.read_native(Offset::ZERO).iter().all(|(offset, _)| offset.0 < 5));
        }
    }
}

#[test]
fn key_supersedes_only_the_records_of_earlier_ranges() {
    let mut log = Log::default();
    log.append(KAFKA, 0, &[record(1, 1)]);
    let child = Source { range: RangeSeq(1), ..source() };
    assert!(log.rewrite(Rewriter::new(source()), &log.map(&child), rules(0)).kept().is_empty());
    assert_eq!(log.rewrite(Rewriter::new(child), &log.map(&source()), rules(0)).kept(), [0]);
}

#[test]
fn aborted_records_supersede_nothing_and_markers_outlast_their_records() {
    let mut log = Log::default();
    for (producer, key) in [(1, Some(1)), (1, None), (1, Some(1)), (2, Some(2)), (1, None), (2, None)] {
        log.transact(producer, key);
    }
    log.append(PLAIN, 0, &[record(2, 1)]);
    assert_eq!(Vec::from_iter(log.read_native(Offset::ZERO).iter().map(|it| it.0.0)), [0, 2, 3, 6]);
    let aborted =
        Source { aborted: vec![Aborted { producer: 1, first: Offset(2), marker: Offset(4) }], ..source() };
    let log = log.compact(&aborted, rules(0));
    assert_eq!(log.kept(), [0, 1, 4, 5, 6]);
    assert_eq!(log.compact(&aborted, rules(9)).kept(), [0, 1, 4, 6]);
    assert_eq!(log.compact(&source(), rules(9)).kept(), [0, 1, 6]);
    let mut unsure = Rewriter::new(source());
    unsure.skip();
    assert_eq!(log.rewrite(unsure, &log.map(&source()), rules(9)).kept(), [0, 1, 5, 6]);
}

#[test]
fn latest_headers_of_a_producer_stay_until_it_is_forgotten() {
    for (codec, kept, idle_ms) in
        [(PLAIN, 257, limits::PRODUCER_IDLE_MS), (KAFKA, 20, rules(0).kafka_producer_retention_ms)]
    {
        let mut log = Log::default();
        (0..300).for_each(|_| log.append(codec, 8, &[record(1, 1), record(1, 2)]));
        let facts = |batches: &[Batch]| {
            let kafka = |it| kafka_sequence(it).map(|sequence| (sequence, original_kafka_checksum(it)));
            Vec::from_iter(batches.iter().map(|it| (Producer::of(it), kafka(it), it.header.record_count)))
        };
        let after = |ms| Rules { now: WallTime(APPENDED_AT.0 + ms), ..rules(0) };
        let remembered = log.compact(&source(), after(0)).compact(&source(), after(idle_ms));
        assert_eq!(facts(&remembered.0[1..]), facts(&log.0[300 - kept..]));
        assert_eq!(Removed::of(&remembered.0[0]), Some(Removed::default()));

        let forgotten = remembered.compact(&source(), after(idle_ms + 1));
        let run = Removed::of(&forgotten.0[0]).unwrap();
        let until = if codec == KAFKA { run.kafka_forgotten } else { run.native_forgotten };
        assert_eq!((forgotten.0.len(), until), (2, APPENDED_AT));
    }
}

#[test]
fn frame_absorbs_the_hole_after_it_unless_it_may_be_retried() {
    for (codec, producer, span) in [(PLAIN, 0, 3), (KAFKA, 0, 3), (PLAIN, 8, 1), (KAFKA, 8, 1)] {
        let mut log = Log::default();
        log.append(codec, producer, &[record(1, 1)]);
        (0..3).for_each(|_| log.append(codec, 0, &[record(2, 1)]));
        let first = log.compact(&source(), rules(0)).0.remove(0);
        assert_eq!(
            (first.header.record_count, crate::payload::sparse::records_end(&first)),
            (span, Offset(1))
        );
    }
}

#[test]
fn lost_records_do_not_become_removed_ones() {
    let mut log = Log::default();
    let gap = Batch::gap(rules(0).seed, Offset(1), 5, 20);
    log.append(PLAIN, 0, &[record(1, 1)]);
    log.0.push(gap.clone());
    (0..2).for_each(|_| log.append(PLAIN, 0, &[record(1, 1)]));
    let log = log.compact(&source(), rules(0));
    assert_eq!((log.0.len(), &log.0[1], log.0[0].is_gap()), (4, &gap, false));
    assert_eq!(records_of(&gap), Err(MalformedBatch));
}

#[test]
fn hundred_versions_of_each_key_end_within_twice_the_live_size() {
    for (codec, producer, batch_records) in [(PLAIN, 0, 10), (KAFKA, 8, 10), (KAFKA, 8, 500)] {
        let mut log = Log::default();
        let mut rng = types::Rng::new(1);
        while log.end().0 < 10_000 {
            log.append(
                codec,
                producer,
                &Vec::from_iter((0..batch_records).map(|_| record(rng.u64() as u32 % 100, 100))),
            );
        }
        let bytes: u64 = log.compact(&source(), rules(0)).0.iter().map(|it| it.header.frame_len()).sum();
        assert!(bytes < 2 * 100 * 102, "{bytes} bytes");
    }
}

#[test]
fn map_is_full_at_about_sixty_bytes_for_each_short_key() {
    let mut map = KeyMap::new(600_000, 3);
    let mut keys = 0;
    while !map.is_full() && keys < 20_000 {
        let mut log = Log::default();
        log.append(PLAIN, 0, &Vec::from_iter((keys..keys + 100).map(|key| record(key, 1))));
        assert_eq!(map.add(&source(), &log.0[0]), Ok(false));
        keys += 100;
    }
    assert!((10_000..14_000).contains(&keys), "{keys} keys");
}

#[test]
fn abort_includes_its_marker_but_not_the_batch_that_stands_in_for_a_lost_one() {
    let mut log = Log::default();
    for (producer, key) in [(1, Some(1)), (1, Some(1)), (2, Some(1)), (1, None), (1, Some(1)), (1, Some(1))] {
        log.transact(producer, key);
    }
    let aborted = [(1, 3), (4, 5)].map(|(first, marker)| Aborted {
        producer: 1,
        first: Offset(first),
        marker: Offset(marker),
    });
    let source = Source { aborted: aborted.into(), ..source() };
    let found = Vec::from_iter(log.0.iter().map(|batch| source.is_aborted(batch)));
    assert_eq!(found, [false, true, false, true, true, false]);
}
