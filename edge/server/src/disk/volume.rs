//! Executes individual steps against the data directory.
//!
//! [`Shared`] holds the directories and open files for all threads. Each of the two writer threads has its
//! own [`Volume`].

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use bytes::Bytes;
use rustix::fs::{AtFlags, FileType, Mode, OFlags};
use rustix::io::Errno;
use storage::disk::{Completion, Dir, Entry, ErrorKind, FileId, Job, Name, Output, Path, Step};
use types::limits::READ_WINDOW_BYTES;

use super::counters::Counters;
use super::direct::{self, DirectFdCache};
use super::dirs::{self, Dirs};
use super::failure::Failure;
use super::file::{Extent, OpenFile, total_len};
use super::headroom::Headroom;
use super::health::VolumeHealth;
use super::links::{Inode, Links};
use super::root::{LOCK_NAME, Root};
use super::sync_pool::{SyncPool, SyncResult, Target};

/// State shared by all threads of one disk.
#[derive(Debug)]
pub(super) struct Shared {
    dirs: Dirs,
    files: RwLock<BTreeMap<FileId, Arc<OpenFile>>>,
    /// `None` if direct I/O is off, which also disables drop-behind.
    direct: Option<DirectFdCache>,
    pub(super) counters: Counters,
    pub(super) links: Links,
    pub(super) health: VolumeHealth,
    /// Another directory without which this one's data is unreachable.
    pub(super) dependency: OnceLock<VolumeHealth>,
}

impl Shared {
    pub(super) fn new(root: Root, direct: bool) -> Self {
        let (links, health) = (Links::new(root.path.clone()), VolumeHealth::new(root.path.clone()));
        let (dirs, direct) = (Dirs::new(root), direct.then(DirectFdCache::default));
        Self {
            dirs,
            direct,
            files: RwLock::default(),
            counters: Counters::default(),
            links,
            health,
            dependency: OnceLock::new(),
        }
    }

    pub(super) fn root(&self) -> &Root {
        &self.dirs.root
    }

    /// Fails and poisons the file if a restart would not find `data` after it is written there.
    pub(super) fn check_reachable(&self, id: FileId, data: &[Bytes]) -> Result<(), Failure> {
        let file = self.file(id)?;
        let Some(link) = &file.link else { return Ok(()) };
        file.check_writable()?;
        let mut dirs = std::iter::once(&self.health).chain(self.dependency.get());
        dirs.try_for_each(VolumeHealth::check_present)
            .and_then(|()| self.links.check_write(link, data))
            .inspect_err(|_| file.poison())
    }

    pub(super) fn file(&self, file: FileId) -> Result<Arc<OpenFile>, Failure> {
        let files = self.files.read().unwrap_or_else(PoisonError::into_inner);
        files.get(&file).cloned().ok_or_else(|| Failure::new(ErrorKind::NotOpen, format!("{file:?}")))
    }

    fn read_step(&self, step: &Step) -> Result<Output, Failure> {
        match step {
            Step::Read { file, at, len } => {
                let file = self.file(*file)?;
                if *len >= READ_WINDOW_BYTES {
                    file.advise_sequential(*at, self.direct.is_none());
                }
                file.read(*at, *len, &self.counters).map(Output::Data)
            }
            Step::List(dir) => self.list(dir).map(Output::Entries),
            _ => unreachable!("not a read-only step"),
        }
    }

    fn list(&self, dir: &Dir) -> Result<Vec<Entry>, Failure> {
        let dir_name = self.dirs.display(dir);
        let failed = |errno| Failure::from_errno(&dir_name, errno);
        let opened = self.dirs.open(dir)?;
        let fd = opened.as_fd();
        let mut entries = Vec::new();
        // `read_from` opens its own descriptor, so concurrent listings do not share a position.
        for entry in rustix::fs::Dir::read_from(fd).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let name = entry.file_name().to_string_lossy().into_owned();
            // The lock file is internal to this module.
            if name == "." || name == ".." || (dir.is_none() && name == LOCK_NAME) {
                continue;
            }
            let mut kind = entry.file_type();
            if kind == FileType::Unknown {
                kind = kind_of(fd, entry.file_name()).map_err(failed)?;
            }
            entries.push(Entry { name, is_dir: kind == FileType::Directory });
        }
        Ok(entries)
    }
}

fn kind_of(dir: BorrowedFd<'_>, name: impl rustix::path::Arg) -> Result<FileType, Errno> {
    let stat = rustix::fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
    Ok(FileType::from_raw_mode(stat.st_mode))
}

/// Runs a read-only job.
pub(super) fn read_job(shared: &Shared, job: &Job) -> Completion {
    let mut result = Ok(Output::Done);
    for (index, step) in job.steps.iter().enumerate() {
        result = shared.read_step(step).map_err(|failure| failure.in_step(index));
        if let Err(error) = &result {
            shared.counters.record_failure(error);
            break;
        }
    }
    Completion { job: job.id, result }
}

