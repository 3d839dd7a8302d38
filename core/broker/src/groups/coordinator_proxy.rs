//! Proxies locally connected members to their group's coordinator on another node.
//!
//! Sends a heartbeat as soon as a member joins and every few seconds after that, batched per vnode. A
//! fetch never waits for a heartbeat while its member has a valid cached assignment. The state is in
//! `remote_members`.
//!
//! Invariants:
//! - A request waiting for an assignment gets a reply in bounded time, even if no coordinator is reachable.
//! - Leaving always succeeds, because the coordinator evicts members whose heartbeats stop.

use std::time::Duration;

use peer::Message;
use peer::message::group::{AssignmentChanged, Claim, GroupKey, MemberHeartbeat, MemberStatus};
use types::collections::SortedMap;
use types::{Generation, Instant, MemberName, NodeId, VnodeId, limits};
use wire::Reason;

use super::commit::await_metadata;
use super::coordinator::RELEASE_CHECK_INTERVAL;
use super::local_consumers::LocalConsumers;
use super::members::Members;
use super::profile::Dismissed;
use super::remote_members::{
    ASSIGNMENT_TIMEOUT, CachedAssignment, HEARTBEAT_INTERVAL, METADATA_CATCH_UP_TIMEOUT, Proxy,
    RETRY_BACKOFF, StagedAssignment, Waiter,
};
use crate::api::event::RequestId;
use crate::context::Context;
use crate::metadata::leader_calls::{Retry, Target};
use crate::probe::probe;
use crate::runtime::tags::groups::{GroupsCall, HeartbeatEntry};

/// A short delay that lets heartbeats batch up and in-flight slots free up.
pub(super) const BATCH_DELAY: Duration = Duration::from_millis(20);

impl Proxy {
    pub(super) fn await_assignment(
        &mut self,
        ctx: &Context,
        id: RequestId,
        (key, member): (&GroupKey, &MemberName),
        waiter: Waiter,
    ) {
        let deadline = ctx.rt.now.plus(ASSIGNMENT_TIMEOUT);
        let has_capacity = self.waiter_count < limits::PENDING_FETCHES_MAX;
        match self.get_mut(key, member).filter(|_| has_capacity) {
            Some(remote) => {
                remote.waiters.push((id, deadline, waiter));
                self.waiter_count += 1;
            }
            None => self.released.push_back((id, waiter, Err(Reason::Overloaded))),
        }
    }

    /// Makes a member leave if it has no pending request or stream left on this node.
    pub(super) fn detach_remote_member(&mut self, ctx: &Context, key: &GroupKey, member: &MemberName) {
        let now = ctx.rt.now;
        if let Some(remote) = self.get_mut(key, member).filter(|remote| remote.activity.waiting == 0) {
            remote.leaving = true;
            self.expedite_heartbeat(key, member, now);
        }
    }

    /// Expires a due member's stale state, and returns its heartbeat entry and destination.
    fn prepare_heartbeat(
        &mut self,
        ctx: &Context,
        local: &LocalConsumers,
        key: GroupKey,
        member: MemberName,
    ) -> Option<(VnodeId, HeartbeatEntry)> {
        let now = ctx.rt.now;
        self.release_waiters(&key, &member, Some(now), Err(Reason::NotOwner));
        let remote = self.get_mut(&key, &member)?;
        if remote.is_expired(now, ctx.rt.config.settings().group_session_timeout) {
            self.remove(&key, &member, Ok(()));
            return None;
        }
        let idle = remote.idle(now);
        let leaving = remote.leaving;
        if remote.assignment.take_if(|cached| cached.expires_at <= now).is_some() {
            // The coordinator may have reassigned these ranges by now.
            self.changed.insert(key.clone());
        }
        let Some(to) = ctx.meta.owner_of(key.topic) else {
            self.schedule_heartbeat(&key, &member, now.plus(RETRY_BACKOFF));
            return None;
        };
        let profile = local.profile(&key, &member).cloned();
        Some((to, HeartbeatEntry { key, member, idle, leaving, profile }))
    }

