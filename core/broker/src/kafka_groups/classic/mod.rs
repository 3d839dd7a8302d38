//! Kafka's classic group protocol, as a pure machine.
//!
//! ```text
//!        a member joins                      all have joined                      the leader syncs
//! Empty ───────────────▶ PreparingRebalance ────────────────▶ CompletingRebalance ───────────────▶ Stable
//!   ▲                      │      ▲                                   │                              │
//!   └──── none remains ────┘      └────────── a member joins, leaves or expires ─────────────────────┘
//! ```
//!
//! One member, the *leader*, computes the assignment. The coordinator only passes bytes around, so eager and
//! cooperative consumers and Kafka Connect all use the same steps. Some protocol is common to all members.

mod handover;
mod join;
mod member;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;

use std::cmp::Ordering;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use metadata::vnode::StoredGroup;
use types::codec::Codec;
use types::collections::SortedMap;
use types::{Instant, TopicName};

use super::machine::Step;
use super::roster::Roster;
use crate::api::event::RequestId;
use crate::api::kafka::groups::GroupState::{self, CompletingRebalance, Empty, PreparingRebalance, Stable};
use crate::api::kafka::groups::{
    self, Cause, Change, Committer, DescribedMember, Description, GroupError, GroupReply, Identity, SyncGroup,
};
use crate::probe::probe;
pub(super) use handover::Handover;
pub(super) use join::{check_join, new_member_id};
use member::Member;
pub(super) use member::Row;

/// The wait before a rebalance is repeated for an unassigned partition. It doubles each time.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// These take 21 minutes. An assignor that still leaves the partition out does so on purpose.
const RETRIES_MAX: u32 = 8;

#[derive(Debug, Default)]
pub(super) struct Classic {
    header: Header,
    members: SortedMap<Arc<str>, Member>,
    /// The current member id of each static member.
    instances: SortedMap<Arc<str>, Arc<str>>,
    /// The ids that clients were told to join with, and when each lapses.
    offered: SortedMap<Arc<str>, Instant>,
    /// When the current or last rebalance began.
    started_at: Instant,
    /// When the group stops waiting for members to join or, after that, to sync.
    deadline: Option<Instant>,
    /// A group that was empty waits until then, so that members that start together cause one rebalance.
    delay_until: Option<Instant>,
    /// When to repeat a rebalance that left a topic's last partition unassigned, and how often that was done.
    retry_at: Option<Instant>,
    retries: u32,
    pub(super) roster: Roster,
}

/// What is stored of the group itself.
#[derive(Debug, Default, Codec)]
struct Header {
    state: GroupState,
    generation: u32,
    protocol_type: Arc<str>,
    protocol: Arc<str>,
    leader: Arc<str>,
    /// For each assigned topic, how many partitions a leader has known of, or was made to look for.
    partitions: SortedMap<TopicName, u32>,
}

/// Requests other than JoinGroup.
impl Classic {
    pub(super) fn sync(
        &mut self,
        step: &mut Step<'_>,
        request: RequestId,
        sync: SyncGroup,
    ) -> Result<(), GroupError> {
        self.check_generation(&sync.member, sync.generation)?;
        let id = &sync.member.id;
        let header = &self.header;
        if sync.protocol_type.is_some_and(|it| it != header.protocol_type)
            || sync.protocol.is_some_and(|it| it != header.protocol)
        {
            // Before the group became classic, each member was told an assignor of its own.
            let is_converted = header.leader.is_empty();
            return Err(if is_converted {
                GroupError::RebalanceInProgress
            } else {
                GroupError::InconsistentProtocol
            });
        }
        match header.state {
            PreparingRebalance => return Err(GroupError::RebalanceInProgress),
            CompletingRebalance if *id == header.leader => self.assign(step, sync.assignments)?,
            _ => {}
        }
        let member = self.members.get_mut(id).expect("checked above");
        member.owes_sync = false;
        member.park(step, request);
        self.header.answer_sync(step, member);
        self.on_topics_changed(step);
        Ok(())
    }

