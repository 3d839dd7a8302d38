//! Tracks the active and sealed segments of each range from the node's log events.

use types::collections::{SortedMap, SortedSet};
use types::{Offset, RangeId, SegmentId};

use crate::invariants::{Violation, ensure, segments};

/// The segments of one range.
#[derive(Clone, Debug, Default)]
struct SegmentChain {
    /// The segment opened during this boot, until it is sealed.
    active: Option<SegmentId>,
    opened_this_boot: bool,
    /// A segment left open by an earlier boot, with its base offset. It may have been sealed without a log
    /// event.
    leftover: Option<(SegmentId, Offset)>,
    /// End offset of the last segment, if its seal was logged during this boot.
    end: Option<Offset>,
    base: Offset,
    opened: SortedSet<SegmentId>,
    sealed: SortedMap<SegmentId, Offset>,
    /// All offsets below this were acknowledged or read.
    committed_end: u64,
    /// The last end offset that a topic description reported during this boot.
    reported_end: u64,
}

/// The segments of all ranges.
#[derive(Clone, Debug, Default)]
pub(in super::super) struct Segments {
    chains: SortedMap<RangeId, SegmentChain>,
    /// Ranges that must not accept writes because a descendant has opened a segment.
    closed: SortedSet<RangeId>,
}

impl Segments {
    /// Checks and records a newly opened segment. `ancestors` are the ranges that previously held its keys.
    pub(in super::super) fn on_opened(
        &mut self,
        segment: SegmentId,
        base: Offset,
        ancestors: &[RangeId],
    ) -> Result<(), Violation> {
        ensure(!self.closed.contains(&segment.range), "INV-11", || {
            format!("{segment} was opened after a descendant of its range became writable")
        })?;
        for ancestor in ancestors {
            let open = self.chains.get(ancestor).and_then(|chain| chain.active);
            segments::parent_sealed(segment, open)?;
        }
        self.closed.extend(ancestors);
        let chain = self.chains.entry(segment.range).or_default();
        ensure(chain.opened.insert(segment), "INV-12", || format!("{segment} is opened a second time"))?;
        segments::one_active(segment, chain.active)?;
        match (chain.leftover.take(), chain.end) {
            // The leftover segment was sealed without a log event, at or after its base offset.
            (Some((leftover, start)), _) => {
                segments::end_covers_acknowledged(leftover, base, chain.committed_end.max(start.0))?
            }
            (None, Some(end)) => segments::follows(segment, base, end)?,
            (None, None) => segments::end_covers_acknowledged(segment, base, chain.committed_end)?,
        }
        chain.active = Some(segment);
        chain.opened_this_boot = true;
        chain.base = base;
        chain.end = None;
        Ok(())
    }

    /// Checks and records a seal.
    pub(in super::super) fn on_sealed(&mut self, segment: SegmentId, end: Offset) -> Result<(), Violation> {
        let chain = self.chains.entry(segment.range).or_default();
        segments::end_covers_acknowledged(segment, end, chain.committed_end)?;
        segments::sealed_once(segment, chain.sealed.insert(segment, end))?;
        chain.active = None;
        chain.leftover = None;
        chain.end = Some(end);
        Ok(())
    }

    pub(in super::super) fn on_crash(&mut self) {
        for chain in self.chains.values_mut() {
            chain.leftover = chain.active.take().map(|segment| (segment, chain.base)).or(chain.leftover);
            // A segment may have been registered and sealed without a log event.
            chain.end = None;
            chain.opened_this_boot = false;
            chain.reported_end = 0;
        }
    }

    /// Records a lower bound on a range's acknowledged records. Only records whose range is known are
    /// counted.
    pub(in super::super) fn on_acked(&mut self, range: RangeId, count: u64) {
        let chain = self.chains.entry(range).or_default();
        // Each record has its own offset.
        chain.committed_end = chain.committed_end.max(count);
    }

    /// Checks and records a cursor issued at offset `next` of a range.
    pub(in super::super) fn read_up_to(&mut self, range: RangeId, next: Offset) -> Result<(), Violation> {
        let chain = self.chains.entry(range).or_default();
        if chain.active.is_none() && chain.leftover.is_none() {
            segments::within_sealed_end(range, next, chain.end)?;
        }
        chain.committed_end = chain.committed_end.max(next.0);
        Ok(())
    }

    /// Checks that the reported end offset of a range does not decrease.
    pub(in super::super) fn on_described(&mut self, range: RangeId, end: u64) -> Result<(), Violation> {
        let chain = self.chains.entry(range).or_default();
        if chain.opened_this_boot {
            segments::end_never_decreases(range, chain.reported_end.max(chain.committed_end), end)?;
            chain.reported_end = end;
        }
        Ok(())
    }

    pub(in super::super) fn active(&self, range: RangeId) -> Option<SegmentId> {
        self.chains.get(&range)?.active
    }

    /// Whether the range opened a segment during this boot.
    pub(in super::super) fn was_opened(&self, range: RangeId) -> bool {
        self.chains.get(&range).is_some_and(|chain| chain.opened_this_boot)
    }

    /// Whether the node ever logged opening a segment for the range.
    pub(in super::super) fn was_ever_opened(&self, range: RangeId) -> bool {
        self.chains.get(&range).is_some_and(|chain| !chain.opened.is_empty())
    }

    /// Whether an earlier boot left a segment open, in which case the node may not know the range's end
    /// offset.
    pub(in super::super) fn has_leftover(&self, range: RangeId) -> bool {
        self.chains.get(&range).is_some_and(|chain| chain.leftover.is_some())
    }

    /// Iterates over the logged seals of a range.
    pub(in super::super) fn seals(&self, range: RangeId) -> impl Iterator<Item = (SegmentId, Offset)> + '_ {
        let sealed = self.chains.get(&range).into_iter().flat_map(|chain| &chain.sealed);
        sealed.map(|(segment, end)| (*segment, *end))
    }

    pub(in super::super) fn remove_ranges(&mut self, should_remove: impl Fn(RangeId) -> bool) {
        self.chains.retain(|range, _| !should_remove(*range));
        self.closed.retain(|range| !should_remove(*range));
    }
}
