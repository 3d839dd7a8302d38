//! Decides from the metadata when a range is compacted, how far, and which segments are merged.

use metadata::vnode::{Ledger, RangeState, Segment, Stall, Topic, Vnode};
use types::collections::SortedSet;
use types::settings::{COMPACTION_LAG_MS_MAX, COMPACTION_LAG_MS_MIN, DELETE_RETENTION_MS, DIRTY_RATIO_MIN};
use types::{NodeId, Offset, RangeId, TopicId, WallTime};

use super::erasure::{self, Erasure};
use crate::context::Context;
use crate::metadata::Catalog;
use crate::metadata::retention_rules::{ROLL_DIVISOR, retention_bounds};
use crate::payload::{Aborted, Source};

/// Segments below this size are merged whatever the segment size. A row costs about as much.
const MERGED_BYTES_MIN: u64 = 512;
/// A segment that seems to open this long before its predecessor's seal follows a rewind of the clock.
const REWIND_MS: u64 = 10_000;

/// How much of the clean part a pass searches for the latest frames of producers.
const PRODUCER_SEARCH_BYTES: u64 = 4 * 1024 * 1024;

/// What a pass over one range would do now.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// Sealed bytes beyond the clean offset that are old enough.
    pub(crate) dirty_bytes: u64,
    /// The bytes before them, with the range's share of its ancestors.
    pub(crate) clean_bytes: u64,
    /// The offsets whose keys to map. Empty unless they are worth a pass.
    pub(super) dirty: std::ops::Range<Offset>,
    pub(super) expire_below: Offset,
    /// The topic is not compacted. The pass maps no keys, and removes the aborted records below `dirty.end`.
    pub(crate) only_aborts: bool,
    /// If set, the pass maps no keys either, and removes these deleted records.
    pub(crate) erasure: Option<Erasure>,
    is_due: bool,
    pub(super) rows_visited: usize,
}

impl Backlog {
    /// `None` unless the topic is compacted, has too many aborted transactions, or has deleted records to erase.
    pub(crate) fn of(ctx: &Context, id: RangeId) -> Option<Self> {
        let compaction = Self::of_compaction(ctx, id);
        let Some(erasure) = erasure::plan(ctx, id) else { return compaction };
        // An unreadable segment must not keep the other ones from being compacted.
        let is_stalled = ctx.meta.state_for(id.topic).range(id)?.compaction().stall.is_some();
        if is_stalled && compaction.as_ref().is_some_and(Self::is_due) {
            return compaction;
        }
        Some(Self {
            dirty: erasure.end..erasure.end,
            erasure: Some(erasure),
            is_due: true,
            ..Self::default()
        })
    }

