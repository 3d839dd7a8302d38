//! Prints results, and a broker's resource usage step by step.

use std::fmt::Display;
use std::io::Write;
use std::time::Instant;

use load::Process;

pub(crate) fn print_line(line: &(impl Display + ?Sized)) {
    // Ignore the error if stdout is closed.
    drop(writeln!(std::io::stdout(), "{line}"));
}

pub(crate) struct Probe {
    process: Process,
    since: Instant,
    cpu_seconds: f64,
}

impl Probe {
    pub(crate) fn new(process: Process) -> Self {
        Self { process, since: Instant::now(), cpu_seconds: process.cpu_seconds() }
    }

    /// Prints the wall and CPU time since the last report, and the current memory and descriptor usage.
    pub(crate) fn report(&mut self, label: &str) {
        let mib = self.process.resident_bytes() >> 20;
        let open = self.process.descriptors();
        let seconds = self.since.elapsed().as_secs_f64();
        let cpu = self.process.cpu_seconds() - self.cpu_seconds;
        print_line(&format!(
            "{label:<42} {seconds:>7.1} s {cpu:>7.2} s CPU {mib:>5} MiB {open:>6} descriptors"
        ));
        *self = Self::new(self.process);
    }
}
