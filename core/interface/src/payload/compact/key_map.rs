//! The place of each key's last record, within a memory limit.
//!
//! The map stores whole keys, so no hash collision can lose a record. The hash has a secret key, so that a
//! producer cannot make lookups slow either.

use std::hash::Hasher as _;

use storage::format::batch::{Batch, Flags};
use types::collections::{SortedMap, SortedSet};
use types::{Offset, RangeSeq};

use super::{Contents, Entry, Producer, Source};
use crate::payload::{MalformedBatch, sparse};

/// Shards grow one at a time, so growth takes little time and little spare memory.
const SHARDS: usize = 64;
/// Keeps a shard's indexes within 32 bits.
const BYTES_MAX: usize = 1 << 30;
/// The approximate memory of a producer, and of each of its ranks.
const PRODUCER_BYTES: usize = 192;
const RANK_BYTES: usize = 24;

/// Orders the records of one key.
type Place = (RangeSeq, Offset);

#[derive(Clone, PartialEq, Eq)]
pub struct KeyMap {
    shards: Vec<Shard>,
    /// The highest ranks of each producer's frames.
    producers: SortedMap<(RangeSeq, Producer), SortedSet<u64>>,
    salt: u128,
    bytes: usize,
    bytes_max: usize,
}

/// Keys must not reach a log.
impl std::fmt::Debug for KeyMap {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyMap").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

impl KeyMap {
    pub fn new(bytes_max: usize, salt: u128) -> Self {
        let shards = vec![Shard::default(); SHARDS];
        let bytes_max = bytes_max.clamp(1, BYTES_MAX);
        Self { shards, producers: SortedMap::new(), salt, bytes: 0, bytes_max }
    }

    /// Whether no further frame should be added. The last one may have exceeded the limit.
    pub fn is_full(&self) -> bool {
        self.bytes >= self.bytes_max
    }

    /// Adds a whole frame. Returns whether it has a tombstone or a transaction marker, which expire later.
    pub fn add(&mut self, source: &Source, batch: &Batch) -> Result<bool, MalformedBatch> {
        self.add_rank(source, batch);
        if sparse::is_empty(batch) {
            return Ok(!batch.header.flags.has(Flags::CONTROL));
        } else if source.is_aborted(batch) {
            return Ok(false);
        }
        let mut has_tombstone = false;
        Contents::of(batch)?.for_each(|Entry { offset, key, is_tombstone }| {
            let Some((shard, key)) = key.map(|key| self.locate(key)) else { return };
            let shard = &mut self.shards[shard];
            self.bytes -= shard.bytes();
            shard.insert(key, (source.range, offset));
            self.bytes += shard.bytes();
            has_tombstone |= is_tombstone;
        })?;
        Ok(has_tombstone)
    }

    /// Adds only the producer of a frame whose keys are clean already. Most of the map is left for keys.
    pub fn add_clean(&mut self, source: &Source, batch: &Batch) {
        if self.bytes < self.bytes_max / 8 {
            self.add_rank(source, batch);
        }
    }

    fn add_rank(&mut self, source: &Source, batch: &Batch) {
        if let Some((producer, rank)) = Producer::of(batch) {
            let ranks = self.producers.entry((source.range, producer)).or_default();
            self.bytes += if ranks.is_empty() { PRODUCER_BYTES } else { 0 };
            ranks.insert(rank);
            match ranks.len() > producer.frames_kept() {
                true => _ = ranks.pop_first(),
                false => self.bytes += RANK_BYTES,
            }
        }
    }

    /// Whether a later record has the same key.
    pub(super) fn supersedes(&self, source: &Source, key: &[u8], offset: Offset) -> bool {
        let (shard, key) = self.locate(key);
        let shard = &self.shards[shard];
        shard.find(key).is_some_and(|index| shard.items[index].last > (source.range, offset))
    }

    /// Whether the producer has so many later frames that no primary would remember this one.
    pub(super) fn outranks(&self, range: RangeSeq, producer: Producer, rank: u64) -> bool {
        let ranks = self.producers.get(&(range, producer));
        ranks.is_some_and(|ranks| ranks.len() == producer.frames_kept() && ranks.first() > Some(&rank))
    }

    fn locate<'a>(&self, bytes: &'a [u8]) -> (usize, Key<'a>) {
        #[allow(deprecated, reason = "its replacement takes no key")]
        let mut hasher = std::hash::SipHasher::new_with_keys((self.salt >> 64) as u64, self.salt as u64);
        hasher.write(bytes);
        let hash = hasher.finish();
        ((hash >> 32) as usize % SHARDS, Key { hash: hash as u32, bytes })
    }
}

#[derive(Clone, Copy)]
struct Key<'a> {
    hash: u32,
    bytes: &'a [u8],
}

/// A hash table with linear probing, which is at most half full.
#[derive(Clone, Default, PartialEq, Eq)]
struct Shard {
    /// One more than an index into `items`, or 0 if vacant. The length is 0 or a power of two.
    slots: Vec<u32>,
    items: Vec<Item>,
    keys: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Item {
    last: Place,
    hash: u32,
    key_at: u32,
    key_len: u32,
}

impl Shard {
    fn bytes(&self) -> usize {
        size_of_val(&self.slots[..]) + self.items.capacity() * size_of::<Item>() + self.keys.capacity()
    }

    fn probe(&self, hash: u32) -> impl Iterator<Item = usize> + use<> {
        let len = self.slots.len();
        (0..len).map(move |step| (hash as usize).wrapping_add(step) & (len - 1))
    }

    fn find(&self, key: Key<'_>) -> Option<usize> {
        self.probe(key.hash).map_while(|slot| (self.slots[slot] as usize).checked_sub(1)).find(|index| {
            let Item { hash, key_at, key_len, .. } = self.items[*index];
            hash == key.hash && self.keys[key_at as usize..][..key_len as usize] == *key.bytes
        })
    }

    fn insert(&mut self, key @ Key { hash, bytes }: Key<'_>, last: Place) {
        if let Some(index) = self.find(key) {
            self.items[index].last = self.items[index].last.max(last);
            return;
        }
        let key_at = self.keys.len() as u32;
        let key_len = bytes.len() as u32;
        let mut unplaced = self.items.len();
        append(&mut self.items, &[Item { last, hash, key_at, key_len }]);
        append(&mut self.keys, bytes);
        if self.items.len() * 2 > self.slots.len() {
            (self.slots, unplaced) = (vec![0; (self.slots.len() * 2).max(2)], 0);
        }
        for index in unplaced..self.items.len() {
            let vacant = self.probe(self.items[index].hash).find(|slot| self.slots[*slot] == 0);
            self.slots[vacant.expect("half of the slots are vacant")] = index as u32 + 1;
        }
    }
}

/// Grows by a quarter. Doubling could leave half of the limit unused.
fn append<T: Copy>(all: &mut Vec<T>, new: &[T]) {
    if all.capacity() - all.len() < new.len() {
        all.reserve_exact(new.len() + all.len() / 4);
    }
    all.extend_from_slice(new);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_with_the_same_hash_stay_apart() {
        let key = |len: usize| Key { hash: u32::MAX, bytes: &[7; 50][..len] };
        let mut shard = Shard::default();
        (0..40).for_each(|len| shard.insert(key(len), (RangeSeq(0), Offset::ZERO)));
        assert!((0..50).all(|len| shard.find(key(len)) == (len < 40).then_some(len)));
    }
}
