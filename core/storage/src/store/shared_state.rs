//! State shared by all replicas of a store: id counters, in-flight jobs, the tail cache budget and open
//! files.

use std::collections::VecDeque;

use types::collections::{SortedMap, SortedSet};
use types::{Instant, Offset, Rng, SegmentId};

use super::erasure::Erasure;
use super::flush_interval::FlushPacer;
use super::idle_checkpoint::IdleCheckpoints;
use super::inflight_flushes::InflightFlushes;
use super::journal::Journal;
use super::prealloc_pool::{PreallocChunk, PreallocPool, RecycledFile};
use super::removals::{ReclaimChunk, Removals};
use super::replica::{FrameBoundary, ReadOp, Recheck};
use super::startup::StartupJob;
use super::state_log::{StateLog, StateWrite};
use super::tail_cache::TailCache;
use super::volume_limits::VolumeLimits;
use super::{Action, Config, LogEvent, Reply, RequestId};
use crate::disk::{DiskJob, FileId, JobId, Name, Path, Step};
use crate::format::batch::Nonce;
use crate::format::journal::JournalPosition;
use crate::format::meta::Meta;

/// Maximum files closed at once for replicas that are waiting to open theirs.
const EVICTIONS_FOR_WAITERS_MAX: usize = 64;

/// Identifies the handler for a job's completion.
#[derive(Debug)]
pub(super) enum JobOwner {
    /// A startup job.
    Startup(StartupJob),
    /// A flush of one replica's log file, up to `boundary`.
    Flush { flush_group: u64, segment: SegmentId, boundary: FrameBoundary },
    /// A journal write that ends at `journal_end` and covers each listed replica up to its boundary.
    Journal { flush_group: u64, journal_end: JournalPosition, covered: Vec<(SegmentId, FrameBoundary)> },
    /// Creation of the journal files.
    CreateJournal([FileId; 2]),
    /// Growth of both journal files to this length.
    GrowJournal(u64),
    /// Erasure of a part of a journal file.
    EraseJournal,
    /// A step in removing the files of an unusable journal.
    RemoveJournal,
    /// Truncation of a reused log after its last frame.
    CutTail(SegmentId),
    /// Cleanup after a failed replica creation.
    CreateRollback(SegmentId),
    /// Truncation or removal of an expired recycled file.
    ReclaimRecycled(Name, ReclaimChunk),
    /// A write to the state log.
    StateLog(StateWrite),
    /// A background write of this `copy.meta`.
    Checkpoint(Box<Meta>),
    /// A preallocation write.
    Preallocate(PreallocChunk),
    /// A read of a replica's log.
    Read(SegmentId, Box<ReadOp>),
    /// The `copy.meta` check that ends a verification.
    Recheck(SegmentId, Recheck),
    /// A job of the replica's exclusive task.
    Task(SegmentId),
    /// A job whose result is ignored.
    BestEffort,
}

/// State shared by all replicas of one store.
#[derive(Debug)]
pub(super) struct SharedState {
    pub(super) config: Config,
    pub(super) now: Instant,
    pub(super) actions: Vec<Action>,
    jobs: SortedMap<JobId, JobOwner>,
    next_job: u64,
    next_file: u64,
    rng: Rng,
    /// Replicas whose creation failed partway in this process, with their base offsets. Their directories are
    /// safe to overwrite.
    pub(super) half_created: SortedMap<SegmentId, Offset>,
    /// Segments with a state log entry whose `copy.meta` is sealed.
    pub(super) releasable: SortedSet<SegmentId>,
    /// Open files by last use.
    open_lru: SortedMap<u64, SegmentId>,
    /// Number of log files being opened or created.
    pub(super) opening: usize,
    /// Replicas waiting for a file descriptor, in FIFO order.
    pub(super) open_waiters: VecDeque<SegmentId>,
    next_use: u64,
    pub(super) tail_cache: TailCache,
    /// Replicas whose durable end has advanced since it was written to `copy.meta`, with the time of the
    /// last write.
    pub(super) needs_checkpoint: SortedMap<SegmentId, Instant>,
    pub(super) checkpoints: IdleCheckpoints,
    /// Log files of deleted replicas that are available for reuse, oldest first.
    pub(super) recycled: VecDeque<RecycledFile>,
    /// Number of files being renamed into the recycle directory.
    pub(super) recycling: usize,
    next_recycled: u64,
    pub(super) removals: Removals,
    pub(super) erasure: Erasure,
    pub(super) prealloc: PreallocPool,
    pub(super) journal: Journal,
    pub(super) state_log: StateLog,
    /// Startup is in progress, so requests are rejected.
    pub(super) starting: bool,
    /// In-flight quarantine writes that startup must wait for.
    pub(super) pending_quarantines: usize,
    pub(super) totals: super::Totals,
    /// Replicas with data to flush.
    pub(super) dirty: SortedSet<SegmentId>,
    /// Round-robin cursor: the last replica of a flush group that could not include all dirty replicas.
    pub(super) flushed_last: Option<SegmentId>,
    /// Round-robin cursor: the last replica of a journal write that could not include all candidates.
    pub(super) journaled_last: Option<SegmentId>,
    /// Replicas whose `copy.meta` read failed, in retry order.
    pub(super) meta_retries: VecDeque<SegmentId>,
    pub(super) inflight: InflightFlushes,
    pub(super) pacer: FlushPacer,
    pub(super) volume: VolumeLimits,
}

