//! The Kafka producers of one range that a primary has used or recovered, each with its epoch, its next sequence
//! number and its last batches. The others are only in the range's snapshot, or in the log after it.
//!
//! Java limits the batches in flight per connection, not per partition. When the leader changes, it can store
//! any number through the new node before it retries those that it sent to the old one. If they were refused as
//! out of sequence, it would store them again under a new epoch. So the table *holds* the batches before a change
//! of node, and those that it recovers.
//!
//! A running producer may count from 0 again in a restored topic. A restored batch therefore matches only its exact
//! repetition, and says nothing about the next sequence number.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use metadata::vnode::{ProducerRow, ProducerRows};
use types::codec::{Codec, Reader, Writer};
use types::collections::SharedSort;
use types::{
    NodeId, Offset, ProducerEpoch, ProducerKey, ProducerSequence, RangeSeq, UserTag, WallTime, limits,
};

use super::producer_map::ProducerMap;
use crate::api::append::StoredBatch;
use crate::api::kafka::fetch::ActiveProducer;

/// An idempotent Kafka producer has at most this many batches in flight to one node.
const BATCHES_KEPT: usize = 5;
/// Limit on a producer's committed batches, including the held ones. It covers three changes of node.
const BATCHES_MAX: usize = limits::KAFKA_PRODUCER_BATCHES_MAX;

/// What identifies a batch and its retries.
#[derive(Clone, Copy, Debug)]
pub(super) struct SentBatch {
    pub(super) sequence: ProducerSequence,
    pub(super) user: UserTag,
    pub(super) count: u32,
    pub(super) checksum: u32,
}

impl SentBatch {
    pub(super) fn key(&self) -> ProducerKey {
        ProducerKey::new(self.sequence.producer, self.user)
    }

    fn stored_at(&self, base: Offset, time: WallTime) -> Entry {
        Entry {
            first: self.sequence.first,
            count: self.count,
            checksum: self.checksum,
            base,
            time,
            is_held: false,
        }
    }
}

/// How a batch relates to the earlier ones of its producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    /// It may be appended.
    New,
    /// It may be appended if there is room for another producer.
    NewProducer,
    /// It was appended before, but may not be committed yet.
    Duplicate(StoredBatch),
    /// The producer has a newer epoch.
    Fenced,
    /// It names a predecessor that the range lacks, and that the producer will send again.
    Early,
    WrongSequence,
}

#[derive(Debug)]
pub(super) struct KafkaTable {
    range: RangeSeq,
    /// The records below this offset come from a backup.
    pub(super) restored_end: Offset,
    producers: ProducerMap<Producer>,
    /// Total over all producers.
    batches: usize,
    /// The number of producers that have appended to the open segment.
    in_segment: usize,
}

#[derive(Debug)]
pub(super) struct Producer {
    /// Whose share of the memory it takes.
    pub(super) user: UserTag,
    pub(super) used_at: WallTime,
    /// The end of its last batch, even if a seal has undone that.
    pub(super) end: Offset,
    epoch: ProducerEpoch,
    next: u32,
    /// The node that forwarded the last batch, if any did.
    via: Option<NodeId>,
    /// The log or the snapshot may have earlier batches.
    is_partial: bool,
    /// Oldest first.
    batches: VecDeque<Entry>,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    first: u32,
    count: u32,
    checksum: u32,
    base: Offset,
    time: WallTime,
    is_held: bool,
}

impl Entry {
    fn end(&self) -> Offset {
        self.base.plus(self.count.into())
    }
}

impl Default for KafkaTable {
    fn default() -> Self {
        Self::new(RangeSeq(0), Offset::ZERO)
    }
}

impl KafkaTable {
    pub(super) fn new(range: RangeSeq, restored_end: Offset) -> Self {
        Self { range, restored_end, producers: ProducerMap::new(), batches: 0, in_segment: 0 }
    }

    /// The numbers of tracked producers and batches.
    pub(super) fn len(&self) -> (usize, usize) {
        (self.producers.len(), self.batches)
    }

    /// Whether the segment must roll, so that its producers fit into one update of the snapshot.
    pub(super) fn is_segment_full(&self) -> bool {
        self.in_segment >= limits::KAFKA_PRODUCERS_PER_SEGMENT_MAX
    }

    pub(super) fn describe(&self) -> impl Iterator<Item = ActiveProducer> {
        self.producers.iter().map(|(key, known)| known.describe(key))
    }

