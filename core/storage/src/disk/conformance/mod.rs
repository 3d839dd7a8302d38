//! Conformance suite for `Disk` implementations. It covers every rule in [`super`] that can be checked
//! without a power loss.
//!
//! Each case is a public function over a [`Fixture`], and [`crate::disk_conformance`] generates a test for
//! each. The cases use only the trait. The simulated disk's own tests cover power loss.

mod content;
mod names;
mod order;

use bytes::Bytes;
use types::collections::SortedMap;

pub use content::*;
pub use names::*;
pub use order::*;

use super::{
    Completion, Dir, Disk, DiskJob, Entry, Error, ErrorKind, FileId, JobId, Name, Output, Path, Step,
};

/// Generates one test per conformance case.
///
/// `$fresh` must evaluate to a new empty disk. `$reopen` is a closure that closes a disk with no outstanding
/// jobs and reopens the same directory.
#[macro_export]
macro_rules! disk_conformance {
    ($fresh:expr, $reopen:expr) => {
        $crate::disk_conformance! { @each $fresh, $reopen;
            wait_returns_none_when_idle
            jobs_complete_in_order
            only_metadata_jobs_are_bypassed
            later_writes_win
            a_failure_stops_its_job_and_no_other
            the_output_is_that_of_the_last_step
            create_rejects_existing_names
            open_requires_a_file
            remove_dir_requires_an_empty_directory
            remove_requires_a_file
            renaming_replaces_and_keeps_ids
            renaming_between_directories
            rename_rejects_invalid_paths
            reads_are_short_only_at_the_end
            writes_extend_and_gaps_are_zero
            slices_are_written_back_to_back
            many_slices_and_many_bytes
            zeroing_overwrites_and_extends
            allocation_only_grows
            truncate_shrinks_and_grows
            closing_never_fails
            unopened_handles_fail
            failed_file_is_poisoned
            failure_in_group_commit_is_isolated
            shared_syncs_over_several_files
            reading_jobs_see_completed_jobs
            reads_run_concurrently_with_writes
            mixed_jobs_keep_their_order
            listing_shows_names_and_kinds
            syncing_directories
            reopening_finds_what_was_synced
        }
    };
    (@each $fresh:expr, $reopen:expr; $($case:ident)*) => {
        $(
            #[test]
            fn $case() {
                $crate::disk::conformance::$case(&mut $crate::disk::conformance::Fixture::new($fresh, $reopen));
            }
        )*
    };
}

/// The disk under test, with the job and file ids allocated so far.
pub struct Fixture<D> {
    disk: Option<D>,
    reopen: Box<dyn FnMut(D) -> D>,
    submitted: SortedMap<JobId, DiskJob>,
    files: u64,
}

impl<D: Disk> Fixture<D> {
    /// Takes an empty disk and a function that reopens it.
    pub fn new(fresh: D, reopen: impl FnMut(D) -> D + 'static) -> Self {
        Self { disk: Some(fresh), reopen: Box::new(reopen), submitted: SortedMap::new(), files: 0 }
    }

    fn disk(&mut self) -> &mut D {
        self.disk.as_mut().expect("the disk is absent only during reopen")
    }

    fn submit(&mut self, steps: Vec<Step>) -> JobId {
        let id = JobId(self.submitted.len() as u64);
        self.submitted.insert(id, DiskJob { id, steps: steps.clone() });
        self.disk().submit(DiskJob { id, steps });
        id
    }

    #[track_caller]
    fn next_completion(&mut self) -> Completion {
        self.disk().wait().expect("a job is outstanding")
    }

