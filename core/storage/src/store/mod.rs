//! The segment store: all segment replicas of one node. [`SegmentStore`] is the interface. [`Store`] keeps
//! the replicas in a data directory, and [`MemoryStore`] keeps them in memory.
//!
//! `Store` is a sans-I/O state machine that turns [`Request`]s and disk completions into [`Action`]s. It owns
//! each replica's data and persistent state, and knows nothing about quorums, other nodes or topics.
//!
//! - Replicas are independent: a failure takes only that replica out of service (INV-27).
//! - Everything a reply reports is durable before the reply is sent.
//! - An entry in the state log distinguishes a manually deleted replica from one that never existed.
//! - An idle replica uses no file descriptor and a few hundred bytes of memory.

mod config;
mod erasure;
mod flush;
mod flush_interval;
mod gauges;
mod idle_checkpoint;
mod inflight_flushes;
mod interface;
pub(crate) mod journal;
mod memory;
mod prealloc_pool;
mod removals;
pub(crate) mod replay;
mod replica;
mod request;
mod shared_state;
mod startup;
mod state_log;
mod tail_cache;
mod volume_limits;

use std::ops::Bound;
use std::time::Duration;

use types::collections::SortedMap;
use types::{Instant, Offset, RangeId, SegmentId};

pub use config::Config;
pub use flush_interval::Interval;
pub use gauges::{DamageCounts, Gauges, Totals};
pub use interface::SegmentStore;
pub use memory::MemoryStore;
pub use request::{
    Action, Damage, DamageClass, Error, Extent, FailReason, LogEvent, Reply, Report, Request, RequestId,
    State, Status,
};
pub use volume_limits::VolumeLoad;

use self::replica::{META_DAMAGED, Replica};
use self::shared_state::{JobOwner, SharedState};
use self::startup::Startup;
use self::tail_cache::Change;
use crate::disk;
use crate::format::meta::Meta;

/// State log entries released per call. This bounds the delay for a concurrent append.
const RELEASES_MAX: usize = 32;

/// Failed `copy.meta` reads retried per tick.
const META_RETRIES_PER_TICK: usize = 4;

/// The segment replicas of one data directory.
#[derive(Debug)]
pub struct Store {
    shared: SharedState,
    startup: Startup,
    replicas: SortedMap<SegmentId, Replica>,
}

impl SegmentStore for Store {
    fn start(&mut self, out: &mut Vec<Action>) {
        self.begin_startup();
        out.append(&mut self.shared.actions);
    }

    fn flush(&mut self, now: Instant, out: &mut Vec<Action>) {
        self.shared.now = now;
        let submitted = self.shared.actions.len();
        if !self.shared.dirty.is_empty() && self.shared.pacer.is_due(now) {
            self.flush_dirty();
            if self.shared.dirty.is_empty() {
                let configured = self.shared.config.interval.map(|interval| interval.period);
                self.shared.pacer.on_flushed(now, configured.max(self.shared.volume.flush_spacing()));
            }
        }
        self.shared.write_state_if_due(self.shared.actions.len() > submitted);
        out.append(&mut self.shared.actions);
    }

    fn next_flush(&self) -> Option<Instant> {
        self.shared.pacer.deadline().filter(|_| !self.shared.dirty.is_empty())
    }

    fn request(&mut self, now: Instant, id: RequestId, request: Request, out: &mut Vec<Action>) {
        self.shared.now = now;
        self.dispatch(id, request);
        self.finish_step(out);
    }

