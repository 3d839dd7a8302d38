//! State of locally connected members whose consumer group is coordinated by another node.
//!
//! Holds each member's cached assignment, the requests waiting for one, and the heartbeat schedule.
//! `coordinator_proxy` does the messaging.
//!
//! Invariants:
//! - A cached assignment expires at the earliest time that the coordinator could evict the member.
//! - An assignment takes effect only once the local metadata has reached the index at which it was computed,
//!   so a member does not start before the previous owner's committed position. A node that stores no
//!   positions fetches them instead.
//! - Each member is either in the heartbeat schedule or in exactly one in-flight heartbeat.

use std::collections::VecDeque;
use std::time::Duration;

use peer::message::group::{GroupKey, Standing};
use types::collections::{SortedMap, SortedSet};
use types::{Generation, Instant, MemberName, RaftIndex, RangeSeq, TopicId, VnodeId, limits};
use wire::Reason;

use super::coordinator::first_key;
use super::members::Activity;
use super::position_queries::PositionQueries;
use super::profile::Dismissed;
use crate::api::event::{ConnectionId, RequestId};
use crate::api::request::Fetch;

pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);
/// Delay before retrying a failed request to the coordinator.
pub(super) const RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// How long a request waits for an assignment. Covers a new coordinator's initial rebalance delay.
pub(super) const ASSIGNMENT_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a staged assignment waits for the local metadata to catch up.
pub(super) const METADATA_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// All local members of remotely coordinated groups.
#[derive(Debug, Default)]
pub(crate) struct Proxy {
    groups: SortedMap<GroupKey, RemoteGroup>,
    schedule: SortedSet<(Instant, GroupKey, MemberName)>,
    /// The number of heartbeats in flight to each vnode's leader.
    pub(super) in_flight: SortedMap<VnodeId, usize>,
    /// Members whose new assignment is waiting for the local metadata to catch up.
    pub(super) staged: SortedSet<(GroupKey, MemberName)>,
    /// Groups whose local consumers have yet to pick up a new assignment.
    pub(super) changed: SortedSet<GroupKey>,
    /// Waiters that are yet to be retried, or failed.
    pub(super) released: VecDeque<(RequestId, Waiter, Result<(), Reason>)>,
    /// Local clients that are yet to be notified, whichever node coordinates them.
    pub(super) dismissed: VecDeque<Dismissed>,
    /// Total number of waiters across all members.
    pub(super) waiter_count: usize,
    pub(super) positions: PositionQueries,
}

#[derive(Debug, Default)]
struct RemoteGroup {
    /// Time and generation of the coordinator's last change notification.
    last_change: Option<(Instant, Generation)>,
    members: SortedMap<MemberName, RemoteMember>,
}

#[derive(Debug)]
pub(super) struct RemoteMember {
    pub(super) activity: Activity,
    pub(super) assignment: Option<CachedAssignment>,
    pub(super) staged: Option<StagedAssignment>,
    heartbeat_at: Option<Instant>,
    /// Whether the next heartbeat asks to leave the group.
    pub(super) leaving: bool,
    pub(super) waiters: Vec<(RequestId, Instant, Waiter)>,
}

/// An assignment that is not yet in effect.
#[derive(Debug)]
pub(super) struct StagedAssignment {
    pub(super) cached: CachedAssignment,
    /// The metadata index that it needs.
    pub(super) as_of: RaftIndex,
    /// The first query for positions that started after it arrived.
    pub(super) ticket: u64,
    pub(super) arrived_at: Instant,
}

/// An assignment received from the coordinator.
#[derive(Clone, Debug)]
pub(super) struct CachedAssignment {
    pub(super) generation: Generation,
    pub(super) ranges: Vec<RangeSeq>,
    /// Set on activation, because the assignment may outlast the rows of its ranges.
    pub(super) spans: Vec<types::KeySpan>,
    pub(super) standing: Standing,
    pub(super) expires_at: Instant,
}

/// A request waiting for the coordinator's reply about a member.
#[derive(Debug)]
pub(super) enum Waiter {
    /// A fetch, with its long-poll deadline.
    Fetch(Box<Fetch>, Instant),
    /// A stream being opened.
    Stream,
    /// A leave request.
    Leave,
}

impl Proxy {
    pub(crate) fn contains(&self, key: &GroupKey, member: &MemberName) -> bool {
        self.groups
            .get(key)
            .is_some_and(|group| group.members.get(member).is_some_and(|remote| !remote.leaving))
    }

    pub(super) fn has_group(&self, key: &GroupKey) -> bool {
        self.groups.contains_key(key)
    }

    pub(super) fn members_of(&self, key: &GroupKey) -> Vec<MemberName> {
        self.groups.get(key).into_iter().flat_map(|group| group.members.keys()).cloned().collect()
    }