impl SharedState {
    pub(super) fn new(config: Config) -> Self {
        let rng = Rng::new(config.seed);
        let journal = Journal::new(&config);
        let volume = VolumeLimits::new(config.volume_window);
        Self {
            config,
            now: Instant::default(),
            actions: Vec::new(),
            jobs: SortedMap::new(),
            next_job: 0,
            next_file: 0,
            rng,
            half_created: SortedMap::new(),
            releasable: SortedSet::new(),
            open_lru: SortedMap::new(),
            opening: 0,
            open_waiters: VecDeque::new(),
            next_use: 0,
            tail_cache: TailCache::default(),
            needs_checkpoint: SortedMap::new(),
            checkpoints: IdleCheckpoints::default(),
            recycled: VecDeque::new(),
            recycling: 0,
            next_recycled: 0,
            removals: Removals::default(),
            erasure: Erasure::default(),
            prealloc: PreallocPool::default(),
            journal,
            state_log: StateLog::default(),
            starting: true,
            pending_quarantines: 0,
            totals: super::Totals::default(),
            dirty: SortedSet::new(),
            flushed_last: None,
            journaled_last: None,
            meta_retries: VecDeque::new(),
            inflight: InflightFlushes::default(),
            pacer: FlushPacer::default(),
            volume,
        }
    }

    pub(super) fn submit(&mut self, owner: JobOwner, steps: Vec<Step>) {
        let id = JobId(self.next_job);
        self.next_job += 1;
        self.jobs.insert(id, owner);
        self.actions.push(Action::Disk(DiskJob { id, steps }));
    }

    /// Records that a replica is sealed. Its entry stays until it is released, because so far only
    /// the replica knows where the segment ends.
    pub(super) fn on_sealed(&mut self, segment: SegmentId) {
        let is_tracked = self.state_log.get(segment).is_some();
        if is_tracked && !self.is_meta_deferred(segment) {
            self.releasable.insert(segment);
        }
    }

    /// Removes and returns a completed job's owner, or `None` if this store did not submit the job.
    pub(super) fn take_owner(&mut self, job: JobId) -> Option<JobOwner> {
        self.jobs.remove(&job)
    }

    pub(super) fn reply(&mut self, id: RequestId, reply: Reply) {
        self.actions.push(Action::Reply(id, reply));
    }

    pub(super) fn log_event(&mut self, log_event: LogEvent) {
        self.actions.push(Action::LogEvent(log_event));
    }

    pub(super) fn new_file(&mut self) -> FileId {
        self.next_file += 1;
        FileId(self.next_file)
    }

    pub(super) fn new_nonce(&mut self) -> Nonce {
        Nonce(self.rng.u64())
    }

    /// The salt for a new journal generation.
    pub(super) fn new_salt(&mut self) -> u64 {
        self.rng.u64()
    }

    /// A fresh file name for the recycle directory.
    pub(super) fn new_recycled_name(&mut self) -> Name {
        self.next_recycled += 1;
        Name::new(&format!("{:020}.log", self.next_recycled)).expect("digits and a suffix are a valid name")
    }

    /// The directory of recycled and preallocated files.
    pub(super) fn recycle_dir(&self) -> Name {
        Name::new("recycle").expect("lower-case letters are a valid name")
    }

    /// The path of a file in the recycle directory.
    pub(super) fn recycle_path(&self, name: Name) -> Path {
        Path { dir: Some(self.recycle_dir()), name }
    }

    /// Marks a replica's file as most recently used, and returns its new LRU key.
    pub(super) fn touch_file(&mut self, segment: SegmentId, last: Option<u64>) -> u64 {
        if let Some(last) = last {
            self.open_lru.remove(&last);
        }
        self.next_use += 1;
        self.open_lru.insert(self.next_use, segment);
        self.next_use
    }

    pub(super) fn on_file_closed(&mut self, last: u64) {
        self.open_lru.remove(&last);
    }

    pub(super) fn open_files(&self) -> usize {
        self.open_lru.len()
    }

    /// Whether another file may be opened. Replicas beyond the limit must wait, because file descriptors are
    /// finite.
    pub(super) fn may_open(&self) -> bool {
        self.open_lru.len() + self.opening < self.config.open_replicas_max.max(1)
    }

    /// Replicas to close, in LRU order, when too many files are open or other replicas are waiting to open
    /// one.
    pub(super) fn files_to_close(&self) -> Vec<SegmentId> {
        let demand =
            self.open_lru.len() + self.opening + self.open_waiters.len().min(EVICTIONS_FOR_WAITERS_MAX);
        let excess = demand.saturating_sub(self.config.open_replicas_max.max(1));
        self.open_lru.values().take(excess).copied().collect()
    }
}
