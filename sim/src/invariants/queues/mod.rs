//! The rules of share groups. Each applies to the [`Story`] of one record in one group: what the workers sent and
//! received, and what the vnode stored.
//!
//! - `QUEUE-LOST`: a finished record was accepted, has a dead letter, was discarded or removed, or precedes the start
//!   that the operator chose.
//! - `QUEUE-ACK`: a confirmed acknowledgement is stored. No fetch that begins after a confirmed accept delivers the
//!   record, unless the group was reset or asked to take it again.
//! - `QUEUE-HOLDER`: while a session certainly holds a record, nobody gets it and no other acknowledgement succeeds.
//! - `QUEUE-COUNT`: a stored count never falls, rises by one at a time, and keeps the limit. A delivery has the next
//!   count. Where no delivery can be lost, each stored count is that of one, so returned offsets keep theirs.
//!   In an ordered group, the count stays once it has reached the limit. Without a dead-letter topic, the record is
//!   then tried again and again.
//!
//! A group that keeps its keys in order has further rules, in [`order`]. There are also those of [`delay`] and
//! [`redelivery`].
//!
//! The worlds check `QUEUE-BOUND` and `QUEUE-LIVENESS` themselves. A request without a definite answer may or may not
//! have taken effect. All times are in microseconds, and events of the same time may have had any order.

mod delay;
mod order;
mod redelivery;
#[cfg(test)]
mod tests;

use metadata::vnode::DeadCause;
use types::ResetEpoch;
use types::collections::SortedMap;

pub(crate) use self::delay::Due;
pub(crate) use self::order::{Lock, first_free};
pub(crate) use self::redelivery::{Outcome, Redelivery};
use super::{Violation, ensure};

type Checked = Result<(), Violation>;

#[derive(Clone, Debug, Default)]
pub(crate) struct Story {
    /// In the order of their responses.
    pub(crate) deliveries: Vec<Delivery>,
    /// In the order of their requests.
    pub(crate) acknowledgements: Vec<Acknowledgement>,
    /// Each change of the stored state. Empty if the record's offset is unknown.
    pub(crate) points: Vec<Point>,
    /// The stored locks on it, which only an ordered group has.
    pub(crate) locks: Vec<Lock>,
    pub(crate) redeliveries: Vec<Redelivery>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Delivery {
    /// The number of its session, or in an ordered group that of its member.
    pub(crate) holder: usize,
    pub(crate) asked_at: u64,
    pub(crate) received_at: u64,
    pub(crate) count: u16,
    /// When the fetch began, a follower had applied a reset that the leader had not.
    pub(crate) may_precede_reset: bool,
    /// When the application of a buffering worker got it. `None` if it never did, or if a fault excuses the wait.
    pub(crate) seen_at: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Acknowledgement {
    /// Its index in the story.
    pub(crate) delivery: usize,
    pub(crate) action: Action,
    pub(crate) sent_at: u64,
    pub(crate) answer: Answer,
}

/// With Kafka's codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Gap = 0,
    Accept = 1,
    Release = 2,
    Reject = 3,
    Renew = 4,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Unknown,
    Refused,
    ConfirmedAt(u64),
}

/// The stored state of a record from one moment on.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Point {
    pub(crate) at: u64,
    /// Of the group's last reset or deletion.
    pub(crate) epoch: ResetEpoch,
    pub(crate) address: Address,
    pub(crate) state: State,
    /// The partition's start has reached one that the operator asked for, and that lies beyond the record.
    pub(crate) is_below_chosen_start: bool,
}

/// A split may change a record's partition, but never its offset.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Address {
    pub(crate) partition: u32,
    pub(crate) offset: u64,
}

/// The numbers are delivery counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum State {
    /// The group has no row on the topic.
    #[default]
    NoRow,
    Available(u16),
    Dead(u16, DeadCause),
    Finished,
    /// Below the first offset that retention has left.
    Expired,
}

