//! The questions about what depends on one node.

use metadata::cluster::NodeState;
use metadata::vnode::{LossState, Segment, Vnode};
use types::collections::SortedMap;
use types::{Codec, NodeId, RangeId, SegmentId, TopicId, TopicName, VnodeId, quorum};
use wire::Reason;

use super::topics::{Summarize, topics_after};
use super::{Answers, Merge, Question};
use crate::admin::drain;
use crate::context::Context;
use crate::metadata::summaries::Summary;
use crate::runtime::scan::{Scan, Visit};
use crate::write::placement::placement_needs;

/// What an assignment that names the node takes from a step's budget, because its topic's rules are computed.
const ASSIGNMENT_COST: usize = 8;

/// What the vnodes have said of a node.
pub(crate) type Tally = Answers<Hosted>;

impl Tally {
    /// Why the answer may omit something that depends on the node.
    pub(crate) fn usage_failure(&self) -> Option<Reason> {
        self.failure.or(self.found.demands.unconfirmed.first().map(|_| Reason::Unavailable))
    }
}

#[derive(Debug, Codec)]
pub(crate) struct HostedBy {
    pub(crate) node: NodeId,
}

#[derive(Debug, Default, Codec)]
pub(crate) struct Hosted {
    pub(in crate::admin) summaries: SortedMap<VnodeId, Summary>,
    pub(crate) usage: Usage,
    pub(crate) demands: Box<drain::Demands>,
}

/// Counts of the segments that depend on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Codec)]
pub(crate) struct Usage {
    pub(crate) at_risk: u64,
    pub(crate) replicas: u64,
    /// Replicas that are yet to come: those of prepared segments and, for a draining node, automatic assignments.
    pub(crate) prepared: u64,
    pub(crate) primary: u64,
}

#[derive(Debug, Default)]
pub(crate) struct HostedScan {
    topics: Scan<TopicName>,
    has_scanned_topics: bool,
    assignments: Scan<RangeId>,
    has_scanned_assignments: bool,
    segments: Scan<SegmentId>,
}

impl Question for HostedBy {
    const KIND: u8 = 3;
    const NEEDS_MEMBERS: bool = true;
    type Answer = Hosted;
    type Progress = HostedScan;

    fn step(
        &self,
        ctx: &Context,
        vnode: VnodeId,
        progress: &mut Self::Progress,
        budget: &mut usize,
        found: &mut Self::Answer,
    ) -> bool {
        let state = ctx.meta.vnode_state(vnode);
        let node = self.node;
        found.summaries.entry(vnode).or_insert_with(|| state.into());
        if !progress.has_scanned_topics {
            found.demands.add_vnode(ctx, node, vnode);
            let rows = |last| topics_after(state, "", last);
            progress.has_scanned_topics = progress.topics.step(budget, rows, |_, (_, topic)| {
                found.demands.add_topic(&ctx.meta, topic);
                Visit::Cost(1)
            });
        }
        if !progress.has_scanned_assignments {
            progress.has_scanned_assignments =
                count_assignments(ctx, state, node, &mut progress.assignments, budget, found);
        }
        let segments = |last| state.segments_after(last);
        progress.has_scanned_topics
            && progress.has_scanned_assignments
            && progress.segments.step(budget, segments, |id, segment| {
                if segment.replicas.contains(&node) {
                    found.demands.add_segment(ctx, node, id.range, segment);
                }
                found.usage.merge(usage(ctx, state, node, id.range, segment));
                Visit::Cost(1)
            })
    }

    fn remember(ctx: &mut Context, found: &mut Self::Answer) {
        Summarize::remember(ctx, &mut found.summaries);
    }
}

/// Counts the automatic assignments that have yet to leave a draining `node`. Returns whether it has seen all.
fn count_assignments(
    ctx: &Context,
    state: &Vnode,
    node: NodeId,
    scan: &mut Scan<RangeId>,
    budget: &mut usize,
    found: &mut Hosted,
) -> bool {
    let is_draining = ctx.meta.cluster().node(node).is_some_and(|row| row.state == NodeState::Draining);
    if !is_draining || !state.assigned_counts().any(|(assigned, _)| assigned == node) {
        return true;
    }
    scan.step(
        budget,
        |last| state.auto_assignments_after(last),
        |range, row| {
            if !row.replicas.contains(&node) {
                return Visit::Cost(1);
            }
            if found.demands.add_assignment(ctx, node, range, &row.replicas) {
                found.usage.prepared += 1;
            }
            Visit::Cost(ASSIGNMENT_COST)
        },
    )
}

