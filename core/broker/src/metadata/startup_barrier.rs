//! The startup read barrier: waits until the local metadata includes everything committed before this process
//! started.
//!
//! State loaded from disk or from a peer may lack the latest acknowledged writes. A leader is current once it
//! has applied all entries of earlier terms. Any other node requests a read index once and waits until it has
//! applied that index. After that, only normal replication lag remains.
//!
//! A vnode without a quorum never passes. After a grace period the node starts without it, and the vnode
//! stays *unloaded*: its local state may be arbitrarily old, so nothing may be answered or deleted because of
//! it.

use std::time::Duration;

use metadata::vnode::Ownership;
use peer::Message;
use raft::Group;
use types::collections::{SortedMap, SortedSet};
use types::{Instant, RaftIndex, TokenRange, VnodeId};

use super::barriers::Barriers;
use super::catalog::{Catalog, Loaded};
use super::leader_calls::{LeaderCalls, Retry, Target};
use super::raft_groups::{Env, RaftGroups};
use super::version_mismatch::VersionCheck;
use super::{CLUSTER, FIRST_VNODE};
use crate::runtime::tags::metadata::MetadataCall;
use crate::runtime::{InternalEvent, Lifecycle, Runtime};

/// How long the start waits for vnodes of which most members are unreachable.
const UNREACHABLE_GRACE: Duration = Duration::from_secs(2);
/// How long it waits for any vnode.
const GRACE: Duration = Duration::from_secs(10);

/// Progress of the startup barrier in each group.
#[derive(Debug, Default)]
pub(crate) struct StartupBarrier {
    in_flight: SortedSet<VnodeId>,
    read_indexes: SortedMap<VnodeId, RaftIndex>,
    done: SortedSet<VnodeId>,
    /// When the read index of the cluster Raft group was requested. Later changes may be missing.
    cluster_requested_at: Instant,
    cluster_done_at: Instant,
    version_check: VersionCheck,
    /// The ring version at a partial start, unless the ring was changing.
    ring_version: Option<u64>,
}

impl StartupBarrier {
    /// Without an index, the next tick asks again.
    pub(super) fn on_read_index(&mut self, group: VnodeId, index: Option<RaftIndex>) {
        self.in_flight.remove(&group);
        self.read_indexes.extend(index.map(|index| (group, index)));
    }

    /// Emits `ClusterRecovered` and then `MetadataRecovered`, once each.
    pub(super) fn report_recovery(
        &mut self,
        rt: &mut Runtime,
        meta: &mut Catalog,
        raft: &mut RaftGroups,
        barriers: &mut Barriers,
    ) {
        if meta.left_behind().is_some() || meta.is_recovered() {
            return;
        }
        self.mark_passed_groups(meta, raft);
        // The cluster metadata comes first because it lists the vnodes.
        if !meta.is_cluster_recovered() {
            if !self.done.contains(&CLUSTER)
                || !self.version_check.check_version_min(&mut Env { rt, meta, raft })
            {
                return;
            }
            self.cluster_done_at = rt.now;
            let leads = raft.is_ready_leader(CLUSTER);
            barriers.confirm_cluster_metadata(if leads { rt.now } else { self.cluster_requested_at });
            meta.set_loaded(Loaded::Cluster);
            meta.mark_cluster_changed();
            rt.report_metadata(InternalEvent::ClusterRecovered);
        }
        if self.have_all_passed(meta) {
            meta.set_loaded(Loaded::Everything);
        } else if self.may_start_partially(rt, meta, raft) {
            self.ring_version = stable_ring_version(meta);
            meta.set_loaded(Loaded::Vnodes(self.loadable_vnodes(meta, false)));
        } else {
            return;
        }
        rt.report_metadata(Lifecycle::MetadataRecovered);
    }

    /// After a partial start, emits `VnodeRecovered` for each vnode that has passed the barrier or has a new
    /// token range. Called on every tick.
    pub(super) fn report_late_vnodes(&mut self, rt: &mut Runtime, meta: &mut Catalog, raft: &RaftGroups) {
        let Loaded::Vnodes(before) = meta.loaded() else { return };
        self.mark_passed_groups(meta, raft);
        let is_complete = self.have_all_passed(meta);
        let loaded = self.loadable_vnodes(meta, is_complete);
        let is_same_ring = self.ring_version.is_some() && self.ring_version == stable_ring_version(meta);
        for (&vnode, tokens) in &loaded {
            if before.get(&vnode) != Some(tokens) {
                let is_untouched = is_same_ring && !before.contains_key(&vnode);
                rt.report_metadata(Lifecycle::VnodeRecovered { vnode, is_untouched });
            }
        }
        meta.set_loaded(if is_complete { Loaded::Everything } else { Loaded::Vnodes(loaded) });
    }

