//! Proptest strategies for `hello`, nodes, vnodes, ring changes and Raft group status.

use proptest::prelude::*;
use proptest::sample::select;
use types::{ControlPlaneId, NodeId, VnodeId};
use wire::response::{
    ClusterNode, Hello, NodeHealth, NodeState, RaftGroupStatus, RaftMemberInfo, RaftMemberState, RingStep,
    VnodeInfo,
};

use super::{bytes, string};

pub(crate) fn step() -> impl Strategy<Value = RingStep> {
    any::<(bool, [u64; 2], u32)>().prop_map(|(is_split, [vnode, other], token)| {
        let vnode = VnodeId(vnode);
        let other = VnodeId(other);
        if is_split {
            RingStep::Split { vnode, source: other, token }
        } else {
            RingStep::Merge { vnode, into: other }
        }
    })
}

prop_compose! {
    pub(crate) fn node()(
        node in any::<u128>(), texts in (bytes(12), bytes(12), string()),
        state in select(vec![NodeState::Joining, NodeState::Active, NodeState::Draining]),
        incarnation in any::<u64>(), connected in any::<bool>(), vnodes in any::<u32>(),
        health in select(vec![NodeHealth::Alive, NodeHealth::Suspect, NodeHealth::Dead, NodeHealth::Unknown]),
        attributes in prop::collection::vec((bytes(6), bytes(6)), 0..3),
    ) -> ClusterNode {
        let (name, peer, client) = texts;
        let node = NodeId(node);
        ClusterNode { node, name, peer, client, state, incarnation, connected, health, vnodes, attributes }
    }
}

prop_compose! {
    pub(crate) fn raft_group_status()(
        reported_by in any::<Option<u128>>(), commit in any::<u64>(),
        members in prop::collection::vec((any::<(u128, bool, u64)>(), select(RaftMemberState::ALL.to_vec())), 0..4),
    ) -> RaftGroupStatus {
        let member = |((node, voter, match_index), state)| RaftMemberInfo { node: NodeId(node), voter, state, match_index };
        let members = members.into_iter().map(member).collect();
        RaftGroupStatus { reported_by: reported_by.map(NodeId), commit, members }
    }
}

prop_compose! {
    pub(crate) fn vnode()(
        ids in any::<(u64, u32, u64, u32)>(), members in prop::collection::vec(any::<u128>(), 0..4),
        leader in any::<Option<u128>>(), group in raft_group_status(),
    ) -> VnodeInfo {
        let (vnode, token, hash_slots, topics) = ids;
        let members = members.into_iter().map(NodeId).collect();
        VnodeInfo { vnode: VnodeId(vnode), token, hash_slots, members, leader: leader.map(NodeId), topics, group }
    }
}

pub(crate) fn hello() -> impl Strategy<Value = Hello> {
    (bytes(12), any::<(u64, [u32; 4], Option<u128>)>()).prop_map(|(server, (features, [a, b, c, d], id))| {
        Hello {
            brokers: vec![server.clone(); id.map_or(0, |_| a as usize % 3)],
            server,
            features,
            frame_bytes_max: a,
            fetch_records_max: b,
            fetch_wait_ms_max: c,
            stream_window_max: d,
            cluster_id: id.map(ControlPlaneId),
        }
    })
}
