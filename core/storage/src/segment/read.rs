//! Reads complete batches for a fetch, starting from an index entry.

use types::Offset;
use types::limits::READ_WINDOW_BYTES;

use super::index::{Entry, SparseIndex};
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
        Self {
            identity,
            from,
            bytes_max,
            limit,
            at: start.position,
            next: start.offset,
            read_len: read_len_for(bytes_max),
            batches: Vec::new(),
            bytes: 0,
        }
    }

    /// Fits the first read to the log's frames. A wrong index only causes further reads.
    #[must_use]
    pub fn sized_by(mut self, index: &SparseIndex) -> Self {
        // The requested offset is within about one interval of the start.
        let interval = usize::try_from(index.interval()).unwrap_or(usize::MAX).min(READ_WINDOW_BYTES);
        self.read_len = self.read_len.saturating_add(interval).min(READ_WINDOW_BYTES * 8);
        // The frame that the read cuts off starts within one interval of the last entry. Only its header is
        // needed, and with large batches its payload would be most of the read.
        let end = self.at.saturating_add(self.read_len as u64);
        let covered = index.entries().partition_point(|entry| entry.position <= end);
        let last = index.entries()[..covered].last();
        if let Some(last) = last.filter(|last| last.position >= self.at && end < self.limit) {
            let whole_frames = usize::try_from(last.position - self.at).unwrap_or(usize::MAX);
            self.read_len = self.read_len.min(whole_frames.saturating_add(interval + HEADER_BYTES));
        }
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
                let is_full = !self.batches.is_empty() && self.bytes + HEADER_BYTES as u64 >= self.bytes_max;
                return if is_full || eof || self.limit - self.at < HEADER_BYTES as u64 {
                    self.finish(DamageClass::Truncated)
                } else {
                    self.read_more(HEADER_BYTES)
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
                    return self.read_more(frame_len);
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

    /// Asks for what the byte limit has left, or for `len_min` bytes if that is more.
    fn read_more(&mut self, len_min: usize) -> Progress {
        self.read_len = read_len_for(self.bytes_max.saturating_sub(self.bytes)).max(len_min);
        Progress::More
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

/// A read for `bytes` of frames also covers the header that shows whether another one fits.
fn read_len_for(bytes: u64) -> usize {
    let len = usize::try_from(bytes).unwrap_or(usize::MAX).saturating_add(READ_WINDOW_BYTES / 16);
    len.min(READ_WINDOW_BYTES * 8)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use types::{Epoch, WallTime};

    use super::*;
    use crate::format::batch::{Flags, Nonce, Producer, Seed};

    /// The length of the first read for a fetch of 1 MB, from a log of equal frames.
    fn first_read(frame_len: u64, frames: u64) -> u64 {
        let mut index = SparseIndex::default();
        let entry = |i| Entry { offset: Offset(i), time: WallTime(0), position: i * frame_len };
        (0..frames).for_each(|i| index.add_frame(entry(i)));
        let identity = Identity { seed: Seed(1), nonce: Nonce(1) };
        let reader = BatchReader::new(identity, entry(0), Offset(0), 1_000_000, frames * frame_len);
        reader.sized_by(&index).next_read().1 as u64
    }

    #[test]
    fn first_read_covers_the_frames_that_fit_and_little_more() {
        for frame_len in [1000, 5000, 100_000, 400_000, 600_000] {
            let needed = 1_000_000 / frame_len * frame_len + HEADER_BYTES as u64;
            let read = first_read(frame_len, 4_000_000 / frame_len);
            assert!((needed..needed + 30_000).contains(&read), "{read} bytes for frames of {frame_len}");
        }
        assert_eq!(first_read(400_000, 2), 800_000, "no entry follows the last frame");
    }

    #[test]
    fn a_frame_beyond_the_byte_limit_is_read_once_and_verified() {
        let identity = Identity { seed: Seed(1), nonce: Nonce(1) };
        let payload = vec![7_u8; 600_000];
        let mut log = Vec::<u8>::new();
        let mut index = SparseIndex::default();
        for offset in (0..3).map(Offset) {
            let header = Header {
                flags: Flags::default(),
                payload_len: 600_000,
                record_count: 1,
                base_offset: offset,
                append_time: WallTime(0),
                epoch: Epoch(1),
                producer: Producer::default(),
                payload_crc: identity.seed.crc(&payload),
            };
            index.add_frame(Entry { offset, time: WallTime(0), position: log.len() as u64 });
            log.extend_from_slice(&header.encode(identity, 0));
            log.extend_from_slice(&payload);
        }
        // This is in the second frame.
        log[1_000_000] ^= 1;
        let log = Bytes::from(log);

        let read = |start: Entry| {
            let mut reader =
                BatchReader::new(identity, start, start.offset, 400_000, log.len() as u64).sized_by(&index);
            let mut total = 0;
            loop {
                let (at, len) = reader.next_read();
                total += len;
                let data = log.slice(at as usize..at as usize + len);
                match reader.feed(Window::checksummed(data, 0)) {
                    Progress::More => assert!(total < 10_000, "{total} bytes did not suffice"),
                    Progress::Done(batches) => return Ok(batches.len()),
                    Progress::Damaged(damage) => return Err(damage.class),
                }
            }
        };
        assert_eq!(read(index.entries()[0]), Ok(1));
        assert_eq!(read(index.entries()[1]), Err(DamageClass::Payload));
    }
}
