//! Validates incoming packets before the engine sees them.
//!
//! The engine trusts its input. Each packet is therefore fully decoded first, and updates with a conflicting
//! identity or a stale incarnation are removed.

use std::iter;

use bytes::Bytes;
use foca::{Member, Message, State};
use types::{Instant, NodeId, limits};

use super::{Membership, Phase};
use crate::address::Address;
use crate::digest::MemberInfo;
use crate::engine::Identity;
use crate::event::{Action, Status};
use crate::packet::{Conflict, EngineMessage, Envelope, Packet, PacketError};

/// How long packets from a member's previous incarnation may still arrive after it moved to a new address.
const STALE_PACKET_GRACE: std::time::Duration = std::time::Duration::from_secs(30);

/// How a claimed identity compares with the one known for that node id.
enum Claim {
    /// The id is unknown, or the claim is the known identity or a higher incarnation.
    Valid,
    /// A lower incarnation at the same address.
    Stale,
    /// An equal or lower incarnation at another address.
    Conflict,
}

impl Membership {
    pub(super) fn receive(&mut self, now: Instant, bytes: Bytes, out: &mut Vec<Action>) {
        if self.phase != Phase::Running {
            return;
        }
        match self.codec.decode(bytes) {
            Ok(Packet::Gossip(envelope)) => self.receive_gossip(now, envelope, out),
            Ok(Packet::Conflict(conflict)) => self.receive_conflict(now, &conflict, out),
            Err(PacketError::Foreign) => self.counters.foreign += 1,
            Err(PacketError::ControlPlane) => self.counters.other_control_plane += 1,
            Err(PacketError::Mac) => self.counters.wrong_key += 1,
            Err(PacketError::Malformed(_)) => self.counters.malformed += 1,
        }
    }

    fn receive_gossip(&mut self, now: Instant, envelope: Envelope, out: &mut Vec<Action>) {
        let Ok(mut message) = EngineMessage::decode(envelope.engine, &self.local) else {
            self.counters.malformed += 1;
            return;
        };
        let source = message.header.src.clone();
        if source.node == self.local.node {
            self.on_own_id_claimed(&source, out);
            return;
        }
        // Drop packets addressed to another incarnation. An announce is exempt, because its sender may know
        // only an old one.
        let dst = &message.header.dst;
        let is_for_us = dst.node == self.local.node
            && (dst.incarnation == self.local.incarnation || message.header.message == Message::Announce);
        if !is_for_us
            || !self.check_sender(now, &source, out)
            || !self.check_replay(&source, envelope.sequence)
        {
            self.counters.stale += 1;
            return;
        }
        self.counters.received += 1;
        if !self.ensure_capacity(now, &source, out) {
            return;
        }
        // Reserve a slot for the sender itself.
        let is_unknown = !self.members.contains_key(&source.node);
        let mut free_slots = limits::MEMBERS_MAX.saturating_sub(self.members.len() + usize::from(is_unknown));
        let mut members = std::mem::take(&mut message.members);
        members.retain(|member| self.filter_update(now, member, &mut free_slots, out));
        if self.phase != Phase::Running {
            return;
        }
        message.members = members;
        if message.header.dst.incarnation == self.local.incarnation {
            self.refute_suspicion(now, envelope.suspected, out);
        }
        let bytes = message.encode();
        self.with_engine(now, |engine, output| engine.handle_data(&bytes, output), out);
        // A previously unknown sender has a replay window only now, so record the packet in it.
        self.check_replay(&source, envelope.sequence);
        for info in envelope.infos {
            self.merge_info(info, out);
        }
    }

    /// Returns whether the member table has a slot for the sender, evicting the oldest dead member if
    /// necessary.
    fn ensure_capacity(&mut self, now: Instant, source: &Identity, out: &mut Vec<Action>) -> bool {
        if self.members.contains_key(&source.node) || self.members.len() < limits::MEMBERS_MAX {
            return true;
        }
        let dead = self.members.iter().filter(|(_, entry)| entry.status == Status::Down);
        let oldest = dead.min_by_key(|(_, entry)| entry.deadline).map(|(node, _)| *node);
        if let Some(oldest) = oldest {
            self.forget(now, oldest, out);
        }
        oldest.is_some()
    }

    /// Returns `false` for a replayed packet. Packets from unknown senders always pass.
    fn check_replay(&mut self, source: &Identity, sequence: u64) -> bool {
        let Some(entry) = self.members.get_mut(&source.node) else { return true };
        entry.window.accept(source.incarnation.0, sequence)
    }

    /// Returns whether the sender's identity is valid. If not, sends it a conflict packet.
    fn check_sender(&mut self, now: Instant, source: &Identity, out: &mut Vec<Action>) -> bool {
        let claim = self.classify_claim(source);
        let Some(entry) = self.members.get(&source.node) else { return true };
        let kept = entry.identity.clone();
        let since = entry.since;
        match claim {
            Claim::Valid => return true,
            Claim::Stale => {}
            Claim::Conflict => {
                let may_be_delayed =
                    source.incarnation < kept.incarnation && now.since(since) < STALE_PACKET_GRACE;
                if !may_be_delayed {
                    self.report_duplicate(source.node, &kept.address, &source.address, out);
                }
            }
        }
        self.send_conflict(source, &kept, out);
        false
    }

