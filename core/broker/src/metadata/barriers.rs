//! Read barriers: wait until the local metadata includes everything committed before the barrier started.
//!
//! Code that deletes data must not act on stale metadata, because an unapplied entry may raise a retention
//! limit or register a segment. It first runs a Raft `ReadIndex` on every group that it will read, and
//! continues once those indexes are applied locally.
//!
//! A vnode in doubt is probed with a barrier. If that times out, its requests fail at once instead of filling
//! the queues that all topics share, until a probe succeeds or its members reconnect. A wrong verdict only
//! causes retryable errors.
//!
//! Invariants:
//! - A group passes the barrier only after a quorum-confirmed leader has returned a read index and the local
//!   state has reached it. A sole voter is its own quorum, and passes within the step, without I/O.
//! - Every barrier either succeeds or times out.
//!
//! | A node runs a barrier before it | If the barrier fails |
//! |---|---|
//! | Serves a vnode's topics after a start, or deletes data | It does neither |
//! | Says that a topic or range is unknown | `unavailable` |
//! | Denies a request | `stale_permissions` |
//! | Starts a read at committed positions | A member of the vnode uses its own, and may redeliver |
//! | Lists or describes topics, users or grants | The local state answers |
//! | Looks up the user of a login, or extends sessions | The same, until the permissions expire |

use std::time::Duration;

use peer::Message;
use raft::ReadId;
use types::collections::{SortedMap, SortedSet};
use types::{Instant, NodeId, RaftIndex, VnodeId, WallTime};
use wire::Reason;

use super::CLUSTER;
use super::catalog::Catalog;
use super::leader_calls::{LeaderCalls, Retry, Target};
use super::raft_groups::{Env, RaftGroups};
use crate::runtime::tags::Barrier;
use crate::runtime::tags::metadata::{MetadataCall, MetadataTimer};
use crate::runtime::{Completion, Runtime};

/// Timeout for a barrier, across all its groups.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(15);
/// Outlasts the loss of a leader, and still lets the clients of a cut-off node move soon.
const TOPIC_END_TIMEOUT: Duration = Duration::from_secs(3);
const STALE_METADATA_TIMEOUT: Duration = Duration::from_secs(5);
/// For requests that use the local metadata if their barrier fails.
const FALLBACK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long after the start of a successful barrier a node may hash keys over the partition counts of its vnodes.
pub(crate) const PARTITION_COUNT_LEASE: Duration = Duration::from_secs(2);

pub(crate) fn timeout(tag: Barrier) -> Duration {
    match tag {
        Barrier::TopicEnd(_) | Barrier::Quorum(_) => TOPIC_END_TIMEOUT,
        Barrier::Retention | Barrier::OrphanGc | Barrier::Permissions => BARRIER_TIMEOUT,
        Barrier::Login(_) | Barrier::Report(_) | Barrier::Switch(_) => FALLBACK_TIMEOUT,
        _ => STALE_METADATA_TIMEOUT,
    }
}

fn delays_clients(tag: Barrier) -> bool {
    !matches!(tag, Barrier::Retention | Barrier::OrphanGc | Barrier::Quorum(_) | Barrier::Job(_))
}

/// Progress of a barrier in one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// No request is in flight: none was sent, or the last one failed.
    Idle,
    /// Waiting for a read index.
    Reading(ReadId),
    /// Waiting for the local state to reach this index.
    AwaitingApply(RaftIndex),
}

#[derive(Debug, Default)]
pub(crate) struct Barriers {
    pending: SortedMap<Barrier, SortedMap<VnodeId, Stage>>,
    /// The groups for which the next flush requests a read index.
    to_request: SortedSet<VnodeId>,
    next_read: u64,
    /// The latest lease renewal that this node has seen.
    renewed_at: WallTime,
    /// When the cluster metadata, with its users and grants, was last known to be current.
    confirmed_at: Instant,
    /// When the [`PARTITION_COUNT_LEASE`] of each group ends.
    count_leases: SortedMap<VnodeId, Instant>,
    /// When each pending barrier started.
    started_at: SortedMap<Barrier, Instant>,
}

