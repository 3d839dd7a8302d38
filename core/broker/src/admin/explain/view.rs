//! The limits of the answering node's view, and conditions that outrank the state of any one subject.
//!
//! A node cannot tell dead peers from its own isolation. Without a quorum it therefore reports whom it
//! reaches, and promises nothing that needs a metadata commit.

use std::time::Duration;

use types::{NodeId, TopicId, TopicName, VnodeId, limits};
use wire::request::Subject;
use wire::response::Explanation;

use super::cause::{Cause, join_names};
use crate::metadata::{CLUSTER, group_name};
use crate::node::Node;

/// How long an address counts as foreign. The driver dials it again several times within this period.
const FOREIGN_REPORT_DURATION: Duration = Duration::from_secs(30);
const RESTORE_MAJORITY: &str = "restart or reconnect the missing nodes; if a majority is gone for good, see \
                                `malachi data recover`";

impl Node {
    /// Builds an explanation, with the cluster-wide facts that qualify it. `cluster status` prints them too.
    pub(super) fn conclude(&self, cause: Cause, mut facts: Vec<(&'static str, String)>) -> Explanation {
        let local = self.ctx.config.node;
        if self.is_view_stale() {
            let text = format!(
                "stale: {} reaches no quorum, so this report may be out of date",
                self.node_name(local)
            );
            facts.insert(0, ("view", text));
        }
        if self.full_nodes().next().is_some() {
            facts.push(("full", format!("no space on {}", self.node_names(self.full_nodes()))));
        }
        facts.extend(self.describe_foreign(local).map(|text| ("foreign_cluster", text)));
        facts.extend(self.clock_facts());
        let unloaded: Vec<String> = self.ctx.meta.unloaded_vnodes().map(group_name).collect();
        if !unloaded.is_empty() {
            let text = format!("{} serves no topics of {}", self.node_name(local), join_names(&unloaded));
            facts.push(("not_loaded", text));
        }
        facts.extend(self.describe_relayed().map(|text| ("relayed", text)));
        cause.into_explanation(local, facts)
    }

    /// Whether neither this node nor any connected peer hears from a leader of the cluster Raft group.
    pub(super) fn is_view_stale(&self) -> bool {
        let hears_leader = |node| self.health.heartbeat(node).is_some_and(|heartbeat| !heartbeat.leaderless);
        self.other_nodes().next().is_some()
            && !self.has_cluster_leader()
            && !self.other_nodes().any(|node| self.ctx.liveness.is_up(node) && hears_leader(node))
    }

    pub(super) fn other_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.ctx.meta.cluster().nodes().map(|(node, _)| node).filter(|node| *node != self.ctx.config.node)
    }

    pub(super) fn unreachable_nodes(&self) -> Vec<NodeId> {
        self.other_nodes().filter(|node| !self.ctx.liveness.is_up(*node)).collect()
    }

    /// Explains that this node is in a minority.
    pub(super) fn cut_off_cause(&self) -> Option<Cause> {
        let (total, missing) = (self.other_nodes().count() + 1, self.unreachable_nodes());
        if 2 * missing.len() < total || !self.is_view_stale() {
            return None;
        }
        let name = self.node_name(self.ctx.config.node);
        let text = format!(
            "{name} has no quorum: it reaches {} of {total} nodes, so either it is cut off or these are \
             down: {}",
            total - missing.len(),
            self.node_names(missing)
        );
        let next = format!(
            "ask another node, and if that has a quorum, check the network of {name}; otherwise {RESTORE_MAJORITY}"
        );
        Some(Cause::stalled("cut_off", text, next))
    }

    /// Explains why this node has no quorum of the cluster Raft group.
    pub(super) fn cluster_quorum_cause(&self) -> Option<Cause> {
        self.is_view_stale().then(|| {
            let cause = self.cut_off_cause().or_else(|| self.lost_majority_cause(CLUSTER));
            cause.unwrap_or_else(|| self.leaderless_cause(CLUSTER))
        })
    }

    /// Explains why the topic's vnode cannot commit, whatever leader this node remembers.
    pub(super) fn vnode_quorum_cause(&self, topic: TopicId) -> Option<Cause> {
        let cause = self.lost_majority_cause(self.ctx.meta.owner_of(topic)?)?;
        Some(self.cut_off_cause().unwrap_or(cause))
    }

