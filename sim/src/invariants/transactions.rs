//! What the clients of Kafka transactions observe. The checks see only requests and responses.
//!
//! TXN-ATOMIC: a transaction's records and offsets appear entirely or not at all. None appears before its producer
//! has asked to commit. Once the commit is acknowledged or any part has appeared, every reader gets each record
//! once and in order, and no stable OffsetFetch returns an earlier offset. Compaction removes a record only for a
//! later committed one. A record that retention has deleted may be missed, or stored again by a retry.
//!
//! TXN-STABLE: the last stable offset that ListOffsets reports never falls, and never passes a record that later
//! commits unless the commit was requested. After the faults it reaches the end, and no offset stays pending.

use types::collections::{SortedMap, SortedSet};

use super::{Violation, ensure};

type Checked = Result<(), Violation>;
/// The index of a topic, and a partition number.
pub(crate) type Partition = (usize, i32);
/// The index of a transaction, and of one of its records.
pub(crate) type RecordId = (usize, usize);

#[derive(Default)]
pub(crate) struct History {
    pub(crate) all: Vec<Transaction>,
    /// The index of the compacted topic.
    pub(crate) compacted: Option<usize>,
    /// The offsets below which retention has deleted the records.
    pub(crate) starts: SortedMap<Partition, i64>,
    /// The highest last stable offsets that were reported.
    stable: SortedMap<Partition, i64>,
}

#[derive(Debug, Default)]
pub(crate) struct Transaction {
    /// Each with its offset once that is known.
    pub(crate) records: Vec<(Partition, Option<i64>)>,
    /// The group whose offsets it sets to its own index.
    pub(crate) group: Option<usize>,
    pub(crate) may_commit: bool,
    /// A reader was notified that it had ended before its commit was requested.
    must_abort: bool,
    is_committed: bool,
}

/// What one reader has received.
#[derive(Default)]
pub(crate) struct Seen {
    records: SortedSet<RecordId>,
    /// The offset of the last of them.
    last: SortedMap<Partition, i64>,
}

/// A third of the records have a key of their own.
pub(crate) fn has_own_key(id: RecordId) -> bool {
    key_of(id).contains(' ')
}

pub(crate) fn key_of((transaction, at): RecordId) -> String {
    let mixed = transaction * 7 + at;
    if mixed.is_multiple_of(3) { format!("{transaction} {at}") } else { (mixed % 50).to_string() }
}

impl History {
    pub(crate) fn request_commit(&mut self, index: usize) {
        let transaction = &mut self.all[index];
        // As in Kafka, retention does not wait for an open transaction, and the offset then stays at the log's start.
        let is_passed = |(partition, at): &(Partition, Option<i64>)| {
            self.stable.get(partition) > at.as_ref().max(self.starts.get(partition))
        };
        transaction.must_abort |= !transaction.may_commit && transaction.records.iter().any(is_passed);
        transaction.may_commit = true;
    }

    pub(crate) fn on_committed(&mut self, index: usize) -> Checked {
        let it = &mut self.all[index];
        it.is_committed = true;
        ensure(it.may_commit, "TXN-ATOMIC", || format!("uncommitted transaction {index} appears: {it:?}"))?;
        ensure(!it.must_abort, "TXN-STABLE", || format!("transaction {index} was stable while open: {it:?}"))
    }

    pub(crate) fn place(&mut self, id: RecordId, offset: i64) -> Checked {
        let (partition, known) = self.all[id.0].records[id.1];
        let known = known.unwrap_or(offset);
        self.all[id.0].records[id.1].1 = Some(known.max(offset));
        ensure(known == offset || known.min(offset) < self.start(partition), "KAFKA-OFFSET", || {
            format!("record {id:?} is at {known} and {offset}")
        })
    }

    pub(crate) fn on_read(&mut self, seen: &mut Seen, id: RecordId) -> Checked {
        self.on_committed(id.0)?;
        let (partition, offset) = self.all[id.0].records[id.1];
        let is_in_order =
            offset.is_none_or(|at| at < self.start(partition) || seen.last.insert(partition, at) < offset);
        ensure(seen.records.insert(id) && is_in_order, "TXN-ATOMIC", || {
            format!("record {id:?} at {offset:?} of {partition:?} is repeated or out of order")
        })
    }

    pub(crate) fn start(&self, partition: Partition) -> i64 {
        self.starts.get(&partition).copied().unwrap_or(0)
    }

    pub(crate) fn stable(&self, partition: Partition) -> i64 {
        self.stable.get(&partition).copied().unwrap_or(0)
    }

    pub(crate) fn on_stable(&mut self, partition: Partition, offset: i64) {
        self.stable.insert(partition, self.stable(partition).max(offset));
    }

    /// The lowest offset that a stable OffsetFetch of the group may return from now on.
    pub(crate) fn committed_offset(&self, group: usize) -> i64 {
        self.all.iter().rposition(|it| it.is_committed && it.group == Some(group)).map_or(-1, |at| at as i64)
    }

    fn is_superseded(&self, seen: &Seen, id: RecordId) -> bool {
        let (partition, offset) = self.all[id.0].records[id.1];
        let is_later = |(other, at)| other == partition && at > offset;
        self.compacted == Some(partition.0)
            && seen
                .records
                .iter()
                .any(|it| is_later(self.all[it.0].records[it.1]) && key_of(*it) == key_of(id))
    }

    /// A committed record of the topic that a reader lacks.
    pub(crate) fn find_unseen(&self, seen: &Seen, topic: usize) -> Option<String> {
        self.all.iter().enumerate().filter(|(_, it)| it.is_committed).find_map(|(index, it)| {
            let lacks = |at: &usize| {
                let (partition, offset) = it.records[*at];
                partition.0 == topic
                    && offset.unwrap_or(0) >= self.start(partition)
                    && !seen.records.contains(&(index, *at))
                    && !self.is_superseded(seen, (index, *at))
            };
            (0..it.records.len()).find(lacks).map(|at| format!("record {at} of transaction {index}: {it:?}"))
        })
    }
}
