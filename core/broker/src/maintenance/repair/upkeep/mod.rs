//! Keeps the automatic assignments of the vnodes that this node leads in order, also with balancing off.
//!
//! `decision` says what one range needs: its first assignment, other nodes by rule 1 of the planner, or another leader.
//! This module decides which ranges to look at, and stores the result.
//!
//! Invariants:
//! - A range is visited only after a change to itself, its topic, the [`Inputs`] or the vnode's leader.
//! - One step's proposals are in flight at a time, so the next step plans on what they have stored.
//! - Every changed row is visited again, also if another owner proposed it. That catches a proposer's stale view of the nodes.
//! - A range whose change failed is visited again, unless another node leads its vnode by then.
//!
//! A visit makes the first of these changes that applies:
//!
//! 1. A first assignment, with the nodes of the open or newest segment. A healthy range does not move.
//! 2. Other nodes, to follow the topic's factor and rules, or to leave a node that is draining, removed, nearly full or
//!    dead for too long. One that is merely down stays.
//! 3. A return to the preferred leader, once that has been healthy for the balance delay.
//! 4. A stand-in: after a failover, the replica that opens the next segment becomes the leader.
//!
//! A failover stores nothing for a range without an open segment, which uses its leader again as soon as that is back.
//! While returns are off it must not, so it gets a stored stand-in too.
//!
//! A drain counts the rows that name its node, and so cannot end before them. Without a successor, the draining node
//! keeps its place as a follower.

mod backlog;
mod decision;
mod inputs;

use std::time::Duration;

use metadata::machine::Version;
use metadata::vnode::{Command, Refusal};
use types::collections::{SortedMap, SortedSet};
use types::{NodeId, RangeId, RangeSeq, SegmentId, Term, TopicId, VnodeId};

use self::backlog::{Backlog, Cause, Sweep};
use self::decision::{Batch, Planned};
use self::inputs::Inputs;
use crate::context::Context;
use crate::metadata::layouts::RecentPlans;
use crate::metadata::{Catalog, assignments};
use crate::runtime::scan::{STEP_PAUSE, Visit};
use crate::runtime::tags::maintenance::{MaintenanceProposal, RepairTimer};
use crate::runtime::{InternalEvent, ProposalError, VnodeResult};

/// A review visits every node. When a zone starts or fails, an event comes for each of its nodes, so in a larger cluster
/// more of them share one review.
const REVIEW_DELAY_PER_TEN_NODES: Duration = Duration::from_millis(15);

#[derive(Debug, Default)]
pub(crate) struct Upkeep {
    inputs: Inputs,
    /// The vnodes that this node leads. Those below machine version 6 have no work.
    led: SortedMap<VnodeId, Led>,
    due: Backlog,
    /// What has failed, or could not be decided yet. The next repair pass makes it due.
    deferred: Backlog,
    in_flight: SortedMap<TopicId, SortedMap<RangeSeq, Planned>>,
    recent: RecentPlans,
    #[cfg(test)]
    pub(crate) visits: usize,
}

#[derive(Debug)]
struct Led {
    term: Term,
    has_table: bool,
    all: Sweep,
    displaced: Sweep,
    /// Some range would be placed better if the nodes were healthier or emptier.
    is_waiting: bool,
}

/// The upkeep that is left in the vnodes that one node leads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Pending {
    /// An upper bound on the ranges that have yet to be visited, or whose change is in flight.
    pub(crate) ranges: usize,
    /// The vnodes in which some range waits for a node that could take it.
    pub(crate) waiting_vnodes: usize,
}

impl Upkeep {
    pub(crate) fn pending(&self, meta: &Catalog) -> Pending {
        let in_flight: usize = self.in_flight.values().map(SortedMap::len).sum();
        let ranges = in_flight + self.due.range_count(meta) + self.deferred.range_count(meta);
        let mut pending = Pending { ranges, waiting_vnodes: 0 };
        for (vnode, led) in &self.led {
            if led.all.is_due() || led.displaced.is_due() {
                pending.ranges += meta.vnode_state(*vnode).leaf_count();
            }
            pending.waiting_vnodes += usize::from(led.is_waiting);
        }
        pending
    }

