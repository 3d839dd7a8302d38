//! The group coordinator's side of the member heartbeat protocol. A node coordinates the groups on every
//! topic whose vnode it leads.
//!
//! Also converts members between local and remote coordination when vnode leadership changes. The other side
//! is in `coordinator_proxy`.
//!
//! Invariants:
//! - Generations embed the Raft term, so a new coordinator's exceed all of its predecessor's, regardless of
//!   clocks.
//! - Assignments are sent only in heartbeat replies, computed after the whole batch has been applied. A
//!   change notification carries only the generation.

use std::time::Duration;

use peer::Message;
use peer::message::group::{self, AssignmentChanged, MemberHeartbeat, MemberStatus, MembersReply};
use types::{Generation, Instant, MemberName, NodeId, TopicId, VnodeId, limits};

use super::remote_members::RemoteMember;
use super::{Group, GroupKey, Member, TooManyMembers};
use crate::api::action::Action;
use crate::api::event::CallId;
use crate::node::Node;

/// How long a proxy's report that a member is waiting there remains valid.
const REMOTE_WAIT_TTL: Duration = Duration::from_secs(10);
/// A generation is laid out as `term:32 | vnode tag:8 | counter:24`.
const TERM_SHIFT: u32 = 32;
const VNODE_SHIFT: u32 = 24;
const VNODE_MASK: u64 = 0xff;

/// The generation that precedes a leader's first assignment in `term`. It includes the vnode because topics
/// migrate, and generations from different vnodes must not be confused.
fn base_generation(vnode: VnodeId, term: u64) -> Generation {
    Generation((term << TERM_SHIFT) | ((vnode.0 & VNODE_MASK) << VNODE_SHIFT))
}

pub(super) fn vnode_tag(generation: Generation) -> u64 {
    (generation.0 >> VNODE_SHIFT) & VNODE_MASK
}

impl Node {
    /// Whether this node coordinates the group. A single node always does, even if its Raft log has failed.
    pub(crate) fn is_coordinator(&self, key: &GroupKey) -> bool {
        match self.ctx.meta.owner_of(key.topic) {
            Some(vnode) => self.ctx.meta.leads(vnode) || !self.metadata_may_be_stale(),
            // While the topic is migrating, the previous coordinator stays in charge.
            None => self.groups.groups.contains_key(key),
        }
    }

    /// The last known coordinator of the topic's groups.
    pub(super) fn coordinator(&self, topic: TopicId) -> Option<NodeId> {
        self.ctx.meta.leader(self.ctx.meta.owner_of(topic)?)
    }

    /// The initial generation of a new group. It is above those of earlier coordinators, whose cursors may
    /// still arrive.
    pub(super) fn first_generation(&self, topic: TopicId) -> Generation {
        let Some(vnode) = self.ctx.meta.owner_of(topic) else { return Generation(0) };
        let term = self.ctx.meta.group(vnode).map_or(0, |group| group.term().0);
        let first = base_generation(vnode, term);
        let latest = self.groups.last_generations.get(&vnode_tag(first)).copied();
        latest.unwrap_or(Generation(0)).max(first)
    }

    /// Stops coordinating a group and remembers its last generation.
    pub(super) fn remove_group(&mut self, key: &GroupKey) -> Option<Group> {
        let group = self.groups.groups.remove(key)?;
        if let Some(deadline) = group.delay_until {
            self.groups.delayed.remove(&(deadline, key.clone()));
        }
        self.groups.changed.remove(key);
        self.groups.handing_over.remove(key);
        // Use the generation's tag rather than the topic's current vnode: the topic may migrate away and
        // back.
        let latest = self.groups.last_generations.entry(vnode_tag(group.generation)).or_default();
        *latest = (*latest).max(group.generation);
        Some(group)
    }

    /// Applies a batch of heartbeats from a proxy, then replies with each member's status.
    pub(crate) fn handle_member_heartbeats(
        &mut self,
        node: NodeId,
        call: CallId,
        members: Vec<MemberHeartbeat>,
    ) {
        let early_statuses: Vec<Option<MemberStatus>> =
            members.iter().map(|heartbeat| self.apply_member_heartbeat(node, heartbeat)).collect();
        let mut budget = limits::HEARTBEAT_RANGES_MAX;
        let mut statuses = Vec::with_capacity(members.len());
        for (heartbeat, early_status) in members.into_iter().zip(early_statuses) {
            statuses.push(match early_status {
                Some(status) => status,
                None => self.heartbeat_status(&heartbeat, &mut budget),
            });
        }
        self.ctx.out.push(Action::SendResponse {
            to: node,
            call,
            message: Message::MemberHeartbeatReply(statuses),
        });
    }

