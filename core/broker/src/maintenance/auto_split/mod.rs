//! Splits and merges ranges automatically, based on write rate and stored size.
//!
//! Each primary measures its ranges (`write::Meter`) and reports to the vnode leader (`report`). The leader
//! periodically picks changes (`decide`) and proposes them; from there they behave like manual splits and
//! merges, and no records move. `status` applies the same rules for `explain`.
//!
//! No state is durable. A new leader restarts the observation periods, so a leader change can delay a split
//! but never causes an extra one.
//!
//! Invariants:
//! - Only the leader of a topic's vnode changes its ranges automatically, one change at a time.
//! - A split waits until `admin::ungrouped_readers` has found no Kafka consumer that would miss it.
//! - When nearly all keys fall in one half, the follow-up splits run back to back, without re-evaluation.

mod decide;
mod report;
mod status;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::ops::RangeInclusive;
use std::time::Duration;

use metadata::vnode::{Command, Range, RangeState, Reply, Vnode};
use types::collections::{SortedMap, SortedSet};
use types::{Instant, KeySpan, RangeId, RangeSeq, TopicId, VnodeId};

use self::decide::{Change, History, Leaf, Topic};
use self::report::ReportedLoad;
use super::is_led;
use crate::api::maintenance_config::{LogEvent, SplitLimit};
use crate::context::Context;
use crate::metadata::Catalog;
use crate::metadata::MetadataError;
use crate::runtime::pace::{Pace, Turn};
use crate::runtime::scan::{Scan, Visit};
use crate::runtime::tags::maintenance::{MaintenanceProposal, MaintenanceTimer};
use crate::runtime::{InternalEvent, VnodeResult};

pub use status::HeldSplit;
pub(crate) use status::{SplitStatus, auto_split_status};

/// Ranges scanned per step, so that a large scan does not block the core thread.
const RANGES_PER_STEP: usize = 1_000;
const STEP_INTERVAL: Duration = Duration::from_millis(1);
/// Maximum number of changes started per scan.
const CHANGES_PER_SCAN: usize = 16;
/// How long the cluster-wide range count is cached.
const RANGE_COUNT_TTL: Duration = Duration::from_secs(60);

/// A node's auto split state.
#[derive(Debug, Default)]
pub(super) struct AutoSplitter {
    reported_at: Instant,
    report: report::Report,
    /// The running search for idle ranges that may merge.
    search: Option<Scan<(VnodeId, RangeId)>>,
    pace: Pace,
    /// The topics that the current scan has yet to evaluate.
    due: SortedSet<TopicId>,
    scan_started_at: Instant,
    /// Changes proposed by the current scan.
    changes: usize,
    loads: SortedMap<RangeId, ReportedLoad>,
    histories: SortedMap<TopicId, History>,
    /// In-flight changes: the last block to split, or `None` for a merge.
    in_flight: SortedMap<TopicId, Option<KeySpan>>,
    /// The splits that wait for [`InternalEvent::SplitChecked`], each with the last block to split.
    checking: SortedMap<TopicId, (RangeId, KeySpan)>,
    /// The topics whose last such check has postponed the split.
    postponed: SortedSet<TopicId>,
    /// Overloaded ranges that cannot be split, with the reason.
    limited: SortedMap<RangeId, SplitLimit>,
    /// When the cluster's active ranges were last counted, and the count.
    cluster_range_count: Option<(Instant, usize)>,
}

impl AutoSplitter {
    pub(super) fn forget_topic(&mut self, topic: TopicId) {
        self.histories.remove(&topic);
        self.postponed.remove(&topic);
        remove_topic(&mut self.loads, topic);
        remove_topic(&mut self.limited, topic);
    }

    pub(super) fn on_event(&mut self, meta: &Catalog, event: &InternalEvent) {
        self.report.on_event(meta, event);
        self.pace.on_event(event);
        if let InternalEvent::RangesReplaced(_) = event {
            self.pace.wake();
        }
    }

    pub(super) fn start(&mut self, ctx: &mut Context) {
        self.reported_at = ctx.rt.now;
        ctx.rt.after(ctx.rt.config.auto_split.report_interval, MaintenanceTimer::LoadReport);
        ctx.rt.after(ctx.rt.config.auto_split.interval, MaintenanceTimer::AutoSplitScan);
    }

