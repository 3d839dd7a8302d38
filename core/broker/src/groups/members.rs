//! The members that this node knows, as their coordinator or as their proxy. They move between the two when a
//! vnode's leadership changes.
//!
//! Nothing here touches a read. Changed assignments and released requests are queued for [`super::Groups`].

use peer::message::group::{GroupKey, Standing};
use types::cursor::{CursorMember, SpanPosition};
use types::{Generation, GroupName, Instant, KeySpan, MemberName, RangeId, RangeSeq, TopicId};
use wire::Reason;

use super::consumer_slots::ConsumerSlots;
use super::coordinator::{Coordinator, TooManyMembers};
use super::coordinator_client::CoordinatorClient;
use super::local_consumers::LocalConsumers;
use super::remote_members::{CachedAssignment, Proxy, RemoteMember, Waiter};
use crate::api::config::Config;
use crate::api::event::RequestId;
use crate::api::reply::Reply;
use crate::api::request::Membership;
use crate::context::Context;
use crate::probe::probe;

#[derive(Debug)]
pub(super) struct Members {
    pub(super) coordinator: Coordinator,
    pub(super) proxy: Proxy,
    pub(super) client: CoordinatorClient,
    /// The consumers connected to this node, whichever node coordinates them.
    pub(super) local: LocalConsumers,
    pub(super) slots: ConsumerSlots,
}

/// What a member has been doing.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Activity {
    /// When its last request arrived or its last wait ended.
    pub(super) last_seen: Instant,
    /// Number of its pending requests and open streams on this node.
    pub(super) waiting: u32,
    /// Since when it has had a pending request or open stream.
    pub(super) waiting_since: Option<Instant>,
    /// When it last received records.
    pub(super) last_delivery: Option<Instant>,
}

impl Activity {
    pub(super) fn new(last_seen: Instant) -> Self {
        Self { last_seen, ..Self::default() }
    }
}

/// A member's assignment: the identity to put in its cursors and the key spans that it reads.
pub(super) struct MemberAssignment {
    pub(super) cursor: CursorMember,
    pub(super) spans: Vec<KeySpan>,
    pub(super) ranges: Vec<RangeSeq>,
    pub(super) standing: Standing,
}

