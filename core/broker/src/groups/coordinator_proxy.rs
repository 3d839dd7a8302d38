//! Proxies locally connected members to their group's coordinator on another node.
//!
//! Sends a heartbeat as soon as a member joins and every few seconds after that, batched per coordinator. A
//! fetch never waits for a heartbeat while its member has a valid cached assignment. The state is in
//! `remote_members`.
//!
//! Invariants:
//! - A request waiting for an assignment gets a reply in bounded time, even if no coordinator is reachable.
//! - Leaving always succeeds, because the coordinator evicts members whose heartbeats stop.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use peer::Message;
use peer::message::group::{AssignmentChanged, Claim, MemberHeartbeat, MemberStatus};
use types::cursor::SpanPosition;
use types::{Generation, Instant, MemberName, NodeId, RangeId, TopicId, limits};
use wire::Reason;

use super::hand_over::RELEASE_CHECK_INTERVAL;
use super::remote_members::{
    ASSIGNMENT_TIMEOUT, CachedAssignment, HEARTBEAT_INTERVAL, HeartbeatEntry, HeartbeatRpc,
    METADATA_CATCH_UP_TIMEOUT, RETRY_BACKOFF, Waiter,
};
use super::{GroupKey, MemberAssignment, TooManyMembers};
use crate::api::action::{Action, Reply};
use crate::api::event::{Fetch, RequestId, RpcId};
use crate::node::Node;

const RPC_TIMEOUT: Duration = Duration::from_secs(2);
/// A short delay that lets heartbeats batch up and in-flight slots free up.
const BATCH_DELAY: Duration = Duration::from_millis(20);
/// How often to check whether another node has become the coordinator of local groups.
const LEADERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The result of looking up a member's assignment.
pub(crate) enum JoinResult {
    Assigned(MemberAssignment),
    /// The coordinator has not yet provided an assignment.
    Pending,
}

impl Node {
    /// Registers a member or refreshes its session, and looks up its assignment.
    pub(crate) fn join_or_refresh_member(
        &mut self,
        key: &GroupKey,
        member: &MemberName,
    ) -> Result<JoinResult, TooManyMembers> {
        if self.is_coordinator(key) {
            if self.delay_initial_rebalance(key, Generation(0)) {
                return self.join_during_rebalance_delay(key, member);
            }
            self.assume_coordination(key);
            return self.join_group(key, member).map(JoinResult::Assigned);
        }
        self.resign_coordination(key);
        let now = self.ctx.now;
        let remote = self.remote_members.get_or_insert(key, member, now).ok_or(TooManyMembers)?;
        remote.last_seen = now;
        remote.leaving = false;
        if remote.assignment.as_ref().is_some_and(|cached| cached.expires_at > now) {
            return Ok(JoinResult::Assigned(self.member_assignment(key, member)));
        }
        remote.assignment = None;
        self.remote_members.expedite_heartbeat(key, member, now);
        Ok(JoinResult::Pending)
    }

    /// Holds a fetch until its member has an assignment.
    pub(crate) fn defer_fetch_until_assigned(
        &mut self,
        id: RequestId,
        member: (&GroupKey, &MemberName),
        fetch: Fetch,
        deadline: Instant,
    ) {
        self.await_assignment(id, member, Waiter::Fetch(Box::new(fetch), deadline));
    }

    /// Holds a new stream until its member has an assignment.
    pub(crate) fn defer_stream_until_assigned(&mut self, id: RequestId, key: &GroupKey, member: &MemberName) {
        self.await_assignment(id, (key, member), Waiter::Stream);
    }

    fn await_assignment(&mut self, id: RequestId, (key, member): (&GroupKey, &MemberName), waiter: Waiter) {
        let deadline = self.ctx.now.plus(ASSIGNMENT_TIMEOUT);
        let has_capacity = self.remote_members.waiter_count < limits::PENDING_FETCHES_MAX;
        match self.remote_members.get_mut(key, member).filter(|_| has_capacity) {
            Some(remote) => {
                remote.waiters.push((id, deadline, waiter));
                self.remote_members.waiter_count += 1;
            }
            None => self.fail_assignment_waiters(vec![(id, waiter)], Reason::Overloaded),
        }
    }

