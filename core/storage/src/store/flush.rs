//! What goes to the disk together, and by which way.
//!
//! Appends are gathered while earlier flushes run, so the running syncs are the batching window and no timer is
//! needed, unless an operator asks for one ([`pace`](super::pace)).
//! While one flight is synced the next waits at the disk ([`flights`](super::flights)), and what comes meanwhile for
//! a file that this one syncs anyway joins it.
//! A copy that has much to write gets its own write and sync; when many have little, they share the journal.

use types::SegmentId;

use super::Store;
use super::desk::{Desk, Owner};
use super::journal::{Journal, Part, State};
use crate::disk::{self, Output, Step};
use crate::format::journal::HEADER_BYTES;
use crate::planted::Bug;

/// The part of all log files that one flight may have to open.
const FLIGHT_SHARE: usize = 4;
/// Copies brought from the journal to their own files with each flight.
const WRITE_BACK: usize = 8;
/// The same, when nothing else is going on.
const WRITE_BACK_IDLE: usize = 64;

impl Store {
    /// Sends what waits to the disk, if it is not busy with enough already.
    pub(super) fn send_gathered(&mut self) {
        while self.desk.flights.has_room() && !self.desk.dirty.is_empty() {
            let waiting = self.desk.take_dirty();
            let flight = self.desk.flights.begin();
            let (small, mut large) = self.sort(waiting);
            let journaled = self.fitting(small, &mut large);
            self.flush_to_files(flight, large);
            if !journaled.is_empty() {
                self.flush_to_journal(flight, journaled);
                for segment in self.desk.journal.overdue(WRITE_BACK) {
                    self.bring_home(flight, segment);
                }
            }
        }
        let most = self.desk.config.join_bytes.min(self.desk.config.flush_bytes);
        while let Some((flight, segment)) = self.desk.flights.joinable(&self.desk.dirty, most) {
            self.desk.dirty.remove(&segment);
            self.flush_to_file(flight, segment);
        }
    }

    /// Those of the `small` copies that the journal has room for and pays for. Of the others, those that find no
    /// room beside them wait for the next flight; when it does not pay they go to `large`.
    fn fitting(&mut self, mut small: Vec<SegmentId>, large: &mut Vec<SegmentId>) -> Vec<SegmentId> {
        let least = self.desk.config.journal_copies_min;
        if small.len() >= least && self.desk.journal.state == State::Absent {
            self.make_journal();
        }
        rotate(&mut small, self.desk.journaled_last);
        let mut left = self.desk.journal.room();
        let need = |segment: &SegmentId| self.copies.get(segment).map_or(0, |copy| copy.unsent_bytes());
        let fits = small.iter().take_while(|segment| {
            let need = need(segment) + HEADER_BYTES as u64;
            let fits = need <= left;
            left = left.saturating_sub(need);
            fits
        });
        let fitting = fits.count();
        if small.len() < least || fitting < least {
            large.append(&mut small);
        } else if fitting < small.len() {
            self.desk.dirty.extend(small.split_off(fitting));
            self.desk.journaled_last = small.last().copied();
        }
        small
    }

    /// Flushes copies to their own files, as many as one flight takes; the others wait for the next, and come first
    /// then, so that a node with thousands of busy copies needs neither thousands of descriptors nor patience.
    fn flush_to_files(&mut self, flight: u64, mut segments: Vec<SegmentId>) {
        let most = (self.desk.config.open_copies_max / FLIGHT_SHARE).max(1);
        let unsent = |segment: &SegmentId| self.copies.get(segment).map_or(0, |copy| copy.unsent_bytes());
        let mut room = self.desk.config.flush_bytes.max(1);
        if segments.len() > most || segments.iter().map(unsent).sum::<u64>() > room {
            rotate(&mut segments, self.desk.flushed_last);
            let has_room = |segment: &&SegmentId| {
                let has_room = room > 0;
                room = room.saturating_sub(unsent(segment));
                has_room
            };
            let most = segments.iter().take(most).take_while(has_room).count();
            self.desk.dirty.extend(segments.split_off(most));
            self.desk.flushed_last = segments.last().copied();
        }
        for segment in segments {
            self.flush_to_file(flight, segment);
        }
    }

    fn sort(&self, waiting: Vec<SegmentId>) -> (Vec<SegmentId>, Vec<SegmentId>) {
        let most = self.desk.config.journal_part_bytes_max;
        let use_sequence = self.desk.journal.born();
        let is_small = |segment: &SegmentId| {
            self.copies.get(segment).is_some_and(|copy| {
                let bytes = copy.unsent_bytes();
                bytes > 0 && bytes <= most && copy.may_journal(&self.desk, use_sequence)
            })
        };
        waiting.into_iter().partition(is_small)
    }