    fn of_compaction(ctx: &Context, id: RangeId) -> Option<Self> {
        let vnode = ctx.meta.state_for(id.topic);
        let topic @ Topic { settings, ledgers, .. } = vnode.resolve(id.topic).ok()?.row();
        // Otherwise they would reach the limit at which the topic refuses transactions.
        let has_many_aborts = ledgers.abort_count() >= ctx.rt.config.compaction.aborts_max;
        if !settings.is_compacted() {
            let Ledger { through, aborts, .. } = vnode.ledger(id).filter(|_| has_many_aborts)?;
            let is_due = aborts.ended_in(Offset::ZERO..*through).next().is_some()
                && !vnode.awaits_producers(id, *through);
            return is_due.then(|| Self {
                dirty: *through..*through,
                only_aborts: true,
                is_due,
                ..Self::default()
            });
        }
        let range = vnode.range(id)?;
        let state = range.compaction();
        let age = |at: WallTime| ctx.rt.confirmed_age_ms(at).unwrap_or(0);
        let layers = ctx.meta.layers(topic);
        let lag_min: u64 = layers.parse(COMPACTION_LAG_MS_MIN).value?;
        // A record of an open transaction may yet be aborted, and must supersede nothing.
        let stable_end = vnode.settled_transactions(id).map(|(end, _)| end);

        let mut dirty_bytes = 0_u64;
        let mut clean_bytes = 0_u64;
        let mut rows_visited = 0;
        let mut is_folded = false;
        let mut dirty = state.clean..state.clean;
        let mut oldest = None;
        for (_, row) in vnode.segments_of(id) {
            let Some((end, sealed_at)) = row.end().zip(row.sealed_at()) else { break };
            is_folded |= row.is_folded();
            let offsets = end.since(row.start.max(state.clean));
            if offsets > 0 {
                if age(sealed_at) < lag_min
                    || stable_end.is_some_and(|stable| end > stable)
                    || vnode.awaits_producers(id, end)
                {
                    break;
                }
                dirty.end = end;
                oldest.get_or_insert(row.opened_at);
            }
            let bytes = share(row.sealed_bytes(), offsets, end.since(row.start));
            dirty_bytes = dirty_bytes.saturating_add(bytes);
            clean_bytes = clean_bytes.saturating_add(row.sealed_bytes() - bytes);
            rows_visited += 1;
        }
        for ancestor in ancestors(vnode, id) {
            let bytes =
                share(vnode.range_totals(ancestor).1, range.span.size(), vnode.range(ancestor)?.span.size());
            clean_bytes = clean_bytes.saturating_add(bytes);
            rows_visited += 1;
        }

        let ratio: f64 = layers.parse(DIRTY_RATIO_MIN).value?;
        let is_worth_a_pass = dirty_bytes as f64 >= ratio * (dirty_bytes as f64 + clean_bytes as f64)
            || oldest.map(age) >= Some(layers.parse(COMPACTION_LAG_MS_MAX).value?)
            || has_many_aborts
            // Its ratio will never rise.
            || range.state != RangeState::Active
            || state.stall.is_some();
        if !is_worth_a_pass {
            dirty.end = dirty.start;
        }
        let retention: u64 = layers.parse(DELETE_RETENTION_MS).value?;
        let expiring = state.tombstones.iter().take_while(|(_, at)| age(*at) >= retention);
        let expire_below = expiring.last().map_or(state.expired, |(end, _)| *end);
        let is_due = !dirty.is_empty() || expire_below > state.expired || state.stall.is_some();
        // The vnode leader unfolds the rows first.
        let is_due = is_due && !is_folded;
        Some(Self {
            dirty_bytes,
            clean_bytes,
            dirty,
            expire_below,
            only_aborts: false,
            erasure: None,
            is_due,
            rows_visited,
        })
    }

    pub(crate) fn is_due(&self) -> bool {
        self.is_due
    }
}

fn share(bytes: u64, part: u64, whole: u64) -> u64 {
    (u128::from(bytes) * u128::from(part.min(whole))).div_ceil(u128::from(whole.max(1))) as u64
}

/// Where a pass begins to count the frames of each producer. If it counted only dirty ones, a producer that sends
/// few between two passes would keep the headers of all its removed frames.
pub(super) fn producer_search_start(vnode: &Vnode, id: RangeId, dirty_start: Offset) -> Offset {
    let mut start = dirty_start;
    let mut left = PRODUCER_SEARCH_BYTES;
    for (_, row) in vnode.segments_of(id).rev().filter(|(_, row)| row.start < dirty_start) {
        let offsets = row.end().map_or(0, |end| end.min(dirty_start).since(row.start));
        if row.sealed_bytes() >= left {
            return row.start.plus(offsets - share(offsets, left, row.sealed_bytes()));
        }
        (start, left) = (row.start, left - row.sealed_bytes());
    }
    start
}

pub(super) fn source(vnode: &Vnode, id: RangeId) -> Option<Source> {
    vnode.range(id)?;
    let aborts = vnode.settled_transactions(id).into_iter().flat_map(|(_, aborts)| aborts);
    let aborted = aborts.map(|it| Aborted { producer: it.producer.0, first: it.first, marker: it.marker });
    Some(Source { range: id.seq, aborted: aborted.collect() })
}