    /// Explains a subject whose topic this node cannot look up, because its vnode is unavailable.
    pub(super) fn explain_unknown_topic(&self, subject: &Subject) -> Option<Explanation> {
        let (Subject::Range { topic, .. } | Subject::Group { topic, .. }) = subject else { return None };
        let (meta, name) = (&self.ctx.meta, TopicName::new(topic.as_deref()?).ok()?);
        let vnode = meta.vnode_for_name(&name);
        if meta.is_name_loaded(&name) && (!meta.lacks_quorum(vnode) || meta.topic_by_name(&name).is_some()) {
            return None;
        }
        let cause = self.cut_off_cause().or_else(|| self.lost_majority_cause(vnode));
        Some(self.conclude(cause.unwrap_or_else(|| self.leaderless_cause(vnode)), Vec::new()))
    }

    /// Explains a Raft group of which too few voters are usable to elect a leader.
    pub(super) fn lost_majority_cause(&self, group: VnodeId) -> Option<Cause> {
        let voters: Vec<NodeId> = match self.ctx.meta.group(group) {
            Some(replica) if replica.has_recent_leader() => return None,
            Some(replica) => replica.members().voters().map(|member| member.node).collect(),
            None => self.ctx.meta.placement(group),
        };
        let describe = |node: &NodeId| {
            let fault = self.fault_of(*node).or((!self.ctx.liveness.is_up(*node)).then_some("unreachable"))?;
            Some(format!("{} ({fault})", self.node_name(*node)))
        };
        let missing: Vec<String> = voters.iter().filter_map(describe).collect();
        if missing.is_empty() || 2 * missing.len() < voters.len() {
            return None;
        }
        let (name, total) = (group_name(group), voters.len());
        let text = format!("{name} has no quorum: of its {total} voters, it lacks {}", join_names(&missing));
        Some(Cause::stalled("no_metadata_leader", text, RESTORE_MAJORITY))
    }

    /// Explains a Raft group that may be able to elect a leader, or have one that this node cannot reach.
    pub(super) fn leaderless_cause(&self, group: VnodeId) -> Cause {
        let text =
            format!("{} knows no leader of {}", self.node_name(self.ctx.config.node), group_name(group));
        let next =
            "an election takes seconds; if this persists, compare `malachi cluster status` on each node";
        Cause::waiting("no_metadata_leader", text, next)
    }

    /// Explains a node that others reach, or did a moment ago, but this node does not.
    pub(super) fn link_down_cause(&self, node: NodeId) -> Cause {
        let (local, name) = (self.node_name(self.ctx.config.node), self.node_name(node));
        let text = format!("{local} has no connection to {name}, which is still reported alive");
        let next = format!("if this persists, check the network between the two, and ask {name} directly");
        Cause::waiting("link_down", text, next)
    }

    pub(crate) fn on_peer_relayed(&mut self, node: NodeId, is_relayed: bool) {
        self.explains.relayed.retain(|other| *other != node && self.ctx.liveness.is_up(*other));
        self.explains.relayed.extend(is_relayed.then_some(node));
    }

    pub(super) fn describe_relayed(&self) -> Option<String> {
        let relayed = self.explains.relayed.iter().copied().filter(|node| self.ctx.liveness.is_up(*node));
        let (local, names) = (self.node_name(self.ctx.config.node), self.node_names(relayed));
        (!names.is_empty()).then(|| format!("{local} reaches {names} only through a relay"))
    }

    pub(crate) fn on_foreign_cluster(&mut self, address: String) {
        let (now, foreign) = (self.ctx.now, &mut self.explains.foreign_until);
        foreign.retain(|_, until| now < *until);
        if foreign.len() < limits::NODES_MAX {
            foreign.insert(address, now.plus(FOREIGN_REPORT_DURATION));
        }
    }

    pub(super) fn foreign_cluster_cause(&self, node: NodeId) -> Option<Cause> {
        let next = "clusters cannot merge: correct MALACHI_SEED_NODES, or start the node at that address with \
                    the right data directories";
        Some(Cause::stalled("foreign_cluster", self.describe_foreign(node)?, next))
    }

    /// Names the peer's address if it leads to another cluster. For this node, names every such address.
    fn describe_foreign(&self, node: NodeId) -> Option<String> {
        let applies = |address: &str| {
            let mut owners =
                self.ctx.meta.cluster().nodes().filter(|(_, entry)| entry.peer.as_str() == address);
            let owner = owners.next().map(|(owner, _)| owner);
            (node == self.ctx.config.node || owner == Some(node))
                && owner.is_none_or(|owner| !self.ctx.liveness.is_up(owner))
        };
        let foreign = self.explains.foreign_until.iter();
        let foreign = foreign.filter(|(address, until)| self.ctx.now < **until && applies(address));
        let addresses: Vec<String> = foreign.map(|(address, _)| address.clone()).collect();
        (!addresses.is_empty()).then(|| format!("another cluster answers at {}", join_names(&addresses)))
    }
}
