//! Checks the Raft member status that nodes report to operators.
//!
//! The queried node consults its peers and must reply even if they do not. It must never report a member as
//! failed unless that member had a disk fault. After healing, every node must report every member as a
//! caught-up voter.

use broker::Reply;
use broker::test_hooks::CLUSTER_GROUP;
use types::collections::{SortedMap, SortedSet};
use types::{NodeId, VnodeId};
use wire::Payload;
use wire::response::{RaftGroupStatus, RaftMemberState};

use super::client::Op;
use super::world::World;
use crate::invariants::{Violation, ensure};

/// Time a node has to report all groups healthy after healing, in microseconds.
const TIMEOUT: u64 = 60_000_000;

/// The first degraded group in each node's latest report, for the ring (`true`) and the cluster Raft group
/// (`false`).
#[derive(Debug, Default)]
pub(super) struct StatusReports {
    degraded: SortedMap<(NodeId, bool), Option<String>>,
}

impl World {
    /// Checks and stores a node's status report.
    pub(super) fn check_status_report(&mut self, id: NodeId, reply: &Reply) -> Result<(), Violation> {
        let (for_ring, groups): (bool, Vec<(VnodeId, RaftGroupStatus)>) = match reply {
            Reply::Ok(Payload::Ring(page)) => {
                (true, page.vnodes.iter().map(|vnode| (vnode.vnode, vnode.group.clone())).collect())
            }
            Reply::Ok(Payload::ClusterStatus(status)) => (false, vec![(CLUSTER_GROUP, status.group.clone())]),
            _ => {
                return Err(Violation::new(
                    "REPLY",
                    format!("unexpected status reply from node {id}: {reply:?}"),
                ));
            }
        };
        for (group, state) in &groups {
            let nodes: SortedSet<NodeId> = state.members.iter().map(|member| member.node).collect();
            ensure(nodes.len() == state.members.len(), "MEMBER-STATUS", || {
                format!("node {id} lists a member of {group} twice: {state:?}")
            })?;
            ensure(
                state.reported_by.is_none_or(|reporter| nodes.contains(&reporter)),
                "MEMBER-STATUS",
                || format!("the status of {group} comes from a non-member: {state:?}"),
            )?;
            let is_failed = |status| matches!(status, RaftMemberState::Stopped | RaftMemberState::Lost);
            let falsely_failed = state.members.iter().filter(|member| is_failed(member.state));
            let falsely_failed = falsely_failed
                .map(|member| member.node)
                .find(|node| !self.operator.faulty.contains_key(node));
            ensure(falsely_failed.is_none(), "MEMBER-STATUS", || {
                format!("{falsely_failed:?} is reported as failed in {group} without a disk fault: {state:?}")
            })?;
        }
        let degraded = groups.iter().find_map(|(group, state)| {
            let is_healthy = state.reported_by.is_some()
                && state.members.iter().all(|member| member.voter && member.state == RaftMemberState::InSync);
            (!is_healthy).then(|| format!("{group}: {state:?}"))
        });
        self.status_reports.degraded.insert((id, for_ring), degraded);
        Ok(())
    }

    /// Waits until every node reports every Raft group as healthy.
    pub(super) fn wait_for_healthy_status(&mut self) -> Result<(), Violation> {
        for id in self.ids() {
            for for_ring in [true, false] {
                let deadline = self.clock.now + TIMEOUT;
                self.status_reports.degraded.remove(&(id, for_ring));
                // An earlier removal request may remove the node during the wait.
                while self.nodes.contains_key(&id)
                    && self.status_reports.degraded.get(&(id, for_ring)) != Some(&None)
                {
                    ensure(self.clock.now < deadline, "LIVENESS", || {
                        format!("node {id} still reports degraded groups: {:?}", self.status_reports.degraded)
                    })?;
                    self.request_and_wait(id, Op::RaftStatus { for_ring })?;
                }
            }
        }
        Ok(())
    }
}
