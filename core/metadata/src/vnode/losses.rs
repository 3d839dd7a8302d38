//! Which offsets have lost their records, and which of those losses an operator has accepted.
//!
//! A loss lies either between two segments, where the first one's seal records it, or within a segment, where a node
//! finds it by reading. This table holds the second kind, and the acceptance of both. It belongs to machine version 7.
//!
//! Invariants:
//! - A range's rows are disjoint. They name offsets, because compaction gives a segment another id.
//! - An acceptance covers only the offsets that it names, and so no loss that is found later.

use std::ops::Bound::{Excluded, Unbounded};
use std::ops::Range;

use bytes::BytesMut;
use imbl::OrdMap;
use types::codec::{Codec, Reader, Writer};
use types::collections::{SharedSort, SortedSet};
use types::{LostOffsets, Offset, OpenGap, RangeId, RangeSeq, SegmentId, TopicId};

use super::table::{Table, row_bytes};
use super::tables::Tables;
use super::{Doubt, Export, Refusal, Reply, Vnode};
use crate::cluster::Cluster;
use crate::machine::Version;
use crate::sections::Error;

/// What a loss means to a reader that cannot be told of it, from the least to the most severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LossState {
    /// The reader goes on.
    Accepted,
    /// The reader waits, because a witness has yet to testify.
    Suspected,
    /// The reader fails.
    Certain,
}

/// What [`Command::ChangeLosses`](super::Command::ChangeLosses) says about its offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub enum LossStep {
    /// No replica of their segment has them intact.
    Found = 0,
    /// A replica has them again. What was accepted stays so.
    Readable = 1,
    /// An operator gives them up.
    Accepted = 2,
}

/// Keyed by its range and its exclusive end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
struct Row {
    start: Offset,
    is_accepted: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Losses {
    rows: OrdMap<(RangeId, Offset), Row>,
}

impl Losses {
    fn of_topic(&self, topic: TopicId) -> impl Iterator<Item = ((RangeId, Offset), Row)> {
        let rows = self.rows.range((RangeId { topic, seq: RangeSeq(0) }, Offset::ZERO)..);
        rows.map(|(key, row)| (*key, *row)).take_while(move |((range, _), _)| range.topic == topic)
    }

    /// The rows that share an offset with `offsets`, each with its end, in order.
    fn overlapping(&self, range: RangeId, offsets: Range<Offset>) -> impl Iterator<Item = (Row, Offset)> {
        let later = self.rows.range((Excluded((range, offsets.start)), Unbounded));
        later
            .take_while(move |((id, _), row)| *id == range && row.start < offsets.end)
            .map(|((_, end), row)| (*row, *end))
    }

    /// Whether rows that pass `counts` have all of `offsets`.
    fn cover(&self, range: RangeId, offsets: Range<Offset>, counts: impl Fn(Row) -> bool) -> bool {
        let mut next = offsets.start;
        for (row, end) in self.overlapping(range, offsets.clone()) {
            if row.start > next || !counts(row) {
                return false;
            }
            next = end;
        }
        next >= offsets.end
    }

    fn insert(&mut self, range: RangeId, offsets: Range<Offset>, is_accepted: bool) {
        if !offsets.is_empty() {
            self.rows.insert((range, offsets.end), Row { start: offsets.start, is_accepted });
        }
    }

    /// Cuts `offsets` out of the rows that are not accepted.
    fn cut_open_rows(&mut self, range: RangeId, offsets: Range<Offset>) {
        let open = self.overlapping(range, offsets.clone()).filter(|(row, _)| !row.is_accepted);
        for (row, end) in Vec::from_iter(open) {
            self.rows.remove(&(range, end));
            self.insert(range, row.start..offsets.start, false);
            self.insert(range, offsets.end..end, false);
        }
    }

    /// Adds rows for the parts of `offsets` that have none.
    fn fill(&mut self, range: RangeId, offsets: Range<Offset>, is_accepted: bool) {
        let mut next = offsets.start;
        for (row, end) in Vec::from_iter(self.overlapping(range, offsets.clone())) {
            self.insert(range, next..row.start, is_accepted);
            next = end;
        }
        self.insert(range, next..offsets.end, is_accepted);
    }

    fn apply(&mut self, range: RangeId, offsets: Range<Offset>, step: LossStep) {
        if offsets.is_empty() {
            return;
        }
        if step != LossStep::Found {
            self.cut_open_rows(range, offsets.clone());
        }
        if step != LossStep::Readable {
            self.fill(range, offsets, step == LossStep::Accepted);
        }
    }

