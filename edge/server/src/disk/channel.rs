//! A blocking [`Disk`] adapter over the production disk, for tests, benchmarks and offline tools.

use std::io;
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};

use storage::disk::{Completion, Disk, DiskJob};

use super::{Options, RealDisk, Snapshot};

/// A [`RealDisk`] that delivers its completions through a channel.
#[derive(Debug)]
pub struct ChannelDisk {
    disk: RealDisk,
    completions: Receiver<Completion>,
    outstanding: usize,
}

impl ChannelDisk {
    /// Opens and locks a data directory.
    ///
    /// # Errors
    /// As [`RealDisk::open`].
    pub fn open(root: &Path, options: &Options) -> io::Result<Self> {
        // The channel is unbounded, but holds at most one completion per job that the caller submitted.
        let (sender, completions) = channel();
        let on_complete = move |completion| {
            // The receiver is gone only while this disk is being dropped.
            let _ = sender.send(completion);
        };
        Ok(Self { disk: RealDisk::open(root, options, on_complete)?, completions, outstanding: 0 })
    }

    /// Returns the cumulative I/O counters.
    #[must_use]
    pub fn counters(&self) -> Snapshot {
        self.disk.counters()
    }
}

impl Disk for ChannelDisk {
    fn submit(&mut self, job: DiskJob) {
        self.outstanding += 1;
        self.disk.submit(job);
    }

    fn wait(&mut self) -> Option<Completion> {
        if self.outstanding == 0 {
            return None;
        }
        let completion = self.completions.recv().expect("the sender lives as long as the disk");
        self.outstanding -= 1;
        Some(completion)
    }
}
