//! Counts and throttles block I/O: of the whole device, and of each node through a control group.
//!
//! A group sees the requests that its processes submit, which includes direct I/O and the write-back of an fsync.
//! With version 1 of control groups, it does not see what the kernel's threads write back.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use crate::progress;
use crate::workload::Volume;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Io {
    pub(crate) reads: u64,
    pub(crate) read_bytes: u64,
    pub(crate) writes: u64,
    pub(crate) written_bytes: u64,
}

impl Io {
    pub(crate) fn since(self, earlier: Self) -> Self {
        Self {
            reads: self.reads - earlier.reads,
            read_bytes: self.read_bytes - earlier.read_bytes,
            writes: self.writes - earlier.writes,
            written_bytes: self.written_bytes - earlier.written_bytes,
        }
    }
}

/// The directory in `/sys` of the block device that holds `dir`.
fn device(dir: &Path) -> Result<PathBuf> {
    let device = dir.metadata()?.dev();
    let link = format!("/sys/dev/block/{}:{}", rustix::fs::major(device), rustix::fs::minor(device));
    fs::canonicalize(link).context("--dir is not on a block device")
}

/// What all processes have read and written on the device that holds `dir`.
pub(crate) fn device_io(dir: &Path) -> Result<Io> {
    let stat = fs::read_to_string(device(dir)?.join("stat"))?;
    let fields: Vec<u64> = stat.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
    ensure!(fields.len() > 6, "unknown device statistics: {stat}");
    // The kernel counts in sectors of 512 bytes, whatever the device's own are.
    Ok(Io {
        reads: fields[0],
        read_bytes: fields[2] * 512,
        writes: fields[4],
        written_bytes: fields[6] * 512,
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    V1,
    V2,
}

/// One node's control group. Dropping it removes it, so its processes must have ended by then.
pub(crate) struct ControlGroup {
    dir: PathBuf,
    version: Version,
    /// As `major:minor`.
    disk: String,
}

impl ControlGroup {
    /// Creates an empty, unthrottled group for the disk that holds `data`. This needs root.
    pub(crate) fn create(data: &Path) -> Result<Self> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let mut device = device(data)?;
        // The kernel throttles only whole disks.
        if device.join("partition").exists() {
            device.pop();
        }
        let disk = fs::read_to_string(device.join("dev"))?.trim().to_owned();
        let mounts = fs::read_to_string("/proc/self/mounts")?;
        let (root, version) = hierarchy(&mounts).context("no control groups are mounted")?;
        let name = format!("malachi-compare-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let dir = Path::new(root).join(name);
        fs::create_dir(&dir).context("cannot create a control group")?;
        let this = Self { dir, version, disk };
        // Recent kernels count a disk's requests only once a limit has been written for it.
        this.throttle(None).context("the control group has no I/O controller for this disk")?;
        Ok(this)
    }

    /// Moves a process here, with all its threads.
    pub(crate) fn add(&self, process: u32) -> Result<()> {
        self.write("cgroup.procs", &process.to_string())
    }

    pub(crate) fn throttle(&self, volume: Option<Volume>) -> Result<()> {
        let disk = &self.disk;
        let unlimited = if self.version == Version::V1 { "0" } else { "max" };
        let requests = volume.map_or(unlimited.to_owned(), |volume| volume.requests.to_string());
        let bytes = volume.map_or(unlimited.to_owned(), |volume| volume.bytes.to_string());
        if self.version == Version::V2 {
            let limits = format!("{disk} riops={requests} wiops={requests} rbps={bytes} wbps={bytes}");
            return self.write("io.max", &limits);
        }
        for direction in ["read", "write"] {
            self.write(&format!("blkio.throttle.{direction}_iops_device"), &format!("{disk} {requests}"))?;
            self.write(&format!("blkio.throttle.{direction}_bps_device"), &format!("{disk} {bytes}"))?;
        }
        Ok(())
    }

    pub(crate) fn io(&self) -> Result<Io> {
        let read = |name: &str| fs::read_to_string(self.dir.join(name)).with_context(|| name.to_owned());
        let disk = &self.disk;
        if self.version == Version::V2 {
            let stat = read("io.stat")?;
            return Ok(Io {
                reads: counter(&stat, disk, "rios"),
                read_bytes: counter(&stat, disk, "rbytes"),
                writes: counter(&stat, disk, "wios"),
                written_bytes: counter(&stat, disk, "wbytes"),
            });
        }
        let requests = read("blkio.throttle.io_serviced")?;
        let bytes = read("blkio.throttle.io_service_bytes")?;
        Ok(Io {
            reads: counter(&requests, disk, "Read"),
            read_bytes: counter(&bytes, disk, "Read"),
            writes: counter(&requests, disk, "Write"),
            written_bytes: counter(&bytes, disk, "Write"),
        })
    }

    fn write(&self, name: &str, text: &str) -> Result<()> {
        fs::write(self.dir.join(name), text).with_context(|| name.to_owned())
    }
}

impl Drop for ControlGroup {
    fn drop(&mut self) {
        // The kernel can take a moment to release the last thread of a killed process.
        for _ in 0..100 {
            if fs::remove_dir(&self.dir).is_ok() {
                return;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        progress(&format!("cannot remove {}", self.dir.display()));
    }
}

/// The mount point that has the I/O controller. If both versions are mounted, version 1 has it if it names it.
fn hierarchy(mounts: &str) -> Option<(&str, Version)> {
    let mut unified = None;
    for line in mounts.lines() {
        match line.split(' ').collect::<Vec<_>>()[..] {
            [_, point, "cgroup", options, ..] if options.split(',').any(|option| option == "blkio") => {
                return Some((point, Version::V1));
            }
            [_, point, "cgroup2", ..] => unified = Some((point, Version::V2)),
            _ => {}
        }
    }
    unified
}

/// Reads `8:0 Write 5` of version 1, or `8:0 rios=1 wios=5` of version 2. An unused disk has no line.
fn counter(text: &str, disk: &str, name: &str) -> u64 {
    let lines = text.lines().filter(|line| line.split(' ').next() == Some(disk));
    let mut words = lines.flat_map(|line| line.split([' ', '='])).skip_while(|word| *word != name);
    words.nth(1).and_then(|value| value.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_of_both_versions_are_read_for_the_right_disk() {
        let first = "8:16 Write 9\n8:1 Read 3\n8:1 Write 5\nTotal 17\n";
        let second = "8:16 rbytes=1 wios=9\n8:1 rbytes=4096 wbytes=8192 rios=1 wios=2\n";
        assert_eq!(counter(first, "8:1", "Write"), 5);
        assert_eq!(counter(second, "8:1", "wios"), 2);
        assert_eq!(counter(second, "8:0", "wios"), 0);
    }

    #[test]
    fn a_hybrid_machine_has_the_controller_in_version_1() {
        let unified = "none /two cgroup2 rw 0 0\nnone /cpu cgroup rw,cpu 0 0\n";
        let hybrid = format!("{unified}none /one cgroup rw,blkio 0 0\n");
        assert_eq!(hierarchy(unified), Some(("/two", Version::V2)));
        assert_eq!(hierarchy(&hybrid), Some(("/one", Version::V1)));
        assert_eq!(hierarchy("none / ext4 rw 0 0\n"), None);
    }
}
