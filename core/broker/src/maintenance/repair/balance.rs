//! Plans moves of sealed replicas to nodes that store much less than the others.
//!
//! Every vnode leader computes the same plan from the metadata of all vnodes and executes only its own moves,
//! so together they do not overshoot. A move runs as a rate-limited repair: copy, verify, commit the new
//! replica set, and only then delete the old replica.

use std::collections::BTreeMap;

use metadata::vnode::Segment;
use placement::balance::{Balance, Move};
use types::{NodeId, SegmentId};

use crate::context::Context;
use crate::write::placement::eligible_nodes;

/// Maximum number of moves per pass, cluster-wide.
const MOVES_MAX: usize = 64;
/// An imbalance of up to this many full segments is left for new writes to even out.
const SLACK_SEGMENTS: u64 = 4;

/// Bytes of sealed replicas on each eligible node.
#[derive(Debug)]
pub(super) struct NodeLoads(BTreeMap<NodeId, u64>);

impl NodeLoads {
    /// `None` if balancing is off or the cluster is not stable. Repairs take priority then, and would undo
    /// the moves.
    pub(super) fn new(ctx: &Context) -> Option<Self> {
        let may_balance = ctx.rt.config.balance_replicas && ctx.meta.node_view(&ctx.rt).is_stable();
        may_balance.then(|| Self(eligible_nodes(ctx).into_iter().map(|node| (node, 0)).collect()))
    }

    pub(super) fn add(&mut self, entry: &Segment) {
        for node in &entry.replicas {
            self.0.entry(*node).and_modify(|bytes| *bytes += entry.sealed_bytes());
        }
    }

    /// Call after adding every segment.
    pub(super) fn into_plan(self, ctx: &Context) -> Plan {
        let balance = Balance::new(self.0, ctx.rt.config.segment_bytes.saturating_mul(SLACK_SEGMENTS));
        Plan { balance, moves: BTreeMap::new() }
    }
}

/// The moves of one pass.
#[derive(Debug)]
pub(super) struct Plan {
    balance: Balance,
    pub(super) moves: BTreeMap<SegmentId, Move>,
}

impl Plan {
    /// Whether the plan is full or the nodes are balanced.
    pub(super) fn is_complete(&self) -> bool {
        self.balance.is_balanced() || self.moves.len() == MOVES_MAX
    }

    /// Plans a move of one of the segment's replicas, if that improves the balance.
    pub(super) fn offer(&mut self, ctx: &Context, segment: SegmentId, entry: &Segment) {
        let (set, rules) = (&entry.replicas, ctx.meta.segment_rules(segment.range.topic));
        let keeps_rules = |candidate: Move| rules.permits(set, candidate);
        // An active segment has zero sealed bytes, so it never moves.
        self.moves.extend(
            self.balance.offer(set, entry.sealed_bytes(), keeps_rules).map(|candidate| (segment, candidate)),
        );
    }
}
