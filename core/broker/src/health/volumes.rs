//! Decides whether this node's storage is usable, from its disk jobs and the driver's test writes.

use std::time::Duration;

use storage::disk::JobId;
use types::collections::SortedSet;

use super::speed::SLOW_MS;
use super::{STALL_TICKS, STALL_TIMEOUT, TICK};
use crate::api::action::Action;
use crate::api::event::Volume;

/// On a slow disk, a job may take as long as this many fsyncs, because it completes with its whole batch.
const FSYNCS_PER_JOB_MAX: u32 = 256;

/// The state of both data directories, indexed by [`Volume`].
#[derive(Debug, Default)]
pub(crate) struct Volumes([VolumeState; 2]);

#[derive(Debug, Default)]
struct VolumeState {
    /// What the driver's test writes found.
    reported: Option<String>,
    /// Job ids grow, so the first job is the oldest.
    in_flight: SortedSet<JobId>,
    oldest: Option<JobId>,
    /// Ticks since `oldest` changed. A job's age would mistake a long queue that moves for a hang.
    stalled_ticks: u32,
    /// Those of them that slow fsyncs explain. Withdrawing for these would cost the segments a replica.
    excused_ticks: u32,
    /// How long the driver's test write takes.
    fsync_time: Duration,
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

    pub(super) fn on_timed(&mut self, times: [Duration; 2]) {
        self.0.iter_mut().zip(times).for_each(|(volume, time)| volume.fsync_time = time);
    }

    pub(super) fn tick(&mut self) {
        for volume in &mut self.0 {
            let oldest = volume.in_flight.first().copied();
            let is_stalled = std::mem::replace(&mut volume.oldest, oldest) == oldest && oldest.is_some();
            volume.stalled_ticks = if is_stalled { volume.stalled_ticks.saturating_add(1) } else { 0 };
            if !is_stalled || volume.fsync_time >= STALL_TIMEOUT {
                volume.excused_ticks = 0;
            } else if volume.fsync_time.as_millis() >= SLOW_MS.into()
                && TICK * volume.excused_ticks < volume.fsync_time * FSYNCS_PER_JOB_MAX
            {
                volume.excused_ticks += 1;
            }
        }
    }

    pub(super) fn is_hung(&self, volume: Volume) -> bool {
        let volume = &self.0[volume as usize];
        volume.stalled_ticks >= STALL_TICKS + volume.excused_ticks
    }

    /// What the driver's test writes found wrong with `volume`.
    pub(super) fn reported(&self, volume: Volume) -> Option<&str> {
        self.0[volume as usize].reported.as_deref()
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
    fn slow_fsyncs_extend_the_timeout_unless_they_hang_too() {
        let seconds_until_hung = |fsync_time: fn(Duration) -> Duration| {
            let mut volumes = Volumes::default();
            let mut elapsed = Duration::ZERO;
            volumes.0[0].in_flight.insert(JobId(1));
            while !volumes.is_hung(Volume::Log) {
                volumes.on_timed([fsync_time(elapsed), Duration::ZERO]);
                volumes.tick();
                elapsed += TICK;
            }
            elapsed.as_secs()
        };
        assert_eq!(seconds_until_hung(|_| Duration::from_secs(1)), 266);
        assert_eq!(seconds_until_hung(|elapsed| elapsed), 10);
    }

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
