//! Cleans up after previous processes: recycled files, and directories of partly created or deleted replicas.
//!
//! A log has no content until `copy.meta` or the state log describes it, and deletion removes those only after
//! the log is durably gone. A crash during either leaves at most `copy.meta.tmp`, an index or an empty log.
//!
//! Such a directory holds no acknowledged data and is safe to remove. A directory with any other content is
//! foreign. Neither is certain if the state log is lost: see `state_replay`.

use types::SegmentId;

use super::StartupJob;
use crate::disk::{self, Dir, Entry, FileId, Name, Output, Path, Step};
use crate::format::state_log;
use crate::segment::layout;
use crate::store::Store;
use crate::store::shared_state::JobOwner;

/// The stage of inspecting a directory that has no `copy.meta`.
#[derive(Debug)]
pub(in crate::store) enum Leftover {
    /// Listing the directory.
    List,
    /// Opening the log to check that it is empty. Holds its name, the other file names and its handle.
    Log(Name, Vec<Name>, FileId),
    /// Removing the directory.
    Remove,
}

impl Store {
    /// Unlinks the files that a previous process recycled.
    ///
    /// A crash during a rename may leave a file under both names, so reusing it under one would corrupt the
    /// other. The saved allocation is not worth that risk.
    pub(super) fn remove_recycled(&mut self, entries: Vec<Entry>) {
        let names =
            entries.into_iter().filter(|entry| !entry.is_dir).filter_map(|entry| Name::new(&entry.name));
        for name in names.filter(|name| name.as_str().ends_with(".log")) {
            self.shared.submit(JobOwner::BestEffort, vec![Step::Remove(self.shared.recycle_path(name))]);
        }
    }

    pub(super) fn inspect_leftover(&mut self, segment: SegmentId) {
        self.submit_leftover_step(segment, Leftover::List, vec![Step::List(Some(layout::dir(segment)))]);
    }

    fn submit_leftover_step(&mut self, segment: SegmentId, leftover: Leftover, steps: Vec<Step>) {
        self.startup.in_flight += 1;
        self.shared.submit(JobOwner::Startup(StartupJob::Leftover(segment, leftover)), steps);
    }

    pub(super) fn on_leftover_step(
        &mut self,
        segment: SegmentId,
        leftover: Leftover,
        result: Result<Output, disk::Error>,
    ) {
        match (leftover, result) {
            (Leftover::List, Ok(Output::Entries(entries))) => self.on_leftover_listed(segment, &entries),
            (Leftover::Log(log, names, file), Ok(Output::Length(0))) => {
                let close = Step::Close(file);
                if let Some(base) =
                    layout::parse_log(log.as_str()).filter(|_| self.may_have_lost_entry(segment))
                {
                    self.startup.state.undescribed.push((segment, base));
                    return self.shared.submit(JobOwner::BestEffort, vec![close]);
                }
                self.remove_leftover(segment, vec![close], names.into_iter().chain([log]));
            }
            (Leftover::Log(_, _, file), Ok(_) | Err(_)) => {
                self.shared.submit(JobOwner::BestEffort, vec![Step::Close(file)]);
                self.keep_leftover(segment);
            }
            (Leftover::Remove, Ok(_)) => self.startup.leftovers_removed += 1,
            // A directory that cannot be inspected or removed now is left for the next startup.
            (Leftover::List | Leftover::Remove, Ok(_) | Err(_)) => self.keep_leftover(segment),
        }
    }

    fn on_leftover_listed(&mut self, segment: SegmentId, entries: &[Entry]) {
        let mut names = Vec::new();
        let mut logs = Vec::new();
        for entry in entries {
            match Name::new(&entry.name).filter(|_| !entry.is_dir) {
                Some(name) if is_disposable(name.as_str()) => names.push(name),
                Some(name) if layout::is_log(name.as_str()) => logs.push(name),
                Some(_) | None => return self.keep_leftover(segment),
            }
        }
        match logs.pop() {
            None => self.remove_leftover(segment, Vec::new(), names),
            Some(log) if logs.is_empty() => {
                let file = self.shared.new_file();
                let path = Path { dir: dir(segment), name: log.clone() };
                self.submit_leftover_step(
                    segment,
                    Leftover::Log(log, names, file),
                    vec![Step::Open { file, path }],
                );
            }
            Some(_) => self.keep_leftover(segment),
        }
    }

    fn keep_leftover(&mut self, segment: SegmentId) {
        if self.may_have_lost_entry(segment) {
            // It may have acknowledged records, so it counts as a missing replica.
            self.shared.state_log.record(self.shared.now, state_log::Entry::placeholder(segment));
        }
        self.report_foreign(segment.to_string());
    }

    fn remove_leftover(
        &mut self,
        segment: SegmentId,
        mut steps: Vec<Step>,
        names: impl IntoIterator<Item = Name>,
    ) {
        steps.extend(names.into_iter().map(|name| Step::Remove(Path { dir: dir(segment), name })));
        steps.extend([Step::RemoveDir(layout::dir(segment)), Step::SyncDir(None)]);
        self.submit_leftover_step(segment, Leftover::Remove, steps);
    }
}

/// Whether the file holds no data that needs to be preserved.
fn is_disposable(name: &str) -> bool {
    name == layout::META_TMP || layout::is_index(name)
}

fn dir(segment: SegmentId) -> Dir {
    Some(layout::dir(segment))
}
