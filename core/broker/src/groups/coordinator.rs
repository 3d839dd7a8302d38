//! The groups that this node coordinates: their members, generations and assignments.
//!
//! Generations embed the Raft term, so a new coordinator's exceed all of its predecessor's, regardless of
//! clocks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use peer::message::group;
use peer::message::group::{GroupKey, Standing};
use types::cursor::{CursorMember, SpanPosition};
use types::{Generation, GroupName, Instant, MemberName, NodeId, RangeSeq, Term, TopicId, VnodeId, limits};

use super::assignment::Assignment;
use super::local_consumers::LocalConsumers;
use super::members::Activity;
use super::reset_guard::Fences;
use crate::api::action::LogEvent;
use crate::context::Context;
use crate::probe::probe;
use crate::runtime::tags::groups::GroupsTimer;

/// A generation is laid out as `term:32 | vnode tag:8 | counter:24`.
const TERM_SHIFT: u32 = 32;
const VNODE_SHIFT: u32 = 24;
const VNODE_MASK: u64 = 0xff;

/// The generation that precedes a leader's first assignment in `term`. It includes the vnode because topics
/// migrate, and generations from different vnodes must not be confused.
fn base_generation(vnode: VnodeId, term: u64) -> Generation {
    Generation((term << TERM_SHIFT) | ((vnode.0 & VNODE_MASK) << VNODE_SHIFT))
}

pub(super) fn vnode_tag(generation: Generation) -> u64 {
    (generation.0 >> VNODE_SHIFT) & VNODE_MASK
}

/// The smallest group key of `topic`, for range scans.
pub(crate) fn first_key(topic: TopicId) -> GroupKey {
    GroupKey { topic, group: GroupName::new(b"").expect("an empty name is allowed") }
}

/// The limit on members per group, or on groups, has been reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too many members")]
pub(crate) struct TooManyMembers;

/// The consumer groups that this node coordinates.
#[derive(Debug, Default)]
pub(crate) struct Coordinator {
    pub(super) groups: BTreeMap<GroupKey, Group>,
    /// Peers whose connection was lost moments ago, and when.
    pub(super) lost_proxies: BTreeMap<NodeId, Instant>,
    pub(super) fences: Fences,
    /// The highest generation of any removed group, by vnode tag. A recreated group starts from there, so an
    /// old cursor never matches a new assignment.
    last_generations: BTreeMap<u64, Generation>,
    /// Groups whose local consumers have yet to pick up a new assignment.
    pub(super) changed: BTreeSet<GroupKey>,
    /// For each vnode led by this node, the term and when that leadership was first noticed.
    pub(super) leader_terms: BTreeMap<VnodeId, (Term, Instant)>,
}

#[derive(Debug, Default)]
pub(super) struct Group {
    pub(super) generation: Generation,
    pub(super) members: BTreeMap<MemberName, Member>,
    pub(super) assignment: Assignment,
    /// Other nodes that members are connected to, with the time of each one's last heartbeat.
    pub(super) proxies: BTreeMap<NodeId, Instant>,
    /// End of the initial rebalance delay. No range is assigned until then, so that existing members can
    /// rejoin a new coordinator.
    pub(super) delay_until: Option<Instant>,
}

#[derive(Debug, Default)]
pub(super) struct Member {
    pub(super) activity: Activity,
    /// The proxy that last reported the member as waiting there, and when. Cleared by a local request.
    pub(super) waiting_at: Option<(NodeId, Instant)>,
    /// The proxy through which it was last active, and the time of that report. `None` for this node.
    pub(super) proxy: Option<(NodeId, Instant)>,
    /// That proxy has announced its shutdown, so the member has the session timeout to reconnect.
    pub(super) is_relocating: bool,
}

/// A member's state, for diagnostics.
#[derive(Clone, Debug)]
pub(crate) struct MemberStatus {
    pub(crate) name: MemberName,
    pub(crate) ranges: Vec<RangeSeq>,
    pub(crate) idle: Duration,
    /// Number of its pending requests and open streams on this node.
    pub(crate) waiting: u32,
    /// The other node on which it has a pending request or open stream.
    pub(crate) waiting_at: Option<NodeId>,
    /// How long it has been waiting, if it is.
    pub(crate) waiting_for: Option<Duration>,
    /// Time since it last received records.
    pub(crate) since_delivery: Option<Duration>,
}

