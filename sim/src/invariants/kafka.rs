//! What Kafka clients observe, in addition to [`super::delivery`]. The checks see only responses.
//!
//! KAFKA-OFFSET: an offset that was acknowledged or read never holds another record, and a record never has
//! another offset. A split may move it to the new partition. A batch that is stored twice breaks this too.
//!
//! KAFKA-END: the end that ListOffsets or an empty Fetch reports covers every record that was acknowledged, in
//! either protocol, or fetched before the request. Only an expired offset of a consumer is out of range.
//!
//! KAFKA-OWNER: a partition has one owner in each generation. Once it has a new one, no commit that a former
//! owner sends is stored.
//!
//! INV-44: OffsetFetch returns the last commit that was acknowledged before it, or a later one.
//!
//! KAFKA-ERROR: a fault causes only errors that clients recover from. In particular, a topic or partition that
//! exists is never unknown, and a producer that retries in order is never out of sequence.

use types::collections::SortedMap;

use super::{Violation, ensure};

/// The index of a topic, and a partition number.
type Partition = (usize, i32);
/// The number of a request, and an index into its records.
type RecordId = (u64, u32);

#[derive(Default)]
pub(crate) struct Offsets {
    logs: SortedMap<Partition, Log>,
    of_record: SortedMap<RecordId, i64>,
    /// By request. A native acknowledgement has no offset, so it is checked when its record is fetched.
    pub(crate) acknowledged_at: SortedMap<u64, u64>,
}

#[derive(Default)]
struct Log {
    records: SortedMap<i64, RecordId>,
    /// The confirmed ends, by the time of their request.
    ends: SortedMap<u64, i64>,
    /// The highest end that any client knows of.
    end: i64,
}

/// What was known when a client asked for an end.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EndRequest {
    partition: Partition,
    sent_at: u64,
    known_end: i64,
}

impl Offsets {
    pub(crate) fn place(&mut self, partition: Partition, offset: i64, id: RecordId) -> Result<(), Violation> {
        let log = self.logs.entry(partition).or_default();
        log.end = log.end.max(offset + 1);
        let held = *log.records.entry(offset).or_insert(id);
        let other = *self.of_record.entry(id).or_insert(offset);
        ensure((held, other) == (id, offset), "KAFKA-OFFSET", || {
            format!("record {id:?} is at {offset} of {partition:?}, which held {held:?}; it was at {other}")
        })?;
        let confirmed = self.acknowledged_at.get(&id.0).and_then(|at| log.ends.range(at + 1..).next());
        ensure(confirmed.is_none_or(|(_, end)| offset < *end), "KAFKA-END", || {
            format!("record {id:?} at {offset} of {partition:?} precedes the (time, end) {confirmed:?}")
        })
    }

    pub(crate) fn records(&self, partition: Partition) -> impl Iterator<Item = (i64, RecordId)> {
        self.logs.get(&partition).into_iter().flat_map(|log| &log.records).map(|(offset, id)| (*offset, *id))
    }

    pub(crate) fn before_end(&self, partition: Partition, sent_at: u64) -> EndRequest {
        EndRequest { partition, sent_at, known_end: self.logs.get(&partition).map_or(0, |log| log.end) }
    }

    pub(crate) fn confirm_end(&mut self, request: EndRequest, end: i64) -> Result<(), Violation> {
        let log = self.logs.entry(request.partition).or_default();
        log.end = log.end.max(end);
        log.ends.insert(request.sent_at, end);
        ensure(end >= request.known_end, "KAFKA-END", || format!("{request:?} got the end {end}"))
    }
}

/// A client, in a generation or member epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Owner {
    pub(crate) generation: i32,
    pub(crate) client: usize,
}

/// The assignments and commits of one group on one topic.
#[derive(Default)]
pub(crate) struct Commits {
    /// By partition and generation.
    owners: SortedMap<(i32, i32), usize>,
    sent: Vec<Commit>,
    /// The number of each partition's last acknowledged commit.
    pub(crate) acknowledged: SortedMap<i32, usize>,
}

#[derive(Debug)]
struct Commit {
    by: Owner,
    offsets: SortedMap<i32, i64>,
    is_stale: bool,
    /// Until then, it may reach the coordinator after later commits of its client.
    is_answered: bool,
}

impl Commit {
    fn may_be_stored(&self) -> Result<(), Violation> {
        ensure(!self.is_stale, "KAFKA-OWNER", || format!("a former owner has stored {self:?}"))
    }
}

impl Commits {
    pub(crate) fn assign(&mut self, partition: i32, owner: Owner) -> Result<(), Violation> {
        let first = *self.owners.entry((partition, owner.generation)).or_insert(owner.client);
        ensure(first == owner.client, "KAFKA-OWNER", || format!("{owner:?} shares {partition} with {first}"))
    }

    /// Returns the commit's number, and whether it must be refused.
    pub(crate) fn send(&mut self, by: Owner, offsets: &SortedMap<i32, i64>) -> (usize, bool) {
        let mut since = offsets.keys().flat_map(|it| self.owners.range((*it, by.generation)..(it + 1, 0)));
        let is_stale = since.any(|(_, client)| *client != by.client);
        self.sent.push(Commit { by, offsets: offsets.clone(), is_stale, is_answered: false });
        (self.sent.len() - 1, is_stale)
    }

    pub(crate) fn on_response(&mut self, number: usize, is_stored: bool) -> Result<(), Violation> {
        let commit = &mut self.sent[number];
        commit.is_answered = true;
        if is_stored {
            commit.may_be_stored()?;
            self.acknowledged.extend(commit.offsets.keys().map(|partition| (*partition, number)));
        }
        Ok(())
    }

    /// Checks the commit and offset that OffsetFetch `found`, against one that was acknowledged `before` it.
    pub(crate) fn check_fetched(
        &self,
        found: Option<usize>,
        offset: i64,
        before: Option<usize>,
    ) -> Result<(), Violation> {
        let [new, old] = [found, before].map(|number| self.sent.get(number?));
        new.map_or(Ok(()), Commit::may_be_stored)?;
        let is_current = match (new, old) {
            (Some(new), Some(old)) if new.by.client == old.by.client => found >= before || !new.is_answered,
            _ => new.map(|it| it.by) >= old.map(|it| it.by),
        };
        // A new partition inherits the offset of another.
        let was_sent = new.map_or(offset == -1, |new| new.offsets.values().any(|sent| *sent == offset));
        ensure(is_current && was_sent, "INV-44", || {
            format!("OffsetFetch returned {offset} of {found:?} {new:?}, after {before:?} {old:?}")
        })
    }
}
