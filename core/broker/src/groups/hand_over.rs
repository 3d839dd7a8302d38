//! Moves ranges between members, and between coordinators, without disturbing the order of a key's records.
//!
//! `assignment` decides what moves. The previous owner's node says when: once that member has committed what
//! it received, or fetches again. A member that does neither is waited for until the hand-over timeout.

use std::collections::BTreeSet;
use std::time::Duration;

use peer::message::group::{GroupKey, MemberHeartbeat};
use types::{Generation, MemberName, NodeId, RangeId, RangeSeq};

use super::assignment::{Hold, Owned};
use super::coordinator::Coordinator;
use super::local_consumers::LocalConsumers;
use crate::context::Context;
use crate::probe::probe;
use crate::runtime::tags::groups::GroupsTimer;

/// How often a node checks whether a member has released its keys.
pub(super) const RELEASE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Coordinator {
    /// Starts a new generation for the group's current members and the topic's current ranges.
    pub(super) fn rebalance_group(&mut self, ctx: &mut Context, local: &LocalConsumers, key: &GroupKey) {
        let Some(group) = self.groups.get_mut(key).filter(|group| !group.is_delayed()) else { return };
        let leaves = ctx.meta.state_for(key.topic).leaf_ranges_of(key.topic);
        let mut ranges: Vec<_> = leaves.map(|(id, range)| (range.span, id.seq)).collect();
        ranges.sort_unstable();
        group.generation = group.next_generation();
        let members: Vec<_> = group.members.keys().collect();
        let deadline = ctx.rt.now.plus(ctx.rt.config.group_hand_over_timeout);
        group.assignment.rebalance(&ranges, &members, group.generation, deadline);
        self.release_local_holds(ctx, local, key);
        self.on_assignment_changed(ctx, key);
    }

    /// Ends the holds that have timed out, or whose local member is done. Returns whether there were any.
    fn release_local_holds(&mut self, ctx: &mut Context, local: &LocalConsumers, key: &GroupKey) -> bool {
        let is_done = |member: &&MemberName| {
            let kept = || self.groups[key].share_of(member, Generation(0)).0;
            self.proxy_of(key, member).is_none() && local.has_released(ctx, key, member, &kept())
        };
        let done: BTreeSet<_> = self.awaited_members(key).into_iter().filter(is_done).cloned().collect();
        let now = ctx.rt.now;
        self.release_holds(ctx, key, |hold| hold.deadline <= now || done.contains(&hold.member))
    }

    fn release_holds(&mut self, ctx: &mut Context, key: &GroupKey, is_over: impl Fn(&Hold) -> bool) -> bool {
        let Some(group) = self.groups.get_mut(key) else { return false };
        let next = group.next_generation();
        let has_changed = group.assignment.release(next, is_over);
        if has_changed {
            group.generation = next;
        }
        if !group.assignment.holds().is_empty() {
            let at = ctx.rt.now.plus(RELEASE_CHECK_INTERVAL);
            ctx.rt.timers.set_earliest(GroupsTimer::HandOver(key.clone()), at);
        }
        has_changed
    }

    /// Applies what `proxy` reports about its member's ranges.
    pub(super) fn apply_claim(&mut self, ctx: &mut Context, proxy: NodeId, heartbeat: &MemberHeartbeat) {
        let MemberHeartbeat { key, member, known_generation: known, claim, .. } = heartbeat;
        if let Some(claim) = claim {
            self.adopt_ranges(ctx, key, member, *known, &claim.ranges);
        }
        let Some(current) = self.groups.get(key).map(|group| group.generation) else { return };
        probe!(
            "groups: a heartbeat predates its member's revocation",
            self.groups[key]
                .assignment
                .holds()
                .iter()
                .any(|hold| hold.member == *member && *known < hold.revoked)
        );
        let is_over = |hold: &Hold| {
            hold.member == *member
                && claim
                    .as_ref()
                    .is_some_and(|claim| claim.has_released && (hold.revoked..=current).contains(known))
        };
        if self.proxy_of(key, member) == Some(proxy) && self.release_holds(ctx, key, is_over) {
            self.on_assignment_changed(ctx, key);
        }
    }

    /// During the initial rebalance delay, notes the ranges that the previous coordinator gave a member.
    pub(super) fn adopt_ranges(
        &mut self,
        ctx: &Context,
        key: &GroupKey,
        member: &MemberName,
        known: Generation,
        ranges: &[RangeSeq],
    ) {
        let Some(group) = self.groups.get_mut(key).filter(|group| group.is_delayed()) else { return };
        // A generation from another vnode may be higher than this one's.
        let since = Some(known.min(group.generation));
        let vnode = ctx.meta.state_for(key.topic);
        for &range in ranges {
            if let Some(entry) = vnode.range(RangeId { topic: key.topic, seq: range }) {
                probe!("groups: a new coordinator adopts a range");
                group.assignment.adopt(Owned { range, span: entry.span, member: member.clone(), since });
            }
        }
    }

    pub(super) fn check_hand_over(&mut self, ctx: &mut Context, local: &LocalConsumers, key: &GroupKey) {
        if self.release_local_holds(ctx, local, key) {
            self.on_assignment_changed(ctx, key);
        }
    }
}
