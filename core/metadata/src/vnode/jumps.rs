//! A *jump* is a run of offsets that a range has passed without using them.
//!
//! A restored topic and a mirror that is promoted by force end before their lost source did. A reader may have stored an
//! offset from that source, and would skip the new records below it. So they continue above all that the source can
//! have used. A mirror repeats the jumps of its source.
//!
//! ```text
//! restored        ├─ segment 0: 0..5 ─┤ · · · · jump · · · · ├─ segment 1: 323114400000000.. ─▶
//! lost source     ├─ segment 0: 0..8 ──────┤
//! ```
//!
//! Invariants:
//! - No segment has an offset of a jump. A jump is no loss, and has no record that could expire.
//! - A range with an active segment jumps when that is sealed, because only its replicas know its end.
//! - A jump outlasts the segments and the range around it, because a stored offset may.
//!
//! The table belongs to machine version 7.

use std::ops::Range;

use bytes::BytesMut;
use imbl::OrdMap;
use types::codec::{Codec, Reader, Writer};
use types::{Offset, RangeId, TopicId, WallTime};

use super::range::id_bounds;
use super::table::{Table, row_bytes};
use super::tables::Tables;
use super::{Chain, Export, Life, Refusal, Reply, SealSegment, Topic, Vnode};
use crate::machine::Version;
use crate::sections::Error;

/// The start of 2026.
const CLOCK_START: WallTime = WallTime(1_767_225_600_000);
/// More than a partition takes on average. Offsets stay below 2^53, and so exact in JavaScript, until 2054.
const OFFSETS_PER_MS: u64 = 10_000;
/// A clock that was never set counts as this far after [`CLOCK_START`].
const ELAPSED_MS_MIN: u64 = 24 * 3_600_000;
/// Leaves as many offsets again for records.
const CONTINUATION_MAX: u64 = 1 << 61;

/// Where a topic continues whose partitions are known to have reached `end`.
///
/// It follows the clock and not the end, because the lost source may have jumped too, after the backup or from the same
/// one. Each jump leads to the time at which it was made, and no partition is as fast as that clock.
fn continuation(end: u64, now: WallTime) -> Offset {
    let elapsed_ms = now.0.saturating_sub(CLOCK_START.0).max(ELAPSED_MS_MIN);
    let clock = elapsed_ms.saturating_mul(OFFSETS_PER_MS);
    // Otherwise one of the two clocks was wrong.
    let next = if end < clock { clock } else { end.saturating_add(clock) };
    Offset(next.min(CONTINUATION_MAX))
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_valid)]
struct RangeJumps {
    /// Ascending, and with at least one offset between any two.
    made: Vec<Range<Offset>>,
    /// If the next seal ends within these offsets, the range continues at their end.
    due: Option<Range<Offset>>,
}

impl RangeJumps {
    fn is_valid(&self) -> bool {
        self.made.iter().chain(&self.due).all(|jump| jump.start < jump.end && jump.end.is_bounded())
            && self.made.is_sorted_by(|earlier, later| earlier.end < later.start)
    }
}

/// No row is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Jumps(OrdMap<RangeId, RangeJumps>);

impl Jumps {
    fn made(&self, range: RangeId) -> &[Range<Offset>] {
        self.0.get(&range).map_or(&[], |row| &row.made)
    }

    fn is_due(&self, range: RangeId) -> bool {
        self.0.get(&range).is_some_and(|row| row.due.is_some())
    }

    fn take_due(&mut self, range: RangeId) -> Option<Range<Offset>> {
        let row = self.0.get_mut(&range)?;
        let due = row.due.take();
        if row.made.is_empty() {
            self.0.remove(&range);
        }
        due
    }

    fn record(&mut self, range: RangeId, jump: Range<Offset>) {
        let made = &mut self.0.entry(range).or_default().made;
        let start = made.pop_if(|last| last.end == jump.start).map_or(jump.start, |last| last.start);
        made.push(start..jump.end);
    }

