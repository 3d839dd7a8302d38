//! Turns a measurement of a group into its reported progress, and keeps that for every coordinated group.

use std::time::Duration;

use peer::message::group::GroupKey;
use types::collections::{SortedMap, SortedSet};
use types::{Instant, RangeSeq, ResetEpoch, WallTime, limits};
use wire::response::{GroupLag, GroupProgress, GroupState, Headroom, KafkaMember};

use super::progress::{History, Movement, Observation, Owner, Unread, scale};
use super::stuck::{Stuck, Watch};
use crate::context::Context;
use crate::groups::kafka::forecast_expiry;
use crate::kafka::ledgers::OVERDUE_AFTER;
use crate::runtime::tags::groups::Assessment;

/// Ranges that a [`GroupProgress`] names.
const RANGES_NAMED_MAX: usize = 64;
/// What a group costs beyond its ranges, in the unit of [`limits::LAG_TRACKED_RANGES_MAX`].
const GROUP_COST: usize = 4;

/// The groups that this node coordinates.
#[derive(Debug, Default)]
pub(super) struct TrackedGroups {
    groups: SortedMap<GroupKey, Tracked>,
    cost: usize,
}

#[derive(Debug)]
pub(super) struct Tracked {
    history: History,
    pub(super) watch: Watch,
    reset: ResetEpoch,
    /// The topic's reset epoch at the last observation.
    pub(super) epoch: ResetEpoch,
    cost: usize,
    pub(super) latest: Assessment,
    /// The stored size of a record in the last batch that was read.
    pub(super) record_bytes: Option<u64>,
    /// What the Kafka coordinator last said of its members' ranges.
    pub(super) kafka_owners: SortedMap<RangeSeq, Owner>,
    /// Whether the group then had members of both protocols.
    pub(super) is_mixed: bool,
    /// Since when it had then been without members. `None` if it had some, or if its lag is not at risk.
    pub(super) empty_since: Option<WallTime>,
}

impl TrackedGroups {
    pub(super) fn get(&self, key: &GroupKey) -> Option<&Tracked> {
        self.groups.get(key)
    }

    /// The group's entry, with room for `seen`. `None` if the limit is reached or `seen` was overtaken.
    pub(super) fn admit(
        &mut self,
        ctx: &Context,
        key: &GroupKey,
        seen: &Observation,
    ) -> Option<&mut Tracked> {
        let reset = seen.last_reset;
        let cost = GROUP_COST + seen.ranges.len();
        let old = self.groups.get(key);
        if old.is_some_and(|old| old.history.observed_at() > Some(seen.at)) {
            return None;
        }
        let old = self.groups.remove(key);
        self.cost -= old.as_ref().map_or(0, |old| old.cost);
        if self.cost + cost > limits::LAG_TRACKED_RANGES_MAX {
            return None;
        }
        self.cost += cost;
        let new = || {
            let history = History::new(ctx.rt.config.lag.stall_after);
            Tracked {
                history,
                watch: Watch::default(),
                reset,
                epoch: seen.epoch,
                cost,
                latest: Assessment::default(),
                record_bytes: None,
                kafka_owners: SortedMap::new(),
                is_mixed: false,
                empty_since: None,
            }
        };
        let tracked = old.filter(|old| old.reset == reset).unwrap_or_else(new);
        Some(self.groups.entry(key.clone()).or_insert(Tracked { cost, epoch: seen.epoch, ..tracked }))
    }

    pub(super) fn set_kafka_owners(&mut self, key: &GroupKey, members: &[KafkaMember]) {
        let Some(tracked) = self.groups.get_mut(key) else { return };
        let ranges = members.iter().enumerate().flat_map(|(index, member)| {
            let owner = Owner { index, blocked_for: None, may_be_working: true };
            member.ranges.iter().map(move |range| (RangeSeq(*range), owner))
        });
        tracked.kafka_owners = ranges.collect();
    }

    pub(super) fn set_mixed(&mut self, key: &GroupKey, is_mixed: bool) {
        if let Some(tracked) = self.groups.get_mut(key) {
            tracked.is_mixed = is_mixed;
            tracked.latest.decide_state(is_mixed);
        }
    }

    pub(super) fn set_empty_since(&mut self, ctx: &Context, key: &GroupKey, empty_since: Option<WallTime>) {
        if let Some(tracked) = self.groups.get_mut(key) {
            tracked.empty_since = empty_since;
            forecast_expiry(ctx, key, empty_since, &mut tracked.latest.progress);
        }
    }

    /// Keeps the groups for which `keeps` is true, given the time of their last observation.
    pub(super) fn retain(&mut self, keeps: impl Fn(&GroupKey, Instant) -> bool) {
        self.groups.retain(|key, tracked| tracked.history.observed_at().is_some_and(|at| keeps(key, at)));
        self.cost = self.groups.values().map(|tracked| tracked.cost).sum();
    }
}

