//! Reads the state log before any replica, and reconciles it with the replicas that startup has found.
//!
//! Damage never fails the startup. A replica without an entry falls back on the checkpoint in `copy.meta`.

use bytes::Bytes;
use types::SegmentId;

use super::StartupJob;
use crate::disk::{self, FileId, Output, Step};
use crate::format::state_log::{Contents, Health};
use crate::store::shared_state::JobOwner;
use crate::store::{LogEvent, Store, state_log};

/// Read limit for a state log file, which is enough for over a million unsealed replicas.
const FILE_BYTES_MAX: u64 = 1 << 30;

#[derive(Debug, Default)]
pub(super) struct StateProgress {
    files: Vec<(FileId, Bytes)>,
    /// A handle is not open, or is poisoned.
    has_failed: bool,
    health: Health,
}

impl Store {
    pub(super) fn open_state_file(&mut self) {
        let (file, path) = (self.shared.new_file(), state_log::path(self.startup.state.files.len()));
        self.shared.submit(JobOwner::Startup(StartupJob::StateFile(file)), vec![Step::Open { file, path }]);
    }

    /// Handles the opening of a file, and then its read.
    pub(super) fn on_state_file_step(&mut self, file: FileId, result: Result<Output, disk::Error>) {
        let progress = &mut self.startup.state;
        progress.has_failed |= result.is_err();
        let bytes = match result {
            Ok(Output::Length(len)) if len > 0 => {
                let len = usize::try_from(len.min(FILE_BYTES_MAX)).expect("bounded above");
                // A snapshot relies on the other file, which a killed process may not have fsynced.
                self.shared.submit(JobOwner::BestEffort, vec![Step::Sync(file)]);
                let read = vec![Step::Read { file, at: 0, len }];
                return self.shared.submit(JobOwner::Startup(StartupJob::StateFile(file)), read);
            }
            Ok(Output::Data(bytes)) => bytes,
            Ok(Output::Done | Output::Length(_) | Output::Entries(_)) | Err(_) => Bytes::new(),
        };
        progress.files.push((file, bytes));
        let [(a, a_bytes), (b, b_bytes)] = &mut progress.files[..] else { return self.open_state_file() };
        let (files, file_bytes) = ([*a, *b], a_bytes.len().min(b_bytes.len()) as u64);
        let contents = Contents::read(&[a_bytes, b_bytes].map(std::mem::take));
        progress.health = contents.health;
        if progress.has_failed {
            self.shared.submit(JobOwner::BestEffort, files.map(Step::Close).into());
        }
        self.shared.state_log.resume(contents, (!progress.has_failed).then_some(files), file_bytes);
        self.shared.submit(JobOwner::Startup(StartupJob::Root), vec![Step::SyncDir(None), Step::List(None)]);
    }

    /// Drops obsolete entries, and reports and repairs damage to the files.
    pub(super) fn reconcile_state_log(&mut self) {
        let shared = &mut self.shared;
        let is_obsolete = |segment: &SegmentId| match self.replicas.get(segment) {
            Some(replica) => replica.is_sealed() && !shared.markers.contains(segment),
            // Release 0.2.0 may have deleted the replica.
            None => shared.config.allows_rollback,
        };
        let obsolete: Vec<_> = shared.state_log.checkpoints().keys().copied().filter(is_obsolete).collect();
        obsolete.iter().for_each(|segment| shared.state_log.forget(shared.now, *segment));
        match self.startup.state.health {
            Health::Intact if obsolete.is_empty() => return,
            Health::Intact | Health::Torn => {}
            Health::Absent if self.replicas.is_empty() || shared.config.allows_rollback => {}
            Health::Degraded => shared.log_event(LogEvent::StateLogDegraded),
            Health::Lost | Health::Absent => shared.log_event(LogEvent::StateLogLost),
        }
        shared.write_state();
    }
}
