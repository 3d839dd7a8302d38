//! Group commit: decides which appends are flushed together, and whether they go through the journal.
//!
//! Appends accumulate while earlier flushes run, so the running fsync is the batching window. No timer is
//! needed unless the operator configures one ([`flush_interval`](super::flush_interval)).
//!
//! While one flush group is being fsynced, the next is queued at the disk
//! ([`inflight_flushes`](super::inflight_flushes)). New appends join the queued group if it already fsyncs
//! their file.
//!
//! A replica with a lot to write gets its own write and fsync. Many replicas with small writes share the
//! journal.

use std::cmp::Reverse;

use types::SegmentId;
use types::collections::SortedSet;

use super::Store;
use super::journal::{Journal, JournalRecord, State};
use super::replica::Replica;
use super::shared_state::{JobOwner, SharedState};
use crate::disk::{self, Output, Step};
use crate::format::journal::HEADER_BYTES;

/// One flush group may use at most `open_replicas_max / OPEN_FILES_DIVISOR` files.
const OPEN_FILES_DIVISOR: usize = 4;
/// Overdue replicas are written back at least this many at a time, because their fsyncs overlap.
const WRITE_BACKS_PER_FLUSH: usize = 8;
/// Replicas written back per tick when no flush is in flight.
const WRITE_BACKS_WHEN_IDLE: usize = 64;
/// With this many journal writes since the last tick, the store is between two flushes. Write-backs would
/// delay the next one, and their replicas would soon depend on the journal again.
const BUSY_JOURNAL_WRITES: usize = 16;

impl Store {
    /// Submits buffered appends, up to the limit on in-flight flushes.
    pub(super) fn flush_dirty(&mut self) {
        while self.shared.inflight.has_capacity() && !self.shared.dirty.is_empty() {
            let waiting = self.shared.take_dirty();
            let flush_group = self.shared.inflight.begin();
            self.shared.journal.is_in_demand =
                self.shared.journal.is_usable() && waiting.len() >= self.shared.config.journal_replicas_min;
            let (small, mut large) = self.partition_by_size(waiting);
            let mut journaled = self.select_for_journal(small, &mut large);
            if large.is_empty() && journaled.is_empty() {
                break;
            }
            self.flush_to_files(flush_group, large);
            if !journaled.is_empty() {
                let write_backs = self.select_write_backs(&mut journaled);
                self.flush_to_journal(flush_group, journaled);
                for segment in write_backs {
                    self.write_back_replica(flush_group, segment);
                }
            }
        }
        let limit = self.shared.config.join_bytes.min(self.shared.config.flush_bytes);
        while let Some((flush_group, segment)) = self.shared.inflight.joinable(&self.shared.dirty, limit) {
            self.shared.dirty.remove(&segment);
            self.flush_to_file(flush_group, segment);
        }
    }

    /// Selects the `small` replicas that fit in the journal, and defers the rest to the next flush group. If
    /// too few qualify for journaling to pay off, moves them all to `large`.
    fn select_for_journal(
        &mut self,
        mut small: Vec<SegmentId>,
        large: &mut Vec<SegmentId>,
    ) -> Vec<SegmentId> {
        let replicas_min = self.shared.config.journal_replicas_min;
        if small.len() >= replicas_min && self.shared.journal.state == State::Absent {
            self.create_journal();
        }
        rotate(&mut small, self.shared.journaled_last);
        let mut capacity = self.shared.journal.capacity();
        let fits = small.iter().take_while(|segment| {
            let record_bytes = self.unjournaled_bytes(**segment) + HEADER_BYTES as u64;
            let fits = record_bytes <= capacity;
            capacity = capacity.saturating_sub(record_bytes);
            fits
        });
        let fit_count = fits.count();
        if fit_count < small.len() && small.len() >= replicas_min && self.shared.journal.is_about_to_rotate()
        {
            // Waiting for that one fsync is cheaper than an fsync for each replica.
            self.shared.dirty.extend(small.drain(..));
        } else if fit_count < replicas_min {
            large.append(&mut small);
        } else if fit_count < small.len() {
            self.shared.dirty.extend(small.split_off(fit_count));
            self.shared.journaled_last = small.last().copied();
        }
        small
    }