    /// Evaluates the next topics of the vnodes that this node leads.
    pub(super) fn step(&mut self, ctx: &mut Context) {
        let now = ctx.rt.now;
        let interval = ctx.rt.config.auto_split.interval;
        if !is_in_use(ctx) {
            return ctx.rt.after(interval, MaintenanceTimer::AutoSplitScan);
        }
        if self.search.is_none() && self.due.is_empty() {
            self.begin_scan(ctx);
        }
        let mut budget = RANGES_PER_STEP;
        self.find_mergeable(ctx, &mut budget);
        while self.search.is_none()
            && budget > 0
            && let Some(topic) = self.due.pop_first()
        {
            budget = budget.saturating_sub(1 + ctx.meta.state_for(topic).leaf_count_of(topic));
            if is_led(ctx, topic) {
                self.evaluate(ctx, topic);
            } else {
                self.forget_topic(topic);
            }
        }
        let is_finished = self.search.is_none() && self.due.is_empty();
        let next = if is_finished { self.scan_started_at.plus(interval) } else { now.plus(STEP_INTERVAL) };
        ctx.rt.timers.set(MaintenanceTimer::AutoSplitScan, next);
    }

    /// A topic without any state here has no load. All that it can need is a merge, which the search finds.
    fn begin_scan(&mut self, ctx: &Context) {
        self.scan_started_at = ctx.rt.now;
        self.changes = 0;
        self.evict_stale_loads(ctx.rt.now);
        self.due.extend(self.loads.keys().chain(self.limited.keys()).map(|range| range.topic));
        self.due.extend(self.histories.keys().copied());
        let config = &ctx.rt.config;
        if self.pace.is_due(Turn::new(config, config.auto_split.interval)) {
            self.search = Some(Scan::default());
        }
    }

    fn find_mergeable(&mut self, ctx: &Context, budget: &mut usize) {
        let Some(search) = &mut self.search else { return };
        let is_elastic = |state: &Vnode, topic| state.stored(topic).is_some_and(|row| !row.is_fixed());
        let ranges = |after| ctx.raft.wanted_ranges_after(&ctx.meta, after, is_elastic);
        let is_finished = search.step(budget, ranges, |(_, id), range| {
            if is_from_auto_split(range) {
                self.due.insert(id.topic);
            }
            self.pace.count(1);
            Visit::Cost(1)
        });
        if is_finished {
            self.search = None;
        }
    }

    /// Evaluates a topic's ranges and proposes at most one change.
    fn evaluate(&mut self, ctx: &mut Context, id: TopicId) {
        if self.in_flight.contains_key(&id) || self.checking.contains_key(&id) {
            return;
        }
        if !is_enabled_for(&ctx.meta, id) {
            self.forget_topic(id);
            return;
        }
        let has_load = self.loads.range(ranges_of(id)).next().is_some();
        let vnode = ctx.meta.state_for(id);
        let row = vnode.stored(id).expect("an enabled topic exists");
        let limit = decide::limit_of(vnode, id);
        let ranges_kept = row.range_count();
        if !has_load && (row.is_fixed() || vnode.active_ranges_of(id).nth(1).is_none()) {
            self.histories.remove(&id);
            return;
        }
        let leaves = self.leaf_loads(ctx, id);
        let ranges_in_cluster = self.ranges_in_cluster(ctx);
        let topic = Topic { limit, leaves: &leaves, ranges_kept, ranges_in_cluster };
        let history = self.histories.entry(id).or_default();
        let (change, mut limited) = history.evaluate(&ctx.rt.config.auto_split, ctx.rt.now, &topic);
        if history.is_empty() {
            self.histories.remove(&id);
        }
        match change {
            Some(Change::Split { range, .. }) if self.postponed.contains(&id) => {
                limited.push((range, SplitLimit::UnverifiedReader));
            }
            _ => _ = self.postponed.remove(&id),
        }
        self.record_split_limits(ctx, id, &leaves, limited);
        match change.filter(|_| self.changes < CHANGES_PER_SCAN) {
            None => return,
            Some(Change::Split { range, block }) => {
                self.check_and_split(ctx, RangeId { topic: id, seq: range }, block)
            }
            Some(Change::Merge { low, high }) => {
                self.in_flight.insert(id, None);
                let [a, b] = [low, high].map(|seq| RangeId { topic: id, seq });
                ctx.propose_as_leader(&Command::MergeByLoad { a, b }, MaintenanceProposal::Merge([a, b]));
            }
        }
        self.changes += 1;
    }