    fn count(&self, range: RangeId, offsets: &Range<Offset>) -> u64 {
        let overlap = |jump: &Range<Offset>| {
            jump.end.min(offsets.end).0.saturating_sub(jump.start.max(offsets.start).0)
        };
        self.made(range).iter().map(overlap).sum()
    }

    /// Whether `start` is `end`, or only a jump lies between them.
    pub(super) fn lead(&self, range: RangeId, end: Offset, start: Offset) -> bool {
        start.0.checked_sub(end.0) == Some(self.count(range, &(end..start)))
    }

    /// Gives the range `to`, whose restored segments end at `end`, the jumps of the backup's range `from` up to there.
    /// Returns where it continues.
    pub(super) fn restore(&mut self, backup: &Self, from: RangeId, to: RangeId, end: Offset) -> Offset {
        let mut next = end;
        for jump in backup.made(from).iter().take_while(|jump| jump.start <= end) {
            self.record(to, jump.clone());
            next = next.max(jump.end);
        }
        next
    }

    pub(super) fn ranges(&self) -> impl Iterator<Item = RangeId> {
        self.0.keys().copied()
    }
}

impl Table for Jumps {
    const SECTION: u16 = 270;
    const SINCE: Version = Version::RELEASE_0_7;
    const IS_IN_PARTIAL_STATES: bool = true;

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn copy_topic(&mut self, from: &Self, topic: TopicId) {
        for (range, row) in from.0.range(id_bounds(topic)) {
            self.0.insert(*range, row.clone());
        }
    }

    fn remove_topic(&mut self, topic: TopicId) {
        let ranges: Vec<RangeId> = self.0.range(id_bounds(topic)).map(|(range, _)| *range).collect();
        for range in ranges {
            self.0.remove(&range);
        }
    }

    fn bytes_of(&self, topic: TopicId) -> usize {
        self.0.range(id_bounds(topic)).map(|(range, row)| row_bytes(range, row)).sum()
    }

    fn encode(&self, out: &mut BytesMut) {
        out.put_rows(self.0.len(), self.0.iter().map(|(range, row)| (*range, row)));
    }

    fn decode(reader: &mut Reader, tables: &mut Tables) -> Result<(), Error> {
        for row in reader.rows()? {
            let (id, jumps): (RangeId, RangeJumps) = row?;
            let is_known = tables.topics.get(id.topic).is_some_and(|topic| id.seq < topic.next_range_seq);
            let ends = tables.ranges.get(id).zip(jumps.made.last());
            let is_beyond_end = ends.is_some_and(|(range, last)| last.end > range.sealed_end);
            if !is_known || is_beyond_end || jumps == RangeJumps::default() {
                return Err(Error::Inconsistent("a jump does not fit its range"));
            }
            tables.jumps.0.insert(id, jumps);
        }
        Ok(())
    }
}

impl Topic {
    /// Whether producers write to it, and its offsets jump when it replaces a lost source.
    ///
    /// Those of a compacted topic do not. A reader that keeps a table of it rebuilds that only if its offset is out of
    /// range, and would otherwise keep what the lost records have made of it. Streams' own changelogs do jump, for
    /// [the same end](Vnode::is_lost_checkpoint).
    #[must_use]
    pub fn may_jump(&self) -> bool {
        self.life.undeleted() == Life::Open && (!self.settings.is_compacted() || self.is_changelog())
    }

    /// Whether it is compacted, and named as Kafka Streams names the changelog of a store.
    fn is_changelog(&self) -> bool {
        self.settings.is_compacted() && self.name.as_str().ends_with("-changelog")
    }
}

impl Vnode {
    /// How many of these offsets the range has jumped.
    #[must_use]
    pub fn jumped(&self, range: RangeId, offsets: Range<Offset>) -> u64 {
        self.tables.jumps.count(range, &offsets)
    }

    /// The number of these offsets that are in no jump, and so have or had a record.
    #[must_use]
    pub fn used(&self, range: RangeId, offsets: Range<Offset>) -> u64 {
        offsets.end.0.saturating_sub(offsets.start.0) - self.jumped(range, offsets)
    }

