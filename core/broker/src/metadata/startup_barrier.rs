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

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use metadata::vnode::Ownership;
use peer::Message;
use raft::Group;
use types::{Instant, RaftIndex, TokenRange, TopicId, TopicName, VnodeId};

use super::routing::token_of;
use super::{CLUSTER, FIRST_VNODE, Metadata, forwarding};
use crate::runtime::tags::metadata::MetadataRpc;
use crate::runtime::{InternalEvent, Lifecycle, Runtime};

/// How long the start waits for vnodes of which most members are unreachable.
const UNREACHABLE_GRACE: Duration = Duration::from_secs(2);
/// How long it waits for any vnode.
const GRACE: Duration = Duration::from_secs(10);

/// The state of a node that serves only some vnodes.
#[derive(Debug)]
struct PartialStart {
    /// The vnodes reported as loaded, with their token ranges at that time.
    loaded: BTreeMap<VnodeId, Option<TokenRange>>,
    /// The ring version at the start, unless the ring was changing.
    ring_version: Option<u64>,
}

/// Progress of the startup barrier in each group.
#[derive(Debug, Default)]
pub(super) struct StartupBarrier {
    in_flight: BTreeSet<VnodeId>,
    read_indexes: BTreeMap<VnodeId, RaftIndex>,
    done: BTreeSet<VnodeId>,
    cluster_done_at: Instant,
    partial: Option<PartialStart>,
}

impl StartupBarrier {
    /// Without an index, the next tick asks again.
    pub(super) fn on_read_index(&mut self, group: VnodeId, index: Option<RaftIndex>) {
        self.in_flight.remove(&group);
        self.read_indexes.extend(index.map(|index| (group, index)));
    }
}

impl Metadata {
    /// Emits `ClusterRecovered` and then `MetadataRecovered`, once each.
    pub(super) fn report_recovery(&mut self) {
        if self.left_behind.is_some() {
            return;
        }
        if self.ready == (true, true) {
            return;
        }
        self.mark_passed_groups();
        if !self.ready.0 && self.startup_barrier.done.contains(&CLUSTER) && self.check_version_min() {
            self.ready.0 = true;
            self.startup_barrier.cluster_done_at = self.now;
            self.confirm_cluster_metadata(self.now);
            self.cluster_changed = true;
            self.emit(InternalEvent::ClusterRecovered);
        }
        // The cluster metadata comes first because it lists the vnodes.
        if !self.ready.0 {
            return;
        }
        if !self.have_all_passed() {
            if !self.may_start_partially() {
                return;
            }
            let (loaded, ring_version) = (self.loadable_vnodes(false), self.stable_ring_version());
            self.startup_barrier.partial = Some(PartialStart { loaded, ring_version });
        }
        self.ready.1 = true;
        self.report(Lifecycle::MetadataRecovered);
    }

    /// After a partial start, emits `VnodeRecovered` for each vnode that has passed the barrier or has a new
    /// token range. Called on every tick.
    pub(super) fn report_late_vnodes(&mut self) {
        let Some(before) = self.startup_barrier.partial.take() else { return };
        self.mark_passed_groups();
        let is_complete = self.have_all_passed();
        let loaded = self.loadable_vnodes(is_complete);
        let is_same_ring = before.ring_version.is_some() && before.ring_version == self.stable_ring_version();
        for (&vnode, tokens) in &loaded {
            if before.loaded.get(&vnode) != Some(tokens) {
                let is_untouched = is_same_ring && !before.loaded.contains_key(&vnode);
                self.report(Lifecycle::VnodeRecovered { vnode, is_untouched });
            }
        }
        self.startup_barrier.partial = (!is_complete).then_some(PartialStart { loaded, ..before });
    }

    fn mark_passed_groups(&mut self) {
        for group in self.startup_groups() {
            let leads = self.host.group(group).is_some_and(Group::is_ready);
            let reached = self
                .startup_barrier
                .read_indexes
                .get(&group)
                .is_some_and(|index| self.applied_index(group) >= *index);
            if leads || reached {
                self.startup_barrier.done.insert(group);
            }
        }
    }

    /// The vnodes must also cover the whole ring, because topics in an uncovered token range may be migrating
    /// and missing from the local state.
    fn have_all_passed(&self) -> bool {
        let is_done = |group: VnodeId| self.startup_barrier.done.contains(&group);
        self.required_groups().into_iter().all(is_done) && self.is_covered(is_done)
    }