impl State {
    /// Whether the group is done with the record.
    pub(crate) fn is_over(self) -> bool {
        matches!(self, Self::Finished | Self::Expired)
    }
}

/// What holds for a group under every config that it may have had.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rules {
    pub(crate) lock_min: u64,
    pub(crate) backoff_min: u64,
    /// Whether a record that has used its deliveries is tried again instead of dying.
    pub(crate) keeps_exhausted: bool,
    pub(crate) limit_min: u16,
    pub(crate) limit_max: u16,
    /// Whether it may have lacked a dead-letter topic.
    pub(crate) may_discard: bool,
    pub(crate) starts_at_end: bool,
    /// Whether it ran only without faults, so that every lock was delivered or returned in time.
    pub(crate) sees_every_delivery: bool,
    pub(crate) is_ordered: bool,
}

/// The number of dead letters that name each address.
pub(crate) type Letters = SortedMap<Address, u32>;

/// A story, and all else that bears on it.
pub(crate) struct Case<'a> {
    pub(crate) story: &'a Story,
    pub(crate) rules: Rules,
    /// When the record was first sent to the cluster.
    pub(crate) sent_at: u64,
    pub(crate) due: Due,
    /// From when the log may lack it for another reason than retention.
    pub(crate) removable_from: u64,
    /// Otherwise a record that was once delivered can be read until it expires.
    pub(crate) may_compact: bool,
    /// For each holder, from when anything but a timeout or its own acknowledgement may have ended its locks.
    pub(crate) doubts: &'a [u64],
    /// When the group was reset or deleted, in order. That puts no member of an ordered group in doubt for good.
    pub(crate) resets: &'a [u64],
}

impl Story {
    /// Ignores a point that says nothing new.
    pub(crate) fn add_point(&mut self, point: Point) {
        let content = |point: &Point| (point.epoch, point.address, point.state);
        if self.points.last().map(content) != Some(content(&point)) {
            self.points.push(point);
        }
    }

    fn state_at(&self, time: u64) -> State {
        self.points.iter().rfind(|point| point.at <= time).map_or(State::NoRow, |point| point.state)
    }

    fn states_between(&self, from: u64, to: u64) -> impl Iterator<Item = State> {
        let first = self.points.partition_point(|point| point.at < from).saturating_sub(1);
        self.points[first..].iter().take_while(move |point| point.at <= to).map(|point| point.state)
    }

    /// Whether the group may have been reset, or the record redelivered, between the delivery's lock and `time`.
    fn is_reset_since(&self, delivery: Delivery, time: u64) -> bool {
        let is_reset = |pair: &[Point]| {
            pair[0].epoch != pair[1].epoch && (delivery.asked_at..=time).contains(&pair[1].at)
        };
        delivery.may_precede_reset
            || self.points.windows(2).any(is_reset)
            || self.may_reopen(delivery.asked_at, time)
    }

    /// Whether such an acknowledgement may have taken effect between the two times.
    fn may_have(&self, action: Action, from: u64, to: u64) -> bool {
        let may_count = |answer| match answer {
            Answer::Unknown => true,
            Answer::Refused => false,
            Answer::ConfirmedAt(at) => at >= from,
        };
        self.acknowledgements.iter().any(|it| it.action == action && it.sent_at <= to && may_count(it.answer))
    }
}

