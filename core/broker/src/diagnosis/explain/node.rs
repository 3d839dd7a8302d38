//! `explain node`: a node's health and the work that depends on it.

use metadata::cluster::NodeState;
use raft::Role;
use storage::store::{State as ReplicaState, Status};
use types::NodeId;
use wire::request::NodeChange;
use wire::response::Explanation;

use super::cause::{Cause, Facts, join_names};
use super::clock::clock_cause;
use super::faults::{full_raft_volume, local_disk_cause, sickness, volume_limit_cause};
use super::raft_group_names;
use super::view::View;
use crate::admin::census::usage::Tally;
use crate::admin::cluster::{node_usage, vnode_memberships};
use crate::context::Context;
use crate::control::{Registration, registration};
use crate::metadata::{group_name, nodes};
use crate::runtime::liveness::Health;
use crate::write::WriterState;
use crate::write::placement::eligible_nodes;

/// Failures that only the affected node can see.
#[derive(Clone, Debug, Default)]
struct LocalFailures {
    quarantined: usize,
    unreadable: usize,
    stopped_ranges: usize,
    raft: RaftReplicaIssues,
}

/// Local Raft replicas that are not healthy voters.
#[derive(Clone, Debug, Default)]
struct RaftReplicaIssues {
    /// Stopped until the next restart.
    stopped: usize,
    /// Groups whose local data is corrupt or missing. Their leaders replace these replicas.
    lost: Vec<String>,
    /// Groups in which this node is still a learner.
    learners: Vec<String>,
}

/// Explains `node` as seen from this node, or returns `None` if it is not in the cluster. The count of
/// replicas may lag: see [`with_usage`].
pub(super) fn explain_node(view: &View<'_>, node: NodeId) -> Option<Explanation> {
    let entry = view.ctx.meta.cluster().node(node)?;
    let local = view.ctx.rt.config.node;
    let health = view.ctx.rt.liveness.health(node);
    let mut facts: Facts = vec![("name", view.node_name(node))];
    let state = match entry.state {
        NodeState::Joining => "joining",
        NodeState::Active => "active",
        NodeState::Draining => "draining",
    };
    facts.push(("state", state.to_owned()));
    facts.push(("health", format!("{health:?}").to_lowercase()));
    let (replicas, _) =
        view.ctx.summaries.node_totals(&view.ctx.meta, |_| true).remove(&node).unwrap_or_default();
    facts.push(("replicas", replicas.to_string()));
    let vnodes = vnode_memberships(view.ctx).remove(&node).unwrap_or_default().len() as u64;
    facts.push(("vnodes", vnodes.to_string()));
    let is_eligible = eligible_nodes(view.ctx).contains(&node);
    facts.push((
        "accepts_new_segments",
        if is_eligible
            && !nodes::is_full(&view.ctx.rt, node)
            && view.health.fault_of(node).is_none()
            && !view.is_view_stale()
        {
            "yes"
        } else {
            "no"
        }
        .to_owned(),
    ));
    let failures = (node == local).then(|| local_failures(view, &mut facts));
    let remaining = (vnodes, replicas);
    let cause = cause_of_node(view, node, entry.state, health, remaining, is_eligible, failures);
    Some(view.conclude(cause, facts))
}

/// The driver recognizes the cause `dump`, and adds the settings and metrics. A silent peer is no error, because a client
/// would retry that, and leave this node.
pub(super) fn empty_dump(ctx: &Context, node: NodeId) -> Explanation {
    let local = ctx.rt.config.node;
    let cause = if node == local {
        Cause::progressing("dump", "the node's settings and metrics", "no action needed")
    } else {
        Cause::waiting("not_responding", "the node did not answer", "see `malachi explain node`")
    };
    cause.into_explanation(local, Vec::new())
}

