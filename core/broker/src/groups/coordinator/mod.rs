//! The groups that this node coordinates: their members, generations and assignments.
//!
//! A pure state machine: it reads an [`Env`], queues [`Output`]s, and knows of Raft only the terms that it is
//! told to start and end. `members` drives it. A vnode's groups end with the term.
//!
//! Generations embed the Raft term, so a new coordinator's exceed all of its predecessor's, regardless of
//! clocks.

mod dismissals;
mod eviction;
mod fences;
mod hand_over;
mod heartbeats;
mod initial_rebalance_delay;

use std::collections::VecDeque;
use std::time::Duration;

use peer::message::group;
use peer::message::group::{AssignmentChanged, GroupKey, Profile, Standing};
use types::collections::{SharedSort, SortedMap, SortedSet};
use types::cursor::{CursorMember, SpanPosition};
use types::{Generation, GroupName, Instant, MemberName, NodeId, RangeSeq, Term, TopicId, VnodeId, limits};
use wire::Reason;
use wire::response::MemberClient;

use super::assignment::Assignment;
use super::local_consumers::LocalConsumers;
use super::members::Activity;
use super::profile::{self, Dismissed};
use crate::api::config::Config;
use crate::metadata::Catalog;
use crate::metadata::positions::Positions;
use crate::probe::probe;
use crate::runtime::Timers;
use dismissals::Dismissals;
use fences::Fences;

pub(super) use fences::is_fenced;
pub(super) use hand_over::RELEASE_CHECK_INTERVAL;

/// A generation is laid out as `term:32 | vnode tag:8 | counter:24`.
const TERM_SHIFT: u32 = 32;
const VNODE_SHIFT: u32 = 24;
const VNODE_MASK: u64 = 0xff;

/// The generation that precedes a leader's first assignment in `term`. It includes the vnode because topics
/// migrate, and generations from different vnodes must not be confused.
fn base_generation(vnode: VnodeId, term: u64) -> Generation {
    Generation((term << TERM_SHIFT) | ((vnode.0 & VNODE_MASK) << VNODE_SHIFT))
}

fn vnode_tag(generation: Generation) -> u64 {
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

/// Everything outside the coordinator that it reads.
pub(crate) struct Env<'a> {
    pub(super) now: Instant,
    pub(super) config: &'a Config,
    pub(super) meta: &'a Catalog,
    pub(super) positions: &'a Positions,
    pub(super) local: &'a LocalConsumers,
}

#[derive(Debug)]
pub(super) enum Output {
    Rebalanced {
        key: GroupKey,
        generation: Generation,
        members: usize,
    },
    Notify(NodeId, AssignmentChanged),
    Dismiss(Dismissed),
    /// The driver must bring in this node's own members and call [`Coordinator::end_delay`].
    DelayOver(GroupKey),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timer {
    /// The members of a disconnected peer have not been reported again in time.
    ProxyLost(NodeId),
    RebalanceDelay(GroupKey),
    /// Checks whether previous owners have released their keys.
    HandOver(GroupKey),
    NotifyProxies(GroupKey),
}

/// A generation, the ranges that a member may read in it, and its standing.
pub(super) type Share = (Generation, Vec<RangeSeq>, Standing);

/// The consumer groups that this node coordinates.
#[derive(Debug, Default)]
pub(crate) struct Coordinator {
    groups: SortedMap<GroupKey, Group>,
    /// Peers whose connection was lost moments ago, and when.
    lost_proxies: SortedMap<NodeId, Instant>,
    fences: Fences,
    dismissals: Dismissals,
    /// The highest generation of any removed group, by vnode tag. A recreated group starts from there, so an
    /// old cursor never matches a new assignment.
    last_generations: SortedMap<u64, Generation>,
    /// Groups whose local consumers have yet to pick up a new assignment.
    pub(super) changed: SortedSet<GroupKey>,
    pub(super) outputs: VecDeque<Output>,
    /// For each vnode that this node leads, the term and when it started.
    terms: SortedMap<VnodeId, (Term, Instant)>,
    timers: Timers<Timer>,
}

#[derive(Debug, Default)]
struct Group {
    generation: Generation,
    members: SortedMap<MemberName, Member>,
    assignment: Assignment,
    /// Other nodes that members are connected to, with the time of each one's last heartbeat.
    proxies: SortedMap<NodeId, Instant>,
    /// End of the initial rebalance delay. No range is assigned until then, so that existing members can
    /// rejoin a new coordinator.
    delay_until: Option<Instant>,
}

#[derive(Debug, Default)]
struct Member {
    activity: Activity,
    /// The proxy that last reported the member as waiting there, and when. Cleared by a local request.
    waiting_at: Option<(NodeId, Instant)>,
    /// The proxy through which it was last active, and the time of that report. `None` for this node.
    proxy: Option<(NodeId, Instant)>,
    /// That proxy has announced its shutdown, so the member has the session timeout to reconnect.
    is_relocating: bool,
    profile: Profile,
    /// Whether this coordinator or an earlier one has given it an assignment.
    has_assignment: bool,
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
    /// Its user and address, and whether it is blocked.
    pub(crate) client: MemberClient,
}

impl Group {
    fn new(generation: Generation) -> Self {
        Self { generation, ..Self::default() }
    }

