//! When data may be deleted.
//!
//! INV-36: a listed segment's data is deleted only by a repair or after its replica was replaced. Any other
//! segment's data is deleted only after its removal has committed.
//! A single node has no repairs and no other replicas, so it never deletes a listed segment.
//!
//! INV-37: a segment removal that was refused or is still pending deletes no data.
//!
//! INV-38: retention removes only sealed segments, only from the start of a range, and only under the
//! applicable limits.
//! The checker recomputes the limits from each metadata state that the decision may have used. It takes the
//! highest wall-clock time seen, so a clock step may advance a deletion by at most the size of the step.
//!
//! INV-39: orphan collection removes a replica only if it is unlisted for enough consecutive passes and has
//! reached the minimum age.
//! Both conditions are checked through how long the current process can have known of the orphan.
//!
//! INV-40: a directory of a segment exists only after its registration committed.
//!
//! P-37 and its liveness counterpart: a replica that the metadata lists is never removed, and unlisted
//! replicas are removed once faults stop.
//! INV-1 and INV-3 cover the first half, because reads would miss a removed replica. A single node knows
//! every topic, so its own metadata is authoritative.

use metadata::vnode::Vnode;
use types::{KeySet, Offset, RangeId, SegmentId};

use super::{Violation, ensure};

/// Checks that an expired segment was sealed and was the oldest of its range.
pub(crate) fn oldest(segment: SegmentId, active: bool, oldest: bool) -> Result<(), Violation> {
    ensure(!active, "INV-38", || format!("{segment} expired while active"))?;
    ensure(oldest, "INV-38", || format!("{segment} expired before an older one of its range"))
}

/// Checks that a removed orphan was unlisted for the whole grace period. Times are in microseconds.
pub(crate) fn grace_period_elapsed(
    segment: SegmentId,
    listed: bool,
    known_for: u64,
    grace_period: u64,
) -> Result<(), Violation> {
    unlisted(segment, listed)?;
    ensure(known_for >= grace_period, "INV-39", || {
        format!("orphan {segment} was removed after {known_for} us of its {grace_period} us grace period")
    })
}

/// Checks that the metadata does not assign a removed orphan to the node.
pub(crate) fn unlisted(segment: SegmentId, listed: bool) -> Result<(), Violation> {
    ensure(!listed, "INV-39", || format!("{segment} was removed as an orphan while the metadata lists it"))
}

/// Checks that a healed node has no orphan replicas.
pub(crate) fn no_orphans(orphans: usize) -> Result<(), Violation> {
    ensure(orphans == 0, "P-37", || format!("{orphans} orphan replicas remain"))
}

/// Checks that a healed node has exactly one directory per known replica.
pub(crate) fn no_stray_directories(directories: usize, replicas: usize) -> Result<(), Violation> {
    ensure(directories == replicas, "P-37", || {
        format!("{directories} replica directories exist, but the node knows of {replicas}")
    })
}

/// The keys of a range that a later range has too, and of which that one has lost a record. They must have expired.
pub(crate) fn overtaken_keys(state: &Vnode, id: RangeId) -> KeySet {
    let mut keys = KeySet::default();
    let Some(range) = state.range(id).filter(|range| !range.is_leaf()) else { return keys };
    for (later, row) in state.ranges_after(Some(id)).take_while(|(later, _)| later.topic == id.topic) {
        if let Some(span) = row.span.intersection(range.span)
            && state.start_of(later) > Offset::ZERO
        {
            keys.insert(span);
        }
    }
    keys
}
