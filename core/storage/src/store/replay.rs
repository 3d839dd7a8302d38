//! Parses the journal after a crash to find the frames that must be replayed into replica logs.
//!
//! The rule is the same as in `recovery`. Let `S` be the highest position in a file that any of its records,
//! or the next generation's header, reports as fsynced. Undecodable bytes below `S` are corruption. At or
//! above `S` they belong to an incomplete flush, none of which was acknowledged.
//!
//! - Torn write: that record and everything after it are dropped, except for records that the state log
//!   shows to have been durable.
//! - Corrupt payload: the record's header gives the position that the replica's log must reach. If it does
//!   not, the replica's recovery reports damage.
//! - Corrupt record header, or both file headers lost: the affected replicas are unknown, so every unsealed
//!   replica is quarantined unless it was created later. A truncated log is never presented as complete.

use bytes::Bytes;
use types::SegmentId;
use types::collections::{SharedSort, SortedMap};

use crate::format::batch::Nonce;
use crate::format::journal::{
    FILE_HEADER_BYTES, FileHeader, HEADER_BYTES, Header, MAGIC, RECORDS_AT, SECOND_HEADER_AT,
};
use crate::format::state_log::{Entries, Entry};

/// The journal's contents for one incarnation of a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct JournalReplay {
    /// Frames to write back, in journal order.
    pub(crate) patches: Vec<Patch>,
    /// The log was once durable up to this byte position.
    pub(crate) durable_end: u64,
    /// Frames up to this byte position were dropped from the journal as a torn write.
    pub(crate) torn_end: u64,
}

/// Consecutive frames and their byte position in a replica's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Patch {
    pub(crate) position: u64,
    pub(crate) bytes: Bytes,
}

/// The journal's contents for one segment, by replica incarnation.
pub(crate) type ReplaysByNonce = SortedMap<Nonce, JournalReplay>;

/// The parsed contents of both journal files.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct JournalContents {
    pub(crate) segments: SortedMap<SegmentId, ReplaysByNonce>,
    /// Generations up to this one have lost frames of unknown replicas.
    pub(crate) unknown_loss: Option<u64>,
    /// The log position at which each replica's frames ended that were dropped as a torn write.
    pub(super) torn: SortedMap<(SegmentId, Nonce), u64>,
    /// The highest sequence seen.
    pub(super) sequence: u64,
}

struct ScannedFile {
    file_header: FileHeader,
    bytes: Bytes,
    /// Every record whose header decodes, with its payload if that is intact.
    records: Vec<(u64, Header, Option<Bytes>)>,
    /// Positions where a record was expected but no header decoded.
    gaps: Vec<u64>,
}

impl JournalContents {
    /// Parses both files.
    pub(crate) fn read(files: [Bytes; 2], entries: &Entries) -> Self {
        let mut contents = Self::default();
        let mut scanned: Vec<ScannedFile> = Vec::new();
        let mut headers_lost = false;
        for bytes in files {
            match read_file_header(&bytes) {
                Some(file_header) => scanned.push(ScannedFile::read(file_header, bytes)),
                None => headers_lost |= second_header_written(&bytes),
            }
        }
        if headers_lost {
            // The files alternate, so the lost generation is either just before or just after the other
            // file's.
            contents.unknown_loss =
                Some(scanned.first().map_or(u64::MAX, |file| file.file_header.sequence + 1));
        }
        scanned.shared_sort_by_key(|file| file.file_header.sequence);
        let mut later: Option<FileHeader> = None;
        let mut synced = Vec::new();
        for file in scanned.iter().rev() {
            let sequence = file.file_header.sequence;
            let reported = file.records.iter().map(|(_, header, _)| header.durable_before);
            let reported = reported
                .filter(|position| position.sequence == sequence)
                .map(|position| position.at)
                .max()
                .unwrap_or(0);
            let previous_end =
                later.filter(|later| later.sequence == sequence + 1).map_or(0, |later| later.previous_end);
            synced.push(reported.max(previous_end));
            later = Some(file.file_header);
        }
        for file in scanned {
            contents.sequence = contents.sequence.max(file.file_header.sequence);
            contents.add_file(file, synced.pop().unwrap_or(0), entries);
        }
        contents
    }

