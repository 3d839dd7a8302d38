//! The rules of a compacted topic. A key is its bytes and its partition, because each partition compacts alone.
//!
//! - COMPACT-LAST: compaction removes a value only if its key has a later record.
//! - COMPACT-DELETED: it removes a key's last record, a tombstone, only after all its earlier records, and no
//!   sooner than `delete.retention.ms` after them. A removed record never returns.
//! - COMPACT-OFFSET: a record never changes, has one offset, and shares it with no other.
//! - COMPACT-READ: a reader gets every record that is not removed, and no report of loss.
//! - COMPACT-DONE: without faults and writes, only each key's last value remains.

use std::ops::Range;

use bytes::Bytes;
use types::collections::{SortedMap, SortedSet};
use types::record::Record;
use types::{Offset, RangeSeq};

use super::{Violation, ensure};

/// Orders the records of one key.
pub(crate) type Place = (RangeSeq, Offset);
type Key = (u64, Option<Bytes>);

/// Everything that is known of the topic. A record's timestamp is its id.
#[derive(Debug, Default)]
pub(crate) struct Log {
    pub(crate) sent: SortedMap<u64, Record>,
    /// The records that were acknowledged, read or sealed.
    pub(crate) committed: SortedSet<u64>,
    /// When each record left the listed segments, in microseconds.
    pub(crate) removed: SortedMap<u64, u64>,
    places: SortedMap<u64, Place>,
    ids: SortedMap<Place, u64>,
    /// The records in the listed sealed segments.
    stored: SortedMap<Place, Key>,
    /// Every record that was ever sealed.
    histories: SortedMap<Key, SortedMap<Place, u64>>,
}

impl Log {
    /// Notes a committed record, and its place if that is known.
    pub(crate) fn observe(&mut self, record: &Record, place: Option<Place>) -> Result<(), Violation> {
        let id = record.timestamp;
        ensure(self.sent.get(&id) == Some(record), "COMPACT-OFFSET", || {
            format!("{record:?} was never sent")
        })?;
        self.committed.insert(id);
        let Some(place) = place else { return Ok(()) };
        let known = (*self.places.entry(id).or_insert(place), *self.ids.entry(place).or_insert(id));
        ensure(known == (place, id), "COMPACT-OFFSET", || {
            format!("record {id} is at {place:?}, but it was at {:?}, and {} was here", known.0, known.1)
        })
    }

    /// Notes a record of a newly listed sealed segment.
    pub(crate) fn store(&mut self, record: &Record, place: Place, partition: u64) -> Result<(), Violation> {
        self.observe(record, Some(place))?;
        let id = record.timestamp;
        let key = (partition, record.key.clone());
        self.histories.entry(key.clone()).or_default().insert(place, id);
        self.stored.insert(place, key);
        ensure(!self.removed.contains_key(&id), "COMPACT-DELETED", || format!("record {id} is back"))
    }

    /// Checks the records that a replacement for `span` has not `kept`. Returns how many there are, and how many
    /// of them were a key's last.
    pub(crate) fn replace(
        &mut self,
        span: Range<Place>,
        kept: &SortedSet<Place>,
        (now, tombstone_micros): (u64, u64),
    ) -> Result<(u64, u64), Violation> {
        let gone = self.stored.range(span).filter(|(place, _)| !kept.contains(place));
        let gone = Vec::from_iter(gone.map(|(place, key)| (*place, key.clone())));
        let mut deleted = 0;
        for (place, key) in &gone {
            let id = self.ids[place];
            let history = &self.histories[key];
            if history.keys().next_back() == Some(place) {
                ensure(self.sent[&id].is_tombstone(), "COMPACT-LAST", || {
                    format!("record {id} at {place:?} is gone, but was the last of {key:?}")
                })?;
                let is_recent = |id| self.removed.get(id).is_none_or(|at| now < at + tombstone_micros);
                let earlier = history.range(..place).find(|(_, id)| is_recent(*id));
                ensure(earlier.is_none(), "COMPACT-DELETED", || {
                    format!("tombstone {id} at {place:?} is gone, but a reader may just have got {earlier:?}")
                })?;
                deleted += 1;
            }
            self.stored.remove(place);
            self.removed.insert(id, now);
        }
        Ok((gone.len() as u64, deleted))
    }

    /// Forgets the records that retention has deleted. Returns how many there are.
    pub(crate) fn expire(&mut self, is_listed: impl Fn(Place) -> bool, now: u64) -> u64 {
        let gone = Vec::from_iter(self.stored.keys().copied().filter(|place| !is_listed(*place)));
        for place in &gone {
            self.stored.remove(place);
            self.removed.insert(self.ids[place], now);
        }
        gone.len() as u64
    }

    /// Describes a record that compaction has yet to visit or remove.
    pub(crate) fn find_dirty(&self) -> Option<String> {
        let is_clean = |id: &u64| {
            let (place, key) = self.stored.get_key_value(self.places.get(id)?)?;
            Some(self.histories[key].keys().next_back() == Some(place) && !self.sent[id].is_tombstone())
        };
        let id =
            self.committed.iter().find(|id| !self.removed.contains_key(id) && is_clean(id) != Some(true))?;
        Some(format!("{:?} is still at {:?}", self.sent[id], self.places.get(id)))
    }
}
