//! Placement by hash: every node computes a range's nodes by itself, and a range returns to that primary.
//!
//! It serves the ranges that have no assignment: those that the balancer has not reached yet, and all of them below
//! `Version::RELEASE_0_6`. It also orders the stand-ins of a manual assignment. During a rolling upgrade, nodes of two
//! releases must agree on all of this, so nothing here may change.

use metadata::cluster::NodeState;
use placement::rank::{Item, rank, ring_from, round_robin};
use placement::rules::Rules;
use types::{NodeId, RangeId, SegmentId};

use super::{ReturnRule, choose_replicas, eligible_nodes, primary_candidates, range_item};
use crate::context::Context;
use crate::metadata::assignments;

/// A range's segments draw their followers from this many more nodes than they need. Every node with a
/// replica keeps the topic's metadata, so drawing from all nodes would give them every long-lived topic.
const SPARE_FOLLOWERS: usize = 1;

/// Limit per placement check. Each move pauses a range, and its new primary must recover the producer state.
const MOVES_MAX: usize = 4;

/// The node that should open the range's next segment.
pub(super) fn primary(ctx: &Context, id: RangeId) -> NodeId {
    let candidates = primary_candidates(ctx, id.topic);
    if ctx.meta.stored(id.topic).is_some_and(metadata::vnode::Topic::is_fixed) {
        // Nodes that are down keep their turns, so that an outage moves no other range.
        let active = ctx.meta.cluster().nodes().filter(|(_, node)| node.state == NodeState::Active);
        let active: Vec<_> = active.map(|(node, _)| node).collect();
        if let Some(node) = round_robin(id, &active).filter(|node| candidates.contains(node)) {
            return node;
        }
    }
    rank(range_item(id), &candidates).first().copied().unwrap_or(ctx.rt.config.node)
}

/// How a range returns to its [`primary`]. `None` if returns are off.
pub(in crate::write) fn return_rule(ctx: &Context, width: usize, eligible: usize) -> Option<ReturnRule> {
    Some(ReturnRule {
        delay: assignments::rebalance_delay(&ctx.rt, &ctx.meta)?,
        moves_max: MOVES_MAX,
        // With one replica, a move would make the range depend on two nodes.
        keeps_replicas: (2..=eligible).contains(&width),
    })
}

/// The nodes that could follow this one in `segment`, the preferred ones first.
pub(super) fn followers(ctx: &Context, segment: SegmentId, rules: &Rules, factor: usize) -> Vec<NodeId> {
    let mut nodes = rank_followers(ctx, segment.range, rules);
    nodes.retain(|node| *node != ctx.rt.config.node);
    let pool = nodes.len().min(factor.saturating_sub(1) + SPARE_FOLLOWERS);
    let rotated = rank(Item::Segment(segment), &nodes[..pool]);
    nodes[..pool].copy_from_slice(&rotated);
    nodes
}

/// The eligible nodes, in the order in which this primary prefers them for the range.
fn rank_followers(ctx: &Context, range: RangeId, rules: &Rules) -> Vec<NodeId> {
    let mut nodes = eligible_nodes(ctx);
    nodes.retain(|node| rules.allows(*node));
    if let Some(domains) = &rules.domains
        && rules.penalties.is_empty()
        && ctx.meta.stored(range.topic).is_some_and(metadata::vnode::Topic::is_fixed)
        && let Some(ring) = ring_from(ctx.rt.config.node, range, &nodes, domains)
    {
        return ring;
    }
    rank(range_item(range), &nodes)
}

/// Whether a new segment would use more zones than this one, which may have opened while a zone was away. A quiet
/// range would otherwise keep its majority in one zone for as long as its segment stays open.
pub(super) fn can_span_more_zones(ctx: &Context, segment: SegmentId, replicas: &[NodeId]) -> bool {
    let config = ctx.meta.config(segment.range.topic);
    let Some(key) = config.spread_by.value.as_deref() else { return false };
    let zone_of = |node: &NodeId| ctx.meta.cluster().node(*node)?.attributes.get(key);
    let zone_count =
        |set: &[NodeId]| set.iter().map(zone_of).collect::<types::collections::SortedSet<_>>().len();
    if zone_count(replicas) == replicas.len() {
        return false;
    }
    let is_settled = |node: &NodeId| replicas.contains(node) || ctx.rt.liveness.is_steady(*node, ctx.rt.now);
    choose_replicas(ctx, segment).is_some_and(|set| {
        set.len() >= replicas.len() && zone_count(&set) > zone_count(replicas) && set.iter().all(is_settled)
    })
}
