//! Requests to a range's primary: forwarded appends and high watermark long polls. Records are opaque here.

use types::codec::{self, Codec, Reader, Writer};
use types::transaction::{Aborted, OpenTransaction};
use types::{
    Acks, Encoding, NodeId, Offset, ProducerId, ProducerSequence, RangeId, RangeSeq, SegmentId, UserTag,
    WallTime, limits,
};

/// Sub-batches of several produce requests for one range, in the order they were accepted. Each gets its own
/// outcome. Once the receiver refuses to admit one, it refuses all later ones.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Append {
    pub range: RangeId,
    #[codec(len = 1..=limits::FORWARD_SUB_BATCHES_MAX)]
    pub sub_batches: Vec<SubBatch>,
}

/// Asks whether the receiver issued a Kafka producer's id after it knew that a range is sealed up to an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct Newcomer {
    pub range: RangeId,
    pub sealed_end: Offset,
    pub producer: ProducerId,
}

/// A producer without idempotence may have switched to the sender. The receiver answers once the Kafka batches without
/// sequence numbers that it has received have their results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct SwitchBarrier {
    pub range: RangeId,
    /// Decides which of two barriers waits for the batches behind the other.
    pub started_at: WallTime,
    /// The producer's user. The connections of other users are not waited for.
    pub user: UserTag,
}

/// The answer to a [`SwitchBarrier`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub enum BarrierState {
    /// The receiver has lately got no such batch for the range.
    Unused = 0,
    /// The earlier batches have their results.
    Clear = 1,
    /// Some have not, or may still be unread. The sender repeats its barrier.
    Waiting = 2,
    /// The receiver has stopped waiting for a connection's unread input.
    Unconfirmed = 3,
}

/// The records of one produce request that belong to one range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubBatch {
    pub encoding: Encoding,
    /// Number of records, at least 1.
    pub count: u32,
    /// CRC-32 over `records`, with no seed.
    pub crc: u32,
    /// The payload of the frame to store.
    pub records: super::Checksummed,
    /// Set for an idempotent producer. The decoder checks that it is valid for `count` records.
    pub sequence: Option<ProducerSequence>,
    /// Whose producer that is. Encoded only with a sequence.
    pub user: UserTag,
    /// Encoded only for a Kafka batch.
    pub transaction: Option<Box<TransactionStep>>,
    /// Encoded only for a Kafka batch.
    pub import: Option<Box<ImportedFrame>>,
    /// Encoded only for a Kafka batch.
    pub acks: Acks,
    /// The sender has yet to handle the outcome of an earlier sub-batch for the range, which this one must not
    /// overtake. Needs machine version 6.
    pub is_pipelined: bool,
}

/// The only offsets that an imported sub-batch may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct ImportedFrame {
    #[codec(valid = Offset::is_bounded)]
    pub base: Offset,
    /// The number of offsets, with or without a record.
    pub span: u32,
    /// Whether none of them has a record. The sub-batch still counts as one.
    pub is_hole: bool,
}

/// What a Kafka batch does in its producer's transaction.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum TransactionStep {
    Write(ProducerId, super::transaction::Write) = 0,
    End(super::transaction::Marker) = 1,
}

/// Why a batch may not join a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub enum TransactionRefusal {
    /// No open transaction includes the partition.
    NotIncluded = 0,
    UnknownProducer = 1,
    /// The producer belongs to another user.
    Denied = 2,
    /// The user aborts often, and the topic is near [`limits::ABORTS_PER_TOPIC_MAX`].
    TooManyAborts = 3,
    /// The coordinator or the range's ledger is not ready. A retry may succeed.
    Unavailable = 4,
}

/// Names the trace of one sub-batch in the range's next [`Append`]. It is a message of its own, on the same
/// stream, so that untraced appends carry nothing extra.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct TraceParent {
    pub range: RangeId,
    /// Zero-based index of the sub-batch.
    pub index: u32,
    /// The sub-batch's checksum. It keeps the trace from attaching to other records if that append is
    /// dropped.
    pub crc: u32,
    /// The W3C trace id.
    pub trace: u128,
    /// The id of the sender's span.
    pub span: u64,
}