    fn complete(&mut self, now: Instant, completion: disk::Completion, out: &mut Vec<Action>) {
        self.shared.now = now;
        let result = completion.result;
        match self.shared.take_owner(completion.job) {
            Some(JobOwner::Startup(job)) => self.on_startup_job(job, result),
            Some(JobOwner::Flush { flush_group, segment, boundary }) => {
                self.shared.on_flush_job_completed(flush_group, completion.took);
                self.with_replica(segment, |replica, shared| {
                    replica.on_flush_completed(shared, boundary, result)
                });
            }
            Some(JobOwner::Journal { flush_group, journal_end, covered }) => {
                self.shared.on_flush_job_completed(flush_group, completion.took);
                self.on_journal_write_completed(journal_end, covered, result);
            }
            Some(JobOwner::CreateJournal(files)) => self.on_journal_created(files, result),
            Some(JobOwner::EraseJournal) => self.shared.on_journal_erased(result.err()),
            Some(JobOwner::RemoveJournal) => {
                self.shared
                    .on_journal_erased(result.err().filter(|error| error.kind != disk::ErrorKind::NotFound));
            }
            Some(JobOwner::CutTail(segment)) => self.on_tail_cut(segment, result.err()),
            Some(JobOwner::GrowJournal(len)) => self.shared.journal.on_grown(result.map(|_| len)),
            Some(JobOwner::ReclaimRecycled(name, chunk)) => {
                self.shared.on_recycled_reclaimed(name, chunk, result.is_err())
            }
            Some(JobOwner::StateLog(write)) => {
                for segment in self.shared.on_state_written(write, &result) {
                    self.on_task_completed(segment, result.clone());
                }
                self.announce_startup();
            }
            Some(JobOwner::Checkpoint(meta)) => self.on_checkpoint_completed(*meta, &result),
            Some(JobOwner::Preallocate(chunk)) => self.on_prealloc_completed(chunk, result),
            Some(JobOwner::Read(segment, op)) => {
                self.with_replica(segment, |replica, shared| replica.on_read_completed(shared, op, result))
            }
            Some(JobOwner::Recheck(segment, task)) => {
                self.with_replica(segment, |replica, shared| replica.on_recheck_step(shared, task, result));
            }
            Some(JobOwner::Task(segment)) => self.on_task_completed(segment, result),
            Some(JobOwner::CreateRollback(segment)) if result.is_ok() => {
                self.shared.half_created.remove(&segment);
            }
            Some(JobOwner::BestEffort | JobOwner::CreateRollback(_)) | None => {}
        }
        self.finish_step(out);
    }

    fn tick(&mut self, now: Instant, out: &mut Vec<Action>) {
        self.shared.now = now;
        self.shared.write_state_if_due(self.shared.inflight.is_empty());
        self.shared.volume.expire(now);
        self.shared.tail_cache.forget_old_readers(now);
        self.checkpoint_idle();
        self.write_back();
        self.retry_meta_reads();
        self.shared.expire_recycled();
        self.erase();
        self.preallocate(true);
        self.finish_step(out);
    }

    fn expect_reader(&mut self, now: Instant, range: RangeId, from: Offset) {
        self.shared.tail_cache.expect_reader(now, range, from);
    }

    fn set_tail_cache_bytes(&mut self, bytes: usize) {
        self.shared.config.tail_cache_bytes = bytes;
    }

    fn set_erasure_period(&mut self, period: Duration) {
        self.shared.config.erasure_period = period;
    }

    fn replicas_after(&self, after: Option<SegmentId>) -> Box<dyn Iterator<Item = (SegmentId, Status)> + '_> {
        let rest = self.replicas.range((after.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        Box::new(rest.map(|(segment, replica)| (*segment, replica.status())))
    }

    fn status(&self, segment: SegmentId) -> Option<Status> {
        self.replicas.get(&segment).map(Replica::status)
    }

    fn knows_end(&self, segment: SegmentId) -> bool {
        self.replicas.get(&segment).is_some_and(Replica::knows_end)
    }

    fn torn_end(&self, segment: SegmentId) -> Option<u64> {
        self.replicas.get(&segment).and_then(Replica::torn_end)
    }

    fn missing_replicas(&self) -> Box<dyn Iterator<Item = SegmentId> + '_> {
        let logged = self.shared.state_log.entries().keys().copied();
        Box::new(logged.filter(|segment| !self.replicas.contains_key(segment)))
    }

    fn is_missing(&self, segment: SegmentId) -> bool {
        let has_entry = self.shared.state_log.entries().contains_key(&segment);
        has_entry && !self.replicas.contains_key(&segment)
    }

    fn release_entries(&mut self, is_recorded: &dyn Fn(SegmentId) -> bool, out: &mut Vec<Action>) {
        let is_present = |segment: &SegmentId| matches!(self.status(*segment), Some(Status::Present(_)));
        let due =
            self.shared.releasable.iter().copied().filter(is_present).filter(|segment| is_recorded(*segment));
        for segment in due.take(RELEASES_MAX).collect::<Vec<_>>() {
            self.shared.state_log.forget(self.shared.now, segment);
            self.shared.releasable.remove(&segment);
        }
        self.finish_step(out);
    }

    fn checkpoint_for_shutdown(&mut self, out: &mut Vec<Action>) {
        self.shared.write_state_for_shutdown();
        self.checkpoint_now();
        self.finish_step(out);
    }

    fn totals(&self) -> Totals {
        self.shared.totals
    }

