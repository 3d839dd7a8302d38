//! Scans a log file in bounded windows: frame by frame while it is intact, and byte by byte after corruption.

use types::Offset;
use types::limits::SCAN_WINDOW_BYTES;

use super::index::Entry;
use crate::format::batch::{HEADER_BYTES, Header, Identity, MAGIC, Undecodable};
use crate::format::window::Window;
use crate::store::{Damage, DamageClass};

/// An intact frame.
#[derive(Clone, Copy, Debug)]
pub struct ScannedFrame {
    /// First byte in the log.
    pub position: u64,
    pub header: Header,
    /// The position up to which the file was known to be fsynced when the frame was written.
    pub durable_before: u64,
}

impl ScannedFrame {
    /// The index entry for this frame.
    #[must_use]
    pub fn entry(&self) -> Entry {
        Entry { offset: self.header.base_offset, time: self.header.append_time, position: self.position }
    }
}

/// Where a scan stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// Exactly at the limit, after an intact frame (or at the start of an empty log).
    Limit {
        position: u64,
        /// The offset after the last frame.
        end: Offset,
    },
    /// At bytes that are not the next frame.
    Bad(Damage),
}

/// Scans consecutive frames and verifies their checksums. Payloads are not retained, so a frame larger than
/// the window is hashed incrementally.
#[derive(Debug)]
pub struct Scan {
    identity: Identity,
    window: usize,
    limit: u64,
    at: u64,
    next: Offset,
    read_at: u64,
    payload: Option<PartialPayload>,
    stop: Option<Stop>,
    /// The damage being skipped. It stays set if no header follows it.
    resync: Option<Box<(Damage, ResyncSearch)>>,
}

#[derive(Debug)]
struct PartialPayload {
    frame: ScannedFrame,
    /// Covers the segment id and the payload so far.
    crc: u32,
    remaining: u64,
}

impl Scan {
    /// Scans from the frame at `position`, whose base offset is `next`, up to `limit` (exclusive).
    #[must_use]
    pub fn new(identity: Identity, position: u64, next: Offset, limit: u64) -> Self {
        let mut scan = Self {
            identity,
            window: SCAN_WINDOW_BYTES,
            limit,
            at: position,
            next,
            read_at: position,
            payload: None,
            stop: None,
            resync: None,
        };
        scan.check_limit();
        scan
    }

    /// Reads this many bytes at a time, which must hold a header.
    pub(crate) fn set_window(&mut self, bytes: usize) {
        self.window = bytes;
    }

    /// Continues a scan that stopped at corruption from the next valid header. If there is none, the scan
    /// stops at the same place again. Returns whether the scan is running again.
    pub fn skip_damage(&mut self) -> bool {
        let (Some(Stop::Bad(damage)), None) = (self.stop, &self.resync) else { return false };
        let search = ResyncSearch::new(self.identity, &damage, self.limit, Offset(u64::MAX));
        if damage.class == DamageClass::Unsupported || search.next_read().is_none() {
            return false;
        }
        (self.stop, self.payload, self.resync) = (None, None, Some(Box::new((damage, search))));
        true
    }

    /// The next read as `(position, length)`, or `None` once the scan has stopped.
    #[must_use]
    pub fn next_read(&self) -> Option<(u64, usize)> {
        if let Some((_, search)) = self.resync.as_deref() {
            return search.next_read();
        }
        let remaining = usize::try_from(self.limit.saturating_sub(self.read_at)).unwrap_or(usize::MAX);
        self.stop.is_none().then_some((self.read_at, remaining.min(self.window)))
    }

    /// The bytes of the current payload with which the next read starts.
    #[must_use]
    pub fn payload_left(&self) -> usize {
        self.payload.as_ref().map_or(0, |payload| usize::try_from(payload.remaining).unwrap_or(usize::MAX))
    }