/// Replaces what a report says about the node's segments with the result of a census.
pub(super) fn with_usage(ctx: &Context, node: NodeId, tally: &Tally, mut report: Explanation) -> Explanation {
    let hosted = node_usage(ctx, node, tally);
    let found = tally.found.usage;
    let replicas = hosted.segments - found.prepared;
    let not_counted = tally.failure.map(|reason| match tally.missing.is_empty() {
        true => format!("the counts may be too low ({})", reason.as_str()),
        false => format!("no member answered for {}", raft_group_names(tally.missing.iter().copied())),
    });
    let facts = [
        ("replicas", Some(replicas.to_string())),
        ("primary_segments", Some(found.primary.to_string())),
        // A zero would say that a forced removal is safe.
        ("segments_at_risk", (found.at_risk > 0 || not_counted.is_none()).then(|| found.at_risk.to_string())),
        ("not_counted", not_counted),
    ];
    let is_replaced = |name: &[u8]| facts.iter().any(|(new, _)| new.as_bytes() == name);
    let at = report.facts.iter().take_while(|(name, _)| !is_replaced(name)).count();
    report.facts.retain(|(name, _)| !is_replaced(name));
    report.facts.splice(at..at, facts.into_iter().filter_map(|(name, it)| Some((name.into(), it?.into()))));
    for (_, count) in report.facts.iter_mut().filter(|(name, _)| name == "vnodes") {
        *count = hosted.vnode_count.to_string().into();
    }
    let is_draining = ctx.meta.cluster().node(node).is_some_and(|row| row.state == NodeState::Draining);
    let obstacle =
        tally.found.demands.obstacle(ctx, node, NodeChange::Drain, &hosted).filter(|_| is_draining);
    if report.cause != "draining" && report.cause != "drained" {
        if let Some(obstacle) = obstacle {
            report.facts.push(("drain_blocked".into(), obstacle.text.into()));
        }
        return report;
    }
    let cause = match obstacle {
        Some(obstacle) => Cause::stalled("drain_blocked", obstacle.text, obstacle.next_step),
        None => draining_cause(hosted.vnode_count.into(), hosted.segments, tally.usage_failure().is_none()),
    };
    Explanation { facts: report.facts, ..cause.into_explanation(report.reported_by, Vec::new()) }
}

fn draining_cause(vnodes: u64, replicas: u64, is_complete: bool) -> Cause {
    if vnodes == 0 && replicas == 0 && is_complete {
        let next = "it is safe to remove the node from the cluster";
        return Cause::progressing("drained", "the node holds no vnodes or replicas", next);
    }
    Cause::waiting(
        "draining",
        format!("the node is draining: {vnodes} vnodes and {replicas} replicas remain"),
        "they move automatically; if the counts stop falling, check that enough other nodes can accept them",
    )
}

