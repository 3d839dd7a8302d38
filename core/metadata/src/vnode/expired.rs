//! Counts the records that were deleted before a consumer group committed them.
//!
//! The positions show such records only until the group moves past them, which a running consumer does at once.
//! The commit that passes them therefore adds them to the group's row.
//!
//! - Records that were already gone when a position was placed before them are no loss. A new group's first
//!   cursor has such positions, for the ranges that its fetch did not reach.
//! - Deleted records have no keys to look at. A position that covers part of a range counts for its share of the
//!   range's key span.
//! - Records that a share group had finished above its start are no loss.

use types::codec::Codec;
use types::lineage::Walk;
use types::{GroupName, KeySpan, Offset, RangeId, TopicId, WallTime};

use super::{Chain, Commit, Refusal, RunState, Runs, SpanPosition, Vnode};

/// How long a loss is reported after the group has moved past it, in milliseconds.
const REPORTED_MS: u64 = 3_600_000;
/// Counts are in this fraction of a record, so that the shares of a range add up.
const UNIT: u64 = 1024;

/// What a group's row remembers of deleted records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Codec)]
pub(super) struct Expired {
    /// The part of what lies ahead of the positions that is no loss.
    excused: u64,
    /// Lost and left behind, with less than [`REPORTED_MS`] between one loss and the next.
    passed: u64,
    passed_at: WallTime,
}

impl Expired {
    fn recently_passed(self, now: WallTime) -> u64 {
        if now.0.saturating_sub(self.passed_at.0) < REPORTED_MS { self.passed } else { 0 }
    }

    /// Accounts for a commit that changed the count ahead of its positions from `before` to `after`.
    fn on_commit(&mut self, before: u64, after: u64, at: WallTime) {
        let lost = before.saturating_sub(after).saturating_sub(self.excused);
        self.excused = self.excused.saturating_add(after).saturating_sub(before);
        if lost > 0 {
            (self.passed, self.passed_at) = (self.recently_passed(at).saturating_add(lost), at);
        }
    }
}

impl Vnode {
    /// The records that retention or a trim deleted before the group committed them: those ahead of its positions,
    /// and those that it has moved past within the last hour. A reset of the group clears the count.
    #[must_use]
    pub fn lost_records(&self, topic: TopicId, group: &GroupName, now: WallTime) -> u64 {
        let Some(row) = self.tables.positions.get(topic, group) else { return 0 };
        let ahead = self.all_expired_unread(topic, group);
        let lost = ahead.saturating_sub(row.expired.excused).saturating_add(row.expired.recently_passed(now));
        lost.saturating_add(UNIT / 2) / UNIT
    }

    /// Runs `store` on the commit, and records the deleted records that the group thereby leaves behind.
    pub(super) fn count_expired(
        &mut self,
        commit: Commit,
        store: impl FnOnce(&mut Self, Commit) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let topic = commit.topic;
        let at = commit.at;
        let Ok(group) = GroupName::new(&commit.group) else {
            return store(self, commit);
        };
        let partitions = commit.kafka.iter().flat_map(|changes| changes.offsets.keys());
        let spans: Vec<KeySpan> = partitions
            .filter_map(|partition| Some(self.chain(topic, *partition)?.span()))
            .chain(commit.positions.iter().map(|position| position.span))
            .collect();
        self.count_expired_in(topic, &group, &spans, at, |vnode| store(vnode, commit))
    }

    /// Like [`count_expired`](Self::count_expired), for a change of these spans. Only they are looked at, because a
    /// wide topic has many members that commit often.
    pub(super) fn count_expired_in(
        &mut self,
        topic: TopicId,
        group: &GroupName,
        spans: &[KeySpan],
        at: WallTime,
        store: impl FnOnce(&mut Self) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let before = self.expired_unread(topic, group, spans);
        store(self)?;
        let after = self.expired_unread(topic, group, spans);
        if before != after {
            self.tables.positions.update(topic, group, |row| row.expired.on_commit(before, after, at));
        }
        Ok(())
    }

