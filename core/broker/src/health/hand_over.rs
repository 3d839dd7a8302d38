//! Gets rid of the Raft leaderships of a node that has withdrawn, but still votes.
//!
//! Such a node may stand for election, because it can have entries that the healthy voters lack. Nobody can call it,
//! though, so it leads only until another member has them. If all members have withdrawn, it first adds one. Its
//! successor then restores the desired members, as after any other change.

use metadata::cluster::NodeState;
use raft::{Change, Group, MemberRole};
use types::{NodeId, VnodeId};

use crate::context::Context;
use crate::metadata::is_lagging;

/// Takes one step in each group that this node leads. `in_service` are the connected peers that have not withdrawn.
pub(super) fn step(ctx: &mut Context, in_service: &[NodeId]) {
    let is_active =
        |node: &NodeId| ctx.meta.cluster().node(*node).is_some_and(|row| row.state == NodeState::Active);
    let newcomer = in_service.iter().copied().find(is_active);
    let led: Vec<VnodeId> = ctx.raft.led_groups().collect();
    for id in led {
        let Some(group) = ctx.raft.group(id) else { continue };
        let has_member = group.members().iter().any(|(member, _)| in_service.contains(&member.node));
        if let Some(voter) = most_advanced(group, MemberRole::Voter, in_service) {
            ctx.raft.transfer_leadership(&mut ctx.rt, id, Some(voter));
        } else if let Some(learner) = most_advanced(group, MemberRole::Learner, in_service) {
            ctx.raft.change_members(&mut ctx.rt, id, Change::Promote(learner));
        } else if !has_member && let Some(newcomer) = newcomer {
            ctx.raft.change_members(&mut ctx.rt, id, Change::AddLearner(newcomer));
        }
    }
}

/// The member of `nodes` in this role that has the most entries, among those that keep up.
fn most_advanced(group: &Group, role: MemberRole, nodes: &[NodeId]) -> Option<NodeId> {
    let keeps_up = |peer: &raft::PeerView| peer.is_active && peer.matched.0 > 0 && !is_lagging(group, peer);
    let members = group.peers().filter(|peer| peer.role == role && nodes.contains(&peer.member.node));
    members.filter(keeps_up).max_by_key(|peer| peer.matched).map(|peer| peer.member.node)
}
