//! Journal state: two files used alternately, and the replicas that still depend on each.
//!
//! When many replicas have small writes, their frames are journaled together and one fsync acknowledges them
//! all. The frames stay in memory until they are written back to each replica's log file. After a crash they
//! are recovered from the journal (see `replay`).
//!
//! A journal file is reused, as a new generation, once all its frames have been written back and fsynced.
//! While neither file has space, appends go directly to the log files.
//!
//! Each generation costs each of its replicas one write-back: an fsync, a rewritten block and file-system
//! metadata. The files therefore grow when many replicas fill them.
//!
//! To erase deleted records, the store *condemns* both generations. The journal then starts a new one, and zeroes
//! everything else once it is written back. Appends continue meanwhile. The files of an unusable journal are removed
//! instead, once nothing depends on them.

use bytes::Bytes;
use types::collections::SortedSet;
use types::{Instant, SegmentId};

use super::Config;
use super::replica::FrameBoundary;
use crate::disk::{self, FileId, Name, Path, Step};
use crate::format::batch::Nonce;
use crate::format::journal::{
    FILE_HEADER_BYTES, FileHeader, HEADER_BYTES, Header, JournalPosition, RECORDS_AT, SECOND_HEADER_AT,
};

/// The journal grows until a generation has this much room for each of its replicas.
const BYTES_PER_REPLICA: u64 = 256 * 1024;
/// What the write-backs of one flush should amount to. The appends of that flush wait for them.
pub(super) const WRITE_BACK_BYTES: u64 = 512 * 1024;
/// Small write-backs start up to this many at a time, because their fsyncs overlap.
pub(super) const WRITE_BACKS_PER_FLUSH: usize = 8;

/// One replica's frames to be journaled.
#[derive(Debug)]
pub(super) struct JournalRecord {
    pub(super) segment: SegmentId,
    pub(super) nonce: Nonce,
    pub(super) position: u64,
    pub(super) boundary: FrameBoundary,
    pub(super) data: Vec<Bytes>,
}

impl JournalRecord {
    pub(super) fn payload_len(&self) -> u64 {
        self.boundary.position - self.position
    }
}

/// Whether the journal can be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// There are no files yet.
    Absent,
    /// The files are being created.
    Creating,
    /// Frames can be journaled.
    Ready,
    /// Disabled by configuration, or by a failure until the next restart.
    Unusable,
}

#[derive(Debug, Default)]
struct JournalFile {
    file: Option<FileId>,
    file_header: Option<FileHeader>,
    /// Replicas with frames in this file that have not been written back.
    dependents: SortedSet<SegmentId>,
    /// The end of the generation in `file_header`.
    end: u64,
    /// The highest position that was written since the file was last condemned.
    used_end: u64,
    /// The generation may have deleted records.
    is_condemned: bool,
    /// The bytes from the end of the generation to here must be zeroed.
    stale_end: u64,
}

/// The journal of one store.
#[derive(Debug)]
pub(crate) struct Journal {
    pub(super) state: State,
    bytes_max: u64,
    /// The size that the last full generation called for, until [`growth`](Self::growth) takes it.
    bytes_wanted: u64,
    block_bytes: u64,
    slots: [JournalFile; 2],
    current: usize,
    at: u64,
    next_sequence: u64,
    /// The journal is fsynced up to this position.
    durable: JournalPosition,
    /// Journal writes since the store's last tick.
    pub(super) recent_writes: usize,
    /// A recent flush group had enough replicas for the journal, so the next appends will probably use it too.
    pub(super) in_demand_until: Instant,
    /// The replicas that were overdue when this generation began, and the write-backs that have started since.
    overdue_at_first: usize,
    write_backs_started: usize,
    /// Bytes journaled since the last write-back.
    pub(super) bytes_since_write_back: u64,
    /// A job of [`next_erasure`](Self::next_erasure) is in flight.
    is_erasing: bool,
    /// The replicas that startup could not replay. The next one needs the files, unless these are deleted first.
    pub(super) unreplayed: SortedSet<SegmentId>,
    /// The files are the only evidence of a loss.
    pub(super) is_evidence: bool,
}

