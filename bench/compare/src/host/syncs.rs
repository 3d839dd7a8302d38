//! Counts the fsync calls of a running server.
//!
//! `perf stat` counts syscall entries without stopping the server; a tracer would greatly inflate the count
//! of a multi-threaded server. Counting still slows every syscall slightly, so counted runs are not timed.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};

/// Calls that make something durable.
const CALLS: [&str; 6] = ["fsync", "fdatasync", "sync_file_range", "syncfs", "sync", "msync"];
/// The `perf` reporting interval. The first report shows that counting has started.
const INTERVAL_MS: &str = "100";
/// Timeout for `perf` to start or exit.
const TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A running `perf stat` process.
#[derive(Debug)]
pub(crate) struct SyncCounter {
    child: Child,
    output: PathBuf,
}

impl SyncCounter {
    /// Attaches to all threads of the comma-separated `processes` and waits until counting starts. The
    /// `output` file is removed on drop.
    pub(super) async fn start(processes: &str, output: PathBuf) -> anyhow::Result<Self> {
        let events = CALLS.map(|call| format!("syscalls:sys_enter_{call}")).join(",");
        let child = Command::new("perf")
            .args(["stat", "-x,", "-I", INTERVAL_MS, "-e", &events, "-p", processes, "-o"])
            .arg(&output)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .context("cannot run perf")?;
        let mut counter = Self { child, output };
        let begin = Instant::now();
        while counter.count()?.is_none() {
            if let Some(status) = counter.child.try_wait()? {
                bail!("perf cannot count: {status}");
            }
            ensure!(begin.elapsed() < TIMEOUT, "timed out waiting for perf to start");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(counter)
    }

    /// Stops `perf` and returns the total number of calls.
    pub(crate) async fn stop(mut self) -> anyhow::Result<u64> {
        let id = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        kill_process(id.context("invalid process id")?, Signal::INT)?;
        let begin = Instant::now();
        while self.child.try_wait()?.is_none() {
            ensure!(begin.elapsed() < TIMEOUT, "timed out waiting for perf to exit");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.count()?.context("perf counted nothing")
    }

    fn count(&self) -> anyhow::Result<Option<u64>> {
        count(&std::fs::read_to_string(&self.output).unwrap_or_default())
    }
}

impl Drop for SyncCounter {
    fn drop(&mut self) {
        let _ = self.child.kill();
        drop(self.child.wait());
        drop(std::fs::remove_file(&self.output));
    }
}

/// Sums `perf` output, which has one line per interval and syscall. Returns `None` until the first interval
/// is complete. `<not counted>` means the process did not run and counts as zero.
fn count(output: &str) -> anyhow::Result<Option<u64>> {
    let (mut calls, mut lines) = (0, 0);
    for line in output.lines().filter(|line| !line.starts_with('#')) {
        let Some((number, event)) = number_and_event(line) else { continue };
        ensure!(number != "<not supported>", "the kernel does not count {event}");
        calls += number.parse::<u64>().unwrap_or(0);
        lines += 1;
    }
    Ok((lines >= CALLS.len()).then_some(calls))
}

/// Parses a `time,number,unit,event,...` line.
fn number_and_event(line: &str) -> Option<(&str, &str)> {
    let mut fields = line.split(',');
    let (number, event) = (fields.nth(1)?, fields.nth(1)?);
    event.starts_with("syscalls:").then_some((number, event))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn interval(time: &str, numbers: [&str; 6]) -> String {
        let lines = CALLS.iter().zip(numbers);
        lines
            .map(|(call, number)| format!("     {time},{number},,syscalls:sys_enter_{call},99,100.00,,\n"))
            .collect()
    }

    #[test]
    fn the_calls_of_all_intervals_are_added() {
        let first = interval("0.100", ["3", "40", "0", "0", "0", "0"]);
        let output = format!("# started on some day\n\n{first}");
        assert_eq!(count(&output).unwrap(), Some(43));
        let missing = interval("0.200", ["<not counted>", "7", "0", "0", "0", "1"]);
        assert_eq!(count(&(output.clone() + &missing)).unwrap(), Some(51));
        let unfinished: String = first.lines().take(5).collect::<Vec<_>>().join("\n");
        assert_eq!((count(&unfinished).unwrap(), count("").unwrap()), (None, None));
        let unknown = interval("0.100", ["<not supported>", "0", "0", "0", "0", "0"]);
        assert!(count(&unknown).unwrap_err().to_string().contains("sys_enter_fsync"));
    }
}