    fn next_generation(&self) -> Generation {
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
    fn share_of(&self, member: &MemberName, reset_after: Generation) -> (Vec<RangeSeq>, Standing) {
        let mut ranges = Vec::new();
        let mut pending = 0;
        for owned in self.assignment.ranges_of(member) {
            match owned.since {
                Some(_) => ranges.push(owned.range),
                None => pending += 1,
            }
        }
        ranges.shared_sort();
        let members = u32::try_from(self.members.len()).unwrap_or(u32::MAX);
        let must_release = self.assignment.holds().iter().any(|hold| hold.member == *member);
        (ranges, Standing { members, pending, must_release, reset_after })
    }
}

impl Coordinator {
    pub(super) fn term(&self, vnode: VnodeId) -> Option<Term> {
        self.terms.get(&vnode).map(|(term, _)| *term)
    }

    pub(super) fn start_term(&mut self, vnode: VnodeId, term: Term, now: Instant) {
        assert!(self.terms.insert(vnode, (term, now)).is_none(), "the previous term has ended");
    }

    /// Returns the groups that the caller must now [`resign`](Self::resign).
    pub(super) fn end_term(&mut self, meta: &Catalog, vnode: VnodeId) -> Vec<GroupKey> {
        self.terms.remove(&vnode);
        self.groups.keys().filter(|key| !self.coordinates(meta, key)).cloned().collect()
    }

    pub(super) fn coordinates(&self, meta: &Catalog, key: &GroupKey) -> bool {
        match meta.owner_of(key.topic) {
            Some(vnode) => self.terms.contains_key(&vnode),
            // While the topic is migrating, the previous coordinator stays in charge.
            None => self.groups.contains_key(key),
        }
    }

    /// Removes a group, and returns the members that are connected to this node.
    pub(super) fn resign(&mut self, key: &GroupKey) -> Vec<(MemberName, Activity, Option<Share>)> {
        let Some(group) = self.groups.get(key) else { return Vec::new() };
        probe!("groups: a coordinator resigns");
        let local = group.members.iter().filter(|(_, it)| it.proxy.is_none() || it.activity.waiting > 0);
        let local = local.map(|(name, it)| (name.clone(), it.activity, self.share(key, name))).collect();
        self.remove_group(key);
        local
    }

    /// Registers the members that this node was a proxy for, and rebalances.
    pub(super) fn take_over(&mut self, env: &Env<'_>, key: &GroupKey, members: Vec<(MemberName, Activity)>) {
        for (name, activity @ Activity { waiting, last_seen, .. }) in members {
            let client = env.local.profile(key, &name);
            if let Some(client) = client
                && let Err(cause) = self.admit_client(env, (key, &name), client, None, waiting > 0)
            {
                let dismissed = Dismissed { key: key.clone(), member: name, process: client.process, cause };
                self.outputs.push_back(Output::Dismiss(dismissed));
                continue;
            }
            // A member over the limit gets the error on its next request.
            if self.register_member(env, key, &name, activity) == Ok(false)
                && let Some(existing) = self.member_mut(key, &name)
            {
                existing.activity.waiting += waiting;
                existing.proxy =
                    existing.proxy.filter(|_| waiting == 0 && existing.activity.last_seen > last_seen);
            }
            self.note_client(key, &name, client);
        }
        self.rebalance_group(env, key);
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.timers.next_deadline()
    }