    /// The jump that has this offset.
    #[must_use]
    pub fn jump_at(&self, range: RangeId, offset: Offset) -> Option<Range<Offset>> {
        self.tables.jumps.made(range).iter().find(|jump| jump.contains(&offset)).cloned()
    }

    /// Whether this is an offset in a changelog that only the lost source can have given out. It is out of range, so that
    /// Streams rebuilds its store.
    ///
    /// An offset beyond the end would not do. Streams then takes the store for restored after one `poll.ms`, which is
    /// often before its first fetch is answered. Below the end, it waits for that answer.
    #[must_use]
    pub fn is_lost_checkpoint(&self, range: RangeId, offset: Offset) -> bool {
        self.jump_at(range, offset).is_some_and(|jump| jump.start < offset)
            && self.stored(range.topic).is_some_and(|topic| topic.is_changelog() && !topic.is_importing())
            && offset != self.start_of(range)
    }

    /// Whether the range jumps once its active segment is sealed. No producer may write to that segment.
    #[must_use]
    pub fn is_jump_due(&self, range: RangeId) -> bool {
        self.tables.jumps.is_due(range)
    }

    /// The offset for [`Command::ForceFinishImport`](super::Command::ForceFinishImport).
    #[must_use]
    pub fn continuation(&self, topic: TopicId, now: WallTime) -> Offset {
        self.tables.continuation(topic, now)
    }
}

impl Export {
    /// Has a restored topic continue above the offsets of its original, if it [may jump](Topic::may_jump).
    pub fn jump(&mut self, now: WallTime) {
        let (id, _) = self.topic();
        self.tables.jump_topic(id, self.tables.continuation(id, now));
        let topic = self.tables.topics.get_mut(id).expect("an export has its topic");
        for (seq, end) in &mut topic.restored_ends {
            let last = self.tables.jumps.made(RangeId { topic: id, seq: *seq }).last();
            *end = last.map_or(*end, |jump| jump.end.max(*end));
        }
    }
}

impl Tables {
    pub(super) fn force_finish_import(&mut self, id: TopicId, next: Offset) -> Result<Reply, Refusal> {
        if !next.is_bounded() {
            return Err(Refusal::InvalidLength);
        }
        let was_mirror = self.life(id)? == Life::Following;
        let reply = self.finish_import(id)?;
        if was_mirror {
            self.jump_topic(id, next);
        }
        Ok(reply)
    }

    pub(super) fn jump_import(&mut self, id: RangeId, offsets: Range<Offset>) -> Result<Reply, Refusal> {
        self.topics.get(id.topic).ok_or(Refusal::NoSuchTopic)?.mirror().ok_or(Refusal::NotImporting)?;
        self.ranges.get(id).ok_or(Refusal::NoSuchRange)?;
        if offsets.is_empty() || !offsets.end.is_bounded() {
            return Err(Refusal::InvalidLength);
        }
        self.jump(id, offsets);
        Ok(Reply::TopicAltered)
    }

    /// Like [`Self::seal_segment`], and makes the jump that is due.
    pub(super) fn seal_and_jump(&mut self, seal: SealSegment) -> Result<Reply, Refusal> {
        let range = seal.segment.range;
        // The prepared segment's replicas start where this one ends.
        let activate_prepared = seal.activate_prepared && !self.jumps.is_due(range);
        let reply = self.seal_segment(SealSegment { activate_prepared, ..seal })?;
        if let Some(due) = self.jumps.take_due(range) {
            self.jump(range, due);
        }
        Ok(reply)
    }

    /// The lost source may have had this new partition too, so it starts where the others have jumped to.
    pub(super) fn jump_added_partition(&mut self, id: RangeId) {
        let first = self.jumps.0.range(id_bounds(id.topic)).next();
        let last_jump = first.and_then(|(_, row)| row.due.as_ref().or(row.made.last()));
        let next = last_jump.map_or(Offset::ZERO, |jump| jump.end);
        if self.topics.get(id.topic).is_some_and(Topic::may_jump) {
            self.jump(id, Offset::ZERO..next);
        }
    }

