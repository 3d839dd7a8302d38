//! Combines the appends of one event batch into a single request per replica.
//!
//! The driver flushes after every event batch, so batching adds no timer delay. Many small appends then cost
//! one request and one reply per replica, local or remote.
//!
//! - Appends to a replica stay in order, and other requests to that replica follow them.
//! - Remote appends are sent first, so that the network round trip overlaps with the local write.

use std::collections::BTreeMap;

use storage::format::batch::Batch;
use storage::store::Request;
use types::{NodeId, SegmentId, limits};

use crate::node::{Context, StoreWaiter};
use crate::write::range_writer::EPOCH_FIRST;

/// Avoids repeated reallocation while a group fills.
const GROUP_INITIAL_CAPACITY: usize = 32;

/// Appends waiting for the end of the event batch.
#[derive(Debug, Default)]
pub(crate) struct AppendBatcher {
    groups: BTreeMap<(NodeId, SegmentId), AppendGroup>,
}

/// The pending appends for one replica.
#[derive(Debug)]
struct AppendGroup {
    /// The merged waiter of all the appends.
    waiter: StoreWaiter,
    batches: Vec<Batch>,
    bytes: u64,
}

impl AppendGroup {
    /// Accounts for one more batch if the waiters can be merged and the size limits allow it.
    fn try_reserve(&mut self, waiter: StoreWaiter, bytes: u64) -> bool {
        let bytes = self.bytes.saturating_add(bytes);
        let fits = self.batches.len() < limits::APPEND_GROUP_BATCHES && bytes <= limits::APPEND_GROUP_BYTES;
        let Some(waiter) = self.waiter.merge(waiter).filter(|_| fits) else { return false };
        (self.waiter, self.bytes) = (waiter, bytes);
        true
    }
}

impl AppendBatcher {
    pub(crate) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }
}

impl Context {
    /// Queues an append to a local or remote replica under the segment's initial epoch. The reply goes to
    /// `waiter`, which may be merged with those of adjacent appends.
    pub(crate) fn append_to_replica(
        &mut self,
        node: NodeId,
        waiter: StoreWaiter,
        segment: SegmentId,
        batch: Batch,
    ) {
        let (key, bytes) = ((node, segment), batch.header.frame_len());
        let admitted = self
            .append_batcher
            .groups
            .get_mut(&key)
            .and_then(|group| group.try_reserve(waiter, bytes).then_some(group));
        let group = match admitted {
            Some(group) => group,
            None => {
                self.flush_appends_to(node, segment);
                let new = AppendGroup { waiter, batches: Vec::with_capacity(GROUP_INITIAL_CAPACITY), bytes };
                self.append_batcher.groups.entry(key).or_insert(new)
            }
        };
        group.batches.push(batch);
        if group.bytes >= limits::APPEND_GROUP_BYTES {
            self.flush_appends_to(node, segment);
        }
    }

    /// Sends the queued appends for one replica.
    pub(crate) fn flush_appends_to(&mut self, node: NodeId, segment: SegmentId) {
        if let Some(group) = self.append_batcher.groups.remove(&(node, segment)) {
            self.send_append_group(node, segment, group);
        }
    }

    /// Sends all queued appends.
    pub(crate) fn flush_appends(&mut self) {
        if self.append_batcher.is_empty() {
            return;
        }
        let local_node = self.config.node;
        let (local, remote): (Vec<_>, Vec<_>) = std::mem::take(&mut self.append_batcher.groups)
            .into_iter()
            .partition(|((node, _), _)| *node == local_node);
        for ((node, segment), group) in remote.into_iter().chain(local) {
            self.send_append_group(node, segment, group);
        }
    }

    fn send_append_group(
        &mut self,
        node: NodeId,
        segment: SegmentId,
        AppendGroup { waiter, batches, .. }: AppendGroup,
    ) {
        self.request_replica(node, waiter, Request::Append { segment, epoch: EPOCH_FIRST, batches });
    }
}
