//! Removes the members that have gone silent, or whose proxy has.

use types::{Instant, NodeId};

use super::{Coordinator, Env, Member, Timer};
use crate::groups::local_consumers::RECONNECT_GRACE;

impl Coordinator {
    pub(crate) fn evict_silent_members(&mut self, env: &Env<'_>) {
        let timeout = env.config.settings().group_session_timeout;
        self.dismissals.retain(|_, (.., at)| env.now.since(*at) <= timeout);
        self.evict_where(env, |member| env.now.since(member.activity.last_seen) > timeout);
    }

    /// A peer's connection closed or was replaced. Its members must be reported again, by it or another node.
    pub(crate) fn on_peer_reset(&mut self, now: Instant, node: NodeId) {
        if !self.groups.is_empty() {
            self.lost_proxies.entry(node).or_insert(now);
            self.timers.set_earliest(Timer::ProxyLost(node), now.plus(RECONNECT_GRACE));
        }
    }

    pub(super) fn on_proxy_lost(&mut self, env: &Env<'_>, node: NodeId, is_up: bool) {
        let lost_at = self.lost_proxies.remove(&node).expect("the entry is made with the timer");
        self.evict_where(env, |member| {
            !member.is_relocating
                && member.proxy.is_some_and(|(proxy, at)| proxy == node && (!is_up || at <= lost_at))
        });
    }

    fn evict_where(&mut self, env: &Env<'_>, is_gone: impl Fn(&Member) -> bool) {
        let mut gone = Vec::new();
        for (key, group) in &self.groups {
            let members = group.members.iter().filter(|(_, member)| is_gone(member));
            gone.extend(members.map(|(name, _)| (key.clone(), name.clone())));
        }
        gone.iter().for_each(|(key, member)| self.remove_member(env, key, member));
    }
}
