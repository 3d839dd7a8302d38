//! What one replica guarantees across crashes and corruption.
//!
//! INV-2: the fsync that precedes an acknowledgement also covers the file's existence and its directory
//! entry.
//! For the store, a replica whose creation was acknowledged must exist after any crash. INV-23 covers its
//! contents.
//!
//! INV-9: a replica holds the appended batches in order, without gaps, from the segment's base offset.
//!
//! INV-14: a replica that acknowledged a fence never accepts an append with a lower epoch, even after a
//! restart.
//!
//! INV-20: a replica is never truncated below its sealed length, or below its durable end while active.
//! Checked on the raw durable bytes, bypassing the store's read path: every acknowledged frame must stay at
//! its file position.
//!
//! INV-21: recovery never removes a frame that continues the log, unless it is past a recorded seal.
//! The specification says this of any frame that decodes. However, an incomplete flush can leave valid frames
//! after a torn one. None of them was acknowledged, and keeping them would leave a gap. The check therefore
//! covers only frames whose predecessors are all intact.
//!
//! INV-22: corrupt data is never truncated or overwritten.
//!
//! INV-23: only a tail that was never acknowledged is dropped at recovery.
//!
//! INV-24: a record with a bad checksum is never returned; reads return exactly the bytes that were appended.
//!
//! INV-25: damage is never presented as the end of data.
//!
//! INV-26: the result of a read does not depend on the index files.
//! The simulator deletes, corrupts and forges indexes. A replica with an intact log must still read
//! correctly.
//!
//! INV-27: a storage error on one replica takes only that replica out of service.

use storage::format::batch::{Batch, HEADER_BYTES, SHARED_BYTES};
use storage::store::{Error, Reply};
use types::{Epoch, Offset, SegmentId};

use super::{Violation, ensure};

/// Checks the first reply about a replica after a crash. `created` is whether its creation was acknowledged.
pub(crate) fn creation_survives(segment: SegmentId, created: bool, reply: &Reply) -> Result<(), Violation> {
    let lost = matches!(reply, Reply::Failed(Error::NoSuchSegment));
    ensure(!(created && lost), "INV-2", || format!("{segment} was created but is missing"))
}

/// Compares the batches read from `base` with those submitted.
pub(crate) fn holds_appended(
    segment: SegmentId,
    base: Offset,
    read: &[Batch],
    submitted: &[Batch],
) -> Result<(), Violation> {
    let mut next = base;
    for (index, batch) in read.iter().enumerate() {
        ensure(batch.header.base_offset == next, "INV-9", || {
            format!("{segment}: batch at offset {}, expected {next}", batch.header.base_offset)
        })?;
        next = batch.header.end_offset();
        let same =
            submitted.get(index).is_some_and(|sent| sent.header.base_offset == batch.header.base_offset);
        ensure(same, "INV-9", || {
            format!("{segment}: no batch was appended at offset {}", batch.header.base_offset)
        })?;
    }
    Ok(())
}

/// Checks the reply to an append at `epoch`, given an earlier acknowledged fence at `fenced`.
pub(crate) fn fence_holds(
    segment: SegmentId,
    epoch: Epoch,
    fenced: Epoch,
    reply: &Reply,
) -> Result<(), Violation> {
    let accepted = matches!(reply, Reply::Appended { .. });
    ensure(!accepted || epoch >= fenced, "INV-14", || {
        format!("{segment}: fenced at epoch {fenced}, but accepted an append at epoch {epoch}")
    })
}

/// Checks that the durable bytes of `log` contain `batch` at byte `position`.
///
/// The replica-local bytes of the header are ignored, because they may differ between replicas.
pub(crate) fn frame_is_durable(
    segment: SegmentId,
    log: &[u8],
    position: u64,
    batch: &Batch,
) -> Result<(), Violation> {
    let frame = usize::try_from(position).ok().and_then(|at| log.get(at..)).unwrap_or_default();
    let payload = frame.get(HEADER_BYTES..HEADER_BYTES + batch.payload.len());
    let header = frame.get(..SHARED_BYTES).map(|header| u64::from_be_bytes(base_offset_bytes(header)));
    let same = payload == Some(&batch.payload[..]) && header == Some(batch.header.base_offset.0);
    ensure(same, "INV-20", || {
        format!("{segment}: the acknowledged frame at offset {} is not durable", batch.header.base_offset)
    })
}

