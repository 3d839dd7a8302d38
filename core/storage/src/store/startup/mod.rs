//! Store startup: discovers the replicas in the data directory.
//!
//! Startup reads one small file per replica, and logs are opened on first use. A killed process may have
//! left that file only in the page cache, so its directory is fsynced unless the state log vouches for it. The
//! journal is replayed before any request is served ([`journal_replay`]).
//!
//! A directory that nothing describes is either left from an interrupted creation and removed
//! ([`leftovers`]), or foreign, in which case it is reported and left untouched. An invalid `copy.meta` means
//! that the replica is corrupt, unless one flipped bit explains it. A failed read is retried later.
//!
//! There may be thousands of replicas, so the number of in-flight jobs is bounded.

mod journal_replay;
mod leftovers;
mod state_replay;

use std::collections::VecDeque;

use types::SegmentId;

use self::journal_replay::ReplayProgress;
use self::leftovers::Leftover;
use self::state_replay::StateProgress;
use super::journal::{Journal, State};
use super::replica::{Replica, read_meta};
use super::shared_state::JobOwner;
use super::{Action, LogEvent, Store};
use crate::disk::{self, Entry, ErrorKind, FileId, Output, Step};
use crate::format::meta::Meta;
use crate::segment::layout;

/// Replicas processed concurrently.
const PARALLEL: usize = 64;
/// Maximum number of foreign directories reported.
const FOREIGN_MAX: usize = 100;

#[derive(Debug)]
pub(super) enum StartupJob {
    /// A state log file is being opened or read.
    StateFile(FileId),
    /// The data directory is being listed.
    Root,
    /// The recycled files are being listed.
    Recycled,
    /// A `copy.meta` is being read.
    Meta { segment: SegmentId, file: FileId, syncs_dir: bool },
    /// A directory without a `copy.meta` is being inspected.
    Leftover(SegmentId, Leftover),
    /// A journal file is being opened.
    JournalOpen(usize),
    /// A journal file is being read.
    JournalRead(usize),
    /// A replica is being quarantined because the journal lost frames of unknown replicas.
    Quarantine,
    /// The journal's headers are being erased.
    JournalReset,
}

/// Startup progress.
#[derive(Debug, Default)]
pub(super) struct Startup {
    pub(super) done: bool,
    /// Only the write of the state log remains.
    is_reconciled: bool,
    waiting: VecDeque<SegmentId>,
    in_flight: usize,
    foreign: Vec<String>,
    /// Number of directories removed that interrupted creations had left.
    leftovers_removed: usize,
    has_journal: bool,
    replay: ReplayProgress,
    state: StateProgress,
}

impl Store {
    pub(super) fn begin_startup(&mut self) {
        self.open_state_file();
    }

    pub(super) fn on_startup_job(&mut self, job: StartupJob, result: Result<Output, disk::Error>) {
        match (job, result) {
            (StartupJob::StateFile(file), result) => return self.on_state_file_step(file, result),
            (StartupJob::Root, Ok(output)) => self.on_root_listed(entries(output)),
            (StartupJob::Root, Err(error)) => return self.shared.actions.push(Action::StartFailed(error)),
            (StartupJob::Recycled, result) => {
                self.startup.in_flight -= 1;
                self.remove_recycled(result.map(entries).unwrap_or_default());
            }
            (StartupJob::Meta { segment, file, syncs_dir }, result) => {
                self.startup.in_flight -= 1;
                self.shared.submit(JobOwner::BestEffort, vec![Step::Close(file)]);
                self.on_meta_read(segment, syncs_dir, result);
            }
            (StartupJob::Leftover(segment, leftover), result) => {
                self.startup.in_flight -= 1;
                self.on_leftover_step(segment, leftover, result);
            }
            (StartupJob::JournalOpen(file_index), result) => {
                return self.on_journal_opened(file_index, result);
            }
            (StartupJob::JournalRead(file_index), result) => return self.on_journal_read(file_index, result),
            (StartupJob::Quarantine, result) => return self.on_startup_quarantine(&result),
            (StartupJob::JournalReset, result) => return self.on_journal_reset(&result),
        }
        self.continue_startup();
    }

    fn on_root_listed(&mut self, entries: Vec<Entry>) {
        let recycle = self.shared.recycle_dir();
        for entry in entries.into_iter().filter(|entry| entry.is_dir) {
            match layout::parse_dir(&entry.name) {
                Some(segment) => self.startup.waiting.push_back(segment),
                None if entry.name == recycle.as_str() => {
                    self.startup.in_flight += 1;
                    let list = vec![Step::List(Some(recycle.clone()))];
                    self.shared.submit(JobOwner::Startup(StartupJob::Recycled), list);
                }
                None if entry.name == Journal::dir().as_str() => self.startup.has_journal = true,
                None => self.report_foreign(entry.name),
            }
        }
    }

