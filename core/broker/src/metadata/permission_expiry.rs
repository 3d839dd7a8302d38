//! Decides how long open sessions may rely on the local users and grants.
//!
//! They expire `Config::permissions_age_max` after their last confirmation, unless this node can see that the cluster
//! Raft group has halted, so that nobody can revoke anything. A node that is out of reach counts as a working voter:
//! it may be behind a partition, and a firewall refuses connections just as the host of a crashed process does.

use std::time::Duration;

use types::Instant;

use super::CLUSTER;
use super::barriers::Barriers;
use super::nodes::FAULT_TOLERANT_MIN;
use super::raft_groups::{Env, RaftGroups};
use crate::runtime::Runtime;

/// How long sessions go on after the group was last seen halted. It lets a barrier pass once there is a leader again.
const HALT_GRACE: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct PermissionExpiry {
    postponed_until: Instant,
}

impl PermissionExpiry {
    pub(crate) fn has_passed(&self, rt: &Runtime, raft: &RaftGroups, barriers: &Barriers) -> bool {
        barriers.cluster_metadata_age(rt.now) >= rt.config.permissions_age_max
            && rt.now >= self.postponed_until
            && !raft.is_sole_voter(CLUSTER)
    }

    /// In the last third of the limit and beyond, asks for a confirmation or postpones the expiry.
    pub(crate) fn tick(&mut self, env: &mut Env<'_>, barriers: &mut Barriers, peer_hears_leader: bool) {
        let is_due = barriers.cluster_metadata_age(env.rt.now) >= env.rt.config.permissions_age_max / 3 * 2;
        if !is_due || !env.rt.is_serving() || env.raft.is_sole_voter(CLUSTER) {
            return;
        }
        if peer_hears_leader || env.raft.has_cluster_leader() {
            // No renewal of the lease arrives while its holder is replaced, or the observed member is cut off.
            return barriers.request_confirmation(env);
        }
        // A halt says nothing about the revocations before it, so it revives no expired permissions.
        if !may_have_unseen_quorum(env) && !self.has_passed(env.rt, env.raft, barriers) {
            self.postponed_until = env.rt.now.plus(HALT_GRACE);
        }
    }
}

/// Whether enough nodes are out of reach to run the cluster Raft group. Any of them may have become a voter.
fn may_have_unseen_quorum(env: &Env<'_>) -> bool {
    let nodes = || env.meta.cluster().nodes().map(|(node, _)| node);
    let unreached = nodes().filter(|node| *node != env.rt.config.node && !env.raft.is_connected(*node));
    let voters = match env.raft.group(CLUSTER) {
        Some(group) => group.members().voters().count(),
        // Only members know the voters, so assume the smallest group.
        None => nodes().count().min(FAULT_TOLERANT_MIN),
    };
    2 * unreached.count() >= voters
}
