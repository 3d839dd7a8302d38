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
            memory_locks: None,
            step: Step {
                now: Instant(0).plus(self.seconds * SECOND),
                reached: WallTime(u64::from(self.seconds) * 1000),
                rules,
                ticket: Ticket(1),
            },
        }
    }
}

/// A letter is a key, `.` a record without one, and a space a hole.
fn keys(start: u64, text: &str) -> Keys {
    let records = (start..).zip(text.bytes()).filter(|(_, letter)| *letter != b' ');
    let records =
        records.map(|(offset, letter)| RecordKey { offset, hash: (letter != b'.').then_some(letter.into()) });
    Keys { start, end: start + text.len() as u64, records: records.collect(), times: Vec::new() }
}

fn read(text: &str, fixture: &Fixture) -> Lookahead {
    read_with_times(text, &[], fixture)
}

/// `times` has offsets, each with the second at which it is due.
fn read_with_times(text: &str, times: &[(u64, u64)], fixture: &Fixture) -> Lookahead {
    let times = times.iter().map(|(offset, second)| (*offset, WallTime(second * 1000))).collect();
    let mut lookahead = Lookahead::default();
    assert!(lookahead.admit(&keys(0, text), &Schedule { times, ..Schedule::default() }, &fixture.state()));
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
    assert!(!lookahead.admit(&keys(3, "c"), &Schedule::default(), &fixture.state()));
    assert!(lookahead.admit(&keys(1, "bcc"), &Schedule::default(), &fixture.state()));
    assert_eq!(grant_all(&mut lookahead, &fixture), [0, 1, 2]);
}

#[test]
fn record_that_waits_for_its_time_holds_its_key() {
    let mut fixture = Fixture::default();
    let mut lookahead = read_with_times("aab.b.a", &[(0, 20), (3, 10), (4, 30)], &fixture);
    assert_eq!([lookahead.delayed(), lookahead.waiting()], [4, 1]);
    assert_eq!(grant_all(&mut lookahead, &fixture), [2, 5]);
    for (seconds, expected, delayed) in [(9, &[][..], 4), (10, &[3], 3), (20, &[0], 0)] {
        fixture.seconds = seconds;
        lookahead.sweep(&fixture.state());
        assert_eq!(grant_all(&mut lookahead, &fixture), expected);
        assert_eq!(lookahead.delayed(), delayed);
    }
    fixture.start = 4;
    lookahead.sweep(&fixture.state());
    assert_eq!(grant_all(&mut lookahead, &fixture), [6]);
    assert_eq!(lookahead.first_time(), Some(WallTime(30_000)));
}

#[test]
fn waiting_record_that_expires_frees_its_key() {
    let mut lookahead = read_with_times("aa", &[(0, 20)], &Fixture::default());
    let later = Fixture::with(1, &[]);
    lookahead.sweep(&later.state());
    assert_eq!(grant_all(&mut lookahead, &later), [1]);
    assert_eq!(lookahead.delayed(), 0);
}

#[test]
fn records_that_are_given_back_are_read_again() {
    let fixture = Fixture::default();
    let mut lookahead = read_with_times("abacab", &[(0, 20)], &fixture);
    lookahead.truncate(3);
    assert_eq!([lookahead.delayed(), lookahead.waiting(), lookahead.ready()], [2, 0, 1]);
    assert_eq!(lookahead.next_to_read(fixture.state().stored), 3);
    assert!(lookahead.admit(&keys(3, "cab"), &Schedule::default(), &fixture.state()));
    assert_eq!(grant_all(&mut lookahead, &fixture), [1, 3]);
    assert_eq!([lookahead.delayed(), lookahead.waiting()], [3, 1]);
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