    pub(super) fn on_timer(&mut self, env: &Env<'_>, is_up: impl Fn(NodeId) -> bool) {
        for timer in self.timers.due(env.now) {
            match timer {
                _ if !self.timers.claim(&timer, env.now) => {}
                Timer::ProxyLost(node) => self.on_proxy_lost(env, node, is_up(node)),
                Timer::RebalanceDelay(key) => self.outputs.push_back(Output::DelayOver(key)),
                Timer::HandOver(key) => self.check_hand_over(env, &key),
                Timer::NotifyProxies(key) => self.notify_proxies(env, &key),
            }
        }
    }

    /// `None` during the initial rebalance delay, when the generation belongs to an earlier assignment.
    pub(super) fn assigned_generation(&self, key: &GroupKey) -> Option<Generation> {
        self.groups.get(key).filter(|group| !group.is_delayed()).map(|group| group.generation)
    }

    pub(super) fn share(&self, key: &GroupKey, member: &MemberName) -> Option<Share> {
        let generation = self.assigned_generation(key)?;
        let (ranges, standing) = self.groups[key].share_of(member, self.fences.of(key));
        Some((generation, ranges, standing))
    }

    pub(super) fn activity_mut(&mut self, key: &GroupKey, member: &MemberName) -> Option<&mut Activity> {
        self.member_mut(key, member).map(|member| &mut member.activity)
    }

