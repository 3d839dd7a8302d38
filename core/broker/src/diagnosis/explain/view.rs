//! The limits of the answering node's view, and conditions that outrank the state of any one subject.
//!
//! A node cannot tell dead peers from its own isolation. Without a quorum it therefore reports whom it
//! reaches, and promises nothing that needs a metadata commit.

use std::time::Duration;

use types::{NodeId, RangeId, Terms, TopicId, TopicName, VnodeId, readable};
use wire::request::Subject;
use wire::response::Explanation;

use super::cause::{Cause, Facts, join_names};
use super::clock::clock_facts;
use crate::admin::Deps;
use crate::context::Context;
use crate::groups::Groups;
use crate::health::Health;
use crate::maintenance::Maintenance;
use crate::metadata::{CLUSTER, group_name, nodes};
use crate::observations::Observations;
use crate::read::Reader;
use crate::write::Writer;

const REPAIR_PATH: &str =
    "check the nodes' load, then the MTU and packet loss between them; they reconnect by themselves";

/// Read-only access to everything that an explanation draws on.
pub(super) struct View<'a> {
    pub(super) ctx: &'a Context,
    pub(super) writer: &'a Writer,
    pub(super) reader: &'a Reader,
    pub(super) ledgers: &'a crate::kafka::ledgers::Ledgers,
    pub(super) health: &'a Health,
    pub(super) groups: &'a Groups,
    pub(super) maintenance: &'a Maintenance,
    pub(super) observations: &'a Observations,
}

impl<'a> View<'a> {
    pub(super) fn of(deps: &'a Deps<'_>) -> Self {
        let Deps { ctx, writer, reader, ledgers, health, groups, maintenance, observations, .. } = deps;
        Self { ctx, writer, reader, ledgers, health, groups, maintenance, observations }
    }
}

