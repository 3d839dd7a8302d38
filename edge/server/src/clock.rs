//! Converts system time to the core's time types.

use std::time::{SystemTime, UNIX_EPOCH};

use types::{Instant, WallTime};

/// The monotonic and wall clocks of this process. All clones share one origin.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: tokio::time::Instant,
}

impl Clock {
    pub(crate) fn new() -> Self {
        Self { start: tokio::time::Instant::now() }
    }

    /// Monotonic time since the clock was created.
    #[must_use]
    pub fn now(self) -> Instant {
        Instant(0).plus(self.start.elapsed())
    }

    /// Converts a core instant to a Tokio timer deadline.
    pub(crate) fn to_tokio(self, instant: Instant) -> tokio::time::Instant {
        self.start + instant.since(Instant(0))
    }

    /// Wall-clock time. A time before the Unix epoch is clamped to the epoch.
    pub(crate) fn wall(self) -> WallTime {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        WallTime(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }
}
