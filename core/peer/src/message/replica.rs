//! Requests to a segment replica on another node, and their replies.
//!
//! These types mirror the store's requests but are defined separately, so that the wire format does not
//! depend on a build's storage API. A frame (the header and payload of one batch) is opaque here; the
//! receiver verifies its checksums.
//!
//! ```text
//! message = segment bulk:bool request
//! segment = topic:u128 range:u64 seq:u64
//! request = 0 base:u64 epoch:u64 expect_full:bool rebuilding:bool | 1 epoch:u64 list<frame> | 2 from:u64 bytes_max:u32
//!         | 3 at:u64 | 4 epoch:u64 | 5 end:u64 at:u64 | 6 reason:u8 | 7 | 8 | 9 | 10
//! reply   = 0 | 1 end:u64 | 2 list<frame> | 3 offset:u64 | 4 extent | 5 extent | 6 | 7 records:u64 bytes:u64
//!           opt<damage> | 8 | 9 extent | 10 error | 11 | 12 | 13 extent
//! frame   = header:blob payload:blob
//! extent  = base:u64 end:u64 bytes:u64 epoch:u64 last_append:opt<u64> rebuilding:bool state
//! state   = 0 | 1 | 2 reason:u8 | 3 reason:u8
//! damage  = position:u64 offset:u64 class:u8 resume_at:opt<u64>
//! error   = 0 | 1 | 2 end:u64 | 3 epoch:u64 | 4 end:u64 | 5 base:u64 | 6 end:u64 | 7 end:u64 | 8 damage | 9 reason:u8
//!         | 10 detail:blob | 11
//! ```

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::{Error as CodecError, Reader, Writer};
use types::{Epoch, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId, WallTime, limits};

use crate::rope::Rope;

/// Exclusive upper bound on offsets and epochs, so that arithmetic on them cannot overflow.
const NUMBER_END: u64 = 1 << 62;
/// Minimum encoded frame: two length fields.
const FRAME_BYTES_MIN: usize = 4 + 4;
/// Maximum length of a frame header.
const HEADER_BYTES_MAX: usize = 255;
/// Maximum length of a human-readable error detail.
pub const DETAIL_BYTES_MAX: usize = 512;

/// A request addressed to one segment replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaRequest {
    pub segment: SegmentId,
    /// Whether to use a bulk stream. A segment's requests stay in order within each stream class, but not
    /// across classes.
    pub bulk: bool,
    pub request: Request,
}

/// An operation on a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Creates an empty replica.
    Create {
        /// Offset of its first record.
        base: Offset,
        /// Appends with a lower epoch are refused.
        epoch: Epoch,
        /// A hint that the segment will reach its full size.
        expect_full: bool,
        /// The replica replaces a lost one, and lacks acknowledged records until it is backfilled.
        rebuilding: bool,
    },
    /// Appends batches atomically. The first must start at the replica's end.
    Append {
        /// The sender's epoch.
        epoch: Epoch,
        /// At least one, with contiguous offsets.
        frames: Vec<Frame>,
    },
    /// Reads whole batches.
    Read {
        /// The first offset to read.
        from: Offset,
        /// Size limit for the reply. At least one batch is returned, even if it is larger.
        bytes_max: u32,
    },
    /// Finds the offset of the first batch appended at or after `at`.
    SeekTime { at: WallTime },
    /// Makes the replica refuse appends with a lower epoch.
    Fence { epoch: Epoch },
    /// Seals the replica permanently.
    Seal {
        /// Exclusive end offset.
        end: Offset,
        /// The seal time.
        at: WallTime,
    },
    /// Takes the replica out of service.
    Quarantine { reason: FailReason },
    /// Verifies every frame.
    Verify,
    /// Deletes the replica.
    Delete,
    /// Returns the replica's [`Extent`].
    Inspect,
    /// Marks a rebuilding replica as complete.
    Rebuilt,
}

/// One batch in transit, with only the fields that are identical on every replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The encoded batch header.
    pub header: Bytes,
    /// The records.
    pub payload: Bytes,
}

