//! Members of groups, as whoever leads them has them, and who of them could be reached when (C-7).
//!
//! A voter counts as reached from the leader while its process runs and has the group, and the leader hears it;
//! and for a moment longer, because no leader can know earlier.

use std::collections::{BTreeMap, BTreeSet};

use broker::witness::CLUSTER_GROUP;
use metadata::cluster::NodeState;
use raft::{Part, Role};
use types::{NodeId, RaftIndex, Term, VnodeId};

use super::heal::cluster_members;
use super::world::World;
use crate::invariants::{Violation, c_07};

/// How long a leader may take a voter for there that is not, microseconds.
const BELIEVED: u64 = 5_000_000;
/// How long a change of members is on its way, microseconds.
const STEP_TAKES: u64 = 500_000;
/// How often it is looked who can be reached while nothing is applied, microseconds.
const LOOK_EVERY: u64 = 20_000;

/// One group's members as a leader had them last.
#[derive(Debug, Default)]
struct Seen {
    voters: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
    /// How far that leader had applied the group's log.
    applied: RaftIndex,
    /// And the cluster's.
    placed: RaftIndex,
    term: Term,
    at: u64,
    /// The voters that could be reached when the change that is under way began.
    began: Option<BTreeSet<NodeId>>,
    /// How many were wanted, and until when.
    wanted: BTreeMap<usize, u64>,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Voters {
    groups: BTreeMap<VnodeId, Seen>,
    /// When a node could be reached last by whoever leads a group.
    reached: BTreeMap<(VnodeId, NodeId), u64>,
    /// When it could not.
    missed: BTreeMap<(VnodeId, NodeId), u64>,
    /// When something of the first node came to the second last.
    heard: BTreeMap<(NodeId, NodeId), u64>,
}

impl Voters {
    /// A link that carries for a moment brings all it held, and may be cut again before anybody looks.
    pub(super) fn hear(&mut self, from: NodeId, by: NodeId, now: u64) {
        self.heard.insert((from, by), now);
    }

    fn of(&self, group: VnodeId, voters: &BTreeSet<NodeId>, now: u64) -> BTreeSet<NodeId> {
        let is_reached =
            |node: &&NodeId| self.reached.get(&(group, **node)).is_some_and(|at| at + BELIEVED >= now);
        voters.iter().filter(is_reached).copied().collect()
    }
}

impl World {
    /// Looks at the members of a group that a node leads.
    pub(super) fn look_at_voters(&mut self, id: NodeId, group: VnodeId) -> Result<(), Violation> {
        let Some(process) = self.nodes.get(&id).and_then(|node| node.process.as_ref()) else { return Ok(()) };
        let Some(replica) = process.node.replica(group) else { return Ok(()) };
        let (now, applied, term) = (self.now, replica.applied(), replica.term());
        let placed = process.node.cluster_tables().applied();
        if self.voters.groups.get(&group).is_some_and(|seen| {
            (seen.applied, seen.placed) == (applied, placed) && now < seen.at + LOOK_EVERY
        }) {
            return Ok(());
        }
        let with = |wanted: Part| {
            let parts = replica.members().iter().filter(move |(_, part)| *part == wanted);
            parts.map(|(member, _)| member.node).collect::<BTreeSet<NodeId>>()
        };
        let (voters, learners) = (with(Part::Voter), with(Part::Learner));
        self.look_at_reach(id, group);
        let Some(wanted) = self.wanted(id, group) else { return Ok(()) };
        // Who leads anew may have to apply what another leader did already: its members are those of earlier.
        if self.voters.groups.get(&group).is_some_and(|seen| applied < seen.applied) {
            return Ok(());
        }
        let mut seen = self.voters.groups.remove(&group).unwrap_or_default();
        seen.wanted.insert(wanted, now);
        seen.wanted.retain(|_, until| *until + BELIEVED >= now);
        let changed = seen.voters != voters || seen.learners != learners;
        if changed {
            self.say(|| {
                format!(
                    "node {id} has the members of {group}: {voters:?}, learners {learners:?}, of {wanted}"
                )
            });
        }
        let mut began = seen.began;
        if changed && began.is_none() {
            began = Some(self.voters.of(group, &seen.voters, now));
        }
        let after = self.voters.of(group, &voters, now);
        // Whom this leader cannot reach any more it may take for gone: another may have known more a moment ago.
        // Or one that came back while the step was on its way.
        let was_there =
            |node: &NodeId| self.voters.missed.get(&(group, *node)).is_none_or(|at| at + STEP_TAKES < now);
        let left = seen.voters.difference(&voters).copied().filter(was_there);
        let left: BTreeSet<NodeId> =
            left.filter(|node| self.reaches(id, *node, group) && self.is_reachable(id, *node)).collect();
        // One that was taken off the list by force lost everything a moment ago.
        let tables = self.nodes[&id].process.as_ref().map(|process| process.node.cluster_tables());
        let left = left.iter().find(|node| tables.is_some_and(|tables| tables.node(**node).is_some()));
        // A new leader has no say in a step that it finds in its log, however long ago that was proposed.
        if let (Some(before), Some(left)) = (&began, left)
            && seen.term == term
        {
            self.summary.voters_left += 1;
            // Whom a fault took away since is not missing by the change.
            let before = self.voters.of(group, before, now);
            // The step may have been proposed when fewer were wanted: a node joined since.
            let least = seen.wanted.keys().next().copied().unwrap_or(wanted);
            c_07::enough((group, *left), &before, &after, least)?;
        }
        if learners.is_empty() && voters.len() == wanted {
            began = None;
        }
        self.voters.groups.insert(
            group,
            Seen { voters, learners, applied, placed, term, at: now, began, wanted: seen.wanted },
        );
        Ok(())
    }

