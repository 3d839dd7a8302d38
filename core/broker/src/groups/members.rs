//! The members that this node knows, as their coordinator or as their proxy. They move between the two when a
//! vnode's leadership changes.
//!
//! The coordinator's own members call it directly instead of sending heartbeats. Otherwise each rebalance would
//! cost a heartbeat per member, and reach them later.
//!
//! Nothing here touches a read. Changed assignments and released requests are queued for [`super::Groups`].

use bytes::Bytes;
use peer::Message;
use peer::message::group::{GroupKey, MemberHeartbeat, MemberStatus, Profile, Standing};
use types::collections::SharedSort;
use types::cursor::{CursorMember, SpanPosition};
use types::{
    Generation, GroupName, Instant, KeySpan, MemberName, NodeId, RangeSeq, TopicId, VnodeId, limits,
};
use wire::Reason;

use super::consumer_slots::ConsumerSlots;
use super::coordinator::{Coordinator, Output};
use super::kafka::Guard;
use super::local_consumers::LocalConsumers;
use super::remote_members::{CachedAssignment, Proxy, Waiter};
use crate::api::action::{Action, LogEvent};
use crate::api::config::Config;
use crate::api::event::RequestId;
use crate::api::reply::Reply;
use crate::api::request::Membership;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::native::fetch::Fetches;
use crate::runtime::tags::Barrier;
use crate::runtime::tags::read::{GroupsRead, ReadTag};

#[derive(Debug)]
pub(super) struct Members {
    pub(super) coordinator: Coordinator,
    pub(super) proxy: Proxy,
    /// The consumers connected to this node, whichever node coordinates them.
    pub(super) local: LocalConsumers,
    pub(super) slots: ConsumerSlots,
    /// The fetches of the local consumers.
    pub(super) fetches: Fetches,
    /// Asks for the Kafka members, which this node does not know.
    pub(super) guard: Guard,
}

