//! Each rule refuses a story that breaks it, and accepts the nearest legal one.

use super::State::{Available, Dead, Finished};
use super::*;

const RULES: Rules = Rules {
    lock_min: 100,
    limit_min: 3,
    limit_max: 3,
    may_discard: false,
    starts_at_end: false,
    sees_every_delivery: false,
};
const NEVER: u64 = u64::MAX;

struct Fixture {
    story: Story,
    rules: Rules,
    removable_from: u64,
    doubts: [u64; 2],
    letters: Letters,
}

impl Fixture {
    /// A record that session 0 has asked for at time 10.
    fn new() -> Self {
        let it = Self {
            story: Story::default(),
            rules: RULES,
            removable_from: NEVER,
            doubts: [NEVER; 2],
            letters: Letters::new(),
        };
        it.stored(1, Available(0)).delivered(0, 10, 1)
    }

    fn stored(mut self, at: u64, state: State) -> Self {
        let last = self.story.points.last().copied().unwrap_or_default();
        self.story.add_point(Point { at, state, ..last });
        self
    }

    fn reset(mut self, at: u64, state: State, is_below_chosen_start: bool) -> Self {
        let epoch = ResetEpoch(at);
        self.story.add_point(Point { at, epoch, state, is_below_chosen_start, ..Point::default() });
        self
    }

    fn delivered(mut self, session: usize, asked_at: u64, count: u16) -> Self {
        let received_at = asked_at + 5;
        self.story.deliveries.push(Delivery {
            session,
            asked_at,
            received_at,
            count,
            may_precede_reset: false,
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

    fn violation(mut self) -> Option<&'static str> {
        let case = Case {
            story: &self.story,
            rules: self.rules,
            sent_at: 5,
            removable_from: self.removable_from,
            doubts: &self.doubts,
        };
        case.check(&mut self.letters).err().map(|violation| violation.invariant)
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