    /// Whether this node knows the member, as its coordinator or proxy.
    pub(crate) fn has_member(&self, key: &GroupKey, member: &MemberName) -> bool {
        self.groups.contains(key, member) || self.remote_members.contains(key, member)
    }

    /// Records that a member's long poll or stream has started.
    pub(crate) fn begin_member_wait(&mut self, key: &GroupKey, member: &MemberName, since: Instant) {
        match self.remote_members.get_mut(key, member) {
            Some(remote) => {
                remote.waiting += 1;
                let before = remote.waiting_since.filter(|_| remote.waiting > 1);
                remote.waiting_since = Some(before.map_or(since, |at| at.min(since)));
            }
            None => self.groups.begin_wait(key, member, since),
        }
    }

    /// Records that a member was sent the records up to `ends`.
    pub(crate) fn record_member_delivery(
        &mut self,
        key: &GroupKey,
        member: &MemberName,
        ends: &[SpanPosition],
    ) {
        if let Some(keyspace) = self.ctx.meta.state_for(key.topic).full_span_of(key.topic) {
            self.groups.local.record_delivery(key, member, ends, keyspace);
        }
        let now = self.ctx.now;
        match self.remote_members.get_mut(key, member) {
            Some(remote) => remote.last_delivery = Some(now),
            None => self.groups.record_delivery(key, member, now),
        }
    }

    /// Records that a member's long poll or stream has ended.
    pub(crate) fn end_member_wait(&mut self, key: &GroupKey, member: &MemberName) {
        let now = self.ctx.now;
        match self.remote_members.get_mut(key, member) {
            Some(remote) => {
                remote.waiting = remote.waiting.saturating_sub(1);
                remote.last_seen = now;
                remote.waiting_since = remote.waiting_since.filter(|_| remote.waiting > 0);
            }
            None => self.groups.end_wait(key, member, now),
        }
    }

    /// Handles a leave request. Replies once the coordinator confirms it or the wait times out.
    pub(super) fn leave_remote_group(&mut self, id: RequestId, key: &GroupKey, member: &MemberName) {
        self.resign_coordination(key);
        let now = self.ctx.now;
        let Some(remote) =
            self.remote_members.get_or_insert(key, member, now).filter(|remote| remote.waiting == 0)
        else {
            return self.ctx.reply(id, Reply::LeftGroup);
        };
        remote.leaving = true;
        remote.last_seen = now;
        self.remote_members.expedite_heartbeat(key, member, now);
        self.await_assignment(id, (key, member), Waiter::Leave);
    }

    /// Makes a member leave if it has no pending request or stream left on this node.
    pub(super) fn detach_remote_member(&mut self, key: &GroupKey, member: &MemberName) {
        let now = self.ctx.now;
        if let Some(remote) = self.remote_members.get_mut(key, member).filter(|remote| remote.waiting == 0) {
            remote.leaving = true;
            self.remote_members.expedite_heartbeat(key, member, now);
        }
    }

    /// Handles the coordinator's notification that it is new, or that the assignment has changed.
    pub(crate) fn on_assignment_notification(&mut self, from: NodeId, notification: &AssignmentChanged) {
        if !self.is_coordinator(&notification.key) {
            self.resign_coordination(&notification.key);
        }
        // Members tend to join together, so wait briefly for further changes.
        let now = self.ctx.now;
        self.remote_members.on_assignment_changed(
            &notification.key,
            from,
            notification.generation,
            now,
            now.plus(BATCH_DELAY),
        );
    }

    /// Reports all local members to their coordinators before this node exits, so that they keep their ranges
    /// while they reconnect.
    pub(crate) fn hand_over_members(&mut self) {
        self.resign_lost_groups();
        self.remote_members.expedite_all(self.ctx.now);
        self.send_due_heartbeats();
    }