/// One outcome per sub-batch, in request order.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct AppendReply(#[codec(len = 1..=limits::FORWARD_SUB_BATCHES_MAX)] pub Vec<Outcome>);

/// The outcome of one sub-batch.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum Outcome {
    /// All `count` records are durable on a quorum. They are in one batch, except for a retry of which the parents
    /// of a merge hold parts.
    Stored { count: u32, batches: Vec<StoredBatch> } = 0,
    /// No record was stored, and none will be.
    NotStored(Refusal) = 1,
    /// The records may have been stored, or may still be.
    Unknown(UnknownOutcome) = 2,
}

/// Where and when a topic stored one batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct StoredBatch {
    pub range: RangeSeq,
    /// The offset of the first record.
    #[codec(valid = Offset::is_bounded)]
    pub base: Offset,
    pub count: u32,
    /// The append time in the batch's header.
    pub time: WallTime,
}

impl StoredBatch {
    /// The offset after the last record.
    #[must_use]
    pub fn end(self) -> Offset {
        self.base.plus(self.count.into())
    }
}

/// Why nothing was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum Refusal {
    /// The receiver is not the primary of the range.
    NotPrimary {
        /// The primary, if known.
        hint: Option<NodeId>,
    } = 0,
    /// The range no longer accepts writes.
    Sealed = 1,
    /// There is no such range.
    NoSuchTopic = 2,
    /// No range accepts the records.
    Unroutable = 3,
    Overloaded = 4,
    /// No segment could be opened.
    Unavailable = 5,
    /// The producer's deduplication state no longer covers this sequence.
    ProducerForgotten = 6,
    /// The producer has a newer epoch.
    Fenced = 7,
    /// The predecessor named by the request is not stored.
    OutOfOrder = 10,
    /// A Kafka batch is neither its producer's next one nor a recent one.
    WrongSequence = 11,
    Transaction(TransactionRefusal) = 27,
    /// The placement policy requires more failure domains than exist.
    InsufficientDomains = 8,
    /// Fewer replicas than `min.insync.replicas` respond.
    NotEnoughReplicas = 40,
    /// A table has no room for this producer or transaction. The later sub-batches of others may be stored.
    TableFull = 41,
    /// The request's creation time is in the primary's future: the producer got its time from a clock that is
    /// ahead.
    ClockAhead {
        /// The primary's clock, in Unix milliseconds.
        now_ms: u64,
    } = 9,
}

/// Why the outcome of an append is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub enum UnknownOutcome {
    /// A replica or its disk failed.
    Storage = 0,
    /// No quorum acknowledged in time.
    Timeout = 1,
    /// Fewer replicas than `min.insync.replicas` are known to have the records.
    NotEnoughReplicas = 2,
}

/// A long poll for the high watermark of an active segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct WatermarkRequest {
    pub segment: SegmentId,
    /// The high watermark that the sender already has. The primary replies once it advances past this.
    #[codec(valid = Offset::is_bounded)]
    pub known_end: Offset,
    /// Long-poll timeout, in milliseconds.
    pub wait_ms: u32,
}

/// The reply to a [`WatermarkRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum WatermarkReply {
    /// The high watermark. If the long poll timed out, it is no greater than `known_end`.
    Committed {
        /// Exclusive end offset.
        #[codec(valid = Offset::is_bounded)]
        end: Offset,
    } = 0,
    /// The segment no longer accepts writes. Its end is, or will be, recorded in the metadata.
    Sealed = 1,
    /// The receiver is not the segment's primary.
    NotPrimary {
        /// The primary, if known.
        hint: Option<NodeId>,
    } = 2,
    Overloaded = 3,
    /// As `Committed`, for a segment with transactional batches or markers.
    Transactional {
        #[codec(valid = Offset::is_bounded)]
        end: Offset,
        /// The oldest transaction that is open at `end`.
        oldest: Option<OpenTransaction>,
        /// Those whose markers are in the segment, from `known_end` up to `end`.
        #[codec(len = ..=limits::ABORTS_PER_SEGMENT_MAX)]
        aborted: Vec<Aborted>,
    } = 19,
}

