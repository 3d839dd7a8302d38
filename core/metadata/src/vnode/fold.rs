//! Keeps a long range's metadata small: a *folded* row stands for evicted rows that a list in the location holds.
//!
//! Folding and unfolding give their rows a new revision, as compaction does, so an id always means the same
//! offsets. A range's oldest row is not folded, so that retention still deletes one segment at a time.

use std::ops::Bound::Included;

use types::codec::Codec;
use types::collections::{SharedSort, SortedSet};
use types::{Offset, RangeId, SegmentId, SegmentSeq, WallTime};

use super::compaction::{Compaction, merged_summary};
use super::tables::Tables;
use super::{Refusal, Remainder, Remote, Sealed, Segment, SegmentState, Vnode};

/// Arguments of [`CompactionStep::Fold`](super::CompactionStep::Fold) and its inverse.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Fold {
    pub list: Remote,
    /// The content of the list.
    pub rows: Vec<(SegmentSeq, Segment)>,
}

impl Segment {
    /// See [`Remote::depth`].
    #[must_use]
    pub fn fold_depth(&self) -> u8 {
        self.remote.as_ref().map_or(0, |remote| remote.depth)
    }

    /// The row that stands for `rows`. `None` unless they are evicted and consecutive, and have no lost offsets.
    #[must_use]
    pub fn folding(rows: &[(SegmentSeq, Self)], list: Remote) -> Option<Self> {
        let Self { start, opened_at, .. } = rows.first()?.1;
        let mut end = start;
        let mut byte_size = 0_u64;
        let mut at = WallTime(0);
        for (_, row) in rows {
            let SegmentState::Sealed(sealed @ Sealed { lost: 0, .. }) = row.state else { return None };
            if row.start != end || !row.is_evicted() || !row.is_uploaded() || row.fold_depth() >= list.depth {
                return None;
            }
            (end, byte_size) = (end.checked_add(sealed.length)?, byte_size.checked_add(sealed.byte_size)?);
            at = at.max(sealed.at);
        }
        let summary = merged_summary(rows.iter().map(|(_, row)| row));
        let state =
            SegmentState::Sealed(Sealed { length: end.since(start), byte_size, lost: 0, at, summary });
        (rows.is_sorted_by(|a, b| a.0.number() < b.0.number()) && !list.has_gaps).then(|| Self {
            start,
            replicas: Vec::new(),
            opened_at,
            state,
            remote: Some(Box::new(list)),
        })
    }
}

impl Vnode {
    /// Whether compaction, erasure or a recall needs each of the range's segments as a row.
    fn needs_all_rows(&self, range: RangeId) -> bool {
        self.stored(range.topic).is_none_or(|it| it.settings.is_compacted() || it.is_recalled)
            || self.range(range).is_some_and(super::Range::has_unerased_keys)
    }

    /// The next row to unfold.
    #[must_use]
    pub fn next_unfold(&self, range: RangeId) -> Option<(SegmentId, Remote)> {
        let mut rows = self.segments_of(range).take(if self.needs_all_rows(range) { usize::MAX } else { 1 });
        rows.find_map(|(id, row)| row.is_folded().then_some((id, **row.remote.as_ref()?)))
            .or_else(|| self.remainders(range).iter().find_map(Remainder::folded_successor))
    }

