//! Predicts what retention would delete of one topic, before a restore or a change of its limits.
//!
//! Ages ignore a hold of the cluster time, which only postpones a deletion.

use std::time::Duration;

use metadata::cluster::Policy;
use metadata::vnode::{Export, Sealed, Segment, SegmentState, Vnode};
use types::collections::SortedMap;
use types::settings::{Binding, Defaults};
use types::{KeySet, Offset, SegmentId, TopicId, WallTime};
use wire::backup::Expiry;

use super::byte_budgets::Budgets;
use super::consumed::consumed_by_all;
use super::minimum_size::ChainSizes;
use super::retention::count_expired;
use crate::context::Context;
use crate::metadata::retention_rules::{Bounds, Limits};

/// The end offset and the bytes of active segments, by range number.
pub(crate) type ActiveSizes = SortedMap<u64, (u64, u64)>;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Loss {
    pub(crate) records: u64,
    pub(crate) bytes: u64,
    /// The size of an active segment is unknown, a folded row may expire in part, or the node limit applies,
    /// which depends on other topics. Or a range loses only some keys, whose share is an estimate.
    pub(crate) may_be_more: bool,
}

/// What the next sweep would delete of a topic that is about to be restored, if `policy` defined its policy.
pub(crate) fn preview_expiry(
    ctx: &Context,
    export: Export,
    defaults: &Defaults,
    policy: Option<&Policy>,
) -> Expiry {
    let interval = ctx.rt.config.retention.interval;
    let (topic, row) = export.topic();
    let layers = match policy {
        Some(policy) => defaults.layers(Binding::Defined(policy), &row.settings),
        None => row.layers(ctx.meta.cluster(), defaults),
    };
    let limits = Bounds::of(&layers.resolve());
    let vnode = export.into_vnode();
    let records = |limits| preview_loss(ctx, &vnode, topic, limits, &ActiveSizes::new(), interval).records;
    Expiry {
        by_age: records(Bounds { bytes_min: None, bytes_max: None, budgets: Limits::default(), ..limits }),
        by_size: records(Bounds { age_max: None, read_age_max: None, ..limits }),
        range_bytes_max: limits.range_bytes(),
        node_bytes_max: limits.budgets.node,
    }
}

/// Splits a folded row evenly, because only the location has its real segments. Other rows stay as they are.
fn estimate_unfolded(id: SegmentId, row: &Segment) -> Vec<(SegmentId, Segment)> {
    const SLICES: u32 = 16;
    let (SegmentState::Sealed(whole), true) = (row.state, row.is_folded()) else {
        return vec![(id, row.clone())];
    };
    let part = |total: u64, slices: u32| (u128::from(total) * u128::from(slices) / u128::from(SLICES)) as u64;
    let slice = |index| {
        let [length, byte_size] =
            [whole.length, whole.byte_size].map(|it| part(it, index + 1) - part(it, index));
        let at = WallTime(whole.at.0 - part(whole.at.0.saturating_sub(row.opened_at.0), SLICES - 1 - index));
        let state = SegmentState::Sealed(Sealed { length, byte_size, at, ..whole });
        let row =
            Segment { start: row.start.plus(part(whole.length, index)), state, remote: None, ..row.clone() };
        (SegmentId { seq: id.seq.with_revision(index), ..id }, row)
    };
    (0..SLICES).map(slice).collect()
}

