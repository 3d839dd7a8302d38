//! Executes individual steps against the directories and files, applying faults.
//!
//! This module holds the volume state and the open file handles. The queue decides when a step runs and which
//! jobs share an fsync.

use std::collections::BTreeMap;

use bytes::Bytes;
use rand::Rng;
use rand::rngs::SmallRng;
use storage::disk::{ErrorKind, FileId, JobId, Output, Path, Step};

use super::faults::{ContractViolations, Faults, Injection, StepClass};
use super::file::{FILE_BYTES_MAX, File};
use super::namespace::{FileInode, Namespace};
use super::trace::Trace;

/// The space that each file or directory uses on a volume with limited capacity.
pub const INODE_BYTES: u64 = 512;

/// Disk operation counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Writes and zeroings.
    pub writes: u64,
    /// Bytes written or zeroed.
    pub write_bytes: u64,
    /// File fsyncs.
    pub syncs: u64,
    /// Directory fsyncs.
    pub dir_syncs: u64,
    pub reads: u64,
    /// Steps that failed for any reason.
    pub failures: u64,
    /// Power losses.
    pub crashes: u64,
    /// Process kills without power loss.
    pub kills: u64,
}

/// Why a step failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) kind: ErrorKind,
    pub(crate) detail: String,
}

impl Failure {
    fn new(kind: ErrorKind, detail: impl Into<String>) -> Self {
        Self { kind, detail: detail.into() }
    }
}

#[derive(Clone, Debug)]
struct OpenFile {
    inode: FileInode,
    /// The path it was opened with, for error messages and fault matching.
    path: String,
    poisoned: bool,
    failed_syncs_seen: u64,
}

/// The volume state and the process's open files.
#[derive(Clone, Debug)]
pub(crate) struct Volume {
    pub(crate) namespace: Namespace,
    pub(crate) files: BTreeMap<FileInode, File>,
    open: BTreeMap<FileId, OpenFile>,
    pub(crate) faults: Faults,
    pub(crate) contract_violations: ContractViolations,
    pub(crate) injections: Vec<Injection>,
    pub(crate) read_only: bool,
    pub(crate) counts: Counts,
    pub(crate) trace: Trace,
    /// A separate random stream, so that a different workload or schedule meets the same faults.
    pub(crate) rng: SmallRng,
    gc_threshold: usize,
}

impl Volume {
    pub(crate) fn new(rng: SmallRng, faults: Faults) -> Self {
        Self {
            namespace: Namespace::new(),
            files: BTreeMap::new(),
            open: BTreeMap::new(),
            faults,
            contract_violations: ContractViolations::default(),
            injections: Vec::new(),
            read_only: false,
            counts: Counts::default(),
            trace: Trace::default(),
            rng,
            gc_threshold: 64,
        }
    }

    /// Runs one step. `continued` marks the remainder of a split write, whose faults were already drawn, or a
    /// shared fsync whose handle was already checked.
    pub(crate) fn run(&mut self, job: JobId, step: &Step, continued: bool) -> Result<Output, Failure> {
        let result = self.run_checked(step, continued);
        self.trace.add_step(job, step, &result);
        if let Err(failure) = &result {
            self.counts.failures += 1;
            self.poison(step, failure.kind);
        }
        result
    }

    fn run_checked(&mut self, step: &Step, continued: bool) -> Result<Output, Failure> {
        match step {
            Step::Write { file, at, data } => self.write(*file, *at, data, continued),
            Step::Zero { file, at, len } => self.zero(*file, *at, *len, continued),
            Step::Truncate { file, len } => self.truncate(*file, *len),
            Step::Sync(file) => {
                if !continued {
                    self.check_writable(*file)?;
                }
                self.sync(*file)
            }
            Step::Read { file, at, len } => self.read(*file, *at, *len),
            Step::Close(file) => {
                self.open.remove(file);
                Ok(Output::Done)
            }
            Step::Open { file, path } => self.open(*file, path),
            Step::Create { file, path } => self.create(*file, path),
            Step::CreateDir(_)
            | Step::RemoveDir(_)
            | Step::SyncDir(_)
            | Step::Rename { .. }
            | Step::Remove(_)
            | Step::List(_) => self.run_namespace_step(step),
        }
    }

    /// Poisons the handle or directory of a failed step, so that it rejects further writes and fsyncs.
    fn poison(&mut self, step: &Step, kind: ErrorKind) {
        let file = match step {
            Step::Write { file, .. }
            | Step::Zero { file, .. }
            | Step::Truncate { file, .. }
            | Step::Sync(file) => file,
            Step::SyncDir(dir) => {
                // Like the real disk, never retry a directory fsync after an I/O error.
                if kind == ErrorKind::Io {
                    self.namespace.fail_sync(dir);
                }
                return;
            }
            Step::CreateDir(_)
            | Step::RemoveDir(_)
            | Step::Open { .. }
            | Step::Create { .. }
            | Step::Close(_)
            | Step::Rename { .. }
            | Step::Remove(_)
            | Step::Read { .. }
            | Step::List(_) => return,
        };
        if let Some(open) = self.open.get_mut(file) {
            open.poisoned = true;
        }
    }

