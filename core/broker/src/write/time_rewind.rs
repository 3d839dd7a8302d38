//! Brings a range back from the future after a wrong clock was corrected.
//!
//! This is the one exception to the rule that a range's append times never decrease.
//!
//! - Only a time that was confirmed shows that a timestamp is in the future.
//! - Times go back only between segments. A seal time still bounds the append times in its segment.
//! - The next segment opens at once, so that its opening time tells seeks when the wrong times ended.

use std::collections::BTreeSet;

use metadata::vnode::{RangeState, Segment};
use types::{RangeId, SegmentId, WallTime, limits};

use crate::api::action::SealCause;
use crate::cluster_clock::{ClockStatus, FUTURE_MS};
use crate::mutants::Mutant;
use crate::node::Node;
use crate::write::range_writer::WriterState;

/// What deduplication must know about a range whose append times went back.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Rewind {
    /// The latest time in the range and its ancestors.
    pub(crate) from: WallTime,
    /// Producers may still retry requests from before the rewind.
    pub(crate) is_recent: bool,
}

impl Node {
    pub(crate) fn on_clock_status(&mut self, status: ClockStatus) {
        self.ctx.clock = Some(status);
        let ahead: Vec<RangeId> = self.ranges.keys().copied().filter(|id| self.is_range_ahead(*id)).collect();
        ahead.into_iter().for_each(|id| self.rewind_if_ahead(id));
    }

    /// Whether `at` must have come from a wrong clock.
    pub(crate) fn is_future(&self, at: WallTime) -> bool {
        at.0 > self.ctx.wall.0.saturating_add(FUTURE_MS)
            && self.ctx.clock.as_ref().is_some_and(|clock| clock.was_confirmed)
            && !self.ctx.config.has_mutant(Mutant::StayInFuture)
    }

    pub(crate) fn is_range_ahead(&self, id: RangeId) -> bool {
        self.ranges.get(&id).is_some_and(|range| self.is_future(range.latest_time()))
    }

    /// Takes the next step toward a new segment, which [`Self::open_next_segment`] starts at the present.
    pub(crate) fn rewind_if_ahead(&mut self, id: RangeId) {
        let Some(range) = self.ranges.get(&id).filter(|range| self.is_future(range.latest_time())) else {
            return;
        };
        let vnode = self.ctx.meta.state_for(id.topic);
        if matches!(range.state, WriterState::Open(_)) {
            self.drain_segment(id, SealCause::Age);
            self.seal_if_drained(id);
        } else if matches!(range.state, WriterState::Idle)
            && vnode.range(id).is_some_and(|row| row.state == RangeState::Active)
            && vnode.active_segment(id).is_none()
            && !self.ctx.declines_primary(id.topic)
        {
            self.open_next_segment(id);
        }
    }

    /// Looks for times well after `present` in a range and its ancestors. Linear in their segments.
    pub(crate) fn find_rewind(&self, id: RangeId, present: WallTime) -> Option<Rewind> {
        self.ctx.clock.as_ref()?;
        let vnode = self.ctx.meta.state_for(id.topic);
        let (mut from, mut pending) = (WallTime(0), BTreeSet::from([id.seq]));
        // Children have higher numbers than their parents, so no range is visited twice.
        while let Some(seq) = pending.pop_last() {
            let Some(row) = vnode.range(RangeId { seq, ..id }) else { continue };
            let seals = vnode.segments_of(RangeId { seq, ..id }).filter_map(|(_, entry)| entry.sealed_at());
            from = seals.fold(from.max(row.removed_until), WallTime::max);
            pending.extend(row.parents.iter().copied());
        }
        (from > present && from.0 > self.ctx.wall.0.saturating_add(FUTURE_MS / 2)).then(|| {
            let newest_first = vnode.segments_of(id).rev().map(|(_, entry)| entry);
            let is_recent = newest_first
                .take_while(|entry| entry.sealed_at() <= Some(present))
                .all(|entry| entry.opened_at.0.saturating_add(limits::PRODUCER_IDLE_MS) > present.0);
            Rewind { from, is_recent }
        })
    }

    /// Whether a segment that is dated in the future really ended before `at`, as a successor's opening time
    /// shows.
    pub(crate) fn ended_before(&self, id: SegmentId, segment: &Segment, at: WallTime) -> bool {
        if self.is_future(at) || !segment.sealed_at().is_some_and(|sealed| self.is_future(sealed)) {
            return false;
        }
        let vnode = self.ctx.meta.state_for(id.range.topic);
        let opened_before = |(_, entry): (SegmentId, &Segment)| entry.opened_at < at;
        let mut lineage = BTreeSet::from([id.range.seq]);
        vnode.segments_of(id.range).rev().take_while(|(later, _)| *later != id).any(opened_before)
            || vnode.ranges_of(id.range.topic).any(|(range, row)| {
                row.parents.iter().any(|parent| lineage.contains(parent))
                    && lineage.insert(range.seq)
                    && vnode.segments_of(range).any(opened_before)
            })
    }
}
