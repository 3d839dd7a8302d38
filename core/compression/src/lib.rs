//! Batches packed and unpacked: bytes to bytes, within bounds.
//!
//! ```text
//! packed = plain length:u32 data        data = one LZ4 block, or one or more Zstandard frames
//! ```
//!
//! Owns that form and the only calls of the libraries behind it. Knows nothing of frames, disks or clients.
//!
//! Invariants:
//! - the plain length is compared with the bound, and with what so many bytes can come to at all, before anything is
//!   allocated for it, and never is more allocated than it says;
//! - what unpacks has exactly the length it says, and what was checked holds exactly the records it says.

use bytes::{BufMut, Bytes, BytesMut};
use types::Compression;
use types::limits;
use types::record::Walk;

/// Bytes in front of the packed data.
pub const HEAD_BYTES: usize = 4;
/// How hard Zstandard tries: its own default, which is where more begins to cost much.
const ZSTD_LEVEL: i32 = 3;
/// Most bytes that one byte of an LZ4 block stands for.
const LZ4_RATIO_MAX: usize = 255;
/// Records that do not pack grow by no more than this part, twice what either library may need,
const GROWTH_SHARE_MAX: usize = 128;
/// and so many bytes.
const GROWTH_BYTES_MAX: usize = 256;
/// Most bytes that one block of Zstandard comes to, and the fewest that one takes.
const ZSTD_BLOCK: (usize, usize) = (128 * 1024, 4);

/// Why bytes are not packed records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// They say that they come to more than is taken.
    #[error("{bytes} bytes of records where {max} are the most")]
    TooLarge {
        /// So much, if that is true.
        bytes: usize,
        /// The most.
        max: usize,
    },
    /// They do not unpack to what they say.
    #[error("not what {} packs", .0.name())]
    Undecodable(Compression),
    /// They unpack, but not to so many whole records.
    #[error("not the records they are said to be")]
    OtherRecords,
    /// They are larger than any packer makes them: something else travels with the records.
    #[error("much larger packed than plain")]
    Padded,
}

/// Packs records. `None` when that is no gain, when there are more than [`limits::BATCH_PLAIN_BYTES_MAX`] bytes of them, or
/// when they are to lie as they are.
#[must_use]
pub fn pack(compression: Compression, plain: &[u8]) -> Option<Bytes> {
    if plain.len() > limits::BATCH_PLAIN_BYTES_MAX {
        return None;
    }
    let room = match compression {
        Compression::None => return None,
        Compression::Lz4 => lz4_flex::block::get_maximum_output_size(plain.len()),
        Compression::Zstd => zstd_safe::compress_bound(plain.len()),
    };
    let mut packed = BytesMut::with_capacity(HEAD_BYTES + room);
    packed.put_u32(u32::try_from(plain.len()).expect("the limit is below 4 GiB"));
    packed.resize(HEAD_BYTES + room, 0);
    let data = &mut packed[HEAD_BYTES..];
    let bytes = match compression {
        Compression::None => return None,
        Compression::Lz4 => lz4_flex::block::compress_into(plain, data).ok()?,
        Compression::Zstd => zstd_safe::compress(data, plain, ZSTD_LEVEL).ok()?,
    };
    packed.truncate(HEAD_BYTES + bytes);
    // Room that was needed for the worst case is not kept for as long as the records are.
    (packed.len() < plain.len()).then(|| Bytes::copy_from_slice(&packed))
}

/// How many bytes of records packed bytes come to, as they say; not more than `max`, and not more than they can.
///
/// Of records that are not packed it is how many there are, whatever `max` is.
pub fn plain_len(compression: Compression, records: &[u8], max: usize) -> Result<usize, Error> {
    let undecodable = Error::Undecodable(compression);
    if compression.is_none() {
        return Ok(records.len());
    }
    let (head, data) = records.split_first_chunk::<HEAD_BYTES>().ok_or(undecodable)?;
    let bytes = u32::from_be_bytes(*head) as usize;
    if bytes > max {
        return Err(Error::TooLarge { bytes, max });
    }
    let possible = match compression {
        Compression::None => usize::MAX,
        Compression::Lz4 => data.len().saturating_mul(LZ4_RATIO_MAX),
        Compression::Zstd => (data.len() / ZSTD_BLOCK.1).saturating_mul(ZSTD_BLOCK.0),
    };
    if bytes == 0 || bytes > possible { Err(undecodable) } else { Ok(bytes) }
}

/// Unpacks records of which it is known that they were packed here, or checked: at most `max` bytes.
///
/// Those that are not packed are given back as they are, whatever `max` is.
pub fn unpack(compression: Compression, records: &Bytes, max: usize) -> Result<Bytes, Error> {
    let bytes = plain_len(compression, records, max)?;
    let mut plain = match compression {
        Compression::None => return Ok(records.clone()),
        Compression::Lz4 | Compression::Zstd => BytesMut::zeroed(bytes),
    };
    let data = &records[HEAD_BYTES..];
    let unpacked = match compression {
        Compression::None => return Ok(records.clone()),
        Compression::Lz4 => lz4_flex::block::decompress_into(data, &mut plain).ok(),
        Compression::Zstd => zstd_safe::decompress(&mut plain[..], data).ok(),
    };
    if unpacked == Some(bytes) { Ok(plain.freeze()) } else { Err(Error::Undecodable(compression)) }
}

/// Whether packed bytes unpack to exactly `count` whole records, and at most `max` bytes. What they unpack to is dropped.
pub fn check(compression: Compression, records: &Bytes, count: u32, max: usize) -> Result<(), Error> {
    let bytes = plain_len(compression, records, max)?;
    // Every bound counts what they come to, so they must not be much more than that as they lie.
    if records.len() > bytes + bytes / GROWTH_SHARE_MAX + GROWTH_BYTES_MAX {
        return Err(Error::Padded);
    }
    // Nobody has to unpack it to see that.
    if bytes / limits::RECORD_BYTES_MIN < count as usize || count == 0 {
        return Err(Error::OtherRecords);
    }
    let plain = unpack(compression, records, max)?;
    let mut walked = 0_u32;
    for span in Walk::new(&plain) {
        span.map_err(|_| Error::OtherRecords)?;
        walked += 1;
    }
    if walked == count { Ok(()) } else { Err(Error::OtherRecords) }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