fn cause_of_node(
    view: &View<'_>,
    node: NodeId,
    state: NodeState,
    health: Health,
    (vnodes, replicas): (u64, u64),
    is_eligible: bool,
    failures: Option<LocalFailures>,
) -> Cause {
    if let Some(cause) = sickness(view, node) {
        return cause;
    }
    if node != view.ctx.rt.config.node {
        return cause_of_silent_peer(view, node, health, replicas);
    }
    if let Some(cause) = view.cluster_quorum_cause() {
        return cause;
    }
    if state == NodeState::Draining {
        return draining_cause(vnodes, replicas, true);
    }
    let disk_cause =
        failures.as_ref().and_then(|_| full_raft_volume(view).or_else(|| local_disk_cause(view)));
    let LocalFailures { quarantined, unreadable, stopped_ranges, raft } = failures.unwrap_or_default();
    if raft.stopped > 0 {
        let text = format!("the node's Raft log failed, which stopped {} Raft replicas", raft.stopped);
        return Cause::stalled(
            "raft_log_failed",
            text,
            "check the disk that holds the Raft directory, then restart the node",
        );
    }
    if view.ctx.raft.has_no_usable_vnode(&view.ctx.meta) {
        let mut text = "the node reaches a quorum of no vnode".to_owned();
        if !raft.lost.is_empty() {
            text += &format!(", and its Raft data is corrupt or missing for {}", join_names(&raft.lost));
        }
        let next = "start the members that `malachi cluster ring` lists; if most of them have lost their Raft data, \
                    see `malachi cluster recover`";
        return Cause::stalled("no_vnode", text, next);
    }
    if !raft.lost.is_empty() {
        let text = format!("the node's Raft data is corrupt or missing for {}", join_names(&raft.lost));
        let next = "each group's leader replaces the lost replica automatically, provided that the other \
             members have a quorum";
        return Cause::waiting("raft_replicas_lost", text, next);
    }
    if let Some(disk_cause) = disk_cause {
        return disk_cause;
    }
    if stopped_ranges > 0 {
        let text = format!(
            "{stopped_ranges} partitions cannot accept writes because the only replica of their active \
             segment failed on this node"
        );
        return Cause::stalled(
            "ranges_stopped",
            text,
            "run `malachi explain topic` on the affected topics to see the disk error",
        );
    }
    if quarantined + unreadable > 0 {
        let text =
            format!("{quarantined} replicas on this node are quarantined and {unreadable} are unreadable");
        return Cause::waiting(
            "replicas_failed",
            text,
            "check the node's disk; a replica is rebuilt only if other nodes have its records, which \
             `malachi segment verify TOPIC` shows",
        );
    }
    if let unavailable @ 1.. = view.maintenance.repair().unavailable() {
        let text =
            format!("{unavailable} segments could not be failed over, so their partitions accept no writes");
        let next = "the node keeps trying; `malachi explain topic TOPIC` shows what they wait for";
        return Cause::waiting("segments_unavailable", text, next);
    }
    if state == NodeState::Joining {
        return Cause::waiting(
            "joining",
            "the node is registered but has not finished joining",
            "start the node with a cluster member in MALACHI_SEED_NODES",
        );
    }
    if !raft.learners.is_empty() {
        let text = format!("the node is still a non-voting learner in {}", join_names(&raft.learners));
        let next = "it is promoted once it has caught up; `malachi cluster ring` shows its progress";
        return Cause::waiting("catching_up", text, next);
    }
    if let Some(cause) = view.foreign_cluster_cause(node).or_else(|| clock_cause(view)) {
        return cause;
    }
    if !is_eligible {
        let text = "replicas on this node recently failed or were slow, so new segments prefer other nodes \
             for one minute";
        return Cause::waiting(
            "avoided",
            text,
            "check the node's disk; it receives new segments again after that minute",
        );
    }
    if let Some(relayed) = view.describe_relayed() {
        return Cause::progressing("alive", relayed, "repair the direct link; service continues meanwhile");
    }
    let unreachable = view.unreachable_nodes();
    if unreachable.is_empty() {
        let healthy = || Cause::progressing("alive", "the node is healthy", "no action needed");
        return super::tier::tier_cause(view).or_else(|| volume_limit_cause(view)).unwrap_or_else(healthy);
    }
    let text = format!("the node works, but does not reach {}", view.node_names(unreachable));
    Cause::progressing("alive", text, "run `malachi explain node` on the nodes that it does not reach")
}

/// Explains a peer that did not answer for itself.
fn cause_of_silent_peer(view: &View<'_>, node: NodeId, health: Health, replicas: u64) -> Cause {
    if view.is_up(node) {
        let text = "the node is connected but did not report its state; it may be starting or frozen";
        return Cause::waiting(
            "not_responding",
            text,
            "retry; if this persists, check its `/ready` and its log",
        );
    }
    let remove = format!("if its disk is gone, run `malachi cluster remove {node} --force`");
    if registration(view.ctx) == (Registration::NameTaken { by: node }) {
        let text = "the answering node has this node's name but not its data, so the cluster refuses it";
        return Cause::stalled("not_a_member", text, remove);
    }
    if let Some(cause) = view.foreign_cluster_cause(node).or_else(|| view.cut_off_cause()) {
        return cause;
    }
    if let Some(cause) = view.bad_path_cause(node) {
        return cause;
    }
    let cause = match health {
        Health::Alive => view.link_down_cause(node),
        Health::Suspect => Cause::waiting(
            "suspect",
            "the node is not responding but has not been declared dead",
            "within seconds it will either respond or be declared dead",
        ),
        Health::Dead => cause_of_dead(view, node, replicas),
        Health::Unknown => Cause::stalled(
            "never_seen",
            format!("the node has not been seen since {} started", view.local_name()),
            "start the node, or check the network between the two nodes",
        ),
    };
    let Some(new) = view.ctx.rt.liveness.unregistered().next() else { return cause };
    cause.with_next_step(format!(
        "the unregistered node {new} may be waiting for this node's name; restart this node with its \
         data, or {remove}"
    ))
}