impl Members {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            coordinator: Coordinator::default(),
            proxy: Proxy::default(),
            client: CoordinatorClient::default(),
            local: LocalConsumers::default(),
            slots: ConsumerSlots::new(config.budget.consumers),
        }
    }

    /// Registers a member or refreshes its session. Returns `false` if it must wait for an assignment.
    pub(super) fn join_or_refresh_member(
        &mut self,
        ctx: &mut Context,
        key: &GroupKey,
        member: &MemberName,
    ) -> Result<bool, Reason> {
        let (is_coordinator, now) = (self.coordinator.is_coordinator(ctx, key), ctx.rt.now);
        if !is_coordinator {
            self.resign_coordination(ctx, key);
        } else if !self.delay_initial_rebalance(ctx, key, Generation(0)) {
            self.assume_coordination(ctx, key);
            self.coordinator
                .join_group(ctx, &self.local, key, member)
                .map_err(|TooManyMembers| Reason::Overloaded)?;
            return Ok(true);
        }
        // During its initial rebalance delay, the coordinator is a proxy for its own members too.
        let remote = self.proxy.get_or_insert(key, member, now).ok_or(Reason::Overloaded)?;
        (remote.activity.last_seen, remote.leaving) = (now, false);
        let is_assigned = remote.assignment.as_ref().is_some_and(|cached| cached.expires_at > now);
        if !is_assigned && !is_coordinator {
            remote.assignment = None;
            self.proxy.expedite_heartbeat(key, member, now);
        }
        Ok(is_assigned)
    }

    /// The generation of the member's current assignment, or zero if it has none.
    pub(super) fn generation_of(&self, key: &GroupKey, member: &MemberName) -> Generation {
        let group = self.coordinator.groups.get(key).filter(|group| !group.is_delayed());
        group
            .map(|group| group.generation)
            .or_else(|| Some(self.proxy.assignment(key, member)?.generation))
            .unwrap_or_default()
    }

    fn activity_mut(&mut self, key: &GroupKey, member: &MemberName) -> Option<&mut Activity> {
        match self.proxy.get_mut(key, member) {
            Some(remote) => Some(&mut remote.activity),
            None => self.coordinator.member_mut(key, member).map(|member| &mut member.activity),
        }
    }

    /// Records that a member's long poll or stream has started.
    pub(super) fn begin_member_wait(&mut self, key: &GroupKey, member: &MemberName, since: Instant) {
        let Some(activity) = self.activity_mut(key, member) else { return };
        let before = activity.waiting_since.filter(|_| activity.waiting > 0);
        activity.waiting += 1;
        activity.waiting_since = Some(before.map_or(since, |at| at.min(since)));
    }

    /// Records that a member's long poll or stream has ended.
    pub(super) fn end_member_wait(&mut self, ctx: &Context, key: &GroupKey, member: &MemberName) {
        let Some(activity) = self.activity_mut(key, member) else { return };
        activity.waiting = activity.waiting.saturating_sub(1);
        activity.last_seen = ctx.rt.now;
        activity.waiting_since = activity.waiting_since.filter(|_| activity.waiting > 0);
    }

    /// Records that a member was sent the records up to `ends`.
    pub(super) fn record_member_delivery(
        &mut self,
        ctx: &Context,
        key: &GroupKey,
        member: &MemberName,
        ends: &[SpanPosition],
    ) {
        if let Some(keyspace) = ctx.meta.state_for(key.topic).full_span_of(key.topic) {
            self.local.record_delivery(key, member, ends, keyspace);
        }
        if let Some(activity) = self.activity_mut(key, member) {
            activity.last_delivery = Some(ctx.rt.now);
        }
    }

    /// Whether this node knows the member, as its coordinator or proxy.
    pub(super) fn has_member(&self, key: &GroupKey, member: &MemberName) -> bool {
        self.coordinator.contains(key, member) || self.proxy.contains(key, member)
    }

    /// The member's current assignment.
    pub(super) fn member_assignment(
        &self,
        ctx: &Context,
        key: &GroupKey,
        member: &MemberName,
    ) -> MemberAssignment {
        let group = self.coordinator.groups.get(key).filter(|group| !group.is_delayed());
        let (generation, (ranges, standing)) = match (group, self.proxy.assignment(key, member)) {
            (Some(group), _) => (group.generation, group.share_of(member, self.coordinator.fences.of(key))),
            (None, Some(cached)) => (cached.generation, (cached.ranges.clone(), cached.standing)),
            (None, None) => Default::default(),
        };
        let cached = self.proxy.assignment(key, member).filter(|_| group.is_none());
        let spans = cached.map_or_else(|| spans_of(ctx, key.topic, &ranges), |cached| cached.spans.clone());
        MemberAssignment {
            cursor: CursorMember { member: member.clone(), generation },
            spans,
            ranges,
            standing,
        }
    }

    /// Removes a member unless it still has a stream or pending request. A client may reconnect under the
    /// same name before the node notices that its old connection has closed.
    pub(super) fn leave_unless_waiting(&mut self, ctx: &mut Context, key: &GroupKey, member: &MemberName) {
        if self.proxy.contains(key, member) {
            return self.proxy.detach_remote_member(ctx, key, member);
        }
        if !self.coordinator.is_waiting(key, member) {
            self.coordinator.remove_member(ctx, &self.local, key, member);
        }
    }

    /// Handles a leave request. Replies once the coordinator confirms it or the wait times out.
    pub(super) fn leave_remote_group(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        key: &GroupKey,
        member: &MemberName,
    ) {
        self.resign_coordination(ctx, key);
        let now = ctx.rt.now;
        let Some(remote) =
            self.proxy.get_or_insert(key, member, now).filter(|remote| remote.activity.waiting == 0)
        else {
            return ctx.reply(id, Reply::DONE);
        };
        remote.leaving = true;
        remote.activity.last_seen = now;
        self.proxy.expedite_heartbeat(key, member, now);
        self.proxy.await_assignment(ctx, id, (key, member), Waiter::Leave);
    }

    /// Drops all group state of a deleted topic.
    pub(super) fn remove_topic_groups(&mut self, ctx: &mut Context, topic: TopicId) {
        for key in self.coordinator.group_keys_of(topic) {
            self.coordinator.remove_group(ctx, &key);
        }
        // The waiters look the topic up again when they resume.
        for key in self.proxy.keys_of(topic) {
            self.proxy.take_group(&key);
        }
    }

    /// Resigns from the groups whose vnode this node no longer leads.
    pub(super) fn resign_lost_groups(&mut self, ctx: &mut Context) {
        let is_lost = |key: &&GroupKey| {
            ctx.meta.owner_of(key.topic).is_some() && !self.coordinator.is_coordinator(ctx, key)
        };
        let lost: Vec<GroupKey> = self.coordinator.groups.keys().filter(is_lost).cloned().collect();
        for key in lost {
            self.resign_coordination(ctx, &key);
        }
    }

    /// Stops coordinating a group and becomes a proxy for its local members, which keep their assignments
    /// until the new coordinator replies.
    pub(super) fn resign_coordination(&mut self, ctx: &mut Context, key: &GroupKey) {
        let Some(group) = self.coordinator.remove_group(ctx, key) else { return };
        probe!("groups: a coordinator resigns");
        let expires_at = ctx.rt.now.plus(ctx.rt.config.group_session_timeout);
        // A group in its initial rebalance delay has assigned nothing, and its generation belongs to an
        // earlier assignment.
        let has_assigned = !group.is_delayed();
        for (name, member) in &group.members {
            if member.proxy.is_some() && member.activity.waiting == 0 {
                continue;
            }
            let (ranges, standing) = group.share_of(name, self.coordinator.fences.of(key));
            let spans = spans_of(ctx, key.topic, &ranges);
            let cached =
                CachedAssignment { generation: group.generation, ranges, spans, standing, expires_at };
            self.proxy.adopt(key, name.clone(), member.activity, has_assigned.then_some(cached), ctx.rt.now);
        }
    }

    /// Registers the members that this node was a proxy for, now that it coordinates their group. Returns
    /// whether there were any, in which case it has rebalanced.
    pub(super) fn assume_coordination(&mut self, ctx: &mut Context, key: &GroupKey) -> bool {
        let Some(members) = self.proxy.take_group(key) else { return false };
        for (name, RemoteMember { activity, .. }) in members.into_iter().filter(|(_, member)| !member.leaving)
        {
            let Activity { waiting, last_seen, .. } = activity;
            // A member over the limit gets the error on its next request.
            let registered = self.coordinator.register_member(ctx, key, &name, activity);
            if matches!(registered, Ok(false))
                && let Some(existing) = self.coordinator.member_mut(key, &name)
            {
                existing.activity.waiting += waiting;
                existing.proxy =
                    existing.proxy.filter(|_| waiting == 0 && existing.activity.last_seen > last_seen);
            }
        }
        self.coordinator.rebalance_group(ctx, &self.local, key);
        true
    }
}

