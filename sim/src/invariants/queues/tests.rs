//! Each rule refuses a story that breaks it, and accepts the nearest legal one.

use super::State::{Available, Dead, Expired, Finished};
use super::*;

const RULES: Rules = Rules {
    lock_min: 100,
    backoff_min: 0,
    keeps_exhausted: false,
    limit_min: 3,
    limit_max: 3,
    may_discard: false,
    starts_at_end: false,
    sees_every_delivery: false,
    is_ordered: false,
};
const NEVER: u64 = u64::MAX;

struct Fixture {
    story: Story,
    rules: Rules,
    due: Due,
    removable_from: u64,
    may_compact: bool,
    doubts: [u64; 2],
    resets: Vec<u64>,
    letters: Letters,
}

impl Fixture {
    /// A record that holder 0 has asked for at time 10.
    fn new() -> Self {
        Self::undelivered().delivered(0, 10, 1)
    }

    fn ordered() -> Self {
        Self { rules: Rules { is_ordered: true, ..RULES }, ..Self::new() }
    }

    /// A later record with the key of [`Self::ordered`].
    fn successor() -> Self {
        Self { rules: Rules { is_ordered: true, ..RULES }, ..Self::undelivered() }
    }

    fn undelivered() -> Self {
        let it = Self {
            story: Story::default(),
            rules: RULES,
            due: Due::At(0),
            removable_from: NEVER,
            may_compact: true,
            doubts: [NEVER; 2],
            resets: Vec::new(),
            letters: Letters::new(),
        };
        it.stored(1, Available(0))
    }

    fn stored(mut self, at: u64, state: State) -> Self {
        let last = self.story.points.last().copied().unwrap_or_default();
        self.story.add_point(Point { at, state, ..last });
        self
    }

    fn reset(mut self, at: u64, state: State, is_below_chosen_start: bool) -> Self {
        let epoch = ResetEpoch(at);
        self.resets.push(at);
        self.story.add_point(Point { at, epoch, state, is_below_chosen_start, ..Point::default() });
        self
    }

    fn delivered(mut self, holder: usize, asked_at: u64, count: u16) -> Self {
        let received_at = asked_at + 5;
        self.story.deliveries.push(Delivery {
            holder,
            asked_at,
            received_at,
            count,
            may_precede_reset: false,
            seen_at: None,
        });
        self
    }

    /// Acknowledges the first delivery.
    fn sent(mut self, sent_at: u64, action: Action, answer: Answer) -> Self {
        self.story.acknowledgements.push(Acknowledgement { delivery: 0, action, sent_at, answer });
        self
    }

    fn accepted(self) -> Self {
        self.sent(20, Action::Accept, Answer::ConfirmedAt(30))
    }

    /// The application gets the last delivery.
    fn seen(mut self, at: u64) -> Self {
        self.story.deliveries.last_mut().expect("it was delivered").seen_at = Some(at);
        self
    }

    fn redelivered(mut self, sent_at: u64, outcome: Outcome) -> Self {
        self.story.redeliveries.push(Redelivery { sent_at, answered_at: sent_at + 10, outcome });
        self
    }

    fn locked(mut self, from: u64, until: u64) -> Self {
        self.story.locks.push(Lock { from, until });
        self
    }

    fn case(&self) -> Case<'_> {
        Case {
            story: &self.story,
            rules: self.rules,
            sent_at: 5,
            due: self.due,
            removable_from: self.removable_from,
            may_compact: self.may_compact,
            doubts: &self.doubts,
            resets: &self.resets,
        }
    }

    fn violation(self) -> Option<&'static str> {
        self.case().check(&mut self.letters.clone()).err().map(|violation| violation.invariant)
    }

    fn violation_after(self, earlier: &Self) -> Option<&'static str> {
        self.case().check_after(&earlier.case()).err().map(|violation| violation.invariant)
    }
}

