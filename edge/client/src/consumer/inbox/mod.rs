//! The events between a stream consumer's task and its application.
//!
//! Invariants:
//! - A cursor can be committed only after the application has received everything before it, losses included.
//! - Records that a member has buffered are discarded when it loses its assignment or its group is reset.

mod backlog;
mod checkpoint;
mod commits;
mod window;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Poll, Waker};

use bytes::Bytes;
use types::limits;
use wire::response::{Assignment, Notices};
use wire::{Page, Payload, Reason};

use self::backlog::Pace;
pub(crate) use self::checkpoint::Checkpoint;
use self::checkpoint::Origin;
use self::commits::Commits;
pub use self::commits::Waiter;
use self::window::{Window, at_most};
use super::{CommitMode, Config};
use crate::link::unexpected_payload;
use crate::{Error, Event, Loss, LossCause, Records, batch_codec};

/// Queue length from which the oldest status events are dropped. It exceeds the largest window.
const EVENTS_MAX: usize = 16 * 1024;

/// A decoded push or fetch response.
#[derive(Debug, Default)]
pub struct Delivery {
    pub page: Page,
    pub notices: Notices,
}

impl Delivery {
    pub fn decode(payload: Payload, bytes_max: usize) -> Result<Self, Error> {
        let Payload::CompressedBatches(page) = payload else { return Err(unexpected_payload()) };
        let notices = page.notices.clone();
        Ok(Self { page: batch_codec::decompress(page, bytes_max)?, notices })
    }
}

/// The content of an `ack_stream` request. An empty one is a heartbeat.
#[derive(Debug)]
pub(super) struct Ack {
    pub(super) checkpoint: Option<Checkpoint>,
    pub(super) credit: u32,
}

pub struct Inbox {
    pub(super) config: Config,
    /// A page's last loss has the checkpoint before the page's records.
    queue: VecDeque<(Event, Option<Checkpoint>)>,
    waker: Option<Waker>,
    /// Records of the pages in `queue`. Here and in `remaining`, a page counts in full until it leaves.
    buffered: u32,
    /// Records that the application has yet to receive before its limit.
    remaining: u64,
    /// The newest page.
    latest: Arc<Origin>,
    /// The last assignment that was reported.
    assignment: Option<Assignment>,
    window: Window,
    commits: Commits,
    pace: Pace,
    /// The error that ended the task. It follows the queued events.
    failure: Option<Error>,
    has_ended: bool,
}

/// The application's side.
impl Inbox {
    pub fn new(config: Config) -> Self {
        static CONSUMERS: AtomicU64 = AtomicU64::new(0);
        Self {
            queue: VecDeque::new(),
            waker: None,
            buffered: 0,
            remaining: config.limit,
            latest: Arc::new(Origin {
                topic: config.topic.as_str().into(),
                consumer: CONSUMERS.fetch_add(1, Ordering::Relaxed),
                ..Origin::default()
            }),
            assignment: None,
            window: Window::default(),
            commits: Commits::default(),
            pace: Pace::default(),
            failure: None,
            has_ended: false,
            config,
        }
    }

    /// Call when the application asks for the next event, which may be of another topic.
    pub fn on_next(&mut self) {
        self.note_activity();
        self.commits.on_next();
        if self.config.commit_mode == CommitMode::Auto {
            self.commits.mark(None);
        }
    }

    /// Call when the application will take no more events.
    pub fn end(&mut self) {
        self.has_ended = true;
    }

    pub(crate) fn is_source_of(&self, checkpoint: &Checkpoint) -> bool {
        checkpoint.origin.consumer == self.latest.consumer
    }

    /// The place after the record with this id, if it was returned and is recent or uncommitted.
    #[cfg_attr(not(feature = "tcp"), allow(dead_code))]
    pub(crate) fn find(&self, id: &str) -> Option<Checkpoint> {
        self.commits.find(id)
    }

    pub fn poll(&mut self, waker: &Waker) -> Poll<Option<Result<Event, Error>>> {
        self.poll_up_to(waker, u32::MAX)
    }