    /// Clears the count of a group that was reset.
    pub(super) fn forget_expired(&mut self, topic: TopicId, group: &GroupName) {
        let excused = self.all_expired_unread(topic, group);
        self.tables
            .positions
            .update(topic, group, |row| row.expired = Expired { excused, ..Expired::default() });
    }

    fn all_expired_unread(&self, topic: TopicId, group: &GroupName) -> u64 {
        self.stored(topic).map_or(0, |row| self.expired_unread(topic, group, &[row.keyspace.full_span()]))
    }

    /// The deleted offsets in `spans` that the group has neither passed nor finished, in [`UNIT`]s.
    fn expired_unread(&self, topic: TopicId, group: &GroupName, spans: &[KeySpan]) -> u64 {
        let stored = self.positions(topic, group);
        let mut unread = self.expired_ahead(topic, spans.iter().flat_map(|span| within(stored, *span)));
        if unread > 0
            && let Some(share) = self.tables.share_runs(topic, group)
            && let Some(row) = self.stored(topic)
        {
            for partition in spans.iter().flat_map(|span| row.partitions_in(*span)) {
                let Some(progress) = share.covering(partition.span) else { continue };
                let Some(chain) = self.chain(topic, partition.number) else { continue };
                unread = unread.saturating_sub(self.expired_finished(chain, &progress.runs));
            }
        }
        unread
    }

    /// The deleted offsets in a partition's finished runs, in [`UNIT`]s.
    fn expired_finished(&self, chain: Chain<'_>, runs: &Runs) -> u64 {
        let topic = chain.leaf().topic;
        let from = |offset| self.expired_ahead(topic, std::iter::once(chain.position_at(offset)));
        let mut total = 0_u64;
        for run in runs.iter() {
            let from_start = from(run.start);
            if from_start == 0 {
                break;
            }
            if run.state == RunState::Finished {
                total = total.saturating_add(from_start.saturating_sub(from(run.end)));
            }
        }
        total
    }

    /// The deleted offsets that readers at `positions` have yet to pass, in [`UNIT`]s.
    fn expired_ahead(&self, topic: TopicId, positions: impl Iterator<Item = SpanPosition>) -> u64 {
        let Some(row) = self.stored(topic) else { return 0 };
        let mut walk = Walk::default();
        let mut total = 0_u128;
        let mut add = |at: SpanPosition, end: Offset, range: KeySpan| {
            let used = self.used(RangeId { topic, seq: at.range }, at.next..end);
            let offsets = u128::from(used) * u128::from(UNIT);
            total = total.saturating_add(offsets / u128::from((range.size() / at.span.size()).max(1)));
        };
        walk.extend(positions);
        while let Some(at) = walk.pop_oldest() {
            let id = RangeId { topic, seq: at.range };
            let Some(range) = self.range(id) else {
                for (unread, end) in row.unread_removed(&[at]) {
                    add(unread, end, row.removed_span(unread.range).unwrap_or(unread.span));
                }
                walk.extend(self.roots_in(topic, at.span).filter(|root| root.range > at.range));
                continue;
            };
            for span in range.expired_keys.divide(at.span) {
                add(SpanPosition { span, ..at }, self.start_of_keys(id, span), range.span);
            }
            for &seq in self.children_of(id) {
                let Some(child) = self.range(RangeId { topic, seq }) else { continue };
                walk.push_part(SpanPosition { range: seq, span: child.span, next: Offset::ZERO }, at.span);
            }
        }
        u64::try_from(total).unwrap_or(u64::MAX)
    }
}

/// The parts of sorted `positions` that lie in `span`.
pub(super) fn within(positions: &[SpanPosition], span: KeySpan) -> impl Iterator<Item = SpanPosition> {
    let first = positions.partition_point(|at| at.span.end() <= span.start());
    let overlapping = positions[first..].iter().take_while(move |at| at.span.start() < span.end());
    overlapping.map(move |at| SpanPosition { span: if at.span.covers(span) { span } else { at.span }, ..*at })
}
