//! The coordinator's side of the member heartbeat protocol. The other side is in `coordinator_proxy`.
//!
//! Assignments are sent only in heartbeat replies, computed after the whole batch has been applied. A change
//! notification carries only the generation.

use std::time::Duration;

use peer::Message;
use peer::message::group::{AssignmentChanged, GroupKey, MemberHeartbeat, MemberStatus};
use types::{Instant, NodeId, limits};

use super::coordinator::{Coordinator, TooManyMembers};
use super::coordinator_client::coordinator_hint;
use super::members::{Activity, Members};
use crate::api::action::Action;
use crate::api::event::CallId;
use crate::context::Context;
use crate::probe::probe;

/// How long a proxy's report that a member is waiting there remains valid.
const REMOTE_WAIT_TTL: Duration = Duration::from_secs(10);
impl Members {
    /// Applies a batch of heartbeats from a proxy, then replies with each member's status.
    pub(super) fn handle_member_heartbeats(
        &mut self,
        ctx: &mut Context,
        node: NodeId,
        call: CallId,
        members: Vec<MemberHeartbeat>,
    ) {
        let early_statuses: Vec<Option<MemberStatus>> =
            members.iter().map(|heartbeat| self.apply_member_heartbeat(ctx, node, heartbeat)).collect();
        let mut budget = limits::HEARTBEAT_RANGES_MAX;
        let mut statuses = Vec::with_capacity(members.len());
        for (heartbeat, early_status) in members.into_iter().zip(early_statuses) {
            statuses.push(match early_status {
                Some(status) => status,
                None => self.coordinator.heartbeat_status(ctx, &heartbeat, &mut budget),
            });
        }
        ctx.rt.respond(node, call, Message::MemberHeartbeatReply(statuses));
    }

    /// Applies one heartbeat. Returns the member's status, or `None` if that depends on its assignment.
    fn apply_member_heartbeat(
        &mut self,
        ctx: &mut Context,
        node: NodeId,
        heartbeat: &MemberHeartbeat,
    ) -> Option<MemberStatus> {
        let MemberHeartbeat { key, member, idle_ms, leaving, .. } = heartbeat;
        if !self.coordinator.accepts_peer_requests(ctx, key) {
            return Some(MemberStatus::NotCoordinator { hint: coordinator_hint(ctx, key.topic) });
        }
        if !self.delay_initial_rebalance(ctx, key, heartbeat.known_generation) {
            self.assume_coordination(ctx, key);
        }
        let now = ctx.rt.now;
        let last_seen = Instant(now.0.saturating_sub(idle_ms.saturating_mul(1000)));
        // A proxy goes on reporting a member that has since reconnected to another node.
        let has_moved = self.coordinator.proxy_of(key, member) != Some(node)
            && self
                .coordinator
                .member_mut(key, member)
                .is_some_and(|known| known.activity.waiting > 0 || known.activity.last_seen > last_seen);
        probe!("groups: a proxy reports a member that has moved", has_moved);
        if *leaving {
            let waiting_at =
                self.coordinator.groups.get(key).and_then(|group| group.members.get(member)?.waiting_at);
            // If the member is waiting on another node, that node will report when it leaves.
            let waits_on_other_node =
                waiting_at.is_some_and(|(other, at)| other != node && now.since(at) < REMOTE_WAIT_TTL);
            if !waits_on_other_node && !has_moved && !self.coordinator.is_waiting(key, member) {
                self.coordinator.remove_member(ctx, &self.local, key, member);
            }
            return Some(MemberStatus::Removed);
        }
        let waiting_at = Some((node, now)).filter(|_| *idle_ms == 0);
        let ago = |ms: u64| Instant(now.0.saturating_sub(ms.saturating_mul(1000)));
        let (waiting_since, last_delivery) =
            (heartbeat.waiting_ms.map(ago), heartbeat.since_delivery_ms.map(ago));
        match self.coordinator.register_member(ctx, key, member, Activity::new(last_seen)) {
            Err(TooManyMembers) => return Some(MemberStatus::Full),
            Ok(true) => self.coordinator.rebalance_group(ctx, &self.local, key),
            Ok(false) => {}
        }
        if let Some(group) = self.coordinator.groups.get_mut(key) {
            group.proxies.insert(node, now);
            if let Some(existing) = group.members.get_mut(member) {
                if !has_moved {
                    existing.proxy = Some((node, now));
                    existing.is_relocating =
                        heartbeat.claim.as_ref().is_some_and(|claim| claim.is_relocating);
                }
                existing.waiting_at = waiting_at.or(existing.waiting_at);
                existing.activity.last_delivery = existing.activity.last_delivery.max(last_delivery);
                if existing.activity.waiting == 0 {
                    existing.activity.waiting_since = waiting_since;
                }
            }
        }
        self.coordinator.apply_claim(ctx, node, heartbeat);
        None
    }
}

impl Coordinator {
    fn heartbeat_status(
        &self,
        ctx: &Context,
        heartbeat: &MemberHeartbeat,
        budget: &mut usize,
    ) -> MemberStatus {
        let Some(group) = self.groups.get(&heartbeat.key) else { return MemberStatus::Retry };
        // During the initial rebalance delay, members keep their previous assignments.
        if group.is_delayed() || group.generation == heartbeat.known_generation {
            return MemberStatus::Unchanged;
        }
        let (ranges, standing) = group.share_of(&heartbeat.member, self.fences.of(&heartbeat.key));
        if ranges.len() > *budget && *budget < limits::HEARTBEAT_RANGES_MAX {
            return MemberStatus::Retry;
        }
        *budget = budget.saturating_sub(ranges.len());
        let as_of = ctx.meta.topic_applied_index(heartbeat.key.topic);
        MemberStatus::Assignment { generation: group.generation, as_of, ranges, standing }
    }

    /// Whether this node takes heartbeats and commits for the group.
    pub(super) fn accepts_peer_requests(&self, ctx: &Context, key: &GroupKey) -> bool {
        ctx.rt.can_coordinate() && self.is_coordinator(ctx, key) && ctx.meta.owner_of(key.topic).is_some()
    }

    /// Tells the group's proxies that its assignment has changed.
    pub(super) fn notify_proxies(&mut self, ctx: &mut Context, key: &GroupKey) {
        let group = self.groups.get_mut(key).expect("a group's timers end with it");
        group.proxies.retain(|_, at| ctx.rt.now.since(*at) <= ctx.rt.config.group_session_timeout);
        for &to in group.proxies.keys() {
            let changed = AssignmentChanged { key: key.clone(), generation: group.generation };
            ctx.rt.out.push(Action::Send { to, message: Message::AssignmentChanged(changed) });
        }
    }
}
