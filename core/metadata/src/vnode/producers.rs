//! The *producer snapshot* of a range: the last batches of each Kafka producer in its sealed segments.
//!
//! It is part of the range's row, so it is replicated, moved and backed up with the topic. Like a ledger, it follows
//! the seals, and refers to offsets and not to segments. An update has only the producers that have changed.
//!
//! Invariants:
//! - A snapshot covers committed records only: `through` is at most `sealed_end`, and never falls.
//! - No segment of a fixed topic expires, is replaced or is evicted before the snapshot covers it.
//! - A producer is not forgotten while it may have an open transaction in the range.

use std::sync::Arc;

use types::codec::Codec;
use types::collections::{SortedMap, SortedSet};
use types::{Offset, ProducerId, ProducerKey, RangeId, RangeSeq, UserTag, WallTime};

use super::tables::Tables;
use super::{Range, Refusal, Reply, Vnode};

const ROWS_PER_BLOCK: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq, Codec)]
pub struct ProducerSnapshot {
    /// Exclusive end of the records that it covers.
    through: Offset,
    rows: Arc<ProducerRows>,
}

/// Arguments of [`Command::AdvanceProducers`](super::Command::AdvanceProducers).
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct AdvanceProducers {
    pub range: RangeId,
    /// The snapshot must end within these.
    pub offsets: std::ops::Range<Offset>,
    /// The state at the end of `offsets` of every producer that has a batch in them.
    pub changed: Box<ProducerRows>,
}

/// Arguments of [`Command::ForgetProducers`](super::Command::ForgetProducers).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Codec)]
pub struct ForgetProducers {
    pub range: RangeId,
    /// The producers that were last used at or before this time go.
    pub until: WallTime,
    /// Those with a batch beyond this offset stay, whatever a clock has made of their time.
    pub idle_end: Offset,
    /// Replaces all later times. A producer that a wrong clock has dated far ahead would otherwise stay.
    pub latest: WallTime,
}

/// Encoded rows in one buffer, by ascending key. A map would take three times the memory, and would be slow to
/// encode into each Raft snapshot.
///
/// ```text
/// row = id:u64 user:u64 used_at:u64 start:u64 end:u64 length:u16 state
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProducerRows {
    bytes: Vec<u8>,
    // The other fields are derived.
    starts: Vec<usize>,
    /// A search through the rows themselves would miss the processor's cache at every step.
    ids: Vec<ProducerId>,
    /// The last of the `ids` in each full block.
    block_ends: Vec<ProducerId>,
    by_user: SortedMap<UserTag, usize>,
    oldest_use: Option<WallTime>,
    newest_use: WallTime,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerRow<'a> {
    pub id: ProducerId,
    pub user: UserTag,
    /// The append time of its last batch.
    pub used_at: WallTime,
    /// Where the oldest batch in `state` starts.
    pub start: Offset,
    /// Where its last batch ends. A restore can lower this, which voids the later batches in `state`.
    pub end: Offset,
    /// Its epoch and batches, which only primaries decode.
    pub state: &'a [u8],
}

impl<'a> ProducerRow<'a> {
    #[must_use]
    pub fn key(&self) -> ProducerKey {
        ProducerKey::new(self.id, self.user)
    }

    /// The row at the start of `bytes`.
    fn read(bytes: &'a [u8]) -> Option<Self> {
        let (id, rest) = bytes.split_first_chunk()?;
        let (user, rest) = rest.split_first_chunk()?;
        let (used_at, rest) = rest.split_first_chunk()?;
        let (start, rest) = rest.split_first_chunk()?;
        let (end, rest) = rest.split_first_chunk()?;
        let (length, rest) = rest.split_first_chunk()?;
        Some(Self {
            id: ProducerId(u64::from_be_bytes(*id)),
            user: UserTag(u64::from_be_bytes(*user)),
            used_at: WallTime(u64::from_be_bytes(*used_at)),
            start: Offset(u64::from_be_bytes(*start)),
            end: Offset(u64::from_be_bytes(*end)),
            state: rest.get(..usize::from(u16::from_be_bytes(*length)))?,
        })
    }
}

impl ProducerRows {
    /// Adds a row whose key is above all others.
    pub fn push(&mut self, row: ProducerRow<'_>) {
        let length = u16::try_from(row.state.len()).expect("a producer has few batches");
        self.starts.push(self.bytes.len());
        self.ids.push(row.id);
        if self.ids.len().is_multiple_of(ROWS_PER_BLOCK) {
            self.block_ends.push(row.id);
        }
        self.bytes.extend_from_slice(&row.id.0.to_be_bytes());
        self.bytes.extend_from_slice(&row.user.0.to_be_bytes());
        self.bytes.extend_from_slice(&row.used_at.0.to_be_bytes());
        self.bytes.extend_from_slice(&row.start.0.to_be_bytes());
        self.bytes.extend_from_slice(&row.end.0.to_be_bytes());
        self.bytes.extend_from_slice(&length.to_be_bytes());
        self.bytes.extend_from_slice(row.state);
        *self.by_user.entry(row.user).or_default() += 1;
        self.oldest_use = Some(self.oldest_use.unwrap_or(row.used_at).min(row.used_at));
        self.newest_use = self.newest_use.max(row.used_at);
    }