/// The outcome of a replica request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The empty replica is durable.
    Created,
    /// All records before `end` are durable.
    Appended {
        /// Exclusive end offset.
        end: Offset,
    },
    /// Whole batches in order, at least one.
    Read(Vec<Frame>),
    /// The first offset appended at or after the requested time.
    OffsetForTime(Offset),
    /// The fence is durable.
    Fenced(Extent),
    /// The seal is durable.
    Sealed(Extent),
    /// The replica is out of service.
    Quarantined,
    /// The result of verification.
    Verified {
        /// Records in the intact frames before the first corruption.
        records: u64,
        /// Size of those frames.
        bytes: u64,
        /// The first corruption, if any.
        damage: Option<Damage>,
    },
    /// The replica no longer exists.
    Deleted,
    Inspected(Extent),
    /// The request was refused or failed.
    Failed(Error),
    /// Not executed: the node is not currently serving replicas.
    NotServed,
    /// The reply is too large for a bulk stream. Retry with `bulk` unset.
    TooLarge,
    /// The replica is durably marked as complete.
    Rebuilt(Extent),
}

/// A replica's offsets, epoch and state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// Offset of its first record.
    pub base: Offset,
    /// Exclusive durable end.
    pub end: Offset,
    /// Bytes of log up to `end`.
    pub bytes: u64,
    /// Highest epoch it has durably accepted.
    pub epoch: Epoch,
    /// When the last batch was appended, or when it was sealed.
    pub last_append: Option<WallTime>,
    /// Whether the replica replaces a lost one and is still incomplete.
    pub rebuilding: bool,
    pub state: State,
}

/// A replica's lifecycle state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// Accepts appends.
    Active,
    /// Permanently read-only.
    Sealed,
    /// Rejects appends until its node restarts.
    Stopped(FailReason),
    /// Out of service.
    Quarantined(FailReason),
}

/// Why a replica failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailReason {
    /// The volume is full.
    Enospc,
    /// The device failed.
    Eio,
    /// The volume is read-only.
    Erofs,
    Other,
}

/// The location and kind of corruption in a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Damage {
    /// Byte position in the replica's log.
    pub position: u64,
    /// The offset that the frame at `position` should start with.
    pub offset: Offset,
    pub class: DamageClass,
    /// The offset at which intact data resumes, if a search was made.
    pub resume_at: Option<Offset>,
}

/// What is wrong with a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DamageClass {
    /// No valid header for this segment.
    Header,
    /// The payload fails its checksum.
    Payload,
    /// An intact frame that is out of sequence.
    Order,
    /// The file ends too early.
    Truncated,
    /// A frame in a newer format.
    Unsupported,
    /// The replica's metadata is missing or corrupt.
    Meta,
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The node has no replica of the segment.
    NoSuchSegment,
    /// The replica already exists.
    Exists,
    /// The replica is sealed.
    Sealed {
        /// Exclusive end offset.
        end: Offset,
    },
    /// The sender's epoch is stale.
    Fenced {
        /// The replica's current epoch.
        epoch: Epoch,
    },
    /// The batch does not start at the replica's end.
    OutOfSync {
        /// Where an append must start.
        end: Offset,
    },
    /// The offset is below the replica's base.
    OutOfRange {
        /// First offset held.
        base: Offset,
    },
    /// The offset is at or past the replica's durable end.
    EndOfData {
        /// Exclusive end offset.
        end: Offset,
    },
    /// The requested end is not a batch boundary, or is past the durable end.
    CannotSeal {
        /// Exclusive durable end.
        end: Offset,
    },
    /// The requested data is corrupt.
    Damaged(Damage),
    /// The replica is stopped or quarantined.
    Quarantined(FailReason),
    /// A disk operation failed during this request.
    Storage {
        /// Human-readable, at most [`DETAIL_BYTES_MAX`] bytes.
        detail: Bytes,
    },
    /// Not executed: too many requests are queued.
    Overloaded,
}

impl ReplicaRequest {
    /// The ordering key that maps a segment's requests to one stream.
    pub(super) fn lane(&self) -> u64 {
        lane(self.segment)
    }