impl Group {
    pub(super) fn new(generation: Generation) -> Self {
        Self { generation, ..Self::default() }
    }

    pub(super) fn next_generation(&self) -> Generation {
        let next = Generation(self.generation.0 + 1);
        // A vnode's groups share the counter, which a long term can exhaust. It then carries into the term,
        // because under another vnode's tag the next group would repeat these generations.
        let tag = vnode_tag(self.generation);
        if vnode_tag(next) != tag {
            return base_generation(VnodeId(tag), (self.generation.0 >> TERM_SHIFT) + 1);
        }
        next
    }

    /// The ranges that the member may read, in id order, and its standing.
    pub(super) fn share_of(&self, member: &MemberName, reset_after: Generation) -> (Vec<RangeSeq>, Standing) {
        let (mut ranges, mut pending) = (Vec::new(), 0);
        for owned in self.assignment.ranges_of(member) {
            match owned.since {
                Some(_) => ranges.push(owned.range),
                None => pending += 1,
            }
        }
        ranges.sort_unstable();
        let members = u32::try_from(self.members.len()).unwrap_or(u32::MAX);
        let must_release = self.assignment.holds().iter().any(|hold| hold.member == *member);
        (ranges, Standing { members, pending, must_release, reset_after })
    }
}

impl Coordinator {
    /// The members whose commits a hand-over is waiting for.
    pub(crate) fn awaited_members(&self, key: &GroupKey) -> BTreeSet<&MemberName> {
        let holds = self.groups.get(key).into_iter().flat_map(|group| group.assignment.holds());
        holds.map(|hold| &hold.member).collect()
    }

    /// The other node that the member is connected to.
    pub(super) fn proxy_of(&self, key: &GroupKey, member: &MemberName) -> Option<NodeId> {
        self.groups.get(key)?.members.get(member)?.proxy.map(|(node, _)| node)
    }

    /// The number of groups and the total number of members.
    pub(crate) fn count(&self) -> (usize, usize) {
        (self.groups.len(), self.groups.values().map(|group| group.members.len()).sum())
    }

    pub(crate) fn has_members(&self, key: &GroupKey) -> bool {
        self.groups.get(key).is_some_and(|group| !group.members.is_empty())
    }

    pub(crate) fn with_members(&self) -> impl Iterator<Item = GroupKey> {
        self.groups.iter().filter(|(_, group)| !group.members.is_empty()).map(|(key, _)| key.clone())
    }

    pub(super) fn member_mut(&mut self, key: &GroupKey, member: &MemberName) -> Option<&mut Member> {
        self.groups.get_mut(key)?.members.get_mut(member)
    }

    pub(crate) fn generation(&self, key: &GroupKey) -> Generation {
        self.groups.get(key).map_or(Generation(0), |group| group.generation)
    }

    pub(super) fn contains(&self, key: &GroupKey, member: &MemberName) -> bool {
        self.groups.get(key).is_some_and(|group| group.members.contains_key(member))
    }

    /// Whether the member has a pending request or open stream on this node.
    pub(super) fn is_waiting(&self, key: &GroupKey, member: &MemberName) -> bool {
        let member = self.groups.get(key).and_then(|group| group.members.get(member));
        member.is_some_and(|member| member.activity.waiting > 0)
    }

    /// Restricts `positions` to the ranges that the member has owned continuously since its cursor was
    /// issued. If the group has no assignment, no other member owns anything and all positions pass.
    pub(crate) fn owned_positions(
        &self,
        key: &GroupKey,
        committer: &CursorMember,
        positions: Vec<SpanPosition>,
    ) -> Vec<SpanPosition> {
        if self.fences.blocks(key, committer.generation) {
            probe!("groups: a reset blocks a commit");
            return Vec::new();
        }
        let Some(group) = self.groups.get(key).filter(|group| !group.is_delayed()) else { return positions };
        if group.generation == committer.generation && group.members.contains_key(&committer.member) {
            return positions;
        }
        if committer.generation > group.generation {
            // The cursor was issued by another vnode that owned the topic in the meantime.
            return Vec::new();
        }
        probe!("groups: a cursor of an earlier generation is committed");
        let spans = group.assignment.committable(&committer.member, committer.generation);
        let mut owned = Vec::new();
        for position in positions {
            let overlap = spans.iter().filter_map(|span| {
                match (position.span.covers(*span), span.covers(position.span)) {
                    (true, _) => Some(SpanPosition { span: *span, ..position }),
                    (false, true) => Some(position),
                    (false, false) => None,
                }
            });
            owned.extend(overlap);
        }
        owned
    }

