//! The start offset of a range, which Kafka's DeleteRecords raises.
//!
//! The records below it count as expired at once. Retention deletes a segment when all its records do.

use types::{Offset, RangeId, RangeSeq, TopicId};

use super::tables::Tables;
use super::{Refusal, Reply, Vnode};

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
        }
        Ok(Reply::RangesTrimmed)
    }
}

impl Vnode {
    /// The first offset of a range that has neither expired nor been trimmed. 0 for a range without a row.
    #[must_use]
    pub fn start_of(&self, id: RangeId) -> Offset {
        let Some(range) = self.range(id) else { return Offset::ZERO };
        self.segments_of(id).next().map_or(range.sealed_end, |(_, first)| first.start).max(range.start)
    }
}
