//! Read barriers: wait until the local metadata includes everything committed before the barrier started.
//!
//! Code that deletes data must not act on stale metadata, because an unapplied entry may raise a retention
//! limit or register a segment. It first runs a Raft `ReadIndex` on every group that it will read, and
//! continues once those indexes are applied locally.
//!
//! Invariants:
//! - A group passes the barrier only after a quorum-confirmed leader has returned a read index and the local
//!   state has reached it.
//! - Every barrier either succeeds or times out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peer::Message;
use peer::message::ReadIndexReply;
use raft::ReadId;
use types::{RaftIndex, VnodeId};

use super::{Metadata, forwarding};
use crate::api::event::RpcId;
use crate::runtime::tags::Barrier;
use crate::runtime::tags::metadata::{MetadataRpc, MetadataTimer};
use crate::runtime::{Completion, Runtime};

/// Timeout for a barrier, across all its groups.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(15);
/// Outlasts the loss of a leader, and still lets the clients of a cut-off node move soon.
const TOPIC_END_TIMEOUT: Duration = Duration::from_secs(3);
const STALE_METADATA_TIMEOUT: Duration = Duration::from_secs(5);
/// For requests that use the local metadata if their barrier fails.
const FALLBACK_TIMEOUT: Duration = Duration::from_secs(1);

fn timeout(tag: Barrier) -> Duration {
    match tag {
        Barrier::TopicEnd(_) | Barrier::Quorum(_) => TOPIC_END_TIMEOUT,
        Barrier::Retention | Barrier::OrphanGc => BARRIER_TIMEOUT,
        Barrier::Login(_) | Barrier::Report(_) => FALLBACK_TIMEOUT,
        _ => STALE_METADATA_TIMEOUT,
    }
}

fn delays_clients(tag: Barrier) -> bool {
    !matches!(tag, Barrier::Retention | Barrier::OrphanGc | Barrier::Quorum(_))
}

/// Progress of a barrier in one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// No request is in flight: none was sent, or the last one failed.
    Idle,
    /// Waiting for a read index from the local replica.
    LocalRead(ReadId),
    /// Waiting for a read index from a peer.
    RemoteRead(RpcId),
    /// Waiting for the local state to reach this index.
    AwaitingApply(RaftIndex),
}

/// Barriers in progress.
#[derive(Debug, Default)]
pub(super) struct ReadBarriers {
    pending: BTreeMap<Barrier, BTreeMap<VnodeId, Stage>>,
    next_read: u64,
}

impl ReadBarriers {
    fn insert(&mut self, rt: &mut Runtime, tag: Barrier, groups: &BTreeSet<VnodeId>) {
        self.pending.insert(tag, groups.iter().map(|group| (*group, Stage::Idle)).collect());
        rt.after(timeout(tag), MetadataTimer::BarrierTimeout(tag));
    }

    /// Adds a barrier unless its tag has one. The next tick sends its request.
    pub(super) fn ensure(&mut self, rt: &mut Runtime, tag: Barrier, group: VnodeId) {
        if !self.pending.contains_key(&tag) {
            self.insert(rt, tag, &[group].into());
        }
    }

    /// Removes a barrier and returns its groups.
    pub(super) fn remove(&mut self, rt: &mut Runtime, tag: Barrier) -> Vec<VnodeId> {
        rt.timers.cancel(MetadataTimer::BarrierTimeout(tag));
        self.pending.remove(&tag).unwrap_or_default().into_keys().collect()
    }

    /// Moves `group` on in all barriers where it is at stage `from`.
    fn advance(&mut self, group: VnodeId, from: Stage, to: Stage) {
        let stages = self.pending.values_mut().filter_map(|groups| groups.get_mut(&group));
        stages.filter(|stage| **stage == from).for_each(|stage| *stage = to);
    }

    pub(super) fn on_local_read_index(&mut self, group: VnodeId, id: ReadId, reply: &ReadIndexReply) {
        let next =
            if let ReadIndexReply::Ready(index) = reply { Stage::AwaitingApply(*index) } else { Stage::Idle };
        self.advance(group, Stage::LocalRead(id), next);
    }

    /// Without an index, the next tick asks again.
    pub(super) fn on_remote_read_index(&mut self, group: VnodeId, rpc: RpcId, index: Option<RaftIndex>) {
        self.advance(group, Stage::RemoteRead(rpc), index.map_or(Stage::Idle, Stage::AwaitingApply));
    }
}

impl Metadata {
    /// Starts a read barrier on `groups`, replacing any earlier one with the same tag.
    pub(crate) fn start_read_barrier(
        &mut self,
        rt: &mut Runtime,
        tag: Barrier,
        groups: impl IntoIterator<Item = VnodeId>,
    ) {
        let groups = groups.into_iter().collect();
        self.read_barriers.insert(rt, tag, &groups);
        self.request_read_indexes(rt, groups);
        self.drain(rt);
    }

    /// Whether this node has nobody to ask for a read index of `group`.
    pub(crate) fn is_cut_off_from(&self, group: VnodeId) -> bool {
        self.connected.is_empty() && !self.leads(group) || self.lacks_quorum(group)
    }

    /// Requests a read index for every idle group.
    pub(super) fn send_barrier_requests(&mut self, rt: &mut Runtime) {
        let stages = self.read_barriers.pending.values().flatten();
        let idle = stages.filter(|(_, stage)| **stage == Stage::Idle).map(|(group, _)| *group).collect();
        self.request_read_indexes(rt, idle);
    }

    fn request_read_indexes(&mut self, rt: &mut Runtime, groups: BTreeSet<VnodeId>) {
        for vnode in groups {
            if self.leads(vnode) {
                let id = ReadId(self.read_barriers.next_read);
                self.read_barriers.next_read += 1;
                self.host.read(vnode, id);
                self.read_barriers.advance(vnode, Stage::Idle, Stage::LocalRead(id));
            } else if let Some(to) = self.read_index_target(vnode) {
                let message = Message::ReadIndex { vnode };
                let rpc = rt.call(to, MetadataRpc::ReadIndex(vnode), message, forwarding::RPC_TIMEOUT);
                self.read_barriers.advance(vnode, Stage::Idle, Stage::RemoteRead(rpc));
            }
        }
    }

    /// Finishes each barrier that has succeeded or cannot succeed soon.
    pub(super) fn complete_read_barriers(&mut self, rt: &mut Runtime) {
        let is_caught_up = |(group, stage): (&VnodeId, &Stage)| match stage {
            Stage::AwaitingApply(index) => self.applied_index(*group) >= *index,
            _ => false,
        };
        let finished = self.read_barriers.pending.iter().filter_map(|(tag, groups)| {
            let confirmed = groups.iter().all(is_caught_up);
            // A client is better served by another broker than by waiting for this one to reconnect.
            let gives_up = delays_clients(*tag) && groups.keys().any(|group| self.is_cut_off_from(*group));
            (confirmed || gives_up).then_some((*tag, confirmed))
        });
        for (tag, confirmed) in finished.collect::<Vec<_>>() {
            self.finish_barrier(rt, tag, confirmed);
        }
    }

    pub(super) fn finish_barrier(&mut self, rt: &mut Runtime, tag: Barrier, confirmed: bool) {
        let groups = self.read_barriers.remove(rt, tag);
        if !confirmed {
            groups.into_iter().for_each(|group| self.probe_quorum(rt, group));
        }
        if let Barrier::Quorum(vnode) = tag {
            self.on_quorum_probe(vnode, confirmed);
        }
        self.completions.push(Completion::Barrier { tag, confirmed });
    }
}
