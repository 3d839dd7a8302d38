//! Moves a consumer group past one record while its consumers run.
//!
//! A skip raises the topic's reset epoch too, but fences only the keys of its span: a commit from an earlier
//! read is stored without the positions that would undo the skip.
//!
//! Invariants:
//! - A skip is applied only at the positions from which its proposer found the record, so it neither passes
//!   another record nor rewinds a concurrent commit.

use types::codec::Codec;
use types::{GroupName, ResetEpoch, TopicId, WallTime};

use super::expired::within;
use super::overlay::without;
use super::{Commit, Refusal, Reply, SpanPosition, Vnode};

/// Arguments of [`Command::SkipRecord`](super::Command::SkipRecord).
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct SkipRecord {
    pub topic: TopicId,
    pub group: GroupName,
    /// The position after the record.
    pub to: SpanPosition,
    /// What the group has committed for the keys of `to`.
    expected: Vec<SpanPosition>,
    at: WallTime,
}

impl SkipRecord {
    /// `committed` are all of the group's positions.
    #[must_use]
    pub fn new(
        (topic, group): (TopicId, GroupName),
        committed: &[SpanPosition],
        to: SpanPosition,
        at: WallTime,
    ) -> Self {
        Self { topic, group, to, expected: within(committed, to.span).collect(), at }
    }
}

impl Vnode {
    pub(super) fn skip_record(&mut self, mut skip: SkipRecord) -> Result<Reply, Refusal> {
        self.narrow(skip.topic, std::slice::from_mut(&mut skip.to));
        self.narrow(skip.topic, &mut skip.expected);
        let SkipRecord { topic, group, to, expected, at } = skip;
        let is_partial = self.is_partial;
        let has_moved = !within(self.positions(topic, &group), to.span).eq(expected);
        self.writable_tables(topic)?;
        if !is_partial {
            if has_moved {
                return Err(Refusal::PositionMoved);
            }
            let commit = Commit::new(topic, group.as_bytes().to_vec().into(), vec![to], at);
            self.count_expired(commit, |vnode, commit| vnode.tables.commit(commit))?;
        }
        self.tables.topics.get_mut(topic).ok_or(Refusal::NoSuchTopic)?.resets.record_skip(group, to);
        Ok(Reply::RecordSkipped)
    }

    /// Removes the parts of `positions` that are before a record which the group has skipped since `epoch`.
    pub(super) fn keep_skips(
        &self,
        (topic, group): (TopicId, &GroupName),
        epoch: ResetEpoch,
        positions: &mut Vec<SpanPosition>,
    ) {
        // The commit refuses unsorted positions later.
        if !positions.is_sorted_by(|a, b| a.span.end() <= b.span.start()) {
            return;
        }
        for (_, to) in self.skips_since(topic, group, epoch) {
            let behind: Vec<_> = within(positions, to.span).filter(|at| undoes(*at, to)).collect();
            if !behind.is_empty() {
                *positions = without(positions, &behind);
            }
        }
    }
}

/// Whether a commit of `at` would move some keys back from `to`. A child range has a higher number than its parents.
pub(super) fn undoes(at: SpanPosition, to: SpanPosition) -> bool {
    (at.span.covers(to.span) || to.span.covers(at.span)) && (at.range, at.next) < (to.range, to.next)
}
