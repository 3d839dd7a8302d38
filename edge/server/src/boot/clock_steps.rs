//! Reads and writes `malachi.clock-steps`, which keeps the clock's [`History`] across restarts.
//!
//! Without it, a node could not tell that it started a month later than it stopped, nor that its predecessor
//! stamped fresh segments with a clock that was a month slow.

use std::path::Path;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use broker::cluster_clock::{History, Step, TOLERANCE_MS};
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
            Ok(None) => Some(History::default()),
            Ok(Some(bytes)) => decode(&bytes),
            Err(_) => None,
        };
        let saved = saved.unwrap_or_else(|| {
            tracing::warn!(path = %path.display(), "clock history is unreadable; segments age from now");
            History { steps: vec![Step { to: now, by_ms: now.0 }], last: WallTime(0), highest: now }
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
            || lead_ms(history) > lead_ms(&self.saved).saturating_add(TOLERANCE_MS);
        if (is_step || history.last.0.abs_diff(self.saved.last.0) >= SAVE_INTERVAL_MS)
            && self.writer.as_ref().is_some_and(|writer| writer.try_send((history.clone(), is_step)).is_ok())
        {
            self.saved.clone_from(history);
        }
    }
}

fn encode(history: &History) -> String {
    let steps = history.steps.iter().map(|step| format!("{} {}\n", step.to.0, step.by_ms));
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
    let steps = pairs.map(|pair| pair.map(|(to, by_ms)| Step { to, by_ms })).collect::<Option<_>>()?;
    let is_intact = head.parse() == Ok(crc32fast::hash(body.as_bytes()));
    is_intact.then_some(History { steps, last, highest: WallTime(highest) })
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
mod tests {
    use super::*;

    #[test]
    fn history_loads_and_damage_is_detected() {
        let steps = vec![Step { to: WallTime(70), by_ms: 20 }];
        let history = History { steps, last: WallTime(80), highest: WallTime(85) };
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
