//! Turns the records that a share group has given up on into dead letters, with the headers of Kafka's KIP-1191.
//!
//! A dead letter has the current time. Its key and value are null, unless it copies those of its record. The
//! record's headers then precede the six new ones, so that the last header of each name is ours.

use std::ops::Range;

use bytes::Bytes;
use kafka::batch::{self, Builder, HEADER_BYTES, NATIVE_BYTES_MAX, Record};
use metadata::vnode::{DeadCause, Run, RunState};
use types::settings::TopicCompression;
use types::{GroupName, TopicName, WallTime};

use super::kafka_read::Stored;
use super::{Frames, KafkaBatch, MalformedBatch};

/// The version of Produce only decides about codecs, and these batches are built without one.
const PRODUCE_VERSION: i16 = 3;

/// The dead records of one partition, and the form of their dead letters.
#[derive(Clone, Debug)]
pub struct DeadRecords {
    pub topic: TopicName,
    pub partition: u32,
    pub group: GroupName,
    /// Sorted and disjoint. Only those that are `Dead` count.
    pub runs: Vec<Run>,
    pub now: WallTime,
    pub copies_record: bool,
    /// The target's `max.message.bytes`. A dead letter that exceeds it alone goes without its record's contents.
    pub batch_bytes_max: usize,
    /// The memory that the batch may take, in either encoding.
    pub room_bytes: usize,
}

/// The result of [`DeadRecords::build`].
#[derive(Debug)]
pub enum Built {
    /// The frames have no dead record.
    Nothing,
    /// `rest` is the offset of the first dead record that did not fit.
    Letters { letters: DeadLetterBatch, rest: Option<u64> },
    /// The first dead letter alone needs this much room.
    NeedsRoom(usize),
}

/// At least one dead letter.
#[derive(Debug)]
pub struct DeadLetterBatch(KafkaBatch);

impl DeadRecords {
    /// Builds one batch for the leading dead records of `frames`. This decompresses the frames that have any.
    pub fn build(&self, frames: &Frames) -> Result<Built, MalformedBatch> {
        let mut draft =
            Draft { dead: self, builder: Builder::new(0, 0), count: 0, native_bytes: 0, overflow: None };
        let mut converted_headers = Vec::new();
        for (projection, frame) in frames.iter() {
            let start = projection.base + frame.header.base_offset.0;
            let end = projection.base + frame.header.end_offset().0;
            if draft.overflow.is_some() || self.first_run_in(start..end).is_none() {
                continue;
            }
            projection.walk(frame, |offset, stored| {
                let Some(offset) = offset.filter(|_| draft.overflow.is_none()) else { return Ok(()) };
                let state = self.first_run_in(offset..offset + 1).map(|run| run.state);
                let Some(RunState::Dead { deliveries, cause }) = state else { return Ok(()) };
                let death = Death { offset, deliveries, cause };
                match stored {
                    Stored::Kafka(record) => draft.add(death, record),
                    Stored::Native(bytes) => {
                        draft.add(
                            death,
                            Record::from_native(bytes, &mut converted_headers).ok_or(MalformedBatch)?,
                        );
                    }
                }
                Ok(())
            })?;
        }
        draft.finish()
    }

    fn first_run_in(&self, offsets: Range<u64>) -> Option<&Run> {
        let index = self.runs.partition_point(|run| run.end <= offsets.start);
        self.runs.get(index).filter(|run| run.start < offsets.end)
    }

    /// Whether a batch with this size is valid in the target.
    fn allows(&self, size: Size) -> bool {
        size.kafka <= self.batch_bytes_max && size.largest() <= NATIVE_BYTES_MAX
    }
}

/// What a dead letter says about one record.
#[derive(Clone, Copy)]
struct Death {
    offset: u64,
    deliveries: u16,
    cause: DeadCause,
}

/// The bytes of a batch in each encoding.
#[derive(Clone, Copy)]
struct Size {
    kafka: usize,
    native: usize,
}

impl Size {
    fn of_only(letter: &Record<'_>) -> Self {
        Self { kafka: HEADER_BYTES + letter.wire_len(0), native: letter.native_len() }
    }

    fn largest(self) -> usize {
        self.kafka.max(self.native)
    }
}

/// The first dead letter that a batch cannot take.
#[derive(Clone, Copy)]
struct Overflow {
    offset: u64,
    bytes: usize,
}

struct Draft<'a> {
    dead: &'a DeadRecords,
    builder: Builder,
    count: i64,
    native_bytes: usize,
    overflow: Option<Overflow>,
}

