//! Decides whether a range is under-replicated, for both the list of topics and `malachi cluster health`.
//!
//! The evidence is that of Kafka's ISR (see `maintenance::repair::isr`), so it needs machine version 6. Unlike the
//! findings of repair, it is in the metadata: a new leader has it at once, and no pass has to reach a segment first.
//!
//! `malachi cluster wait` waits until no range is under-replicated, so the rule wants no replica that repair would never
//! add.

use metadata::machine::Version;
use metadata::vnode::{RangeReplica, Segment, Vnode};
use types::{NodeId, RangeId};

use crate::context::Context;
use crate::metadata::{Catalog, assignments, placement_rules};

/// Whether the vnode records lags, which one of release 0.5 does not.
pub(super) fn is_known(meta: &Catalog, state: &Vnode) -> bool {
    meta.cluster().version() >= Version::RELEASE_0_6 && state.version() >= Version::RELEASE_0_6
}

/// A removed node may still be connected, but its replicas no longer count.
pub(super) fn is_down(ctx: &Context, node: NodeId) -> bool {
    !ctx.rt.liveness.is_up(node) || ctx.meta.cluster().is_node_removed(node)
}

/// The replicas of one range, as this node sees them.
pub(super) struct Redundancy<'a> {
    ctx: &'a Context,
    state: &'a Vnode,
    range: RangeId,
    /// The replicas that each segment should have.
    pub(super) wanted: usize,
}

impl<'a> Redundancy<'a> {
    pub(super) fn of(ctx: &'a Context, state: &'a Vnode, range: RangeId) -> Self {
        Self { ctx, state, range, wanted: replicas_wanted(&ctx.meta, range) }
    }

    /// Whether a segment, open or sealed, lists too few nodes, or one that is down or may lack records. Visits no segment.
    pub(super) fn is_under_replicated(&self) -> bool {
        self.state.holders(self.range).is_some_and(|holders| {
            holders.has_fewer_replicas_than(self.wanted)
                || holders.nodes().any(|node| is_down(self.ctx, node))
                || self.state.lagging_nodes(self.range).next().is_some()
        })
    }

    /// Counts the segments that make the range [under-replicated](Self::is_under_replicated). Both counts are zero
    /// only if it is not.
    pub(super) fn count_segments(&self) -> SegmentCounts {
        let mut counts = SegmentCounts::default();
        if !self.is_under_replicated() {
            return counts;
        }
        let segments = self.state.segments_of(self.range).map(|(_, segment)| segment);
        for segment in segments.filter(|segment| segment.has_local_records()) {
            if segment.replicas.iter().all(|node| self.ctx.meta.cluster().is_node_removed(*node)) {
                counts.lost += 1;
            } else if self.is_incomplete(segment) {
                counts.incomplete += 1;
            }
        }
        // A lag can outlast its segment for a moment, and keeps the ISR short until it is cleared.
        if counts.lost == 0 {
            counts.incomplete = counts.incomplete.max(1);
        }
        counts
    }

    fn is_incomplete(&self, segment: &Segment) -> bool {
        let lacks_records = |node: NodeId| {
            let lag = self.state.lag(RangeReplica { range: self.range, node });
            lag.is_some_and(|lag| segment.end().is_none_or(|end| lag.from < end))
        };
        segment.replicas.len() < self.wanted
            || segment.replicas.iter().any(|node| is_down(self.ctx, *node) || lacks_records(*node))
    }
}

/// Segments that lack a replica.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SegmentCounts {
    /// They get it back by a repair, or when a node returns.
    pub(super) incomplete: usize,
    /// All their nodes were removed by force.
    pub(super) lost: usize,
}

/// The replication factor, capped at the number of nodes that can get a replica of the range.
///
/// A draining node counts only while the range [cannot do without it](assignments::needed_draining_nodes).
fn replicas_wanted(meta: &Catalog, range: RangeId) -> usize {
    let has_hard_rule = meta.config(range.topic).require.value.is_some();
    let rules = has_hard_rule.then(|| placement_rules::segment_rules(meta, range.topic));
    let is_allowed = |node: &NodeId| rules.as_ref().is_none_or(|rules| rules.allows(*node));
    let factor = placement_rules::replication_factor(meta, range);
    let active = placement_rules::active_nodes(meta).filter(is_allowed).take(factor).count();
    if active == factor {
        return factor;
    }
    let unfilled = assignments::width_min(meta, range).saturating_sub(active);
    let draining = assignments::needed_draining_nodes(meta, range).into_iter().filter(is_allowed);
    active + draining.take(unfilled).count()
}
