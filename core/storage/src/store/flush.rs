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
//! journal. Fixed sizes draw that line, unless the volume limits the appends. Then
//! [`volume_limits`](super::volume_limits) draws it, and no group is queued, so that each is as large as it can be.

use std::cmp::Reverse;
use std::time::Duration;

use types::SegmentId;
use types::collections::SortedSet;

use super::Store;
use super::journal::{Journal, JournalRecord, State, WRITE_BACK_BYTES, WRITE_BACKS_PER_FLUSH};
use super::replica::Replica;
use super::shared_state::{JobOwner, SharedState};
use super::volume_limits::Cost;
use crate::disk::{self, Output, Step};
use crate::format::journal::HEADER_BYTES;

/// One flush group may use at most `open_replicas_max / OPEN_FILES_DIVISOR` files.
const OPEN_FILES_DIVISOR: usize = 4;
/// How long one flush group with enough replicas keeps the journal in demand.
const DEMAND_PERIOD: Duration = Duration::from_secs(1);
/// Replicas written back per tick when no flush is in flight.
const WRITE_BACKS_WHEN_IDLE: usize = 64;
/// With this many journal writes since the last tick, the store is between two flushes. Write-backs would
/// delay the next one, and their replicas would soon depend on the journal again.
const BUSY_JOURNAL_WRITES: usize = 16;

