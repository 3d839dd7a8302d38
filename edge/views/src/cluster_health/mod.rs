//! The rule of `malachi cluster health` and `malachi cluster wait`: every node is ready, every Raft voter is in sync,
//! every segment has its replicas, and every loss of records is accepted.
//!
//! - What is not known counts as a problem. A node is up only if it has just answered for itself, because the failure
//!   detector needs seconds to notice a crash or a pause.
//! - What no wait can change is a warning, such as a cluster that is too small to lose a node.
//! - The moves of a balancing cluster are neither, because they add a replica before they remove one.
//! - The texts say "metadata" for the Raft groups, because a restart needs no knowledge of vnodes.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use serde::Serialize;
use types::NodeId;
use wire::response::{
    ClusterNode, ClusterStatus, Explanation, NodeHealth, NodeState, RaftMemberState, RingPage, Verdict,
};

use crate::cluster::NodeNames;
use crate::explain::facts;
use crate::lossy;
use crate::raft_health::{GroupHealth, all_groups};

/// The fact of a node's own explanation that holds [`READY`], or why `/ready` fails. Release 0.5 does not send it.
pub const READY_FACT: &str = "ready";
/// The value of [`READY_FACT`] for a node that serves clients.
pub const READY: &str = "yes";

/// The fact that names a topic with a loss that no operator has accepted.
pub(crate) const LOSS_FACT: &str = "lost_records";
pub(crate) const LOSS_FIX: &str = "restore a replica or run `malachi topic accept-loss TOPIC`";
/// Like [`LOSS_FACT`], until the upgrade to release 0.7 is finalized.
pub(crate) const OLDER_LOSS_FACT: &str = "older_lost_records";
pub(crate) const OLDER_LOSS_EFFECT: &str = "Kafka consumers will stop there once the upgrade is finalized";

/// The facts that a node sends only while it has a fault that another node's absence would make worse.
const FAULT_FACTS: [&str; 4] = ["view", "no_quorum", "not_loaded", "relayed"];
const METADATA_FAULT: &str = "some of its metadata is incomplete or out of reach";
/// The fewest voters of which a majority outlasts one node.
const VOTERS_MIN: usize = 3;

/// What the cluster has answered at one time.
#[derive(Debug)]
pub struct Observation {
    pub status: ClusterStatus,
    /// The explanation of each of `status.nodes`, in their order.
    pub explanations: Vec<Explanation>,
    /// Read after the explanations.
    pub ring: RingPage,
}

/// Whether a cluster is healthy, and if not, why.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Health {
    /// Empty if the cluster is healthy.
    pub problems: Vec<Problem>,
    /// What deserves attention, but is no reason to wait.
    pub warnings: Vec<String>,
}

/// One reason why a cluster is not healthy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Problem {
    pub cause: Cause,
    pub detail: String,
}

/// The kind of a [`Problem`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// The cluster could not be asked, or its answer is incomplete.
    Unknown,
    /// A node did not answer for itself.
    NodeDown,
    /// A node runs, but is starting, stopping or has a fault.
    NodeNotReady,
    /// A Raft group lacks a leader or an in-sync voter.
    RaftDegraded,
    /// Segments accept no writes.
    SegmentsUnavailable,
    /// Segments lack a complete replica.
    UnderReplicated,
    /// Records are lost or may be, and no operator has accepted that.
    RecordsLost,
    /// Nothing is known to be wrong, but the cluster has changed since the previous observation.
    Changing,
}

impl Health {
    /// A result with a single problem.
    pub fn with_problem(cause: Cause, detail: impl Into<String>) -> Self {
        let mut health = Self::default();
        health.add(cause, detail);
        health
    }

    pub fn is_healthy(&self) -> bool {
        self.problems.is_empty()
    }

    pub fn add(&mut self, cause: Cause, detail: impl Into<String>) {
        self.problems.push(Problem { cause, detail: detail.into() });
    }

    /// Adds a problem unless `segments` is 0.
    pub fn add_under_replicated(&mut self, segments: u64) {
        if segments > 0 {
            self.add(Cause::UnderReplicated, format!("{segments} segment(s) are under-replicated"));
        }
    }
}

impl Observation {
    /// Applies the rule. If [`needs_inspection`](Self::needs_inspection), a healthy result says nothing of the segments.
    pub fn judge(&self) -> Health {
        let mut health = Health::default();
        if self.status.vnodes == 0 || self.nodes().all(|(node, _)| node.node != self.status.responder) {
            health.add(Cause::Unknown, "the node that answers has not joined a cluster yet");
            return health;
        }
        self.judge_nodes(&mut health);
        self.judge_raft_groups(&mut health);
        self.judge_segments(&mut health);
        self.judge_losses(&mut health);
        health
    }

