//! Decides how long open sessions may rely on the local users and grants.
//!
//! They expire `Config::permissions_age_max` after their last confirmation by a read barrier. A cluster Raft group
//! without a leader passes no barrier. Heartbeats then take its place:
//!
//! 1. Each voter reports the last entry of its log that may take a permission away, or that changes the members.
//! 2. An acknowledged entry is in the log of a majority. So a member that has applied what a majority of its voters
//!    report knows the real voters, and has every acknowledged revocation. It announces the index of the last one.
//! 3. Every node that has applied that index postpones the expiry.

use std::time::Duration;

use metadata::cluster::Command;
use peer::message::{Heartbeat, Revocations};
use raft::Group;
use types::{Instant, NodeId, RaftIndex};

use super::CLUSTER;
use super::barriers::Barriers;
use super::origin::Origin;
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

    /// In the last third of the limit and beyond, asks for a confirmation and may postpone the expiry. Takes the latest
    /// heartbeats of the peers in service, and returns the report for this node's next one.
    pub(crate) fn tick<'a>(
        &mut self,
        env: &mut Env<'_>,
        barriers: &mut Barriers,
        peers: impl Iterator<Item = (NodeId, &'a Heartbeat)>,
    ) -> Revocations {
        let now = env.rt.now;
        // The ages of a report and of an announcement, and the grace, must add up to less than the limit.
        let delay_max = env.rt.config.permissions_age_max / 4;
        let mut is_leader_heard = env.raft.has_cluster_leader();
        let mut reports = Vec::new();
        for (node, heartbeat) in peers {
            is_leader_heard |= !heartbeat.leaderless;
            let is_recent = heartbeat.echo <= now && now.since(heartbeat.echo) <= delay_max;
            if is_recent && heartbeat.revocations != Revocations::default() {
                reports.push((node, heartbeat.revocations));
            }
        }
        let own = own_report(env, &reports);
        let is_due = barriers.cluster_metadata_age(now) >= env.rt.config.permissions_age_max / 3 * 2;
        if !is_due || !env.rt.is_serving() || env.raft.is_sole_voter(CLUSTER) {
            return own;
        }
        if is_leader_heard {
            // No renewal of the lease arrives while its holder is replaced, or the observed member is cut off.
            barriers.request_confirmation(env);
        }
        // A member without a leader turns to observing, which may not have seen the last change of the members.
        let applied_as_member = env.raft.group(CLUSTER).map_or(RaftIndex::ZERO, Group::applied);
        let applied = env.raft.applied_index(env.meta, CLUSTER).max(applied_as_member);
        let mut announced =
            reports.iter().filter_map(|(_, it)| it.last_acknowledged).chain(own.last_acknowledged);
        // Only a barrier resumes sessions that have stopped, so that they do not flap with the heartbeats.
        if announced.any(|index| index <= applied) && !self.has_passed(env.rt, env.raft, barriers) {
            self.postponed_until = now.plus(HALT_GRACE.min(delay_max));
        }
        own
    }
}

fn own_report(env: &Env<'_>, reports: &[(NodeId, Revocations)]) -> Revocations {
    let Some(group) = env.raft.group(CLUSTER).filter(|group| !group.has_recent_leader()) else {
        return Revocations::default();
    };
    let node = env.rt.config.node;
    // A new replica must not answer for the lost one that this node had before.
    let is_voter = group.members().voters().any(|voter| voter.replica == group.replica());
    let last_logged = is_voter.then(|| last_logged_revocation(env, group));
    let report_of = |voter: NodeId| {
        if voter == node {
            last_logged
        } else {
            reports.iter().find(|(from, _)| *from == voter)?.1.last_logged
        }
    };
    let reported = group.members().voters().filter_map(|voter| report_of(voter.node));
    let applied: Vec<RaftIndex> = reported.filter(|index| *index <= group.applied()).collect();
    let is_majority = 2 * applied.len() > group.members().voters().count();
    Revocations { last_logged, last_acknowledged: applied.into_iter().max().filter(|_| is_majority) }
}

fn last_logged_revocation(env: &Env<'_>, group: &Group) -> RaftIndex {
    let logged = group.last_change(env.meta.cluster().applied(), |entry| {
        Origin::decode_entry(entry).is_ok_and(|(_, command)| Command::may_revoke(&command))
    });
    logged.max(env.raft.last_applied_revocation)
}
