//! Automatic assignments as Kafka's requests see them: their description, and preferred elections.

use bytes::Bytes;
use metadata::machine::Version;
use metadata::vnode::{AutoAssignment, AutoChange, Chain, Vnode};
use types::collections::SortedSet;
use types::{Codec, NodeId, RangeId, SegmentId, TopicName, VnodeId};

use super::reassignments::{Unsettled, check_preferred};
use crate::admin::census::Question;
use crate::admin::text;
use crate::api::kafka::assignments::Obstacle;
use crate::api::kafka::automatic::{Automatic, Copies};
use crate::context::Context;
use crate::metadata::{Catalog, assignments};
use crate::runtime::scan::{Scan, Visit};

pub(super) fn describe(state: &Vnode, range: RangeId) -> Option<Box<Automatic>> {
    let assignment = state.auto_assignment(range)?;
    let is_moving =
        state.active_segment(range).is_some_and(|(segment, _)| segment.seq < assignment.moves_below);
    Some(Box::new(Automatic { replicas: assignment.replicas.clone(), leader: assignment.leader, is_moving }))
}

/// Covers the ranges that a split or merge has replaced too, because consumers still read them. Each segment should
/// have `wanted` replicas.
pub(super) fn copies(state: &Vnode, chain: Chain<'_>, wanted: usize) -> Copies {
    let mut copies = Copies::default();
    if state.version() < Version::RELEASE_0_6 {
        return copies;
    }
    let ancestors = chain.links().map(|link| link.range).filter(|range| *range != chain.leaf());
    for range in ancestors.chain([chain.leaf()]) {
        let Some(holders) = state.holders(range) else { continue };
        add_missing(&mut copies.holders, holders.nodes());
        add_missing(&mut copies.lagging, state.lagging_nodes(range));
        copies.is_short |= holders.has_fewer_replicas_than(wanted);
    }
    copies
}

fn add_missing(list: &mut Vec<NodeId>, nodes: impl Iterator<Item = NodeId>) {
    for node in nodes {
        if !list.contains(&node) {
            list.push(node);
        }
    }
}

/// The node that leads the range, or is about to, if it is up.
pub(super) fn leader(state: &Vnode, range: RangeId, assignment: &AutoAssignment) -> NodeId {
    let staying = state.active_segment(range).filter(|(segment, _)| segment.seq >= assignment.moves_below);
    staying.and_then(|(_, row)| row.replicas.first().copied()).unwrap_or(assignment.leader)
}

/// The change is needed even if the preferred leader is the stored one, to move an open segment off a stand-in.
pub(super) fn elect(ctx: &Context, range: RangeId, current: &AutoAssignment) -> Result<AutoChange, Obstacle> {
    let preferred = current.preferred_leader();
    check_preferred(ctx, preferred, leader(ctx.meta.state_for(range.topic), range, current))?;
    Ok(AutoChange {
        expected: Some(current.clone()),
        replicas: current.replicas.clone(),
        leader: preferred,
        is_urgent: true,
    })
}

/// Whether the elections in these ranges took effect. The command skips a range whose assignment has changed meanwhile.
pub(crate) fn are_elected(meta: &Catalog, ranges: &[RangeId]) -> bool {
    ranges.iter().all(|range| {
        let state = meta.state_for(range.topic);
        let assignment = state.auto_assignment(*range);
        assignment
            .is_some_and(|assignment| leader(state, *range, assignment) == assignment.preferred_leader())
    })
}

/// The topics in which an election may have something to do: those of [`Unsettled`], and those with an automatic
/// assignment whose preferred leader does not lead.
#[derive(Debug, Codec)]
pub(crate) struct Electable {}

#[derive(Debug, Default)]
pub(crate) struct Search {
    stage: Stage,
    ranges: Scan<RangeId>,
    segments: Scan<SegmentId>,
    topics: Scan<TopicName>,
}

#[derive(Clone, Copy, Debug, Default)]
enum Stage {
    #[default]
    Manual,
    StoredStandIns,
    OpenSegments,
    /// Nothing is stored when a quiet range loses its leader, so this stage visits every range.
    AbsentLeaders,
}

impl Question for Electable {
    const KIND: u8 = 84;
    type Answer = SortedSet<Bytes>;
    type Progress = Search;

    fn step(
        &self,
        ctx: &Context,
        vnode: VnodeId,
        search: &mut Self::Progress,
        budget: &mut usize,
        found: &mut Self::Answer,
    ) -> bool {
        let state = ctx.meta.vnode_state(vnode);
        loop {
            let (is_finished, next) = match search.stage {
                Stage::Manual => {
                    (Unsettled {}.step(ctx, vnode, &mut search.ranges, budget, found), Stage::StoredStandIns)
                }
                Stage::StoredStandIns => {
                    (search.find_stored_stand_ins(state, budget, found), Stage::OpenSegments)
                }
                Stage::OpenSegments => {
                    (search.find_open_segments(state, budget, found), Stage::AbsentLeaders)
                }
                Stage::AbsentLeaders => return search.find_absent_leaders(ctx, state, budget, found),
            };
            if !is_finished {
                return false;
            }
            search.stage = next;
        }
    }
}

/// Each of these returns whether its scan has finished.
impl Search {
    fn find_stored_stand_ins(
        &mut self,
        state: &Vnode,
        budget: &mut usize,
        found: &mut SortedSet<Bytes>,
    ) -> bool {
        let displaced = |after| state.displaced_after(after);
        self.ranges.step(budget, displaced, |range, _| {
            found.extend(topic_name(state, range));
            Visit::Cost(1)
        })
    }

    fn find_open_segments(
        &mut self,
        state: &Vnode,
        budget: &mut usize,
        found: &mut SortedSet<Bytes>,
    ) -> bool {
        let open = |after| state.active_segments_after(after);
        self.segments.step(budget, open, |segment, row| {
            let preferred = state.auto_assignment(segment.range).map(AutoAssignment::preferred_leader);
            if preferred.is_some_and(|preferred| row.replicas.first() != Some(&preferred)) {
                found.extend(topic_name(state, segment.range));
            }
            Visit::Cost(1)
        })
    }

    fn find_absent_leaders(
        &mut self,
        ctx: &Context,
        state: &Vnode,
        budget: &mut usize,
        found: &mut SortedSet<Bytes>,
    ) -> bool {
        let preferred =
            state.assigned_counts().filter(|(_, counts)| counts.leaders > 0).map(|(node, _)| node);
        let absent: Vec<NodeId> =
            preferred.filter(|node| !assignments::can_lead(&ctx.rt, &ctx.meta, *node)).collect();
        if absent.is_empty() {
            return true;
        }
        let topics = |last: Option<TopicName>| {
            let rows = state.topics_from(last.as_ref().map_or("", TopicName::as_str));
            rows.map(|(id, row)| (row.name.clone(), id)).filter(move |(name, _)| Some(name) != last.as_ref())
        };
        self.topics.step(budget, topics, |_, topic| {
            let mut cost = 1;
            for (range, assignment) in state.auto_assignments_of(topic) {
                if absent.contains(&assignment.preferred_leader()) {
                    found.extend(topic_name(state, range));
                    break;
                }
                cost += 1;
            }
            Visit::Cost(cost)
        })
    }
}

/// `None` for a topic that clients do not see.
fn topic_name(state: &Vnode, range: RangeId) -> Option<Bytes> {
    state.resolve(range.topic).ok().map(|topic| text(topic.name.as_str()))
}
