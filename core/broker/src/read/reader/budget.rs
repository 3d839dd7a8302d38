//! Keeps readers within their user's share of the reply memory, and within the user's consume quota.
//!
//! A reader is checked only when it has found records, so long polls and idle streams cost nothing. Over the
//! limit, a reader that has records replies with them, and one that has none waits in its user's queue.
//!
//! Invariants:
//! - A waiting reader holds no memory, so readers cannot deadlock.
//! - A reader pays for the whole buffers that its records keep alive, until its reply is dropped.
//! - A store read is paid for in advance, by the largest batch read from its topic so far.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use storage::format::batch::Batch;
use types::{Instant, TopicId, limits};

use super::{ReadPurpose, Reader, Reads};
use crate::api::event::{ConnectionId, RequestId};
use crate::budget::{Account, Charge, Limits, Pool, Quotas, ReadGauges, Waiting};
use crate::node::Node;

/// How often the queues are checked while no events arrive. Dropping a reply causes none.
const RETRY_INTERVAL: Duration = Duration::from_millis(2);
/// A reply holds at most this fraction of a second's quota, so that a user's consumers take turns.
const REPLIES_PER_SECOND_MIN: u64 = 4;
const TOPICS_TRACKED_MAX: usize = 16 * 1024;

#[derive(Debug)]
pub(crate) struct ReadBudget {
    pool: Pool,
    quotas: Quotas,
    users: BTreeMap<ConnectionId, (Arc<str>, Account)>,
    /// No queue is empty.
    queues: BTreeMap<Arc<str>, Queue>,
    largest_batches: BTreeMap<TopicId, usize>,
    throttled: u64,
}

#[derive(Debug, Default)]
struct Queue {
    /// Suspended readers, oldest first. Some may have been dropped since.
    readers: VecDeque<RequestId>,
    /// Set while memory, and not the quota, holds up the queue.
    waiting: Option<Waiting>,
}

/// A reader's standing with the budget.
#[derive(Debug, Default)]
pub(super) struct Allowance {
    /// Pays for the records collected so far.
    pub(super) memory: Charge,
    /// Pays for the store read in flight.
    reserved: Charge,
    /// Set if the user has a quota.
    metered_user: Option<Arc<str>>,
    /// The part of the reader's bytes that the quota has counted.
    metered_bytes: usize,
    /// Whether the reader has been queued in this pass, and so goes ahead of those still waiting.
    pub(super) was_queued: bool,
}

impl Allowance {
    /// Pays for `bytes` more.
    pub(super) fn add(&mut self, bytes: usize) {
        self.memory.resize(self.memory.amount() + bytes);
    }

    /// Whether a reply may grow by `bytes`. Replies shrink as the share fills, which leaves room for the
    /// user's other connections.
    pub(super) fn can_grow(&self, bytes: usize) -> bool {
        self.memory.account().is_none_or(|account| 2 * self.memory.amount() + bytes <= account.room())
    }
}

impl ReadBudget {
    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            pool: Pool::new(limits.reply_bytes),
            quotas: Quotas::new(limits.consume_rates.clone()),
            users: BTreeMap::new(),
            queues: BTreeMap::new(),
            largest_batches: BTreeMap::new(),
            throttled: 0,
        }
    }

    /// Makes `user` pay for the reads of a connection.
    pub(crate) fn register(&mut self, connection: ConnectionId, user: &Arc<str>) {
        self.users.entry(connection).or_insert_with(|| (user.clone(), self.pool.account(user)));
    }

    pub(super) fn forget(&mut self, connection: ConnectionId) {
        self.users.remove(&connection);
    }

    /// The likely memory for a store read of `window` bytes, which returns at least one whole batch.
    pub(super) fn read_size(&self, topic: TopicId, window: usize) -> usize {
        self.largest_batches.get(&topic).map_or(window, |largest| window.max(*largest))
    }

    pub(super) fn on_batches_read(&mut self, topic: TopicId, batches: &[Batch]) {
        if self.largest_batches.len() >= TOPICS_TRACKED_MAX {
            self.largest_batches.pop_first();
        }
        let largest = self.largest_batches.entry(topic).or_default();
        *largest = batches.iter().map(|batch| batch.payload.len()).fold(*largest, usize::max);
    }

    /// Pays for the reader's store read. The first read of a topic may return a batch of `frame_bytes`.
    pub(super) fn reserve(&self, reader: &mut Reader, frame_bytes: usize) {
        let largest = self.largest_batches.get(&reader.id).copied().unwrap_or(frame_bytes);
        if let Some(account) = reader.allowance.memory.account() {
            reader.allowance.reserved = account.take(largest.max(limits::READ_WINDOW_BYTES));
        }
    }

    /// Whether the reader may take the `bytes` that its store read returned. If not, it reads them again later.
    pub(super) fn may_keep(&self, reader: &mut Reader, bytes: usize, now: Instant) -> bool {
        let is_prepaid = std::mem::take(&mut reader.allowance.reserved).amount() >= bytes;
        let Allowance { memory, metered_user, was_queued, .. } = &reader.allowance;
        // Judge by the size that `admit` uses, or the two could disagree forever.
        let bytes = bytes.min(self.read_size(reader.id, limits::READ_WINDOW_BYTES));
        (is_prepaid || memory.account().is_none_or(|account| account.can_take(bytes)))
            && (*was_queued
                || metered_user.as_ref().is_none_or(|user| self.quotas.delay(user, now).is_zero()))
    }

    /// Counts the reader's new records against its user's quota.
    pub(super) fn meter(&mut self, reader: &mut Reader, now: Instant) {
        if let Some(user) = &reader.allowance.metered_user {
            let counted = std::mem::replace(&mut reader.allowance.metered_bytes, reader.bytes);
            self.quotas.record(user, reader.bytes - counted, now);
        }
    }

    /// Whether the reader may take more records. If not, and it has none, it is queued and must be suspended.
    pub(super) fn admit(&mut self, id: RequestId, reader: &mut Reader, now: Instant) -> bool {
        self.meter(reader, now);
        let bytes = self.read_size(reader.id, limits::READ_WINDOW_BYTES);
        let Some((user, account)) = self.users.get(&id.connection) else { return true };
        let is_throttled = !self.quotas.delay(user, now).is_zero();
        if !reader.is_empty() {
            return !is_throttled && reader.allowance.can_grow(bytes);
        }
        reader.allowance.memory = account.take(0);
        if let Some(rate) = self.quotas.rate(user) {
            reader.allowance.metered_user = Some(user.clone());
            let bytes_max = usize::try_from(rate / REPLIES_PER_SECOND_MIN).unwrap_or(usize::MAX);
            reader.bytes_max = reader.bytes_max.min(bytes_max);
        }
        let is_next = reader.allowance.was_queued || !self.queues.contains_key(user);
        if is_next && !is_throttled && account.can_take(bytes) {
            return true;
        }
        self.throttled += u64::from(is_throttled);
        reader.allowance.was_queued = true;
        self.queues.entry(user.clone()).or_default().readers.push_back(id);
        false
    }

    /// When [`Node::resume_queued_readers`] must run next.
    pub(crate) fn next_retry(&self, now: Instant) -> Option<Instant> {
        self.queues.keys().map(|user| now.plus(self.quotas.delay(user, now).max(RETRY_INTERVAL))).min()
    }
}