    fn check_and_split(&mut self, ctx: &mut Context, range: RangeId, block: KeySpan) {
        if ctx.meta.serves_kafka() && ctx.meta.state_for(range.topic).can_hold_splits(range.topic) {
            self.checking.insert(range.topic, (range, block));
            ctx.emit(InternalEvent::SplitWanted(range.topic));
        } else {
            self.split(ctx, range, Some(block));
        }
    }

    pub(super) fn on_split_checked(&mut self, ctx: &mut Context, topic: TopicId, is_safe: bool) {
        let (range, block) = self.checking.remove(&topic).expect("a check ends once");
        if !is_led(ctx, topic) || !is_enabled_for(&ctx.meta, topic) {
            self.forget_topic(topic);
        } else if is_safe {
            self.postponed.remove(&topic);
            self.split(ctx, range, Some(block));
        } else {
            self.postponed.insert(topic);
        }
    }

    fn split(&mut self, ctx: &mut Context, range: RangeId, block: Option<KeySpan>) {
        self.in_flight.insert(range.topic, block);
        ctx.propose_as_leader(&Command::SplitByLoad { range }, MaintenanceProposal::Split(range));
    }

    /// The topic's active ranges with their last reported loads.
    fn leaf_loads(&self, ctx: &Context, topic: TopicId) -> Vec<Leaf> {
        let vnode = ctx.meta.state_for(topic);
        let mut leaves = leaves_of(vnode, topic);
        for leaf in &mut leaves {
            let id = RangeId { topic, seq: leaf.seq };
            match self.loads.get(&id).filter(|load| load.is_fresh(ctx.rt.now)) {
                Some(load) => (leaf.rate, leaf.keys) = (Some(load.rate), (load.keys.clone(), load.keyless)),
                // A range without an active segment is idle. Any other needs a report from its primary.
                None => leaf.rate = vnode.active_segment(id).is_none().then(Default::default),
            }
        }
        leaves
    }

    /// The cached number of active ranges. The limit is soft, so a stale count is acceptable.
    fn ranges_in_cluster(&mut self, ctx: &Context) -> usize {
        let now = ctx.rt.now;
        match self.cluster_range_count {
            Some((at, count)) if now.since(at) < RANGE_COUNT_TTL => count,
            _ => {
                let count = ctx.summaries.cluster_leaf_count(&ctx.meta);
                self.cluster_range_count = Some((now, count));
                count
            }
        }
    }

    /// Updates `limited`, and logs the ranges that have newly hit a limit.
    fn record_split_limits(
        &mut self,
        ctx: &mut Context,
        topic: TopicId,
        leaves: &[Leaf],
        limited: Vec<(RangeSeq, SplitLimit)>,
    ) {
        for leaf in leaves.iter().filter(|leaf| limited.iter().all(|(seq, _)| *seq != leaf.seq)) {
            self.limited.remove(&RangeId { topic, seq: leaf.seq });
        }
        for (seq, limit) in limited {
            let range = RangeId { topic, seq };
            if self.limited.insert(range, limit) != Some(limit) {
                let topic = ctx.meta.topic_display_name(topic);
                ctx.rt.log_maintenance(LogEvent::RangeLimited { topic, range, limit });
            }
        }
    }

