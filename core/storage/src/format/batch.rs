//! The batch frame: the unit of append, checksum, replication and recovery.
//!
//! ```text
//!  0  magic 2, version 1, flags 1      zeros never decode
//!  4  payload length          u32      1 ..= limits::BATCH_BYTES_MAX
//!  8  record count            u32      the offsets that the frame spans, at least 1
//! 12  base offset             u64      of the first record, range-relative
//! 20  append time             u64      ms, never decreases within a segment
//! 28  epoch                   u64      segment epoch it was appended under
//! 36  producer id             u64  \
//! 44  producer epoch          u32   |  zero when the producer is not idempotent
//! 48  first sequence          u32  /
//! 52  payload CRC             u32      over segment id, payload
//! 56  header CRC              u32      over segment id, bytes 0..56
//! 60  durable before          u64  \   local to this replica: masked in comparisons, never sent
//! 68  local CRC               u32  /   over segment id, replica nonce, header CRC, durable before
//! 72  payload                          the records, in the encoding that the flags name
//! ```
//!
//! Every CRC is CRC-32 (IEEE) seeded with the segment id, so another segment's frame never decodes, whether
//! it is left in a recycled file or comes from a misdirected write. The local CRC also covers the replica's
//! random nonce, so a frame from an earlier replica of the *same* segment does not decode either. A recycled
//! file therefore needs no erasing before reuse.
//!
//! `durable before` is the file position known to be fsynced when the frame was written. It distinguishes
//! corruption from a torn write; see `recovery`.

use bytes::{BufMut, Bytes};
use types::{Encoding, Epoch, Offset, SegmentId, WallTime, limits};

use super::correction::{correct_header, rewind};
use super::crc_shift::shift;

/// Size of the frame header, including the replica-local fields.
pub const HEADER_BYTES: usize = 72;
/// Size of the header prefix that is identical on every replica.
pub const SHARED_BYTES: usize = 60;
/// The first bytes of every frame of this version; the flags follow.
pub const MAGIC: [u8; 3] = [0xD7, 0x4D, VERSION];
/// The only version this build reads and writes.
const VERSION: u8 = 1;

const PAYLOAD_CRC_AT: usize = 52;
const HEADER_CRC_AT: usize = 56;
const DURABLE_AT: usize = 60;
const LOCAL_CRC_AT: usize = 68;

/// The CRC of a segment id, which binds checksums to that segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Seed(pub(crate) u32);

impl Seed {
    /// Length of the hashed segment id.
    const LEN: u64 = 32;

    #[must_use]
    pub fn of(segment: SegmentId) -> Self {
        Self(crc32fast::hash(&segment.to_bytes()))
    }

    /// A hasher that has already consumed the segment id.
    fn hasher(self) -> crc32fast::Hasher {
        crc32fast::Hasher::new_with_initial_len(self.0, Self::LEN)
    }

    /// CRC over segment id and `bytes`.
    #[must_use]
    pub fn crc(self, bytes: &[u8]) -> u32 {
        let mut hasher = self.hasher();
        hasher.update(bytes);
        hasher.finalize()
    }

    /// Computes the CRC over the segment id and a payload from the payload's unseeded CRC-32 and length. The
    /// connection hashes a request body before its segment is known.
    #[must_use]
    pub fn combine(self, unseeded: u32, len: u64) -> u32 {
        shift(self.0, len) ^ unseeded
    }

    /// Recovers the unseeded CRC-32 that was passed to [`combine`](Self::combine). That function XORs in a
    /// value that depends only on the seed and length, so it is its own inverse.
    #[must_use]
    pub fn unseeded(self, combined: u32, len: u64) -> u32 {
        self.combine(combined, len)
    }
}

/// A random value chosen when a replica is created. It distinguishes the replica's frames from those of an
/// earlier replica of the segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Nonce(pub u64);