    /// The offset the next frame must begin with.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        self.next
    }

    /// Where the next frame begins.
    #[must_use]
    pub fn byte_position(&self) -> u64 {
        self.at
    }

    /// Where the scan stopped, or `None` while it is running.
    #[must_use]
    pub fn stop(&self) -> Option<Stop> {
        self.stop
    }

    /// Consumes the result of the last read, which may be short only at the end of the file. Calls `visit`
    /// for each completed frame, and stops if it returns `false`.
    pub fn feed(&mut self, data: impl Into<Window>, visit: &mut impl FnMut(&ScannedFrame) -> bool) {
        let mut data = data.into();
        if let Some((damage, search)) = self.resync.as_deref_mut() {
            if let Some(Entry { position, offset, .. }) = search.feed(&data) {
                (self.at, self.read_at, self.next, self.resync) = (position, position, offset, None);
            } else if search.next_read().is_none() {
                self.stop = Some(Stop::Bad(*damage));
            }
            return;
        }
        let eof = self.next_read().is_some_and(|(_, len)| data.len() < len);
        while self.stop.is_none() {
            let more = if self.payload.is_some() {
                self.consume_payload(&mut data, visit)
            } else {
                self.consume_header(&mut data)
            };
            if !more {
                break;
            }
        }
        if self.stop.is_none() && eof {
            self.stop_at_damage(DamageClass::Truncated);
        }
    }

    /// Consumes a header from the front of `data`. Returns `false` if it is incomplete or invalid.
    fn consume_header(&mut self, data: &mut Window) -> bool {
        // A header that spans two windows is reread from its first byte.
        let Some(bytes) = data.first_chunk::<HEADER_BYTES>() else { return false };
        match Header::decode(bytes, self.identity) {
            Err(Undecodable::NotAHeader) => self.stop_at_damage(DamageClass::Header),
            Err(Undecodable::Unsupported { .. }) => self.stop_at_damage(DamageClass::Unsupported),
            Ok((header, _)) if header.base_offset != self.next => self.stop_at_damage(DamageClass::Order),
            Ok((header, _)) if header.frame_len() > self.limit - self.at => {
                self.stop_at_damage(DamageClass::Truncated)
            }
            Ok((header, durable_before)) => {
                data.advance(HEADER_BYTES);
                self.read_at += HEADER_BYTES as u64;
                let frame = ScannedFrame { position: self.at, header, durable_before };
                let remaining = u64::from(header.payload_len);
                self.payload = Some(PartialPayload { frame, crc: self.identity.seed.0, remaining });
            }
        }
        self.stop.is_none()
    }

    /// Consumes payload bytes from `data`. Returns `false` if the payload is incomplete or corrupt.
    fn consume_payload(&mut self, data: &mut Window, visit: &mut impl FnMut(&ScannedFrame) -> bool) -> bool {
        let payload = self.payload.as_mut().expect("called while a payload is being read");
        let take = usize::try_from(payload.remaining).unwrap_or(usize::MAX).min(data.len());
        payload.crc = data.take(take, payload.crc).1;
        payload.remaining -= take as u64;
        self.read_at += take as u64;
        if payload.remaining > 0 {
            return false;
        }
        let payload = self.payload.take().expect("checked above");
        if payload.crc != payload.frame.header.payload_crc {
            self.stop_at_damage(DamageClass::Payload);
            return false;
        }
        self.at += payload.frame.header.frame_len();
        self.next = payload.frame.header.end_offset();
        if visit(&payload.frame) {
            self.check_limit();
        } else {
            self.stop = Some(Stop::Limit { position: self.at, end: self.next });
        }
        true
    }

    fn check_limit(&mut self) {
        let remaining = self.limit.saturating_sub(self.at);
        if remaining == 0 {
            self.stop = Some(Stop::Limit { position: self.at, end: self.next });
        } else if remaining < HEADER_BYTES as u64 {
            self.stop_at_damage(DamageClass::Truncated);
        }
    }

    fn stop_at_damage(&mut self, class: DamageClass) {
        self.stop = Some(Stop::Bad(Damage { position: self.at, offset: self.next, class, resume_at: None }));
    }
}

/// Searches everything after the first bad frame for this replica's headers, to find the synced watermark and
/// the extent of the tail.
///
/// An intact header is enough. It was written after the fsync that it reports, whatever happened to its
/// payload.
#[derive(Debug)]
pub struct TailSearch {
    identity: Identity,
    finder: memchr::memmem::Finder<'static>,
    start: u64,
    read_at: u64,
    file_len: u64,
    window: usize,
    /// The largest `durable before` of any header found.
    pub synced_watermark: u64,
    /// End of the furthest frame found, capped at the file length. Equals the start of the search if there is
    /// none.
    pub frames_end: u64,
    /// Whether the bytes where the next header would be are all zero.
    pub clean: bool,
    /// Like `frames_end`, but not capped, and including a first frame whose header is damaged.
    pub torn_end: u64,
}

