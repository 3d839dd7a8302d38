//! The system calls behind the scheduler's [`FileSystem`].
//!
//! [`Shared`] holds the directories and open files for all threads. Each thread has its own [`Volume`].

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use bytes::Bytes;
use rustix::fs::{AtFlags, FileType, Mode, OFlags};
use rustix::io::Errno;
use storage::disk::scheduler::{FileSystem, LastBlock, WriteCall};
use storage::disk::{Dir, Entry, ErrorKind, FileId, Name, Output, Path, Step};
use storage::segment::layout;
use types::collections::SortedMap;
use types::limits::READ_WINDOW_BYTES;

use super::counters::Counters;
use super::direct::{self, DirectFdCache};
use super::dirs::Dirs;
use super::failure::{self, Failure};
use super::file::OpenFile;
use super::headroom::Headroom;
use super::health::VolumeHealth;
use super::links::{Inode, Links};
use super::purpose::WrittenBytes;
use super::read_buffers::ReadBuffers;
use super::rereads::CacheCredits;
use super::root::{LOCK_NAME, Root};

/// State shared by all threads of one disk.
#[derive(Debug)]
pub(super) struct Shared {
    dirs: Dirs,
    files: RwLock<SortedMap<FileId, Arc<OpenFile>>>,
    /// `None` if direct I/O is off.
    direct: Option<DirectFdCache>,
    cache_credits: CacheCredits,
    pub(super) read_buffers: ReadBuffers,
    pub(super) counters: Counters,
    pub(super) links: Links,
    pub(super) health: VolumeHealth,
    /// Another directory without which this one's data is unreachable.
    pub(super) dependency: OnceLock<VolumeHealth>,
}

impl Shared {
    pub(super) fn new(root: Root, direct: bool, read_buffer_bytes: usize) -> Self {
        let links = Links::new(root.path.clone());
        let health = VolumeHealth::new(root.path.clone());
        let dirs = Dirs::new(root);
        let direct = direct.then(DirectFdCache::default);
        Self {
            dirs,
            direct,
            cache_credits: CacheCredits::default(),
            files: RwLock::default(),
            read_buffers: ReadBuffers::new(read_buffer_bytes),
            counters: Counters::default(),
            links,
            health,
            dependency: OnceLock::new(),
        }
    }

    pub(super) fn root(&self) -> &Root {
        &self.dirs.root
    }

    /// Fails if a restart would not find `data` after it is written to the file.
    fn check_reachable(&self, file: &OpenFile, data: &[Bytes]) -> Result<(), Failure> {
        let Some(link) = &file.link else { return Ok(()) };
        std::iter::once(&self.health)
            .chain(self.dependency.get())
            .try_for_each(VolumeHealth::check_present)?;
        self.links.check_write(link, data)
    }

    pub(super) fn file(&self, file: FileId) -> Result<Arc<OpenFile>, Failure> {
        let files = self.files.read().unwrap_or_else(PoisonError::into_inner);
        files.get(&file).cloned().ok_or_else(|| Failure::new(ErrorKind::NotOpen, format!("{file:?}")))
    }

    fn read(&self, file: FileId, at: u64, len: usize) -> Result<Bytes, Failure> {
        let file = self.file(file)?;
        // Bound the allocation by the file length, not by the request.
        let available = usize::try_from(file.length()?.saturating_sub(at)).unwrap_or(usize::MAX);
        let len = len.min(available);
        let content = if len >= READ_WINDOW_BYTES {
            self.read_large(&file, at, len)?
        } else {
            file.read(at, len, &self.read_buffers)?
        };
        self.counters.record_read(content.len());
        Ok(content)
    }

    fn read_large(&self, file: &OpenFile, at: u64, len: usize) -> Result<Bytes, Failure> {
        let bytes = len as u64;
        if self.direct.is_some()
            && let Some(topic) = file.topic()
            && !self.cache_credits.admit(topic, file.record_read(at..at + bytes), bytes)
            && let Some(content) = direct::read(file, at, len, &self.read_buffers)
        {
            return Ok(content);
        }
        file.advise_sequential();
        file.read(at, len, &self.read_buffers)
    }

    fn close(&self, file: FileId) {
        let closed = self.files.write().unwrap_or_else(PoisonError::into_inner).remove(&file);
        self.direct.iter().for_each(|direct| direct.close(file));
        // Close outside the lock: closing a deleted file frees its blocks, which is slow.
        drop(closed);
    }

    fn direct_fd(&self, id: FileId) -> Option<Arc<OwnedFd>> {
        self.direct.as_ref()?.get_or_open(id, &*self.file(id).ok()?)
    }

