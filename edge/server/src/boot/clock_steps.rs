//! Reads and writes `malachi.clock-steps`, which keeps the clock's [`History`] across restarts.
//!
//! Without it, a node could not tell that it started a month later than it stopped, nor that its predecessor
//! stamped fresh segments with a clock that was a month slow.

use std::path::Path;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use broker::cluster_clock::{History, SlowPeriod, Step, TOLERANCE_MS};
use storage::segment::layout;
use types::WallTime;

use super::{FatalError, atomic_file};

const FILE_NAME: &str = "malachi.clock-steps";
const WRITE_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// How far the saved time may fall behind.
const SAVE_INTERVAL_MS: u64 = 60_000;

/// The saved history of the cluster time.
#[derive(Debug, Default)]
pub(crate) struct ClockSteps {
    saved: History,
    /// Feeds the writer thread, because the core must not wait for an fsync. The flag marks a step.
    writer: Option<SyncSender<(History, bool)>>,
}

impl ClockSteps {
    /// Loads the file, if any. `now` is the wall clock at startup.
    pub(crate) fn open(log_dir: &Path, now: WallTime) -> Result<Self, FatalError> {
        let path = log_dir.join(FILE_NAME);
        let saved = match atomic_file::read_correcting(&path, |bytes| decode(bytes).is_some()) {
            Ok(None) => (!has_replicas(log_dir)).then(History::default),
            Ok(Some(bytes)) => decode(&bytes),
            Err(_) => None,
        };
        let saved = saved.unwrap_or_else(|| {
            tracing::warn!(path = %path.display(), "clock history is unreadable; segments age from now");
            History { steps: vec![Step { to: now, by_ms: now.0 }], highest: now, ..History::default() }
        });
        let (writer, updates) = sync_channel(1);
        let dir = log_dir.to_owned();
        std::thread::Builder::new()
            .name("clock-steps".to_owned())
            .spawn(move || updates.iter().for_each(|(history, is_step)| write(&dir, &history, is_step)))
            .map_err(|error| FatalError::General(format!("cannot start a thread: {error}")))?;
        Ok(Self { saved, writer: Some(writer) })
    }

    pub(crate) fn saved(&self) -> &History {
        &self.saved
    }

    /// Saves `history` if it has changed enough.
    pub(crate) fn record(&mut self, history: &History) {
        let lead_ms = |history: &History| history.highest.0.saturating_sub(history.last.0);
        let is_step = history.steps != self.saved.steps
            || history.slow_periods != self.saved.slow_periods
            || lead_ms(history) > lead_ms(&self.saved).saturating_add(TOLERANCE_MS);
        if (is_step || history.last.0.abs_diff(self.saved.last.0) >= SAVE_INTERVAL_MS)
            && self.writer.as_ref().is_some_and(|writer| writer.try_send((history.clone(), is_step)).is_ok())
        {
            self.saved.clone_from(history);
        }
    }
}

/// Whether an earlier process has served, and so has saved its history.
fn has_replicas(log_dir: &Path) -> bool {
    let mut entries = std::fs::read_dir(log_dir).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().to_str().and_then(layout::parse_dir).is_some())
}

/// The slow periods take the form of steps of size 0.
fn encode(history: &History) -> String {
    let periods = history
        .slow_periods
        .iter()
        .flat_map(|it| [it.since, it.correction.to, WallTime(it.correction.by_ms)]);
    let marks = periods.chain([history.steady_since]).map(|to| Step { to, by_ms: 0 });
    let steps =
        marks.chain(history.steps.iter().copied()).map(|step| format!("{} {}\n", step.to.0, step.by_ms));
    let body = format!("{} {}\n{}", history.last.0, history.highest.0, steps.collect::<String>());
    format!("{}\n{body}", crc32fast::hash(body.as_bytes()))
}

fn decode(bytes: &[u8]) -> Option<History> {
    let pair = |line: &str| -> Option<(WallTime, u64)> {
        let (first, second) = line.split_once(' ')?;
        Some((WallTime(first.parse().ok()?), second.parse().ok()?))
    };
    let (head, body) = str::from_utf8(bytes).ok()?.split_once('\n')?;
    let mut pairs = body.lines().map(pair);
    let (last, highest) = pairs.next()??;
    let steps = pairs.map(|pair| pair.map(|(to, by_ms)| Step { to, by_ms })).collect::<Option<Vec<_>>>()?;
    let (mut marks, steps): (Vec<_>, Vec<_>) = steps.into_iter().partition(|step| step.by_ms == 0);
    let steady_since = marks.pop().map_or(last, |mark| mark.to);
    let period =
        |it: &[Step]| SlowPeriod { since: it[0].to, correction: Step { to: it[1].to, by_ms: it[2].to.0 } };
    let slow_periods = marks.rchunks_exact(3).rev().map(period).collect();
    let is_intact = head.parse() == Ok(crc32fast::hash(body.as_bytes()));
    is_intact.then_some(History { steps, last, highest: WallTime(highest), steady_since, slow_periods })
}

fn write(dir: &Path, history: &History, is_step: bool) {
    // An outdated time only delays expiry, so that failure can wait for the next save.
    while let Err(error) = atomic_file::replace(dir, FILE_NAME, encode(history).as_bytes())
        && is_step
    {
        tracing::warn!(%error, "failed to record a clock step");
        std::thread::sleep(WRITE_RETRY_INTERVAL);
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn segments_age_from_now_if_the_file_is_missing() {
        let dir = tempfile::tempdir().unwrap();
        let steps = || ClockSteps::open(dir.path(), WallTime(70)).unwrap().saved.steps;
        assert_eq!(steps(), []);
        std::fs::create_dir(dir.path().join(format!("{:032x}-r0-s0", 1))).unwrap();
        assert_eq!(steps(), [Step { to: WallTime(70), by_ms: 70 }]);
    }

    #[test]
    fn history_loads_and_damage_is_detected() {
        let steps = vec![Step { to: WallTime(70), by_ms: 20 }];
        let slow_periods = vec![SlowPeriod { since: WallTime(9), correction: steps[0] }];
        let [last, highest, steady_since] = [80, 85, 70].map(WallTime);
        let history = History { steps, last, highest, steady_since, slow_periods };
        let bytes = encode(&history).into_bytes();
        assert_eq!(decode(&bytes), Some(history));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!((decode(&damaged), decode(&bytes[..at])), (None, None));
            atomic_file::correct(&mut damaged, |bytes| decode(bytes).is_some());
            assert_eq!(damaged, bytes);
        }
    }
}
