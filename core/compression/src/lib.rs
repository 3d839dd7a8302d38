//! Bounded compression and decompression of record batches.
//!
//! ```text
//! compressed = uncompressed length:u32 data        data = one LZ4 block, or one or more Zstandard frames
//! ```
//!
//! This crate defines that format and is the only caller of the codec libraries. It knows nothing about
//! frames, disks or clients.
//!
//! Invariants:
//! - Before allocating, the declared length is checked against the caller's limit and the codec's maximum
//!   ratio. No more than the declared length is ever allocated.
//! - Decompressed data has exactly the declared length, and a checked batch has exactly the declared record
//!   count.

#[cfg(feature = "kafka")]
pub mod kafka;
#[cfg(feature = "kafka")]
mod lz4_search;

use bytes::{BufMut, Bytes, BytesMut};
use types::Compression;
use types::limits;
use types::record::RecordScanner;

/// Size of the length prefix before the compressed data.
pub const HEADER_BYTES: usize = 4;
/// Zstandard's default level. Higher levels cost much more CPU.
const ZSTD_LEVEL: i32 = 3;
/// Maximum output bytes per byte of an LZ4 block.
const LZ4_RATIO_MAX: usize = 255;
/// Incompressible input may grow by `len / EXPANSION_DIVISOR`, twice what either library needs.
const EXPANSION_DIVISOR: usize = 128;
/// Fixed allowance for incompressible input, in addition to the proportional one.
const EXPANSION_BYTES_MAX: usize = 256;
/// Maximum decompressed size and minimum encoded size of one Zstandard block.
const ZSTD_BLOCK: (usize, usize) = (128 * 1024, 4);

/// Why a compressed batch is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The declared uncompressed length exceeds the limit.
    #[error("{bytes} bytes of records exceed the limit of {max}")]
    TooLarge {
        /// The declared length, not verified.
        bytes: usize,
        max: usize,
    },
    /// The data is corrupt or does not decompress to the declared length.
    #[error("invalid {} data", .0.name())]
    Undecodable(Compression),
    /// The data decompresses, but not to the declared number of complete records.
    #[error("the data does not contain the declared number of valid records")]
    RecordMismatch,
    /// The data is larger than any compressor would produce, so it contains something other than records.
    #[error("the compressed data is much larger than its content")]
    Padded,
}

/// Compresses records. Returns `None` if that saves no space, if the input exceeds
/// [`limits::BATCH_UNCOMPRESSED_BYTES_MAX`], or if the codec is `None`.
#[must_use]
pub fn compress(compression: Compression, uncompressed: &[u8]) -> Option<Bytes> {
    // Copy the result so that the batch does not pin the worst-case allocation.
    Compressor::new(compression).compress(uncompressed).map(Bytes::copy_from_slice)
}

/// Compresses one batch after another with the same context and buffer, which it allocates on first use.
pub struct Compressor {
    compression: Compression,
    zstd: Option<zstd_safe::CCtx<'static>>,
    zstd_level: i32,
    buffer: Vec<u8>,
}

impl Compressor {
    #[must_use]
    pub fn new(compression: Compression) -> Self {
        Self { compression, zstd: None, zstd_level: ZSTD_LEVEL, buffer: Vec::new() }
    }

    #[must_use]
    pub fn with_zstd_level(self, zstd_level: i32) -> Self {
        Self { zstd_level, ..self }
    }