    /// Returns at most `max` records, which is at least 1. The rest of their page stays buffered.
    pub fn poll_up_to(&mut self, waker: &Waker, max: u32) -> Poll<Option<Result<Event, Error>>> {
        self.on_next();
        if self.is_finished() {
            self.has_ended = true;
            return Poll::Ready(None);
        }
        let max = max.min(self.pace.event_records_max());
        let max = if self.config.group.is_none() { max.min(self.config.max) } else { max };
        if let Some((Event::Records(records), _)) = self.queue.front_mut()
            && records.page.count > max
        {
            let records = records.split_to(max);
            self.commits.on_returned(records.end.clone());
            return Poll::Ready(Some(Ok(Event::Records(records))));
        }
        let error = match self.queue.pop_front() {
            Some((Event::Lost(loss), _)) if self.config.fail_on_loss => Some(Error::RecordsLost(loss)),
            Some((Event::WaitingForTopic, _)) if !self.config.follow => {
                Some(Error::Refused(Reason::NoSuchTopic))
            }
            Some((Event::CaughtUp, _)) if !self.config.follow => None,
            Some((event, mut checkpoint)) => {
                if let Event::Records(Records { end, .. }) = &event {
                    self.release(&end.origin, end.done);
                    checkpoint = Some(end.clone());
                }
                if let Some(checkpoint) = checkpoint {
                    self.commits.on_returned(checkpoint);
                }
                return Poll::Ready(Some(Ok(event)));
            }
            None if self.failure.is_some() => self.failure.clone(),
            None => {
                self.window.on_starved();
                self.pace.is_paused = false;
                self.waker = Some(waker.clone());
                return Poll::Pending;
            }
        };
        self.has_ended = true;
        Poll::Ready(error.map(Err))
    }

    /// Commits the records up to `last`, or all that were returned.
    pub fn request_commit(&mut self, last: Option<&Records>, waiter: Box<dyn Waiter>) {
        self.request_commit_at(last.map(|last| last.end.clone()), waiter);
    }

    pub(crate) fn request_commit_at(&mut self, last: Option<Checkpoint>, waiter: Box<dyn Waiter>) {
        if last.as_ref().is_some_and(|last| !self.is_source_of(last)) {
            return waiter.complete(Err(Error::InvalidUsage("the records came from another consumer")));
        }
        if let Some(error) = &self.failure {
            self.commits.abandon(error);
        }
        let unfinished = self.commits.unfinished();
        self.commits.request(last, waiter, self.failure.clone().unwrap_or(Error::AssignmentLost));
        if self.commits.unfinished() < unfinished {
            self.note_activity();
        }
    }

    /// Accounts for a page that has left the queue, after the application has received `returned` of its records.
    fn release(&mut self, page: &Origin, returned: u32) {
        self.remaining -= u64::from(returned);
        self.buffered -= page.count;
        self.window.release(page.count, page.bytes, self.remaining);
    }

    /// Everything that the task must react to while the application works through a page. Waking the task for
    /// each record would cost more than the record.
    #[cfg_attr(not(feature = "tcp"), allow(dead_code))]
    pub(crate) fn agenda(&self) -> impl PartialEq + use<> {
        (
            self.queue.len(),
            self.has_commit(),
            self.is_ack_urgent(),
            self.fetch_size(),
            self.is_finished(),
            self.is_paused(),
        )
    }
}

/// The task's side.
impl Inbox {
    /// Whether the application will take no more events.
    pub fn is_finished(&self) -> bool {
        self.has_ended || self.remaining == 0
    }

    /// Whether the application has seen the end, and has nothing left to commit by hand.
    pub fn may_leave(&self) -> bool {
        self.has_ended && self.config.commit_mode == CommitMode::Auto
    }

    /// How many records a consumer without a group should fetch now, if any.
    pub(crate) fn fetch_size(&self) -> Option<u32> {
        let is_begun =
            |(event, _): &(Event, _)| matches!(event, Event::Records(it) if it.page.count < it.end.done);
        let size = at_most(self.page_max(), self.remaining.saturating_sub(self.buffered.into()));
        (self.queue.iter().all(is_begun) && !self.has_ended && size > 0).then_some(size)
    }

    /// Without a group, a page holds several events, unless the application has asked for small ones.
    fn page_max(&self) -> u32 {
        match self.config.max {
            limits::FETCH_RECORDS_MAX => limits::CURSOR_FETCH_RECORDS_MAX,
            max => max,
        }
    }

    /// Starts the accounting for a new stream, and returns its initial credit.
    pub(super) fn open_window(&mut self) -> u32 {
        self.window = Window::new(self.config.window, self.remaining);
        self.window.size()
    }

