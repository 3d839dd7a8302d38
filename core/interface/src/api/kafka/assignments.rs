//! Explicit replica assignments, as Kafka's requests change and report them.

use types::{Codec, NodeId};

use super::admin::{Cluster, Partition, Replicas};

/// What a request asks for one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Reassign {
        target: Vec<NodeId>,
        /// What Metadata reports, leader first. A partition with neither kind of assignment starts from these.
        reported: Vec<NodeId>,
    },
    Cancel,
    ElectPreferred,
}

/// Why a [`Change`] was not made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    NoSuchPartition,
    /// The ranges of an elastic topic are not its partitions.
    Elastic,
    /// See [`wire::Reason::InvalidAssignment`].
    Invalid,
    NoReassignment,
    ElectionNotNeeded,
    PreferredUnavailable,
}

/// The assignment of one partition.
#[derive(Clone, Debug, PartialEq, Eq, Codec)]
pub struct Assigned {
    pub replicas: Vec<NodeId>,
    pub leader: NodeId,
    /// Unless this is set, the following lists are empty.
    pub is_reassigning: bool,
    pub adding: Vec<NodeId>,
    pub removing: Vec<NodeId>,
    /// Those of `adding` that lack a segment.
    pub lagging: Vec<NodeId>,
}

impl Cluster {
    /// Leaves out the nodes that are no longer members.
    #[must_use]
    pub fn broker_ids(&self, nodes: &[NodeId]) -> Vec<i32> {
        nodes.iter().filter_map(|node| self.nodes.get(node)).map(|member| member.id).collect()
    }

    #[must_use]
    pub fn node_of(&self, broker: i32) -> Option<NodeId> {
        self.nodes.iter().find(|(_, member)| member.id == broker).map(|(node, _)| *node)
    }

    /// Reports an assignment as it was written. The nodes that stand in for absent ones are not listed.
    pub(super) fn assigned_replicas(&self, partition: &Partition) -> Option<Replicas> {
        let assigned = partition.assignment.as_deref()?;
        let removing = self.broker_ids(&assigned.removing);
        let lagging = self.broker_ids(&assigned.lagging);
        let all = [self.broker_ids(&assigned.replicas), removing.clone()].concat();
        if all.is_empty() {
            return None;
        }
        let stored: Vec<i32> = partition.replicas.iter().map(|id| id.cast_signed()).collect();
        let is_up = |id: &i32| self.nodes.values().any(|node| node.id == *id && node.is_up);
        let (up, offline): (Vec<i32>, Vec<i32>) = all.iter().copied().partition(is_up);
        let is_stuck = partition.is_active && !stored.is_empty() && !stored.iter().any(is_up);
        let candidates = [self.broker_ids(&[assigned.leader]), all.clone(), stored.clone()].concat();
        if is_stuck || self.awaits_stand_in(assigned.leader) || !candidates.iter().any(is_up) {
            return Some(Replicas { leader: None, all, in_sync: Vec::new(), offline });
        }
        let leader = candidates.into_iter().find(|id| self.brokers.contains_key(id)).unwrap_or(self.local);
        // A new node that lacks older segments is not in sync. An old node that has them takes its place, although it
        // gets no new records. So the ISR shrinks when those get fewer replicas.
        let is_hidden = |id: &&i32| stored.contains(id) && lagging.contains(id) && **id != leader;
        let mut vacancies = up.iter().filter(is_hidden).count();
        // While a healthy target only catches up, Kafka's tests expect every old node to stay.
        let is_target_healthy =
            self.broker_ids(&assigned.replicas).iter().all(|id| up.contains(id) && stored.contains(id));
        if vacancies > 0 && is_target_healthy && stored.len() == assigned.replicas.len() {
            vacancies = removing.len();
        }
        let mut in_sync = Vec::new();
        for id in up {
            let is_current = (stored.is_empty() || stored.contains(&id)) && !lagging.contains(&id);
            if is_current || id == leader {
                in_sync.push(id);
            } else if vacancies > 0 && removing.contains(&id) {
                vacancies -= 1;
                in_sync.push(id);
            }
        }
        let mut replicas = Replicas { leader: Some(leader), all, in_sync, offline };
        self.shrink_isr(partition, &mut replicas);
        Some(replicas)
    }
}
