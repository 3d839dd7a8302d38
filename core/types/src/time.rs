//! Time types. The core never reads a clock; the driver passes these values in.

use std::fmt;
use std::time::Duration;

use crate::codec::Codec;

/// A point on the driver's monotonic clock, in microseconds since an arbitrary start.
///
/// Comparable only with instants of the same driver in the same process lifetime.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Codec)]
pub struct Instant(pub u64);

impl Instant {
    /// Adds a duration, saturating at `u64::MAX`.
    #[must_use]
    pub fn plus(self, after: Duration) -> Self {
        let micros = u64::try_from(after.as_micros()).unwrap_or(u64::MAX);
        Self(self.0.saturating_add(micros))
    }

    /// The earliest of the given instants. A saturated instant means "never" and is treated as `None`.
    #[must_use]
    #[inline]
    pub fn earliest<const N: usize>(instants: [Option<Self>; N]) -> Option<Self> {
        let earliest =
            instants.iter().fold(u64::MAX, |earliest, at| at.map_or(earliest, |at| at.0.min(earliest)));
        (earliest < u64::MAX).then_some(Self(earliest))
    }

    /// Time elapsed since `earlier`, saturating at zero.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

/// Milliseconds since the Unix epoch. Not monotonic, so use it only for display and retention.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Codec)]
pub struct WallTime(pub u64);

impl fmt::Display for WallTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