    /// Selects the overdue replicas to write back with this journal write. It prefers those with the most new
    /// bytes, and takes them out of `journaled`: the write-back makes these bytes durable too.
    fn select_write_backs(&self, journaled: &mut Vec<SegmentId>) -> SortedSet<SegmentId> {
        let journal = &self.shared.journal;
        if journal.overdue().is_empty() {
            return SortedSet::new();
        }
        let bytes =
            journaled.iter().map(|segment| self.unjournaled_bytes(*segment) + HEADER_BYTES as u64).sum();
        let limit = journal.write_backs_due(bytes).min(self.files_per_group()).max(WRITE_BACKS_PER_FLUSH);
        let due = |segment: &SegmentId| {
            let replica = self.replicas.get(segment)?;
            replica
                .needs_write_back(journal.inactive_file())
                .then(|| (Reverse(replica.unsent_bytes()), *segment))
        };
        let mut largest: Vec<_> =
            journaled.iter().filter(|segment| journal.overdue().contains(segment)).filter_map(due).collect();
        largest.sort_unstable();
        let mut selected: SortedSet<_> =
            largest.into_iter().take(limit).map(|(_, segment)| segment).collect();
        journaled.retain(|segment| !selected.contains(segment));
        let mut others = journal.overdue().iter().filter_map(due);
        while selected.len() < limit
            && let Some((_, segment)) = others.next()
        {
            selected.insert(segment);
        }
        selected
    }

    fn unjournaled_bytes(&self, segment: SegmentId) -> u64 {
        self.replicas.get(&segment).map_or(0, Replica::unjournaled_bytes)
    }

    fn files_per_group(&self) -> usize {
        (self.shared.config.open_replicas_max / OPEN_FILES_DIVISOR).max(1)
    }

    /// Flushes as many replicas to their log files as one flush group allows. The rest go first in the next
    /// group, so thousands of busy replicas neither exhaust file descriptors nor starve.
    fn flush_to_files(&mut self, flush_group: u64, mut segments: Vec<SegmentId>) {
        let limit = self.files_per_group();
        let unsent =
            |segment: &SegmentId| self.replicas.get(segment).map_or(0, |replica| replica.unsent_bytes());
        let mut budget = self.shared.config.flush_bytes.max(1);
        if segments.len() > limit || segments.iter().map(unsent).sum::<u64>() > budget {
            rotate(&mut segments, self.shared.flushed_last);
            let has_budget = |segment: &&SegmentId| {
                let has_budget = budget > 0;
                budget = budget.saturating_sub(unsent(segment));
                has_budget
            };
            let limit = segments.iter().take(limit).take_while(has_budget).count();
            self.shared.dirty.extend(segments.split_off(limit));
            self.shared.flushed_last = segments.last().copied();
        }
        for segment in segments {
            self.flush_to_file(flush_group, segment);
        }
    }

    fn partition_by_size(&self, waiting: Vec<SegmentId>) -> (Vec<SegmentId>, Vec<SegmentId>) {
        let limit = self.shared.config.journal_write_bytes_max;
        let journal_sequence = self.shared.journal.current_sequence();
        let is_small = |segment: &SegmentId| {
            self.replicas.get(segment).is_some_and(|replica| {
                replica.unsent_bytes() > 0
                    && replica.unjournaled_bytes() <= limit
                    && replica.may_journal(&self.shared, journal_sequence)
            })
        };
        waiting.into_iter().partition(is_small)
    }

    fn create_journal(&mut self) {
        let files = [self.shared.new_file(), self.shared.new_file()];
        self.shared.submit(JobOwner::BestEffort, vec![Step::CreateDir(Journal::dir())]);
        let steps = self.shared.journal.create_steps(files);
        self.shared.submit(JobOwner::CreateJournal(files), steps);
    }

    pub(super) fn on_journal_created(
        &mut self,
        files: [disk::FileId; 2],
        result: Result<Output, disk::Error>,
    ) {
        match result {
            Ok(_) => self.shared.journal.set_ready(files),
            Err(_) => self.shared.journal.state = State::Unusable,
        }
    }

