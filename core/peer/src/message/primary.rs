//! Requests to a range's primary: forwarded appends and high watermark long polls. Records are opaque here.
//!
//! ```text
//! append          = range list<sub_batch>
//! sub_batch       = compression:u8 count:u32 crc:u32 records:blob sequence:opt<sequence>
//! sequence        = producer:u64 epoch:u32 first:u32 resolved_below:u32 first_sent_at:u64 after:u32 (`first` for none)
//! trace_parent    = range index:u32 crc:u32 trace:u128 span:u64
//! append_reply    = list<outcome>
//! outcome         = 0 count:u32 | 1 refusal | 2 cause:u8
//! refusal         = 0 hint:opt<u128> | 1 | 2 | 3 | 4 | 5 | 6 | 7 | 8 | 9 now_ms:u64 | 10
//! watermark       = segment known_end:u64 wait_ms:u32
//! watermark_reply = 0 end:u64 | 1 | 2 hint:opt<u128> | 3
//! range           = topic:u128 seq:u64
//! ```

use bytes::{BufMut, Bytes};
use types::codec::{Error as CodecError, Reader, Writer};
use types::{
    Compression, NodeId, Offset, ProducerEpoch, ProducerId, ProducerSequence, RangeId, SegmentId, WallTime,
    limits,
};

use super::replica::{offset, put_range, put_segment, range, segment};
use crate::hello::{opt_u128, put_opt_u128};
use crate::rope::Rope;

/// Encoded size of a sub-batch, excluding its records and producer sequence.
const SUB_BATCH_BYTES_MIN: usize = 1 + 4 + 4 + 4 + 1;
/// Minimum encoded size of an outcome.
const OUTCOME_BYTES_MIN: usize = 1 + 1;

/// Sub-batches of several produce requests for one range, in the order they were accepted. Each gets its own
/// outcome. If one is not stored, no later one is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Append {
    pub range: RangeId,
    /// At least one, at most [`limits::FORWARD_SUB_BATCHES_MAX`].
    pub sub_batches: Vec<SubBatch>,
}

/// The records of one produce request that belong to one range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubBatch {
    /// Number of records, at least 1.
    pub count: u32,
    /// CRC-32 over `records`, with no seed.
    pub crc: u32,
    /// Concatenated wire-encoded records.
    pub records: Bytes,
    pub compression: Compression,
    /// Set for an idempotent producer. The decoder checks that it is valid for `count` records.
    pub sequence: Option<ProducerSequence>,
}

/// Names the trace of one sub-batch in the range's next [`Append`]. It is a message of its own, on the same
/// stream, so that untraced appends carry nothing extra and older builds can drop it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceParent {
    pub range: RangeId,
    /// Zero-based index of the sub-batch.
    pub index: u32,
    /// The sub-batch's checksum. It keeps the trace from attaching to other records if that append is dropped.
    pub crc: u32,
    /// The W3C trace id.
    pub trace: u128,
    /// The id of the sender's span.
    pub span: u64,
}

/// One outcome per sub-batch, in request order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendReply(pub Vec<Outcome>);

/// The outcome of one sub-batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// All `count` records are durable on a quorum.
    Stored { count: u32 },
    /// No record was stored, and none will be.
    NotStored(Refusal),
    /// The records may have been stored, or may still be.
    Unknown(UnknownOutcome),
}

/// Why nothing was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The receiver is not the primary of the range.
    NotPrimary {
        /// The primary, if known.
        hint: Option<NodeId>,
    },
    /// The range no longer accepts writes.
    Sealed,
    /// There is no such range.
    NoSuchTopic,
    /// No range accepts the records.
    Unroutable,
    Overloaded,
    /// No segment could be opened.
    Unavailable,
    /// The producer's deduplication state no longer covers this sequence.
    ProducerForgotten,
    /// The producer has a newer epoch.
    Fenced,
    /// The predecessor named by the request is not stored.
    OutOfOrder,
    /// The placement policy requires more failure domains than exist.
    InsufficientDomains,
    /// The request's creation time is in the primary's future: the producer got its time from a clock that is
    /// ahead.
    ClockAhead {
        /// The primary's clock, in Unix milliseconds.
        now_ms: u64,
    },
}

/// Why the outcome of an append is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnknownOutcome {
    /// A replica or its disk failed.
    Storage,
    /// No quorum acknowledged in time.
    Timeout,
}

