//! Combines the appends of one event batch into a single request per replica.
//!
//! The driver flushes after every event batch, so batching adds no timer delay. Many small appends then cost
//! one request and one reply per replica, local or remote.
//!
//! - Appends to a replica stay in order, and other requests to that replica follow them.
//! - Remote appends are sent first, so that the network round trip overlaps with the local write.

use storage::format::batch::Batch;
use storage::store::Request;
use types::{NodeId, SegmentId, limits};

use super::{EPOCH_FIRST, Replicas};
use crate::metadata::Catalog;
use crate::runtime::Runtime;
use crate::runtime::tags::Io;
use crate::runtime::tags::write::{WriteIo, WriteStep};

/// Avoids repeated reallocation while a group fills.
const GROUP_INITIAL_CAPACITY: usize = 32;

/// The pending appends for one replica.
#[derive(Debug)]
pub(super) struct AppendGroup {
    /// The merged step of all the appends.
    step: WriteStep,
    batches: Vec<Batch>,
    bytes: u64,
}

impl AppendGroup {
    /// Accounts for one more batch if the steps can be merged and the size limits allow it.
    fn try_reserve(&mut self, step: WriteStep, bytes: u64) -> bool {
        let bytes = self.bytes.saturating_add(bytes);
        let fits = self.batches.len() < limits::APPEND_GROUP_BATCHES && bytes <= limits::APPEND_GROUP_BYTES;
        let Some(step) = self.step.merge(step).filter(|_| fits) else { return false };
        self.step = step;
        self.bytes = bytes;
        true
    }
}

impl Replicas {
    /// Queues an append to a local or remote replica under the segment's initial epoch. Its tag may be merged
    /// with those of adjacent appends.
    pub(crate) fn append(
        &mut self,
        rt: &mut Runtime,
        meta: &Catalog,
        node: NodeId,
        tag: WriteIo,
        batch: Batch,
    ) {
        let WriteIo(segment, step) = tag;
        let bytes = batch.header.frame_len();
        let group = if let Some(group) = self.appends.get_mut(&(node, segment))
            && group.try_reserve(step, bytes)
        {
            group
        } else {
            self.flush_appends_to(rt, meta, node, segment);
            let new = AppendGroup { step, batches: Vec::with_capacity(GROUP_INITIAL_CAPACITY), bytes };
            self.appends.entry((node, segment)).or_insert(new)
        };
        group.batches.push(batch);
        if group.bytes >= limits::APPEND_GROUP_BYTES {
            self.flush_appends_to(rt, meta, node, segment);
        }
    }

    pub(super) fn take_appends(&mut self, node: NodeId, segment: SegmentId) -> Option<(Io, Request)> {
        let AppendGroup { step, batches, .. } = self.appends.remove(&(node, segment))?;
        assert!(!batches.is_empty(), "a group begins with its first batch");
        Some((WriteIo(segment, step).into(), Request::Append { segment, epoch: EPOCH_FIRST, batches }))
    }

    pub(super) fn flush_appends_to(
        &mut self,
        rt: &mut Runtime,
        meta: &Catalog,
        node: NodeId,
        segment: SegmentId,
    ) {
        if let Some((tag, request)) = self.take_appends(node, segment) {
            self.request(rt, meta, node.into(), tag, request);
        }
    }

    pub(super) fn flush_appends(&mut self, rt: &mut Runtime, meta: &Catalog) {
        if self.appends.is_empty() {
            return;
        }
        let mut replicas: Vec<_> = self.appends.keys().copied().collect();
        replicas.sort_by_key(|(node, _)| *node == rt.config.node);
        for (node, segment) in replicas {
            self.flush_appends_to(rt, meta, node, segment);
        }
        assert!(self.appends.is_empty(), "no append waits beyond its batch of events");
    }
}