    /// Runs all due consumer group work, as coordinator and as proxy.
    pub(crate) fn tick_consumer_groups(&mut self) {
        let now = self.ctx.now;
        if self.groups.leadership_check_at <= now && !self.groups.groups.is_empty() {
            self.groups.leadership_check_at = now.plus(LEADERSHIP_CHECK_INTERVAL);
            self.resign_lost_groups();
        }
        self.finish_rebalance_delays();
        self.tick_hand_overs();
        self.notify_proxies();
        self.tick_forwarded_commits();
        self.activate_staged_assignments();
        if self.remote_members.next_deadline().is_some_and(|at| at <= now) {
            self.send_due_heartbeats();
        }
    }

    fn send_due_heartbeats(&mut self) {
        let now = self.ctx.now;
        let mut changed = BTreeSet::new();
        let mut batches: BTreeMap<NodeId, Vec<HeartbeatEntry>> = BTreeMap::new();
        while let Some((key, member)) = self.remote_members.take_due(now) {
            if self.is_coordinator(&key) {
                if self.delay_initial_rebalance(&key, Generation(0)) {
                    let at = self.rebalance_delay_end(&key).plus(BATCH_DELAY);
                    self.remote_members.schedule_heartbeat(&key, &member, at);
                } else {
                    self.assume_coordination(&key);
                }
                continue;
            }
            if let Some((to, entry)) = self.prepare_heartbeat(key, member, &mut changed) {
                batches.entry(to).or_default().push(entry);
            }
        }
        for (to, members) in batches {
            self.send_member_heartbeats(to, members);
        }
        self.wake_group_readers(changed);
    }

    pub(crate) fn next_group_deadline(&self) -> Option<Instant> {
        let leadership_check = (!self.groups.groups.is_empty()).then_some(self.groups.leadership_check_at);
        // Only the timeout needs a timer. Metadata updates trigger a step themselves.
        let staged_timeout =
            self.remote_members.staged.first().map(|_| self.ctx.now.plus(METADATA_CATCH_UP_TIMEOUT));
        let delay_end = self.next_rebalance_deadline();
        Instant::earliest([
            leadership_check,
            staged_timeout,
            delay_end,
            self.groups.handing_over.first().map(|_| self.groups.release_check_at),
            self.remote_members.next_deadline(),
            self.remote_members.commits.next_deadline(),
        ])
    }

    /// Expires a due member's stale state, and returns its heartbeat entry and destination.
    fn prepare_heartbeat(
        &mut self,
        key: GroupKey,
        member: MemberName,
        changed: &mut BTreeSet<GroupKey>,
    ) -> Option<(NodeId, HeartbeatEntry)> {
        let now = self.ctx.now;
        let overdue = self.remote_members.take_overdue(&key, &member, now);
        self.fail_assignment_waiters(overdue, Reason::NotOwner);
        let remote = self.remote_members.get_mut(&key, &member)?;
        if remote.is_expired(now, self.ctx.config.group_session_timeout) {
            self.remote_members.remove(&key, &member);
            return None;
        }
        if remote.assignment.as_ref().is_some_and(|cached| cached.expires_at <= now) {
            // The coordinator may have reassigned these ranges by now.
            remote.assignment = None;
            changed.insert(key.clone());
        }
        let (hint, idle, leaving) = (remote.hint.take(), remote.idle(now), remote.leaving);
        let to =
            hint.or_else(|| self.coordinator_target(key.topic)).filter(|to| self.ctx.liveness.is_up(*to));
        let Some(to) = to else {
            self.remote_members.schedule_heartbeat(&key, &member, now.plus(RETRY_BACKOFF));
            return None;
        };
        Some((to, HeartbeatEntry { key, member, idle, leaving, by_hint: hint.is_some() }))
    }

