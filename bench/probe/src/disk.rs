//! What the device does without a broker, where the load test's own baseline does not say.

use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::num::NonZeroU64;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{Advice, OFlags, fadvise};

/// Does something with every file below a directory; gives the sum of what that gave.
fn each_file(dir: &Path, with: &impl Fn(File) -> io::Result<usize>) -> io::Result<usize> {
    let mut sum = 0;
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        // A broker that runs may have renamed it since.
        sum += if path.is_dir() { each_file(&path, with)? } else { File::open(path).map_or(Ok(0), with)? };
    }
    Ok(sum)
}

/// Takes the files below a directory out of the page cache, and waits until that memory is as cold as any: a virtual
/// machine hands free pages back within seconds, and whoever reads before that is several times as fast.
pub(crate) fn evict(dir: &Path) {
    let evict = |file| Ok(fadvise(file, 0, None, Advice::DontNeed).map(|()| 0)?);
    each_file(dir, &evict).expect("the files are ours");
    std::thread::sleep(Duration::from_secs(6));
}

/// What becomes of the pages of a file that is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pages {
    /// As `cat` leaves them.
    Kept,
    /// Behind the reader, which is the fastest way from the device that was found.
    GivenBack,
}

/// MB/s at which they are read, one after the other.
pub(crate) fn read(dir: &Path, pages: Pages) -> f64 {
    let began = Instant::now();
    let read = |mut file: File| {
        let (mut block, mut bytes) = (vec![0; 1 << 20], 0);
        fadvise(&file, 0, None, Advice::Sequential)?;
        while let more @ 1.. = file.read(&mut block)? {
            bytes += more;
            if pages == Pages::GivenBack {
                fadvise(&file, 0, NonZeroU64::new(bytes as u64), Advice::DontNeed)?;
            }
        }
        Ok(bytes)
    };
    each_file(dir, &read).expect("the files are ours") as f64 / 1e6 / began.elapsed().as_secs_f64()
}

/// Blocks for direct writes, which are the fastest way to the device that was found.
pub(crate) struct Blocks {
    memory: Vec<u8>,
}

impl Blocks {
    const BYTES: usize = 4096;
    const MOST: usize = 4 << 20;

    pub(crate) fn new() -> Self {
        Self { memory: vec![0xa5; Self::MOST + Self::BYTES] }
    }

    /// A new file that takes them.
    pub(crate) fn file(path: &Path) -> io::Result<File> {
        File::options()
            .write(true)
            .create_new(true)
            .custom_flags(OFlags::DIRECT.bits().cast_signed())
            .open(path)
    }

    /// Appends so many bytes, filled up to whole blocks, and syncs them.
    pub(crate) fn append(&self, mut file: &File, bytes: usize) -> io::Result<()> {
        let aligned = &self.memory[self.memory.as_ptr().addr().wrapping_neg() % Self::BYTES..];
        let bytes = bytes.next_multiple_of(Self::BYTES);
        for at in (0..bytes).step_by(Self::MOST) {
            file.write_all(&aligned[..Self::MOST.min(bytes - at)])?;
        }
        file.sync_data()
    }
}

/// MB/s at which a file is written with a sync for every 4 MiB, two thirds of what P3 has under way: as it grows, and then
/// over what it has.
pub(crate) fn streamed(dir: &Path, seconds: u64) -> io::Result<[f64; 2]> {
    let path = dir.join(format!("malachi-streamed-{}", std::process::id()));
    let (mut file, blocks, began) = (Blocks::file(&path)?, Blocks::new(), Instant::now());
    let mut count = 0;
    while began.elapsed().as_secs() < seconds {
        blocks.append(&file, Blocks::MOST)?;
        count += 1;
    }
    let grown = began.elapsed();
    file.rewind()?;
    (0..count).try_for_each(|_| blocks.append(&file, Blocks::MOST))?;
    let rates =
        [grown, began.elapsed() - grown].map(|took| (count * Blocks::MOST) as f64 / 1e6 / took.as_secs_f64());
    std::fs::remove_file(path)?;
    Ok(rates)
}

/// MB/s at which so many files grow in turn, by a block and a sync each, thirty-two at a time.
pub(crate) fn scattered(dir: &Path, files: usize, block_bytes: usize, seconds: u64) -> io::Result<f64> {
    const THREADS: usize = 32;
    let dir = dir.join(format!("malachi-scattered-{}", std::process::id()));
    std::fs::create_dir(&dir)?;
    let create = |number: usize| {
        // A directory for each, as copies have: where a file lies decides what its sync writes.
        let own = dir.join(number.to_string());
        let file = std::fs::create_dir(&own).and_then(|()| Blocks::file(&own.join("log")))?;
        file.sync_all().map(|()| file)
    };
    let all = (0..files).map(create).collect::<io::Result<Vec<File>>>()?;
    let (blocks, began) = (Blocks::new(), Instant::now());
    let grow = |files: &[File]| {
        let mut turns = files.iter().cycle().take_while(|_| began.elapsed().as_secs() < seconds);
        turns.try_for_each(|file| blocks.append(file, block_bytes))
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> =
            all.chunks(files.div_ceil(THREADS)).map(|files| scope.spawn(|| grow(files))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("it does not panic"))
    })?;
    let took = began.elapsed().as_secs_f64();
    let bytes = all.iter().map(|mut file| file.stream_position()).sum::<io::Result<u64>>()?;
    std::fs::remove_dir_all(dir)?;
    Ok(bytes as f64 / 1e6 / took)
}