    /// Drops the rows that end by `start`.
    pub(super) fn expire(&mut self, range: RangeId, start: Offset) {
        for (_, end) in Vec::from_iter(self.overlapping(range, Offset::ZERO..start)) {
            if end <= start {
                self.rows.remove(&(range, end));
            }
        }
    }

    /// A node finds a loss within a segment again when it next reads there.
    pub(super) fn withdraw_acceptances(&mut self, topic: TopicId) {
        for (key, _) in Vec::from_iter(self.of_topic(topic).filter(|(_, row)| row.is_accepted)) {
            self.rows.remove(&key);
        }
    }
}

impl Table for Losses {
    const SECTION: u16 = 250;
    const SINCE: Version = Version::RELEASE_0_7;
    const IS_IN_PARTIAL_STATES: bool = true;

    fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    fn copy_topic(&mut self, from: &Self, topic: TopicId) {
        for (key, row) in from.of_topic(topic) {
            self.rows.insert(key, row);
        }
    }

    fn remove_topic(&mut self, topic: TopicId) {
        for (key, _) in Vec::from_iter(self.of_topic(topic)) {
            self.rows.remove(&key);
        }
    }

    fn bytes_of(&self, topic: TopicId) -> usize {
        self.of_topic(topic).map(|(key, row)| row_bytes(&key, &row)).sum()
    }

    fn encode(&self, out: &mut BytesMut) {
        out.put_rows(self.rows.len(), self.rows.iter().map(|(key, row)| (*key, row)));
    }

    fn decode(reader: &mut Reader, tables: &mut Tables) -> Result<(), Error> {
        for entry in reader.rows()? {
            let ((range, end), row): ((RangeId, Offset), Row) = entry?;
            if tables.topics.get(range.topic).is_none() {
                return Err(Error::Inconsistent("a loss has no topic"));
            }
            if row.start >= end || tables.losses.overlapping(range, row.start..end).next().is_some() {
                return Err(Error::Inconsistent("a loss is empty, or overlaps another"));
            }
            tables.losses.insert(range, row.start..end, row.is_accepted);
        }
        Ok(())
    }
}

impl Tables {
    /// Only sealed offsets can be lost. A row beyond them would speak of records that are yet to be written.
    fn change_loss(&mut self, topic: TopicId, lost: LostOffsets, step: LossStep) {
        let range = RangeId { topic, seq: lost.range };
        let (Some(row), Some(first)) = (self.ranges.get(range), self.segments.first(range)) else { return };
        self.losses.apply(range, lost.start.max(first.start)..lost.end.min(row.sealed_end), step);
    }

    pub(super) fn change_losses(
        &mut self,
        topic: TopicId,
        step: LossStep,
        offsets: &[LostOffsets],
    ) -> Result<Reply, Refusal> {
        self.topics.get(topic).ok_or(Refusal::NoSuchTopic)?;
        for lost in offsets {
            self.change_loss(topic, *lost, step);
        }
        Ok(Reply::TopicAltered)
    }

    /// Accepts the gaps that a forced recovery has added to the `surviving` tables, if `version` can say so.
    pub(super) fn accept_recovered_gaps(&mut self, surviving: &Self, version: Version) {
        if version < Losses::SINCE {
            return;
        }
        let key = |(range, gap): (RangeId, Range<Offset>)| (range, gap.start);
        let older = SortedSet::from_iter(surviving.segments.gaps().map(key));
        for (range, gap) in Vec::from_iter(self.segments.gaps()) {
            if !older.contains(&(range, gap.start)) {
                self.losses.apply(range, gap, LossStep::Accepted);
            }
        }
    }
}

impl Vnode {
    /// Whether an operator has accepted the loss of each of these offsets by name.
    #[must_use]
    pub fn is_loss_accepted(&self, range: RangeId, offsets: Range<Offset>) -> bool {
        self.tables.losses.cover(range, offsets, |row| row.is_accepted)
    }

    /// Whether a sealed segment has lost records within it, all of which an operator has given up.
    #[must_use]
    pub fn has_only_accepted_losses(&self, segment: SegmentId) -> bool {
        let offsets = self.segment(segment).and_then(|row| Some(row.start..row.end()?));
        let Some(offsets) = offsets.filter(|offsets| !offsets.is_empty()) else { return false };
        let mut rows = self.tables.losses.overlapping(segment.range, offsets).peekable();
        rows.peek().is_some() && rows.all(|(row, _)| row.is_accepted)
    }

    /// Whether each of these offsets was found lost or accepted.
    #[must_use]
    pub fn is_loss_recorded(&self, range: RangeId, offsets: Range<Offset>) -> bool {
        self.tables.losses.cover(range, offsets, |_| true)
    }

