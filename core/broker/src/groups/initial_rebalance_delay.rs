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

use peer::Message;
use peer::message::group::{AssignmentChanged, GroupKey};
use types::{Generation, Instant};

use super::coordinator::{Coordinator, Group};
use super::members::Members;
use super::remote_members::{HEARTBEAT_INTERVAL, RETRY_BACKOFF};
use crate::api::action::Action;
use crate::context::Context;
use crate::runtime::tags::groups::GroupsTimer;

/// Time for proxies to answer the announcement, with two retries.
const INITIAL_REBALANCE_DELAY: Duration = RETRY_BACKOFF.saturating_mul(3);
/// How long a new leader may be unaware of an existing group: one heartbeat interval, plus retries.
const DISCOVERY_PERIOD: Duration = HEARTBEAT_INTERVAL.saturating_add(Duration::from_millis(500));
const LEADERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Group {
    /// Whether the group is in its initial rebalance delay.
    pub(super) fn is_delayed(&self) -> bool {
        self.delay_until.is_some()
    }
}

impl Members {
    /// Starts the delay if the group needs one, and returns whether it is in effect.
    pub(super) fn delay_initial_rebalance(
        &mut self,
        ctx: &mut Context,
        key: &GroupKey,
        known: Generation,
    ) -> bool {
        if let Some(group) = self.coordinator.groups.get(key) {
            return group.is_delayed();
        }
        if !ctx.meta.may_be_stale() || !self.is_new_coordinator(ctx, key, known) {
            return false;
        }
        let generation = self.coordinator.first_generation(ctx, key.topic);
        let deadline = ctx.rt.now.plus(INITIAL_REBALANCE_DELAY);
        self.coordinator
            .groups
            .insert(key.clone(), Group { delay_until: Some(deadline), ..Group::new(generation) });
        ctx.rt.timers.set(GroupsTimer::RebalanceDelay(key.clone()), deadline);
        for (to, _) in ctx.meta.cluster().nodes().filter(|(node, _)| ctx.meta.is_connected(*node)) {
            let message = Message::AssignmentChanged(AssignmentChanged { key: key.clone(), generation });
            ctx.rt.out.push(Action::Send { to, message });
        }
        true
    }

    /// Whether another node may have coordinated the group until recently: a member has an assignment, or
    /// this node has just become leader.
    fn is_new_coordinator(&mut self, ctx: &Context, key: &GroupKey, known: Generation) -> bool {
        if known > Generation(0) || !self.proxy.assignments(key).is_empty() {
            return true;
        }
        let Some(vnode) = ctx.meta.owner_of(key.topic) else { return false };
        let Some(term) = ctx.meta.group(vnode).map(raft::Group::term) else { return false };
        let now = ctx.rt.now;
        match self.coordinator.leader_terms.get(&vnode) {
            Some((known_term, since)) if *known_term == term => now.since(*since) < DISCOVERY_PERIOD,
            _ => {
                self.coordinator.leader_terms.insert(vnode, (term, now));
                true
            }
        }
    }

    /// Makes the group's first assignment.
    pub(super) fn finish_rebalance_delay(&mut self, ctx: &mut Context, key: &GroupKey) {
        if !self.coordinator.is_coordinator(ctx, key) {
            return self.resign_coordination(ctx, key);
        }
        for (member, cached) in self.proxy.assignments(key) {
            self.coordinator.adopt_ranges(ctx, key, &member, cached.generation, &cached.ranges);
        }
        self.coordinator.groups.get_mut(key).expect("a group's timers end with it").delay_until = None;
        if !self.assume_coordination(ctx, key) {
            self.coordinator.rebalance_group(ctx, &self.local, key);
        }
        if !self.coordinator.has_members(key) {
            self.coordinator.remove_group(ctx, key);
        }
    }

    pub(super) fn check_leaderships(&mut self, ctx: &mut Context) {
        ctx.rt.after(LEADERSHIP_CHECK_INTERVAL, GroupsTimer::Leadership);
        self.resign_lost_groups(ctx);
        if ctx.meta.may_be_stale() {
            self.coordinator.record_leader_terms(ctx);
        }
    }
}

impl Coordinator {
    /// When the group's delay ends, or now if it has none.
    pub(super) fn rebalance_delay_end(&self, ctx: &Context, key: &GroupKey) -> Instant {
        let deadline = self.groups.get(key).and_then(|group| group.delay_until);
        deadline.unwrap_or(ctx.rt.now)
    }

    fn record_leader_terms(&mut self, ctx: &Context) {
        let (meta, now) = (&ctx.meta, ctx.rt.now);
        let led = meta.led_groups().filter_map(|vnode| Some((vnode, meta.group(vnode)?.term())));
        let before = std::mem::take(&mut self.leader_terms);
        for (vnode, term) in led {
            let known = before.get(&vnode).copied().filter(|(known_term, _)| *known_term == term);
            self.leader_terms.insert(vnode, known.unwrap_or((term, now)));
        }
    }

    /// The time left in the group's delay, for diagnostics.
    pub(crate) fn rebalance_delay_remaining(&self, ctx: &Context, key: &GroupKey) -> Option<Duration> {
        let deadline = self.groups.get(key)?.delay_until?;
        Some(deadline.since(ctx.rt.now))
    }
}
