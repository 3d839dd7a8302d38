//! `copy.meta`: a replica's identity and persistent state. The file is replaced atomically, never modified in
//! place.
//!
//! ```text
//!  0  magic "MLCM"            4
//!  4  version                 u16      1
//!  6  flags                   u16      sealed 1, quarantined 2, rebuilding 4, repair intent 8, deleting 16,
//!                                      end unknown 32
//!  8  topic, range, segment   16+8+8
//! 40  base offset             u64
//! 48  nonce                   u64      see `batch`
//! 56  epoch                   u64      highest accepted; appends below it are rejected
//! 64  durable position        u64      log bytes known to be fsynced
//! 72  durable end             u64      offset at that position
//! 80  sealed at               u64      ms; until then the torn end, or 0
//! 88  first journal sequence  u64      lowest journal generation that can hold the replica's frames
//! 96  quarantine reason       u32      0 unless quarantined
//! 100 CRC                     u32      over bytes 0..100
//! ```
//!
//! Once a replica is sealed, its durable position and end are final.

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::{self, Reader};
use types::{Epoch, Offset, RangeId, RangeSeq, SegmentId, SegmentSeq, TopicId, WallTime};

use super::batch::{Identity, Nonce, Seed};
use super::correction::{correct_header, locate_bit};
use crate::store::FailReason;

/// Size of the file.
pub const META_BYTES: usize = 104;
const MAGIC: [u8; 4] = *b"MLCM";
const VERSION: u16 = 1;
const CRC_AT: usize = META_BYTES - 4;

const SEALED: u16 = 1;
const QUARANTINED: u16 = 2;
const REBUILDING: u16 = 4;
const REPAIR_INTENT: u16 = 8;
const DELETING: u16 = 16;
const END_UNKNOWN: u16 = 32;

/// The contents of `copy.meta`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Meta {
    pub segment: SegmentId,
    /// Offset of the segment's first record.
    pub base: Offset,
    /// Chosen at random when the replica was created.
    pub nonce: Nonce,
    /// Highest epoch accepted; appends below it are refused.
    pub epoch: Epoch,
    /// Log bytes known to be fsynced when this file was written.
    pub durable_position: u64,
    /// The offset at `durable_position`.
    pub durable_end: Offset,
    /// When the replica was sealed, or `None` while it accepts appends.
    pub sealed_at: Option<WallTime>,
    /// Earlier journal generations hold no frames of this replica, so corruption in them does not affect it.
    pub first_journal_sequence: u64,
    /// Why the replica is quarantined, if it is.
    pub quarantined: Option<FailReason>,
    /// The replica was created late and has not yet received a live append. It cannot serve as a source, and
    /// its replies do not count.
    pub rebuilding: bool,
    /// A repair has started to replace this replica's data.
    pub repair_intent: bool,
    /// The replica is being deleted. Startup completes an interrupted deletion.
    pub deleting: bool,
    /// The replica is quarantined, and may have acknowledged records beyond the end of its log.
    pub end_unknown: bool,
    /// The log position at which the frames ended that recovery dropped as torn, or 0. A seal replaces it in
    /// the file.
    pub torn_end: u64,
}

/// Why a `copy.meta` file does not decode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Undecodable {
    /// Corrupt, or not a `copy.meta` file.
    #[error("copy.meta is damaged")]
    Damaged,
    /// Intact, but of a newer format.
    #[error("copy.meta has format version {0}, but this build supports {VERSION}")]
    NewerVersion(u16),
}

impl From<codec::Error> for Undecodable {
    fn from(_: codec::Error) -> Self {
        Self::Damaged
    }
}

impl Meta {
    /// Metadata for a new, empty replica.
    #[must_use]
    pub fn new(segment: SegmentId, base: Offset, nonce: Nonce, epoch: Epoch) -> Self {
        Self {
            segment,
            base,
            nonce,
            epoch,
            durable_position: 0,
            durable_end: base,
            sealed_at: None,
            first_journal_sequence: 0,
            quarantined: None,
            rebuilding: false,
            repair_intent: false,
            deleting: false,
            end_unknown: false,
            torn_end: 0,
        }
    }

    /// Whether the replica counts towards quorums. Only such a replica's changes may bypass `copy.meta`.
    pub(crate) fn is_in_service(&self) -> bool {
        self.quarantined.is_none() && !self.rebuilding && !self.deleting
    }

