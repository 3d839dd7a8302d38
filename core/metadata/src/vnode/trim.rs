//! Where the retained records of a range start.
//!
//! Kafka's DeleteRecords raises the range's start offset. The records below it count as expired at once, and
//! retention deletes a segment when all its records do.
//!
//! A key's records expire oldest first, or a value would outlast its tombstone. So the command by which a range loses
//! a record also expires the range's keys in its ancestors. Their other keys stay.

use types::{KeySpan, Offset, RangeId, RangeSeq, TopicId, WallTime};

use super::tables::Tables;
use super::{Range, Refusal, Reply, Vnode};

impl Tables {
    pub(super) fn trim_ranges(
        &mut self,
        topic: TopicId,
        starts: &[(RangeSeq, Offset)],
    ) -> Result<Reply, Refusal> {
        let row = self.topics.get(topic).ok_or(Refusal::NoSuchTopic)?;
        if starts.iter().any(|(seq, _)| *seq >= row.next_range_seq) {
            return Err(Refusal::NoSuchRange);
        }
        for &(seq, start) in starts {
            let id = RangeId { topic, seq };
            let Some(range) = self.ranges.get_mut(id) else { continue };
            // Only the proposer knows where an active segment ends.
            let start = if self.segments.active(id).is_some() { start } else { start.min(range.sealed_end) };
            range.start = range.start.max(start);
            if start > Offset::ZERO {
                self.expire_ancestors(id);
            }
        }
        Ok(Reply::RangesTrimmed)
    }

    /// Expires the range's keys in all its ancestors.
    pub(super) fn expire_ancestors(&mut self, id: RangeId) {
        for (ancestor, keys) in self.retained_ancestors(id) {
            let row = self.ranges.get_mut(ancestor).expect("an ancestor has a row");
            row.expired_keys.insert(keys);
            if row.expired_keys.covers(row.span) {
                row.start = row.start.max(row.sealed_end);
            }
        }
    }

    /// The ancestors that retain some of the range's keys, each with the keys that the two have in common.
    fn retained_ancestors(&self, id: RangeId) -> Vec<(RangeId, KeySpan)> {
        let Some(span) = self.ranges.get(id).map(|range| range.span) else { return Vec::new() };
        let retained =
            |row: &Range| row.span.intersection(span).filter(|keys| !row.expired_keys.covers(*keys));
        // Keys that have expired in a range have also expired in its ancestors, so the search stops there.
        let ancestors = self.ranges.ancestors(id, |row| retained(row).is_some());
        ancestors.filter_map(|(ancestor, row)| Some((ancestor, retained(row)?))).collect()
    }
}

impl Vnode {
    /// The latest seal time of the segments in which the range's next loss would expire keys.
    #[must_use]
    pub fn last_ancestor_seal(&self, id: RangeId) -> Option<WallTime> {
        let ancestors = self.tables.retained_ancestors(id).into_iter();
        ancestors.filter_map(|(ancestor, _)| self.segments_of(ancestor).next_back()?.1.sealed_at()).max()
    }

    /// The first offset of a range at which any of `keys` may have a retained record.
    #[must_use]
    pub fn start_of_keys(&self, id: RangeId, keys: KeySpan) -> Offset {
        match self.range(id) {
            Some(range) if range.expired_keys.covers(keys) => range.sealed_end.max(range.start),
            Some(_) | None => self.start_of(id),
        }
    }

    /// The first offset of a range that has neither expired nor been trimmed. 0 for a range without a row.
    #[must_use]
    pub fn start_of(&self, id: RangeId) -> Offset {
        let Some(range) = self.range(id) else { return Offset::ZERO };
        self.tables.segments.first(id).map_or(range.sealed_end, |first| first.start).max(range.start)
    }
}
