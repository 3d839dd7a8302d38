//! Splits and merges ranges automatically, based on write rate and stored size.
//!
//! Each primary measures its ranges (`meter`) and reports to the vnode leader (`report`). The leader
//! periodically picks changes (`decide`) and proposes them; from there they behave like manual splits and
//! merges, and no records move. `status` applies the same rules for `explain`.
//!
//! No state is durable. A new leader restarts the observation periods, so a leader change can delay a split
//! but never causes an extra one.
//!
//! Invariants:
//! - Only the leader of a topic's vnode changes its ranges automatically, one change at a time.
//! - When nearly all keys fall in one half, the follow-up splits run back to back, without re-evaluation.

mod decide;
mod meter;
mod report;
mod status;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use metadata::cluster::Cluster;
use metadata::vnode::{SegmentState, Topic as TopicEntry, Vnode};
use types::{Instant, KeySpan, RangeId, RangeSeq, TopicId, VnodeId};

use self::decide::{Change, History, Leaf, Topic};
use self::report::ReportedLoad;
use crate::api::maintenance_config::{AutoSplitConfig, LogEvent, SplitLimit};
use crate::metadata::{CLUSTER, MetadataError};
use crate::node::Node;

pub(crate) use meter::Meter;
pub(crate) use status::SplitStatus;

/// Ranges scanned per step, so that a large scan does not block the core thread.
const RANGES_PER_STEP: usize = 1_000;
const STEP_INTERVAL: Duration = Duration::from_millis(1);
/// Maximum number of changes started per scan.
const CHANGES_PER_SCAN: usize = 16;
/// How long the cluster-wide range count is cached.
const RANGE_COUNT_TTL: Duration = Duration::from_secs(60);

/// A node's auto split state.
#[derive(Debug, Default)]
pub(crate) struct AutoSplitter {
    /// The times of the next and the previous load report. Set once the node is serving.
    report: Option<(Instant, Instant)>,
    /// When the next scan starts.
    due: Option<Instant>,
    scan: Option<Scan>,
    loads: BTreeMap<RangeId, ReportedLoad>,
    histories: BTreeMap<TopicId, History>,
    /// In-flight changes: the last block to split, or `None` for a merge.
    in_flight: BTreeMap<TopicId, Option<KeySpan>>,
    /// Overloaded ranges that cannot be split, with the reason.
    limited: BTreeMap<RangeId, SplitLimit>,
    /// When the cluster's active ranges were last counted, and the count.
    cluster_range_count: Option<(Instant, usize)>,
}

/// One pass through the vnodes this node leads.
#[derive(Debug)]
struct Scan {
    vnode: VnodeId,
    /// The scan resumes after this range.
    after: Option<RangeId>,
    changes: usize,
}

impl AutoSplitter {
    pub(crate) fn forget_topic(&mut self, topic: TopicId) {
        self.histories.remove(&topic);
        remove_topic(&mut self.loads, topic);
        remove_topic(&mut self.limited, topic);
    }

    /// Whether there is any state for this never-split topic. If not, evaluating it cannot have an effect.
    fn is_tracked(&self, root: RangeId) -> bool {
        self.loads.contains_key(&root)
            || self.histories.contains_key(&root.topic)
            || self.limited.contains_key(&root)
    }
}

fn remove_topic<T>(by_range: &mut BTreeMap<RangeId, T>, topic: TopicId) {
    while let Some((&range, _)) = by_range.range(ranges_of(topic)).next() {
        by_range.remove(&range);
    }
}

/// Every id that a range of a topic may have.
fn ranges_of(topic: TopicId) -> RangeInclusive<RangeId> {
    RangeId { topic, seq: RangeSeq(0) }..=RangeId { topic, seq: RangeSeq(u64::MAX) }
}

impl Node {
    /// Sends load reports and advances the scan.
    pub(crate) fn tick_auto_split(&mut self) {
        if !self.is_serving() || !self.is_auto_split_in_use() {
            return;
        }
        self.report_loads();
        let now = self.ctx.now;
        let every = self.ctx.config.auto_split.interval;
        let due = *self.auto_split.due.get_or_insert(now.plus(every));
        if self.auto_split.scan.is_none() && due <= now {
            self.auto_split.due = Some(now.plus(every));
            self.auto_split.evict_stale_loads(now);
            let first = self.auto_split_vnodes().min();
            self.auto_split.scan = first.map(|vnode| Scan { vnode, after: None, changes: 0 });
        }
        self.step_auto_split_scan();
    }

    pub(crate) fn next_auto_split_deadline(&self) -> Option<Instant> {
        if !self.is_auto_split_in_use() {
            return None;
        }
        let scan = self.auto_split.scan.as_ref().map(|_| self.ctx.now.plus(STEP_INTERVAL));
        let report = self.auto_split.report.map(|(next, _)| next);
        Instant::earliest([scan, report, self.auto_split.due])
    }

