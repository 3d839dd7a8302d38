//! Partitioning and slicing, as functions of bytes.

use bytes::BytesMut;
use kafka::batch::Codec;
use proptest::prelude::*;
use storage::format::batch::{Flags, Header};
use types::{Epoch, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId, WallTime};

use super::*;

const TOPIC: TopicId = TopicId(1);
const SEGMENT: SegmentId =
    SegmentId { range: RangeId { topic: TOPIC, seq: RangeSeq(0) }, seq: SegmentSeq(0) };
const ANY: usize = usize::MAX;

fn layout() -> KeyLayout {
    KeyLayout { keyspace: Keyspace::from_bits(3).unwrap(), hash: KeyHash::Xxh32 }
}

/// Range `n` holds position `n`.
fn table() -> RouteTable {
    let ranges = (0..8).map(|at| (KeySpan::new(at, at + 1).unwrap(), RangeSeq(at)));
    RouteTable::new(TOPIC, layout(), ranges.collect()).unwrap()
}

/// Encodes records from their keys and value lengths.
fn request(codec: Compression, records: impl IntoIterator<Item = (Option<u8>, usize)>) -> Records {
    let mut out = BytesMut::new();
    let mut count = 0;
    for (key, len) in records {
        let key = key.map(|key| vec![key].into());
        let value = vec![b'v'; len].into();
        types::record::Record { key, value, timestamp: 0, headers: Vec::new() }.encode(&mut out);
        count += 1;
    }
    let compressed = compression::compress(codec, &out).map(|records| (records, codec));
    let (records, compression) = compressed.unwrap_or((out.freeze(), Compression::None));
    Records {
        crc: crc32fast::hash(&records),
        records,
        encoding: compression.into(),
        count,
        sequence: None,
        sample: None,
        transaction: None,
        import: None,
        user: types::UserTag::NONE,
        acks: types::Acks::All,
    }
}

fn split(table: &RouteTable, request: &Records) -> Vec<SubBatch> {
    table.share().partition(request, &request.decode().unwrap(), Routing::Current).unwrap().sub_batches
}

proptest! {
    #[test]
    fn each_range_gets_its_records_in_order(
        codec in prop::sample::select(Compression::ALL.to_vec()),
        records in prop::collection::vec((any::<Option<u8>>(), 0..1500_usize), 1..60),
    ) {
        let position = |key: Option<u8>| key.map_or(0, |key| layout().keyspace.position(layout().hash, &[key]).0);
        let mut total = 0;
        for SubBatch { range, records: found } in split(&table(), &request(codec, records.clone())) {
            let own = records.iter().copied().filter(|(key, _)| u64::from(position(*key)) == range.seq.0);
            prop_assert_eq!(found.decode(), request(Compression::None, own).decode());
            prop_assert_eq!(found.crc, crc32fast::hash(&found.records));
            prop_assert!(found.encoding == codec.into() || found.uncompressed_len() < 512);
            prop_assert!(found.encoding.is_plain() || found.sample.is_some());
            total += found.count as usize;
        }
        prop_assert_eq!(total, records.len());
    }
}

#[test]
fn keyless_requests_rotate_and_are_not_copied() {
    let table = table();
    let keyless = request(Compression::Zstd, [(None, 900); 3]);
    for turn in 0..10 {
        let [SubBatch { range, records }] = &split(&table, &keyless)[..] else { panic!("it was split") };
        assert_eq!((range.seq.0, records.records.as_ptr()), (turn % 8, keyless.records.as_ptr()));
    }
}

/// Records of 18, 19, 20 ... bytes.
fn growing(codec: Compression, indexes: Range<usize>) -> Records {
    request(codec, indexes.map(|index| (None, index + 1)))
}

/// Stores `records` at offset 10, and reads them from `from`.
fn stored(Records { records, encoding, count, .. }: Records, from: u64) -> BatchSlice {
    let header = Header {
        flags: Flags::of(encoding),
        payload_len: u32::try_from(records.len()).unwrap(),
        record_count: count,
        base_offset: Offset(10),
        append_time: WallTime(7),
        epoch: Epoch(1),
        producer: Default::default(),
        payload_crc: 0,
    };
    BatchSlice::from_batch(SEGMENT, &Batch { header, payload: records }, Offset(from)).unwrap()
}