    /// The partitions whose newest range is `leaf`. It has several after a merge.
    fn chains_in(&self, leaf: RangeId) -> Vec<Chain<'_>> {
        let rows = self.topics.get(leaf.topic).zip(self.ranges.get(leaf));
        let partitions = rows.into_iter().flat_map(|(topic, range)| topic.partitions_in(range.span));
        partitions.filter_map(|partition| self.chain(leaf.topic, partition.number)).collect()
    }

    fn continuation(&self, topic: TopicId, now: WallTime) -> Offset {
        let mut end = 0;
        for (leaf, range) in self.ranges.leaves(topic) {
            for chain in self.chains_in(leaf) {
                end = end.max(chain.tail().partition_offset(range.sealed_end));
            }
        }
        continuation(end, now)
    }

    /// Has every partition continue at `next` or above.
    fn jump_topic(&mut self, topic: TopicId, next: Offset) {
        if !self.topics.get(topic).is_some_and(Topic::may_jump) {
            return;
        }
        for leaf in Vec::from_iter(self.ranges.leaves(topic).map(|(leaf, _)| leaf)) {
            let ends = self.chains_in(leaf).into_iter().map(|chain| chain.tail().range_offset(next.0));
            let end = ends.max().unwrap_or(next);
            self.jump(leaf, Offset::ZERO..end);
        }
    }

    /// Has the range continue at the end of `offsets` if it ends within them: at once, or after its active segment.
    fn jump(&mut self, id: RangeId, offsets: Range<Offset>) {
        let range = self.ranges.get_mut(id).expect("the caller looked it up");
        let start = range.sealed_end;
        if start >= offsets.end {
            return;
        }
        if self.segments.active(id).is_some() {
            self.jumps.0.entry(id).or_default().due = Some(offsets);
            return;
        }
        if start < offsets.start {
            return;
        }
        range.sealed_end = offsets.end;
        if !range.is_leaf() {
            let topic = self.topics.get_mut(id.topic).expect("a range's topic exists");
            topic.count_retired(range.span, offsets.end.since(start));
        }
        self.jumps.record(id, start..offsets.end);
        self.move_groups_across(id, start..offsets.end);
    }

    /// A group that had read everything must not seem to lag, also to Kafka's tools, which subtract offsets.
    fn move_groups_across(&mut self, id: RangeId, jump: Range<Offset>) {
        let mut moves = Vec::new();
        for chain in self.chains_in(id) {
            let Some(link) = chain.link(id.seq) else { continue };
            let offsets = link.partition_offset(jump.start)..link.partition_offset(jump.end);
            for group in self.positions.groups(id.topic) {
                let row = self.positions.get(id.topic, group).expect("it was just listed");
                if row.has_offset_in(chain, &offsets) {
                    moves.push((group.clone(), chain.position_at(offsets.end), offsets.end));
                }
            }
        }
        for (group, position, offset) in moves {
            self.positions.update(id.topic, &group, |row| row.move_to(position, offset));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 24 * 3_600_000;

    #[test]
    fn continuation_is_above_a_source_that_has_jumped_since_the_backup() {
        let first_at = WallTime(CLOCK_START.0 + 400 * DAY_MS);
        let first = continuation(900_000_000_000, first_at).0;
        // It takes five million records a second for a day. An older backup is restored then.
        let reached = first + 5000 * DAY_MS;
        assert!(continuation(5, WallTime(first_at.0 + DAY_MS)).0 > reached);
    }

    #[test]
    fn wrong_clock_still_leads_far_beyond_the_end() {
        let end = continuation(0, WallTime(CLOCK_START.0 + 400 * DAY_MS)).0;
        for now in [WallTime(0), WallTime(CLOCK_START.0 + 399 * DAY_MS)] {
            assert!(continuation(end, now).0 >= end + DAY_MS * OFFSETS_PER_MS);
        }
        assert!(continuation(end, WallTime(u64::MAX)).is_bounded());
    }
}