    /// The oldest run of at least `count` rows that can be folded. Its first and last row have its highest depth, so
    /// depths grow with the logarithm of the number of segments.
    #[must_use]
    pub fn next_fold(&self, range: RangeId, count: usize) -> Option<Vec<(SegmentSeq, Segment)>> {
        let mut rows = self.segments_of(range).peekable();
        let (oldest, _) = rows.next().filter(|_| !self.needs_all_rows(range))?;
        // Rows that were unfolded together with the oldest are about to expire.
        while rows
            .next_if(|(id, _)| id.seq.revision() > 0 && id.seq.revision() == oldest.seq.revision())
            .is_some()
        {}
        // Compaction removes aborted records, and the ledger cannot forget them before that.
        let ledger = self.tables.ledger(range);
        let stable_end = ledger.map_or(Offset(u64::MAX), super::Ledger::stable_end);
        let mut aborts = Vec::from_iter(ledger.iter().flat_map(|it| it.aborts.iter()));
        aborts.shared_sort_by_key(|it| std::cmp::Reverse(it.first));
        let mut awaits_rewrite = SortedSet::new();
        for remainder in self.remainders(range) {
            awaits_rewrite.extend(remainder.rows.iter().chain(&remainder.successor).map(|(id, _)| *id));
        }
        let mut runs: Vec<Vec<(SegmentSeq, &Segment)>> = Vec::new();
        while let Some((id, row)) = rows.next() {
            let end = row.end().filter(|end| *end <= stable_end)?;
            while aborts.pop_if(|it| it.marker < row.start).is_some() {}
            let has_aborts = aborts.last().is_some_and(|it| it.first < end);
            // Searches and retention must see a row that a wrong clock has dated.
            let is_misdated = rows.peek().and_then(|(_, next)| next.sealed_at()) < row.sealed_at();
            let is_at_remainder = awaits_rewrite.contains(&id)
                || rows.peek().is_some_and(|(next, _)| awaits_rewrite.contains(next));
            let ends_at_gap = row.lost() > 0 || self.jump_at(range, end).is_some();
            if !row.is_evicted() || ends_at_gap || has_aborts || is_misdated || is_at_remainder {
                runs.clear();
                continue;
            }
            let depth = usize::from(row.fold_depth());
            runs.resize(runs.len().max(depth + 1), Vec::new());
            runs[..depth].iter_mut().for_each(Vec::clear);
            runs[depth].push((id.seq, row));
            runs[depth + 1..]
                .iter_mut()
                .filter(|run| !run.is_empty())
                .for_each(|run| run.push((id.seq, row)));
            if runs[depth].len() >= count.max(2) {
                return Some(runs[depth].iter().map(|&(seq, row)| (seq, row.clone())).collect());
            }
        }
        None
    }
}

impl Compaction {
    /// Whether compaction may have removed records.
    #[must_use]
    pub fn has_rewritten(&self) -> bool {
        self.revision > self.folds
    }

    /// A staged replacement must keep the highest revision.
    pub(super) fn allocate_for_fold(&mut self) -> Result<u32, Refusal> {
        let next = self.revision.checked_add(1).filter(|_| self.staged.is_none());
        (self.revision, self.folds) = (next.ok_or(Refusal::InvalidSegmentId)?, self.folds.saturating_add(1));
        Ok(self.revision)
    }
}

/// Both return the rows that they remove.
impl Tables {
    pub(super) fn fold(
        &mut self,
        range: RangeId,
        fold: &Fold,
        revision: u32,
    ) -> Result<Vec<SegmentSeq>, Refusal> {
        let folded = Segment::folding(&fold.rows, fold.list).ok_or(Refusal::InvalidCommand)?;
        let first = fold.rows[0].0;
        let current = self.segments.of_range_from(range, Included(first)).take(fold.rows.len());
        if !current.map(|(id, row)| (id.seq, row)).eq(fold.rows.iter().map(|(seq, row)| (*seq, row))) {
            return Err(Refusal::StaleRemote);
        }
        fold.rows.iter().for_each(|&(seq, _)| drop(self.segments.remove(SegmentId { range, seq })));
        self.segments.insert(SegmentId { range, seq: first.with_revision(revision) }, folded);
        Ok(fold.rows.iter().map(|(seq, _)| *seq).collect())
    }

    pub(super) fn unfold(
        &mut self,
        id: SegmentId,
        fold: Fold,
        revision: u32,
    ) -> Result<Vec<SegmentSeq>, Refusal> {
        let expected = Segment::folding(&fold.rows, fold.list).ok_or(Refusal::InvalidCommand)?;
        let row = self.segments.get(id).ok_or(Refusal::NoSuchSegment)?;
        if (&row.remote, row.start, row.next_start()) != (&expected.remote, expected.start, expected.end()) {
            return Err(Refusal::StaleRemote);
        }
        // A restore may have renumbered the folded row.
        let first = fold.rows[0].0.number();
        let number = |seq: SegmentSeq| id.seq.number() + (seq.number() - first);
        let next = self.segments.of_range_from(id.range, Included(id.seq)).nth(1).map(|(next, _)| next.seq);
        let limit = next.or(self.ranges.get(id.range).map(|range| range.next_segment_seq));
        if fold.rows.last().map(|(seq, _)| number(*seq)) >= limit.map(SegmentSeq::number) {
            return Err(Refusal::InvalidSegmentId);
        }
        self.segments.remove(id);
        for (seq, row) in fold.rows {
            self.segments
                .insert(SegmentId { seq: SegmentSeq(number(seq)).with_revision(revision), ..id }, row);
        }
        Ok(vec![id.seq])
    }
}
