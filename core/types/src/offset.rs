//! Record offsets within a range.

use std::fmt;

use crate::codec::{self, Codec};

/// A record's offset in its range. Offsets start at 0, are contiguous across segments, and users see them
/// only in fixed topics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Codec)]
pub struct Offset(pub u64);

impl Offset {
    /// The first record of every range.
    pub const ZERO: Self = Self(0);

    /// Whether a peer may send this value: arithmetic on it cannot overflow.
    #[must_use]
    pub fn is_bounded(&self) -> bool {
        self.0 < codec::NUMBER_END
    }

    /// Advances by `count` records, or returns `None` on overflow.
    #[must_use]
    pub fn checked_add(self, count: u64) -> Option<Self> {
        self.0.checked_add(count).map(Self)
    }

    /// Advances by `count` records. Panics on overflow, so use it only for validated counts.
    #[must_use]
    pub fn plus(self, count: u64) -> Self {
        self.checked_add(count).expect("validated record counts do not overflow an offset")
    }

    /// Number of records in `[earlier, self)`, saturating at 0.
    #[must_use]
    pub fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

impl fmt::Display for Offset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
