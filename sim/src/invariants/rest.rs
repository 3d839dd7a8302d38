//! A node with nothing to do sleeps (ours).
//!
//! A deadline that has passed and that nobody clears has a node woken as soon as it may be, a thousand times a second, for as
//! long as that lasts. Nothing is lost by it but processor time, so no other judge sees it.

use types::NodeId;

use super::{Violation, ensure};

/// The least time a node asks to sleep for, microseconds.
const SOON: u64 = 1000;
/// So many times in a row are no coincidence of deadlines.
const IN_A_ROW_MAX: u32 = 1000;

/// A node asks to be woken after `micros`. `in_a_row` counts how often that was as soon as can be.
pub fn sleeps(node: NodeId, micros: u64, in_a_row: &mut u32) -> Result<(), Violation> {
    *in_a_row = if micros <= SOON { *in_a_row + 1 } else { 0 };
    ensure(*in_a_row <= IN_A_ROW_MAX, "REST", || {
        format!("node {node} was woken at once {in_a_row} times in a row")
    })
}
