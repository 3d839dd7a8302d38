//! Reads and writes `malachi.clock-steps`, which keeps the clock's [`History`] across restarts.
//!
//! Without it, a node could not tell that it started a month later than it stopped, nor that its predecessor
//! stamped fresh segments with a clock that was a month slow.

use std::path::Path;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use broker::cluster_clock::{History, Step, TOLERANCE_MS};
use peer::message::ClockPeriod;
use storage::segment::layout;
use types::WallTime;

use super::{FatalError, atomic_file};

const FILE_NAME: &str = "malachi.clock-steps";
const WRITE_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// How far the saved time may fall behind.
const SAVE_INTERVAL_MS: u64 = 60_000;

/// A reading of the machine's clock that nobody can set, and that runs on between processes.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Uptime {
    boot_id: String,
    ms: u64,
}

impl Uptime {
    /// `None` on a system that does not tell. Touches no disk.
    fn read() -> Option<Self> {
        let first_word = |path: &str| -> Option<String> {
            let text = std::fs::read_to_string(path).ok()?;
            text.split_whitespace().next().map(str::to_owned)
        };
        let uptime = Duration::try_from_secs_f64(first_word("/proc/uptime")?.parse().ok()?).ok()?;
        let ms = u64::try_from(uptime.as_millis()).ok()?;
        Some(Self { boot_id: first_word("/proc/sys/kernel/random/boot_id")?, ms })
    }
}

/// The saved history of the cluster time.
#[derive(Debug, Default)]
pub(crate) struct ClockSteps {
    saved: History,
    /// When the previous process last saved.
    stopped_at: Option<Uptime>,
    /// The time in the last history that found the writer busy.
    offered: WallTime,
    /// Feeds the writer thread, because the core must not wait for an fsync. The flag marks a step.
    writer: Option<SyncSender<(String, bool)>>,
}

impl ClockSteps {
    /// Loads the file, if any. `now` is the wall clock at startup.
    pub(crate) fn open(log_dir: &Path, now: WallTime) -> Result<Self, FatalError> {
        let path = log_dir.join(FILE_NAME);
        let saved = match atomic_file::read_correcting(&path, |bytes| decode(bytes).is_some()) {
            Ok(None) => (!has_replicas(log_dir)).then(|| (History::default(), None)),
            Ok(Some(bytes)) => decode(&bytes),
            Err(_) => None,
        };
        let (saved, stopped_at) = saved.unwrap_or_else(|| {
            tracing::warn!(path = %path.display(), "clock history is unreadable; segments age from now");
            let steps = vec![Step { to: now, by_ms: now.0 }];
            (History { steps, highest: now, ..History::default() }, None)
        });
        let (writer, updates) = sync_channel::<(String, bool)>(1);
        let dir = log_dir.to_owned();
        std::thread::Builder::new()
            .name("clock-steps".to_owned())
            .spawn(move || updates.iter().for_each(|(text, is_step)| write(&dir, &text, is_step)))
            .map_err(|error| FatalError::General(format!("cannot start a thread: {error}")))?;
        Ok(Self { saved, stopped_at, offered: WallTime(0), writer: Some(writer) })
    }

    pub(crate) fn saved(&self) -> &History {
        &self.saved
    }

    /// Returns, once, the time since the previous process last saved, unless the machine has rebooted.
    pub(crate) fn take_downtime_ms(&mut self) -> Option<u64> {
        let stopped_at = self.stopped_at.take()?;
        Uptime::read().filter(|now| now.boot_id == stopped_at.boot_id)?.ms.checked_sub(stopped_at.ms)
    }

    /// Saves `history` if it has changed enough.
    pub(crate) fn record(&mut self, history: &History) {
        let lead_ms = |history: &History| history.highest.0.saturating_sub(history.last.0);
        let is_step = history.steps != self.saved.steps
            || history.periods != self.saved.periods
            || lead_ms(history) > lead_ms(&self.saved).saturating_add(TOLERANCE_MS);
        let is_due = is_step || history.last.0.abs_diff(self.saved.last.0) >= SAVE_INTERVAL_MS;
        // A retry waits for a fresh time, because the uptime must belong to it.
        if !is_due || history.last == self.offered {
            return;
        }
        let Some(writer) = &self.writer else { return };
        if writer.try_send((encode(history, Uptime::read()), is_step)).is_ok() {
            self.saved.clone_from(history);
        } else {
            self.offered = history.last;
        }
    }
}