    fn flush_to_file(&mut self, flush_group: u64, segment: SegmentId) {
        if let Some(replica) = self.replicas.get_mut(&segment)
            && let Some(bytes) = replica.flush(&mut self.shared, flush_group)
        {
            self.shared.inflight.add_file_job(flush_group, segment, bytes);
        }
    }

    /// Writes a replica's journaled frames back to its log file. Later appends do not join this job, because
    /// they should use the journal again.
    fn write_back_replica(&mut self, flush_group: u64, segment: SegmentId) {
        if let Some(replica) = self.replicas.get_mut(&segment)
            && replica.flush(&mut self.shared, flush_group).is_some()
        {
            self.shared.inflight.add_job(flush_group);
        }
    }

    fn flush_to_journal(&mut self, flush_group: u64, small: Vec<SegmentId>) {
        let mut records = Vec::with_capacity(small.len());
        for segment in small {
            let Some(replica) = self.replicas.get_mut(&segment) else { continue };
            let nonce = replica.nonce();
            if let Some((position, boundary, data)) = replica.take_unjournaled() {
                records.push(JournalRecord { segment, nonce, position, boundary, data });
            }
        }
        if records.is_empty() {
            return;
        }
        let salt = self.shared.new_salt();
        let (steps, journal_end, file_index) = self.shared.journal.write(&records, salt);
        for record in &records {
            if let Some(replica) = self.replicas.get_mut(&record.segment) {
                replica.set_journaled(file_index, record.boundary);
            }
        }
        let covered = records.iter().map(|record| (record.segment, record.boundary)).collect();
        self.shared.inflight.add_job(flush_group);
        self.shared.submit(JobOwner::Journal { flush_group, journal_end, covered }, steps);
        if let Some((len, steps)) = self.shared.journal.growth(&self.shared.config) {
            self.shared.submit(JobOwner::GrowJournal(len), steps);
        }
    }

    pub(super) fn on_journal_write_completed(
        &mut self,
        journal_end: crate::format::journal::JournalPosition,
        covered: Vec<(SegmentId, super::replica::FrameBoundary)>,
        result: Result<Output, disk::Error>,
    ) {
        if result.is_ok() {
            self.shared.journal.on_synced(journal_end);
        } else {
            self.shared.journal.state = State::Unusable;
        }
        for (segment, boundary) in covered {
            let journaled = result.is_ok();
            self.with_replica(segment, |replica, shared| {
                if journaled {
                    replica.on_journaled(shared, boundary)
                } else {
                    replica.on_journal_failed(shared)
                }
            });
        }
    }

    /// Writes journaled frames back to their log files when the store is idle. Called on every tick.
    pub(super) fn write_back(&mut self) {
        let is_busy = std::mem::take(&mut self.shared.journal.recent_writes) >= BUSY_JOURNAL_WRITES;
        if is_busy || !self.shared.inflight.is_empty() {
            return;
        }
        let flush_group = self.shared.inflight.begin();
        for segment in self.shared.journal.dependents(WRITE_BACKS_WHEN_IDLE) {
            self.write_back_replica(flush_group, segment);
        }
    }
}

/// Sorts the segments and rotates them to start after `last`, for round-robin fairness.
fn rotate(segments: &mut [SegmentId], last: Option<SegmentId>) {
    segments.sort_unstable();
    let next = segments.partition_point(|segment| Some(*segment) <= last);
    segments.rotate_left(next);
}

impl SharedState {
    /// Marks a replica dirty and counts the append towards the flush interval's limits.
    pub(super) fn on_appended(&mut self, segment: SegmentId, records: u64, bytes: u64) {
        self.dirty.insert(segment);
        self.pacer.on_appended(&self.config, records, bytes);
    }

    /// Marks a replica dirty and makes the next flush due immediately, regardless of the interval.
    pub(super) fn request_flush(&mut self, segment: SegmentId) {
        self.dirty.insert(segment);
        self.pacer.expedite();
    }

    fn take_dirty(&mut self) -> Vec<SegmentId> {
        std::mem::take(&mut self.dirty).into_iter().collect()
    }

    /// Whether a flush is in flight or pending.
    pub(super) fn is_flushing(&self) -> bool {
        !self.inflight.is_empty() || !self.dirty.is_empty()
    }
}