fn base_offset_bytes(header: &[u8]) -> [u8; 8] {
    // The position of the base offset is deliberately duplicated here, independent of the store.
    *header[12..].first_chunk().expect("the slice holds the shared header")
}

/// Checks the end of a recovered log. `intact` holds the contiguous frames that were durable at startup.
pub(crate) fn keeps_intact_frames(
    segment: SegmentId,
    end: Offset,
    intact: &[Batch],
) -> Result<(), Violation> {
    let intact_end = intact.last().map(|batch| batch.header.end_offset());
    ensure(intact_end.is_none_or(|intact_end| end >= intact_end), "INV-21", || {
        format!("{segment}: ends at {end}, but intact frames reached {:?}", intact_end)
    })
}

/// Checks that the durable bytes from the corrupt frame at `position` onwards have not changed since the bit
/// flip.
pub(crate) fn keeps_corrupt_bytes(
    segment: SegmentId,
    position: u64,
    before: &[u8],
    after: &[u8],
) -> Result<(), Violation> {
    let from = usize::try_from(position).unwrap_or(usize::MAX);
    let before = before.get(from..).unwrap_or_default();
    let after = after.get(from..).unwrap_or_default();
    ensure(after == before, "INV-22", || {
        format!("{segment}: the corrupt region from byte {position} was modified")
    })
}

/// Checks that a recovered log reaches the end of its acknowledged, undamaged data.
pub(crate) fn keeps_acknowledged(
    segment: SegmentId,
    end: Offset,
    acknowledged: Offset,
) -> Result<(), Violation> {
    ensure(end >= acknowledged, "INV-23", || {
        format!("{segment}: acknowledged up to {acknowledged}, ends at {end}")
    })
}

/// Compares a batch with the one appended at its offset.
pub(crate) fn reads_what_was_appended(
    segment: SegmentId,
    read: &Batch,
    appended: &Batch,
) -> Result<(), Violation> {
    ensure(read == appended, "INV-24", || {
        format!("{segment}: the batch at {} is not the one appended there", read.header.base_offset)
    })
}

/// Checks that a read below the `acknowledged` offset does not report the end of data.
pub(crate) fn no_false_end(
    segment: SegmentId,
    from: Offset,
    acknowledged: Offset,
    reply: &Reply,
) -> Result<(), Violation> {
    let ended = matches!(reply, Reply::Failed(Error::EndOfData { .. } | Error::OutOfRange { .. }));
    ensure(!ended || from >= acknowledged, "INV-25", || {
        format!(
            "{segment}: a read at {from} hit the end of data, but offsets up to {acknowledged} were \
             acknowledged"
        )
    })
}

/// Builds the violation for a reader that got an empty page while a required record was unread.
pub(crate) fn premature_end(reader: impl std::fmt::Display, record: impl std::fmt::Display) -> Violation {
    Violation::new("INV-25", format!("{reader} got an empty page, but {record} is unread"))
}

/// Checks an empty page. `backlog` describes records known to be unread, if any.
pub(crate) fn check_empty_page(
    reader: impl std::fmt::Display,
    backlog: Option<String>,
) -> Result<(), Violation> {
    backlog.map_or(Ok(()), |record| Err(premature_end(reader, record)))
}

/// Checks that a replica with an intact log does not report damage.
pub(crate) fn ignores_index(segment: SegmentId, untouched: bool, reply: &Reply) -> Result<(), Violation> {
    let damaged = matches!(reply, Reply::Failed(Error::Damaged(_)));
    ensure(!(untouched && damaged), "INV-26", || {
        format!("{segment}: only its index was modified, but the store replied {reply:?}")
    })
}

/// Checks that a replica with no fault injected since it was last healthy does not fail.
pub(crate) fn failure_is_contained(
    segment: SegmentId,
    healthy: bool,
    reply: &Reply,
) -> Result<(), Violation> {
    let failed = matches!(reply, Reply::Failed(Error::Storage(_) | Error::Quarantined(_)));
    ensure(!(healthy && failed), "INV-27", || {
        format!("{segment}: no fault was injected, but the store replied {reply:?}")
    })
}