impl Nonce {
    /// A nonce that gives the same checksums as the one with which `header` was written.
    pub(crate) fn derive(header: &[u8; HEADER_BYTES], seed: Seed) -> Self {
        let [header_crc, stored] =
            [HEADER_CRC_AT, LOCAL_CRC_AT].map(|at| u32::from_be_bytes(field(header, at)));
        let durable_before = u64::from_be_bytes(field(header, DURABLE_AT));
        let syndrome = stored ^ local_crc(Identity { seed, nonce: Self(0) }, header_crc, durable_before);
        // The low half of the nonce starts 16 bytes before the end of the checksummed input.
        Self(rewind(syndrome, 16).swap_bytes().into())
    }
}

/// The checksum inputs that bind frames to one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Identifies the segment.
    pub seed: Seed,
    /// Identifies the replica.
    pub nonce: Nonce,
}

/// Batch flags. The low three bits and bit 6 are the [`Encoding`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags(u8);

impl Flags {
    /// Its topic had `LogAppendTime`, so Kafka consumers see the append time as each record's timestamp.
    pub const APPEND_TIME: Self = Self(0b0000_1000);
    /// The frame holds no records: they were removed, or it is a [`Batch::gap`].
    pub const CONTROL: Self = Self(0b0001_0000);
    /// Compaction has removed some of the records.
    pub const SPARSE: Self = Self(0b0010_0000);
    /// The payload is a Kafka record batch.
    pub const KAFKA: Self = Self(Encoding::Kafka.id());
    /// A native batch in a fixed topic's partition other than the first. Only the recovery of metadata reads this.
    pub const PARTITION: Self = Self(0b1000_0000);

    /// The stored byte.
    #[must_use]
    pub fn bits(self) -> u8 {
        self.0
    }

    /// Parses a stored byte. Returns `None` for an unknown encoding.
    #[must_use]
    pub fn from_bits(bits: u8) -> Option<Self> {
        Encoding::from_id(bits & Encoding::MASK).map(|_| Self(bits))
    }

    /// Flags that select the given encoding.
    #[must_use]
    pub fn of(encoding: Encoding) -> Self {
        Self(encoding.id())
    }

    #[must_use]
    pub fn encoding(self) -> Encoding {
        Encoding::from_id(self.0 & Encoding::MASK).expect("the encoding was validated on construction")
    }

    /// The union of both flag sets.
    #[must_use]
    pub fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether all of `other` is set.
    #[must_use]
    pub fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}

/// Identity of an idempotent producer's batch; all zero when the producer is not idempotent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Producer {
    pub id: u64,
    /// The producer epoch.
    pub epoch: u32,
    /// Sequence number of the batch's first record.
    pub first_sequence: u32,
}

/// The frame header fields that are identical on every replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// How to read the payload.
    pub flags: Flags,
    /// Bytes of payload, 1 to [`limits::BATCH_BYTES_MAX`].
    pub payload_len: u32,
    /// The offsets that the frame spans, at least 1. Compaction can leave fewer records than that.
    pub record_count: u32,
    /// Offset of the first record.
    pub base_offset: Offset,
    /// When the primary appended it.
    pub append_time: WallTime,
    /// Segment epoch it was appended under.
    pub epoch: Epoch,
    pub producer: Producer,
    /// CRC over segment id and payload.
    pub payload_crc: u32,
}

/// Why a header does not decode as a frame of this replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Undecodable {
    /// Not a frame, or corrupt.
    #[error("not a frame header")]
    NotAHeader,
    /// An intact header of this segment with a version or flags that this build does not support.
    #[error("a frame of format version {version} with flags {flags:#04x}")]
    Unsupported { version: u8, flags: u8 },
}

impl Header {
    /// The offset after the batch's last record.
    #[must_use]
    pub fn end_offset(&self) -> Offset {
        self.base_offset.plus(u64::from(self.record_count))
    }

    /// Bytes of the whole frame.
    #[must_use]
    pub fn frame_len(&self) -> u64 {
        HEADER_BYTES as u64 + u64::from(self.payload_len)
    }

    /// Encodes the 72-byte header for the replica `identity`, whose file is known to be fsynced below
    /// `durable_before`.
    #[must_use]
    pub fn encode(&self, identity: Identity, durable_before: u64) -> [u8; HEADER_BYTES] {
        let (mut out, header_crc) = self.encode_prefix(identity.seed);
        let mut local = &mut out[DURABLE_AT..];
        local.put_u64(durable_before);
        local.put_u32(local_crc(identity, header_crc, durable_before));
        out
    }