    /// Registers or refreshes a locally connected member.
    pub(super) fn join_group(
        &mut self,
        ctx: &mut Context,
        local: &LocalConsumers,
        key: &GroupKey,
        member: &MemberName,
    ) -> Result<(), TooManyMembers> {
        let now = ctx.rt.now;
        let is_new = self.register_member(ctx, key, member, Activity::new(now))?;
        if let Some(existing) = self.member_mut(key, member) {
            (existing.waiting_at, existing.proxy) = (None, None);
        }
        if is_new {
            self.rebalance_group(ctx, local, key);
        } else {
            self.check_hand_over(ctx, local, key);
        }
        Ok(())
    }

    /// Adds a member or refreshes its session. Returns whether it is new, in which case the caller
    /// rebalances.
    pub(super) fn register_member(
        &mut self,
        ctx: &Context,
        key: &GroupKey,
        member: &MemberName,
        activity: Activity,
    ) -> Result<bool, TooManyMembers> {
        if !self.groups.contains_key(key) {
            if self.groups.len() >= limits::GROUPS_COORDINATED_MAX {
                return Err(TooManyMembers);
            }
            let generation = self.first_generation(ctx, key.topic);
            self.groups.insert(key.clone(), Group::new(generation));
        }
        let group = self.groups.get_mut(key).expect("the group was inserted above if it was missing");
        if let Some(existing) = group.members.get_mut(member) {
            existing.activity.last_seen = existing.activity.last_seen.max(activity.last_seen);
            return Ok(false);
        }
        if group.members.len() >= limits::MEMBERS_PER_GROUP_MAX {
            return Err(TooManyMembers);
        }
        group.members.insert(member.clone(), Member { activity, ..Member::default() });
        Ok(true)
    }

    /// Removes a member and reassigns its ranges.
    pub(super) fn remove_member(
        &mut self,
        ctx: &mut Context,
        local: &LocalConsumers,
        key: &GroupKey,
        member: &MemberName,
    ) {
        let Some(group) = self.groups.get_mut(key) else { return };
        if group.members.remove(member).is_none() {
            return;
        }
        if group.members.is_empty() && !group.is_delayed() {
            self.remove_group(ctx, key);
            return;
        }
        self.rebalance_group(ctx, local, key);
    }

    /// Updates the assignments after a topic's ranges changed.
    pub(super) fn reassign_topic(&mut self, ctx: &mut Context, local: &LocalConsumers, topic: TopicId) {
        let keys: Vec<GroupKey> = self.group_keys_of(topic);
        for key in keys {
            let vnode = ctx.meta.state_for(topic);
            let Some(group) = self.groups.get(&key) else { continue };
            // Every split and merge creates a range with a higher number.
            let newest = group.assignment.owners().iter().map(|owned| owned.range).max();
            if vnode.leaf_ranges_of(topic).map(|(id, _)| id.seq).max() != newest {
                self.rebalance_group(ctx, local, &key);
            }
        }
    }

    pub(super) fn group_keys_of(&self, topic: TopicId) -> Vec<GroupKey> {
        let first = first_key(topic);
        self.groups
            .range(first..)
            .take_while(|(key, _)| key.topic == topic)
            .map(|(key, _)| key.clone())
            .collect()
    }

    /// Logs the new assignment, and queues it for the proxies and the local consumers.
    pub(super) fn on_assignment_changed(&mut self, ctx: &mut Context, key: &GroupKey) {
        let Some(group) = self.groups.get(key).filter(|group| !group.is_delayed()) else { return };
        let Some(name) = ctx.meta.topic_name(key.topic) else { return };
        ctx.log(LogEvent::GroupRebalanced {
            topic: String::from_utf8_lossy(&name).into_owned(),
            group: Bytes::copy_from_slice(key.group.as_bytes()),
            generation: group.generation.0,
            members: group.members.len(),
        });
        self.changed.insert(key.clone());
        ctx.rt.timers.set_earliest(GroupsTimer::NotifyProxies(key.clone()), ctx.rt.now);
    }

