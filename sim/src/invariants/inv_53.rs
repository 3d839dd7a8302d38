//! INV-53: an idempotent producer's request is stored once, however often it is sent.
//!
//! This invariant is an addition to the specification; `docs/developers/idempotence.md` gives its assumptions. No record
//! of such a request is readable twice. If the broker lacks the state to deduplicate a retry, it refuses it
//! with a specific error.

use std::fmt::Display;

use super::{Violation, ensure};

/// Checks that a reader does not receive an idempotent producer's record twice.
pub fn stored_once(record: impl Display, is_duplicate: bool) -> Result<(), Violation> {
    ensure(!is_duplicate, "INV-53", || format!("{record} was retried and stored twice"))
}
