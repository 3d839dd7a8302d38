//! A topic's partitions, and what else outlasts the rows of its removed ranges.
//!
//! A partition is a key span of the finest division that the topic's ranges have ever made, so every range
//! covers whole partitions. The ranges that have covered one form a chain. A record's offset in its partition
//! is its offset in its range, plus the `sealed_end` of all earlier ranges in that chain. `chain` converts
//! between the two.
//!
//! Until a row is removed, all of this follows from the rows and is not encoded.

use std::sync::Arc;

use types::codec::{self, Codec, Reader, Writer};
use types::collections::{SortedMap, SortedSet};
use types::{KeySpan, Offset, RangeSeq, limits};

use super::kind::fixed_span;
use super::{Range, SpanPosition, Topic};
use crate::machine::CappedList;

/// A key span with one order and one offset counter, as in Kafka.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct Partition {
    /// In a split, the lower half keeps the number and the upper half takes the next free one.
    pub number: u32,
    pub span: KeySpan,
    /// The sum of `sealed_end` over the removed ranges of the chain.
    pub base: u64,
    /// The oldest range of the chain that has a row. Its offset 0 is the partition's offset `base`.
    pub root: RangeSeq,
    /// The newest removed range of the chain that had records.
    last_written: Option<RangeSeq>,
    /// Caches the sum of `sealed_end` over the retired ranges of the chain that have a row. It wraps, so that a
    /// decoder arrives at the same value in any order.
    #[codec(absent = 0)]
    pub(super) retired: u64,
}

impl Partition {
    /// A partition whose chain is one range with the same number.
    fn undivided(number: u64, span: KeySpan) -> Self {
        Self { number: number as u32, span, base: 0, root: RangeSeq(number), last_written: None, retired: 0 }
    }
}

/// Empty until the topic's first split.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct History(Option<Arc<Table>>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
struct Table {
    /// Sorted by span.
    partitions: Vec<Partition>,
    removed_ranges: u64,
    /// The sum of their `sealed_end`.
    removed_offsets: u64,
    /// The span and `sealed_end` of removed ranges that had records. Each partition's last one tells whether a
    /// reader has missed records. Up to [`limits::REMOVED_RANGE_ENDS_MAX`] more tell how many.
    ends: SortedMap<RangeSeq, (KeySpan, Offset)>,
    /// The highest range that was dropped from `ends`.
    forgotten: Option<RangeSeq>,
    /// The start of each partition's span, by number. It never changes.
    #[codec(absent = Vec::new())]
    starts: Vec<u64>,
}

impl Table {
    fn overlapping(&self, span: KeySpan) -> std::ops::Range<usize> {
        let first = self.partitions.partition_point(|it| it.span.end() <= span.start());
        first..self.partitions.partition_point(|it| it.span.start() < span.end())
    }

    fn is_valid(&self) -> bool {
        let numbers: SortedSet<usize> = self.partitions.iter().map(|it| it.number as usize).collect();
        self.removed_ranges > 0
            && numbers.into_iter().eq(0..self.partitions.len())
            && self.partitions.first().is_some_and(|first| first.span.start() == 0)
            && self.partitions.is_sorted_by(|low, high| low.span.end() == high.span.start())
            && self.partitions.iter().filter_map(|it| it.last_written).all(|seq| self.ends.contains_key(&seq))
    }
}

impl History {
    pub(super) fn capped_list(&self) -> Option<CappedList> {
        let Table { ends, partitions, .. } = self.0.as_deref().filter(|table| table.removed_ranges > 0)?;
        let entries_max = limits::REMOVED_RANGE_ENDS_MAX + partitions.len();
        Some(CappedList { name: "range_ends", entries: ends.len(), entries_max, bytes: ends.encoded_len() })
    }
}

impl Codec for History {
    const BYTES_MIN: usize = bool::BYTES_MIN;

    fn encode_to(&self, out: &mut impl Writer) {
        let stored = self.0.as_deref().filter(|table| table.removed_ranges > 0);
        out.put_bool(stored.is_some());
        stored.into_iter().for_each(|table| table.encode_to(out));
    }

