//! All segment copies of one data directory.
//!
//! A pure machine: [`Request`]s and disk completions in, [`Action`]s out. It owns what a copy's bytes mean and
//! what has been decided about the copy; it knows nothing of quorums, other nodes or topics.
//!
//! - Copies are independent: a failure takes one copy out of service and no other (INV-27).
//! - Whatever a reply says is durable when the reply is made.
//! - That a copy was made outlives it: one that a hand removed is told from one that never was (`layout::mark`).
//! - A copy that nobody uses costs no descriptor and a few hundred bytes.

mod config;
mod copy;
mod desk;
mod flights;
mod flush;
mod gauges;
mod journal;
mod pace;
mod removals;
pub(crate) mod replay;
mod request;
mod resting;
mod spares;
mod start;

use std::collections::BTreeMap;
use std::ops::Bound;

use types::{Instant, SegmentId};

pub use config::Config;
pub use gauges::Gauges;
pub use pace::Interval;
pub use request::{
    Action, Damage, DamageClass, Error, Extent, FailReason, Notice, Reply, Report, Request, RequestId, State,
    Status,
};

use self::copy::{Copy, META_DAMAGED};
use self::desk::{Desk, Owner};
use self::start::Start;
use crate::disk;
use crate::format::meta::Meta;

/// Marks removed at one time: an append arriving now waits for them.
const RELEASES_MAX: usize = 32;

/// Copies whose `copy.meta` could not be read at the start that are tried again with each tick.
const UNREAD_PER_TICK: usize = 4;

/// The copies of one data directory.
#[derive(Debug)]
pub struct Store {
    desk: Desk,
    start: Start,
    copies: BTreeMap<SegmentId, Copy>,
}