    /// Applies one heartbeat. Returns the member's status, or `None` if that depends on its assignment.
    fn apply_member_heartbeat(&mut self, node: NodeId, heartbeat: &MemberHeartbeat) -> Option<MemberStatus> {
        let MemberHeartbeat { key, member, idle_ms, leaving, .. } = heartbeat;
        if !self.can_coordinate() || !self.is_coordinator(key) || self.ctx.meta.owner_of(key.topic).is_none()
        {
            let hint = self.coordinator(key.topic).filter(|hint| *hint != self.ctx.config.node);
            return Some(MemberStatus::NotCoordinator { hint });
        }
        if !self.delay_initial_rebalance(key, heartbeat.known_generation) {
            self.assume_coordination(key);
        }
        let now = self.ctx.now;
        let last_seen = Instant(now.0.saturating_sub(idle_ms.saturating_mul(1000)));
        // A proxy goes on reporting a member that has since reconnected to another node.
        let has_moved = self.groups.proxy_of(key, member) != Some(node)
            && self
                .groups
                .member_mut(key, member)
                .is_some_and(|known| known.waiting > 0 || known.last_seen > last_seen);
        if *leaving {
            let waiting_at =
                self.groups.groups.get(key).and_then(|group| group.members.get(member)?.waiting_at);
            // If the member is waiting on another node, that node will report when it leaves.
            let waits_on_other_node =
                waiting_at.is_some_and(|(other, at)| other != node && now.since(at) < REMOTE_WAIT_TTL);
            if !waits_on_other_node && !has_moved && !self.groups.is_waiting(key, member) {
                self.remove_member(key, member);
            }
            return Some(MemberStatus::Removed);
        }
        let waiting_at = Some((node, now)).filter(|_| *idle_ms == 0);
        let ago = |ms: u64| Instant(now.0.saturating_sub(ms.saturating_mul(1000)));
        let (waiting_since, last_delivery) =
            (heartbeat.waiting_ms.map(ago), heartbeat.since_delivery_ms.map(ago));
        match self.register_member(key, member, Member { waiting_at, ..Member::new(last_seen) }) {
            Err(TooManyMembers) => return Some(MemberStatus::Full),
            Ok(true) => self.rebalance_group(key),
            Ok(false) => {}
        }
        if let Some(group) = self.groups.groups.get_mut(key) {
            group.proxies.insert(node, now);
            if let Some(existing) = group.members.get_mut(member) {
                if !has_moved {
                    existing.proxy = Some((node, now));
                    existing.is_relocating =
                        heartbeat.claim.as_ref().is_some_and(|claim| claim.is_relocating);
                }
                existing.waiting_at = waiting_at.or(existing.waiting_at);
                existing.last_delivery = existing.last_delivery.max(last_delivery);
                if existing.waiting == 0 {
                    existing.waiting_since = waiting_since;
                }
            }
        }
        self.apply_claim(node, heartbeat);
        None
    }

    fn heartbeat_status(&self, heartbeat: &MemberHeartbeat, budget: &mut usize) -> MemberStatus {
        let Some(group) = self.groups.groups.get(&heartbeat.key) else { return MemberStatus::Retry };
        // During the initial rebalance delay, members keep their previous assignments.
        if group.is_delayed() || group.generation == heartbeat.known_generation {
            return MemberStatus::Unchanged;
        }
        let (ranges, standing) = group.share_of(&heartbeat.member, self.groups.fences.of(&heartbeat.key));
        let standing = heartbeat.claim.as_ref().map(|_| standing);
        if ranges.len() > *budget && *budget < limits::HEARTBEAT_RANGES_MAX {
            return MemberStatus::Retry;
        }
        *budget = budget.saturating_sub(ranges.len());
        let as_of = self.ctx.meta.topic_applied_index(heartbeat.key.topic);
        MemberStatus::Assignment { generation: group.generation, as_of, ranges, standing }
    }

    /// Notifies the proxies of each group whose assignment has changed.
    pub(crate) fn notify_proxies(&mut self) {
        let now = self.ctx.now;
        let session = self.ctx.config.group_session_timeout;
        for key in std::mem::take(&mut self.groups.changed) {
            let Some(group) = self.groups.groups.get_mut(&key) else { continue };
            group.proxies.retain(|_, at| now.since(*at) <= session);
            let generation = group.generation;
            for to in group.proxies.keys().copied() {
                let message = Message::AssignmentChanged(AssignmentChanged { key: key.clone(), generation });
                self.ctx.out.push(Action::Send { to, message });
            }
        }
    }

