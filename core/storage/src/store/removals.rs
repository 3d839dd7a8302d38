//! Throttles the freeing of disk space from deleted logs.
//!
//! Freeing blocks occupies the device for about 0.5 ms per MiB when discards are enabled. A topic deletion or
//! retention sweep would stall all appends until it finished. So only one chunk is in flight at a time:
//! several small logs, or the tail of a large one.
//!
//! - An append waits for at most one chunk.
//! - A chunk is at least twice the in-flight append bytes, so space is freed faster than it is consumed.

use std::collections::VecDeque;

use types::SegmentId;

use super::Store;
use super::shared_state::{JobOwner, SharedState};
use crate::disk::{Name, Path, Step};

/// A log file to be deleted.
#[derive(Debug)]
pub(super) enum Garbage {
    /// The log of a replica whose deletion is waiting for it.
    Replica(SegmentId),
    /// A recycled file that expired without being reused.
    Recycled(Name),
}

/// The queue of log files to delete.
#[derive(Debug, Default)]
pub(super) struct Removals {
    /// Files and their lengths, in deletion order.
    waiting: VecDeque<(Garbage, u64)>,
    /// Bytes being freed by in-flight jobs.
    freeing: u64,
}

/// The part of a log file freed by one job.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReclaimChunk {
    bytes: u64,
    /// The file's length afterwards.
    remaining: u64,
}

impl ReclaimChunk {
    /// Whether this chunk removes the file.
    pub(super) fn is_last(self) -> bool {
        self.remaining == 0
    }
}

impl Removals {
    pub(super) fn add(&mut self, log: Garbage, len: u64) {
        self.waiting.push_back((log, len));
    }

    /// Accounts for a finished job, whether or not it succeeded.
    pub(super) fn on_chunk_completed(&mut self, chunk: ReclaimChunk) {
        self.freeing -= chunk.bytes;
    }

    /// Puts a partly truncated file back at the front of the queue.
    pub(super) fn requeue(&mut self, log: Garbage, chunk: ReclaimChunk) {
        self.waiting.push_front((log, chunk.remaining));
    }
}

impl SharedState {
    /// The next chunk to free, unless enough are already in flight.
    fn next_reclaim(&mut self) -> Option<(Garbage, ReclaimChunk)> {
        let Removals { waiting, freeing } = &mut self.removals;
        let len = waiting.front()?.1;
        let chunk_bytes = self.config.removal_chunk_bytes.max(2 * self.inflight.bytes()).max(1);
        if *freeing > 0 && len > chunk_bytes.saturating_sub(*freeing) {
            return None;
        }
        let bytes = len.min(chunk_bytes);
        *freeing += bytes;
        Some((waiting.pop_front()?.0, ReclaimChunk { bytes, remaining: len - bytes }))
    }

    /// Submits the job that truncates or removes the file.
    pub(super) fn submit_reclaim(&mut self, owner: JobOwner, path: Path, truncation: ReclaimChunk) {
        if truncation.is_last() {
            return self.submit(owner, vec![Step::Remove(path)]);
        }
        // Truncate at a block boundary, or the disk would have to rewrite the partial block.
        let file = self.new_file();
        let len = truncation.remaining - truncation.remaining % self.config.block_bytes;
        self.submit(owner, vec![Step::Open { file, path }, Step::Truncate { file, len }]);
        self.submit(JobOwner::BestEffort, vec![Step::Close(file)]);
    }

    /// Handles a completed chunk of a recycled file. A file that cannot be removed is left for the next
    /// startup.
    pub(super) fn on_recycled_reclaimed(&mut self, name: Name, chunk: ReclaimChunk, has_failed: bool) {
        self.removals.on_chunk_completed(chunk);
        match (chunk.is_last(), has_failed) {
            (true, _) => {}
            (false, false) => self.removals.requeue(Garbage::Recycled(name), chunk),
            (false, true) => self.submit(JobOwner::BestEffort, vec![Step::Remove(self.recycle_path(name))]),
        }
    }
}

impl Store {
    /// Starts as many chunks as the throttle allows.
    pub(super) fn reclaim_space(&mut self) {
        while let Some((log, chunk)) = self.shared.next_reclaim() {
            match log {
                Garbage::Replica(segment) => {
                    self.with_replica(segment, |replica, shared| replica.reclaim_log_chunk(shared, chunk))
                }
                Garbage::Recycled(name) => {
                    let path = self.shared.recycle_path(name.clone());
                    self.shared.submit_reclaim(JobOwner::ReclaimRecycled(name, chunk), path, chunk);
                }
            }
        }
    }
}
