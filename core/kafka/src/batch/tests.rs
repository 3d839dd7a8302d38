use proptest::prelude::*;
use types::record::{self as native, NULL_HEADER, RecordScanner};

use super::*;
use crate::client;

/// The same three records in each codec, encoded by kafka-python.
fn golden() -> Vec<Vec<u8>> {
    let byte = |hex: &[u8]| u8::from_str_radix(str::from_utf8(hex).unwrap(), 16).unwrap();
    include_str!("golden.hex").lines().map(|line| line.as_bytes().chunks(2).map(byte).collect()).collect()
}

fn check(wire: &[u8]) -> Result<Valid, Error> {
    validate(wire, 11, usize::MAX)
}

/// Overwrites bytes of a batch, and repairs its length and checksum.
fn patched(wire: &[u8], at: usize, bytes: &[u8]) -> Vec<u8> {
    let mut wire = [&wire[..at], bytes, wire.get(at + bytes.len()..).unwrap_or_default()].concat();
    let len = wire.len() as u32 - 12;
    let crc = crc32c::crc32c(&wire[21..]);
    wire[8..12].copy_from_slice(&len.to_be_bytes());
    wire[17..21].copy_from_slice(&crc.to_be_bytes());
    wire
}

fn native(key: Option<&[u8]>, value: &[u8], timestamp: u64, headers: &[(&[u8], &[u8])]) -> Vec<u8> {
    let copy = Bytes::copy_from_slice;
    let mut out = bytes::BytesMut::new();
    let headers = headers.iter().map(|(name, value)| native::Header { name: copy(name), value: copy(value) });
    native::Record { key: key.map(copy), value: copy(value), timestamp, headers: headers.collect() }
        .encode(&mut out);
    out.to_vec()
}

#[test]
fn largest_record_is_measured_only_if_compressed() {
    let value = [7; 50];
    let records = [3, 50, 9].map(|len| Record::new(0, None, Some(&value[..len])));
    for codec in Codec::ALL {
        let valid = check(&client::batch(&records, codec, None)).unwrap();
        // Each of the other six fields takes one byte.
        assert_eq!(valid.decompressed_record_bytes, if codec == Codec::None { 0 } else { 56 });
    }
}

#[test]
fn batches_of_a_real_client_are_served_unchanged_and_converted() {
    let expected = [
        native(Some(b"k"), &[b'v'; 100], 1000, &[(b"h", b"1"), (b"h", b""), (NULL_HEADER, b"")]),
        native(Some(b""), b"", 2000, &[(TOMBSTONE_HEADER, b"")]),
        native(None, b"", u64::MAX, &[]),
    ]
    .concat();
    let declared = expected.len() - 10 - NULL_HEADER.len();
    for codec in Codec::ALL {
        let wire = &golden()[codec as usize];
        let Valid { stored, header, value_bytes, has_null_key, min_timestamp, .. } = check(wire).unwrap();
        assert_eq!((value_bytes, has_null_key, min_timestamp), (100, true, -1));
        assert_eq!((header.codec, header.count, header.max_timestamp), (codec, 3, 2000));
        assert_eq!(header.producer, Some(Producer { id: 7, epoch: 1, base_sequence: 5 }));
        assert_eq!(Header::of(&stored), Ok(header));
        assert_eq!(stored, [&(declared as u32).to_be_bytes(), &wire[16..]].concat());
        assert_eq!(serve(&stored, 9, None).unwrap().concat(), patched(wire, 7, &[9]));
        assert_eq!(to_native(&stored).unwrap(), expected);

        assert!(validate(wire, 11, expected.len()).is_ok());
        for max in [10, expected.len() - 1] {
            assert_eq!(validate(wire, 11, max), Err(Error::TooLarge { max }));
        }
    }
}

#[test]
fn builder_encodes_like_a_real_client() {
    let Valid { stored, header, .. } = check(&golden()[0]).unwrap();
    let records = Records::of(&stored).unwrap();
    let records: Vec<_> = records.iter().flatten().collect();
    assert_eq!(client::batch(&records, Codec::None, header.producer), golden()[0]);
}

