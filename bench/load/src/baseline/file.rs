//! A circular log file, written with plain system calls through the page cache.

use std::fs::File;
use std::io::{self, IoSlice, Write};
use std::path::Path;
use std::time::Duration;

use tempfile::NamedTempFile;

use super::{Measurement, repeat};

/// Measures overwriting and fsyncing one block at a time.
pub fn fsync(dir: &Path, block_bytes: usize, time: Duration) -> io::Result<Measurement> {
    let mut file = RawFile::for_blocks(dir, block_bytes)?;
    let block = vec![0xa5; block_bytes];
    repeat(time, || file.store(&[&block]))
}

/// A temporary file whose writes wrap around at a fixed length.
#[derive(Debug)]
pub struct RawFile {
    /// It keeps its name, because some file systems skip the fsync of an unlinked file.
    file: NamedTempFile,
    position: u64,
    len: u64,
}

impl RawFile {
    /// Creates, fills and fsyncs a file, so that writes change neither its length nor its block allocation.
    pub fn new(dir: &Path, len: u64) -> io::Result<Self> {
        Self::growing(dir, len)?.filled(1 << 20)?.synced()
    }

    /// Creates an empty file. Extending it costs each fsync an extra metadata write.
    pub fn growing(dir: &Path, len: u64) -> io::Result<Self> {
        Ok(Self { file: NamedTempFile::with_prefix_in("malachi-baseline-", dir)?, position: 0, len })
    }

    /// Fills the file in chunks of about `block_bytes`, because the first write determines the size of its
    /// page cache folios.
    pub(super) fn for_blocks(dir: &Path, block_bytes: usize) -> io::Result<Self> {
        let chunk_bytes = block_bytes.next_power_of_two().max(4096);
        Self::growing(dir, chunk_bytes.max(8 << 20) as u64)?.filled(chunk_bytes)?.synced()
    }

    fn filled(mut self, chunk_bytes: usize) -> io::Result<Self> {
        let chunk = vec![0xa5; chunk_bytes];
        for at in (0..self.len).step_by(chunk_bytes) {
            self.file.write_all(&chunk[..(self.len - at).min(chunk_bytes as u64) as usize])?;
        }
        Ok(self)
    }

    fn synced(self) -> io::Result<Self> {
        self.file.as_file().sync_all().map(|()| self)
    }

    /// Writes `slices` after the previous write. Does not fsync.
    pub fn write(&mut self, slices: &[impl AsRef<[u8]>]) -> io::Result<()> {
        let slices: Vec<_> = slices.iter().map(|slice| IoSlice::new(slice.as_ref())).collect();
        let len = slices.iter().map(|slice| slice.len()).sum::<usize>();
        if self.position + len as u64 > self.len {
            self.position = 0;
        }
        if rustix::io::pwritev(&self.file, &slices, self.position)? != len {
            return Err(io::Error::other("a short write; the volume may be full"));
        }
        self.position += len as u64;
        Ok(())
    }

    /// Moves the next write to the start of the file, which aligns it.
    pub fn rewind(&mut self) {
        self.position = 0;
    }

    /// Writes and fsyncs.
    pub fn store(&mut self, slices: &[impl AsRef<[u8]>]) -> io::Result<()> {
        self.write(slices).and_then(|()| self.file.as_file().sync_data())
    }
}

/// Syncs the whole file system that contains `dir`.
pub fn sync_file_system(dir: &Path) -> io::Result<()> {
    rustix::fs::syncfs(File::open(dir)?).map_err(io::Error::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_wrap_around_instead_of_growing_the_file() -> io::Result<()> {
        let mut raw = RawFile::new(&std::env::temp_dir(), 5)?;
        [["a", "b"], ["c", "d"], ["e", "f"]].iter().try_for_each(|slices| raw.write(slices))?;
        assert_eq!(std::fs::read(raw.file.path())?, b"efcd\xa5");
        Ok(())
    }
}
