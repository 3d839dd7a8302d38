//! Computes the files and directories a job touches. Jobs with disjoint sets may run concurrently or be
//! reordered.
//!
//! The scheduler uses this module for the concurrency and bypass rules of the contract.

use types::collections::SortedSet;

use super::{Dir, DiskJob, FileId, Name, Step};

/// A resource that concurrent jobs must not share.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// A subdirectory of the data directory: its own entry and the entries in it.
    Dir(Name),
    /// An open file handle.
    File(FileId),
}

impl DiskJob {
    /// The resources the job touches, or `None` if it must run exclusively.
    ///
    /// A job is exclusive if it touches files directly in the data directory, or modifies a file it did not
    /// open. Such a file may also be open under another handle, which the steps do not reveal. An fsync of
    /// the data directory conflicts with nothing.
    #[must_use]
    pub fn conflict_set(&self) -> Option<SortedSet<Resource>> {
        self.resources(false)
    }

    /// Returns `None` if the job touches files directly in the data directory or, unless `may_change_open` is
    /// set, modifies a file it did not open.
    fn resources(&self, may_change_open: bool) -> Option<SortedSet<Resource>> {
        let mut touched = SortedSet::new();
        let mut opened = SortedSet::new();
        for step in &self.steps {
            match step {
                Step::SyncDir(None) => {}
                Step::CreateDir(name) | Step::RemoveDir(name) => {
                    touched.insert(Resource::Dir(name.clone()));
                }
                Step::SyncDir(dir) | Step::List(dir) => {
                    touched.insert(subdir_resource(dir)?);
                }
                Step::Open { file, path } | Step::Create { file, path } => {
                    opened.insert(*file);
                    touched.extend([subdir_resource(&path.dir)?, Resource::File(*file)]);
                }
                Step::Rename { from, to } => {
                    touched.extend([subdir_resource(&from.dir)?, subdir_resource(&to.dir)?])
                }
                Step::Remove(path) => {
                    touched.insert(subdir_resource(&path.dir)?);
                }
                Step::Close(file) | Step::Read { file, .. } | Step::ReadFrames { file, .. } => {
                    touched.insert(Resource::File(*file));
                }
                Step::Write { file, .. }
                | Step::Zero { file, .. }
                | Step::Allocate { file, .. }
                | Step::Sync(file)
                | Step::Truncate { file, .. } => {
                    (may_change_open || opened.contains(file)).then_some(())?;
                    touched.insert(Resource::File(*file));
                }
            }
        }
        Some(touched)
    }

    /// The resources the job touches if it is a file-system metadata job, which later jobs may bypass.
    ///
    /// This excludes jobs with a [`bypass_set`](Self::bypass_set), because appends stay ordered among
    /// themselves, and jobs that touch files directly in the data directory.
    #[must_use]
    pub fn metadata_set(&self) -> Option<SortedSet<Resource>> {
        (self.is_close_only() || self.bypass_set().is_none()).then(|| self.resources(true))?
    }

    /// Whether the job only closes a file. Such a job is bypassed only while it waits for another job on that
    /// file, so that opens cannot outpace closes.
    #[must_use]
    pub fn is_close_only(&self) -> bool {
        matches!(self.steps[..], [Step::Close(_)])
    }

    /// The resources the job touches if it may bypass non-conflicting metadata jobs.
    ///
    /// Such a job does not modify, fsync or list directories. It opens a file only to write to it, and never
    /// one directly in the data directory.
    #[must_use]
    pub fn bypass_set(&self) -> Option<SortedSet<Resource>> {
        let writes = self.steps.iter().any(|step| matches!(step, Step::Write { .. } | Step::Zero { .. }));
        let is_data_step = |step: &Step| match step {
            Step::Open { .. } => writes,
            Step::Write { .. }
            | Step::Zero { .. }
            | Step::Allocate { .. }
            | Step::Sync(_)
            | Step::Truncate { .. }
            | Step::Read { .. }
            | Step::ReadFrames { .. }
            | Step::Close(_) => true,
            Step::CreateDir(_)
            | Step::RemoveDir(_)
            | Step::SyncDir(_)
            | Step::Create { .. }
            | Step::Rename { .. }
            | Step::Remove(_)
            | Step::List(_) => false,
        };
        self.steps.iter().all(is_data_step).then(|| self.resources(true))?
    }
}

fn subdir_resource(dir: &Dir) -> Option<Resource> {
    dir.clone().map(Resource::Dir)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::super::{JobId, Path};
    use super::*;

    fn name(name: &str) -> Name {
        Name::new(name).unwrap()
    }

    fn conflict_set(steps: Vec<Step>) -> Option<Vec<Resource>> {
        DiskJob { id: JobId(0), steps }.conflict_set().map(|touched| touched.into_iter().collect())
    }

    fn path_in(dir: Option<&str>) -> Path {
        Path { dir: dir.map(name), name: name("f") }
    }

    #[test]
    fn conflict_set_includes_created_files_and_directories() {
        let file = FileId(7);
        let steps = vec![
            Step::CreateDir(name("d")),
            Step::Create { file, path: path_in(Some("d")) },
            Step::Write { file, at: 0, data: Vec::new() },
            Step::Sync(file),
            Step::Close(file),
            Step::Rename { from: path_in(Some("e")), to: path_in(Some("d")) },
            Step::SyncDir(Some(name("d"))),
            Step::SyncDir(None),
        ];
        let expected = [Resource::Dir(name("d")), Resource::Dir(name("e")), Resource::File(file)];
        assert_eq!(conflict_set(steps).unwrap(), expected);
    }

    #[test]
    fn jobs_with_possible_aliases_run_exclusively() {
        let file = FileId(7);
        for steps in [
            vec![Step::Write { file, at: 0, data: Vec::new() }],
            vec![Step::Truncate { file, len: 0 }],
            vec![Step::Sync(file), Step::Open { file, path: path_in(Some("d")) }],
            vec![Step::Open { file, path: path_in(None) }],
            vec![Step::Remove(path_in(None))],
            vec![Step::SyncDir(None), Step::List(None)],
            vec![Step::Rename { from: path_in(None), to: path_in(Some("d")) }],
        ] {
            assert_eq!(conflict_set(steps.clone()), None, "{steps:?}");
        }
        assert_eq!(conflict_set(vec![Step::Close(file)]), Some(vec![Resource::File(file)]));
    }

    #[test]
    fn appends_bypass_metadata_jobs_but_not_each_other() {
        let file = FileId(7);
        let write = Step::Write { file, at: 0, data: Vec::new() };
        let open = |dir| Step::Open { file, path: path_in(dir) };
        for (steps, is_metadata, can_bypass) in [
            (vec![write.clone(), Step::Sync(file)], false, true),
            (vec![open(Some("d")), write.clone(), Step::Sync(file)], false, true),
            (vec![Step::Create { file, path: path_in(Some("d")) }, write.clone()], true, false),
            (vec![Step::SyncDir(None)], true, false),
            (vec![open(Some("d")), Step::Truncate { file, len: 0 }], true, false),
            (vec![Step::Close(file)], true, true),
            (vec![open(None), write.clone()], false, false),
            (vec![write.clone(), Step::SyncDir(Some(name("d")))], true, false),
            (vec![write, Step::Remove(path_in(None))], false, false),
        ] {
            let job = DiskJob { id: JobId(0), steps };
            assert_eq!(
                (job.metadata_set().is_some(), job.bypass_set().is_some()),
                (is_metadata, can_bypass),
                "{job:?}"
            );
        }
    }
}