    /// Takes the leader's assignments. A member that it leaves out gets an empty one.
    fn assign(&mut self, step: &mut Step<'_>, assignments: Vec<(Arc<str>, Bytes)>) -> Result<(), GroupError> {
        let assignments = SortedMap::from_iter(assignments);
        let of = |id: &Arc<str>| assignments.get(id).map_or(&[][..], |bytes| &bytes[..]);
        let before: usize = self.members.values().map(|member| member.row.assignment.len()).sum();
        let after: usize = self.members.keys().map(|id| of(id).len()).sum();
        step.ensure_room(after.saturating_sub(before))?;
        self.roster.resize(before, after);
        self.header.state = Stable;
        for (id, member) in &mut self.members {
            member.row.assignment = Bytes::copy_from_slice(of(id));
            self.header.answer_sync(step, member);
            for (topic, partitions) in self.header.partitions_of(&member.row) {
                let known = self.header.partitions.entry(topic).or_default();
                *known = partitions.into_iter().map(|partition| partition + 1).fold(*known, Ord::max);
            }
        }
        self.header.partitions.retain(|topic, known| *known > 0 && self.roster.has_topic(topic));
        self.header.partitions.iter().for_each(|(topic, known)| step.assign(topic, *known));
        self.plan_retry(step.now);
        self.retry_at.into_iter().for_each(|at| step.wake_at(at));
        step.store();
        let took = step.now.since(self.started_at);
        step.log(Change::Stable { generation: self.generation(), members: self.members.len(), took });
        Ok(())
    }

    pub(super) fn heartbeat(
        &mut self,
        step: &mut Step<'_>,
        who: &Identity,
        generation: i32,
    ) -> Result<(), GroupError> {
        self.check_generation(who, generation)?.renew(step);
        if self.state() == PreparingRebalance { Err(GroupError::RebalanceInProgress) } else { Ok(()) }
    }

    /// Members commit while a rebalance is prepared, because that is when they give up their partitions.
    pub(super) fn check_commit(&mut self, step: &mut Step<'_>, by: &Committer) -> Result<(), GroupError> {
        if by.generation < 0 && self.state() == Empty {
            return Ok(());
        }
        let who = Identity { id: by.member.clone(), instance: by.instance.clone() };
        self.check_generation(&who, by.generation)?.renew(step);
        // That error would be fatal to a producer.
        let must_wait = self.state() == CompletingRebalance && by.transaction.is_none();
        if must_wait { Err(GroupError::RebalanceInProgress) } else { Ok(()) }
    }

    pub(super) fn leave(
        &mut self,
        step: &mut Step<'_>,
        request: RequestId,
        members: Vec<(Identity, Option<String>)>,
    ) {
        let results = members.into_iter().map(|(mut who, reason)| {
            // An administrator names a static member by its instance id alone.
            if let Some(id) = who.instance.as_ref().and_then(|instance| self.instances.get(instance))
                && who.id.is_empty()
            {
                who.id = id.clone();
            }
            if !self.withdraw_offer(&who.id) {
                self.check_member(&who)?;
                self.evict(step, &who.id, Cause::MemberLeft, reason);
            }
            Ok(())
        });
        let reply = GroupReply::Left(results.collect());
        self.try_complete_join(step);
        step.announce(request, reply);
    }

    fn check_member(&mut self, who: &Identity) -> Result<&mut Member, GroupError> {
        if let Some(instance) = &who.instance
            && *self.instances.get(instance).ok_or(GroupError::UnknownMember)? != who.id
        {
            return Err(GroupError::FencedInstance);
        }
        self.members.get_mut(&who.id).ok_or(GroupError::UnknownMember)
    }

    fn check_generation(&mut self, who: &Identity, generation: i32) -> Result<&mut Member, GroupError> {
        let is_current = generation == self.generation();
        let member = self.check_member(who)?;
        if is_current { Ok(member) } else { Err(GroupError::IllegalGeneration) }
    }
}

/// Events.
impl Classic {
    pub(super) fn on_timer(&mut self, step: &mut Step<'_>) {
        let now = step.now;
        let is_joining = self.state() == PreparingRebalance;
        let lapsed = self.offered.iter().filter(|(_, at)| **at <= now).map(|(id, _)| id.clone());
        for id in Vec::from_iter(lapsed) {
            self.withdraw_offer(&id);
        }
        self.delay_until.take_if(|at| *at <= now);
        let is_overdue = self.deadline.take_if(|at| *at <= now).is_some();
        let gone = self.members.iter().filter_map(|(id, member)| {
            // A static member that misses a join keeps its place until its session ends.
            let is_late = if is_joining {
                member.parked.is_none() && member.row.instance.is_none()
            } else {
                member.owes_sync
            };
            let expired = member.expires_at.filter(|at| *at <= now).map(|_| Cause::SessionExpired);
            Some((id.clone(), expired.or((is_overdue && is_late).then_some(Cause::RebalanceTimeout))?))
        });
        for (id, cause) in Vec::from_iter(gone) {
            self.evict(step, &id, cause, None);
        }
        self.try_complete_join(step);
        self.retry_if_due(step);
        let sessions = self.members.values().filter_map(|member| member.expires_at);
        let others = self.offered.values().copied().chain(self.deadline).chain(self.delay_until);
        sessions.chain(others).chain(self.retry_at).for_each(|at| step.wake_at(at));
    }

