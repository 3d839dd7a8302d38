//! Every produced record and its known outcome.
//!
//! Records with the same key are ordered by request arrival; different keys are unordered. A request's
//! records for one key are stored atomically, as are its keyless records, because each set goes to one range.
//! A request that spans several ranges may fail partially.

use std::fmt;

use bytes::Bytes;
use types::collections::SortedMap;
use wire::{Effect, Reason};

use super::{BootId, CallId, keyspace};
use crate::invariants::{Violation, delivery, ensure};

/// What the model knows about whether a record was stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum Outcome {
    /// The request is in flight.
    Pending,
    /// Acknowledged in the given boot.
    Acked(BootId),
    /// The outcome has been unknown since the given boot.
    Unknown(BootId),
    /// Never acknowledged, but a reader received it or a record stored atomically with it.
    Present,
    /// Not stored, and must never appear.
    Absent(Option<Reason>),
}

impl Outcome {
    /// Whether the record must be readable.
    pub(in super::super) fn is_required(self) -> bool {
        matches!(self, Self::Acked(_) | Self::Present)
    }
}

/// One record.
#[derive(Clone, Debug)]
pub(in super::super) struct Entry {
    pub(in super::super) batch: usize,
    /// Index within its request.
    pub(in super::super) index: usize,
    pub(in super::super) outcome: Outcome,
    /// A reader received a later record of the same key without this one.
    pub(super) skipped: bool,
    /// A reader has received the record.
    pub(super) read: bool,
    /// Inclusive bounds on the append time, in milliseconds.
    pub(super) time_bounds: (u64, u64),
}

/// The records of one key, in arrival order.
#[derive(Clone, Debug)]
pub(in super::super) struct Key {
    pub(in super::super) entries: Vec<Entry>,
}

/// Identifies a record in a `Log`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in super::super) enum RecordId {
    Keyed { key: usize, at: usize },
    Keyless(usize),
}

/// The records of one produce request.
#[derive(Clone, Debug)]
pub(in super::super) struct Batch {
    pub(in super::super) call: CallId,
    pub(in super::super) records: Vec<RecordId>,
    /// All records go to one range under any range layout, so they are stored atomically.
    pub(super) atomic: bool,
}

/// Names a record in failure messages.
#[derive(Clone, Copy, Debug)]
pub(in super::super) struct Label {
    topic: &'static str,
    call: CallId,
    index: usize,
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "topic {}: record {} of call {}", self.topic, self.index, self.call)
    }
}

/// All records of one topic incarnation.
#[derive(Clone, Debug)]
pub(in super::super) struct Log {
    pub(super) topic: &'static str,
    pub(super) size: u64,
    pub(in super::super) keys: Vec<Key>,
    pub(super) key_indexes: SortedMap<Bytes, usize>,
    /// The hash of each key, indexed like `keys`.
    pub(in super::super) key_hashes: Vec<u64>,
    pub(in super::super) keyless: Vec<Entry>,
    pub(in super::super) batches: Vec<Batch>,
    /// Record ids by encoded bytes.
    pub(super) by_bytes: SortedMap<Bytes, RecordId>,
}

impl Log {
    pub(super) fn new(topic: &'static str, size: u64) -> Self {
        Self {
            topic,
            size,
            keys: Vec::new(),
            key_indexes: SortedMap::new(),
            key_hashes: Vec::new(),
            keyless: Vec::new(),
            batches: Vec::new(),
            by_bytes: SortedMap::new(),
        }
    }

    pub(in super::super) fn entry(&self, id: RecordId) -> &Entry {
        match id {
            RecordId::Keyed { key, at } => &self.keys[key].entries[at],
            RecordId::Keyless(at) => &self.keyless[at],
        }
    }

    pub(super) fn entry_mut(&mut self, id: RecordId) -> &mut Entry {
        match id {
            RecordId::Keyed { key, at } => &mut self.keys[key].entries[at],
            RecordId::Keyless(at) => &mut self.keyless[at],
        }
    }

    pub(in super::super) fn label(&self, id: RecordId) -> Label {
        let entry = self.entry(id);
        Label { topic: self.topic, call: self.batches[entry.batch].call, index: entry.index }
    }

    /// Looks up a record by its encoded bytes.
    pub(in super::super) fn find(&self, record: &Bytes) -> Option<RecordId> {
        self.by_bytes.get(record).copied()
    }

    /// Returns the hash of a record's key, or `None` for a keyless record.
    pub(in super::super) fn key_hash_of(&self, id: RecordId) -> Option<u64> {
        match id {
            RecordId::Keyed { key, .. } => Some(self.key_hashes[key]),
            RecordId::Keyless(_) => None,
        }
    }

