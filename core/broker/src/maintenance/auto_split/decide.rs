//! The split and merge policy.
//!
//! Given a topic's ranges and loads, returns at most one change, and the reasons why overloaded ranges cannot
//! be split. Record rate, byte rate and stored size are all expressed in thousandths of their per-range
//! limit, so one set of thresholds covers them.
//!
//! ```text
//! 0        250        750       1000      thousandths of the per-range limit
//! |--------|----------|---------|-------▶
//!  merge if a pair's   split after reaching 1000 and then
//!  total stays here    staying at or above 750 for `split_after`
//!  for `merge_after`
//! ```
//!
//! Invariants:
//! - Under a steady load no split or merge is undone, because two halves add up to their parent's load and
//!   size.
//! - No change exceeds the limits on active ranges per topic or per cluster, or on a topic's lifetime range
//!   count.
//! - Manually split ranges, and ranges with an unknown load, are never merged.

use metadata::vnode::Vnode;
use types::collections::{SharedSort, SortedMap};
use types::{Instant, KeySpan, Position, RangeSeq, TopicId, limits};

use crate::api::maintenance_config::{AutoSplitConfig, SplitLimit};
use crate::write::Rate;

/// A range becomes hot at this utilization.
pub(super) const SPLIT_AT: u64 = 1000;
/// A hot range stays hot until it falls below this.
const STAYS_HOT_AT: u64 = 750;
/// Two buddy ranges may merge if their combined utilization is below this.
const MERGE_BELOW: u64 = 250;
/// If one half would get more than this share of the load, in thousandths, that half is split too.
const HALF_MAX: u64 = 800;
/// Smaller key samples are ignored.
const KEYS_MIN: usize = 16;
/// Auto split uses at most half of a topic's range limit, leaving the rest for manual changes.
const RANGE_BUDGET: u64 = limits::RANGES_PER_TOPIC_MAX as u64 / 2;

/// An active range and its last known load.
#[derive(Clone, Debug)]
pub(super) struct Leaf {
    pub(super) seq: RangeSeq,
    pub(super) span: KeySpan,
    /// The write rate, or `None` without a recent report.
    pub(super) rate: Option<Rate>,
    /// Hash slots of the sampled keys in ascending order, and the share of keyless records in thousandths.
    pub(super) keys: (Vec<Position>, u16),
    /// Stored bytes in its key span, including those in ancestor ranges.
    pub(super) stored_bytes: u64,
    /// Whether an automatic split created the range, and its topic's cleanup policy has `delete`.
    pub(super) may_merge: bool,
}

/// A topic at one instant.
#[derive(Debug)]
pub(super) struct Topic<'a> {
    /// Why the topic neither splits nor merges.
    pub(super) limit: Option<SplitLimit>,
    /// Sorted by span. Together they cover the keyspace.
    pub(super) leaves: &'a [Leaf],
    /// Number of ranges that have a row, including retired ones.
    pub(super) ranges_kept: u64,
    /// Number of active ranges across all topics.
    pub(super) ranges_in_cluster: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// Splits `range`, then the half that contains `block`, and so on until `block` itself is split.
    Split { range: RangeSeq, block: KeySpan },
    /// Merges the two halves of one block.
    Merge { low: RangeSeq, high: RangeSeq },
}

/// How long a topic's ranges have been hot or quiet.
#[derive(Debug, Default)]
pub(super) struct History {
    /// When each hot range became hot.
    hot: SortedMap<RangeSeq, Instant>,
    /// When each buddy pair became quiet, keyed by the lower range.
    quiet: SortedMap<RangeSeq, (RangeSeq, Instant)>,
}

/// The write rate in thousandths of the per-range limit.
pub(super) fn load_of(config: &AutoSplitConfig, rate: Rate) -> u64 {
    per_mille(rate.records, config.records_per_second).max(per_mille(rate.bytes, config.bytes_per_second))
}

/// The greater of write rate and stored size, in thousandths of the per-range limit.
pub(super) fn utilization(config: &AutoSplitConfig, rate: Rate, stored_bytes: u64) -> u64 {
    let load = load_of(config, rate);
    // A split affects only new writes, so it cannot help an idle range.
    if load > 0 { load.max(size_load_of(config, stored_bytes)) } else { 0 }
}

/// The stored size in thousandths of the per-range limit.
fn size_load_of(config: &AutoSplitConfig, stored_bytes: u64) -> u64 {
    per_mille(stored_bytes, config.stored_bytes)
}

fn per_mille(amount: u64, bound: u64) -> u64 {
    u64::try_from(u128::from(amount) * 1000 / u128::from(bound.max(1))).unwrap_or(u64::MAX)
}

/// Returns the last block to split, or the reason why splitting is useless or not allowed.
pub(super) fn plan_split(
    config: &AutoSplitConfig,
    topic: &Topic<'_>,
    leaf: &Leaf,
) -> Result<KeySpan, SplitLimit> {
    let block = match topic.limit {
        None => find_balanced_block(leaf.span, &leaf.keys.0, leaf.keys.1)?,
        Some(limit) => return Err(limit),
    };
    let added = (leaf.span.size() / block.size()).ilog2() as usize + 1;
    if topic.leaves.len() + added > config.ranges_per_topic.min(limits::ACTIVE_RANGES_PER_TOPIC_MAX) {
        return Err(SplitLimit::Topic);
    }
    if topic.ranges_in_cluster + added > config.ranges_in_cluster {
        return Err(SplitLimit::Cluster);
    }
    if topic.ranges_kept + 2 * added as u64 > RANGE_BUDGET {
        return Err(SplitLimit::History);
    }
    Ok(block)
}

