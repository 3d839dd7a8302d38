//! What a dead letter has of its record, and where a batch of them ends.

use kafka::batch::{Codec, NATIVE_BYTES_MAX, Records};
use storage::format::batch::{Flags, Header};
use types::keyspace::KeyHash;
use types::settings::TopicCompression;
use types::{Encoding, Epoch, KeySpan};

use super::limits::PRODUCE_VERSION;
use super::*;

/// One compressed frame at the partition offsets from 110 on.
fn frames(values: &[&[u8]]) -> Frames {
    let records = Vec::from_iter(values.iter().map(|value| Record::new(5, Some(b"k"), Some(value))));
    let sent = kafka::client::batch(&records, Codec::Gzip, None);
    frame_of(batch::validate(&sent, PRODUCE_VERSION, NATIVE_BYTES_MAX).unwrap().stored, values.len())
}

fn frame_of(payload: Bytes, count: usize) -> Frames {
    let header = Header {
        flags: Flags::of(Encoding::Kafka),
        payload_len: u32::try_from(payload.len()).unwrap(),
        record_count: u32::try_from(count).unwrap(),
        base_offset: Offset(10),
        append_time: WallTime(7),
        epoch: Epoch(1),
        producer: Default::default(),
        payload_crc: 0,
    };
    let span = KeySpan::new(0, 1).unwrap();
    let projection =
        Projection { base: 100, from: Offset::ZERO, selected: span, stored: span, hash: KeyHash::Xxh32 };
    let mut frames = Frames::default();
    frames.push(projection, Batch { header, payload });
    frames
}

fn run(offsets: Range<u64>, deliveries: u16, cause: DeadCause) -> Run {
    Run { start: offsets.start, end: offsets.end, state: RunState::Dead { deliveries, cause } }
}

fn up_to(batch_bytes_max: usize) -> LetterLimits {
    let compression = TopicCompression::Uncompressed;
    LetterLimits { batch_bytes_max, record_bytes_max: usize::MAX, compression, is_compacted: false }
}

/// Bytes that no codec shrinks.
fn noise(len: usize) -> Vec<u8> {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        state.to_be_bytes()[0]
    };
    std::iter::repeat_with(next).take(len).collect()
}

/// For each letter, the values of the headers that follow Kafka's.
fn omissions(batch: &KafkaBatch) -> Vec<String> {
    let of_letter = |letter: Record<'_>| {
        let marks = letter.headers().filter(|(name, _)| name.starts_with(b"malachi-dlq-"));
        Vec::from_iter(marks.map(|(_, value)| String::from_utf8_lossy(value.unwrap()))).join(" ")
    };
    Records::of(&batch.stored).unwrap().iter().flatten().map(of_letter).collect()
}

fn rejected(offsets: Range<u64>) -> DeadRecords {
    DeadRecords {
        topic: TopicName::new(b"jobs").unwrap(),
        topic_id: None,
        is_committed: false,
        partition: 3,
        group: GroupName::new(b"workers").unwrap(),
        runs: vec![run(offsets, 1, DeadCause::Rejected)],
        now: WallTime(99),
        copies_record: true,
        holes: Holes::GoneOrAborted,
        limits: up_to(usize::MAX),
        room_bytes: usize::MAX,
    }
}

fn batch_of(dead: &DeadRecords, frames: &Frames) -> (KafkaBatch, Option<u64>) {
    let Ok(Built::Letters { letters, rest }) = dead.build(frames) else { panic!("no dead letters") };
    (letters.batch, rest)
}

fn value_lengths(batch: &KafkaBatch) -> Vec<Option<usize>> {
    Records::of(&batch.stored).unwrap().iter().map(|record| record.unwrap().value.map(<[u8]>::len)).collect()
}

