//! Plans moves of sealed replicas to nodes that store much less than the others.
//!
//! The nodes' loads come from the vnodes' summaries. Each vnode leader plans with its own segments as if it
//! were alone, and executes its share of that plan, so together they overshoot by about a segment each. A
//! move runs as a rate-limited repair: copy, verify, commit the new replica set, and only then delete the old
//! replica.

use std::time::Duration;

use metadata::vnode::Segment;
use placement::balance::{Balance, Move};
use types::collections::SortedMap;
use types::{NodeId, SegmentId};

use crate::context::Context;
use crate::metadata::{Catalog, assignments, nodes, placement_rules};
use crate::write::placement::eligible_nodes;

/// Maximum number of moves per pass, cluster-wide.
const MOVES_MAX: usize = 64;
/// An imbalance of up to this many full segments is left for new writes to even out.
const SLACK_SEGMENTS: u64 = 4;
/// Older summaries may lack the moves of other leaders.
pub(super) const SUMMARY_AGE_MAX: Duration = Duration::from_secs(1);

/// The moves of one pass.
#[derive(Debug)]
pub(super) struct Plan {
    balance: Balance,
    moves: SortedMap<SegmentId, Move>,
    /// The bytes in the vnodes that this node leads, and in all.
    share: (u128, u128),
    is_stale: bool,
}

impl Plan {
    /// `None` if balancing is off or the cluster is not stable. Repairs take priority then, and would undo
    /// the moves.
    pub(super) fn new(ctx: &Context) -> Option<Self> {
        let meta = &ctx.meta;
        let config = &ctx.rt.config;
        if !config.settings().balance_replicas || !nodes::node_view(&ctx.rt, meta).is_stable() {
            return None;
        }
        let all = ctx.summaries.node_totals(meta, |_| true);
        let nodes = eligible_nodes(ctx);
        // Peers report these, and `Balance` adds them up.
        let bytes_max = u64::MAX / 2 / nodes.len().max(1) as u64;
        let load = |node| (node, all.get(&node).map_or(0, |(_, bytes)| bytes_max.min(*bytes)));
        let slack = config.segment_bytes.saturating_mul(SLACK_SEGMENTS);
        let sum = |totals: &SortedMap<NodeId, (u64, u64)>| totals.values().map(|it| u128::from(it.1)).sum();
        let is_stale = |at: Option<_>| at.is_none_or(|at| ctx.rt.now.since(at) > SUMMARY_AGE_MAX);
        Some(Self {
            balance: Balance::new(nodes.into_iter().map(load).collect(), slack),
            moves: SortedMap::new(),
            share: (
                sum(&ctx.summaries.node_totals(meta, |vnode| ctx.raft.is_ready_leader(vnode))),
                sum(&all),
            ),
            is_stale: ctx.summaries.summarized_vnodes(meta).any(|(_, at)| is_stale(at)),
        })
    }

    /// This leader's share of the moves, or `None` if they rest on old summaries.
    pub(super) fn into_moves(self) -> Option<SortedMap<SegmentId, Move>> {
        let count = (self.moves.len() as u128 * self.share.0).div_ceil(self.share.1.max(1)) as usize;
        (count == 0 || !self.is_stale).then(|| self.moves.into_iter().take(count).collect())
    }

    /// Whether the plan is full or the nodes are balanced.
    pub(super) fn is_complete(&self) -> bool {
        self.balance.is_balanced() || self.moves.len() == MOVES_MAX
    }

    /// Plans a move of one of the segment's replicas, if that improves the balance.
    pub(super) fn offer(&mut self, meta: &Catalog, segment: SegmentId, entry: &Segment) {
        if assignments::of(meta, segment.range).is_some() {
            return;
        }
        let set = &entry.replicas;
        let rules = placement_rules::segment_rules(meta, segment.range.topic);
        let keeps_rules = |candidate: Move| rules.permits(set, candidate);
        // An active segment has zero sealed bytes, so it never moves.
        self.moves.extend(
            self.balance.offer(set, entry.sealed_bytes(), keeps_rules).map(|candidate| (segment, candidate)),
        );
    }
}