    /// The coordinator of the topic's groups, or else a peer that may know it.
    pub(super) fn coordinator_target(&self, topic: TopicId) -> Option<NodeId> {
        let vnode = self.ctx.meta.owner_of(topic)?;
        let local = self.ctx.config.node;
        let known = self.ctx.meta.leader(vnode).filter(|leader| *leader != local);
        known.or_else(|| self.ctx.meta.candidates(vnode).into_iter().find(|node| *node != local))
    }

    fn send_member_heartbeats(&mut self, to: NodeId, members: Vec<HeartbeatEntry>) {
        let now = self.ctx.now;
        let mut rest = members.into_iter().peekable();
        while rest.peek().is_some() && self.remote_members.in_flight_to(to) < limits::HEARTBEATS_IN_FLIGHT_MAX
        {
            let members: Vec<HeartbeatEntry> = rest.by_ref().take(limits::HEARTBEAT_MEMBERS_MAX).collect();
            let mut budget = limits::HEARTBEAT_RANGES_MAX;
            let heartbeats =
                members.iter().map(|entry| self.build_member_heartbeat(entry, &mut budget)).collect();
            let rpc = self.ctx.meta.allocate_rpc_id();
            self.remote_members.rpcs.insert(rpc, HeartbeatRpc { to, sent_at: now, members });
            self.ctx.out.push(Action::SendRequest {
                to,
                rpc,
                message: Message::MemberHeartbeats(heartbeats),
                timeout: RPC_TIMEOUT,
            });
        }
        for HeartbeatEntry { key, member, .. } in rest {
            self.remote_members.schedule_heartbeat(&key, &member, now.plus(BATCH_DELAY));
        }
    }

    /// `budget` is the number of ranges that the message can still claim.
    fn build_member_heartbeat(&mut self, entry: &HeartbeatEntry, budget: &mut usize) -> MemberHeartbeat {
        let now = self.ctx.now;
        let millis = |at: Instant| u64::try_from(now.since(at).as_millis()).unwrap_or(u64::MAX);
        let remote = self.remote_members.get_mut(&entry.key, &entry.member);
        let (waiting_since, last_delivery) =
            remote.map_or((None, None), |remote| (remote.waiting_since, remote.last_delivery));
        let cached = self.remote_members.assignment(&entry.key, &entry.member);
        let known = cached.map(|cached| cached.generation);
        let claim = self.peers_know_claims().then(|| {
            let ranges: Vec<_> =
                cached.into_iter().flat_map(|cached| &cached.ranges).copied().take(*budget).collect();
            *budget -= ranges.len();
            let is_asked = cached.is_some_and(|cached| cached.standing.must_release);
            Claim {
                ranges,
                is_relocating: self.is_shutting_down() && waiting_since.is_none(),
                has_released: is_asked && self.has_released(&entry.key, &entry.member),
            }
        });
        MemberHeartbeat {
            key: entry.key.clone(),
            member: entry.member.clone(),
            known_generation: known.unwrap_or(Generation(0)),
            idle_ms: u64::try_from(entry.idle.as_millis()).unwrap_or(u64::MAX),
            leaving: entry.leaving,
            waiting_ms: waiting_since.map(millis),
            since_delivery_ms: last_delivery.map(millis),
            claim,
        }
    }

    /// Dispatches a coordinator's reply. A reply of the wrong type is treated as a failed RPC.
    pub(crate) fn on_group_rpc_reply(&mut self, rpc_id: RpcId, message: Option<Message>) {
        if self.remote_members.rpcs.contains_key(&rpc_id) {
            let statuses = match message {
                Some(Message::MemberHeartbeatReply(statuses)) => Some(statuses),
                Some(_) | None => None,
            };
            return self.on_member_heartbeat_reply(rpc_id, statuses);
        }
        if self.remote_members.probes.owns_rpc(rpc_id) {
            return self.on_readers_reply(rpc_id, matches!(message, Some(Message::ReadersReply(true))));
        }
        self.on_coordinator_reply(rpc_id, message);
    }