#[test]
fn dead_letter_has_kafkas_headers_and_by_default_no_contents() {
    let runs = vec![run(110..111, 1, DeadCause::Rejected), run(112..500, 5, DeadCause::DeliveryLimit)];
    let dead = DeadRecords { runs, copies_record: false, ..rejected(0..1) };
    let (batch, rest) = batch_of(&dead, &frames(&[b"a", b"b", b"c"]));
    assert_eq!((batch.count, rest), (2, None));
    let expected = [
        ["jobs", "3", "110", "workers", "1", "Offset rejected by client."],
        ["jobs", "3", "112", "workers", "5", "Offset delivery count exceeded the threshold."],
    ];
    let records = Records::of(&batch.stored).unwrap();
    for (record, values) in records.iter().flatten().zip(expected) {
        assert_eq!((record.timestamp, record.key, record.value), (99, None, None));
        let names = ["topic", "partition", "offset", "group", "delivery.count", "message"];
        let names = names.map(|name| format!("__dlq.errors.{name}"));
        let headers = names.iter().map(String::as_bytes).zip(values.map(|value| Some(value.as_bytes())));
        assert_eq!(Vec::from_iter(record.headers()), Vec::from_iter(headers));
    }
}

#[test]
fn copy_keeps_a_null_value_and_puts_the_original_headers_first() {
    let mut buffer = Vec::new();
    let original = Record::new(5, Some(b"k"), None).with_headers(&[("trace", b"7")], &mut buffer);
    let sent = kafka::client::batch(&[original], Codec::None, None);
    let frames = frame_of(batch::validate(&sent, PRODUCE_VERSION, NATIVE_BYTES_MAX).unwrap().stored, 1);
    let (batch, _) = batch_of(&rejected(110..111), &frames);
    let records = Records::of(&batch.stored).unwrap();
    let copy = records.iter().next().unwrap().unwrap();
    assert_eq!((copy.timestamp, copy.key, copy.value), (99, original.key, None));
    assert_eq!((copy.headers().next(), copy.headers().count()), (original.headers().next(), 7));
}

#[test]
fn only_the_copy_of_a_blank_record_says_that_it_is_one() {
    let records =
        [Record::new(5, None, None), Record::new(5, Some(b"k"), None), Record::new(5, None, Some(b""))];
    let sent = kafka::client::batch(&records, Codec::None, None);
    let frames = frame_of(batch::validate(&sent, PRODUCE_VERSION, NATIVE_BYTES_MAX).unwrap().stored, 3);
    for (copies_record, marks) in [(true, ["true", "", ""]), (false, ["", "", ""])] {
        let (batch, _) = batch_of(&DeadRecords { copies_record, ..rejected(110..113) }, &frames);
        assert_eq!(omissions(&batch), marks);
    }
}

#[test]
fn contents_are_left_out_exactly_above_the_limit() {
    let frames = frames(&[&[0; 1000]]);
    let bytes = batch_of(&rejected(110..111), &frames).0.wire_len();
    for (batch_bytes_max, value) in [(bytes, Some(1000)), (bytes - 1, None), (0, None)] {
        let (batch, _) =
            batch_of(&DeadRecords { limits: up_to(batch_bytes_max), ..rejected(110..111) }, &frames);
        assert_eq!(value_lengths(&batch), [value]);
    }
}

