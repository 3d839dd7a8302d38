//! Consumer group membership and range assignment.
//!
//! The leader of a topic's vnode coordinates all consumer groups on that topic, wherever their members are
//! connected (`coordinator`). For local members of a group coordinated elsewhere, this node acts as a proxy
//! (`remote_members`, `coordinator_proxy`). Membership is soft state: after a restart or leader change,
//! members rejoin with their next request. Committed positions are stored in the metadata.
//!
//! Invariants:
//! - While a group has members, every current range of the topic has exactly one owner.
//! - A member does not expire while it has a pending request or an open stream.
//! - A member cannot commit positions for a range that was handed over or reset after it read them.

mod admission;
mod assignment;
pub mod commit;
mod commit_forwarding;
mod coordinator;
mod coordinator_proxy;
mod eviction;
mod hand_over;
mod initial_rebalance_delay;
pub(crate) mod lag;
mod local_consumers;
mod offset_reset;
pub(crate) mod progress;
mod remote_members;
mod reset_guard;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use peer::message::group::Standing;
use types::cursor::{CursorMember, SpanPosition};
use types::{
    Generation, GroupName, Instant, KeySpan, MemberName, NodeId, RangeId, RangeSeq, TopicId, limits,
};

use self::assignment::Assignment;
use crate::api::action::{GroupInfo, LogEvent, MemberInfo, Reply};
use crate::api::event::{Membership, RequestId};
use crate::auth::Session;
use crate::mutants::Mutant;
use crate::node::Node;
use wire::Reason;

pub(crate) use coordinator_proxy::JoinResult;
pub(crate) use offset_reset::addressed_group;
pub(crate) use peer::message::group::GroupKey;
pub(crate) use remote_members::RemoteMembers;
pub(crate) use reset_guard::is_fenced;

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
pub(crate) struct Groups {
    groups: BTreeMap<GroupKey, Group>,
    /// When to check next for expired sessions.
    eviction_at: Instant,
    /// Peers whose connection was lost moments ago, and when.
    lost_proxies: BTreeMap<NodeId, Instant>,
    /// Groups in which a range waits for its previous owner.
    handing_over: BTreeSet<GroupKey>,
    release_check_at: Instant,
    fences: reset_guard::Fences,
    /// The consumers connected to this node, whichever node coordinates them.
    pub(crate) local: local_consumers::LocalConsumers,
    /// The highest generation of any removed group, by vnode tag. A recreated group starts from there, so an
    /// old cursor never matches a new assignment.
    last_generations: BTreeMap<u64, Generation>,
    /// Groups whose proxies have not yet been notified of an assignment change.
    changed: BTreeSet<GroupKey>,
    /// When to check next whether another node has become the coordinator.
    leadership_check_at: Instant,
    /// Groups in their initial rebalance delay. Ordered by deadline, because the earliest is queried after
    /// every event batch.
    delayed: BTreeSet<(Instant, GroupKey)>,
    leader_terms: initial_rebalance_delay::LeaderTerms,
    reserve: crate::budget::Reserve<GroupKey>,
}

#[derive(Debug)]
struct Group {
    generation: Generation,
    members: BTreeMap<MemberName, Member>,
    assignment: Assignment,
    /// Other nodes that members are connected to, with the time of each one's last heartbeat.
    proxies: BTreeMap<NodeId, Instant>,
    /// End of the initial rebalance delay. No range is assigned until then, so that existing members can
    /// rejoin a new coordinator.
    delay_until: Option<Instant>,
}

#[derive(Clone, Copy, Debug)]
struct Member {
    /// When its last request arrived or its last wait ended.
    last_seen: Instant,
    /// Number of its pending requests and open streams on this node.
    waiting: u32,
    /// The proxy that last reported the member as waiting there, and when. Cleared by a local request.
    waiting_at: Option<(NodeId, Instant)>,
    /// The proxy through which it was last active, and the time of that report. `None` for this node.
    proxy: Option<(NodeId, Instant)>,
    /// That proxy has announced its shutdown, so the member has the session timeout to reconnect.
    is_relocating: bool,
    /// Since when it has had a pending request or open stream, on any node.
    waiting_since: Option<Instant>,
    /// When it last received records.
    last_delivery: Option<Instant>,
}