impl Case<'_> {
    /// Takes the record's dead letters out of `letters`.
    pub(crate) fn check(&self, letters: &mut Letters) -> Checked {
        self.check_holders()?;
        self.check_repeated_jobs()?;
        self.check_time()?;
        if self.story.points.is_empty() {
            return Ok(());
        }
        self.check_backoff()?;
        self.check_redeliveries()?;
        for acknowledgement in &self.story.acknowledgements {
            if let Answer::ConfirmedAt(at) = acknowledgement.answer
                && acknowledgement.action != Action::Renew
            {
                self.check_confirmed(*acknowledgement, at)?;
            }
        }
        for delivery in &self.story.deliveries {
            self.check_delivery_count(*delivery)?;
        }
        self.check_changes(letters)
    }

    /// Until when the lock of a delivery cannot have ended. That may be before it was received.
    pub(crate) fn held_until(&self, delivery: Delivery) -> u64 {
        self.held_with_credit(delivery, 0)
    }

    /// The same, if the lock's first duration were longer by `credit`.
    fn held_with_credit(&self, delivery: Delivery, credit: u64) -> u64 {
        let mut until = delivery.asked_at + credit + self.rules.lock_min;
        for acknowledgement in &self.story.acknowledgements {
            let Acknowledgement { action, sent_at, answer, .. } = *acknowledgement;
            // A member's request may still be in flight when the member's next session gets the record again.
            let is_in_flight = match answer {
                Answer::Unknown => true,
                Answer::Refused => false,
                Answer::ConfirmedAt(at) => at > delivery.asked_at,
            };
            let may_be_late = self.rules.is_ordered && is_in_flight;
            let holder = self.story.deliveries[acknowledgement.delivery].holder;
            if holder != delivery.holder || sent_at < delivery.asked_at && !may_be_late {
                continue;
            }
            if action != Action::Renew {
                until = until.min(sent_at);
            } else if matches!(answer, Answer::ConfirmedAt(at) if at < until) {
                until = until.max(sent_at + self.rules.lock_min);
            }
        }
        let next_reset =
            self.resets.iter().copied().find(|at| self.rules.is_ordered && *at >= delivery.asked_at);
        until.min(self.doubts[delivery.holder]).min(next_reset.unwrap_or(u64::MAX))
    }

    /// Whether `second`, a delivery of `other`, was certainly granted during the lock of `first`.
    fn is_held_at(&self, first: Delivery, other: &Self, second: Delivery) -> bool {
        // Of two fetches that overlap, the slower may have had the earlier lock.
        let is_later = second.asked_at > first.received_at || second.received_at < other.held_until(second);
        is_later && (first.received_at..self.held_until(first)).contains(&second.received_at)
    }

    fn check_holders(&self) -> Checked {
        let invariant = if self.rules.is_ordered { "QUEUE-LOCK" } else { "QUEUE-HOLDER" };
        let deliveries = &self.story.deliveries;
        for (index, first) in deliveries.iter().enumerate() {
            for second in &deliveries[index + 1..] {
                ensure(!self.is_held_at(*first, self, *second), invariant, || {
                    format!("{second:?} arrives while {first:?} is locked")
                })?;
            }
        }
        Ok(())
    }

    fn check_confirmed(&self, acknowledgement: Acknowledgement, at: u64) -> Checked {
        let story = self.story;
        let own = story.deliveries[acknowledgement.delivery];
        if story.is_reset_since(own, at) {
            return Ok(());
        }
        let state = story.state_at(at);
        let is_stored = match state {
            State::NoRow => false,
            State::Available(count) => acknowledgement.action == Action::Release && count >= own.count,
            State::Dead(..) => acknowledgement.action != Action::Accept,
            State::Finished | State::Expired => true,
        };
        ensure(is_stored, "QUEUE-ACK", || format!("{acknowledgement:?} leaves it {state:?}"))?;
        // The start passes a removed record whether or not it is held, and later acknowledgements are ignored.
        let may_be_ignored = state == State::Expired || self.removable_from <= at;
        for other in &story.deliveries {
            let is_repeated = acknowledgement.action == Action::Accept
                && other.asked_at > at
                && !story.is_reset_since(own, other.received_at);
            ensure(!is_repeated, "QUEUE-ACK", || format!("{other:?} follows {acknowledgement:?}"))?;
            let is_held = other.holder != own.holder
                && other.received_at < acknowledgement.sent_at
                && at < self.held_until(*other);
            ensure(!is_held || may_be_ignored, "QUEUE-HOLDER", || {
                format!("{acknowledgement:?} succeeds while {other:?} is locked")
            })?;
        }
        Ok(())
    }

    fn check_delivery_count(&self, delivery: Delivery) -> Checked {
        let explains = |state: State| match state {
            State::Available(count) => {
                let may_stay = self.rules.is_ordered && count >= self.rules.limit_min;
                count + 1 == delivery.count || may_stay && count == delivery.count
            }
            State::Expired => true,
            State::NoRow | State::Dead(..) | State::Finished => false,
        };
        let is_next = self.story.states_between(delivery.asked_at, delivery.received_at).any(explains);
        let is_valid = (is_next || delivery.may_precede_reset) && delivery.count <= self.rules.limit_max;
        ensure(is_valid, "QUEUE-COUNT", || format!("no stored state leads to {delivery:?}"))
    }

    fn check_changes(&self, letters: &mut Letters) -> Checked {
        let mut before = Point::default();
        let mut reset_at = 0;
        for &after in &self.story.points {
            let is_reopened = after.state == State::Available(0)
                && before.state != after.state
                && self.story.may_reopen(after.at, after.at);
            let is_reset = before.epoch != after.epoch || before.state == State::NoRow || is_reopened;
            match after.state {
                _ if before.state == after.state => {}
                State::Finished => {
                    let is_explained = is_reset && self.is_skipped_by_choice(before, after)
                        || self.story.may_have(Action::Accept, reset_at, after.at)
                        || self.removable_from <= after.at
                        || self.is_disposed_of(before, after, letters);
                    ensure(is_explained, "QUEUE-LOST", || format!("nothing explains {after:?}"))?;
                }
                State::Expired => {}
                _ if is_reset => {}
                _ => ensure(self.is_next_count(before.state, after, reset_at), "QUEUE-COUNT", || {
                    format!("{after:?} follows {before:?}")
                })?,
            }
            if is_reset {
                reset_at = after.at;
            }
            before = after;
        }
        Ok(())
    }

    fn is_skipped_by_choice(&self, before: Point, after: Point) -> bool {
        let predates_group = before.state == State::NoRow && self.sent_at <= after.at;
        after.is_below_chosen_start || predates_group && self.rules.starts_at_end
    }

    /// Whether the record was dead, and has a dead letter or needs none.
    fn is_disposed_of(&self, before: Point, after: Point, letters: &mut Letters) -> bool {
        matches!(before.state, State::Dead(..))
            && (self.rules.may_discard
                || take_letter(letters, before.address)
                || take_letter(letters, after.address))
    }

    /// Whether one more delivery can have changed the state like this.
    fn is_next_count(&self, before: State, after: Point, reset_at: u64) -> bool {
        let State::Available(stored) = before else { return false };
        let rules = self.rules;
        let (count, has_cause) = match after.state {
            State::Available(count) => (count, count < rules.limit_max || rules.keeps_exhausted),
            State::Dead(count, DeadCause::DeliveryLimit) => {
                (count, count >= rules.limit_min && !rules.keeps_exhausted)
            }
            State::Dead(count, DeadCause::Rejected) => {
                (count, self.story.may_have(Action::Reject, reset_at, after.at))
            }
            State::Dead(count, cause) => return count == stored && self.due == Due::Never(cause),
            _ => return false,
        };
        let is_seen = self.story.deliveries.iter().any(|it| it.count == count && it.asked_at <= after.at);
        // A late proposal may end a delivery that is already counted.
        has_cause
            && (stored..=stored + 1).contains(&count)
            && count <= rules.limit_max
            && (is_seen || !rules.sees_every_delivery)
    }
}

fn take_letter(letters: &mut Letters, address: Address) -> bool {
    let Some(count) = letters.get_mut(&address).filter(|count| **count > 0) else { return false };
    *count -= 1;
    true
}