    /// Notes whom a leader reaches; also one that is not ready yet, since it believes later what it hears now.
    pub(super) fn look_at_reach(&mut self, id: NodeId, group: VnodeId) {
        let process = self.nodes.get(&id).and_then(|node| node.process.as_ref());
        let Some(replica) = process.and_then(|process| process.node.replica(group)) else { return };
        // A learner that was there a moment ago is believed in as a voter.
        for node in replica.members().iter().map(|(member, _)| member.node).collect::<Vec<_>>() {
            if self.reaches(id, node, group) {
                self.voters.reached.insert((group, node), self.now);
            } else {
                self.voters.missed.insert((group, node), self.now);
                if let Some(heard) =
                    self.voters.heard.get(&(node, id)).filter(|_| self.takes_part(node, group))
                {
                    let reached = self.voters.reached.entry((group, node)).or_default();
                    *reached = (*reached).max(*heard);
                }
            }
        }
    }

    /// How many voters a group shall have, as a node has the tables; `None` for one that is on its way out.
    fn wanted(&self, id: NodeId, group: VnodeId) -> Option<usize> {
        let tables = self.nodes.get(&id)?.process.as_ref()?.node.cluster_tables();
        if group == CLUSTER_GROUP {
            // One that has not said a word yet need not come, and may.
            let active = tables.nodes().filter(|(_, node)| node.state == NodeState::Active).count();
            return Some(cluster_members(active));
        }
        tables.topology()?.placements.get(&group).map(Vec::len)
    }

    /// Whether a leader can reach a member of its group.
    fn reaches(&self, leader: NodeId, node: NodeId, group: VnodeId) -> bool {
        self.takes_part(node, group) && (node == leader || self.is_heard(node, leader))
    }

    fn takes_part(&self, node: NodeId, group: VnodeId) -> bool {
        let process = self.nodes.get(&node).and_then(|node| node.process.as_ref());
        let replica = process.and_then(|process| process.node.replica(group));
        replica.is_some_and(|replica| replica.role() != Role::Stopped)
    }
}
