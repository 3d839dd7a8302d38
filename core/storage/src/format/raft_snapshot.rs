//! The Raft snapshot file format.
//!
//! ```text
//!  0  magic "RSN", version 1
//!  4  payload length   u64
//! 12  group            u64
//! 20  index            u64      the last entry it covers
//! 28  term             u64      that entry's
//! 36  payload CRC      u32
//! 40  header CRC       u32      over bytes 0..40
//! 44  payload                   to the end of the file
//! ```

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::{self, Reader};
use types::{RaftIndex, Term, VnodeId};

use super::correction::{correct_header, correct_payload, locate_bit};

/// Bytes before the payload.
pub const HEADER_BYTES: usize = 44;
const MAGIC: [u8; 3] = *b"RSN";
const VERSION: u8 = 1;
const CRC_AT: usize = 40;
/// The longest payload that a broker corrects. At this size, 1 in 512 cases of larger damage imitates a flipped
/// bit. Beyond it, a new replica from the leader is the safer repair.
const CORRECTED_BYTES_MAX: usize = 1024 * 1024;

/// Identifies a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Id {
    pub group: VnodeId,
    /// The last included index.
    pub index: RaftIndex,
    /// The last included term.
    pub term: Term,
}

/// Why a file does not decode as the expected snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The file has this newer format version.
    #[error("snapshot file version {0} is newer than the supported version {VERSION}")]
    NewerVersion(u8),
    /// The magic, length or a checksum does not match.
    #[error("damaged")]
    Damaged,
    /// The file is intact but holds a different snapshot.
    #[error("a different snapshot")]
    IdMismatch,
}

/// Encodes the header that precedes `payload`.
#[must_use]
pub fn encode_header(id: Id, payload: &[u8]) -> Bytes {
    encode_header_checksummed(id, payload.len(), crc32fast::hash(payload))
}

pub(crate) fn encode_header_checksummed(id: Id, payload_bytes: usize, checksum: u32) -> Bytes {
    let mut out = BytesMut::with_capacity(HEADER_BYTES);
    out.put_slice(&MAGIC);
    out.put_u8(VERSION);
    out.put_u64(payload_bytes as u64);
    out.put_u64(id.group.0);
    out.put_u64(id.index.0);
    out.put_u64(id.term.0);
    out.put_u32(checksum);
    out.put_u32(crc32fast::hash(&out[..CRC_AT]));
    out.freeze()
}

/// Verifies that the file `bytes` holds exactly the snapshot `id`, and returns its payload.
pub fn decode(id: Id, bytes: &Bytes) -> Result<Bytes, Error> {
    decode_checksummed(id, bytes, payload_checksum(bytes))
}

fn payload_checksum(file: &[u8]) -> u32 {
    crc32fast::hash(file.get(HEADER_BYTES..).unwrap_or_default())
}

/// Like [`decode`], given the CRC-32 of the bytes after the header.
pub(crate) fn decode_checksummed(id: Id, bytes: &Bytes, checksum: u32) -> Result<Bytes, Error> {
    let (found, payload) = verify(bytes, checksum)?;
    if found == id { Ok(payload) } else { Err(Error::IdMismatch) }
}

/// Verifies the file `bytes`, and returns the id and payload of the snapshot that it holds.
pub fn decode_any(bytes: &Bytes) -> Result<(Id, Bytes), Error> {
    verify(bytes, payload_checksum(bytes))
}

fn verify(bytes: &Bytes, checksum: u32) -> Result<(Id, Bytes), Error> {
    let Some(header) = bytes.get(..HEADER_BYTES) else { return Err(Error::Damaged) };
    if header[..3] != MAGIC || header[CRC_AT..] != crc32fast::hash(&header[..CRC_AT]).to_be_bytes() {
        return Err(Error::Damaged);
    }
    if header[3] > VERSION {
        return Err(Error::NewerVersion(header[3]));
    }
    let (found, len, crc) = parse_fields(&header[4..CRC_AT]).map_err(|_| Error::Damaged)?;
    let payload = bytes.slice(HEADER_BYTES..);
    if len != payload.len() as u64 || crc != checksum {
        return Err(Error::Damaged);
    }
    Ok((found, payload))
}

