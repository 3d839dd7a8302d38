//! INV-6: a success reply to a request that spans several ranges acknowledges every sub-batch.
//!
//! INV-1 and INV-3 track each record of the request. This file checks the count in the reply.

use std::fmt::Display;

use super::{Violation, ensure};

/// Checks that a success reply counts every record sent.
pub fn fully_acknowledged(call: impl Display, stored: u32, sent: u32) -> Result<(), Violation> {
    ensure(stored == sent, "INV-6", || format!("{call}: {stored} of {sent} records are acknowledged"))
}
