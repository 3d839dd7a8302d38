//! INV-43: readers skip only offsets that are no longer stored.
//!
//! In worlds without retention, a record that one reader has received must reach every reader positioned
//! before it.

use std::fmt::Display;

use super::{Violation, ensure};

/// Reports a skipped required record if it has been read before.
pub fn skipped(reader: impl Display, record: impl Display, was_read: bool) -> Result<(), Violation> {
    ensure(!was_read, "INV-43", || format!("{reader} skipped {record}, which has been read before"))
}

/// Checks a reader that skipped `skipped` offsets, of which the node reported `counted`. `unavailable` counts
/// the expired or corrupt offsets ahead of it. `is_first_skip` means that no reader skipped from this
/// position earlier in the boot.
pub fn check_skip(
    reader: impl Display,
    skipped: u64,
    unavailable: u64,
    counted: u64,
    is_first_skip: bool,
) -> Result<(), Violation> {
    ensure(skipped <= unavailable, "INV-43", || {
        format!("{reader} skipped {skipped} offsets, but only {unavailable} are unavailable")
    })?;
    // A reader that lost its cursor may repeat a skip, which the node does not count twice.
    ensure(counted <= skipped && (counted > 0 || skipped == 0 || !is_first_skip), "INV-43", || {
        format!("{reader} skipped {skipped} offsets, but the node counted {counted}")
    })
}
