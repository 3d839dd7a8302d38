//! The flushes that are on their way to the disk.
//!
//! A flight is the jobs that went together. Two may be under way: one that the disk is at, and one that it finds waiting
//! when it is done. Owns their count, and what may still join the one that waits; what goes into a new one is `flush`'s.
//!
//! A disk that found both waiting runs them as one. What joins then has the next sync, which it would have had anyway.

use std::collections::{BTreeMap, BTreeSet};

use types::SegmentId;

/// Flights under way at one time.
const FLIGHTS_MAX: usize = 2;

#[derive(Debug, Default)]
struct Flight {
    /// Not completed yet.
    jobs: usize,
    /// Copies whose appends go to their own files with it.
    files: BTreeSet<SegmentId>,
    /// What it writes to these.
    bytes: u64,
}

/// Flights under way, by number, the oldest first.
#[derive(Debug, Default)]
pub(super) struct Flights {
    under_way: BTreeMap<u64, Flight>,
    last: u64,
}

impl Flights {
    pub(super) fn is_empty(&self) -> bool {
        self.under_way.is_empty()
    }

    /// What they append to copies' own files.
    pub(super) fn bytes(&self) -> u64 {
        self.under_way.values().map(|flight| flight.bytes).sum()
    }

    /// Whether another may begin.
    pub(super) fn has_room(&self) -> bool {
        self.under_way.len() < FLIGHTS_MAX
    }

    /// The number of a new one, which is under way once it has a job.
    pub(super) fn begin(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// A flight has one more job, which nothing joins.
    pub(super) fn add(&mut self, flight: u64) {
        self.under_way.entry(flight).or_default().jobs += 1;
    }

    /// One more of so many bytes, to a copy's own file.
    pub(super) fn add_file(&mut self, flight: u64, segment: SegmentId, bytes: u64) {
        let flight = self.under_way.entry(flight).or_default();
        flight.jobs += 1;
        flight.bytes += bytes;
        flight.files.insert(segment);
    }

    /// The flight that waits, and one of the `dirty` copies whose file it syncs anyway, unless it has `bytes_max` already.
    pub(super) fn joinable(&self, dirty: &BTreeSet<SegmentId>, bytes_max: u64) -> Option<(u64, SegmentId)> {
        let waits = |(_, flight): &(&u64, &Flight)| !self.has_room() && flight.bytes < bytes_max;
        let (number, flight) = self.under_way.last_key_value().filter(waits)?;
        Some((*number, *flight.files.intersection(dirty).next()?))
    }

    /// One job of a flight has completed.
    pub(super) fn landed(&mut self, number: u64) {
        let Some(flight) = self.under_way.get_mut(&number) else { return };
        flight.jobs -= 1;
        if flight.jobs == 0 {
            self.under_way.remove(&number);
        }
    }
}
