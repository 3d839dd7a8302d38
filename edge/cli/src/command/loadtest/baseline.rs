//! What the machine does without a broker: the disk, appending blocks with a sync after each and without any; memory,
//! copied; and the loopback, carrying a request there and a short answer back.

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
const TIME: Duration = Duration::from_secs(1);
/// The file is written over when it has this many bytes, or one block.
const FILE_BYTES: usize = 64 * 1024 * 1024;
/// A growing file takes no more of the volume than this.
const GROWN_BYTES_MAX: usize = 2 << 30;
/// Blocks of the measurement of throughput.
const LARGE_BYTES: usize = 1024 * 1024;
/// Bytes of an answer: that of a produce request.
const ANSWER_BYTES: usize = 14;
/// Copied at a time; more than the caches of a processor hold, as what a broker moves is.
const COPIED_BYTES: usize = 64 * 1024 * 1024;

/// What the machine does by itself.
#[derive(Clone, Copy, Debug)]
pub(super) struct Baseline {
    /// Bytes of a block.
    pub(super) block_bytes: usize,
    /// A block written and synced, one after the other.
    pub(super) sync: Summary,
    /// Bytes a second when blocks of a mebibyte are written and synced.
    pub(super) disk_bytes_per_s: u64,
    /// The same into a file that grows, as a log does until retention gives it old files to write over.
    pub(super) grow_bytes_per_s: u64,
    /// Bytes a second when blocks of a mebibyte are written and never synced.
    pub(super) write_bytes_per_s: u64,
    /// Bytes a second that one thread copies from memory to memory.
    pub(super) copy_bytes_per_s: u64,
    /// A block sent and an answer received, on as many connections as the run has.
    pub(super) loopback: Summary,
    /// How many of those a second.
    pub(super) loopback_per_s: u64,
}

pub(super) async fn measure(dir: &Path, block_bytes: usize, connections: u32) -> anyhow::Result<Baseline> {
    let path = dir.join(format!("malachi-baseline-{}", std::process::id()));
    let disk = {
        let path = path.clone();
        tokio::task::spawn_blocking(move || disk(&path, block_bytes)).await?
    };
    // Whether it was measured or not, nothing stays.
    let removed = std::fs::remove_file(&path);
    let Disk {
        sync,
        grown_per_s: grow_bytes_per_s,
        synced_per_s: disk_bytes_per_s,
        written_per_s: write_bytes_per_s,
    } = disk.with_context(|| path.display().to_string())?;
    removed.with_context(|| path.display().to_string())?;
    let copy_bytes_per_s = tokio::task::spawn_blocking(copy).await?;
    // On all cores, as the load and a broker are together.
    let everywhere = move || tokio::runtime::Runtime::new()?.block_on(loopback(block_bytes, connections));
    let (loopback, loopback_per_s) = tokio::task::spawn_blocking(everywhere).await??;
    Ok(Baseline {
        block_bytes,
        sync,
        disk_bytes_per_s,
        grow_bytes_per_s,
        write_bytes_per_s,
        copy_bytes_per_s,
        loopback,
        loopback_per_s,
    })
}

/// What was measured of the disk.
struct Disk {
    sync: Summary,
    synced_per_s: u64,
    grown_per_s: u64,
    written_per_s: u64,
}

fn disk(path: &Path, block_bytes: usize) -> io::Result<Disk> {
    let file = File::options().read(true).write(true).create_new(true).open(path)?;
    let mut end = 0;
    // Written in advance, as the broker writes its logs: growing a file costs a second write for its size.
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
    Ok(Disk { sync: latencies.summary(), grown_per_s, synced_per_s, written_per_s })
}

/// Writes for a time, with a sync after each block if those are recorded; gives bytes a second.
fn append(
    file: &File,
    block_bytes: usize,
    end: usize,
    mut syncs: Option<&mut Recorder<'_>>,
) -> io::Result<u64> {
    let block = vec![0xa5; block_bytes];
    let (begin, mut at, mut written) = (Instant::now(), 0, 0);
    while begin.elapsed() < TIME {
        if at + block_bytes > end {
            at = 0;
        }
        let start = Instant::now();
        file.write_all_at(&block, at as u64)?;
        if let Some(syncs) = &mut syncs {
            file.sync_data()?;
            syncs.add(start.elapsed());
        }
        at += block_bytes;
        written += block_bytes as u64;
    }
    Ok((written as f64 / begin.elapsed().as_secs_f64()) as u64)
}

/// Copies memory for a time; gives bytes a second.
fn copy() -> u64 {
    let (from, mut to) = (vec![0xa5_u8; COPIED_BYTES], vec![0; COPIED_BYTES]);
    let (begin, mut copied) = (Instant::now(), 0);
    while begin.elapsed() < TIME {
        to.copy_from_slice(std::hint::black_box(&from));
        std::hint::black_box(&mut to);
        copied += COPIED_BYTES as u64;
    }
    (copied as f64 / begin.elapsed().as_secs_f64()) as u64
}

async fn loopback(block_bytes: usize, connections: u32) -> io::Result<(Summary, u64)> {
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
        stream.write_all(&[0; ANSWER_BYTES]).await?;
    }
}

async fn exchange(mut stream: TcpStream, block_bytes: usize, latencies: &Latencies) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let (block, mut answer) = (vec![0; block_bytes], [0; ANSWER_BYTES]);
    let begin = Instant::now();
    let mut recorder = Recorder::new(latencies);
    while begin.elapsed() < TIME {
        let start = Instant::now();
        stream.write_all(&block).await?;
        stream.read_exact(&mut answer).await?;
        recorder.add(start.elapsed());
    }
    Ok(())
}
