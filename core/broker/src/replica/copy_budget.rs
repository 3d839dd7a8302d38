//! The memory for the large batches that repairs, uploads, seals and compaction copy.
//!
//! A read returns at least one whole batch, so the number of copies alone bounds their memory only while batches are
//! small. Each of the four purposes gets half of a pool, and so waits only for its own kind. A slow object store cannot
//! hold up a repair, and no background work can hold up a failover.

use metadata::vnode::Segment;
use types::{SegmentId, TopicId, limits};

use crate::budget::{Charge, Limits, Pool};
use crate::metadata::Catalog;

/// Batches up to this size need no reservation. It is above the default of `max.message.bytes`.
pub(crate) const SMALL_BATCH_BYTES: usize = 2 * 1024 * 1024;
/// How many reads for repairs a node holds at once. That bounds the memory of their small batches.
const REPAIR_READS_MAX: usize = 16;

#[derive(Debug)]
pub(crate) struct CopyBudget {
    repair_reads: Pool,
    repairs_and_uploads: Pool,
    seals_and_compaction: Pool,
}

impl CopyBudget {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            // An account gets half of its pool.
            repair_reads: Pool::new(2 * REPAIR_READS_MAX),
            repairs_and_uploads: Pool::new(limits.replica_bytes),
            seals_and_compaction: Pool::new(limits.replica_bytes),
        }
    }

    /// Takes one of the turns to hold a read for a repair. Returns `None` only while other repairs have them all.
    pub(crate) fn take_repair_turn(&mut self) -> Option<Charge> {
        self.repair_reads.account("repair").try_take(1)
    }

    /// Reserves memory for one read. Returns `None` only while other repairs hold some.
    pub(crate) fn reserve_for_repair(&mut self, batch_bytes: usize) -> Option<Charge> {
        reserve(&mut self.repairs_and_uploads, "repair", batch_bytes)
    }

    /// Reserves memory for one upload. Returns `None` only while other uploads hold some.
    pub(crate) fn reserve_for_upload(&mut self, batch_bytes: usize) -> Option<Charge> {
        reserve(&mut self.repairs_and_uploads, "upload", batch_bytes)
    }

    /// Reserves memory for one read that writes wait for. Returns `None` only while other such reads hold some.
    pub(crate) fn reserve_for_seal(&mut self, batch_bytes: usize) -> Option<Charge> {
        reserve(&mut self.seals_and_compaction, "seal", batch_bytes)
    }

    /// Reserves memory for one read of a compaction pass. Returns `None` only while other passes hold some.
    pub(crate) fn reserve_for_compaction(&mut self, batch_bytes: usize) -> Option<Charge> {
        reserve(&mut self.seals_and_compaction, "compaction", batch_bytes)
    }
}

fn reserve(pool: &mut Pool, purpose: &str, batch_bytes: usize) -> Option<Charge> {
    if batch_bytes <= SMALL_BATCH_BYTES {
        return Some(Charge::default());
    }
    let account = pool.account(purpose);
    account.try_take(batch_bytes.min(account.capacity() / 2))
}

/// Reduces a reservation to what a read of `bytes` needs. Returns whether that has freed any memory.
pub(crate) fn shrink_reservation(charge: &mut Charge, bytes: usize) -> bool {
    let needed = if bytes <= SMALL_BATCH_BYTES { 0 } else { bytes };
    let frees_memory = needed < charge.amount();
    if frees_memory {
        charge.resize(needed);
    }
    frees_memory
}

/// Estimates the largest batch of a sealed segment.
pub(crate) fn largest_batch_bytes(meta: &Catalog, segment: SegmentId, row: &Segment) -> usize {
    let records = row.end().map_or(0, |end| end.since(row.start));
    Span { records, bytes: row.sealed_bytes() }.largest_batch_bytes(meta, segment.range.topic)
}

/// The size of some consecutive batches.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) records: u64,
    pub(crate) bytes: u64,
}

impl Span {
    /// An estimate. The size of the records counts too, because the topic's limit may have been higher when they were
    /// written.
    pub(crate) fn largest_batch_bytes(self, meta: &Catalog, topic: TopicId) -> usize {
        let average = self.bytes / self.records.max(1);
        let allowed = meta.config(topic).message_bytes_max as u64;
        let estimate = allowed.max(average).min(self.bytes);
        usize::try_from(estimate).unwrap_or(usize::MAX).min(limits::KAFKA_BATCH_BYTES_MAX)
    }
}

#[test]
fn each_purpose_waits_only_for_its_own_large_batches() {
    let mut budget = CopyBudget::new(&Limits { replica_bytes: 32 << 20, ..Limits::default() });
    let upload = budget.reserve_for_upload(56 << 20).unwrap();
    let _repair = budget.reserve_for_repair(56 << 20).unwrap();
    let _pass = budget.reserve_for_compaction(56 << 20).unwrap();
    let _seal = budget.reserve_for_seal(56 << 20).unwrap();
    assert!(budget.reserve_for_compaction(3 << 20).is_none());
    assert!(budget.reserve_for_seal(3 << 20).is_none());
    assert!(budget.reserve_for_upload(3 << 20).is_none());
    assert!(budget.reserve_for_repair(3 << 20).is_none());
    assert!(budget.reserve_for_repair(SMALL_BATCH_BYTES).is_some());
    drop(upload);
    assert!(budget.reserve_for_upload(56 << 20).is_some());
}