#[test]
fn letter_above_the_limit_is_compressed_alone_as_far_as_the_target_allows() {
    let far_repeats = noise(40_000).repeat(4);
    let compressible = vec![0; 160_000];
    for (compression, record_bytes_max, value, codec) in [
        (TopicCompression::Producer, usize::MAX, &compressible, Codec::Gzip),
        (TopicCompression::Producer, usize::MAX, &far_repeats, Codec::Zstd),
        (TopicCompression::Snappy, usize::MAX, &compressible, Codec::Snappy),
        (TopicCompression::Snappy, usize::MAX, &far_repeats, Codec::None),
        (TopicCompression::Producer, 100_000, &compressible, Codec::None),
    ] {
        let limits = LetterLimits { compression, record_bytes_max, ..up_to(50_000) };
        let frames = frames(&[b"small", value]);
        let (first, rest) = batch_of(&DeadRecords { limits, ..rejected(110..112) }, &frames);
        assert_eq!((first.count, rest), (1, Some(111)));
        let (batch, _) = batch_of(&DeadRecords { limits, ..rejected(111..112) }, &frames);
        assert_eq!(batch::Header::of(&batch.stored).unwrap().codec, codec);
        assert!(batch.wire_len() <= 50_000);
        let is_copied = codec != Codec::None;
        assert_eq!(value_lengths(&batch), [is_copied.then_some(160_000)]);
        assert_eq!(omissions(&batch), [if is_copied { "" } else { "too_large key,value,headers" }]);
    }
}

#[test]
fn value_is_the_last_part_that_a_letter_gives_up() {
    let large = noise(2000);
    let mut buffer = Vec::new();
    let with_header = Record::new(5, Some(b"k"), Some(b"v")).with_headers(&[("trace", &large)], &mut buffer);
    let with_key = Record::new(5, Some(&large), Some(b"v"));
    for (record, expected) in [(with_header, "too_large headers"), (with_key, "too_large key,headers")] {
        let sent = kafka::client::batch(&[record], Codec::None, None);
        let frames = frame_of(batch::validate(&sent, PRODUCE_VERSION, NATIVE_BYTES_MAX).unwrap().stored, 1);
        let (batch, _) = batch_of(&DeadRecords { limits: up_to(1000), ..rejected(110..111) }, &frames);
        assert_eq!((value_lengths(&batch), omissions(&batch)), (vec![Some(1)], vec![expected.to_owned()]));
    }
}

#[test]
fn record_that_is_gone_has_a_letter_that_is_no_tombstone() {
    let gone = "record_gone key,value,headers";
    for (is_compacted, value) in [(false, None), (true, Some(0))] {
        let limits = LetterLimits { is_compacted, ..up_to(usize::MAX) };
        let dead = DeadRecords { holes: Holes::Gone, limits, ..rejected(109..112) };
        let (batch, _) = batch_of(&dead, &frames(&[b"a"]));
        assert_eq!(omissions(&batch), [gone, "", gone]);
        assert_eq!((value_lengths(&batch), batch.has_null_key), (vec![value, Some(1), value], !is_compacted));
    }
}

#[test]
fn batch_ends_before_the_first_dead_letter_that_does_not_fit() {
    let frames = frames(&[&[0; 1000], &[0; 1000], &[0; 1000], b"small"]);
    let by_limit = DeadRecords { limits: up_to(3000), ..rejected(110..114) };
    let by_room = DeadRecords { room_bytes: 3000, ..rejected(110..114) };
    for dead in [by_limit, by_room] {
        let (batch, rest) = batch_of(&dead, &frames);
        assert_eq!((value_lengths(&batch), rest), (vec![Some(1000); 2], Some(112)));
    }
}

#[test]
fn large_dead_letter_asks_for_the_room_that_it_needs() {
    let frames = frames(&[&[0; 5000], b"small"]);
    let dead = DeadRecords { room_bytes: 1000, ..rejected(110..112) };
    let Ok(Built::NeedsRoom(room_bytes)) = dead.build(&frames) else { panic!("it fits") };
    let (batch, rest) = batch_of(&DeadRecords { room_bytes, ..dead }, &frames);
    assert_eq!((value_lengths(&batch), rest), (vec![Some(5000)], Some(111)));
}

#[test]
fn malformed_frame_fails_only_its_own_dead_records() {
    let frames = frame_of(Bytes::from_static(b"garbage"), 2);
    assert!(matches!(rejected(111..112).build(&frames), Err(MalformedBatch)));
    assert!(matches!(rejected(112..113).build(&frames), Ok(Built::Letters { .. })));
}
