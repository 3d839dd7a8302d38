//! Partitions the records of a produce request by range.
//!
//! A topic with one range is the common case, and its records pass through untouched.
//!
//! Invariants:
//! - Every record is in exactly one sub-batch, and each sub-batch keeps the request's order.
//! - Partitioning fails as a whole unless every record maps to an active range.

use std::collections::BTreeMap;

use bytes::BytesMut;
use metadata::vnode::Vnode;
use types::record::RecordScanner;
use types::{KeySpan, Position, ProducerSequence, RangeId, TopicId};

use super::Error;
use super::records::Records;
use crate::probe::probe;

/// The records of one request that go to one range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SubBatch {
    pub(super) range: RangeId,
    pub(super) records: Records,
}

#[derive(Debug, Default)]
pub(super) struct Partitioner {
    /// Per-topic round-robin position for records without a key.
    keyless_rotation: BTreeMap<TopicId, u64>,
}

impl Partitioner {
    pub(super) fn forget(&mut self, topic: TopicId) {
        self.keyless_rotation.remove(&topic);
    }

    /// Splits a request's records into one sub-batch per range.
    pub(super) fn partition_records(
        &mut self,
        vnode: &Vnode,
        topic: TopicId,
        records: Records,
    ) -> Result<Vec<SubBatch>, Error> {
        partition(vnode, topic, self.keyless_rotation.entry(topic).or_default(), records)
    }
}

/// Partitions a sub-batch again after its `original` range was split or merged.
///
/// Keyless records move to a descendant of `original` too. Any other range may already have later requests.
///
/// Deduplication assumes that a frame holds all of its request's records for that range. Idempotent records
/// may therefore move only to ranges contained in `original`. After a merge, another sub-batch of the same
/// request could reach the same range and be mistaken for a duplicate.
pub(super) fn repartition_records(
    vnode: &Vnode,
    original: RangeId,
    records: Records,
) -> Result<Vec<SubBatch>, Error> {
    if vnode.is_range_removed(original) {
        // Its descendants can no longer be told from other ranges.
        return Err(Error::Unavailable);
    }
    let (is_idempotent, span) = (records.sequence.is_some(), vnode.range(original).map(|range| range.span));
    let mut keyless_at = span.map_or(0, |span| span.start());
    let sub_batches = partition(vnode, original.topic, &mut keyless_at, records)?;
    if is_idempotent {
        let lies_within = |sub_batch: &SubBatch| {
            let inner = vnode.range(sub_batch.range).map(|range| range.span);
            span.zip(inner).is_some_and(|(span, inner)| span.covers(inner))
        };
        if !sub_batches.iter().all(lies_within) {
            probe!("write: an idempotent sub-batch cannot follow a merge");
            // The client retries, and the request is then partitioned from scratch.
            return Err(Error::Unavailable);
        }
    }
    Ok(sub_batches)
}

/// Plain keyless records go to the range at position `rotation`, which then moves on to the next range.
fn partition(
    vnode: &Vnode,
    topic: TopicId,
    rotation: &mut u64,
    records: Records,
) -> Result<Vec<SubBatch>, Error> {
    if let Some(range) = vnode.only_active_range_of(topic) {
        return Ok(vec![SubBatch { range, records }]);
    }
    if vnode.active_ranges_of(topic).next().is_none() {
        // The topic may have been deleted while the request was queued.
        let exists = vnode.topic(topic).is_some();
        return Err(if exists { Error::Unroutable } else { Error::NoSuchTopic });
    }
    let mut partitioner = Partitioning::new(vnode, topic, *rotation)?;
    partitioner.sequence = records.sequence;
    let sub_batches = partitioner.partition(records)?;
    *rotation = partitioner.rotation;
    Ok(sub_batches)
}