    #[must_use]
    pub fn get(&self, key: ProducerKey) -> Option<ProducerRow<'_>> {
        let block = self.block_ends.partition_point(|last| *last < key.id);
        (block * ROWS_PER_BLOCK..self.ids.len())
            .skip_while(|index| self.ids[*index] < key.id)
            .take_while(|index| self.ids[*index] == key.id)
            .map(|index| self.row_at(self.starts[index]))
            .find(|row| row.key() == key)
    }

    pub fn iter(&self) -> impl Iterator<Item = ProducerRow<'_>> {
        self.starts.iter().map(|start| self.row_at(*start))
    }

    #[must_use]
    pub fn count(&self) -> usize {
        self.starts.len()
    }

    #[must_use]
    pub fn byte_size(&self) -> usize {
        self.bytes.len()
    }

    /// The number of rows of each user.
    #[must_use]
    pub fn by_user(&self) -> &SortedMap<UserTag, usize> {
        &self.by_user
    }

    #[must_use]
    pub fn oldest_use(&self) -> Option<WallTime> {
        self.oldest_use
    }

    #[must_use]
    pub fn newest_use(&self) -> WallTime {
        self.newest_use
    }

    /// The rows with higher keys than `key`.
    pub(super) fn after(&self, key: Option<ProducerKey>) -> impl Iterator<Item = ProducerRow<'_>> {
        let first = self.starts.partition_point(|start| Some(self.row_at(*start).key()) <= key);
        self.starts[first..].iter().map(|start| self.row_at(*start))
    }

    /// Leaves the batches from `through` on to be read from the log again. An earlier batch that no row has is
    /// followed by five others of its producer, which therefore has its acknowledgement.
    fn push_below(&mut self, rows: &Self, through: Offset) {
        for row in rows.iter().filter(|row| row.start < through) {
            self.push(ProducerRow { end: row.end.min(through), ..row });
        }
    }

    fn row_at(&self, start: usize) -> ProducerRow<'_> {
        ProducerRow::read(&self.bytes[start..]).expect("`push` wrote a row there")
    }

    fn with_capacity(bytes: usize) -> Self {
        Self { bytes: Vec::with_capacity(bytes), ..Self::default() }
    }

    fn into_shared(mut self) -> Arc<Self> {
        self.bytes.shrink_to_fit();
        self.starts.shrink_to_fit();
        self.ids.shrink_to_fit();
        Arc::new(self)
    }

    fn updated_by(&self, changed: &Self) -> Self {
        let mut merged = Self::with_capacity(self.byte_size() + changed.byte_size());
        let mut old_rows = self.iter().peekable();
        for new in changed.iter() {
            while let Some(old) = old_rows.next_if(|old| old.key() <= new.key()) {
                if old.key() < new.key() {
                    merged.push(old);
                }
            }
            merged.push(new);
        }
        for old in old_rows {
            merged.push(old);
        }
        merged
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut rows = Self::with_capacity(bytes.len());
        let mut last_key = None;
        while rows.byte_size() < bytes.len() {
            let row =
                ProducerRow::read(&bytes[rows.byte_size()..]).filter(|row| last_key < Some(row.key()))?;
            last_key = Some(row.key());
            rows.push(row);
        }
        Some(rows)
    }
}

types::encode_as!(ProducerRows => blob, |rows| rows.bytes.as_slice(), |bytes| Self::decode(&bytes));

impl ProducerSnapshot {
    fn empty_at(through: Offset) -> Self {
        Self { through, ..Self::default() }
    }

    /// What a restored range that ends at `end` may use.
    pub(super) fn cut_at(&self, end: Offset, last_segment_start: Offset) -> Self {
        if self.fits(end) { self.clone() } else { self.rewound_to(last_segment_start) }
    }

    fn rewound_to(&self, through: Offset) -> Self {
        let mut rows = ProducerRows::default();
        rows.push_below(&self.rows, through);
        Self { through, rows: rows.into_shared() }
    }

    pub(super) fn clear(&mut self) {
        self.rows = Arc::default();
    }

    /// Adds what it covers of `rows`, whose keys must be above its own.
    pub(super) fn append(&mut self, rows: &ProducerRows) -> Result<(), Refusal> {
        let last_key = self.rows.starts.last().map(|start| self.rows.row_at(*start).key());
        if rows.iter().next().is_some_and(|first| Some(first.key()) <= last_key) {
            return Err(Refusal::InvalidCommand);
        }
        Arc::make_mut(&mut self.rows).push_below(rows, self.through);
        Ok(())
    }

    pub(super) fn fits(&self, sealed_end: Offset) -> bool {
        self.through <= sealed_end
    }
}

impl Range {
    #[must_use]
    pub fn producer_rows(&self) -> &ProducerRows {
        self.producers.as_ref().map_or(&NO_ROWS, |snapshot| &*snapshot.rows)
    }
}