    /// Encodes the 60-byte prefix that is identical on every replica and is sent between nodes.
    #[must_use]
    pub fn encode_shared(&self, seed: Seed) -> Bytes {
        Bytes::copy_from_slice(&self.encode_prefix(seed).0[..SHARED_BYTES])
    }

    /// Returns a full-size header with only the shared prefix filled in, and the header CRC.
    fn encode_prefix(&self, seed: Seed) -> ([u8; HEADER_BYTES], u32) {
        let mut header = [0; HEADER_BYTES];
        let mut out = &mut header[..];
        out.put_slice(&MAGIC);
        out.put_u8(self.flags.bits());
        out.put_u32(self.payload_len);
        out.put_u32(self.record_count);
        out.put_u64(self.base_offset.0);
        out.put_u64(self.append_time.0);
        out.put_u64(self.epoch.0);
        out.put_u64(self.producer.id);
        out.put_u32(self.producer.epoch);
        out.put_u32(self.producer.first_sequence);
        out.put_u32(self.payload_crc);
        let header_crc = seed.crc(&header[..HEADER_CRC_AT]);
        header[HEADER_CRC_AT..SHARED_BYTES].copy_from_slice(&header_crc.to_be_bytes());
        (header, header_crc)
    }

    /// Reads a header and its `durable before`.
    ///
    /// Every byte is covered by one of the two checksums, so a single flipped bit never decodes.
    pub fn decode(bytes: &[u8; HEADER_BYTES], identity: Identity) -> Result<(Self, u64), Undecodable> {
        let shared = bytes.first_chunk().expect("the header is longer than its shared prefix");
        let header_crc = verify_crc(shared, identity.seed)?;
        let durable_before = u64::from_be_bytes(field(bytes, DURABLE_AT));
        if local_crc(identity, header_crc, durable_before) != u32::from_be_bytes(field(bytes, LOCAL_CRC_AT)) {
            return Err(Undecodable::NotAHeader);
        }
        Ok((Self::parse(shared)?, durable_before))
    }

    /// The length of the frame that a damaged header began, or a lower bound. `None` unless a checksum ties it
    /// to this replica, which rules out the old bytes of a recycled file.
    pub(crate) fn damaged_frame_len(mut bytes: [u8; HEADER_BYTES], identity: Identity) -> Option<u64> {
        correct_header(&mut bytes[..SHARED_BYTES], |fields| identity.seed.crc(fields));
        let header_crc = u32::from_be_bytes(field(&bytes, HEADER_CRC_AT));
        let crc = |local: &[u8]| local_crc(identity, header_crc, u64::from_be_bytes(field(local, 0)));
        let is_own = crc(&bytes[DURABLE_AT..]) == u32::from_be_bytes(field(&bytes, LOCAL_CRC_AT));
        correct_header(&mut bytes[DURABLE_AT..], crc);
        match Self::decode(&bytes, identity) {
            Ok((header, _)) => Some(header.frame_len()),
            Err(_) => is_own.then_some(HEADER_BYTES as u64),
        }
    }

    /// Decodes a shared header prefix received from another node.
    pub fn decode_shared(bytes: &[u8], seed: Seed) -> Result<Self, Undecodable> {
        let bytes = <&[u8; SHARED_BYTES]>::try_from(bytes).map_err(|_| Undecodable::NotAHeader)?;
        verify_crc(bytes, seed)?;
        Self::parse(bytes)
    }

    /// Parses a shared prefix whose checksum has been verified.
    fn parse(bytes: &[u8; SHARED_BYTES]) -> Result<Self, Undecodable> {
        let u32_at = |at: usize| u32::from_be_bytes(field(bytes, at));
        let u64_at = |at: usize| u64::from_be_bytes(field(bytes, at));
        let unsupported = Undecodable::Unsupported { version: bytes[2], flags: bytes[3] };
        let flags = Flags::from_bits(bytes[3]).filter(|_| bytes[2] == VERSION).ok_or(unsupported)?;
        let header = Self {
            flags,
            payload_len: u32_at(4),
            record_count: u32_at(8),
            base_offset: Offset(u64_at(12)),
            append_time: WallTime(u64_at(20)),
            epoch: Epoch(u64_at(28)),
            producer: Producer { id: u64_at(36), epoch: u32_at(44), first_sequence: u32_at(48) },
            payload_crc: u32_at(PAYLOAD_CRC_AT),
        };
        if header.is_plausible() { Ok(header) } else { Err(Undecodable::NotAHeader) }
    }

