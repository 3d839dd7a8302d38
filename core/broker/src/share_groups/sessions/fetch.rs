//! One fetch that looks for offsets: which topic it asks for next, and when it replies.
//!
//! Topics are asked for in turn, because they share one limit on records. If a leader is slow, the next topic is asked
//! for meanwhile. The slow one's offsets are then returned, unless they still fit.
//!
//! A fetch that has found nothing also asks whether the partitions that its member has *elsewhere* have a record.

use std::time::Duration;

use types::Instant;

use super::Key;
use crate::api::kafka::share::{self, Error, Locked, Partition, Purpose, Turn, Wanted};
use crate::api::session::Session;
use crate::budget::Charge;
use crate::share_groups::calls::{Acquired, Grant, Readable};
use crate::share_groups::ordered::turns::TURN;
use crate::share_groups::queue::count;

/// How long one leader may hold up the other topics. Shorter, a distant leader's offsets would always come too late.
const PATIENCE: Duration = Duration::from_millis(200);
/// How long a fetch without offsets may exceed its deadline, to hear from its leaders.
const OVERTIME: Duration = Duration::from_secs(2);
/// How long an error waits for the offsets of other topics. A client that got it at once would retry without a pause.
const ERROR_WAIT: Duration = Duration::from_millis(500);
/// A client's acknowledgements wait behind its fetch. While it owes some, a fetch waits for this fraction of the time
/// that the job has taken, within these bounds.
const HOLDING_DIVISOR: u32 = 8;
const HOLDING_WAIT_MIN: Duration = Duration::from_millis(2);
const HOLDING_WAIT_MAX: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct Fetch {
    pub(super) key: Key,
    pub(super) login: Session,
    pub(super) topics: Vec<Topic>,
    pub(super) is_committed: bool,
    pub(super) records_left: u32,
    pub(super) has_grants: bool,
    /// See [`share::Acquired::locked_after`].
    pub(super) locked_after: Option<Instant>,
    pub(super) began_at: Instant,
    pub(super) deadline: Instant,
    /// See [`share::Sharing::turn`].
    pub(super) member_turn: Option<Turn>,
    /// See [`share::Sharing::needs_leader`].
    pub(super) needs_leader: bool,
    /// The topic after the one that was last asked for.
    pub(super) turn: usize,
    pub(super) _slot: Charge,
}

#[derive(Debug)]
pub(super) struct Topic {
    pub(super) wanted: Wanted,
    pub(super) line: Option<u64>,
    /// Whether it has a wake-up of its line. If the fetch does not ask again, it must pass that on.
    pub(super) is_woken: bool,
    pub(super) error: Option<Error>,
    pub(super) grants: Vec<Grant>,
    /// See [`share::Sharing::elsewhere`].
    pub(super) is_elsewhere: bool,
    /// Whether those partitions have a record.
    has_record_elsewhere: bool,
    /// Set while its leader has the member wait: when it asks again without a wake-up.
    retry_at: Option<Instant>,
    /// Whether the member has become free since the last call began.
    pub(super) is_member_free: bool,
    is_new: bool,
    /// Set while a call is in progress.
    asked_at: Option<Instant>,
    /// Of the last call.
    readable: Vec<Readable>,
    /// The partitions that this node and the leader see differently.
    stale: Vec<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// For the topic with this index.
    Ask(usize),
    WaitUntil(Instant),
    Reply,
}

impl Topic {
    pub(super) fn new(wanted: Wanted) -> Self {
        Self {
            wanted,
            line: None,
            is_woken: false,
            error: None,
            grants: Vec::new(),
            is_elsewhere: false,
            has_record_elsewhere: false,
            retry_at: None,
            is_member_free: false,
            is_new: true,
            asked_at: None,
            readable: Vec::new(),
            stale: Vec::new(),
        }
    }

    pub(super) fn elsewhere(wanted: Wanted) -> Self {
        Self { is_elsewhere: true, ..Self::new(wanted) }
    }

    /// Whether a wake-up of its line is of use to it.
    pub(super) fn heeds_line(&self) -> bool {
        self.error.is_none() && self.retry_at.is_none() && !self.has_record_elsewhere
    }

    fn can_be_asked(&self) -> bool {
        self.error.is_none() && self.asked_at.is_none() && !self.has_record_elsewhere
    }

    fn has_news(&self, now: Instant) -> bool {
        match self.retry_at {
            Some(at) => self.is_member_free || at <= now,
            None => self.is_woken,
        }
    }

    /// When it asks again without a wake-up.
    fn next_retry(&self) -> Option<Instant> {
        self.retry_at.filter(|_| self.can_be_asked())
    }
}

