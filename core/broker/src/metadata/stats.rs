//! Status and statistics of this node's Raft groups.

use raft::{MemberRole, Role};

use super::catalog::Catalog;
use super::raft_groups::RaftGroups;
use crate::api::stats::ClusterGauges;
use crate::runtime::Runtime;

/// A member more than this many entries behind the commit index is lagging.
const LAG_ENTRIES_MAX: u64 = 1_000;

/// Whether `peer` is too far behind to count as a usable replica. Only meaningful on the leader.
pub(crate) fn is_lagging(group: &raft::Group, peer: &raft::PeerView) -> bool {
    peer.matched.0 + LAG_ENTRIES_MAX < group.commit().0
}

/// Runs in time linear in the number of groups.
pub(crate) fn cluster_gauges(rt: &Runtime, meta: &Catalog, raft: &RaftGroups) -> ClusterGauges {
    let mut gauges = ClusterGauges {
        nodes: meta.cluster().nodes().count(),
        peers_up: raft.connected_peers().len(),
        machine_version: meta.cluster().version().0,
        machine_version_max: rt.config.build.version().0,
        left_behind: meta.left_behind().is_some(),
        unspread: super::placement_rules::unspread_groups(meta, raft),
        ..ClusterGauges::default()
    };
    for (id, group) in raft.host.groups() {
        gauges.groups += 1;
        gauges.applied_lag += group.commit().0.saturating_sub(group.applied().0);
        gauges.failed += usize::from(group.role() == Role::Stopped);
        if group.role() == Role::Leader {
            gauges.led += 1;
            for peer in group.peers() {
                gauges.unreachable += usize::from(!peer.is_active && !raft.is_connected(peer.member.node));
                gauges.lagging += usize::from(peer.is_active && is_lagging(group, &peer));
            }
            gauges.learners +=
                group.members().iter().filter(|(_, kind)| *kind == MemberRole::Learner).count();
        } else if group.leader().is_none() && meta.joining_vnode() != Some(id) {
            // A split's new vnode begins without a leader, and the split is rolled back if it gets none.
            gauges.leaderless += 1;
        }
    }
    gauges.failed += raft.host.lost_groups().count();
    gauges
}
