//! Removes the records of deleted replicas from the files that outlive them.
//!
//! There are three: the journal, a recycled log that waits for its reuse, and the part of a reused log that its new
//! replica has not overwritten. Each is cleared after a delay. That lets one round cover many deletions, and a busy
//! store overwrites most of the bytes before then. A restart forgets what was due, so it counts as a deletion.
//! A step that fails is repeated after another delay.

use std::collections::VecDeque;
use std::time::Duration;

use types::collections::SortedSet;
use types::{Instant, SegmentId};

use super::journal::Journal;
use super::shared_state::{JobOwner, SharedState};
use super::volume_limits::Cost;
use super::{LogEvent, Store};
use crate::disk::{self, Step};

/// The erasure period has room for this many delays: one as a recycled log, one as a reused log, and the work.
const DELAYS_PER_PERIOD: u32 = 4;
/// Replicas whose tail is cut, or whose journaled frames are written back, in one tick.
const REPLICAS_PER_TICK: usize = 16;

#[derive(Debug, Default)]
pub(super) struct Erasure {
    /// The first deletion that no round of the journal has covered.
    deleted_at: Option<Instant>,
    /// The replicas whose log may have another's records after its end, and since when, oldest first.
    reused: VecDeque<(Instant, SegmentId)>,
    /// Those of `reused` whose log may be longer than it seems, because a cut has failed.
    uncut: SortedSet<SegmentId>,
}

/// The result of an attempt to cut a log's tail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TailCut {
    Done,
    /// Try again at the next tick.
    Busy,
    /// The log is being opened, which may fail for good. Try again after another delay.
    Opening,
}

impl SharedState {
    pub(super) fn erasure_delay(&self) -> Duration {
        self.config.erasure_period / DELAYS_PER_PERIOD
    }

    pub(super) fn schedule_journal_erasure(&mut self) {
        self.erasure.deleted_at.get_or_insert(self.now);
    }

    pub(super) fn schedule_tail_cut(&mut self, segment: SegmentId) {
        self.erasure.reused.push_back((self.now, segment));
    }

    pub(super) fn on_journal_erased(&mut self, error: Option<disk::Error>) {
        self.journal.on_erased(error.is_none());
        if let Some(error) = error {
            self.log_event(LogEvent::ErasureFailed { detail: error.to_string() });
            self.schedule_journal_erasure();
        }
    }

    fn remove_unusable_journal(&mut self) {
        let Some(close) = self.journal.begin_removal() else { return };
        if !close.is_empty() {
            self.submit(JobOwner::BestEffort, close);
        }
        // Separate jobs, because an earlier attempt may have removed a file.
        for step in [
            Step::Remove(Journal::path(0)),
            Step::Remove(Journal::path(1)),
            Step::SyncDir(Some(Journal::dir())),
        ] {
            self.submit(JobOwner::RemoveJournal, vec![step]);
        }
    }

    /// Submits the journal's next erasing job, if one can run now.
    pub(super) fn continue_erasure(&mut self) {
        if self.journal.can_leave_condemned_generation() {
            let salt = self.new_salt();
            let (steps, journal_end) = self.journal.start_empty_generation(salt);
            let flush_group = self.inflight.begin(self.now);
            self.inflight.add_job(flush_group, Cost::of_journal(0));
            self.submit(JobOwner::Journal { flush_group, journal_end, covered: Vec::new() }, steps);
        } else if let Some(steps) = self.journal.next_erasure(self.config.prealloc_chunk_bytes) {
            self.submit(JobOwner::EraseJournal, steps);
        }
    }
}

impl Store {
    pub(super) fn schedule_erasure_after_startup(&mut self) {
        self.shared.schedule_journal_erasure();
        // The state log has the replicas that are not sealed, or only just. A seal cuts the tail itself.
        for segment in Vec::from_iter(self.shared.state_log.entries().keys().copied()) {
            self.shared.schedule_tail_cut(segment);
        }
    }

    /// Starts the work that is due. Called on every tick.
    pub(super) fn erase(&mut self) {
        let shared = &mut self.shared;
        if shared.starting {
            return;
        }
        if shared.erasure.deleted_at.is_some_and(|at| shared.now.since(at) >= shared.erasure_delay()) {
            shared.erasure.deleted_at = None;
            shared.journal.condemn();
            if shared.journal.cannot_erase() {
                let detail = "a damaged replica needs the journal".to_owned();
                shared.log_event(LogEvent::ErasureFailed { detail });
            }
        }
        shared.remove_unusable_journal();
        // A store that is never idle and journals little would not write these back by itself.
        for segment in shared.journal.erasure_blockers(REPLICAS_PER_TICK) {
            shared.request_flush(segment);
        }
        self.cut_tails();
    }

    pub(super) fn on_tail_cut(&mut self, segment: SegmentId, error: Option<disk::Error>) {
        let Some(error) = error else { return };
        self.shared.log_event(LogEvent::ErasureFailed { detail: error.to_string() });
        // The handle is poisoned.
        self.with_replica(segment, |replica, shared| replica.close(shared));
        self.shared.erasure.uncut.insert(segment);
        self.shared.schedule_tail_cut(segment);
    }

    fn cut_tails(&mut self) {
        let shared = &mut self.shared;
        let mut busy = Vec::new();
        for _ in 0..REPLICAS_PER_TICK {
            let Some(&(since, segment)) = shared.erasure.reused.front() else { break };
            let replica = self.replicas.get_mut(&segment);
            if replica.is_some() && shared.now.since(since) < shared.erasure_delay() {
                break;
            }
            shared.erasure.reused.pop_front();
            let is_retry = shared.erasure.uncut.contains(&segment);
            match replica.map(|replica| replica.cut_tail(shared, is_retry)) {
                Some(TailCut::Done) | None => _ = shared.erasure.uncut.remove(&segment),
                Some(TailCut::Busy) => busy.push((since, segment)),
                Some(TailCut::Opening) => shared.schedule_tail_cut(segment),
            }
        }
        for entry in busy.into_iter().rev() {
            shared.erasure.reused.push_front(entry);
        }
    }
}
