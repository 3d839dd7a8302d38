//! The broker's only way to standard error: a bounded queue and one thread that writes it out.
//!
//! Standard error may be a closed pipe, an unread pipe or a file on a full or frozen volume. Logging never
//! waits for it and never sees it fail. A line that cannot be queued or written is dropped and counted.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Capacity of the queue for log lines.
const QUEUE_BYTES_MAX: usize = 1024 * 1024;
/// Additional capacity for [`write_important`].
const RESERVE_BYTES: usize = 64 * 1024;
/// How long an exiting process waits for its last lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

static QUEUE: Queue = Queue::new();

/// Starts the writer thread. Call once per process.
pub(crate) fn start() -> io::Result<()> {
    let write = || {
        loop {
            QUEUE.write_next(&mut io::stderr());
        }
    };
    std::thread::Builder::new().name("stderr".to_owned()).spawn(write).map(drop)
}

/// Queues text that log lines must not crowd out, such as the reason for an exit.
pub(crate) fn write_important(text: &str) {
    QUEUE.push(text.as_bytes(), QUEUE_BYTES_MAX + RESERVE_BYTES);
}

/// Waits up to `FLUSH_TIMEOUT` for the queue to drain. Call before the process exits or replaces itself.
pub(crate) fn flush() {
    drop(QUEUE.drained.wait_timeout_while(QUEUE.lock(), FLUSH_TIMEOUT, |state| state.bytes > 0));
}

/// The number of lines dropped since the process started.
pub(crate) fn dropped_lines() -> u64 {
    QUEUE.lock().dropped
}

/// The logger's output. The logger passes one whole line to each `write`.
pub(crate) struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        QUEUE.push(line, QUEUE_BYTES_MAX);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct Queue {
    state: Mutex<State>,
    filled: Condvar,
    drained: Condvar,
}

struct State {
    lines: VecDeque<Vec<u8>>,
    /// The size of `lines` and of the line being written.
    bytes: usize,
    dropped: u64,
    /// Whether the last write failed, and so may have left part of a line.
    is_torn: bool,
}

impl Queue {
    const fn new() -> Self {
        let state = State { lines: VecDeque::new(), bytes: 0, dropped: 0, is_torn: false };
        Self { state: Mutex::new(state), filled: Condvar::new(), drained: Condvar::new() }
    }

    fn push(&self, line: &[u8], bytes_max: usize) {
        let mut state = self.lock();
        if state.bytes + line.len() > bytes_max {
            state.dropped += 1;
            return;
        }
        state.bytes += line.len();
        state.lines.push_back(line.to_vec());
        drop(state);
        self.filled.notify_one();
    }

    /// Waits for a line and writes it without holding the lock.
    fn write_next(&self, out: &mut dyn Write) {
        let state = self.filled.wait_while(self.lock(), |state| state.lines.is_empty());
        let mut state = state.unwrap_or_else(PoisonError::into_inner);
        let line = state.lines.pop_front().unwrap_or_default();
        let separator = if state.is_torn { "\n" } else { "" };
        drop(state);
        let failed = out.write_all(separator.as_bytes()).and_then(|()| out.write_all(&line)).is_err();
        let mut state = self.lock();
        state.is_torn = failed;
        state.dropped += u64::from(failed);
        state.bytes -= line.len();
        if state.bytes == 0 {
            self.drained.notify_all();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overflow_and_failed_writes_are_counted_and_output_resumes_on_a_new_line() {
        let queue = Queue::new();
        for line in ["one\n", "two\n", "overflow\n"] {
            queue.push(line.as_bytes(), 10);
        }
        let mut full = [0_u8; 2];
        queue.write_next(&mut full.as_mut_slice());
        queue.push(b"three\n", 10);
        assert_eq!(queue.lock().dropped, 2);
        let mut out = full.to_vec();
        queue.write_next(&mut out);
        queue.write_next(&mut out);
        assert_eq!(out, b"on\ntwo\nthree\n");
    }
}
