//! Repair and placement of replicas.
//!
//! INV-29: a committed replica set contains only replicas that were complete at commit time or were already
//! in the set. Only a segment that the simulator damaged on every replica may get a replica with gaps.
//! Checked against the disks when a node first applies the set.
//!
//! INV-30: a quarantined or rebuilding replica never counts towards a quorum and is never a repair source.
//! All disk audits count replicas by this rule: for acknowledgements, seals, replica sets and losses. INV-24
//! and INV-25 ensure that readers get only checksummed data from such a replica.
//!
//! INV-31: repair never reduces the number of intact, complete replicas of a sealed segment, except by
//! dropping replicas that it has already replaced.
//! Checked against the disks when a node first applies a replica set that drops a member. A replica that the
//! simulator damaged after the repair had verified it, or had logged the new set, counts as complete.
//!
//! INV-32: repair deletes a replica only if another is intact and complete, and never while it is the
//! readers' first choice.
//! Checked between consecutive disk audits. If a listed replica stops being complete without an injected
//! fault, the broker discarded it.
//!
//! INV-33: a rebuilt replica counts only after it has been verified and sealed at the recorded length.
//! Checked against the disk when a node first applies a set that contains the replica.
//!
//! INV-34: with enough nodes and no further faults, every sealed segment reaches its replication factor.
//! INV-35 checks that each replica is intact, complete and sealed.
//!
//! INV-35: with enough nodes and no further faults, all replicas of a sealed segment (INV-34) end up sealed
//! at exactly the recorded end.
//! INV-8 checks that their bytes are identical.
//!
//! CONSTRAINTS: no replica is newly placed on a node that a settled hard constraint excludes. Once faults
//! stop, every sealed segment has exactly its policy's number of replicas, all on nodes that the policy
//! allows. A constraint has settled when no serving node has had a laxer one for [`SETTLE_MICROS`].

use storage::store::{Extent, State};
use types::{NodeId, Offset, SegmentId};

use super::control::rack;
use super::{Violation, ensure};

/// Whether a replica counts towards quorums.
#[must_use]
pub(crate) fn is_eligible(extent: &Extent) -> bool {
    !extent.rebuilding && !matches!(extent.state, State::Quarantined(_))
}

/// Checks the on-disk state of a replica added to a sealed segment.
pub(crate) fn added_is_eligible(
    segment: SegmentId,
    node: NodeId,
    extent: Option<&Extent>,
) -> Result<(), Violation> {
    ensure(extent.is_none_or(is_eligible), "INV-30", || {
        format!(
            "the replica of {segment} on node {node} was added while quarantined or rebuilding: {extent:?}"
        )
    })
}

/// Compares the complete replicas of the old and new sets. The caller caps `before` at the size of the new
/// set.
pub(crate) fn not_fewer(segment: SegmentId, before: usize, after: usize) -> Result<(), Violation> {
    ensure(after >= before, "INV-31", || {
        format!("{segment} had to keep {before} complete replicas, but its new set has {after}")
    })
}

/// Checks a discarded replica. `others` counts the remaining complete replicas, and `is_first` is whether it
/// was first in its set at both audits.
pub(crate) fn check_discarded(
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

/// Checks the on-disk state of a replica added to a sealed segment.
pub(crate) fn sealed(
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

/// Describes the shortfall if the segment has fewer than `target` replicas.
#[must_use]
pub(crate) fn under_replicated(segment: SegmentId, replicas: &[NodeId], target: usize) -> Option<String> {
    (replicas.len() < target)
        .then(|| format!("{}: {segment} is on {replicas:?}, expected {target} replicas", "INV-34"))
}

/// Describes the problem if the replica is missing or is not sealed at `end`.
#[must_use]
pub(crate) fn incomplete(extent: Option<&Extent>, end: Offset) -> Option<String> {
    let Some(extent) = extent else { return Some("the replica is missing".to_owned()) };
    let is_complete = extent.state == State::Sealed && extent.end == end;
    (!is_complete).then(|| format!("{}: {:?} up to {}", "INV-35", extent.state, extent.end))
}

/// Time for placements that were decided earlier to commit. It runs only while every Raft group has a leader.
pub(crate) const SETTLE_MICROS: u64 = 5_000_000;

/// Checks a new replica on a node that has been excluded for `excluded_micros`, which is 0 if it is allowed.
pub(crate) fn check_placed(segment: SegmentId, node: NodeId, excluded_micros: u64) -> Result<(), Violation> {
    ensure(excluded_micros < SETTLE_MICROS, "CONSTRAINTS", || {
        format!("{segment} got a replica on node {node}, excluded for {} ms", excluded_micros / 1000)
    })
}

/// Describes a sealed segment that does not have exactly `factor` replicas, all in `racks`.
#[must_use]
pub(crate) fn misplaced(
    segment: SegmentId,
    replicas: &[NodeId],
    factor: usize,
    racks: &[u128],
) -> Option<String> {
    (replicas.len() != factor || replicas.iter().any(|node| !racks.contains(&rack(*node))))
        .then(|| format!("{segment} is on {replicas:?}, but belongs on {factor} nodes in racks {racks:?}"))
}
