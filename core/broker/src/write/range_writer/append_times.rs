//! Keeps append times from decreasing within a range, and from an ancestor to its children.
//!
//! The one exception is a *rewind*, which brings a range back from the future after a wrong clock was
//! corrected:
//!
//! - Only a time that was confirmed shows that a timestamp is in the future.
//! - Times go back only between segments. A seal time still bounds the append times in its segment.
//! - The next segment opens at once, so that its opening time tells seeks when the wrong times ended.

use metadata::vnode::Segment;
use types::collections::{SortedMap, SortedSet};
use types::{RangeId, RangeSeq, SegmentId, TopicId, WallTime, limits};

use super::{Env, FollowUp, RangeWriter, Ranges, WriterState, placement};
use crate::api::action::SealCause;
use crate::cluster_clock::FUTURE_MS;
use crate::context::Context;

/// What deduplication must know about a range whose append times went back.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rewind {
    /// The latest time in the range and its ancestors.
    pub(crate) from: WallTime,
    /// Producers may still retry requests from before the rewind.
    pub(crate) is_recent: bool,
}

impl Ranges {
    /// A lower bound for the append times of a range whose ancestors are sealed.
    ///
    /// Seeking by time requires that a child's records are not older than its parents'. The search stops at
    /// ancestors that have records, because the same rule already holds for them.
    pub(crate) fn time_floor(&self, ctx: &Context, id: RangeId) -> WallTime {
        self.time_floor_of_all(ctx, id.topic, vec![id.seq])
    }

    /// The highest [`time_floor`](Self::time_floor) of the ranges in `next`. Visits a common ancestor once.
    pub(crate) fn time_floor_of_all(
        &self,
        ctx: &Context,
        topic: TopicId,
        mut next: Vec<RangeSeq>,
    ) -> WallTime {
        let vnode = ctx.meta.state_for(topic);
        let own = next.iter().map(|&seq| self.append_time_floor(ctx, RangeId { topic, seq }));
        let mut time = own.max().unwrap_or_default();
        let mut seen = SortedSet::new();
        while let Some(range) = next.pop().and_then(|seq| vnode.range(RangeId { topic, seq })) {
            for seq in &range.parents {
                let parent = RangeId { topic, seq: *seq };
                if seen.insert(*seq) {
                    time = time.max(self.append_time_floor(ctx, parent));
                    let has_records =
                        vnode.segments_of(parent).any(|(_, segment)| segment.end() > Some(segment.start));
                    if !has_records {
                        next.push(*seq);
                    }
                }
            }
        }
        time
    }

    /// A lower bound for a range's next append time, based on the range's own history, except the future.
    pub(crate) fn append_time_floor(&self, ctx: &Context, id: RangeId) -> WallTime {
        // This may be outdated if another node has been the primary since.
        let known = self.get(id).map(|range| range.appended_at).filter(|at| !ctx.rt.is_future(*at));
        recorded_floor(ctx, id).max(known.unwrap_or_default())
    }
}

/// The latest time, except the future, that the metadata records for a range.
pub(super) fn recorded_floor(ctx: &Context, id: RangeId) -> WallTime {
    let vnode = ctx.meta.state_for(id.topic);
    // Check two segments, because an empty last one may have been opened after the clock went backwards.
    let last = vnode.segments_of(id).rev().take(2).map(|(_, row)| row.sealed_at().unwrap_or(row.opened_at));
    let removed = vnode.range(id).map(|entry| entry.removed_until);
    last.chain(removed).filter(|at| !ctx.rt.is_future(*at)).max().unwrap_or_default()
}

impl RangeWriter {
    /// Takes the next step toward a new segment, which starts at the present.
    pub(super) fn rewind_if_ahead(&mut self, env: &mut Env<'_>) {
        if !env.ctx.rt.is_future(self.latest_time()) {
            return;
        }
        if self.open().is_some() {
            self.roll(env, SealCause::Age);
        } else if matches!(self.state, WriterState::Idle)
            && env.ctx.meta.is_range_active(self.id)
            && env.ctx.meta.state_for(self.id.topic).active_segment(self.id).is_none()
            && !placement::declines_primary(env.ctx, self.id)
        {
            env.follow_up(self.id, FollowUp::OpenNext);
        }
    }
}

