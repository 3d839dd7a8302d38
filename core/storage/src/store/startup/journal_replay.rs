//! Replays the journal into replica logs at startup, in these steps:
//!
//! - Both files are read in full, and their contents ([`JournalContents`]) are distributed to the replicas.
//! - If frames of unknown replicas were lost, every replica that may be affected is durably quarantined.
//! - Replicas with journaled frames are recovered, which writes the frames back or records them as torn.
//! - If all of that succeeds, the journal is reset. Otherwise it is disabled and kept for the next startup.

use std::collections::VecDeque;

use bytes::Bytes;
use types::SegmentId;
use types::collections::SortedSet;

use super::{PARALLEL, StartupJob};
use crate::disk::{self, ErrorKind, FileId, Output, Step};
use crate::store::journal::Journal;
use crate::store::replay::JournalContents;
use crate::store::replica::Replica;
use crate::store::shared_state::JobOwner;
use crate::store::{Action, Store};

/// Read limit for a journal file. The store never creates a larger one.
const FILE_BYTES_MAX: u64 = 256 * 1024 * 1024;

#[derive(Debug, Default)]
pub(super) struct ReplayProgress {
    pub(super) files: [Option<FileId>; 2],
    bytes: [Bytes; 2],
    /// The journal has been parsed and is being applied.
    in_progress: bool,
    pub(super) to_quarantine: VecDeque<SegmentId>,
    /// Replicas waiting for replay.
    waiting: VecDeque<SegmentId>,
    /// Replicas whose replay is in progress.
    recovering: SortedSet<SegmentId>,
    /// The highest generation that any journal file or replica refers to.
    pub(super) sequence: u64,
    /// The replay or the reset was incomplete, so the journal must not be written.
    pub(super) keep_journal: bool,
}

impl Store {
    pub(super) fn open_journal(&mut self) {
        for file_index in 0..2 {
            self.startup.in_flight += 1;
            let file = self.shared.new_file();
            self.startup.replay.files[file_index] = Some(file);
            let open = vec![
                Step::SyncDir(Some(Journal::dir())),
                Step::Open { file, path: Journal::path(file_index) },
            ];
            self.shared.submit(JobOwner::Startup(StartupJob::JournalOpen(file_index)), open);
        }
    }

    pub(super) fn on_journal_opened(&mut self, file_index: usize, result: Result<Output, disk::Error>) {
        let len = match result {
            Ok(Output::Length(len)) => len.min(FILE_BYTES_MAX),
            Ok(Output::Done | Output::Data(_) | Output::Frames(_) | Output::Entries(_)) => 0,
            Err(error) if error.kind == ErrorKind::NotFound => {
                // The file was never created, so it was never used.
                self.startup.replay.files[file_index] = None;
                0
            }
            // The file may hold data that exists nowhere else, so fail startup instead of skipping it.
            Err(error) => return self.shared.actions.push(Action::StartFailed(error)),
        };
        let Some(file) = self.startup.replay.files[file_index].filter(|_| len > 0) else {
            return self.on_journal_file_loaded();
        };
        self.shared.journal.on_found(file_index, len);
        let len = usize::try_from(len).expect("bounded above");
        self.shared.submit(
            JobOwner::Startup(StartupJob::JournalRead(file_index)),
            vec![Step::Read { file, at: 0, len }],
        );
    }

    pub(super) fn on_journal_read(&mut self, file_index: usize, result: Result<Output, disk::Error>) {
        match result {
            Ok(Output::Data(data)) => self.startup.replay.bytes[file_index] = data,
            Ok(Output::Done | Output::Length(_) | Output::Frames(_) | Output::Entries(_)) => {}
            Err(error) => return self.shared.actions.push(Action::StartFailed(error)),
        }
        self.on_journal_file_loaded();
    }

    fn on_journal_file_loaded(&mut self) {
        self.startup.in_flight -= 1;
        if self.startup.in_flight == 0 {
            self.replay_journal();
        }
    }

