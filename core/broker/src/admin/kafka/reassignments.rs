//! Starts, cancels and lists reassignments, and elects preferred leaders. Repair does the rest.

use bytes::Bytes;
use metadata::vnode::{Assignment, AssignmentChange, Chain, Command, Vnode};
use types::collections::{SortedMap, SortedSet};
use types::settings::REPLICAS_MAX;
use types::{Codec, NodeId, RangeId, TopicName, VnodeId};
use wire::Reason;

use super::automatic;
use crate::admin::census::Question;
use crate::admin::{Outcome, propose, ready, text};
use crate::api::event::RequestId;
use crate::api::kafka::admin::Reply;
use crate::api::kafka::assignments::{Assigned, Change, Obstacle};
use crate::context::Context;
use crate::metadata::redundancy::Redundancy;
use crate::metadata::{Catalog, assignments, placement_rules};
use crate::runtime::scan::{Scan, Visit};
use crate::runtime::tags::Proposal;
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
    let mut elections = SortedMap::new();
    let mut obstacles = SortedMap::new();
    for (number, change) in asked {
        let Some(range) = ctx.meta.state_for(topic).chain(topic, number).map(Chain::leaf) else {
            obstacles.insert(number, Obstacle::NoSuchPartition);
            continue;
        };
        if let (Change::ElectPreferred, Some(current)) = (&change, assignments::automatic(&ctx.meta, range)) {
            match automatic::elect(ctx, range, current) {
                Ok(election) => _ = elections.insert(range.seq, election),
                Err(obstacle) => _ = obstacles.insert(number, obstacle),
            }
            continue;
        }
        let decision = match change {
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
    let elected: Vec<RangeId> = elections.keys().map(|seq| RangeId { topic, seq: *seq }).collect();
    let mut commands = Vec::new();
    if !elections.is_empty() {
        commands.push(Command::AssignAutomatically { topic, changes: elections });
    }
    if !changes.is_empty() {
        commands.push(Command::Assign { topic, changes });
    }
    // The reply waits for the last command, and then looks at what the elections have done.
    let Some(last) = commands.pop() else { return ready(Reply::Obstacles(obstacles)) };
    for command in commands {
        ctx.propose(&command, Proposal::Ignore);
    }
    propose(ctx, id, &last, TopicChange::Assign { obstacles, elected })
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
            Assignment { factor, ..starting_point(meta, range, reported).ok_or(Obstacle::Invalid)? }
        }
    };
    let factor = target.len() as u8;
    Ok(current.reassigned(target, factor))
}

/// What a partition without a manual assignment has now, and so what a cancellation returns to.
fn starting_point(meta: &Catalog, range: RangeId, reported: Vec<NodeId>) -> Option<Assignment> {
    let Some(current) = assignments::automatic(meta, range) else { return Assignment::new(reported) };
    let mut replicas = current.replicas.clone();
    replicas.retain(|node| meta.cluster().node(*node).is_some());
    let mut start = Assignment::new(replicas).or_else(|| Assignment::new(reported))?;
    let leader = automatic::leader(meta.state_for(range.topic), range, current);
    if start.replicas.contains(&leader) {
        start.leader = leader;
    }
    Some(start)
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
    check_preferred(ctx, preferred, current.leader)?;
    Ok(Assignment { leader: preferred, ..current.clone() })
}

/// Refuses an election that is not needed, or cannot succeed.
pub(super) fn check_preferred(ctx: &Context, preferred: NodeId, leader: NodeId) -> Result<(), Obstacle> {
    let is_up = ctx.rt.liveness.is_up(preferred);
    if is_up && leader == preferred {
        return Err(Obstacle::ElectionNotNeeded);
    }
    // A node that has just returned is in the ISR before the failure detector has confirmed it.
    let is_active = placement_rules::active_nodes(&ctx.meta).any(|node| node == preferred);
    if !is_up || !is_active || ctx.rt.liveness.is_slow(preferred) {
        return Err(Obstacle::PreferredUnavailable);
    }
    Ok(())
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

/// The topics with a reassignment, or with a manual assignment whose leader is not the preferred one.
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
