//! INV-41: only committed records are delivered, so no reader receives a record that later disappears.
//!
//! A record is committed when the node sends its acknowledgement, or when recovery after a failure or restart
//! makes it durable. A record whose request is in flight must not be delivered, and one that readers have
//! skipped must never appear.

use std::fmt::Display;

use super::{Violation, ensure};

/// Checks that a delivered batch's request is no longer in flight.
pub fn committed(batch: impl Display, in_flight: bool) -> Result<(), Violation> {
    ensure(!in_flight, "INV-41", || format!("{batch} was read before it was acknowledged"))
}

/// Checks that a delivered batch was not previously found absent.
pub fn not_resurrected(batch: impl Display, absent: bool) -> Result<(), Violation> {
    ensure(!absent, "INV-41", || format!("{batch} was read after it had been found absent"))
}

/// Checks that two readers received the same record at the same position.
pub fn same_for_all(record: impl Display, other: impl Display, same: bool) -> Result<(), Violation> {
    ensure(same, "INV-41", || format!("one reader received {record} where another received {other}"))
}
