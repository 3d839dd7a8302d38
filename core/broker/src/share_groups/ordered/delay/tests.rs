//! When a record is due, by right and wrong clocks, and when it never is.

use metadata::vnode::Runs;

use super::*;
use crate::cluster_clock::{History, Margins, Step};
use crate::payload::RecordKey;

const NOW: u64 = 1_800_000_000_000;
const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;

fn timing(after_append_ms: u64) -> Timing {
    let delay = Delay { after_append_ms, header: Some("at".into()) };
    Timing { delay, is_ordered: false, kept_ms: 24 * HOUR, periods: Vec::new(), was_confirmed: true }
}

fn confirmed() -> ClockStatus {
    ClockStatus { is_confirmed: true, was_confirmed: true, ..ClockStatus::default() }
}

fn at_minute(minutes: u64) -> Instant {
    Instant(0).plus(Duration::from_millis(minutes * MINUTE))
}

/// How long the record at offset 0 waits, an hour after the monotonic clock has started.
fn wait_ms(
    timing: &Timing,
    status: &ClockStatus,
    arrivals: &Arrivals,
    appended_at: u64,
    requested: Option<u64>,
) -> Result<u64, DeadCause> {
    let time = RecordTime { appended_at: WallTime(appended_at), requested: requested.map(WallTime) };
    let keys =
        Keys { start: 0, end: 1, records: vec![RecordKey { offset: 0, hash: None }], times: vec![time] };
    let clock = Clock { now: at_minute(60), wall: WallTime(NOW), status: Some(status) };
    let schedule = timing.schedule(&keys, SharePartition { start: 0, runs: Runs::none() }, arrivals, clock);
    if let Some(Run { state: RunState::Dead { cause, .. }, .. }) = schedule.dead.first() {
        return Err(*cause);
    }
    Ok(schedule.times.get(&0).map_or(0, |due| due.0 - clock.reached().0))
}

#[test]
fn record_waits_for_the_later_of_its_two_times_unless_it_would_not_last() {
    for (delay, appended_at, requested, expected) in [
        (0, NOW, Some(0), Ok(0)),
        (0, NOW, Some(NOW + MINUTE), Ok(MINUTE)),
        (HOUR, NOW - MINUTE, Some(NOW + MINUTE), Ok(59 * MINUTE)),
        (MINUTE, NOW, Some(NOW + HOUR), Ok(HOUR)),
        (HOUR, NOW, None, Err(DeadCause::MalformedTime)),
        (0, NOW, Some(NOW + 24 * HOUR), Ok(24 * HOUR)),
        (0, NOW - 1, Some(NOW + 24 * HOUR), Err(DeadCause::TimeTooLate)),
        (0, NOW, Some(u64::MAX), Err(DeadCause::TimeTooLate)),
        (25 * HOUR, NOW, Some(0), Ok(25 * HOUR)),
        (25 * HOUR, NOW - 26 * HOUR, Some(NOW - 1), Ok(0)),
    ] {
        let found = wait_ms(&timing(delay), &confirmed(), &Arrivals::default(), appended_at, requested);
        assert_eq!(found, expected, "{delay}, {appended_at}, {requested:?}");
    }
}

#[test]
fn wrong_clock_makes_no_record_early() {
    let wait = |delay, status, appended_at, requested| {
        wait_ms(&timing(delay), &status, &Arrivals::default(), appended_at, Some(requested)).ok()
    };
    let ahead = ClockStatus { margins: Margins { lead_ms: 3000, lag_ms: 0 }, ..confirmed() };
    assert_eq!(wait(0, ahead, NOW, NOW), Some(3000));
    let slow_primary = ClockStatus { margins: Margins { lead_ms: 0, lag_ms: 4000 }, ..confirmed() };
    assert_eq!(wait(2000, slow_primary, NOW - 4000, 0), Some(2000));
    // All clocks were an hour behind until a minute ago.
    let history =
        History { steps: vec![Step { to: WallTime(NOW - MINUTE), by_ms: HOUR }], ..History::default() };
    assert_eq!(wait(HOUR, ClockStatus { history, ..confirmed() }, NOW - HOUR - MINUTE, 0), Some(59 * MINUTE));
    assert!(wait(0, ClockStatus::default(), NOW, NOW - HOUR) > Some(HOUR));
    assert_eq!(wait(0, ClockStatus::default(), NOW, 0), Some(0));
}

#[test]
fn record_that_is_dated_in_the_future_waits_from_when_it_was_first_seen() {
    let mut arrivals = Arrivals::default();
    arrivals.note(1, at_minute(10), Duration::from_millis(HOUR));
    assert_eq!(wait_ms(&timing(HOUR), &confirmed(), &arrivals, NOW + 1000 * HOUR, Some(0)), Ok(10 * MINUTE));
}

#[test]
fn few_marks_tell_which_records_are_younger_than_the_delay() {
    let delay = Duration::from_millis(640 * MINUTE);
    let mut arrivals = Arrivals::default();
    for minute in 0..=5000 {
        arrivals.note(minute, at_minute(minute), delay);
    }
    assert_eq!(arrivals.first_within(delay, at_minute(5000)), 4370);
    assert_eq!(arrivals.first_within(delay, at_minute(6000)), 5000);
    assert_eq!(arrivals.marks.len(), 65);
    assert!(arrivals.age_of(0, at_minute(5000)) >= delay);
}
