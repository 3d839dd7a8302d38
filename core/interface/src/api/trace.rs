//! Progress reports from which a driver builds traces. They influence nothing in the node, and are not
//! built unless the driver asks for them.

use std::time::Duration;

use replication::repair::Failure;
use types::{NodeId, RangeId, SegmentId};

use crate::api::append::{Cause, StoredBatch};
use crate::api::event::{CallId, RequestId, RpcId};

/// A step that the node's events and actions do not show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TraceEvent {
    /// A sub-batch became the next one in the forwarding RPC `rpc`, which is sent within this event batch.
    Forwarded { requester: Requester, rpc: RpcId },
    /// A sub-batch of `bytes` uncompressed bytes reached its range's writer. May repeat after a retry.
    Accepted { requester: Requester, range: RangeId, records: u32, bytes: usize },
    /// The sub-batch got its offsets and went to the replicas.
    Appended { requester: Requester, range: RangeId, records: u32, bytes: usize },
    /// A quorum fsynced the sub-batch, unless there is an `error`.
    Committed { requester: Requester, range: RangeId, error: Option<Cause> },
    /// A produce request is about to be acknowledged, and its append has returned `batch`.
    Stored { id: RequestId, batch: StoredBatch },
    /// An attempt to repair one replica of a sealed segment ended. The sizes are those of the whole segment.
    Repaired { segment: SegmentId, records: u64, bytes: u64, elapsed: Duration, failure: Option<Failure> },
}

/// The tag of an append: who waits for its result. No two appends in flight have the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Requester {
    /// A native client of this node.
    Client(RequestId),
    /// A Kafka client of this node.
    Kafka {
        id: RequestId,
        /// Zero-based index of the batch within the request.
        index: u32,
    },
    /// This node's transaction coordinator.
    Marker(u64),
    /// The end of an overdue transaction, by the number of the attempt.
    Overdue(u64),
    /// A peer that forwarded a sub-batch on behalf of its client.
    Peer {
        node: NodeId,
        call: CallId,
        /// Zero-based index of the sub-batch within the RPC.
        index: u32,
    },
}
