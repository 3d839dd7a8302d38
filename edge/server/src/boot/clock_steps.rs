//! Reads and writes `malachi.clock-steps`, which keeps clock corrections from ageing segments after a restart.
//!
//! A node whose clock was a month slow has stamped fresh segments a month in the past. The running process
//! discounts that month, and this file makes its successors do the same. It exists only after a clock step.

use std::path::Path;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use broker::cluster_clock::{AgeDiscount, Reading, TOLERANCE_MS};
use types::WallTime;

use super::{FatalError, atomic_file};

const FILE_NAME: &str = "malachi.clock-steps";
const WRITE_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// The age discount across process restarts.
#[derive(Debug, Default)]
pub(crate) struct ClockSteps {
    /// The discount of earlier processes.
    inherited: AgeDiscount,
    /// This process's discount when its time was last confirmed.
    confirmed: AgeDiscount,
    saved: AgeDiscount,
    /// Feeds the writer thread, because the core must not wait for an fsync.
    writer: Option<SyncSender<AgeDiscount>>,
}

impl ClockSteps {
    /// Loads the file, if any. `now` is the wall clock at startup.
    pub(crate) fn open(log_dir: &Path, now: WallTime) -> Result<Self, FatalError> {
        let path = log_dir.join(FILE_NAME);
        let refuse = |reason: &dyn std::fmt::Display| {
            let hint = "restore it, or delete it and accept that segments may expire early";
            FatalError::UnsafeData(format!("{}: {reason}; {hint}", path.display()))
        };
        let saved = match atomic_file::read(&path).map_err(|error| refuse(&error))? {
            Some(bytes) => decode(&bytes).ok_or_else(|| refuse(&"is corrupt"))?,
            None => AgeDiscount::default(),
        };
        let (writer, updates) = sync_channel(1);
        let dir = log_dir.to_owned();
        std::thread::Builder::new()
            .name("clock-steps".to_owned())
            .spawn(move || updates.iter().for_each(|discount| write(&dir, discount)))
            .map_err(|error| FatalError::General(format!("cannot start a thread: {error}")))?;
        // A restart accepts the jump that the previous process was still disputing.
        let was_disputed = saved.stepped_to == AgeDiscount::HOLD.stepped_to;
        let inherited = if was_disputed { AgeDiscount { stepped_to: now, ..saved } } else { saved };
        Ok(Self { inherited, confirmed: AgeDiscount::default(), saved, writer: Some(writer) })
    }

    /// Adds the discount of earlier processes to this one's.
    pub(crate) fn total(&self, discount: AgeDiscount) -> AgeDiscount {
        combine(self.inherited, discount)
    }

    /// Saves the discount that a process would need if it started now, if that has changed.
    pub(crate) fn record(&mut self, reading: Reading) {
        let mut disputed = AgeDiscount::default();
        if reading.discount != AgeDiscount::HOLD {
            self.confirmed = reading.discount;
        } else if let Ok(ahead_ms @ TOLERANCE_MS..) = u64::try_from(reading.skew_ms) {
            disputed = AgeDiscount { step_ms: ahead_ms + TOLERANCE_MS, ..AgeDiscount::HOLD };
        }
        let needed = self.total(combine(self.confirmed, disputed));
        let has_changed = needed.stepped_to != self.saved.stepped_to
            || needed.step_ms.abs_diff(self.saved.step_ms) > TOLERANCE_MS;
        if has_changed && self.writer.as_ref().is_some_and(|writer| writer.try_send(needed).is_ok()) {
            self.saved = needed;
        }
    }
}

/// A discount that covers both steps.
fn combine(a: AgeDiscount, b: AgeDiscount) -> AgeDiscount {
    AgeDiscount { stepped_to: a.stepped_to.max(b.stepped_to), step_ms: a.step_ms.saturating_add(b.step_ms) }
}

fn decode(bytes: &[u8]) -> Option<AgeDiscount> {
    let (stepped_to, step_ms) = str::from_utf8(bytes).ok()?.strip_suffix('\n')?.split_once(' ')?;
    Some(AgeDiscount { stepped_to: WallTime(stepped_to.parse().ok()?), step_ms: step_ms.parse().ok()? })
}

fn write(dir: &Path, discount: AgeDiscount) {
    let line = format!("{} {}\n", discount.stepped_to.0, discount.step_ms);
    while let Err(error) = atomic_file::replace(dir, FILE_NAME, line.as_bytes()) {
        tracing::warn!(%error, "failed to record a clock step");
        std::thread::sleep(WRITE_RETRY_INTERVAL);
    }
}