    fn may_start_partially(&self) -> bool {
        let waited = self.now.since(self.startup_barrier.cluster_done_at);
        if waited < UNREACHABLE_GRACE || self.connected.is_empty() {
            return false;
        }
        let (done, ring) = (&self.startup_barrier.done, self.ring_vnodes());
        let is_forming =
            ring.is_empty() || ring.iter().any(|vnode| done.contains(vnode) && self.is_unassigned(*vnode));
        let mut missing = self.all_vnodes();
        missing.retain(|vnode| !done.contains(vnode));
        let is_hopeless =
            !missing.is_empty() && missing.iter().all(|vnode| !self.reaches_majority_of(*vnode));
        !is_forming && (is_hopeless || waited >= GRACE)
    }

    fn is_unassigned(&self, vnode: VnodeId) -> bool {
        self.vnode_state(vnode).ownership() == Ownership::All && self.token_range_of(vnode).is_none()
    }

    fn loadable_vnodes(&self, is_complete: bool) -> BTreeMap<VnodeId, Option<TokenRange>> {
        let is_loadable = |vnode: &VnodeId| {
            is_complete || self.startup_barrier.done.contains(vnode) && !self.is_unassigned(*vnode)
        };
        self.all_vnodes()
            .into_iter()
            .filter(is_loadable)
            .map(|vnode| (vnode, self.token_range_of(vnode)))
            .collect()
    }

    fn stable_ring_version(&self) -> Option<u64> {
        self.cluster().topology().filter(|ring| ring.pending.is_none()).map(|ring| ring.version)
    }

    /// Whether every vnode has passed the barrier. Partial views may still hide topics.
    pub(crate) fn is_fully_loaded(&self) -> bool {
        self.ready.1 && self.startup_barrier.partial.is_none()
    }

    pub(crate) fn is_loaded(&self, vnode: VnodeId) -> bool {
        self.ready.1
            && self.startup_barrier.partial.as_ref().is_none_or(|start| start.loaded.contains_key(&vnode))
    }

    /// The vnodes of the ring that have not passed the barrier.
    pub(crate) fn unloaded_vnodes(&self) -> impl Iterator<Item = VnodeId> {
        self.ring_vnodes().into_iter().filter(|vnode| !self.is_loaded(*vnode))
    }

    /// Whether a loaded vnode answers for `name`, which need not exist.
    pub(crate) fn is_name_loaded(&self, name: &TopicName) -> bool {
        let Some(start) = &self.startup_barrier.partial else { return self.ready.1 && self.has_name(name) };
        let vnode = self.vnode_for_name(name);
        let tokens = start.loaded.get(&vnode).copied().flatten();
        tokens.is_some_and(|tokens| tokens.covers(token_of(name))) && self.is_authoritative_for(vnode, name)
    }

    /// Whether `topic` certainly belongs to no unloaded vnode, and no partial view hides it.
    pub(crate) fn is_topic_loaded(&self, topic: TopicId) -> bool {
        self.is_fully_loaded() && self.has_id(topic)
            || self.owner_of(topic).is_some_and(|vnode| self.is_loaded(vnode))
                && self.state_for(topic).topic(topic).is_some_and(|row| self.is_name_loaded(&row.name))
    }

    /// Whether the cluster metadata has passed the startup barrier.
    pub(crate) fn is_cluster_recovered(&self) -> bool {
        self.ready.0
    }

    /// Groups that must pass the barrier. Until a ring exists, the only vnode is the first one.
    fn required_groups(&self) -> Vec<VnodeId> {
        let ring = self.ring_vnodes();
        let first = ring.is_empty().then_some(FIRST_VNODE);
        std::iter::once(CLUSTER).chain(first).chain(ring).collect()
    }

    /// The required groups plus any joining vnode, which may already hold migrated topics.
    fn startup_groups(&self) -> Vec<VnodeId> {
        let joining =
            self.cluster().topology().and_then(|topology| topology.joining_vnode()).map(|(vnode, _)| vnode);
        self.required_groups().into_iter().chain(joining).collect()
    }

    /// Requests a read index for each group that still needs one.
    pub(super) fn send_startup_barrier_requests(&mut self, rt: &mut Runtime) {
        if self.is_fully_loaded() {
            return;
        }
        for group in self.startup_groups() {
            let known = self.startup_barrier.read_indexes.contains_key(&group)
                || self.startup_barrier.in_flight.contains(&group);
            if known || self.startup_barrier.done.contains(&group) || self.leads(group) {
                continue;
            }
            if let Some(to) = self.read_index_target(group) {
                self.startup_barrier.in_flight.insert(group);
                let message = Message::ReadIndex { vnode: group };
                rt.call(to, MetadataRpc::StartupIndex(group), message, forwarding::RPC_TIMEOUT);
            }
        }
    }
}
