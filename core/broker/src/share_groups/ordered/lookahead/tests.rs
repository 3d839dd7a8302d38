//! Which records of a partition are ready, and which offsets are holes.

use std::time::Duration;

use metadata::vnode::{DeadCause, Runs, ShareLocks};
use types::KeySpan;

use super::*;
use crate::payload::RecordKey;
use crate::share_groups::locks::{Rules, Ticket};

const SECOND: Duration = Duration::from_secs(1);
const DEAD: RunState = RunState::Dead { deliveries: 1, cause: DeadCause::Rejected };

/// A partition without locks.
#[derive(Default)]
struct Fixture {
    start: u64,
    runs: Runs,
    locks: ShareLocks,
    seconds: u32,
}

impl Fixture {
    fn with(start: u64, runs: &[(Range<u64>, RunState)]) -> Self {
        let runs =
            runs.iter().map(|(offsets, state)| Run { start: offsets.start, end: offsets.end, state: *state });
        Self { start, runs: runs.collect(), ..Self::default() }
    }

    fn state(&self) -> State<'_> {
        let rules = Rules {
            lock_duration: 30 * SECOND,
            delivery_limit: 5,
            backoff: 10 * SECOND,
            keeps_failed: false,
        };
        State {
            stored: SharePartition { start: self.start, runs: &self.runs },
            locks: self.locks.of(KeySpan::new(0, 16).unwrap()),
            step: Step { now: Instant(0).plus(self.seconds * SECOND), rules, ticket: Ticket(1) },
        }
    }
}

/// A letter is a key, `.` a record without one, and a space a hole.
fn keys(start: u64, text: &str) -> Keys {
    let records = (start..).zip(text.bytes()).filter(|(_, letter)| *letter != b' ');
    let records =
        records.map(|(offset, letter)| RecordKey { offset, hash: (letter != b'.').then_some(letter.into()) });
    Keys { start, end: start + text.len() as u64, records: records.collect() }
}

fn read(text: &str, fixture: &Fixture) -> Lookahead {
    let mut lookahead = Lookahead::default();
    assert!(lookahead.admit(&keys(0, text), &fixture.state()));
    lookahead
}

fn grant_all(lookahead: &mut Lookahead, fixture: &Fixture) -> Vec<u64> {
    let mut offsets = Vec::new();
    while let Some(record) = lookahead.first_ready(u64::MAX, &fixture.state()) {
        lookahead.begin_grant(record.offset);
        offsets.push(record.offset);
    }
    offsets
}

#[test]
fn only_the_first_unfinished_record_of_a_key_is_ready() {
    let fixture = Fixture::with(1, &[(2..3, RunState::Finished), (4..5, DEAD)]);
    let mut lookahead = read("aabbcca..", &fixture);
    assert_eq!(lookahead.waiting(), 2);
    assert_eq!(grant_all(&mut lookahead, &fixture), [1, 3, 7, 8]);

    let later = Fixture::with(3, &[(4..5, RunState::Finished)]);
    lookahead.end_grant(1, false, &later.state());
    lookahead.refresh_blocked(4..5, &later.state());
    assert_eq!(grant_all(&mut lookahead, &later), [5, 6]);
}

#[test]
fn ready_record_that_has_expired_gives_way_to_its_successor() {
    let mut lookahead = read("aaaba", &Fixture::default());
    assert_eq!(grant_all(&mut lookahead, &Fixture::with(4, &[])), [4]);
    assert_eq!(lookahead.len(), 1);
}

#[test]
fn keys_that_leave_a_gap_are_not_admitted() {
    let fixture = Fixture::default();
    let mut lookahead = read("ab", &fixture);
    assert!(!lookahead.admit(&keys(3, "c"), &fixture.state()));
    assert!(lookahead.admit(&keys(1, "bcc"), &fixture.state()));
    assert_eq!(grant_all(&mut lookahead, &fixture), [0, 1, 2]);
}

#[test]
fn each_delivery_has_one_backoff() {
    let mut fixture = Fixture::with(0, &[(0..1, RunState::Available { deliveries: 2 })]);
    let mut lookahead = read("aa", &fixture);
    for (seconds, expected) in [(19, &[][..]), (20, &[0])] {
        fixture.seconds = seconds;
        lookahead.sweep(&fixture.state());
        assert_eq!(grant_all(&mut lookahead, &fixture), expected);
    }
    // The record is returned without a delivery.
    lookahead.end_grant(0, false, &fixture.state());
    assert_eq!(lookahead.first_ready(1, &fixture.state()).unwrap().deliveries, 3);
}

#[test]
fn holes_leave_out_what_is_expired_finished_or_dead() {
    let runs = [(4..5, RunState::Finished), (5..6, RunState::Available { deliveries: 1 }), (8..9, DEAD)];
    let fixture = Fixture::with(1, &runs);
    let holes = holes_in(&keys(0, "  a    b  "), fixture.state().stored);
    assert_eq!(Vec::from_iter(holes.iter().map(|run| run.start..run.end)), [1..2, 3..4, 5..7, 9..10]);
}
