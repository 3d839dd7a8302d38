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
use types::{Instant, NodeId, RaftIndex, VnodeId};

use super::stale_wait::Scope;
use super::{Metadata, MetadataEvent, forwarding};
use crate::api::action::{Action, Actions};
use crate::api::event::RpcId;
use crate::node::Context;

/// Timeout for a barrier, across all its groups.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(15);
/// Outlasts the loss of a leader, and still lets the clients of a cut-off node move soon.
const TOPIC_END_TIMEOUT: Duration = Duration::from_secs(3);
const STALE_METADATA_TIMEOUT: Duration = Duration::from_secs(5);

/// Identifies the caller. Each purpose has at most one barrier in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BarrierPurpose {
    /// Sealed segments are about to expire.
    Retention,
    /// Local replicas are about to be compared with the metadata.
    OrphanGc,
    /// Deleted policies are about to be checked for remaining bindings.
    PolicyPurge,
    /// A request refers to something missing from the local metadata.
    StaleMetadata(Scope),
    /// None of the listed replicas appears to have the requested records.
    ReplicaLookup,
    /// A reader is about to be told where a topic of this vnode ends.
    TopicEnd(VnodeId),
    /// The vnode may have lost its quorum.
    Quorum(VnodeId),
}

impl BarrierPurpose {
    fn timeout(self) -> Duration {
        match self {
            Self::TopicEnd(_) | Self::Quorum(_) => TOPIC_END_TIMEOUT,
            Self::StaleMetadata(_) | Self::ReplicaLookup => STALE_METADATA_TIMEOUT,
            Self::Retention | Self::OrphanGc | Self::PolicyPurge => BARRIER_TIMEOUT,
        }
    }

    fn delays_clients(self) -> bool {
        matches!(self, Self::TopicEnd(_) | Self::StaleMetadata(_) | Self::ReplicaLookup)
    }
}

/// Progress of a barrier in one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// No request is in flight: none was sent, or the last one failed.
    Idle,
    /// Waiting for a read index from the local replica.
    LocalRead(ReadId),
    /// Waiting for a read index from a peer.
    RemoteRead(RpcId, NodeId),
    /// Waiting for the local state to reach this index.
    AwaitingApply(RaftIndex),
}

#[derive(Debug)]
struct ReadBarrier {
    groups: BTreeMap<VnodeId, Stage>,
    deadline: Instant,
}

/// Barriers in progress.
#[derive(Debug, Default)]
pub(super) struct ReadBarriers {
    pending: BTreeMap<BarrierPurpose, ReadBarrier>,
    next_read: u64,
}

impl ReadBarriers {
    /// Adds a barrier unless its purpose has one. The next tick sends its request.
    pub(super) fn ensure(&mut self, purpose: BarrierPurpose, group: VnodeId, now: Instant) {
        let deadline = now.plus(purpose.timeout());
        self.pending
            .entry(purpose)
            .or_insert_with(|| ReadBarrier { groups: [(group, Stage::Idle)].into(), deadline });
    }

    pub(super) fn cancel(&mut self, purpose: BarrierPurpose) {
        self.pending.remove(&purpose);
    }

    fn stages(&mut self) -> impl Iterator<Item = (VnodeId, &mut Stage)> {
        self.pending
            .values_mut()
            .flat_map(|barrier| barrier.groups.iter_mut().map(|(group, stage)| (*group, stage)))
    }

    /// Resets requests sent to `node` so that they are retried.
    pub(super) fn on_peer_disconnected(&mut self, node: NodeId) {
        for (_, stage) in self.stages() {
            if matches!(stage, Stage::RemoteRead(_, target) if *target == node) {
                *stage = Stage::Idle;
            }
        }
    }