impl Barriers {
    /// Starts a read barrier on `groups`, replacing any earlier one with the same tag.
    pub(crate) fn start(
        &mut self,
        rt: &mut Runtime,
        tag: Barrier,
        groups: impl IntoIterator<Item = VnodeId>,
    ) {
        self.insert(rt, tag, groups);
        self.to_request.extend(self.pending[&tag].keys());
        rt.wake_metadata();
    }

    fn insert(&mut self, rt: &mut Runtime, tag: Barrier, groups: impl IntoIterator<Item = VnodeId>) {
        self.pending.insert(tag, groups.into_iter().map(|group| (group, Stage::Idle)).collect());
        self.started_at.insert(tag, rt.now);
        rt.after(timeout(tag), MetadataTimer::BarrierTimeout(tag));
    }

    pub(super) fn is_pending(&self, tag: Barrier) -> bool {
        self.pending.contains_key(&tag)
    }

    /// Removes a barrier and returns its groups.
    fn remove(&mut self, rt: &mut Runtime, tag: Barrier) -> Vec<VnodeId> {
        rt.timers.cancel(MetadataTimer::BarrierTimeout(tag));
        self.started_at.remove(&tag);
        self.pending.remove(&tag).unwrap_or_default().into_keys().collect()
    }

    /// Moves `group` on in all barriers where it is at stage `from`.
    fn advance(&mut self, group: VnodeId, from: Stage, to: Stage) {
        let stages = self.pending.values_mut().filter_map(|groups| groups.get_mut(&group));
        stages.filter(|stage| **stage == from).for_each(|stage| *stage = to);
    }

    /// Without an index, the next tick asks again.
    pub(super) fn on_read_index(&mut self, group: VnodeId, id: ReadId, index: Option<RaftIndex>) {
        self.advance(group, Stage::Reading(id), index.map_or(Stage::Idle, Stage::AwaitingApply));
    }

    /// Probes the vnodes that are in doubt, and repeats the requests that failed.
    pub(super) fn tick(&mut self, env: &mut Env<'_>, is_isolated_from: impl Fn(VnodeId) -> bool) {
        self.count_leases.retain(|_, end| *end > env.rt.now);
        for vnode in env.meta.ring_vnodes() {
            if env.raft.failed_quorum_probe(vnode)
                || is_isolated_from(vnode)
                || env.raft.has_lost_replica(vnode)
                || !env.raft.reaches_majority_of(env.meta, vnode)
            {
                self.probe_quorum(env.rt, env.meta, env.raft, vnode);
            }
        }
        let idle = self.pending.values().flatten().filter(|(_, stage)| **stage == Stage::Idle);
        self.to_request.extend(idle.map(|(group, _)| *group));
    }

    pub(super) fn request_read_indexes(&mut self, env: &mut Env<'_>, calls: &mut LeaderCalls) {
        while let Some(vnode) = self.to_request.pop_first() {
            let id = ReadId(self.next_read);
            self.next_read += 1;
            self.advance(vnode, Stage::Idle, Stage::Reading(id));
            if env.raft.leads(vnode) {
                env.raft.host.read(vnode, id);
            } else {
                let tag = MetadataCall::ReadIndex(vnode, id).into();
                calls.start(env, Target::Group(vnode), Message::ReadIndex { vnode }, Retry::Idempotent, tag);
            }
        }
    }

    /// Finishes each barrier that has succeeded or cannot succeed soon.
    pub(super) fn complete(&mut self, env: &mut Env<'_>) {
        if self.pending.is_empty() {
            return;
        }
        let meta = env.meta;
        let raft = &*env.raft;
        let finished = self.pending.iter().filter_map(|(tag, groups)| {
            let confirmed = groups.iter().all(|(group, stage)| match stage {
                Stage::AwaitingApply(index) => raft.applied_index(meta, *group) >= *index,
                // A failed log gives no read index. Clients still read, but nothing may be deleted: the log
                // may hold entries that a restart commits.
                _ => delays_clients(*tag) && raft.is_sole_voter(*group),
            });
            // A client is better served by another broker than by waiting for this one to reconnect.
            let gives_up = delays_clients(*tag) && groups.keys().any(|group| raft.is_cut_off_from(*group));
            (confirmed || gives_up).then_some((*tag, confirmed))
        });
        for (tag, confirmed) in finished.collect::<Vec<_>>() {
            self.finish(env, tag, confirmed);
        }
    }

