//! Redoes, from the replicas, the swaps that recovered metadata lacks. No Raft command reaches this.
//!
//! The segments that such metadata lists are deleted, so their replacement has the only copy of the records. A
//! sealed replacement is valid whether or not its swap was committed.

use types::collections::SortedMap;
use types::{NodeId, SegmentId, SegmentSeq, WallTime};

use super::tables::Tables;
use super::{LocalReplica, Sealed, Segment, SegmentState};

type Replicas = SortedMap<SegmentId, LocalReplica>;

impl Tables {
    /// Whether a replica without a row is a replacement, or was replaced.
    pub(super) fn is_part_of_swap(&self, id: SegmentId, found: &LocalReplica) -> bool {
        self.segments.get(id).is_none() && (id.seq.revision() > 0 || self.is_replaced(id, found.base))
    }

    /// Call in id order, and then [`Self::use_up`]. Returns `None` if the replica contradicts the metadata.
    pub(super) fn redo_swap(
        &mut self,
        id: SegmentId,
        replicas: &Replicas,
        nodes: &[NodeId],
        now: WallTime,
    ) -> Option<()> {
        let found = replicas.get(&id)?;
        let range = self.ranges.get(id.range)?;
        let state = range.compaction();
        let is_undecided = id.seq.revision() > state.revision || state.staged == Some(id.seq);
        if !is_undecided || !found.is_sealed {
            return Some(());
        }
        let [first, last] = [0, u64::MAX].map(|seq| SegmentId { seq: SegmentSeq(seq), ..id });
        let mut newer = replicas.range(first..=last).filter(|(it, _)| it.seq.revision() > id.seq.revision());
        let is_newest = newer.clone().next().is_none();
        if newer.any(|(_, it)| it.is_sealed && it.base < found.end && found.base < it.end) {
            return Some(());
        }
        let is_prepared = range.prepared.as_ref().is_some_and(|next| next.seq == id.seq.with_revision(0));
        if id.seq >= range.next_segment_seq || is_prepared {
            self.ranges.set_prepared(id.range, None);
            self.register_found(id, replicas, nodes, now)?;
        }
        let from = std::ops::Bound::Included(id.seq.with_revision(0));
        let run = self.segments.of_range_from(id.range, from).take_while(|(_, row)| row.start < found.end);
        let run: Vec<_> = run.map(|(id, row)| (id, row.clone())).collect();
        // Otherwise retention has shortened the run, and the swap was refused.
        let Some(((_, first), (_, last))) = run.first().filter(|it| it.1.start == found.base).zip(run.last())
        else {
            return Some(());
        };
        // The newest one may not have passed its verification.
        let is_intact = |(id, row): &(SegmentId, Segment)| {
            replicas.get(id).is_some_and(|it| it.is_sealed && Some(it.end) == row.end())
        };
        if is_newest && last.end() == Some(found.end) && run.iter().all(is_intact) {
            return Some(());
        }
        let lost = last.next_start().map_or(0, |next| next.0.saturating_sub(found.end.0));
        if last.end() > Some(found.end) {
            return None;
        }
        if last.is_active() {
            self.ranges.set_prepared(id.range, None);
        }
        let range = self.ranges.get_mut(id.range)?;
        let added = found.end.0.saturating_sub(range.sealed_end.0);
        range.sealed_end = range.sealed_end.max(found.end);
        if !range.is_leaf() {
            self.topics.get_mut(id.range.topic)?.count_retired(range.span, added);
        }
        let length = found.end.since(found.base);
        let at = last.sealed_at().filter(|_| added == 0).unwrap_or(now);
        let state = SegmentState::Sealed(Sealed { length, byte_size: found.bytes, lost, at, summary: None });
        run.iter().for_each(|(old, _)| drop(self.segments.remove(*old)));
        self.segments.insert(id, Segment { replicas: nodes.to_vec(), state, remote: None, ..*first });
        Some(())
    }

    /// Keeps a replica's id from being allocated again, and its segment from being discarded as staged.
    pub(super) fn use_up(&mut self, id: SegmentId, found: &LocalReplica) {
        if id.seq.revision() == 0 && !self.is_replaced(id, found.base) {
            return;
        }
        let Some(range) = self.ranges.get_mut(id.range) else { return };
        let state = range.compaction_mut();
        (state.revision, state.staged) = (state.revision.max(id.seq.revision()), None);
        if id.seq >= range.next_segment_seq {
            range.next_segment_seq = id.seq.next();
            self.ranges.set_prepared(id.range, None);
        }
    }
}
