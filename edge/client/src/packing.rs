//! Batches packed on their way to a broker, and checked and unpacked on their way back.

use types::record::Walk;
use types::{Compression, limits};
use wire::request::{Produce, ProduceBatch};
use wire::{BatchPage, Page};

use crate::Error;

/// The request for some records, with their checksum; packed where that makes them smaller.
#[must_use]
pub fn pack(produce: Produce, compression: Compression) -> ProduceBatch {
    match compression::pack(compression, &produce.records) {
        Some(records) => {
            ProduceBatch { flags: compression.id(), ..ProduceBatch::of(Produce { records, ..produce }) }
        }
        None => ProduceBatch::of(produce),
    }
}

/// The records of some batches. [`Error::Protocol`] when one does not match its checksum or does not hold what it says,
/// or when the packed ones come to more than `bytes_max` together.
pub fn unpack(page: BatchPage, mut bytes_max: usize) -> Result<Page, Error> {
    let wrong = |what: &str| Error::Protocol(what.to_owned());
    let count = u32::try_from(page.count()).map_err(|_| wrong("more records than a page holds"))?;
    let mut records = Vec::with_capacity(page.batches.len());
    for batch in page.batches {
        if !batch.is_intact() {
            return Err(wrong("records that do not match their checksum"));
        }
        let most = bytes_max.min(limits::BATCH_PLAIN_BYTES_MAX);
        let plain = compression::unpack(batch.compression, &batch.records, most)
            .map_err(|error| wrong(&error.to_string()))?;
        if !batch.compression.is_none() {
            bytes_max -= plain.len();
            let walked = Walk::new(&plain).try_fold(0_u32, |walked, span| span.map(|_| walked + 1));
            if walked != Ok(batch.count) {
                return Err(wrong("other records than a batch says"));
            }
        }
        records.push(plain);
    }
    Ok(Page { count, records, next_cursor: page.next_cursor, lost: page.lost })
}
