//! A minimal fixed-rate pipeline from producer to disk to consumer, as a baseline for end-to-end latency.
//!
//! It has no protocol or checksums and writes one preallocated file. The producer, server and consumer each
//! have a thread. The server reads everything that has arrived, writes and fsyncs it, and sends it on.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::FallocateFlags;

use super::disk::DirectBuffer;
use super::socket_pairs;
use crate::Summary;

/// Maximum number of blocks per fsync.
const FLUSH_BLOCKS: usize = 32;

/// Measures the latency from a block's scheduled send time to its arrival at the consumer.
pub fn paced_pipeline(dir: &Path, block_bytes: usize, per_second: u32, seconds: u32) -> io::Result<Summary> {
    let dir = tempfile::tempdir_in(dir)?;
    let count = per_second * (seconds + 1);
    let file = DirectBuffer::create_file(&dir.path().join("log"))?;
    rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, u64::from(count) * (block_bytes as u64 + 4096))?;
    file.sync_all()?;
    let (client_side, server_side) = socket_pairs(2)?;
    // The receive buffers must hold what arrives during an fsync. If `rmem_max` is too low for that, kernel
    // autotuning does better than an explicit size.
    let rmem_max = std::fs::read_to_string("/proc/sys/net/core/rmem_max")?;
    if rmem_max.trim().parse().is_ok_and(|rmem_max: usize| rmem_max >= FLUSH_BLOCKS * block_bytes) {
        for socket in [&server_side[0], &client_side[1]] {
            rustix::net::sockopt::set_socket_recv_buffer_size(socket, FLUSH_BLOCKS * block_bytes)?;
        }
    }
    let mut producer = &client_side[0];
    let mut consumer = &client_side[1];
    let started = Instant::now() + Duration::from_millis(100);
    let due = |number: u32| started + Duration::from_secs(1) * number / per_second;
    let latencies = std::thread::scope(|scope| {
        // The server owns its sockets, so the other two threads stop if it fails.
        scope.spawn(move || serve(&server_side[0], &server_side[1], &file, block_bytes, count as usize));
        scope.spawn(move || {
            let block = vec![0xa5; block_bytes];
            (0..count).try_for_each(|number| {
                std::thread::sleep(due(number).saturating_duration_since(Instant::now()));
                producer.write_all(&block)
            })
        });
        let mut block = vec![0; block_bytes];
        let receive = |number| consumer.read_exact(&mut block).map(|()| due(number).elapsed());
        (0..count).map(receive).collect::<io::Result<Vec<Duration>>>()
    })?;
    // The first second is for warming up.
    Ok(latencies.into_iter().skip(per_second as usize).collect())
}

fn serve(
    mut from: &TcpStream,
    mut to: &TcpStream,
    file: &File,
    block_bytes: usize,
    count: usize,
) -> io::Result<()> {
    let blocks = DirectBuffer::new();
    let mut buffer = vec![0; FLUSH_BLOCKS * block_bytes];
    let mut remaining = count * block_bytes;
    while remaining > 0 {
        let mut filled = 0;
        while filled == 0 || filled < buffer.len() && rustix::io::ioctl_fionread(from)? > 0 {
            from.read_exact(&mut buffer[filled..filled + block_bytes])?;
            filled += block_bytes;
        }
        blocks.append(file, filled)?;
        to.write_all(&buffer[..filled])?;
        remaining -= filled;
    }
    Ok(())
}
