//! The record model: derives what readers must receive from the replies that producers got.
//!
//! It knows nothing of nodes, ranges, segments or offsets. All readers of a key must see the same records in
//! the same order on any node, so the first reader fixes that order.
//!
//! - An acknowledged request is stored completely, and a definitely refused one is never read. Each record of
//!   any other request may or may not exist, but must persist once read.
//! - Acknowledged records of a key are stored in send order, because a client either waits for the previous
//!   reply or uses the same connection. For idempotent producers this holds only if each request names its
//!   predecessor. Otherwise a retry may land after a later request.
//! - A record with an unknown outcome may land late, but never before an earlier, acknowledged one.
//! - A request's records of one key are stored together and in order, or not at all.

use bytes::Bytes;
use types::collections::{SortedMap, SortedSet};
use types::record::Record;

use crate::cluster::model::Outcome;
use crate::invariants::{Violation, delivery, ensure};

/// Identifies a record by its request number and its index in that request.
pub(super) type RecordId = (u64, u32);

#[derive(Clone, Debug)]
struct SentRequest {
    topic: usize,
    records: Vec<Record>,
    /// `None` while the request is in flight.
    outcome: Option<Outcome>,
    /// The error, if the request failed.
    refusal: Option<wire::Reason>,
    /// Sent by an idempotent producer, which may retry it.
    is_idempotent: bool,
    /// Must be stored after the client's earlier requests.
    is_ordered: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Model {
    requests: SortedMap<u64, SentRequest>,
    /// Acknowledged records of each key, in send order.
    acknowledged: SortedMap<Bytes, SortedSet<RecordId>>,
    /// Records of each key in the order that readers saw them.
    order: SortedMap<Bytes, Vec<RecordId>>,
    /// The index in `order` of each record that has been read.
    order_index: SortedMap<RecordId, usize>,
    /// The last record in send order that has been read of each key.
    latest_read: SortedMap<Bytes, RecordId>,
    /// Records that were stored after one that was sent later, with that one. None may be acknowledged.
    overtaken: SortedMap<RecordId, RecordId>,
    /// The records that a complete read of each topic must return.
    required: SortedMap<usize, SortedSet<RecordId>>,
    /// Expired or destroyed records, which readers may or may not receive.
    dropped: SortedSet<RecordId>,
    /// Records lost with all replicas of an active segment, whose retries can no longer be deduplicated.
    pub(super) dedup_state_lost: SortedSet<RecordId>,
}

/// The records that a reader has received.
#[derive(Clone, Debug, Default)]
pub(super) struct Progress {
    pub(super) seen: SortedSet<RecordId>,
    /// The next index into each key's order.
    keys: SortedMap<Bytes, usize>,
}

impl Model {
    pub(super) fn send(
        &mut self,
        request: u64,
        topic: usize,
        records: Vec<Record>,
        is_idempotent: bool,
        keeps_order: bool,
    ) {
        self.requests.insert(
            request,
            SentRequest {
                topic,
                records,
                outcome: None,
                refusal: None,
                is_idempotent,
                is_ordered: !is_idempotent || keeps_order,
            },
        );
    }

    pub(super) fn count(&self, request: u64) -> usize {
        self.requests.get(&request).map_or(0, |sent| sent.records.len())
    }

    pub(super) fn sent(&self, (request, index): RecordId) -> Option<&Record> {
        self.requests.get(&request)?.records.get(index as usize)
    }

    /// Returns the records that a complete read of the topic must return.
    pub(super) fn required(&self, topic: usize) -> &SortedSet<RecordId> {
        const NONE: &SortedSet<RecordId> = &SortedSet::new();
        self.required.get(&topic).unwrap_or(NONE)
    }

    /// Stops requiring a record that expired or was destroyed.
    pub(super) fn mark_dropped(&mut self, id: RecordId) {
        self.dropped.insert(id);
        for ids in self.required.values_mut().chain(self.acknowledged.values_mut()) {
            ids.remove(&id);
        }
    }

    pub(super) fn is_dropped(&self, id: RecordId) -> bool {
        self.dropped.contains(&id)
    }