/// One writer thread's handle to the data directory.
#[derive(Debug)]
pub(super) struct Volume {
    headroom: Headroom,
    pub(super) shared: Arc<Shared>,
    pub(super) sync_pool: Arc<SyncPool>,
}

impl Volume {
    pub(super) fn new(shared: Arc<Shared>, headroom_bytes: u64) -> Self {
        Self { headroom: Headroom::new(headroom_bytes), shared, sync_pool: Arc::default() }
    }

    /// Checks that `[at, at + len)` of a file may be written.
    pub(super) fn admit(&self, file: &OpenFile, at: u64, len: u64) -> Result<(), Failure> {
        file.check_extent(at, len)?;
        self.headroom.admit(file, at, len)
    }

    /// Returns the `O_DIRECT` descriptor if the extent should bypass the page cache.
    pub(super) fn direct_fd(&self, id: FileId, file: &OpenFile, extent: &Extent) -> Option<Arc<OwnedFd>> {
        self.shared.direct.as_ref().filter(|_| direct::is_eligible(extent))?.get_or_open(id, file)
    }

    /// Runs one step. A failed write, truncation or fsync poisons the file.
    pub(super) fn run(&self, step: &Step) -> Result<Output, Failure> {
        match step {
            Step::Write { file, at, data } => {
                self.shared.check_reachable(*file, data)?;
                self.write(*file, *at, total_len(data), |extent| extent.add_data(data))
            }
            Step::Zero { file, at, len } => self.write(*file, *at, *len, |extent| extent.add_zeros(*len)),
            Step::Truncate { file, len } => self.modify(*file, |file, _| file.truncate(*len)),
            Step::Sync(file) => self.modify(*file, |file, counters| file.sync(counters)),
            Step::Close(file) => {
                let closed = self.shared.files.write().unwrap_or_else(PoisonError::into_inner).remove(file);
                self.shared.direct.iter().for_each(|direct| direct.close(*file));
                // Close outside the lock: closing the last descriptor of a deleted file frees its blocks,
                // which is slow.
                drop(closed);
                Ok(Output::Done)
            }
            Step::Open { file, path } => self.open(*file, path),
            Step::Create { file, path } => self.create(*file, path),
            Step::Read { .. } | Step::List(_) => self.shared.read_step(step),
            Step::CreateDir(name) => self.create_dir(name),
            Step::RemoveDir(name) => self.remove_dir(name),
            Step::SyncDir(dir) => self.sync_dir(dir),
            Step::Rename { from, to } => self.rename(from, to),
            Step::Remove(path) => self.remove(path),
        }
    }

    fn write(
        &self,
        id: FileId,
        at: u64,
        len: u64,
        fill: impl FnOnce(&mut Extent),
    ) -> Result<Output, Failure> {
        let file = self.shared.file(id)?;
        file.check_writable()?;
        self.admit(&file, at, len).inspect_err(|_| file.poison())?;
        let mut extent = Extent::at(at);
        fill(&mut extent);
        let direct = self.direct_fd(id, &file, &extent);
        self.modify(id, |file, counters| {
            file.write(&extent, direct.as_deref(), counters).map_err(|partial| partial.failure)
        })
    }

    fn modify(
        &self,
        file: FileId,
        work: impl FnOnce(&OpenFile, &Counters) -> Result<(), Failure>,
    ) -> Result<Output, Failure> {
        let file = self.shared.file(file)?;
        file.check_writable()?;
        work(&file, &self.shared.counters).inspect_err(|_| file.poison())?;
        Ok(Output::Done)
    }

