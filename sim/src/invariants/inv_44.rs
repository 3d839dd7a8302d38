//! INV-44: a committed position survives any fault that leaves its Raft group with a quorum.

use std::fmt::Display;

use super::Violation;

/// Builds the violation for a group that received a record before its committed position.
pub fn redelivered(group: impl Display, record: impl Display) -> Violation {
    Violation::new("INV-44", format!("{group} received {record} after committing past it"))
}
