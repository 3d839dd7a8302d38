//! Moves ranges between members, and between coordinators, without disturbing the order of a key's records.
//!
//! `assignment` decides what moves. The previous owner's node says when: once that member has committed what
//! it received and did not drop, or fetches again. Otherwise the hand-over timeout ends the wait.

use std::time::Duration;

use metadata::vnode::Live;
use peer::message::group::{GroupKey, MemberHeartbeat};
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::{Generation, MemberName, NodeId, RangeSeq};

use super::{Coordinator, Env, Timer};
use crate::groups::assignment::{Hold, Owned};
use crate::groups::profile;
use crate::probe::probe;

/// How often a node checks whether a member has released its keys.
pub(crate) const RELEASE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Coordinator {
    /// Starts a new generation for the group's current members and the topic's current ranges.
    pub(super) fn rebalance_group(&mut self, env: &Env<'_>, key: &GroupKey) {
        let Some(group) = self.groups.get_mut(key).filter(|group| !group.is_delayed()) else { return };
        // The generation must end even if the topic is absent. Nobody then owns a range until `reassign` finds it.
        let leaves = env.meta.resolve(key.topic).into_iter().flat_map(Live::leaves);
        let mut ranges: Vec<_> = leaves.map(|(id, range)| (range.span, id.seq)).collect();
        ranges.shared_sort();
        group.generation = group.next_generation();
        group.members.values_mut().for_each(|member| member.has_assignment = true);
        let members: Vec<_> = group.members.keys().collect();
        let deadline = env.now.plus(env.config.settings().hand_over_limit());
        group.assignment.rebalance(&ranges, &members, group.generation, deadline);
        self.release_local_holds(env, key);
        self.on_assignment_changed(env, key);
    }

    /// Ends the holds that have timed out, or whose local member is done. Returns whether there were any.
    fn release_local_holds(&mut self, env: &Env<'_>, key: &GroupKey) -> bool {
        let is_done = |member: &&MemberName| {
            let kept = || self.groups[key].share_of(member, Generation(0)).0;
            self.proxy_of(key, member).is_none() && env.has_released(key, member, &kept())
        };
        let done: SortedSet<_> = self.awaited_members(key).into_iter().filter(is_done).cloned().collect();
        let extra_time = |member: &MemberName| {
            (member.clone(), profile::extra_time(&self.groups[key].members[member].profile))
        };
        let extra: SortedMap<_, _> = self.awaited_members(key).into_iter().map(extra_time).collect();
        let is_late = |hold: &Hold| hold.deadline.plus(extra[&hold.member]) <= env.now;
        self.release_holds(env, key, |hold| is_late(hold) || done.contains(&hold.member))
    }

    fn release_holds(&mut self, env: &Env<'_>, key: &GroupKey, is_over: impl Fn(&Hold) -> bool) -> bool {
        let Some(group) = self.groups.get_mut(key) else { return false };
        let next = group.next_generation();
        let has_changed = group.assignment.release(next, is_over);
        if has_changed {
            group.generation = next;
        }
        if !group.assignment.holds().is_empty() {
            let at = env.now.plus(RELEASE_CHECK_INTERVAL);
            self.timers.set_earliest(Timer::HandOver(key.clone()), at);
        }
        has_changed
    }

    /// Applies what `proxy` reports about its member's ranges.
    pub(super) fn apply_claim(&mut self, env: &Env<'_>, proxy: NodeId, heartbeat: &MemberHeartbeat) {
        let MemberHeartbeat { key, member, known_generation: known, claim, .. } = heartbeat;
        self.adopt_ranges(env, key, member, *known, &claim.ranges);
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
            hold.member == *member && claim.has_released && (hold.revoked..=current).contains(known)
        };
        if self.proxy_of(key, member) == Some(proxy) && self.release_holds(env, key, is_over) {
            self.on_assignment_changed(env, key);
        }
    }

    /// During the initial rebalance delay, notes the ranges that the previous coordinator gave a member.
    pub(crate) fn adopt_ranges(
        &mut self,
        env: &Env<'_>,
        key: &GroupKey,
        member: &MemberName,
        known: Generation,
        ranges: &[RangeSeq],
    ) {
        let Some(group) = self.groups.get_mut(key).filter(|group| group.is_delayed()) else { return };
        // A generation from another vnode may be higher than this one's.
        let since = Some(known.min(group.generation));
        let Ok(topic) = env.meta.resolve(key.topic) else { return };
        for &range in ranges {
            if let Some(entry) = topic.range(range) {
                probe!("groups: a new coordinator adopts a range");
                group.assignment.adopt(Owned { range, span: entry.span, member: member.clone(), since });
            }
        }
    }

    pub(super) fn check_hand_over(&mut self, env: &Env<'_>, key: &GroupKey) {
        if self.release_local_holds(env, key) {
            self.on_assignment_changed(env, key);
        }
    }
}