    /// The member's cached assignment.
    pub(super) fn assignment(&self, key: &GroupKey, member: &MemberName) -> Option<&CachedAssignment> {
        self.groups.get(key)?.members.get(member)?.assignment.as_ref()
    }

    pub(super) fn assignments(
        &self,
        key: &GroupKey,
    ) -> impl Iterator<Item = (&MemberName, &CachedAssignment)> {
        let members = self.groups.get(key).into_iter().flat_map(|group| &group.members);
        members.filter_map(|(name, remote)| Some((name, remote.assignment.as_ref()?)))
    }

    pub(super) fn get_mut(&mut self, key: &GroupKey, member: &MemberName) -> Option<&mut RemoteMember> {
        self.groups.get_mut(key)?.members.get_mut(member)
    }

    /// Returns the member, creating it if necessary, or `None` at the member or group limit.
    pub(super) fn get_or_insert(
        &mut self,
        key: &GroupKey,
        member: &MemberName,
        now: Instant,
    ) -> Option<&mut RemoteMember> {
        if !self.groups.contains_key(key) && self.groups.len() >= limits::GROUPS_COORDINATED_MAX {
            return None;
        }
        let group = self.groups.entry(key.clone()).or_default();
        if !group.members.contains_key(member) {
            if group.members.len() >= limits::MEMBERS_PER_GROUP_MAX {
                return None;
            }
            group.members.insert(member.clone(), RemoteMember::new(now));
            self.schedule.insert((now, key.clone(), member.clone()));
        }
        self.get_mut(key, member)
    }

    /// Takes over a member that this node coordinated until now. If it already has an entry, because it
    /// joined during the initial rebalance delay, that entry keeps its waiters.
    pub(super) fn adopt(
        &mut self,
        key: &GroupKey,
        member: MemberName,
        activity: Activity,
        assignment: Option<CachedAssignment>,
        now: Instant,
    ) {
        let Activity { last_seen, waiting, waiting_since, last_delivery } = activity;
        if let Some(remote) = self.get_mut(key, &member) {
            remote.activity.last_seen = remote.activity.last_seen.max(last_seen);
            remote.activity.waiting += waiting;
            remote.activity.waiting_since =
                remote.activity.waiting_since.into_iter().chain(waiting_since).min();
            remote.activity.last_delivery = remote.activity.last_delivery.max(last_delivery);
            return self.expedite_heartbeat(key, &member, now);
        }
        let remote = RemoteMember { activity, assignment, ..RemoteMember::new(now) };
        self.schedule.insert((now, key.clone(), member.clone()));
        self.groups.entry(key.clone()).or_default().members.insert(member, remote);
    }

    /// Brings the member's next heartbeat forward to `at`. No-op if it is due sooner or is in flight.
    pub(super) fn expedite_heartbeat(&mut self, key: &GroupKey, member: &MemberName, at: Instant) {
        let Some(remote) = self.groups.get_mut(key).and_then(|group| group.members.get_mut(member)) else {
            return;
        };
        if let Some(due) = remote.heartbeat_at.filter(|due| *due > at) {
            self.schedule.remove(&(due, key.clone(), member.clone()));
            self.schedule.insert((at, key.clone(), member.clone()));
            remote.heartbeat_at = Some(at);
        }
    }

    /// Brings every scheduled heartbeat forward to `at`.
    pub(super) fn expedite_all(&mut self, at: Instant) {
        for (_, key, member) in self.schedule.clone() {
            self.expedite_heartbeat(&key, &member, at);
        }
    }

    /// Puts the member back in the schedule after `take_due` removed it.
    pub(super) fn schedule_heartbeat(&mut self, key: &GroupKey, member: &MemberName, at: Instant) {
        let Some(remote) = self.get_mut(key, member) else { return };
        if remote.heartbeat_at.replace(at).is_none() {
            self.schedule.insert((at, key.clone(), member.clone()));
        }
    }

    /// Records a change notification and brings the group's heartbeats forward to `at`.
    pub(super) fn on_assignment_changed(
        &mut self,
        key: &GroupKey,
        generation: Generation,
        now: Instant,
        at: Instant,
    ) {
        let Some(group) = self.groups.get_mut(key) else { return };
        group.last_change = Some((now, generation));
        let members: Vec<MemberName> = group.members.keys().cloned().collect();
        for member in members {
            self.expedite_heartbeat(key, &member, at);
        }
    }

    /// Whether the coordinator announced a generation other than `known` at or after `at`.
    pub(super) fn changed_since(&self, key: &GroupKey, at: Instant, known: Generation) -> bool {
        let last_change = self.groups.get(key).and_then(|group| group.last_change);
        last_change.is_some_and(|(notified_at, generation)| notified_at >= at && generation != known)
    }