    /// Runs a system call on a name in a directory.
    fn with_parent_dir<T>(
        &self,
        path: &Path,
        call: impl FnOnce(BorrowedFd<'_>, &str) -> Result<T, Errno>,
    ) -> Result<T, Failure> {
        let dir = self.shared.dirs.open_cached(&path.dir)?;
        let result = call(dir.as_fd(), path.name.as_str());
        // The directory may have been removed externally, and could be recreated.
        if let (Err(Errno::NOENT), Some(name)) = (&result, &path.dir) {
            self.shared.dirs.evict(name);
        }
        result.map_err(|errno| Failure::from_errno(path, errno))
    }

    fn open(&self, file: FileId, path: &Path) -> Result<Output, Failure> {
        self.check_id_unused(file)?;
        let flags = OFlags::CLOEXEC | OFlags::NOFOLLOW;
        let (fd, read_only) = self.with_parent_dir(path, |dir, name| {
            match rustix::fs::openat(dir, name, flags | OFlags::RDWR, Mode::empty()) {
                // A file on a read-only volume can still be read.
                Err(Errno::ROFS) => {
                    rustix::fs::openat(dir, name, flags | OFlags::RDONLY, Mode::empty()).map(|fd| (fd, true))
                }
                other => other.map(|fd| (fd, false)),
            }
        })?;
        let stat = rustix::fs::fstat(&fd).map_err(|errno| Failure::from_errno(path, errno))?;
        if FileType::from_raw_mode(stat.st_mode) != FileType::RegularFile {
            return Err(Failure::new(ErrorKind::Other, format!("{path}: not a regular file")));
        }
        let open = self.track(fd, path, read_only)?;
        let length = open.length()?;
        self.register(file, open);
        Ok(Output::Length(length))
    }

    fn create(&self, file: FileId, path: &Path) -> Result<Output, Failure> {
        self.check_id_unused(file)?;
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        let mode = Mode::from_raw_mode(0o600);
        let fd = self.with_parent_dir(path, |dir, name| rustix::fs::openat(dir, name, flags, mode))?;
        self.shared.links.release(path);
        self.register(file, self.track(fd, path, false)?);
        Ok(Output::Done)
    }

    /// Wraps a new descriptor and records which inode its path must lead to.
    fn track(&self, fd: OwnedFd, path: &Path, read_only: bool) -> Result<OpenFile, Failure> {
        let file = std::fs::File::from(fd);
        let metadata = file.metadata().map_err(|error| Failure::from_io(path, &error))?;
        let mut open = OpenFile::new(file.into(), path.clone(), read_only);
        open.link = self.shared.links.track(path, Inode::of(&metadata));
        Ok(open)
    }

    fn check_id_unused(&self, file: FileId) -> Result<(), Failure> {
        match self.shared.file(file) {
            Ok(open) => Err(Failure::new(ErrorKind::Other, format!("{file:?} is in use for {}", open.path))),
            Err(_) => Ok(()),
        }
    }

    pub(super) fn register(&self, file: FileId, open: OpenFile) {
        let mut files = self.shared.files.write().unwrap_or_else(PoisonError::into_inner);
        files.insert(file, Arc::new(open));
    }

    fn create_dir(&self, name: &Name) -> Result<Output, Failure> {
        rustix::fs::mkdirat(&self.shared.dirs.root.fd, name.as_str(), Mode::from_raw_mode(0o700))
            .map_err(|errno| Failure::from_errno(name.as_str(), errno))?;
        self.shared.dirs.reset(name);
        Ok(Output::Done)
    }

    fn remove_dir(&self, name: &Name) -> Result<Output, Failure> {
        rustix::fs::unlinkat(&self.shared.dirs.root.fd, name.as_str(), AtFlags::REMOVEDIR).map_err(
            |errno| {
                // POSIX allows either errno for a non-empty directory.
                let errno = if errno == Errno::EXIST { Errno::NOTEMPTY } else { errno };
                Failure::from_errno(name.as_str(), errno)
            },
        )?;
        self.shared.dirs.reset(name);
        Ok(Output::Done)
    }

    fn sync_dir(&self, dir: &Dir) -> Result<Output, Failure> {
        self.sync_dirs(BTreeSet::from([dir.clone()]))
            .into_values()
            .collect::<SyncResult>()
            .map(|()| Output::Done)
    }

    /// Fsyncs directories in parallel and returns a result for each.
    pub(super) fn sync_dirs(&self, to_sync: BTreeSet<Dir>) -> BTreeMap<Dir, SyncResult> {
        let (dirs, mut results) = (&self.shared.dirs, BTreeMap::new());
        // Work in chunks to stay within the size of the descriptor cache.
        for chunk in Vec::from_iter(to_sync).chunks(dirs::OPEN_MAX) {
            let (mut names, mut targets) = (Vec::new(), Vec::new());
            for dir in chunk {
                match dirs.open_for_sync(dir) {
                    Ok(fd) => {
                        targets.push(Target::Dir(fd, dirs.display(dir)));
                        names.push(dir.clone());
                    }
                    Err(failure) => drop(results.insert(dir.clone(), Err(failure))),
                }
            }
            for (dir, result) in
                names.into_iter().zip(self.sync_pool.sync_all(targets, &self.shared.counters))
            {
                dirs.record_sync(&dir, &result);
                results.insert(dir, result);
            }
        }
        results
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<Output, Failure> {
        self.shared.links.release(from);
        self.shared.links.release(to);
        let kind = self.with_parent_dir(from, |dir, name| kind_of(dir, name))?;
        if kind != FileType::RegularFile {
            return Err(Failure::new(ErrorKind::Other, format!("{from}: not a regular file")));
        }
        let (from_dir, to_dir) =
            (self.shared.dirs.open_cached(&from.dir)?, self.shared.dirs.open_cached(&to.dir)?);
        rustix::fs::renameat(from_dir, from.name.as_str(), to_dir, to.name.as_str())
            .map_err(|errno| Failure::from_errno(format_args!("{from} to {to}"), errno))?;
        Ok(Output::Done)
    }

    fn remove(&self, path: &Path) -> Result<Output, Failure> {
        self.shared.links.release(path);
        self.with_parent_dir(path, |dir, name| rustix::fs::unlinkat(dir, name, AtFlags::empty()))?;
        Ok(Output::Done)
    }
}