    pub(super) fn encode(&self, out: &mut Rope) {
        put_segment(out.fields(), self.segment);
        out.fields().put_bool(self.bulk);
        self.request.encode(out);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self, CodecError> {
        Ok(Self { segment: segment(reader)?, bulk: reader.bool()?, request: Request::read(reader)? })
    }
}

impl Request {
    fn encode(&self, out: &mut Rope) {
        let fields = out.fields();
        match self {
            Self::Create { base, epoch, expect_full, rebuilding } => {
                fields.put_u8(0);
                fields.put_u64(base.0);
                fields.put_u64(epoch.0);
                fields.put_bool(*expect_full);
                fields.put_bool(*rebuilding);
            }
            Self::Append { epoch, frames } => {
                fields.put_u8(1);
                fields.put_u64(epoch.0);
                fields.put_count(frames.len());
                frames.iter().for_each(|frame| frame.encode(out));
            }
            Self::Read { from, bytes_max } => {
                fields.put_u8(2);
                fields.put_u64(from.0);
                fields.put_u32(*bytes_max);
            }
            Self::SeekTime { at } => {
                fields.put_u8(3);
                fields.put_u64(at.0);
            }
            Self::Fence { epoch } => {
                fields.put_u8(4);
                fields.put_u64(epoch.0);
            }
            Self::Seal { end, at } => {
                fields.put_u8(5);
                fields.put_u64(end.0);
                fields.put_u64(at.0);
            }
            Self::Quarantine { reason } => {
                fields.put_u8(6);
                fields.put_u8(reason.number());
            }
            Self::Verify => fields.put_u8(7),
            Self::Delete => fields.put_u8(8),
            Self::Inspect => fields.put_u8(9),
            Self::Rebuilt => fields.put_u8(10),
        }
    }

    fn read(reader: &mut Reader) -> Result<Self, CodecError> {
        Ok(match reader.u8()? {
            0 => Self::Create {
                base: offset(reader)?,
                epoch: epoch(reader)?,
                expect_full: reader.bool()?,
                rebuilding: reader.bool()?,
            },
            1 => Self::Append { epoch: epoch(reader)?, frames: Frame::read_non_empty(reader)? },
            2 => Self::Read { from: offset(reader)?, bytes_max: reader.u32()? },
            3 => Self::SeekTime { at: WallTime(reader.u64()?) },
            4 => Self::Fence { epoch: epoch(reader)? },
            5 => Self::Seal { end: offset(reader)?, at: WallTime(reader.u64()?) },
            6 => Self::Quarantine { reason: FailReason::read(reader)? },
            7 => Self::Verify,
            8 => Self::Delete,
            9 => Self::Inspect,
            10 => Self::Rebuilt,
            _ => return Err(CodecError::Invalid("a replica request")),
        })
    }
}

impl Frame {
    #[must_use]
    pub fn encoded_bytes(&self) -> usize {
        4 + self.header.len() + 4 + self.payload.len()
    }

    fn encode(&self, out: &mut Rope) {
        out.fields().put_blob(&self.header);
        out.fields().put_count(self.payload.len());
        out.push_shared(self.payload.clone());
    }

    fn read(reader: &mut Reader) -> Result<Self, CodecError> {
        let frame = Self { header: reader.blob()?, payload: reader.blob()? };
        let fits = frame.header.len() <= HEADER_BYTES_MAX;
        if fits { Ok(frame) } else { Err(CodecError::Invalid("the length of a header")) }
    }

