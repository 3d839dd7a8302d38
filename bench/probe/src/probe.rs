//! Samples a broker process's memory, CPU time and file descriptors from `/proc`.

use std::io::Write;
use std::time::Instant;

/// The unit of CPU time in `/proc` (`USER_HZ`).
const TICKS_PER_SECOND: f64 = 100.0;

pub(crate) fn print_line(line: &str) {
    // Ignore the error if stdout is closed.
    drop(writeln!(std::io::stdout(), "{line}"));
}

pub(crate) struct Probe {
    pid: String,
    since: Instant,
    ticks: u64,
}

impl Probe {
    pub(crate) fn new(pid: impl Into<String>) -> Self {
        let mut probe = Self { pid: pid.into(), since: Instant::now(), ticks: 0 };
        probe.ticks = probe.ticks();
        probe
    }

    pub(crate) fn set_pid(&mut self, pid: String) {
        self.pid = pid;
    }

    pub(crate) fn rss_kib(&self) -> u64 {
        self.status_kib("VmRSS:")
    }

    pub(crate) fn peak_rss_kib(&self) -> u64 {
        self.status_kib("VmHWM:")
    }

    fn status_kib(&self, name: &str) -> u64 {
        let status = self.file("status");
        let kib = status.lines().find_map(|line| line.strip_prefix(name));
        kib.and_then(|kib| kib.trim().trim_end_matches(" kB").parse().ok()).unwrap_or(0)
    }

    pub(crate) fn descriptors(&self) -> usize {
        std::fs::read_dir(format!("/proc/{}/fd", self.pid)).map_or(0, Iterator::count)
    }

    /// CPU time since the last report.
    pub(crate) fn cpu_seconds(&self) -> f64 {
        (self.ticks() - self.ticks) as f64 / TICKS_PER_SECOND
    }

    /// Prints the wall and CPU time since the last report, and the current memory and descriptor usage.
    pub(crate) fn report(&mut self, label: &str) {
        let (kib, open) = (self.rss_kib(), self.descriptors());
        let (seconds, ticks) = (self.since.elapsed().as_secs_f64(), self.ticks());
        let cpu = (ticks - self.ticks) as f64 / TICKS_PER_SECOND;
        print_line(&format!(
            "{label:<42} {seconds:>7.1} s {cpu:>7.2} s CPU {:>5} MiB {open:>6} descriptors",
            kib / 1024
        ));
        (self.since, self.ticks) = (Instant::now(), ticks);
    }

    fn file(&self, name: &str) -> String {
        std::fs::read_to_string(format!("/proc/{}/{name}", self.pid)).unwrap_or_default()
    }

    fn ticks(&self) -> u64 {
        let stat = self.file("stat");
        // `utime` and `stime` are the 12th and 13th fields after the parenthesized program name.
        let fields = stat.rsplit_once(')').map(|(_, fields)| fields).unwrap_or_default();
        fields.split_whitespace().skip(11).take(2).filter_map(|ticks| ticks.parse::<u64>().ok()).sum()
    }
}
