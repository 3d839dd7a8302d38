//! INV-45: members of a Raft group at equal applied index have equal state.

use std::fmt::Debug;

use types::{NodeId, RaftIndex};

use super::{Violation, ensure};

/// Compares a member's state with the expected state at its applied index.
pub fn equal<M: PartialEq + Debug>(
    node: NodeId,
    applied: RaftIndex,
    state: M,
    expected: M,
) -> Result<(), Violation> {
    ensure(state == expected, "INV-45", || {
        format!("node {node} has state {state:?} at index {applied}, expected {expected:?}")
    })
}
