//! INV-33: a rebuilt replica counts only after it has been verified and sealed at the recorded length.
//!
//! Checked against the disk when a node first applies a set that contains the replica.

use storage::store::{Extent, State};
use types::{NodeId, Offset, SegmentId};

use super::{Violation, ensure};

/// Checks the on-disk state of a replica added to a sealed segment.
pub fn sealed(
    segment: SegmentId,
    node: NodeId,
    extent: Option<&Extent>,
    end: Offset,
) -> Result<(), Violation> {
    let is_sealed =
        |extent: &Extent| extent.state == State::Sealed && extent.end == end && !extent.rebuilding;
    ensure(extent.is_some_and(is_sealed), "INV-33", || {
        format!("the replica of {segment} on node {node} was added without being sealed at {end}: {extent:?}")
    })
}