#[test]
fn invalid_batches_are_refused() {
    let producer = Some(Producer { id: 1, epoch: 0, base_sequence: 0 });
    let good = client::batch(&[Record::new(0, None, None); 2], Codec::None, producer);
    assert_eq!(good.len(), HEADER_BYTES + 2 * RECORD_BYTES_MIN);
    let with_count =
        |count: i32| patched(&patched(&good, 23, &(count - 1).to_be_bytes()), 57, &count.to_be_bytes());
    for (case, wire, error) in [
        ("nothing", vec![], Error::NotOneBatch),
        ("truncated", good[..70].to_vec(), Error::NotOneBatch),
        ("two batches", good.repeat(2), Error::NotOneBatch),
        ("format 1", patched(&good, 16, &[1]), Error::Format),
        ("damaged", [&good[..74], &[1]].concat(), Error::Checksum),
        ("marker", gap_marker(0).to_vec(), Error::Control),
        ("unknown codec", patched(&good, 22, &[5]), Error::Malformed),
        ("wrong codec", patched(&good, 22, &[1]), Error::Undecodable),
        ("negative epoch", patched(&good, 51, &[0xff]), Error::Sequence),
        ("negative sequence", patched(&good, 53, &[0xff]), Error::Sequence),
        ("last offset", patched(&good, 26, &[2]), Error::Offsets),
        ("repeated offset", patched(&good, 71, &[0]), Error::Offsets),
        ("no records", with_count(0), Error::Malformed),
        ("count too low", with_count(1), Error::Malformed),
        ("count too high", with_count(i32::MAX), Error::Malformed),
        ("padded record", patched(&good, 68, &[14, 0, 0, 2, 1, 1, 0, 0]), Error::Malformed),
        ("null header name", patched(&good, 68, &[16, 0, 0, 2, 1, 1, 2, 1, 1]), Error::Malformed),
        ("key length -2", patched(&good, 72, &[3]), Error::Malformed),
    ] {
        assert_eq!(check(&wire), Err(error), "{case}");
    }
    assert_eq!(validate(&golden()[4], 6, usize::MAX), Err(Error::UnsupportedCodec));
}

#[test]
fn maximum_timestamp_and_broker_attributes_are_corrected() {
    let wire = &golden()[0];
    assert_eq!(check(&patched(wire, 35, &[0xff; 8])), check(wire));
    assert_eq!(check(&patched(wire, 22, &[0x48])), check(wire));
}

#[test]
fn wrong_native_size_on_disk_is_an_error() {
    let valid = check(&golden()[0]).unwrap();
    for size in [valid.header.native_bytes - 1, valid.header.native_bytes + 1, u32::MAX] {
        assert_eq!(to_native(&[&size.to_be_bytes(), &valid.stored[4..]].concat()), Err(Error::Malformed));
    }
}

#[test]
fn consumers_see_append_times_and_pass_gaps() {
    let seen = |wire: &[u8]| {
        let fetched = client::fetched(wire).unwrap();
        (fetched.records.iter().map(|it| (it.offset, it.timestamp)).collect::<Vec<_>>(), fetched.next_offset)
    };
    let served = serve(&check(&golden()[1]).unwrap().stored, 4, Some(77)).unwrap();
    assert_eq!(seen(&served.concat()), (vec![(4, 77), (5, 77), (6, 77)], Some(7)));
    let mut sparse = Builder::new(10, 0);
    sparse.push(12, &Record::new(1, None, None));
    sparse.extend_to(19);
    assert_eq!(seen(&sparse.finish(Some(77))), (vec![(12, 77)], Some(20)));
    assert_eq!(seen(&gap_marker(30)), (vec![], Some(31)));
    assert!(Builder::new(0, 0).finish(None).is_empty());
}

#[test]
fn native_records_become_valid_kafka_records() {
    let headers = [(TOMBSTONE_HEADER, &b""[..]), (b"\xff", b"\xff")];
    let tombstone = native(None, b"", 1 << 63, &headers);
    let valued = native(None, b"v", 5, &headers);
    let mut scratch = Vec::new();
    let record = Record::from_native(&tombstone, &mut scratch).unwrap();
    assert_eq!((record.value, record.timestamp), (None, -1));
    assert!(record.headers().eq([("\u{fffd}".as_bytes(), Some(&b"\xff"[..]))]));
    let record = Record::from_native(&valued, &mut scratch).unwrap();
    assert_eq!((record.value, record.headers().count()), (Some(&b"v"[..]), 2));
}

#[test]
fn only_a_mark_after_an_empty_header_makes_it_null() {
    let mark = (NULL_HEADER, &b""[..]);
    let marked = native(None, b"v", 5, &[(b"a", b""), mark, mark, (b"b", b""), (b"c", b"1"), mark]);
    let mut scratch = Vec::new();
    let record = Record::from_native(&marked, &mut scratch).unwrap();
    let values = Vec::from_iter(record.headers().map(|(_, value)| value.map(<[u8]>::len)));
    assert_eq!(values, [None, Some(0), Some(0), Some(1), Some(0)]);
    assert_eq!(record.marked_native_len(), marked.len());
    let decoded = native::Record::decode(&mut types::codec::Reader::new(marked.clone().into())).unwrap();
    assert_eq!(Vec::from_iter(decoded.nullable_headers()), Vec::from_iter(record.headers()));
}