/// The state for partitioning one request.
struct Partitioning<'a> {
    vnode: &'a Vnode,
    topic: TopicId,
    metadata: &'a metadata::vnode::Topic,
    /// One slot per destination range seen so far.
    slots: Vec<Slot>,
    /// Slot indexes by the start of their key span.
    by_start: BTreeMap<u64, usize>,
    /// Index of the slot of keyless records.
    keyless: Option<usize>,
    /// The keyspace position that selects the range for the next keyless records.
    rotation: u64,
    /// Set for idempotent requests, whose keyless records must map to the same position on every retry.
    sequence: Option<ProducerSequence>,
}

struct Slot {
    range: RangeId,
    span: KeySpan,
    bytes: usize,
    count: u32,
}

impl<'a> Partitioning<'a> {
    fn new(vnode: &'a Vnode, topic: TopicId, rotation: u64) -> Result<Self, Error> {
        let metadata = vnode.topic(topic).ok_or(Error::NoSuchTopic)?;
        let (slots, by_start) = (Vec::new(), BTreeMap::new());
        Ok(Self { vnode, topic, metadata, slots, by_start, keyless: None, rotation, sequence: None })
    }

    fn partition(&mut self, batch: Records) -> Result<Vec<SubBatch>, Error> {
        let records = &batch.decompressed().map_err(|_| Error::Unroutable)?;
        let mut assignments = Vec::with_capacity(batch.count as usize);
        let mut last = 0;
        for span in RecordScanner::new(records) {
            // The server has validated the records. One that still fails to parse cannot be routed.
            let span = span.map_err(|_| Error::Unroutable)?;
            last = match span.key {
                Some(key) => self.keyed_slot(key, last)?,
                None => self.keyless_slot()?,
            };
            self.slots[last].bytes += span.end - span.start;
            self.slots[last].count += 1;
            assignments.push((last, span.start..span.end));
        }
        if let [slot] = &self.slots[..] {
            return Ok(vec![SubBatch { range: slot.range, records: batch }]);
        }
        let mut bodies: Vec<BytesMut> =
            self.slots.iter().map(|slot| BytesMut::with_capacity(slot.bytes)).collect();
        for (slot, bytes) in assignments {
            bodies[slot].extend_from_slice(&records[bytes]);
        }
        let sub_batch = |(slot, body): (&Slot, BytesMut)| SubBatch {
            range: slot.range,
            records: batch.sub_batch(body.freeze(), slot.count),
        };
        Ok(self.slots.iter().zip(bodies).map(sub_batch).collect())
    }

    /// The slot for `key`. Checks `last`, the previous record's slot, first.
    fn keyed_slot(&mut self, key: &[u8], last: usize) -> Result<usize, Error> {
        let position = self.metadata.keyspace.position(self.metadata.key_hash, key);
        if self.slots.get(last).is_some_and(|slot| slot.span.contains(position)) {
            return Ok(last);
        }
        self.slot(position)
    }

    /// The slot for all keyless records of this request. Ranges are used round-robin, except that an
    /// idempotent request derives its range from the producer sequence.
    fn keyless_slot(&mut self) -> Result<usize, Error> {
        if let Some(slot) = self.keyless {
            return Ok(slot);
        }
        let slot = if let Some(sequence) = self.sequence {
            self.slot(sequence.keyless_position(self.metadata.keyspace))?
        } else {
            let position = self.rotation % self.metadata.keyspace.size();
            let position = Position(u32::try_from(position).expect("a keyspace has at most 2^32 positions"));
            let slot = self.slot(position)?;
            self.rotation = self.slots[slot].span.end();
            slot
        };
        self.keyless = Some(slot);
        Ok(slot)
    }

    fn slot(&mut self, position: Position) -> Result<usize, Error> {
        let before = self.by_start.range(..=u64::from(position.0)).next_back();
        if let Some((_, &slot)) = before.filter(|(_, slot)| self.slots[**slot].span.contains(position)) {
            return Ok(slot);
        }
        let (range, found) = self.vnode.active_range_at(self.topic, position).ok_or(Error::Unroutable)?;
        self.by_start.insert(found.span.start(), self.slots.len());
        self.slots.push(Slot { range, span: found.span, bytes: 0, count: 0 });
        Ok(self.slots.len() - 1)
    }
}
