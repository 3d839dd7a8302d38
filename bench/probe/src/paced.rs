//! The least that carries records from a producer over a disk to a consumer at a fixed rate: no protocol, no checksum, one
//! file whose blocks were allocated before.
//!
//! A thread for each of the three. The server takes all that has arrived, writes and syncs it, and sends it on.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::FallocateFlags;

use crate::bare::pairs;
use crate::disk::Blocks;

/// Blocks under one sync, at the most.
const FLUSH_BLOCKS: usize = 32;

/// p99 and p99.9 from when a block was due until the consumer had it, milliseconds.
pub(crate) fn measure(dir: &Path, block_bytes: usize, per_second: u32, seconds: u32) -> io::Result<[f64; 2]> {
    let (path, count) = (dir.join("paced"), per_second * (seconds + 1));
    let file = Blocks::file(&path)?;
    std::fs::remove_file(path)?;
    rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, u64::from(count) * (block_bytes as u64 + 4096))?;
    file.sync_all()?;
    let (near, far) = pairs(2)?;
    // What arrives during a sync must find room. Where so much may not be asked for, the kernel's own tuning gives more.
    let most = std::fs::read_to_string("/proc/sys/net/core/rmem_max")?;
    if most.trim().parse().is_ok_and(|most: usize| most >= FLUSH_BLOCKS * block_bytes) {
        for socket in [&far[0], &near[1]] {
            rustix::net::sockopt::set_socket_recv_buffer_size(socket, FLUSH_BLOCKS * block_bytes)?;
        }
    }
    let (mut producer, mut consumer) = (&near[0], &near[1]);
    let began = Instant::now() + Duration::from_millis(100);
    let due = |number: u32| began + Duration::from_secs(1) * number / per_second;
    let mut times = std::thread::scope(|scope| {
        // It owns its sockets, so that the other two end when it fails.
        scope.spawn(move || serve(&far[0], &far[1], &file, block_bytes, count as usize));
        scope.spawn(move || {
            let block = vec![0xa5; block_bytes];
            (0..count).try_for_each(|number| {
                std::thread::sleep(due(number).saturating_duration_since(Instant::now()));
                producer.write_all(&block)
            })
        });
        let mut block = vec![0; block_bytes];
        let take = |number| consumer.read_exact(&mut block).map(|()| due(number).elapsed());
        (0..count).map(take).collect::<io::Result<Vec<Duration>>>()
    })?;
    // The first second is for warming up.
    times.drain(..per_second as usize);
    times.sort_unstable();
    Ok([990, 999].map(|share| times[times.len() * share / 1000].as_secs_f64() * 1e3))
}

fn serve(
    mut from: &TcpStream,
    mut to: &TcpStream,
    file: &File,
    block_bytes: usize,
    count: usize,
) -> io::Result<()> {
    let (blocks, mut buffer, mut left) =
        (Blocks::new(), vec![0; FLUSH_BLOCKS * block_bytes], count * block_bytes);
    while left > 0 {
        let mut whole = 0;
        while whole == 0 || whole < buffer.len() && rustix::io::ioctl_fionread(from)? > 0 {
            from.read_exact(&mut buffer[whole..whole + block_bytes])?;
            whole += block_bytes;
        }
        blocks.append(file, whole)?;
        to.write_all(&buffer[..whole])?;
        left -= whole;
    }
    Ok(())
}
