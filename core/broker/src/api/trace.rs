//! Progress reports from which a driver builds traces. They influence nothing in the node, and are not
//! built unless the driver asks for them.

use std::time::Duration;

use replication::repair::Failure;
use types::{RangeId, SegmentId};
use wire::Reason;

use crate::api::event::RpcId;
use crate::node::{Context, Node};
use crate::write::produce::Requester;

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
    Committed { requester: Requester, range: RangeId, error: Option<Reason> },
    /// An attempt to repair one replica of a sealed segment ended. The sizes are those of the whole segment.
    Repaired { segment: SegmentId, records: u64, bytes: u64, elapsed: Duration, failure: Option<Failure> },
}

impl Node {
    /// Starts collecting trace events. The driver must then drain them before it performs any actions.
    pub fn enable_trace_events(&mut self) {
        self.ctx.trace_events = Some(Vec::new());
    }

    /// The trace events since the previous call, in order.
    pub fn take_trace_events(&mut self) -> Vec<TraceEvent> {
        self.ctx.trace_events.as_mut().map(std::mem::take).unwrap_or_default()
    }
}

impl Context {
    #[inline]
    pub(crate) fn trace(&mut self, event: impl FnOnce() -> TraceEvent) {
        if let Some(events) = &mut self.trace_events {
            events.push(event());
        }
    }
}
