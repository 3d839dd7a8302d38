//! Tracks in-flight flushes.
//!
//! A *flush group* is a set of jobs submitted together. Two groups may be in flight: one that the disk is
//! running and one queued behind it. This module counts them and decides what may join the queued one.
//! `flush` decides what goes into a new group.
//!
//! A disk that finds both groups queued runs them as one. Appends that join later then get the next fsync, as
//! they would have anyway.

use std::time::Duration;

use types::collections::{SortedMap, SortedSet};
use types::{Instant, SegmentId};

use super::volume_limits::Cost;

const GROUPS_IN_FLIGHT_MAX: usize = 2;

#[derive(Debug, Default)]
pub(super) struct FlushGroup {
    submitted_at: Instant,
    /// The longest that the disk had one of its completed jobs.
    pub(super) took: Duration,
    pub(super) cost: Cost,
    /// Jobs not yet completed.
    jobs: usize,
    /// Replicas whose log files this group appends to.
    files: SortedSet<SegmentId>,
    /// Bytes written to those files.
    bytes: u64,
}

/// In-flight flush groups by id, oldest first.
#[derive(Debug, Default)]
pub(super) struct InflightFlushes {
    groups: SortedMap<u64, FlushGroup>,
    last_id: u64,
    /// When the group with `last_id` began.
    last_begun_at: Instant,
}

impl InflightFlushes {
    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Append bytes in flight to replica log files.
    pub(super) fn bytes(&self) -> u64 {
        self.groups.values().map(|group| group.bytes).sum()
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.groups.len() < GROUPS_IN_FLIGHT_MAX
    }

    /// Allocates an id for a new group, which counts as in flight once it has a job.
    pub(super) fn begin(&mut self, now: Instant) -> u64 {
        self.last_begun_at = now;
        self.last_id += 1;
        self.last_id
    }

    /// Adds a job that later appends cannot join.
    pub(super) fn add_job(&mut self, id: u64, cost: Cost) -> &mut FlushGroup {
        let submitted_at = self.last_begun_at;
        let group =
            self.groups.entry(id).or_insert_with(|| FlushGroup { submitted_at, ..FlushGroup::default() });
        group.jobs += 1;
        group.cost += cost;
        group
    }

    /// Adds a job that writes `bytes` to a replica's log file.
    pub(super) fn add_file_job(&mut self, id: u64, segment: SegmentId, bytes: u64) {
        let group = self.add_job(id, Cost::of_file(bytes));
        group.bytes += bytes;
        group.files.insert(segment);
    }

    /// Returns the queued group and a `dirty` replica whose file it already fsyncs, unless the group has
    /// reached `bytes_max`.
    pub(super) fn joinable(&self, dirty: &SortedSet<SegmentId>, bytes_max: u64) -> Option<(u64, SegmentId)> {
        let is_joinable = |(_, group): &(&u64, &FlushGroup)| !self.has_capacity() && group.bytes < bytes_max;
        let (id, group) = self.groups.last_key_value().filter(is_joinable)?;
        Some((*id, *group.files.intersection(dirty).next()?))
    }

    /// Returns the group if this was its last job. `took` is that of the job's completion.
    pub(super) fn on_job_completed(
        &mut self,
        now: Instant,
        id: u64,
        took: Option<Duration>,
    ) -> Option<FlushGroup> {
        let group = self.groups.get_mut(&id)?;
        group.took = group.took.max(took.unwrap_or(now.since(group.submitted_at)));
        group.jobs -= 1;
        if group.jobs == 0 { self.groups.remove(&id) } else { None }
    }
}
