//! An in-memory disk that never loses data and fails on demand.

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};

use bytes::Bytes;
use storage::disk::{Completion, DiskJob, Entry, Error, ErrorKind, FileId, Name, Output, Path, Step};
use types::collections::{SortedMap, SortedSet};

/// Where a node keeps its segments. A test needs `OnDisk` to inject disk faults, to look at files, or to act
/// while a store request is in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Backend {
    InMemory,
    OnDisk,
}

/// The segment store's disk. Using it without [`Backend::OnDisk`] panics, so no test can pass vacuously.
#[derive(Clone, Debug)]
pub(super) struct LogDisk(pub(super) Option<Disk>);

impl Deref for LogDisk {
    type Target = Disk;

    fn deref(&self) -> &Disk {
        self.0.as_ref().expect("the test runs OnDisk")
    }
}

impl DerefMut for LogDisk {
    fn deref_mut(&mut self) -> &mut Disk {
        self.0.as_mut().expect("the test runs OnDisk")
    }
}

/// One data directory.
#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    files: SortedMap<Path, usize>,
    contents: Vec<Vec<u8>>,
    dirs: SortedSet<Name>,
    open: SortedMap<FileId, usize>,
    poisoned: SortedSet<FileId>,
    /// Submitted jobs that have not run.
    pub(super) jobs: VecDeque<DiskJob>,
    /// Every write fails with this.
    pub(super) fail_writes: Option<ErrorKind>,
    /// Only reserved space is left: writes of more than 1,000 bytes fail with `Full`.
    pub(super) at_reserve: bool,
    /// Creating a path that contains this string fails with `Full`.
    pub(super) fail_creates_matching: Option<&'static str>,
    /// Listing a directory whose name contains this string fails.
    pub(super) fail_lists_matching: Option<&'static str>,
    /// Read-only jobs stay queued.
    pub(super) hold_reads: bool,
    /// No job runs.
    pub(super) stalled: bool,
    /// Removals and renames fail.
    pub(super) fail_removals: bool,
    /// Every read fails with this.
    pub(super) fail_reads: Option<ErrorKind>,
}

impl Disk {
    pub(super) fn with_files(files: &[(String, Bytes)]) -> Self {
        let paths = files.iter().map(|(name, _)| Path { dir: None, name: Name::new(name).unwrap() });
        let contents = files.iter().map(|(_, bytes)| bytes.to_vec()).collect();
        Self { files: paths.zip(0..).collect(), contents, ..Self::default() }
    }

    /// Runs the oldest job that is not held.
    pub(super) fn run_one(&mut self) -> Option<Completion> {
        if self.stalled {
            return None;
        }
        let held = |job: &DiskJob| self.hold_reads && job.steps.iter().all(Step::is_read_only);
        let next = self.jobs.iter().position(|job| !held(job))?;
        let job = self.jobs.remove(next)?;
        let mut output = Output::Done;
        for (step, operation) in job.steps.into_iter().enumerate() {
            match self.run(operation) {
                Ok(result) => output = result,
                Err(kind) => {
                    let error = Error { kind, step, detail: "injected failure".to_owned() };
                    return Some(Completion::new(job.id, Err(error)));
                }
            }
        }
        Some(Completion::new(job.id, Ok(output)))
    }

    /// Closes all files and drops the queued jobs.
    pub(super) fn crash(&mut self) {
        self.open.clear();
        self.poisoned.clear();
        self.jobs.clear();
    }

    /// Every file's content, by path.
    pub(super) fn read_all(&self) -> SortedMap<String, Bytes> {
        self.files.iter().map(|(path, at)| (path.to_string(), self.contents[*at].clone().into())).collect()
    }

    /// Flips a bit of byte `at` in the file whose path ends with `suffix`.
    pub(super) fn flip(&mut self, suffix: &str, at: usize) {
        self.content_mut(suffix)[at] ^= 0x40;
    }

    /// The bytes of the file whose path ends with `suffix`.
    pub(super) fn content_mut(&mut self, suffix: &str) -> &mut Vec<u8> {
        let found = self.files.iter().find(|(path, _)| path.to_string().ends_with(suffix));
        let (_, &index) = found.expect("the file is there");
        &mut self.contents[index]
    }

    /// Removes every file and directory out of band.
    pub(super) fn wipe(&mut self) {
        self.files.clear();
        self.dirs.clear();
    }

    /// Removes one directory and its files out of band.
    pub(super) fn remove(&mut self, name: &str) {
        let is_in = |path: &Path| path.dir.as_ref().is_some_and(|dir| dir.as_str() == name);
        self.files.retain(|path, _| !is_in(path));
        self.dirs.retain(|dir| dir.as_str() != name);
    }

    /// Directories, in order.
    pub(super) fn dirs(&self) -> Vec<&str> {
        self.dirs.iter().map(Name::as_str).collect()
    }

    pub(super) fn has_file(&self, pattern: &str) -> bool {
        self.files.keys().any(|path| path.to_string().contains(pattern))
    }

