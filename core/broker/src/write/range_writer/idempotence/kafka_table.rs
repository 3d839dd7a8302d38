//! The Kafka producers of one range, each with its epoch, its next sequence number and its last batches.
//!
//! Kafka consumers see producer ids. In the native table, one of them could thus fence a native producer.
//!
//! Java limits the batches in flight per connection, not per partition. When the leader changes, it can store
//! any number through the new node before it retries those that it sent to the old one. If they were refused as
//! out of sequence, it would store them again under a new epoch. So the table *holds* the batches before a change
//! of node, and those that it recovers.

use std::collections::VecDeque;

use types::collections::SortedMap;
use types::{NodeId, Offset, ProducerEpoch, ProducerId, ProducerSequence, RangeSeq, WallTime, limits};

use crate::api::append::StoredBatch;
use crate::api::kafka::fetch::ActiveProducer;

/// An idempotent Kafka producer has at most this many batches in flight to one node.
const BATCHES_KEPT: usize = 5;
/// Limit on a producer's committed batches, including the held ones. It covers three changes of node.
const BATCHES_MAX: usize = limits::KAFKA_PRODUCER_BATCHES_MAX;

/// How a batch relates to the earlier ones of its producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    /// It may be appended.
    New,
    /// It was appended before, but may not be committed yet.
    Duplicate(StoredBatch),
    /// The producer has a newer epoch.
    Fenced,
    /// It names a predecessor that the range lacks, and that the producer will send again.
    Early,
    WrongSequence,
}

#[derive(Debug, Default)]
pub(super) struct KafkaTable {
    producers: SortedMap<ProducerId, Producer>,
    /// Total over all producers.
    batches: usize,
    /// From then on, recovery could bring a producer back with an outdated sequence number.
    has_evicted: bool,
    /// The same for batches that were appended until then, because compaction may have removed later ones.
    forgotten_until: Option<WallTime>,
}

#[derive(Debug)]
struct Producer {
    epoch: ProducerEpoch,
    next: u32,
    used_at: WallTime,
    /// The node that forwarded the last batch, if any did.
    via: Option<NodeId>,
    /// Oldest first.
    batches: VecDeque<Entry>,
}

#[derive(Debug)]
struct Entry {
    first: u32,
    checksum: u32,
    batch: StoredBatch,
    is_held: bool,
}

impl Producer {
    /// Beyond the last five, the checksum must match too. A client that has lost its count starts again at 0, and
    /// its new records must not be acknowledged as duplicates.
    fn find(&self, epoch: ProducerEpoch, first: u32, checksum: Option<u32>) -> Option<StoredBatch> {
        let (age, entry) = self.batches.iter().rev().enumerate().find(|(_, it)| it.first == first)?;
        let is_same = age < BATCHES_KEPT || checksum == Some(entry.checksum);
        (self.epoch == epoch && is_same).then_some(entry.batch)
    }

    /// Drops the committed batches before the last five, except for the held ones among the newest `max`.
    fn trim(&mut self, max: usize, range: RangeSeq, committed_end: Offset) {
        let is_committed = |it: &Entry| it.batch.range != range || it.batch.end() <= committed_end;
        let mut old =
            self.batches.partition_point(is_committed).min(self.batches.len().saturating_sub(BATCHES_KEPT));
        for index in (0..old).rev() {
            if !self.batches[index].is_held {
                self.batches.remove(index);
                old -= 1;
            }
        }
        self.batches.drain(..old.saturating_sub(max - BATCHES_KEPT));
    }
}

impl KafkaTable {
    /// The numbers of tracked producers and batches.
    pub(super) fn len(&self) -> (usize, usize) {
        (self.producers.len(), self.batches)
    }

    pub(super) fn forget_until(&mut self, at: WallTime) {
        self.forgotten_until = self.forgotten_until.max(Some(at).filter(|at| at.0 > 0));
    }

    pub(super) fn describe(&self) -> impl Iterator<Item = ActiveProducer> {
        self.producers.iter().map(|(&id, known)| ActiveProducer {
            id,
            epoch: known.epoch,
            last_sequence: Some(known.next.wrapping_sub(1) % ProducerSequence::KAFKA_END),
            last_append: known.batches.back().map_or(known.used_at, |last| last.batch.time),
            transaction_start: None,
        })
    }

    /// Looks up a batch of `count` records.
    pub(super) fn classify(&self, sequence: &ProducerSequence, count: u32, checksum: u32) -> Status {
        let &ProducerSequence { producer, epoch, first, after, .. } = sequence;
        let Some(known) = self.producers.get(&producer) else {
            // A retry may have any sequence: librdkafka keeps counting when a topic is recreated.
            return if after.is_some() { Status::Early } else { Status::New };
        };
        if epoch < known.epoch {
            Status::Fenced
        } else if first == if epoch == known.epoch { known.next } else { 0 } {
            Status::New
        } else if let Some(original) = known.find(epoch, first, Some(checksum)).filter(|it| it.count == count)
        {
            Status::Duplicate(original)
        } else if after.is_some_and(|after| {
            after != ProducerSequence::KAFKA_UNSEEN && known.find(epoch, after, None).is_none()
        }) {
            Status::Early
        } else {
            Status::WrongSequence
        }
    }

