//! A connection's share sessions: the epoch that each expects, the partitions that it fetches, and how far it has been
//! delivered records.
//!
//! The node has an entry for each, through which it releases the session's records when the connection closes.

use std::time::Duration;

use interface::api::kafka::share::{Member, Partition, Reply, Request};
use interface::budget::Charge;
use kafka::ErrorCode;
use types::collections::SortedMap;
use types::{Instant, KeySpan, TopicId};
use wire::Reason;

use super::Call;
use super::acknowledge::Listed;
use super::failure::Failure;
use super::member::Habits;
use crate::kafka::fetch::progress::Progress;
use crate::kafka::fetch::try_resize;

pub(super) const OPENING_EPOCH: i32 = 0;
pub(super) const FINAL_EPOCH: i32 = -1;
/// Estimates of memory, with what the node keeps.
const TOPIC_BYTES: usize = 1024;
const PARTITION_BYTES: usize = 128;

#[derive(Default)]
pub(in crate::kafka) struct Sessions {
    open: SortedMap<Member, Session>,
    pub(super) known: Progress,
}

pub(super) struct Session {
    pub(super) member: Member,
    /// As of the last request.
    pub(super) lock_duration: Duration,
    /// Whether its group keeps its keys in order, as of the last request.
    pub(super) is_ordered: bool,
    /// Counts its requests for offsets, so that each begins with another topic.
    pub(super) turn: usize,
    pub(super) habits: Habits,
    /// How many offsets of its last delivery the client has yet to acknowledge. None is 0.
    unacknowledged: SortedMap<Partition, u64>,
    delivered_at: Option<Instant>,
    /// Counts the partitions of its responses that had records.
    deliveries: u64,
    next_epoch: i32,
    /// A topic stays until the session ends, because the node remembers it as long.
    topics: SortedMap<TopicId, SortedMap<u32, Entry>>,
    /// Has no account if the node could not be asked to open the session.
    memory: Charge,
}

#[derive(Default)]
struct Entry {
    /// A forgotten partition stays if it has had records, which the client may still acknowledge.
    is_fetched: bool,
    delivered: Delivered,
}

/// What a session has been delivered of one partition.
#[derive(Clone, Copy, Default)]
pub(super) struct Delivered {
    /// It has been delivered no offset from here on.
    pub(super) end: u64,
    /// The partition's at the last delivery.
    pub(super) span: Option<KeySpan>,
    /// `end` before the span last changed. An acknowledgement below it may be meant for a record that has moved.
    pub(super) end_before_split: u64,
    /// The number of the last delivery, by which a response prefers the partitions that have waited longest.
    pub(super) turn: u64,
}

impl Sessions {
    /// Authorizes a request, and takes its session out until [`Self::finish`]. An error leaves the session as it was.
    ///
    /// If the node is unavailable, the request goes on and fails for each partition. Only that makes clients look for
    /// another broker.
    pub(super) async fn begin(
        &mut self,
        cx: &Call,
        member: Member,
        epoch: i32,
        may_open: bool,
    ) -> Result<Session, Failure> {
        let opens = may_open && epoch == OPENING_EPOCH;
        let begun = match cx.send(Request::Begin { member: member.clone(), opens }).await {
            Err(Reason::PermissionDenied) => return Err(ErrorCode::GroupAuthorizationFailed.into()),
            Ok(Reply::Refused(error)) => return Err(Failure::of_fetch(error)),
            reply => reply.ok(),
        };
        let mut session = if opens { self.open(member) } else { self.resume(&member, epoch)? };
        session.next_epoch = epoch.checked_add(1).unwrap_or(1);
        if let Some(Reply::Begun { lock_duration, is_ordered, memory }) = begun {
            session.lock_duration = lock_duration;
            session.is_ordered = is_ordered;
            if !session.is_open() {
                session.memory = memory;
            }
        }
        Ok(session)
    }

    /// As in Kafka, a member that opens its session again keeps its locks.
    fn open(&mut self, member: Member) -> Session {
        let mut session = self.open.remove(&member).unwrap_or_else(|| Session {
            member,
            lock_duration: Duration::ZERO,
            is_ordered: false,
            turn: 0,
            habits: Habits::default(),
            unacknowledged: SortedMap::new(),
            delivered_at: None,
            deliveries: 0,
            next_epoch: OPENING_EPOCH,
            topics: SortedMap::new(),
            memory: Charge::default(),
        });
        for partition in session.fetched() {
            session.forget(partition);
        }
        session
    }