    fn continue_startup(&mut self) {
        while self.startup.in_flight < PARALLEL {
            let Some(segment) = self.startup.waiting.pop_front() else { break };
            self.read_meta(segment, !self.shared.state_log.is_complete);
        }
        if self.startup.in_flight == 0 && self.startup.waiting.is_empty() && !self.startup.done {
            if std::mem::take(&mut self.startup.has_journal) {
                return self.open_journal();
            }
            self.finish_startup();
        }
    }

    fn read_meta(&mut self, segment: SegmentId, syncs_dir: bool) {
        self.startup.in_flight += 1;
        let file = self.shared.new_file();
        let owner = JobOwner::Startup(StartupJob::Meta { segment, file, syncs_dir });
        self.shared.submit(owner, read_meta(segment, file, syncs_dir));
    }

    fn finish_startup(&mut self) {
        let ReplayProgress { files, keep_journal, sequence, .. } = std::mem::take(&mut self.startup.replay);
        self.shared.journal.resume_after(sequence);
        if keep_journal || !self.shared.journal.is_usable() {
            self.shared.journal.set_unusable(files);
        } else if let ([Some(a), Some(b)], State::Absent) = (files, self.shared.journal.state) {
            self.shared.journal.set_ready([a, b]);
        }
        self.reconcile_state_log();
        self.startup.is_reconciled = true;
    }

    /// Ends the startup once the state log has been written, because replies rely on both of its files.
    pub(super) fn announce_startup(&mut self) {
        if self.startup.done || !self.startup.is_reconciled || !self.shared.state_log.is_idle() {
            return;
        }
        self.startup.done = true;
        self.shared.starting = false;
        self.schedule_erasure_after_startup();
        if self.startup.leftovers_removed > 0 {
            self.shared.log_event(LogEvent::LeftoversRemoved { directories: self.startup.leftovers_removed });
        }
        let foreign = std::mem::take(&mut self.startup.foreign);
        self.shared.actions.push(Action::Started { replicas: self.replicas.len(), foreign });
    }

    fn on_meta_read(&mut self, segment: SegmentId, is_synced: bool, result: Result<Output, disk::Error>) {
        let data = match result {
            Ok(Output::Data(data)) => data,
            Ok(Output::Done | Output::Length(_) | Output::Frames(_) | Output::Entries(_)) => {
                Default::default()
            }
            Err(error) if error.kind == ErrorKind::NotFound => {
                return match self.shared.state_log.get(segment).and_then(|entry| entry.unwritten_meta()) {
                    Some(meta) => self.load_replica(meta, false),
                    None => self.inspect_leftover(segment),
                };
            }
            Err(error) => {
                self.shared.log_event(LogEvent::MetaUnreadable { segment, detail: error.to_string() });
                self.shared.meta_retries.push_back(segment);
                self.replicas.insert(segment, Replica::with_pending_meta(segment));
                return;
            }
        };
        match Meta::decode_correcting(&data) {
            Ok((meta, _)) if meta.segment != segment => self.report_foreign(segment.to_string()),
            Ok((meta, _)) if !is_synced && !self.is_known_durable(&meta) => self.read_meta(segment, true),
            Ok((meta, is_corrected)) => self.load_replica(meta, is_corrected),
            Err(error) => {
                self.shared.log_event(LogEvent::MetaUnreadable { segment, detail: error.to_string() });
                self.shared.totals.damaged.meta += 1;
                self.replicas.insert(segment, Replica::unreadable(segment));
            }
        }
    }

    fn load_replica(&mut self, meta: Meta, is_corrected: bool) {
        // Continue journal generations from the highest that any replica has recorded, even if the journal
        // files are lost. Otherwise a future loss could appear to predate a replica.
        self.startup.replay.sequence = self.startup.replay.sequence.max(meta.first_journal_sequence);
        let mut replica = Replica::new(meta);
        replica.load_meta(&mut self.shared, meta, is_corrected);
        self.replicas.insert(meta.segment, replica);
    }

    fn report_foreign(&mut self, name: String) {
        if self.startup.foreign.len() < FOREIGN_MAX {
            self.startup.foreign.push(name);
        }
    }
}

fn entries(output: Output) -> Vec<Entry> {
    match output {
        Output::Entries(entries) => entries,
        Output::Done | Output::Length(_) | Output::Data(_) | Output::Frames(_) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Config;
    use crate::store::SegmentStore;

    #[test]
    fn store_that_cannot_list_its_directory_does_not_start() {
        let mut store = Store::new(Config::default());
        let mut actions = Vec::new();
        store.start(&mut actions);
        while let Some(Action::Disk(job)) = actions.first().cloned() {
            actions.remove(0);
            let result = Err(disk::Error { kind: ErrorKind::NotFound, step: 1, detail: String::new() });
            store.complete(types::Instant(0), disk::Completion::new(job.id, result), &mut actions);
        }
        assert!(matches!(actions[..], [Action::StartFailed(_)]), "{actions:?}");
    }
}
