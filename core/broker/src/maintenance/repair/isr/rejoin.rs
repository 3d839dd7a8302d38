//! Clears the lags of nodes that have caught up, in the vnodes that this node leads.
//!
//! A check inspects the node's replicas in order, from the offset of the lag on. A sealed one must be complete. The open
//! one must reach the end that another replica had a moment ago, as a Kafka follower must to rejoin the ISR. A check
//! that fails goes on from there in the next scan. It copies nothing: repair and the primary do that.

use std::time::Duration;

use metadata::vnode::{Lag, LagStep, RangeReplica, Segment, Vnode};
use replication::repair::{Diagnosis, SealedExtent};
use replication::status::Health;
use storage::store::{Extent, Reply, Request};
use types::collections::SortedMap;
use types::{Instant, NodeId, Offset, SegmentId, Term, VnodeId};

use super::updates::Updates;
use crate::context::Context;
use crate::maintenance::repair::failover::replica_status;
use crate::metadata::Catalog;
use crate::runtime::ReplicaResponse;
use crate::runtime::scan::{STEP_PAUSE, Scan, Visit};
use crate::runtime::tags::maintenance::{IsrTimer, RepairIo};

/// The interval between scans while a lagging node is up. Otherwise each repair pass starts one.
const SCAN_INTERVAL: Duration = Duration::from_millis(500);
/// A follower that needs longer to reach an offset has not caught up.
const GOAL_AGE_MAX: Duration = Duration::from_secs(2);
const RUNNING_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Rejoins {
    scan: Scan<(VnodeId, RangeReplica)>,
    /// Whether this scan has seen a lagging node that is up.
    must_repeat: bool,
    /// The checks that have a request in flight.
    running: SortedMap<RangeReplica, Check>,
    /// The checks that have failed since this scan began.
    paused: SortedMap<RangeReplica, Check>,
    /// Those from before. What the scan does not come back to is dropped.
    paused_earlier: SortedMap<RangeReplica, Check>,
}

#[derive(Debug)]
struct Check {
    basis: Basis,
    /// The node has its records below this offset.
    next: Offset,
    goal: Option<Goal>,
    /// Whether the request in flight is for the goal.
    asks_for_goal: bool,
    /// The last segment that repair was asked to look at.
    requested: Option<SegmentId>,
}

/// What a check has found is void once any of this changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Basis {
    lag: Lag,
    leadership: (VnodeId, Term),
    returned_at: Option<Instant>,
}

/// The end of the open segment at another replica.
#[derive(Clone, Copy, Debug)]
struct Goal {
    end: Offset,
    seen_at: Instant,
}

impl Basis {
    /// `None` if no check is needed or possible. A node that has just started may have more to report.
    fn of(ctx: &Context, key: RangeReplica) -> Option<Self> {
        if !ctx.rt.liveness.is_audited(key.node) {
            return None;
        }
        Some(Self {
            lag: ctx.meta.state_for(key.range.topic).lag(key)?,
            leadership: ctx.raft.topic_leadership(&ctx.meta, key.range.topic)?,
            returned_at: ctx.rt.liveness.returned_at(key.node),
        })
    }
}

/// Starts a scan soon, if a vnode that this node leads has a lag.
pub(super) fn schedule(ctx: &mut Context) {
    let is_led = |vnode| ctx.raft.is_ready_leader(vnode);
    let has_lags = ctx.meta.rows_after(None, is_led, Vnode::lags_after).next().is_some();
    if has_lags {
        ctx.rt.timers.set_earliest(IsrTimer::Rejoin, ctx.rt.now.plus(SCAN_INTERVAL));
    }
}

impl Rejoins {
    pub(super) fn step(&mut self, ctx: &mut Context, updates: &mut Updates) {
        let mut budget = ctx.rt.config.scan_batch_max;
        let free = RUNNING_MAX - self.running.len();
        let mut obsolete = Vec::new();
        let mut due = Vec::new();
        let is_led = |vnode| ctx.raft.is_ready_leader(vnode);
        let lags = |after| ctx.meta.rows_after(after, is_led, Vnode::lags_after);
        let is_finished = self.scan.step(&mut budget, lags, |(vnode, key), lag| {
            if !ctx
                .meta
                .vnode_state(vnode)
                .holders(key.range)
                .is_some_and(|holders| holders.contains(key.node))
            {
                obsolete.push((key, lag));
            } else if ctx.rt.liveness.is_up(key.node) {
                if due.len() == free {
                    return Visit::Again;
                }
                due.push(key);
            }
            Visit::Cost(1)
        });
        for (key, lag) in obsolete {
            updates.add(ctx, key, LagStep::Clear(lag));
        }
        self.must_repeat |= !due.is_empty();
        for key in due {
            self.resume(ctx, updates, key);
        }
        if !is_finished {
            return ctx.rt.after(STEP_PAUSE, IsrTimer::Rejoin);
        }
        self.paused_earlier = std::mem::take(&mut self.paused);
        if std::mem::take(&mut self.must_repeat) {
            ctx.rt.after(SCAN_INTERVAL, IsrTimer::Rejoin);
        }
    }