impl Journal {
    pub(super) fn new(config: &Config) -> Self {
        let bytes_max = config.journal_bytes;
        Self {
            state: if bytes_max == 0 { State::Unusable } else { State::Absent },
            bytes_max,
            bytes_wanted: 0,
            block_bytes: config.block_bytes,
            slots: Default::default(),
            current: 1,
            at: u64::MAX,
            next_sequence: 1,
            durable: JournalPosition::default(),
            recent_writes: 0,
            in_demand_until: Instant::default(),
            overdue_at_first: 0,
            write_backs_started: 0,
            bytes_since_write_back: 0,
            is_erasing: false,
            unreplayed: SortedSet::new(),
            is_evidence: false,
        }
    }

    pub(super) fn dir() -> Name {
        Name::new("journal").expect("lower-case letters are a valid name")
    }

    pub(crate) fn path(file_index: usize) -> Path {
        let name =
            Name::new(["a.log", "b.log"][file_index]).expect("lower-case letters and a dot are a valid name");
        Path { dir: Some(Self::dir()), name }
    }

    /// Enables the journal with the handles of its newly created or reset files.
    pub(super) fn set_ready(&mut self, files: [FileId; 2]) {
        for (slot, file) in self.slots.iter_mut().zip(files) {
            slot.file = Some(file);
        }
        self.state = State::Ready;
    }

    /// Disables the journal, with the handles of the files that startup has found.
    pub(super) fn set_unusable(&mut self, files: [Option<FileId>; 2]) {
        for (slot, file) in self.slots.iter_mut().zip(files) {
            slot.file = file;
        }
        self.state = State::Unusable;
    }

    /// Continues numbering generations after `sequence`. One number is skipped, because a file with an
    /// unreadable header may have used it.
    pub(super) fn resume_after(&mut self, sequence: u64) {
        self.next_sequence = self.next_sequence.max(sequence.saturating_add(2));
    }

    /// The first generation that can hold frames of a replica created now.
    pub(super) fn current_sequence(&self) -> u64 {
        let current = self.slots[self.current].file_header.filter(|_| self.state == State::Ready);
        current.map_or(self.next_sequence, |file_header| file_header.sequence)
    }

    /// The steps that create both files. They are zero-filled so that journaling never changes a file's
    /// length.
    pub(super) fn create_steps(&mut self, files: [FileId; 2]) -> Vec<Step> {
        self.state = State::Creating;
        self.slots = Default::default();
        let mut steps = Vec::new();
        for (file_index, file) in files.into_iter().enumerate() {
            steps.push(Step::Create { file, path: Self::path(file_index) });
            steps.push(Step::Zero { file, at: 0, len: self.bytes_max });
            steps.push(Step::Sync(file));
        }
        steps.push(Step::SyncDir(Some(Self::dir())));
        steps.push(Step::SyncDir(None));
        steps
    }

    /// The new length and the steps that grow both files, at most once per generation. The length needs no
    /// fsync of its own, because every journal write has one.
    pub(super) fn growth(&mut self, config: &Config) -> Option<(u64, Vec<Step>)> {
        let len =
            std::mem::take(&mut self.bytes_wanted).min(config.journal_bytes * config.journal_growth_max);
        let files = self.slots.iter().filter_map(|slot| slot.file);
        (len > self.bytes_max).then(|| (len, files.map(|file| Step::Allocate { file, len }).collect()))
    }

    /// After a failure, the journal continues at its old size.
    pub(super) fn on_grown(&mut self, len: Result<u64, disk::Error>) {
        self.bytes_max = self.bytes_max.max(len.unwrap_or(0));
    }