    /// Starts the clocks that did not run while members waited for their replies.
    pub(super) fn on_announced(&mut self, step: &mut Step<'_>) {
        self.members.values_mut().filter(|it| it.expires_at.is_none()).for_each(|it| it.renew(step));
        if self.state() == CompletingRebalance && self.deadline.is_none() {
            self.start_deadline(step);
        }
    }

    /// A split moves keys to a partition that nobody reads, and some clients look for new partitions only every
    /// few minutes. A rebalance makes them look. Partitions that are added to a fixed topic can wait.
    pub(super) fn on_topics_changed(&mut self, step: &mut Step<'_>) {
        if self.state() != Stable {
            return;
        }
        let mut grown = self.unnoticed_growth(step).map(|topic| format!("topic {topic}"));
        let mut split = None;
        for (topic, known) in &mut self.header.partitions {
            let Some(shape) = step.topics.get(topic).filter(|shape| shape.is_elastic) else { continue };
            match shape.partitions.cmp(known) {
                Ordering::Greater => split = Some((topic.clone(), shape.last_split)),
                // The topic may have been recreated.
                Ordering::Less => step.assign(topic, shape.partitions),
                Ordering::Equal => {}
            }
            *known = shape.partitions;
        }
        if let Some((topic, partition)) = split {
            self.let_reader_lead(&topic, partition);
            grown = Some(format!("topic {topic}"));
        }
        if let Some(subject) = grown {
            self.retries = 0;
            self.rebalance(step, Cause::PartitionsChanged, subject, None);
        }
    }

    /// A Java leader assigns the partitions that it knows of, and only the member whose fetch has met the split has
    /// refreshed its metadata. Any other would leave the new partition unread for `metadata.max.age.ms`.
    fn let_reader_lead(&mut self, topic: &TopicName, partition: u32) {
        let reads = |row: &Row| {
            let assigned = self.header.partitions_of(row);
            assigned.iter().any(|(name, partitions)| name == topic && partitions.contains(&partition))
        };
        let reader = self.members.iter().find(|(_, member)| reads(&member.row)).map(|(id, _)| id.clone());
        // A group that has just become classic is known by its lack of a leader.
        if let Some(reader) = reader.filter(|_| !self.header.leader.is_empty()) {
            self.header.leader = reader;
        }
    }

    /// During a rebalance, it is unknown which partitions a subscriber has kept.
    pub(super) fn evict_readers(&mut self, step: &mut Step<'_>, topic: &TopicName, cause: Cause) {
        let mut readers = Vec::new();
        for (id, Member { row, is_new, .. }) in &self.members {
            let assigned = self.header.partitions_of(row);
            let is_assigned =
                assigned.iter().any(|(name, partitions)| name == topic && !partitions.is_empty());
            if is_assigned || self.state() != Stable && !is_new && row.topics.contains(topic) {
                readers.push(id.clone());
            }
        }
        for id in readers {
            self.evict(step, &id, cause, None);
        }
        self.try_complete_join(step);
    }

    /// The leader may have asked a node that had not learned of the split yet.
    fn plan_retry(&mut self, now: Instant) {
        let must_retry = self.retries < RETRIES_MAX && self.partly_assigned_topics().next().is_some();
        self.retry_at = must_retry.then(|| now.plus(RETRY_DELAY * (1 << self.retries)));
    }

    fn retry_if_due(&mut self, step: &mut Step<'_>) {
        if self.retry_at.take_if(|at| *at <= step.now).is_none() || self.state() != Stable {
            return;
        }
        let may_split = |topic: &TopicName| {
            !step.topics.is_known(topic) || step.topics.get(topic).is_some_and(|shape| shape.is_elastic)
        };
        if let Some(topic) = self.partly_assigned_topics().find(may_split) {
            self.retries += 1;
            self.rebalance(step, Cause::PartitionsChanged, format!("topic {topic}"), None);
        }
    }

    /// The topics whose last known partition no member has.
    fn partly_assigned_topics(&self) -> impl Iterator<Item = TopicName> + use<> {
        let mut topics = self.header.partitions.clone();
        for (topic, partitions) in self.members.values().flat_map(|it| self.header.partitions_of(&it.row)) {
            if topics.get(&topic).is_some_and(|known| partitions.iter().any(|it| it + 1 >= *known)) {
                topics.remove(&topic);
            }
        }
        topics.into_keys()
    }
}

/// The table of members, and views of it.
impl Classic {
    fn insert(&mut self, id: Arc<str>, member: Member) {
        let row = &member.row;
        self.roster.add(&row.user, &row.topics, row.encoded_len());
        self.instances.extend(row.instance.clone().map(|instance| (instance, id.clone())));
        self.members.insert(id, member);
    }