    /// Whether the caller must ask the replicas itself. Until the cluster is finalized at release 0.6, its metadata does
    /// not say which of them are behind.
    pub fn needs_inspection(&self) -> bool {
        self.answers().all(|(_, own)| number(own, "segments_incomplete").is_none())
    }

    /// Why this observation and an `earlier` healthy one do not prove together that a node can be stopped.
    ///
    /// One alone does not. A voter counts as in sync while it is 1,000 entries behind. A node reports its missing records
    /// before it says that it has audited its replicas, so only a later count is sure to include them.
    pub fn change_since(&self, earlier: &Self) -> Option<String> {
        let processes = |observation: &Self| {
            Vec::from_iter(observation.status.nodes.iter().map(|node| (node.node, node.incarnation)))
        };
        if processes(self) != processes(earlier) {
            return Some("a node has just joined, left or restarted".to_owned());
        }
        let is_resharding = self.status.pending.is_some() || earlier.status.pending.is_some();
        if is_resharding || self.ring.version != earlier.ring.version {
            return Some("the metadata is being moved".to_owned());
        }
        let names = NodeNames::from_status(&self.status);
        for (group, before) in self.groups().zip(earlier.groups()) {
            if group.state.reported_by != before.state.reported_by {
                return Some("a leader of the metadata has just changed".to_owned());
            }
            let mut voters = group.state.members.iter().filter(|member| member.voter);
            if let Some(behind) = voters.find(|voter| voter.match_index < before.state.commit) {
                return Some(format!("{} is catching up on the metadata", names.name_of(behind.node)));
            }
        }
        None
    }

    fn nodes(&self) -> impl Iterator<Item = (&ClusterNode, &Explanation)> {
        self.status.nodes.iter().zip(&self.explanations)
    }

    /// The nodes that have answered for themselves.
    fn answers(&self) -> impl Iterator<Item = (&ClusterNode, &Explanation)> {
        self.nodes().filter(|(node, explanation)| explanation.reported_by == node.node)
    }

    fn groups(&self) -> impl Iterator<Item = GroupHealth<'_>> {
        all_groups(&self.status.group, &self.ring)
    }

    fn judge_nodes(&self, health: &mut Health) {
        let mut by_name = Vec::from_iter(self.nodes());
        by_name.sort_by_key(|(node, _)| &node.name);
        for (node, explanation) in by_name {
            let name = lossy(&node.name);
            match node_problem(node, explanation) {
                Some(problem) if self.is_drained(node, explanation) => {
                    health.warnings.push(format!("{}; it is drained, so you can remove it", problem.detail));
                }
                Some(problem) => health.problems.push(problem),
                None if explanation.verdict == Verdict::Progressing => {}
                None => health.warnings.push(format!("{name}: {}", diagnosis(explanation))),
            }
        }
    }

    /// Whether nothing depends on the node any more.
    fn is_drained(&self, node: &ClusterNode, explanation: &Explanation) -> bool {
        let is_member =
            |group: GroupHealth<'_>| group.state.members.iter().any(|member| member.node == node.node);
        node.state == NodeState::Draining
            && !self.groups().any(is_member)
            && number(explanation, "replicas") == Some(0)
            && facts(explanation, "not_counted").next().is_none()
    }

    /// Names no group and no index, so that the text stays the same for as long as the problem does.
    fn judge_raft_groups(&self, health: &mut Health) {
        if self.groups().any(|group| group.state.reported_by.is_none()) {
            health.add(Cause::RaftDegraded, "some metadata has no leader that answers");
        }
        let with_leader = || self.groups().filter(|group| group.state.reported_by.is_some());
        let names = NodeNames::from_status(&self.status);
        let members = with_leader().flat_map(|group| &group.state.members);
        let behind = members.filter(|member| member.voter && member.state != RaftMemberState::InSync);
        let behind = BTreeSet::from_iter(behind.map(|voter| names.name_of(voter.node)));
        if !behind.is_empty() {
            let nodes = Vec::from_iter(behind).join(", ");
            health.add(Cause::RaftDegraded, format!("the metadata is not in sync on {nodes}"));
        }
        if with_leader().any(|group| self.lacks_voters(&group)) {
            health.add(Cause::RaftDegraded, "some metadata has too few replicas");
        }
        if !health.is_healthy() {
            return;
        }
        if self.groups().any(|group| group.voters().len() < VOTERS_MIN) {
            let text = format!("with fewer than {VOTERS_MIN} Raft voters, stopping one of them is an outage");
            health.warnings.push(text);
        }
        if !crate::zones::warnings(&self.status, &self.ring).is_empty() {
            let text = "losing one zone would stop some metadata; see `malachi cluster status`";
            health.warnings.push(text.to_owned());
        }
    }

    fn lacks_voters(&self, group: &GroupHealth<'_>) -> bool {
        // Only the vnodes have a list of desired members.
        let wanted = match group.desired.len() {
            0 => self.ring.vnodes.iter().map(|vnode| vnode.members.len()).fold(VOTERS_MIN, Ord::min),
            desired => desired,
        };
        group.state.members.iter().filter(|member| member.voter).count() < wanted
    }

    fn judge_segments(&self, health: &mut Health) {
        let unavailable: u64 =
            self.answers().filter_map(|(_, own)| number(own, "segments_unavailable")).sum();
        if unavailable > 0 {
            health.add(
                Cause::SegmentsUnavailable,
                format!("{unavailable} segment(s) could not be failed over"),
            );
        }
        if let lost @ 1.. = self.answers().filter_map(|(_, own)| number(own, "segments_lost")).sum::<u64>() {
            health.warnings.push(format!(
                "{lost} segment(s) lost all their replicas in a forced removal; `malachi topic list` shows the topics"
            ));
        }
        // An inspection gives a better count, but is made only if all else is well.
        if self.needs_inspection() && health.is_healthy() {
            return;
        }
        health.add_under_replicated(self.answers().filter_map(|(_, own)| under_replicated(own)).sum());
        if health.is_healthy()
            && !self.answers().all(|(node, own)| self.has_counted_its_vnodes(node.node, own))
        {
            health.add(Cause::Changing, "some metadata has a new leader, or is not upgraded yet");
        }
    }

    fn judge_losses(&self, health: &mut Health) {
        let all = |fact| BTreeSet::from_iter(self.answers().flat_map(|(_, own)| facts(own, fact)));
        for loss in all(LOSS_FACT) {
            health
                .add(Cause::RecordsLost, format!("{loss}; Kafka consumers stop there until you {LOSS_FIX}"));
        }
        for loss in all(OLDER_LOSS_FACT) {
            health.warnings.push(format!("{loss}; {OLDER_LOSS_EFFECT}"));
        }
    }

    fn has_counted_its_vnodes(&self, node: NodeId, own: &Explanation) -> bool {
        let led = self.ring.vnodes.iter().filter(|vnode| vnode.group.reported_by == Some(node));
        number(own, "vnodes_counted").unwrap_or(0) == led.count() as u64
    }
}

