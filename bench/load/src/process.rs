//! Reads a process's memory, CPU time and file descriptors from `/proc`.

/// The unit of CPU time in `/proc` (`USER_HZ`).
const TICKS_PER_SECOND: f64 = 100.0;

/// A process id. Every figure is 0 once the process is gone.
#[derive(Clone, Copy, Debug)]
pub struct Process(pub u32);

impl Process {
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
        cpu_seconds(&self.file("stat"))
    }

    /// Like [`cpu_seconds`](Self::cpu_seconds), for one thread. `None` if no thread has that name.
    pub fn thread_cpu_seconds(self, name: &str) -> Option<f64> {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.0)).ok()?.flatten();
        let mut stats = threads.flat_map(|thread| std::fs::read_to_string(thread.path().join("stat")));
        stats.find(|stat| stat.contains(&format!(" ({name}) "))).map(|stat| cpu_seconds(&stat))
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

/// `utime + stime` in seconds; see `proc_pid_stat(5)`.
fn cpu_seconds(stat: &str) -> f64 {
    // The program name is in parentheses, and may contain spaces.
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    fields.skip(11).take(2).flat_map(str::parse::<u64>).sum::<u64>() as f64 / TICKS_PER_SECOND
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_usage_is_reported() {
        assert_eq!(cpu_seconds("9 (a) b) S 1 9 9 0 -1 4 5 6 7 8 100 50 200 25 20"), 1.5);
        let process = Process(std::process::id());
        assert!(process.resident_bytes() > 0);
        assert!(process.descriptors() > 2);
    }
}