    /// Handles a heartbeat reply. `None` means that the RPC failed.
    pub(super) fn on_member_heartbeat_reply(&mut self, rpc_id: RpcId, statuses: Option<Vec<MemberStatus>>) {
        let Some(HeartbeatRpc { sent_at, members, .. }) = self.remote_members.rpcs.remove(&rpc_id) else {
            return;
        };
        let mut statuses = statuses.unwrap_or_default().into_iter();
        for entry in members {
            self.apply_heartbeat_status(sent_at, &entry, statuses.next());
        }
        self.activate_staged_assignments();
    }

    fn apply_heartbeat_status(
        &mut self,
        sent_at: Instant,
        entry: &HeartbeatEntry,
        status: Option<MemberStatus>,
    ) {
        let now = self.ctx.now;
        let HeartbeatEntry { key, member, idle, .. } = entry;
        let timeout = self.ctx.config.group_session_timeout;
        // The earliest time at which the coordinator could expire the member's session.
        let expires_at = sent_at.plus(timeout.saturating_sub(*idle));
        let (known, standing) = match (&status, self.remote_members.assignment(key, member)) {
            (Some(MemberStatus::Assignment { generation, standing, .. }), _) => {
                (*generation, standing.unwrap_or_default())
            }
            (_, cached) => cached.map(|cached| (cached.generation, cached.standing)).unwrap_or_default(),
        };
        let outdated = self.remote_members.changed_since(key, sent_at, known);
        let Some(remote) = self.remote_members.get_mut(key, member) else { return };
        let next = now.plus(if outdated || remote.leaving {
            BATCH_DELAY
        } else if standing.must_release {
            RELEASE_CHECK_INTERVAL
        } else {
            HEARTBEAT_INTERVAL.min(timeout / 4)
        });
        let heartbeat_at = match status {
            Some(MemberStatus::Assignment { generation, as_of, ranges, .. }) => {
                remote.staged =
                    Some((as_of, CachedAssignment { generation, ranges, standing, expires_at }, now));
                self.remote_members.staged.insert((key.clone(), member.clone()));
                next
            }
            Some(MemberStatus::Unchanged) => {
                if let Some(cached) = &mut remote.assignment {
                    cached.expires_at = cached.expires_at.max(expires_at);
                }
                let has_waiters = !remote.waiters.is_empty();
                let is_assigned = remote.assignment.is_some();
                if is_assigned && has_waiters {
                    let waiters = self.remote_members.take_waiters(key, member);
                    self.resume_assignment_waiters(waiters);
                }
                // A coordinator that is deposed during its initial delay never sends a notification.
                if is_assigned { next } else { next.min(now.plus(RETRY_BACKOFF)) }
            }
            Some(MemberStatus::Removed) if remote.leaving => {
                let waiters = self.remote_members.take_waiters(key, member);
                self.remote_members.remove(key, member);
                return self.fail_assignment_waiters(waiters, Reason::NotOwner);
            }
            Some(MemberStatus::Full) => {
                let waiters = self.remote_members.take_waiters(key, member);
                self.remote_members.remove(key, member);
                return self.fail_assignment_waiters(waiters, Reason::Overloaded);
            }
            Some(MemberStatus::NotCoordinator { hint: Some(hint) }) if !entry.by_hint => {
                remote.hint = Some(hint);
                now
            }
            // The member rejoined before the reply arrived, or its assignment did not fit in the reply.
            Some(MemberStatus::Removed | MemberStatus::Retry) => now.plus(BATCH_DELAY),
            Some(MemberStatus::NotCoordinator { .. }) | None => now.plus(RETRY_BACKOFF),
        };
        self.remote_members.schedule_heartbeat(key, member, heartbeat_at);
    }