    /// Bytes of records, headers included, that can be journaled now.
    pub(super) fn capacity(&self) -> u64 {
        // Writes that always overlap would never let a condemned generation end.
        let must_drain = self.slots[self.current].is_condemned && self.is_about_to_rotate();
        if self.state != State::Ready || must_drain {
            return 0;
        }
        // The next generation's header declares this one fully fsynced, so no write may still be in flight.
        let may_rotate = self.overdue().is_empty() && self.is_synced();
        self.bytes_max.saturating_sub(if may_rotate { RECORDS_AT } else { self.at })
    }

    /// Whether only a journal write in flight keeps the next generation from starting.
    pub(super) fn is_about_to_rotate(&self) -> bool {
        self.state == State::Ready && self.overdue().is_empty() && !self.is_synced()
    }

    fn is_synced(&self) -> bool {
        let file_header = self.slots[self.current].file_header;
        file_header.is_none_or(|FileHeader { sequence, .. }| {
            self.durable == JournalPosition { sequence, at: self.at }
        })
    }

    /// Returns the steps that write and fsync the records, their end position, and the index of the file
    /// used. The records must fit in [`capacity`](Self::capacity).
    pub(super) fn write(
        &mut self,
        records: &[JournalRecord],
        salt: u64,
    ) -> (Vec<Step>, JournalPosition, usize) {
        let bytes: u64 = records.iter().map(|record| HEADER_BYTES as u64 + record.payload_len()).sum();
        let mut steps = Vec::with_capacity(8);
        if self.at.checked_add(bytes).is_none_or(|end| end > self.bytes_max) {
            self.rotate(&mut steps, salt);
        }
        let slot = &mut self.slots[self.current];
        let file = slot.file.expect("a ready journal has its files");
        let file_header = slot.file_header.expect("in use");
        let mut data = Vec::with_capacity(records.len() * 2);
        let mut at = self.at;
        for record in records {
            let len = record.payload_len();
            let header = Header {
                payload_len: u32::try_from(len).expect("records are far smaller than the journal"),
                segment: record.segment,
                nonce: record.nonce,
                position: record.position,
                durable_before: self.durable,
            };
            // `segments_in` relies on the header being a slice of its own.
            data.push(header.encode(file_header, at, &record.data));
            data.extend_from_slice(&record.data);
            at += HEADER_BYTES as u64 + len;
            slot.dependents.insert(record.segment);
        }
        steps.push(Step::Write { file, at: self.at, data });
        let zeros = at.next_multiple_of(self.block_bytes).min(self.bytes_max).saturating_sub(at);
        if zeros > 0 {
            steps.push(Step::Zero { file, at, len: zeros });
        }
        steps.push(Step::Sync(file));
        slot.end = at;
        slot.used_end = slot.used_end.max(at);
        self.at = at;
        self.recent_writes += 1;
        self.bytes_since_write_back += bytes;
        (steps, JournalPosition { sequence: file_header.sequence, at }, self.current)
    }

    /// Starts a new generation in the other file. The two headers are written one at a time, so one is always
    /// intact.
    fn rotate(&mut self, steps: &mut Vec<Step>, salt: u64) {
        self.current = 1 - self.current;
        self.overdue_at_first = self.overdue().len();
        self.write_backs_started = 0;
        self.bytes_wanted = self.overdue_at_first as u64 * BYTES_PER_REPLICA;
        let previous_end = if self.at == u64::MAX { 0 } else { self.at };
        let file_header = FileHeader { sequence: self.next_sequence, salt, previous_end };
        self.next_sequence += 1;
        let slot = &mut self.slots[self.current];
        let file = slot.file.expect("a ready journal has its files");
        slot.file_header = Some(file_header);
        slot.end = RECORDS_AT;
        slot.is_condemned = false;
        self.at = RECORDS_AT;
        steps.push(Step::Write { file, at: 0, data: vec![file_header.encode()] });
        steps.push(Step::Sync(file));
        steps.push(Step::Write { file, at: SECOND_HEADER_AT, data: vec![file_header.encode()] });
    }

    /// Bytes written to the current generation.
    pub(super) fn bytes(&self) -> u64 {
        if self.at == u64::MAX { 0 } else { self.at }
    }

