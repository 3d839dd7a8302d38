//! The stored and transmitted form of a snapshot: the membership and the encoded state machine.
//!
//! ```text
//!   "MRSI" version:u8 members state:blob crc32
//! ```
//!
//! The membership is included because the snapshot replaces the entries that established it. The checksum
//! covers all preceding bytes, so an image received in chunks is verified as a whole.

use bytes::{BufMut, Bytes, BytesMut};
use types::codec::{Error, Reader, Writer};

use crate::members::{Member, Members, ReplicaId};

const MAGIC: [u8; 4] = *b"MRSI";
const VERSION: u8 = 1;
const CRC_BYTES: usize = 4;

/// A decoded snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Image {
    /// The members at the snapshot's last entry.
    pub members: Members,
    /// The encoded state machine.
    pub state: Bytes,
}

impl Image {
    pub(crate) fn encode(members: &Members, state: &[u8]) -> Bytes {
        let mut bytes = BytesMut::with_capacity(64 + state.len() + members.len() * 32);
        bytes.extend_from_slice(&MAGIC);
        bytes.put_u8(VERSION);
        members.encode(&mut bytes);
        bytes.put_blob(state);
        let crc = crc32fast::hash(&bytes);
        bytes.put_u32(crc);
        bytes.freeze()
    }

    /// Encodes the image of a group whose only member is `node`, as replica 1.
    #[must_use]
    pub fn encode_for_sole_voter(node: types::NodeId, state: &[u8]) -> Bytes {
        Self::encode(&Members::bootstrap(&[node]), state)
    }

    /// Encodes the image of a group from which all replicas up to `last_id`, except `voter`, are removed.
    #[must_use]
    pub fn encode_forced(voter: Member, last_id: ReplicaId, state: &[u8]) -> Bytes {
        Self::encode(&Members::sole_voter(voter, last_id), state)
    }

    /// Verifies and decodes an image.
    pub fn decode(bytes: Bytes) -> Result<Self, Error> {
        let checksum = crc32fast::hash(&bytes);
        Self::decode_checksummed(bytes, checksum)
    }

    /// The CRC-32 of a whole valid image, derived from its trailer without reading the rest.
    #[must_use]
    pub fn checksum(image: &[u8]) -> u32 {
        let trailer = image.last_chunk::<CRC_BYTES>().copied().unwrap_or_default();
        let mut hasher = crc32fast::Hasher::new_with_initial(u32::from_be_bytes(trailer));
        hasher.update(&trailer);
        hasher.finalize()
    }

    /// Like [`decode`](Self::decode), for a caller that already has the CRC-32 of all of `bytes`.
    pub fn decode_checksummed(bytes: Bytes, checksum: u32) -> Result<Self, Error> {
        let body = bytes.slice(..bytes.len().checked_sub(CRC_BYTES).ok_or(Error::Truncated)?);
        // Appending the same bytes keeps different CRCs different, so this checks the body's CRC.
        if checksum != Self::checksum(&bytes) {
            return Err(Error::Invalid("a snapshot's checksum"));
        }
        let mut reader = Reader::new(body);
        if reader.take(MAGIC.len())? != MAGIC[..] || reader.u8()? != VERSION {
            return Err(Error::Invalid("a snapshot's version"));
        }
        let members = Members::decode(&mut reader)?;
        let state = reader.blob()?;
        reader.finish()?;
        Ok(Self { members, state })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derived_checksum_covers_every_bit() {
        let image = Image::encode_for_sole_voter(types::NodeId(1), b"state");
        assert_eq!(Image::checksum(&image), crc32fast::hash(&image));
        for bit in 0..image.len() * 8 {
            let mut damaged = image.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(Image::decode(damaged.into()).is_err(), "bit {bit}");
        }
    }
}
