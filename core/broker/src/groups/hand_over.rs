//! Moves ranges between members, and between coordinators, without disturbing the order of a key's records.
//!
//! `assignment` decides what moves. The previous owner's node says when: once that member has committed what it
//! received, or fetches again. A member that does neither is waited for until the hand-over timeout.

use std::collections::BTreeSet;
use std::time::Duration;

use peer::message::group::MemberHeartbeat;
use types::{Generation, MemberName, NodeId, RangeId, RangeSeq};

use super::GroupKey;
use super::assignment::{Hold, Owned};
use crate::mutants::Mutant;
use crate::node::Node;

/// How often a node checks whether a member has released its keys.
pub(super) const RELEASE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Node {
    /// Starts a new generation for the group's current members and the topic's current ranges.
    pub(super) fn rebalance_group(&mut self, key: &GroupKey) {
        let Some(group) = self.groups.groups.get_mut(key).filter(|group| !group.is_delayed()) else { return };
        if self.ctx.config.has_mutant(Mutant::AssignFromScratch) {
            group.assignment = super::Assignment::default();
        }
        let leaves = self.ctx.meta.state_for(key.topic).leaf_ranges_of(key.topic);
        let mut ranges: Vec<_> = leaves.map(|(id, range)| (range.span, id.seq)).collect();
        ranges.sort_unstable();
        group.generation = group.next_generation();
        let members: Vec<_> = group.members.keys().collect();
        let deadline = self.ctx.now.plus(self.ctx.config.group_hand_over_timeout);
        group.assignment.rebalance(&ranges, &members, group.generation, deadline);
        self.groups.handing_over.insert(key.clone());
        self.release_local_holds(key);
        self.on_assignment_changed(key);
    }

    /// Whether a locally connected member is done with all keys outside its assignment.
    pub(super) fn has_released(&self, key: &GroupKey, member: &MemberName) -> bool {
        let committed = self.ctx.meta.state_for(key.topic).positions(key.topic, &key.group);
        self.groups.local.has_released(key, member, &self.member_assignment(key, member).spans, committed)
    }

    /// Ends the holds that have timed out, or whose local member is done. Returns whether there were any.
    pub(super) fn release_local_holds(&mut self, key: &GroupKey) -> bool {
        let is_done = |member: &&MemberName| {
            self.groups.proxy_of(key, member).is_none() && self.has_released(key, member)
        };
        let done: BTreeSet<_> =
            self.groups.awaited_members(key).into_iter().filter(is_done).cloned().collect();
        let now = self.ctx.now;
        self.release_holds(key, |hold| hold.deadline <= now || done.contains(&hold.member))
    }

    fn release_holds(&mut self, key: &GroupKey, is_over: impl Fn(&Hold) -> bool) -> bool {
        let Some(group) = self.groups.groups.get_mut(key) else { return false };
        let next = group.next_generation();
        let has_changed = group.assignment.release(next, is_over);
        if has_changed {
            group.generation = next;
        }
        if group.assignment.holds().is_empty() {
            self.groups.handing_over.remove(key);
        }
        has_changed
    }

    pub(super) fn tick_hand_overs(&mut self) {
        if self.groups.handing_over.is_empty() || self.ctx.now < self.groups.release_check_at {
            return;
        }
        self.groups.release_check_at = self.ctx.now.plus(RELEASE_CHECK_INTERVAL);
        for key in self.groups.handing_over.clone() {
            if self.release_local_holds(&key) {
                self.on_assignment_changed(&key);
            }
        }
    }

    /// Applies what `proxy` reports about its member's ranges.
    pub(super) fn apply_claim(&mut self, proxy: NodeId, heartbeat: &MemberHeartbeat) {
        let MemberHeartbeat { key, member, known_generation: known, claim, .. } = heartbeat;
        if let Some(claim) = claim {
            self.adopt_ranges(key, member, *known, &claim.ranges);
        }
        let Some(current) = self.groups.groups.get(key).map(|group| group.generation) else { return };
        // Before machine version 2, proxies do not report releases, so there is nothing to wait for.
        let is_over = |hold: &Hold| {
            hold.member == *member
                && claim
                    .as_ref()
                    .is_none_or(|claim| claim.has_released && (hold.revoked..=current).contains(known))
        };
        if self.groups.proxy_of(key, member) == Some(proxy) && self.release_holds(key, is_over) {
            self.on_assignment_changed(key);
        }
    }

    /// During the initial rebalance delay, notes the ranges that the previous coordinator gave a member.
    pub(super) fn adopt_ranges(
        &mut self,
        key: &GroupKey,
        member: &MemberName,
        known: Generation,
        ranges: &[RangeSeq],
    ) {
        let Some(group) = self.groups.groups.get_mut(key).filter(|group| group.is_delayed()) else { return };
        // A generation from another vnode may be higher than this one's.
        let since = Some(known.min(group.generation));
        let vnode = self.ctx.meta.state_for(key.topic);
        for &range in ranges {
            if let Some(entry) = vnode.range(RangeId { topic: key.topic, seq: range }) {
                group.assignment.adopt(Owned { range, span: entry.span, member: member.clone(), since });
            }
        }
    }

    /// Whether every node understands claims and standings in heartbeats.
    pub(super) fn peers_know_claims(&self) -> bool {
        self.ctx.meta.cluster().version() >= crate::MachineVersion(2) || !self.metadata_may_be_stale()
    }
}