fn budget(count: u32, bytes: usize, at_least_one: bool) -> Budget {
    Budget { count, bytes, at_least_one }
}

#[test]
fn slices_have_the_same_records_however_late_they_are_cut() {
    for (codec, is_prompt) in Compression::ALL.into_iter().flat_map(|codec| [(codec, false), (codec, true)]) {
        let mut rest = stored(growing(codec, 0..30), 12);
        let mut slices = Vec::new();
        for first in (2..30).step_by(7) {
            let taken;
            (taken, rest) = rest.take(budget(7, ANY, true)).unwrap();
            slices.push((first, if is_prompt { taken.cut().unwrap() } else { taken }));
        }
        assert_eq!((rest.count, rest.first), (0, Offset(40)));
        for (first, slice) in slices {
            let expected = growing(Compression::None, first..first + 7);
            let sent = slice.into_wire(true).unwrap();
            assert_eq!((sent.count, sent.crc, sent.records), (7, expected.crc, expected.records));
        }
    }
}

#[test]
fn node_cuts_a_compressed_batch_without_reading_it() {
    let intact = growing(Compression::Zstd, 0..30);
    let truncated = Records { records: intact.records.slice(..20), ..intact };
    let (taken, rest) = stored(truncated, 12).take(budget(5, ANY, true)).unwrap();
    assert_eq!((taken.count, rest.count, rest.first), (5, 23, Offset(17)));
    assert_eq!(taken.decompressed(), Err(MalformedBatch));
}

#[test]
fn compressed_batch_stays_whole_if_possible_and_obeys_the_byte_limit() {
    let [plain, compressed] =
        [Compression::None, Compression::Lz4].map(|codec| stored(growing(codec, 0..30), 10));
    let bytes = plain.uncompressed_len();
    assert_eq!(compressed.clone().take(budget(30, bytes, true)).unwrap().0, compressed);
    assert_eq!(compressed.clone().take(budget(30, bytes - 1, true)), plain.take(budget(30, bytes - 1, true)));
    let (taken, rest) = compressed.clone().take(budget(29, ANY, false)).unwrap();
    assert_eq!((taken.count, rest), (0, compressed));
}

#[test]
fn batch_is_split_at_record_boundaries() {
    for (budget, count, bytes) in [
        (budget(3, ANY, true), 3, 57),
        (budget(2, ANY, true), 2, 37),
        (budget(9, 36, false), 1, 18),
        (budget(9, 1, true), 1, 18),
        (budget(9, 1, false), 0, 0),
    ] {
        let (taken, rest) = stored(growing(Compression::None, 0..3), 10).take(budget).unwrap();
        assert_eq!((taken.count, taken.stored_len()), (count, bytes));
        assert_eq!((rest.count, rest.first), (3 - count, Offset(10).plus(count.into())));
    }
}

#[test]
fn record_count_mismatch_is_rejected() {
    let three = || growing(Compression::None, 0..3);
    let garbage = Records { records: Bytes::from_static(b"garbage"), ..three() };
    for malformed in [Records { count: 5, ..three() }, Records { count: 2, ..three() }, garbage] {
        let all_but_one = budget(malformed.count - 1, ANY, true);
        assert_eq!(stored(malformed, 10).take(all_but_one), Err(MalformedBatch));
    }
}

/// The Kafka batch that converts to `request(_, records)`.
fn kafka_request(codec: Codec, records: impl IntoIterator<Item = (Option<u8>, usize)>) -> Records {
    let fields: Vec<_> =
        records.into_iter().map(|(key, len)| (key.map(|key| vec![key]), vec![b'v'; len])).collect();
    let records = fields.iter().map(|(key, value)| kafka::batch::Record::new(0, key.as_deref(), Some(value)));
    let sent = kafka::client::batch(&records.collect::<Vec<_>>(), codec, None);
    KafkaBatch::new(kafka::batch::validate(&sent, 11, ANY).unwrap()).into_records(&"user".into())
}