    /// Removes the next due member from the schedule. Its heartbeat now counts as in flight.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<(GroupKey, MemberName)> {
        self.schedule.first().filter(|(at, ..)| *at <= now)?;
        let (_, key, member) = self.schedule.pop_first()?;
        if let Some(remote) = self.get_mut(&key, &member) {
            remote.heartbeat_at = None;
        }
        Some((key, member))
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.schedule.first().map(|(at, ..)| *at)
    }

    /// Removes a member, and releases its waiters with `result`.
    pub(super) fn remove(
        &mut self,
        key: &GroupKey,
        member: &MemberName,
        result: Result<(), Reason>,
    ) -> Option<RemoteMember> {
        self.release_waiters(key, member, None, result);
        let group = self.groups.get_mut(key)?;
        let remote = group.members.remove(member)?;
        if group.members.is_empty() {
            self.groups.remove(key);
        }
        if let Some(at) = remote.heartbeat_at {
            self.schedule.remove(&(at, key.clone(), member.clone()));
        }
        self.staged.remove(&(key.clone(), member.clone()));
        Some(remote)
    }

    /// Removes all members of a group, and returns those that are not leaving. Their waiters are retried.
    pub(super) fn take_group(&mut self, key: &GroupKey) -> Vec<(MemberName, Activity)> {
        let members = self.members_of(key).into_iter();
        let taken = members.filter_map(|name| Some((self.remove(key, &name, Ok(()))?, name)));
        taken.filter(|(remote, _)| !remote.leaving).map(|(remote, name)| (name, remote.activity)).collect()
    }

    /// Releases the member's waiters: all of them, or those that time out by `due`.
    pub(super) fn release_waiters(
        &mut self,
        key: &GroupKey,
        member: &MemberName,
        due: Option<Instant>,
        result: Result<(), Reason>,
    ) {
        let Some(remote) = self.groups.get_mut(key).and_then(|group| group.members.get_mut(member)) else {
            return;
        };
        for (id, _, waiter) in remote.waiters.extract_if(.., |(_, at, _)| due.is_none_or(|due| *at <= due)) {
            self.waiter_count -= 1;
            self.released.push_back((id, waiter, result));
        }
    }

    /// Drops the waiters of a closed connection.
    pub(crate) fn on_connection_closed(&mut self, connection: ConnectionId) {
        if self.waiter_count == 0 {
            return;
        }
        for remote in self.groups.values_mut().flat_map(|group| group.members.values_mut()) {
            let before = remote.waiters.len();
            remote.waiters.retain(|(id, ..)| id.connection != connection);
            self.waiter_count -= before - remote.waiters.len();
        }
    }

    pub(super) fn keys_of(&self, topic: TopicId) -> Vec<GroupKey> {
        let first = first_key(topic);
        let keys = self.groups.range(first..).map(|(key, _)| key);
        keys.take_while(|key| key.topic == topic).cloned().collect()
    }
}

impl RemoteMember {
    fn new(now: Instant) -> Self {
        Self {
            activity: Activity::new(now),
            assignment: None,
            staged: None,
            heartbeat_at: Some(now),
            leaving: false,
            waiters: Vec::new(),
        }
    }

    /// Time since the member was last active. Zero while it has a pending request or stream.
    pub(super) fn idle(&self, now: Instant) -> Duration {
        if self.activity.waiting > 0 { Duration::ZERO } else { now.since(self.activity.last_seen) }
    }

    /// Whether the session has timed out and no request is waiting.
    pub(super) fn is_expired(&self, now: Instant, timeout: Duration) -> bool {
        self.waiters.is_empty() && self.idle(now) > timeout
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn adopting_an_existing_member_keeps_its_waiters() {
        let key = GroupKey { topic: TopicId(1), group: types::GroupName::new(b"g").unwrap() };
        let member = MemberName::new(b"m").unwrap();
        let mut members = Proxy::default();
        let id = RequestId { connection: ConnectionId(1), number: 2 };
        let remote = members.get_or_insert(&key, &member, Instant(1)).unwrap();
        remote.waiters.push((id, Instant(9), Waiter::Leave));
        members.waiter_count += 1;
        let cached = CachedAssignment {
            generation: Generation(7),
            ranges: Vec::new(),
            spans: Vec::new(),
            standing: Standing::default(),
            expires_at: Instant(50),
        };
        let previous = Activity { waiting: 1, ..Activity::new(Instant(3)) };
        members.adopt(&key, member.clone(), previous, Some(cached), Instant(4));
        let remote = members.get_mut(&key, &member).unwrap();
        assert_eq!((remote.activity.last_seen, remote.activity.waiting), (Instant(3), 1));
        members.release_waiters(&key, &member, None, Ok(()));
        let waiter_ids: Vec<RequestId> = members.released.iter().map(|(id, ..)| *id).collect();
        assert_eq!((waiter_ids, members.waiter_count), (vec![id], 0));
        // The member is scheduled exactly once.
        assert!(members.take_due(Instant(4)).is_some() && members.take_due(Instant(4)).is_none());
    }
}
