//! INV-8: two replicas of a segment hold byte-identical frames at every offset that both hold.
//!
//! Checked on disk from the base offset, with no gaps allowed in either replica (INV-9). The replica-local
//! bytes of a header may differ and are not compared.

use storage::format::batch::Batch;
use types::{NodeId, Offset, SegmentId};

use super::{Violation, ensure};

/// Checks that each batch of a replica starts where the previous one ends.
pub fn gapless(segment: SegmentId, node: NodeId, base: Offset, batches: &[Batch]) -> Result<(), Violation> {
    let mut next = base;
    for batch in batches {
        let offset = batch.header.base_offset;
        ensure(offset == next, "INV-9", || {
            format!("{segment} on node {node}: batch at offset {offset}, expected {next}")
        })?;
        next = batch.header.end_offset();
    }
    Ok(())
}

/// Compares the common prefix of two replicas with the same base offset.
pub fn identical(
    segment: SegmentId,
    (first_node, first): (NodeId, &[Batch]),
    (second_node, second): (NodeId, &[Batch]),
) -> Result<(), Violation> {
    for (a, b) in first.iter().zip(second) {
        ensure(a == b, "INV-8", || {
            let (a, b) = (&a.header, &b.header);
            format!("{segment}: node {first_node} holds {a:?} where node {second_node} holds {b:?}")
        })?;
    }
    Ok(())
}
