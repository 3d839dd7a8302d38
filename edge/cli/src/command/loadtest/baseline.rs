//! Measures the hardware without a broker: disk writes with and without fsync, memory bandwidth and loopback
//! round trips.

use std::io;
use std::path::Path;
use std::time::Duration;

use load::Summary;
use load::baseline::{Measurement, RawFile, echo_server, memory_copy, repeat};

/// Time spent on each measurement.
const MEASUREMENT_TIME: Duration = Duration::from_secs(1);
/// Size of the preallocated file, unless one block is larger. Writes wrap around at its end.
const FILE_BYTES: usize = 64 * 1024 * 1024;
/// Size limit for the growing-file measurement.
const GROWN_BYTES_MAX: u64 = 2 << 30;
/// Block size for the throughput measurements.
const LARGE_BYTES: usize = 1024 * 1024;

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

/// Blocks for about six seconds.
pub(super) fn measure(dir: &Path, block_bytes: usize, connections: u32) -> io::Result<Baseline> {
    let block = [vec![0xa5_u8; block_bytes]];
    let large = [vec![0xa5_u8; LARGE_BYTES]];
    let bytes_per_s = |writes: Measurement| (writes.per_second * LARGE_BYTES as f64) as u64;
    let mut file = RawFile::new(dir, FILE_BYTES.max(block_bytes) as u64)?;
    let sync = repeat(MEASUREMENT_TIME, || file.store(&block))?.latency;
    file.rewind();
    let disk_bytes_per_s = bytes_per_s(repeat(MEASUREMENT_TIME, || file.store(&large))?);
    let write_bytes_per_s = bytes_per_s(repeat(MEASUREMENT_TIME, || file.write(&large))?);
    file = RawFile::growing(dir, GROWN_BYTES_MAX)?;
    let grow_bytes_per_s = bytes_per_s(repeat(MEASUREMENT_TIME, || file.store(&large))?);
    drop(file);
    let memcpy_bytes_per_s = memory_copy(MEASUREMENT_TIME)? as u64;
    let echo = echo_server(connections, block_bytes, MEASUREMENT_TIME)?;
    Ok(Baseline {
        block_bytes,
        sync,
        disk_bytes_per_s,
        grow_bytes_per_s,
        write_bytes_per_s,
        memcpy_bytes_per_s,
        loopback: echo.latency,
        loopback_per_s: echo.per_second as u64,
    })
}
