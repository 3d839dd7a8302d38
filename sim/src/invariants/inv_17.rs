//! INV-17: nothing at or past a sealed segment's end is ever acknowledged or delivered.

use std::fmt::Display;

use types::Offset;

use super::{Violation, ensure};

/// Checks a cursor at offset `next` in a range whose segments are all sealed, the last at `end`.
pub fn check(range: impl Display, next: Offset, end: Option<Offset>) -> Result<(), Violation> {
    ensure(end.is_none_or(|end| next <= end), "INV-17", || {
        format!("{range}: a reader is at offset {next}, but the last segment ends at {end:?}")
    })
}
