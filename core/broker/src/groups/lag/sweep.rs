//! Periodically measures every consumer group that this node coordinates.
//!
//! A *survey* scans the groups of the vnodes that this node leads, a few per step, and keeps their progress current.
//! The most [urgent](Urgency), and then those with the largest backlog, are measured in full and reported by name. The
//! rest are summed. The cost is independent of how often metrics and lists are read.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use peer::message::group::GroupKey;
use types::collections::{SortedMap, SortedSet};
use types::{GroupName, Instant, TopicId, VnodeId};
use wire::response::{GroupLag, GroupProgress, GroupState};

use super::{LagTracker, coordinates};
use crate::context::Context;
use crate::groups::Deps;
use crate::groups::coordinator::Coordinator;
use crate::runtime::scan::{Scan, Visit};
use crate::runtime::tags::groups::{Assessment, GroupsTimer, LagRequester};

/// Maximum number of groups scanned per step.
const GROUPS_PER_STEP: usize = 64;
/// A step also ends once it has covered this many ranges. It always scans at least one group.
const RANGES_PER_STEP: usize = 2_000;
/// A forecast looks at segments, of which this many cost as much as a range.
const SEGMENTS_PER_RANGE: usize = 8;
/// How long a group that no survey finds is tracked, for those who ask about it repeatedly.
const UNLISTED_TTL: Duration = Duration::from_secs(300);
const STEP_INTERVAL: Duration = Duration::from_millis(5);

/// The result of the last sweep.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupLags {
    /// The most urgent groups and then those with the most unread records, up to the configured limit.
    pub groups: Vec<LaggingGroup>,
    /// The number of other groups, and an upper bound on their total lag.
    pub others: (usize, u64),
    /// The number of groups in each state, named or not.
    pub states: SortedMap<GroupState, usize>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LaggingGroup {
    pub topic: String,
    /// The group's name, lossily decoded as UTF-8.
    pub group: String,
    /// Totals only, without per-range detail.
    pub lag: GroupLag,
    pub progress: GroupProgress,
    /// The records that wait for their time, which are no part of the lag. `None` unless the group has a delay.
    pub delayed: Option<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Sweep {
    scan: Scan<(VnodeId, (TopicId, GroupName))>,
    /// Whether the scan has finished, and the top groups are being measured one by one.
    is_measuring: bool,
    started_at: Instant,
    /// The ticket for the high watermarks of the survey's current step.
    pub(super) watermark_round: Option<u64>,
    /// The survey's measurements in progress.
    pending: usize,
    top: SortedSet<(Urgency, u64, GroupKey)>,
    results: GroupLags,
}

/// A group's claim to be reported by name, from the weakest to the strongest. The alerts and `doctor` see only the
/// named groups, so abandoned ones must not displace one that is about to lose records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    Healthy,
    Idle,
    Trouble(GroupState),
    /// The first loss is less than a day away.
    NearLoss {
        headroom_ms: Reverse<u64>,
    },
    LostRecords,
}

impl Urgency {
    fn of(progress: &GroupProgress, has_members: bool) -> Self {
        match progress.headroom.ms() {
            _ if progress.state == GroupState::LostRecords => Self::LostRecords,
            Some(ms) if progress.headroom.is_short() => Self::NearLoss { headroom_ms: Reverse(ms) },
            _ if !has_members && progress.is_idle(Some(0)) => Self::Idle,
            _ if progress.state.is_trouble() => Self::Trouble(progress.state),
            _ => Self::Healthy,
        }
    }
}

impl LagTracker {
    pub(crate) fn tick_lag_sweep(&mut self, deps: &mut Deps<'_>, coordinator: &Coordinator) {
        if !deps.ctx.rt.is_serving() || self.sweep.pending > 0 {
            return;
        }
        if self.sweep.is_measuring {
            return self.measure_next_lagging_group(deps, coordinator);
        }
        let mut keys = self.next_groups(deps.ctx);
        if self.sweep.is_measuring {
            // The scan misses groups that have members but have never committed.
            let has_no_commit =
                |key: &GroupKey| deps.ctx.positions.committed(&deps.ctx.meta, key) == Some(&[]);
            keys.extend(coordinator.with_members().filter(has_no_commit).take(GROUPS_PER_STEP));
        }
        // Ends that are older than the positions would understate the lag, so each step gets its own.
        (self.sweep.watermark_round, self.sweep.pending) = (Some(deps.reader.next_ticket()), keys.len());
        if keys.is_empty() {
            deps.ctx.rt.after(STEP_INTERVAL, GroupsTimer::LagSweep);
        }
        for key in keys {
            self.measure_lag(deps, coordinator, key, LagRequester::Survey, None)
                .expect("only queries are limited");
        }
    }

