//! Controls the library that `fsync.c` preloads into the nodes of a cluster.

use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use bytes::Buf as _;
use tempfile::NamedTempFile;

pub(crate) struct Fsyncs(NamedTempFile);

impl Fsyncs {
    pub(super) fn new() -> io::Result<Self> {
        // On the disk under test, updating a counter could wait for the file system's journal.
        let this = Self(NamedTempFile::new_in("/dev/shm")?);
        this.reset(Duration::ZERO)?;
        Ok(this)
    }

    pub(super) fn preload(&self, tools: &Path, command: &mut Command) {
        command.env("LD_PRELOAD", tools.join("fsync.so")).env("FSYNC_CONTROL", self.0.path());
    }

    /// Clears the counters, and adds `delay` to every fsync from now on.
    pub(crate) fn reset(&self, delay: Duration) -> io::Result<()> {
        self.0.as_file().write_all_at([delay.as_nanos() as u64, 0, 0].map(u64::to_ne_bytes).as_flattened(), 0)
    }

    /// The calls of all nodes since the reset, and the total time that was added to them.
    pub(crate) fn counters(&self) -> io::Result<(u64, Duration)> {
        let mut counters = &std::fs::read(self.0.path())?[size_of::<u64>()..];
        Ok((counters.get_u64_ne(), Duration::from_nanos(counters.get_u64_ne())))
    }
}