    /// Fails if the handle is closed or poisoned.
    pub(crate) fn check_writable(&self, file: FileId) -> Result<(), Failure> {
        let open = self.handle(file)?;
        if open.poisoned {
            return Err(Failure::new(
                ErrorKind::Poisoned,
                format!("{}: poisoned by an earlier failure", open.path),
            ));
        }
        Ok(())
    }

    pub(super) fn open_files(&self) -> usize {
        self.open.len()
    }

    fn handle(&self, file: FileId) -> Result<&OpenFile, Failure> {
        self.open.get(&file).ok_or_else(|| Failure::new(ErrorKind::NotOpen, format!("{file:?}")))
    }

    /// Borrows an open file, its path and the RNG together.
    fn borrow_file(&mut self, file: FileId) -> Result<(&mut File, &str, &mut SmallRng), Failure> {
        let Some(open) = self.open.get(&file) else {
            return Err(Failure::new(ErrorKind::NotOpen, format!("{file:?}")));
        };
        let bytes = self.files.get_mut(&open.inode).expect("an open file is never freed");
        Ok((bytes, &open.path, &mut self.rng))
    }

    /// Returns the error kind if an injected or random fault hits this step.
    fn draw_fault(&mut self, class: StepClass, paths: &[&str]) -> Option<ErrorKind> {
        // Every injection must count the step, even after one has fired.
        let mut fault = None;
        for injection in &mut self.injections {
            if injection.fires(class, paths) {
                fault = fault.or(Some(injection.kind));
            }
        }
        let chance = match class {
            StepClass::Read => self.faults.read_error,
            StepClass::Write => self.faults.write_error,
            StepClass::Sync => self.faults.sync_error,
            StepClass::SyncDir | StepClass::Open | StepClass::Namespace | StepClass::List => {
                self.faults.namespace_error
            }
        };
        fault.or_else(|| chance.fires(&mut self.rng).then_some(ErrorKind::Io))
    }

    fn draw_file_fault(&mut self, class: StepClass, file: FileId) -> Result<Option<ErrorKind>, Failure> {
        let path = self.handle(file)?.path.clone();
        Ok(self.draw_fault(class, &[&path]))
    }

    /// The remaining capacity, after reclaiming the space of removed files.
    fn free_bytes(&mut self) -> u64 {
        let Some(capacity) = self.faults.capacity_bytes else { return u64::MAX };
        self.collect_garbage();
        let directories = self.namespace.directory_count();
        let inodes = u64::try_from(self.files.len() + directories).expect("a count fits");
        let bytes: u64 =
            self.files.values().map(|file| u64::try_from(file.cached().len()).expect("a length fits")).sum();
        capacity.saturating_sub(bytes + inodes * INODE_BYTES)
    }

    /// Checks whether a write of `[at, at + len)` succeeds. An error includes the number of bytes that are
    /// written anyway.
    fn admit(&mut self, file: FileId, at: u64, len: u64, continued: bool) -> Result<(), (Failure, u64)> {
        self.check_writable(file).map_err(|failure| (failure, 0))?;
        let fault = if continued {
            None
        } else {
            self.draw_file_fault(StepClass::Write, file).map_err(|f| (f, 0))?
        };
        let read_only = self.read_only;
        let (bytes, path, rng) = self.borrow_file(file).map_err(|failure| (failure, 0))?;
        let fail = |kind, message| Failure::new(kind, format!("{path} at {at}: {message}"));
        let end = u64::try_from(bytes.cached().len()).expect("a length fits");
        if read_only {
            return Err((fail(ErrorKind::ReadOnly, "read-only volume"), 0));
        }
        if at.checked_add(len).is_none_or(|to| to > FILE_BYTES_MAX) {
            return Err((fail(ErrorKind::Other, "file too large"), 0));
        }
        if let Some(kind) = fault {
            let applied = rng.random_range(0..=len);
            return Err((fail(kind, "injected write failure"), applied));
        }
        let grow = (at + len).saturating_sub(end);
        if grow > 0 {
            let free_bytes = self.free_bytes();
            if grow > free_bytes {
                let (_, path, _) = self.borrow_file(file).map_err(|failure| (failure, 0))?;
                let full = Failure::new(ErrorKind::Full, format!("{path} at {at}: no space left"));
                return Err((full, (end + free_bytes).saturating_sub(at).min(len)));
            }
        }
        Ok(())
    }