impl TailSearch {
    /// Searches `[start, file_len)`.
    #[must_use]
    pub fn new(identity: Identity, start: u64, file_len: u64) -> Self {
        Self {
            identity,
            finder: memchr::memmem::Finder::new(&MAGIC).into_owned(),
            start,
            read_at: start,
            file_len,
            window: SCAN_WINDOW_BYTES,
            synced_watermark: 0,
            frames_end: start,
            clean: true,
            torn_end: start,
        }
    }

    /// The next read, or `None` once the whole tail has been searched.
    #[must_use]
    pub fn next_read(&self) -> Option<(u64, usize)> {
        let remaining = usize::try_from(self.file_len.saturating_sub(self.read_at)).unwrap_or(usize::MAX);
        (remaining > 0).then_some((self.read_at, remaining.min(self.window)))
    }

    /// Consumes the result of the last read.
    pub fn feed(&mut self, data: &[u8]) {
        if self.read_at == self.start {
            self.clean = data.iter().take(HEADER_BYTES).all(|byte| *byte == 0);
            let header = data.first_chunk::<HEADER_BYTES>().filter(|_| !self.clean);
            self.torn_end += header.and_then(|it| Header::damaged_frame_len(*it, self.identity)).unwrap_or(0);
        }
        for at in self.finder.find_iter(data) {
            let Some(bytes) = data[at..].first_chunk::<HEADER_BYTES>() else { break };
            if let Ok((header, durable_before)) = Header::decode(bytes, self.identity) {
                let end = self.read_at.saturating_add(at as u64).saturating_add(header.frame_len());
                self.synced_watermark = self.synced_watermark.max(durable_before);
                self.frames_end = self.frames_end.max(end.min(self.file_len));
                self.torn_end = self.torn_end.max(end);
            }
        }
        // Overlap the windows so that a header that spans both is found.
        let overlap = if data.len() < self.window { 0 } else { HEADER_BYTES - 1 };
        self.read_at += (data.len() - overlap) as u64;
        if data.is_empty() {
            self.read_at = self.file_len;
        }
    }
}

/// Searches for this replica's next valid header after a corrupt region.
///
/// The payload after that header is not verified; the read that resumes there does so. Records cannot
/// imitate a header, because its checksum covers the replica's nonce, which no client sees.
#[derive(Debug)]
pub struct ResyncSearch {
    identity: Identity,
    finder: memchr::memmem::Finder<'static>,
    read_at: u64,
    limit: u64,
    /// Base offset of the corrupt frame. The next frame must have a higher one.
    after: Offset,
    /// The replica's end offset, which no frame may exceed.
    end: Offset,
}

impl ResyncSearch {
    /// Searches after `damage` up to `limit` (exclusive), in a replica whose end offset is `end`.
    #[must_use]
    pub fn new(identity: Identity, damage: &Damage, limit: u64, end: Offset) -> Self {
        let finder = memchr::memmem::Finder::new(&MAGIC).into_owned();
        Self { identity, finder, read_at: damage.position + 1, limit, after: damage.offset, end }
    }

    /// The next read, or `None` once everything has been searched.
    #[must_use]
    pub fn next_read(&self) -> Option<(u64, usize)> {
        let remaining = usize::try_from(self.limit.saturating_sub(self.read_at)).unwrap_or(usize::MAX);
        (remaining >= HEADER_BYTES).then_some((self.read_at, remaining.min(SCAN_WINDOW_BYTES)))
    }

    /// Consumes the result of the last read, and returns the first valid header in it.
    pub fn feed(&mut self, data: &[u8]) -> Option<Entry> {
        for at in self.finder.find_iter(data) {
            let Some(bytes) = data[at..].first_chunk::<HEADER_BYTES>() else { break };
            let Ok((header, durable_before)) = Header::decode(bytes, self.identity) else { continue };
            let position = self.read_at + at as u64;
            // A frame below its own watermark is a stray copy of a later one, and would hide those between.
            let fits =
                durable_before <= position && header.frame_len() <= self.limit.saturating_sub(position);
            if header.base_offset > self.after && header.end_offset() <= self.end && fits {
                let offset = header.base_offset;
                let time = header.append_time;
                return Some(Entry { offset, time, position });
            }
        }
        // Overlap the windows so that a header that spans both is found.
        let read = data.len().saturating_sub(HEADER_BYTES - 1).max(1);
        self.read_at = if data.len() < HEADER_BYTES { self.limit } else { self.read_at + read as u64 };
        None
    }
}

#[cfg(test)]
mod tests;