impl Fetch {
    pub(super) fn next_step(&self, now: Instant) -> Step {
        let give_up_at = self.deadline.plus(OVERTIME);
        if self.records_left == 0 || now >= give_up_at || self.own().all(|it| it.error.is_some()) {
            return Step::Reply;
        }
        let last_asked = self.last_asked();
        if let Some(until) = last_asked.map(|at| at.plus(PATIENCE)).filter(|until| *until > now)
            && self.takes_records()
        {
            return Step::WaitUntil(until);
        }
        let is_held_up = self.topics.iter().any(|it| it.error.is_none() && it.retry_at.is_some());
        let waits = !self.has_grants && now < self.deadline && (self.takes_records() || is_held_up);
        let is_due = |index: &usize| {
            let topic = &self.topics[*index];
            let is_wanted = !topic.is_elsewhere || (waits && !is_held_up);
            is_wanted && topic.can_be_asked() && (topic.is_new || (waits && topic.has_news(now)))
        };
        let retries = self.topics.iter().filter_map(Topic::next_retry);
        match (self.turn..self.topics.len()).chain(0..self.turn).find(is_due) {
            Some(index) => Step::Ask(index),
            None if waits => Step::WaitUntil(retries.fold(self.deadline, Instant::min)),
            None if !self.has_grants && last_asked.is_some() => Step::WaitUntil(give_up_at),
            None => Step::Reply,
        }
    }

    /// Otherwise it only asks whether its member is free.
    pub(super) fn takes_records(&self) -> bool {
        self.member_turn.is_none_or(|turn| turn.purpose == Purpose::Take)
    }

    fn own(&self) -> impl Iterator<Item = &Topic> {
        self.topics.iter().filter(|topic| !topic.is_elsewhere)
    }

    /// When the newest of the calls in progress for its own partitions began.
    fn last_asked(&self) -> Option<Instant> {
        self.own().filter_map(|topic| topic.asked_at).max()
    }

    /// Whether a wake-up for this topic would lead to a call at once.
    pub(super) fn is_idle(&self, index: usize, now: Instant) -> bool {
        let topic = &self.topics[index];
        topic.heeds_line()
            && topic.can_be_asked()
            && !topic.is_woken
            && self.last_asked().is_none_or(|at| at.plus(PATIENCE) <= now)
    }

    pub(super) fn on_asked(&mut self, index: usize, readable: Vec<Readable>, now: Instant) {
        self.turn = index + 1;
        let topic = &mut self.topics[index];
        topic.is_new = false;
        topic.is_woken = false;
        topic.is_member_free = false;
        topic.asked_at = Some(now);
        let is_missing = |it: &u32| readable.binary_search_by_key(it, |known| known.partition).is_err();
        topic.stale = topic.wanted.partitions.iter().copied().filter(is_missing).collect();
        topic.readable = readable;
    }

    /// The leader has the member wait.
    pub(super) fn on_held_up(&mut self, index: usize, now: Instant) {
        let topic = &mut self.topics[index];
        topic.asked_at = None;
        topic.retry_at = Some(now.plus(TURN));
        if let Some(held) = self.member_turn.and_then(|turn| turn.holding_for) {
            let wait = (held / HOLDING_DIVISOR).clamp(HOLDING_WAIT_MIN, HOLDING_WAIT_MAX);
            self.deadline = self.deadline.min(now.plus(wait));
        }
    }

    /// `leave_at` is set if the member's other partitions have a record.
    pub(super) fn on_looked_elsewhere(&mut self, index: usize, leave_at: Option<Instant>) {
        let topic = &mut self.topics[index];
        topic.asked_at = None;
        if let Some(at) = leave_at {
            topic.has_record_elsewhere = true;
            self.deadline = self.deadline.min(at);
        }
    }

    /// Returns the grants that the fetch cannot use.
    pub(super) fn on_acquired(&mut self, index: usize, mut acquired: Acquired, now: Instant) -> Vec<Grant> {
        let topic = &mut self.topics[index];
        topic.asked_at = None;
        topic.retry_at = None;
        topic.stale.append(&mut acquired.stale);
        if !topic.stale.is_empty() {
            self.deadline = self.deadline.min(now.plus(ERROR_WAIT));
        }
        let left =
            u32::try_from(count(&acquired.grants)).ok().and_then(|it| self.records_left.checked_sub(it));
        let is_usable = topic.error.is_none() && !(acquired.is_alone && self.has_grants);
        let Some(left) = left.filter(|_| is_usable && !acquired.grants.is_empty()) else {
            return acquired.grants;
        };
        self.records_left = if acquired.is_alone { 0 } else { left };
        self.has_grants = true;
        topic.grants = acquired.grants;
        Vec::new()
    }

