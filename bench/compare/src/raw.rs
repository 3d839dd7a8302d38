//! Measures raw disk performance once per round, as a baseline.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// Bytes written in advance, so that writing changes neither a file's length nor its blocks.
const FILE_BYTES: usize = 128 * LARGE_BYTES;
const SMALL_BYTES: usize = 1024;
const LARGE_BYTES: usize = 1024 * 1024;

#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskBaseline {
    /// Median of 1,024 B written and synced, milliseconds.
    pub(crate) sync_ms: f64,
    /// 99th percentile of a 1,024 B write and fsync, in milliseconds.
    pub(crate) sync_p99_ms: f64,
    /// 10^6 bytes a second, when each MiB is synced.
    pub(crate) mb_per_s: f64,
}

/// Measures small and large writes in `dir` for `time` each, then removes the test file.
pub(crate) fn measure(dir: &Path, time: Duration) -> io::Result<DiskBaseline> {
    let path = dir.join("raw");
    let file = File::options().write(true).create_new(true).open(&path)?;
    let measured = measure_in(&file, time);
    std::fs::remove_file(path)?;
    measured
}

fn measure_in(file: &File, time: Duration) -> io::Result<DiskBaseline> {
    let block = vec![0xA5; LARGE_BYTES];
    for at in (0..FILE_BYTES).step_by(LARGE_BYTES) {
        file.write_all_at(&block, at as u64)?;
    }
    file.sync_all()?;
    let mut small = time_synced_writes(file, &block[..SMALL_BYTES], time)?;
    small.sort_unstable();
    let at = |quantile: usize| small.get(small.len() * quantile / 100).copied().unwrap_or_default();
    let large = time_synced_writes(file, &block, time)?;
    let seconds = large.iter().sum::<Duration>().as_secs_f64();
    // The value is small enough to be exact in an f64.
    #[allow(clippy::cast_precision_loss)]
    let mb = (large.len() * LARGE_BYTES) as f64 / 1e6;
    Ok(DiskBaseline {
        sync_ms: at(50).as_secs_f64() * 1e3,
        sync_p99_ms: at(99).as_secs_f64() * 1e3,
        mb_per_s: mb / seconds,
    })
}

/// Writes and fsyncs blocks sequentially. Returns each duration, with at least one sample.
fn time_synced_writes(file: &File, block: &[u8], time: Duration) -> io::Result<Vec<Duration>> {
    let (begin, mut at, mut durations) = (Instant::now(), 0, Vec::new());
    while durations.is_empty() || begin.elapsed() < time {
        let start = Instant::now();
        file.write_all_at(block, at as u64)?;
        file.sync_data()?;
        durations.push(start.elapsed());
        at = (at + block.len()) % FILE_BYTES;
    }
    Ok(durations)
}