    fn gauges(&self) -> Gauges {
        self.sample_gauges()
    }
}

impl Store {
    /// Creates a store. No I/O happens until [`start`](Self::start).
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self { shared: SharedState::new(config), startup: Startup::default(), replicas: SortedMap::new() }
    }

    fn on_task_completed(&mut self, segment: SegmentId, result: Result<disk::Output, disk::Error>) {
        self.with_replica(segment, |replica, shared| replica.on_task_completed(shared, result));
        if !self.startup.done {
            self.on_replay_step(segment);
        }
    }

    /// Retries a few failed `copy.meta` reads.
    fn retry_meta_reads(&mut self) {
        for _ in 0..self.shared.meta_retries.len().min(META_RETRIES_PER_TICK) {
            let Some(segment) = self.shared.meta_retries.pop_front() else { return };
            let Some(replica) = self.replicas.get_mut(&segment).filter(|replica| replica.is_meta_pending())
            else {
                continue;
            };
            replica.retry_meta_read(&mut self.shared);
            self.shared.meta_retries.push_back(segment);
        }
    }

    fn dispatch(&mut self, id: RequestId, request: Request) {
        let segment = request.segment();
        if !self.startup.done {
            return self.shared.reply(id, Reply::Failed(Error::Overloaded));
        }
        self.discard_unreadable(&request);
        if let Some(replica) = self.replicas.get_mut(&segment) {
            replica.request(&mut self.shared, id, request);
            return self.remove_if_deleted(segment);
        }
        match request {
            Request::Create { base, epoch, expect_full, rebuilding, .. } => {
                let meta = Meta { rebuilding, ..Meta::new(segment, base, self.shared.new_nonce(), epoch) };
                let replica = Replica::create(&mut self.shared, id, meta, expect_full);
                self.replicas.insert(segment, replica);
            }
            Request::Delete { .. } => {
                self.shared.state_log.forget(self.shared.now, segment);
                self.shared.releasable.remove(&segment);
                self.shared.reply(id, Reply::Deleted);
            }
            // A missing replica may have acknowledged records, so it must not look like one that never
            // existed.
            Request::Fence { .. } if self.is_missing(segment) => {
                self.shared.reply(id, Reply::Failed(Error::Damaged(META_DAMAGED)));
            }
            _ => self.shared.reply(id, Reply::Failed(Error::NoSuchSegment)),
        }
    }

    /// Lets a rebuild overwrite an unreadable replica, like the remains of a failed creation. The requester
    /// has already established that its data is not needed.
    fn discard_unreadable(&mut self, request: &Request) {
        if let Request::Create { segment, base, rebuilding: true, .. } = request
            && self.status(*segment) == Some(Status::Unreadable)
        {
            self.replicas.remove(segment);
            self.shared.journal.forget(*segment);
            self.shared.half_created.insert(*segment, *base);
        }
    }

    fn with_replica(&mut self, segment: SegmentId, f: impl FnOnce(&mut Replica, &mut SharedState)) {
        if let Some(replica) = self.replicas.get_mut(&segment) {
            f(replica, &mut self.shared);
            self.remove_if_deleted(segment);
        }
    }

    /// Drops a deleted replica and redispatches its queued requests, which either complete or recreate it.
    fn remove_if_deleted(&mut self, segment: SegmentId) {
        if !self.replicas.get(&segment).is_some_and(Replica::is_deleted) {
            return;
        }
        let queue = self.replicas.remove(&segment).map(Replica::into_queue).unwrap_or_default();
        for (id, request) in queue {
            self.dispatch(id, request);
        }
    }

    /// Enforces the tail cache and open file limits, resumes space reclamation, and emits the accumulated
    /// actions.
    fn finish_step(&mut self, out: &mut Vec<Action>) {
        while let Some(change) = self.shared.tail_cache.next_change(&self.shared.config) {
            let (Change::Evict(flushed) | Change::Keep(flushed)) = &change;
            self.with_replica(flushed.segment, |replica, _| replica.change_cached(&change));
        }
        for segment in self.shared.files_to_close() {
            self.with_replica(segment, |replica, shared| replica.close(shared));
        }
        while self.shared.may_open() {
            let Some(segment) = self.shared.open_waiters.pop_front() else { break };
            self.with_replica(segment, |replica, shared| replica.on_descriptor_available(shared));
        }
        self.reclaim_space();
        self.shared.continue_erasure();
        out.append(&mut self.shared.actions);
    }
}