    /// Resigns from the groups whose vnode this node no longer leads.
    pub(super) fn resign_lost_groups(&mut self) {
        let is_lost =
            |key: &&GroupKey| self.ctx.meta.owner_of(key.topic).is_some() && !self.is_coordinator(key);
        let lost: Vec<GroupKey> = self.groups.groups.keys().filter(is_lost).cloned().collect();
        for key in lost {
            self.resign_coordination(&key);
        }
    }

    /// Stops coordinating a group and becomes a proxy for its local members, which keep their assignments
    /// until the new coordinator replies.
    pub(super) fn resign_coordination(&mut self, key: &GroupKey) {
        let Some(group) = self.remove_group(key) else { return };
        let expires_at = self.ctx.now.plus(self.ctx.config.group_session_timeout);
        // A group in its initial rebalance delay has assigned nothing, and its generation belongs to an
        // earlier assignment.
        let has_assigned = !group.is_delayed();
        for (name, member) in &group.members {
            if member.proxy.is_some() && member.waiting == 0 {
                continue;
            }
            let (ranges, standing) = group.share_of(name, self.groups.fences.of(key));
            let cached = super::remote_members::CachedAssignment {
                generation: group.generation,
                ranges,
                standing,
                expires_at,
            };
            self.remote_members.adopt(
                key,
                name.clone(),
                member,
                has_assigned.then_some(cached),
                self.ctx.now,
            );
        }
    }

    /// Registers the members that this node was a proxy for, now that it coordinates their group. Returns
    /// whether there were any, in which case it has rebalanced.
    pub(super) fn assume_coordination(&mut self, key: &GroupKey) -> bool {
        let Some(members) = self.remote_members.take_group(key) else { return false };
        let mut waiters = Vec::new();
        for (name, member) in members {
            waiters.extend(member.waiters.into_iter().map(|(id, _, waiter)| (id, waiter)));
            if member.leaving {
                continue;
            }
            let RemoteMember { last_seen, waiting, waiting_since, last_delivery, .. } = member;
            // A member over the limit gets the error on its next request.
            let registered = self.register_member(
                key,
                &name,
                Member {
                    last_seen,
                    waiting,
                    waiting_at: None,
                    proxy: None,
                    is_relocating: false,
                    waiting_since,
                    last_delivery,
                },
            );
            if matches!(registered, Ok(false))
                && let Some(existing) = self.groups.member_mut(key, &name)
            {
                existing.waiting += waiting;
                existing.proxy = existing.proxy.filter(|_| waiting == 0 && existing.last_seen > last_seen);
            }
        }
        self.rebalance_group(key);
        self.resume_assignment_waiters(waiters);
        true
    }

    /// Replies to a peer with the group's members and commit rate.
    pub(crate) fn handle_members_query(&mut self, node: NodeId, call: CallId, key: &GroupKey) {
        let reply = if self.can_coordinate() && self.is_coordinator(key) {
            let group = self.groups.groups.get(key);
            let ranges = group
                .filter(|group| !group.is_delayed())
                .map(|group| group.assignment.by_member())
                .unwrap_or_default();
            let describe = |(name, member): (&MemberName, &Member)| group::Member {
                name: name.clone(),
                ranges: u32::try_from(ranges.get(name).map_or(0, Vec::len)).unwrap_or(u32::MAX),
                idle_ms: u64::try_from(self.ctx.now.since(member.last_seen).as_millis()).unwrap_or(u64::MAX),
            };
            MembersReply::Members {
                generation: group.map_or(Generation(0), |group| group.generation),
                members: group.map(|group| group.members.iter().map(describe).collect()).unwrap_or_default(),
                commit_rate: self.commit_rate_of(key),
            }
        } else {
            let hint = self.coordinator(key.topic).filter(|hint| *hint != self.ctx.config.node);
            MembersReply::NotCoordinator { hint }
        };
        self.ctx.out.push(Action::SendResponse { to: node, call, message: Message::MembersReply(reply) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generation_encodes_vnode_and_increases_with_term() {
        let first = base_generation(VnodeId(0x1_02), 6);
        assert_eq!((first, vnode_tag(first)), (Generation(0x6_0200_0000), 2));
        assert_eq!(vnode_tag(Generation(first.0 + 77)), 2);
        assert!(base_generation(VnodeId(0), 7) > first);
    }
}
