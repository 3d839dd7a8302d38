//! `explain node`: a node's health and the work that depends on it.

use metadata::cluster::NodeState;
use metadata::vnode::Vnode;
use raft::Role;
use storage::store::{State as ReplicaState, Status};
use types::NodeId;
use wire::response::Explanation;

use super::cause::Cause;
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

/// Maximum number of groups listed by name. The rest are counted.
const NAMED_MAX: usize = 8;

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
        let usage = self.node_usage(node);
        facts.push(("vnodes", usage.vnode_count.to_string()));
        let is_eligible = self.ctx.eligible_nodes().contains(&node);
        facts.push(("accepts_new_segments", if is_eligible { "yes" } else { "no" }.to_owned()));
        let failures = (node == local).then(|| self.local_failures(&mut facts));
        let remaining = (u64::from(usage.vnode_count), replicas);
        let cause = self.cause_of_node(node, entry.state, health, remaining, is_eligible, failures);
        Some(cause.into_explanation(local, facts))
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
        let dead = self.ctx.liveness.dead_since(node).map(|since| self.ctx.now.since(since));
        match health {
            Health::Dead => {
                let text = format!("the node has been declared dead and holds {replicas} replicas");
                let after = self.ctx.config.replace_after.as_secs();
                let next = format!(
                    "restart the node if possible; its active segments fail over automatically, and its \
                     data is re-replicated after {after} s"
                );
                return Cause::stalled("dead", text, next).since(dead);
            }
            Health::Suspect => {
                let text = "the node is not responding but has not been declared dead";
                return Cause::waiting(
                    "suspect",
                    text,
                    "within seconds it will either respond or be declared dead",
                );
            }
            Health::Unknown => {
                let text = format!(
                    "the node has not been seen since {} started",
                    self.node_name(self.ctx.config.node)
                );
                return Cause::stalled(
                    "never_seen",
                    text,
                    "start the node, or check the network between the two nodes",
                );
            }
            Health::Alive => {}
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
                "check the node's disk; the replicas are rebuilt automatically from intact ones",
            );
        }
        if state == NodeState::Joining {
            return Cause::waiting(
                "joining",
                "the node is registered but has not finished joining",
                "start the node with a cluster member in MALACHI_LOG_NODES",
            );
        }
        if !raft.learners.is_empty() {
            let text = format!("the node is still a non-voting learner in {}", join_names(&raft.learners));
            let next = "it is promoted once it has caught up; `malachi ring` shows its progress";
            return Cause::waiting("catching_up", text, next);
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
        Cause::progressing("alive", "the node is healthy", "no action needed")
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
        facts.push(("vnodes_led", self.ctx.meta.led_groups().count().to_string()));
        failures
    }
}

fn join_names(groups: &[String]) -> String {
    let more = groups.len().saturating_sub(NAMED_MAX);
    let names = groups[..groups.len() - more].join(", ");
    if more == 0 { names } else { format!("{names} and {more} more") }
}
