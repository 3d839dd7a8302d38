//! Shows the progress of long work on standard error, if that is a terminal.

use std::fmt::Display;
use std::io::{self, IsTerminal};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle, WeakProgressBar};

use crate::{failure, print};

const REDRAW_INTERVAL: Duration = Duration::from_millis(100);
const LOG_INTERVAL: Duration = Duration::from_secs(2);
const SPINNER: &str = "{spinner} {elapsed} {wide_msg}";
const BAR: &str = "[{bar:24}] {percent}%, {eta} left  {wide_msg}";

/// The bar on the screen. A command shows one at a time.
static VISIBLE: Mutex<Option<WeakProgressBar>> = Mutex::new(None);

/// Takes the bar off the screen while `write` prints.
pub(crate) fn suspend<T>(write: impl FnOnce() -> T) -> T {
    let bar =
        VISIBLE.lock().unwrap_or_else(PoisonError::into_inner).as_ref().and_then(WeakProgressBar::upgrade);
    match bar {
        Some(bar) => bar.suspend(write),
        None => write(),
    }
}

/// Runs `work`, and calls `show` meanwhile: with the bar if one is drawn, and otherwise less often, for a log line.
pub(crate) async fn watch<T>(
    mut work: impl Future<Output = T> + Unpin,
    show: impl Fn(Option<&mut Progress>),
) -> T {
    let mut bar = Some(Progress::start(true)).filter(|it| it.enabled);
    loop {
        match tokio::time::timeout(if bar.is_some() { REDRAW_INTERVAL } else { LOG_INTERVAL }, &mut work)
            .await
        {
            Ok(result) => return result,
            Err(_) => show(bar.as_mut()),
        }
    }
}

/// A spinner, which becomes a bar once the total is known. It appears with the first update, and disappears
/// when it is dropped.
#[derive(Debug)]
pub(crate) struct Progress {
    start: Instant,
    bar: Option<ProgressBar>,
    enabled: bool,
}

impl Progress {
    /// Starts the timer. Nothing is drawn unless `enabled` is set, and nothing with `--json`.
    pub(crate) fn start(enabled: bool) -> Self {
        let enabled = enabled && io::stderr().is_terminal() && !failure::reports_json();
        Self { start: Instant::now(), bar: None, enabled }
    }

    /// Shows a spinner with `text` at once.
    pub(crate) fn of(text: &str) -> Self {
        let mut progress = Self::start(true);
        progress.show_status(&text);
        progress
    }

    /// Shows the record count and rate.
    pub(crate) fn show(&mut self, records: u64) {
        let rate = print::per_second(records, self.start.elapsed());
        self.show_status(&format_args!("{records} records   {rate} rec/s"));
    }

    /// Replaces the text beside the bar.
    pub(crate) fn show_status(&mut self, text: &dyn Display) {
        if let Some(bar) = self.bar() {
            bar.set_message(text.to_string());
        }
    }

    /// Moves the bar to `done` of `total`, in any unit. A total of 0 is unknown.
    pub(crate) fn set(&mut self, done: u64, total: u64) {
        let Some(bar) = self.bar() else { return };
        if bar.length() != Some(total) {
            bar.set_style(style(if total == 0 { SPINNER } else { BAR }));
            bar.set_length(total);
        }
        bar.set_position(done);
    }

    /// Moves the bar for work that counts down. The largest count so far is the total.
    pub(crate) fn set_remaining(&mut self, remaining: u64) {
        let total = self.bar.as_ref().and_then(ProgressBar::length).unwrap_or(0).max(remaining);
        self.set(total - remaining, total);
    }

    /// Clears the bar and returns the time since the start.
    pub(crate) fn finish(&mut self) -> Duration {
        if let Some(bar) = self.bar.take() {
            bar.finish_and_clear();
        }
        self.start.elapsed()
    }

    fn bar(&mut self) -> Option<&ProgressBar> {
        if self.enabled && self.bar.is_none() {
            let bar = self.bar.insert(ProgressBar::no_length().with_style(style(SPINNER)));
            bar.enable_steady_tick(REDRAW_INTERVAL);
            *VISIBLE.lock().unwrap_or_else(PoisonError::into_inner) = Some(bar.downgrade());
        }
        self.bar.as_ref()
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.finish();
    }
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).expect("the templates are valid").progress_chars("=> ")
}