    fn write(&mut self, file: FileId, at: u64, data: &[Bytes], continued: bool) -> Result<Output, Failure> {
        let data = join(data);
        let len = u64::try_from(data.len()).expect("a length fits");
        let admitted = self.admit(file, at, len, continued);
        let applied = admitted.as_ref().map_or_else(|(_, applied)| *applied, |()| len);
        self.counts.writes += 1;
        self.counts.write_bytes += applied;
        if applied > 0 {
            let part = data
                .slice(..usize::try_from(applied).expect("the written length is at most the buffer length"));
            self.borrow_file(file)?.0.write(at, part);
        }
        admitted.map(|()| Output::Done).map_err(|(failure, _)| failure)
    }

    fn zero(&mut self, file: FileId, at: u64, len: u64, continued: bool) -> Result<Output, Failure> {
        let admitted = self.admit(file, at, len, continued);
        let applied = admitted.as_ref().map_or_else(|(_, applied)| *applied, |()| len);
        self.counts.writes += 1;
        self.counts.write_bytes += applied;
        if applied > 0 {
            self.borrow_file(file)?.0.zero(at, applied);
        }
        admitted.map(|()| Output::Done).map_err(|(failure, _)| failure)
    }

    fn truncate(&mut self, file: FileId, len: u64) -> Result<Output, Failure> {
        // Extending a file allocates no blocks, so there is no capacity check.
        self.check_writable(file)?;
        let fault = self.draw_file_fault(StepClass::Write, file)?;
        let read_only = self.read_only;
        let (bytes, path, rng) = self.borrow_file(file)?;
        if read_only {
            return Err(Failure::new(ErrorKind::ReadOnly, format!("{path}: read-only volume")));
        }
        if len > FILE_BYTES_MAX {
            return Err(Failure::new(ErrorKind::Other, format!("{path}: file too large")));
        }
        if fault.is_none() || rng.random_bool(0.5) {
            bytes.truncate(len);
        }
        match fault {
            Some(kind) => Err(Failure::new(kind, format!("{path}: injected truncate failure"))),
            None => Ok(Output::Done),
        }
    }

    fn sync(&mut self, file: FileId) -> Result<Output, Failure> {
        self.counts.syncs += 1;
        let fault = self.draw_file_fault(StepClass::Sync, file)?;
        let (read_only, ignore) = (self.read_only, self.contract_violations.ignore_sync);
        let seen = self.handle(file)?.failed_syncs_seen;
        let (bytes, path, rng) = self.borrow_file(file)?;
        if bytes.failed_syncs != seen {
            // The failed fsync on the other handle may have dropped this handle's dirty pages too.
            return Err(Failure::new(ErrorKind::Io, format!("{path}: fsync failed on another handle")));
        }
        let refused = (read_only && bytes.is_dirty()).then_some(ErrorKind::ReadOnly);
        if let Some(kind) = fault.or(refused) {
            let failure = Failure::new(kind, format!("{path}: sync failed"));
            bytes.fail_sync(rng);
            return Err(failure);
        }
        if !ignore {
            bytes.sync();
        }
        Ok(Output::Done)
    }

    fn read(&mut self, file: FileId, at: u64, len: usize) -> Result<Output, Failure> {
        self.counts.reads += 1;
        let fault = self.draw_file_fault(StepClass::Read, file)?;
        let (bytes, path, _) = self.borrow_file(file)?;
        if let Some(kind) = fault {
            return Err(Failure::new(kind, format!("{path} at {at}: injected read failure")));
        }
        let cached = bytes.cached();
        let from = usize::try_from(at).unwrap_or(usize::MAX).min(cached.len());
        let to = from.saturating_add(len).min(cached.len());
        Ok(Output::Data(Bytes::copy_from_slice(&cached[from..to])))
    }

    fn open(&mut self, file: FileId, path: &Path) -> Result<Output, Failure> {
        let display_path = path.to_string();
        if let Some(kind) = self.draw_fault(StepClass::Open, &[&display_path]) {
            return Err(Failure::new(kind, format!("{display_path}: injected open failure")));
        }
        let inode = self.namespace.file(path).map_err(|kind| Failure::new(kind, display_path.clone()))?;
        let stale = self.contract_violations.stale_reopen;
        let bytes = self.files.get_mut(&inode).expect("a linked file is never freed");
        if !stale {
            bytes.reopen();
        }
        let length = u64::try_from(bytes.cached().len()).expect("a length fits");
        let failed_syncs_seen = bytes.failed_syncs;
        self.insert_handle(file, OpenFile { inode, path: display_path, poisoned: false, failed_syncs_seen });
        Ok(Output::Length(length))
    }

