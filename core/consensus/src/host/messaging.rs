//! Messaging between Raft hosts.
//!
//! Validates senders, routes messages to replicas, and reminds removed replicas to delete their state.
//! Outgoing messages queue per peer until [`Host::take_outbox`], with heartbeats coalesced across groups. Any
//! message may be lost.

use bytes::Bytes;
use raft::{Members, Message, ReplicaId, Role};
use types::collections::SortedMap;
use types::{NodeId, VnodeId};

use super::{Host, Slot, Stage};
use crate::action::Action;
use crate::envelope::RaftEnvelope;
use crate::heartbeat_batch::{HEARTBEATS_MAX, Heartbeat};

/// Ticks between `Forget` reminders to a removed replica.
const REMIND_TICKS: u32 = 10;
/// A replica that returns after this many reminders gets a `Forget` in reply to its next message.
const REMINDERS_MAX: u32 = 20;

/// Messages queued for one peer.
#[derive(Debug, Default)]
pub(super) struct PeerOutbox {
    /// In send order.
    envelopes: Vec<(VnodeId, Bytes)>,
    heartbeats: Vec<Heartbeat>,
}

impl PeerOutbox {
    /// Encodes everything queued. Heartbeats may be reordered relative to other messages, as they may be on
    /// the network.
    fn into_envelopes(self, local: NodeId) -> Vec<(VnodeId, Bytes)> {
        let Self { mut envelopes, heartbeats } = self;
        for heartbeats in heartbeats.chunks(HEARTBEATS_MAX) {
            let envelope = match heartbeats {
                [single] => RaftEnvelope::Message(single.to_message(local)),
                several => RaftEnvelope::Heartbeats(several.to_vec()),
            };
            envelopes.push((heartbeats[0].group, envelope.encode()));
        }
        envelopes
    }
}

/// Removed replicas that the leader still has to notify.
#[derive(Debug, Default)]
pub(super) struct Departed {
    members: SortedMap<ReplicaId, NodeId>,
    removed: SortedMap<ReplicaId, (NodeId, u32)>,
    ticks: u32,
}

impl Departed {
    /// Starts tracking from the given membership.
    pub(super) fn new(members: &Members) -> Self {
        Self { members: by_replica(members), ..Self::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.removed.is_empty()
    }
}

fn by_replica(members: &Members) -> SortedMap<ReplicaId, NodeId> {
    members.iter().map(|(member, _)| (member.replica, member.node)).collect()
}

impl Host {
    /// Takes all queued envelopes, per peer and in send order. A heartbeat batch is labelled with one of its
    /// groups.
    pub fn take_outbox(&mut self) -> impl Iterator<Item = (NodeId, Vec<(VnodeId, Bytes)>)> + use<> {
        let local = self.config.node;
        let outboxes = std::mem::take(&mut self.outbox).into_iter();
        outboxes.map(move |(to, outbox)| (to, outbox.into_envelopes(local)))
    }

    pub(super) fn send(&mut self, to: NodeId, group: VnodeId, envelope: &RaftEnvelope) {
        self.outbox.entry(to).or_default().envelopes.push((group, envelope.encode()));
    }

    pub(super) fn send_message(&mut self, to: NodeId, group: VnodeId, message: Message) {
        match Heartbeat::from_message(group, &message) {
            Some(heartbeat) => self.outbox.entry(to).or_default().heartbeats.push(heartbeat),
            None => self.send(to, group, &RaftEnvelope::Message(message)),
        }
    }

    /// Handles an envelope from an authenticated peer. Ignores it and returns `false` if it is malformed or
    /// claims another sender.
    pub fn receive(&mut self, from: NodeId, group: VnodeId, envelope: Bytes) -> bool {
        match RaftEnvelope::decode(envelope) {
            // Until the registry is read, a message for an existing replica would look like a request to
            // create one.
            Ok(_) if !self.is_loaded => true,
            Ok(RaftEnvelope::Message(message)) if message.from.node == from => {
                self.receive_message(group, message);
                true
            }
            Ok(RaftEnvelope::Heartbeats(heartbeats)) => {
                for heartbeat in heartbeats {
                    self.receive_message(heartbeat.group, heartbeat.to_message(from));
                }
                true
            }
            Ok(RaftEnvelope::Forget(replica)) => {
                self.leave(group, replica);
                true
            }
            Ok(RaftEnvelope::MembershipProbe(replica)) => {
                if self.group(group).is_some_and(|group| group.may_forget(replica)) {
                    self.send(from, group, &RaftEnvelope::Forget(replica));
                }
                true
            }
            Ok(RaftEnvelope::Lost(replica)) => {
                self.on_member_lost(from, group, replica);
                true
            }
            Ok(RaftEnvelope::Message(_)) | Err(_) => false,
        }
    }

