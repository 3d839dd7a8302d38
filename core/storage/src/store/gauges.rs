//! Store metrics for operators. No store logic depends on them.

use super::{DamageClass, State, Status, Store, VolumeLoad};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gauges {
    /// Replicas in any state.
    pub replicas: usize,
    /// Replicas that accept appends, as far as is known without opening them.
    pub active: usize,
    /// Replicas on which a write has failed since startup.
    pub stopped: usize,
    /// Replicas that are durably out of service.
    pub quarantined: usize,
    /// Replicas whose `copy.meta` is temporarily or permanently unreadable.
    pub unreadable: usize,
    /// Log files open.
    pub open_files: usize,
    /// Replicas with appends not yet submitted to the disk.
    pub dirty: usize,
    /// Bytes of recently appended batches cached in memory.
    pub tail_cache_bytes: usize,
    /// What the tail cache may hold at present.
    pub tail_cache_limit_bytes: usize,
    /// Bytes of batches buffered because they are not in their log file yet.
    pub buffered_bytes: u64,
    /// Appends not yet acknowledged.
    pub pending_appends: usize,
    /// Requests queued for a busy replica.
    pub queued: usize,
    /// Reads in flight.
    pub reads: usize,
    /// Bytes written to the current journal generation.
    pub journal_bytes: u64,
    /// Replicas with journaled frames not yet written back, counted once per journal file.
    pub journal_replicas: usize,
    /// Whether the journal is ready or can be created on demand.
    pub journal_usable: bool,
    /// Whether the last write to the state log failed.
    pub state_log_failing: bool,
    /// Log files of deleted replicas available for reuse.
    pub recycled_files: usize,
    /// Zero-filled log files available for use.
    pub preallocated_files: usize,
    /// `Some` while appends stall because of the volume, or would without the spacing of flushes.
    pub volume_limit: Option<VolumeLoad>,
}

/// Counters since startup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Appended records that became durable, in the journal or in a log file.
    pub flushed_records: u64,
    /// Bytes of the frames that hold those records.
    pub flushed_bytes: u64,
    pub damaged: DamageCounts,
}

/// Replicas found corrupt, by the [`DamageClass`] of the first finding. A torn tail is not corruption.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DamageCounts {
    pub header: u64,
    pub payload: u64,
    pub order: u64,
    pub truncated: u64,
    pub unsupported: u64,
    pub meta: u64,
}

impl DamageCounts {
    pub(super) fn add(&mut self, class: DamageClass) {
        match class {
            DamageClass::Header => self.header += 1,
            DamageClass::Payload => self.payload += 1,
            DamageClass::Order => self.order += 1,
            DamageClass::Truncated => self.truncated += 1,
            DamageClass::Unsupported => self.unsupported += 1,
            DamageClass::Meta => self.meta += 1,
        }
    }
}

impl Store {
    pub(super) fn sample_gauges(&self) -> Gauges {
        let shared = &self.shared;
        let mut gauges = Gauges {
            replicas: self.replicas.len(),
            open_files: shared.open_files(),
            dirty: shared.dirty.len(),
            tail_cache_bytes: shared.tail_cache.bytes(),
            tail_cache_limit_bytes: shared.config.tail_cache_bytes,
            journal_bytes: shared.journal.bytes(),
            journal_replicas: shared.journal.dependent_count(),
            journal_usable: shared.journal.is_usable(),
            state_log_failing: shared.state_log.is_failing(),
            recycled_files: shared.recycled.len(),
            preallocated_files: shared.prealloc.ready.len(),
            volume_limit: shared.volume.load(),
            ..Gauges::default()
        };
        self.replicas.values().for_each(|replica| {
            gauges.count(replica.status());
            replica.add_to_gauges(&mut gauges);
        });
        gauges
    }
}

impl Gauges {
    pub(super) fn count(&mut self, status: Status) {
        match status {
            Status::Present(extent) => match extent.state {
                State::Active => self.active += 1,
                State::Sealed => {}
                State::Stopped(_) => self.stopped += 1,
                State::Quarantined(_) => self.quarantined += 1,
            },
            Status::MetaPending | Status::Unreadable => self.unreadable += 1,
            Status::Creating | Status::Deleting => {}
        }
    }
}
