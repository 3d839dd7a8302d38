//! Removes members that are gone: their connection or their node's has closed, or they have gone silent.

use std::time::Duration;

use types::{Instant, NodeId, limits};

use super::local_consumers::RECONNECT_GRACE;
use super::{Groups, Member};
use crate::node::Node;

impl Groups {
    /// When [`Node::evict_members`] must run next.
    pub(crate) fn next_eviction(&self) -> Option<Instant> {
        Instant::earliest([
            self.local.members().next().map(|_| self.eviction_at),
            self.groups.keys().next().map(|_| self.eviction_at),
            self.local.next_departure(),
            self.lost_proxies.values().min().map(|at| at.plus(RECONNECT_GRACE)),
        ])
    }

    /// A peer's connection closed or was replaced. Its members must be reported again, by it or another node.
    pub(super) fn on_proxy_lost(&mut self, node: NodeId, now: Instant) {
        if !self.groups.is_empty() {
            self.lost_proxies.entry(node).or_insert(now);
        }
    }
}

impl Node {
    pub(crate) fn evict_members(&mut self) {
        let now = self.ctx.now;
        for (key, member) in self.groups.local.take_departed(now) {
            if self.groups.proxy_of(&key, &member).is_none() && !self.is_shutting_down() {
                self.leave_unless_waiting(&key, &member);
            }
        }
        while let Some((&node, &lost_at)) =
            self.groups.lost_proxies.iter().find(|(_, at)| now.since(**at) >= RECONNECT_GRACE)
        {
            self.groups.lost_proxies.remove(&node);
            let is_down = !self.ctx.liveness.is_up(node);
            self.evict_where(|member| {
                !member.is_relocating
                    && member.proxy.is_some_and(|(proxy, at)| proxy == node && (is_down || at <= lost_at))
            });
        }
        if self.groups.eviction_at > now {
            return;
        }
        let timeout = self.ctx.config.group_session_timeout;
        self.groups.eviction_at = now.plus((timeout / 10).min(Duration::from_millis(limits::MEMBER_TICK_MS)));
        self.end_silent_streams();
        self.end_overdue_streams();
        self.evict_where(|member| now.since(member.last_seen) > timeout);
        let gone = self.groups.local.members().filter(|(key, member)| !self.has_member(key, member));
        for id in gone.cloned().collect::<Vec<_>>() {
            self.groups.local.remove(&id);
        }
    }

    fn evict_where(&mut self, is_gone: impl Fn(&Member) -> bool) {
        let mut gone = Vec::new();
        for (key, group) in &self.groups.groups {
            let members = group.members.iter().filter(|(_, member)| member.waiting == 0 && is_gone(member));
            gone.extend(members.map(|(name, _)| (key.clone(), name.clone())));
        }
        for (key, member) in gone {
            // A coordinator that is cut off is the one that is gone. Its local members must not take over.
            if self.metadata_may_be_stale()
                && self.ctx.meta.owner_of(key.topic).is_some_and(|vnode| self.ctx.meta.is_cut_off_from(vnode))
            {
                continue;
            }
            self.remove_member(&key, &member);
        }
    }
}
