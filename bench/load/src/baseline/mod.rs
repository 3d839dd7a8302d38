//! What this machine does without a broker. Every function blocks, and removes the files that it creates.

pub mod disk;
mod echo;
mod file;
mod paced;
mod server;

use std::hint::black_box;
use std::io;
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

pub use self::echo::echo_server;
pub use self::file::{RawFile, fsync, sync_file_system};
pub use self::paced::paced_pipeline;
pub use self::server::durable_server;
use crate::{Latencies, Summary};

/// The same size as a produce response.
const REPLY: [u8; 14] = [0; 14];

/// The rate and latency of an operation.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Measurement {
    pub per_second: f64,
    pub latency: Summary,
}

impl Measurement {
    /// Summarizes the operations from `started` until now.
    pub fn since(started: Instant, latencies: &Latencies) -> Self {
        let elapsed = started.elapsed();
        let latency = latencies.summary();
        Self { per_second: latency.count as f64 / elapsed.as_secs_f64(), latency }
    }
}

/// Repeats `operation` for `time`, and at least once.
pub fn repeat(time: Duration, mut operation: impl FnMut() -> io::Result<()>) -> io::Result<Measurement> {
    let latencies = Latencies::new();
    let started = Instant::now();
    loop {
        let before = Instant::now();
        operation()?;
        latencies.record(before.elapsed());
        if started.elapsed() >= time {
            return Ok(Measurement::since(started, &latencies));
        }
    }
}

/// Single-threaded memory copy bandwidth, in bytes per second.
pub fn memory_copy(time: Duration) -> io::Result<f64> {
    /// Larger than the CPU caches, like a broker's working set.
    const BYTES: usize = 64 << 20;
    let from = vec![0xa5_u8; BYTES];
    let mut to = vec![0; BYTES];
    let copies = repeat(time, || {
        to.copy_from_slice(black_box(&from));
        black_box(&mut to);
        Ok(())
    })?;
    Ok(copies.per_second * BYTES as f64)
}

/// Opens `count` loopback connections and returns their client and server ends.
fn socket_pairs(count: usize) -> io::Result<(Vec<TcpStream>, Vec<TcpStream>)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let pair = |_| {
        let client = TcpStream::connect(listener.local_addr()?)?;
        let server = listener.accept()?.0;
        client.set_nodelay(true).and(server.set_nodelay(true)).map(|()| (client, server))
    };
    (0..count).map(pair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn baselines_measure_at_least_once_and_leave_no_files() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        assert_eq!(fsync(dir.path(), 100, Duration::ZERO)?.latency.count, 1);
        assert_eq!(durable_server(dir.path(), 1, 100, 2, Duration::ZERO)?.latency.count, 1);
        assert_eq!(std::fs::read_dir(dir.path())?.count(), 0);
        Ok(())
    }
}
