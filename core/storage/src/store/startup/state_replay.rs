//! Reads the state log before any replica, and reconciles it with the replicas that startup has found.
//!
//! Damage to one file loses nothing. If both lack a record, it may have been any creation, fence or seal that
//! `copy.meta` does not have yet, and startup assumes the worst:
//!
//! - Every unsealed replica is fenced. Failover or repair then seals it, as after any other fence.
//! - A directory that nothing describes is a fenced replica if its log is empty, and otherwise a missing one.
//!
//! The snapshot that repairs the files records both, so a crash cannot separate them from the repair.

use bytes::Bytes;
use types::{Offset, SegmentId};

use super::StartupJob;
use crate::disk::{self, ErrorKind, FileId, Output, Step};
use crate::format::meta::Meta;
use crate::format::state_log::{Contents, EPOCH_MAX, Entry, Health, MetaFile};
use crate::store::replay::JournalContents;
use crate::store::shared_state::JobOwner;
use crate::store::{Action, LogEvent, Status, Store, state_log};

/// Read limit for a state log file, which is enough for over a million unsealed replicas.
const FILE_BYTES_MAX: u64 = 1 << 30;

#[derive(Debug, Default)]
pub(super) struct StateProgress {
    files: Vec<(FileId, Bytes)>,
    /// A handle is not open, or is poisoned.
    has_failed: bool,
    /// Why a file that exists could not be read.
    error: Option<disk::Error>,
    health: Health,
    /// Directories with an empty log, at this base offset, whose entry may have been lost.
    pub(super) undescribed: Vec<(SegmentId, Offset)>,
}

impl Store {
    pub(super) fn open_state_file(&mut self) {
        let file = self.shared.new_file();
        let path = state_log::path(self.startup.state.files.len());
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
            Err(error) if error.kind != ErrorKind::NotFound => {
                progress.error = Some(error);
                Bytes::new()
            }
            Ok(Output::Done | Output::Length(_) | Output::Frames(_) | Output::Entries(_)) | Err(_) => {
                Bytes::new()
            }
        };
        progress.files.push((file, bytes));
        let [(a, a_bytes), (b, b_bytes)] = &mut progress.files[..] else { return self.open_state_file() };
        let files = [*a, *b];
        let file_bytes = a_bytes.len().min(b_bytes.len()) as u64;
        let contents = Contents::read(&[a_bytes, b_bytes].map(std::mem::take));
        progress.health = contents.health;
        // The file may hold state that exists nowhere else, and the next attempt may be able to read it.
        let is_needed = !contents.health.is_complete();
        if let Some(error) = progress.error.take().filter(|_| is_needed) {
            return self.shared.actions.push(Action::StartFailed(error));
        }
        if progress.has_failed {
            self.shared.submit(JobOwner::BestEffort, files.map(Step::Close).into());
        }
        self.shared.state_log.resume(contents, (!progress.has_failed).then_some(files), file_bytes);
        self.shared.state_log.is_complete = !self.may_have_lost_changes();
        self.shared.submit(JobOwner::Startup(StartupJob::Root), vec![Step::SyncDir(None), Step::List(None)]);
    }

    /// Whether a power loss cannot take away what this `copy.meta` says, even if it can take away the file.
    pub(super) fn is_known_durable(&self, meta: &Meta) -> bool {
        let is_covered = match self.shared.state_log.get(meta.segment) {
            Some(Entry { meta: logged, .. }) => {
                logged.is_in_service()
                    && logged.nonce == meta.nonce
                    && meta.epoch <= logged.epoch.min(EPOCH_MAX)
                    && (meta.sealed_at.is_none()
                        || (logged.sealed_at.is_some() && logged.durable_end == meta.durable_end))
            }
            // A replica keeps its entry until its seal is durable.
            None => meta.sealed_at.is_some(),
        };
        is_covered && meta.is_in_service()
    }

    fn may_have_lost_changes(&self) -> bool {
        !self.startup.state.health.is_complete()
    }

    pub(super) fn may_have_lost_entry(&self, segment: SegmentId) -> bool {
        self.may_have_lost_changes() && self.shared.state_log.get(segment).is_none()
    }

    /// Turns undescribed directories into replicas. Journaled frames may belong to an earlier replica of the
    /// segment, so they are kept, but in quarantine.
    pub(super) fn adopt_undescribed(&mut self, journal: &JournalContents) {
        for (segment, base) in std::mem::take(&mut self.startup.state.undescribed) {
            let journaled = journal.segments.get(&segment).and_then(|replays| replays.keys().next().copied());
            self.startup.replay.to_quarantine.extend(journaled.map(|_| segment));
            let meta =
                Meta::new(segment, base, journaled.unwrap_or_else(|| self.shared.new_nonce()), EPOCH_MAX);
            self.shared
                .state_log
                .record(self.shared.now, Entry { meta, written: 0, meta_file: MetaFile::Unwritten });
            self.load_replica(meta, false);
        }
    }

    /// Makes up for lost changes, reports damage to the files, and rewrites them.
    pub(super) fn reconcile_state_log(&mut self) {
        self.adopt_undescribed(&JournalContents::default());
        let must_fence = self.may_have_lost_changes();
        let shared = &mut self.shared;
        for (&segment, replica) in &mut self.replicas {
            if replica.is_sealed() || replica.status() == Status::Deleting {
                continue;
            }
            let mut entry = shared.state_log.get(segment).unwrap_or(Entry::placeholder(segment));
            if must_fence {
                replica.assume_fenced();
                (entry.meta.epoch, entry.meta_file) = (EPOCH_MAX, shared.defer_meta(segment));
            }
            if must_fence || !replica.is_meta_unavailable() {
                shared.state_log.record(shared.now, entry);
            }
        }
        match self.startup.state.health {
            Health::Intact => {}
            // The directory is new, or its first startup was interrupted.
            _ if self.replicas.is_empty() && shared.state_log.entries().is_empty() => {}
            Health::Degraded => shared.log_event(LogEvent::StateLogDegraded),
            Health::Lost | Health::Absent => shared.log_event(LogEvent::StateLogLost),
        }
        shared.state_log.is_complete = true;
        shared.write_state();
    }
}
