//! INV-28: the committed end offset of a range never decreases.
//!
//! Checked within one boot, and only for ranges written during it. The node may not know the end of other
//! ranges yet.

use types::RangeId;

use super::{Violation, ensure};

/// Checks a reported end offset against the highest one previously acknowledged, read or reported.
pub fn check(range: RangeId, before: u64, end: u64) -> Result<(), Violation> {
    ensure(end >= before, "INV-28", || format!("the end of {range} went back from {before} to {end}"))
}