    /// Asks `nodes` whether each leaderless or lost local replica is still a member. Call periodically with
    /// every node: the replica may have been removed while unreachable, along with all the members that it
    /// knew.
    pub fn probe_membership(&mut self, nodes: &[NodeId]) {
        let is_leaderless = |slot: &Slot| match &slot.stage {
            Stage::Running(running) => !running.has_recent_leader(),
            Stage::Lost => true,
            Stage::Preparing | Stage::Loaded(_) => false,
        };
        let leaderless = self.slots.iter().filter(|(_, slot)| is_leaderless(slot));
        let leaderless: Vec<_> = leaderless.map(|(group, slot)| (*group, slot.replica)).collect();
        for (group, replica) in leaderless {
            for node in nodes {
                if *node != self.config.node {
                    self.send(*node, group, &RaftEnvelope::MembershipProbe(replica));
                }
            }
        }
    }

    fn receive_message(&mut self, group: VnodeId, message: Message) {
        let Some(slot) = self.slots.get(&group) else { return self.join(group, message.to) };
        if message.to > slot.replica {
            return self.join(group, message.to);
        }
        if message.to < slot.replica {
            return;
        }
        let from = message.from;
        let running = match &slot.stage {
            Stage::Running(running) => running,
            Stage::Lost => return self.send(from.node, group, &RaftEnvelope::Lost(message.to)),
            Stage::Preparing | Stage::Loaded(_) => return,
        };
        if running.may_forget(from.replica) {
            self.send(from.node, group, &RaftEnvelope::Forget(from.replica));
        }
        self.step(group, raft::Event::Receive(message));
    }

    /// Handles a member's report that it has lost its data. Only the leader can act on it.
    fn on_member_lost(&mut self, node: NodeId, group: VnodeId, replica: ReplicaId) {
        let Some(running) = self.group(group).filter(|running| running.role() == Role::Leader) else {
            return;
        };
        if running.members().iter().any(|(member, _)| (member.replica, member.node) == (replica, node)) {
            self.emit(Action::MemberLost { group, node });
        }
    }

    /// Drops the queue for `node` and tells its groups that recent messages may have been lost.
    pub fn on_peer_disconnected(&mut self, node: NodeId) {
        self.outbox.remove(&node);
        for group in self.running_groups() {
            let is_member = |(member, _): (raft::Member, _)| member.node == node;
            if self.group(group).is_some_and(|group| group.members().iter().any(is_member)) {
                self.step(group, raft::Event::Unreachable(node));
            }
        }
    }

    pub(super) fn record_departures(&mut self, group: VnodeId, members: &Members) {
        let Some(slot) = self.slots.get_mut(&group) else { return };
        let before = std::mem::replace(&mut slot.departed.members, by_replica(members));
        for (replica, node) in before {
            if !slot.departed.members.contains_key(&replica) {
                slot.departed.removed.insert(replica, (node, 0));
            }
        }
    }

    /// On the leader, periodically sends `Forget` to removed replicas.
    pub(super) fn remind_departed(&mut self, group: VnodeId) {
        let Some(slot) = self.slots.get_mut(&group) else { return };
        let Stage::Running(running) = &slot.stage else { return };
        let departed = &mut slot.departed;
        if departed.removed.is_empty() {
            return;
        }
        if running.role() != Role::Leader {
            departed.removed.clear();
            return;
        }
        departed.ticks += 1;
        if departed.ticks % REMIND_TICKS != 1 {
            return;
        }
        let mut to_remind = Vec::new();
        departed.removed.retain(|replica, (node, reminders)| {
            if running.may_forget(*replica) {
                *reminders += 1;
                to_remind.push((*node, *replica));
            }
            *reminders < REMINDERS_MAX
        });
        for (node, replica) in to_remind {
            self.send(node, group, &RaftEnvelope::Forget(replica));
        }
    }
}