proptest! {
    #[test]
    fn native_records_survive_a_round_trip(
        records in prop::collection::vec(any::<(Option<Vec<u8>>, Vec<u8>, u64, u8)>(), 1..4),
    ) {
        let mut builder = Builder::new(0, 0);
        let mut all = Vec::new();
        for (offset, (key, value, time, n)) in (0..).zip(records) {
            let headers = vec![(&b"name"[..], &value[..]); usize::from(n % 3)];
            let record = native(key.as_deref(), &value, time >> (1 + n % 63), &headers);
            builder.push_native(offset, &record).unwrap();
            all.extend(record);
        }
        prop_assert_eq!(to_native(&check(&builder.finish(None)).unwrap().stored).unwrap(), all);
    }

    #[test]
    fn whatever_is_accepted_can_be_read(codec in 0..5_usize, at in 21..200_usize, byte: u8) {
        let wire = &golden()[codec];
        if let Ok(valid) = check(&patched(wire, at % wire.len(), &[byte])) {
            prop_assert_eq!(RecordScanner::new(&to_native(&valid.stored).unwrap()).flatten().count(), 3);
            let served = serve(&valid.stored, 0, None).unwrap().concat();
            prop_assert_eq!(client::fetched(&served).unwrap().next_offset, Some(3));
        }
    }
}

#[test]
fn recompression_changes_nothing_but_the_codec() {
    use types::settings::TopicCompression::{Gzip, Lz4, Snappy, Uncompressed, Zstd};
    let plain = check(&golden()[0]).unwrap().stored;
    for codec in Codec::ALL {
        let sent = check(&golden()[codec as usize]).unwrap();
        for target in [Uncompressed, Gzip { level: 9 }, Snappy, Lz4 { level: 1 }, Zstd { level: 1 }] {
            let stored = recompress(&sent.stored, target).unwrap();
            let served = check(&serve(&stored, 0, None).unwrap().concat()).unwrap();
            assert_eq!(Some(served.header.codec), Codec::of(target));
            let undone = serve(&recompress(&stored, Uncompressed).unwrap(), 0, None).unwrap().concat();
            assert_eq!(undone[PREFIX_BYTES..], plain[MAGIC_AT..], "{codec:?} to {target:?}");
        }
    }
}

#[test]
fn narrowed_batch_has_the_wanted_records_as_they_were() {
    let values = Vec::from_iter((0..40_u32).map(|index| index.to_string().repeat(200)));
    let mut records = Vec::new();
    for (index, value) in (0..).zip(&values) {
        records.push(Record::new(index * 7 % 11, Some(b"key"), Some(value.as_bytes())));
    }
    let producer = Some(Producer { id: 3, epoch: 1, base_sequence: 9 });
    let read = |parts: &[Bytes]| client::fetched(&parts.concat()).unwrap();
    let header_of = |parts: &[Bytes]| WireBatch::split_off(&mut &parts.concat()[..]).unwrap().header;
    for codec in Codec::ALL {
        let valid = check(&client::batch(&records, codec, producer)).unwrap();
        let bytes_max = valid.header.decompressed_bytes_max().unwrap_or(0);
        for append_time in [None, Some(77)] {
            let parts = serve(&valid.stored, 100, append_time).unwrap();
            let mut expected = read(&parts);
            expected.records.retain(|record| record.offset % 16 == 0);
            let max_timestamp = expected.records.iter().map(|record| record.timestamp).max().unwrap();
            for whole in [parts.to_vec(), vec![parts.concat().into()]] {
                let narrowed = narrow(&whole, bytes_max, |offset| offset % 16 == 0).unwrap();
                assert_eq!(read(&narrowed), expected, "{codec:?}");
                assert_eq!(header_of(&narrowed), Header { count: 2, max_timestamp, ..header_of(&whole) });
                assert!(narrowed.concat().len() < whole.concat().len());
                assert_eq!(narrow(&whole, bytes_max, |offset| offset == 140), None);
                assert_eq!(narrow(&whole, bytes_max, |_| true), None);
            }
        }
    }
}

#[test]
fn batch_of_another_client_is_narrowed_in_every_codec() {
    for wire in golden() {
        let valid = check(&wire).unwrap();
        let parts = serve(&valid.stored, 0, None).unwrap();
        let bytes_max = valid.header.decompressed_bytes_max().unwrap_or(0);
        let narrowed = narrow(&parts, bytes_max, |offset| offset == 1).unwrap();
        let expected = &client::fetched(&wire).unwrap().records[1..2];
        assert_eq!(client::fetched(&narrowed.concat()).unwrap().records, expected);
    }
}

#[test]
fn narrowing_decompresses_no_more_than_its_limit() {
    let records = [Record::new(5, None, Some(&[0; 5000])); 4];
    let plain_bytes = client::batch(&records, Codec::None, None).len() - HEADER_BYTES;
    for codec in &Codec::ALL[1..] {
        let parts = [client::batch(&records, *codec, None)];
        assert!(narrow(&parts, plain_bytes, |offset| offset == 0).is_some(), "{codec:?}");
        assert_eq!(narrow(&parts, plain_bytes - 1, |offset| offset == 0), None, "{codec:?}");
    }
}