    fn send_member_heartbeats(
        &mut self,
        ctx: &mut Context,
        local: &LocalConsumers,
        to: VnodeId,
        members: Vec<HeartbeatEntry>,
    ) {
        let now = ctx.rt.now;
        let mut rest = members.into_iter().peekable();
        while rest.peek().is_some()
            && *self.in_flight.entry(to).or_default() < limits::HEARTBEATS_IN_FLIGHT_MAX
        {
            let members: Vec<HeartbeatEntry> = rest.by_ref().take(limits::HEARTBEAT_MEMBERS_MAX).collect();
            let mut budget = limits::HEARTBEAT_RANGES_MAX;
            let heartbeats = members
                .iter()
                .map(|entry| self.build_member_heartbeat(ctx, local, entry, &mut budget))
                .collect();
            *self.in_flight.entry(to).or_default() += 1;
            let tag = GroupsCall::Heartbeat { vnode: to, sent_at: now, members };
            ctx.call_leader(
                Target::Group(to),
                Message::MemberHeartbeats(heartbeats),
                Retry::IfNotExecuted,
                tag,
            );
        }
        for HeartbeatEntry { key, member, .. } in rest {
            self.schedule_heartbeat(&key, &member, now.plus(BATCH_DELAY));
        }
    }

    /// `budget` is the number of ranges that the message can still claim.
    fn build_member_heartbeat(
        &mut self,
        ctx: &Context,
        local: &LocalConsumers,
        entry: &HeartbeatEntry,
        budget: &mut usize,
    ) -> MemberHeartbeat {
        let now = ctx.rt.now;
        let millis = |at: Instant| u64::try_from(now.since(at).as_millis()).unwrap_or(u64::MAX);
        let remote = self.get_mut(&entry.key, &entry.member);
        let (waiting_since, last_delivery) = remote
            .map_or((None, None), |remote| (remote.activity.waiting_since, remote.activity.last_delivery));
        let cached = self.assignment(&entry.key, &entry.member);
        let known = cached.map(|cached| cached.generation);
        let ranges: Vec<_> =
            cached.into_iter().flat_map(|cached| &cached.ranges).copied().take(*budget).collect();
        *budget -= ranges.len();
        let asked = cached.filter(|cached| cached.standing.must_release);
        let claim = Claim {
            ranges,
            is_relocating: ctx.rt.is_shutting_down() && waiting_since.is_none(),
            has_released: asked
                .is_some_and(|cached| local.env(ctx).has_released(&entry.key, &entry.member, &cached.ranges)),
        };
        MemberHeartbeat {
            key: entry.key.clone(),
            member: entry.member.clone(),
            known_generation: known.unwrap_or(Generation(0)),
            idle_ms: u64::try_from(entry.idle.as_millis()).unwrap_or(u64::MAX),
            leaving: entry.leaving,
            waiting_ms: waiting_since.map(millis),
            since_delivery_ms: last_delivery.map(millis),
            claim,
            profile: entry.profile.clone(),
        }
    }

    /// Handles a heartbeat reply. `None` means that the call failed.
    pub(super) fn on_member_heartbeat_reply(
        &mut self,
        ctx: &mut Context,
        vnode: VnodeId,
        sent_at: Instant,
        members: Vec<HeartbeatEntry>,
        reply: Option<Message>,
    ) {
        *self.in_flight.get_mut(&vnode).expect("the heartbeat was counted") -= 1;
        let mut statuses = match reply {
            Some(Message::MemberHeartbeatReply(statuses)) => statuses.into_iter(),
            _ => Vec::new().into_iter(),
        };
        for entry in members {
            self.apply_heartbeat_status(ctx, sent_at, &entry, statuses.next());
        }
        self.activate_staged_assignments(ctx);
    }