    pub(super) fn on_event(&mut self, ctx: &mut Context, event: &InternalEvent) {
        if let Some(topic) = changed_topic(&ctx.meta, event) {
            return self.add_topic(ctx, topic);
        }
        match event {
            InternalEvent::AutoAssigned { topic, ranges } => {
                for seq in ranges {
                    self.add_range(ctx, RangeId { topic: *topic, seq: *seq }, Cause::Changed);
                }
            }
            InternalEvent::RangesReplaced(parents) => {
                for parent in parents {
                    let children = ctx.meta.state_for(parent.topic).children_of(*parent).to_vec();
                    for (position, seq) in children.into_iter().enumerate() {
                        let cause = if position == 0 { Cause::Changed } else { Cause::Split };
                        self.add_range(ctx, RangeId { seq, ..*parent }, cause);
                    }
                }
            }
            InternalEvent::SegmentRegistered(segment) if is_led_by_another(&ctx.meta, *segment) => {
                self.add_range(ctx, segment.range, Cause::Changed);
            }
            // Topics may have come or changed without events. The review starts over with these vnodes.
            InternalEvent::SnapshotInstalled(vnode) => {
                self.led.remove(vnode);
                request_review(ctx);
            }
            InternalEvent::OwnershipChanged => {
                self.led.clear();
                request_review(ctx);
            }
            InternalEvent::BecameLeader
            | InternalEvent::NodeBecameNearlyFull
            | InternalEvent::NodeBecameSlow => {
                request_review(ctx);
            }
            InternalEvent::ClusterChanged | InternalEvent::PeerConnection { .. } if ctx.rt.is_serving() => {
                let delay = REVIEW_DELAY_PER_TEN_NODES * (ctx.meta.cluster().size() / 10) as u32;
                ctx.rt.timers.set_earliest(RepairTimer::UpkeepReview, ctx.rt.now.plus(delay));
            }
            _ => {}
        }
    }

    /// The range's open segment fails over, because its primary is lost or slow.
    pub(super) fn on_failover(&mut self, ctx: &mut Context, range: RangeId) {
        self.add_range(ctx, range, Cause::Failover);
    }

    pub(super) fn retry_deferred(&mut self, ctx: &mut Context) {
        let Backlog { ranges, topics, has_overflowed } = std::mem::take(&mut self.deferred);
        for (range, cause) in ranges {
            self.add_range(ctx, range, cause);
        }
        for topic in topics.into_keys() {
            self.add_topic(ctx, topic);
        }
        self.due.has_overflowed |= has_overflowed;
        self.schedule(ctx);
    }

    /// Compares the nodes, the settings and this node's leaderships with those of the last review, and starts the scans
    /// that the differences call for. Returns whether there are any. `lost` are the nodes whose segments fail over.
    pub(super) fn review(&mut self, ctx: &mut Context, lost: &SortedSet<NodeId>) -> bool {
        let inputs = Inputs::read(ctx, lost);
        let old = std::mem::replace(&mut self.inputs, inputs);
        let mut has_changed = old != self.inputs;
        let mut earlier = std::mem::take(&mut self.led);
        for vnode in ctx.meta.all_vnodes() {
            let term = ctx.raft.serving_term(vnode).filter(|_| ctx.raft.is_ready_leader(vnode));
            let Some(term) = term else { continue };
            let state = ctx.meta.vnode_state(vnode);
            let has_table = state.version() >= Version::RELEASE_0_6;
            let known = earlier.remove(&vnode).filter(|led| led.term == term && led.has_table == has_table);
            let is_new = known.is_none();
            has_changed |= is_new;
            let mut led = known.unwrap_or(Led {
                term,
                has_table,
                all: Sweep::default(),
                displaced: Sweep::default(),
                is_waiting: false,
            });
            if has_table && (is_new || self.inputs.needs_scan(&old, state, led.is_waiting)) {
                led.all.request();
            }
            if has_table && self.inputs.has_settled_node(&old) {
                led.displaced.request();
            }
            self.led.insert(vnode, led);
        }
        self.schedule(ctx);
        has_changed
    }

    /// Visits ranges within the budget of one step, single ones first, and proposes their changes.
    pub(super) fn step(&mut self, ctx: &mut Context, lost: &SortedSet<NodeId>) {
        if !self.in_flight.is_empty() {
            return;
        }
        if std::mem::take(&mut self.due.has_overflowed) {
            for led in self.led.values_mut().filter(|led| led.has_table) {
                led.all.request();
            }
        }
        let before = self.recent.cluster(&ctx.rt, &ctx.meta);
        let mut batch = Batch::new(ctx, lost, before.clone());
        let mut budget = ctx.rt.config.scan_batch_max;
        self.visit_ranges(&mut batch, &mut budget);
        self.visit_displaced(&ctx.meta, &mut batch, &mut budget);
        self.visit_topics(&ctx.meta, &mut batch, &mut budget);
        self.visit_vnodes(&ctx.meta, &mut batch, &mut budget);
        #[cfg(test)]
        {
            self.visits += ctx.rt.config.scan_batch_max - budget;
        }

        let found = batch.finish();
        self.recent.note(&before, &found.cluster);
        for (vnode, led) in &mut self.led {
            led.is_waiting |= found.waiting.contains(vnode);
        }
        for topic in found.deferred {
            self.deferred.add_topic(topic);
        }
        for (topic, planned) in found.planned {
            let changes = planned.iter().map(|(seq, planned)| (*seq, planned.change.clone())).collect();
            self.in_flight.insert(topic, planned);
            let command = Command::AssignAutomatically { topic, changes };
            ctx.propose_as_leader(&command, MaintenanceProposal::Upkeep(topic));
        }
        self.schedule(ctx);
    }

