//! Turns the records that a share group has given up on into dead letters, with the headers of Kafka's KIP-1191.
//!
//! A dead letter has the current time. Its key and value are null, unless it copies those of its record. The
//! record's headers then precede the six new ones, so that the last header of each name is ours.

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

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
