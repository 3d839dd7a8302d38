//! Starts, cancels and lists reassignments, and elects preferred leaders. Repair does the rest.

use bytes::Bytes;
use metadata::vnode::{Assignment, AssignmentChange, Command, Vnode};
use types::collections::{SortedMap, SortedSet};
use types::settings::REPLICAS_MAX;
use types::{Codec, NodeId, RangeId, RangeSeq, TopicName, VnodeId};
use wire::Reason;

use crate::admin::census::Question;
use crate::admin::{Outcome, propose, ready, text};
use crate::api::event::RequestId;
use crate::api::kafka::admin::Reply;
use crate::api::kafka::assignments::{Assigned, Change, Obstacle};
use crate::context::Context;
use crate::metadata::redundancy::Redundancy;
use crate::metadata::{Catalog, assignments, placement_rules};
use crate::runtime::scan::{Scan, Visit};
use crate::runtime::tags::admin::TopicChange;

pub(super) fn place(
    ctx: &mut Context,
    id: RequestId,
    name: &TopicName,
    asked: SortedMap<u32, Change>,
) -> Outcome {
    let found = ctx.meta.topic_by_name(name).filter(|(_, row)| !row.life.is_deleted());
    let (topic, row) = found.ok_or(Reason::NoSuchTopic)?;
    let mut changes = SortedMap::new();
    let mut obstacles = SortedMap::new();
    for (number, change) in asked {
        let range = RangeId { topic, seq: RangeSeq(number.into()) };
        let decision = match change {
            _ if number as usize >= row.partition_count() => Err(Obstacle::NoSuchPartition),
            Change::Reassign { .. } if !row.is_fixed() => Err(Obstacle::Elastic),
            Change::Reassign { target, reported } => reassign(&ctx.meta, range, target, reported),
            Change::Cancel => cancel(&ctx.meta, range),
            Change::ElectPreferred => elect(ctx, range),
        };
        match decision {
            Ok(new) => {
                let expected = assignments::of(&ctx.meta, range).cloned();
                changes.insert(range.seq, AssignmentChange { expected, new });
            }
            Err(obstacle) => {
                obstacles.insert(number, obstacle);
            }
        }
    }
    if changes.is_empty() {
        return ready(Reply::Obstacles(obstacles));
    }
    propose(ctx, id, &Command::Assign { topic, changes }, TopicChange::Assign(obstacles))
}

fn reassign(
    meta: &Catalog,
    range: RangeId,
    target: Vec<NodeId>,
    reported: Vec<NodeId>,
) -> Result<Assignment, Obstacle> {
    assignments::check(meta, &meta.config(range.topic), std::slice::from_ref(&target))
        .map_err(|_| Obstacle::Invalid)?;
    let state = meta.state_for(range.topic);
    let current = match state.assignment(range) {
        Some(current) if state.is_reassigning(range) => current.clone(),
        Some(current) => Assignment { reassignment: None, ..current.clone() },
        None => {
            // A cancellation must not shrink the segments that are wider than a lowered default.
            let widest = state.segments_of(range).map(|(_, segment)| segment.replicas.len()).max();
            let factor = Redundancy::of(meta, range, widest.unwrap_or(0)).wanted.clamp(1, REPLICAS_MAX) as u8;
            Assignment { factor, ..Assignment::new(reported).ok_or(Obstacle::Invalid)? }
        }
    };
    let factor = target.len() as u8;
    Ok(current.reassigned(target, factor))
}

fn cancel(meta: &Catalog, range: RangeId) -> Result<Assignment, Obstacle> {
    let state = meta.state_for(range.topic);
    let current = state.assignment(range).filter(|_| state.is_reassigning(range));
    current.and_then(Assignment::cancelled).ok_or(Obstacle::NoReassignment)
}

fn elect(ctx: &Context, range: RangeId) -> Result<Assignment, Obstacle> {
    // Without an assignment, Metadata lists the leader first.
    let current = assignments::of(&ctx.meta, range).ok_or(Obstacle::ElectionNotNeeded)?;
    let preferred = current.preferred_leader();
    let is_up = ctx.rt.liveness.is_up(preferred);
    if is_up && current.leader == preferred {
        return Err(Obstacle::ElectionNotNeeded);
    }
    // A node that has just returned is in the ISR before the failure detector has confirmed it.
    let is_active = placement_rules::active_nodes(&ctx.meta).any(|node| node == preferred);
    if !is_up || !is_active || ctx.rt.liveness.is_slow(preferred) {
        return Err(Obstacle::PreferredUnavailable);
    }
    Ok(Assignment { leader: preferred, ..current.clone() })
}

pub(super) fn describe(state: &Vnode, range: RangeId) -> Option<Box<Assigned>> {
    let assignment = state.assignment(range)?;
    let is_reassigning = state.is_reassigning(range);
    let lags = |node: &NodeId| {
        let mut segments = state.segments_of(range).rev();
        segments.any(|(_, segment)| segment.has_local_records() && !segment.replicas.contains(node))
    };
    Some(Box::new(Assigned {
        replicas: assignment.replicas.clone(),
        leader: assignment.leader,
        is_reassigning,
        adding: assignment.adding().collect(),
        removing: assignment.removing().filter(|_| is_reassigning).collect(),
        lagging: assignment.adding().filter(lags).collect(),
    }))
}

pub(super) fn placement(meta: &Catalog, name: &TopicName) -> Outcome {
    let (id, row) = meta.topic_by_name(name).ok_or(Reason::NoSuchTopic)?;
    ready(Reply::Placement(super::describe(meta, meta.state_for(id), id, row).ok_or(Reason::NoSuchTopic)?))
}

/// The topics with a reassignment, or with a leader other than the preferred one.
#[derive(Debug, Codec)]
pub(crate) struct Unsettled {}

impl Question for Unsettled {
    const KIND: u8 = 43;
    type Answer = SortedSet<Bytes>;
    type Progress = Scan<RangeId>;

    fn step(
        &self,
        ctx: &Context,
        vnode: VnodeId,
        progress: &mut Self::Progress,
        budget: &mut usize,
        found: &mut Self::Answer,
    ) -> bool {
        let state = ctx.meta.vnode_state(vnode);
        let rows = |after| state.assignments_after(after);
        progress.step(budget, rows, |range, assignment| {
            let is_settled = assignment.reassignment.is_none()
                && assignment.leader == assignment.preferred_leader()
                && ctx.rt.liveness.is_up(assignment.leader);
            if !is_settled && let Ok(topic) = state.resolve(range.topic) {
                found.insert(text(topic.name.as_str()));
            }
            Visit::Cost(1)
        })
    }
}