#[test]
fn only_an_accept_that_may_have_counted_finishes_a_record() {
    let finished = |answer| Fixture::new().sent(20, Action::Accept, answer).stored(25, Finished);
    assert_eq!(finished(Answer::Unknown).violation(), None);
    assert_eq!(finished(Answer::Refused).violation(), Some("QUEUE-LOST"));
    let replayed = finished(Answer::ConfirmedAt(30)).reset(40, Available(0), false);
    assert_eq!(replayed.stored(50, Finished).violation(), Some("QUEUE-LOST"));
}

#[test]
fn removal_and_chosen_start_finish_a_record() {
    let removed = |removable_from| Fixture { removable_from, ..Fixture::new() }.stored(25, Finished);
    assert_eq!(removed(25).violation(), None);
    assert_eq!(removed(26).violation(), Some("QUEUE-LOST"));
    assert_eq!(Fixture::new().reset(25, Finished, true).violation(), None);
    assert_eq!(Fixture::new().reset(25, Finished, false).violation(), Some("QUEUE-LOST"));
}

#[test]
fn dead_record_needs_a_letter_unless_its_group_discards() {
    let dead = || {
        let rejected = Fixture::new().sent(20, Action::Reject, Answer::Unknown);
        rejected.stored(25, Dead(1, DeadCause::Rejected)).stored(40, Finished)
    };
    assert_eq!(dead().violation(), Some("QUEUE-LOST"));
    assert_eq!(Fixture { letters: Letters::from([(Address::default(), 1)]), ..dead() }.violation(), None);
    let rules = Rules { may_discard: true, ..RULES };
    assert_eq!(Fixture { rules, ..dead() }.violation(), None);
    assert_eq!(Fixture { rules, ..Fixture::new() }.stored(25, Finished).violation(), Some("QUEUE-LOST"));
}

#[test]
fn confirmed_accept_is_stored_and_final_until_a_reset() {
    assert_eq!(Fixture::new().accepted().stored(31, Finished).violation(), Some("QUEUE-ACK"));
    let finished = || Fixture::new().accepted().stored(25, Finished);
    assert_eq!(finished().delivered(1, 50, 1).violation(), Some("QUEUE-ACK"));
    assert_eq!(finished().reset(52, Available(0), false).delivered(1, 50, 1).violation(), None);
}

#[test]
fn second_holder_must_wait_until_the_first_lock_may_have_ended() {
    assert_eq!(Fixture::new().delivered(1, 50, 1).violation(), Some("QUEUE-HOLDER"));
    assert_eq!(Fixture::new().delivered(1, 150, 1).violation(), None);
    assert_eq!(Fixture { doubts: [40, NEVER], ..Fixture::new() }.delivered(1, 50, 1).violation(), None);
    let renewed = |answer| Fixture::new().sent(90, Action::Renew, answer).delivered(1, 150, 1);
    assert_eq!(renewed(Answer::ConfirmedAt(95)).violation(), Some("QUEUE-HOLDER"));
    assert_eq!(renewed(Answer::Unknown).violation(), None);
}

#[test]
fn former_holder_cannot_acknowledge() {
    let taken_over = Fixture::new().stored(120, Available(1)).delivered(1, 150, 2);
    let late = taken_over.sent(160, Action::Accept, Answer::ConfirmedAt(170)).stored(165, Finished);
    assert_eq!(late.violation(), Some("QUEUE-HOLDER"));
}

#[test]
fn count_follows_the_deliveries() {
    let released = || Fixture::new().stored(120, Available(1));
    assert_eq!(released().stored(130, Available(2)).violation(), None);
    for broken in [
        released().stored(130, Available(0)),
        released().stored(130, Available(2)).stored(140, Available(3)),
        released().stored(130, Dead(2, DeadCause::DeliveryLimit)),
        released().delivered(1, 150, 1),
        Fixture { rules: Rules { sees_every_delivery: true, ..RULES }, ..released() }
            .stored(130, Available(2)),
    ] {
        assert_eq!(broken.violation(), Some("QUEUE-COUNT"));
    }
}

