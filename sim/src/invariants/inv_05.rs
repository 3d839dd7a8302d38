//! INV-5: every request gets exactly one reply.
//!
//! Checked when the node replies, and again when the client decodes the response.

use std::fmt::Display;

use super::{Violation, ensure};

/// Checks that a reply belongs to a pending request.
pub fn replied_once(request: impl Display, was_pending: bool) -> Result<(), Violation> {
    ensure(was_pending, "INV-5", || format!("{request} got a reply but was not pending"))
}

/// Checks that an idle node has answered every request other than long polls.
pub fn all_answered(unanswered: Option<impl Display>) -> Result<(), Violation> {
    match unanswered {
        None => Ok(()),
        Some(request) => {
            Err(Violation::new("INV-5", format!("{request} has no reply although the node is idle")))
        }
    }
}

/// Checks that the client received what the node sent.
pub fn reply_matches(request: impl Display, reply_matches: bool) -> Result<(), Violation> {
    ensure(reply_matches, "INV-5", || format!("{request}: the client's result differs from the node's"))
}