    /// Waits for `ids`, which must be all the outstanding jobs. Asserts that they complete in order, except
    /// for permitted bypasses.
    #[track_caller]
    fn await_jobs(&mut self, ids: &[JobId]) -> Vec<Result<Output, Error>> {
        let mut results = SortedMap::new();
        for _ in ids {
            let Completion { job, result, .. } = self.next_completion();
            let bypass_set = self.submitted[&job].bypass_set();
            for earlier in ids.iter().take_while(|id| **id != job).filter(|id| !results.contains_key(*id)) {
                let both = self.submitted[earlier].metadata_set().zip(bypass_set.as_ref());
                assert!(
                    both.is_some_and(|(metadata_set, bypass_set)| metadata_set.is_disjoint(bypass_set)),
                    "{job:?} bypassed {earlier:?}"
                );
            }
            results.insert(job, result);
        }
        assert!(self.disk().wait().is_none(), "a job completed twice");
        ids.iter().map(|id| results.remove(id).expect("every job completes")).collect()
    }

    #[track_caller]
    fn run(&mut self, steps: Vec<Step>) -> Result<Output, Error> {
        let id = self.submit(steps);
        self.await_jobs(&[id]).pop().expect("one job, one result")
    }

    #[track_caller]
    fn assert_done(&mut self, steps: Vec<Step>) {
        assert_eq!(self.run(steps), Ok(Output::Done));
    }

    /// Asserts that the job fails with `kind` at index `step`.
    #[track_caller]
    fn assert_fails(&mut self, kind: ErrorKind, step: usize, steps: Vec<Step>) {
        let error = self.run(steps).expect_err("the job cannot succeed");
        assert_eq!((error.kind, error.step), (kind, step), "{error}");
        assert!(!error.detail.is_empty(), "the error has a detail message");
    }

    fn next_file_id(&mut self) -> FileId {
        self.files += 1;
        FileId(self.files)
    }

    /// Creates a file with the given content.
    #[track_caller]
    fn create(&mut self, path: &Path, content: &[u8]) -> FileId {
        let file = self.next_file_id();
        self.assert_done(vec![Step::Create { file, path: path.clone() }, write(file, 0, content)]);
        file
    }

    #[track_caller]
    fn open(&mut self, path: &Path) -> (FileId, u64) {
        let file = self.next_file_id();
        match self.run(vec![Step::Open { file, path: path.clone() }]) {
            Ok(Output::Length(length)) => (file, length),
            other => panic!("opening {path} returned {other:?}"),
        }
    }

    #[track_caller]
    fn read(&mut self, file: FileId, at: u64, len: usize) -> Bytes {
        data(self.run(vec![Step::Read { file, at, len }]))
    }

    #[track_caller]
    fn read_all(&mut self, path: &Path) -> Bytes {
        let (file, length) = self.open(path);
        let content = self.read(file, 0, 1 << 26);
        assert_eq!(u64::try_from(content.len()), Ok(length), "the reported length matches the content");
        self.assert_done(vec![Step::Close(file)]);
        content
    }

    #[track_caller]
    fn list(&mut self, dir: &Dir) -> Vec<Entry> {
        match self.run(vec![Step::List(dir.clone())]) {
            Ok(Output::Entries(mut entries)) => {
                entries.sort();
                entries
            }
            other => panic!("listing returned {other:?}"),
        }
    }

    #[track_caller]
    fn names(&mut self, dir: &Dir) -> Vec<String> {
        self.list(dir).into_iter().map(|entry| entry.name).collect()
    }

    fn reopen(&mut self) {
        let disk = self.disk.take().expect("the disk is absent only during reopen");
        self.disk = Some((self.reopen)(disk));
    }
}

fn name(text: &str) -> Name {
    Name::new(text).expect("test names are valid")
}

fn root_path(text: &str) -> Path {
    Path { dir: None, name: name(text) }
}

fn sub_path(dir: &str, text: &str) -> Path {
    Path { dir: Some(name(dir)), name: name(text) }
}

fn write(file: FileId, at: u64, content: &[u8]) -> Step {
    Step::Write { file, at, data: vec![Bytes::copy_from_slice(content)] }
}

#[track_caller]
fn data(result: Result<Output, Error>) -> Bytes {
    match result {
        Ok(Output::Data(data)) => data,
        other => panic!("a read returned {other:?}"),
    }
}