#[test]
fn record_is_granted_only_after_the_earlier_ones_of_its_key_are_over() {
    let delivered = || Fixture::successor().delivered(1, 200, 1);
    let locked = || Fixture::successor().locked(203, NEVER);
    for (state, expected) in [
        (Finished, None),
        (Expired, None),
        (Available(1), Some("QUEUE-ORDER")),
        (Dead(1, DeadCause::Rejected), Some("QUEUE-ORDER")),
    ] {
        let earlier = Fixture::ordered().stored(202, state);
        assert_eq!(delivered().violation_after(&earlier), expected, "{state:?}");
        assert_eq!(locked().violation_after(&earlier), expected, "{state:?}");
    }
    let too_late = Fixture { removable_from: 0, ..Fixture::ordered() }.stored(206, Finished);
    assert_eq!(delivered().violation_after(&too_late), Some("QUEUE-ORDER"));
    assert_eq!(locked().violation_after(&too_late), Some("QUEUE-ORDER"));
}

#[test]
fn dead_record_holds_its_key_until_it_may_have_been_removed() {
    let violation = |removable_from, may_compact| {
        let dead = Fixture { removable_from, may_compact, ..Fixture::ordered() }
            .stored(150, Dead(1, DeadCause::Rejected));
        Fixture::successor().delivered(1, 200, 1).violation_after(&dead)
    };
    assert_eq!(violation(205, true), None);
    assert_eq!(violation(205, false), Some("QUEUE-ORDER"));
    assert_eq!(violation(206, true), Some("QUEUE-ORDER"));
}

#[test]
fn reset_makes_a_key_start_again() {
    let earlier = Fixture::ordered().accepted().stored(25, Finished).reset(100, Available(0), false);
    assert_eq!(Fixture::successor().delivered(1, 98, 1).violation_after(&earlier), None);
    assert_eq!(Fixture::successor().delivered(1, 101, 1).violation_after(&earlier), Some("QUEUE-ORDER"));
}

#[test]
fn ordered_lock_ends_early_only_by_a_reset_or_a_leave() {
    assert_eq!(Fixture::ordered().delivered(1, 50, 1).violation(), Some("QUEUE-LOCK"));
    assert_eq!(Fixture::ordered().delivered(0, 50, 1).violation(), Some("QUEUE-LOCK"));
    assert_eq!(Fixture::ordered().delivered(1, 150, 1).violation(), None);
    assert_eq!(Fixture { doubts: [40, NEVER], ..Fixture::ordered() }.delivered(1, 50, 1).violation(), None);
    let reset = |at| Fixture::ordered().reset(at, Available(0), false).delivered(1, 50, 1);
    assert_eq!(reset(40).violation(), None);
    assert_eq!(reset(60).violation(), Some("QUEUE-LOCK"));
}

#[test]
fn only_timely_and_confirmed_renewals_extend_an_ordered_lock() {
    let renewed_twice = |answer| {
        let once = Fixture::ordered().sent(90, Action::Renew, Answer::ConfirmedAt(95));
        once.sent(180, Action::Renew, answer).delivered(1, 250, 1)
    };
    assert_eq!(renewed_twice(Answer::ConfirmedAt(185)).violation(), Some("QUEUE-LOCK"));
    for answer in [Answer::ConfirmedAt(195), Answer::Unknown, Answer::Refused] {
        assert_eq!(renewed_twice(answer).violation(), None, "{answer:?}");
    }
}

#[test]
fn unanswered_release_may_end_the_next_lock_of_its_member() {
    let again = |answer| {
        let released = Fixture::ordered().sent(20, Action::Release, answer).stored(25, Available(1));
        released.delivered(0, 200, 2).stored(210, Available(2)).delivered(1, 220, 3)
    };
    assert_eq!(again(Answer::Unknown).violation(), None);
    assert_eq!(again(Answer::ConfirmedAt(30)).violation(), Some("QUEUE-LOCK"));
}

#[test]
fn lock_holds_its_key_although_its_record_is_gone() {
    let earlier = Fixture::ordered().locked(12, 120).stored(30, Expired);
    let violation = |later: Fixture| later.violation_after(&earlier);
    assert_eq!(violation(Fixture::successor().locked(119, NEVER)), Some("QUEUE-KEY"));
    assert_eq!(violation(Fixture::successor().locked(120, NEVER)), None);
    assert_eq!(violation(Fixture::successor().delivered(1, 50, 1)), Some("QUEUE-KEY"));
    assert_eq!(violation(Fixture::successor().delivered(1, 150, 1)), None);
}