    /// Whether the lengths and offsets are in range. True for everything this build writes.
    fn is_plausible(&self) -> bool {
        let payload_fits = (1..=limits::BATCH_BYTES_MAX).contains(&(self.payload_len as usize));
        let offsets_fit = self.base_offset.checked_add(u64::from(self.record_count)).is_some();
        payload_fits && self.record_count > 0 && offsets_fit
    }
}

/// Finishes `hasher` over frames of which every second slice is one payload. Those are not read, because the
/// header that ends the slice before has their checksum. The header of a [`Batch::gap`] has none.
pub(super) fn crc_of_frames(mut hasher: crc32fast::Hasher, segment: SegmentId, slices: &[Bytes]) -> u32 {
    let mut seed = None;
    for pair in slices.chunks(2) {
        match (pair[0].last_chunk::<HEADER_BYTES>(), pair.get(1)) {
            (Some(header), Some(payload)) if header.starts_with(&MAGIC) => {
                hasher.update(&pair[0]);
                let Seed(seed) = *seed.get_or_insert_with(|| Seed::of(segment));
                // This replaces the seed in the payload's checksum by the checksum so far.
                let stored = u32::from_be_bytes(field(header, PAYLOAD_CRC_AT));
                let crc = shift(hasher.finalize() ^ seed, payload.len() as u64) ^ stored;
                hasher = crc32fast::Hasher::new_with_initial(crc);
            }
            _ => pair.iter().for_each(|slice| hasher.update(slice)),
        }
    }
    hasher.finalize()
}

pub(super) fn unverified_payload_len(header: &[u8; HEADER_BYTES]) -> u32 {
    u32::from_be_bytes(field(header, 4))
}

/// Verifies the magic and CRC of a shared prefix, and returns the CRC.
fn verify_crc(bytes: &[u8; SHARED_BYTES], seed: Seed) -> Result<u32, Undecodable> {
    let crc = u32::from_be_bytes(field(bytes, HEADER_CRC_AT));
    let is_header = bytes[..2] == MAGIC[..2] && seed.crc(&bytes[..HEADER_CRC_AT]) == crc;
    if is_header { Ok(crc) } else { Err(Undecodable::NotAHeader) }
}

fn local_crc(identity: Identity, header_crc: u32, durable_before: u64) -> u32 {
    let mut bytes = [0; 20];
    bytes[..8].copy_from_slice(&identity.nonce.0.to_be_bytes());
    bytes[8..12].copy_from_slice(&header_crc.to_be_bytes());
    bytes[12..].copy_from_slice(&durable_before.to_be_bytes());
    identity.seed.crc(&bytes)
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    *bytes[at..].first_chunk().expect("every field is inside the header")
}

/// One record batch, as replicated by the primary and returned to readers. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    pub header: Header,
    /// The records, in the [encoding](Flags::encoding) that the header names.
    pub payload: Bytes,
}

impl Batch {
    /// A stand-in for `record_count` lost records, which a store writes as `payload_len` zeros after a zeroed
    /// header. Its checksum is wrong on purpose, so that a release that knows no gaps refuses it.
    #[must_use]
    pub fn gap(seed: Seed, base_offset: Offset, record_count: u32, payload_len: u32) -> Self {
        let payload = Bytes::from(vec![0; payload_len as usize]);
        let header = Header {
            flags: Flags::CONTROL,
            payload_len,
            record_count,
            base_offset,
            append_time: WallTime::default(),
            epoch: Epoch::ZERO,
            producer: Producer::default(),
            payload_crc: !seed.crc(&payload),
        };
        Self { header, payload }
    }

