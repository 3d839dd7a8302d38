//! Sizes the thread pools by the number of CPUs.

/// The CPUs that the process may use, within its affinity mask and its cgroup's quota.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cpus(usize);

impl Cpus {
    pub(crate) fn available() -> Self {
        Self(std::thread::available_parallelism().map_or(1, usize::from))
    }

    /// With one or two CPUs, the handoff between threads costs more than it saves.
    pub(crate) fn connection_threads(self) -> usize {
        if self.0 > 2 { self.0 } else { 0 }
    }

    /// One CPU is left to the core thread. Even the smallest node has a thread for reads beside a long snapshot.
    pub(crate) fn compute_threads(self) -> usize {
        (self.0 - 1).clamp(2, 32)
    }

    /// A reader copies and checksums what it reads. It also waits for the device, so few CPUs still need several.
    pub(crate) fn disk_readers(self) -> usize {
        self.0.clamp(4, 32)
    }

    /// The memory limit may allow fewer.
    pub(crate) fn compaction_passes(self) -> usize {
        (self.0 / 4).clamp(1, 8)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pools_grow_with_the_cpus_within_limits() {
        let machines = [1, 2, 4, 16, 256].map(Cpus);
        assert_eq!(machines.map(Cpus::connection_threads), [0, 0, 4, 16, 256]);
        assert_eq!(machines.map(Cpus::compute_threads), [2, 2, 3, 15, 32]);
        assert_eq!(machines.map(Cpus::disk_readers), [4, 4, 4, 16, 32]);
        assert_eq!(machines.map(Cpus::compaction_passes), [1, 1, 1, 4, 8]);
    }
}