#[test]
fn slow_response_is_no_second_holder_of_a_key() {
    let mut earlier = Fixture::ordered().stored(30, Expired);
    earlier.story.deliveries[0].received_at = 160;
    assert_eq!(Fixture::successor().delivered(1, 150, 1).violation_after(&earlier), None);
}

#[test]
fn job_that_has_waited_in_a_buffer_must_not_meet_another_of_its_key() {
    let repeated = |seen_at| Fixture::ordered().seen(seen_at).stored(120, Available(1)).delivered(1, 150, 2);
    assert_eq!(repeated(15).seen(155).violation(), None);
    assert_eq!(repeated(140).seen(155).violation(), Some("QUEUE-JOB"));
    let later = || Fixture::successor().delivered(1, 200, 1).seen(205);
    let earlier = |seen_at| Fixture::ordered().seen(seen_at).stored(180, Finished);
    assert_eq!(later().violation_after(&earlier(15)), None);
    assert_eq!(later().violation_after(&earlier(400)), Some("QUEUE-JOB"));
}

#[test]
fn finished_record_returns_only_on_request_and_must_then_run_again() {
    let finished = || Fixture::new().accepted().stored(25, Finished);
    let returned = || finished().redelivered(40, Outcome::Sent).stored(45, Available(0));
    assert_eq!(returned().delivered(1, 60, 1).violation(), None);
    assert_eq!(returned().stored(70, Finished).violation(), Some("QUEUE-LOST"));
    let accepted_again = returned().sent(60, Action::Accept, Answer::Unknown).stored(70, Finished);
    for broken in [
        finished().stored(45, Available(0)),
        finished().redelivered(40, Outcome::Sent),
        finished().redelivered(40, Outcome::Removed),
        accepted_again.redelivered(80, Outcome::Sent).stored(85, Available(0)),
    ] {
        assert_eq!(broken.violation(), Some("QUEUE-REDELIVERY"));
    }
}

#[test]
fn record_waits_for_its_time() {
    let violation = |due| Fixture { due, ..Fixture::new() }.violation();
    assert_eq!(violation(Due::At(15)), None);
    assert_eq!(violation(Due::At(16)), Some("QUEUE-EARLY"));
    assert_eq!(violation(Due::Never(DeadCause::MalformedTime)), Some("QUEUE-EARLY"));
    let dead = |due| Fixture { due, ..Fixture::undelivered() }.stored(20, Dead(0, DeadCause::MalformedTime));
    assert_eq!(dead(Due::Never(DeadCause::MalformedTime)).violation(), None);
    assert_eq!(dead(Due::At(0)).violation(), Some("QUEUE-COUNT"));
}

#[test]
fn ordered_group_backs_off_and_keeps_a_record_at_its_limit() {
    let rules = Rules {
        backoff_min: 200,
        keeps_exhausted: true,
        is_ordered: true,
        limit_min: 2,
        limit_max: 2,
        ..RULES
    };
    let released = || Fixture { rules, ..Fixture::new() }.stored(120, Available(1));
    assert_eq!(released().delivered(1, 150, 2).violation(), Some("QUEUE-BACKOFF"));
    let retried = || released().delivered(1, 250, 2);
    assert_eq!(retried().stored(360, Available(2)).delivered(1, 600, 2).violation(), None);
    assert_eq!(retried().stored(360, Dead(2, DeadCause::DeliveryLimit)).violation(), Some("QUEUE-COUNT"));
}

#[test]
fn only_a_dead_record_may_keep_its_key_waiting() {
    let dead = Dead(1, DeadCause::Rejected);
    assert_eq!(first_free(&[Finished, Expired, Available(0), dead]), Some(2));
    assert_eq!(first_free(&[State::NoRow]), Some(0));
    assert_eq!(first_free(&[Finished, dead, Available(0)]), None);
    assert_eq!(first_free(&[Finished]), None);
}