    fn decode_from(reader: &mut Reader) -> codec::Result<Self> {
        let mut stored: Option<Table> = reader.read()?;
        codec::ensure(stored.as_ref().is_none_or(Table::is_valid), "a topic's partitions")?;
        if let Some(Table { partitions, starts, .. }) = &mut stored {
            starts.resize(partitions.len(), 0);
            partitions.iter().for_each(|it| starts[it.number as usize] = it.span.start());
        }
        Ok(Self(stored.map(Arc::new)))
    }
}

impl Topic {
    /// The partitions that overlap `span`, sorted by span.
    pub fn partitions_in(&self, span: KeySpan) -> impl Iterator<Item = Partition> {
        let stored = self.table().map(|table| &table.partitions[table.overlapping(span)]);
        let numbers = match stored {
            Some(_) => 0..0,
            None if self.has_partition_slots() => span.start()..span.end().min(self.covered_size()),
            None => 0..u64::from(span.start() < self.keyspace.size()),
        };
        stored
            .into_iter()
            .flatten()
            .copied()
            .chain(numbers.filter_map(|number| self.partition(number as u32)))
    }

    /// All partitions, sorted by span.
    pub fn partitions(&self) -> impl Iterator<Item = Partition> {
        self.partitions_in(self.keyspace.full_span())
    }

    #[must_use]
    pub fn partition(&self, number: u32) -> Option<Partition> {
        if let Some(table) = self.table() {
            let start = *table.starts.get(number as usize)?;
            return Some(table.partitions[table.partitions.partition_point(|it| it.span.start() < start)]);
        }
        let span =
            if self.has_partition_slots() { fixed_span(number.into()) } else { self.keyspace.full_span() };
        ((number as usize) < self.partition_count()).then(|| Partition::undivided(number.into(), span))
    }

    /// The number of partitions, which never falls.
    #[must_use]
    pub fn partition_count(&self) -> usize {
        let undivided = if self.has_partition_slots() { self.covered_size() as usize } else { 1 };
        self.table().map_or(undivided, |table| table.partitions.len())
    }

    /// The number of ranges that have a row.
    #[must_use]
    pub fn range_count(&self) -> u64 {
        self.next_range_seq.0.saturating_sub(self.removed_ranges())
    }

    /// The number of retired ranges whose rows were removed.
    #[must_use]
    pub fn removed_ranges(&self) -> u64 {
        self.table().map_or(0, |table| table.removed_ranges)
    }

    /// The number of offsets that the removed ranges had.
    #[must_use]
    pub fn removed_offsets(&self) -> u64 {
        self.table().map_or(0, |table| table.removed_offsets)
    }

    /// The removed ranges with offsets that a reader at `positions` has not passed: for each, the first such
    /// offset with keys that are still before it, and the end. Old ranges may be missing, but never all of them.
    pub fn unread_removed(&self, positions: &[SpanPosition]) -> impl Iterator<Item = (SpanPosition, Offset)> {
        self.table().into_iter().flat_map(|table| &table.ends).filter_map(move |(&range, &(span, end))| {
            let first = positions.partition_point(|at| at.span.end() <= span.start());
            let overlapping = positions[first..].iter().take_while(|at| at.span.start() < span.end());
            // Along a key's chain, range numbers only grow.
            let slowest = overlapping.clone().map(|at| (at.range, at.next)).min()?;
            let (_, next) = slowest.max((range, Offset::ZERO));
            let behind = overlapping.filter(|at| (at.range, at.next) <= (range, next)).map(|at| at.span);
            let is_whole = behind.clone().map(KeySpan::size).sum::<u64>() >= span.size();
            let span = if is_whole { span } else { behind.min()? };
            (slowest < (range, end)).then_some((SpanPosition { range, span, next }, end))
        })
    }

    /// The span of a range that [`unread_removed`](Self::unread_removed) has returned.
    #[must_use]
    pub fn removed_span(&self, range: RangeSeq) -> Option<KeySpan> {
        self.table()?.ends.get(&range).map(|(span, _)| *span)
    }

    /// The `sealed_end` of a removed range, unless it is too old to be remembered.
    pub(super) fn removed_end(&self, range: RangeSeq) -> Option<Offset> {
        let table = self.table()?;
        let end = table.ends.get(&range).map(|(_, end)| *end);
        end.or((Some(range) > table.forgotten).then_some(Offset::ZERO))
    }

