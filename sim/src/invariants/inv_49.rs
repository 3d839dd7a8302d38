//! INV-49: a deposed lease holder's commands are rejected everywhere, and no two nodes consider themselves
//! the holder at once (C-1, P-33).
//!
//! Fence tokens guarantee the first half of this control plane rule regardless of clocks. It is checked by
//! proposing changes with a stale token. The second half requires monotonic clocks to run at the same rate,
//! as they do in every world. Wall clocks may be arbitrary.

use std::fmt::Debug;

use types::{FenceToken, NodeId};

use super::{Violation, ensure};

/// Checks that no other node claims the lease at the same instant.
pub fn sole_holder(
    holder: (NodeId, FenceToken),
    others: impl IntoIterator<Item = (NodeId, FenceToken)>,
) -> Result<(), Violation> {
    match others.into_iter().find(|(other, _)| *other != holder.0) {
        None => Ok(()),
        Some(other) => {
            Err(Violation::new("INV-49", format!("{holder:?} and {other:?} both claim the lease")))
        }
    }
}

/// Checks that a recognisable value proposed with a stale fence token was not applied.
pub fn stale_fence_rejected<T: PartialEq + Debug>(
    actual: &T,
    stale: &T,
    fence: FenceToken,
) -> Result<(), Violation> {
    ensure(actual != stale, "INV-49", || {
        format!("a change proposed with stale {fence:?} was applied: {stale:?}")
    })
}
