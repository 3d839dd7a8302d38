//! P-38: across any splits and merges, a reader that commits every page or follows every cursor receives each
//! record exactly once.
//!
//! INV-3 and INV-42 check that no record is skipped.

use std::fmt::Display;

use super::Violation;

/// Builds the violation for a record that was delivered twice.
pub fn redelivered(reader: impl Display, record: impl Display) -> Violation {
    Violation::new("P-38", format!("{reader} received {record}, which it had already passed"))
}