    /// Whether this is a [`gap`](Self::gap). No primary appends under epoch 0.
    #[must_use]
    pub fn is_gap(&self) -> bool {
        (self.header.epoch, self.header.flags) == (Epoch::ZERO, Flags::CONTROL)
            && self.payload.len() == self.header.payload_len as usize
    }

    /// Whether the payload matches the header's length and CRC.
    #[must_use]
    pub fn is_intact(&self, seed: Seed) -> bool {
        self.payload.len() == self.header.payload_len as usize
            && seed.crc(&self.payload) == self.header.payload_crc
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use types::{RangeId, RangeSeq, SegmentSeq, TopicId};

    use super::*;

    fn identity(topic: u128, nonce: u64) -> Identity {
        let range = RangeId { topic: TopicId(topic), seq: RangeSeq(0) };
        Identity { seed: Seed::of(SegmentId { range, seq: SegmentSeq(0) }), nonce: Nonce(nonce) }
    }

    fn header(payload: &[u8], seed: Seed) -> Header {
        Header {
            flags: Flags::APPEND_TIME,
            payload_len: u32::try_from(payload.len()).unwrap(),
            record_count: 3,
            base_offset: Offset(40),
            append_time: WallTime(1_700_000_000_000),
            epoch: Epoch(1),
            producer: Producer { id: 7, epoch: 2, first_sequence: 9 },
            payload_crc: seed.crc(payload),
        }
    }

    fn encoded(header: &Header, identity: Identity, durable: u64) -> [u8; HEADER_BYTES] {
        header.encode(identity, durable)
    }

    /// Overwrites one byte and recomputes both checksums, to imitate a frame written by another build.
    fn forged(header: &Header, identity: Identity, at: usize, value: u8) -> [u8; HEADER_BYTES] {
        let mut bytes = encoded(header, identity, 0);
        bytes[at] = value;
        let crc = identity.seed.crc(&bytes[..HEADER_CRC_AT]);
        bytes[HEADER_CRC_AT..DURABLE_AT].copy_from_slice(&crc.to_be_bytes());
        bytes[LOCAL_CRC_AT..].copy_from_slice(&local_crc(identity, crc, 0).to_be_bytes());
        bytes
    }

    #[test]
    fn checksum_of_frames_is_derived_from_their_headers() {
        let segment =
            SegmentId { range: RangeId { topic: TopicId(1), seq: RangeSeq(0) }, seq: SegmentSeq(0) };
        let frame = |payload: Vec<u8>| {
            [header(&payload, Seed::of(segment)).encode(identity(1, 2), 0).into(), payload]
        };
        let gap = [vec![0; HEADER_BYTES], vec![0; 500]];
        let frames = [frame(vec![1; 1000]), gap, frame(vec![2; 10]), frame(vec![3; 300])];
        let mut slices: Vec<_> = frames.into_iter().flatten().map(Bytes::from).collect();
        let expected = crc32fast::hash(&slices.concat());
        slices[1] = vec![9; 1000].into();
        assert_eq!(crc_of_frames(crc32fast::Hasher::new(), segment, &slices), expected);
    }

    #[test]
    fn frame_matches_golden_bytes() {
        let identity = identity(0xfeed, 5);
        let bytes = header(b"payload", identity.seed).encode(identity, 1234);
        let golden = include_bytes!("golden/batch.bin");
        assert_eq!(&bytes[..], &golden[..HEADER_BYTES]);
        assert_eq!(&golden[HEADER_BYTES..], b"payload");
    }

    #[test]
    fn zeros_never_decode() {
        assert_eq!(Header::decode(&[0; HEADER_BYTES], identity(0, 0)), Err(Undecodable::NotAHeader));
    }

    #[test]
    fn every_bit_flip_is_detected() {
        let identity = identity(1, 2);
        let bytes = encoded(&header(b"abc", identity.seed), identity, 99);
        for bit in 0..HEADER_BYTES * 8 {
            let mut flipped = bytes;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Header::decode(&flipped, identity), Err(Undecodable::NotAHeader), "bit {bit}");
            let shared = Header::decode_shared(&flipped[..SHARED_BYTES], identity.seed);
            assert_eq!(shared.is_err(), bit / 8 < SHARED_BYTES, "bit {bit}");
        }
    }

