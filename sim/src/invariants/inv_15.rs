//! INV-15: a segment's end is chosen only from at least `R` fenced, intact replicas that are not rebuilding.
//!
//! Checked against the disks when a node first applies the seal. Two other cases are valid:
//! - The primary sealed the segment with no appends in flight. Either its replica is sealed at the end, or a
//!   quorum holds exactly that much and no replica holds more.
//! - Every replica was fenced, including rebuilt ones, so none can know of more records.

use types::{Offset, SegmentId};

use super::{Violation, ensure};

/// The on-disk state of a segment's replicas when its seal is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SealEvidence {
    /// Intact replicas that are fenced or sealed.
    pub intact_fenced: usize,
    /// All replicas that are fenced or sealed.
    pub fenced: usize,
    /// Size of the replica set.
    pub total: usize,
    /// The seal quorum, `R`.
    pub needed: usize,
    /// The primary's replica is sealed at the end, or a quorum ends there and no replica is longer.
    pub by_primary: bool,
}

/// Checks that the replicas justify sealing at `end`.
pub fn check(segment: SegmentId, end: Offset, evidence: SealEvidence) -> Result<(), Violation> {
    let SealEvidence { intact_fenced, fenced, total, needed, by_primary } = evidence;
    ensure(intact_fenced >= needed || fenced >= total || by_primary, "INV-15", || {
        format!(
            "{segment} was sealed at {end} with {intact_fenced} of {total} replicas intact and fenced; \
             {needed} are required"
        )
    })
}