impl View<'_> {
    /// Builds an explanation, with the cluster-wide facts that qualify it. `cluster status` prints them too.
    pub(super) fn conclude(&self, cause: Cause, mut facts: Facts) -> Explanation {
        let local = self.ctx.rt.config.node;
        if self.is_view_stale() || self.ctx.have_permissions_expired() {
            facts.insert(0, ("logins", self.describe_logins()));
        }
        if self.is_view_stale() {
            let text = format!(
                "stale: {} reaches no quorum, so this report may be out of date",
                self.node_name(local)
            );
            facts.insert(0, ("view", text));
        }
        if nodes::full_nodes(&self.ctx.rt, &self.ctx.meta).next().is_some() {
            facts.push((
                "full",
                format!("no space on {}", self.node_names(nodes::full_nodes(&self.ctx.rt, &self.ctx.meta))),
            ));
        }
        facts.extend(self.describe_foreign(local).map(|text| ("foreign_cluster", text)));
        facts.extend(clock_facts(self));
        facts.extend(super::tier::tier_facts(self));
        let unloaded: Vec<String> = self.ctx.meta.unloaded_vnodes().map(group_name).collect();
        if !unloaded.is_empty() {
            let text = format!("{} serves no topics of {}", self.node_name(local), join_names(&unloaded));
            facts.push(("not_loaded", text));
        }
        facts.extend(self.describe_relayed().map(|text| ("relayed", text)));
        facts.extend(self.describe_bad_path(local).map(|text| ("bad_path", text)));
        let slow = self.node_names(self.ctx.rt.liveness.slow_nodes());
        facts.extend((!slow.is_empty()).then(|| ("slow_disk", format!("the disk of {slow} is slow"))));
        cause.into_explanation(local, facts)
    }

    fn describe_logins(&self) -> String {
        let name = self.node_name(self.ctx.rt.config.node);
        let age = readable::duration(self.ctx.barriers.cluster_metadata_age(self.ctx.rt.now));
        let max = readable::duration(self.ctx.rt.config.permissions_age_max);
        let sessions =
            if self.ctx.have_permissions_expired() { "get only descriptions" } else { "still work" };
        format!(
            "{name} confirmed users and grants {age} ago, and refuses new logins after {max}; \
             open sessions {sessions}"
        )
    }

    /// Whether neither this node nor any connected peer hears from a leader of the cluster Raft group.
    pub(super) fn is_view_stale(&self) -> bool {
        let hears_leader = |node| self.health.heartbeat(node).is_some_and(|heartbeat| !heartbeat.leaderless);
        self.other_nodes().next().is_some()
            && !self.ctx.raft.has_cluster_leader()
            && !self.other_nodes().any(|node| self.is_up(node) && hears_leader(node))
    }

    pub(super) fn other_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.ctx.meta.cluster().nodes().map(|(node, _)| node).filter(|node| *node != self.ctx.rt.config.node)
    }

    pub(super) fn unreachable_nodes(&self) -> Vec<NodeId> {
        self.other_nodes().filter(|node| !self.is_up(*node)).collect()
    }

    /// Explains that this node is in a minority.
    pub(super) fn cut_off_cause(&self) -> Option<Cause> {
        let total = self.other_nodes().count() + 1;
        let missing = self.unreachable_nodes();
        if 2 * missing.len() < total || !self.is_view_stale() {
            return None;
        }
        let name = self.local_name();
        let text = format!(
            "{name} has no quorum: it reaches {} of {total} nodes, so either it is cut off or these are \
             down: {}",
            total - missing.len(),
            self.node_names(missing)
        );
        let next = format!(
            "ask another node, and if that has a quorum, check the network of {name}; otherwise {}",
            self.restore_majority(&[])
        );
        // Those nodes run, so forcing the Raft groups would be the wrong advice.
        if let Some(paths) = self.describe_bad_path(self.ctx.rt.config.node) {
            return Some(Cause::stalled("cut_off", format!("{name} has no quorum: {paths}"), REPAIR_PATH));
        }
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
        let vnode = self.ctx.meta.owner_of(topic)?;
        // A non-member knows only the placement, which moves on from dead nodes even if the voters cannot.
        let has_failed_probe = !self.ctx.raft.hosts_group(vnode) && self.ctx.raft.lacks_quorum(vnode);
        let cause = self
            .lost_majority_cause(vnode)
            .or_else(|| has_failed_probe.then(|| self.leaderless_cause(vnode)))?;
        Some(self.cut_off_cause().unwrap_or(cause))
    }

    /// Explains why the topic's vnode has no quorum or no leader.
    pub(super) fn vnode_outage_cause(&self, topic: TopicId) -> Option<Cause> {
        self.vnode_quorum_cause(topic).or_else(|| Some(self.leaderless_cause(self.leaderless_vnode(topic)?)))
    }

    /// Explains a subject whose topic this node cannot look up, because its vnode is unavailable.
    pub(super) fn explain_unknown_topic(&self, subject: &Subject) -> Option<Explanation> {
        let (Subject::Range { topic, .. } | Subject::Group { topic, .. }) = subject else { return None };
        let meta = &self.ctx.meta;
        let name = TopicName::new(topic.as_deref()?).ok()?;
        let vnode = meta.vnode_for_name(&name);
        if meta.is_name_loaded(&name)
            && (!self.ctx.raft.lacks_quorum(vnode) || meta.topic_by_name(&name).is_some())
        {
            return None;
        }
        let cause = self.cut_off_cause().or_else(|| self.lost_majority_cause(vnode));
        Some(self.conclude(cause.unwrap_or_else(|| self.leaderless_cause(vnode)), Vec::new()))
    }

    /// Explains a Raft group of which too few voters are usable to elect a leader.
    pub(super) fn lost_majority_cause(&self, group: VnodeId) -> Option<Cause> {
        let voters: Vec<NodeId> = match self.ctx.raft.group(group) {
            Some(replica) if replica.has_recent_leader() => return None,
            Some(replica) => replica.members().voters().map(|member| member.node).collect(),
            None => self.ctx.meta.placement(group).to_vec(),
        };
        let describe = |node: &NodeId| {
            let fault = self.health.fault_of(*node).or((!self.is_up(*node)).then_some("unreachable"))?;
            Some(format!("{} ({fault})", self.node_name(*node)))
        };
        // These still vote, although they or this node have withdrawn.
        let voting_only = self.ctx.raft.voting_only_peers();
        let missing = voters.iter().filter(|node| !voting_only.contains(*node));
        let missing: Vec<String> = missing.filter_map(describe).collect();
        if missing.is_empty() || 2 * missing.len() < voters.len() {
            return None;
        }
        let name = group_name(group);
        let total = voters.len();
        let text = format!("{name} has no quorum: of its {total} voters, it lacks {}", join_names(&missing));
        Some(Cause::stalled("no_metadata_leader", text, self.restore_majority(&voters)))
    }

    /// The next step after a lost quorum. It names a survivor among the `voters`, or else this node.
    fn restore_majority(&self, voters: &[NodeId]) -> String {
        let works = |node: &NodeId| self.is_up(*node) && self.health.fault_of(*node).is_none();
        let survivor = self.node_name(voters.iter().copied().find(works).unwrap_or(self.ctx.rt.config.node));
        let lost: String = self
            .unreachable_nodes()
            .into_iter()
            .map(|node| types::text::quote(self.node_name(node)) + " ")
            .collect();
        format!(
            "restart or reconnect the missing nodes; if they are gone for good, run on the survivor {survivor}: \
             `malachi cluster recover {lost}--dry-run`"
        )
    }

    /// Explains a Raft group that may be able to elect a leader, or have one that this node cannot reach.
    pub(super) fn leaderless_cause(&self, group: VnodeId) -> Cause {
        let text = format!("{} knows no leader of {}", self.local_name(), group_name(group));
        let next = "an election takes seconds; if this persists, compare `malachi cluster status` on each node; \
                    if members are gone for good, see `malachi cluster recover --dry-run`";
        Cause::waiting("no_metadata_leader", text, next)
    }

    /// Explains a node that others reach, or did a moment ago, but this node does not.
    pub(super) fn link_down_cause(&self, node: NodeId) -> Cause {
        let local = self.local_name();
        let name = self.node_name(node);
        let text = format!("{local} has no connection to {name}, which is still reported alive");
        let next = format!("if this persists, check the network between the two, and ask {name} directly");
        Cause::waiting("link_down", text, next)
    }

    pub(super) fn bad_path_cause(&self, node: NodeId) -> Option<Cause> {
        Some(Cause::stalled("bad_path", self.describe_bad_path(node)?, REPAIR_PATH))
    }

    /// Describes the path to a peer if it fails its test. For this node, covers every such peer.
    fn describe_bad_path(&self, node: NodeId) -> Option<String> {
        let peers = self.observations.bad_paths(&self.ctx.rt);
        let names = self.node_names(peers.filter(|peer| [*peer, self.ctx.rt.config.node].contains(&node)));
        let local = self.local_name();
        (!names.is_empty()).then(|| {
            format!(
                "the link between {local} and {names} fails its test: a node is short of CPU or paused, or the \
                 network drops large packets or loses too many"
            )
        })
    }

    pub(super) fn describe_relayed(&self) -> Option<String> {
        let relayed = self.observations.relayed.iter().copied().filter(|node| self.is_up(*node));
        let local = self.local_name();
        let names = self.node_names(relayed);
        (!names.is_empty()).then(|| format!("{local} reaches {names} only through a relay"))
    }

    pub(super) fn foreign_cluster_cause(&self, node: NodeId) -> Option<Cause> {
        let next = "clusters cannot merge: correct MALACHI_SEED_NODES, or start the node at that address \
                    with the right data directories";
        Some(Cause::stalled("foreign_cluster", self.describe_foreign(node)?, next))
    }

    /// Names the peer's address if it leads to another cluster. For this node, names every such address.
    fn describe_foreign(&self, node: NodeId) -> Option<String> {
        let applies = |address: &str| {
            let mut owners =
                self.ctx.meta.cluster().nodes().filter(|(_, entry)| entry.peer.as_str() == address);
            let owner = owners.next().map(|(owner, _)| owner);
            (node == self.ctx.rt.config.node || owner == Some(node))
                && owner.is_none_or(|owner| !self.is_up(owner))
        };
        let foreign = self.observations.foreign_until.iter();
        let foreign = foreign.filter(|(address, until)| self.ctx.rt.now < **until && applies(address));
        let addresses: Vec<String> = foreign.map(|(address, _)| address.clone()).collect();
        (!addresses.is_empty()).then(|| format!("another cluster answers at {}", join_names(&addresses)))
    }

    /// The node's name, or its id if it has none.
    pub(super) fn node_name(&self, node: NodeId) -> String {
        let name = self.ctx.meta.cluster().node(node).map(|node| node.name.as_str());
        name.filter(|name| !name.is_empty()).map_or_else(|| node.to_string(), str::to_owned)
    }

    /// A comma-separated list of node names.
    pub(super) fn node_names(&self, nodes: impl IntoIterator<Item = NodeId>) -> String {
        let names: Vec<String> = nodes.into_iter().map(|node| self.node_name(node)).collect();
        names.join(", ")
    }

    pub(super) fn terms(&self, topic: TopicId) -> Terms {
        self.ctx.meta.terms(topic)
    }

    /// Such as `partition 3`.
    pub(super) fn range_name(&self, id: RangeId) -> String {
        format!("{} {}", self.terms(id.topic).range, id.seq.0)
    }

    pub(super) fn active_primary(&self, id: RangeId) -> Option<NodeId> {
        self.ctx.meta.state_for(id.topic).active_segment(id)?.1.replicas.first().copied()
    }

    pub(super) fn topic_leader(&self, topic: TopicId) -> Option<NodeId> {
        self.ctx.meta.owner_of(topic).and_then(|vnode| self.ctx.raft.leader(vnode))
    }

    /// The topic's vnode, if its local replica has no leader. A node without a replica may simply not know
    /// it.
    pub(super) fn leaderless_vnode(&self, topic: TopicId) -> Option<VnodeId> {
        let meta = &self.ctx.meta;
        meta.owner_of(topic)
            .filter(|vnode| self.ctx.raft.group(*vnode).is_some() && self.ctx.raft.leader(*vnode).is_none())
    }

    pub(super) fn is_up(&self, node: NodeId) -> bool {
        self.ctx.rt.liveness.is_up(node)
    }

    pub(super) fn local_name(&self) -> String {
        self.node_name(self.ctx.rt.config.node)
    }

    pub(super) fn dead_for(&self, node: NodeId) -> Option<Duration> {
        self.ctx.rt.liveness.dead_since(node).map(|since| self.ctx.rt.now.since(since))
    }
}
