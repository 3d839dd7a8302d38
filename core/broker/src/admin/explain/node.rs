//! `explain node`: a node's health and the work that depends on it.

use metadata::cluster::NodeState;
use metadata::vnode::Vnode;
use raft::Role;
use storage::store::{State as ReplicaState, Status};
use types::NodeId;
use wire::response::Explanation;

use super::cause::{Cause, join_names};
use crate::Registration;
use crate::metadata::group_name;
use crate::node::Node;
use crate::runtime::liveness::Health;
use crate::write::range_writer::WriterState;

type Facts = Vec<(&'static str, String)>;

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

impl Node {
    /// Explains `node` as seen from this node, or returns `None` if it is not in the cluster. Linear in the
    /// total number of segments.
    pub(super) fn explain_node(&self, node: NodeId) -> Option<Explanation> {
        let entry = self.ctx.meta.cluster().node(node)?;
        let local = self.ctx.config.node;
        let health = self.ctx.liveness.health(node);
        let mut facts: Facts = vec![("name", self.node_name(node))];
        let state = match entry.state {
            NodeState::Joining => "joining",
            NodeState::Active => "active",
            NodeState::Draining => "draining",
        };
        facts.push(("state", state.to_owned()));
        facts.push(("health", format!("{health:?}").to_lowercase()));
        let segments = self.ctx.meta.vnodes().flat_map(Vnode::segments);
        let (mut replicas, mut primary) = (0_u64, 0_u64);
        for (_, segment) in segments.filter(|(_, segment)| segment.replicas.contains(&node)) {
            replicas += 1;
            primary += u64::from(segment.is_active() && segment.replicas.first() == Some(&node));
        }
        facts.push(("replicas", replicas.to_string()));
        facts.push(("primary_segments", primary.to_string()));
        facts.push(("segments_at_risk", self.segments_at_risk(node).to_string()));
        let usage = self.node_usage(node);
        facts.push(("vnodes", usage.vnode_count.to_string()));
        let is_eligible = self.ctx.eligible_nodes().contains(&node);
        facts.push((
            "accepts_new_segments",
            if is_eligible && !self.is_full(node) && self.fault_of(node).is_none() && !self.is_view_stale() {
                "yes"
            } else {
                "no"
            }
            .to_owned(),
        ));
        let failures = (node == local).then(|| self.local_failures(&mut facts));
        let remaining = (u64::from(usage.vnode_count), replicas);
        let cause = self.cause_of_node(node, entry.state, health, remaining, is_eligible, failures);
        Some(self.conclude(cause, facts))
    }

    fn cause_of_node(
        &self,
        node: NodeId,
        state: NodeState,
        health: Health,
        (vnodes, replicas): (u64, u64),
        is_eligible: bool,
        failures: Option<LocalFailures>,
    ) -> Cause {
        if let Some(cause) = self.sickness(node) {
            return cause;
        }
        if node != self.ctx.config.node {
            return self.cause_of_silent_peer(node, health, replicas);
        }
        if let Some(cause) = self.cluster_quorum_cause() {
            return cause;
        }
        if state == NodeState::Draining {
            if vnodes == 0 && replicas == 0 {
                return Cause::progressing(
                    "drained",
                    "the node holds no vnodes or replicas",
                    "it is safe to remove the node from the cluster",
                );
            }
            let text = format!("the node is draining: {vnodes} vnodes and {replicas} replicas remain");
            return Cause::waiting(
                "draining",
                text,
                "they move automatically; if the counts stop falling, check that enough other nodes can \
                 accept them",
            );
        }
        let disk_cause = failures.as_ref().and_then(|_| self.local_disk_cause());
        let LocalFailures { quarantined, unreadable, stopped_ranges, raft } = failures.unwrap_or_default();
        if raft.stopped > 0 {
            let text = format!("the node's Raft log failed, which stopped {} Raft replicas", raft.stopped);
            return Cause::stalled(
                "raft_log_failed",
                text,
                "check the disk that holds the Raft directory, then restart the node",
            );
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
                "{stopped_ranges} ranges cannot accept writes because the only replica of their active \
                 segment failed on this node"
            );
            return Cause::stalled(
                "ranges_stopped",
                text,
                "run `malachi explain range` on the affected ranges to see the disk error",
            );
        }
        if quarantined + unreadable > 0 {
            let text = format!(
                "{quarantined} replicas on this node are quarantined and {unreadable} are unreadable"
            );
            return Cause::waiting(
                "replicas_failed",
                text,
                "check the node's disk; a replica is rebuilt only if other nodes have its records, which \
                 `malachi segment verify TOPIC` shows",
            );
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
            let next = "it is promoted once it has caught up; `malachi ring` shows its progress";
            return Cause::waiting("catching_up", text, next);
        }
        if let Some(cause) = self.foreign_cluster_cause(node).or_else(|| self.clock_cause()) {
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
        if let Some(relayed) = self.describe_relayed() {
            return Cause::progressing(
                "alive",
                relayed,
                "repair the direct link; service continues meanwhile",
            );
        }
        let unreachable = self.unreachable_nodes();
        if unreachable.is_empty() {
            return Cause::progressing("alive", "the node is healthy", "no action needed");
        }
        let text = format!("the node works, but does not reach {}", self.node_names(unreachable));
        Cause::progressing("alive", text, "run `malachi explain node` on the nodes that it does not reach")
    }

    /// Explains a peer that did not answer for itself.
    fn cause_of_silent_peer(&self, node: NodeId, health: Health, replicas: u64) -> Cause {
        if self.ctx.liveness.is_up(node) {
            let text = "the node is connected but did not report its state; it may be starting or frozen";
            return Cause::waiting(
                "not_responding",
                text,
                "retry; if this persists, check its `/ready` and its log",
            );
        }
        let remove = format!("if its disk is gone, run `malachi cluster remove {node} --force`");
        if self.registration() == (Registration::NameTaken { by: node }) {
            let text = "the answering node has this node's name but not its data, so the cluster refuses it";
            return Cause::stalled("not_a_member", text, remove);
        }
        if let Some(cause) = self.foreign_cluster_cause(node).or_else(|| self.cut_off_cause()) {
            return cause;
        }
        let cause = match health {
            Health::Alive => self.link_down_cause(node),
            Health::Suspect => Cause::waiting(
                "suspect",
                "the node is not responding but has not been declared dead",
                "within seconds it will either respond or be declared dead",
            ),
            Health::Dead => self.cause_of_dead(node, replicas),
            Health::Unknown => Cause::stalled(
                "never_seen",
                format!("the node has not been seen since {} started", self.node_name(self.ctx.config.node)),
                "start the node, or check the network between the two nodes",
            ),
        };
        let Some(new) = self.ctx.liveness.unregistered().next() else { return cause };
        cause.with_next_step(format!(
            "the unregistered node {new} may be waiting for this node's name; restart this node with its \
             data, or {remove}"
        ))
    }

    fn cause_of_dead(&self, node: NodeId, replicas: u64) -> Cause {
        let text = format!("the node has been declared dead and holds {replicas} replicas");
        let with_space = self.reachable_active_nodes().filter(|node| !self.is_full(*node)).count();
        let next = if with_space < self.ctx.config.segment_replicas {
            "restart or replace the node; too few nodes with space remain to restore its replicas".to_owned()
        } else {
            format!(
                "restart the node if possible; after {} s, its segments are re-replicated if they have \
                 another replica and their vnode has a quorum",
                self.ctx.config.replace_after.as_secs()
            )
        };
        let since = self.ctx.liveness.dead_since(node).map(|since| self.ctx.now.since(since));
        Cause::stalled("dead", text, next).since(since)
    }

    fn raft_replica_issues(&self) -> RaftReplicaIssues {
        let mut replicas = RaftReplicaIssues::default();
        for (group, state) in self.ctx.meta.local_groups() {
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

    /// The current problem with the local data volume, if any.
    pub(super) fn local_disk_cause(&self) -> Option<Cause> {
        self.ctx.disk_health.cause(self.ctx.now, &self.node_name(self.ctx.config.node))
    }

    /// Collects local failures and appends the facts that only this node knows.
    fn local_failures(&self, facts: &mut Facts) -> LocalFailures {
        let mut failures = LocalFailures::default();
        for (_, status) in self.ctx.store().replicas() {
            match status {
                Status::Present(extent) => match extent.state {
                    ReplicaState::Quarantined(_) => failures.quarantined += 1,
                    ReplicaState::Active | ReplicaState::Sealed | ReplicaState::Stopped(_) => {}
                },
                Status::Unreadable => failures.unreadable += 1,
                Status::Creating | Status::MetaPending | Status::Deleting => {}
            }
        }
        let stopped =
            |range: &&crate::write::range_writer::RangeWriter| matches!(range.state, WriterState::Stopped);
        failures.raft = self.raft_replica_issues();
        facts.push(("raft_replicas_lost", failures.raft.lost.len().to_string()));
        facts.push(("raft_learners", failures.raft.learners.len().to_string()));
        failures.stopped_ranges = self.ranges.values().filter(stopped).count();
        let open =
            |range: &&crate::write::range_writer::RangeWriter| matches!(range.state, WriterState::Open(_));
        facts.push(("open_segments", self.ranges.values().filter(open).count().to_string()));
        let waiting: usize = self.ranges.values().map(|range| range.waiting.len()).sum();
        facts.push(("queued_appends", waiting.to_string()));
        facts.push(("replicas_quarantined", failures.quarantined.to_string()));
        facts.push(("replicas_unreadable", failures.unreadable.to_string()));
        facts.push(("ranges_stopped", failures.stopped_ranges.to_string()));
        facts.push(("segments_unavailable", self.repair.unavailable().to_string()));
        facts.push(("segments_under_replicated", self.repair.under_replicated().to_string()));
        facts.push(("segments_repairing", self.repair.repairing().to_string()));
        let names = [
            ["log_disk_total_bytes", "log_disk_free_bytes"],
            ["raft_disk_total_bytes", "raft_disk_free_bytes"],
        ];
        for ([total, free], space) in names.into_iter().zip(self.explains.space) {
            let Some(space) = space else { continue };
            facts.extend([(total, space.total_bytes.to_string()), (free, space.free_bytes.to_string())]);
        }
        facts.push(("vnodes_led", self.ctx.meta.led_groups().count().to_string()));
        let vnodes =
            self.ctx.meta.cluster().topology().into_iter().flat_map(|topology| topology.placements.keys());
        let lost = Self::raft_group_names(
            vnodes.copied().filter(|vnode| self.lost_majority_cause(*vnode).is_some()),
        );
        facts.extend(
            (!lost.is_empty()).then(|| ("no_quorum", format!("no majority is reachable for {lost}"))),
        );
        let mut faults = Vec::new();
        for (node, _) in self.ctx.meta.cluster().nodes().filter(|(node, _)| self.ctx.liveness.is_up(*node)) {
            faults.extend(self.fault_of(node).map(|fault| format!("{}: {fault}", self.node_name(node))));
        }
        facts.extend((!faults.is_empty()).then(|| ("disk_fault", join_names(&faults))));
        failures
    }
}
