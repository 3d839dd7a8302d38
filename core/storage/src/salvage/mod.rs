//! Reads every intact batch of a possibly damaged replica, for the offline tools.
//!
//! Torn writes are distinguished from corruption by the synced watermark, as in `recovery`. Unlike recovery, salvage
//! writes nothing: it overlays journaled frames in memory, and continues after corruption at the next valid
//! frame. Memory use is the journal, one scan window and one batch.

mod rebuild;
#[cfg(test)]
mod tests;

use std::ops::Range;

use bytes::Bytes;
use types::limits::SCAN_WINDOW_BYTES;
use types::{Offset, SegmentId};

pub use self::rebuild::rebuild_meta;
use crate::disk::Path;
use crate::format::batch::{Batch, HEADER_BYTES, Header, MAGIC, SHARED_BYTES, Seed, Undecodable};
use crate::format::meta::Meta;
use crate::format::state_log::{Checkpoint, Entries, Entry};
use crate::store::journal;
use crate::store::replay::{JournalContents, Patch};

/// The parsed journal of a log directory, and the entries in its state log.
#[derive(Debug, Default)]
pub struct Journal(JournalContents, Entries);

impl Journal {
    /// Parses both files. `load` returns a file's content, which is empty if the file is missing.
    pub fn parse(entries: Entries, load: impl FnMut(Path) -> Bytes) -> Self {
        Self(JournalContents::read([0, 1].map(journal::Journal::path).map(load), &entries), entries)
    }

    /// The state log's entries. Each proves that its replica existed, and may be newer than its `copy.meta`.
    #[must_use]
    pub fn entries(&self) -> &Entries {
        &self.1
    }

    /// Whether fsynced frames of unknown replicas are lost.
    #[must_use]
    pub fn has_unknown_loss(&self) -> bool {
        self.0.unknown_loss.is_some()
    }

    /// Whether those lost frames may belong to the unsealed replica with this `copy.meta`.
    #[must_use]
    pub fn may_have_lost(&self, meta: Option<Meta>) -> bool {
        self.0.unknown_loss.is_some_and(|lost| meta.is_none_or(|meta| meta.first_journal_sequence <= lost))
    }
}

/// What is known about a replica before its log is read.
#[derive(Clone, Copy, Debug)]
pub struct Replica {
    pub segment: SegmentId,
    pub base: Offset,
    /// `None` if `copy.meta` is lost. Nothing then counts as a torn write.
    pub meta: Option<Meta>,
    /// Offsets below this one are known to be committed, so they are never part of a torn write.
    pub committed_end: Offset,
}

/// One region of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    Batch(Batch),
    /// Records that were durable and cannot be read. `end` is `None` if nothing records it.
    Gap {
        start: Offset,
        end: Option<Offset>,
        bytes: Range<u64>,
    },
    /// The log ends in an incomplete flush, which recovery would drop.
    TornTail,
}

/// Iterates over a log in offset order. `read(position, buffer)` fills a zeroed buffer with the bytes that
/// the file has at that position.
pub struct Salvage<'a, R> {
    replica: Replica,
    read: R,
    patches: Vec<&'a Patch>,
    len: u64,
    window: Bytes,
    window_at: u64,
    position: u64,
    next: Offset,
    synced_watermark: u64,
    done: bool,
}

impl<'a, R: FnMut(u64, &mut [u8])> Salvage<'a, R> {
    pub fn new(mut replica: Replica, journal: &'a Journal, file_len: u64, read: R) -> Self {
        if let Some(meta) = &mut replica.meta {
            let checkpoint = Checkpoint::latest(meta, journal.1.get(&meta.segment).map(Entry::checkpoint));
            (meta.durable_position, meta.durable_end) = (checkpoint.position, checkpoint.end);
        }
        let meta = replica.meta;
        let mut synced_watermark = meta.map_or(0, |meta| meta.durable_position);
        let mut len = file_len;
        let mut patches = Vec::new();
        if meta.is_some_and(|meta| meta.sealed_at.is_some()) {
            len = len.min(synced_watermark);
        } else {
            let replays = journal.0.segments.get(&replica.segment).into_iter().flatten();
            for (_, replay) in replays.filter(|(nonce, _)| meta.is_none_or(|meta| meta.nonce == **nonce)) {
                synced_watermark = synced_watermark.max(replay.durable_end);
                for patch in &replay.patches {
                    synced_watermark = synced_watermark.max(patch.position);
                    len = len.max(patch.position + patch.bytes.len() as u64);
                    patches.push(patch);
                }
            }
        }
        let window = Bytes::new();
        let next = replica.base;
        Self {
            replica,
            read,
            patches,
            len,
            window,
            window_at: 0,
            position: 0,
            next,
            synced_watermark,
            done: false,
        }
    }

