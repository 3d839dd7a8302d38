//! INV-1: a batch is acknowledged only after all its records are fsynced on a quorum of its segment's
//! replicas.
//!
//! Checked by reading back: data acknowledged before a power loss must exist after it.

use std::fmt::Display;

use super::{Violation, ensure};

/// Checks that a batch a reader missed was not acknowledged before a power loss.
pub fn check(batch: impl Display, acknowledged: bool, power_lost_since: bool) -> Result<(), Violation> {
    ensure(!(acknowledged && power_lost_since), "INV-1", || {
        format!("{batch} was acknowledged but is missing after a power loss")
    })
}

/// Checks that a newly acknowledged record is durable on a quorum.
pub fn on_a_quorum(
    record: impl Display,
    has_quorum: bool,
    locations: impl FnOnce() -> String,
) -> Result<(), Violation> {
    ensure(has_quorum, "INV-1", || {
        format!("{record} was acknowledged but is durable only on {}", locations())
    })
}

/// Checks that the primary of a new segment uses the registered replica count.
pub fn replica_count_matches(
    segment: impl Display,
    counted: usize,
    registered: usize,
) -> Result<(), Violation> {
    ensure(counted == registered, "INV-1", || {
        format!("{segment} was registered with {registered} replicas, but its primary counts {counted}")
    })
}