impl Member {
    fn new(last_seen: Instant) -> Self {
        Self {
            last_seen,
            waiting: 0,
            waiting_at: None,
            proxy: None,
            is_relocating: false,
            waiting_since: None,
            last_delivery: None,
        }
    }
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
    fn new(generation: Generation) -> Self {
        Self {
            generation,
            members: BTreeMap::new(),
            assignment: Assignment::default(),
            proxies: BTreeMap::new(),
            delay_until: None,
        }
    }

    fn next_generation(&self) -> Generation {
        Generation(self.generation.0 + 1)
    }

    /// The ranges that the member may read, in id order, and its standing.
    fn share_of(&self, member: &MemberName, reset_after: Generation) -> (Vec<RangeSeq>, Standing) {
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

impl Groups {
    /// The members whose commits a hand-over is waiting for.
    pub(crate) fn awaited_members(&self, key: &GroupKey) -> BTreeSet<&MemberName> {
        let holds = self.groups.get(key).into_iter().flat_map(|group| group.assignment.holds());
        holds.map(|hold| &hold.member).collect()
    }

    /// The other node that the member is connected to.
    fn proxy_of(&self, key: &GroupKey, member: &MemberName) -> Option<NodeId> {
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

    fn member_mut(&mut self, key: &GroupKey, member: &MemberName) -> Option<&mut Member> {
        self.groups.get_mut(key)?.members.get_mut(member)
    }

    /// Records that a member's long poll or stream has started.
    pub(crate) fn begin_wait(&mut self, key: &GroupKey, member: &MemberName, since: Instant) {
        if let Some(member) = self.member_mut(key, member) {
            member.waiting += 1;
            member.waiting_since =
                Some(member.waiting_since.filter(|_| member.waiting > 1).map_or(since, |at| at.min(since)));
        }
    }

    /// Records that a member's long poll or stream has ended.
    pub(crate) fn end_wait(&mut self, key: &GroupKey, member: &MemberName, now: Instant) {
        if let Some(member) = self.member_mut(key, member) {
            member.waiting = member.waiting.saturating_sub(1);
            member.last_seen = now;
            member.waiting_since = member.waiting_since.filter(|_| member.waiting > 0);
        }
    }

    pub(crate) fn record_delivery(&mut self, key: &GroupKey, member: &MemberName, now: Instant) {
        if let Some(member) = self.member_mut(key, member) {
            member.last_delivery = Some(now);
        }
    }

    pub(crate) fn contains(&self, key: &GroupKey, member: &MemberName) -> bool {
        self.groups.get(key).is_some_and(|group| group.members.contains_key(member))
    }

    /// Whether the member has a pending request or open stream on this node.
    fn is_waiting(&self, key: &GroupKey, member: &MemberName) -> bool {
        let member = self.groups.get(key).and_then(|group| group.members.get(member));
        member.is_some_and(|member| member.waiting > 0)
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
}

/// A member's assignment: the identity to put in its cursors and the key spans that it reads.
pub(crate) struct MemberAssignment {
    pub(crate) cursor: CursorMember,
    pub(crate) spans: Vec<KeySpan>,
    pub(crate) ranges: Vec<RangeSeq>,
    pub(crate) standing: Standing,
}

impl Node {
    /// Registers or refreshes a locally connected member and returns its assignment.
    fn join_group(
        &mut self,
        key: &GroupKey,
        member: &MemberName,
    ) -> Result<MemberAssignment, TooManyMembers> {
        let now = self.ctx.now;
        let is_new = self.register_member(key, member, Member::new(now))?;
        if let Some(existing) = self.groups.member_mut(key, member) {
            (existing.waiting_at, existing.proxy) = (None, None);
        }
        if is_new {
            self.rebalance_group(key);
        } else if self.release_local_holds(key) {
            self.on_assignment_changed(key);
        }
        Ok(self.member_assignment(key, member))
    }

    /// Adds a member or refreshes its session. Returns whether it is new, in which case the caller rebalances.
    fn register_member(
        &mut self,
        key: &GroupKey,
        member: &MemberName,
        state: Member,
    ) -> Result<bool, TooManyMembers> {
        if !self.groups.groups.contains_key(key) {
            if self.groups.groups.len() >= limits::GROUPS_COORDINATED_MAX {
                return Err(TooManyMembers);
            }
            let generation = self.first_generation(key.topic);
            self.groups.groups.insert(key.clone(), Group::new(generation));
        }
        let group = self.groups.groups.get_mut(key).expect("the group was inserted above if it was missing");
        if let Some(existing) = group.members.get_mut(member) {
            existing.last_seen = existing.last_seen.max(state.last_seen);
            return Ok(false);
        }
        if group.members.len() >= limits::MEMBERS_PER_GROUP_MAX {
            return Err(TooManyMembers);
        }
        group.members.insert(member.clone(), state);
        Ok(true)
    }

    /// The member's current assignment.
    pub(crate) fn member_assignment(&self, key: &GroupKey, member: &MemberName) -> MemberAssignment {
        let vnode = self.ctx.meta.state_for(key.topic);
        let group = self.groups.groups.get(key).filter(|group| !group.is_delayed());
        let (generation, (ranges, standing)) = match (group, self.remote_members.assignment(key, member)) {
            (Some(group), _) => (group.generation, group.share_of(member, self.groups.fences.of(key))),
            (None, Some(cached)) => (cached.generation, (cached.ranges.clone(), cached.standing)),
            (None, None) => Default::default(),
        };
        let known = ranges.iter().filter_map(|seq| vnode.range(RangeId { topic: key.topic, seq: *seq }));
        let mut spans: Vec<KeySpan> = known.map(|range| range.span).collect();
        spans.sort_unstable();
        MemberAssignment {
            cursor: CursorMember { member: member.clone(), generation },
            spans,
            ranges,
            standing,
        }
    }

    /// Handles a leave request. Always succeeds if the session may use the topic and the group.
    pub(crate) fn leave_group(&mut self, id: RequestId, session: &Session, request: &Membership) {
        let name = request.topic.clone().unwrap_or_default();
        if !self.can_consume(session, &name, request.group.as_deref()) {
            return self.ctx.reply(id, Reply::Failed(Reason::PermissionDenied));
        }
        if let Some((key, member)) = self.resolve_membership(request) {
            if self.ctx.config.has_mutant(Mutant::RejoinAfterLeave) {
                self.remove_member(&key, &member);
            } else {
                // Complete the member's long polls first, or they would make it rejoin.
                self.complete_member_polls(&name, &key, &member);
                if !self.is_coordinator(&key) {
                    return self.leave_remote_group(id, &key, &member);
                }
                self.leave_unless_waiting(&key, &member);
            }
        }
        self.ctx.reply(id, Reply::LeftGroup);
    }

    /// Resolves the request's group and member. Returns `None` if the topic is unknown or a name is invalid.
    pub(crate) fn resolve_membership(&mut self, request: &Membership) -> Option<(GroupKey, MemberName)> {
        let topic = self.topic(request.topic.as_ref()?)?;
        let group = GroupName::new(request.group.as_ref()?).ok()?;
        let member = MemberName::new(request.member.as_ref()?).ok()?;
        Some((GroupKey { topic, group }, member))
    }

    /// Removes a member unless it still has a stream or pending request. A client may reconnect under the
    /// same name before the node notices that its old connection has closed.
    pub(crate) fn leave_unless_waiting(&mut self, key: &GroupKey, member: &MemberName) {
        if self.remote_members.contains(key, member) {
            return self.detach_remote_member(key, member);
        }
        if !self.groups.is_waiting(key, member) || self.ctx.config.has_mutant(Mutant::LeaveStreaming) {
            self.remove_member(key, member);
        }
    }

    /// Removes a member and reassigns its ranges.
    fn remove_member(&mut self, key: &GroupKey, member: &MemberName) {
        let ownerless = self.ctx.config.has_mutant(Mutant::LeaveOwnerless);
        let Some(group) = self.groups.groups.get_mut(key) else { return };
        if group.members.remove(member).is_none() {
            return;
        }
        if group.members.is_empty() && !group.is_delayed() {
            self.remove_group(key);
            return;
        }
        if ownerless { self.on_assignment_changed(key) } else { self.rebalance_group(key) }
    }

    /// Updates the assignments after a topic's ranges changed.
    pub(crate) fn reassign_topic(&mut self, topic: TopicId) {
        let keys: Vec<GroupKey> = self.group_keys_of(topic);
        for key in keys {
            let vnode = self.ctx.meta.state_for(topic);
            let Some(group) = self.groups.groups.get(&key) else { continue };
            // Every split and merge creates a range with a higher number.
            let newest = group.assignment.owners().iter().map(|owned| owned.range).max();
            if vnode.leaf_ranges_of(topic).map(|(id, _)| id.seq).max() != newest {
                self.rebalance_group(&key);
            }
        }
    }

    fn group_keys_of(&self, topic: TopicId) -> Vec<GroupKey> {
        let first = first_key(topic);
        self.groups
            .groups
            .range(first..)
            .take_while(|(key, _)| key.topic == topic)
            .map(|(key, _)| key.clone())
            .collect()
    }

    /// Drops all group state of a deleted topic.
    pub(crate) fn remove_topic_groups(&mut self, topic: TopicId) {
        for key in self.group_keys_of(topic) {
            self.remove_group(&key);
        }
        self.remove_remote_members(topic);
    }

    /// Logs the new assignment, queues notifications for proxies, and wakes local streams and long polls.
    fn on_assignment_changed(&mut self, key: &GroupKey) {
        let Some(group) = self.groups.groups.get(key).filter(|group| !group.is_delayed()) else { return };
        let Some(name) = self.topic_name(key.topic) else { return };
        self.ctx.log(LogEvent::GroupRebalanced {
            topic: String::from_utf8_lossy(&name).into_owned(),
            group: Bytes::copy_from_slice(key.group.as_bytes()),
            generation: group.generation.0,
            members: group.members.len(),
        });
        self.groups.changed.insert(key.clone());
        self.reassign_streams(key);
        self.wake_group(&name, key);
    }

    pub(crate) fn has_positions(&self, key: &GroupKey) -> bool {
        self.ctx.meta.state_for(key.topic).committed_at(key.topic, &key.group).is_some()
    }

    /// The reply to a describe request. A group exists while it has members or positions.
    pub(crate) fn group_reply(&self, key: &GroupKey, info: GroupInfo) -> Reply {
        if info.members.is_empty() && !self.has_positions(key) {
            Reply::Failed(Reason::NoSuchGroup)
        } else {
            Reply::Group(info)
        }
    }

    /// Describes a group for a client.
    pub(crate) fn group_info(&self, key: &GroupKey) -> GroupInfo {
        let now = self.ctx.now;
        let group = self.groups.groups.get(key);
        let member = |(name, member): (&MemberName, &Member)| {
            let owned = group
                .filter(|group| !group.is_delayed())
                .map_or(0, |group| group.assignment.ranges_of(name).count());
            MemberInfo {
                name: Bytes::copy_from_slice(name.as_bytes()),
                ranges: u32::try_from(owned).unwrap_or(u32::MAX),
                idle_ms: u64::try_from(now.since(member.last_seen).as_millis()).unwrap_or(u64::MAX),
            }
        };
        let members = group.map(|group| group.members.iter().map(member).collect()).unwrap_or_default();
        let (lag, lag_exact) = self.lag(key.topic, &self.ctx.committed_positions(&key.group, key.topic));
        GroupInfo { generation: group.map_or(0, |group| group.generation.0), members, lag, lag_exact }
    }

    /// The group's members in name order.
    pub(crate) fn member_statuses(&self, key: &GroupKey) -> Vec<MemberStatus> {
        let now = self.ctx.now;
        let Some(group) = self.groups.groups.get(key) else { return Vec::new() };
        let ranges = group.assignment.by_member();
        let status = |(name, member): (&MemberName, &Member)| MemberStatus {
            name: name.clone(),
            ranges: ranges.get(name).cloned().unwrap_or_default(),
            idle: now.since(member.last_seen),
            waiting: member.waiting,
            waiting_at: member.waiting_at.map(|(node, _)| node).filter(|_| member.waiting == 0),
            waiting_for: member.waiting_since.map(|at| now.since(at)),
            since_delivery: member.last_delivery.map(|at| now.since(at)),
        };
        group.members.iter().map(status).collect()
    }
}
