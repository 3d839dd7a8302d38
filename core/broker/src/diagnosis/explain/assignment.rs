//! Explains a partition's explicit assignment, and what its reassignment waits for.

use metadata::vnode::{Assignment, Segment};
use types::{NodeId, RangeId};

use super::cause::{Cause, Facts};
use super::view::View;
use crate::maintenance::repair::throttle::Transfer;
use crate::metadata::{assignments, nodes, placement_rules};
use crate::replica::Source;

/// Adds the assignment to `facts`, and returns the state of a reassignment.
pub(super) fn explain_assignment(view: &View<'_>, id: RangeId, facts: &mut Facts) -> Option<Cause> {
    let meta = &view.ctx.meta;
    let state = meta.state_for(id.topic);
    let assignment = state.assignment(id)?;
    let target = view.node_names(assignment.replicas.iter().copied());
    facts.push((
        "assignment",
        format!("{target}; the elected leader is {}", view.node_name(assignment.leader)),
    ));
    if !state.is_reassigning(id) {
        return None;
    }
    let factor = placement_rules::replication_factor(meta, id);
    let target_factor = assignments::target_factor(meta, id);
    if factor > target_factor {
        let text =
            format!("stays {factor} until every segment is on {target}, and then falls to {target_factor}");
        facts.push(("factor", text));
    }
    let has_moved = |segment: &Segment| {
        if factor > target_factor { assignment.is_covered_by(segment) } else { assignment.is_met_by(segment) }
    };
    let unmoved = || state.segments_of(id).map(|(_, segment)| segment).filter(|segment| !has_moved(segment));
    let bytes = unmoved().fold(0, |sum: u64, segment| sum.saturating_add(segment.sealed_bytes()));
    let progress = match unmoved().count() {
        0 => "every segment has moved, and its replicas are being checked".to_owned(),
        count => format!(
            "{count} of {} segment(s) have yet to move, with {bytes} sealed bytes",
            state.range_totals(id).0
        ),
    };
    facts.push(("reassignment", progress.clone()));
    if let Some(awaited) = awaited(view, id, assignment) {
        let next = "restore or add nodes, or change the target with `kafka-reassign-partitions`";
        return Some(Cause::stalled(
            "reassignment_blocked",
            format!("the reassignment waits for {awaited}"),
            next,
        ));
    }
    let from = Source::Node(assignment.leader);
    let mut throttles =
        assignment.replicas.iter().flat_map(|to| Transfer { range: id, from, to: *to }.throttles(meta));
    if let Some(throttle) = throttles.next() {
        let rate = throttle.rate(meta).unwrap_or_default();
        facts.push(("throttle", format!("{}={rate} on {}", throttle.setting, view.node_name(throttle.node))));
    }
    let next = "keep the old nodes until it ends; `malachi segment ls` shows the state of each replica";
    Some(Cause::progressing("reassigning", format!("the partition is moving to {target}: {progress}"), next))
}

fn awaited(view: &View<'_>, id: RangeId, assignment: &Assignment) -> Option<String> {
    let meta = &view.ctx.meta;
    let is_unable = |node: &NodeId| {
        !view.is_up(*node)
            || nodes::is_full(&view.ctx.rt, *node)
            || !placement_rules::active_nodes(meta).any(|other| other == *node)
    };
    let unable: Vec<NodeId> = assignment.replicas.iter().copied().filter(is_unable).collect();
    if !unable.is_empty() {
        return Some(format!("{} (unreachable, full or leaving)", view.node_names(unable)));
    }
    if assignments::in_force(meta, id).is_none() {
        return Some("nodes that meet the topic's placement rules".to_owned());
    }
    if assignment.replicas.len() < assignments::target_factor(meta, id) {
        return Some("another node, because its target has fewer than the replication factor".to_owned());
    }
    let mut local =
        meta.state_for(id.topic).segments_of(id).filter(|(_, segment)| segment.has_local_records());
    let (stranded, segment) =
        local.find(|(_, segment)| !segment.replicas.iter().any(|node| view.is_up(*node)))?;
    Some(format!(
        "a replica of segment {}, on {}",
        stranded.seq.0,
        view.node_names(segment.replicas.iter().copied())
    ))
}
