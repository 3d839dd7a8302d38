//! Bytes read from a log, with the checksums of the payloads in them.
//!
//! The disk's reader thread computes the checksums, and the store only compares them with the headers. That
//! thread trusts the lengths in unverified headers. A wrong one costs only time: a checksum is used for exactly
//! the bytes that it was computed from, and a missing one is computed on demand.

use std::ops::{Deref, Range};

use bytes::Bytes;

use super::batch::{HEADER_BYTES, MAGIC};
use super::crc_shift::shift;

/// The unconsumed bytes of one read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Window {
    data: Bytes,
    consumed: usize,
    /// The unseeded CRC-32 of each payload, or of its part in `data`. Sorted.
    checksums: Vec<(Range<usize>, u32)>,
}

impl Window {
    /// Checksums the payloads in `data`, which starts `payload_left` bytes before the end of a frame.
    #[must_use]
    pub fn checksummed(data: Bytes, payload_left: usize) -> Self {
        let mut checksums = Vec::new();
        let mut start = 0;
        let mut len = payload_left;
        loop {
            let end = start + len.min(data.len() - start);
            checksums.push((start..end, crc32fast::hash(&data[start..end])));
            let Some(header) = data[end..].first_chunk::<HEADER_BYTES>().filter(|it| it.starts_with(&MAGIC))
            else {
                return Self { data, consumed: 0, checksums };
            };
            (start, len) = (end + HEADER_BYTES, super::batch::unverified_payload_len(header) as usize);
        }
    }

    /// Skips up to `len` bytes.
    pub(crate) fn advance(&mut self, len: usize) {
        self.consumed += len.min(self.len());
    }

    /// Consumes `len` bytes, and returns them with `crc` continued over them.
    pub(crate) fn take(&mut self, len: usize, crc: u32) -> (Bytes, u32) {
        let at = self.consumed..self.consumed + len;
        let known = self.checksums.binary_search_by_key(&(at.start, at.end), |(it, _)| (it.start, it.end));
        self.consumed = at.end;
        let bytes = self.data.slice(at);
        let own = known.map_or_else(|_| crc32fast::hash(&bytes), |index| self.checksums[index].1);
        (bytes, shift(crc, len as u64) ^ own)
    }
}

impl From<Bytes> for Window {
    fn from(data: Bytes) -> Self {
        Self { data, consumed: 0, checksums: Vec::new() }
    }
}

impl Deref for Window {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.data[self.consumed..]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_are_not_read_again() {
        let header = |len: u32| [&MAGIC[..], &[0], &len.to_be_bytes(), &[0; HEADER_BYTES - 8]].concat();
        let data = Bytes::from([&b"end"[..], &header(5), b"whole", &header(u32::MAX), b"start"].concat());
        let window = Window::checksummed(data.clone(), 3);
        assert_eq!(window.clone().take(2, 0).1, crc32fast::hash(b"en"), "other bytes have no checksum yet");
        let mut erased = Window { data: vec![0; data.len()].into(), ..window };
        let mut crc = 0;
        for len in [3, 5, 5] {
            crc = erased.take(len, crc).1;
            erased.advance(HEADER_BYTES);
        }
        assert_eq!(crc, crc32fast::hash(b"endwholestart"));
    }
}