    fn read_non_empty(reader: &mut Reader) -> Result<Vec<Self>, CodecError> {
        let count = reader.count(FRAME_BYTES_MIN)?;
        if count == 0 || count > limits::PEER_BATCH_MESSAGES_MAX {
            return Err(CodecError::Invalid("a count"));
        }
        (0..count).map(|_| Self::read(reader)).collect()
    }
}

impl Reply {
    pub(super) fn encode(&self, out: &mut Rope) {
        let fields = out.fields();
        match self {
            Self::Created => fields.put_u8(0),
            Self::Appended { end } => {
                fields.put_u8(1);
                fields.put_u64(end.0);
            }
            Self::Read(frames) => {
                fields.put_u8(2);
                fields.put_count(frames.len());
                frames.iter().for_each(|frame| frame.encode(out));
            }
            Self::OffsetForTime(offset) => {
                fields.put_u8(3);
                fields.put_u64(offset.0);
            }
            Self::Fenced(extent) => extent.encode(4, fields),
            Self::Sealed(extent) => extent.encode(5, fields),
            Self::Quarantined => fields.put_u8(6),
            Self::Verified { records, bytes, damage } => {
                fields.put_u8(7);
                fields.put_u64(*records);
                fields.put_u64(*bytes);
                fields.put_bool(damage.is_some());
                damage.iter().for_each(|damage| damage.encode(fields));
            }
            Self::Deleted => fields.put_u8(8),
            Self::Inspected(extent) => extent.encode(9, fields),
            Self::Failed(error) => {
                fields.put_u8(10);
                error.encode(fields);
            }
            Self::NotServed => fields.put_u8(11),
            Self::TooLarge => fields.put_u8(12),
            Self::Rebuilt(extent) => extent.encode(13, fields),
        }
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Self, CodecError> {
        Ok(match reader.u8()? {
            0 => Self::Created,
            1 => Self::Appended { end: offset(reader)? },
            2 => {
                let count = reader.count(FRAME_BYTES_MIN)?;
                if count > limits::PEER_BATCH_MESSAGES_MAX {
                    return Err(CodecError::Invalid("a count"));
                }
                Self::Read((0..count).map(|_| Frame::read(reader)).collect::<Result<_, _>>()?)
            }
            3 => Self::OffsetForTime(offset(reader)?),
            4 => Self::Fenced(Extent::read(reader)?),
            5 => Self::Sealed(Extent::read(reader)?),
            6 => Self::Quarantined,
            7 => {
                let (records, bytes) = (reader.u64()?, reader.u64()?);
                let damage = if reader.bool()? { Some(Damage::read(reader)?) } else { None };
                Self::Verified { records, bytes, damage }
            }
            8 => Self::Deleted,
            9 => Self::Inspected(Extent::read(reader)?),
            10 => Self::Failed(Error::read(reader)?),
            11 => Self::NotServed,
            12 => Self::TooLarge,
            13 => Self::Rebuilt(Extent::read(reader)?),
            _ => return Err(CodecError::Invalid("an outcome")),
        })
    }
}

impl Extent {
    fn encode(&self, tag: u8, out: &mut BytesMut) {
        out.put_u8(tag);
        out.put_u64(self.base.0);
        out.put_u64(self.end.0);
        out.put_u64(self.bytes);
        out.put_u64(self.epoch.0);
        out.put_bool(self.last_append.is_some());
        self.last_append.iter().for_each(|at| out.put_u64(at.0));
        out.put_bool(self.rebuilding);
        match self.state {
            State::Active => out.put_u8(0),
            State::Sealed => out.put_u8(1),
            State::Stopped(reason) => out.put_slice(&[2, reason.number()]),
            State::Quarantined(reason) => out.put_slice(&[3, reason.number()]),
        }
    }

    fn read(reader: &mut Reader) -> Result<Self, CodecError> {
        let (base, end) = (offset(reader)?, offset(reader)?);
        if end < base {
            return Err(CodecError::Invalid("an extent"));
        }
        let (bytes, epoch) = (reader.u64()?, epoch(reader)?);
        let last_append = if reader.bool()? { Some(WallTime(reader.u64()?)) } else { None };
        let rebuilding = reader.bool()?;
        let state = match reader.u8()? {
            0 => State::Active,
            1 => State::Sealed,
            2 => State::Stopped(FailReason::read(reader)?),
            3 => State::Quarantined(FailReason::read(reader)?),
            _ => return Err(CodecError::Invalid("a state")),
        };
        Ok(Self { base, end, bytes, epoch, last_append, rebuilding, state })
    }
}

impl FailReason {
    fn number(self) -> u8 {
        match self {
            Self::Enospc => 0,
            Self::Eio => 1,
            Self::Erofs => 2,
            Self::Other => 3,
        }
    }

    fn read(reader: &mut Reader) -> Result<Self, CodecError> {
        Ok(match reader.u8()? {
            0 => Self::Enospc,
            1 => Self::Eio,
            2 => Self::Erofs,
            3 => Self::Other,
            _ => return Err(CodecError::Invalid("a reason")),
        })
    }
}

impl Damage {
    fn encode(&self, out: &mut BytesMut) {
        out.put_u64(self.position);
        out.put_u64(self.offset.0);
        out.put_u8(match self.class {
            DamageClass::Header => 0,
            DamageClass::Payload => 1,
            DamageClass::Order => 2,
            DamageClass::Truncated => 3,
            DamageClass::Unsupported => 4,
            DamageClass::Meta => 5,
        });
        out.put_bool(self.resume_at.is_some());
        if let Some(resume_at) = self.resume_at {
            out.put_u64(resume_at.0);
        }
    }

