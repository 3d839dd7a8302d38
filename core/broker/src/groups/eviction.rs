//! Removes members that are gone: their connection or their node's has closed, or they have gone silent.

use std::time::Duration;

use bytes::Bytes;
use types::{NodeId, limits};

use super::coordinator::{Coordinator, Member};
use super::coordinator_proxy::BATCH_DELAY;
use super::local_consumers::{LocalConsumers, RECONNECT_GRACE};
use super::members::{Members, resolve_membership};
use crate::api::event::ConnectionId;
use crate::api::request::Membership;
use crate::auth;
use crate::context::Context;
use crate::runtime::tags::groups::GroupsTimer;

impl Coordinator {
    fn evict_where(&mut self, ctx: &mut Context, local: &LocalConsumers, is_gone: impl Fn(&Member) -> bool) {
        let mut gone = Vec::new();
        for (key, group) in &self.groups {
            let members =
                group.members.iter().filter(|(_, member)| member.activity.waiting == 0 && is_gone(member));
            gone.extend(members.map(|(name, _)| (key.clone(), name.clone())));
        }
        for (key, member) in gone {
            // A coordinator that is cut off is the one that is gone. Its local members must not take over.
            if ctx.meta.may_be_stale()
                && ctx.meta.owner_of(key.topic).is_some_and(|vnode| ctx.meta.is_cut_off_from(vnode))
            {
                continue;
            }
            self.remove_member(ctx, local, &key, &member);
        }
    }
}

impl Members {
    /// Otherwise their ranges would go unread until the session timeout.
    pub(super) fn remove_denied_members(&mut self, ctx: &mut Context) {
        let members = self.slots.members(ctx.rt.now);
        let denied = members
            .filter(|([topic, group, _], session)| !auth::can_consume(ctx, session, topic, Some(group)));
        for names in denied.map(|(names, _)| names.clone()).collect::<Vec<_>>() {
            self.slots.remove_member(&names);
            let [topic, group, member] = names.map(|name| Some(Bytes::from(name)));
            if let Some((key, member)) = resolve_membership(ctx, &Membership { topic, group, member }) {
                self.leave_unless_waiting(ctx, &key, &member);
            }
        }
    }

    pub(super) fn on_departure(&mut self, ctx: &mut Context, connection: ConnectionId) {
        for (key, member) in self.local.take_departed(connection) {
            if self.coordinator.proxy_of(&key, &member).is_none() && !ctx.rt.is_shutting_down() {
                self.leave_unless_waiting(ctx, &key, &member);
            }
        }
    }

    /// A peer's connection closed or was replaced. Its members must be reported again, by it or another node.
    pub(super) fn on_peer_reset(&mut self, ctx: &mut Context, node: NodeId) {
        let now = ctx.rt.now;
        if !self.coordinator.groups.is_empty() {
            self.coordinator.lost_proxies.entry(node).or_insert(now);
            ctx.rt.timers.set_earliest(GroupsTimer::ProxyLost(node), now.plus(RECONNECT_GRACE));
        }
        // A coordinator may have gone, or a new one's announcement may have been lost.
        self.proxy.expedite_all(now.plus(BATCH_DELAY));
    }

    pub(super) fn on_proxy_lost(&mut self, ctx: &mut Context, node: NodeId) {
        let lost_at = self.coordinator.lost_proxies.remove(&node).expect("the entry is made with the timer");
        let is_down = !ctx.rt.liveness.is_up(node);
        self.coordinator.evict_where(ctx, &self.local, |member| {
            !member.is_relocating
                && member.proxy.is_some_and(|(proxy, at)| proxy == node && (is_down || at <= lost_at))
        });
    }

    pub(super) fn evict_silent_members(&mut self, ctx: &mut Context) {
        let (now, timeout) = (ctx.rt.now, ctx.rt.config.group_session_timeout);
        ctx.rt
            .after((timeout / 10).min(Duration::from_millis(limits::MEMBER_TICK_MS)), GroupsTimer::Eviction);
        self.coordinator
            .evict_where(ctx, &self.local, |member| now.since(member.activity.last_seen) > timeout);
        let gone = self.local.members().filter(|(key, member)| !self.has_member(key, member));
        for id in gone.cloned().collect::<Vec<_>>() {
            self.local.remove(&id);
        }
    }
}