    /// Queues the events of one response. Fails if it has more records than were asked for.
    pub(crate) fn deliver(&mut self, Delivery { page, notices }: Delivery) -> Result<(), Error> {
        if notices.reset {
            self.discard();
            self.assignment = None;
            self.report(Event::GroupReset);
        }
        let is_reassigned = notices.assignment.is_some();
        if let Some(assignment) = notices.assignment {
            // An empty assignment is not news while the real one is about to follow.
            if !assignment.ranges.is_empty() || assignment.pending == 0 {
                self.report_assignment(assignment);
            }
        }
        let allowed =
            if self.config.group.is_some() { self.window.size() } else { self.buffered + self.page_max() };
        if self.buffered.saturating_add(page.count) > at_most(allowed, self.remaining) {
            return Err(Error::Protocol("more records than requested".to_owned()));
        }
        self.buffered += page.count;
        let latest = &self.latest;
        self.latest = Arc::new(Origin {
            topic: Arc::clone(&latest.topic),
            consumer: latest.consumer,
            activity: Arc::clone(&self.config.activity),
            assignment: latest.assignment + u64::from(is_reassigned),
            number: latest.number + u64::from(latest.count) + 1,
            count: page.count,
            bytes: page.records_len(),
            runs: page.runs.clone(),
            cursor: Bytes::copy_from_slice(&page.next_cursor),
            previous: if is_reassigned || notices.reset { Bytes::new() } else { latest.cursor.clone() },
        });
        let mut checkpoint = Some(Checkpoint { origin: Arc::clone(&self.latest), done: 0 });
        let losses = [(LossCause::Retention, notices.expired), (LossCause::Damage, page.lost)]
            .into_iter()
            .filter(|(_, count)| *count > 0)
            .map(|(cause, count)| {
                Event::Lost(Loss { cause, count: (count != Page::LOST_UNKNOWN).then_some(count) })
            });
        let mut events = losses.peekable();
        while let Some(event) = events.next() {
            self.push(event, checkpoint.take_if(|_| events.peek().is_none()));
        }
        if page.count > 0 {
            let end = Checkpoint { origin: Arc::clone(&self.latest), done: page.count };
            self.push(Event::Records(Records { page, end }), None);
        }
        if notices.at_end {
            self.report(Event::CaughtUp);
        }
        Ok(())
    }

    fn report_assignment(&mut self, new: Assignment) {
        let old = self.assignment.take();
        if old.as_ref().is_none_or(|old| old.ranges != new.ranges) {
            self.report(Event::Assigned { ranges: new.ranges.clone() });
        }
        let members = new.members;
        let ranges = new.topic_ranges;
        if members > ranges && old.is_none_or(|old| (old.members, old.topic_ranges) != (members, ranges)) {
            self.report(Event::MoreMembersThanRanges { members, ranges });
        }
        self.assignment = Some(new);
    }

    pub(crate) fn report(&mut self, event: Event) {
        self.push(event, None);
    }

    fn push(&mut self, event: Event, checkpoint: Option<Checkpoint>) {
        // That the consumer had caught up is out of date. One that does not follow still stops there.
        if self.config.follow
            && is_positional(&event)
            && matches!(self.queue.back(), Some((Event::CaughtUp, _)))
        {
            self.queue.pop_back();
        }
        if self.queue.len() >= EVENTS_MAX
            && let Some(oldest) = self.queue.iter().position(|(event, _)| !is_positional(event))
        {
            self.queue.remove(oldest);
        }
        self.queue.push_back((event, checkpoint));
        self.wake();
    }

    /// Call when a member's stream has ended.
    pub(super) fn lose_assignment(&mut self) {
        self.discard();
        if self.assignment.take().is_some_and(|assignment| !assignment.ranges.is_empty()) {
            self.report(Event::AssignmentLost);
        }
    }

    /// Call when the task ends with an error. Queued records are still delivered, but not committed.
    pub fn fail(&mut self, error: Error) {
        self.commits.abandon(&error);
        self.failure.get_or_insert(error);
        self.wake();
    }

    /// Forgets everything that was read and not committed.
    fn discard(&mut self) {
        self.commits.abandon(&Error::AssignmentLost);
        self.drop_buffered();
    }

    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    pub(super) fn has_commit(&self) -> bool {
        self.commits.next_due().is_some()
    }

    /// Whether the application waits for a commit, or the broker is running out of credit.
    pub(super) fn is_ack_urgent(&self) -> bool {
        self.commits.is_awaited() || self.window.owed() * 4 >= self.window.size().max(1)
    }

    /// What to send next. Nothing changes until [`on_acked`](Self::on_acked), so a refusal needs no undoing.
    pub(super) fn next_ack(&self, may_commit: bool) -> Ack {
        let checkpoint = self.commits.next_due().filter(|_| may_commit || self.commits.is_awaited());
        Ack { checkpoint: checkpoint.cloned(), credit: self.window.owed() }
    }

    pub(super) fn on_acked(&mut self, ack: &Ack) {
        self.window.on_acked(ack.credit);
        if let Some(checkpoint) = &ack.checkpoint {
            self.commits.on_committed(checkpoint.number());
        }
    }
}

/// Whether the event describes a place in the log, so that reading again produces it again.
fn is_positional(event: &Event) -> bool {
    matches!(event, Event::Records(_) | Event::Lost(_) | Event::CaughtUp)
}

#[cfg(all(test, feature = "tcp"))]
#[allow(clippy::unwrap_used)]
mod tests;