impl Tracked {
    pub(super) fn observe(&mut self, seen: &Observation) -> Movement {
        self.history.observe(seen)
    }

    pub(super) fn needs_owners(&self) -> bool {
        self.history.needs_owners()
    }
}

impl Assessment {
    /// Decides the state that lists, metrics and `explain` report. Members of both protocols overwrite each other's
    /// commits, which then show no progress.
    pub(in crate::groups) fn decide_state(&mut self, is_mixed: bool) {
        self.progress.state = if self.progress.lost_records > 0 {
            GroupState::LostRecords
        } else if is_mixed {
            GroupState::Stalled
        } else {
            self.movement
        };
    }

    /// A share group with a stuck part is stalled, however the rest of it moves.
    pub(super) fn add_stuck(&mut self, Stuck { mut ranges, failing_for, needs_operator, age }: Stuck) {
        if ranges.is_empty() {
            return;
        }
        self.stuck_for = Some(age);
        self.is_only_stuck = self.movement != GroupState::Stalled;
        if !self.is_only_stuck {
            ranges.extend(self.progress.ranges.iter().copied());
        }
        self.movement = GroupState::Stalled;
        self.progress.ranges = ranges.into_iter().take(RANGES_NAMED_MAX).collect();
        self.progress.catch_up_ms = None;
        // With such a time, a group without members counts as idle.
        let failing_ms = failing_for.map(|time| time.as_millis() as u64);
        self.progress.stalled_ms = self.progress.stalled_ms.max(failing_ms).filter(|_| !needs_operator);
    }

    /// `lag` has the forecasts for this `movement`. A position beyond the end makes no progress, whatever the lag.
    pub(super) fn new(
        seen: &Observation,
        movement: &Movement,
        lag: &GroupLag,
        past_end: Option<RangeSeq>,
        stall_after: Duration,
    ) -> Self {
        let mut ranges: SortedSet<u64> = movement.troubled.keys().map(|range| range.0).collect();
        let time_to_read = |rate: u64| (rate > 0).then(|| scale(lag.records, 1_000_000, rate));
        let is_far_behind = movement
            .commit_rate
            .and_then(time_to_read)
            .is_some_and(|ms| u128::from(ms) > stall_after.as_millis());
        // What a silent primary last said of a transaction may be long out of date.
        let blocked =
            || seen.held_up.iter().filter(|(_, age)| **age >= stall_after && seen.appended.is_some());
        let blocked_for = blocked().map(|(_, age)| *age).max();
        let withheld_for =
            seen.held_up.values().copied().max().filter(|_| movement.state == GroupState::CaughtUp);
        let state = match (movement.state, past_end) {
            (_, Some(range)) => {
                ranges = [range.0].into();
                GroupState::Stalled
            }
            (state, _) if state < GroupState::Blocked && blocked_for.is_some() => {
                ranges = blocked().map(|(range, _)| range.0).collect();
                GroupState::Blocked
            }
            // It is too early to tell whether the transaction blocks the group, and to raise an alarm.
            (GroupState::CaughtUp, _) if withheld_for >= Some(OVERDUE_AFTER) => GroupState::Unknown,
            // Behind a busy transactional producer, this is the usual state.
            (GroupState::CaughtUp, _) if withheld_for.is_some() => GroupState::Progressing,
            // Retention is faster than the group drains its backlog.
            (GroupState::Progressing, _) if is_far_behind && lag.retention_headroom_ms.is_some() => {
                ranges.extend(lag.ranges.iter().filter_map(|it| it.retention_headroom_ms.map(|_| it.range)));
                GroupState::FallingBehind
            }
            (state, _) => state,
        };
        let surplus =
            movement.commit_rate.zip(movement.append_rate).and_then(|(out, into)| out.checked_sub(into));
        let is_healthy = matches!(state, GroupState::Progressing | GroupState::CaughtUp);
        let progress = GroupProgress {
            state,
            lag: lag.records,
            lag_exact: lag.exact,
            append_rate: movement.append_rate,
            commit_rate: movement.commit_rate,
            catch_up_ms: surplus.filter(|_| state == GroupState::Progressing).and_then(time_to_read),
            headroom: Headroom::new(lag.retention_headroom_ms.filter(|_| !is_healthy), None),
            stalled_ms: movement
                .stalled_for
                .filter(|_| past_end.is_none())
                .map(|time| time.as_millis() as u64),
            lost_records: seen.lost_records,
            ranges: ranges.into_iter().take(RANGES_NAMED_MAX).collect(),
            withheld: seen.withheld,
            blocked_ms: blocked_for.map(|time| time.as_millis() as u64),
        };
        let has = |unread| seen.ranges.values().any(|range| range.unread == unread);
        Self {
            progress,
            movement: state,
            grace_left: movement.grace_left,
            withheld_for,
            is_only_stuck: false,
            stuck_for: None,
            awaits_first_commit: has(Unread::IfAppended) && !has(Unread::Yes),
        }
    }
}
