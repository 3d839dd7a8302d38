//! Requests to a segment replica on another node, and their replies.
//!
//! These types mirror the store's requests but are defined separately, so that the wire format does not
//! depend on a build's storage API. A frame (the header and payload of one batch) is opaque here; the
//! receiver verifies its checksums.

use bytes::Bytes;
use types::codec::{self, Codec, Format, Reader, Writer};
pub use types::replica::{Damage, DamageClass, Extent, FailReason, State};
use types::{Epoch, Offset, SegmentId, WallTime, limits};

/// Maximum length of a frame header.
const HEADER_BYTES_MAX: usize = 255;
/// Maximum length of a human-readable error detail.
pub const DETAIL_BYTES_MAX: usize = 512;

/// A request addressed to one segment replica.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct ReplicaRequest {
    pub segment: SegmentId,
    /// Whether to use a bulk stream. A segment's requests stay in order within each stream class, but not
    /// across classes.
    pub bulk: bool,
    pub request: Request,
}

/// An operation on a replica.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum Request {
    /// Creates an empty replica.
    Create {
        /// Offset of its first record.
        #[codec(valid = Offset::is_bounded)]
        base: Offset,
        /// Appends with a lower epoch are refused.
        #[codec(valid = Epoch::is_bounded)]
        epoch: Epoch,
        /// A hint that the segment will reach its full size.
        expect_full: bool,
        /// The replica replaces a lost one, and lacks acknowledged records until it is backfilled.
        rebuilding: bool,
    } = 0,
    /// Appends batches atomically. The first must start at the replica's end.
    Append {
        /// The sender's epoch.
        #[codec(valid = Epoch::is_bounded)]
        epoch: Epoch,
        /// At least one, with contiguous offsets.
        #[codec(len = 1..=limits::PEER_BATCH_MESSAGES_MAX)]
        frames: Vec<Frame>,
    } = 1,
    /// Reads whole batches.
    Read {
        /// The first offset to read.
        #[codec(valid = Offset::is_bounded)]
        from: Offset,
        /// Size limit for the reply. At least one batch is returned, even if it is larger.
        bytes_max: u32,
    } = 2,
    /// Finds the offset of the first batch appended at or after `at`.
    SeekTime { at: WallTime } = 3,
    /// Makes the replica refuse appends with a lower epoch.
    Fence {
        #[codec(valid = Epoch::is_bounded)]
        epoch: Epoch,
    } = 4,
    /// Seals the replica permanently.
    Seal {
        /// Exclusive end offset.
        #[codec(valid = Offset::is_bounded)]
        end: Offset,
        /// The seal time.
        at: WallTime,
    } = 5,
    /// Takes the replica out of service.
    Quarantine { reason: FailReason } = 6,
    /// Verifies every frame.
    Verify = 7,
    /// Deletes the replica.
    Delete = 8,
    /// Returns the replica's [`Extent`].
    Inspect = 9,
    /// Marks a rebuilding replica as complete.
    Rebuilt = 10,
}

/// One batch in transit, with only the fields that are identical on every replica.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Frame {
    /// The encoded batch header.
    #[codec(len = ..=HEADER_BYTES_MAX)]
    pub header: Bytes,
    /// The records.
    pub payload: super::Checksummed,
}

/// The outcome of a replica request.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum Reply {
    /// The empty replica is durable.
    Created = 0,
    /// All records before `end` are durable.
    Appended {
        /// Exclusive end offset.
        #[codec(valid = Offset::is_bounded)]
        end: Offset,
    } = 1,
    /// Whole batches in order, at least one.
    Read(#[codec(len = ..=limits::PEER_BATCH_MESSAGES_MAX)] Vec<Frame>) = 2,
    /// The first offset appended at or after the requested time.
    OffsetForTime(#[codec(valid = Offset::is_bounded)] Offset) = 3,
    /// The fence is durable.
    Fenced(Extent) = 4,
    /// The seal is durable.
    Sealed(Extent) = 5,
    /// The replica is out of service.
    Quarantined = 6,
    /// The result of verification.
    Verified {
        /// Records in the intact frames before the first corruption.
        records: u64,
        /// Size of those frames.
        bytes: u64,
        /// The first corruption, if any.
        damage: Option<Damage>,
    } = 7,
    /// The replica no longer exists.
    Deleted = 8,
    Inspected(Extent) = 9,
    /// The request was refused or failed.
    Failed(Error) = 10,
    /// Not executed: the node is not currently serving replicas.
    NotServed = 11,
    /// The reply is too large for a bulk stream. Retry with `bulk` unset.
    TooLarge = 12,
    /// The replica is durably marked as complete.
    Rebuilt(Extent) = 13,
}

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
#[repr(u8)]
pub enum Error {
    /// The node has no replica of the segment.
    NoSuchSegment = 0,
    /// The replica already exists.
    Exists = 1,
    /// The replica is sealed.
    Sealed {
        /// Exclusive end offset.
        #[codec(valid = Offset::is_bounded)]
        end: Offset,
    } = 2,
    /// The sender's epoch is stale.
    Fenced {
        /// The replica's current epoch.
        #[codec(valid = Epoch::is_bounded)]
        epoch: Epoch,
    } = 3,
    /// The batch does not start at the replica's end.
    OutOfSync {
        /// Where an append must start.
        #[codec(valid = Offset::is_bounded)]
        end: Offset,
    } = 4,
    /// The offset is below the replica's base.
    OutOfRange {
        /// First offset held.
        #[codec(valid = Offset::is_bounded)]
        base: Offset,
    } = 5,
    /// The offset is at or past the replica's durable end.
    EndOfData {
        /// Exclusive end offset.
        #[codec(valid = Offset::is_bounded)]
        end: Offset,
    } = 6,
    /// The requested end is not a batch boundary, or is past the durable end.
    CannotSeal {
        /// Exclusive durable end.
        #[codec(valid = Offset::is_bounded)]
        end: Offset,
    } = 7,
    /// The requested data is corrupt.
    Damaged(Damage) = 8,
    /// The replica is stopped or quarantined.
    Quarantined(FailReason) = 9,
    /// A disk operation failed during this request.
    Storage {
        /// Human-readable, at most [`DETAIL_BYTES_MAX`] bytes.
        #[codec(len = ..=DETAIL_BYTES_MAX, with = Truncated)]
        detail: Bytes,
    } = 10,
    /// Not executed: too many requests are queued.
    Overloaded = 11,
}

impl ReplicaRequest {
    /// The ordering key that maps a segment's requests to one stream.
    pub(super) fn lane(&self) -> u64 {
        super::primary::lane(self.segment.range).wrapping_add(self.segment.seq.0)
    }
}

impl Frame {
    #[must_use]
    pub fn encoded_bytes(&self) -> usize {
        self.encoded_len()
    }
}

/// A detail that is cut to its limit, so that the receiver accepts it.
struct Truncated;

impl Format<Bytes> for Truncated {
    const BYTES_MIN: usize = Bytes::BYTES_MIN;

    fn encode_to(detail: &Bytes, out: &mut impl Writer) {
        out.put_blob(&detail[..detail.len().min(DETAIL_BYTES_MAX)]);
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Bytes> {
        reader.blob()
    }
}