    /// Parses the journal and hands each replica its frames.
    fn replay_journal(&mut self) {
        let files = std::mem::take(&mut self.startup.replay.bytes);
        let mut contents = JournalContents::read(files, self.shared.state_log.entries());
        self.adopt_undescribed(&contents);
        for (&(segment, nonce), &end) in &contents.torn {
            contents.segments.entry(segment).or_default().entry(nonce).or_default().torn_end = end;
        }
        let progress = &mut self.startup.replay;
        progress.sequence = progress.sequence.max(contents.sequence);
        progress.in_progress = true;
        if let Some(sequence) = contents.unknown_loss {
            for (segment, replica) in &mut self.replicas {
                if replica.is_meta_pending() {
                    replica.defer_journal_loss(sequence);
                    self.shared.journal.unreplayed.insert(*segment);
                } else if replica.may_have_lost_frames(sequence) {
                    progress.to_quarantine.push_back(*segment);
                }
            }
        }
        for (segment, replays) in contents.segments {
            let Some(replica) = self.replicas.get_mut(&segment) else { continue };
            // This replica's frames cannot be replayed now and may exist only in the journal.
            if replica.is_meta_unavailable() {
                self.shared.journal.unreplayed.insert(segment);
            }
            if replica.is_meta_pending() {
                replica.defer_replay(replays);
            } else if replica.set_replay(&replays) {
                progress.waiting.push_back(segment);
            }
        }
        self.continue_replay();
    }

    /// Starts more quarantines and replays, up to the concurrency limit.
    fn continue_replay(&mut self) {
        while self.shared.pending_quarantines + self.startup.replay.recovering.len() < PARALLEL {
            // Quarantine first, so that recovery treats those logs as read-only.
            if let Some(segment) = self.startup.replay.to_quarantine.pop_front() {
                if let Some(replica) = self.replicas.get_mut(&segment) {
                    replica.quarantine_for_journal_loss(&mut self.shared);
                }
            } else if let Some(segment) = self.startup.replay.waiting.pop_front() {
                if let Some(replica) = self.replicas.get_mut(&segment) {
                    replica.start_replay(&mut self.shared);
                    self.startup.replay.recovering.insert(segment);
                }
            } else {
                break;
            }
        }
        let ReplayProgress { in_progress, to_quarantine, waiting, recovering, .. } = &self.startup.replay;
        let busy =
            self.startup.in_flight > 0 || self.shared.pending_quarantines > 0 || !recovering.is_empty();
        if *in_progress && !busy && to_quarantine.is_empty() && waiting.is_empty() {
            self.startup.replay.in_progress = false;
            self.reset_journal();
        }
    }

    pub(super) fn on_startup_quarantine(&mut self, result: &Result<Output, disk::Error>) {
        self.shared.pending_quarantines -= 1;
        // If the quarantine was not persisted, the next startup needs the journal to detect the loss again.
        self.shared.journal.is_evidence |= result.is_err();
        self.continue_replay();
    }

    /// Checks whether a replica's replay has finished, after one of its jobs completes.
    pub(in crate::store) fn on_replay_step(&mut self, segment: SegmentId) {
        let idle = self.replicas.get(&segment).is_none_or(Replica::is_idle);
        let has_finished = idle && self.startup.replay.recovering.remove(&segment);
        if has_finished && self.replicas.get(&segment).is_some_and(|replica| !replica.is_open()) {
            self.shared.journal.unreplayed.insert(segment);
        }
        self.continue_replay();
    }

    fn reset_journal(&mut self) {
        if self.shared.journal.is_evidence || !self.shared.journal.unreplayed.is_empty() {
            self.startup.replay.keep_journal = true;
            return self.finish_startup();
        }
        let mut steps = Vec::new();
        for file in self.startup.replay.files.iter().flatten().copied() {
            steps.extend(Journal::erase_headers(file));
        }
        if self.startup.replay.files.contains(&None) {
            // One file was never created, so neither was used. Both are recreated on demand.
            self.startup.replay.files = [None; 2];
            self.shared.submit(JobOwner::BestEffort, vec![Step::Remove(Journal::path(0))]);
            self.shared.submit(JobOwner::BestEffort, vec![Step::Remove(Journal::path(1))]);
            steps = vec![Step::SyncDir(Some(Journal::dir()))];
        }
        self.shared.submit(JobOwner::Startup(StartupJob::JournalReset), steps);
    }

    pub(super) fn on_journal_reset(&mut self, result: &Result<Output, disk::Error>) {
        self.startup.replay.keep_journal |= result.is_err();
        self.finish_startup();
    }
}
