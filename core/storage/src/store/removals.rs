//! The order and the pace in which logs that nobody needs give their blocks back.
//!
//! Freeing keeps the device busy by the byte: half a millisecond for each MiB where it is told of it.
//! A topic that is deleted, or a sweep of retention, would hold up every append for as long as all of it takes. So only a
//! piece is at the disk at one time: several small logs, or the end of a large one.
//!
//! - An append waits for one piece.
//! - A piece is at least twice what is being appended, so that space comes back faster than it is taken.

use std::collections::VecDeque;

use types::SegmentId;

use super::Store;
use super::desk::{Desk, Owner};
use crate::disk::{Name, Path, Step};

/// A log that is to go.
#[derive(Debug)]
pub(super) enum Garbage {
    /// Of a copy that is being removed, and waits for this.
    Copy(SegmentId),
    /// It was put aside for reuse, and nobody came.
    Unused(Name),
}

/// Logs that are to go.
#[derive(Debug, Default)]
pub(super) struct Removals {
    /// With their lengths, the next first.
    waiting: VecDeque<(Garbage, u64)>,
    /// Bytes that the jobs under way free.
    freeing: u64,
}

/// What a log gives back with one job.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cut {
    bytes: u64,
    /// Its length afterwards.
    left: u64,
}

impl Cut {
    /// Whether the log is removed with it.
    pub(super) fn is_last(self) -> bool {
        self.left == 0
    }
}

impl Removals {
    pub(super) fn add(&mut self, log: Garbage, len: u64) {
        self.waiting.push_back((log, len));
    }

    /// The job of a cut has ended, well or not.
    pub(super) fn ended(&mut self, cut: Cut) {
        self.freeing -= cut.bytes;
    }

    /// What a cut has left comes before all others.
    pub(super) fn go_on(&mut self, log: Garbage, cut: Cut) {
        self.waiting.push_front((log, cut.left));
    }
}

impl Desk {
    /// Whose turn it is, unless the disk is at enough of that already.
    fn next_cut(&mut self) -> Option<(Garbage, Cut)> {
        let Removals { waiting, freeing } = &mut self.removals;
        let len = waiting.front()?.1;
        let piece = self.config.removal_piece_bytes.max(2 * self.flights.bytes()).max(1);
        if *freeing > 0 && len > piece.saturating_sub(*freeing) {
            return None;
        }
        let bytes = len.min(piece);
        *freeing += bytes;
        Some((waiting.pop_front()?.0, Cut { bytes, left: len - bytes }))
    }

    /// Submits the job of a cut.
    pub(super) fn cut(&mut self, owner: Owner, path: Path, cut: Cut) {
        if cut.is_last() {
            return self.run(owner, vec![Step::Remove(path)]);
        }
        // Within a block the disk would have to write it.
        let (file, len) = (self.new_file(), cut.left - cut.left % self.config.block_bytes);
        self.run(owner, vec![Step::Open { file, path }, Step::Truncate { file, len }]);
        self.run(Owner::Nobody, vec![Step::Close(file)]);
    }

    /// Takes the completion of a cut of a file that was put aside. What cannot be removed is left to the next start.
    pub(super) fn unused_cut(&mut self, name: Name, cut: Cut, has_failed: bool) {
        self.removals.ended(cut);
        match (cut.is_last(), has_failed) {
            (true, _) => {}
            (false, false) => self.removals.go_on(Garbage::Unused(name), cut),
            (false, true) => self.run(Owner::Nobody, vec![Step::Remove(self.recycle_path(name))]),
        }
    }
}

impl Store {
    /// Begins the cuts that there is room for.
    pub(super) fn free_blocks(&mut self) {
        while let Some((log, cut)) = self.desk.next_cut() {
            match log {
                Garbage::Copy(segment) => self.with(segment, |copy, desk| copy.cut_log(desk, cut)),
                Garbage::Unused(name) => {
                    let path = self.desk.recycle_path(name.clone());
                    self.desk.cut(Owner::Unused(name, cut), path, cut);
                }
            }
        }
    }
}