/// Resolves the request's group and member. Returns `None` if the topic is unknown or a name is invalid.
pub(super) fn resolve_membership(ctx: &mut Context, request: &Membership) -> Option<(GroupKey, MemberName)> {
    let topic = ctx.meta.topic(request.topic.as_ref()?)?;
    let group = GroupName::new(request.group.as_ref()?).ok()?;
    let member = MemberName::new(request.member.as_ref()?).ok()?;
    Some((GroupKey { topic, group }, member))
}

pub(crate) fn has_positions(ctx: &Context, key: &GroupKey) -> bool {
    ctx.meta.committed_at(key).is_some()
}

/// The sorted key spans of the ranges that this node knows.
pub(super) fn spans_of(ctx: &Context, topic: TopicId, ranges: &[RangeSeq]) -> Vec<KeySpan> {
    let vnode = ctx.meta.state_for(topic);
    let mut spans: Vec<_> =
        ranges.iter().filter_map(|&seq| Some(vnode.range(RangeId { topic, seq })?.span)).collect();
    spans.sort_unstable();
    spans
}

/// The group's committed positions, as far as this node knows. No read may start from these.
pub(super) fn positions_of<'a>(ctx: &'a Context, key: &GroupKey) -> &'a [SpanPosition] {
    ctx.meta.committed_positions(key).unwrap_or_default()
}
