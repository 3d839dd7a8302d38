//! What the device does without a broker, where the load test's own baseline does not say.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::time::{Duration, Instant};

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

/// Takes the files below a directory out of the page cache.
pub(crate) fn evict(dir: &Path) {
    let evict = |file| Ok(rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed).map(|()| 0)?);
    each_file(dir, &evict).expect("the files are ours");
}

/// MB/s at which they are read, one after the other.
pub(crate) fn read(dir: &Path) -> f64 {
    let began = Instant::now();
    let read = |mut file: File| {
        let (mut block, mut bytes) = (vec![0; 1 << 20], 0);
        while let more @ 1.. = file.read(&mut block)? {
            bytes += more;
        }
        Ok(bytes)
    };
    each_file(dir, &read).expect("the files are ours") as f64 / 1e6 / began.elapsed().as_secs_f64()
}

/// The least that any durable log does at a fixed rate: blocks appended when they are due, all that are due under one sync.
/// Gives p99 and p99.9 from due to synced, milliseconds.
pub(crate) fn paced(dir: &Path, block_bytes: usize, per_second: u32, seconds: u32) -> io::Result<[f64; 2]> {
    let path = dir.join("paced");
    let (mut file, block) = (File::create(&path)?, vec![0xa5; block_bytes]);
    let (began, count) = (Instant::now(), per_second * seconds);
    let due = |number: u32| began + Duration::from_secs(1) * number / per_second;
    let (mut times, mut next) = (Vec::new(), 0);
    while next < count {
        std::thread::sleep(due(next).saturating_duration_since(Instant::now()));
        let (first, now) = (next, Instant::now());
        while next < count && due(next) <= now {
            file.write_all(&block)?;
            next += 1;
        }
        file.sync_data()?;
        times.extend((first..next).map(|number| due(number).elapsed()));
    }
    std::fs::remove_file(path)?;
    times.sort_unstable();
    Ok([990, 999].map(|share| times[times.len() * share / 1000].as_secs_f64() * 1e3))
}
