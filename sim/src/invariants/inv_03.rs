//! INV-3: every acknowledged record stays readable, at one offset and with identical bytes.
//!
//! With one replica on a disk that loses only unsynced changes, there are no exceptions. This file also
//! checks that batches are stored atomically (see the batch format in `core/storage`).

use std::fmt::Display;

use super::{Violation, ensure};

/// Checks that a batch a reader missed was not acknowledged.
pub fn not_skipped(batch: impl Display, acknowledged: bool) -> Result<(), Violation> {
    ensure(!acknowledged, "INV-3", || format!("{batch} was acknowledged but is missing"))
}

/// Checks that a record is not absent when another from the same atomic write has been read.
pub fn atomic(record: impl Display, absent: bool) -> Result<(), Violation> {
    ensure(!absent, "INV-3", || {
        format!("{record} is absent, but another record of the same atomic write was read")
    })
}

/// Checks that a record is stored in a range that covers its key.
pub fn in_owning_range(record: impl Display, in_range: bool) -> Result<(), Violation> {
    ensure(in_range, "INV-3", || format!("{record} is stored in a range that does not cover its key"))
}

/// Checks that a required record occurs exactly once across all ranges.
pub fn stored_once(record: impl Display, times: usize) -> Result<(), Violation> {
    ensure(times == 1, "INV-3", || format!("{record} is stored {times} times, expected once"))
}
