//! Reads a process's memory, CPU time and file descriptors from `/proc`.

use rustix::time::{ClockId, clock_gettime};

/// The unit of CPU time in `/proc` (`USER_HZ`).
const TICKS_PER_SECOND: f64 = 100.0;

/// A process id. Every figure is 0 once the process is gone.
#[derive(Clone, Copy, Debug)]
pub struct Process(pub u32);

impl Process {
    pub fn current() -> Self {
        Self(std::process::id())
    }

    pub fn resident_bytes(self) -> u64 {
        self.status_bytes("VmRSS:")
    }

    pub fn peak_resident_bytes(self) -> u64 {
        self.status_bytes("VmHWM:")
    }

    pub fn descriptors(self) -> usize {
        std::fs::read_dir(format!("/proc/{}/fd", self.0)).map_or(0, Iterator::count)
    }

    /// User and system time so far, in steps of 10 ms.
    pub fn cpu_seconds(self) -> f64 {
        cpu_times(&self.file("stat"))[0]
    }

    /// The CPU time of the children that have exited.
    pub fn children_cpu_seconds(self) -> f64 {
        cpu_times(&self.file("stat"))[1]
    }

    fn status_bytes(self, name: &str) -> u64 {
        let status = self.file("status");
        let kib = status.split_whitespace().skip_while(|word| *word != name).nth(1);
        kib.and_then(|kib| kib.parse::<u64>().ok()).unwrap_or(0) * 1024
    }

    fn file(self, name: &str) -> String {
        std::fs::read_to_string(format!("/proc/{}/{name}", self.0)).unwrap_or_default()
    }
}

/// `utime + stime` and `cutime + cstime` in seconds; see `proc_pid_stat(5)`.
fn cpu_times(stat: &str) -> [f64; 2] {
    // The program name is in parentheses, and may contain spaces.
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    let ticks = |first| fields.clone().skip(first).take(2).flat_map(str::parse::<u64>).sum::<u64>();
    [11, 13].map(|first| ticks(first) as f64 / TICKS_PER_SECOND)
}

/// The CPU time of this process, for intervals that are too short for [`Process::cpu_seconds`].
pub fn own_cpu_seconds() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_usage_is_reported() {
        assert_eq!(cpu_times("9 (a) b) S 1 9 9 0 -1 4 5 6 7 8 100 50 200 25 20"), [1.5, 2.25]);
        assert!(own_cpu_seconds() > 0.0);
        assert!(Process::current().resident_bytes() > 0);
        assert!(Process::current().descriptors() > 2);
    }
}
