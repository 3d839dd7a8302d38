//! Removes members that are gone: their connection or their node's has closed, or they have gone silent.
//! Also evicts a member for an operator, and tells the clients that have lost their member name.

use std::time::Duration;

use bytes::Bytes;
use peer::Message;
use peer::message::group::{EvictReply, GroupKey};
use types::{Generation, MemberName, NodeId, limits};
use wire::Reason;

use super::coordinator_proxy::BATCH_DELAY;
use super::members::{Members, resolve_membership};
use super::offset_reset::resolve_group;
use super::profile::Dismissed;
use super::{Deps, Groups, fetch};
use crate::api::event::{ConnectionId, RequestId};
use crate::api::reply::Reply;
use crate::api::request::Membership;
use crate::auth;
use crate::context::Context;
use crate::metadata::leader_calls::{Retry, Target};
use crate::runtime::tags::groups::{GroupsCall, GroupsTimer};
use crate::runtime::{CallError, CallResult};

/// Asks the coordinator to evict a member. [`on_evicted`] replies.
pub(super) fn evict_member(
    ctx: &mut Context,
    id: RequestId,
    Membership { topic, group, member }: &Membership,
) -> Result<(), Reason> {
    let key = resolve_group(ctx, topic.as_ref(), group.as_ref())?;
    let member = member.as_ref().and_then(|name| MemberName::new(name).ok()).ok_or(Reason::NoSuchMember)?;
    let to = Target::Topic(key.topic);
    ctx.call_leader(to, Message::Evict { key, member }, Retry::IfNotExecuted, GroupsCall::Evict(id));
    Ok(())
}

pub(super) fn on_evicted(ctx: &mut Context, id: RequestId, result: CallResult) {
    let reply = match result {
        Ok((_, Message::EvictReply(EvictReply::Evicted))) => Reply::DONE,
        Ok((_, Message::EvictReply(EvictReply::NoSuchMember))) => Reply::Failed(Reason::NoSuchMember),
        Ok(_) | Err(CallError::Unknown) => Reply::Failed(Reason::Unavailable),
        Err(_) => Reply::Failed(Reason::NotOwner),
    };
    ctx.reply(id, reply);
}

impl Groups {
    /// Ends what a dismissed client has on this node. It does not leave, because the name may be another's.
    pub(super) fn dismiss(&mut self, deps: &mut Deps<'_>, dismissed: &Dismissed) {
        let Dismissed { key, member, process, .. } = dismissed;
        let Some(topic) = deps.ctx.meta.topic_name(key.topic) else { return };
        self.streams.dismiss(deps, &mut self.members, &topic, dismissed);
        if self.members.local.profile(key, member).is_none_or(|known| known.process == *process) {
            fetch::answer_polls(deps, &mut self.members, &topic, key, member);
            self.members.local.remove(&(key.clone(), member.clone()));
            self.members.proxy.remove(key, member, Err(Reason::NotOwner));
        }
    }
}

impl Members {
    pub(super) fn evict(&mut self, ctx: &Context, key: &GroupKey, member: &MemberName) -> EvictReply {
        match self.accept_call(ctx, key) {
            Err(hint) => EvictReply::NotCoordinator { hint },
            // The members are still reporting to this new coordinator, so the caller must try again.
            Ok(()) if !self.assume_coordination(ctx, key, Generation(0)) => {
                EvictReply::NotCoordinator { hint: None }
            }
            Ok(()) if self.coordinator.evict(&self.local.env(ctx), key, member) => EvictReply::Evicted,
            Ok(()) => EvictReply::NoSuchMember,
        }
    }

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
        let timeout = ctx.rt.config.settings().group_session_timeout;
        ctx.rt
            .after((timeout / 10).min(Duration::from_millis(limits::MEMBER_TICK_MS)), GroupsTimer::Eviction);
        self.coordinator.evict_silent_members(&self.local.env(ctx));
        let gone = self.local.members().filter(|(key, member)| !self.has_member(key, member));
        for id in gone.cloned().collect::<Vec<_>>() {
            self.local.remove(&id);
        }
    }
}
