//! An idle node does not spin. This invariant is an addition to the specification.
//!
//! An expired deadline that is never cleared wakes the node a thousand times a second. That wastes only CPU
//! time, so no other check detects it.

use types::NodeId;

use super::{Violation, ensure};

/// The shortest timer that a node sets, in microseconds.
const TIMER_MIN: u64 = 1000;
/// More consecutive minimum-length timers than this cannot be a coincidence.
const CONSECUTIVE_MAX: u32 = 1000;

/// Checks a timer set `micros` ahead. `consecutive` counts the minimum-length timers in a row.
pub fn check(node: NodeId, micros: u64, consecutive: &mut u32) -> Result<(), Violation> {
    *consecutive = if micros <= TIMER_MIN { *consecutive + 1 } else { 0 };
    ensure(*consecutive <= CONSECUTIVE_MAX, "BUSY-LOOP", || {
        format!("node {node} requested an immediate wakeup {consecutive} times in a row")
    })
}