/// The ordering key that maps a range's messages to one stream.
pub(super) fn lane(range: RangeId) -> u64 {
    (range.topic.0 as u64).wrapping_add((range.topic.0 >> 64) as u64).wrapping_add(range.seq.0)
}

impl Refusal {
    /// Whether the sender routes the sub-batch again, instead of failing it.
    #[must_use]
    pub fn is_retried(self) -> bool {
        matches!(
            self,
            Self::NotPrimary { .. } | Self::Sealed | Self::NoSuchTopic | Self::Unroutable | Self::Unavailable
        )
    }
}

impl SubBatch {
    /// A sequence follows, and then its `after`, or `first` again if it has no predecessor.
    const HAS_SEQUENCE: u8 = 1;
    const IS_PIPELINED: u8 = 2;

    /// Encoded size, excluding the optional producer sequence.
    #[must_use]
    pub fn encoded_bytes(&self) -> usize {
        Self::BYTES_MIN + self.records.len()
    }

    fn is_valid(&self) -> bool {
        let is_valid = |sequence: ProducerSequence| match self.encoding {
            Encoding::Native(_) => sequence.is_valid_for(self.count),
            Encoding::Kafka => sequence.is_valid_for_kafka(),
        };
        self.count > 0
            && self.sequence.is_none_or(is_valid)
            && self.import.as_ref().is_none_or(|it| it.span >= self.count)
    }
}

impl Codec for SubBatch {
    const BYTES_MIN: usize = <(Encoding, u32, u32)>::BYTES_MIN + <(super::Checksummed, u8)>::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        (self.encoding, self.count, self.crc).encode_to(out);
        self.records.encode_to(out);
        let has_sequence = if self.sequence.is_some() { Self::HAS_SEQUENCE } else { 0 };
        let is_pipelined = if self.is_pipelined { Self::IS_PIPELINED } else { 0 };
        (has_sequence | is_pipelined).encode_to(out);
        if let Some(sequence) = self.sequence {
            (sequence, sequence.after.unwrap_or(sequence.first)).encode_to(out);
            self.user.encode_to(out);
        }
        if self.encoding == Encoding::Kafka {
            self.transaction.encode_to(out);
            self.import.encode_to(out);
            self.acks.encode_to(out);
        }
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Self> {
        let ((encoding, count, crc), records) = reader.read()?;
        let flags: u8 = reader.read()?;
        codec::ensure(flags & !(Self::HAS_SEQUENCE | Self::IS_PIPELINED) == 0, "SubBatch")?;
        let is_pipelined = flags & Self::IS_PIPELINED != 0;
        let sequence = if flags & Self::HAS_SEQUENCE == 0 { None } else { Some(decode_sequence(reader)?) };
        let user = if sequence.is_some() { reader.read()? } else { UserTag::NONE };
        let (transaction, import) = if encoding == Encoding::Kafka { reader.read()? } else { (None, None) };
        let acks = if encoding == Encoding::Kafka { reader.read()? } else { Acks::All };
        let sub_batch =
            Self { encoding, count, crc, records, sequence, user, transaction, import, acks, is_pipelined };
        codec::ensure(sub_batch.is_valid(), "SubBatch").map(|()| sub_batch)
    }
}

fn decode_sequence(reader: &mut Reader) -> codec::Result<ProducerSequence> {
    let (sequence, after): (ProducerSequence, u32) = reader.read()?;
    Ok(ProducerSequence { after: (after != sequence.first).then_some(after), ..sequence })
}
