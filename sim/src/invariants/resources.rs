//! Bounded memory, isolation of failures, and idle nodes.
//!
//! INV-51: memory use is bounded by configuration, regardless of client load.
//!
//! INV-52: a slow or failed dependency never blocks unrelated work.
//! On a single node, ranges that wait for a parent's seal block only their own keys. In some boots the only
//! fault is that a parent's replica cannot be sealed, and no produce may fail.
//!
//! An idle node does not spin. This invariant is an addition to the specification.
//! An expired deadline that is never cleared wakes the node a thousand times a second. That wastes only CPU
//! time, so no other check detects it.

use types::NodeId;

use super::{Violation, ensure};

/// Checks the number of long polls pending on an idle node.
pub(crate) fn long_polls(count: usize, max: usize) -> Result<(), Violation> {
    ensure(count <= max, "INV-51", || format!("{count} long polls are pending, limit {max}"))
}

/// Checks the number of outstanding disk jobs, which may be a few per in-flight request.
pub(crate) fn jobs(count: usize, max: usize) -> Result<(), Violation> {
    ensure(count <= max, "INV-51", || format!("{count} disk jobs are outstanding, expected at most {max}"))
}

/// Checks that a stream's unacknowledged records fit its window.
pub(crate) fn credit(stream: impl std::fmt::Display, in_flight: u32, window: u32) -> Result<(), Violation> {
    ensure(in_flight <= window, "INV-51", || {
        format!("{stream}: {in_flight} records in flight exceed the window of {window}")
    })
}

/// The shortest timer that a node sets, in microseconds.
const TIMER_MIN: u64 = 1000;
/// More consecutive minimum-length timers than this cannot be a coincidence.
const CONSECUTIVE_MAX: u32 = 1000;

/// A node's minimum-length timers in a row.
#[derive(Debug, Default)]
pub(crate) struct ImmediateWakeups {
    count: u32,
    /// Each event before this time only sets the same timer again.
    counts_from: u64,
}

/// Checks a timer set `micros` after `now`.
pub(crate) fn no_busy_loop(
    node: NodeId,
    now: u64,
    micros: u64,
    wakeups: &mut ImmediateWakeups,
) -> Result<(), Violation> {
    if micros > TIMER_MIN {
        *wakeups = ImmediateWakeups::default();
    } else if now >= wakeups.counts_from {
        *wakeups = ImmediateWakeups { count: wakeups.count + 1, counts_from: now + micros };
    }
    ensure(wakeups.count <= CONSECUTIVE_MAX, "BUSY-LOOP", || {
        format!("node {node} requested an immediate wakeup {} times in a row", wakeups.count)
    })
}