/// What a member has been doing.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Activity {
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
            local: LocalConsumers::default(),
            guard: Guard::default(),
            fetches: Fetches::new(|id| ReadTag::Groups(GroupsRead::Fetch(id)), Barrier::DeferredGroupFetch),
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
        let is_coordinator = self.coordinates(ctx, key);
        let now = ctx.rt.now;
        if is_coordinator && self.assume_coordination(ctx, key, Generation(0)) {
            self.coordinator.join_group(&self.local.env(ctx), key, member)?;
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

    /// Records the client of a member that has just been attached.
    pub(super) fn introduce(&mut self, key: &GroupKey, member: &MemberName, client: &Profile) {
        let Some(known) = self.local.profile_mut(key, member) else { return };
        if client.process.is_some()
            && client.process != known.process
            && let Some(remote) = self.proxy.get_mut(key, member)
        {
            // Only the coordinator knows whether this process may have the name.
            (remote.assignment, remote.staged) = (None, None);
        }
        // Each fetch introduces its client again.
        let is_same = !known.user.is_empty() && known.process == client.process;
        let joined_at = if is_same { known.joined_at } else { client.joined_at };
        super::profile::update(known, &Profile { joined_at, ..client.clone() });
    }

    /// The generation of the member's current assignment, or zero if it has none.
    pub(super) fn generation_of(&self, key: &GroupKey, member: &MemberName) -> Generation {
        self.coordinator
            .assigned_generation(key)
            .or_else(|| Some(self.proxy.assignment(key, member)?.generation))
            .unwrap_or_default()
    }

    fn activity_mut(&mut self, key: &GroupKey, member: &MemberName) -> Option<&mut Activity> {
        match self.proxy.get_mut(key, member) {
            Some(remote) => Some(&mut remote.activity),
            None => self.coordinator.activity_mut(key, member),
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
        if let Ok(topic) = ctx.meta.resolve(key.topic) {
            self.local.record_delivery(key, member, ends, topic.full_span());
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
        meta: &Catalog,
        key: &GroupKey,
        member: &MemberName,
    ) -> MemberAssignment {
        let is_fixed = meta.resolve(key.topic).is_ok_and(|row| row.is_fixed());
        let (spans, (generation, ranges, standing)) =
            match (self.coordinator.share(key, member), self.proxy.assignment(key, member)) {
                (Some(share), _) => (spans_of(meta, key.topic, &share.1), share),
                // The cached span may predate the first growth.
                (None, Some(cached)) if is_fixed => (
                    spans_of(meta, key.topic, &cached.ranges),
                    (cached.generation, cached.ranges.clone(), cached.standing),
                ),
                (None, Some(it)) => (it.spans.clone(), (it.generation, it.ranges.clone(), it.standing)),
                (None, None) => Default::default(),
            };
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
        self.coordinator.remove_member(&self.local.env(ctx), key, member);
    }

    /// Handles a leave request. Replies once the coordinator confirms it or the wait times out.
    pub(super) fn leave(&mut self, ctx: &mut Context, id: RequestId, key: &GroupKey, member: &MemberName) {
        if self.coordinates(ctx, key) {
            self.leave_unless_waiting(ctx, key, member);
            return ctx.reply(id, Reply::DONE);
        }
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
    pub(super) fn remove_topic_groups(&mut self, topic: TopicId) {
        for key in self.coordinator.group_keys_of(topic) {
            self.coordinator.remove_group(&key);
        }
        // The waiters look the topic up again when they resume.
        for key in self.proxy.keys_of(topic) {
            self.proxy.take_group(&key);
        }
    }

    /// Starts or ends the coordinator's term. A leader that is cut off steps down, which keeps it from evicting
    /// the other nodes' members and giving their ranges to its own.
    pub(super) fn follow_term(&mut self, ctx: &Context, vnode: VnodeId) {
        let term = ctx.raft.serving_term(vnode);
        if self.coordinator.term(vnode).is_some_and(|current| Some(current) != term) {
            self.coordinator.end_term(&ctx.meta, vnode).iter().for_each(|key| self.resign(ctx, key));
        }
        if let (None, Some(term)) = (self.coordinator.term(vnode), term) {
            self.coordinator.start_term(vnode, term, ctx.rt.now);
        }
    }

    /// Whether this node coordinates the group. Raft and the ring can be ahead of their events, so this first
    /// catches up with them.
    pub(super) fn coordinates(&mut self, ctx: &Context, key: &GroupKey) -> bool {
        if let Some(vnode) = ctx.meta.owner_of(key.topic) {
            self.follow_term(ctx, vnode);
        }
        let coordinates = self.coordinator.coordinates(&ctx.meta, key);
        if !coordinates {
            self.resign(ctx, key);
        }
        coordinates
    }

    /// Fails with a hint at the coordinator, unless this node takes calls for the group.
    pub(super) fn accept_call(&mut self, ctx: &Context, key: &GroupKey) -> Result<(), Option<NodeId>> {
        let vnode = ctx.meta.owner_of(key.topic).ok_or(None)?;
        if ctx.rt.can_coordinate() && self.coordinates(ctx, key) {
            return Ok(());
        }
        Err(ctx.raft.leader_hint(&ctx.meta, vnode).filter(|leader| *leader != ctx.rt.config.node))
    }

    /// Follows a change of the ranges or the vnode of these groups' topics.
    pub(super) fn reassign(&mut self, ctx: &Context, keys: Vec<GroupKey>) {
        for key in keys {
            if self.coordinates(ctx, &key) {
                self.coordinator.reassign(&self.local.env(ctx), &key);
            }
        }
    }

    /// Becomes a proxy for the group's local members, which keep their assignments until the new coordinator
    /// replies.
    fn resign(&mut self, ctx: &Context, key: &GroupKey) {
        let expires_at = ctx.rt.now.plus(ctx.rt.config.settings().group_session_timeout);
        for (name, activity, share) in self.coordinator.resign(key) {
            let cached = share.map(|(generation, ranges, standing)| {
                let spans = spans_of(&ctx.meta, key.topic, &ranges);
                CachedAssignment { generation, ranges, spans, standing, expires_at }
            });
            self.proxy.adopt(key, name, activity, cached, ctx.rt.now);
        }
    }

    /// Moves the members that this node was a proxy for to its coordinator. Returns `false` if they must wait for
    /// the initial rebalance delay. `known` is a generation that a peer has reported.
    pub(super) fn assume_coordination(&mut self, ctx: &Context, key: &GroupKey, known: Generation) -> bool {
        let env = &self.local.env(ctx);
        let has_assignment = known > Generation(0) || self.proxy.assignments(key).next().is_some();
        let is_delayed = self.coordinator.delay_initial_rebalance(env, key, has_assignment);
        if !is_delayed && self.proxy.has_group(key) {
            self.coordinator.take_over(env, key, self.proxy.take_group(key));
        }
        !is_delayed
    }

    /// Applies a batch of heartbeats from a proxy, then returns each member's status.
    pub(super) fn on_heartbeats(
        &mut self,
        ctx: &Context,
        node: NodeId,
        batch: &[MemberHeartbeat],
    ) -> Vec<MemberStatus> {
        let apply = |heartbeat: &MemberHeartbeat| match self.accept_call(ctx, &heartbeat.key) {
            Err(hint) => Some(MemberStatus::NotCoordinator { hint }),
            // This node was elected during its own call. The member moves over when it is next due.
            Ok(()) if node == ctx.rt.config.node => Some(MemberStatus::Retry),
            Ok(()) => {
                self.assume_coordination(ctx, &heartbeat.key, heartbeat.known_generation);
                self.coordinator.on_heartbeat(&self.local.env(ctx), node, heartbeat)
            }
        };
        let early: Vec<_> = batch.iter().map(apply).collect();
        let mut budget = limits::HEARTBEAT_RANGES_MAX;
        let statuses = batch.iter().zip(early).map(|(heartbeat, early)| {
            let as_of = ctx.raft.topic_applied_index(&ctx.meta, heartbeat.key.topic);
            early.unwrap_or_else(|| self.coordinator.heartbeat_status(heartbeat, as_of, &mut budget))
        });
        statuses.collect()
    }

    pub(super) fn perform(&mut self, ctx: &mut Context, output: Output) {
        match output {
            Output::Rebalanced { key, generation, members } => ctx.log(LogEvent::GroupRebalanced {
                topic: ctx.meta.topic_display_name(key.topic),
                group: Bytes::copy_from_slice(key.group.as_bytes()),
                generation: generation.0,
                members,
            }),
            Output::Notify(to, changed) if ctx.rt.liveness.is_up(to) => {
                ctx.rt.out.push(Action::Send { to, message: Message::AssignmentChanged(changed) })
            }
            Output::DelayOver(key) if self.coordinates(ctx, &key) => {
                let env = &self.local.env(ctx);
                for (member, cached) in self.proxy.assignments(&key) {
                    self.coordinator.adopt_ranges(env, &key, member, cached.generation, &cached.ranges);
                }
                self.coordinator.end_delay(env, &key, self.proxy.take_group(&key));
            }
            Output::Dismiss(dismissed) => self.proxy.dismissed.push_back(dismissed),
            Output::Notify(..) | Output::DelayOver(_) => {}
        }
    }
}

/// Resolves the request's group and member. Returns `None` if the topic is unknown or a name is invalid.
pub(super) fn resolve_membership(meta: &Catalog, request: &Membership) -> Option<(GroupKey, MemberName)> {
    let topic = meta.topic(request.topic.as_ref()?)?;
    let group = GroupName::new(request.group.as_ref()?).ok()?;
    let member = MemberName::new(request.member.as_ref()?).ok()?;
    Some((GroupKey { topic, group }, member))
}

pub(crate) fn has_positions(ctx: &Context, key: &GroupKey) -> bool {
    ctx.positions.committed_at(&ctx.meta, key).is_some()
}

/// The sorted key spans of the ranges that this node knows.
pub(super) fn spans_of(meta: &Catalog, topic: TopicId, ranges: &[RangeSeq]) -> Vec<KeySpan> {
    let Ok(topic) = meta.resolve(topic) else { return Vec::new() };
    let mut spans: Vec<_> = ranges.iter().filter_map(|&seq| Some(topic.range(seq)?.span)).collect();
    spans.shared_sort();
    spans
}

/// The group's committed positions, as far as this node knows. No read may start from these.
pub(super) fn positions_of<'a>(ctx: &'a Context, key: &GroupKey) -> &'a [SpanPosition] {
    ctx.positions.committed(&ctx.meta, key).unwrap_or_default()
}
