//! Sends file-system metadata jobs to their own thread, so that appends do not wait while replicas are
//! created, sealed or deleted.
//!
//! A metadata job needs several sequential fsyncs, and such jobs arrive in bursts. The storage thread sees
//! every job in order, runs the appends and offloads the rest. The contract in [`crate::disk`] defines
//! which jobs may be reordered.
//!
//! ```text
//! submitted:  [append a] [create x] [create y] [append b] [append x] [append a]
//! storage:     append a                         append b  ·········· append x, append a
//! metadata:               create x and create y ────────────────────┘
//! ```
//!
//! Invariants:
//! - A metadata job is offloaded only after all earlier jobs are completed or offloaded. Metadata jobs
//!   complete in order.
//! - The storage thread runs a job only if it conflicts with no in-flight metadata job.
//! - A job that may not be reordered waits until all metadata jobs have completed.

use std::collections::VecDeque;

use types::collections::{SortedMap, SortedSet};

use super::Batch;
use crate::disk::{DiskJob, Resource};

/// Divides one queue of jobs between the storage thread and the metadata thread. The driver only appends to
/// that queue, and uses the router on it only between the storage thread's batches.
#[derive(Clone, Debug, Default)]
pub struct Router {
    /// What each in-flight metadata job touches, oldest first.
    in_flight: VecDeque<SortedSet<Resource>>,
    /// The number of in-flight metadata jobs that touch each file or directory.
    ref_counts: SortedMap<Resource, usize>,
    /// The number of leading jobs that the storage thread is already known to be free to run.
    runnable: usize,
}

impl Router {
    /// Takes the leading metadata jobs, which the metadata thread must run in order.
    pub fn offload(&mut self, queued: &mut VecDeque<DiskJob>) -> Vec<DiskJob> {
        let mut count = 0;
        while self.runnable == 0
            && let Some(resources) = queued.get(count).and_then(|job| self.offload_set(job))
        {
            for resource in &resources {
                *self.ref_counts.entry(resource.clone()).or_default() += 1;
            }
            self.in_flight.push_back(resources);
            count += 1;
        }
        queued.drain(..count).collect()
    }

    /// Takes the storage thread's next batch, after [`offload`](Self::offload). Returns `None` if there is no
    /// job, or if the first must wait for a metadata job.
    pub fn next_batch(&mut self, queued: &mut VecDeque<DiskJob>) -> Option<Batch> {
        let is_runnable = |job: &&DiskJob| self.offload_set(job).is_none() && self.allows_bypass(job);
        self.runnable += queued.range(self.runnable..).take_while(is_runnable).count();
        let batch = (self.runnable > 0).then(|| Batch::take(queued, self.runnable))?;
        self.runnable -= batch.job_count();
        Some(batch)
    }

    /// Records that the completion of the oldest metadata job has been delivered.
    pub fn on_metadata_completed(&mut self) {
        for resource in self.in_flight.pop_front().expect("only offloaded jobs complete") {
            match self.ref_counts.get_mut(&resource) {
                Some(count) if *count > 1 => *count -= 1,
                _ => _ = self.ref_counts.remove(&resource),
            }
        }
    }

    fn allows_bypass(&self, job: &DiskJob) -> bool {
        let is_free = |resource| !self.ref_counts.contains_key(&resource);
        self.in_flight.is_empty()
            || job.bypass_set().is_some_and(|resources| resources.into_iter().all(is_free))
    }

    /// What the job touches, if it belongs on the metadata thread.
    fn offload_set(&self, job: &DiskJob) -> Option<SortedSet<Resource>> {
        if job.is_close_only() && self.allows_bypass(job) { None } else { job.metadata_set() }
    }
}
