//! Describes the machine that a benchmark ran on.

use std::net::TcpListener;
use std::path::Path;
use std::{fmt, fs, io};

use serde::{Deserialize, Serialize};

/// Hardware and operating system details.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Machine {
    /// Processors this process may use.
    pub cores: usize,
    /// The processor's name.
    pub processor: String,
    /// The kernel's release.
    pub kernel: String,
    /// Bytes of memory.
    pub memory_bytes: u64,
    /// The file system's type and options, for the directory measured.
    pub file_system: String,
    /// The one-minute load average at the start of the run.
    pub load: String,
}

impl Machine {
    /// Reads the details of this machine and of the file system that contains `dir`.
    #[must_use]
    pub fn detect(dir: &Path) -> Self {
        let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let value = |text: &str, key: &str| {
            let line = text.lines().find(|line| line.starts_with(key)).unwrap_or_default();
            line.split_once(':').map_or("", |(_, value)| value.trim()).to_owned()
        };
        let memory = value(&text("/proc/meminfo"), "MemTotal");
        let memory_kib: u64 = memory.split(' ').next().and_then(|kib| kib.parse().ok()).unwrap_or(0);
        Self {
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            processor: value(&text("/proc/cpuinfo"), "model name"),
            kernel: text("/proc/sys/kernel/osrelease").trim().to_owned(),
            memory_bytes: memory_kib * 1024,
            file_system: file_system(&text("/proc/self/mounts"), dir),
            load: text("/proc/loadavg").split(' ').next().unwrap_or_default().to_owned(),
        }
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cores, processor, kernel, memory_bytes, file_system, load } = self;
        let gib = *memory_bytes as f64 / f64::from(1 << 30);
        write!(f, "{cores} × {processor}, {gib:.1} GiB, Linux {kernel}, {file_system}")?;
        write!(f, "; load {load} at the start")
    }
}

/// Flushes the file system of `dir`, and returns the bytes that all processes have written to its device.
pub fn device_written_bytes(dir: &Path) -> io::Result<u64> {
    let dir = fs::File::open(dir)?;
    rustix::fs::syncfs(&dir)?;
    let device = rustix::fs::fstat(&dir)?.st_dev;
    let major = rustix::fs::major(device);
    let minor = rustix::fs::minor(device);
    let stat = fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat"))?;
    // The kernel counts in sectors of 512 bytes, whatever the device's own are.
    let sectors: u64 =
        stat.split_whitespace().nth(6).unwrap_or_default().parse().map_err(io::Error::other)?;
    Ok(sectors * 512)
}

/// Finds distinct loopback ports that are free at this moment.
pub fn free_ports<const N: usize>() -> io::Result<[u16; N]> {
    // Keep the listeners open until all ports are chosen, so that they differ.
    let mut ports = [0; N];
    let mut listeners = Vec::new();
    for port in &mut ports {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        *port = listener.local_addr()?.port();
        listeners.push(listener);
    }
    Ok(ports)
}

/// Type and options of the mount with the longest path that leads to `dir`.
fn file_system(mounts: &str, dir: &Path) -> String {
    let dir = fs::canonicalize(dir).unwrap_or_else(|_| dir.to_owned());
    mounts
        .lines()
        .filter_map(|line| {
            let mut fields = line.split(' ').skip(1);
            let point = fields.next()?;
            let kind = fields.next()?;
            let options = fields.next()?;
            dir.starts_with(point).then(|| (point.len(), format!("{kind} ({options})")))
        })
        // A later mount on the same point hides an earlier one.
        .max_by_key(|(len, _)| *len)
        .map_or_else(String::new, |(_, found)| found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_mount_point_names_the_file_system() {
        let mounts = "a / ext4 rw 0 0\nb /tmp tmpfs rw,nosuid 0 0\nc /other xfs rw 0 0\n";
        assert_eq!(file_system(mounts, Path::new("/nowhere/x")), "ext4 (rw)");
        assert_eq!(file_system(mounts, Path::new("/tmp")), "tmpfs (rw,nosuid)");
    }
}
