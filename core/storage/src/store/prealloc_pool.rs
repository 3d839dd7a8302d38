//! Preallocates log files and log tails while the disk is otherwise idle.
//!
//! An append that changes its file's length costs about two fsyncs instead of one. So a range that has filled
//! a segment gets a zero-filled, full-size file for the next one, and a growing log is extended with zeros
//! between appends.
//!
//! - The pool stays empty until some replica is expected to fill or is partly full, so a store of small
//!   replicas has no preallocated files.
//! - One chunk is in flight at a time, with its own fsync, which bounds the delay for a flush. While flushes
//!   are running, only one chunk is written per tick.
//! - Only small flushes to a log gain from zeros. The pool does not fill while most bytes come in large flushes or
//!   from the journal, because the device would write them once more for nothing.
//! - A failure is harmless and is retried after a backoff.
//! - Like recycled files, preallocated files are removed at the next startup.

use std::ops::Bound;
use std::time::Duration;

use types::limits::PREALLOC_RETRY_MS;
use types::{Instant, SegmentId};

use super::Store;
use super::removals::Garbage;
use super::shared_state::{JobOwner, SharedState};
use crate::disk::{self, FileId, Name, Output, Path, Step};

/// The pool starts filling once a replica reaches `prealloc_file_bytes / DEMAND_DIVISOR`.
const DEMAND_DIVISOR: u64 = 4;
const PAUSE_AFTER_LARGE_FLUSH: Duration = Duration::from_millis(100);
/// For this long after `ENOSPC`, no files are recycled or added to the pool.
const PAUSE_AFTER_ENOSPC: Duration = Duration::from_secs(600);
/// Growing replicas checked per tick.
const GROWING_PER_TICK: usize = 8;

/// A store's preallocated files.
#[derive(Debug, Default)]
pub(super) struct PreallocPool {
    pub(super) ready: Vec<Name>,
    /// Some replica is expected to fill up, or is filling up.
    in_demand: bool,
    /// By how many bytes the recent flushes that gain nothing from zeros outweigh the others.
    unfilled_lead: u64,
    partial: Option<PartialFile>,
    /// A chunk is in flight.
    pub(super) busy: bool,
    /// Round-robin cursor over the growing replicas.
    last_checked: Option<SegmentId>,
    /// Set after a failure or a large flush.
    paused_until: Option<Instant>,
    /// Time of the last `ENOSPC`.
    full_at: Option<Instant>,
}

/// A deleted replica's log file, available for reuse.
#[derive(Debug)]
pub(super) struct RecycledFile {
    pub(super) name: Name,
    pub(super) len: u64,
    pub(super) since: Instant,
}

#[derive(Debug)]
struct PartialFile {
    name: Name,
    file: FileId,
    /// The file is zero-filled and fsynced up to this position.
    at: u64,
}

/// An in-flight preallocation write.
#[derive(Clone, Copy, Debug)]
pub(super) enum PreallocChunk {
    /// Extends the pool's partial file to this length.
    PoolFile(u64),
    /// Extends a replica's log, open under this handle, to this length.
    LogTail(SegmentId, FileId, u64),
}

impl SharedState {
    /// Takes a file for a replica that is expected to fill up, preferring a recycled file to a preallocated
    /// one.
    pub(super) fn take_file(&mut self, segment: SegmentId) -> Option<Name> {
        self.prealloc.in_demand = true;
        let Some(file) = self.recycled.pop_back() else { return self.prealloc.ready.pop() };
        self.schedule_tail_cut(segment);
        Some(file.name)
    }

    /// Deletes all recycled and preallocated files after `ENOSPC`.
    pub(super) fn on_disk_full(&mut self) {
        self.prealloc.full_at = Some(self.now);
        let recycled = std::mem::take(&mut self.recycled).into_iter().map(|file| file.name);
        for name in recycled.chain(std::mem::take(&mut self.prealloc.ready)) {
            self.submit(JobOwner::BestEffort, vec![Step::Remove(self.recycle_path(name))]);
        }
    }

    /// Deletes recycled files past their TTL, but keeps as many as the pool would otherwise preallocate
    /// until their records must be erased.
    pub(super) fn expire_recycled(&mut self) {
        let is_old = |file: &&RecycledFile| self.now.since(file.since) >= self.config.recycled_ttl;
        let surplus = self.recycled.len().saturating_sub(self.config.prealloc_files_max);
        let unused = self.recycled.iter().take(surplus).take_while(is_old).count();
        let to_erase =
            self.recycled.partition_point(|file| self.now.since(file.since) >= self.erasure_delay());
        for RecycledFile { name, len, .. } in self.recycled.drain(..unused.max(to_erase)) {
            self.removals.add(Garbage::Recycled(name), len);
        }
    }

    pub(super) fn is_low_on_space(&self) -> bool {
        self.prealloc.full_at.is_some_and(|at| self.now.since(at) < PAUSE_AFTER_ENOSPC)
    }

    /// Pauses preallocation if the `bytes` in flight to a log file amount to a large flush.
    pub(super) fn on_flush_submitted(&mut self, bytes: u64) {
        if bytes >= self.config.preallocate_below_bytes {
            self.prealloc.paused_until =
                self.prealloc.paused_until.max(Some(self.now.plus(PAUSE_AFTER_LARGE_FLUSH)));
        }
    }