    /// Activates the staged assignments for which the local metadata has caught up.
    fn activate_staged_assignments(&mut self) {
        if self.remote_members.staged.is_empty() {
            return;
        }
        let now = self.ctx.now;
        let mut changed = BTreeSet::new();
        let mut waiters = Vec::new();
        for (key, member) in self.remote_members.staged.clone() {
            let applied = self.ctx.meta.topic_applied_index(key.topic);
            let Some(remote) = self.remote_members.get_mut(&key, &member) else { continue };
            // A range missing from the local metadata would be dropped from the assignment, and no member
            // would read it.
            let state = self.ctx.meta.state_for(key.topic);
            let is_known = |cached: &CachedAssignment| {
                cached.ranges.iter().all(|seq| state.range(RangeId { topic: key.topic, seq: *seq }).is_some())
            };
            let ready = remote.staged.take_if(|(as_of, cached, at)| {
                (applied >= *as_of || now.since(*at) > METADATA_CATCH_UP_TIMEOUT) && is_known(cached)
            });
            let Some((_, cached, _)) = ready else { continue };
            let known = remote.assignment.as_ref().map(|assignment| assignment.generation);
            if known != Some(cached.generation) {
                changed.insert(key.clone());
            }
            remote.assignment = Some(cached);
            waiters.extend(self.remote_members.take_waiters(&key, &member));
            self.remote_members.staged.remove(&(key, member));
        }
        self.wake_group_readers(changed);
        self.resume_assignment_waiters(waiters);
    }

    /// Makes these groups' streams and long polls pick up their new assignments.
    fn wake_group_readers(&mut self, changed: BTreeSet<GroupKey>) {
        for key in changed {
            let Some(name) = self.topic_name(key.topic) else { continue };
            self.reassign_streams(&key);
            self.wake_group(&name, &key);
        }
    }

    /// Retries requests that were waiting for an assignment.
    pub(super) fn resume_assignment_waiters(&mut self, waiters: Vec<(RequestId, Waiter)>) {
        for (id, waiter) in waiters {
            match waiter {
                Waiter::Fetch(fetch, deadline) => self.start_fetch(id, *fetch, deadline, false),
                Waiter::Stream => self.start_stream(id),
                Waiter::Leave => self.ctx.reply(id, Reply::LeftGroup),
            }
        }
    }

    /// Fails waiting fetches and streams with `reason`. Leave requests still succeed.
    fn fail_assignment_waiters(&mut self, waiters: Vec<(RequestId, Waiter)>, reason: Reason) {
        for (id, waiter) in waiters {
            match waiter {
                Waiter::Fetch(..) => self.ctx.reply(id, Reply::Failed(reason)),
                Waiter::Stream => self.end_stream(id, reason),
                Waiter::Leave => self.ctx.reply(id, Reply::LeftGroup),
            }
        }
    }

    /// Fails the RPCs in flight to `node` after its connection closed or was replaced.
    pub(crate) fn fail_group_rpcs_to(&mut self, node: NodeId) {
        let failed = self.remote_members.rpcs.iter().filter(|(_, rpc)| rpc.to == node);
        let failed: Vec<RpcId> = failed.map(|(rpc_id, _)| *rpc_id).collect();
        for rpc_id in failed {
            self.on_member_heartbeat_reply(rpc_id, None);
        }
        self.fail_coordinator_requests_to(node);
        for rpc in self.remote_members.probes.rpcs_to(node) {
            self.on_readers_reply(rpc, false);
        }
        // Without claims, a restart cannot be told from a crash.
        if self.peers_know_claims() {
            self.groups.on_proxy_lost(node, self.ctx.now);
        }
        // A coordinator may have gone, or a new one's announcement may have been lost.
        self.remote_members.expedite_all(self.ctx.now.plus(BATCH_DELAY));
    }

    /// Drops the remote members of a deleted topic.
    pub(super) fn remove_remote_members(&mut self, topic: TopicId) {
        for key in self.remote_members.keys_of(topic) {
            let members = self.remote_members.take_group(&key).unwrap_or_default();
            // The waiters look the topic up again when they resume.
            let waiters = members.into_iter().flat_map(|(_, remote)| remote.waiters);
            let waiters = waiters.map(|(id, _, waiters)| (id, waiters)).collect();
            self.resume_assignment_waiters(waiters);
        }
    }
}
