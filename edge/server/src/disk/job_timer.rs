//! Measures how long the disk has each job that writes.
//!
//! The core thread cannot do that: it submits at the end of an event batch, and sees the completion only when it is
//! free again.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use storage::disk::{DiskJob, JobId};

/// Holds one entry for each job that has been submitted and has not completed.
#[derive(Debug, Default)]
pub(super) struct JobTimer {
    submitted_at: Mutex<HashMap<JobId, Instant>>,
}

impl JobTimer {
    pub(super) fn start(&self, jobs: &[DiskJob]) {
        let now = Instant::now();
        self.lock().extend(jobs.iter().map(|job| (job.id, now)));
    }

    /// `None` if the job was not started here.
    pub(super) fn stop(&self, job: JobId) -> Option<Duration> {
        self.lock().remove(&job).map(|submitted_at| submitted_at.elapsed())
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<JobId, Instant>> {
        self.submitted_at.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
