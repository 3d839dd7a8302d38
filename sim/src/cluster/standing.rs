//! What people are told of the members of groups.
//!
//! Whoever is asked asks others, and answers in any case: that is judged like every answer. Beside it nobody is said to
//! be out who never failed, and in the end, on every node, everybody is said to follow.

use std::collections::{BTreeMap, BTreeSet};

use broker::Reply;
use broker::witness::CLUSTER_GROUP;
use types::{NodeId, VnodeId};
use wire::response::{GroupState, Standing};

use super::client::Op;
use super::world::World;
use crate::invariants::{Violation, ensure};

/// How long a node may take to say so in the end, microseconds.
const PATIENCE: u64 = 60_000_000;

/// What each node said last: what is missing, of the ring and of the cluster's group.
#[derive(Debug, Default)]
pub(super) struct Told {
    missing: BTreeMap<(NodeId, bool), Option<String>>,
}

impl World {
    /// A node has told how the members of groups stand.
    pub(super) fn told_standing(&mut self, id: NodeId, reply: &Reply) -> Result<(), Violation> {
        let (of_ring, groups): (bool, Vec<(VnodeId, GroupState)>) = match reply {
            Reply::Ring(page) => {
                (true, page.vnodes.iter().map(|vnode| (vnode.vnode, vnode.group.clone())).collect())
            }
            Reply::ClusterStatus(status) => (false, vec![(CLUSTER_GROUP, status.group.clone())]),
            _ => return Err(Violation::new("ANSWER", format!("node {id} tells of groups by {reply:?}"))),
        };
        for (group, state) in &groups {
            let nodes: BTreeSet<NodeId> = state.members.iter().map(|member| member.node).collect();
            ensure(nodes.len() == state.members.len(), "STANDING", || {
                format!("node {id} lists a member of {group} twice: {state:?}")
            })?;
            ensure(state.told_by.is_none_or(|by| nodes.contains(&by)), "STANDING", || {
                format!("{group} is told of by one that is no member: {state:?}")
            })?;
            let out = |standing| matches!(standing, Standing::Stopped | Standing::Lost);
            let slandered = state.members.iter().filter(|member| out(member.standing));
            let slandered =
                slandered.map(|member| member.node).find(|node| !self.operator.faulty.contains_key(node));
            ensure(slandered.is_none(), "STANDING", || {
                format!("{slandered:?} is said to be out of {group}, and its disk never failed: {state:?}")
            })?;
        }
        let missing = groups.iter().find_map(|(group, state)| {
            let is_whole = state.told_by.is_some()
                && state.members.iter().all(|member| member.votes && member.standing == Standing::Follows);
            (!is_whole).then(|| format!("{group}: {state:?}"))
        });
        self.standing.missing.insert((id, of_ring), missing);
        Ok(())
    }

    /// In the end every node says of every group that all is well.
    pub(super) fn all_stand(&mut self) -> Result<(), Violation> {
        for id in self.ids() {
            for of_ring in [true, false] {
                let deadline = self.now + PATIENCE;
                self.standing.missing.remove(&(id, of_ring));
                // A removal that was asked for earlier may go through meanwhile.
                while self.nodes.contains_key(&id) && self.standing.missing.get(&(id, of_ring)) != Some(&None)
                {
                    ensure(self.now < deadline, "LIVENESS", || {
                        format!("node {id} says that not all is well: {:?}", self.standing.missing)
                    })?;
                    self.request_and_wait(id, Op::Look { of_ring })?;
                }
            }
        }
        Ok(())
    }
}