/// A long poll for the high watermark of an active segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatermarkRequest {
    pub segment: SegmentId,
    /// The high watermark that the sender already has. The primary replies once it advances past this.
    pub known_end: Offset,
    /// Long-poll timeout, in milliseconds.
    pub wait_ms: u32,
}

/// The reply to a [`WatermarkRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatermarkReply {
    /// The high watermark. If the long poll timed out, it is no greater than `known_end`.
    Committed {
        /// Exclusive end offset.
        end: Offset,
    },
    /// The segment no longer accepts writes. Its end is, or will be, recorded in the metadata.
    Sealed,
    /// The receiver is not the segment's primary.
    NotPrimary {
        /// The primary, if known.
        hint: Option<NodeId>,
    },
    Overloaded,
}

/// The ordering key that maps a range's messages to one stream.
pub(super) fn lane(range: RangeId) -> u64 {
    (range.topic.0 as u64).wrapping_add((range.topic.0 >> 64) as u64).wrapping_add(range.seq.0)
}

impl Append {
    pub(super) fn encode(&self, out: &mut Rope) {
        put_range(out.fields(), self.range);
        out.fields().put_count(self.sub_batches.len());
        self.sub_batches.iter().for_each(|sub_batch| sub_batch.encode(out));
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self, CodecError> {
        let range = range(reader)?;
        Ok(Self { range, sub_batches: read_non_empty(reader, SUB_BATCH_BYTES_MIN, SubBatch::read)? })
    }
}

impl TraceParent {
    pub(super) fn encode(&self, out: &mut Rope) {
        let fields = out.fields();
        put_range(fields, self.range);
        fields.put_u32(self.index);
        fields.put_u32(self.crc);
        fields.put_u128(self.trace);
        fields.put_u64(self.span);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self, CodecError> {
        let (range, index, crc) = (range(reader)?, reader.u32()?, reader.u32()?);
        Ok(Self { range, index, crc, trace: reader.u128()?, span: reader.u64()? })
    }
}

impl SubBatch {
    /// Encoded size, excluding the optional producer sequence.
    #[must_use]
    pub fn encoded_bytes(&self) -> usize {
        SUB_BATCH_BYTES_MIN + self.records.len()
    }

    fn encode(&self, out: &mut Rope) {
        let fields = out.fields();
        fields.put_u8(self.compression.id());
        fields.put_u32(self.count);
        fields.put_u32(self.crc);
        fields.put_count(self.records.len());
        out.push_shared(self.records.clone());
        let fields = out.fields();
        fields.put_bool(self.sequence.is_some());
        if let Some(ProducerSequence { producer, epoch, first, resolved_below, first_sent_at, after }) =
            self.sequence
        {
            fields.put_u64(producer.0);
            fields.put_u32(epoch.0);
            fields.put_u32(first);
            fields.put_u32(resolved_below);
            fields.put_u64(first_sent_at.0);
            fields.put_u32(after.unwrap_or(first));
        }
    }