    /// The checksum inputs for this replica's frames.
    #[must_use]
    pub fn identity(&self) -> Identity {
        Identity { seed: Seed::of(self.segment), nonce: self.nonce }
    }

    #[must_use]
    pub fn encode(&self) -> Bytes {
        let flag = |on: bool, bit: u16| if on { bit } else { 0 };
        let mut out = BytesMut::with_capacity(META_BYTES);
        out.put_slice(&MAGIC);
        out.put_u16(VERSION);
        out.put_u16(
            flag(self.sealed_at.is_some(), SEALED)
                | flag(self.quarantined.is_some(), QUARANTINED)
                | flag(self.rebuilding, REBUILDING)
                | flag(self.repair_intent, REPAIR_INTENT)
                | flag(self.deleting, DELETING)
                | flag(self.end_unknown, END_UNKNOWN),
        );
        out.put_slice(&self.segment.to_bytes());
        out.put_u64(self.base.0);
        out.put_u64(self.nonce.0);
        out.put_u64(self.epoch.0);
        out.put_u64(self.durable_position);
        out.put_u64(self.durable_end.0);
        out.put_u64(self.sealed_at.map_or(self.torn_end, |at| at.0));
        out.put_u64(self.first_journal_sequence);
        out.put_u32(self.quarantined.map_or(0, reason_code));
        let crc = crc32fast::hash(&out);
        out.put_u32(crc);
        out.freeze()
    }

    /// Like [`decode`](Self::decode), but corrects one flipped bit, and returns whether it did.
    ///
    /// Two valid files differ in at least five bits, so up to three flipped bits never yield another epoch or
    /// seal. Random damage imitates one bit with a probability of 2^-22.
    pub fn decode_correcting(bytes: &Bytes) -> Result<(Self, bool), Undecodable> {
        match Self::decode(bytes) {
            Err(error @ Undecodable::Damaged) if bytes.len() == META_BYTES => {
                let (at, byte) =
                    locate_bit(bytes, |file| correct_header(file, crc32fast::hash)).ok_or(error)?;
                let mut corrected = bytes.to_vec();
                corrected[at] = byte;
                Ok((Self::decode(&corrected.into())?, true))
            }
            decoded => Ok((decoded?, false)),
        }
    }

    /// Decodes a file of exactly [`META_BYTES`] bytes.
    pub fn decode(bytes: &Bytes) -> Result<Self, Undecodable> {
        let mut reader = Reader::new(bytes.clone());
        if reader.take(4)?[..] != MAGIC {
            return Err(Undecodable::Damaged);
        }
        let version = reader.u16()?;
        let stored_crc = bytes.last_chunk::<4>().ok_or(Undecodable::Damaged)?;
        if crc32fast::hash(&bytes[..bytes.len() - 4]).to_be_bytes() != *stored_crc {
            return Err(Undecodable::Damaged);
        }
        // Future versions must keep the magic, version and trailing checksum, so that they can be
        // distinguished from corruption.
        if version > VERSION {
            return Err(Undecodable::NewerVersion(version));
        }
        if bytes.len() != META_BYTES || version != VERSION {
            return Err(Undecodable::Damaged);
        }
        let flags = reader.u16()?;
        if flags & !(SEALED | QUARANTINED | REBUILDING | REPAIR_INTENT | DELETING | END_UNKNOWN) != 0 {
            return Err(Undecodable::Damaged);
        }
        let range = RangeId { topic: TopicId(reader.u128()?), seq: RangeSeq(reader.u64()?) };
        let mut meta = Self {
            segment: SegmentId { range, seq: SegmentSeq(reader.u64()?) },
            base: Offset(reader.u64()?),
            nonce: Nonce(reader.u64()?),
            epoch: Epoch(reader.u64()?),
            durable_position: reader.u64()?,
            durable_end: Offset(reader.u64()?),
            sealed_at: Some(WallTime(reader.u64()?)),
            first_journal_sequence: reader.u64()?,
            quarantined: reason_from_code(reader.u32()?).filter(|_| flags & QUARANTINED != 0),
            rebuilding: flags & REBUILDING != 0,
            repair_intent: flags & REPAIR_INTENT != 0,
            deleting: flags & DELETING != 0,
            end_unknown: flags & END_UNKNOWN != 0,
            torn_end: 0,
        };
        if flags & SEALED == 0 {
            meta.torn_end = meta.sealed_at.take().map_or(0, |field| field.0);
        }
        debug_assert_eq!(reader.remaining(), META_BYTES - CRC_AT);
        // Accept only the canonical encoding.
        if meta.encode() == *bytes && meta.durable_end >= meta.base {
            Ok(meta)
        } else {
            Err(Undecodable::Damaged)
        }
    }
}