    /// The removed ranges of a partition's chain that had records, newest first, each with the partition's offset
    /// at which it started. Ends where older ranges may have been forgotten.
    pub(super) fn removed_bases(&self, partition: Partition) -> impl Iterator<Item = (RangeSeq, u64)> {
        let forgotten = self.table().and_then(|table| table.forgotten);
        let ends = self.table().into_iter().flat_map(|table| table.ends.iter().rev());
        ends.filter(move |(_, (span, _))| span.covers(partition.span))
            .take_while(move |(seq, _)| Some(**seq) > forgotten || Some(**seq) == partition.last_written)
            .scan(partition.base, |base, (seq, (_, end))| {
                *base = base.saturating_sub(end.0);
                Some((*seq, *base))
            })
    }

    /// Whether a range has, or had, exactly this span.
    pub(super) fn has_span(&self, span: KeySpan) -> bool {
        self.keyspace.full_span().covers(span)
            && (!self.has_partition_slots() || span.size() == 1)
            && self.partitions_in(span).next().is_some_and(|first| span.covers(first.span))
    }

    /// Accounts for a new or decoded range.
    pub(super) fn on_range_added(&mut self, range: &Range) {
        if self.has_partition_slots() {
            return;
        }
        if !self.has_span(range.span) {
            self.divide(range.span);
        }
        if !range.is_leaf() {
            self.count_retired(range.span, range.sealed_end.0);
        }
    }

    /// Accounts for more sealed offsets of a retired range.
    pub(super) fn count_retired(&mut self, span: KeySpan, offsets: u64) {
        if offsets > 0 {
            let table = self.table_mut();
            let covered = table.overlapping(span);
            table.partitions[covered].iter_mut().for_each(|it| it.retired = it.retired.wrapping_add(offsets));
        }
    }

    /// Divides the partition of which `span` is one half.
    fn divide(&mut self, span: KeySpan) {
        let table = self.table_mut();
        let at = table.overlapping(span).start;
        let number = table.partitions.len() as u32;
        let whole = table.partitions[at];
        let (low, high) = whole.span.split().expect("the partition is wider than the range");
        table.partitions[at].span = low;
        table.starts.push(high.start());
        table.partitions.insert(at + 1, Partition { number, span: high, ..whole });
    }

    pub(super) fn on_range_removed(&mut self, seq: RangeSeq, range: &Range) {
        let table = self.table_mut();
        table.removed_ranges += 1;
        if range.sealed_end == Offset::ZERO {
            return;
        }
        table.removed_offsets = table.removed_offsets.saturating_add(range.sealed_end.0);
        table.ends.insert(seq, (range.span, range.sealed_end));
        let covered = table.overlapping(range.span);
        for partition in &mut table.partitions[covered] {
            partition.base = partition.base.saturating_add(range.sealed_end.0);
            partition.retired = partition.retired.wrapping_sub(range.sealed_end.0);
            partition.last_written = Some(seq);
        }
    }

    pub(super) fn set_root(&mut self, root: RangeSeq, span: KeySpan) {
        let table = self.table_mut();
        let covered = table.overlapping(span);
        table.partitions[covered].iter_mut().for_each(|partition| partition.root = root);
    }

    pub(super) fn forget_old_ends(&mut self) {
        let table = self.table_mut();
        let needed: SortedSet<RangeSeq> = table.partitions.iter().filter_map(|it| it.last_written).collect();
        let mut spare = table.ends.keys().rev().filter(|seq| !needed.contains(seq));
        let Some(&newest) = spare.nth(limits::REMOVED_RANGE_ENDS_MAX) else { return };
        table.ends.retain(|seq, _| *seq > newest || needed.contains(seq));
        table.forgotten = table.forgotten.max(Some(newest));
    }

    fn table(&self) -> Option<&Table> {
        self.history.0.as_deref()
    }

    fn table_mut(&mut self) -> &mut Table {
        let sole = Partition::undivided(0, self.keyspace.full_span());
        let unsplit = || Arc::new(Table { partitions: vec![sole], starts: vec![0], ..Table::default() });
        Arc::make_mut(self.history.0.get_or_insert_with(unsplit))
    }
}
