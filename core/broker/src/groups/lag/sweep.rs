//! Periodically finds the most lagging consumer groups, for metrics.
//!
//! Scans the groups of the vnodes that this node leads, a few per step. The groups with the largest backlog
//! are measured and reported by name, and the rest are summed. The cost is independent of the scrape rate,
//! and the memory use of the number of groups.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use peer::message::group::GroupKey;
use types::{GroupName, TopicId, VnodeId};
use wire::response::GroupLag;

use super::backlog::RangeBacklog;
use super::{LagTracker, backlog_of, committed_record_count, estimate_lag};
use crate::context::Context;
use crate::groups::Deps;
use crate::groups::coordinator::Coordinator;
use crate::read::Reader;
use crate::runtime::scan::{Scan, Visit};
use crate::runtime::tags::groups::{GroupsTimer, LagRequester};
use crate::write::Writer;

/// Maximum number of groups scanned per step.
const GROUPS_PER_STEP: usize = 64;
/// A step also ends once it has covered this many ranges. It always scans at least one group.
const RANGES_PER_STEP: usize = 2_000;
const STEP_INTERVAL: Duration = Duration::from_millis(5);

/// The result of the last sweep.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupLags {
    /// The groups with the most unread records, in descending order, up to the configured limit.
    pub groups: Vec<LaggingGroup>,
    /// The number of other groups, and an upper bound on their total lag.
    pub others: (usize, u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LaggingGroup {
    pub topic: String,
    /// The group's name, lossily decoded as UTF-8.
    pub group: String,
    /// Totals only, without per-range detail.
    pub lag: GroupLag,
}

#[derive(Debug, Default)]
pub(super) struct Sweep {
    scan: Scan<(VnodeId, (TopicId, GroupName))>,
    /// Whether the scan has finished, and the top groups are being measured one by one.
    is_measuring: bool,
    top: BTreeSet<(u64, GroupKey)>,
    others: (usize, u64),
    results: Vec<LaggingGroup>,
}

impl Sweep {
    fn add(&mut self, key: GroupKey, records: u64, named_max: usize) {
        self.top.insert((records, key));
        if self.top.len() > named_max
            && let Some((smallest, _)) = self.top.pop_first()
        {
            self.others = (self.others.0 + 1, self.others.1.saturating_add(smallest));
        }
    }
}

impl LagTracker {
    pub(crate) fn tick_lag_sweep(&mut self, deps: &mut Deps<'_>, coordinator: &Coordinator) {
        if !deps.ctx.rt.is_serving() {
            return;
        }
        if self.sweep.is_measuring {
            return self.measure_next_lagging_group(deps);
        }
        deps.ctx.rt.after(STEP_INTERVAL, GroupsTimer::LagSweep);
        let meta = &deps.ctx.meta;
        let groups_after = |after| {
            meta.rows_after(
                after,
                |vnode| deps.ctx.raft.leads(vnode),
                |state, after| {
                    // One more than a step can visit, so that it never runs on into the next vnode too early.
                    let groups = state.groups_after(after.as_ref()).take(GROUPS_PER_STEP + 1);
                    groups.map(|(topic, group)| ((topic, group.clone()), ())).collect::<Vec<_>>().into_iter()
                },
            )
        };
        let (mut scan, mut budget) = (std::mem::take(&mut self.sweep.scan), RANGES_PER_STEP);
        let is_done = scan.step(&mut budget, groups_after, |(_, (topic, group)), ()| {
            let backlog = backlog_of(
                deps.ctx,
                deps.writer,
                deps.reader,
                topic,
                meta.state_for(topic).positions(topic, &group),
            );
            let (key, records) =
                (GroupKey { topic, group }, backlog.iter().map(RangeBacklog::upper_bound).sum());
            if coordinator.has_members(&key) {
                self.sample_commit_rate(deps.ctx, &key);
            }
            self.sweep.add(key, records, deps.ctx.rt.config.lag.groups_max);
            Visit::Cost(backlog.len().max(RANGES_PER_STEP.div_ceil(GROUPS_PER_STEP)))
        });
        self.sweep.scan = scan;
        if is_done {
            self.finish_lag_scan(deps.ctx, deps.writer, deps.reader, coordinator);
        }
    }

    fn sample_commit_rate(&mut self, ctx: &Context, key: &GroupKey) {
        let progress = committed_record_count(ctx, key);
        self.commit_rates.sample(key, ctx.rt.now, progress);
    }

    /// Ends the scan and prepares to measure the top groups one by one.
    fn finish_lag_scan(
        &mut self,
        ctx: &Context,
        writer: &Writer,
        reader: &Reader,
        coordinator: &Coordinator,
    ) {
        // The scan misses groups that have members but have never committed.
        let has_no_commit = |key: &GroupKey| ctx.positions.committed(&ctx.meta, key) == Some(&[]);
        let uncommitted: Vec<GroupKey> =
            coordinator.with_members().filter(has_no_commit).take(GROUPS_PER_STEP).collect();
        for key in uncommitted {
            let (records, _) = estimate_lag(ctx, writer, reader, key.topic, &[]);
            self.sweep.add(key, records, ctx.rt.config.lag.groups_max);
        }
        let top: BTreeSet<GroupKey> = self.sweep.top.iter().map(|(_, key)| key.clone()).collect();
        self.commit_rates.retain(|key| top.contains(key) || coordinator.has_members(key));
        top.iter().for_each(|key| self.sample_commit_rate(ctx, key));
        self.sweep.is_measuring = true;
    }

    fn measure_next_lagging_group(&mut self, deps: &mut Deps<'_>) {
        while let Some((_, key)) = self.sweep.top.pop_last() {
            if deps.ctx.meta.state_for(key.topic).topic(key.topic).is_none()
                || !deps.ctx.meta.holds_positions(key.topic)
            {
                continue;
            }
            if self.measure_lag(deps, key, LagRequester::Sweep, None).is_ok() {
                return;
            }
        }
        let Sweep { results, others, .. } = std::mem::take(&mut self.sweep);
        self.published = Arc::new(GroupLags { groups: results, others });
        deps.ctx.rt.after(deps.ctx.rt.config.lag.interval, GroupsTimer::LagSweep);
    }

    pub(super) fn on_sweep_lag_measured(&mut self, ctx: &mut Context, key: &GroupKey, lag: GroupLag) {
        let group = types::name::escape(key.group.as_bytes());
        let lag = GroupLag { ranges: Vec::new(), ..lag };
        let topic = ctx.meta.topic_display_name(key.topic);
        self.sweep.results.push(LaggingGroup { topic, group, lag });
        ctx.rt.timers.set(GroupsTimer::LagSweep, ctx.rt.now);
    }
}