    fn key(&mut self, bytes: &Bytes) -> usize {
        if let Some(number) = self.key_indexes.get(bytes) {
            return *number;
        }
        self.key_indexes.insert(bytes.clone(), self.keys.len());
        self.key_hashes.push(keyspace::key_hash(bytes, self.size));
        self.keys.push(Key { entries: Vec::new() });
        self.keys.len() - 1
    }

    /// Records a produce request that arrived at wall-clock time `wall`. Returns its batch index.
    pub(in super::super) fn on_produce(
        &mut self,
        call: CallId,
        records: Vec<(Option<Bytes>, Bytes)>,
        wall: u64,
    ) -> usize {
        let batch = self.batches.len();
        let mut ids = Vec::with_capacity(records.len());
        for (index, (key, bytes)) in records.into_iter().enumerate() {
            let time_bounds = (wall, u64::MAX);
            let entry =
                Entry { batch, index, outcome: Outcome::Pending, skipped: false, read: false, time_bounds };
            let id = match key {
                Some(key) => {
                    let key = self.key(&key);
                    self.keys[key].entries.push(entry);
                    RecordId::Keyed { key, at: self.keys[key].entries.len() - 1 }
                }
                None => {
                    self.keyless.push(entry);
                    RecordId::Keyless(self.keyless.len() - 1)
                }
            };
            self.by_bytes.insert(bytes, id);
            ids.push(id);
        }
        let key_of = |id: &RecordId| match id {
            RecordId::Keyed { key, .. } => Some(*key),
            RecordId::Keyless(_) => None,
        };
        let atomic = ids.iter().all(|id| key_of(id) == key_of(&ids[0]));
        self.batches.push(Batch { call, records: ids, atomic });
        batch
    }

    /// Marks a batch as acknowledged. `wall` is the highest wall-clock time seen so far.
    pub(in super::super) fn on_acked(
        &mut self,
        batch: usize,
        boot_id: BootId,
        wall: u64,
    ) -> Result<(), Violation> {
        for id in self.batches[batch].records.clone() {
            let label = self.label(id);
            let entry = self.entry_mut(id);
            ensure(!entry.skipped, "INV-10", || {
                format!("{label} was acknowledged, but a reader skipped it for a later record of its key")
            })?;
            entry.outcome = Outcome::Acked(boot_id);
            entry.time_bounds.1 = entry.time_bounds.1.min(wall);
        }
        Ok(())
    }

    /// Marks a batch as absent or unknown, depending on the error.
    pub(in super::super) fn on_refused(
        &mut self,
        batch: usize,
        reason: Reason,
        boot_id: BootId,
        wall: u64,
    ) -> Result<(), Violation> {
        for id in self.batches[batch].records.clone() {
            let label = self.label(id);
            let entry = self.entry_mut(id);
            entry.time_bounds.1 = entry.time_bounds.1.min(wall);
            if entry.outcome == Outcome::Present {
                // Part of the request was stored and has been read.
                delivery::refused_is_absent(label, Some(reason))?;
                continue;
            }
            entry.outcome = match reason.effect() {
                Effect::Unknown if !entry.skipped => Outcome::Unknown(boot_id),
                Effect::Unknown | Effect::None => Outcome::Absent(Some(reason)),
            };
        }
        Ok(())
    }

    /// Marks in-flight records as unknown, or as absent if a reader already skipped them.
    pub(in super::super) fn on_crash(&mut self, boot_id: BootId, wall: u64) {
        let keyless = self.keyless.iter_mut();
        for entry in self.keys.iter_mut().flat_map(|key| key.entries.iter_mut()).chain(keyless) {
            if entry.outcome == Outcome::Pending {
                entry.outcome = if entry.skipped { Outcome::Absent(None) } else { Outcome::Unknown(boot_id) };
                entry.time_bounds.1 = entry.time_bounds.1.min(wall);
            }
        }
    }

    /// Iterates over all records in unspecified order.
    pub(in super::super) fn all(&self) -> impl Iterator<Item = RecordId> + '_ {
        let keyed = self.keys.iter().enumerate();
        let keyed = keyed
            .flat_map(|(key, history)| (0..history.entries.len()).map(move |at| RecordId::Keyed { key, at }));
        keyed.chain((0..self.keyless.len()).map(RecordId::Keyless))
    }

    /// Counts the records that must be readable.
    pub(in super::super) fn required_count(&self) -> usize {
        self.all().filter(|id| self.entry(*id).outcome.is_required()).count()
    }
}
