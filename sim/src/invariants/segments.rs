//! Acknowledgement, offsets, replication and sealing.
//!
//! INV-1: a batch is acknowledged only after all its records are fsynced on a quorum of its segment's
//! replicas.
//! Checked by reading back: data acknowledged before a power loss must exist after it.
//!
//! INV-3: every acknowledged record stays readable, at one offset and with identical bytes.
//! With one replica on a disk that loses only unsynced changes, there are no exceptions. Batches are
//! also stored atomically (see the batch format in `core/storage`).
//!
//! INV-7: offsets of a range are contiguous across segments: each starts where the one before it ended.
//!
//! INV-8: two replicas of a segment hold byte-identical frames at every offset that both hold.
//! Checked on disk from the base offset, with no gaps allowed in either replica (INV-9). The replica-local
//! bytes of a header may differ and are not compared.
//!
//! INV-11: after a split or merge, nothing is appended to a parent once any child has accepted a record.
//! Checked from the node's segment log events. INV-10 checks key order across parents and children at the end
//! of the run, when each range is read separately.
//!
//! INV-12: ids are never reused.
//! A recreated topic has a new id and shares no record, cursor or position with the deleted one.
//!
//! INV-13: a range has at most one active segment, and a single boot of one node assigns all its offsets.
//!
//! INV-15: a segment's end is chosen only from at least `R` fenced, intact replicas that are not rebuilding.
//! Checked against the disks when a node first applies the seal. Two other cases are valid:
//! - The primary sealed the segment with no appends in flight. Either its replica is sealed at the end, or a
//!   quorum holds exactly that much and no replica holds more.
//! - Every replica was fenced, including rebuilt ones, so none can know of more records.
//!
//! INV-16: a sealed segment's end is greater than every acknowledged offset in it.
//!
//! INV-17: nothing at or past a sealed segment's end is ever acknowledged or delivered.
//!
//! INV-18: a seal never changes, and the sealed length matches the stored records.
//!
//! INV-19: when a seal commits, at least `R` intact replicas hold every record below the end.
//! Checked against the disks when a node first applies the seal.
//!
//! INV-28: the committed end offset of a range never decreases.
//! Checked within one boot, and only for ranges written during it. The node may not know the end of other
//! ranges yet.

use std::fmt::Display;

use storage::format::batch::Batch;
use types::{NodeId, Offset, RangeId, SegmentId};

use super::{Violation, ensure};

/// Checks that a batch a reader missed was not acknowledged before a power loss.
pub(crate) fn survives_power_loss(
    batch: impl Display,
    acknowledged: bool,
    power_lost_since: bool,
) -> Result<(), Violation> {
    ensure(!(acknowledged && power_lost_since), "INV-1", || {
        format!("{batch} was acknowledged but is missing after a power loss")
    })
}

/// Checks that a newly acknowledged record is durable on a quorum.
pub(crate) fn on_a_quorum(
    record: impl Display,
    has_quorum: bool,
    locations: impl FnOnce() -> String,
) -> Result<(), Violation> {
    ensure(has_quorum, "INV-1", || {
        format!("{record} was acknowledged but is durable only on {}", locations())
    })
}

/// Checks that the primary of a new segment uses the registered replica count.
pub(crate) fn replica_count_matches(
    segment: impl Display,
    counted: usize,
    registered: usize,
) -> Result<(), Violation> {
    ensure(counted == registered, "INV-1", || {
        format!("{segment} was registered with {registered} replicas, but its primary counts {counted}")
    })
}

/// Checks that a required record occurs exactly once across all ranges.
pub(crate) fn stored_once(record: impl Display, times: usize) -> Result<(), Violation> {
    ensure(times == 1, "INV-3", || format!("{record} is stored {times} times, expected once"))
}

/// Checks that a new segment starts at its predecessor's end offset.
pub(crate) fn follows(segment: SegmentId, base: Offset, previous_end: Offset) -> Result<(), Violation> {
    ensure(base == previous_end, "INV-7", || {
        format!("{segment} starts at {base}, but its predecessor ended at {previous_end}")
    })
}

/// Checks that a reader of complete ranges advances by one offset per record.
pub(crate) fn contiguous(reader: impl Display, count: u64, advanced: u64) -> Result<(), Violation> {
    ensure(count == advanced, "INV-7", || {
        format!("{reader}: {count} records advanced the cursor by {advanced} offsets")
    })
}

/// Checks that a range holds one record per offset.
pub(crate) fn no_hole(range: impl Display, records: u64, end: u64) -> Result<(), Violation> {
    ensure(records == end, "INV-7", || {
        format!("{range} ends at {end}, but {records} records were read from it")
    })
}

