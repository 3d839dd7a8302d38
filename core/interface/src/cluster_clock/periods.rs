//! The stretches between the steps of the cluster time, and how wrong the timestamps of each are.
//!
//! The present time counts as right, so a period's error is the sum of the steps since, in both directions.
//!
//! Invariant: merging and adopting only widen a period. That can move a seek to older records or delay expiry, but
//! never the opposite, whatever a peer sends. Adopting a period twice changes nothing.

use peer::message::{CLOCK_PERIODS_MAX, ClockPeriod};
use types::WallTime;

use super::{FUTURE_MS, TOLERANCE_MS};

/// How much too early the period's timestamps may be, if by more than clocks that agree can differ.
pub(super) fn slow_by_ms(period: &ClockPeriod) -> Option<u64> {
    u64::try_from(period.behind_ms).ok().filter(|ms| *ms > TOLERANCE_MS)
}

/// Append times can run a minute ahead of the clock, and the time that a stopped process saved can be that old.
pub(super) fn latest_date(period: &ClockPeriod) -> WallTime {
    WallTime(period.last.0.saturating_add(FUTURE_MS))
}

/// Ends the period that began at `first` with a step.
pub(super) fn end(periods: &mut Vec<ClockPeriod>, first: WallTime, from: WallTime, to: WallTime) {
    let size_ms = i64::try_from(to.0.abs_diff(from.0)).unwrap_or(i64::MAX);
    let step_ms = if to > from { size_ms } else { -size_ms };
    for period in periods.iter_mut() {
        // A step back may undo a forward step that nobody saw, which leaves the earlier errors as they are.
        let unseen_ms = from.0.saturating_sub(to.0).min(period.unmeasured_ms);
        let shift_ms = step_ms.saturating_add_unsigned(unseen_ms);
        period.unmeasured_ms -= unseen_ms;
        period.behind_ms = period.behind_ms.saturating_add(shift_ms);
        period.ended_at = WallTime(period.ended_at.0.saturating_add_signed(shift_ms)).min(to);
    }
    insert(periods, ClockPeriod { first, last: from, ended_at: to, behind_ms: step_ms, unmeasured_ms: 0 });
}

/// Adds a peer's period. Returns whether it was news.
pub(super) fn adopt(periods: &mut Vec<ClockPeriod>, period: ClockPeriod, now: WallTime) -> bool {
    // An end in the future was judged by another time than ours.
    let is_plausible = period.ended_at.0 <= now.0.saturating_add(TOLERANCE_MS);
    if !is_plausible || periods.iter().any(|own| covers(own, &period, 0)) {
        return false;
    }
    // Each node measures the same step a little differently.
    let merged = periods
        .extract_if(.., |own| covers(own, &period, TOLERANCE_MS) || covers(&period, own, TOLERANCE_MS))
        .fold(period, hull);
    insert(periods, merged);
    true
}

fn insert(periods: &mut Vec<ClockPeriod>, period: ClockPeriod) {
    periods.push(period);
    periods.sort_by_key(|it| it.ended_at);
    if periods.len() > CLOCK_PERIODS_MAX {
        let oldest = periods.remove(0);
        periods[0] = hull(oldest, periods[0]);
    }
}

fn covers(outer: &ClockPeriod, inner: &ClockPeriod, slack_ms: u64) -> bool {
    outer.first.0 <= inner.first.0.saturating_add(slack_ms)
        && inner.last.0 <= outer.last.0.saturating_add(slack_ms)
        && inner.ended_at.0 <= outer.ended_at.0.saturating_add(slack_ms)
        && inner.behind_ms <= outer.behind_ms.saturating_add_unsigned(slack_ms)
}

fn hull(a: ClockPeriod, b: ClockPeriod) -> ClockPeriod {
    ClockPeriod {
        first: a.first.min(b.first),
        last: a.last.max(b.last),
        ended_at: a.ended_at.max(b.ended_at),
        behind_ms: a.behind_ms.max(b.behind_ms),
        unmeasured_ms: a.unmeasured_ms.max(b.unmeasured_ms),
    }
}