    /// Number of replicas that depend on each file, summed over both files.
    pub(super) fn dependent_count(&self) -> usize {
        self.slots.iter().map(|slot| slot.dependents.len()).sum()
    }

    /// Whether frames can be journaled, now or once the files are created.
    pub(super) fn is_usable(&self) -> bool {
        self.state != State::Unusable
    }

    /// Records that the journal is durable up to `end`.
    pub(super) fn on_synced(&mut self, end: JournalPosition) {
        self.durable = self.durable.max(end);
    }

    /// Releases the files that a replica no longer needs, now that its log is written up to `written`.
    /// `journaled` is the highest log position that each file holds for it.
    pub(super) fn on_written_back(&mut self, segment: SegmentId, journaled: &[u64; 2], written: u64) {
        for (slot, furthest) in self.slots.iter_mut().zip(journaled) {
            if *furthest <= written {
                slot.dependents.remove(&segment);
            }
        }
    }

    /// Drops a replica's dependency on both files.
    pub(super) fn forget(&mut self, segment: SegmentId) {
        self.unreplayed.remove(&segment);
        for slot in &mut self.slots {
            slot.dependents.remove(&segment);
        }
    }

    /// The index of the file that the next generation will use.
    pub(super) fn inactive_file(&self) -> usize {
        1 - self.current
    }

    /// Replicas to write back first: those that prevent reuse of the inactive file.
    pub(super) fn overdue(&self) -> &SortedSet<SegmentId> {
        &self.slots[self.inactive_file()].dependents
    }

    /// The write-backs that a journal write of `bytes` must start. They are spread evenly over the first three
    /// quarters of the active file, because a burst would exceed a capped volume's quota and stall the appends.
    pub(super) fn write_backs_due(&self, bytes: u64) -> usize {
        let deadline = self.bytes_max / 4 * 3;
        let position = self.at.saturating_add(bytes);
        if position >= deadline {
            return self.overdue().len();
        }
        let count = self.overdue_at_first as u64;
        let due = ((count * position).div_ceil(deadline) as usize).saturating_sub(self.write_backs_started);
        // An erasure has a deadline in time, however slowly the file fills.
        if self.slots.iter().any(|slot| slot.is_condemned) {
            return due.max(WRITE_BACKS_PER_FLUSH);
        }
        let together = ((count * WRITE_BACK_BYTES / self.bytes_max) as usize).min(WRITE_BACKS_PER_FLUSH);
        if due >= together.min(self.overdue_at_first) { due } else { 0 }
    }

    pub(super) fn on_write_back_started(&mut self, segment: SegmentId) {
        self.write_backs_started += usize::from(self.overdue().contains(&segment));
        self.bytes_since_write_back = 0;
    }

    /// Up to `limit` replicas that still depend on either file.
    pub(super) fn dependents(&self, limit: usize) -> Vec<SegmentId> {
        self.slots.iter().flat_map(|slot| &slot.dependents).take(limit).copied().collect()
    }
}

/// Erasure.
impl Journal {
    /// Notes the length of a file that an earlier process has used.
    pub(super) fn on_found(&mut self, file_index: usize, len: u64) {
        self.slots[file_index].used_end = len;
    }

    /// Begins to erase everything that was journaled so far.
    pub(super) fn condemn(&mut self) {
        for slot in self.slots.iter_mut().filter(|slot| slot.used_end > 0) {
            slot.stale_end = slot.stale_end.max(slot.used_end);
            slot.used_end = 0;
            slot.is_condemned = slot.file_header.is_some();
        }
    }

    fn awaits_removal(&self) -> bool {
        !self.is_usable() && self.slots.iter().any(|slot| slot.stale_end > 0)
    }

    /// Whether the next startup needs files that are due to be erased.
    pub(super) fn cannot_erase(&self) -> bool {
        self.awaits_removal() && (self.is_evidence || !self.unreplayed.is_empty())
    }