    /// The group's members in name order.
    pub(crate) fn member_statuses(&self, ctx: &Context, key: &GroupKey) -> Vec<MemberStatus> {
        let now = ctx.rt.now;
        let Some(group) = self.groups.get(key) else { return Vec::new() };
        let ranges = group.assignment.by_member();
        let status = |(name, member): (&MemberName, &Member)| MemberStatus {
            name: name.clone(),
            ranges: ranges.get(name).cloned().unwrap_or_default(),
            idle: now.since(member.activity.last_seen),
            waiting: member.activity.waiting,
            waiting_at: member.waiting_at.map(|(node, _)| node).filter(|_| member.activity.waiting == 0),
            waiting_for: member.activity.waiting_since.map(|at| now.since(at)),
            since_delivery: member.activity.last_delivery.map(|at| now.since(at)),
        };
        group.members.iter().map(status).collect()
    }

    /// Whether this node coordinates the group. A single node always does, even if its Raft log has failed.
    pub(super) fn is_coordinator(&self, ctx: &Context, key: &GroupKey) -> bool {
        match ctx.meta.owner_of(key.topic) {
            Some(vnode) => ctx.meta.leads(vnode) || !ctx.meta.may_be_stale(),
            // While the topic is migrating, the previous coordinator stays in charge.
            None => self.groups.contains_key(key),
        }
    }

    /// The initial generation of a new group. It is above those of earlier coordinators, whose cursors may
    /// still arrive.
    pub(super) fn first_generation(&self, ctx: &Context, topic: TopicId) -> Generation {
        let Some(vnode) = ctx.meta.owner_of(topic) else { return Generation(0) };
        let term = ctx.meta.group(vnode).map_or(0, |group| group.term().0);
        let first = base_generation(vnode, term);
        let latest = self.last_generations.get(&vnode_tag(first)).copied();
        latest.unwrap_or(Generation(0)).max(first)
    }

    /// Stops coordinating a group and remembers its last generation.
    pub(super) fn remove_group(&mut self, ctx: &mut Context, key: &GroupKey) -> Option<Group> {
        let group = self.groups.remove(key)?;
        for timer in [GroupsTimer::RebalanceDelay, GroupsTimer::HandOver, GroupsTimer::NotifyProxies] {
            ctx.rt.timers.cancel(timer(key.clone()));
        }
        // Use the generation's tag rather than the topic's current vnode: the topic may migrate away and
        // back.
        let latest = self.last_generations.entry(vnode_tag(group.generation)).or_default();
        *latest = (*latest).max(group.generation);
        Some(group)
    }

    /// The group's generation and members, as clients and peers see them.
    pub(super) fn describe(&self, ctx: &Context, key: &GroupKey) -> (Generation, Vec<group::Member>) {
        let is_delayed = self.groups.get(key).is_some_and(Group::is_delayed);
        let members = self.member_statuses(ctx, key).into_iter().map(|member| group::Member {
            name: member.name,
            ranges: if is_delayed { 0 } else { u32::try_from(member.ranges.len()).unwrap_or(u32::MAX) },
            idle_ms: u64::try_from(member.idle.as_millis()).unwrap_or(u64::MAX),
        });
        (self.generation(key), members.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exhausted_counter_keeps_the_vnode_tag() {
        let next = Group::new(Generation(0x6_02ff_ffff)).next_generation();
        assert_eq!(next, Generation(0x7_0200_0000));
    }

    #[test]
    fn generation_encodes_vnode_and_increases_with_term() {
        let first = base_generation(VnodeId(0x1_02), 6);
        assert_eq!((first, vnode_tag(first)), (Generation(0x6_0200_0000), 2));
        assert_eq!(vnode_tag(Generation(first.0 + 77)), 2);
        assert!(base_generation(VnodeId(0), 7) > first);
    }
}