    /// The groups of the survey's next step.
    fn next_groups(&mut self, ctx: &Context) -> Vec<GroupKey> {
        if self.sweep.watermark_round.is_none() {
            self.sweep.started_at = ctx.rt.now;
        }
        let groups_after = |after| {
            ctx.meta.rows_after(
                after,
                |vnode| ctx.raft.leads(vnode),
                |state, after| {
                    // One more than a step can visit, so that it never runs on into the next vnode too early.
                    let groups = state.groups_after(after.as_ref()).take(GROUPS_PER_STEP + 1);
                    groups.map(|(topic, group)| ((topic, group.clone()), ())).collect::<Vec<_>>().into_iter()
                },
            )
        };
        let mut keys = Vec::new();
        let mut budget = RANGES_PER_STEP;
        self.sweep.is_measuring =
            self.sweep.scan.step(&mut budget, groups_after, |(_, (topic, group)), ()| {
                let Ok(live) = ctx.meta.resolve(topic) else {
                    return Visit::Cost(RANGES_PER_STEP.div_ceil(GROUPS_PER_STEP));
                };
                let cost = live.ranges().count() + live.vnode().topic_totals(topic).0 / SEGMENTS_PER_RANGE;
                keys.push(GroupKey { topic, group });
                Visit::Cost(cost.max(RANGES_PER_STEP.div_ceil(GROUPS_PER_STEP)))
            });
        keys
    }

    pub(super) fn on_group_surveyed(
        &mut self,
        ctx: &mut Context,
        key: GroupKey,
        progress: &GroupProgress,
        has_native_members: bool,
    ) {
        let has_kafka_members =
            self.tracked.get(&key).is_some_and(|tracked| !tracked.kafka_owners.is_empty());
        let urgency = Urgency::of(progress, has_native_members || has_kafka_members);
        let Sweep { top, results, .. } = &mut self.sweep;
        *results.states.entry(progress.state).or_default() += 1;
        top.insert((urgency, progress.lag, key));
        if top.len() > ctx.rt.config.lag.groups_max
            && let Some((_, smallest, _)) = top.pop_first()
        {
            results.others = (results.others.0 + 1, results.others.1.saturating_add(smallest));
        }
        self.continue_survey(ctx);
    }

    /// Notes that one of the survey's measurements has ended.
    pub(super) fn continue_survey(&mut self, ctx: &mut Context) {
        self.sweep.pending -= 1;
        if self.sweep.pending == 0 {
            ctx.rt.after(STEP_INTERVAL, GroupsTimer::LagSweep);
        }
    }

    fn measure_next_lagging_group(&mut self, deps: &mut Deps<'_>, coordinator: &Coordinator) {
        while let Some((.., key)) = self.sweep.top.pop_last() {
            if deps.ctx.meta.resolve(key.topic).is_err() || !deps.ctx.meta.holds_positions(key.topic) {
                continue;
            }
            if self.measure_lag(deps, coordinator, key, LagRequester::Sweep, None).is_ok() {
                return;
            }
        }
        let Sweep { results, started_at, .. } = std::mem::take(&mut self.sweep);
        self.tracked
            .retain(|key, at| coordinates(deps.ctx, key.topic) && at.plus(UNLISTED_TTL) >= started_at);
        self.charts.expire(deps.ctx.rt.wall, deps.ctx.rt.config.lag.interval);
        self.published = Arc::new(results);
        deps.ctx.rt.after(deps.ctx.rt.config.lag.interval, GroupsTimer::LagSweep);
    }

    pub(super) fn on_sweep_lag_measured(
        &mut self,
        ctx: &mut Context,
        key: &GroupKey,
        lag: GroupLag,
        Assessment { mut progress, stuck_for, .. }: Assessment,
    ) {
        progress.stalled_ms = progress.stalled_ms.or(stuck_for.map(|time| time.as_millis() as u64));
        let has_delay = ctx.meta.share_config(&key.group).delay.is_some();
        let delayed = has_delay.then(|| ctx.positions.delayed(key).values().sum());
        let group = types::name::escape(key.group.as_bytes());
        let lag = GroupLag { ranges: Vec::new(), ..lag };
        let topic = ctx.meta.topic_display_name(key.topic);
        self.sweep.results.groups.push(LaggingGroup { topic, group, lag, progress, delayed });
        ctx.rt.timers.set(GroupsTimer::LagSweep, ctx.rt.now);
    }
}
