//! INV-32: repair deletes a replica only if another is intact and complete, and never while it is the
//! readers' first choice.
//!
//! Checked between consecutive disk audits. If a listed replica stops being complete without an injected
//! fault, the broker discarded it.

use types::{NodeId, SegmentId};

use super::{Violation, ensure};

/// Checks a discarded replica. `others` counts the remaining complete replicas, and `is_first` is whether it
/// was first in its set at both audits.
pub fn check_discarded(
    segment: SegmentId,
    node: NodeId,
    others: usize,
    is_first: bool,
) -> Result<(), Violation> {
    ensure(others > 0, "INV-32", || {
        format!("the last complete replica of {segment}, on node {node}, was discarded")
    })?;
    ensure(!is_first, "INV-32", || {
        format!(
            "the complete replica of {segment} on node {node} was discarded while it was the readers' \
             first choice"
        )
    })
}
