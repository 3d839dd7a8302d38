//! Marks the partitions that a topic has gained since a group had offsets in it.
//!
//! A Kafka consumer without an offset follows `auto.offset.reset`. With `latest`, it would skip what was written to an
//! added partition before it noticed that partition. OffsetFetch therefore answers a marked partition with its first
//! retained offset. Native consumers and share groups start at the beginning wherever they have no position.
//!
//! Invariants:
//! - A commit, reset or deletion in a partition clears its mark.
//! - A state without marks has no section for them, so machine version 5 reads it.

use std::ops::Range;

use bytes::BytesMut;
use types::codec::{Codec, Writer};
use types::collections::SortedMap;
use types::{GroupName, KeySpan, NodeId, RangeId, TopicId};

use super::position::{GroupPositions, Positions};
use super::tables::Tables;
use super::{Attribution, Refusal, Reply, SpanPosition, Vnode};
use crate::machine::Version;
use crate::sections::{Error, Sections, put_section};

/// Estimated memory of one run of marks.
const RUN_BYTES: usize = 32;

/// Runs of partition numbers, as the first and the exclusive end. Growth costs a group one run, however wide it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
#[codec(valid = Self::is_valid)]
pub(super) struct Marks {
    runs: SortedMap<u32, u32>,
}

impl Marks {
    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Estimated memory in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.runs.len() * RUN_BYTES
    }

    /// Like `encoded_len`, without visiting the runs.
    pub(super) fn encoded_bytes(&self) -> usize {
        Self::BYTES_MIN + self.runs.len() * <(u32, u32)>::BYTES_MIN
    }

    /// Clears the mark of the partition with this span. In a topic that has grown, that is `[p, p + 1)`.
    pub(super) fn clear(&mut self, span: KeySpan) {
        if let Ok(partition) = u32::try_from(span.start()) {
            self.remove(partition..partition.saturating_add(1));
        }
    }

    pub(super) fn contains(&self, partition: u32) -> bool {
        self.last_overlapping(&(partition..partition.saturating_add(1))).is_some()
    }

    fn insert(&mut self, partitions: Range<u32>) {
        if !partitions.is_empty() {
            self.remove(partitions.clone());
            self.runs.insert(partitions.start, partitions.end);
        }
    }

    fn remove(&mut self, partitions: Range<u32>) {
        while let Some(run) = self.last_overlapping(&partitions) {
            self.runs.remove(&run.start);
            if run.start < partitions.start {
                self.runs.insert(run.start, partitions.start);
            }
            if partitions.end < run.end {
                self.runs.insert(partitions.end, run.end);
            }
        }
    }

    fn last_overlapping(&self, partitions: &Range<u32>) -> Option<Range<u32>> {
        let (&start, &end) = self.runs.range(..partitions.end).next_back()?;
        (end > partitions.start).then_some(start..end)
    }

    fn is_valid(&self) -> bool {
        let mut previous_end = 0;
        for (&start, &end) in &self.runs {
            if start < previous_end || end <= start {
                return false;
            }
            previous_end = end;
        }
        !self.is_empty()
    }
}

impl Vnode {
    /// Whether the partition was added while the group had offsets in the topic, and has not been written since.
    #[must_use]
    pub fn is_marked(&self, topic: TopicId, group: &GroupName, partition: u32) -> bool {
        self.tables.positions.get(topic, group).is_some_and(|row| row.marks.contains(partition))
    }

    pub(super) fn grow_topic(
        &mut self,
        topic: TopicId,
        total: u32,
        by: Attribution,
        assignments: Vec<Vec<NodeId>>,
    ) -> Result<Reply, Refusal> {
        let tables = self.writable_tables(topic)?;
        let before = tables.partition_count(topic);
        let reply = tables.add_partitions(topic, total.into(), by, assignments)?;
        tables.mark(topic, before..total);
        Ok(tables.start_producers_if_marked(reply))
    }

