//! The log directory, without which a member of a cluster can still vote.

use storage::disk::DiskJob;

use crate::disk::health::VolumeHealth;
use crate::disk::{RealDisk, Snapshot};

/// Where the jobs of the log volume go.
#[derive(Debug)]
pub(crate) enum LogDisk {
    Open(RealDisk),
    /// It had failed or hung at startup. No job ever completes, so the node stays in its recovery.
    Unusable(VolumeHealth),
}

impl LogDisk {
    pub(crate) fn is_open(&self) -> bool {
        matches!(self, Self::Open(_))
    }

    pub(crate) fn health(&self) -> VolumeHealth {
        match self {
            Self::Open(disk) => disk.health(),
            Self::Unusable(health) => health.clone(),
        }
    }

    pub(crate) fn counters(&self) -> Snapshot {
        match self {
            Self::Open(disk) => disk.counters(),
            Self::Unusable(_) => Snapshot::default(),
        }
    }

    pub(super) fn submit_all(&self, jobs: impl IntoIterator<Item = DiskJob>) {
        if let Self::Open(disk) = self {
            disk.submit_all(jobs);
        }
    }
}