    fn create(&mut self, file: FileId, path: &Path) -> Result<Output, Failure> {
        let display_path = path.to_string();
        self.admit_namespace_change(StepClass::Namespace, &[&display_path], INODE_BYTES)?;
        let inode = self.namespace.create(path).map_err(|kind| Failure::new(kind, display_path.clone()))?;
        self.files.insert(inode, File::default());
        self.insert_handle(
            file,
            OpenFile { inode, path: display_path, poisoned: false, failed_syncs_seen: 0 },
        );
        if self.files.len() > self.gc_threshold {
            self.collect_garbage();
        }
        Ok(Output::Done)
    }

    fn insert_handle(&mut self, file: FileId, open: OpenFile) {
        let before = self.open.insert(file, open);
        assert!(before.is_none(), "{file:?} was already used by this process");
    }

    /// Checks a namespace change against faults, read-only mode and capacity.
    fn admit_namespace_change(
        &mut self,
        class: StepClass,
        paths: &[&str],
        bytes: u64,
    ) -> Result<(), Failure> {
        let display_path = || paths.join(" to ");
        if let Some(kind) = self.draw_fault(class, paths) {
            return Err(Failure::new(kind, format!("{}: injected namespace failure", display_path())));
        }
        if self.read_only {
            return Err(Failure::new(ErrorKind::ReadOnly, format!("{}: read-only volume", display_path())));
        }
        if bytes > 0 && self.free_bytes() < bytes {
            return Err(Failure::new(ErrorKind::Full, format!("{}: no space left", display_path())));
        }
        Ok(())
    }

    fn run_namespace_step(&mut self, step: &Step) -> Result<Output, Failure> {
        let dir_name = |dir: &Option<_>| dir.as_ref().map_or(".", storage::disk::Name::as_str).to_owned();
        let to_output = |display_path: &str, result: Result<(), ErrorKind>| {
            result.map(|()| Output::Done).map_err(|kind| Failure::new(kind, display_path))
        };
        match step {
            Step::CreateDir(name) => {
                self.admit_namespace_change(StepClass::Namespace, &[name.as_str()], INODE_BYTES)?;
                to_output(name.as_str(), self.namespace.create_dir(name))
            }
            Step::RemoveDir(name) => {
                self.admit_namespace_change(StepClass::Namespace, &[name.as_str()], 0)?;
                to_output(name.as_str(), self.namespace.remove_dir(name))
            }
            Step::Rename { from, to } => {
                let (from_name, to_name) = (from.to_string(), to.to_string());
                self.admit_namespace_change(StepClass::Namespace, &[&from_name, &to_name], 0)?;
                to_output(&format!("{from_name} to {to_name}"), self.namespace.rename(from, to))
            }
            Step::Remove(path) => {
                let display_path = path.to_string();
                self.admit_namespace_change(StepClass::Namespace, &[&display_path], 0)?;
                to_output(&display_path, self.namespace.remove(path))
            }
            Step::SyncDir(dir) => {
                self.counts.dir_syncs += 1;
                let display_path = dir_name(dir);
                to_output(&display_path, self.namespace.check_sync(dir))?;
                if let Some(kind) = self.draw_fault(StepClass::SyncDir, &[&display_path]) {
                    return Err(Failure::new(kind, format!("{display_path}: directory fsync failed")));
                }
                if self.contract_violations.ignore_sync_dir {
                    Ok(Output::Done)
                } else {
                    to_output(&display_path, self.namespace.sync(dir))
                }
            }
            Step::List(dir) => {
                let display_path = dir_name(dir);
                if let Some(kind) = self.draw_fault(StepClass::List, &[&display_path]) {
                    return Err(Failure::new(kind, format!("{display_path}: injected list failure")));
                }
                self.namespace.list(dir).map(Output::Entries).map_err(|kind| Failure::new(kind, display_path))
            }
            _ => unreachable!("file steps are handled by run_checked"),
        }
    }

    /// Frees files that have no directory entry and no open handle.
    pub(crate) fn collect_garbage(&mut self) {
        let mut live = self.namespace.collect_garbage();
        live.extend(self.open.values().map(|open| open.inode));
        self.files.retain(|inode, _| live.contains(inode));
        self.gc_threshold = self.files.len() * 2 + 64;
    }

    /// Ends the process. The page cache is unchanged.
    pub(crate) fn kill(&mut self) {
        self.open.clear();
        self.namespace.clear_poison();
        self.collect_garbage();
    }

    pub(crate) fn lose_power(&mut self) {
        self.open.clear();
        self.namespace.lose_power(self.faults.dir_entry_loss, &mut self.rng);
        for file in self.files.values_mut() {
            file.lose_power(&mut self.rng);
        }
        self.collect_garbage();
    }
}

/// Concatenates the slices of a write. A single slice is not copied.
fn join(data: &[Bytes]) -> Bytes {
    match data {
        [one] => one.clone(),
        several => several.concat().into(),
    }
}
