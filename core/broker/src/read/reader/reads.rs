//! The state that all readers of a node share.

use std::collections::BTreeMap;

use types::{Offset, SegmentId};

use super::Reader;
use super::budget::ReadBudget;
use crate::api::event::{ConnectionId, RequestId};
use crate::auth::revocation::AuthorizedFetches;
use crate::budget::{ConsumerSlots, Limits};
use crate::read::batch_slice::BatchSlice;
use crate::read::end_check::EndChecks;
use crate::read::partial_batch_cache::PartialBatchCache;
use crate::read::readahead::Readahead;
use crate::replica::selector::{MissingReplicas, ReadAttempts};

/// Suspended readers, in-flight store reads and the read caches.
#[derive(Debug)]
pub(crate) struct Reads {
    pub(super) running: BTreeMap<RequestId, Reader>,
    /// The readers waiting for each in-flight store read.
    pub(super) waiters: BTreeMap<(SegmentId, Offset), Vec<RequestId>>,
    pub(crate) readahead: Readahead,
    pub(super) partial_batches: PartialBatchCache,
    pub(crate) end_checks: EndChecks,
    pub(crate) attempts: ReadAttempts,
    pub(crate) missing_replicas: MissingReplicas,
    pub(crate) budget: ReadBudget,
    pub(crate) consumers: ConsumerSlots,
    pub(crate) fetches: AuthorizedFetches,
}

impl Reads {
    pub(crate) fn new(limits: &Limits, session_timeout: std::time::Duration) -> Self {
        Self {
            running: BTreeMap::new(),
            waiters: BTreeMap::new(),
            readahead: Readahead::new(limits.read_cache_bytes),
            partial_batches: PartialBatchCache::new(limits.read_cache_bytes),
            end_checks: EndChecks::default(),
            attempts: ReadAttempts::default(),
            missing_replicas: MissingReplicas::default(),
            fetches: AuthorizedFetches::default(),
            budget: ReadBudget::new(limits),
            consumers: ConsumerSlots::new(limits.consumers, session_timeout),
        }
    }

    /// Drops a closed connection's readers, so that they do not go on to long-poll.
    pub(crate) fn forget(&mut self, connection: ConnectionId) {
        self.budget.forget(connection);
        self.fetches.forget(connection);
        let first = RequestId { connection, number: 0 };
        let last = RequestId { connection, number: u64::MAX };
        let ids: Vec<RequestId> = self.running.range(first..=last).map(|(id, _)| *id).collect();
        for id in ids {
            self.running.remove(&id);
        }
    }

    /// Stores a reader that is waiting for something other than a store read.
    pub(crate) fn suspend(&mut self, id: RequestId, reader: Reader) {
        self.running.insert(id, reader);
    }

    /// Takes back a suspended reader. Returns `None` if it was dropped.
    pub(crate) fn resume(&mut self, id: RequestId) -> Option<Reader> {
        self.running.remove(&id)
    }

    /// Whether any reader is waiting for this store read.
    pub(crate) fn has_waiters(&self, key: (SegmentId, Offset)) -> bool {
        self.waiters.get(&key).is_some_and(|ids| !ids.is_empty())
    }

    /// Inserts a slice into the cache directly. A mutant uses this to expose uncommitted records.
    pub(crate) fn cache_slice(&mut self, segment: SegmentId, slice: BatchSlice) {
        self.partial_batches.put(segment, slice, 0);
    }
}
