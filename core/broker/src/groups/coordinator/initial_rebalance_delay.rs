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

use std::time::Duration;

use peer::message::group::{AssignmentChanged, GroupKey};
use types::{Instant, MemberName};

use super::{Coordinator, Env, Group, Output, Timer};
use crate::groups::members::Activity;
use crate::groups::remote_members::{HEARTBEAT_INTERVAL, RETRY_BACKOFF};

/// Time for proxies to answer the announcement, with two retries.
const INITIAL_REBALANCE_DELAY: Duration = RETRY_BACKOFF.saturating_mul(3);
/// How long a new leader may be unaware of an existing group: one heartbeat interval, plus retries.
const DISCOVERY_PERIOD: Duration = HEARTBEAT_INTERVAL.saturating_add(Duration::from_millis(500));

impl Group {
    /// Whether the group is in its initial rebalance delay.
    pub(super) fn is_delayed(&self) -> bool {
        self.delay_until.is_some()
    }
}

impl Coordinator {
    /// Starts the delay if another node may have coordinated the group until recently: a member
    /// `has_assignment`, or the term is new. Returns whether the delay is in effect.
    pub(crate) fn delay_initial_rebalance(
        &mut self,
        env: &Env<'_>,
        key: &GroupKey,
        has_assignment: bool,
    ) -> bool {
        if let Some(group) = self.groups.get(key) {
            return group.is_delayed();
        }
        let term = env.meta.owner_of(key.topic).and_then(|vnode| self.terms.get(&vnode));
        let is_new =
            has_assignment || term.is_some_and(|(_, since)| env.now.since(*since) < DISCOVERY_PERIOD);
        let nodes = env.meta.cluster().nodes().map(|(node, _)| node);
        let awaited: Vec<_> = nodes.filter(|node| is_new && *node != env.config.node).collect();
        if awaited.is_empty() {
            return false;
        }
        let generation = self.first_generation(env.meta, key.topic);
        let deadline = env.now.plus(INITIAL_REBALANCE_DELAY);
        self.groups.insert(key.clone(), Group { delay_until: Some(deadline), ..Group::new(generation) });
        self.timers.set(Timer::RebalanceDelay(key.clone()), deadline);
        let announce = |to| Output::Notify(to, AssignmentChanged { key: key.clone(), generation });
        self.outputs.extend(awaited.into_iter().map(announce));
        true
    }

    /// Makes the group's first assignment, which includes the `local` members.
    pub(crate) fn end_delay(&mut self, env: &Env<'_>, key: &GroupKey, local: Vec<(MemberName, Activity)>) {
        self.groups.entry(key.clone()).and_modify(|group| group.delay_until = None);
        self.take_over(env, key, local);
        if !self.has_members(key) {
            self.remove_group(key);
        }
    }

    /// The time left in the group's delay.
    pub(crate) fn rebalance_delay_remaining(&self, now: Instant, key: &GroupKey) -> Option<Duration> {
        Some(self.groups.get(key)?.delay_until?.since(now))
    }
}
