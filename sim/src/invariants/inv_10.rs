//! INV-10: records of one key are delivered in the order that their acknowledgements imply.
//!
//! A single node guarantees more: a key's records are stored in request arrival order across splits and
//! merges. So are all records of a topic that has only ever had one range.

use std::fmt::Display;

use super::{Violation, ensure};

/// Checks that no reader skipped an acknowledged record for a later one of the same key.
pub fn check(record: impl Display, skipped: bool) -> Result<(), Violation> {
    ensure(!skipped, "INV-10", || {
        format!("{record} was acknowledged, but a reader skipped it for a later record of its key")
    })
}

/// Checks that a record was sent after the one read before it.
pub fn in_order(record: impl Display, out_of_order: bool) -> Result<(), Violation> {
    ensure(!out_of_order, "INV-10", || format!("{record} was read after a record that was sent later"))
}

/// Checks that a reader has not received the record before.
pub fn not_twice(record: impl Display, is_duplicate: bool) -> Result<(), Violation> {
    ensure(!is_duplicate, "INV-10", || format!("{record} was delivered twice to one reader"))
}
