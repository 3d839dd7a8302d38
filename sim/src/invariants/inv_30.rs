//! INV-30: a quarantined or rebuilding replica never counts towards a quorum and is never a repair source.
//!
//! All disk audits count replicas by this rule: for acknowledgements, seals, replica sets and losses. INV-24
//! and INV-25 ensure that readers get only checksummed data from such a replica.

use storage::store::{Extent, State};
use types::{NodeId, SegmentId};

use super::{Violation, ensure};

/// Whether a replica counts towards quorums.
#[must_use]
pub fn is_eligible(extent: &Extent) -> bool {
    !extent.rebuilding && !matches!(extent.state, State::Quarantined(_))
}

/// Checks the on-disk state of a replica added to a sealed segment.
pub fn check(segment: SegmentId, node: NodeId, extent: Option<&Extent>) -> Result<(), Violation> {
    ensure(extent.is_none_or(is_eligible), "INV-30", || {
        format!(
            "the replica of {segment} on node {node} was added while quarantined or rebuilding: {extent:?}"
        )
    })
}