/// The under-replicated segments of the vnodes that a node leads. `None` if another node has answered in its place.
///
/// Until the cluster is finalized at release 0.6, these are only the sealed ones that repair has found so far.
pub(crate) fn under_replicated(explanation: &Explanation) -> Option<u64> {
    number(explanation, "segments_incomplete").or_else(|| number(explanation, "segments_under_replicated"))
}

fn node_problem(node: &ClusterNode, explanation: &Explanation) -> Option<Problem> {
    let name = lossy(&node.name);
    if explanation.reported_by != node.node {
        let state = if node.health == NodeHealth::Dead { "is dead" } else { "does not answer" };
        return Some(Problem { cause: Cause::NodeDown, detail: format!("{name} {state}") });
    }
    let fault = fault(node, explanation)?;
    Some(Problem { cause: Cause::NodeNotReady, detail: format!("{name} is not ready: {fault}") })
}

/// What is wrong with a node that has answered for itself.
fn fault(node: &ClusterNode, own: &Explanation) -> Option<String> {
    let first = |fact| facts(own, fact).next();
    if let Some(readiness) = first(READY_FACT).filter(|readiness| readiness != READY) {
        return Some(without_vnodes(readiness, METADATA_FAULT));
    }
    // A drain that waits for another node leaves this one in service.
    let is_stalled = own.verdict == Verdict::Stalled && own.cause != "drain_blocked";
    if is_stalled || node.state == NodeState::Joining || own.cause == "raft_replicas_lost" {
        return Some(diagnosis(own));
    }
    if let Some(text) = FAULT_FACTS.into_iter().find_map(first) {
        return Some(without_vnodes(text, METADATA_FAULT));
    }
    if node.health != NodeHealth::Alive {
        return Some("the other nodes do not count it as alive yet".to_owned());
    }
    let is_auditing = first("replicas_audited").is_some_and(|audited| audited != "yes");
    is_auditing.then(|| "it is comparing its replicas with the metadata".to_owned())
}

fn diagnosis(own: &Explanation) -> String {
    let is_draining = own.cause == "draining" || own.cause == "drain_blocked";
    without_vnodes(lossy(&own.text), if is_draining { "its drain has not finished" } else { METADATA_FAULT })
}

/// A node writes its texts for `explain node`, which may name vnodes. `summary` stands in for those that do.
fn without_vnodes(text: String, summary: &str) -> String {
    if text.contains("vnode") { format!("{summary} (see `malachi explain node`)") } else { text }
}

fn number(explanation: &Explanation, fact: &str) -> Option<u64> {
    facts(explanation, fact).next()?.parse().ok()
}