    /// Marks the partitions that a forced recovery has found beyond those in the `surviving` rows.
    pub(super) fn mark_recovered_growth(&mut self, surviving: &Tables) {
        if self.version < Version::RELEASE_0_6 {
            return;
        }
        for (topic, _) in surviving.topics.iter() {
            let added = surviving.partition_count(topic)..self.tables.partition_count(topic);
            let can_grow = self.stored(topic).is_some_and(super::Topic::has_partition_slots);
            if can_grow && !added.is_empty() {
                self.tables.mark(topic, added);
            }
        }
    }

    /// Keeps a group from skipping the partitions that its `row` predates. That row replaces the one in this state,
    /// and comes from the `earlier` tables.
    ///
    /// A mark that a commit has cleared since returns as a position at the partition's start, because the cluster
    /// that a backup is from may not have machine version 6.
    pub(super) fn cover_added_partitions(
        &self,
        topic: TopicId,
        group: &GroupName,
        row: &mut GroupPositions,
        earlier: &Tables,
    ) {
        let Some(grown) = self.stored(topic).filter(|stored| stored.has_partition_slots()) else { return };
        let Some(later) = self.tables.positions.get(topic, group) else { return };
        if row.share.is_some() {
            return;
        }
        let first_added = earlier.partition_count(topic);
        for (&start, &end) in &later.marks.runs {
            row.marks.insert(start.max(first_added)..end);
        }
        let mut starts = Vec::new();
        for position in later.positions.iter().filter(|at| at.span.start() >= u64::from(first_added)) {
            let next = self.start_of_keys(RangeId { topic, seq: position.range }, position.span);
            starts.push(SpanPosition { next, ..*position });
        }
        if later.kafka.is_some() && !starts.is_empty() {
            row.narrow(grown);
            // A row has room for a position in every partition.
            _ = row.merge(&starts, row.committed_at);
        }
    }
}

impl Tables {
    pub(super) fn grow_mirror(
        &mut self,
        topic: TopicId,
        total: u32,
        by: Attribution,
    ) -> Result<Reply, Refusal> {
        let before = self.partition_count(topic);
        let reply = self.grow_import(topic, total, by)?;
        self.mark(topic, before..total);
        Ok(reply)
    }

    fn partition_count(&self, topic: TopicId) -> u32 {
        self.topics.get(topic).map_or(0, |row| row.partition_count() as u32)
    }

    /// Also marks the groups that only native clients have written, because a Kafka consumer may have taken over.
    fn mark(&mut self, topic: TopicId, added: Range<u32>) {
        for group in Vec::from_iter(self.positions.groups(topic).cloned()) {
            self.positions.update(topic, &group, |row| {
                if row.share.is_none() && row.has_offsets() {
                    row.marks.insert(added.clone());
                }
            });
        }
    }
}

impl Positions {
    pub(super) const MARK_SECTION: u16 = 24;

    pub(super) fn has_marks(&self) -> bool {
        self.iter().any(|(.., row)| !row.marks.is_empty())
    }

    pub(super) fn put_mark_section(&self, out: &mut BytesMut) {
        let marked = || self.iter().filter(|(.., row)| !row.marks.is_empty());
        let count = marked().count();
        if count > 0 {
            let rows = marked().map(|(topic, group, row)| ((topic, group.clone()), &row.marks));
            put_section(out, Self::MARK_SECTION, |out| out.put_rows(count, rows));
        }
    }

    pub(super) fn read_mark_section(&mut self, sections: &Sections) -> Result<(), Error> {
        if sections.get(Self::MARK_SECTION).is_none() {
            return Ok(());
        }
        let rows: SortedMap<(TopicId, GroupName), Marks> = sections.read(Self::MARK_SECTION)?;
        if rows.is_empty() {
            return Err(Error::Inconsistent("a section has no rows"));
        }
        for ((topic, group), marks) in rows {
            let updated = self.update(topic, &group, |row| row.marks = marks);
            updated.ok_or(Error::Inconsistent("marked partitions have no group"))?;
        }
        Ok(())
    }
}