    /// Looks up a batch. `None` if earlier batches than the table has could change the answer.
    pub(super) fn classify_known(&self, batch: &SentBatch) -> Option<Status> {
        let known = self.producers.get(batch.key())?;
        let oldest = known.batches.front().map_or(known.next, |entry| entry.first);
        let needs_earlier = known.is_partial
            && known.epoch == batch.sequence.epoch
            && known.batches.len() < BATCHES_MAX
            && batch.sequence.kafka_precedes(oldest);
        (!needs_earlier).then(|| self.status(known, batch))
    }

    /// Looks up a batch, once the table has seen all records after the `snapshot`.
    pub(super) fn classify(&mut self, batch: &SentBatch, snapshot: &ProducerRows) -> Status {
        let key = batch.key();
        if let Some(known) = self.producers.get_mut(key) {
            self.batches += known.complete(key, snapshot, self.restored_end);
        } else if let Some(stored) = snapshot.get(key).and_then(Producer::decode) {
            self.batches += stored.batches.len();
            self.producers.get_or_insert_with(key, || stored);
        }
        match self.producers.get(key) {
            Some(known) => self.status(known, batch),
            None if batch.sequence.after.is_some() => Status::Early,
            // It may have any sequence: librdkafka keeps counting when a topic is recreated.
            None => Status::NewProducer,
        }
    }

    fn status(&self, known: &Producer, batch: &SentBatch) -> Status {
        let ProducerSequence { producer, epoch, first, after, .. } = batch.sequence;
        let original =
            || known.find(epoch, first, Some(batch.checksum)).filter(|entry| entry.count == batch.count);
        let duplicate = |Entry { base, count, time, .. }: Entry| {
            Status::Duplicate(StoredBatch { range: self.range, base, count, time })
        };
        let is_stored = |after: u32| known.find(epoch, after, None).is_some();
        if known.is_restored(self.restored_end) {
            // The restore may have aborted a transactional batch.
            return match original()
                .filter(|entry| entry.checksum == batch.checksum && !producer.is_transactional())
            {
                Some(entry) => duplicate(entry),
                None if after.is_some() => Status::Early,
                None => Status::New,
            };
        }
        let expected = if epoch == known.epoch { known.next } else { 0 };
        if epoch < known.epoch {
            Status::Fenced
        } else if first == expected {
            Status::New
        } else if let Some(entry) = original() {
            duplicate(entry)
        } else if after.is_some_and(|after| after != ProducerSequence::KAFKA_UNSEEN && !is_stored(after)) {
            Status::Early
        } else {
            Status::WrongSequence
        }
    }

    /// Records a new batch. Those beyond the open segment's `committed` offsets all stay, because a seal may undo
    /// them.
    pub(super) fn on_append(
        &mut self,
        batch: &SentBatch,
        at: StoredBatch,
        via: Option<NodeId>,
        committed: &Range<Offset>,
    ) {
        let entry = batch.stored_at(at.base, at.time);
        let known = self.producers.get_or_insert_with(batch.key(), || Producer::ending_with(batch, entry));
        if known.batches.back().is_none_or(|last| last.base < committed.start) {
            self.in_segment += 1;
        }
        self.batches -= known.batches.len();
        if known.epoch != batch.sequence.epoch || known.is_restored(self.restored_end) {
            known.batches.clear();
            known.is_partial = false;
        }
        if known.via != via {
            for earlier in known.batches.iter_mut().rev().take(BATCHES_KEPT) {
                earlier.is_held = true;
            }
        }
        known.batches.push_back(entry);
        known.trim(committed.end);
        known.via = via;
        known.user = batch.user;
        known.epoch = batch.sequence.epoch;
        known.next = batch.sequence.kafka_next(batch.count);
        known.used_at = entry.time;
        known.end = entry.end();
        self.batches += known.batches.len();
    }

    /// Records a stored batch that is older than all recorded ones.
    pub(super) fn on_recovered(&mut self, batch: &SentBatch, base: Offset, time: WallTime) {
        let entry = batch.stored_at(base, time);
        let partial = || Producer { is_partial: true, ..Producer::ending_with(batch, entry) };
        let known = self.producers.get_or_insert_with(batch.key(), partial);
        if known.prepend(batch.sequence.epoch, entry, self.restored_end) {
            self.batches += 1;
        }
    }

    /// Starts the next segment. Forgets the appends beyond `end`, which were not stored.
    pub(super) fn truncate(&mut self, end: Offset) {
        self.in_segment = 0;
        for (_, known) in self.producers.iter_mut().filter(|(_, known)| known.end > end) {
            while let Some(&Entry { first, .. }) = known.batches.back().filter(|last| last.end() > end) {
                known.next = first;
                known.batches.pop_back();
                self.batches -= 1;
            }
        }
    }