/// The largest block in `span` whose halves share the load well enough, judging by the sampled keys.
fn find_balanced_block(span: KeySpan, keys: &[Position], keyless: u16) -> Result<KeySpan, SplitLimit> {
    let keys_in = |span: KeySpan| {
        let before = |end: u64| keys.partition_point(|key| u64::from(key.0) < end);
        (before(span.end()) - before(span.start())) as u64
    };
    let total = keys_in(span);
    let keyless = u64::from(keyless.min(1000));
    let mut block = span;
    loop {
        let (low, high) =
            block.split().ok_or(if block == span { SplitLimit::SingleSlot } else { SplitLimit::OneKey })?;
        let in_low = keys_in(low);
        let in_high = keys_in(high);
        if (total as usize) < KEYS_MIN {
            return Ok(block);
        }
        // Keyless records are distributed round-robin.
        let larger_share = in_low.max(in_high) * (1000 - keyless) / total + keyless / 2;
        if larger_share <= HALF_MAX {
            return Ok(block);
        }
        block = if in_low >= in_high { low } else { high };
    }
}

impl History {
    /// Records the topic's current load. Returns the change to make and the hot ranges that cannot be split.
    pub(super) fn evaluate(
        &mut self,
        config: &AutoSplitConfig,
        now: Instant,
        topic: &Topic<'_>,
    ) -> (Option<Change>, Vec<(RangeSeq, SplitLimit)>) {
        let split = self.split_candidates(config, now, topic);
        let merge = self.merge_candidate(config, now, topic).filter(|_| topic.limit.is_none());
        let mut limits = Vec::new();
        let mut change = None;
        for leaf in split {
            match plan_split(config, topic, leaf) {
                Ok(block) if change.is_none() => change = Some(Change::Split { range: leaf.seq, block }),
                Ok(_) => {}
                Err(limit) => limits.push((leaf.seq, limit)),
            }
        }
        (change.or(merge), limits)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.hot.is_empty() && self.quiet.is_empty()
    }

    /// Ranges that have been hot for `split_after`, hottest first.
    fn split_candidates<'a>(
        &mut self,
        config: &AutoSplitConfig,
        now: Instant,
        topic: &Topic<'a>,
    ) -> Vec<&'a Leaf> {
        let hot = std::mem::take(&mut self.hot);
        let mut sustained = Vec::new();
        for leaf in topic.leaves {
            let Some(rate) = leaf.rate else { continue };
            let usage = utilization(config, rate, leaf.stored_bytes);
            let since = hot.get(&leaf.seq).copied().filter(|_| usage >= STAYS_HOT_AT);
            let Some(since) = since.or((usage >= SPLIT_AT).then_some(now)) else { continue };
            self.hot.insert(leaf.seq, since);
            if now.since(since) >= config.split_after {
                sustained.push((usage, leaf));
            }
        }
        sustained.shared_sort_by_key(|(usage, leaf)| (std::cmp::Reverse(*usage), leaf.seq));
        sustained.into_iter().map(|(_, leaf)| leaf).collect()
    }

    /// The pair that has been quiet the longest, if that is at least `merge_after`.
    fn merge_candidate(
        &mut self,
        config: &AutoSplitConfig,
        now: Instant,
        topic: &Topic<'_>,
    ) -> Option<Change> {
        let quiet = std::mem::take(&mut self.quiet);
        let mut longest: Option<(Instant, Change)> = None;
        for pair in topic.leaves.windows(2) {
            let [low, high] = pair else { continue };
            let (Some(low_rate), Some(high_rate)) = (low.rate, high.rate) else { continue };
            let load = load_of(config, low_rate).saturating_add(load_of(config, high_rate));
            let size = size_load_of(config, low.stored_bytes)
                .saturating_add(size_load_of(config, high.stored_bytes));
            let is_pair = low.span.is_buddy_of(high.span) && low.may_merge && high.may_merge;
            if !is_pair || load.max(size) >= MERGE_BELOW {
                continue;
            }
            let known = quiet.get(&low.seq).filter(|(buddy, _)| *buddy == high.seq);
            let since = known.map_or(now, |(_, since)| *since);
            self.quiet.insert(low.seq, (high.seq, since));
            let is_sustained = now.since(since) >= config.merge_after;
            if is_sustained && longest.is_none_or(|(other, _)| since < other) {
                longest = Some((since, Change::Merge { low: low.seq, high: high.seq }));
            }
        }
        longest.map(|(_, change)| change)
    }
}

/// Why a topic neither splits nor merges, if it does not.
pub(super) fn limit_of(vnode: &Vnode, id: TopicId) -> Option<SplitLimit> {
    let topic = vnode.stored(id)?;
    if topic.is_fixed() {
        Some(SplitLimit::Fixed)
    } else if topic.pin.is_some() {
        Some(SplitLimit::Pinned)
    } else {
        vnode.splits_held_for(id).map(|_| SplitLimit::UngroupedReader)
    }
}
