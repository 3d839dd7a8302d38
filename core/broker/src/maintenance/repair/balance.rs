//! Plans moves of sealed replicas from fuller nodes to emptier ones.
//!
//! What the nodes store comes from the vnodes' summaries. Each vnode leader plans with its own segments as if it
//! were alone, and executes its share of that plan, so together they overshoot by about a segment each. A
//! move runs as a rate-limited repair: copy, verify, commit the new replica set, and only then delete the old
//! replica.

use std::time::Duration;

use metadata::vnode::Segment;
use placement::balance::{Balance, Move};
use placement::disk_balance::{DiskBalance, NodeSpace};
use types::collections::{SortedMap, SortedSet};
use types::{NodeId, SegmentId};

use super::queue::RepairQueue;
use super::{targets, uses_whole_cluster};
use crate::context::Context;
use crate::metadata::{Catalog, assignments, nodes, placement_rules};
use crate::write::placement::eligible_nodes;

/// Maximum number of moves per pass, cluster-wide.
const MOVES_MAX: usize = 64;
/// An imbalance of up to this many full segments is left for new writes to even out.
const SLACK_SEGMENTS: u64 = 4;
/// So is what the busiest node gets within this many balance delays. Busy ranges change their followers for emptier
/// ones meanwhile, which copies nothing.
const SLACK_DELAYS: u32 = 10;
/// Older summaries may lack the moves of other leaders.
pub(super) const SUMMARY_AGE_MAX: Duration = Duration::from_secs(1);

/// The moves of one pass.
#[derive(Debug)]
pub(super) struct Plan {
    rule: Rule,
    moves: SortedMap<SegmentId, Move>,
    share: Share,
    is_stale: bool,
}

#[derive(Debug)]
enum Rule {
    /// The rule of release 0.5, until the cluster is finalized.
    Bytes(Balance),
    Fractions {
        balance: DiskBalance,
        /// A segment with a replica on any other node is left to repair.
        healthy: SortedSet<NodeId>,
    },
}

/// The part of the cluster's sealed bytes that is in the vnodes which this node leads.
#[derive(Clone, Copy, Debug)]
pub(super) struct Share {
    led_bytes: u128,
    all_bytes: u128,
}

impl Share {
    pub(super) fn new(ctx: &Context) -> Self {
        let sum = |totals: SortedMap<NodeId, (u64, u64)>| totals.values().map(|it| u128::from(it.1)).sum();
        Self {
            led_bytes: sum(ctx.summaries.node_totals(&ctx.meta, |vnode| ctx.raft.is_ready_leader(vnode))),
            all_bytes: sum(ctx.summaries.node_totals(&ctx.meta, |_| true)),
        }
    }

    /// Rounds up.
    pub(super) fn of(self, count: usize) -> usize {
        (count as u128 * self.led_bytes).div_ceil(self.all_bytes.max(1)) as usize
    }
}

impl Plan {
    /// `None` if balancing is off, or repairs come first.
    pub(super) fn new(ctx: &Context, queue: &RepairQueue) -> Option<Self> {
        if !ctx.rt.config.settings().balance_replicas {
            return None;
        }
        let rule = if uses_whole_cluster(&ctx.meta) { by_fractions(ctx, queue)? } else { by_bytes(ctx)? };
        let is_stale = |at: Option<_>| at.is_none_or(|at| ctx.rt.now.since(at) > SUMMARY_AGE_MAX);
        Some(Self {
            rule,
            moves: SortedMap::new(),
            share: Share::new(ctx),
            is_stale: ctx.summaries.summarized_vnodes(&ctx.meta).any(|(_, at)| is_stale(at)),
        })
    }

    /// This leader's share of the moves, or `None` if they rest on old summaries.
    pub(super) fn into_moves(self) -> Option<SortedMap<SegmentId, Move>> {
        let count = self.share.of(self.moves.len());
        (count == 0 || !self.is_stale).then(|| self.moves.into_iter().take(count).collect())
    }

