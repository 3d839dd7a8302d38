//! The memory for the large batches that repairs and uploads copy.
//!
//! A read returns at least one whole batch, so the number of copies alone bounds their memory only while batches are
//! small. Repairs and uploads each get half of one pool, so that a slow object store cannot hold up a repair.

use metadata::vnode::Segment;
use types::{SegmentId, limits};

use crate::budget::{Charge, Limits, Pool};
use crate::metadata::Catalog;

/// Batches up to this size need no reservation. It is above the default of `max.message.bytes`.
const SMALL_BATCH_BYTES: usize = 2 * 1024 * 1024;

#[derive(Debug)]
pub(crate) struct CopyBudget(Pool);

impl CopyBudget {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self(Pool::new(limits.replica_bytes))
    }

    /// Reserves memory for one read. Returns `None` only while other repairs hold some.
    pub(crate) fn reserve_for_repair(&mut self, batch_bytes: usize) -> Option<Charge> {
        self.reserve("repair", batch_bytes)
    }

    /// Reserves memory for one upload. Returns `None` only while other uploads hold some.
    pub(crate) fn reserve_for_upload(&mut self, batch_bytes: usize) -> Option<Charge> {
        self.reserve("upload", batch_bytes)
    }

    fn reserve(&mut self, purpose: &str, batch_bytes: usize) -> Option<Charge> {
        if batch_bytes <= SMALL_BATCH_BYTES {
            return Some(Charge::default());
        }
        let account = self.0.account(purpose);
        account.try_take(batch_bytes.min(account.capacity() / 2))
    }
}

/// Estimates the largest batch of a sealed segment. The size of its records counts too, because the topic's limit may
/// have been higher when they were written.
pub(crate) fn largest_batch_bytes(meta: &Catalog, segment: SegmentId, row: &Segment) -> usize {
    let records = row.end().map_or(0, |end| end.since(row.start));
    let average = row.sealed_bytes() / records.max(1);
    let allowed = meta.config(segment.range.topic).message_bytes_max as u64;
    let estimate = allowed.max(average).min(row.sealed_bytes());
    usize::try_from(estimate).unwrap_or(usize::MAX).min(limits::KAFKA_BATCH_BYTES_MAX)
}

#[test]
fn repairs_and_uploads_wait_only_for_their_own_large_batches() {
    let mut budget = CopyBudget::new(&Limits { replica_bytes: 32 << 20, ..Limits::default() });
    let upload = budget.reserve_for_upload(56 << 20).unwrap();
    let _repair = budget.reserve_for_repair(56 << 20).unwrap();
    assert!(budget.reserve_for_upload(3 << 20).is_none());
    assert!(budget.reserve_for_repair(3 << 20).is_none());
    assert!(budget.reserve_for_repair(SMALL_BATCH_BYTES).is_some());
    drop(upload);
    assert!(budget.reserve_for_upload(56 << 20).is_some());
}