    /// Whether frames that are older than all recorded ones could change the batch's status.
    pub(super) fn needs_older_frames(&self, sequence: &ProducerSequence) -> bool {
        self.producers.get(&sequence.producer).map_or(!self.has_evicted, |known| {
            let oldest = known.batches.front().map_or(known.next, |it| it.first);
            known.epoch == sequence.epoch
                && known.batches.len() < BATCHES_MAX
                && sequence.kafka_precedes(oldest)
        })
    }

    /// Records a [`Status::New`] batch. Those beyond `committed_end` all stay, because a seal may undo them.
    pub(super) fn on_append(
        &mut self,
        sequence: &ProducerSequence,
        (batch, checksum): (StoredBatch, u32),
        via: Option<NodeId>,
        committed_end: Offset,
    ) {
        if self.has_no_room_for(sequence.producer) {
            self.evict_oldest();
        }
        let known = self.entry(sequence, batch.count, batch.time);
        let before = known.batches.len();
        if known.epoch != sequence.epoch {
            known.batches.clear();
        }
        if std::mem::replace(&mut known.via, via) != via {
            known.batches.iter_mut().rev().take(BATCHES_KEPT).for_each(|it| it.is_held = true);
        }
        known.batches.push_back(Entry { first: sequence.first, checksum, batch, is_held: false });
        known.trim(BATCHES_MAX, batch.range, committed_end);
        (known.epoch, known.next, known.used_at) =
            (sequence.epoch, sequence.kafka_next(batch.count), batch.time);
        self.batches = known.batches.len() + self.batches - before;
    }

    /// Records a stored batch that is older than all recorded ones. Its producer is idle from `since`.
    pub(super) fn on_recovered(
        &mut self,
        sequence: &ProducerSequence,
        (batch, checksum): (StoredBatch, u32),
        since: WallTime,
    ) {
        if self.has_no_room_for(sequence.producer)
            || Some(batch.time) <= self.forgotten_until
            || (self.has_evicted && !self.producers.contains_key(&sequence.producer))
        {
            return;
        }
        let known = self.entry(sequence, batch.count, since);
        if known.epoch == sequence.epoch && known.batches.len() < BATCHES_MAX {
            known.batches.push_front(Entry { first: sequence.first, checksum, batch, is_held: true });
            self.batches += 1;
        }
    }

    fn has_no_room_for(&self, producer: ProducerId) -> bool {
        self.producers.len() >= limits::PRODUCERS_PER_RANGE_MAX && !self.producers.contains_key(&producer)
    }

    fn entry(&mut self, sequence: &ProducerSequence, count: u32, used_at: WallTime) -> &mut Producer {
        let epoch = sequence.epoch;
        let next = sequence.kafka_next(count);
        let batches = VecDeque::new();
        self.producers.entry(sequence.producer).or_insert(Producer {
            epoch,
            next,
            used_at,
            via: None,
            batches,
        })
    }

    /// Forgets the appends to `range` beyond `end`, which were not stored.
    pub(super) fn truncate(&mut self, range: RangeSeq, end: Offset) {
        for known in self.producers.values_mut() {
            while let Some(&Entry { first, .. }) =
                known.batches.back().filter(|it| it.batch.range == range && it.batch.end() > end)
            {
                known.next = first;
                known.batches.pop_back();
                self.batches -= 1;
            }
        }
    }

    /// Evicts the quarter of the producers whose last batches are oldest, which amortizes the search. Times
    /// would not do, because all recovered producers have the same one.
    pub(super) fn evict_oldest(&mut self) {
        let position =
            |known: &Producer| known.batches.back().map(|last| (last.batch.range, last.batch.base));
        let mut positions: Vec<_> = self.producers.values().map(position).collect();
        positions.sort_unstable();
        self.retain(|known| position(known) > positions[positions.len() / 4]);
    }

    /// Evicts the producers last active at or before `limit`.
    pub(super) fn evict_until(&mut self, limit: WallTime) {
        self.retain(|known| known.used_at > limit);
    }

    /// Frees the held batches, which matter less than any producer's last five.
    pub(super) fn evict_held(&mut self, range: RangeSeq, committed_end: Offset) {
        for known in self.producers.values_mut() {
            self.batches -= known.batches.len();
            known.trim(BATCHES_KEPT, range, committed_end);
            known.batches.shrink_to_fit();
            self.batches += known.batches.len();
        }
    }