impl Draft<'_> {
    fn add(&mut self, death: Death, mut original: Record<'_>) {
        let dead = self.dead;
        let partition = dead.partition.to_string();
        let offset = death.offset.to_string();
        let deliveries = death.deliveries.to_string();
        let message = match death.cause {
            DeadCause::Rejected => "Offset rejected by client.",
            DeadCause::DeliveryLimit => "Offset delivery count exceeded the threshold.",
        };
        let headers = [
            ("__dlq.errors.topic", dead.topic.as_str().as_bytes()),
            ("__dlq.errors.partition", partition.as_bytes()),
            ("__dlq.errors.offset", offset.as_bytes()),
            ("__dlq.errors.group", dead.group.as_bytes()),
            ("__dlq.errors.delivery.count", deliveries.as_bytes()),
            ("__dlq.errors.message", message.as_bytes()),
        ];
        let now = dead.now.0.cast_signed();
        let mut buffer = Vec::new();
        if dead.copies_record {
            original.timestamp = now;
            let copy = original.with_headers(&headers, &mut buffer);
            if dead.allows(Size::of_only(&copy)) {
                return self.push(death.offset, &copy);
            }
        }
        self.push(death.offset, &Record::new(now, None, None).with_headers(&headers, &mut buffer));
    }

    /// If not even the six headers are allowed, they still make a batch, which the target may refuse.
    fn push(&mut self, offset: u64, letter: &Record<'_>) {
        let size = Size {
            kafka: self.builder.len() + letter.wire_len(self.count),
            native: self.native_bytes + letter.native_len(),
        };
        if size.largest() > self.dead.room_bytes || (self.count > 0 && !self.dead.allows(size)) {
            self.overflow = Some(Overflow { offset, bytes: size.largest() });
            return;
        }
        self.builder.push(self.count, letter);
        self.count += 1;
        self.native_bytes = size.native;
    }

    fn finish(self) -> Result<Built, MalformedBatch> {
        if self.count == 0 {
            return Ok(self.overflow.map_or(Built::Nothing, |overflow| Built::NeedsRoom(overflow.bytes)));
        }
        let valid = batch::validate(&self.builder.finish(None), PRODUCE_VERSION, NATIVE_BYTES_MAX)?;
        let letters = DeadLetterBatch(KafkaBatch::new(valid));
        Ok(Built::Letters { letters, rest: self.overflow.map(|overflow| overflow.offset) })
    }
}

impl DeadLetterBatch {
    #[must_use]
    pub fn count(&self) -> u32 {
        self.0.count
    }

    /// The batch with the target's codec, unless that makes it larger than `bytes_max`.
    pub fn into_kafka(self, codec: TopicCompression, bytes_max: usize) -> Result<KafkaBatch, MalformedBatch> {
        if !self.0.needs_recompression(codec) {
            return Ok(self.0);
        }
        let compressed = self.0.clone().recompressed(codec)?;
        Ok(if compressed.wire_len() <= bytes_max { compressed } else { self.0 })
    }

    /// The uncompressed records of a native produce request.
    pub fn into_native(self) -> Result<Bytes, MalformedBatch> {
        Ok(batch::to_native(&self.0.stored)?)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use kafka::batch::{Codec, Records};
    use storage::format::batch::{Batch, Flags, Header};
    use types::keyspace::KeyHash;
    use types::{Encoding, Epoch, KeySpan, Offset};

    use super::*;
    use crate::payload::Projection;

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

    fn rejected(offsets: Range<u64>) -> DeadRecords {
        DeadRecords {
            topic: TopicName::new(b"jobs").unwrap(),
            partition: 3,
            group: GroupName::new(b"workers").unwrap(),
            runs: vec![run(offsets, 1, DeadCause::Rejected)],
            now: WallTime(99),
            copies_record: true,
            batch_bytes_max: usize::MAX,
            room_bytes: usize::MAX,
        }
    }

    fn batch_of(dead: &DeadRecords, frames: &Frames) -> (KafkaBatch, Option<u64>) {
        let Ok(Built::Letters { letters, rest }) = dead.build(frames) else { panic!("no dead letters") };
        (letters.0, rest)
    }

    fn value_lengths(batch: &KafkaBatch) -> Vec<Option<usize>> {
        Records::of(&batch.stored)
            .unwrap()
            .iter()
            .map(|record| record.unwrap().value.map(<[u8]>::len))
            .collect()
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
    fn contents_are_left_out_exactly_above_the_limit() {
        let frames = frames(&[&[0; 1000]]);
        let bytes = batch_of(&rejected(110..111), &frames).0.wire_len();
        for (batch_bytes_max, value) in [(bytes, Some(1000)), (bytes - 1, None), (0, None)] {
            let (batch, _) = batch_of(&DeadRecords { batch_bytes_max, ..rejected(110..111) }, &frames);
            assert_eq!(value_lengths(&batch), [value]);
        }
    }

    #[test]
    fn batch_ends_before_the_first_dead_letter_that_does_not_fit() {
        let frames = frames(&[&[0; 1000], &[0; 1000], &[0; 1000], b"small"]);
        let by_limit = DeadRecords { batch_bytes_max: 3000, ..rejected(110..114) };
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
        assert!(matches!(rejected(112..113).build(&frames), Ok(Built::Nothing)));
    }
}