    /// The topic of a record, if it was acknowledged.
    pub(super) fn acknowledged_topic(&self, id: RecordId) -> Option<usize> {
        self.requests.get(&id.0).filter(|sent| sent.outcome == Some(Outcome::Acked)).map(|sent| sent.topic)
    }

    /// An acknowledged record that `ids` lacks, although it has a later one of the same key.
    pub(super) fn find_hole(&self, ids: &SortedSet<RecordId>) -> Option<RecordId> {
        self.acknowledged.values().find_map(|of_key| {
            of_key.iter().rev().skip_while(|id| !ids.contains(id)).find(|id| !ids.contains(id)).copied()
        })
    }

    /// Counts the records that were acknowledged or read, and not dropped.
    pub(super) fn required_count(&self) -> usize {
        self.required.values().map(SortedSet::len).sum()
    }

    /// Records the final outcome of a request.
    pub(super) fn record_outcome(
        &mut self,
        request: u64,
        outcome: Outcome,
        refusal: Option<wire::Reason>,
    ) -> Result<(), Violation> {
        let Some(sent) = self.requests.get_mut(&request) else { return Ok(()) };
        sent.outcome = Some(outcome);
        sent.refusal = refusal;
        let ids = (0..).zip(&sent.records).map(|(index, record)| ((request, index), record.key.clone()));
        let is_ordered = sent.is_ordered;
        let ids: Vec<(RecordId, Option<Bytes>)> = ids.collect();
        let topic: usize = sent.topic;
        for (id, key) in ids {
            match outcome {
                Outcome::Unknown => {}
                Outcome::Refused if self.order_index.contains_key(&id) => {
                    delivery::refused_is_absent(record_label(id), refusal)?
                }
                Outcome::Refused => {}
                Outcome::Acked if self.dropped.contains(&id) => {}
                Outcome::Acked => {
                    self.required.entry(topic).or_default().insert(id);
                    if let Some(key) = key.filter(|_| is_ordered) {
                        self.acknowledged.entry(key.clone()).or_default().insert(id);
                        self.check_order(&key, id)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Checks a record delivered to a reader.
    pub(super) fn read(
        &mut self,
        topic: usize,
        progress: &mut Progress,
        record: &Record,
    ) -> Result<(), Violation> {
        let id = self.identify(topic, record)?;
        let is_duplicate = !progress.seen.insert(id);
        if self.requests.get(&id.0).is_some_and(|sent| sent.is_idempotent) {
            if self.dedup_state_lost.contains(&id) {
                return Ok(());
            }
            ensure(!is_duplicate, "INV-53", || format!("{} was retried and stored twice", record_label(id)))?;
        }
        ensure(!is_duplicate, "INV-10", || {
            format!("{} was delivered twice to one reader", record_label(id))
        })?;
        self.advance(topic, progress, id, record)
    }

    /// Checks a record delivered to a consumer group, where redelivery is possible. Returns its id and
    /// whether it is a redelivery.
    pub(super) fn read_for_group(
        &mut self,
        topic: usize,
        progress: &mut Progress,
        record: &Record,
    ) -> Result<(RecordId, bool), Violation> {
        let id = self.identify(topic, record)?;
        if !progress.seen.insert(id) {
            return Ok((id, true));
        }
        self.advance(topic, progress, id, record)?;
        Ok((id, false))
    }

    /// Returns a record's index in its key's order, if it has been read.
    pub(super) fn order_index(&self, id: RecordId) -> Option<usize> {
        self.order_index.get(&id).copied()
    }

    /// Returns a record's id, checking that it was sent to this topic and not refused.
    fn identify(&self, topic: usize, record: &Record) -> Result<RecordId, Violation> {
        let id = parse_record_id(&record.value);
        let sent = id.and_then(|id| Some((id, self.requests.get(&id.0)?)));
        let to_index = |index: u32| usize::try_from(index).unwrap_or(usize::MAX);
        let is_same = |(id, sent): &(RecordId, &SentRequest)| {
            sent.topic == topic && sent.records.get(to_index(id.1)) == Some(record)
        };
        let Some((id, sent)) = sent.filter(is_same) else {
            return Err(Violation::new("INV-3", format!("{record:?} was never sent to this topic")));
        };
        if sent.outcome == Some(Outcome::Refused) {
            delivery::refused_is_absent(record_label(id), sent.refusal)?;
        }
        Ok(id)
    }

    /// Checks a reader's first delivery of a record against the order of its key.
    fn advance(
        &mut self,
        topic: usize,
        progress: &mut Progress,
        id: RecordId,
        record: &Record,
    ) -> Result<(), Violation> {
        if self.dropped.contains(&id) {
            return Ok(());
        }
        self.required.entry(topic).or_default().insert(id);
        let Some(key) = record.key.clone() else {
            self.order_index.insert(id, 0);
            return Ok(());
        };
        let order = self.order.entry(key.clone()).or_default();
        let index = progress.keys.entry(key.clone()).or_default();
        while order.get(*index).is_some_and(|other| self.dropped.contains(other)) {
            *index += 1;
        }
        *index += 1;
        if let Some(other) = order.get(*index - 1) {
            return ensure(id == *other, "INV-41", || {
                format!(
                    "one reader received {} where another received {}",
                    record_label(id),
                    record_label(*other)
                )
            });
        }
        self.order_index.insert(id, order.len());
        let previous = order.last().copied();
        order.push(id);
        self.check_atomic(&key, previous, id)?;
        let latest = self.latest_read.entry(key.clone()).or_insert(id);
        if *latest > id {
            self.overtaken.insert(id, *latest);
        }
        *latest = id.max(*latest);
        self.check_order(&key, id)
    }

    /// Checks that `id`, which is stored right after `previous`, neither interrupts a request nor starts in
    /// the middle of one.
    fn check_atomic(&self, key: &Bytes, previous: Option<RecordId>, id: RecordId) -> Result<(), Violation> {
        let siblings = |request: u64| {
            let records = (0..).zip(&self.requests[&request].records);
            let of_key = records.filter(|(_, record)| record.key.as_ref() == Some(key));
            of_key.map(move |(index, _)| (request, index)).filter(|id| !self.dropped.contains(id))
        };
        let rest = previous.and_then(|previous| siblings(previous.0).find(|sibling| *sibling > previous));
        let expected = rest.or_else(|| siblings(id.0).next()).unwrap_or(id);
        ensure(id == expected, "INV-10", || {
            format!("{} was read in place of {}", record_label(id), record_label(expected))
        })
    }

    /// Checks that a key's acknowledged records were read in send order with no gaps. This held before `id`
    /// was acknowledged or read, so only its neighbours need checking.
    fn check_order(&self, key: &Bytes, id: RecordId) -> Result<(), Violation> {
        let Some(acknowledged) = self.acknowledged.get(key) else { return Ok(()) };
        if let Some(later) = self.overtaken.get(&id).filter(|_| acknowledged.contains(&id)) {
            let id = record_label(id);
            let later = record_label(*later);
            let detail = format!("{id} was acknowledged, but is stored after {later}, which was sent later");
            return Err(Violation::new("INV-10", detail));
        }
        let mut missing = None;
        let before = acknowledged.range(..id).next_back();
        for id in before.into_iter().chain(acknowledged.range(id..).take(2)) {
            if !self.order_index.contains_key(id) {
                missing = missing.or(Some(id));
            } else if let Some(missing) = missing {
                ensure(false, "INV-10", || {
                    format!(
                        "{} was acknowledged, but a reader skipped it for a later record of its key",
                        record_label(*missing)
                    )
                })?;
            }
        }
        Ok(())
    }
}

/// Formats a record id for failure messages.
pub(super) fn record_label(id: RecordId) -> impl std::fmt::Display {
    RecordLabel(id)
}

struct RecordLabel(RecordId);

impl std::fmt::Display for RecordLabel {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(out, "record {}/{}", self.0.0, self.0.1)
    }
}

/// Builds a record value that starts with the record's id.
pub(super) fn value_of(id: RecordId, padding: usize) -> Bytes {
    let mut value = format!("{}/{}/", id.0, id.1).into_bytes();
    value.resize(value.len() + padding, b'.');
    value.into()
}

/// Parses the record id at the start of a value.
pub(super) fn parse_record_id(value: &[u8]) -> Option<RecordId> {
    let text = std::str::from_utf8(value).ok()?;
    let mut parts = text.split('/');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}