    fn is_auto_split_in_use(&self) -> bool {
        self.ctx.config.auto_split.enabled || self.ctx.meta.cluster().any_policy_auto_splits()
    }

    /// Whether auto split is enabled for `topic`.
    fn auto_splits_topic(&self, topic: TopicId) -> bool {
        let entry = self.ctx.meta.state_for(topic).topic(topic);
        entry.is_some_and(|entry| is_enabled_for(self.ctx.meta.cluster(), &self.ctx.config.auto_split, entry))
    }

    fn auto_split_vnodes(&self) -> impl Iterator<Item = VnodeId> {
        self.ctx.meta.led_groups().filter(|group| *group != CLUSTER)
    }

    /// Evaluates the next batch of topics. Skips a vnode that this node no longer leads.
    fn step_auto_split_scan(&mut self) {
        let Some(Scan { vnode, after, changes }) = self.auto_split.scan.take() else { return };
        let meta = &self.ctx.meta;
        let ranges = meta.leads(vnode).then(|| meta.vnode_state(vnode).ranges_after(after));
        let (mut count, mut last, mut topics) = (0, None, BTreeSet::new());
        for (id, range) in ranges.into_iter().flatten().take(RANGES_PER_STEP) {
            (count, last) = (count + 1, Some(id.topic));
            // Fast path for the common case, an idle topic with one range.
            let is_unsplit_root = id.seq == RangeSeq(0) && range.is_leaf();
            if !is_unsplit_root || self.auto_split.is_tracked(id) {
                topics.insert(id.topic);
            }
        }
        let more = count == RANGES_PER_STEP;
        // A topic is evaluated as a whole, so skip its remaining ranges.
        let after = last.map(|topic| *ranges_of(topic).end());
        let mut changes = changes;
        for topic in topics {
            changes += usize::from(self.evaluate_auto_split(topic, changes < CHANGES_PER_SCAN));
        }
        let next = match self.auto_split_vnodes().filter(|led| *led > vnode).min() {
            _ if more => Some((vnode, after)),
            next => next.map(|vnode| (vnode, None)),
        };
        self.auto_split.scan = next.map(|(vnode, after)| Scan { vnode, after, changes });
    }

    /// Evaluates a topic's ranges and returns whether a change was proposed.
    fn evaluate_auto_split(&mut self, id: TopicId, may_change: bool) -> bool {
        if self.auto_split.in_flight.contains_key(&id) {
            return false;
        }
        if !self.auto_splits_topic(id) {
            self.auto_split.forget_topic(id);
            return false;
        }
        let has_load = self.auto_split.loads.range(ranges_of(id)).next().is_some();
        let vnode = self.ctx.meta.state_for(id);
        let Some(entry) = vnode.topic(id) else { return false };
        let ranges_ever = entry.next_range_seq.0;
        if !has_load && vnode.active_ranges_of(id).nth(1).is_none() {
            self.auto_split.histories.remove(&id);
            return false;
        }
        let leaves = self.leaf_loads(id);
        let ranges_in_cluster = self.ranges_in_cluster();
        let topic = Topic { leaves: &leaves, ranges_ever, ranges_in_cluster };
        let history = self.auto_split.histories.entry(id).or_default();
        let (change, limited) = history.evaluate(&self.ctx.config.auto_split, self.ctx.now, &topic);
        if history.is_empty() {
            self.auto_split.histories.remove(&id);
        }
        self.record_split_limits(id, &leaves, limited);
        match change.filter(|_| may_change) {
            None => return false,
            Some(Change::Split { range, block }) => {
                self.auto_split.in_flight.insert(id, Some(block));
                self.ctx.split_by_load(RangeId { topic: id, seq: range });
            }
            Some(Change::Merge { low, high }) => {
                self.auto_split.in_flight.insert(id, None);
                self.ctx.merge_by_load([low, high].map(|seq| RangeId { topic: id, seq }));
            }
        }
        true
    }

    /// The topic's active ranges with their last reported loads.
    fn leaf_loads(&self, topic: TopicId) -> Vec<Leaf> {
        let (now, vnode) = (self.ctx.now, self.ctx.meta.state_for(topic));
        let mut leaves: Vec<Leaf> = vnode
            .active_ranges_of(topic)
            .map(|(id, range)| {
                let load = self.auto_split.loads.get(&id).filter(|load| load.is_fresh(now));
                // A range without an active segment is idle. Any other needs a report from its primary.
                let idle = vnode.active_segment(id).is_none().then(Default::default);
                Leaf {
                    seq: id.seq,
                    span: range.span,
                    rate: load.map(|load| load.rate).or(idle),
                    keys: load.map(|load| (load.keys.clone(), load.keyless)).unwrap_or_default(),
                    stored_bytes: 0,
                    may_merge: range.load_splits > 0,
                }
            })
            .collect();
        attribute_stored_bytes(vnode, topic, &mut leaves);
        leaves
    }