/// The earlier ranges that have covered some of the range's keys, newest first.
pub(super) fn ancestors(vnode: &Vnode, id: RangeId) -> Vec<RangeId> {
    let Some(own) = vnode.range(id) else { return Vec::new() };
    let mut found = Vec::new();
    let mut pending = SortedSet::from_iter(&own.parents);
    // Children have higher numbers than their parents, so no range is visited twice.
    while let Some(&seq) = pending.pop_last() {
        let id = RangeId { seq, ..id };
        if let Some(row) =
            vnode.range(id).filter(|row| row.span.covers(own.span) || own.span.covers(row.span))
        {
            found.push(id);
            pending.extend(&row.parents);
        }
    }
    found
}

/// The ranges that a pass over this one may rewrite: itself and its ancestors.
pub(super) fn lineage(vnode: &Vnode, id: RangeId) -> SortedSet<RangeId> {
    ancestors(vnode, id).into_iter().chain([id]).collect()
}

/// Whether a replacement that has `bytes` for the segments from `first` to `last` should take in `next`.
///
/// Retention deletes whole segments by their last record, so a merged one stays as short as a rolled one.
pub(super) fn should_merge(
    ctx: &Context,
    topic: TopicId,
    bytes: u64,
    [first, last, next]: [&Segment; 3],
) -> bool {
    let Some((before, at)) = last.sealed_at().zip(next.sealed_at()) else { return false };
    let vnode = ctx.meta.state_for(topic);
    let bounds = retention_bounds(&ctx.meta, topic);
    let own = ctx.meta.config(topic).segment_bytes;
    let budgets = bounds.budgets.topic.into_iter().chain(bounds.budgets.node);
    let limits = budgets.map(|it| it / vnode.leaf_count_of(topic).max(1) as u64).chain(bounds.range_bytes());
    let size = own.unwrap_or(u64::MAX).min(ctx.rt.config.segment_bytes);
    bytes < limits.map(|it| it / ROLL_DIVISOR).fold((size / 2).max(MERGED_BYTES_MIN), u64::min)
        && bounds.read_age_max.is_none_or(|age| at.0.saturating_sub(first.opened_at.0) <= age / ROLL_DIVISOR)
        && last.lost() == 0
        && next.lost() == 0
        && !next.is_folded()
        && before.0 <= next.opened_at.0.saturating_add(REWIND_MS)
}

/// The cause in words, and what an operator can do.
pub(crate) fn describe_stall(meta: &Catalog, stall: Stall) -> (String, &'static str) {
    let name =
        |id: NodeId| meta.cluster().node(id).map_or_else(|| id.to_string(), |it| it.name.as_str().to_owned());
    let place = |id: types::SegmentId| {
        format!("segment {} of {} {}", id.seq.number(), meta.terms(id.range.topic).range, id.range.seq.0)
    };
    match stall {
        Stall::Damaged { segment, offset } => (
            format!(
                "no replica of {} has a usable batch at offset {offset} (loss token {})",
                place(segment),
                crate::read::loss_token(segment)
            ),
            "tombstones are kept and Kafka consumers stop until you restore a replica, or give up the segment's \
             lost records (which may include restored transactions) with \
             `malachi topic accept-loss TOPIC --loss-token TOKEN`",
        ),
        Stall::Unreachable { segment } if meta.segment(segment).is_some_and(Segment::is_evicted) => (
            format!("{} cannot be read from the object store", place(segment)),
            "see `malachi tier status`, and the log of the vnode's leader",
        ),
        Stall::Unreachable { segment } => (
            format!("no replica of {} can be read", place(segment)),
            "find its nodes with `malachi segment ls`, and start one of them",
        ),
        Stall::DiskFull { node } => (
            format!("{} has no space for a compacted segment", name(node)),
            "free space for two segments on that node, or add a node",
        ),
        Stall::WriteFailed { node } => (
            format!("{} failed to write or verify a compacted segment", name(node)),
            "run `malachi explain node` on it",
        ),
        Stall::TooFewNodes => (
            "too few nodes are available for the replicas of a compacted segment".to_owned(),
            "start the nodes that are down, finish or cancel a drain, or change the topic's placement",
        ),
    }
}
