//! Range splits and merges.
//!
//! Both change only metadata. Segments do not move, and committed positions stay valid because they name a
//! range that remains readable.
//!
//! One command deactivates the parents and activates the children, so no state has both active. The data
//! plane's fence rejects late appends to a parent, and `register_segment` keeps the children closed until the
//! parent's segment is sealed.

use types::{RangeId, RangeSeq, TopicId, limits};

use super::range::{Range, RangeState};
use super::tables::Tables;
use super::{Refusal, Reply};

/// What triggered a split or merge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trigger {
    /// An operator's request.
    Manual,
    /// An operator's request that overrides a pin.
    Forced,
    /// Automatic splitting or merging by load.
    Load,
}

impl Trigger {
    /// The `load_splits` of the children, given the parent's.
    fn load_splits_after_split(self, parent: u8) -> u8 {
        match self {
            Self::Manual | Self::Forced => 0,
            Self::Load => parent.saturating_add(1),
        }
    }

    /// The `load_splits` of the merged range, given its parents'. `None` if an automatic merge would undo a
    /// manual change.
    fn load_splits_after_merge(self, [a, b]: [u8; 2]) -> Option<u8> {
        match self {
            Self::Manual | Self::Forced => Some(0),
            Self::Load => a.min(b).checked_sub(1),
        }
    }
}

impl Tables {
    pub(super) fn split_range(&mut self, id: RangeId, trigger: Trigger) -> Result<Reply, Refusal> {
        let range = self.active_range(id)?;
        self.check_kind(id.topic, trigger)?;
        let load_splits = trigger.load_splits_after_split(range.load_splits);
        let (low, high) = range.span.split().ok_or(Refusal::CannotSplit)?;
        self.check_range_limits(id.topic, 2, 1)?;
        let topic = self.topics.get(id.topic).expect("a range's topic exists");
        if !topic.has_span(low) && topic.partition_count() >= limits::PARTITIONS_PER_TOPIC_MAX {
            return Err(Refusal::TooManyRanges);
        }
        self.retire(id);
        let half = |span| Range { load_splits, ..Range::new(span, vec![id.seq]) };
        let left = self.add_range(id.topic, half(low));
        let right = self.add_range(id.topic, half(high));
        self.automatic.pass_on(&[id], &[left, right]);
        Ok(Reply::RangeSplit { left, right })
    }

    pub(super) fn merge_ranges(
        &mut self,
        a: RangeId,
        b: RangeId,
        trigger: Trigger,
    ) -> Result<Reply, Refusal> {
        let range_a = self.active_range(a)?;
        let range_b = self.active_range(b)?;
        let span_a = range_a.span;
        let span_b = range_b.span;
        let load_splits = trigger.load_splits_after_merge([range_a.load_splits, range_b.load_splits]);
        if a.topic != b.topic {
            return Err(Refusal::DifferentTopic);
        }
        self.check_kind(a.topic, trigger)?;
        let span = span_a.merge(span_b).ok_or(Refusal::NotBuddies)?;
        let load_splits = load_splits.ok_or(Refusal::NotBuddies)?;
        self.check_range_limits(a.topic, 1, 0)?;
        let (low, high) = if span_a.start() < span_b.start() { (a, b) } else { (b, a) };
        self.retire(low);
        self.retire(high);
        let child = Range { load_splits, ..Range::new(span, vec![low.seq, high.seq]) };
        let child = self.add_range(a.topic, child);
        self.automatic.pass_on(&[low, high], &[child]);
        Ok(Reply::RangesMerged { child })
    }

    fn check_kind(&self, id: TopicId, trigger: Trigger) -> Result<(), Refusal> {
        let topic = self.topics.get(id).expect("a range's topic exists");
        let is_held = trigger == Trigger::Load && self.split_holds.reader(id).is_some();
        if topic.is_fixed() {
            Err(Refusal::Fixed)
        } else if is_held || topic.pin.is_some() && trigger != Trigger::Forced {
            Err(Refusal::Pinned)
        } else {
            Ok(())
        }
    }

    /// An open transaction would commit no offset for the new partition, whose records would be processed twice.
    pub(super) fn force_split(&mut self, id: RangeId) -> Result<Reply, Refusal> {
        self.active_range(id)?;
        self.check_kind(id.topic, Trigger::Forced)?;
        if self.pending_offsets.has_topic(id.topic) {
            return Err(Refusal::Transactional);
        }
        self.split_range(id, Trigger::Forced)
    }

    fn retire(&mut self, id: RangeId) {
        self.ranges.mark_replaced(id);
        let range = self.ranges.get(id).expect("the caller looked it up");
        let topic = self.topics.get_mut(id.topic).expect("a range's topic exists");
        topic.count_retired(range.span, range.sealed_end.0);
    }

    /// Looks up a range and requires it to be active.
    fn active_range(&self, id: RangeId) -> Result<&Range, Refusal> {
        let range = self.ranges.get(id).ok_or_else(|| self.missing_range(id))?;
        match range.state {
            RangeState::Active => Ok(range),
            RangeState::Sealed | RangeState::Replaced => Err(Refusal::Sealed),
        }
    }

    /// Checks that the topic can have `added` more ranges in total and `added_active` more active ranges.
    pub(super) fn check_range_limits(
        &self,
        id: TopicId,
        added: u64,
        added_active: usize,
    ) -> Result<(), Refusal> {
        let topic = self.topics.get(id).expect("a range's topic exists");
        let total = topic.range_count().saturating_add(added);
        let leaves = self.ranges.leaf_count(id) + added_active;
        let fits =
            total <= limits::RANGES_PER_TOPIC_MAX as u64 && leaves <= limits::ACTIVE_RANGES_PER_TOPIC_MAX;
        if fits && topic.next_range_seq.0.checked_add(added).is_some() {
            Ok(())
        } else {
            Err(Refusal::TooManyRanges)
        }
    }

    pub(super) fn add_range(&mut self, topic: TopicId, range: Range) -> RangeId {
        let row = self.topics.get_mut(topic).expect("the caller looked it up");
        row.on_range_added(&range);
        let next = &mut row.next_range_seq;
        let id = RangeId { topic, seq: *next };
        *next = RangeSeq(next.0 + 1);
        self.ranges.insert(id, range);
        id
    }
}
