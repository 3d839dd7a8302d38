//! Tracks a member's cursors from the moment the application receives them until they are committed.
//!
//! A cursor covers only the ranges of its assignment, so it replaces an earlier one only within the same
//! assignment. Otherwise the last records of a revoked range would never be committed.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::Error;
use crate::event::Origin;

/// Assignments with an uncommitted cursor. Forgetting the oldest one can only repeat records.
const ASSIGNMENTS_MAX: usize = 256;

/// A caller that waits for a commit.
pub trait Waiter: Send + std::fmt::Debug {
    fn complete(self: Box<Self>, result: Result<(), Error>);

    fn is_cancelled(&self) -> bool;
}

/// The position after one page.
#[derive(Clone, Debug)]
pub(crate) struct Checkpoint {
    pub(super) origin: Origin,
    pub(crate) cursor: Bytes,
}

/// All numbers are page numbers, and 0 precedes the first page.
#[derive(Debug, Default)]
pub(super) struct Commits {
    /// Received by the application, and not yet processed.
    returned: VecDeque<Checkpoint>,
    /// Processed, and not yet committed.
    due: VecDeque<Checkpoint>,
    last_returned: u64,
    last_committed: u64,
    /// Pages up to this one can no longer be committed.
    last_abandoned: u64,
    waiters: Vec<(u64, Box<dyn Waiter>)>,
}

impl Commits {
    pub(super) fn on_returned(&mut self, checkpoint: Checkpoint) {
        self.last_returned = checkpoint.origin.number;
        append(&mut self.returned, checkpoint);
    }

    /// Marks the pages up to `last` as processed, or all if it is `None`.
    pub(super) fn mark(&mut self, last: Option<Checkpoint>) {
        let number = last.as_ref().map_or(self.last_returned, |last| last.origin.number);
        let count = self.returned.partition_point(|returned| returned.origin.number <= number);
        for checkpoint in self.returned.drain(..count).chain(last) {
            append(&mut self.due, checkpoint);
        }
    }

    /// Like `mark`, and tells `waiter` the outcome. That is `failure` if the pages were abandoned.
    pub(super) fn request(&mut self, last: Option<Checkpoint>, waiter: Box<dyn Waiter>, failure: Error) {
        let number = last.as_ref().map_or(self.last_returned, |last| last.origin.number);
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
        !self.waiters.is_empty()
    }

    pub(super) fn on_committed(&mut self, number: u64) {
        self.last_committed = number;
        self.due.retain(|due| due.origin.number > number);
        for (_, waiter) in self.waiters.extract_if(.., |(awaited, _)| *awaited <= number) {
            waiter.complete(Ok(()));
        }
    }

    /// Gives up on all returned pages. Committing them later could undo a reset or another member's progress.
    pub(super) fn abandon(&mut self, error: &Error) {
        self.last_abandoned = self.last_returned;
        self.returned.clear();
        self.due.clear();
        self.waiters.drain(..).for_each(|(_, waiter)| waiter.complete(Err(error.clone())));
    }
}

fn append(list: &mut VecDeque<Checkpoint>, checkpoint: Checkpoint) {
    match list.back_mut() {
        Some(last) if last.origin.number >= checkpoint.origin.number => {}
        Some(last) if last.origin.assignment == checkpoint.origin.assignment => *last = checkpoint,
        Some(_) | None => list.push_back(checkpoint),
    }
    if list.len() > ASSIGNMENTS_MAX {
        list.pop_front();
    }
}
