//! Store configuration.

use std::time::Duration;

use types::limits;

use super::Interval;

/// Limits and tuning for one store. The defaults come from [`types::limits`].
#[derive(Clone, Debug)]
pub struct Config {
    /// Seeds replica nonces. The driver generates it at random for each process.
    pub seed: u64,
    /// Maximum open log files. Beyond it, idle files are closed in LRU order.
    pub open_replicas_max: usize,
    /// Size of the cache of recently appended batches, across all replicas.
    pub tail_cache_bytes: usize,
    /// The part of it that takes every batch. The rest holds only what a reader has yet to read.
    pub tail_cache_recent_bytes: usize,
    /// Requests that may queue for a busy replica.
    pub queue_max: usize,
    /// At this size, a flush accepts no more frames and a flush group accepts no more replicas.
    pub flush_bytes: u64,
    /// Appends may join a queued flush group until it reaches this size, capped at `flush_bytes`. 0 disables
    /// joining.
    pub join_bytes: u64,
    /// Minimum interval between flushes. With `None`, appends wait only for the previous flush.
    pub interval: Option<Interval>,
    /// Flushes are zero-padded to a multiple of this, so that the disk can write whole blocks. At least 1.
    pub block_bytes: u64,
    /// Minimum and maximum bytes zero-filled at a time ahead of a growing log. A short log gets less than the
    /// minimum. `(0, 0)` disables this.
    pub preallocate_bytes: (u64, u64),
    /// Preallocation is skipped once this many bytes are in flight to a file, because it would cost as much
    /// as extending the file.
    pub preallocate_below_bytes: u64,
    /// Bytes freed at a time from the logs of deleted replicas. The chunk grows under heavy append load.
    pub removal_chunk_bytes: u64,
    /// Log files of deleted replicas kept for reuse.
    pub recycled_files_max: usize,
    /// How long an unused recycled file is kept.
    pub recycled_ttl: Duration,
    /// The time within which the records of a deleted replica are gone from all files.
    pub erasure_period: Duration,
    /// Files below this size are not recycled.
    pub recycled_bytes_min: u64,
    /// Target size of the pool of ready log files, counting recycled ones. Once replicas start filling up,
    /// the store zero-fills new files while the disk is idle. 0 disables this.
    pub prealloc_files_max: usize,
    /// Size of a preallocated file: the expected size of a full segment.
    pub prealloc_file_bytes: u64,
    /// Bytes of a preallocated file written per job.
    pub prealloc_chunk_bytes: u64,
    /// Initial size of each of the two journal files. 0 disables the journal.
    pub journal_bytes: u64,
    /// With many busy replicas, the journal files grow to at most this multiple of `journal_bytes`.
    pub journal_growth_max: u64,
    /// The journal is used only when at least this many replicas are waiting for a flush.
    pub journal_replicas_min: usize,
    /// A replica with more than this to write bypasses the journal and gets its own write and fsync, unless the
    /// volume limits the appends.
    pub journal_write_bytes_max: u64,
    /// The period over which the store judges whether the volume limits the appends.
    pub volume_window: Duration,
    /// Minimum size of each of the two state log files.
    pub state_log_bytes_min: u64,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            seed: 0,
            open_replicas_max: limits::OPEN_REPLICAS_DEFAULT,
            tail_cache_bytes: limits::TAIL_CACHE_BYTES_DEFAULT,
            tail_cache_recent_bytes: limits::TAIL_CACHE_BYTES_DEFAULT,
            queue_max: limits::REPLICA_QUEUE_MAX,
            flush_bytes: limits::FLUSH_BYTES,
            join_bytes: limits::FLUSH_BYTES,
            interval: None,
            block_bytes: limits::BLOCK_BYTES,
            preallocate_bytes: limits::PREALLOCATE_BYTES,
            preallocate_below_bytes: limits::PREALLOCATE_BELOW_BYTES,
            removal_chunk_bytes: limits::REMOVAL_CHUNK_BYTES,
            recycled_files_max: limits::RECYCLED_FILES_MAX,
            recycled_ttl: Duration::from_millis(limits::RECYCLED_TTL_MS),
            erasure_period: Duration::from_secs(3600),
            recycled_bytes_min: limits::SEGMENT_BYTES_DEFAULT / 2,
            prealloc_files_max: limits::PREALLOC_FILES_MAX,
            prealloc_file_bytes: limits::SEGMENT_BYTES_DEFAULT,
            prealloc_chunk_bytes: limits::PREALLOC_CHUNK_BYTES,
            journal_bytes: limits::JOURNAL_BYTES,
            journal_growth_max: 1,
            journal_replicas_min: limits::JOURNAL_REPLICAS_MIN,
            journal_write_bytes_max: limits::JOURNAL_WRITE_BYTES_MAX,
            volume_window: Duration::from_secs(1),
            state_log_bytes_min: limits::STATE_LOG_BYTES_MIN,
        }
    }
}