/// Checks that each batch of a replica starts where the previous one ends.
pub(crate) fn gapless(
    segment: SegmentId,
    node: NodeId,
    base: Offset,
    batches: &[Batch],
) -> Result<(), Violation> {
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
pub(crate) fn identical(
    segment: SegmentId,
    (first_node, first): (NodeId, &[Batch]),
    (second_node, second): (NodeId, &[Batch]),
) -> Result<(), Violation> {
    for (a, b) in first.iter().zip(second) {
        ensure(a == b, "INV-8", || {
            let a = &a.header;
            let b = &b.header;
            format!("{segment}: node {first_node} holds {a:?} where node {second_node} holds {b:?}")
        })?;
    }
    Ok(())
}

/// Checks that an ancestor range has no active segment when `segment` opens.
pub(crate) fn parent_sealed(segment: SegmentId, open: Option<SegmentId>) -> Result<(), Violation> {
    ensure(open.is_none(), "INV-11", || {
        format!("{segment} was opened while its ancestor's {open:?} is active")
    })
}

/// Checks that a segment's start offset has not changed.
pub(crate) fn same_start(segment: SegmentId, before: Offset, now: Offset) -> Result<(), Violation> {
    ensure(before == now, "INV-12", || format!("the start of {segment} changed from {before} to {now}"))
}

/// Checks that the range has no other active segment when `segment` opens.
pub(crate) fn one_active(segment: SegmentId, active: Option<SegmentId>) -> Result<(), Violation> {
    ensure(active.is_none(), "INV-13", || format!("{segment} was opened while {active:?} is active"))
}

/// The on-disk state of a segment's replicas when its seal is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SealEvidence {
    /// Intact replicas that are fenced or sealed.
    pub(crate) intact_fenced: usize,
    /// All replicas that are fenced or sealed.
    pub(crate) fenced: usize,
    /// Size of the replica set.
    pub(crate) total: usize,
    /// The seal quorum, `R`.
    pub(crate) needed: usize,
    /// The primary's replica is sealed at the end, or a quorum ends there and no replica is longer.
    pub(crate) by_primary: bool,
}

/// Checks that the replicas justify sealing at `end`.
pub(crate) fn seal_has_evidence(
    segment: SegmentId,
    end: Offset,
    evidence: SealEvidence,
) -> Result<(), Violation> {
    let SealEvidence { intact_fenced, fenced, total, needed, by_primary } = evidence;
    ensure(intact_fenced >= needed || fenced >= total || by_primary, "INV-15", || {
        format!(
            "{segment} was sealed at {end} with {intact_fenced} of {total} replicas intact and fenced; \
             {needed} are required"
        )
    })
}

/// Checks the end of a range's last segment. All offsets below `committed_end` were acknowledged or read.
pub(crate) fn end_covers_acknowledged(
    segment: SegmentId,
    end: Offset,
    committed_end: u64,
) -> Result<(), Violation> {
    ensure(end.0 >= committed_end, "INV-16", || {
        format!("{segment} ends at {end}, but {committed_end} records were acknowledged")
    })
}

/// Checks a cursor at offset `next` in a range whose segments are all sealed, the last at `end`.
pub(crate) fn within_sealed_end(
    range: impl Display,
    next: Offset,
    end: Option<Offset>,
) -> Result<(), Violation> {
    ensure(end.is_none_or(|end| next <= end), "INV-17", || {
        format!("{range}: a reader is at offset {next}, but the last segment ends at {end:?}")
    })
}

/// Checks that the segment has no earlier seal.
pub(crate) fn sealed_once(segment: SegmentId, sealed: Option<Offset>) -> Result<(), Violation> {
    ensure(sealed.is_none(), "INV-18", || format!("{segment} was already sealed at {sealed:?}"))
}

/// Checks the number of complete replicas.
pub(crate) fn seal_is_replicated(
    segment: SegmentId,
    end: Offset,
    complete: usize,
    required: usize,
) -> Result<(), Violation> {
    ensure(complete >= required, "INV-19", || {
        format!("{segment} was sealed at {end} with {complete} complete replicas; {required} are required")
    })
}

/// Checks a reported end offset against the highest one previously acknowledged, read or reported.
pub(crate) fn end_never_decreases(range: RangeId, before: u64, end: u64) -> Result<(), Violation> {
    ensure(end >= before, "INV-28", || format!("the end of {range} went back from {before} to {end}"))
}