    /// Visits every batch. Call it when a segment opens after the records below `stored_end`.
    #[cfg(any(test, feature = "test-hooks"))]
    pub(super) fn check_invariants(&self, stored_end: Offset) {
        let mut batches = 0;
        for (_, known) in self.producers.iter() {
            batches += known.batches.len();
            assert!(
                known.batches.iter().all(|entry| entry.end() <= stored_end),
                "a batch that a seal has cut off is forgotten"
            );
        }
        assert_eq!(self.batches, batches, "the total counts every producer's batches");
    }

    /// The rows of the producers that have a batch in `offsets`, at whose start the `snapshot` ends.
    pub(super) fn changes(&mut self, snapshot: &ProducerRows, offsets: &Range<Offset>) -> ProducerRows {
        let mut rows = ProducerRows::default();
        let mut state = BytesMut::new();
        let mut changed =
            Vec::from_iter(self.producers.iter_mut().filter(|(_, known)| known.end > offsets.start));
        changed.shared_sort_by_key(|(key, _)| *key);
        for (key, known) in changed {
            self.batches += known.complete(key, snapshot, self.restored_end);
            known.end = known.end.min(offsets.end);
            state.clear();
            let start = known.encode(&mut state);
            rows.push(ProducerRow {
                id: key.id,
                user: known.user,
                used_at: known.used_at,
                start,
                end: known.end,
                state: &state,
            });
        }
        rows
    }

    pub(super) fn retain(&mut self, mut keeps: impl FnMut(ProducerKey, &Producer) -> bool) {
        self.producers.retain(|key, known| {
            let is_kept = keeps(key, known);
            if !is_kept {
                self.batches -= known.batches.len();
            }
            is_kept
        });
    }
}

impl Producer {
    /// A producer whose last batch is `entry`, which the caller adds.
    fn ending_with(batch: &SentBatch, entry: Entry) -> Self {
        Self {
            user: batch.user,
            used_at: entry.time,
            end: entry.end(),
            epoch: batch.sequence.epoch,
            next: batch.sequence.kafka_next(batch.count),
            via: None,
            is_partial: false,
            // Many producers send only one.
            batches: VecDeque::with_capacity(1),
        }
    }

    fn is_restored(&self, restored_end: Offset) -> bool {
        self.end <= restored_end
    }

    /// Beyond the last five, the checksum must match too. A client that has lost its count starts again at 0, and
    /// its new records must not be acknowledged as duplicates.
    fn find(&self, epoch: ProducerEpoch, first: u32, checksum: Option<u32>) -> Option<Entry> {
        let (age, entry) = self.batches.iter().rev().enumerate().find(|(_, entry)| entry.first == first)?;
        let is_same = age < BATCHES_KEPT || checksum == Some(entry.checksum);
        (self.epoch == epoch && is_same).then_some(*entry)
    }

    /// Drops the committed batches before the last five, except for the newest held ones.
    fn trim(&mut self, committed_end: Offset) {
        let committed = self.batches.partition_point(|entry| entry.end() <= committed_end);
        let mut old = committed.min(self.batches.len().saturating_sub(BATCHES_KEPT));
        for index in (0..old).rev() {
            if !self.batches[index].is_held {
                self.batches.remove(index);
                old -= 1;
            }
        }
        self.batches.drain(..old.saturating_sub(BATCHES_MAX - BATCHES_KEPT));
    }

    /// Holds an earlier batch, if it is of any use. Returns whether it is.
    fn prepend(&mut self, epoch: ProducerEpoch, entry: Entry, restored_end: Offset) -> bool {
        let is_useful = self.epoch == epoch
            && self.batches.len() < BATCHES_MAX
            && self.batches.front().is_none_or(|oldest| entry.base < oldest.base)
            && (entry.base >= restored_end || self.is_restored(restored_end));
        if is_useful {
            self.batches.push_front(Entry { is_held: true, ..entry });
        }
        is_useful
    }

    /// Adds the earlier batches from the snapshot, and returns their number.
    fn complete(&mut self, key: ProducerKey, snapshot: &ProducerRows, restored_end: Offset) -> usize {
        let before = self.batches.len();
        if self.is_partial
            && let Some(stored) = snapshot.get(key).and_then(Self::decode)
        {
            for entry in stored.batches.iter().rev() {
                self.prepend(stored.epoch, *entry, restored_end);
            }
            // The log does not name the user of a transactional batch.
            if self.user == UserTag::NONE {
                self.user = stored.user;
            }
        }
        self.is_partial = false;
        self.batches.len() - before
    }