impl Reads {
    /// Takes the user's oldest queued reader, if it may continue.
    fn pop_admitted(&mut self, user: &str, now: Instant) -> Option<(RequestId, Reader)> {
        let budget = &mut self.budget;
        let readers = &mut budget.queues.get_mut(user)?.readers;
        while !self.running.contains_key(readers.front()?) {
            readers.pop_front();
        }
        let reader = &self.running[readers.front()?];
        let account = reader.allowance.memory.account()?;
        let has_room = account.can_take(budget.read_size(reader.id, limits::READ_WINDOW_BYTES));
        let queue = budget.queues.get_mut(user)?;
        queue.waiting = (!has_room).then(|| account.wait());
        if !has_room || !budget.quotas.delay(user, now).is_zero() {
            return None;
        }
        self.running.remove_entry(&queue.readers.pop_front()?)
    }

    /// Drops the reader of a closed stream, if it may be queued.
    pub(crate) fn cancel_queued(&mut self, id: RequestId) {
        if self.running.get(&id).is_some_and(|reader| reader.allowance.was_queued) {
            self.running.remove(&id);
        }
    }

    /// Expires unused readahead, and the queue entries of dropped readers. Called on every store tick.
    pub(crate) fn tick(&mut self) {
        self.readahead.tick();
        self.budget.queues.retain(|_, queue| {
            queue.readers.retain(|id| self.running.contains_key(id));
            !queue.readers.is_empty()
        });
    }

    pub(crate) fn gauges(&self) -> ReadGauges {
        let cached_bytes = self.readahead.bytes() + self.partial_batches.bytes();
        ReadGauges { replies: self.budget.pool.usage(), cached_bytes, throttled: self.budget.throttled }
    }
}

impl Node {
    /// Continues the queued readers for which there is room now.
    pub(crate) fn resume_queued_readers(&mut self) {
        let budget = &self.reads.budget;
        // A quota counts records only once they are read, so its readers start one at a time.
        let turns = |user: &str, queue: &Queue| budget.quotas.rate(user).map_or(queue.readers.len(), |_| 1);
        let users: Vec<_> =
            budget.queues.iter().map(|(user, queue)| (user.clone(), turns(user, queue))).collect();
        for (user, turns) in users {
            for _ in 0..turns {
                let Some((id, reader)) = self.reads.pop_admitted(&user, self.ctx.now) else { break };
                self.resume_queued_reader(id, reader);
            }
        }
        self.reads.budget.queues.retain(|_, queue| !queue.readers.is_empty());
    }

    fn resume_queued_reader(&mut self, id: RequestId, mut reader: Reader) {
        if let ReadPurpose::Fetch { member: Some(member), .. } = &reader.purpose
            && (!self.has_member(&member.key, &member.cursor.member) || self.assignment_changed(member))
        {
            // The ranges may belong to another member by now. The next fetch gets the new assignment.
            return self.reply_to_fetch(id, reader);
        }
        reader.rescan_all();
        self.continue_read(id, reader);
    }
}
