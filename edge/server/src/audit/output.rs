//! The audit outputs of this process, and the thread that appends to the file and rotates it.
//!
//! Callers only add to a bounded buffer, so a slow or full volume costs events and never delays a request.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use crate::config::LogFormat;

/// A batch is written when it has this many events, or after `BATCH_DELAY`.
const BATCH_EVENTS: u64 = 100;
const BATCH_DELAY: Duration = Duration::from_secs(1);
const BUFFER_BYTES_MAX: usize = 4 * 1024 * 1024;
const ROTATED_FILES: u32 = 5;
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// Per window, each limited [`Priority`] may fill this fraction of one file, or `BUDGET_BYTES_MIN`.
const BUDGET_DIVISOR: u64 = 12;
const BUDGET_BYTES_MIN: u64 = 1024 * 1024;
const BUDGET_WINDOW: Duration = Duration::from_secs(3600);

static SETTINGS: OnceLock<Settings> = OnceLock::new();
static BUFFER: Mutex<Buffer> = Mutex::new(Buffer::new());
/// Signals a full batch, a flush request or a finished write.
static CHANGED: Condvar = Condvar::new();

/// Where audit events go, and how they name this node.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// The format of the log stream, or `None` to keep events out of it.
    pub(crate) stream: Option<LogFormat>,
    pub(crate) file: Option<PathBuf>,
    /// The file is rotated before it would exceed this size.
    pub(crate) file_bytes_max: u64,
    pub(crate) hostname: String,
    pub(crate) node: String,
}

/// Decides which events a flood may cost. A client without permissions can cause thousands per second of all
/// but `Normal`, so each of those has a byte budget, and cannot rotate the history away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Priority {
    /// A change that took effect.
    Normal,
    /// A successful login, a session event or a console request.
    Access,
    Failure,
    /// Apart from the other failures, so that a monitor which lacks a permission cannot hide failed logins.
    Denial,
    /// A refusal before any credential was checked.
    Throttled,
}

/// Starts the outputs. Later calls have no effect.
///
/// # Errors
/// Fails if the writer thread cannot start. An unusable file is logged and retried instead.
pub(crate) fn start(settings: Settings) -> io::Result<()> {
    let file = settings.file.clone();
    let bytes_max = settings.file_bytes_max;
    let (Ok(()), Some(path)) = (SETTINGS.set(settings), file) else { return Ok(()) };
    std::thread::Builder::new().name("audit".to_owned()).spawn(move || write_loop(&path, bytes_max)).map(drop)
}

/// Waits up to 5 s until every event is fsynced. Call before the process exits or replaces itself.
pub(crate) fn flush() {
    let mut buffer = lock();
    buffer.is_closing = true;
    CHANGED.notify_all();
    drop(CHANGED.wait_timeout_while(buffer, FLUSH_TIMEOUT, |buffer| buffer.unwritten > 0));
}

/// The number of events that the file lacks because the buffer was full, a budget was spent or a write failed.
pub(crate) fn dropped_events() -> u64 {
    lock().dropped
}

pub(super) fn settings() -> Option<&'static Settings> {
    SETTINGS.get()
}

/// Queues one line for the file, if there is one.
pub(super) fn append(json: &str, priority: Priority) {
    if let Some(settings) = settings().filter(|settings| settings.file.is_some()) {
        let budget = (settings.file_bytes_max / BUDGET_DIVISOR).max(BUDGET_BYTES_MIN);
        let mut buffer = lock();
        buffer.push(json, priority, budget, Instant::now());
        if buffer.is_due() {
            CHANGED.notify_all();
        }
    }
}

fn lock() -> MutexGuard<'static, Buffer> {
    BUFFER.lock().unwrap_or_else(PoisonError::into_inner)
}

struct Buffer {
    lines: String,
    /// The events in `lines` and in the batch being written.
    unwritten: u64,
    dropped: u64,
    /// The start of the current window, and the bytes of each priority in it.
    window: Option<(Instant, [u64; 5])>,
    is_closing: bool,
}

impl Buffer {
    const fn new() -> Self {
        Self { lines: String::new(), unwritten: 0, dropped: 0, window: None, is_closing: false }
    }

    fn push(&mut self, json: &str, priority: Priority, budget: u64, now: Instant) {
        self.window.take_if(|(since, _)| now.duration_since(*since) >= BUDGET_WINDOW);
        let spent = &mut self.window.get_or_insert((now, [0; 5])).1[priority as usize];
        *spent += json.len() as u64;
        let is_over_budget = priority != Priority::Normal && *spent > budget;
        let bytes_max = if priority == Priority::Normal { BUFFER_BYTES_MAX } else { BUFFER_BYTES_MAX / 2 };
        if self.lines.len() + json.len() >= bytes_max || is_over_budget {
            self.dropped += 1;
        } else {
            self.lines.extend([json, "\n"]);
            self.unwritten += 1;
        }
    }