#[test]
fn native_readers_get_any_part_of_a_kafka_batch_as_plain_records() {
    let records = || (0..30).map(|index| (Some(index), 300));
    for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        for (from, count, bytes, taken) in
            [(0, 30, ANY, 30), (0, 7, ANY, 7), (4, 30, ANY, 26), (4, 30, 700, 2)]
        {
            let slice = stored(kafka_request(codec, records()), 10 + from as u64);
            let sent = slice.take(budget(count, bytes, true)).unwrap().0.into_wire(true).unwrap();
            let expected = request(Compression::None, records().skip(from).take(taken));
            assert_eq!(
                (sent.compression, sent.crc, sent.records),
                (Compression::None, expected.crc, expected.records)
            );
        }
    }
}

#[test]
fn kafka_batch_may_convert_to_more_than_a_native_batch_can_hold() {
    let records = [(None, limits::BATCH_UNCOMPRESSED_BYTES_MAX); 2];
    let slice = stored(kafka_request(Codec::Zstd, records), 10);
    let plain = request(Compression::None, records);
    assert_eq!([slice.uncompressed_len(), slice.decoded_bytes()], [plain.records.len(); 2]);
    assert!(slice.decompressed() == Ok(plain.records));
}

#[test]
fn keys_outside_the_span_of_their_range_belong_to_exactly_one_child() {
    let slice = stored(kafka_request(Codec::None, (0..40).map(|key| (Some(key), 1))), 10);
    let span = KeySpan::new(4, 6).unwrap();
    let KeyLayout { keyspace, hash } = layout();
    let of_child = |selected| {
        let filter = KeyFilter::new(KeyLayout { keyspace, hash }, span, selected);
        slice.clone().select(budget(40, ANY, true), &filter).unwrap().slices
    };
    let children = <[KeySpan; 2]>::from(span.split().unwrap()).map(of_child);
    let mut offsets: Vec<u64> = children.iter().flatten().flat_map(|it| it.first.0..it.end.0).collect();
    offsets.sort_unstable();
    assert_eq!(offsets, Vec::from_iter(10..50));
}

#[test]
fn one_index_serves_any_keys_and_pages() {
    let full = layout().keyspace.full_span();
    let (low, high) = full.split().unwrap();
    let record = |key: u8| (Some(key), 100 + usize::from(key));
    // The second index is of no use, because its positions are those of another span.
    for (codec, indexed_span) in Compression::ALL.into_iter().flat_map(|codec| [(codec, full), (codec, low)])
    {
        let all = Remainder::from(stored(request(codec, (0..60).map(record)), 13));
        let indexed = all.indexed(&KeyFilter::new(layout(), indexed_span, low)).unwrap();
        let filter = KeyFilter::new(layout(), full, high);
        assert_eq!(indexed.is_indexed(&filter), indexed_span == full);

        let mut rest = indexed.split_first().0;
        let mut taken = BytesMut::new();
        while rest.count > 0 {
            let page = rest.select(budget(4, ANY, true), &filter).unwrap();
            for slice in page.slices {
                taken.extend_from_slice(&slice.decompressed().unwrap());
            }
            rest = page.rest;
            assert_eq!(Remainder::from(rest.clone()).is_indexed(&filter), rest.count > 0);
        }
        let keys = (3..60_u8).filter(|key| high.contains(layout().keyspace.position(layout().hash, &[*key])));
        assert_eq!(taken.freeze(), request(Compression::None, keys.map(record)).records);
    }
}

#[test]
fn sub_batches_get_the_codec_of_their_topic() {
    use types::settings::TopicCompression::{Gzip, Snappy, Uncompressed};
    let records = || (0..20).map(|key| (Some(key), 600));
    let plain = split(&table(), &request(Compression::None, records()));
    for (target, expected) in [
        (Uncompressed, Compression::None),
        (Snappy, Compression::Lz4),
        (Gzip { level: 1 }, Compression::Zstd),
    ] {
        for sent in Compression::ALL {
            let stored = split(&table().with_compression(target), &request(sent, records()));
            assert_eq!(stored.len(), plain.len());
            for (SubBatch { records, .. }, plain) in stored.iter().zip(&plain) {
                assert_eq!(records.encoding, Encoding::Native(expected));
                assert_eq!(records.crc, crc32fast::hash(&records.records));
                assert_eq!(records.decode(), plain.records.decode());
            }
        }
    }
}