    /// The patched log from `at`: at least `wanted` bytes, unless the log ends first.
    fn bytes_at(&mut self, at: u64, wanted: usize) -> Bytes {
        let at = at.min(self.len);
        let end_of = |bytes: usize| at.saturating_add(bytes as u64).min(self.len);
        if at < self.window_at || end_of(wanted) > self.window_at + self.window.len() as u64 {
            let end = end_of(wanted.max(SCAN_WINDOW_BYTES));
            let mut window = vec![0; (end - at) as usize];
            (self.read)(at, &mut window);
            for Patch { position, bytes } in &self.patches {
                let from = at.max(*position);
                let to = end.min(position + bytes.len() as u64);
                if from < to {
                    let span = |origin: u64| (from - origin) as usize..(to - origin) as usize;
                    window[span(at)].copy_from_slice(&bytes[span(*position)]);
                }
            }
            (self.window, self.window_at) = (window.into(), at);
        }
        self.window.slice((at - self.window_at) as usize..)
    }

    /// Finds the first valid header at or after `at`, and raises the watermark by it.
    fn find_header(&mut self, mut at: u64) -> Option<(u64, Header)> {
        loop {
            let bytes = self.bytes_at(at, HEADER_BYTES);
            let candidate: &[u8; HEADER_BYTES] = bytes.first_chunk()?;
            let decoded = match self.replica.meta {
                Some(meta) => Header::decode(candidate, meta.identity()),
                None => Header::decode_shared(&candidate[..SHARED_BYTES], Seed::of(self.replica.segment))
                    .map(|header| (header, at + header.frame_len())),
            };
            match decoded {
                Ok((header, durable_before)) if header.base_offset >= self.next => {
                    self.synced_watermark = self.synced_watermark.max(durable_before);
                    return Some((at, header));
                }
                // A frame of a newer format is never a torn write.
                Err(Undecodable::Unsupported { .. }) => {
                    self.synced_watermark = self.synced_watermark.max(at + HEADER_BYTES as u64);
                }
                Ok(_) | Err(Undecodable::NotAHeader) => {}
            }
            at += memchr::memchr(MAGIC[0], &bytes[1..]).map_or(bytes.len(), |skipped| skipped + 1) as u64;
        }
    }

    /// Whether any header from `at` on proves that the current position was fsynced.
    fn was_synced(&mut self, mut at: u64) -> bool {
        while self.synced_watermark <= self.position
            && let Some((found, header)) = self.find_header(at)
        {
            at = found + header.frame_len();
        }
        self.position < self.synced_watermark
    }

    /// Classifies the bytes between the current position and an intact frame at `at`.
    fn skip_to(&mut self, at: u64, offset: Offset) -> Item {
        if self.next >= self.replica.committed_end && !self.was_synced(at) {
            self.done = true;
            return Item::TornTail;
        }
        let gap = Item::Gap { start: self.next, end: Some(offset), bytes: self.position..at };
        (self.position, self.next) = (at, offset);
        gap
    }

    /// Classifies what follows the last intact frame. Valid headers describe it up to `at` and `offset`.
    fn finish(&mut self, at: u64, offset: Offset) -> Option<Item> {
        self.done = true;
        let Replica { meta, committed_end, .. } = self.replica;
        let rest = self.bytes_at(self.position, HEADER_BYTES);
        let has_remains = at > self.position || rest.iter().zip(MAGIC).any(|(byte, magic)| *byte == magic);
        let cannot_be_torn = meta.is_none() || self.next < committed_end;
        if self.position < self.synced_watermark || (has_remains && cannot_be_torn) {
            let checkpoint = meta.map(|meta| (meta.durable_position, meta.durable_end));
            let (at, offset) = checkpoint.unwrap_or_default().max((at, offset));
            let end = (at >= self.synced_watermark && offset > self.next).then_some(offset);
            return Some(Item::Gap {
                start: self.next,
                end,
                bytes: self.position..at.max(self.synced_watermark),
            });
        }
        has_remains.then_some(Item::TornTail)
    }
}

impl<R: FnMut(u64, &mut [u8])> Iterator for Salvage<'_, R> {
    type Item = Item;

    fn next(&mut self) -> Option<Item> {
        if self.done {
            return None;
        }
        let mut from = self.position;
        let mut offset = self.next;
        while let Some((at, header)) = self.find_header(from) {
            (from, offset) = (at + header.frame_len(), header.end_offset());
            let mut payload = self.bytes_at(at + HEADER_BYTES as u64, header.payload_len as usize);
            payload.truncate(header.payload_len as usize);
            let batch = Batch { header, payload };
            if !batch.is_intact(Seed::of(self.replica.segment)) {
                continue;
            }
            if header.base_offset > self.next {
                return Some(self.skip_to(at, header.base_offset));
            }
            (self.position, self.next) = (from, offset);
            return Some(Item::Batch(batch));
        }
        self.finish(from, offset)
    }
}