/// If one flipped bit keeps `file` from being the snapshot `id`, returns its byte position and the right file.
pub(crate) fn correct_bit(id: Id, file: &[u8]) -> Option<(usize, Bytes)> {
    let (header, payload) = file.split_at_checked(HEADER_BYTES)?;
    let (at, byte) = if payload.len() > CORRECTED_BYTES_MAX {
        locate_bit(header, |header| correct_header(header, crc32fast::hash))
    } else {
        locate_bit(file, |file| correct(file).pop())
    }?;
    let mut file = file.to_vec();
    file[at] = byte;
    let file = Bytes::from(file);
    decode(id, &file).is_ok().then_some((at, file))
}

/// Corrects one damaged byte in the header and one in the payload. Returns the positions of those bytes.
pub fn correct(file: &mut [u8]) -> Vec<usize> {
    let Some((header, payload)) = file.split_at_mut_checked(HEADER_BYTES) else { return Vec::new() };
    let mut corrected = Vec::from_iter(correct_header(header, crc32fast::hash));
    if let Ok((_, _, crc)) = parse_fields(&header[4..CRC_AT]) {
        let syndrome = crc32fast::hash(payload) ^ crc;
        corrected.extend(correct_payload(payload, syndrome).map(|byte| HEADER_BYTES + byte));
    }
    corrected
}

fn parse_fields(bytes: &[u8]) -> Result<(Id, u64, u32), codec::Error> {
    let mut reader = Reader::new(Bytes::copy_from_slice(bytes));
    let len = reader.u64()?;
    let group = VnodeId(reader.u64()?);
    let id = Id { group, index: RaftIndex(reader.u64()?), term: Term(reader.u64()?) };
    Ok((id, len, reader.u32()?))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    const ID: Id = Id { group: VnodeId(3), index: RaftIndex(20), term: Term(4) };

    fn file() -> Vec<u8> {
        let mut bytes = encode_header(ID, b"state").to_vec();
        bytes.extend_from_slice(b"state");
        bytes
    }

    #[test]
    fn encoding_matches_golden_bytes() {
        let hex: String = file().iter().map(|b| format!("{b:02x}")).collect();
        let expected = concat!(
            "52534e0100000000000000050000000000000003000000000000001400000000000000",
            "04",
            "a393d2fb33c055ae7374617465",
        );
        assert_eq!(hex, expected);
        assert_eq!(decode(ID, &file().into()).unwrap(), Bytes::from_static(b"state"));
    }

    #[test]
    fn long_payload_is_not_corrected_but_its_header_is() {
        for len in [CORRECTED_BYTES_MAX, CORRECTED_BYTES_MAX + 1] {
            let payload = vec![7; len];
            let good = [&encode_header(ID, &payload)[..], &payload].concat();
            let is_corrected = |at: usize| {
                let mut bad = good.clone();
                bad[at] ^= 4;
                correct_bit(ID, &bad).is_some_and(|(_, file)| file == good)
            };
            assert_eq!([37, 5000].map(is_corrected), [true, len == CORRECTED_BYTES_MAX]);
        }
    }

    #[test]
    fn corrupt_or_mismatched_files_are_rejected() {
        for len in 0..file().len() {
            assert_eq!(decode(ID, &file()[..len].to_vec().into()), Err(Error::Damaged), "{len}");
        }
        for bit in 0..file().len() * 8 {
            let mut bytes = file();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(ID, &bytes.into()), Err(Error::Damaged), "bit {bit}");
        }
        let mut longer = file();
        longer.push(0);
        assert_eq!(decode(ID, &longer.into()), Err(Error::Damaged));
        assert_eq!(decode(Id { index: RaftIndex(21), ..ID }, &file().into()), Err(Error::IdMismatch));
    }
}
