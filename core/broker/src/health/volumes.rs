//! Decides whether this node's storage is usable, from its disk jobs and the driver's test writes.

use std::collections::BTreeSet;

use storage::disk::JobId;

use super::{STALL_TICKS, STALL_TIMEOUT};
use crate::api::action::Action;
use crate::api::event::Volume;

/// The state of both data directories, indexed by [`Volume`].
#[derive(Debug, Default)]
pub(crate) struct Volumes([VolumeState; 2]);

#[derive(Debug, Default)]
struct VolumeState {
    /// What the driver's test writes found.
    reported: Option<String>,
    /// Job ids grow, so the first job is the oldest.
    in_flight: BTreeSet<JobId>,
    oldest: Option<JobId>,
    /// Ticks since `oldest` changed. A job's age would mistake a long queue that moves for a hang.
    stalled_ticks: u32,
}

impl Volumes {
    /// Tracks the disk jobs among `actions`.
    pub(crate) fn on_actions(&mut self, actions: &[Action]) {
        for action in actions {
            if let Action::Disk(volume, job) = action {
                self.0[*volume as usize].in_flight.insert(job.id);
            }
        }
    }

    pub(crate) fn on_completed(&mut self, volume: Volume, job: JobId) {
        self.0[volume as usize].in_flight.remove(&job);
    }

    pub(crate) fn on_tested(&mut self, volume: Volume, problem: Option<String>) {
        self.0[volume as usize].reported = problem;
    }

    pub(super) fn tick(&mut self) {
        for volume in &mut self.0 {
            let oldest = volume.in_flight.first().copied();
            let is_stalled = std::mem::replace(&mut volume.oldest, oldest) == oldest && oldest.is_some();
            volume.stalled_ticks = if is_stalled { volume.stalled_ticks.saturating_add(1) } else { 0 };
        }
    }

    pub(super) fn is_hung(&self, volume: Volume) -> bool {
        self.0[volume as usize].stalled_ticks >= STALL_TICKS
    }

    /// Describes what is wrong with `volume`, whose path is `directory`.
    pub(super) fn fault(&self, volume: Volume, directory: &str) -> Option<String> {
        let seconds = STALL_TIMEOUT.as_secs();
        let hung = || {
            format!(
                "data directory {directory} is unusable (hung): an I/O request is stuck for over {seconds} s"
            )
        };
        self.0[volume as usize].reported.clone().or_else(|| self.is_hung(volume).then(hung))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_queue_is_not_a_hang_but_one_stuck_job_is() {
        let mut volumes = Volumes::default();
        volumes.0[0].in_flight = (0..10).map(JobId).collect();
        let mut hangs_after = |job| {
            volumes.on_completed(Volume::Log, JobId(job));
            (0..STALL_TICKS).for_each(|_| volumes.tick());
            volumes.is_hung(Volume::Log)
        };
        assert_eq!([0, 1, 2, 4, 5, 3].map(&mut hangs_after), [false, false, false, true, true, false]);
    }
}
