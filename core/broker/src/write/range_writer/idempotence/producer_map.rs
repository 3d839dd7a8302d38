//! A hash map for the producers of one range.
//!
//! Every batch looks up a random id. Among 100,000, a sorted map misses the processor's cache at most steps of its
//! search. Clients choose their ids, so keys that collide too often go to a sorted map after all.

use types::ProducerKey;
use types::collections::SortedMap;

const PROBES_MAX: usize = 8;

#[derive(Debug)]
pub(super) struct ProducerMap<V> {
    /// In the order of insertion.
    rows: Vec<(ProducerKey, V)>,
    /// A power of two of them, at most half in use.
    slots: Vec<Slot>,
    /// The rows that found no free slot.
    overflow: SortedMap<ProducerKey, usize>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    /// Zero if the slot is free.
    hash: u32,
    row: u32,
}

fn hash_of(key: ProducerKey) -> u32 {
    ((key.id.0.wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 32) as u32).max(1)
}

/// The slots that may hold a hash.
fn probes(hash: u32, slot_count: usize) -> impl Iterator<Item = usize> {
    (0..PROBES_MAX.min(slot_count)).map(move |step| (hash as usize + step) & (slot_count - 1))
}

impl<V> ProducerMap<V> {
    pub(super) fn new() -> Self {
        Self { rows: Vec::new(), slots: Vec::new(), overflow: SortedMap::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn get(&self, key: ProducerKey) -> Option<&V> {
        Some(&self.rows[self.find(key)?].1)
    }

    pub(super) fn get_mut(&mut self, key: ProducerKey) -> Option<&mut V> {
        let row = self.find(key)?;
        Some(&mut self.rows[row].1)
    }

    pub(super) fn get_or_insert_with(&mut self, key: ProducerKey, make: impl FnOnce() -> V) -> &mut V {
        let row = self.find(key).unwrap_or(self.rows.len());
        if row == self.rows.len() {
            self.rows.push((key, make()));
            if 2 * self.rows.len() > self.slots.len() {
                self.index_all();
            } else {
                self.index(row);
            }
        }
        &mut self.rows[row].1
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ProducerKey, &V)> {
        self.rows.iter().map(|(key, value)| (*key, value))
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (ProducerKey, &mut V)> {
        self.rows.iter_mut().map(|(key, value)| (*key, value))
    }

    pub(super) fn retain(&mut self, mut keeps: impl FnMut(ProducerKey, &V) -> bool) {
        let before = self.rows.len();
        self.rows.retain(|(key, value)| keeps(*key, value));
        if self.rows.len() < before {
            self.rows.shrink_to(self.rows.len().next_power_of_two());
            self.index_all();
        }
    }

    fn find(&self, key: ProducerKey) -> Option<usize> {
        let hash = hash_of(key);
        for at in probes(hash, self.slots.len()) {
            let slot = self.slots[at];
            if slot.hash == 0 {
                return None;
            }
            if slot.hash == hash && self.rows[slot.row as usize].0 == key {
                return Some(slot.row as usize);
            }
        }
        self.overflow.get(&key).copied()
    }

    fn index(&mut self, row: usize) {
        let key = self.rows[row].0;
        let hash = hash_of(key);
        let free = probes(hash, self.slots.len()).find(|at| self.slots[*at].hash == 0);
        if let Some(at) = free {
            self.slots[at] = Slot { hash, row: u32::try_from(row).expect("a node's producers are limited") };
        } else {
            self.overflow.insert(key, row);
        }
    }

    fn index_all(&mut self) {
        self.slots = vec![Slot::default(); (2 * self.rows.len()).next_power_of_two()];
        self.overflow.clear();
        for row in 0..self.rows.len() {
            self.index(row);
        }
    }
}

#[cfg(test)]
mod tests {
    use types::{ProducerId, UserTag};

    use super::*;

    #[test]
    fn keys_are_found_through_collisions_growth_and_removal() {
        // The keys of one id have the same hash.
        let key = |number: u64| ProducerKey::new(ProducerId(number % 10), UserTag(number));
        let mut map = ProducerMap::new();
        for number in (0..500).chain(0..500) {
            assert_eq!(*map.get_or_insert_with(key(number), || number), number);
        }
        assert_eq!(map.len(), 500);
        map.retain(|_, number| *number >= 200);
        assert!(!map.overflow.is_empty());
        for number in 0..600 {
            assert_eq!(map.get(key(number)), (200..500).contains(&number).then_some(&number));
        }
    }
}