impl Store {
    /// Submits buffered appends, up to the limit on in-flight flushes.
    pub(super) fn flush_dirty(&mut self) {
        while self.shared.may_begin_flush() && !self.shared.dirty.is_empty() {
            let waiting = self.shared.take_dirty();
            let flush_group = self.shared.inflight.begin(self.shared.now);
            if waiting.len() >= self.shared.config.journal_replicas_min {
                self.shared.journal.in_demand_until = self.shared.now.plus(DEMAND_PERIOD);
            }
            let (small, mut large) = if self.shared.volume.is_limiting() {
                self.partition_by_cost(waiting)
            } else {
                self.partition_by_size(waiting)
            };
            let mut journaled = self.select_for_journal(small, &mut large);
            if large.is_empty() && journaled.is_empty() {
                break;
            }
            self.flush_to_files(flush_group, large);
            // A journal that is too full for any write needs these most.
            let write_backs = self.select_write_backs(&mut journaled);
            self.flush_to_journal(flush_group, journaled);
            for segment in write_backs {
                self.write_back_replica(flush_group, segment);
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
        if small.len() >= self.shared.config.journal_replicas_min
            && self.shared.journal.state == State::Absent
        {
            self.create_journal();
        }
        let replicas_min = self.journal_replicas_min(&small);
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

    /// While the journal is in demand, logs get no zeros. A flush to such a log also changes its metadata, and costs
    /// more than a journal write even if it is alone. That holds only for a replica that owes a write-back anyway.
    /// For another, the journal would add one, and a fence or a seal would have to wait for it.
    fn journal_replicas_min(&self, small: &[SegmentId]) -> usize {
        let lacks_zeros = |segment| self.replicas.get(segment).is_some_and(|replica| !replica.is_filled());
        let pays_alone = self.shared.volume.is_limiting()
            || (self.shared.is_journal_in_demand() && small.iter().any(lacks_zeros));
        let owes_write_back = |segment| {
            self.replicas
                .get(segment)
                .is_some_and(|replica| replica.unwritten_bytes() > replica.unsent_bytes())
        };
        if pays_alone && small.iter().all(owes_write_back) {
            1
        } else {
            self.shared.config.journal_replicas_min
        }
    }

    /// Selects the replicas to write back with this journal write, and takes them out of `journaled`: the write-back
    /// makes their new bytes durable too.
    fn select_write_backs(&self, journaled: &mut Vec<SegmentId>) -> SortedSet<SegmentId> {
        let mut selected = self.select_overdue(journaled);
        if selected.is_empty() {
            selected.extend(self.select_oversized(journaled));
        }
        journaled.retain(|segment| !selected.contains(segment));
        selected
    }

    /// With few replicas, a generation leaves megabytes to each. A limiting volume gets those in smaller parts.
    fn select_oversized(&self, journaled: &[SegmentId]) -> Option<SegmentId> {
        if !self.shared.volume.is_limiting() || self.shared.journal.bytes_since_write_back < WRITE_BACK_BYTES
        {
            return None;
        }
        let unwritten = |segment: &SegmentId| self.replicas.get(segment).map_or(0, Replica::unwritten_bytes);
        journaled
            .iter()
            .copied()
            .max_by_key(unwritten)
            .filter(|segment| unwritten(segment) >= WRITE_BACK_BYTES)
    }

    /// Prefers the replicas with the most new bytes.
    fn select_overdue(&self, journaled: &[SegmentId]) -> SortedSet<SegmentId> {
        let journal = &self.shared.journal;
        if journal.overdue().is_empty() {
            return SortedSet::new();
        }
        let bytes =
            journaled.iter().map(|segment| self.unjournaled_bytes(*segment) + HEADER_BYTES as u64).sum();
        let limit = journal.write_backs_due(bytes).min(self.files_per_group().max(WRITE_BACKS_PER_FLUSH));
        if limit == 0 {
            return SortedSet::new();
        }
        let due = |segment: &SegmentId| {
            // A replica whose write-back fails keeps the journal full for good, and must not join every flush then.
            let replica = self
                .replicas
                .get(segment)
                .filter(|replica| !journaled.is_empty() || !replica.is_stopped())?;
            replica
                .needs_write_back(journal.inactive_file())
                .then(|| (Reverse(replica.unsent_bytes()), *segment))
        };
        let mut largest: Vec<_> =
            journaled.iter().filter(|segment| journal.overdue().contains(segment)).filter_map(due).collect();
        largest.sort_unstable();
        let mut selected: SortedSet<_> =
            largest.into_iter().take(limit).map(|(_, segment)| segment).collect();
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

    /// Flushes as many replicas to their log files as one flush group allows.
    fn flush_to_files(&mut self, flush_group: u64, segments: Vec<SegmentId>) {
        for segment in self.take_turn(segments, self.files_per_group()) {
            self.flush_to_file(flush_group, segment);
        }
    }

    /// Keeps up to `count_max` replicas, whose bytes fit in one flush group. The rest go first in the next group, so
    /// thousands of busy replicas neither exhaust file descriptors nor starve.
    fn take_turn(&mut self, mut segments: Vec<SegmentId>, count_max: usize) -> Vec<SegmentId> {
        let unsent = |segment: &SegmentId| self.replicas.get(segment).map_or(0, Replica::unsent_bytes);
        let mut budget = self.shared.config.flush_bytes.max(1);
        if segments.len() <= count_max && segments.iter().map(unsent).sum::<u64>() <= budget {
            return segments;
        }
        rotate(&mut segments, self.shared.flushed_last);
        let has_budget = |segment: &&SegmentId| {
            let has_budget = budget > 0;
            budget = budget.saturating_sub(unsent(segment));
            has_budget
        };
        let count = segments.iter().take(count_max).take_while(has_budget).count();
        if count < segments.len() {
            self.shared.dirty.extend(segments.split_off(count));
            self.shared.flushed_last = segments.last().copied();
        }
        segments
    }

    /// Splits the replicas into those for the journal and the others.
    fn partition_by_size(&self, waiting: Vec<SegmentId>) -> (Vec<SegmentId>, Vec<SegmentId>) {
        let limit = self.shared.config.journal_write_bytes_max;
        waiting
            .into_iter()
            .partition(|segment| self.may_journal(*segment) && self.unjournaled_bytes(*segment) <= limit)
    }

    /// Like [`partition_by_size`](Self::partition_by_size), so that the group takes a limiting volume the least time.
    fn partition_by_cost(&mut self, waiting: Vec<SegmentId>) -> (Vec<SegmentId>, Vec<SegmentId>) {
        let turn = self.take_turn(waiting, usize::MAX);
        let (mut small, mut large): (Vec<_>, Vec<_>) =
            turn.into_iter().partition(|segment| self.may_journal(*segment));
        small.sort_by_cached_key(|segment| self.unjournaled_bytes(*segment));
        let sizes = Vec::from_iter(small.iter().map(|segment| self.unjournaled_bytes(*segment)));
        let mut others = Cost::default();
        for segment in &large {
            others += Cost::of_file(self.unjournaled_bytes(*segment));
        }
        large.extend(small.split_off(self.shared.volume.journal_count(&sizes, others)));
        (small, large)
    }

    fn may_journal(&self, segment: SegmentId) -> bool {
        let sequence = self.shared.journal.current_sequence();
        let replica = self.replicas.get(&segment);
        replica
            .is_some_and(|replica| replica.unsent_bytes() > 0 && replica.may_journal(&self.shared, sequence))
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
            && let Some(bytes) = replica.flush(&mut self.shared, flush_group)
        {
            self.shared.inflight.add_job(flush_group, Cost::of_file(bytes));
            self.shared.journal.on_write_back_started(segment);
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
        let bytes = records.iter().map(|record| record.payload_len() + HEADER_BYTES as u64).sum();
        self.shared.inflight.add_job(flush_group, Cost::of_journal(bytes));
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
        // A limiting volume makes few journal writes, however busy the store is.
        let busy_writes = if self.shared.volume.is_limiting() { 1 } else { BUSY_JOURNAL_WRITES };
        let is_busy = std::mem::take(&mut self.shared.journal.recent_writes) >= busy_writes;
        if is_busy || !self.shared.inflight.is_empty() {
            return;
        }
        let flush_group = self.shared.inflight.begin(self.shared.now);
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

    pub(super) fn on_flush_job_completed(&mut self, flush_group: u64, took: Option<Duration>) {
        if let Some(group) = self.inflight.on_job_completed(self.now, flush_group, took) {
            self.volume.on_group_completed(self.now, group.took, group.cost);
        }
    }

    /// Whether the next appends will probably use the journal.
    pub(super) fn is_journal_in_demand(&self) -> bool {
        self.journal.is_usable() && self.now < self.journal.in_demand_until
    }

    fn may_begin_flush(&self) -> bool {
        if self.volume.is_limiting() { self.inflight.is_empty() } else { self.inflight.has_capacity() }
    }

    fn take_dirty(&mut self) -> Vec<SegmentId> {
        std::mem::take(&mut self.dirty).into_iter().collect()
    }

    /// Whether a flush is in flight or pending.
    pub(super) fn is_flushing(&self) -> bool {
        !self.inflight.is_empty() || !self.dirty.is_empty()
    }
}