    fn apply_heartbeat_status(
        &mut self,
        ctx: &mut Context,
        sent_at: Instant,
        entry: &HeartbeatEntry,
        status: Option<MemberStatus>,
    ) {
        let now = ctx.rt.now;
        let HeartbeatEntry { key, member, idle, .. } = entry;
        let timeout = ctx.rt.config.settings().group_session_timeout;
        // The earliest time at which the coordinator could expire the member's session.
        let expires_at = sent_at.plus(timeout.saturating_sub(*idle));
        let (known, standing) = match (&status, self.assignment(key, member)) {
            (Some(MemberStatus::Assignment { generation, standing, .. }), _) => (*generation, *standing),
            (_, cached) => cached.map(|cached| (cached.generation, cached.standing)).unwrap_or_default(),
        };
        let ticket = self.positions.next_ticket();
        if standing.must_release && !ctx.meta.holds_positions(key.topic) {
            // The next heartbeat reports whether the member has committed.
            self.positions.refresh(ctx, key);
        }
        let outdated = self.changed_since(key, sent_at, known);
        probe!("groups: a heartbeat reply predates a notification", outdated);
        let Some(remote) = self.get_mut(key, member) else { return };
        let next = now.plus(if outdated || remote.leaving {
            BATCH_DELAY
        } else if standing.must_release {
            RELEASE_CHECK_INTERVAL
        } else {
            HEARTBEAT_INTERVAL.min(timeout / 4)
        });
        let heartbeat_at = match status {
            Some(MemberStatus::Assignment { generation, as_of, ranges, .. }) => {
                // Otherwise frequent heartbeats could outrun every query.
                let repeated = remote.staged.take().filter(|staged| staged.cached.generation == generation);
                let ticket = repeated.map_or(ticket, |staged| staged.ticket);
                let cached = CachedAssignment { generation, ranges, spans: Vec::new(), standing, expires_at };
                remote.staged = Some(StagedAssignment { cached, as_of, ticket, arrived_at: now });
                self.staged.insert((key.clone(), member.clone()));
                next
            }
            Some(MemberStatus::Unchanged) => {
                if let Some(cached) = &mut remote.assignment {
                    cached.expires_at = cached.expires_at.max(expires_at);
                }
                let is_assigned = remote.assignment.is_some();
                if is_assigned {
                    self.release_waiters(key, member, None, Ok(()));
                }
                // A coordinator that is deposed during its initial delay never sends a notification.
                if is_assigned { next } else { next.min(now.plus(RETRY_BACKOFF)) }
            }
            Some(MemberStatus::Removed) if remote.leaving => {
                return drop(self.remove(key, member, Err(Reason::NotOwner)));
            }
            Some(MemberStatus::Full) => return drop(self.remove(key, member, Err(Reason::Overloaded))),
            Some(MemberStatus::Dismissed(cause)) => {
                let process = entry.profile.as_ref().and_then(|profile| profile.process);
                self.dismissed.push_back(Dismissed {
                    key: key.clone(),
                    member: member.clone(),
                    process,
                    cause,
                });
                // Another process may have taken its place here.
                now.plus(BATCH_DELAY)
            }
            // The member rejoined before the reply arrived, or its assignment did not fit in the reply.
            Some(MemberStatus::Removed | MemberStatus::Retry) => now.plus(BATCH_DELAY),
            Some(MemberStatus::NotCoordinator { .. }) | None => now.plus(RETRY_BACKOFF),
        };
        self.schedule_heartbeat(key, member, heartbeat_at);
    }

    /// Activates the staged assignments for which the local metadata has caught up.
    pub(super) fn activate_staged_assignments(&mut self, ctx: &mut Context) {
        for (key, member) in self.staged.clone() {
            self.activate(ctx, &key, member);
        }
    }

    pub(super) fn activate_staged_assignments_of(&mut self, ctx: &mut Context, key: &GroupKey) {
        if !self.staged.is_empty() {
            self.members_of(key).into_iter().for_each(|member| self.activate(ctx, key, member));
        }
    }

