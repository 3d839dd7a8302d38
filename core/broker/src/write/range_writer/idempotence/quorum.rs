//! Checks that a sealed segment is stored on a quorum before any of its records are acknowledged.
//!
//! A seal guarantees that `seal_count` replicas have every record. That is a quorum for an odd replica count,
//! but one fewer for an even count until the segment is repaired. In that case the replicas are inspected in
//! the background, and the caller gets an error and retries. The same goes for a higher `min.insync.replicas`.
//!
//! A replica may be on a node that is gone, and repair would wait minutes for it. So each refusal also tells the vnode's
//! leader that the segment is needed now (`maintenance/repair/sealed_segment/awaited.rs`).

use std::time::Duration;

use metadata::vnode::Segment;
use storage::store::{Reply, Request, State};
use types::collections::{SortedMap, SortedSet};
use types::quorum::seal_count;
use types::{Instant, NodeId, RangeId, SegmentId};

use super::Ranges;
use crate::api::append::Cause;
use crate::context::Context;
use crate::metadata::{Catalog, redundancy};
use crate::runtime::tags::write::{WriteIo, WriteStep};
use crate::runtime::{InternalEvent, ReplicaResponse};

/// Limit on in-flight checks and on cached results. An evicted result is checked again.
const REPLICAS_MAX: usize = 65_536;
/// Limit on the waits. Further segments get their turn when others are complete.
const WAITS_MAX: usize = 4096;
/// The interval between reports to the vnode leader, which may have changed or found no node for a new replica.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// A wait ends if no retry has come for this long.
const WAIT_EXPIRY: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct QuorumChecks {
    in_flight: SortedSet<(SegmentId, NodeId)>,
    complete: SortedSet<(SegmentId, NodeId)>,
    /// By the range that refuses the retries. The segment may belong to one of its ancestors.
    waits: SortedMap<(RangeId, SegmentId), Wait>,
}

#[derive(Debug)]
struct Wait {
    since: Instant,
    reported_at: Instant,
}

impl Wait {
    fn is_current(&self, now: Instant) -> bool {
        now.since(self.reported_at) < WAIT_EXPIRY
    }
}

/// A sealed segment for whose replicas a range refuses retries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AwaitedSeal {
    pub(crate) segment: SegmentId,
    pub(crate) since: Instant,
}

impl QuorumChecks {
    /// Fails unless enough replicas are known to have the whole sealed segment, and then starts checking.
    pub(crate) fn check(
        &mut self,
        ctx: &mut Context,
        range: RangeId,
        segment: SegmentId,
    ) -> Result<(), Cause> {
        let result = self.count_replicas(ctx, segment);
        if result.is_ok() {
            self.waits.remove(&(range, segment));
        } else {
            self.report_wait(ctx, range, segment);
        }
        result
    }

    fn report_wait(&mut self, ctx: &mut Context, range: RangeId, segment: SegmentId) {
        let now = ctx.rt.now;
        let current = self.waits.get(&(range, segment)).filter(|wait| wait.is_current(now));
        if current.is_some_and(|wait| now.since(wait.reported_at) < REPORT_INTERVAL) {
            return;
        }
        let since = current.map_or(now, |wait| wait.since);
        self.waits.remove(&(range, segment));
        if self.waits.len() >= WAITS_MAX {
            self.waits.retain(|_, wait| wait.is_current(now));
        }
        if self.waits.len() < WAITS_MAX {
            self.waits.insert((range, segment), Wait { since, reported_at: now });
            ctx.emit(InternalEvent::RetriesRefused(segment));
        }
    }

    fn count_replicas(&mut self, ctx: &mut Context, segment: SegmentId) -> Result<(), Cause> {
        let Some(entry) = ctx.meta.segment(segment).filter(|row| !row.is_evicted()) else { return Ok(()) };
        let total = entry.replicas.len();
        let mut unknown = entry.replicas.clone();
        unknown.retain(|node| !self.complete.contains(&(segment, *node)));
        let known = seal_count(total).max(total - unknown.len());
        if known >= redundancy::complete_min(&ctx.meta, segment.range, total) {
            return Ok(());
        }
        for node in unknown {
            let in_flight = &mut self.in_flight;
            if in_flight.len() < REPLICAS_MAX && in_flight.insert((segment, node)) {
                ctx.request_replica(
                    node,
                    WriteIo(segment, WriteStep::CheckQuorum),
                    Request::Inspect { segment },
                );
            }
        }
        let in_sync_min = redundancy::in_sync_min(&ctx.meta, segment.range);
        Err(if known < in_sync_min { Cause::NotEnoughReplicasAfterAppend } else { Cause::NoQuorum })
    }

    pub(crate) fn on_reply(
        &mut self,
        meta: &Catalog,
        segment: SegmentId,
        node: NodeId,
        reply: &ReplicaResponse,
    ) {
        let QuorumChecks { in_flight, complete, .. } = self;
        in_flight.remove(&(segment, node));
        let ReplicaResponse::Store(Reply::Inspected(extent)) = reply else { return };
        let end = meta.segment(segment).and_then(Segment::end);
        let is_trusted = !extent.rebuilding && !matches!(extent.state, State::Quarantined(_));
        if is_trusted && end.is_some_and(|end| extent.end >= end) {
            if complete.len() == REPLICAS_MAX {
                complete.clear();
            }
            complete.insert((segment, node));
        }
    }
}

impl Ranges {
    pub(in crate::write) fn awaited_seal(&self, now: Instant, id: RangeId) -> Option<AwaitedSeal> {
        let mut waits = self.shared.quorum_checks.waits.iter();
        let ((_, segment), wait) = waits.find(|((range, _), wait)| *range == id && wait.is_current(now))?;
        Some(AwaitedSeal { segment: *segment, since: wait.since })
    }
}
