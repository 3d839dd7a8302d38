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

use super::Collector;
use crate::api::event::{ConnectionId, RequestId};
use crate::budget::{Account, Charge, Limits, Pool, Quotas, ReadGauges, Waiting};
use crate::context::Context;
use crate::read::Reader;
use crate::read::report::Checkpoint;
use crate::read::state::Read;
use crate::runtime::tags::read::ReadTimer;
use crate::write::Writer;

/// How often the queues are checked. Dropping a reply causes no event.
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
pub(crate) struct Allowance {
    /// Pays for the records collected so far.
    pub(crate) memory: Charge,
    /// Pays for the store read in flight.
    reserved: Charge,
    /// Set if the user has a quota.
    metered_user: Option<Arc<str>>,
    /// The part of the reader's bytes that the quota has counted.
    metered_bytes: usize,
    /// Whether the reader has been queued in this pass, and so goes ahead of those still waiting.
    pub(crate) was_queued: bool,
}

impl Allowance {
    /// Pays for `bytes` more.
    pub(crate) fn add(&mut self, bytes: usize) {
        self.memory.resize(self.memory.amount() + bytes);
    }

    /// Whether a reply may grow by `bytes`. Replies shrink as the share fills, which leaves room for the
    /// user's other connections.
    pub(crate) fn can_grow(&self, bytes: usize) -> bool {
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
    pub(super) fn reserve(&self, read: &mut Read, frame_bytes: usize) {
        let largest = self.largest_batches.get(&read.id).copied().unwrap_or(frame_bytes);
        if let Some(account) = read.allowance.memory.account() {
            read.allowance.reserved = account.take(largest.max(limits::READ_WINDOW_BYTES));
        }
    }

    /// Whether the reader may take the `bytes` that its store read returned. If not, it reads them again
    /// later.
    pub(super) fn may_keep(&self, read: &mut Read, bytes: usize, now: Instant) -> bool {
        let is_prepaid = std::mem::take(&mut read.allowance.reserved).amount() >= bytes;
        let Allowance { memory, metered_user, was_queued, .. } = &read.allowance;
        // Judge by the size that `admit` uses, or the two could disagree forever.
        let bytes = bytes.min(self.read_size(read.id, limits::READ_WINDOW_BYTES));
        (is_prepaid || memory.account().is_none_or(|account| account.can_take(bytes)))
            && (*was_queued
                || metered_user.as_ref().is_none_or(|user| self.quotas.delay(user, now).is_zero()))
    }

    /// Counts the reader's new records against its user's quota.
    pub(super) fn meter(&mut self, read: &mut Read, now: Instant) {
        if let Some(user) = &read.allowance.metered_user {
            let counted = std::mem::replace(&mut read.allowance.metered_bytes, read.bytes);
            self.quotas.record(user, read.bytes - counted, now);
        }
    }

    /// Whether the reader may take more records. If not, and it has none, it is queued and must be suspended.
    pub(super) fn admit(&mut self, id: RequestId, read: &mut Read, now: Instant) -> bool {
        self.meter(read, now);
        let bytes = self.read_size(read.id, limits::READ_WINDOW_BYTES);
        let Some((user, account)) = self.users.get(&id.connection) else { return true };
        let is_throttled = !self.quotas.delay(user, now).is_zero();
        if !read.is_empty() {
            return !is_throttled && read.allowance.can_grow(bytes);
        }
        read.allowance.memory = account.take(0);
        if let Some(rate) = self.quotas.rate(user) {
            read.allowance.metered_user = Some(user.clone());
            let bytes_max = usize::try_from(rate / REPLIES_PER_SECOND_MIN).unwrap_or(usize::MAX);
            read.bytes_max = read.bytes_max.min(bytes_max);
        }
        let is_next = read.allowance.was_queued || !self.queues.contains_key(user);
        if is_next && !is_throttled && account.can_take(bytes) {
            return true;
        }
        self.throttled += u64::from(is_throttled);
        read.allowance.was_queued = true;
        self.queues.entry(user.clone()).or_default().readers.push_back(id);
        false
    }

    /// When the queues must be checked next.
    pub(crate) fn next_retry(&self, now: Instant) -> Option<Instant> {
        self.queues.keys().map(|user| now.plus(self.quotas.delay(user, now).max(RETRY_INTERVAL))).min()
    }
}

impl Collector {
    /// Takes the user's oldest queued reader, if it may continue.
    fn pop_admitted(&mut self, user: &str, now: Instant) -> Option<(RequestId, Read)> {
        let budget = &mut self.budget;
        let readers = &mut budget.queues.get_mut(user)?.readers;
        while !self.running.contains_key(readers.front()?) {
            readers.pop_front();
        }
        let read = &self.running[readers.front()?];
        let account = read.allowance.memory.account()?;
        let has_room = account.can_take(budget.read_size(read.id, limits::READ_WINDOW_BYTES));
        let queue = budget.queues.get_mut(user)?;
        queue.waiting = (!has_room).then(|| account.wait());
        if !has_room || !budget.quotas.delay(user, now).is_zero() {
            return None;
        }
        self.running.remove_entry(&queue.readers.pop_front()?)
    }

    /// Drops the reader of a closed stream, if it may be queued.
    pub(crate) fn cancel_queued(&mut self, id: RequestId) {
        if self.running.get(&id).is_some_and(|read| read.allowance.was_queued) {
            self.running.remove(&id);
        }
    }

    /// Expires unused readahead, and the queue entries of dropped readers.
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

impl Reader {
    /// Continues the queued reads for which there is room now.
    pub(crate) fn resume_queued_readers(&mut self, ctx: &mut Context, writer: &Writer) {
        for user in self.collector.budget.queues.keys().cloned().collect::<Vec<_>>() {
            self.resume_queue(ctx, writer, &user);
        }
        if let Some(at) = self.collector.budget.next_retry(ctx.rt.now) {
            ctx.rt.timers.set_earliest(ReadTimer::Admit, at);
        }
    }

    pub(crate) fn resume_queue(&mut self, ctx: &mut Context, writer: &Writer, user: &Arc<str>) {
        // A quota counts records only once they are read, so its readers start one at a time.
        let has_quota = self.collector.budget.quotas.rate(user).is_some();
        for _ in 0..self.collector.budget.queues.get(user).map_or(0, |queue| queue.readers.len()) {
            let Some((id, read)) = self.collector.pop_admitted(user, ctx.rt.now) else { break };
            // A member's read takes its memory only after the checkpoint, so the queue continues from there.
            let is_member = read.member().is_some();
            self.checkpoint(
                ctx,
                writer,
                id,
                read,
                Checkpoint::Admitted((is_member && !has_quota).then(|| user.clone())),
            );
            if is_member || has_quota {
                break;
            }
        }
        self.collector.budget.queues.retain(|_, queue| !queue.readers.is_empty());
    }
}
