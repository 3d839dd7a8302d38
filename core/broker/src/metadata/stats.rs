//! Status and statistics of this node's Raft groups.

use raft::{MemberRole, Role};
use types::VnodeId;

use super::Metadata;
use crate::api::stats::ClusterGauges;

/// A member more than this many entries behind the commit index is lagging.
const LAG_ENTRIES_MAX: u64 = 1_000;

/// Whether `peer` is too far behind to count as a usable replica. Only meaningful on the leader.
pub(crate) fn is_lagging(group: &raft::Group, peer: &raft::PeerView) -> bool {
    peer.matched.0 + LAG_ENTRIES_MAX < group.commit().0
}

impl Metadata {
    /// Runs in time linear in the number of groups.
    pub(crate) fn cluster_gauges(&self) -> ClusterGauges {
        let mut gauges = ClusterGauges {
            nodes: self.cluster().nodes().count(),
            peers_up: self.connected.len(),
            machine_version: self.cluster().version().0,
            machine_version_max: self.supported.0,
            left_behind: self.left_behind.is_some(),
            ..ClusterGauges::default()
        };
        for (_, group) in self.host.groups() {
            gauges.groups += 1;
            gauges.applied_lag += group.commit().0.saturating_sub(group.applied().0);
            gauges.failed += usize::from(group.role() == Role::Stopped);
            if group.role() == Role::Leader {
                gauges.led += 1;
                for peer in group.peers() {
                    gauges.unreachable +=
                        usize::from(!peer.is_active && !self.connected.contains(&peer.member.node));
                    gauges.lagging += usize::from(peer.is_active && is_lagging(group, &peer));
                }
                gauges.learners +=
                    group.members().iter().filter(|(_, kind)| *kind == MemberRole::Learner).count();
            } else if group.leader().is_none() {
                gauges.leaderless += 1;
            }
        }
        gauges.failed += self.host.lost_groups().count();
        gauges
    }

    /// The role of each local Raft replica, or `None` if its data is corrupt or missing.
    pub(crate) fn local_groups(&self) -> impl Iterator<Item = (VnodeId, Option<Role>)> {
        let lost = self.host.lost_groups().map(|group| (group, None));
        self.host.groups().map(|(group, replica)| (group, Some(replica.role()))).chain(lost)
    }

    /// Whether the local replica of `group` has lost its data and is waiting to be replaced.
    pub(crate) fn has_lost_replica(&self, group: VnodeId) -> bool {
        self.host.has_lost_replica(group)
    }
}