    pub(super) fn fail(&mut self, index: usize, error: Error, now: Instant) {
        self.topics[index].error.get_or_insert(error);
        self.topics[index].asked_at = None;
        self.deadline = self.deadline.min(now.plus(ERROR_WAIT));
    }

    /// Leaves out the grants of the topics that have failed.
    pub(super) fn result(&self) -> share::Acquired {
        let mut result = share::Acquired {
            is_committed: self.is_committed,
            locked_after: self.locked_after,
            ..share::Acquired::default()
        };
        for topic in self.own() {
            let id = topic.wanted.topic;
            if topic.error.is_none() && topic.retry_at.is_some() {
                result.busy.push(id);
            }
            let is_overdue = topic.asked_at.is_some() && !self.has_grants;
            let error = topic.error.or(is_overdue.then_some(Error::Unavailable));
            let failed = if error.is_some() { &topic.wanted.partitions[..] } else { &topic.stale[..] };
            for &number in failed {
                result.failed.insert(Partition { topic: id, number }, error.unwrap_or(Error::Unavailable));
            }
            result.asked.extend(topic.readable.iter().map(|readable| (id, *readable)));
            for grants in topic.grants.chunk_by(|a, b| a.partition == b.partition).filter(|_| error.is_none())
            {
                let found = topic.readable.binary_search_by_key(&grants[0].partition, |it| it.partition);
                let Ok(found) = found else { continue };
                let stretches = grants.iter().map(|grant| grant.stretch).collect();
                result.locked.push(Locked { topic: id, readable: topic.readable[found], stretches });
            }
        }
        result
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use types::{GroupName, TopicId};

    use super::*;
    use crate::api::event::ConnectionId;
    use crate::api::kafka::share::Member;
    use crate::share_groups::calls::Stretch;

    const START: Instant = Instant(0);

    /// Wants ten records of two topics, within a minute.
    fn fetch() -> Fetch {
        let member = Member { group: GroupName::new(b"g").unwrap(), id: "m".into() };
        let topic = |id| Topic::new(Wanted { topic: TopicId(id), partitions: [].into() });
        Fetch {
            key: Key { connection: ConnectionId(1), member },
            login: Session::new("user".into(), 0),
            topics: vec![topic(1), topic(2)],
            is_committed: false,
            records_left: 10,
            has_grants: false,
            locked_after: None,
            began_at: START,
            member_turn: None,
            needs_leader: false,
            deadline: START.plus(Duration::from_secs(60)),
            turn: 0,
            _slot: Charge::default(),
        }
    }

    fn offsets(end: u64) -> Acquired {
        let grant = Grant { partition: 0, stretch: Stretch { start: 0, end, deliveries: 1 } };
        Acquired { grants: vec![grant], ..Acquired::default() }
    }

    #[test]
    fn late_offsets_are_kept_only_if_they_fit() {
        for (late, is_kept) in
            [(offsets(4), true), (offsets(5), false), (Acquired { is_alone: true, ..offsets(1) }, false)]
        {
            let mut fetch = fetch();
            let later = START.plus(PATIENCE);
            fetch.on_asked(0, Vec::new(), START);
            assert_eq!(fetch.next_step(START), Step::WaitUntil(later));
            assert_eq!(fetch.next_step(later), Step::Ask(1));
            fetch.on_asked(1, Vec::new(), later);
            assert!(fetch.on_acquired(1, offsets(6), later).is_empty());
            assert_eq!(fetch.next_step(later), Step::Reply);
            assert_eq!(fetch.on_acquired(0, late, later).is_empty(), is_kept);
        }
    }

    #[test]
    fn last_delivery_ends_the_fetch() {
        let mut fetch = fetch();
        fetch.on_asked(0, Vec::new(), START);
        fetch.on_acquired(0, Acquired { is_alone: true, ..offsets(1) }, START);
        assert_eq!(fetch.next_step(START), Step::Reply);
    }

    #[test]
    fn error_of_one_topic_shortens_the_wait_for_the_other() {
        let mut fetch = fetch();
        fetch.fail(0, Error::Unavailable, START);
        assert_eq!(fetch.next_step(START), Step::Ask(1));
        fetch.on_asked(1, Vec::new(), START);
        fetch.on_acquired(1, Acquired::default(), START);
        assert_eq!(fetch.next_step(START), Step::WaitUntil(START.plus(ERROR_WAIT)));
    }
}