    /// Whether the plan is full or the nodes are balanced.
    pub(super) fn is_complete(&self) -> bool {
        let is_balanced = match &self.rule {
            Rule::Bytes(balance) => balance.is_balanced(),
            Rule::Fractions { balance, .. } => balance.is_balanced(),
        };
        is_balanced || self.moves.len() == MOVES_MAX
    }

    /// Whether a whole scan has found no move, although some node should give.
    pub(super) fn is_fruitless(&self) -> bool {
        self.moves.is_empty()
            && matches!(&self.rule, Rule::Fractions { balance, .. } if !balance.is_balanced())
    }

    /// Plans a move of one of the segment's replicas, if that improves the balance. Returns the cost for a scan.
    pub(super) fn offer(
        &mut self,
        meta: &Catalog,
        queue: &RepairQueue,
        segment: SegmentId,
        entry: &Segment,
    ) -> usize {
        let set = &entry.replicas;
        let mut cost = 1;
        if let Rule::Fractions { balance, healthy } = &self.rule {
            let is_intact = set.iter().all(|node| healthy.contains(node)) && !queue.was_short(segment);
            if !balance.has_giver(set) || !is_intact || queue.is_moving(segment) {
                return cost;
            }
            cost = healthy.len();
        }
        if assignments::of(meta, segment.range).is_some() {
            return 1;
        }
        let rules = placement_rules::segment_rules(meta, segment.range.topic);
        let keeps_rules = |candidate: Move| rules.permits(set, candidate);
        // An active segment has zero sealed bytes, so it never moves.
        let planned = match &mut self.rule {
            Rule::Bytes(balance) => balance.offer(set, entry.sealed_bytes(), keeps_rules),
            Rule::Fractions { balance, .. } => balance.offer(set, entry.sealed_bytes(), keeps_rules),
        };
        self.moves.extend(planned.map(|planned| (segment, planned)));
        cost
    }
}

/// Balances the settled nodes, whatever becomes of the others.
fn by_fractions(ctx: &Context, queue: &RepairQueue) -> Option<Rule> {
    let delay = ctx.rt.config.balance_delay().filter(|_| !queue.has_waiting())?;
    let totals = ctx.summaries.node_totals(&ctx.meta, |_| true);
    let healthy: SortedSet<NodeId> = eligible_nodes(ctx).into_iter().collect();
    let mut spaces = SortedMap::new();
    let mut load_max = 0;
    for node in healthy.iter().copied().filter(|node| nodes::is_settled(&ctx.rt, &ctx.meta, *node)) {
        let load = ctx.rt.loads.of(node);
        let stored_bytes = totals.get(&node).map_or(0, |(_, bytes)| *bytes);
        spaces.insert(
            node,
            NodeSpace { stored_bytes, disk: load.disk, is_held: targets::takes_no_work(ctx, node) },
        );
        load_max = load.load.max(load_max);
    }
    let coming_bytes = load_max.saturating_mul(delay.saturating_mul(SLACK_DELAYS).as_secs());
    let slack_bytes = ctx.rt.config.segment_bytes.saturating_mul(SLACK_SEGMENTS).max(coming_bytes);
    let mut balance = DiskBalance::new(&spaces, slack_bytes);
    for (segment, planned) in queue.running_moves() {
        balance.record(planned, ctx.meta.segment(segment).map_or(0, Segment::sealed_bytes));
    }
    Some(Rule::Fractions { balance, healthy })
}

/// `None` unless the cluster is stable. Repairs take priority then, and would undo the moves.
fn by_bytes(ctx: &Context) -> Option<Rule> {
    if !nodes::node_view(&ctx.rt, &ctx.meta).is_stable() {
        return None;
    }
    let all = ctx.summaries.node_totals(&ctx.meta, |_| true);
    let nodes = eligible_nodes(ctx);
    // Peers report these, and `Balance` adds them up.
    let bytes_max = u64::MAX / 2 / nodes.len().max(1) as u64;
    let load = |node| (node, all.get(&node).map_or(0, |(_, bytes)| bytes_max.min(*bytes)));
    let slack = ctx.rt.config.segment_bytes.saturating_mul(SLACK_SEGMENTS);
    Some(Rule::Bytes(Balance::new(nodes.into_iter().map(load).collect(), slack)))
}