    fn read(reader: &mut Reader) -> Result<Self, CodecError> {
        let (position, offset) = (reader.u64()?, offset(reader)?);
        let class = match reader.u8()? {
            0 => DamageClass::Header,
            1 => DamageClass::Payload,
            2 => DamageClass::Order,
            3 => DamageClass::Truncated,
            4 => DamageClass::Unsupported,
            5 => DamageClass::Meta,
            _ => return Err(CodecError::Invalid("a damage class")),
        };
        let resume_at = if reader.bool()? { Some(self::offset(reader)?) } else { None };
        Ok(Self { position, offset, class, resume_at })
    }
}

impl Error {
    fn encode(&self, out: &mut BytesMut) {
        let mut number = |tag: u8, number: u64| {
            out.put_u8(tag);
            out.put_u64(number);
        };
        match self {
            Self::NoSuchSegment => out.put_u8(0),
            Self::Exists => out.put_u8(1),
            Self::Sealed { end } => number(2, end.0),
            Self::Fenced { epoch } => number(3, epoch.0),
            Self::OutOfSync { end } => number(4, end.0),
            Self::OutOfRange { base } => number(5, base.0),
            Self::EndOfData { end } => number(6, end.0),
            Self::CannotSeal { end } => number(7, end.0),
            Self::Damaged(damage) => {
                out.put_u8(8);
                damage.encode(out);
            }
            Self::Quarantined(reason) => out.put_slice(&[9, reason.number()]),
            Self::Storage { detail } => {
                out.put_u8(10);
                out.put_blob(&detail[..detail.len().min(DETAIL_BYTES_MAX)]);
            }
            Self::Overloaded => out.put_u8(11),
        }
    }

    fn read(reader: &mut Reader) -> Result<Self, CodecError> {
        Ok(match reader.u8()? {
            0 => Self::NoSuchSegment,
            1 => Self::Exists,
            2 => Self::Sealed { end: offset(reader)? },
            3 => Self::Fenced { epoch: epoch(reader)? },
            4 => Self::OutOfSync { end: offset(reader)? },
            5 => Self::OutOfRange { base: offset(reader)? },
            6 => Self::EndOfData { end: offset(reader)? },
            7 => Self::CannotSeal { end: offset(reader)? },
            8 => Self::Damaged(Damage::read(reader)?),
            9 => Self::Quarantined(FailReason::read(reader)?),
            10 => {
                let detail = reader.blob()?;
                if detail.len() > DETAIL_BYTES_MAX {
                    return Err(CodecError::Invalid("the length of a detail"));
                }
                Self::Storage { detail }
            }
            11 => Self::Overloaded,
            _ => return Err(CodecError::Invalid("an error")),
        })
    }
}

/// The ordering key that maps a segment's messages to one stream.
fn lane(segment: SegmentId) -> u64 {
    super::primary::lane(segment.range).wrapping_add(segment.seq.0)
}

pub(super) fn put_range(out: &mut BytesMut, range: RangeId) {
    out.put_u128(range.topic.0);
    out.put_u64(range.seq.0);
}

pub(super) fn put_segment(out: &mut BytesMut, segment: SegmentId) {
    put_range(out, segment.range);
    out.put_u64(segment.seq.0);
}

pub(super) fn range(reader: &mut Reader) -> Result<RangeId, CodecError> {
    Ok(RangeId { topic: TopicId(reader.u128()?), seq: RangeSeq(reader.u64()?) })
}

pub(super) fn segment(reader: &mut Reader) -> Result<SegmentId, CodecError> {
    Ok(SegmentId { range: range(reader)?, seq: SegmentSeq(reader.u64()?) })
}

pub(super) fn offset(reader: &mut Reader) -> Result<Offset, CodecError> {
    let value = reader.u64()?;
    if value < NUMBER_END { Ok(Offset(value)) } else { Err(CodecError::Invalid("an offset")) }
}

fn epoch(reader: &mut Reader) -> Result<Epoch, CodecError> {
    let value = reader.u64()?;
    if value < NUMBER_END { Ok(Epoch(value)) } else { Err(CodecError::Invalid("an epoch")) }
}