    pub(super) fn describe(&self, key: ProducerKey) -> ActiveProducer {
        ActiveProducer {
            id: key.id,
            epoch: self.epoch,
            last_sequence: Some(self.next.wrapping_sub(1) % ProducerSequence::KAFKA_END),
            last_append: self.used_at,
            transaction_start: None,
        }
    }

    /// Writes the state of a snapshot's row, and returns where its oldest batch starts. Except for the checksums, all
    /// numbers are varints.
    ///
    /// ```text
    /// state = epoch next end time batch*                       newest batch first
    /// batch = next-first count end-base time-append_time checksum:u32
    /// ```
    fn encode(&self, out: &mut BytesMut) -> Offset {
        let mut start = self.end;
        out.put_varint(self.epoch.0.into());
        out.put_varint(self.next.into());
        out.put_varint(self.end.0);
        out.put_varint(self.used_at.0);
        for (age, entry) in self.batches.iter().rev().take(BATCHES_MAX).enumerate() {
            let age_ms = self.used_at.0.wrapping_sub(entry.time.0);
            // A producer that has gone on for so long has no unanswered batch at a former leader.
            if age >= BATCHES_KEPT && age_ms > limits::PRODUCER_IDLE_MS {
                break;
            }
            out.put_varint(self.next.wrapping_sub(entry.first).into());
            out.put_varint(entry.count.into());
            out.put_varint(self.end.since(entry.base));
            out.put_varint(age_ms);
            entry.checksum.encode_to(out);
            start = entry.base;
        }
        start
    }

    pub(super) fn decode(row: ProducerRow<'_>) -> Option<Self> {
        let reader = &mut Reader::new(Bytes::copy_from_slice(row.state));
        let small = |reader: &mut Reader| u32::try_from(reader.varint().ok()?).ok();
        let epoch = ProducerEpoch(small(reader)?);
        let next = small(reader)?;
        let end = Offset(reader.varint().ok()?);
        let last_time = reader.varint().ok()?;
        let mut batches = VecDeque::new();
        while reader.remaining() > 0 && batches.len() < BATCHES_MAX {
            let first = next.wrapping_sub(small(reader)?);
            let count = small(reader)?;
            let distance = reader.varint().ok().filter(|distance| *distance >= u64::from(count))?;
            let base = Offset(end.0.checked_sub(distance)?);
            let time = WallTime(last_time.wrapping_sub(reader.varint().ok()?));
            let checksum = reader.u32().ok()?;
            batches.push_front(Entry { first, count, checksum, base, time, is_held: true });
        }
        let ProducerRow { user, used_at, end, .. } = row;
        batches.retain(|entry| entry.end() <= end);
        Some(Self { user, used_at, end, epoch, next, via: None, is_partial: false, batches })
    }
}

#[cfg(test)]
mod tests {
    use types::ProducerId;

    use super::*;

    const ALL: Range<Offset> = Offset::ZERO..Offset(1000);

    fn pair(epoch: u32, first: u32) -> SentBatch {
        let sequence = ProducerSequence::kafka(ProducerId(0), ProducerEpoch(epoch), first);
        SentBatch { sequence, user: UserTag(1), count: 2, checksum: 0 }
    }

    fn pair_at(base: u32) -> StoredBatch {
        StoredBatch { range: RangeSeq(0), base: Offset(base.into()), count: 2, time: WallTime(base.into()) }
    }

    fn status(table: &mut KafkaTable, batch: SentBatch) -> Status {
        table.classify(&batch, &ProducerRows::default())
    }

    /// Seven batches of epoch 1, whose offsets equal their sequence numbers.
    fn filled(committed: &Range<Offset>) -> KafkaTable {
        let mut table = KafkaTable::default();
        for first in (0..14).step_by(2) {
            table.on_append(&pair(1, first), pair_at(first), None, committed);
        }
        table
    }

    fn snapshot() -> ProducerRows {
        filled(&ALL).changes(&ProducerRows::default(), &ALL)
    }

    #[test]
    fn held_batches_are_bounded() {
        let mut table = KafkaTable::default();
        for first in (0..100).step_by(2) {
            table.on_append(&pair(1, first), pair_at(first), Some(NodeId(first.into())), &ALL);
        }
        assert_eq!(table.len(), (1, BATCHES_MAX));
        assert_eq!(status(&mut table, pair(1, 60)), Status::Duplicate(pair_at(60)));
    }