    pub(crate) fn on_result(&mut self, ctx: &mut Context, topic: TopicId, result: &VnodeResult) {
        for (seq, planned) in self.in_flight.remove(&topic).expect("each proposal has one result") {
            let range = RangeId { topic, seq };
            let is_stored = result.is_ok()
                && assignments::automatic(&ctx.meta, range).is_some_and(|row| {
                    row.replicas == planned.change.replicas && row.leader == planned.change.leader
                });
            match result {
                _ if is_stored => {
                    if let Some(reason) = planned.reason {
                        assignments::report_move(
                            &mut ctx.rt,
                            &ctx.meta,
                            range,
                            planned.change.expected.as_ref(),
                            reason,
                        );
                    }
                }
                // Another change came first, and this node has applied it by now.
                Ok(_) | Err(ProposalError::Refused(Refusal::StaleReplicaSet)) => {
                    self.due.add_range(range, planned.cause);
                }
                Err(_) => self.deferred.add_range(range, planned.cause),
            }
        }
        self.schedule(ctx);
    }

    fn visit_ranges(&mut self, batch: &mut Batch<'_>, budget: &mut usize) {
        while *budget > 0
            && let Some((range, cause)) = self.due.ranges.pop_first()
        {
            match batch.visit(range, cause) {
                Visit::Cost(cost) => *budget = budget.saturating_sub(cost),
                Visit::Again | Visit::Finish => return self.due.add_range(range, cause),
            }
        }
    }

    fn visit_displaced(&mut self, meta: &Catalog, batch: &mut Batch<'_>, budget: &mut usize) {
        for (vnode, led) in &mut self.led {
            let state = meta.vnode_state(*vnode);
            let ranges = |after| state.displaced_after(after).map(|(range, _)| range);
            led.displaced.step(budget, ranges, |range| batch.visit(range, Cause::Changed));
        }
    }

    fn visit_topics(&mut self, meta: &Catalog, batch: &mut Batch<'_>, budget: &mut usize) {
        while *budget > 0
            && let Some((topic, mut sweep)) = self.due.topics.pop_first()
        {
            let state = meta.state_for(topic);
            let ranges = |after: Option<RangeId>| {
                let first = RangeId { topic, seq: RangeSeq(0) };
                let rest = state.ranges_after(Some(after.unwrap_or(first))).map(|(range, _)| range);
                after
                    .is_none()
                    .then_some(first)
                    .into_iter()
                    .chain(rest)
                    .take_while(move |id| id.topic == topic)
            };
            sweep.step(budget, ranges, |range| batch.visit(range, Cause::Changed));
            if sweep.is_due() {
                self.due.topics.insert(topic, sweep);
                return;
            }
        }
    }

    fn visit_vnodes(&mut self, meta: &Catalog, batch: &mut Batch<'_>, budget: &mut usize) {
        for (vnode, led) in &mut self.led {
            // The scan finds out again.
            if led.all.is_at_start() {
                led.is_waiting = false;
            }
            let state = meta.vnode_state(*vnode);
            let ranges = |after| state.ranges_after(after).map(|(range, _)| range);
            led.all.step(budget, ranges, |range| batch.visit(range, Cause::Changed));
        }
    }

    fn add_range(&mut self, ctx: &mut Context, range: RangeId, cause: Cause) {
        if decision::led_vnode(ctx, range.topic).is_some() {
            self.due.add_range(range, cause);
            self.schedule(ctx);
        }
    }

    fn add_topic(&mut self, ctx: &mut Context, topic: TopicId) {
        if decision::led_vnode(ctx, topic).is_some() {
            self.due.add_topic(topic);
            self.schedule(ctx);
        }
    }

    fn schedule(&self, ctx: &mut Context) {
        let has_work =
            !self.due.is_empty() || self.led.values().any(|led| led.all.is_due() || led.displaced.is_due());
        if has_work && self.in_flight.is_empty() {
            ctx.rt.timers.set_earliest(RepairTimer::Upkeep, ctx.rt.now.plus(STEP_PAUSE));
        }
    }
}

/// The topic whose assignments, of either kind, may no longer fit after the event.
pub(super) fn changed_topic(meta: &Catalog, event: &InternalEvent) -> Option<TopicId> {
    match event {
        InternalEvent::TopicCreated(name) => meta.topic(name),
        InternalEvent::TopicConfigured(topic)
        | InternalEvent::PartitionsAdded(topic)
        | InternalEvent::Reassigned(topic)
        | InternalEvent::TopicMigrated(topic) => Some(*topic),
        _ => None,
    }
}

/// Whether the segment's primary is not the leader of its range's automatic assignment.
fn is_led_by_another(meta: &Catalog, segment: SegmentId) -> bool {
    let primary = meta.segment(segment).and_then(|row| row.replicas.first());
    assignments::automatic(meta, segment.range).is_some_and(|row| Some(&row.leader) != primary)
}

fn request_review(ctx: &mut Context) {
    if ctx.rt.is_serving() {
        ctx.rt.timers.set(RepairTimer::UpkeepReview, ctx.rt.now);
    }
}