    /// The lead is bounded, so that the pool follows a change of the load within a part of a segment.
    pub(super) fn count_flush_for_pool(&mut self, bytes: u64, wants_zeros: bool) {
        let lead = &mut self.prealloc.unfilled_lead;
        let lead_max = self.config.prealloc_file_bytes / DEMAND_DIVISOR;
        *lead = if wants_zeros { lead.saturating_sub(bytes) } else { (*lead + bytes).min(lead_max) };
    }

    /// Enables the pool once a log of `bytes` suggests that segments will fill up.
    pub(super) fn on_log_grown(&mut self, bytes: u64) {
        let threshold = self.config.prealloc_file_bytes / DEMAND_DIVISOR;
        self.prealloc.in_demand |= threshold > 0 && bytes >= threshold;
    }
}

impl Store {
    /// Writes the next chunk, if one is needed and the disk is not busy.
    pub(super) fn preallocate(&mut self, is_tick: bool) {
        let now = self.shared.now;
        let busy = self.shared.is_flushing();
        let pool = &self.shared.prealloc;
        let paused = pool.paused_until.is_some_and(|until| now < until);
        if pool.busy || paused || (busy && !is_tick) {
            return;
        }
        let grown = is_tick && !busy && self.extend_log_tail();
        if !grown {
            self.extend_pool_file();
        }
    }

    /// Zero-extends a log that is about to outgrow its allocated blocks. Returns `false` if there is none.
    fn extend_log_tail(&mut self) -> bool {
        let after = self.shared.prealloc.last_checked.map_or(Bound::Unbounded, Bound::Excluded);
        let growing = self.shared.needs_checkpoint.range((after, Bound::Unbounded)).take(GROWING_PER_TICK);
        let growing: Vec<SegmentId> = growing.map(|(segment, _)| *segment).collect();
        // Wrap around after the last replica.
        self.shared.prealloc.last_checked =
            growing.last().copied().filter(|_| growing.len() == GROWING_PER_TICK);
        for segment in growing {
            let Some(replica) = self.replicas.get_mut(&segment) else { continue };
            if let Some((file, at, len)) = replica.next_prealloc(&mut self.shared) {
                let chunk = PreallocChunk::LogTail(segment, file, at + len);
                self.submit_prealloc(chunk, vec![Step::Zero { file, at, len }, Step::Sync(file)]);
                return true;
            }
        }
        false
    }

    fn extend_pool_file(&mut self) {
        let shared = &mut self.shared;
        let kept = shared.recycled.len() + shared.prealloc.ready.len();
        if !shared.prealloc.in_demand
            || shared.prealloc.unfilled_lead > shared.config.prealloc_file_bytes / DEMAND_DIVISOR / 2
            || shared.is_low_on_space()
            || kept >= shared.config.prealloc_files_max
            || shared.config.prealloc_file_bytes == 0
        {
            return;
        }
        let mut steps = Vec::with_capacity(4);
        if shared.prealloc.partial.is_none() {
            let dir = shared.recycle_dir();
            let name = shared.new_recycled_name();
            let file = shared.new_file();
            shared.submit(JobOwner::BestEffort, vec![Step::CreateDir(dir.clone()), Step::SyncDir(None)]);
            steps.push(Step::Create { file, path: Path { dir: Some(dir), name: name.clone() } });
            shared.prealloc.partial = Some(PartialFile { name, file, at: 0 });
        }
        let Some(PartialFile { file, at, .. }) = shared.prealloc.partial else { return };
        let len = shared.config.prealloc_chunk_bytes.clamp(1, shared.config.prealloc_file_bytes - at);
        let end = at + len;
        steps.extend([Step::Zero { file, at, len }, Step::Sync(file)]);
        if end == shared.config.prealloc_file_bytes {
            steps.extend([Step::Close(file), Step::SyncDir(Some(shared.recycle_dir()))]);
        }
        self.submit_prealloc(PreallocChunk::PoolFile(end), steps);
    }

    fn submit_prealloc(&mut self, chunk: PreallocChunk, steps: Vec<Step>) {
        self.shared.prealloc.busy = true;
        self.shared.submit(JobOwner::Preallocate(chunk), steps);
    }

    pub(super) fn on_prealloc_completed(
        &mut self,
        chunk: PreallocChunk,
        result: Result<Output, disk::Error>,
    ) {
        let failed = result.is_err();
        self.shared.prealloc.busy = false;
        if failed {
            self.shared.prealloc.paused_until =
                Some(self.shared.now.plus(Duration::from_millis(PREALLOC_RETRY_MS)));
        }
        match chunk {
            PreallocChunk::PoolFile(end) => self.on_pool_file_extended(end, failed),
            PreallocChunk::LogTail(segment, file, end) => {
                self.with_replica(segment, |replica, shared| {
                    replica.on_tail_preallocated(shared, file, end, failed)
                });
            }
        }
        self.preallocate(false);
    }

    fn on_pool_file_extended(&mut self, end: u64, failed: bool) {
        let shared = &mut self.shared;
        let Some(mut partial) = shared.prealloc.partial.take() else { return };
        if failed {
            let path = shared.recycle_path(partial.name);
            shared.submit(JobOwner::BestEffort, vec![Step::Close(partial.file)]);
            shared.submit(JobOwner::BestEffort, vec![Step::Remove(path)]);
        } else if end == shared.config.prealloc_file_bytes {
            shared.prealloc.ready.push(partial.name);
        } else {
            partial.at = end;
            shared.prealloc.partial = Some(partial);
        }
    }
}
