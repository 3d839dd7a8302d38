//! Reads complete batches for a fetch, starting from an index entry.

use types::Offset;
use types::limits::READ_WINDOW_BYTES;

use super::index::Entry;
use crate::format::batch::{Batch, HEADER_BYTES, Header, Identity, Undecodable};
use crate::format::window::Window;
use crate::store::{Damage, DamageClass};

/// Collects batches up to a byte limit, starting with the one that contains `from`. Returned batches are
/// fully verified. For skipped frames, only the header is verified.
#[derive(Debug)]
pub struct BatchReader {
    identity: Identity,
    from: Offset,
    bytes_max: u64,
    limit: u64,
    at: u64,
    next: Offset,
    read_len: usize,
    batches: Vec<Batch>,
    bytes: u64,
}

/// The result of [`BatchReader::feed`].
#[derive(Debug)]
pub enum Progress {
    /// More data is needed; see [`BatchReader::next_read`].
    More,
    /// The batches; at least one.
    Done(Vec<Batch>),
    /// The frame that holds the offset, or one before it, is not intact.
    Damaged(Damage),
}

impl BatchReader {
    /// Reads from the frame at `start` (the log's own start, or an index entry) and never at or past `limit`.
    #[must_use]
    pub fn new(identity: Identity, start: Entry, from: Offset, bytes_max: usize, limit: u64) -> Self {
        let bytes_max = bytes_max as u64;
        let read_len =
            usize::try_from(bytes_max).unwrap_or(usize::MAX).saturating_add(READ_WINDOW_BYTES / 16);
        Self {
            identity,
            from,
            bytes_max,
            limit,
            at: start.position,
            next: start.offset,
            read_len: read_len.min(READ_WINDOW_BYTES * 8),
            batches: Vec::new(),
            bytes: 0,
        }
    }

    /// Extends the first read by `bytes`, the estimated distance from the start to the requested offset.
    #[must_use]
    pub fn with_skip_hint(mut self, bytes: u64) -> Self {
        let skipped = usize::try_from(bytes).unwrap_or(usize::MAX).min(READ_WINDOW_BYTES);
        self.read_len = self.read_len.saturating_add(skipped).min(READ_WINDOW_BYTES * 8);
        self
    }

    /// The next read, as `(position, length)`.
    #[must_use]
    pub fn next_read(&self) -> (u64, usize) {
        let remaining = usize::try_from(self.limit.saturating_sub(self.at)).unwrap_or(usize::MAX);
        (self.at, self.read_len.min(remaining))
    }

    /// Consumes the result of the last read, which may be short only at the end of the file.
    #[must_use]
    pub fn feed(&mut self, mut data: Window) -> Progress {
        let eof = data.len() < self.next_read().1;
        loop {
            if self.at >= self.limit {
                return self.finish(DamageClass::Truncated);
            }
            let Some(bytes) = data.first_chunk::<HEADER_BYTES>() else {
                return if eof || self.limit - self.at < HEADER_BYTES as u64 {
                    self.finish(DamageClass::Truncated)
                } else {
                    Progress::More
                };
            };
            let header = match Header::decode(bytes, self.identity) {
                Ok((header, _)) => header,
                Err(Undecodable::NotAHeader) => return self.finish(DamageClass::Header),
                Err(Undecodable::Unsupported { .. }) => return self.finish(DamageClass::Unsupported),
            };
            if header.base_offset != self.next {
                return self.finish(DamageClass::Order);
            }
            if header.frame_len() > self.limit - self.at {
                return self.finish(DamageClass::Truncated);
            }
            let frame_len = usize::try_from(header.frame_len()).expect("a frame is far smaller than memory");
            let requested = header.end_offset() > self.from;
            if requested && !self.batches.is_empty() && self.bytes + header.frame_len() > self.bytes_max {
                return self.finish(DamageClass::Truncated);
            }
            if data.len() < frame_len {
                if requested && eof {
                    return self.finish(DamageClass::Truncated);
                }
                if requested {
                    self.read_len = self.read_len.max(frame_len);
                    return Progress::More;
                }
            }
            data.advance(HEADER_BYTES);
            if requested {
                let (payload, crc) = data.take(frame_len - HEADER_BYTES, self.identity.seed.0);
                if crc != header.payload_crc {
                    return self.finish(DamageClass::Payload);
                }
                self.bytes += header.frame_len();
                self.batches.push(Batch { header, payload });
            } else {
                data.advance(frame_len - HEADER_BYTES);
            }
            self.at += header.frame_len();
            self.next = header.end_offset();
        }
    }

    /// Returns the collected batches or, if there are none, damage of `class` at the current position.
    fn finish(&mut self, class: DamageClass) -> Progress {
        if self.batches.is_empty() {
            Progress::Damaged(Damage { position: self.at, offset: self.next, class, resume_at: None })
        } else {
            Progress::Done(std::mem::take(&mut self.batches))
        }
    }
}
