//! Records on their way to a segment, packed or not.
//!
//! What a producer packed stays so: it is unpacked here only when keys have to be looked at. Every bound counts records
//! by what they come to unpacked, so that the parts of a request add up to it however well each of them packs.

use bytes::Bytes;
use types::{Compression, Stamp, limits};

use crate::cut::Mangled;

/// Records of one request, or a part of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Records {
    /// In wire encoding, back to back; or those packed.
    pub(crate) records: Bytes,
    pub(crate) compression: Compression,
    pub(crate) count: u32,
    /// CRC-32 over `records`, with no seed.
    pub(crate) crc: u32,
    /// Which request of which producer, if that repeats itself.
    pub(crate) stamp: Option<Stamp>,
}

impl Records {
    /// What they count for.
    pub(crate) fn bytes(&self) -> usize {
        plain_bytes(self.compression, &self.records)
    }

    /// In wire encoding.
    pub(crate) fn plain(&self) -> Result<Bytes, Mangled> {
        plain(self.compression, &self.records)
    }

    /// So many of these records, packed as these are where that gains something.
    pub(crate) fn part(&self, plain: Bytes, count: u32) -> Self {
        let packed = compression::pack(self.compression, &plain);
        let compression = if packed.is_some() { self.compression } else { Compression::None };
        let records = packed.unwrap_or(plain);
        Self { crc: crc32fast::hash(&records), records, compression, count, stamp: self.stamp }
    }
}

/// What records come to unpacked, without unpacking them. Bytes that will not unpack count as they are.
pub(crate) fn plain_bytes(compression: Compression, records: &[u8]) -> usize {
    compression::plain_len(compression, records, limits::BATCH_PLAIN_BYTES_MAX).unwrap_or(records.len())
}

/// Records in wire encoding; costs nothing unless they are packed.
pub(crate) fn plain(compression: Compression, records: &Bytes) -> Result<Bytes, Mangled> {
    compression::unpack(compression, records, limits::BATCH_PLAIN_BYTES_MAX).map_err(|_| Mangled)
}