    fn classify_claim(&self, claimant: &Identity) -> Claim {
        let Some(entry) = self.members.get(&claimant.node) else { return Claim::Valid };
        let is_same_address = entry.identity.address == claimant.address;
        if claimant.incarnation > entry.identity.incarnation {
            Claim::Valid
        } else if !is_same_address {
            Claim::Conflict
        } else if claimant.incarnation < entry.identity.incarnation {
            Claim::Stale
        } else {
            Claim::Valid
        }
    }

    fn send_conflict(&mut self, refused: &Identity, kept: &Identity, out: &mut Vec<Action>) {
        let conflict = Conflict {
            node: refused.node,
            incarnation: refused.incarnation,
            kept_incarnation: kept.incarnation,
            kept: kept.address.clone(),
        };
        self.send(&refused.address, &Packet::Conflict(conflict), out);
    }

    /// Reports a duplicate node id, once per pair of addresses.
    fn report_duplicate(&mut self, node: NodeId, kept: &Address, refused: &Address, out: &mut Vec<Action>) {
        let pair = (node, kept.clone(), refused.clone());
        if self.duplicates.contains(&pair) {
            return;
        }
        if self.duplicates.len() == limits::MEMBER_DUPLICATES_MAX {
            self.duplicates.pop_front();
        }
        self.duplicates.push_back(pair);
        out.push(Action::Duplicate { node, kept: kept.clone(), refused: refused.clone() });
    }

    /// Handles a packet whose sender has this node's id. A direct packet proves that the sender is alive.
    fn on_own_id_claimed(&mut self, other: &Identity, out: &mut Vec<Action>) {
        let local = self.local.clone();
        if other.address == local.address {
            // Either this node is its own seed, or the packet is from its earlier incarnation.
            self.counters.stale += 1;
        } else if other.incarnation > local.incarnation {
            self.supersede(other.address.clone(), other.incarnation, out);
        } else {
            self.report_duplicate(local.node, &local.address, &other.address, out);
            self.send_conflict(other, &local, out);
        }
    }

    fn receive_conflict(&mut self, now: Instant, conflict: &Conflict, out: &mut Vec<Action>) {
        let is_for_us = conflict.node == self.local.node && conflict.incarnation == self.local.incarnation;
        if !is_for_us || conflict.kept_incarnation < self.local.incarnation {
            self.counters.stale += 1;
            return;
        }
        self.counters.received += 1;
        if conflict.kept == self.local.address {
            // The peer remembers a higher incarnation at this address, so this node lost its incarnation
            // state.
            self.request_incarnation(now, conflict.kept_incarnation.next(), out);
        } else {
            self.supersede(conflict.kept.clone(), conflict.kept_incarnation, out);
        }
    }

    /// Returns whether a gossiped update may be passed to the engine.
    fn filter_update(
        &mut self,
        now: Instant,
        member: &Member<Identity>,
        free_slots: &mut usize,
        out: &mut Vec<Action>,
    ) -> bool {
        let claimant = member.id();
        if claimant.node == self.local.node {
            return self.filter_self_update(now, claimant, out);
        }
        if !self.members.contains_key(&claimant.node) {
            let fits = *free_slots > 0;
            *free_slots = free_slots.saturating_sub(1);
            return fits;
        }
        match self.classify_claim(claimant) {
            Claim::Valid => true,
            // Stale gossip, not a conflict.
            Claim::Stale => false,
            Claim::Conflict => {
                let current = &self.members[&claimant.node].identity;
                if current.incarnation == claimant.incarnation && member.state() != State::Down {
                    let kept = current.address.clone();
                    self.report_duplicate(claimant.node, &kept, &claimant.address, out);
                }
                false
            }
        }
    }

    /// Filters an update about this node. Only updates about its current identity reach the engine.
    fn filter_self_update(&mut self, now: Instant, claimant: &Identity, out: &mut Vec<Action>) -> bool {
        let local = self.local.clone();
        if *claimant == local {
            return true;
        }
        if claimant.incarnation > local.incarnation {
            if claimant.address == local.address {
                self.request_incarnation(now, claimant.incarnation.next(), out);
            } else {
                self.supersede(claimant.address.clone(), claimant.incarnation, out);
            }
        } else if claimant.incarnation == local.incarnation {
            self.report_duplicate(local.node, &local.address, &claimant.address, out);
        }
        false
    }

    fn refute_suspicion(&mut self, now: Instant, suspected: Option<u16>, out: &mut Vec<Action>) {
        let Some(refutations) = suspected else { return };
        let suspicion = Member::new(self.local.clone(), refutations, State::Suspect);
        self.counters.refuted += 1;
        self.with_engine(now, |engine, output| engine.apply_many(iter::once(suspicion), true, output), out);
    }

    /// Merges a member's name and digest, whichever node relayed them.
    fn merge_info(&mut self, info: MemberInfo, out: &mut Vec<Action>) {
        let node = info.node;
        let is_known = self.members.get(&node).is_some_and(|entry| entry.status != Status::Down);
        // An entry for an unknown node would never be evicted. It will be gossiped again once the node is a
        // member.
        if !is_known || node == self.local.node {
            return;
        }
        let before = self.member(node);
        if self.infos.merge(info) {
            let after = self.member(node);
            if before != after {
                out.extend(after.map(Action::Changed));
            }
        }
    }
}
