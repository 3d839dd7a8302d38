//! INV-42: a consumer group that commits only positions it received never skips a record.
//!
//! This holds across splits, merges, rebalances and restarts. Every record at or after the committed position
//! goes to the group's next reader, unless the group has already received it.

use std::fmt::Display;

use super::{Violation, ensure};

/// Reports a skipped required record if the reader belongs to a consumer group.
pub fn skipped(reader: impl Display, record: impl Display, is_group: bool) -> Result<(), Violation> {
    ensure(!is_group, "INV-42", || format!("{reader} skipped {record}, which its group never received"))
}