    #[test]
    fn known_producer_continues_repeats_or_restarts() {
        let mut table = filled(&ALL);
        for (epoch, first, count, after, expected) in [
            (0, 14, 2, None, Status::Fenced),
            (1, 4, 2, Some(2), Status::Duplicate(pair_at(4))),
            (1, 4, 1, None, Status::WrongSequence),
            (1, 2, 2, None, Status::WrongSequence),
            (1, 14, 2, Some(12), Status::New),
            (1, 16, 2, Some(14), Status::Early),
            (1, 16, 2, None, Status::WrongSequence),
            (2, 0, 2, None, Status::New),
            (2, 12, 2, Some(10), Status::Early),
            (2, 14, 2, None, Status::WrongSequence),
        ] {
            let mut batch = SentBatch { count, ..pair(epoch, first) };
            batch.sequence.after = after;
            assert_eq!(status(&mut table, batch), expected, "{batch:?}");
            assert_eq!(KafkaTable::default().classify(&batch, &snapshot()), expected, "snapshot: {batch:?}");
        }
        table.on_append(&pair(2, 0), pair_at(14), None, &ALL);
        assert_eq!(table.len(), (1, 1));
        assert_eq!(status(&mut table, pair(2, 12)), Status::WrongSequence);
    }

    #[test]
    fn unknown_producer_starts_anywhere_and_wraps() {
        let mut table = KafkaTable::default();
        let last = pair(0, ProducerSequence::KAFKA_END - 1);
        let mut pipelined = last;
        pipelined.sequence.after = Some(3);
        assert_eq!(status(&mut table, pipelined), Status::Early);
        assert_eq!(status(&mut table, last), Status::NewProducer);
        table.on_append(&last, pair_at(0), None, &ALL);
        assert_eq!(status(&mut table, pair(0, 1)), Status::New);
        let snapshot = table.changes(&ProducerRows::default(), &ALL);
        assert_eq!(KafkaTable::default().classify(&last, &snapshot), Status::Duplicate(pair_at(0)));
    }

    #[test]
    fn seal_undoes_any_number_of_uncommitted_batches() {
        let mut table = filled(&(Offset::ZERO..Offset(2)));
        table.truncate(Offset(2));
        assert_eq!(
            [2, 4].map(|first| status(&mut table, pair(1, first))),
            [Status::New, Status::WrongSequence]
        );
    }

    #[test]
    fn recovery_goes_back_only_as_far_as_a_batch_needs() {
        let mut table = KafkaTable::default();
        assert_eq!(table.classify_known(&pair(1, 16)), None);
        table.on_recovered(&pair(1, 14), Offset(14), WallTime(14));
        let statuses = [12, 14, 16].map(|first| table.classify_known(&pair(1, first)));
        assert_eq!(statuses, [None, Some(Status::Duplicate(pair_at(14))), Some(Status::New)]);
        let changes = table.changes(&snapshot(), &(Offset(14)..Offset(16)));
        assert_eq!(KafkaTable::default().classify(&pair(1, 12), &changes), Status::Duplicate(pair_at(12)));
    }

    #[test]
    fn restored_batch_matches_only_its_repetition() {
        let mut table = KafkaTable::new(RangeSeq(0), Offset(14));
        assert_eq!(table.classify(&pair(1, 12), &snapshot()), Status::Duplicate(pair_at(12)));
        let other = SentBatch { checksum: 1, ..pair(1, 4) };
        assert_eq!(status(&mut table, other), Status::New);
        table.on_append(&other, pair_at(14), None, &ALL);
        assert_eq!(status(&mut table, pair(1, 8)), Status::WrongSequence);
    }

    #[test]
    fn transactional_producer_keeps_its_epoch_when_it_passes_to_another_user() {
        let sent_by = |user, epoch| {
            let mut batch = SentBatch { user: UserTag(user), ..pair(epoch, 0) };
            batch.sequence.producer = ProducerId(ProducerId::TRANSACTIONAL);
            batch
        };
        let mut table = KafkaTable::default();
        table.on_append(&sent_by(1, 0), pair_at(0), None, &ALL);
        assert_eq!(status(&mut table, sent_by(2, 1)), Status::New);
        table.on_append(&sent_by(2, 1), pair_at(2), None, &ALL);
        assert_eq!(status(&mut table, sent_by(1, 0)), Status::Fenced);
    }

    #[test]
    fn row_has_a_stable_encoding() {
        let mut table = KafkaTable::default();
        table.on_append(&SentBatch { checksum: 9, ..pair(1, 4) }, pair_at(10), None, &ALL);
        let rows = table.changes(&ProducerRows::default(), &ALL);
        let states = Vec::from_iter(rows.iter().map(|row| row.state.to_vec()));
        assert_eq!(states, [[1_u8, 6, 12, 10, 2, 2, 2, 0, 0, 0, 0, 9]]);
    }
}