impl Store {
    /// A store that has not looked at its directory yet.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self { desk: Desk::new(config), start: Start::default(), copies: BTreeMap::new() }
    }

    /// Looks at the directory; ends with [`Action::Started`] or [`Action::StartFailed`]. Requests made before
    /// that are refused as [`Error::Overloaded`].
    pub fn start(&mut self, out: &mut Vec<Action>) {
        self.look();
        out.append(&mut self.desk.actions);
    }

    /// Sends what the requests and completions since the last call have gathered to the disk.
    ///
    /// Whoever drives the store calls this after each burst of calls: what is gathered in one burst shares a
    /// sync. Nothing that was appended moves before it.
    pub fn flush(&mut self, now: Instant, out: &mut Vec<Action>) {
        if !self.desk.dirty.is_empty() && self.desk.pace.is_due(now) {
            self.send_gathered();
            if self.desk.dirty.is_empty() {
                self.desk.pace.sent(&self.desk.config, now);
            }
        }
        out.append(&mut self.desk.actions);
    }

    /// When [`flush`](Self::flush) has to be called though nothing happens; never without a [`Config::interval`].
    #[must_use]
    pub fn next_flush(&self) -> Option<Instant> {
        self.desk.pace.until().filter(|_| !self.desk.dirty.is_empty())
    }

    /// Takes a request. Its reply comes in these actions or in those of a later call, exactly once.
    pub fn request(&mut self, now: Instant, id: RequestId, request: Request, out: &mut Vec<Action>) {
        self.desk.now = now;
        self.dispatch(id, request);
        self.settle(out);
    }

    /// Takes the completion of a job.
    pub fn complete(&mut self, now: Instant, completion: disk::Completion, out: &mut Vec<Action>) {
        self.desk.now = now;
        let result = completion.result;
        match self.desk.owner_of(completion.job) {
            Some(Owner::Start(lookup)) => self.looked(lookup, result),
            Some(Owner::Flush { flight, segment, mark }) => {
                self.desk.flights.landed(flight);
                self.with(segment, |copy, desk| copy.flush_done(desk, mark, result));
            }
            Some(Owner::Journal { flight, spot, covered }) => {
                self.desk.flights.landed(flight);
                self.journal_done(spot, covered, result);
            }
            Some(Owner::MakeJournal(files)) => self.journal_made(files, result),
            Some(Owner::Unused(name, cut)) => self.desk.unused_cut(name, cut, result.is_err()),
            Some(Owner::Rest) => self.end_recorded(),
            Some(Owner::Piece(piece)) => self.piece_done(piece, result),
            Some(Owner::Read(segment, op)) => {
                self.with(segment, |copy, desk| copy.read_done(desk, op, result))
            }
            Some(Owner::Recheck(segment, task)) => {
                self.with(segment, |copy, desk| copy.recheck_done(desk, task, result));
            }
            Some(Owner::Task(segment)) => {
                self.with(segment, |copy, desk| copy.task_done(desk, result));
                if !self.start.done {
                    self.brought_home(segment);
                }
            }
            Some(Owner::Unmake(segment)) if result.is_ok() => drop(self.desk.half_created.remove(&segment)),
            Some(Owner::Nobody | Owner::Unmake(_)) | None => {}
        }
        self.settle(out);
    }

    /// Does what can wait: records the durable ends of copies that have been idle for a while, writes zeros ahead
    /// of need, reads again what could not be read. Call it a few times a second.
    pub fn tick(&mut self, now: Instant, out: &mut Vec<Action>) {
        self.desk.now = now;
        self.record_ends();
        self.write_back();
        self.read_unread();
        self.desk.drop_unused();
        self.write_ahead(true);
        self.settle(out);
    }

    /// Tries again to read some `copy.meta` files that could not be read.
    fn read_unread(&mut self) {
        for _ in 0..self.desk.unread.len().min(UNREAD_PER_TICK) {
            let Some(segment) = self.desk.unread.pop_front() else { return };
            let Some(copy) = self.copies.get_mut(&segment).filter(|copy| copy.is_unread()) else { continue };
            copy.read_again(&mut self.desk);
            self.desk.unread.push_back(segment);
        }
    }

    /// What there is of every copy, in order of segment; costs nothing but the walk.
    pub fn copies(&self) -> impl Iterator<Item = (SegmentId, Status)> {
        self.copies_after(None)
    }

    /// The same, of those behind one.
    pub fn copies_after(&self, after: Option<SegmentId>) -> impl Iterator<Item = (SegmentId, Status)> {
        let behind = self.copies.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        behind.map(|(segment, copy)| (*segment, copy.status()))
    }

    /// What there is of one copy; `None` when it is not here.
    #[must_use]
    pub fn status(&self, segment: SegmentId) -> Option<Status> {
        self.copies.get(&segment).map(Copy::status)
    }

    /// Segments whose copies were made here and are gone, though nobody removed them in order.
    pub fn gone(&self) -> impl Iterator<Item = SegmentId> {
        self.desk.marks.iter().copied().filter(|segment| !self.copies.contains_key(segment))
    }

    /// Whether a segment is one of those.
    #[must_use]
    pub fn is_gone(&self, segment: SegmentId) -> bool {
        self.desk.marks.contains(&segment) && !self.copies.contains_key(&segment)
    }

    /// Forgets that sealed copies were made here, where the end of their segment is recorded elsewhere: from then on one that
    /// is gone is noticed by what it lacks.
    pub fn release(&mut self, is_recorded: impl Fn(SegmentId) -> bool, out: &mut Vec<Action>) {
        let is_here = |segment: &SegmentId| matches!(self.status(*segment), Some(Status::Here(_)));
        let due =
            self.desk.sealed_marks.iter().copied().filter(is_here).filter(|segment| is_recorded(*segment));
        for segment in due.take(RELEASES_MAX).collect::<Vec<_>>() {
            self.desk.unmark(segment);
        }
        self.settle(out);
    }

    fn dispatch(&mut self, id: RequestId, request: Request) {
        let segment = request.segment();
        if !self.start.done {
            return self.desk.reply(id, Reply::Failed(Error::Overloaded));
        }
        self.clear_the_way(&request);
        if let Some(copy) = self.copies.get_mut(&segment) {
            copy.request(&mut self.desk, id, request);
            return self.bury(segment);
        }
        match request {
            Request::Create { base, epoch, expect_full, rebuilding, .. } => {
                let meta = Meta { rebuilding, ..Meta::new(segment, base, self.desk.new_nonce(), epoch) };
                let copy = Copy::create(&mut self.desk, id, meta, expect_full);
                self.copies.insert(segment, copy);
            }
            Request::Delete { .. } => {
                self.desk.unmark(segment);
                self.desk.reply(id, Reply::Deleted);
            }
            // A copy that is gone is no copy that never was: it may have acknowledged anything.
            Request::Fence { .. } if self.desk.marks.contains(&segment) => {
                self.desk.reply(id, Reply::Failed(Error::Damaged(META_DAMAGED)));
            }
            Request::Append { .. }
            | Request::Read { .. }
            | Request::SeekTime { .. }
            | Request::Fence { .. }
            | Request::Seal { .. }
            | Request::Rebuilt { .. }
            | Request::Latch { .. }
            | Request::Verify { .. }
            | Request::Inspect { .. } => self.desk.reply(id, Reply::Failed(Error::NoSuchSegment)),
        }
    }

    /// A copy that nobody can read is in the way of one that is to be made in its place: like what a creation that
    /// failed has left, it is written over. Whoever asks for that has seen that it is not needed.
    fn clear_the_way(&mut self, request: &Request) {
        if let Request::Create { segment, base, rebuilding: true, .. } = request
            && self.status(*segment) == Some(Status::Unreadable)
        {
            self.copies.remove(segment);
            self.desk.journal.forget(*segment);
            self.desk.half_created.insert(*segment, *base);
        }
    }

    fn with(&mut self, segment: SegmentId, act: impl FnOnce(&mut Copy, &mut Desk)) {
        if let Some(copy) = self.copies.get_mut(&segment) {
            act(copy, &mut self.desk);
            self.bury(segment);
        }
    }

    /// Forgets a copy that is gone; what waited for it is answered, or begins its next life.
    fn bury(&mut self, segment: SegmentId) {
        if !self.copies.get(&segment).is_some_and(Copy::is_gone) {
            return;
        }
        let queue = self.copies.remove(&segment).map(Copy::into_queue).unwrap_or_default();
        for (id, request) in queue {
            self.dispatch(id, request);
        }
    }

    /// Brings what all copies share back within its limits and hands out the actions.
    fn settle(&mut self, out: &mut Vec<Action>) {
        while let Some((segment, end)) = self.desk.cache_surplus() {
            self.with(segment, |copy, _| copy.uncache(end));
        }
        for segment in self.desk.surplus() {
            self.with(segment, |copy, desk| copy.close(desk));
        }
        while self.desk.may_open() {
            let Some(segment) = self.desk.wanting.pop_front() else { break };
            self.with(segment, |copy, desk| copy.may_open_now(desk));
        }
        self.free_blocks();
        out.append(&mut self.desk.actions);
    }
}
