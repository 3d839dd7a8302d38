//! The raw baseline: the same bytes written with plain system calls in the same directory.

use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;

/// Bytes written by one call while a file is prepared.
const CHUNK: usize = 1024 * 1024;

/// A fully prewritten file, so that overwriting it changes neither its length nor its block allocation.
#[derive(Debug)]
pub(crate) struct RawFile {
    file: File,
    path: PathBuf,
    position: u64,
    len: u64,
}

impl RawFile {
    /// Creates, fills and fsyncs a file of `len` bytes.
    pub(crate) fn new(path: &Path, len: u64) -> io::Result<Self> {
        let raw = Self::unsynced(path, len)?;
        raw.file.sync_all()?;
        Ok(raw)
    }

    /// Creates and fills a file without an fsync. Use [`sync_file_system`] after creating many.
    pub(crate) fn unsynced(path: &Path, len: u64) -> io::Result<Self> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(true).open(path)?;
        let chunk = vec![0xA5; CHUNK];
        let mut position = 0;
        while position < len {
            let size = usize::try_from(len - position).unwrap_or(CHUNK).min(CHUNK);
            file.write_all_at(&chunk[..size], position)?;
            position += size as u64;
        }
        Ok(Self { file, path: path.to_owned(), position: 0, len })
    }

    /// Writes `slices` after the previous write, wrapping around at the end of the file. Does not fsync.
    pub(crate) fn write(&mut self, slices: &[Bytes]) -> io::Result<()> {
        let len = slices.iter().map(Bytes::len).sum::<usize>();
        if self.position + len as u64 > self.len {
            self.position = 0;
        }
        let slices: Vec<_> = slices.iter().map(|slice| IoSlice::new(slice)).collect();
        if rustix::io::pwritev(&self.file, &slices, self.position)? != len {
            return Err(io::Error::other("a short write"));
        }
        self.position += len as u64;
        Ok(())
    }

    /// Makes what was written durable.
    pub(crate) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    pub(crate) fn remove(self) -> io::Result<()> {
        std::fs::remove_file(self.path)
    }
}

/// Syncs the whole file system that contains `dir`.
pub(crate) fn sync_file_system(dir: &Path) -> io::Result<()> {
    rustix::fs::syncfs(File::open(dir)?).map_err(io::Error::from)
}
