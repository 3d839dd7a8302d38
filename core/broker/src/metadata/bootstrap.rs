//! Decides when the local Raft replicas start, and whether the node can go on after it has lost one.
//!
//! An empty vnode writes nothing until the node approves the bootstrap, and the cluster Raft group starts
//! after that vnode. The node therefore never depends on state that a crash between the two could lose.

use types::VnodeId;
use types::collections::SortedSet;

use super::catalog::Catalog;
use super::raft_groups::RaftGroups;
use super::{CLUSTER, FIRST_VNODE, group_name};
use crate::api::action::{LogEvent, StopReason};
use crate::api::config::{BootstrapMode, Config};
use crate::runtime::{Lifecycle, Runtime};

#[derive(Debug, Default)]
pub(crate) struct Bootstrap {
    state: BootstrapState,
    /// Empty groups created by this node, which do not start until the bootstrap is approved.
    deferred_groups: SortedSet<VnodeId>,
    /// Local replicas whose loss has not been reported yet.
    lost_replicas: Vec<VnodeId>,
}

/// Startup state of this node's initial Raft groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum BootstrapState {
    /// The Raft log is still being read.
    #[default]
    Loading,
    /// The first vnode's log is empty. The node must approve before the groups start.
    AwaitingApproval,
    /// The groups are starting or running.
    Started,
}

impl Bootstrap {
    /// Whether the initial groups are waiting for the node to approve the bootstrap.
    pub(crate) fn awaits_approval(&self) -> bool {
        self.state == BootstrapState::AwaitingApproval
    }

    /// Starts the initial groups of a new cluster.
    pub(crate) fn approve(&mut self, rt: &mut Runtime, meta: &mut Catalog, raft: &mut RaftGroups) {
        self.start_deferred_groups(rt, meta, raft);
        raft.host.create_group(FIRST_VNODE, &[rt.config.node]);
        rt.wake_metadata();
    }

    /// Called once the Raft log has been read. A bootstrapping node with an empty log waits for
    /// approval. An earlier boot that only created its groups is treated as if it never happened.
    pub(super) fn on_log_loaded(&mut self, rt: &mut Runtime, meta: &mut Catalog, raft: &mut RaftGroups) {
        // Peers may already have announced a joining vnode, whose group could not be created until now.
        meta.mark_cluster_changed();
        if is_founder(&rt.config) && (raft.host.is_new() || self.deferred_groups.contains(&FIRST_VNODE)) {
            self.state = BootstrapState::AwaitingApproval;
            return rt.report_metadata(Lifecycle::BootstrapNeeded);
        }
        self.start_deferred_groups(rt, meta, raft);
    }

    pub(super) fn on_group_loaded(
        &mut self,
        rt: &Runtime,
        meta: &mut Catalog,
        raft: &mut RaftGroups,
        group: VnodeId,
        is_blank: bool,
    ) {
        let is_first = is_blank && raft.host.is_sole_initial_member(group);
        if self.state != BootstrapState::Started && is_first {
            self.deferred_groups.insert(group);
        } else {
            start_group(rt, meta, raft, group);
        }
    }

    fn start_deferred_groups(&mut self, rt: &Runtime, meta: &mut Catalog, raft: &mut RaftGroups) {
        self.state = BootstrapState::Started;
        for group in std::mem::take(&mut self.deferred_groups) {
            start_group(rt, meta, raft, group);
        }
    }

    pub(super) fn on_replica_lost(&mut self, group: VnodeId) {
        self.lost_replicas.push(group);
    }

    /// Stops a single node that has lost a replica. The founder of a larger cluster looks like one until its
    /// other groups are loaded.
    pub(super) fn report_lost_replicas(&mut self, rt: &mut Runtime, meta: &Catalog, raft: &RaftGroups) {
        let may_find_peers = || self.state != BootstrapState::AwaitingApproval && raft.host.is_loading();
        if self.lost_replicas.is_empty() || (is_alone(rt, meta, raft) && may_find_peers()) {
            return;
        }
        // Only the cluster Raft group could show that no other node exists.
        let awaits_peers = rt.config.accepts_peers
            && self.state != BootstrapState::AwaitingApproval
            && (raft.host.has_lost_replica(CLUSTER) || !raft.host.has_replica(CLUSTER));
        for group in std::mem::take(&mut self.lost_replicas).into_iter().map(group_name) {
            if is_alone(rt, meta, raft) && !awaits_peers {
                let detail = format!("the log entries or the snapshot of {group} cannot be decoded");
                return rt.report_metadata(Lifecycle::Stop(StopReason::Damaged { detail }));
            }
            rt.log(LogEvent::RaftReplicaLost { group });
        }
    }
}

fn start_group(rt: &Runtime, meta: &mut Catalog, raft: &mut RaftGroups, group: VnodeId) {
    raft.host.start_group(group);
    // The group's vnode may have left the ring in the meantime.
    meta.mark_cluster_changed();
    if group == FIRST_VNODE && raft.host.is_sole_initial_member(FIRST_VNODE) {
        // No-op if the group exists.
        raft.host.create_group(CLUSTER, &[rt.config.node]);
    }
}

/// Whether this is a single-node cluster, where no peer can restore lost state.
fn is_alone(rt: &Runtime, meta: &Catalog, raft: &RaftGroups) -> bool {
    is_founder(&rt.config)
        && raft.connected_peers().is_empty()
        && meta.cluster().nodes().count() <= 1
        && raft.host.groups().all(|(_, group)| group.members().len() <= 1)
}

/// Whether this node bootstraps a new cluster when it has no Raft groups.
pub(super) fn is_founder(config: &Config) -> bool {
    matches!(config.bootstrap, BootstrapMode::Create { .. })
}