    #[test]
    fn frames_of_another_segment_or_an_earlier_replica_do_not_decode() {
        let original = identity(1, 2);
        let bytes = encoded(&header(b"abc", original.seed), original, 0);
        assert!(Header::decode(&bytes, original).is_ok());
        assert!(Header::decode(&bytes, identity(2, 2)).is_err());
        assert!(Header::decode(&bytes, identity(1, 3)).is_err());
    }

    #[test]
    fn newer_versions_and_unknown_flags_are_rejected() {
        let identity = identity(1, 2);
        let header = header(b"abc", identity.seed);
        let later = forged(&header, identity, 2, VERSION + 1);
        assert!(matches!(Header::decode(&later, identity), Err(Undecodable::Unsupported { version: 2, .. })));
        for unknown in [0x83, 0x41, 3, 7, 0b1000 | 5] {
            let flagged = forged(&header, identity, 3, unknown);
            let decoded = Header::decode(&flagged, identity);
            assert!(
                matches!(decoded, Err(Undecodable::Unsupported { flags, .. }) if flags == unknown),
                "{unknown}"
            );
        }
    }

    #[test]
    fn flags_name_the_encoding() {
        assert_eq!(Flags::KAFKA.bits(), 0x40);
        for encoding in types::Compression::ALL.map(Encoding::Native).into_iter().chain([Encoding::Kafka]) {
            let flags = Flags::of(encoding).with(Flags::APPEND_TIME);
            assert_eq!((flags.encoding(), flags.has(Flags::APPEND_TIME)), (encoding, true));
            assert_eq!(Flags::from_bits(flags.bits()), Some(flags));
        }
        assert_eq!(Flags::default().encoding(), Encoding::PLAIN);
    }

    #[test]
    fn implausible_numbers_do_not_decode_even_with_good_checksums() {
        let identity = identity(1, 2);
        let good = header(b"abc", identity.seed);
        for bad in [
            Header { payload_len: 0, ..good },
            Header { payload_len: u32::MAX, ..good },
            Header { record_count: 0, ..good },
            Header { base_offset: Offset(u64::MAX - 1), ..good },
        ] {
            assert!(Header::decode(&encoded(&bad, identity, 0), identity).is_err(), "{bad:?}");
        }
    }

    proptest! {
        #[test]
        fn headers_round_trip(
            payload in prop::collection::vec(any::<u8>(), 1..200), count in 1u32.., base in 0..u64::MAX / 2,
            time: u64, epoch: u64, id: u64, durable: u64, nonce: u64,
        ) {
            let identity = identity(3, nonce);
            let header = Header {
                record_count: count, base_offset: Offset(base), append_time: WallTime(time), epoch: Epoch(epoch),
                producer: Producer { id, epoch: count, first_sequence: 1 }, ..header(&payload, identity.seed)
            };
            let bytes = encoded(&header, identity, durable);
            prop_assert_eq!(Header::decode(&bytes, identity), Ok((header, durable)));
            let shared = header.encode_shared(identity.seed);
            prop_assert_eq!(&shared[..], &bytes[..SHARED_BYTES]);
            prop_assert_eq!(Header::decode_shared(&shared, identity.seed), Ok(header));
            for wrong_len in [&bytes[..], &shared[..SHARED_BYTES - 1], &[]] {
                prop_assert!(Header::decode_shared(wrong_len, identity.seed).is_err());
            }
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::array::uniform32(any::<u8>())) {
            let mut header = [0xA5; HEADER_BYTES];
            header[..3].copy_from_slice(&MAGIC);
            header[40..].copy_from_slice(&bytes);
            prop_assert!(Header::decode(&header, identity(1, 1)).is_err());
        }

        #[test]
        fn unseeded_crc_combines_with_the_segment_seed(body in prop::collection::vec(any::<u8>(), 0..3000)) {
            let seed = identity(77, 0).seed;
            prop_assert_eq!(seed.combine(crc32fast::hash(&body), body.len() as u64), seed.crc(&body));
        }
    }
}