    fn resume(&mut self, ctx: &mut Context, updates: &mut Updates, key: RangeReplica) {
        let Some(basis) = Basis::of(ctx, key).filter(|_| !self.running.contains_key(&key)) else { return };
        let paused = self.paused.remove(&key).or_else(|| self.paused_earlier.remove(&key));
        let fresh = Check { basis, next: basis.lag.from, goal: None, asks_for_goal: false, requested: None };
        let mut check = paused.filter(|check| check.basis == basis).unwrap_or(fresh);
        check.goal = check.goal.filter(|goal| ctx.rt.now.since(goal.seen_at) < GOAL_AGE_MAX);
        self.advance(ctx, updates, key, check);
    }

    /// Inspects the next replica, or clears the lag if none is left.
    fn advance(&mut self, ctx: &mut Context, updates: &mut Updates, key: RangeReplica, mut check: Check) {
        let state = ctx.meta.state_for(key.range.topic);
        let first = state.segment_at(key.range, check.next);
        let listed = first.and_then(|(first, _)| {
            state
                .segments_of_from(first)
                .find(|(_, row)| row.has_local_records() && row.replicas.contains(&key.node))
        });
        let is_needed = |row: &Segment| check.goal.is_none_or(|goal| row.start.max(check.next) < goal.end);
        let Some((segment, row)) = listed.filter(|(_, row)| is_needed(row)) else {
            return updates.add(ctx, key, LagStep::Clear(check.basis.lag));
        };
        check.next = check.next.max(row.start);
        check.asks_for_goal = row.is_active() && check.goal.is_none();
        let other =
            row.replicas.iter().copied().find(|node| *node != key.node && ctx.rt.liveness.is_up(*node));
        let asked = if check.asks_for_goal && row.replicas.len() > 1 { other } else { Some(key.node) };
        let Some(asked) = asked else {
            self.paused.insert(key, check);
            return;
        };
        self.running.insert(key, check);
        ctx.request_replica(asked, RepairIo::Rejoin(segment, key.node), Request::Inspect { segment });
    }

    /// Returns the segment if `node` waits for its repair.
    pub(super) fn on_reply(
        &mut self,
        ctx: &mut Context,
        updates: &mut Updates,
        segment: SegmentId,
        node: NodeId,
        reply: ReplicaResponse,
    ) -> Option<SegmentId> {
        let key = RangeReplica { range: segment.range, node };
        let mut check = self.running.remove(&key).expect("a check outlives its request");
        if Basis::of(ctx, key) != Some(check.basis) {
            return None;
        }
        let row = ctx.meta.segment(segment);
        if let (Some(row), ReplicaResponse::Store(Reply::Inspected(extent))) = (row, &reply)
            && check.accept(ctx.rt.now, row, extent, has_what_is_left(&ctx.meta, segment, extent))
        {
            self.advance(ctx, updates, key, check);
            return None;
        }
        let needs_repair = row.is_some_and(|row| !row.is_active()) && check.requested != Some(segment);
        if needs_repair {
            check.requested = Some(segment);
        }
        self.paused.insert(key, check);
        needs_repair.then_some(segment)
    }
}

impl Check {
    /// Returns whether the inspection of a replica of `row` has brought the check forward.
    fn accept(&mut self, now: Instant, row: &Segment, extent: &Extent, has_what_is_left: bool) -> bool {
        if self.asks_for_goal {
            self.goal = Some(Goal { end: extent.end, seen_at: now });
            return true;
        }
        let reached = match (row.end(), self.goal) {
            (Some(end), _) if has_what_is_left || is_complete(row, extent) => end,
            (_, Some(goal)) if is_sound(extent) && extent.end >= goal.end => goal.end,
            _ => return false,
        };
        self.next = reached;
        true
    }
}

/// Whether a replica of a sealed segment has all its records. It may lack the seal.
pub(super) fn is_complete(row: &Segment, extent: &Extent) -> bool {
    let Some(end) = row.end() else { return false };
    let expected = SealedExtent { base: row.start, end, bytes: row.sealed_bytes() };
    matches!(expected.diagnose(&replica_status(extent)), Diagnosis::Complete | Diagnosis::Seal)
}

/// Whether a corrupt replica is as good as any can become, because an operator has accepted its segment's loss.
pub(super) fn has_what_is_left(meta: &Catalog, segment: SegmentId, extent: &Extent) -> bool {
    replica_status(extent).health == Health::Damaged
        && meta.segment(segment).and_then(Segment::end).is_some_and(|end| extent.end >= end)
        && meta.state_for(segment.range.topic).has_only_accepted_losses(segment)
}

/// Whether a replica is neither out of service nor being rebuilt.
fn is_sound(extent: &Extent) -> bool {
    matches!(replica_status(extent).health, Health::Open | Health::Sealed)
}