/// Whether an earlier process has served, and so has saved its history.
fn has_replicas(log_dir: &Path) -> bool {
    let mut entries = std::fs::read_dir(log_dir).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().to_str().and_then(layout::parse_dir).is_some())
}

fn encode(history: &History, uptime: Option<Uptime>) -> String {
    let mut lines = vec![format!("{} {}\n{} 0\n", history.last.0, history.highest.0, history.steady_since.0)];
    lines.extend(history.steps.iter().map(|step| format!("{} {}\n", step.to.0, step.by_ms)));
    lines.extend(history.periods.iter().map(|it| {
        format!("{} {} {} {} {}\n", it.first.0, it.last.0, it.ended_at.0, it.behind_ms, it.unmeasured_ms)
    }));
    lines.extend(uptime.map(|it| format!("boot {} {}\n", it.boot_id, it.ms)));
    let body = lines.concat();
    format!("{}\n{body}", crc32fast::hash(body.as_bytes()))
}

fn decode(bytes: &[u8]) -> Option<(History, Option<Uptime>)> {
    let time = |word: &str| word.parse::<u64>().ok().map(WallTime);
    let (head, body) = str::from_utf8(bytes).ok()?.split_once('\n')?;
    if head.parse::<u32>().ok()? != crc32fast::hash(body.as_bytes()) {
        return None;
    }
    let mut lines = body.lines();
    let (latest, highest) = lines.next()?.split_once(' ')?;
    let mut history = History { last: time(latest)?, highest: time(highest)?, ..History::default() };
    let mut uptime = None;
    for line in lines {
        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            [since, "0"] => history.steady_since = time(since)?,
            [to, by_ms] => history.steps.push(Step { to: time(to)?, by_ms: by_ms.parse().ok()? }),
            [first, last, ended_at, behind_ms, unmeasured_ms] => history.periods.push(ClockPeriod {
                first: time(first)?,
                last: time(last)?,
                ended_at: time(ended_at)?,
                behind_ms: behind_ms.parse().ok()?,
                unmeasured_ms: unmeasured_ms.parse().ok()?,
            }),
            ["boot", id, ms] => uptime = Some(Uptime { boot_id: id.to_owned(), ms: ms.parse().ok()? }),
            _ => return None,
        }
    }
    Some((history, uptime))
}

fn write(dir: &Path, text: &str, is_step: bool) {
    // An outdated time only delays expiry, so that failure can wait for the next save.
    while let Err(error) = atomic_file::replace(dir, FILE_NAME, text.as_bytes())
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
    #[cfg(target_os = "linux")]
    fn downtime_is_known_only_within_one_boot() {
        let downtime =
            |at: Uptime| ClockSteps { stopped_at: Some(at), ..ClockSteps::default() }.take_downtime_ms();
        let now = Uptime::read().unwrap();
        assert!(downtime(Uptime { boot_id: now.boot_id, ms: 0 }) >= Some(now.ms));
        assert_eq!(downtime(Uptime { boot_id: "other".to_owned(), ms: 0 }), None);
    }

    #[test]
    fn history_loads_and_damage_is_detected() {
        let steps = vec![Step { to: WallTime(70), by_ms: 20 }];
        let [last, highest, steady_since] = [80, 85, 70].map(WallTime);
        let period = ClockPeriod {
            first: WallTime(9),
            last,
            ended_at: steady_since,
            behind_ms: -10,
            unmeasured_ms: 3,
        };
        let history = History { steps, last, highest, steady_since, periods: vec![period] };
        let uptime = Some(Uptime { boot_id: "a-1".to_owned(), ms: 5 });
        let bytes = encode(&history, uptime.clone()).into_bytes();
        assert_eq!(decode(&bytes), Some((history, uptime)));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!((decode(&damaged), decode(&bytes[..at])), (None, None));
            atomic_file::correct(&mut damaged, |bytes| decode(bytes).is_some());
            assert_eq!(damaged, bytes);
        }
    }
}