    /// If the files can be removed now, forgets them and returns the steps that close them.
    pub(super) fn begin_removal(&mut self) -> Option<Vec<Step>> {
        if !self.awaits_removal() || self.cannot_erase() || self.dependent_count() > 0 {
            return None;
        }
        let slots = std::mem::take(&mut self.slots);
        Some(slots.iter().filter_map(|slot| slot.file).map(Step::Close).collect())
    }

    /// Up to `limit` replicas whose write-back the erasure waits for.
    pub(super) fn erasure_blockers(&self, limit: usize) -> Vec<SegmentId> {
        if self.awaits_removal() {
            return self.dependents(limit);
        }
        if self.state != State::Ready || !self.slots.iter().any(|slot| slot.is_condemned) {
            return Vec::new();
        }
        self.overdue().iter().take(limit).copied().collect()
    }

    pub(super) fn can_leave_condemned_generation(&self) -> bool {
        self.slots[self.current].is_condemned
            && self.state == State::Ready
            && self.overdue().is_empty()
            && self.is_synced()
    }

    /// Like a [`write`](Self::write) that starts a generation, but without records.
    pub(super) fn start_empty_generation(&mut self, salt: u64) -> (Vec<Step>, JournalPosition) {
        let mut steps = Vec::new();
        self.rotate(&mut steps, salt);
        // The last generation was not full.
        self.bytes_wanted = 0;
        steps.extend(self.slots[self.current].file.map(Step::Sync));
        (steps, JournalPosition { sequence: self.current_sequence(), at: self.at })
    }

    /// The next job that erases a condemned generation's headers, or up to `chunk_bytes` of stale records.
    pub(super) fn next_erasure(&mut self, chunk_bytes: u64) -> Option<Vec<Step>> {
        if self.state != State::Ready || self.is_erasing {
            return None;
        }
        let steps = self.retire_inactive().or_else(|| self.zero_stale(chunk_bytes.max(1)))?;
        self.is_erasing = true;
        Some(steps)
    }

    fn retire_inactive(&mut self) -> Option<Vec<Step>> {
        let index = self.inactive_file();
        let slot = &mut self.slots[index];
        if !slot.is_condemned || !slot.dependents.is_empty() {
            return None;
        }
        slot.file_header = None;
        slot.end = 0;
        slot.is_condemned = false;
        slot.file.map(Self::erase_headers)
    }

    /// Works backwards, because a new generation overwrites the file from its start.
    fn zero_stale(&mut self, chunk_bytes: u64) -> Option<Vec<Step>> {
        for slot in self.slots.iter_mut().filter(|slot| !slot.is_condemned) {
            let floor = slot.end.max(RECORDS_AT);
            // Under their own header, zeroed records would pass for corruption.
            let is_header_durable =
                slot.file_header.is_none_or(|header| header.sequence <= self.durable.sequence);
            if slot.stale_end <= floor {
                slot.stale_end = 0;
            } else if is_header_durable {
                let file = slot.file?;
                let at = ((slot.stale_end - 1) / chunk_bytes * chunk_bytes).max(floor);
                let len = slot.stale_end - at;
                slot.stale_end = at;
                return Some(vec![Step::Zero { file, at, len }, Step::Sync(file)]);
            }
        }
        None
    }

    /// A failure has poisoned the file's handle, and leaves the files to the next round.
    pub(super) fn on_erased(&mut self, has_succeeded: bool) {
        self.is_erasing = false;
        if !has_succeeded {
            self.state = State::Unusable;
            for slot in &mut self.slots {
                slot.used_end = slot.used_end.max(RECORDS_AT);
            }
        }
    }

    /// Erases the second header first. Without it, a torn first header is not treated as a loss (see `replay`).
    pub(super) fn erase_headers(file: FileId) -> Vec<Step> {
        let mut steps = Vec::new();
        for at in [SECOND_HEADER_AT, 0] {
            steps.push(Step::Write { file, at, data: vec![Bytes::from_static(&[0; FILE_HEADER_BYTES])] });
            steps.push(Step::Sync(file));
        }
        steps
    }
}
