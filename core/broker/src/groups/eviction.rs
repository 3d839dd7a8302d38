//! Removes members that are gone: their connection or their node's has closed, or they have gone silent.

use std::time::Duration;

use bytes::Bytes;
use types::{NodeId, limits};

use super::coordinator_proxy::BATCH_DELAY;
use super::members::{Members, resolve_membership};
use crate::api::event::ConnectionId;
use crate::api::request::Membership;
use crate::auth;
use crate::context::Context;
use crate::runtime::tags::groups::GroupsTimer;

impl Members {
    /// Otherwise their ranges would go unread until the session timeout.
    pub(super) fn remove_denied_members(&mut self, ctx: &mut Context) {
        let members = self.slots.members(ctx.rt.now);
        let denied = members
            .filter(|([topic, group, _], session)| !auth::can_consume(ctx, session, topic, Some(group)));
        for names in denied.map(|(names, _)| names.clone()).collect::<Vec<_>>() {
            self.slots.remove_member(&names);
            let [topic, group, member] = names.map(|name| Some(Bytes::from(name)));
            if let Some((key, member)) = resolve_membership(&ctx.meta, &Membership { topic, group, member }) {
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

    pub(super) fn on_peer_reset(&mut self, ctx: &mut Context, node: NodeId) {
        let now = ctx.rt.now;
        self.coordinator.on_peer_reset(now, node);
        // A coordinator may have gone, or a new one's announcement may have been lost.
        self.proxy.expedite_all(now.plus(BATCH_DELAY));
    }

    pub(super) fn evict_silent_members(&mut self, ctx: &mut Context) {
        let timeout = ctx.rt.config.group_session_timeout;
        ctx.rt
            .after((timeout / 10).min(Duration::from_millis(limits::MEMBER_TICK_MS)), GroupsTimer::Eviction);
        self.coordinator.evict_silent_members(&self.local.env(ctx));
        let gone = self.local.members().filter(|(key, member)| !self.has_member(key, member));
        for id in gone.cloned().collect::<Vec<_>>() {
            self.local.remove(&id);
        }
    }
}