    /// Adds the records of a file that is known to have been fsynced below `synced`.
    fn add_file(&mut self, file: ScannedFile, synced: u64, entries: &Entries) {
        let is_corruption = |at: u64| at < synced;
        let mut torn_at =
            file.gaps.iter().copied().filter(|at| !is_corruption(*at)).min().unwrap_or(u64::MAX);
        if file.gaps.iter().any(|at| is_corruption(*at)) {
            self.unknown_loss = self.unknown_loss.max(Some(file.file_header.sequence));
        }
        for &at in file.gaps.iter().filter(|at| !is_corruption(**at)) {
            if let Some(header) = Header::decode_damaged(&file.bytes[at as usize..], file.file_header, at) {
                self.add_torn(&header);
            }
        }
        for (at, header, payload) in file.records {
            let len = u64::from(header.payload_len);
            if payload.is_none() && !is_corruption(at) {
                torn_at = torn_at.min(at);
            }
            let checkpoint =
                entries.get(&header.segment).map(Entry::checkpoint).filter(|it| it.nonce == header.nonce);
            if at >= torn_at && checkpoint.is_none_or(|it| header.position >= it.position) {
                self.add_torn(&header);
                continue;
            }
            // The log file has these bytes, or those that a later process wrote in their place.
            if at >= torn_at && checkpoint.is_some_and(|it| header.position < it.written) {
                self.add_torn(&header);
                continue;
            }
            let replay = self.segments.entry(header.segment).or_default().entry(header.nonce).or_default();
            match payload {
                Some(bytes) => replay.patches.push(Patch { position: header.position, bytes }),
                None => replay.durable_end = replay.durable_end.max(header.position + len),
            }
        }
    }

    fn add_torn(&mut self, header: &Header) {
        let end = self.torn.entry((header.segment, header.nonce)).or_default();
        *end = (header.position + u64::from(header.payload_len)).max(*end);
    }
}

/// The second header is written after the first is fsynced, so records can have been acknowledged only if
/// some of it is present. Without it, an undecodable first header is a torn write from the start of the
/// file's first generation.
fn second_header_written(bytes: &Bytes) -> bool {
    let at = usize::try_from(SECOND_HEADER_AT).expect("a small constant");
    bytes.get(at..at + FILE_HEADER_BYTES).is_some_and(|header| header.iter().any(|byte| *byte != 0))
}

fn read_file_header(bytes: &Bytes) -> Option<FileHeader> {
    let second =
        usize::try_from(SECOND_HEADER_AT).ok().and_then(|at| bytes.get(at..)).and_then(FileHeader::decode);
    // During a rotation, the first header is newer than the second.
    FileHeader::decode(bytes).into_iter().chain(second).max_by_key(|file_header| file_header.sequence)
}

impl ScannedFile {
    fn read(file_header: FileHeader, bytes: Bytes) -> Self {
        let mut file = Self { file_header, bytes, records: Vec::new(), gaps: Vec::new() };
        let finder = memchr::memmem::Finder::new(&MAGIC);
        let mut at = usize::try_from(RECORDS_AT).expect("a small constant");
        while let Some(rest) = file.bytes.get(at..) {
            if let Some((header, payload)) = file.record(at) {
                file.records.push((at as u64, header, payload));
                at += HEADER_BYTES + header.payload_len as usize;
                continue;
            }
            if file.gaps.last().is_none_or(|gap| *gap != at as u64) {
                file.gaps.push(at as u64);
            }
            let next = finder.find_iter(rest).map(|offset| at + offset).find(|at| file.record(*at).is_some());
            match next {
                Some(next) => at = next,
                None => break,
            }
        }
        file
    }

    fn record(&self, at: usize) -> Option<(Header, Option<Bytes>)> {
        let (header, crc) = Header::decode(self.bytes.get(at..)?, self.file_header, at as u64)?;
        let start = at + HEADER_BYTES;
        let end = start.checked_add(header.payload_len as usize)?;
        let payload = (end <= self.bytes.len()).then(|| self.bytes.slice(start..end));
        Some((
            header,
            payload.filter(|payload| Header::payload_is_intact(self.file_header, at as u64, crc, payload)),
        ))
    }
}
