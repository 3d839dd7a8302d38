//! Recognizes the ranges whose writes must fail at once instead of waiting for a primary.
//!
//! A write waits out a failover. But Kafka's responses keep the order of their requests, and waiting writes count
//! against limits that all ranges share. Waiting for a range that will not recover soon thus delays the healthy ones.

use std::time::Duration;

use types::collections::SortedMap;
use types::{Instant, NodeId, RangeId, quorum};

use super::range_writer::{RangeWriter, Ranges};
use crate::context::Context;

/// How long a timeout is remembered after the range's last failed write.
const TIMEOUT_RETENTION: Duration = Duration::from_secs(5 * 60);

/// The ranges for which a write has waited in vain, and that have made no progress since. This covers the causes
/// that only other nodes can see.
#[derive(Debug, Default)]
pub(super) struct StuckRanges {
    failed_at: SortedMap<RangeId, Instant>,
    /// The size at which the expired entries are removed.
    sweep_at: usize,
}

impl StuckRanges {
    pub(super) fn is_stuck(&self, ctx: &Context, ranges: &Ranges, id: RangeId) -> bool {
        self.has_timed_out(ctx.rt.now, id)
            || ctx.raft.topic_lacks_quorum(&ctx.meta, id.topic)
            || ranges.get(id).is_some_and(RangeWriter::is_awaiting_failover)
            || waits_for_absent_replicas(ctx, id)
    }

    fn has_timed_out(&self, now: Instant, id: RangeId) -> bool {
        self.failed_at.get(&id).is_some_and(|at| now.since(*at) < TIMEOUT_RETENTION)
    }

    pub(super) fn on_timeout(&mut self, now: Instant, id: RangeId) {
        if self.failed_at.len() >= self.sweep_at {
            self.failed_at.retain(|_, at| now.since(*at) < TIMEOUT_RETENTION);
            self.sweep_at = 2 * self.failed_at.len();
        }
        self.failed_at.insert(id, now);
    }

    pub(super) fn on_refusal(&mut self, now: Instant, id: RangeId) {
        if self.has_timed_out(now, id) {
            self.failed_at.insert(id, now);
        }
    }

    pub(super) fn on_progress(&mut self, id: RangeId) {
        self.failed_at.remove(&id);
    }

    /// A node that returns may be what the ranges have waited for.
    pub(super) fn on_peer_connected(&mut self) {
        self.failed_at.clear();
    }
}

/// Whether the range's active segment, or that of an ancestor, [lacks replicas](lacks_replicas).
pub(super) fn waits_for_absent_replicas(ctx: &Context, id: RangeId) -> bool {
    let vnode = ctx.meta.state_for(id.topic);
    if let Some((_, segment)) = vnode.active_segment(id) {
        return lacks_replicas(ctx, &segment.replicas);
    }
    let mut unsealed =
        vnode.open_ancestors_of(id).into_iter().filter_map(|range| vnode.active_segment(range));
    unsealed.any(|(_, segment)| lacks_replicas(ctx, &segment.replicas))
}

/// Whether so many of `replicas` are absent that their segment can neither commit nor be sealed.
pub(super) fn lacks_replicas(ctx: &Context, replicas: &[NodeId]) -> bool {
    // A seal does not wait for the nodes that were removed by force.
    let is_awaited = |node: NodeId| ctx.rt.liveness.is_absent(node, ctx.rt.now) && !ctx.is_node_gone(node);
    let absent = replicas.iter().filter(|node| is_awaited(**node));
    absent.count() >= quorum::ack_count(replicas.len().max(1))
}