static NO_ROWS: ProducerRows = ProducerRows {
    bytes: Vec::new(),
    starts: Vec::new(),
    ids: Vec::new(),
    block_ends: Vec::new(),
    by_user: SortedMap::new(),
    oldest_use: None,
    newest_use: WallTime(0),
};

impl Vnode {
    #[must_use]
    pub fn producer_rows(&self, id: RangeId) -> &ProducerRows {
        self.range(id).map_or(&NO_ROWS, Range::producer_rows)
    }

    /// The range's producer snapshot covers all stored records below this offset.
    #[must_use]
    pub fn producers_end(&self, id: RangeId) -> Offset {
        self.tables.producers_end(id)
    }

    /// Whether a primary may still have to read records below `end` to recognize a Kafka producer's retry.
    #[must_use]
    pub fn awaits_producers(&self, id: RangeId, end: Offset) -> bool {
        self.tables.awaits_producers(id, end)
    }

    /// The number of producers that the command would remove.
    #[must_use]
    pub fn count_forgotten(&self, forget: ForgetProducers) -> usize {
        self.producer_rows(forget.range).count() - self.tables.remembered(forget).count()
    }
}

impl Tables {
    fn producers_end(&self, id: RangeId) -> Offset {
        let Some(range) = self.ranges.get(id) else { return Offset::ZERO };
        let first_stored =
            self.segments.of_range(id).next().map_or(range.sealed_end, |(_, first)| first.start);
        range.producers.as_ref().map_or(first_stored, |snapshot| snapshot.through.max(first_stored))
    }

    pub(super) fn awaits_producers(&self, id: RangeId, end: Offset) -> bool {
        self.topics.get(id.topic).is_some_and(|topic| topic.is_fixed()) && self.producers_end(id) < end
    }

    pub(super) fn snapshot_mut(&mut self, id: RangeId) -> &mut ProducerSnapshot {
        self.ranges.get_mut(id).expect("the caller looked it up").producers.get_or_insert_default()
    }

    /// A topic that becomes fixed for the first time has no Kafka batch, so its history need not be read.
    pub(super) fn start_producers_if_marked(&mut self, reply: Reply) -> Reply {
        if let Reply::TopicFixed { topic, .. } = reply
            && let Some(root) = self.ranges.get_mut(RangeId { topic, seq: RangeSeq(0) })
            && root.producers.is_none()
        {
            root.producers = Some(ProducerSnapshot::empty_at(root.sealed_end));
        }
        reply
    }

    pub(super) fn advance_producers(&mut self, advance: &AdvanceProducers) -> Result<Reply, Refusal> {
        let id = advance.range;
        let range = self.ranges.get(id).ok_or(Refusal::NoSuchRange)?;
        if !advance.offsets.contains(&self.producers_end(id)) || advance.offsets.end > range.sealed_end {
            return Err(Refusal::OffsetMismatch);
        }
        let snapshot = self.snapshot_mut(id);
        snapshot.through = advance.offsets.end;
        if advance.changed.count() > 0 {
            snapshot.rows = snapshot.rows.updated_by(&advance.changed).into_shared();
        }
        Ok(Reply::SegmentSummarized)
    }

    pub(super) fn forget_producers(&mut self, forget: ForgetProducers) -> Result<Reply, Refusal> {
        self.ranges.get(forget.range).ok_or(Refusal::NoSuchRange)?;
        let mut kept = ProducerRows::default();
        for row in self.remembered(forget) {
            kept.push(ProducerRow { used_at: row.used_at.min(forget.latest), ..row });
        }
        self.snapshot_mut(forget.range).rows = kept.into_shared();
        Ok(Reply::SegmentSummarized)
    }

    fn remembered(&self, forget: ForgetProducers) -> impl Iterator<Item = ProducerRow<'_>> {
        let ledger = self.ledger(forget.range);
        let is_ledger_behind = ledger.is_some_and(|ledger| ledger.through < self.producers_end(forget.range));
        let open: SortedSet<ProducerId> =
            ledger.into_iter().flat_map(|ledger| &ledger.open).map(|open| open.producer).collect();
        let rows = self.ranges.get(forget.range).map_or(&NO_ROWS, Range::producer_rows);
        rows.iter().filter(move |row| {
            row.used_at > forget.until
                || row.end > forget.idle_end
                || open.contains(&row.id)
                || (is_ledger_behind && row.id.is_transactional())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_found_although_their_id_spans_blocks() {
        let row = |number: u64| ProducerRow {
            id: ProducerId(number / 10),
            user: UserTag(number),
            used_at: WallTime(0),
            start: Offset::ZERO,
            end: Offset::ZERO,
            state: &[],
        };
        let is_stored = |number: &u64| (20..220).contains(number) && number.is_multiple_of(2);
        let mut rows = ProducerRows::default();
        for number in (0..300).filter(is_stored) {
            rows.push(row(number));
        }
        for number in 0..300 {
            assert_eq!(rows.get(row(number).key()), is_stored(&number).then_some(row(number)));
        }
    }
}
