//! The device's throughput: cached and cold reads, and direct writes.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::num::NonZeroU64;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{Advice, OFlags, fadvise};

/// Calls `visit` on every file under `dir` and sums the results.
fn sum_over_files(dir: &Path, visit: &impl Fn(File) -> io::Result<usize>) -> io::Result<usize> {
    let mut sum = 0;
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        // A running broker may have renamed the file in the meantime.
        sum += if path.is_dir() {
            sum_over_files(&path, visit)?
        } else {
            File::open(path).map_or(Ok(0), visit)?
        };
    }
    Ok(sum)
}

/// Evicts the files under `dir` from the page cache, then waits.
///
/// A virtual machine returns free pages to its host within seconds. Reads before that are several times
/// faster than truly cold ones.
pub fn evict(dir: &Path) {
    let evict = |file| Ok(fadvise(file, 0, None, Advice::DontNeed).map(|()| 0)?);
    sum_over_files(dir, &evict).expect("failed to evict the files");
    std::thread::sleep(Duration::from_secs(6));
}

/// What happens to a file's cached pages as it is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PageCache {
    /// They stay cached, as with `cat`.
    Keep,
    /// They are dropped once read, which is the fastest cold read that we have found.
    DropBehind,
}

/// Reads all files under `dir` sequentially and returns MB/s.
pub fn read(dir: &Path, pages: PageCache) -> f64 {
    let started = Instant::now();
    let read = |mut file: File| {
        let mut block = vec![0; 1 << 20];
        let mut bytes = 0;
        fadvise(&file, 0, None, Advice::Sequential)?;
        while let len @ 1.. = file.read(&mut block)? {
            bytes += len;
            if pages == PageCache::DropBehind {
                fadvise(&file, 0, NonZeroU64::new(bytes as u64), Advice::DontNeed)?;
            }
        }
        Ok(bytes)
    };
    sum_over_files(dir, &read).expect("failed to read the files") as f64
        / 1e6
        / started.elapsed().as_secs_f64()
}

/// An aligned buffer for direct I/O, which is the fastest way to write that we have found.
pub(super) struct DirectBuffer {
    memory: Vec<u8>,
}

impl DirectBuffer {
    const ALIGNMENT: usize = 4096;
    const WRITE_BYTES_MAX: usize = 4 << 20;

    pub(super) fn new() -> Self {
        Self { memory: vec![0xa5; Self::WRITE_BYTES_MAX + Self::ALIGNMENT] }
    }

    /// Creates a file with `O_DIRECT`.
    pub(super) fn create_file(path: &Path) -> io::Result<File> {
        File::options()
            .write(true)
            .create_new(true)
            .custom_flags(OFlags::DIRECT.bits().cast_signed())
            .open(path)
    }

    /// Appends `bytes`, rounded up to the alignment, and fsyncs.
    pub(super) fn append(&self, mut file: &File, bytes: usize) -> io::Result<()> {
        let aligned = &self.memory[self.memory.as_ptr().addr().wrapping_neg() % Self::ALIGNMENT..];
        let bytes = bytes.next_multiple_of(Self::ALIGNMENT);
        for at in (0..bytes).step_by(Self::WRITE_BYTES_MAX) {
            file.write_all(&aligned[..Self::WRITE_BYTES_MAX.min(bytes - at)])?;
        }
        file.sync_data()
    }
}

/// Sequential write throughput in MB/s, first appending and then overwriting. Fsyncs every 4 MiB, which is
/// two thirds of what load P3 keeps in flight.
pub fn sequential_write(dir: &Path, seconds: u64) -> io::Result<[f64; 2]> {
    let dir = tempfile::tempdir_in(dir)?;
    let mut file = DirectBuffer::create_file(&dir.path().join("log"))?;
    let blocks = DirectBuffer::new();
    let started = Instant::now();
    let mut count = 0;
    while started.elapsed().as_secs() < seconds {
        blocks.append(&file, DirectBuffer::WRITE_BYTES_MAX)?;
        count += 1;
    }
    let grown = started.elapsed();
    file.rewind()?;
    (0..count).try_for_each(|_| blocks.append(&file, DirectBuffer::WRITE_BYTES_MAX))?;
    let rates = [grown, started.elapsed() - grown]
        .map(|elapsed| (count * DirectBuffer::WRITE_BYTES_MAX) as f64 / 1e6 / elapsed.as_secs_f64());
    Ok(rates)
}

/// Throughput in MB/s when 32 threads append to `files` files round-robin, with one fsync per block.
pub fn scattered_write(dir: &Path, files: usize, block_bytes: usize, seconds: u64) -> io::Result<f64> {
    const THREADS: usize = 32;
    let dir = tempfile::tempdir_in(dir)?;
    let create = |number: usize| {
        // Use one directory per file, as replicas do, because a file's location affects what its fsync
        // writes.
        let subdir = dir.path().join(number.to_string());
        let file =
            std::fs::create_dir(&subdir).and_then(|()| DirectBuffer::create_file(&subdir.join("log")))?;
        file.sync_all().map(|()| file)
    };
    let all = (0..files).map(create).collect::<io::Result<Vec<File>>>()?;
    let blocks = DirectBuffer::new();
    let started = Instant::now();
    let grow = |files: &[File]| {
        let mut rotation = files.iter().cycle().take_while(|_| started.elapsed().as_secs() < seconds);
        rotation.try_for_each(|file| blocks.append(file, block_bytes))
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> =
            all.chunks(files.div_ceil(THREADS)).map(|files| scope.spawn(|| grow(files))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("a writer thread panicked"))
    })?;
    let elapsed = started.elapsed().as_secs_f64();
    let bytes = all.iter().map(|mut file| file.stream_position()).sum::<io::Result<u64>>()?;
    Ok(bytes as f64 / 1e6 / elapsed)
}
