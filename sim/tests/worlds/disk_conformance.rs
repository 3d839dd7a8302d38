//! Runs the `Disk` conformance suite on the simulated disk, reopening it after a kill and after a power loss.

use malachi_sim::disk::{Faults, SimDisk};

mod process_kill {
    use super::{Faults, SimDisk};

    storage::disk_conformance!(SimDisk::new(1, Faults::none()), |mut disk: SimDisk| {
        disk.kill();
        disk
    });
}

mod power_loss {
    use super::{Faults, SimDisk};

    storage::disk_conformance!(SimDisk::new(2, Faults::none()), |mut disk: SimDisk| {
        disk.crash();
        disk
    });
}

/// Schedules differ from seed to seed; the contract holds in all of them.
mod many_schedules {

    use malachi_sim::disk::{Faults, SimDisk};
    use storage::disk::conformance::{
        Fixture, failure_in_group_commit_is_isolated, jobs_complete_in_order, later_writes_win,
        only_metadata_jobs_are_bypassed, reads_run_concurrently_with_writes, shared_syncs_over_several_files,
    };
    use storage::disk::{Disk, DiskJob, FileId, JobId, Step};
    use types::collections::SortedSet;

    fn over_seeds(case: fn(&mut Fixture<SimDisk>)) {
        for seed in 0..50 {
            case(&mut Fixture::new(SimDisk::new(seed, Faults::none()), |disk| disk));
        }
    }

    #[test]
    fn ordered_jobs() {
        over_seeds(jobs_complete_in_order);
        over_seeds(later_writes_win);
    }

    #[test]
    fn metadata_jobs() {
        over_seeds(only_metadata_jobs_are_bypassed);
    }

    /// Otherwise no simulation would exercise bypassing.
    #[test]
    fn some_schedule_bypasses_a_metadata_job() {
        let first_completed = |seed| {
            let mut disk = SimDisk::new(seed, Faults::none());
            disk.submit(DiskJob { id: JobId(0), steps: vec![Step::SyncDir(None)] });
            disk.submit(DiskJob { id: JobId(1), steps: vec![Step::Sync(FileId(1))] });
            disk.wait().map(|completion| completion.job.0)
        };
        assert_eq!((0..50).filter_map(first_completed).collect::<SortedSet<_>>(), [0, 1].into());
    }

    #[test]
    fn shared_syncs() {
        over_seeds(failure_in_group_commit_is_isolated);
        over_seeds(shared_syncs_over_several_files);
    }

    #[test]
    fn concurrent_readers() {
        over_seeds(reads_run_concurrently_with_writes);
    }
}