    /// Like [`compress`], but lends the result.
    pub fn compress(&mut self, uncompressed: &[u8]) -> Option<&[u8]> {
        if uncompressed.len() > limits::BATCH_UNCOMPRESSED_BYTES_MAX {
            return None;
        }
        let bound = match self.compression {
            Compression::None => return None,
            Compression::Lz4 => lz4_flex::block::get_maximum_output_size(uncompressed.len()),
            Compression::Zstd => zstd_safe::compress_bound(uncompressed.len()),
        };
        if self.buffer.len() < HEADER_BYTES + bound {
            self.buffer = vec![0; HEADER_BYTES + bound];
        }
        let (mut header, data) = self.buffer.split_at_mut(HEADER_BYTES);
        header.put_u32(u32::try_from(uncompressed.len()).expect("the limit is below 4 GiB"));
        let bytes = match self.compression {
            Compression::None => return None,
            Compression::Lz4 => lz4_flex::block::compress_into(uncompressed, data).ok()?,
            Compression::Zstd => {
                self.zstd.get_or_insert_default().compress(data, uncompressed, self.zstd_level).ok()?
            }
        };
        Some(&self.buffer[..HEADER_BYTES + bytes]).filter(|compressed| compressed.len() < uncompressed.len())
    }
}

/// Returns the declared uncompressed length, after checking it against `max` and the codec's maximum ratio.
///
/// For uncompressed records, returns their length regardless of `max`.
pub fn uncompressed_len(compression: Compression, records: &[u8], max: usize) -> Result<usize, Error> {
    let undecodable = Error::Undecodable(compression);
    if compression.is_none() {
        return Ok(records.len());
    }
    let (header, data) = records.split_first_chunk::<HEADER_BYTES>().ok_or(undecodable)?;
    let bytes = u32::from_be_bytes(*header) as usize;
    if bytes > max {
        return Err(Error::TooLarge { bytes, max });
    }
    let len_max = match compression {
        Compression::None => usize::MAX,
        Compression::Lz4 => data.len().saturating_mul(LZ4_RATIO_MAX),
        Compression::Zstd => (data.len() / ZSTD_BLOCK.1).saturating_mul(ZSTD_BLOCK.0),
    };
    if bytes == 0 || bytes > len_max { Err(undecodable) } else { Ok(bytes) }
}

/// Decompresses records to at most `max` bytes. The input must have been compressed locally or passed
/// [`check`].
///
/// Uncompressed records are returned unchanged regardless of `max`.
pub fn decompress(compression: Compression, records: &Bytes, max: usize) -> Result<Bytes, Error> {
    let bytes = uncompressed_len(compression, records, max)?;
    let mut uncompressed = match compression {
        Compression::None => return Ok(records.clone()),
        Compression::Lz4 | Compression::Zstd => BytesMut::zeroed(bytes),
    };
    let data = &records[HEADER_BYTES..];
    let decompressed_len = match compression {
        Compression::None => return Ok(records.clone()),
        Compression::Lz4 => lz4_flex::block::decompress_into(data, &mut uncompressed).ok(),
        Compression::Zstd => zstd_safe::decompress(&mut uncompressed[..], data).ok(),
    };
    if decompressed_len == Some(bytes) {
        Ok(uncompressed.freeze())
    } else {
        Err(Error::Undecodable(compression))
    }
}

/// Verifies that the data decompresses to exactly `count` complete records and at most `max` bytes. Returns
/// the records and the total length of their values.
pub fn check(
    compression: Compression,
    records: &Bytes,
    count: u32,
    max: usize,
) -> Result<(Bytes, usize), Error> {
    let bytes = uncompressed_len(compression, records, max)?;
    // All limits count uncompressed bytes, so the stored size must not be much larger than that.
    if records.len() > bytes + bytes / EXPANSION_DIVISOR + EXPANSION_BYTES_MAX {
        return Err(Error::Padded);
    }
    // An impossible count can be rejected without decompressing.
    if bytes / limits::RECORD_BYTES_MIN < count as usize || count == 0 {
        return Err(Error::RecordMismatch);
    }
    let uncompressed = decompress(compression, records, max)?;
    let mut found = 0_u32;
    let mut value_bytes = 0;
    for span in RecordScanner::new(&uncompressed) {
        value_bytes += span.map_err(|_| Error::RecordMismatch)?.value_bytes;
        found += 1;
    }
    if found == count { Ok((uncompressed, value_bytes)) } else { Err(Error::RecordMismatch) }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