/// Looks for times well after `present` in a range and its ancestors. Linear in their segments.
pub(crate) fn find_rewind(ctx: &Context, id: RangeId, present: WallTime) -> Option<Rewind> {
    ctx.rt.clock.as_ref()?;
    let vnode = ctx.meta.state_for(id.topic);
    let mut from = WallTime(0);
    let mut pending = SortedSet::from([id.seq]);
    // Children have higher numbers than their parents, so no range is visited twice.
    while let Some(seq) = pending.pop_last() {
        let Some(row) = vnode.range(RangeId { seq, ..id }) else { continue };
        let seals = vnode.segments_of(RangeId { seq, ..id }).filter_map(|(_, entry)| entry.sealed_at());
        from = seals.fold(from.max(row.removed_until), WallTime::max);
        pending.extend(row.parents.iter().copied());
    }
    (from > present && from.0 > ctx.rt.wall.0.saturating_add(FUTURE_MS / 2)).then(|| {
        let newest_first = vnode.segments_of(id).rev().map(|(_, entry)| entry);
        let is_recent = newest_first
            .take_while(|entry| entry.sealed_at() <= Some(present))
            .all(|entry| entry.opened_at.0.saturating_add(limits::PRODUCER_IDLE_MS) > present.0);
        Rewind { from, is_recent }
    })
}

/// Whether a request that was first sent at `sent_at` may have been appended before a rewind of the range or of an
/// ancestor. Linear in their segments.
pub(super) fn may_precede_rewind(ctx: &Context, id: RangeId, sent_at: WallTime) -> bool {
    if ctx.rt.clock.is_none() {
        return false;
    }
    let is_within_window =
        |earlier: WallTime, later: WallTime| earlier.0.saturating_add(limits::PRODUCER_IDLE_MS) > later.0;
    // Either the rewind is recent, or the wrong clock has dated the request shortly before it.
    let hides_request = |from: WallTime, to: WallTime| {
        from.0 > to.0.saturating_add(FUTURE_MS / 2)
            && sent_at <= from
            && (is_within_window(to, ctx.rt.wall) || is_within_window(sent_at, from))
    };
    let vnode = ctx.meta.state_for(id.topic);
    // Each range has the earliest time of all that follows it.
    let mut pending = SortedMap::from([(id.seq, ctx.rt.wall)]);
    while let Some((seq, mut next)) = pending.pop_last() {
        let range = RangeId { seq, ..id };
        let Some(row) = vnode.range(range) else { continue };
        for (_, segment) in vnode.segments_of(range).rev() {
            if segment.sealed_at().is_some_and(|sealed| hides_request(sealed, next)) {
                return true;
            }
            next = next.min(segment.opened_at);
        }
        if hides_request(row.removed_until, next) {
            return true;
        }
        for parent in &row.parents {
            let earliest = pending.entry(*parent).or_insert(next);
            *earliest = next.min(*earliest);
        }
    }
    false
}

/// Whether a segment that is dated in the future really ended before `at`, as a successor's opening time
/// shows.
pub(crate) fn ended_before(ctx: &Context, id: SegmentId, segment: &Segment, at: WallTime) -> bool {
    if ctx.rt.is_future(at) || !segment.sealed_at().is_some_and(|sealed| ctx.rt.is_future(sealed)) {
        return false;
    }
    let vnode = ctx.meta.state_for(id.range.topic);
    let opened_before = |(_, entry): (SegmentId, &Segment)| entry.opened_at < at;
    let mut lineage = SortedSet::from([id.range.seq]);
    vnode.segments_of(id.range).rev().take_while(|(later, _)| *later != id).any(opened_before)
        || vnode.ranges_of(id.range.topic).any(|(range, row)| {
            row.parents.iter().any(|parent| lineage.contains(parent))
                && lineage.insert(range.seq)
                && vnode.segments_of(range).any(opened_before)
        })
}