    fn resume(&mut self, member: &Member, epoch: i32) -> Result<Session, Failure> {
        let is_wrong = |session: &Session| epoch != FINAL_EPOCH && epoch != session.next_epoch;
        if epoch == OPENING_EPOCH || self.open.get(member).is_some_and(is_wrong) {
            return Err(ErrorCode::InvalidShareSessionEpoch.into());
        }
        self.open.remove(member).ok_or(ErrorCode::ShareSessionNotFound.into())
    }

    pub(super) async fn finish(&mut self, cx: &Call, session: Session, ends: bool) {
        if ends {
            session.close(cx).await;
        } else if session.is_open() {
            self.open.insert(session.member.clone(), session);
        }
    }
}

impl Session {
    fn is_open(&self) -> bool {
        self.memory.account().is_some()
    }

    /// Releases its records. If the node cannot, their locks time out.
    pub(super) async fn close(self, cx: &Call) {
        _ = cx.send(Request::Close(self.member)).await;
    }

    /// Returns whether the user has room for the session as it is now.
    pub(super) fn edit(
        &mut self,
        added: impl Iterator<Item = Partition>,
        forgotten: impl Iterator<Item = Partition>,
    ) -> bool {
        for partition in added {
            self.entry(partition).is_fetched = true;
        }
        for partition in forgotten {
            self.forget(partition);
        }
        let count: usize = self.topics.values().map(SortedMap::len).sum();
        let bytes = self.topics.len() * TOPIC_BYTES + count * PARTITION_BYTES;
        // Otherwise a tiny request could cause more work than the largest one.
        count <= kafka::ELEMENTS_MAX && (!self.is_open() || try_resize(&mut self.memory, bytes))
    }

    fn entry(&mut self, partition: Partition) -> &mut Entry {
        self.topics.entry(partition.topic).or_default().entry(partition.number).or_default()
    }

    fn forget(&mut self, partition: Partition) {
        // Java drops the acknowledgements of a partition that it now fetches elsewhere, or in a new session.
        self.unacknowledged.remove(&partition);
        let Some(entries) = self.topics.get_mut(&partition.topic) else { return };
        match entries.get_mut(&partition.number) {
            Some(entry) if entry.delivered.end > 0 => entry.is_fetched = false,
            _ => _ = entries.remove(&partition.number),
        }
    }

    pub(super) fn fetched(&self) -> Vec<Partition> {
        let mut partitions = Vec::new();
        for (&topic, entries) in &self.topics {
            let numbers = entries.iter().filter(|(_, entry)| entry.is_fetched).map(|(number, _)| *number);
            partitions.extend(numbers.map(|number| Partition { topic, number }));
        }
        partitions
    }

    pub(super) fn fetches(&self, partition: Partition) -> bool {
        let entry = self.topics.get(&partition.topic).and_then(|entries| entries.get(&partition.number));
        entry.is_some_and(|entry| entry.is_fetched)
    }

    /// The time of its last delivery, unless the client has acknowledged all of that.
    pub(super) fn holding_since(&self) -> Option<Instant> {
        self.delivered_at.filter(|_| !self.unacknowledged.is_empty())
    }

    /// `counts` are the offsets of a response that has records.
    pub(super) fn expect_acknowledgements(&mut self, counts: SortedMap<Partition, u64>, now: Instant) {
        self.unacknowledged = counts;
        self.delivered_at = Some(now);
    }

    /// The client is done with these offsets, also if their acknowledgement fails.
    pub(super) fn on_acknowledged(&mut self, listed: &Listed<'_>) {
        for (partition, batches) in listed {
            let Some(left) = self.unacknowledged.get_mut(partition) else { continue };
            for batch in batches {
                *left = left.saturating_sub(batch.ended());
            }
            if *left == 0 {
                self.unacknowledged.remove(partition);
            }
        }
    }

    pub(super) fn delivered(&self, partition: Partition) -> Delivered {
        let entry = self.topics.get(&partition.topic).and_then(|entries| entries.get(&partition.number));
        entry.map(|entry| entry.delivered).unwrap_or_default()
    }

    /// What its acknowledgements are checked against. In an ordered group, the leader alone does that: a stored lock
    /// may be from an earlier session, and its outcome counts in both halves of a split.
    pub(super) fn acknowledgeable(&self, partition: Partition) -> Delivered {
        if self.is_ordered {
            Delivered { end: u64::MAX, ..Delivered::default() }
        } else {
            self.delivered(partition)
        }
    }

    pub(super) fn on_delivered(&mut self, partition: Partition, span: KeySpan, end: u64) {
        self.deliveries += 1;
        let turn = self.deliveries;
        let delivered = &mut self.entry(partition).delivered;
        delivered.turn = turn;
        if delivered.span.replace(span) != Some(span) {
            delivered.end_before_split = delivered.end;
        }
        delivered.end = delivered.end.max(end);
    }
}