    fn list(&self, dir: &Dir) -> Result<Vec<Entry>, Failure> {
        let dir_name = self.dirs.display(dir);
        let failed = |errno| failure::from_errno(&dir_name, errno);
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

/// One thread's handle to the data directory.
#[derive(Debug)]
pub(super) struct Volume {
    headroom: Headroom,
    pub(super) shared: Arc<Shared>,
}

impl FileSystem for Volume {
    const BLOCK_BYTES: u64 = types::limits::BLOCK_BYTES;

    fn run(&mut self, step: &Step) -> Result<Output, Failure> {
        let shared = &self.shared;
        let done = |()| Output::Done;
        match step {
            Step::Write { .. } | Step::Zero { .. } => unreachable!("the scheduler calls write"),
            Step::Allocate { file, len } => self.allocate(*file, *len).map(done),
            Step::Truncate { file, len } => shared.file(*file)?.truncate(*len).map(done),
            Step::Sync(file) => shared.file(*file)?.sync(&shared.counters).map(done),
            Step::SyncDir(dir) => shared.dirs.sync(dir, &shared.counters).map(done),
            Step::ReadFrames { .. } => unreachable!("the scheduler makes it a plain read"),
            Step::Read { file, at, len } => shared.read(*file, *at, *len).map(Output::Data),
            Step::List(dir) => shared.list(dir).map(Output::Entries),
            Step::Close(file) => {
                shared.close(*file);
                Ok(Output::Done)
            }
            Step::Open { file, path } => self.open(*file, path),
            Step::Create { file, path } => self.create(*file, path),
            Step::CreateDir(name) => self.create_dir(name),
            Step::RemoveDir(name) => self.remove_dir(name),
            Step::Rename { from, to } => self.rename(from, to).inspect(|_| self.shared.links.on_renamed(to)),
            Step::Remove(path) => self.remove(path),
        }
    }

    fn admit(&mut self, file: FileId, at: u64, len: u64, data: Option<&[Bytes]>) -> Result<(), Failure> {
        let file = self.shared.file(file)?;
        data.map_or(Ok(()), |data| self.shared.check_reachable(&file, data))?;
        file.check_extent(at, len)?;
        if layout::is_log(file.path.name.as_str()) {
            self.headroom.admit(&file, at, len)?;
        }
        Ok(())
    }

    fn write(&mut self, call: WriteCall<'_>) -> Result<u64, Failure> {
        let direct = if call.is_direct { self.shared.direct_fd(call.file) } else { None };
        let file = self.shared.file(call.file)?;
        let bytes = file.write(call, direct.as_deref())?;
        self.shared.counters.record_write(file.purpose, WrittenBytes::of_call(call, bytes));
        Ok(bytes)
    }

    fn open_direct(&mut self, file: FileId) -> bool {
        self.shared.direct_fd(file).is_some()
    }

    fn replace_last_block(&mut self, file: FileId, block: Option<LastBlock>) -> Option<LastBlock> {
        self.shared.file(file).ok()?.replace_last_block(block)
    }

    fn poison(&mut self, file: FileId) {
        if let Ok(file) = self.shared.file(file) {
            file.poison();
        }
    }

    fn check_writable(&self, file: FileId) -> Result<(), Failure> {
        self.shared.file(file)?.check_writable()
    }
}

impl Volume {
    pub(super) fn new(shared: Arc<Shared>, headroom_bytes: u64) -> Self {
        Self { headroom: Headroom::new(headroom_bytes), shared }
    }

    fn allocate(&self, file: FileId, len: u64) -> Result<(), Failure> {
        let file = self.shared.file(file)?;
        file.check_extent(len, 0)?;
        let at = file.length()?;
        if at >= len {
            return Ok(());
        }
        self.headroom.admit(&file, at, len - at)?;
        file.allocate(at, len, &self.shared.counters)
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
        result.map_err(|errno| failure::from_errno(path, errno))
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
        let stat = rustix::fs::fstat(&fd).map_err(|errno| failure::from_errno(path, errno))?;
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
        let metadata = file.metadata().map_err(|error| failure::from_io(path, &error))?;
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
            .map_err(|errno| failure::from_errno(name.as_str(), errno))?;
        self.shared.dirs.reset(name);
        Ok(Output::Done)
    }

    fn remove_dir(&self, name: &Name) -> Result<Output, Failure> {
        rustix::fs::unlinkat(&self.shared.dirs.root.fd, name.as_str(), AtFlags::REMOVEDIR).map_err(
            |errno| {
                // POSIX allows either errno for a non-empty directory.
                let errno = if errno == Errno::EXIST { Errno::NOTEMPTY } else { errno };
                failure::from_errno(name.as_str(), errno)
            },
        )?;
        self.shared.dirs.reset(name);
        Ok(Output::Done)
    }

    fn rename(&self, from: &Path, to: &Path) -> Result<Output, Failure> {
        self.shared.links.release(from);
        self.shared.links.release(to);
        let kind = self.with_parent_dir(from, |dir, name| kind_of(dir, name))?;
        if kind != FileType::RegularFile {
            return Err(Failure::new(ErrorKind::Other, format!("{from}: not a regular file")));
        }
        let from_dir = self.shared.dirs.open_cached(&from.dir)?;
        let to_dir = self.shared.dirs.open_cached(&to.dir)?;
        rustix::fs::renameat(from_dir, from.name.as_str(), to_dir, to.name.as_str())
            .map_err(|errno| failure::from_errno(format_args!("{from} to {to}"), errno))?;
        Ok(Output::Done)
    }

    fn remove(&self, path: &Path) -> Result<Output, Failure> {
        self.shared.links.release(path);
        self.with_parent_dir(path, |dir, name| rustix::fs::unlinkat(dir, name, AtFlags::empty()))?;
        Ok(Output::Done)
    }
}