    pub(super) fn on_local_read_index(&mut self, id: ReadId, reply: &ReadIndexReply) {
        for (_, stage) in self.stages() {
            if *stage == Stage::LocalRead(id) {
                *stage = stage_after(reply);
            }
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.pending.values().map(|barrier| barrier.deadline).min()
    }
}

fn stage_after(reply: &ReadIndexReply) -> Stage {
    match reply {
        ReadIndexReply::Ready(index) => Stage::AwaitingApply(*index),
        ReadIndexReply::NotLeader { .. } | ReadIndexReply::Overloaded => Stage::Idle,
    }
}

impl Context {
    /// Starts a read barrier on `groups`, replacing any earlier one with the same purpose. One
    /// [`MetadataEvent::ReadBarrierDone`] reports the result.
    pub(crate) fn start_read_barrier(
        &mut self,
        purpose: BarrierPurpose,
        groups: impl IntoIterator<Item = VnodeId>,
    ) {
        let own: BTreeSet<VnodeId> = groups.into_iter().collect();
        let groups = own.iter().map(|group| (*group, Stage::Idle)).collect();
        let deadline = self.now.plus(purpose.timeout());
        self.meta.read_barriers.pending.insert(purpose, ReadBarrier { groups, deadline });
        self.meta.request_read_indexes(own, &mut self.out);
        self.meta.drain_events(&mut self.out);
    }
}

impl Metadata {
    /// Whether this node has nobody to ask for a read index of `group`.
    pub(crate) fn is_cut_off_from(&self, group: VnodeId) -> bool {
        self.connected.is_empty() && !self.leads(group) || self.lacks_quorum(group)
    }

    /// Requests a read index for every idle group.
    pub(super) fn send_barrier_requests(&mut self, out: &mut Actions) {
        let idle = self
            .read_barriers
            .stages()
            .filter(|(_, stage)| **stage == Stage::Idle)
            .map(|(group, _)| group)
            .collect();
        self.request_read_indexes(idle, out);
    }

    fn request_read_indexes(&mut self, groups: BTreeSet<VnodeId>, out: &mut Actions) {
        for group in groups {
            let stage = if self.leads(group) {
                let id = ReadId(self.read_barriers.next_read);
                self.read_barriers.next_read += 1;
                self.host.read(group, id);
                Stage::LocalRead(id)
            } else {
                let Some(to) = self.read_index_target(group) else {
                    continue;
                };
                let rpc = self.allocate_rpc_id();
                let message = Message::ReadIndex { vnode: group };
                out.push(Action::SendRequest { to, rpc, message, timeout: forwarding::RPC_TIMEOUT });
                Stage::RemoteRead(rpc, to)
            };
            for (other_group, other_stage) in self.read_barriers.stages() {
                if other_group == group && *other_stage == Stage::Idle {
                    *other_stage = stage;
                }
            }
        }
    }

    /// Handles a peer's reply. `None` means that the RPC failed and will be retried.
    pub(super) fn on_barrier_reply(&mut self, rpc_id: RpcId, reply: Option<&ReadIndexReply>) {
        let mut matched = None;
        for (group, stage) in self.read_barriers.stages() {
            if let Stage::RemoteRead(pending_id, target) = *stage
                && pending_id == rpc_id
            {
                *stage = reply.map_or(Stage::Idle, stage_after);
                matched = Some((group, target));
            }
        }
        let Some((group, target)) = matched else { return };
        match reply {
            Some(ReadIndexReply::Ready(_)) => self.forwarder.set_hint(group, Some(target)),
            Some(ReadIndexReply::NotLeader { hint }) => {
                self.forwarder.set_hint(group, hint.filter(|hint| ![target, self.node()].contains(hint)));
            }
            Some(ReadIndexReply::Overloaded) | None => {}
        }
    }

    /// Emits an event for each barrier that has succeeded or timed out.
    pub(super) fn complete_read_barriers(&mut self) {
        if self.read_barriers.pending.is_empty() {
            return;
        }
        let is_caught_up = |(group, stage): (&VnodeId, &Stage)| match stage {
            Stage::AwaitingApply(index) => self.applied_index(*group) >= *index,
            Stage::Idle | Stage::LocalRead(_) | Stage::RemoteRead(..) => false,
        };
        let outcome = |(purpose, barrier): (&BarrierPurpose, &ReadBarrier)| {
            let confirmed = barrier.groups.iter().all(is_caught_up);
            // A client is better served by another broker than by waiting for this one to reconnect.
            let gives_up =
                purpose.delays_clients() && barrier.groups.keys().any(|group| self.is_cut_off_from(*group));
            (confirmed || gives_up || barrier.deadline <= self.now).then_some((*purpose, confirmed))
        };
        let finished: Vec<(BarrierPurpose, bool)> =
            self.read_barriers.pending.iter().filter_map(outcome).collect();
        for (purpose, confirmed) in finished {
            if let Some(barrier) = self.read_barriers.pending.remove(&purpose)
                && !confirmed
            {
                barrier.groups.into_keys().for_each(|group| self.probe_quorum(group));
            }
            self.events.push(MetadataEvent::ReadBarrierDone { purpose, confirmed });
        }
    }
}