    pub(super) fn on_split_result(&mut self, ctx: &mut Context, range: RangeId, result: VnodeResult) {
        let block = self.in_flight.remove(&range.topic).flatten();
        let (left, right) = match result {
            Ok(Reply::RangeSplit { left, right }) => (left, right),
            Ok(reply) => unreachable!("unexpected reply to a split: {reply:?}"),
            Err(error) => return log_refusal(ctx, range, error.into()),
        };
        let records_per_second = self.loads.remove(&range).map(|load| load.rate.records);
        self.limited.remove(&range);
        if let Some((_, count)) = &mut self.cluster_range_count {
            *count += 1;
        }
        let topic = ctx.meta.topic_display_name(range.topic);
        ctx.rt.log_maintenance(LogEvent::RangeSplit { topic, range, records_per_second });
        // If the load is concentrated in one half, split that half too.
        let vnode = ctx.meta.state_for(range.topic);
        let contains_block = |half: &RangeId| {
            let span = vnode.range(*half).map(|half| half.span);
            span.zip(block).is_some_and(|(span, block)| span.covers(block))
        };
        if let Some(half) = [left, right].into_iter().find(contains_block) {
            self.split(ctx, half, block);
        }
    }

    pub(super) fn on_merge_result(&mut self, ctx: &mut Context, ranges: [RangeId; 2], result: VnodeResult) {
        let [low, _] = ranges;
        self.in_flight.remove(&low.topic);
        if let Err(error) = result {
            return log_refusal(ctx, low, error.into());
        }
        if let Some((_, count)) = &mut self.cluster_range_count {
            *count = count.saturating_sub(1);
        }
        let topic = ctx.meta.topic_display_name(low.topic);
        ctx.rt.log_maintenance(LogEvent::RangesMerged { topic, ranges });
        for range in ranges {
            self.loads.remove(&range);
        }
    }
}

/// Only such a range is ever merged automatically.
fn is_from_auto_split(range: &Range) -> bool {
    range.state == RangeState::Active && range.load_splits > 0
}

fn is_in_use(ctx: &Context) -> bool {
    ctx.rt.config.auto_split.enabled || ctx.meta.cluster().any_policy_auto_splits()
}

/// Whether the topic exists, and its policy or else the cluster's setting enables auto split.
fn is_enabled_for(meta: &Catalog, topic: TopicId) -> bool {
    meta.stored(topic).is_some() && meta.config(topic).auto_split.value
}

/// The active ranges, without loads. Each is charged its key span's share of its ancestors' bytes. A split
/// does not shrink the data that consumers of those keys must read.
fn leaves_of(vnode: &Vnode, topic: TopicId) -> Vec<Leaf> {
    // Without retention, compaction never frees retired ranges, and each pass reads them all. Merging would add
    // more with every wave of load, although the topic's data does not grow.
    let frees_ranges = vnode.stored(topic).is_some_and(|row| row.settings.expires_records());
    let leaves = vnode.active_ranges_of(topic).map(|(id, range)| Leaf {
        seq: id.seq,
        span: range.span,
        rate: None,
        keys: Default::default(),
        stored_bytes: 0,
        may_merge: is_from_auto_split(range) && frees_ranges,
    });
    let mut leaves: Vec<Leaf> = leaves.collect();
    for (id, range) in vnode.ranges_of(topic) {
        let (_, bytes) = vnode.range_totals(id);
        if bytes == 0 {
            continue;
        }
        let from = leaves.partition_point(|leaf| leaf.span.end() <= range.span.start());
        for leaf in leaves[from..].iter_mut().take_while(|leaf| leaf.span.start() < range.span.end()) {
            // If two aligned blocks overlap, one contains the other.
            let common = leaf.span.size().min(range.span.size());
            let prorated = u128::from(bytes) * u128::from(common) / u128::from(range.span.size());
            leaf.stored_bytes = leaf.stored_bytes.saturating_add(u64::try_from(prorated).unwrap_or(u64::MAX));
        }
    }
    leaves
}

fn remove_topic<T>(by_range: &mut SortedMap<RangeId, T>, topic: TopicId) {
    while let Some((&range, _)) = by_range.range(ranges_of(topic)).next() {
        by_range.remove(&range);
    }
}

/// Every id that a range of a topic may have.
fn ranges_of(topic: TopicId) -> RangeInclusive<RangeId> {
    RangeId { topic, seq: RangeSeq(0) }..=RangeId { topic, seq: RangeSeq(u64::MAX) }
}

fn log_refusal(ctx: &mut Context, range: RangeId, error: MetadataError) {
    ctx.rt.log_maintenance(LogEvent::AutoSplitRefused { range, detail: error.to_string() });
}
