//! A point in the importer's time, which it can express on the target's clock.

use std::time::{Duration, Instant, SystemTime};

use types::WallTime;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment {
    monotonic: Instant,
    wall: SystemTime,
}

impl Moment {
    pub(crate) fn now() -> Self {
        Self { monotonic: Instant::now(), wall: SystemTime::now() }
    }

    /// One clock is paused while the machine is suspended, and the other can be set back.
    pub(crate) fn age(self) -> Duration {
        self.monotonic.elapsed().max(self.wall.elapsed().unwrap_or_default())
    }

    /// This moment or an earlier one, on a clock that has already shown `reading`.
    pub(crate) fn on_clock(self, reading: WallTime) -> WallTime {
        let age_ms = u64::try_from(self.age().as_millis() + 1).unwrap_or(u64::MAX);
        WallTime(reading.0.saturating_sub(age_ms))
    }
}