fn cause_of_dead(view: &View<'_>, node: NodeId, replicas: u64) -> Cause {
    let text = format!("the node has been declared dead and holds {replicas} replicas");
    let with_space = nodes::reachable_active_nodes(&view.ctx.rt, &view.ctx.meta)
        .filter(|node| !nodes::is_full(&view.ctx.rt, *node))
        .count();
    let next = if with_space < view.ctx.rt.config.settings().segment_replicas {
        "restart or replace the node; too few nodes with space remain to restore its replicas".to_owned()
    } else {
        format!(
            "restart the node if possible; after {}, its segments are re-replicated if they have \
             another replica and their vnode has a quorum",
            types::readable::duration(view.ctx.rt.config.replace_after)
        )
    };
    let since = view.dead_for(node);
    Cause::stalled("dead", text, next).since(since)
}

fn raft_replica_issues(view: &View<'_>) -> RaftReplicaIssues {
    let mut replicas = RaftReplicaIssues::default();
    for (group, state) in view.ctx.raft.local_groups() {
        let name = || group_name(group);
        match state {
            None => replicas.lost.push(name()),
            Some(Role::Stopped) => replicas.stopped += 1,
            Some(Role::Learner) => replicas.learners.push(name()),
            Some(Role::Follower | Role::Candidate | Role::Leader) => {}
        }
    }
    replicas
}

/// Collects local failures and appends the facts that only this node knows.
fn local_failures(view: &View<'_>, facts: &mut Facts) -> LocalFailures {
    let mut failures = LocalFailures::default();
    for (_, status) in view.ctx.replicas.store().replicas() {
        match status {
            Status::Present(extent) => match extent.state {
                ReplicaState::Quarantined(_) => failures.quarantined += 1,
                ReplicaState::Active | ReplicaState::Sealed | ReplicaState::Stopped(_) => {}
            },
            Status::Unreadable => failures.unreadable += 1,
            Status::Creating | Status::MetaPending | Status::Deleting => {}
        }
    }
    failures.raft = raft_replica_issues(view);
    facts.push(("raft_replicas_lost", failures.raft.lost.len().to_string()));
    facts.push(("raft_learners", failures.raft.learners.len().to_string()));
    let ranges = || view.writer.ranges().map(|(_, range)| range);
    failures.stopped_ranges = ranges().filter(|range| matches!(range.state, WriterState::Stopped)).count();
    facts.push(("open_segments", ranges().filter_map(|range| range.open()).count().to_string()));
    let waiting: usize = ranges().map(|range| range.waiting.len()).sum();
    facts.push(("queued_appends", waiting.to_string()));
    facts.push(("replicas_quarantined", failures.quarantined.to_string()));
    facts.push(("replicas_unreadable", failures.unreadable.to_string()));
    facts.push(("ranges_stopped", failures.stopped_ranges.to_string()));
    facts.push(("segments_unavailable", view.maintenance.repair().unavailable().to_string()));
    facts.push(("segments_under_replicated", view.maintenance.repair().under_replicated().to_string()));
    facts.push(("segments_repairing", view.maintenance.repair().repairing().to_string()));
    facts.extend(super::redundancy::facts(view.ctx));
    facts.extend(super::gaps::open_gap_facts(view));
    let names =
        [["log_disk_total_bytes", "log_disk_free_bytes"], ["raft_disk_total_bytes", "raft_disk_free_bytes"]];
    for ([total, free], space) in names.into_iter().zip(view.observations.space) {
        let Some(space) = space else { continue };
        facts.extend([(total, space.total_bytes.to_string()), (free, space.free_bytes.to_string())]);
    }
    // Also a fact, because a limiting volume often leads to a cause that outranks it, such as `slow_disk`.
    facts.extend(volume_limit_cause(view).map(|cause| ("volume_limit", cause.text().to_owned())));
    facts.push((super::SETTINGS_FACT, String::new()));
    facts.push(("vnodes_led", view.ctx.raft.led_groups().count().to_string()));
    let vnodes =
        view.ctx.meta.cluster().topology().into_iter().flat_map(|topology| topology.placements.keys());
    let lost = raft_group_names(vnodes.copied().filter(|vnode| view.lost_majority_cause(*vnode).is_some()));
    facts.extend((!lost.is_empty()).then(|| ("no_quorum", format!("no majority is reachable for {lost}"))));
    let mut faults = Vec::new();
    for (node, _) in view.ctx.meta.cluster().nodes().filter(|(node, _)| view.is_up(*node)) {
        faults.extend(view.health.fault_of(node).map(|fault| format!("{}: {fault}", view.node_name(node))));
    }
    facts.extend((!faults.is_empty()).then(|| ("disk_fault", join_names(&faults))));
    failures
}
