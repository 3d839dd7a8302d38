//! Tracks a member's checkpoints from the moment the application receives them until they are committed.
//!
//! A cursor covers only the ranges of its assignment, so it replaces an earlier one only within the same
//! assignment. Otherwise the last records of a revoked range would never be committed.

use std::collections::VecDeque;
use std::sync::Arc;

use super::checkpoint::{Checkpoint, Origin};
use crate::Error;

/// Assignments with an uncommitted cursor. Forgetting the oldest one can only repeat records.
const ASSIGNMENTS_MAX: usize = 256;
/// A record id is searched for in this many of the latest pages, and in uncommitted ones up to this much memory.
const PAGES_MIN: usize = 16;
const PAGES_BYTES_MAX: usize = 1024 * 1024;

/// A caller that waits for a commit.
pub trait Waiter: Send + std::fmt::Debug {
    fn complete(self: Box<Self>, result: Result<(), Error>);

    fn is_cancelled(&self) -> bool;
}

/// All numbers are those of checkpoints, and 0 precedes the first.
#[derive(Debug, Default)]
pub(super) struct Commits {
    /// Received by the application, and not yet processed.
    returned: VecDeque<Checkpoint>,
    /// Processed, and not yet committed.
    due: VecDeque<Checkpoint>,
    pages: VecDeque<Arc<Origin>>,
    pages_bytes: usize,
    last_returned: u64,
    /// The application has asked for what follows this one, or has had it committed.
    last_finished: u64,
    last_committed: u64,
    /// Checkpoints up to this one can no longer be committed.
    last_abandoned: u64,
    waiters: Vec<(u64, Box<dyn Waiter>)>,
}

impl Commits {
    pub(super) fn on_returned(&mut self, checkpoint: Checkpoint) {
        if self.pages.back().is_none_or(|last| !Arc::ptr_eq(last, &checkpoint.origin)) {
            self.pages.push_back(Arc::clone(&checkpoint.origin));
            self.pages_bytes += checkpoint.origin.memory_bytes();
            while let Some(later) = self.pages.get(PAGES_MIN)
                && (later.number <= self.last_committed || self.pages_bytes > PAGES_BYTES_MAX)
            {
                self.pages_bytes -= self.pages.pop_front().map_or(0, |page| page.memory_bytes());
            }
        }
        // The start of a page has a number too, but is no record.
        if self.unfinished() == 0 {
            self.last_finished = self.last_finished.max(checkpoint.origin.number);
        }
        self.last_returned = checkpoint.number();
        append(&mut self.returned, checkpoint);
    }

    /// The place after the returned record with this id. The latest, if it was delivered again.
    pub(super) fn find(&self, id: &str) -> Option<Checkpoint> {
        let mut found = self.pages.iter().rev().filter_map(|page| Checkpoint::after(page, id));
        found.find(|checkpoint| checkpoint.number() <= self.last_returned)
    }

    /// The last checkpoint that was returned, unless it was abandoned.
    pub(super) fn latest(&self) -> Option<Checkpoint> {
        let origin = Arc::clone(self.pages.back().filter(|_| self.last_returned > self.last_abandoned)?);
        Some(Checkpoint { done: u32::try_from(self.last_returned - origin.number).ok()?, origin })
    }

    pub(super) fn on_next(&mut self) {
        self.last_finished = self.last_returned;
    }

    pub(super) fn last_returned(&self) -> u64 {
        self.last_returned
    }

    /// About how many records the application has, and has neither gone on from nor committed.
    pub(super) fn unfinished(&self) -> u64 {
        self.last_returned.saturating_sub(self.last_finished)
    }

    /// Marks everything up to `last` as processed, or all if it is `None`.
    pub(super) fn mark(&mut self, last: Option<Checkpoint>) {
        let number = last.as_ref().map_or(self.last_returned, Checkpoint::number);
        self.last_finished = self.last_finished.max(number);
        let count = self.returned.partition_point(|returned| returned.number() <= number);
        for checkpoint in self.returned.drain(..count).chain(last) {
            append(&mut self.due, checkpoint);
        }
    }

    /// Like `mark`, and tells `waiter` the outcome. That is `failure` if `last` was abandoned.
    pub(super) fn request(&mut self, last: Option<Checkpoint>, waiter: Box<dyn Waiter>, failure: Error) {
        let number = last.as_ref().map_or(self.last_returned, Checkpoint::number);
        if number <= self.last_abandoned && number != self.last_committed {
            waiter.complete(Err(failure));
        } else if number <= self.last_committed {
            waiter.complete(Ok(()));
        } else {
            self.mark(last);
            self.waiters.retain(|(_, waiter)| !waiter.is_cancelled());
            self.waiters.push((number, waiter));
        }
    }

    pub(super) fn next_due(&self) -> Option<&Checkpoint> {
        self.due.front()
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.waiters.iter().any(|(_, waiter)| !waiter.is_cancelled())
    }

    pub(super) fn on_committed(&mut self, number: u64) {
        self.last_committed = number;
        self.due.retain(|due| due.number() > number);
        for (_, waiter) in self.waiters.extract_if(.., |(awaited, _)| *awaited <= number) {
            waiter.complete(Ok(()));
        }
    }

    /// Gives up on all returned records. Committing them later could undo a reset or another member's progress.
    pub(super) fn abandon(&mut self, error: &Error) {
        self.last_abandoned = self.last_returned;
        self.returned.clear();
        self.due.clear();
        self.waiters.drain(..).for_each(|(_, waiter)| waiter.complete(Err(error.clone())));
    }
}

fn append(list: &mut VecDeque<Checkpoint>, checkpoint: Checkpoint) {
    match list.back_mut() {
        Some(last) if last.number() >= checkpoint.number() => {}
        Some(last) if last.origin.assignment == checkpoint.origin.assignment => *last = checkpoint,
        Some(_) | None => list.push_back(checkpoint),
    }
    if list.len() > ASSIGNMENTS_MAX {
        list.pop_front();
    }
}