    fn read(reader: &mut Reader) -> Result<Self, CodecError> {
        let compression =
            Compression::from_id(reader.u8()?).ok_or(CodecError::Invalid("a compression codec"))?;
        let (count, crc, records) = (reader.u32()?, reader.u32()?, reader.blob()?);
        if count == 0 {
            return Err(CodecError::Invalid("an empty sub-batch"));
        }
        let sequence = if reader.bool()? { Some(read_sequence(reader)?) } else { None };
        if sequence.is_some_and(|sequence| !sequence.is_valid_for(count)) {
            return Err(CodecError::Invalid("a producer sequence"));
        }
        Ok(Self { count, crc, records, compression, sequence })
    }
}

fn read_sequence(reader: &mut Reader) -> Result<ProducerSequence, CodecError> {
    let (producer, epoch) = (ProducerId(reader.u64()?), ProducerEpoch(reader.u32()?));
    let (first, resolved_below, first_sent_at) = (reader.u32()?, reader.u32()?, WallTime(reader.u64()?));
    let after = Some(reader.u32()?).filter(|after| *after != first);
    Ok(ProducerSequence { producer, epoch, first, resolved_below, first_sent_at, after })
}

/// Reads a list of 1 to `FORWARD_SUB_BATCHES_MAX` items.
fn read_non_empty<T>(
    reader: &mut Reader,
    bytes_min: usize,
    read: impl Fn(&mut Reader) -> Result<T, CodecError>,
) -> Result<Vec<T>, CodecError> {
    let count = reader.count(bytes_min)?;
    if !(1..=limits::FORWARD_SUB_BATCHES_MAX).contains(&count) {
        return Err(CodecError::Invalid("a count"));
    }
    (0..count).map(|_| read(reader)).collect()
}

impl AppendReply {
    pub(super) fn encode(&self, out: &mut Rope) {
        out.fields().put_count(self.0.len());
        self.0.iter().for_each(|outcome| outcome.encode(out));
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self, CodecError> {
        Ok(Self(read_non_empty(reader, OUTCOME_BYTES_MIN, Outcome::read)?))
    }
}

impl Outcome {
    fn encode(self, out: &mut Rope) {
        let fields = out.fields();
        match self {
            Self::Stored { count } => {
                fields.put_u8(0);
                fields.put_u32(count);
            }
            Self::NotStored(refusal) => {
                fields.put_u8(1);
                match refusal {
                    Refusal::NotPrimary { hint } => {
                        fields.put_u8(0);
                        put_opt_u128(fields, hint.map(|node| node.0));
                    }
                    Refusal::Sealed => fields.put_u8(1),
                    Refusal::NoSuchTopic => fields.put_u8(2),
                    Refusal::Unroutable => fields.put_u8(3),
                    Refusal::Overloaded => fields.put_u8(4),
                    Refusal::Unavailable => fields.put_u8(5),
                    Refusal::ProducerForgotten => fields.put_u8(6),
                    Refusal::Fenced => fields.put_u8(7),
                    Refusal::OutOfOrder => fields.put_u8(10),
                    Refusal::InsufficientDomains => fields.put_u8(8),
                    Refusal::ClockAhead { now_ms } => {
                        fields.put_u8(9);
                        fields.put_u64(now_ms);
                    }
                }
            }
            Self::Unknown(cause) => {
                fields.put_u8(2);
                fields.put_u8(match cause {
                    UnknownOutcome::Storage => 0,
                    UnknownOutcome::Timeout => 1,
                });
            }
        }
    }

    fn read(reader: &mut Reader) -> Result<Self, CodecError> {
        Ok(match reader.u8()? {
            0 => Self::Stored { count: reader.u32()? },
            1 => Self::NotStored(match reader.u8()? {
                0 => Refusal::NotPrimary { hint: opt_u128(reader)?.map(NodeId) },
                1 => Refusal::Sealed,
                2 => Refusal::NoSuchTopic,
                3 => Refusal::Unroutable,
                4 => Refusal::Overloaded,
                5 => Refusal::Unavailable,
                6 => Refusal::ProducerForgotten,
                7 => Refusal::Fenced,
                8 => Refusal::InsufficientDomains,
                9 => Refusal::ClockAhead { now_ms: reader.u64()? },
                10 => Refusal::OutOfOrder,
                _ => return Err(CodecError::Invalid("a refusal")),
            }),
            2 => Self::Unknown(match reader.u8()? {
                0 => UnknownOutcome::Storage,
                1 => UnknownOutcome::Timeout,
                _ => return Err(CodecError::Invalid("the cause of an unknown outcome")),
            }),
            _ => return Err(CodecError::Invalid("an outcome")),
        })
    }
}

impl WatermarkRequest {
    pub(super) fn encode(self, out: &mut Rope) {
        let fields = out.fields();
        put_segment(fields, self.segment);
        fields.put_u64(self.known_end.0);
        fields.put_u32(self.wait_ms);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self, CodecError> {
        Ok(Self { segment: segment(reader)?, known_end: offset(reader)?, wait_ms: reader.u32()? })
    }
}

impl WatermarkReply {
    pub(super) fn encode(self, out: &mut Rope) {
        let fields = out.fields();
        match self {
            Self::Committed { end } => {
                fields.put_u8(0);
                fields.put_u64(end.0);
            }
            Self::Sealed => fields.put_u8(1),
            Self::NotPrimary { hint } => {
                fields.put_u8(2);
                put_opt_u128(fields, hint.map(|node| node.0));
            }
            Self::Overloaded => fields.put_u8(3),
        }
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self, CodecError> {
        Ok(match reader.u8()? {
            0 => Self::Committed { end: offset(reader)? },
            1 => Self::Sealed,
            2 => Self::NotPrimary { hint: opt_u128(reader)?.map(NodeId) },
            3 => Self::Overloaded,
            _ => return Err(CodecError::Invalid("an outcome")),
        })
    }
}
