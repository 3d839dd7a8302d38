//! Compresses outgoing batches, and verifies and decompresses fetched ones.

use types::record::RecordScanner;
use types::{Compression, limits};
use wire::request::{Produce, ProduceBatch};
use wire::{BatchPage, Page};

use crate::Error;

/// Builds a checksummed produce request. The records are compressed only if that makes them smaller.
#[must_use]
pub fn compress(produce: Produce, compression: Compression) -> ProduceBatch {
    match compression::compress(compression, &produce.records) {
        Some(records) => ProduceBatch {
            flags: compression.id(),
            ..ProduceBatch::from_produce(Produce { records, ..produce })
        },
        None => ProduceBatch::from_produce(produce),
    }
}

/// Verifies and decompresses fetched batches into one page.
///
/// Returns [`Error::Protocol`] if a batch fails its checksum or does not match its record count, and
/// [`Error::ResponseTooLarge`] if the compressed batches expand to more than `bytes_max` bytes in total.
pub fn decompress(page: BatchPage, bytes_max: usize) -> Result<Page, Error> {
    let protocol_error = |message: &str| Error::Protocol(message.to_owned());
    let count = u32::try_from(page.count()).map_err(|_| protocol_error("too many records in one page"))?;
    let mut records = Vec::with_capacity(page.batches.len());
    let mut bytes = 0;
    for batch in page.batches {
        if !batch.has_valid_checksum() {
            return Err(protocol_error("batch checksum mismatch"));
        }
        let limit = limits::BATCH_UNCOMPRESSED_BYTES_MAX;
        let decompressed = compression::decompress(batch.compression, &batch.records, limit)
            .map_err(|error| protocol_error(&error.to_string()))?;
        if !batch.compression.is_none() {
            bytes += decompressed.len();
            if bytes > bytes_max {
                return Err(Error::ResponseTooLarge { bytes, max: bytes_max });
            }
            let decoded_count = RecordScanner::new(&decompressed)
                .try_fold(0_u32, |decoded_count, span| span.map(|_| decoded_count + 1));
            if decoded_count != Ok(batch.count) {
                return Err(protocol_error("batch record count mismatch"));
            }
        }
        records.push(decompressed);
    }
    Ok(Page { count, records, next_cursor: page.next_cursor, lost: page.lost, runs: page.runs })
}
