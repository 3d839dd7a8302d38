//! Periodically finds the most lagging consumer groups, for metrics.
//!
//! Scans the groups of the vnodes that this node leads, a few per step. The groups with the largest backlog
//! are measured and reported by name, and the rest are summed. The cost is independent of the scrape rate,
//! and the memory use of the number of groups.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use types::{GroupName, Instant, TopicId, VnodeId};
use wire::response::GroupLag;

use super::LagRequester;
use crate::groups::GroupKey;
use crate::metadata::CLUSTER;
use crate::node::Node;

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
    due: Option<Instant>,
    phase: Phase,
    /// Earliest time for the next step, so that unrelated events do not speed up the scan.
    pause_until: Instant,
    top: BTreeSet<(u64, GroupKey)>,
    others: (usize, u64),
    results: Vec<LaggingGroup>,
}

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Idle,
    /// Scanning the groups of `vnode` that sort after `after`.
    Scanning { vnode: VnodeId, after: Option<(TopicId, GroupName)> },
    /// Waiting for the measurement of one top group.
    Measuring,
    /// The next top group can be measured.
    ReadyToMeasure,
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

impl Node {
    pub(super) fn next_lag_sweep(&self) -> Option<Instant> {
        match self.lags.sweep.phase {
            Phase::Idle => self.lags.sweep.due,
            Phase::Scanning { .. } if self.lags.sweep.pause_until > self.ctx.now => {
                Some(self.lags.sweep.pause_until)
            }
            Phase::Scanning { .. } | Phase::ReadyToMeasure => Some(self.ctx.now.plus(STEP_INTERVAL)),
            Phase::Measuring => None,
        }
    }

    pub(super) fn tick_lag_sweep(&mut self) {
        if !self.is_serving() {
            return;
        }
        let (now, every) = (self.ctx.now, self.ctx.config.lag.interval);
        let due = *self.lags.sweep.due.get_or_insert(now.plus(every));
        match &self.lags.sweep.phase {
            Phase::Idle if due <= now => {
                self.lags.sweep = Sweep { due: Some(now.plus(every)), ..Sweep::default() };
                self.sweep_next_vnode_for_lag(None);
            }
            Phase::Scanning { vnode, after } if self.lags.sweep.pause_until <= now => {
                let (vnode, after) = (*vnode, after.clone());
                self.sweep_groups_for_lag(vnode, after);
            }
            Phase::ReadyToMeasure => self.measure_next_lagging_group(),
            Phase::Idle | Phase::Scanning { .. } | Phase::Measuring => {}
        }
    }

    fn sweep_next_vnode_for_lag(&mut self, after: Option<VnodeId>) {
        let led = self.ctx.meta.led_groups().filter(|group| *group != CLUSTER);
        match led.filter(|vnode| after.is_none_or(|after| *vnode > after)).min() {
            Some(vnode) => self.lags.sweep.phase = Phase::Scanning { vnode, after: None },
            None => self.finish_lag_scan(),
        }
    }

    fn sweep_groups_for_lag(&mut self, vnode: VnodeId, after: Option<(TopicId, GroupName)>) {
        let state = self.ctx.meta.vnode_state(vnode);
        let keys = self.ctx.meta.leads(vnode).then(|| state.groups_after(after.as_ref()));
        let keys: Vec<GroupKey> = keys
            .into_iter()
            .flatten()
            .map(|(topic, group)| GroupKey { topic, group: group.clone() })
            .take(GROUPS_PER_STEP)
            .collect();
        let is_last = keys.len() < GROUPS_PER_STEP;
        let (mut ranges, mut last_scanned) = (0, after);
        for key in keys {
            if ranges >= RANGES_PER_STEP {
                return self.pause_lag_sweep(vnode, last_scanned);
            }
            let backlog = self.backlog_of(key.topic, &self.ctx.committed_positions(&key.group, key.topic));
            ranges += backlog.len();
            let records = backlog.iter().map(super::backlog::RangeBacklog::upper_bound).sum();
            last_scanned = Some((key.topic, key.group.clone()));
            if self.groups.has_members(&key) {
                self.sample_commit_rate(&key);
            }
            self.lags.sweep.add(key, records, self.ctx.config.lag.groups_max);
        }
        match is_last {
            true => self.sweep_next_vnode_for_lag(Some(vnode)),
            false => self.pause_lag_sweep(vnode, last_scanned),
        }
    }

    fn pause_lag_sweep(&mut self, vnode: VnodeId, after: Option<(TopicId, GroupName)>) {
        self.lags.sweep.phase = Phase::Scanning { vnode, after };
        self.lags.sweep.pause_until = self.ctx.now.plus(STEP_INTERVAL);
    }

    fn sample_commit_rate(&mut self, key: &GroupKey) {
        let progress = self.committed_record_count(key);
        self.lags.commit_rates.sample(key, self.ctx.now, progress);
    }

    /// Ends the scan and prepares to measure the top groups one by one.
    fn finish_lag_scan(&mut self) {
        // The scan misses groups that have members but have never committed.
        let has_no_commit = |key: &GroupKey| self.ctx.committed_positions(&key.group, key.topic).is_empty();
        let uncommitted: Vec<GroupKey> =
            self.groups.with_members().filter(has_no_commit).take(GROUPS_PER_STEP).collect();
        for key in uncommitted {
            let (records, _) = self.lag(key.topic, &[]);
            self.lags.sweep.add(key, records, self.ctx.config.lag.groups_max);
        }
        let top: BTreeSet<GroupKey> = self.lags.sweep.top.iter().map(|(_, key)| key.clone()).collect();
        let groups = &self.groups;
        self.lags.commit_rates.retain(|key| top.contains(key) || groups.has_members(key));
        top.iter().for_each(|key| self.sample_commit_rate(key));
        self.lags.sweep.phase = Phase::ReadyToMeasure;
    }

    fn measure_next_lagging_group(&mut self) {
        while let Some((_, key)) = self.lags.sweep.top.pop_last() {
            if self.ctx.meta.state_for(key.topic).topic(key.topic).is_none() {
                continue;
            }
            self.lags.sweep.phase = Phase::Measuring;
            if self.measure_lag(key, LagRequester::Sweep, None).is_ok() {
                return;
            }
        }
        let Sweep { results, others, .. } = std::mem::take(&mut self.lags.sweep);
        self.lags.published = Arc::new(GroupLags { groups: results, others });
        self.lags.sweep.due = Some(self.ctx.now.plus(self.ctx.config.lag.interval));
    }

    pub(super) fn on_sweep_lag_measured(&mut self, key: &GroupKey, lag: GroupLag) {
        if !matches!(self.lags.sweep.phase, Phase::Measuring) {
            return;
        }
        let group = types::name::escape(key.group.as_bytes());
        let lag = GroupLag { ranges: Vec::new(), ..lag };
        let topic = self.topic_display_name(key.topic);
        self.lags.sweep.results.push(LaggingGroup { topic, group, lag });
        self.lags.sweep.phase = Phase::ReadyToMeasure;
    }
}