    fn make_journal(&mut self) {
        let files = [self.desk.new_file(), self.desk.new_file()];
        self.desk.run(Owner::Nobody, vec![Step::CreateDir(Journal::dir())]);
        let steps = self.desk.journal.make(files);
        self.desk.run(Owner::MakeJournal(files), steps);
    }

    /// Takes the completion of the making of the journal's files.
    pub(super) fn journal_made(&mut self, files: [disk::FileId; 2], result: Result<Output, disk::Error>) {
        match result {
            Ok(_) => self.desk.journal.ready(files),
            Err(_) => self.desk.journal.state = State::Unusable,
        }
    }

    fn flush_to_file(&mut self, flight: u64, segment: SegmentId) {
        if let Some(copy) = self.copies.get_mut(&segment)
            && let Some(bytes) = copy.flush(&mut self.desk, flight)
        {
            self.desk.flights.add_file(flight, segment, bytes);
        }
    }

    /// The same for what the journal holds of it. Its next appends do not join: they are to go to the journal again.
    fn bring_home(&mut self, flight: u64, segment: SegmentId) {
        if let Some(copy) = self.copies.get_mut(&segment)
            && copy.flush(&mut self.desk, flight).is_some()
        {
            self.desk.flights.add(flight);
        }
    }

    fn flush_to_journal(&mut self, flight: u64, small: Vec<SegmentId>) {
        let mut parts = Vec::with_capacity(small.len());
        for segment in small {
            let Some(copy) = self.copies.get_mut(&segment) else { continue };
            let nonce = copy.nonce();
            if let Some((position, mark, data)) = copy.take_unsent() {
                parts.push(Part { segment, nonce, position, mark, data });
            }
        }
        let sync = !self.desk.config.has_bug(Bug::SkipSync);
        let salt = self.desk.new_salt();
        let (steps, spot, half) = self.desk.journal.write(&parts, sync, salt);
        for part in &parts {
            if let Some(copy) = self.copies.get_mut(&part.segment) {
                copy.is_journaled(half, part.mark);
            }
        }
        let covered = parts.iter().map(|part| (part.segment, part.mark)).collect();
        self.desk.flights.add(flight);
        self.desk.run(Owner::Journal { flight, spot, covered }, steps);
    }

    /// Takes the completion of a write to the journal.
    pub(super) fn journal_done(
        &mut self,
        spot: crate::format::journal::Spot,
        covered: Vec<(SegmentId, super::copy::Mark)>,
        result: Result<Output, disk::Error>,
    ) {
        if result.is_ok() {
            self.desk.journal.synced(spot);
        } else {
            self.desk.journal.state = State::Unusable;
        }
        for (segment, mark) in covered {
            let journaled = result.is_ok();
            self.with(
                segment,
                |copy, desk| {
                    if journaled { copy.journaled(desk, mark) } else { copy.not_journaled(desk) }
                },
            );
        }
    }

    /// Brings copies from the journal to their own files while little else is going on.
    pub(super) fn write_back(&mut self) {
        if !self.desk.flights.is_empty() {
            return;
        }
        let flight = self.desk.flights.begin();
        for segment in self.desk.journal.owed(WRITE_BACK_IDLE) {
            self.bring_home(flight, segment);
        }
    }
}

/// In order, beginning after `last`, so that everybody's turn comes.
fn rotate(segments: &mut [SegmentId], last: Option<SegmentId>) {
    segments.sort_unstable();
    let next = segments.partition_point(|segment| Some(*segment) <= last);
    segments.rotate_left(next);
}

impl Desk {
    /// So much was appended to a copy.
    pub(super) fn appended(&mut self, segment: SegmentId, records: u64, bytes: u64) {
        self.dirty.insert(segment);
        self.pace.gathered(&self.config, records, bytes);
    }

    /// A copy has something to send that waits for no interval.
    pub(super) fn wants_flush(&mut self, segment: SegmentId) {
        self.dirty.insert(segment);
        self.pace.hurry();
    }

    fn take_dirty(&mut self) -> Vec<SegmentId> {
        std::mem::take(&mut self.dirty).into_iter().collect()
    }

    /// Something is on its way to the disk, or about to be.
    pub(super) fn is_flushing(&self) -> bool {
        !self.flights.is_empty() || !self.dirty.is_empty()
    }
}