    fn mark_passed_groups(&mut self, meta: &Catalog, raft: &RaftGroups) {
        for group in startup_groups(meta) {
            let leads = raft.group(group).is_some_and(Group::is_ready);
            let reached =
                self.read_indexes.get(&group).is_some_and(|index| raft.applied_index(meta, group) >= *index);
            if leads || reached {
                self.done.insert(group);
            }
        }
    }

    /// The vnodes must also cover the whole ring, because topics in an uncovered token range may be migrating
    /// and missing from the local state.
    fn have_all_passed(&self, meta: &Catalog) -> bool {
        let is_done = |group: VnodeId| self.done.contains(&group);
        required_groups(meta).into_iter().all(is_done) && meta.is_covered(is_done)
    }

    fn loadable_vnodes(&self, meta: &Catalog, is_complete: bool) -> SortedMap<VnodeId, Option<TokenRange>> {
        let is_loadable =
            |vnode: &VnodeId| is_complete || self.done.contains(vnode) && !is_unassigned(meta, *vnode);
        meta.all_vnodes()
            .into_iter()
            .filter(is_loadable)
            .map(|vnode| (vnode, meta.token_range_of(vnode)))
            .collect()
    }

    fn may_start_partially(&self, rt: &Runtime, meta: &Catalog, raft: &RaftGroups) -> bool {
        let waited = rt.now.since(self.cluster_done_at);
        if waited < UNREACHABLE_GRACE || raft.connected_peers().is_empty() {
            return false;
        }
        let done = &self.done;
        let ring = meta.ring_vnodes();
        let is_forming =
            ring.is_empty() || ring.iter().any(|vnode| done.contains(vnode) && is_unassigned(meta, *vnode));
        let mut missing = meta.all_vnodes();
        missing.retain(|vnode| !done.contains(vnode));
        let is_hopeless =
            !missing.is_empty() && missing.iter().all(|vnode| !raft.reaches_majority_of(meta, *vnode));
        !is_forming && (is_hopeless || waited >= GRACE)
    }

    /// Requests a read index for each group that still needs one.
    pub(super) fn send_requests(&mut self, env: &mut Env<'_>, calls: &mut LeaderCalls) {
        if env.meta.is_fully_loaded() {
            return;
        }
        for group in startup_groups(env.meta) {
            let known = self.read_indexes.contains_key(&group) || self.in_flight.contains(&group);
            if known || self.done.contains(&group) || env.raft.leads(group) {
                continue;
            }
            self.in_flight.insert(group);
            if group == CLUSTER {
                self.cluster_requested_at = env.rt.now;
            }
            let request = Message::ReadIndex { vnode: group };
            let tag = MetadataCall::StartupIndex(group);
            calls.start(env, Target::Group(group), request, Retry::Idempotent, tag.into());
        }
    }
}

fn is_unassigned(meta: &Catalog, vnode: VnodeId) -> bool {
    meta.vnode_state(vnode).ownership() == Ownership::All && meta.token_range_of(vnode).is_none()
}

fn stable_ring_version(meta: &Catalog) -> Option<u64> {
    meta.cluster().topology().filter(|ring| ring.pending.is_none()).map(|ring| ring.version)
}

/// Groups that must pass the barrier. Until a ring exists, the only vnode is the first one.
fn required_groups(meta: &Catalog) -> Vec<VnodeId> {
    let ring = meta.ring_vnodes();
    let first = ring.is_empty().then_some(FIRST_VNODE);
    std::iter::once(CLUSTER).chain(first).chain(ring).collect()
}

/// The required groups plus any joining vnode, which may already hold migrated topics.
fn startup_groups(meta: &Catalog) -> Vec<VnodeId> {
    let joining =
        meta.cluster().topology().and_then(|topology| topology.joining_vnode()).map(|(vnode, _)| vnode);
    required_groups(meta).into_iter().chain(joining).collect()
}