    fn create(&mut self, file: FileId, path: Path) -> Result<Output, ErrorKind> {
        let dir_exists = path.dir.as_ref().is_none_or(|dir| self.dirs.contains(dir));
        if !dir_exists {
            return Err(ErrorKind::NotFound);
        }
        if self.files.contains_key(&path) {
            return Err(ErrorKind::Exists);
        }
        self.contents.push(Vec::new());
        self.files.insert(path, self.contents.len() - 1);
        self.open.insert(file, self.contents.len() - 1);
        Ok(Output::Done)
    }

    fn writable(&mut self, file: FileId) -> Result<&mut Vec<u8>, ErrorKind> {
        let index = *self.open.get(&file).ok_or(ErrorKind::NotOpen)?;
        if self.poisoned.contains(&file) {
            return Err(ErrorKind::Poisoned);
        }
        if let Some(kind) = self.fail_writes {
            self.poisoned.insert(file);
            return Err(kind);
        }
        Ok(&mut self.contents[index])
    }

    fn write(&mut self, file: FileId, at: u64, data: &[u8]) -> Result<Output, ErrorKind> {
        let at = usize::try_from(at).expect("test files are small");
        let contents = self.writable(file)?;
        // Not `resize`, which an unoptimised build does byte by byte: a journal is 32 MiB of zeros.
        contents.append(&mut vec![0; (at + data.len()).saturating_sub(contents.len())]);
        contents[at..at + data.len()].copy_from_slice(data);
        Ok(Output::Done)
    }

    fn run(&mut self, step: Step) -> Result<Output, ErrorKind> {
        let to_usize = |n: u64| usize::try_from(n).expect("test files are small");
        match step {
            Step::Write { ref data, .. }
                if self.at_reserve && data.iter().any(|slice| slice.len() > 1000) =>
            {
                Err(ErrorKind::Full)
            }
            Step::CreateDir(_) | Step::Create { .. } if self.fail_writes.is_some() => {
                Err(self.fail_writes.expect("checked by the guard"))
            }
            Step::RemoveDir(_) | Step::Rename { .. } | Step::Remove(_) if self.fail_removals => {
                Err(ErrorKind::Other)
            }
            Step::CreateDir(name)
                if self.fail_creates_matching.is_some_and(|pattern| name.as_str().contains(pattern)) =>
            {
                Err(ErrorKind::Full)
            }
            Step::Create { path, .. }
                if self.fail_creates_matching.is_some_and(|pattern| path.to_string().contains(pattern)) =>
            {
                Err(ErrorKind::Full)
            }
            Step::CreateDir(name) => self.dirs.insert(name).then_some(Output::Done).ok_or(ErrorKind::Exists),
            Step::RemoveDir(name) => {
                if self.files.keys().any(|path| path.dir.as_ref() == Some(&name)) {
                    return Err(ErrorKind::NotEmpty);
                }
                self.dirs.remove(&name).then_some(Output::Done).ok_or(ErrorKind::NotFound)
            }
            Step::SyncDir(_) => Ok(Output::Done),
            Step::Open { file, path } => {
                let index = *self.files.get(&path).ok_or(ErrorKind::NotFound)?;
                self.open.insert(file, index);
                Ok(Output::Length(self.contents[index].len() as u64))
            }
            Step::Create { file, path } => self.create(file, path),
            Step::Close(file) => {
                self.open.remove(&file);
                Ok(Output::Done)
            }
            Step::Write { file, at, data } => self.write(file, at, &data.concat()),
            Step::Zero { file, at, len } => self.write(file, at, &vec![0; to_usize(len)]),
            Step::Allocate { file, len } => self.write(file, len, &[]),
            Step::Sync(file) => self.writable(file).map(|_| Output::Done),
            Step::Truncate { file, len } => {
                self.writable(file)?.resize(to_usize(len), 0);
                Ok(Output::Done)
            }
            Step::Rename { from, to } => {
                let index = self.files.remove(&from).ok_or(ErrorKind::NotFound)?;
                self.files.insert(to, index);
                Ok(Output::Done)
            }
            Step::Remove(path) => self.files.remove(&path).map(|_| Output::Done).ok_or(ErrorKind::NotFound),
            Step::Read { file, at, len } | Step::ReadFrames { file, at, len, .. } => {
                let index = *self.open.get(&file).ok_or(ErrorKind::NotOpen)?;
                if let Some(kind) = self.fail_reads {
                    return Err(kind);
                }
                let contents = &self.contents[index];
                let start = to_usize(at).min(contents.len());
                let end = (start + len).min(contents.len());
                let data = Bytes::copy_from_slice(&contents[start..end]);
                let Step::ReadFrames { payload_left, .. } = step else { return Ok(Output::Data(data)) };
                Ok(Output::Frames(storage::format::window::Window::checksummed(data, payload_left).into()))
            }
            Step::List(Some(dir))
                if self.fail_lists_matching.is_some_and(|pattern| dir.as_str().contains(pattern)) =>
            {
                Err(ErrorKind::Io)
            }
            Step::List(dir) => {
                let entry = |name: &Name, is_dir| Entry { name: name.as_str().to_owned(), is_dir };
                let files =
                    self.files.keys().filter(|path| path.dir == dir).map(|path| entry(&path.name, false));
                let dirs = self.dirs.iter().filter(|_| dir.is_none()).map(|name| entry(name, true));
                Ok(Output::Entries(files.chain(dirs).collect()))
            }
        }
    }
}