    /// The parts of `offsets` that were found lost within a segment, and are not accepted.
    pub fn found_losses(
        &self,
        range: RangeId,
        offsets: Range<Offset>,
    ) -> impl Iterator<Item = Range<Offset>> {
        let rows = self.tables.losses.overlapping(range, offsets.clone());
        rows.filter(|(row, _)| !row.is_accepted)
            .map(move |(row, end)| row.start.max(offsets.start)..end.min(offsets.end))
    }

    /// The most severe state of the gaps between segments that share an offset with `offsets`.
    #[must_use]
    pub fn state_of_gaps(&self, cluster: &Cluster, range: RangeId, offsets: Range<Offset>) -> LossState {
        let gaps = self.tables.segments.gaps_of(range.topic);
        let met = gaps.filter(|(id, gap)| *id == range && gap.start < offsets.end && offsets.start < gap.end);
        met.map(|(_, gap)| self.state_of_gap(cluster, range, gap)).max().unwrap_or(LossState::Accepted)
    }

    /// An operator who removes a witness gives up whatever only that node had. No witness of a restored topic's
    /// original can testify.
    fn state_of_gap(&self, cluster: &Cluster, range: RangeId, gap: Range<Offset>) -> LossState {
        let doubt = self.doubt_at(range, gap.start).filter(|doubt| doubt.segment.range == range);
        let witnesses = doubt.map_or(&[][..], |doubt| &doubt.witnesses[..]);
        if self.is_loss_withdrawn(range, gap.start)
            || witnesses.iter().any(|node| cluster.is_node_removed(*node))
            || self.is_loss_accepted(range, gap)
        {
            LossState::Accepted
        } else if witnesses.is_empty() {
            LossState::Certain
        } else {
            LossState::Suspected
        }
    }

    /// The topic's retained losses that are not accepted, by range and offset. Visits no segment without a gap.
    #[must_use]
    pub fn open_gaps(&self, cluster: &Cluster, topic: TopicId) -> Vec<OpenGap> {
        let mut open = Vec::new();
        for (range, gap) in self.tables.segments.gaps_of(topic) {
            let state = self.state_of_gap(cluster, range, gap.clone());
            if state != LossState::Accepted {
                let lost = LostOffsets::new(range.seq, gap);
                open.push(OpenGap { lost, is_suspected: state == LossState::Suspected });
            }
        }
        for ((range, end), row) in self.tables.losses.of_topic(topic).filter(|(_, row)| !row.is_accepted) {
            open.push(OpenGap { lost: LostOffsets::new(range.seq, row.start..end), is_suspected: false });
        }
        open.retain(|gap| {
            let range = RangeId { topic, seq: gap.lost.range };
            self.range(range).is_some() && gap.lost.end > self.start_of(range)
        });
        open.shared_sort_by_key(|gap| gap.lost);
        open
    }

    /// The only topics that can have [open gaps](Self::open_gaps).
    #[must_use]
    pub fn topics_with_gaps(&self) -> SortedSet<TopicId> {
        let sealed = self.tables.segments.gaps().map(|(range, _)| range.topic);
        sealed.chain(self.tables.losses.rows.keys().map(|(range, _)| range.topic)).collect()
    }
}

impl Export {
    /// The offsets whose loss an operator has accepted by name.
    pub fn accepted_offsets(&self) -> impl Iterator<Item = LostOffsets> {
        let accepted = self.tables.losses.of_topic(self.topic().0).filter(|(_, row)| row.is_accepted);
        accepted.map(|((range, end), row)| LostOffsets::new(range.seq, row.start..end))
    }

    /// Whether an operator has accepted the loss of all these offsets by name.
    #[must_use]
    pub fn is_loss_accepted(&self, range: RangeId, offsets: Range<Offset>) -> bool {
        self.tables.losses.cover(range, offsets, |row| row.is_accepted)
    }

    /// Whether a gap between two segments is neither withdrawn nor accepted by name.
    #[must_use]
    pub fn has_open_gaps(&self) -> bool {
        let (_, topic) = self.topic();
        self.tables.segments.gaps().any(|(range, gap)| {
            let is_withdrawn = topic.doubts.get(&(range.seq, gap.start)).is_some_and(Doubt::is_withdrawn);
            !is_withdrawn && !self.is_loss_accepted(range, gap)
        })
    }

    /// Accepts the loss of these offsets. The export then needs machine version 7.
    pub fn accept_losses(&mut self, offsets: &[LostOffsets]) {
        let (topic, _) = self.topic();
        for lost in offsets {
            self.tables.change_loss(topic, *lost, LossStep::Accepted);
        }
    }
}