    fn is_due(&self) -> bool {
        self.unwritten >= if self.is_closing { 1 } else { BATCH_EVENTS }
    }
}

fn write_loop(path: &Path, bytes_max: u64) {
    // The first batch is empty, so that an unusable file is reported at startup.
    let mut lines = String::new();
    let mut events = 0;
    let mut was_failing = false;
    loop {
        let result = write_lines(path, &lines, bytes_max);
        match &result {
            Err(error) if !was_failing => tracing::error!(
                file = %path.display(), reason = %error, setting = "MALACHI_AUDIT_LOG_FILE",
                "cannot write the audit log"
            ),
            Ok(()) if was_failing => tracing::info!(file = %path.display(), "audit log is writable again"),
            _ => {}
        }
        was_failing = result.is_err();
        let mut buffer = lock();
        buffer.unwritten -= events;
        buffer.dropped += if was_failing { events } else { 0 };
        CHANGED.notify_all();
        (lines, events) = loop {
            let waited = CHANGED.wait_timeout_while(buffer, BATCH_DELAY, |buffer| !buffer.is_due());
            buffer = waited.unwrap_or_else(PoisonError::into_inner).0;
            if buffer.unwritten > 0 {
                break (std::mem::take(&mut buffer.lines), buffer.unwritten);
            }
        };
    }
}

/// Appends and fsyncs whole lines. Opens the file each time, so that it may be moved or deleted at will.
fn write_lines(path: &Path, mut lines: &str, bytes_max: u64) -> io::Result<()> {
    loop {
        let mut file = open(path)?;
        let used = file.metadata()?.len();
        let mut end = 0;
        for line in lines.split_inclusive('\n') {
            let size = used + end as u64;
            if size > 0 && size + line.len() as u64 > bytes_max {
                break;
            }
            end += line.len();
        }
        let (fitting, rest) = lines.split_at(end);
        file.write_all(fitting.as_bytes())?;
        file.sync_data()?;
        if rest.is_empty() {
            return Ok(());
        }
        lines = rest;
        rotate(path)?;
    }
}

/// Opens the file for appending at the start of a line.
fn open(path: &Path) -> io::Result<File> {
    let path = std::path::absolute(path)?;
    let dir = path.parent().unwrap_or(&path);
    fs::create_dir_all(dir)?;
    let mut file = File::options().read(true).append(true).create(true).mode(0o640).open(&path)?;
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let mut last = *b"\n";
    match metadata.len().checked_sub(1) {
        Some(offset) => file.read_exact_at(&mut last, offset)?,
        // Makes the new name, and a rotation before it, durable.
        None => File::open(dir)?.sync_all()?,
    }
    // A crash or a full volume may have left part of a line.
    if last != *b"\n" {
        file.write_all(b"\n")?;
    }
    Ok(file)
}

fn rotate(path: &Path) -> io::Result<()> {
    for number in (1..ROTATED_FILES).rev() {
        match fs::rename(numbered(path, number), numbered(path, number + 1)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    fs::rename(path, numbered(path, 1))
}

fn numbered(path: &Path, number: u32) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{number}"));
    name.into()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn rotation_keeps_whole_lines_in_five_older_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new/audit.log");
        write_lines(&path, "a\n", 5).unwrap();
        write_lines(&path, "b\nc\nd\ne\nf\ng\noversized\nh\ni\nj\n", 5).unwrap();
        let older = [1, 2, 3, 4, 5, 6].map(|n| fs::read_to_string(numbered(&path, n)).unwrap_or_default());
        assert_eq!(older, ["h\ni\n", "oversized\n", "g\n", "e\nf\n", "c\nd\n", ""]);
        assert_eq!(fs::read_to_string(&path).unwrap(), "j\n");
    }

    #[test]
    fn torn_line_does_not_damage_the_next_event() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "{\"to").unwrap();
        write_lines(file.path(), "{}\n", 100).unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "{\"to\n{}\n");
    }

    #[test]
    fn floods_of_refusals_leave_room_for_changes() {
        let mut buffer = Buffer::new();
        let now = Instant::now();
        let large = "x".repeat(BUFFER_BYTES_MAX / 4);
        (0..10).for_each(|_| buffer.push(&large, Priority::Failure, u64::MAX, now));
        buffer.push(&large, Priority::Normal, u64::MAX, now);
        assert_eq!((buffer.unwritten, buffer.dropped), (2, 9));
    }

    #[test]
    fn each_kind_of_flood_has_its_own_hourly_budget() {
        let mut buffer = Buffer::new();
        let now = Instant::now();
        for priority in [Priority::Throttled, Priority::Failure, Priority::Access, Priority::Normal] {
            (0..100).for_each(|_| buffer.push("{}", priority, 20, now));
        }
        buffer.push("{}", Priority::Failure, 20, now + BUDGET_WINDOW);
        assert_eq!((buffer.unwritten, buffer.dropped), (131, 270));
    }
}
