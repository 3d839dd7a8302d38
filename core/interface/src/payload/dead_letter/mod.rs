//! Turns the records that a share group has given up on into dead letters, with the headers of Kafka's KIP-1191.
//!
//! A dead letter has the current time. Its key and value are null, unless it copies those of its record. The
//! record's headers then precede the six new ones, so that the last header of each name is ours. The topic's id
//! follows, and a header that marks a record whose transaction may abort.
//!
//! A letter that should copy its record, but lacks a part of it, ends with two more headers: see [`Omission`]. They
//! count only in that place, because a letter that is replayed and dies again has them among its record's headers.
//! The copy of a record without key, value and headers ends with one more, so that a replay can tell it from no copy.

mod draft;
mod limits;
mod search;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::ops::Range;

use bytes::Bytes;
use kafka::batch::{self, Record};
use metadata::vnode::{DeadCause, Run, RunState};
use storage::format::batch::Batch;
use types::{GroupName, Offset, TopicId, TopicName, WallTime};

use self::draft::Draft;
pub use self::limits::LetterLimits;
pub use self::search::FoundRecord;
use super::kafka_read::{Stored, kafka_header};
use super::{Frames, KafkaBatch, MalformedBatch, Projection};

/// The dead records of one partition, and the form of their dead letters.
#[derive(Clone, Debug)]
pub struct DeadRecords {
    pub topic: TopicName,
    /// `None` until the upgrade to 0.7 is finalized, because the replay of 0.6 knows no further headers.
    pub topic_id: Option<TopicId>,
    /// Whether the frames have only committed records.
    pub is_committed: bool,
    pub partition: u32,
    pub group: GroupName,
    /// Sorted and disjoint. Only those that are `Dead` count.
    pub runs: Vec<Run>,
    pub now: WallTime,
    pub copies_record: bool,
    pub holes: Holes,
    pub limits: LetterLimits,
    /// The memory that the batch may take, in either encoding.
    pub room_bytes: usize,
}

/// What a dead offset was, if the frames have neither a record nor a transaction marker there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holes {
    /// A record that is gone. It gets a dead letter.
    Gone,
    /// The same if a consumer rejected it. Otherwise, its locks may have timed out before a read found it aborted.
    GoneOrAborted,
}

/// Why a dead letter lacks parts of its record. The header `malachi-dlq-cause` has its name. The last header,
/// `malachi-dlq-omitted`, lists those parts: `headers`, `key,headers` or `key,value,headers`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Omission {
    /// The target does not accept it, even compressed.
    TooLarge,
    /// Retention or compaction has removed the record, or it is lost.
    RecordGone,
}

impl Omission {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::TooLarge => "too_large",
            Self::RecordGone => "record_gone",
        }
    }
}

/// The dead letters of one batch that lack parts of their records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Incomplete {
    /// That of the first one's record.
    pub offset: u64,
    /// That of the first one.
    pub cause: Omission,
    pub count: u64,
}

/// The result of [`DeadRecords::build`].
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "one is built for a whole batch, and taken apart at once")]
pub enum Built {
    /// No dead letter is due.
    Nothing,
    /// If the batch is full, it has the dead letters of the offsets below `rest`.
    Letters { letters: DeadLetterBatch, rest: Option<u64> },
    /// The first dead letter alone needs this much room.
    NeedsRoom(usize),
}

/// At least one dead letter.
#[derive(Debug)]
pub struct DeadLetterBatch {
    batch: KafkaBatch,
    pub incomplete: Option<Incomplete>,
}

/// What a dead letter says about one record.
#[derive(Clone, Copy)]
struct Death {
    offset: u64,
    deliveries: u16,
    cause: DeadCause,
    /// Whether it is part of a transaction that may abort.
    is_undecided: bool,
}

impl DeadRecords {
    /// Builds one batch for the leading dead offsets. `frames` must have all that is left of the runs' records. This
    /// decompresses the frames that have any, and may compress one letter several times.
    pub fn build(&self, frames: &Frames) -> Result<Built, MalformedBatch> {
        let mut draft = Draft::new(self);
        for (projection, frame) in frames.iter() {
            let start = projection.base + frame.header.base_offset.0;
            let end = projection.base + frame.header.end_offset().0;
            if draft.is_full() || self.deaths_in(start..end).next().is_none() {
                continue;
            }
            if kafka_header(frame).is_some_and(|header| header.control) {
                draft.pass(start);
            } else {
                self.add_frame(&mut draft, *projection, frame)?;
            }
        }
        draft.finish()
    }

    fn add_frame(
        &self,
        draft: &mut Draft<'_>,
        projection: Projection,
        frame: &Batch,
    ) -> Result<(), MalformedBatch> {
        // The records of other partitions are visited too, because they show that their offsets are no holes.
        let all_keys = Projection { selected: projection.stored, ..projection };
        let is_undecided =
            !self.is_committed && kafka_header(frame).is_some_and(|header| header.transactional);
        let mut converted_headers = Vec::new();
        all_keys.walk(frame, |offset, stored| {
            let death = offset.and_then(|offset| self.deaths_in(offset..offset + 1).next());
            let Some(death) = death.filter(|_| !draft.is_full()) else { return Ok(()) };
            let record = match stored {
                Stored::Kafka(record) => record,
                Stored::Native(bytes) => {
                    Record::from_native(bytes, &mut converted_headers).ok_or(MalformedBatch)?
                }
            };
            if projection.selects(Offset(death.offset - projection.base), record.key) {
                return draft.add(Death { is_undecided, ..death }, record);
            }
            draft.pass(death.offset);
            Ok(())
        })
    }

    fn deaths_in(&self, offsets: Range<u64>) -> impl Iterator<Item = Death> {
        let Range { start, end } = offsets;
        let first = self.runs.partition_point(|run| run.end <= start);
        let runs = self.runs[first..].iter().take_while(move |run| run.start < end);
        runs.flat_map(move |run| {
            (run.start.max(start)..run.end.min(end)).map_while(move |offset| match run.state {
                RunState::Dead { deliveries, cause } => {
                    Some(Death { offset, deliveries, cause, is_undecided: false })
                }
                RunState::Finished | RunState::Available { .. } => None,
            })
        })
    }
}

impl DeadLetterBatch {
    #[must_use]
    pub fn count(&self) -> u32 {
        self.batch.count
    }

    /// The batch with the target's codec, unless that makes it too large.
    pub fn into_kafka(self, limits: LetterLimits) -> Result<KafkaBatch, MalformedBatch> {
        if !self.batch.needs_recompression(limits.compression) {
            return Ok(self.batch);
        }
        let compressed = self.batch.clone().recompressed(limits.compression)?;
        Ok(if compressed.wire_len() <= limits.batch_bytes_max { compressed } else { self.batch })
    }

    /// The uncompressed records of a native produce request.
    pub fn into_native(self) -> Result<Bytes, MalformedBatch> {
        Ok(batch::to_native(&self.batch.stored)?)
    }
}