/// What is beyond `limits` after the time `ahead`. A lower limit seals an active segment early, so that counts as
/// a whole, with the age of its first record.
pub(crate) fn preview_loss(
    ctx: &Context,
    vnode: &Vnode,
    topic: TopicId,
    limits: Bounds,
    active: &ActiveSizes,
    ahead: Duration,
) -> Loss {
    let mut budgets = Budgets::default();
    let topic_budget = Limits { node: None, ..limits.budgets };
    let ahead_ms = ahead.as_millis().try_into().unwrap_or(u64::MAX);
    let age_ms = |_, at: WallTime| ctx.rt.wall.0.saturating_add(ahead_ms).saturating_sub(at.0);
    let as_sealed = |id: SegmentId, segment: &Segment, at: WallTime| {
        let mut segment = segment.clone();
        if let Some(&(end, byte_size)) = active.get(&id.range.seq.0).filter(|_| segment.is_active()) {
            let length = end.saturating_sub(segment.start.0);
            segment.state = SegmentState::Sealed(Sealed { length, byte_size, lost: 0, at, summary: None });
        }
        segment
    };
    let rows = |range| vnode.segments_of(range).flat_map(|(id, row)| estimate_unfolded(id, row));
    let mut loss = Loss::default();
    for (id, segment) in vnode.ranges_of(topic).flat_map(|(range, _)| rows(range)) {
        let segment = as_sealed(id, &segment, ctx.rt.wall);
        let may_expire = limits.range_bytes().or(limits.budgets.topic).is_some()
            || limits.read_age_max.is_some_and(|max| age_ms(0, segment.opened_at) > max);
        loss.may_be_more |= segment.is_active() && may_expire || limits.budgets.node.is_some();
        budgets.measure(id, &segment, topic_budget);
    }
    let chain_sizes = ChainSizes::measure(vnode, topic, |range| {
        let active_bytes =
            vnode.active_segment(range).map_or(0, |(id, row)| as_sealed(id, row, ctx.rt.wall).sealed_bytes());
        vnode.range_totals(range).1.saturating_add(active_bytes)
    });
    // The keys that expire in all earlier ranges.
    let mut expiring = KeySet::default();
    for (range, row) in Vec::from_iter(vnode.ranges_of(topic)).into_iter().rev() {
        let bytes_min = limits.bytes_min.and_then(|bytes| chain_sizes.share_of(range, bytes));
        let limits = Bounds { bytes_min, ..limits };
        let read = limits.depends_on_groups().then(|| consumed_by_all(vnode, range, row)).flatten();
        let (ids, segments): (Vec<SegmentId>, Vec<Segment>) =
            rows(range).map(|(id, it)| (id, as_sealed(id, &it, it.opened_at))).unzip();
        let evicted_end = budgets.evicted_end(vnode, range, topic_budget, usize::MAX);
        let over_budget = ids.iter().zip(&segments).take_while(|(id, row)| {
            row.is_evicted() && row.sealed_at().is_some_and(|at| budgets.exceeds_topic_limit(**id, at))
        });
        let count = match vnode.active_segment(range) {
            Some((id, _)) if budgets.exceeds_topic_limit(id, ctx.rt.wall) => ids.len(),
            _ => count_expired(segments.iter(), 0, limits, read.unwrap_or(Offset::ZERO), age_ms)
                .max(over_budget.count())
                .max(ids.partition_point(|id| Some(id.seq) < evicted_end)),
        };
        loss.may_be_more |= count > 0 && vnode.segments_of(range).any(|(_, row)| row.is_folded());
        let retained = row.expired_keys.divide(row.span).filter(|keys| !row.expired_keys.covers(*keys));
        let expiring_keys: u64 = retained.map(|keys| expiring.count_in(keys)).sum();
        for (index, segment) in segments.iter().enumerate() {
            let keys = if index < count { row.span.size() } else { expiring_keys };
            let part =
                |total: u64| (u128::from(total) * u128::from(keys)).div_ceil(row.span.size().into()) as u64;
            let records = segment.end().map_or(0, |end| end.since(segment.start));
            loss.records = loss.records.saturating_add(part(records));
            loss.bytes = loss.bytes.saturating_add(part(segment.sealed_bytes()));
            loss.may_be_more |= 0 < keys && keys < row.span.size();
        }
        if count > 0 {
            expiring.insert(row.span);
        }
    }
    loss
}