    fn activate(&mut self, ctx: &mut Context, key: &GroupKey, member: MemberName) {
        let now = ctx.rt.now;
        let topic = key.topic;
        let Some(remote) = self.get_mut(key, &member) else { return };
        let Some(staged) = &remote.staged else { return };
        let is_local = ctx.meta.holds_positions(topic);
        let has_positions = if is_local {
            ctx.raft.topic_applied_index(&ctx.meta, topic) >= staged.as_of
                || now.since(staged.arrived_at) > METADATA_CATCH_UP_TIMEOUT
        } else {
            ctx.positions.fetched.get(key).is_some_and(|answer| answer.ticket >= staged.ticket)
        };
        // A range missing from the local metadata would be dropped from the assignment, and no member would
        // read it. If it was removed, the next heartbeat brings a newer assignment.
        let live = ctx.meta.resolve(topic);
        let has_ranges =
            staged.cached.ranges.iter().all(|&seq| live.is_ok_and(|live| live.range(seq).is_some()));
        let Some(StagedAssignment { cached, .. }) = remote.staged.take_if(|_| has_positions && has_ranges)
        else {
            probe!("groups: an assignment waits for the local metadata", is_local && !has_positions);
            if !is_local && !has_positions {
                probe!("groups: an assignment waits for newer positions");
                self.positions.refresh(ctx, key);
            }
            return await_metadata(ctx, now.plus(RETRY_BACKOFF));
        };
        let cached =
            CachedAssignment { spans: super::members::spans_of(&ctx.meta, topic, &cached.ranges), ..cached };
        let generation = cached.generation;
        if remote.assignment.replace(cached).is_none_or(|old| old.generation != generation) {
            self.changed.insert(key.clone());
        }
        self.release_waiters(key, &member, None, Ok(()));
        self.staged.remove(&(key.clone(), member));
    }
}

impl Members {
    /// Handles the coordinator's notification that it is new, or that the assignment has changed.
    pub(super) fn on_assignment_notification(
        &mut self,
        ctx: &mut Context,
        from: NodeId,
        notification: &AssignmentChanged,
    ) {
        let key = &notification.key;
        if let Some(vnode) = ctx.meta.owner_of(key.topic) {
            ctx.raft.note_leader(vnode, from);
        }
        // Members tend to join together, so wait briefly for further changes.
        let now = ctx.rt.now;
        self.proxy.on_assignment_changed(key, notification.generation, now, now.plus(BATCH_DELAY));
    }

    /// Reports all local members to their coordinators before this node exits, so that they keep their ranges
    /// while they reconnect.
    pub(super) fn hand_over_members(&mut self, ctx: &mut Context) {
        self.reassign(ctx, self.coordinator.with_members().collect());
        self.proxy.expedite_all(ctx.rt.now);
        self.send_due_heartbeats(ctx);
    }

    pub(super) fn send_due_heartbeats(&mut self, ctx: &mut Context) {
        let now = ctx.rt.now;
        let mut batches: SortedMap<VnodeId, Vec<HeartbeatEntry>> = SortedMap::new();
        // After a pause, the end of a rebalance delay may be in the past too. A heartbeat that is postponed
        // until then must wait for the next call, or the delay's own timer would never run.
        let due: Vec<_> = std::iter::from_fn(|| self.proxy.take_due(now)).collect();
        for (key, member) in due {
            if self.coordinates(ctx, &key) {
                self.assume_coordination(ctx, &key, Generation(0));
                if let Some(delay) = self.coordinator.rebalance_delay_remaining(now, &key) {
                    self.proxy.schedule_heartbeat(&key, &member, now.plus(delay + BATCH_DELAY));
                }
            } else if let Some((to, entry)) = self.proxy.prepare_heartbeat(ctx, &self.local, key, member) {
                batches.entry(to).or_default().push(entry);
            }
        }
        for (to, members) in batches {
            self.proxy.send_member_heartbeats(ctx, &self.local, to, members);
        }
    }
}