    pub(super) fn finish(&mut self, env: &mut Env<'_>, tag: Barrier, confirmed: bool) {
        let started_at = self.started_at.get(&tag).copied().unwrap_or_default();
        let groups = self.remove(env.rt, tag);
        if confirmed {
            for group in groups {
                let end = self.count_leases.entry(group).or_default();
                *end = started_at.plus(PARTITION_COUNT_LEASE).max(*end);
            }
        } else {
            groups.into_iter().for_each(|group| self.probe_quorum(env.rt, env.meta, env.raft, group));
        }
        if confirmed && tag == Barrier::Permissions {
            // Nothing waits for it, and a report would wake every owner of an idle node.
            return self.confirm_cluster_metadata(started_at);
        }
        if let Barrier::Quorum(vnode) = tag {
            env.raft.on_quorum_probe(vnode, confirmed);
        }
        env.rt.report_metadata(Completion::Barrier { tag, confirmed });
    }

    /// Whether this node knows of all partitions whose addition to a topic of `vnode` has been acknowledged.
    pub(crate) fn knows_partition_counts(&self, raft: &RaftGroups, vnode: VnodeId, now: Instant) -> bool {
        self.count_leases.get(&vnode).is_some_and(|end| now < *end) || raft.is_sole_voter(vnode)
    }

    /// Has the next tick send a probe, unless one is in progress. Call it when a request has timed out.
    pub(crate) fn probe_quorum(
        &mut self,
        rt: &mut Runtime,
        meta: &Catalog,
        raft: &RaftGroups,
        vnode: VnodeId,
    ) {
        let tag = Barrier::Quorum(vnode);
        if vnode != CLUSTER
            && !self.is_pending(tag)
            && !raft.connected_peers().is_empty()
            && meta.is_loaded(vnode)
        {
            self.insert(rt, tag, [vnode]);
        }
    }

    /// Lets requests wait again for the vnodes in which `node`, which has just connected, allows an election.
    pub(super) fn reconsider_quorums(&mut self, env: &mut Env<'_>, node: NodeId) {
        for vnode in env.meta.ring_vnodes() {
            if env.meta.placement(vnode).contains(&node) && env.raft.reaches_majority_of(env.meta, vnode) {
                env.raft.on_quorum_probe(vnode, true);
                self.remove(env.rt, Barrier::Quorum(vnode));
                // The member may have returned without its replica, which only other members would notice.
                if env.raft.group(vnode).is_none() {
                    self.probe_quorum(env.rt, env.meta, env.raft, vnode);
                }
            }
        }
    }

    /// The leader renews its lease through the cluster Raft group every few seconds, which paces the confirmations.
    /// A renewal is not one itself: a node that lags applies old ones, and only a wall clock could tell their age.
    pub(super) fn observe_lease_renewal(&mut self, env: &mut Env<'_>) {
        let renewed_at = env.meta.cluster().lease().renewed_at;
        if env.meta.is_cluster_recovered()
            && std::mem::replace(&mut self.renewed_at, renewed_at) != renewed_at
        {
            self.request_confirmation(env);
        }
    }

    /// Starts to confirm the cluster metadata, unless that is in progress.
    pub(super) fn request_confirmation(&mut self, env: &mut Env<'_>) {
        if env.raft.is_sole_voter(CLUSTER) {
            self.confirm_cluster_metadata(env.rt.now);
        } else if !self.is_pending(Barrier::Permissions) {
            self.start(env.rt, Barrier::Permissions, [CLUSTER]);
        }
    }

    /// Records that the local cluster metadata has every change that was acknowledged before `at`.
    pub(crate) fn confirm_cluster_metadata(&mut self, at: Instant) {
        self.confirmed_at = self.confirmed_at.max(at);
    }

    /// The time since the latest confirmation.
    pub(crate) fn cluster_metadata_age(&self, now: Instant) -> Duration {
        now.since(self.confirmed_at)
    }
}

/// The error for a request whose topic was closed or deleted after its name was resolved. The name may have
/// belonged to a new topic all along, which only the read barrier of a retry can show.
pub(crate) fn retriable_if_stale(reason: Reason) -> Reason {
    match reason {
        Reason::NoSuchTopic => Reason::Unavailable,
        Reason::Unroutable => Reason::Sealed,
        _ => reason,
    }
}
