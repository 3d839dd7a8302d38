//! Delays a new coordinator's first assignment until the existing members have rejoined, like Kafka's
//! `group.initial.rebalance.delay.ms`.
//!
//! Otherwise the first member to rejoin would get every range and lose most of them moments later, and
//! records would be read twice in between. During the delay, members keep the previous coordinator's
//! assignments, which do not overlap. They report them, and keep them afterwards as far as balance
//! allows. Members without an assignment wait.
//!
//! That includes members that reconnect because their node is restarting, so the delay must be short. The
//! coordinator therefore announces itself to its peers instead of waiting for their periodic heartbeats.
//!
//! Invariants:
//! - By the end of the delay, every responsive proxy has sent a heartbeat.
//! - No range is assigned during the delay, so a commit under an old assignment cannot affect another member.

use std::collections::BTreeMap;
use std::time::Duration;

use peer::Message;
use peer::message::group::AssignmentChanged;
use types::{Generation, Instant, MemberName, Term, VnodeId};

use super::remote_members::{HEARTBEAT_INTERVAL, RETRY_BACKOFF};
use super::{Group, GroupKey, TooManyMembers};
use crate::api::action::Action;
use crate::groups::JoinResult;
use crate::node::Node;

/// Time for proxies to answer the announcement, with two retries.
const INITIAL_REBALANCE_DELAY: Duration = RETRY_BACKOFF.saturating_mul(3);
/// How long a new leader may be unaware of an existing group: one heartbeat interval, plus retries.
const DISCOVERY_PERIOD: Duration = HEARTBEAT_INTERVAL.saturating_add(Duration::from_millis(500));
const LEADERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// For each vnode led by this node, the term and when that leadership was first noticed.
#[derive(Debug, Default)]
pub(super) struct LeaderTerms {
    since: BTreeMap<VnodeId, (Term, Instant)>,
    check_at: Instant,
}

impl Group {
    /// Whether the group is in its initial rebalance delay.
    pub(super) fn is_delayed(&self) -> bool {
        self.delay_until.is_some()
    }
}

impl Node {
    /// Starts the delay if the group needs one, and returns whether it is in effect.
    pub(super) fn delay_initial_rebalance(&mut self, key: &GroupKey, known: Generation) -> bool {
        if let Some(group) = self.groups.groups.get(key) {
            return group.is_delayed();
        }
        if !self.metadata_may_be_stale() || !self.is_new_coordinator(key, known) {
            return false;
        }
        let generation = self.first_generation(key.topic);
        let deadline = self.ctx.now.plus(INITIAL_REBALANCE_DELAY);
        self.groups
            .groups
            .insert(key.clone(), Group { delay_until: Some(deadline), ..Group::new(generation) });
        self.groups.delayed.insert((deadline, key.clone()));
        for (to, _) in self.ctx.meta.cluster().nodes().filter(|(node, _)| self.ctx.meta.is_connected(*node)) {
            let message = Message::AssignmentChanged(AssignmentChanged { key: key.clone(), generation });
            self.ctx.out.push(Action::Send { to, message });
        }
        true
    }

    /// Whether another node may have coordinated the group until recently: a member has an assignment, or
    /// this node has just become leader.
    fn is_new_coordinator(&mut self, key: &GroupKey, known: Generation) -> bool {
        if known > Generation(0) || !self.remote_members.assignments(key).is_empty() {
            return true;
        }
        let Some(vnode) = self.ctx.meta.owner_of(key.topic) else { return false };
        let Some(term) = self.ctx.meta.group(vnode).map(raft::Group::term) else { return false };
        let now = self.ctx.now;
        match self.groups.leader_terms.since.get(&vnode) {
            Some((known_term, since)) if *known_term == term => now.since(*since) < DISCOVERY_PERIOD,
            Some(_) | None => {
                self.groups.leader_terms.since.insert(vnode, (term, now));
                true
            }
        }
    }

    /// Registers a local member during the delay. It keeps its cached assignment, if any.
    pub(super) fn join_during_rebalance_delay(
        &mut self,
        key: &GroupKey,
        member: &MemberName,
    ) -> Result<JoinResult, TooManyMembers> {
        let now = self.ctx.now;
        let remote = self.remote_members.get_or_insert(key, member, now).ok_or(TooManyMembers)?;
        remote.last_seen = now;
        remote.leaving = false;
        let has_assignment = remote.assignment.as_ref().is_some_and(|cached| cached.expires_at > now);
        Ok(if has_assignment {
            JoinResult::Assigned(self.member_assignment(key, member))
        } else {
            JoinResult::Pending
        })
    }

    /// When the group's delay ends, or now if it has none.
    pub(super) fn rebalance_delay_end(&self, key: &GroupKey) -> Instant {
        let deadline = self.groups.groups.get(key).and_then(|group| group.delay_until);
        deadline.unwrap_or(self.ctx.now)
    }

    /// Assigns ranges in groups whose delay has ended, and periodically records which vnodes this node leads.
    pub(super) fn finish_rebalance_delays(&mut self) {
        let now = self.ctx.now;
        let mut due = Vec::new();
        while self.next_rebalance_deadline().is_some_and(|deadline| deadline <= now) {
            due.extend(self.groups.delayed.pop_first().map(|(_, key)| key));
        }
        due.sort_unstable();
        for key in due {
            if !self.is_coordinator(&key) {
                self.resign_coordination(&key);
                continue;
            }
            for (member, cached) in self.remote_members.assignments(&key) {
                self.adopt_ranges(&key, &member, cached.generation, &cached.ranges);
            }
            let Some(group) = self.groups.groups.get_mut(&key) else { continue };
            group.delay_until = None;
            if !self.assume_coordination(&key) {
                self.rebalance_group(&key);
            }
            let is_empty = self.groups.groups.get(&key).is_none_or(|group| group.members.is_empty());
            if is_empty {
                self.remove_group(&key);
            }
        }
        if self.groups.leader_terms.check_at <= now && self.metadata_may_be_stale() {
            self.groups.leader_terms.check_at = now.plus(LEADERSHIP_CHECK_INTERVAL);
            self.record_leader_terms();
        }
    }

    fn record_leader_terms(&mut self) {
        let (meta, now) = (&self.ctx.meta, self.ctx.now);
        let led = meta.led_groups().filter_map(|vnode| Some((vnode, meta.group(vnode)?.term())));
        let before = std::mem::take(&mut self.groups.leader_terms.since);
        for (vnode, term) in led {
            let known = before.get(&vnode).copied().filter(|(known_term, _)| *known_term == term);
            self.groups.leader_terms.since.insert(vnode, known.unwrap_or((term, now)));
        }
    }

    /// The time left in the group's delay, for diagnostics.
    pub(crate) fn rebalance_delay_remaining(&self, key: &GroupKey) -> Option<Duration> {
        let deadline = self.groups.groups.get(key)?.delay_until?;
        Some(deadline.since(self.ctx.now))
    }

    pub(super) fn next_rebalance_deadline(&self) -> Option<Instant> {
        self.groups.delayed.first().map(|(deadline, _)| *deadline)
    }
}