    fn retain(&mut self, keeps: impl Fn(&Producer) -> bool) {
        let before = self.producers.len();
        self.producers.retain(|_, known| keeps(known));
        self.has_evicted |= self.producers.len() < before;
        self.batches = self.producers.values().map(|known| known.batches.len()).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: Offset = Offset(u64::MAX);

    fn sequence(epoch: u32, first: u32) -> ProducerSequence {
        ProducerSequence::kafka(ProducerId(0), ProducerEpoch(epoch), first)
    }

    fn pair_at(base: u32) -> StoredBatch {
        StoredBatch { range: RangeSeq(1), base: Offset(base.into()), count: 2, time: WallTime(9) }
    }

    /// Seven batches of epoch 1, whose offsets equal their sequence numbers.
    fn filled(committed_end: Offset) -> KafkaTable {
        let mut table = KafkaTable::default();
        (0..14)
            .step_by(2)
            .for_each(|first| table.on_append(&sequence(1, first), (pair_at(first), 0), None, committed_end));
        table
    }

    #[test]
    fn held_batches_are_bounded_and_go_before_their_producer() {
        let mut table = KafkaTable::default();
        for first in (0..100).step_by(2) {
            table.on_append(&sequence(1, first), (pair_at(first), 0), Some(NodeId(first.into())), ALL);
        }
        assert_eq!(table.len(), (1, BATCHES_MAX));
        table.evict_held(RangeSeq(1), ALL);
        assert_eq!(table.len(), (1, BATCHES_KEPT));
        assert_eq!(table.classify(&sequence(1, 90), 2, 0), Status::Duplicate(pair_at(90)));
    }

    #[test]
    fn known_producer_continues_repeats_or_restarts() {
        let mut table = filled(ALL);
        for (epoch, first, count, after, status) in [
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
            let batch = ProducerSequence { after, ..sequence(epoch, first) };
            assert_eq!(table.classify(&batch, count, 0), status, "{batch:?}");
        }
        table.on_append(&sequence(2, 0), (pair_at(14), 0), None, ALL);
        assert_eq!((table.len(), table.classify(&sequence(2, 12), 2, 0)), ((1, 1), Status::WrongSequence));
    }

    #[test]
    fn batch_that_outlived_its_compacted_successors_does_not_set_the_sequence() {
        for (until, status) in [(8, Status::WrongSequence), (9, Status::New)] {
            let mut table = KafkaTable::default();
            table.forget_until(WallTime(until));
            table.on_recovered(&sequence(0, 0), (pair_at(0), 0), WallTime(20));
            assert_eq!(table.classify(&sequence(0, 6), 2, 0), status);
        }
    }

    #[test]
    fn unknown_producer_starts_anywhere_and_wraps() {
        let mut table = KafkaTable::default();
        let last = sequence(0, ProducerSequence::KAFKA_END - 1);
        assert_eq!(table.classify(&ProducerSequence { after: Some(3), ..last }, 2, 0), Status::Early);
        assert_eq!(table.classify(&last, 2, 0), Status::New);
        table.on_append(&last, (pair_at(0), 0), None, ALL);
        assert_eq!(table.classify(&sequence(0, 1), 2, 0), Status::New);
    }

    #[test]
    fn seal_undoes_any_number_of_uncommitted_batches() {
        let mut table = filled(Offset(2));
        table.truncate(RangeSeq(2), Offset::ZERO);
        assert_eq!(table.len(), (1, 6), "an ancestor's batches stay");
        table.truncate(RangeSeq(1), Offset(2));
        assert_eq!(
            [2, 4].map(|at| table.classify(&sequence(1, at), 2, 0)),
            [Status::New, Status::WrongSequence]
        );
    }

    #[test]
    fn recovery_goes_back_only_as_far_as_a_batch_needs() {
        let mut table = KafkaTable::default();
        let needs = |table: &KafkaTable| [2, 4, 6].map(|first| table.needs_older_frames(&sequence(1, first)));
        assert_eq!(needs(&table), [true; 3]);
        table.on_recovered(&sequence(1, 4), (pair_at(4), 0), WallTime(9));
        assert_eq!(needs(&table), [true, false, false]);
        table.on_recovered(&sequence(1, 2), (pair_at(2), 0), WallTime(9));
        table.on_recovered(&sequence(0, 0), (pair_at(0), 0), WallTime(9));
        let statuses = [0, 2, 6].map(|first| table.classify(&sequence(1, first), 2, 0));
        assert_eq!(statuses, [Status::WrongSequence, Status::Duplicate(pair_at(2)), Status::New]);
    }

    #[test]
    fn recovery_does_not_bring_back_an_evicted_producer() {
        let mut table = filled(ALL);
        table.evict_oldest();
        table.on_recovered(&sequence(1, 0), (pair_at(0), 0), WallTime(9));
        assert_eq!(table.classify(&sequence(1, 14), 2, 0), Status::New);
    }

    #[test]
    fn full_table_keeps_the_recent_producers() {
        let mut table = KafkaTable::default();
        let max = limits::PRODUCERS_PER_RANGE_MAX;
        let of = |id: u32| ProducerSequence { producer: ProducerId(id.into()), ..sequence(0, 0) };
        (0..=max as u32).for_each(|id| table.on_append(&of(id), (pair_at(2 * id), 0), None, ALL));
        assert_eq!(table.len(), (max / 4 * 3, max / 4 * 3));
        assert_eq!([0, max as u32 / 2].map(|id| table.classify(&of(id), 2, 0) == Status::New), [true, false]);
        table.evict_until(WallTime(9));
        assert_eq!(table.len(), (0, 0));
    }
}
