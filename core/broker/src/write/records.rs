//! Records on the write path, compressed or not.
//!
//! Compressed records are decompressed only when their keys are needed. All limits use the uncompressed size,
//! so the sizes of a request's sub-batches add up to the size of the request.

use bytes::Bytes;
use types::{Compression, ProducerSequence, limits};

/// Stored records that pass their checksum but cannot be decompressed or parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("batch contents do not match the batch header")]
pub(crate) struct MalformedBatch;

/// The records of one request or sub-batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Records {
    /// Wire-encoded records, compressed according to `compression`.
    pub(crate) records: Bytes,
    pub(crate) compression: Compression,
    pub(crate) count: u32,
    /// CRC-32 over `records`, with no seed.
    pub(crate) crc: u32,
    /// Set by idempotent producers.
    pub(crate) sequence: Option<ProducerSequence>,
}

impl Records {
    /// The size that counts against admission limits.
    pub(crate) fn uncompressed_len(&self) -> usize {
        uncompressed_len(self.compression, &self.records)
    }

    pub(crate) fn decompressed(&self) -> Result<Bytes, MalformedBatch> {
        decompress(self.compression, &self.records)
    }

    /// Builds a sub-batch from `count` of these records, recompressing it with the same codec if that saves
    /// space.
    pub(crate) fn sub_batch(&self, uncompressed: Bytes, count: u32) -> Self {
        let compressed = compression::compress(self.compression, &uncompressed);
        let compression = if compressed.is_some() { self.compression } else { Compression::None };
        let records = compressed.unwrap_or(uncompressed);
        Self { crc: crc32fast::hash(&records), records, compression, count, sequence: self.sequence }
    }
}

/// The uncompressed size, without decompressing. Falls back to the stored size if the data is malformed.
pub(crate) fn uncompressed_len(compression: Compression, records: &[u8]) -> usize {
    compression::uncompressed_len(compression, records, limits::BATCH_UNCOMPRESSED_BYTES_MAX)
        .unwrap_or(records.len())
}

/// Returns wire-encoded records. Does not copy if they are already uncompressed.
pub(crate) fn decompress(compression: Compression, records: &Bytes) -> Result<Bytes, MalformedBatch> {
    compression::decompress(compression, records, limits::BATCH_UNCOMPRESSED_BYTES_MAX)
        .map_err(|_| MalformedBatch)
}