    fn remove(&mut self, id: &str) -> Option<Member> {
        let member = self.members.remove(id)?;
        let row = &member.row;
        self.roster.remove(&row.user, &row.topics, row.encoded_len());
        if let Some(instance) = &row.instance {
            self.instances.remove(instance);
        }
        Some(member)
    }

    fn evict(&mut self, step: &mut Step<'_>, id: &str, cause: Cause, reason: Option<String>) {
        let mut member = self.remove(id).expect("the caller has looked it up");
        member.fail(step, GroupError::UnknownMember);
        step.store();
        self.rebalance(step, cause, member.row.subject(id), reason);
    }

    pub(super) fn to_row(&self) -> StoredGroup {
        let members = self.established_members().map(|(id, row)| (id.clone(), row.to_bytes())).collect();
        StoredGroup { header: self.header.to_bytes(), members }
    }

    /// A rebalance resumes where it was. The members whose requests were parked send them again.
    pub(super) fn from_row(row: StoredGroup, now: Instant) -> Option<Self> {
        let mut group =
            Self { header: Header::from_bytes(row.header).ok()?, started_at: now, ..Self::default() };
        let owes_sync = group.state() == CompletingRebalance;
        probe!("kafka: the coordinator changes between a join and its sync", owes_sync);
        for (id, row) in row.members {
            let row = Row::from_bytes(row).ok()?;
            let expires_at = Some(row.session_end(now));
            group.insert(id, Member { row, parked: None, expires_at, is_new: false, owes_sync });
        }
        group.deadline = Some(now.plus(group.rebalance_timeout()));
        group.plan_retry(now);
        Some(group)
    }

    pub(super) fn state(&self) -> GroupState {
        self.header.state
    }

    pub(super) fn generation(&self) -> i32 {
        self.header.generation.cast_signed()
    }

    pub(super) fn protocol_type(&self) -> Arc<str> {
        self.header.protocol_type.clone()
    }

    /// Whether a consumer may read any topic, for all that the coordinator knows.
    pub(super) fn has_unreadable_subscription(&self) -> bool {
        let mut subscriptions = self.members.values().flat_map(|member| &member.row.protocols);
        *self.header.protocol_type == *kafka::consumer::PROTOCOL_TYPE
            && subscriptions.any(|(_, metadata)| kafka::consumer::subscribed_topics(metadata).is_none())
    }

    pub(super) fn parked(&self) -> Vec<RequestId> {
        self.members.values().filter_map(|member| member.parked).collect()
    }

    /// As in Kafka, only a stable group shows its protocol, metadata and assignments.
    pub(super) fn clients(&self) -> impl Iterator<Item = &groups::Client> {
        self.members.values().map(|member| &member.row.client)
    }

    pub(super) fn describe(&self) -> Description {
        let protocol = (self.state() == Stable).then_some(&self.header.protocol);
        let members = self.members.iter().map(|(id, Member { row, expires_at, .. })| DescribedMember {
            heard_at: expires_at
                .map(|at| Instant(at.0.saturating_sub(u64::from(row.session_timeout_ms) * 1000))),
            id: id.clone(),
            instance: row.instance.clone(),
            client: row.client.clone(),
            metadata: protocol.and_then(|protocol| row.metadata(protocol)).unwrap_or_default(),
            assignment: protocol.map(|_| row.assignment.clone()).unwrap_or_default(),
            partitions: protocol.map(|_| self.header.partitions_of(row)).unwrap_or_default(),
        });
        Description {
            state: self.state(),
            generation: self.generation(),
            protocol_type: self.protocol_type(),
            protocol: protocol.cloned().unwrap_or_default(),
            members: members.collect(),
            ..Description::default()
        }
    }
}

impl Header {
    /// Answers the member's parked SyncGroup if there is an assignment.
    fn answer_sync(&self, step: &mut Step<'_>, member: &mut Member) {
        if let Some(request) = member.parked.take_if(|_| self.state == Stable) {
            let protocol_type = self.protocol_type.clone();
            let protocol = self.protocol.clone();
            let assignment = member.row.assignment.clone();
            step.announce(request, GroupReply::Synced { protocol_type, protocol, assignment });
        }
    }

    /// Empty unless the member is a consumer with a well-formed assignment.
    fn partitions_of(&self, row: &Row) -> Vec<(TopicName, Vec<u32>)> {
        if *self.protocol_type != *kafka::consumer::PROTOCOL_TYPE {
            return Vec::new();
        }
        let assigned = kafka::consumer::assigned_partitions(&row.assignment).unwrap_or_default();
        let valid = assigned.into_iter().filter_map(|(topic, partitions)| {
            let partitions = partitions.into_iter().filter_map(|it| u32::try_from(it).ok());
            Some((TopicName::new(topic.as_bytes()).ok()?, partitions.collect()))
        });
        valid.collect()
    }
}