fn reason_code(reason: FailReason) -> u32 {
    match reason {
        FailReason::Enospc => 1,
        FailReason::Eio => 2,
        FailReason::Erofs => 3,
        FailReason::Other => 4,
    }
}

fn reason_from_code(code: u32) -> Option<FailReason> {
    [FailReason::Enospc, FailReason::Eio, FailReason::Erofs, FailReason::Other]
        .into_iter()
        .find(|reason| reason_code(*reason) == code)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn meta() -> Meta {
        let range = RangeId { topic: TopicId(0x1234), seq: RangeSeq(3) };
        Meta {
            durable_position: 4096,
            durable_end: Offset(57),
            sealed_at: Some(WallTime(1_700_000_000_000)),
            first_journal_sequence: 12,
            quarantined: Some(FailReason::Eio),
            ..Meta::new(SegmentId { range, seq: SegmentSeq(9) }, Offset(40), Nonce(0xabcd), Epoch(2))
        }
    }

    #[test]
    fn meta_matches_golden_bytes() {
        assert_eq!(&meta().encode()[..], include_bytes!("golden/copy.meta"));
    }

    #[test]
    fn zeroed_truncated_and_corrupt_files_are_rejected() {
        assert_eq!(Meta::decode(&Bytes::from_static(&[0; META_BYTES])), Err(Undecodable::Damaged));
        let good = meta().encode();
        for len in 0..META_BYTES {
            assert_eq!(Meta::decode(&good.slice(..len)), Err(Undecodable::Damaged), "truncated at {len}");
        }
        for bit in 0..META_BYTES * 8 {
            let mut bytes = good.to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Meta::decode(&bytes.into()), Err(Undecodable::Damaged), "bit {bit}");
        }
        let mut long = good.to_vec();
        long.push(0);
        assert_eq!(Meta::decode(&long.into()), Err(Undecodable::Damaged));
    }

    #[test]
    fn newer_version_is_reported() {
        let mut bytes = meta().encode().to_vec();
        bytes.truncate(CRC_AT);
        bytes[4..6].copy_from_slice(&7u16.to_be_bytes());
        bytes.extend_from_slice(b"fields nobody knows yet");
        let crc = crc32fast::hash(&bytes);
        bytes.extend_from_slice(&crc.to_be_bytes());
        assert_eq!(Meta::decode(&bytes.into()), Err(Undecodable::NewerVersion(7)));
    }

    proptest! {
        #[test]
        fn one_flipped_bit_is_corrected_and_more_are_refused(bits in prop::collection::btree_set(0..META_BYTES * 8, 1..=3)) {
            let mut bytes = meta().encode().to_vec();
            bits.iter().for_each(|bit| bytes[bit / 8] ^= 1 << (bit % 8));
            let expected = if bits.len() == 1 { Ok((meta(), true)) } else { Err(Undecodable::Damaged) };
            prop_assert_eq!(Meta::decode_correcting(&bytes.into()), expected);
        }

        #[test]
        fn metas_round_trip(
            position: u64, end in 40u64.., epoch: u64, sealed: Option<u64>, first_journal_sequence: u64, flags: [bool; 3], reason in 0u32..5,
        ) {
            let meta = Meta {
                durable_position: position, durable_end: Offset(end), epoch: Epoch(epoch),
                sealed_at: sealed.map(WallTime), first_journal_sequence, quarantined: reason_from_code(reason), rebuilding: flags[0],
                repair_intent: flags[1], deleting: flags[2], torn_end: sealed.map_or(!position, |_| 0), ..meta()
            };
            prop_assert_eq!(Meta::decode(&meta.encode()), Ok(meta));
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            prop_assert!(Meta::decode(&bytes.into()).is_err());
        }
    }
}