    /// The cached number of active ranges. The limit is soft, so a stale count is acceptable.
    fn ranges_in_cluster(&mut self) -> usize {
        let now = self.ctx.now;
        match self.auto_split.cluster_range_count {
            Some((at, count)) if now.since(at) < RANGE_COUNT_TTL => count,
            Some(_) | None => {
                let count = self.ctx.meta.vnodes().map(Vnode::leaf_count).sum();
                self.auto_split.cluster_range_count = Some((now, count));
                count
            }
        }
    }

    /// Updates `limited`, and logs the ranges that have newly hit a limit.
    fn record_split_limits(&mut self, topic: TopicId, leaves: &[Leaf], limited: Vec<(RangeSeq, SplitLimit)>) {
        for leaf in leaves.iter().filter(|leaf| limited.iter().all(|(seq, _)| *seq != leaf.seq)) {
            self.auto_split.limited.remove(&RangeId { topic, seq: leaf.seq });
        }
        for (seq, limit) in limited {
            let range = RangeId { topic, seq };
            if self.auto_split.limited.insert(range, limit) != Some(limit) {
                let topic = self.topic_display_name(topic);
                self.ctx.log_maintenance(LogEvent::RangeLimited { topic, range, limit });
            }
        }
    }

    pub(crate) fn on_auto_split_result(
        &mut self,
        range: RangeId,
        result: Result<(RangeId, RangeId), MetadataError>,
    ) {
        let block = self.auto_split.in_flight.remove(&range.topic).flatten();
        let (left, right) = match result {
            Ok(halves) => halves,
            Err(error) => return self.log_auto_split_refusal(range, error),
        };
        let records_per_second = self.auto_split.loads.remove(&range).map(|load| load.rate.records);
        self.auto_split.limited.remove(&range);
        if let Some((_, count)) = &mut self.auto_split.cluster_range_count {
            *count += 1;
        }
        let topic = self.topic_display_name(range.topic);
        self.ctx.log_maintenance(LogEvent::RangeSplit { topic, range, records_per_second });
        self.retire_range(range);
        self.on_ranges_changed(range);
        // If the load is concentrated in one half, split that half too.
        let vnode = self.ctx.meta.state_for(range.topic);
        let contains_block = |half: &RangeId| {
            let span = vnode.range(*half).map(|half| half.span);
            span.zip(block).is_some_and(|(span, block)| span.covers(block))
        };
        if let Some(half) = [left, right].into_iter().find(contains_block) {
            self.auto_split.in_flight.insert(range.topic, block);
            self.ctx.split_by_load(half);
        }
    }

    pub(crate) fn on_auto_merge_result(
        &mut self,
        ranges: [RangeId; 2],
        result: Result<RangeId, MetadataError>,
    ) {
        let [low, _] = ranges;
        self.auto_split.in_flight.remove(&low.topic);
        let child = match result {
            Ok(child) => child,
            Err(error) => return self.log_auto_split_refusal(low, error),
        };
        if let Some((_, count)) = &mut self.auto_split.cluster_range_count {
            *count = count.saturating_sub(1);
        }
        let topic = self.topic_display_name(low.topic);
        self.ctx.log_maintenance(LogEvent::RangesMerged { topic, ranges });
        for range in ranges {
            self.auto_split.loads.remove(&range);
            self.retire_range(range);
        }
        self.on_ranges_changed(child);
    }

    fn log_auto_split_refusal(&mut self, range: RangeId, error: MetadataError) {
        self.ctx.log_maintenance(LogEvent::AutoSplitRefused { range, detail: error.to_string() });
    }
}

/// Whether auto split is enabled by the topic's policy. The cluster default applies if it has no policy or
/// the policy is undefined.
fn is_enabled_for(cluster: &Cluster, config: &AutoSplitConfig, topic: &TopicEntry) -> bool {
    let policy = topic.policy.as_ref().and_then(|name| cluster.policy(name.as_str()));
    policy.map_or(config.enabled, |policy| policy.auto_split_enabled(config.enabled))
}

/// Attributes stored bytes to the leaves by key span, including the bytes of their ancestors. A split does
/// not shrink the data that consumers of those keys must read.
fn attribute_stored_bytes(vnode: &Vnode, topic: TopicId, leaves: &mut [Leaf]) {
    for (id, range) in vnode.ranges_of(topic) {
        let bytes: u64 = vnode
            .segments_of(id)
            .map(|(_, segment)| match segment.state {
                SegmentState::Active => 0,
                SegmentState::Sealed(sealed) => sealed.byte_size,
            })
            .sum();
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
}