    /// The members whose commits a hand-over is waiting for.
    pub(crate) fn awaited_members(&self, key: &GroupKey) -> SortedSet<&MemberName> {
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

    pub(crate) fn member_count(&self, key: &GroupKey) -> usize {
        self.groups.get(key).map_or(0, |group| group.members.len())
    }

    pub(crate) fn with_members(&self) -> impl Iterator<Item = GroupKey> {
        self.groups.iter().filter(|(_, group)| !group.members.is_empty()).map(|(key, _)| key.clone())
    }

    fn member_mut(&mut self, key: &GroupKey, member: &MemberName) -> Option<&mut Member> {
        self.groups.get_mut(key)?.members.get_mut(member)
    }

    pub(crate) fn generation(&self, key: &GroupKey) -> Generation {
        self.groups.get(key).map_or(Generation(0), |group| group.generation)
    }

    pub(super) fn contains(&self, key: &GroupKey, member: &MemberName) -> bool {
        self.groups.get(key).is_some_and(|group| group.members.contains_key(member))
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
        env: &Env<'_>,
        key: &GroupKey,
        member: &MemberName,
    ) -> Result<(), Reason> {
        let client = env.local.profile(key, member);
        if let Some(client) = client {
            self.admit_client(env, (key, member), client, None, false).map_err(profile::reason)?;
        }
        let is_new = self.register_member(env, key, member, Activity::new(env.now));
        let is_new = is_new.map_err(|TooManyMembers| Reason::Overloaded)?;
        self.note_client(key, member, client);
        if let Some(existing) = self.member_mut(key, member) {
            (existing.waiting_at, existing.proxy) = (None, None);
        }
        if is_new {
            self.rebalance_group(env, key);
        } else {
            self.check_hand_over(env, key);
        }
        Ok(())
    }

    /// Adds a member or refreshes its session. Returns whether it is new, in which case the caller
    /// rebalances.
    fn register_member(
        &mut self,
        env: &Env<'_>,
        key: &GroupKey,
        member: &MemberName,
        activity: Activity,
    ) -> Result<bool, TooManyMembers> {
        if !self.groups.contains_key(key) {
            if self.groups.len() >= limits::GROUPS_COORDINATED_MAX {
                return Err(TooManyMembers);
            }
            let generation = self.first_generation(env.meta, key.topic);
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

    /// Removes a member and reassigns its ranges, unless it has a pending request or open stream on this node.
    pub(super) fn remove_member(&mut self, env: &Env<'_>, key: &GroupKey, member: &MemberName) {
        let Some(group) = self.groups.get_mut(key) else { return };
        if group.members.get(member).is_none_or(|member| member.activity.waiting > 0) {
            return;
        }
        group.members.remove(member);
        if group.members.is_empty() && !group.is_delayed() {
            self.remove_group(key);
            return;
        }
        self.rebalance_group(env, key);
    }

    /// Updates the assignment if the topic's ranges have changed.
    pub(super) fn reassign(&mut self, env: &Env<'_>, key: &GroupKey) {
        let Some(group) = self.groups.get(key) else { return };
        // Every split and merge creates a range with a higher number.
        let newest = group.assignment.owners().iter().map(|owned| owned.range).max();
        let Ok(topic) = env.meta.resolve(key.topic) else { return };
        if topic.leaves().map(|(id, _)| id.seq).max().is_some_and(|leaf| Some(leaf) != newest) {
            self.rebalance_group(env, key);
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

    /// Queues the new assignment for the log, the proxies and the local consumers.
    fn on_assignment_changed(&mut self, env: &Env<'_>, key: &GroupKey) {
        let Some(group) = self.groups.get(key).filter(|group| !group.is_delayed()) else { return };
        let generation = group.generation;
        let members = group.members.len();
        self.outputs.push_back(Output::Rebalanced { key: key.clone(), generation, members });
        self.changed.insert(key.clone());
        self.timers.set_earliest(Timer::NotifyProxies(key.clone()), env.now);
    }

    /// The group's members in name order.
    pub(crate) fn member_statuses(&self, now: Instant, key: &GroupKey) -> Vec<MemberStatus> {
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
            client: profile::describe(&member.profile),
        };
        group.members.iter().map(status).collect()
    }

    /// The initial generation of a new group. It is above those of earlier coordinators, whose cursors may
    /// still arrive.
    fn first_generation(&self, meta: &Catalog, topic: TopicId) -> Generation {
        let Some(vnode) = meta.owner_of(topic) else { return Generation(0) };
        let term = self.term(vnode).map_or(0, |term| term.0);
        let first = base_generation(vnode, term);
        let latest = self.last_generations.get(&vnode_tag(first)).copied();
        latest.unwrap_or(Generation(0)).max(first)
    }

    /// Stops coordinating a group and remembers its last generation.
    pub(super) fn remove_group(&mut self, key: &GroupKey) {
        let Some(group) = self.groups.remove(key) else { return };
        for timer in [Timer::RebalanceDelay, Timer::HandOver, Timer::NotifyProxies] {
            self.timers.cancel(timer(key.clone()));
        }
        // Use the generation's tag rather than the topic's current vnode: the topic may migrate away and
        // back.
        let latest = self.last_generations.entry(vnode_tag(group.generation)).or_default();
        *latest = (*latest).max(group.generation);
    }

    /// Each member's ranges with their widths. Empty while there is no assignment.
    #[cfg(any(test, feature = "test-hooks"))]
    pub(crate) fn widths(&self, key: &GroupKey) -> SortedMap<MemberName, SortedMap<RangeSeq, u64>> {
        let Some(group) = self.groups.get(key).filter(|group| !group.is_delayed()) else {
            return SortedMap::new();
        };
        let widths = |name| group.assignment.ranges_of(name).map(|it| (it.range, it.span.size())).collect();
        group.members.keys().map(|name| (name.clone(), widths(name))).collect()
    }

    /// The members' clients, in name order.
    pub(super) fn profiles(&self, key: &GroupKey) -> Vec<Profile> {
        let members = self.groups.get(key).into_iter().flat_map(|group| group.members.values());
        members.map(|member| member.profile.clone()).collect()
    }

    /// The group's generation and members, as clients and peers see them.
    pub(super) fn describe(&self, now: Instant, key: &GroupKey) -> (Generation, Vec<group::Member>) {
        let is_delayed = self.groups.get(key).is_some_and(Group::is_delayed);
        let members = self.member_statuses(now, key).into_iter().map(|member| group::Member {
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