/// Counts the segments that need `node` to keep running, as `at_risk`.
#[derive(Debug, Codec)]
pub(crate) struct NeedsRunning {
    pub(crate) node: NodeId,
}

impl Question for NeedsRunning {
    const KIND: u8 = 4;
    type Answer = Usage;
    type Progress = Scan<SegmentId>;

    fn step(
        &self,
        ctx: &Context,
        vnode: VnodeId,
        progress: &mut Self::Progress,
        budget: &mut usize,
        found: &mut Self::Answer,
    ) -> bool {
        let state = ctx.meta.vnode_state(vnode);
        let nodes = ctx.meta.cluster().nodes().count();
        let segments = |last| state.segments_after(last);
        progress.step(budget, segments, |id, segment| {
            found.at_risk += u64::from(needs(ctx, self.node, id.range.topic, segment));
            Visit::Cost(if segment.is_active() { nodes } else { 1 })
        })
    }
}

impl Merge for Hosted {
    fn merge(&mut self, other: Self) {
        self.summaries.extend(other.summaries);
        self.usage.merge(other.usage);
        self.demands.merge(*other.demands);
    }

    fn merge_round(&mut self, earlier: Self) {
        self.usage.merge_round(earlier.usage);
        self.demands.merge(*earlier.demands);
    }
}

impl Merge for Usage {
    fn merge(&mut self, other: Self) {
        self.at_risk = self.at_risk.saturating_add(other.at_risk);
        self.replicas = self.replicas.saturating_add(other.replicas);
        self.prepared = self.prepared.saturating_add(other.prepared);
        self.primary = self.primary.saturating_add(other.primary);
    }

    fn merge_round(&mut self, earlier: Self) {
        *self = earlier.max(*self);
    }
}

/// A segment is at risk if its other reachable replicas are too few to be sure to have every acknowledged
/// record.
fn usage(ctx: &Context, state: &Vnode, node: NodeId, range: RangeId, segment: &Segment) -> Usage {
    let remains = |other: &&NodeId| {
        **other != node && ctx.rt.liveness.is_up(**other) && !ctx.meta.cluster().is_node_removed(**other)
    };
    let set = &segment.replicas;
    let is_active = segment.is_active();
    let needed = if is_active { quorum::seal_count(set.len()) } else { 1 };
    let is_prepared = is_active && state.prepared_segment(range).is_some_and(|(_, set)| set.contains(&node));
    // Removing a silent witness accepts the loss that it might have disproved, which only a forced removal may do.
    let is_awaited = |gap: std::ops::Range<types::Offset>| {
        !ctx.rt.liveness.is_up(node)
            && state.doubt_at(range, gap.start).is_some_and(|doubt| doubt.witnesses.contains(&node))
            && state.state_of_gaps(ctx.meta.cluster(), range, gap) == LossState::Suspected
    };
    let is_witness = segment.lost() > 0
        && crate::read::stops_at_losses(&ctx.meta)
        && segment.end().is_some_and(|end| is_awaited(end..end.plus(segment.lost())));
    Usage {
        at_risk: (set.contains(&node) && set.iter().filter(remains).count() < needed).into(),
        replicas: set.contains(&node).into(),
        prepared: (is_prepared || is_witness).into(),
        primary: (is_active && set.first() == Some(&node)).into(),
    }
}

/// Whether the other live replicas need not include one with every acknowledged record, or an active
/// segment's successor could not be placed. Repair may not have completed all replicas of a sealed segment.
fn needs(ctx: &Context, node: NodeId, topic: TopicId, segment: &Segment) -> bool {
    let remains = |other: &&NodeId| **other != node && ctx.rt.liveness.is_usable(**other);
    let set = &segment.replicas;
    set.contains(&node) && set.iter().filter(remains).count() < quorum::seal_count(set.len())
        || segment.is_active() && placement_needs(ctx, topic, node)
}
