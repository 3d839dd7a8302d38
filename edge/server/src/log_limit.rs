//! Rate limits repeated log lines, and reports how many were suppressed.
//!
//! The limit is a layer of the logger, so it covers every line at `INFO` and above. Each logging statement and
//! each type of audit event is counted separately: a flood of one line hides no other, and clients cannot
//! grow the table.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use tracing::field::Field;
use tracing::{Event, Level, Subscriber, callsite};
use tracing_subscriber::layer::{Context, Layer};

/// The counts start again after this time.
const WINDOW: Duration = Duration::from_secs(10);
/// Lines that are not about a client's failure get this many times the limit, because they come in
/// legitimate bursts, such as one per segment in a failover.
const BURST_FACTOR: u64 = 50;

static LIMIT: OnceLock<LogLimit> = OnceLock::new();

/// Starts limiting to `lines_max` lines of a kind per [`WINDOW`]; 0 is unlimited. Call once per process.
pub(crate) fn start(lines_max: u64) -> std::io::Result<()> {
    if lines_max == 0 {
        return Ok(());
    }
    LIMIT.get_or_init(|| LogLimit { lines_max, ..LogLimit::default() });
    // Not a task: logging must resume even if the runtime is stuck.
    let report = || {
        loop {
            std::thread::park_timeout(WINDOW);
            flush();
        }
    };
    std::thread::Builder::new().name("log-limit".to_owned()).spawn(report).map(drop)
}

/// Logs what was suppressed and starts a new window.
pub(crate) fn flush() {
    for Count { level, line, suppressed, .. } in LIMIT.get().into_iter().flat_map(LogLimit::end_window) {
        // A filter that shows the line must show its count.
        match level {
            Level::ERROR => tracing::error!(line, suppressed, "repeated log lines suppressed"),
            Level::WARN => tracing::warn!(line, suppressed, "repeated log lines suppressed"),
            _ => tracing::info!(line, suppressed, "repeated log lines suppressed"),
        }
    }
}

/// Counts an audit event, and returns whether to copy it to the log stream.
pub(crate) fn allow_audit(event_type: &'static str, is_failure: bool) -> bool {
    let key = Key::Audit(event_type, is_failure);
    let line = || format!("audit event {event_type}");
    LIMIT.get().is_none_or(|limit| limit.allow(key, Level::INFO, is_failure, line))
}

/// The number of lines suppressed since the process started.
pub(crate) fn suppressed_lines() -> u64 {
    LIMIT.get().map_or(0, |limit| limit.suppressed.load(Ordering::Relaxed))
}

/// Applies the limit to a logger. A line with a `client` field is taken to be about that client's failure.
pub(crate) struct LimitLayer;

impl<S: Subscriber> Layer<S> for LimitLayer {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        let level = *metadata.level();
        if level > Level::INFO || [module_path!(), "audit"].contains(&metadata.target()) {
            return true;
        }
        let key = Key::Statement(metadata.callsite());
        let is_client = metadata.fields().field("client").is_some();
        LIMIT.get().is_none_or(|limit| limit.allow(key, level, is_client, || message(event)))
    }
}

fn message(event: &Event<'_>) -> String {
    let mut message = String::new();
    event.record(&mut |field: &Field, value: &dyn std::fmt::Debug| {
        if field.name() == "message" {
            message = format!("{value:?}");
        }
    });
    message
}

#[derive(PartialEq, Eq, Hash)]
enum Key {
    Statement(callsite::Identifier),
    /// The event type, and whether the result is a failure.
    Audit(&'static str, bool),
}

struct Count {
    level: Level,
    line: String,
    written: u64,
    suppressed: u64,
}

#[derive(Default)]
struct LogLimit {
    lines_max: u64,
    counts: Mutex<HashMap<Key, Count>>,
    suppressed: AtomicU64,
}

impl LogLimit {
    fn allow(&self, key: Key, level: Level, is_client_failure: bool, line: impl FnOnce() -> String) -> bool {
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        let count =
            counts.entry(key).or_insert_with(|| Count { level, line: line(), written: 0, suppressed: 0 });
        if count.written < self.lines_max * if is_client_failure { 1 } else { BURST_FACTOR } {
            count.written += 1;
            return true;
        }
        count.suppressed += 1;
        self.suppressed.fetch_add(1, Ordering::Relaxed);
        false
    }

    fn end_window(&self) -> Vec<Count> {
        let mut counts = self.counts.lock().unwrap_or_else(PoisonError::into_inner);
        counts.drain().map(|(_, count)| count).filter(|count| count.suppressed > 0).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_line_has_its_own_limit_per_window() {
        let limit = LogLimit { lines_max: 2, ..LogLimit::default() };
        let written = |name: &'static str, fails, lines| {
            (0..lines)
                .filter(|_| limit.allow(Key::Audit(name, fails), Level::INFO, fails, || name.into()))
                .count()
        };
        assert_eq!([written("a", true, 9), written("b", true, 2), written("c", false, 101)], [2, 2, 100]);
        let mut counts =
            Vec::from_iter(limit.end_window().into_iter().map(|count| (count.line, count.suppressed)));
        counts.sort();
        assert_eq!(counts, [("a".to_owned(), 7), ("c".to_owned(), 1)]);
        assert_eq!(written("a", true, 9), 2);
    }
}
