//! Measures the hardware without a broker: disk writes with and without fsync, memory bandwidth and loopback
//! round trips.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::stats::{Latencies, Recorder, Summary};

/// Time spent on each measurement.
const MEASUREMENT_TIME: Duration = Duration::from_secs(1);
/// Size of the preallocated file, unless one block is larger. Writes wrap around at its end.
const FILE_BYTES: usize = 64 * 1024 * 1024;
/// Size limit for the growing-file measurement.
const GROWN_BYTES_MAX: usize = 2 << 30;
/// Block size for the throughput measurements.
const LARGE_BYTES: usize = 1024 * 1024;
/// Size of a produce response.
const RESPONSE_BYTES: usize = 14;
/// Larger than the CPU caches, like a broker's working set.
const COPIED_BYTES: usize = 64 * 1024 * 1024;

/// Raw hardware performance, for comparison with a run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Baseline {
    /// Block size for the latency measurements.
    pub(super) block_bytes: usize,
    /// Latency of writing and fsyncing one block at a time.
    pub(super) sync: Summary,
    /// Throughput of fsynced 1 MiB writes to a preallocated file.
    pub(super) disk_bytes_per_s: u64,
    /// Throughput of fsynced 1 MiB writes to a growing file. A log grows until retention frees files for
    /// reuse.
    pub(super) grow_bytes_per_s: u64,
    /// Throughput of 1 MiB writes without fsync.
    pub(super) write_bytes_per_s: u64,
    /// Single-threaded memory copy bandwidth.
    pub(super) memcpy_bytes_per_s: u64,
    /// Round-trip latency of one block and a short response, with the run's number of connections.
    pub(super) loopback: Summary,
    /// Loopback round trips per second.
    pub(super) loopback_per_s: u64,
}

pub(super) async fn measure(dir: &Path, block_bytes: usize, connections: u32) -> anyhow::Result<Baseline> {
    let path = dir.join(format!("malachi-baseline-{}", std::process::id()));
    let disk = {
        let path = path.clone();
        tokio::task::spawn_blocking(move || measure_disk(&path, block_bytes)).await?
    };
    // Remove the file even if the measurement failed.
    let removed = std::fs::remove_file(&path);
    let DiskBaseline {
        sync,
        grown_per_s: grow_bytes_per_s,
        synced_per_s: disk_bytes_per_s,
        written_per_s: write_bytes_per_s,
    } = disk.with_context(|| path.display().to_string())?;
    removed.with_context(|| path.display().to_string())?;
    let memcpy_bytes_per_s = tokio::task::spawn_blocking(measure_memcpy).await?;
    // Use all cores, as the load generator and a local broker do together.
    let on_all_cores =
        move || tokio::runtime::Runtime::new()?.block_on(measure_loopback(block_bytes, connections));
    let (loopback, loopback_per_s) = tokio::task::spawn_blocking(on_all_cores).await??;
    Ok(Baseline {
        block_bytes,
        sync,
        disk_bytes_per_s,
        grow_bytes_per_s,
        write_bytes_per_s,
        memcpy_bytes_per_s,
        loopback,
        loopback_per_s,
    })
}

struct DiskBaseline {
    sync: Summary,
    synced_per_s: u64,
    grown_per_s: u64,
    written_per_s: u64,
}

fn measure_disk(path: &Path, block_bytes: usize) -> io::Result<DiskBaseline> {
    let file = File::options().read(true).write(true).create_new(true).open(path)?;
    let mut end = 0;
    // Preallocate as the broker does. Extending a file costs an extra metadata write.
    while end < FILE_BYTES.max(block_bytes) {
        file.write_all_at(&vec![0; LARGE_BYTES], end as u64)?;
        end += LARGE_BYTES;
    }
    file.sync_all()?;
    let latencies = Latencies::new();
    append(&file, block_bytes, end, Some(&mut Recorder::new(&latencies)))?;
    let synced_per_s = append(&file, LARGE_BYTES, end, Some(&mut Recorder::new(&Latencies::new())))?;
    let written_per_s = append(&file, LARGE_BYTES, end, None)?;
    file.set_len(0)?;
    let grown_per_s =
        append(&file, LARGE_BYTES, GROWN_BYTES_MAX, Some(&mut Recorder::new(&Latencies::new())))?;
    Ok(DiskBaseline { sync: latencies.summary(), grown_per_s, synced_per_s, written_per_s })
}

/// Writes blocks for `MEASUREMENT_TIME` and returns bytes per second. With `syncs`, fsyncs each block and
/// records its latency.
fn append(
    file: &File,
    block_bytes: usize,
    end: usize,
    mut syncs: Option<&mut Recorder<'_>>,
) -> io::Result<u64> {
    let block = vec![0xa5; block_bytes];
    let (begin, mut offset, mut written) = (Instant::now(), 0, 0);
    while begin.elapsed() < MEASUREMENT_TIME {
        if offset + block_bytes > end {
            offset = 0;
        }
        let start = Instant::now();
        file.write_all_at(&block, offset as u64)?;
        if let Some(syncs) = &mut syncs {
            file.sync_data()?;
            syncs.add(start.elapsed());
        }
        offset += block_bytes;
        written += block_bytes as u64;
    }
    Ok((written as f64 / begin.elapsed().as_secs_f64()) as u64)
}

/// Returns the memory copy bandwidth in bytes per second.
fn measure_memcpy() -> u64 {
    let (from, mut to) = (vec![0xa5_u8; COPIED_BYTES], vec![0; COPIED_BYTES]);
    let (begin, mut copied) = (Instant::now(), 0);
    while begin.elapsed() < MEASUREMENT_TIME {
        to.copy_from_slice(std::hint::black_box(&from));
        std::hint::black_box(&mut to);
        copied += COPIED_BYTES as u64;
    }
    (copied as f64 / begin.elapsed().as_secs_f64()) as u64
}

async fn measure_loopback(block_bytes: usize, connections: u32) -> io::Result<(Summary, u64)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let server = tokio::spawn(async move {
        let mut tasks = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            tasks.spawn(echo(stream, block_bytes));
        }
    });
    let latencies = std::sync::Arc::new(Latencies::new());
    let mut tasks = JoinSet::new();
    let begin = Instant::now();
    for _ in 0..connections {
        let latencies = std::sync::Arc::clone(&latencies);
        tasks.spawn(
            async move { exchange(TcpStream::connect(address).await?, block_bytes, &latencies).await },
        );
    }
    let mut result = Ok(());
    while let Some(done) = tasks.join_next().await {
        result = result.and(done.unwrap_or_else(|error| Err(io::Error::other(error))));
    }
    server.abort();
    result?;
    let summary = latencies.summary();
    Ok((summary, (summary.count as f64 / begin.elapsed().as_secs_f64()) as u64))
}

async fn echo(mut stream: TcpStream, block_bytes: usize) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut block = vec![0; block_bytes];
    loop {
        stream.read_exact(&mut block).await?;
        stream.write_all(&[0; RESPONSE_BYTES]).await?;
    }
}

async fn exchange(mut stream: TcpStream, block_bytes: usize, latencies: &Latencies) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let (block, mut response) = (vec![0; block_bytes], [0; RESPONSE_BYTES]);
    let begin = Instant::now();
    let mut recorder = Recorder::new(latencies);
    while begin.elapsed() < MEASUREMENT_TIME {
        let start = Instant::now();
        stream.write_all(&block).await?;
        stream.read_exact(&mut response).await?;
        recorder.add(start.elapsed());
    }
    Ok(())
}
