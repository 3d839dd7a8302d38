//! Kafka's `consumer` group protocol (KIP-848), as a pure machine.
//!
//! A change of members, subscriptions or partitions raises the *group epoch*. The coordinator then computes
//! each member's *target*. Members approach their targets independently, one heartbeat at a time:
//!
//! ```text
//! must release partitions ─▶ reports that it has ─▶ gets the new epoch ─▶ gets those that are free
//! ```
//!
//! Invariants:
//! - At most one member holds a partition. It does so until it reports the release, leaves or is removed.
//! - A partition that a split creates is granted only after the members have released the older partitions of
//!   its topic. They may have fetched keys that moved, and would process those after newer records.

mod assignor;
mod classic_members;
mod handover;
mod membership;
mod reconcile;
mod requests;
#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
mod views;

use std::sync::Arc;
use std::time::Duration;

use metadata::vnode::StoredGroup;
use types::codec::Codec;
use types::collections::SortedMap;
use types::{Instant, TopicId, TopicName};

use super::machine::Step;
use super::roster::Roster;
use crate::api::kafka::consumer_groups::{Partitions, Profile, RESTARTING};
use crate::api::kafka::groups::{Cause, Change, Committer, GroupError};
use crate::probe::probe;

/// Estimated memory of a partition, once in a target and again while it is held.
const PARTITION_BYTES: usize = 96;

/// The id and partition count of each subscribed topic that exists.
type Topics = SortedMap<TopicName, (TopicId, u32)>;

#[derive(Debug, Default)]
pub(super) struct Consumer {
    header: Header,
    members: SortedMap<Arc<str>, Member>,
    /// The current member id of each static member.
    instances: SortedMap<Arc<str>, Arc<str>>,
    /// The union of all members' `assigned` and `revoking`.
    held: Partitions,
    /// What `roster` counts for partitions.
    partition_bytes: usize,
    /// Whether `header.topics` lacks partitions for which there was no room.
    is_full: bool,
    /// The earliest time for the next computation of targets.
    assign_at: Instant,
    rebalancing_since: Option<Instant>,
    pub(super) roster: Roster,
}

/// What is stored of the group itself.
#[derive(Debug, Default, Codec)]
struct Header {
    epoch: u32,
    /// The group epoch for which the targets were computed.
    assignment_epoch: u32,
    /// Stored, so that a new coordinator revokes nothing while it loads the topics.
    topics: Topics,
}

#[derive(Debug, Default, Codec)]
struct Member {
    profile: Profile,
    epoch: u32,
    /// Its epoch if it has missed a reply.
    previous_epoch: u32,
    /// The last epochs in which it got a partition, and released one.
    granted_in: u32,
    released_in: u32,
    /// A static member between two processes. It holds nothing, and keeps its target.
    is_restarting: bool,
    target: Partitions,
    assigned: Partitions,
    /// What it has been asked to release.
    revoking: Partitions,
    /// The topics that have split since it got its partitions of them, each with its first new partition.
    splits: SortedMap<TopicId, u32>,
    #[codec(absent = Deadlines::default())]
    deadlines: Deadlines,
    #[codec(absent = None)]
    heard_at: Option<Instant>,
}

/// A new coordinator resets these.
#[derive(Debug, Default)]
struct Deadlines {
    session: Option<Instant>,
    revocation: Option<Instant>,
    /// When a classic member must have sent the JoinGroup or SyncGroup that it owes.
    rejoin: Option<Instant>,
    /// When its pattern must be matched again.
    matching: Instant,
}

impl Member {
    fn visible_epoch(&self) -> i32 {
        if self.is_restarting { RESTARTING } else { self.epoch.cast_signed() }
    }

    fn is_classic(&self) -> bool {
        self.profile.classic.is_some()
    }

    fn rebalance_deadline(&self, now: Instant) -> Instant {
        now.plus(Duration::from_millis(self.profile.rebalance_timeout_ms.into()))
    }

    /// Restarts its session.
    fn renew(&mut self, step: &mut Step<'_>) {
        self.deadlines.session = None;
        self.heard_at = Some(step.now);
        self.start_deadlines(step);
    }

    /// Starts the deadlines that are not running.
    fn start_deadlines(&mut self, step: &mut Step<'_>) {
        let session_timeout = match &self.profile.classic {
            Some(terms) => Duration::from_millis(terms.session_timeout_ms.into()),
            None => step.config.consumer_session_timeout,
        };
        step.wake_at(*self.deadlines.session.get_or_insert(step.now.plus(session_timeout)));
        if let Some(at) = self.deadlines.rejoin {
            step.wake_at(at);
        }
        if !self.revoking.is_empty() {
            let deadline = self.rebalance_deadline(step.now);
            step.wake_at(*self.deadlines.revocation.get_or_insert(deadline));
        }
    }

    /// Names the member in the log.
    fn subject(&self, id: &str) -> String {
        format!("{id} ({}) at {}", self.profile.client.id, self.profile.client.host)
    }
}

impl Consumer {
    pub(super) fn check_commit(&self, by: &Committer) -> Result<(), GroupError> {
        if by.generation < 0 && self.members.is_empty() {
            return Ok(());
        }
        // Otherwise a replaced classic process would join again, and take its place back.
        let holder = by.instance.as_ref().and_then(|instance| self.instances.get(instance));
        if holder.is_some_and(|id| *id != by.member) {
            return Err(GroupError::FencedInstance);
        }
        if let Some(member) = self.members.get(&by.member).filter(|member| member.is_classic()) {
            return member.check_generation(by.generation);
        }
        if !by.knows_member_epochs && self.members.contains_key(&by.member) {
            return Err(GroupError::UnsupportedVersion);
        }
        self.check_epoch(&by.member, by.generation)
    }

    /// The epoch by which [`Self::check_commit`] must judge a commit for these partitions.
    ///
    /// That is the member's current one, if it has held them since the epoch that the commit carries. Otherwise
    /// releasing one partition would fail the commits in flight for the others.
    pub(super) fn epoch_of_commit(
        &self,
        by: &Committer,
        topic: &TopicName,
        mut numbers: impl Iterator<Item = u32>,
    ) -> Result<i32, GroupError> {
        let Some((member, &(id, _))) = self.members.get(&by.member).zip(self.header.topics.get(topic)) else {
            return Ok(by.generation);
        };
        let holds_all =
            numbers.all(|it| member.assigned.contains(&(id, it)) || member.revoking.contains(&(id, it)));
        // A member that must release more stays in its epoch, which then does not fence what it has released.
        if !holds_all && member.released_in == member.epoch {
            return Err(if member.is_classic() {
                GroupError::IllegalGeneration
            } else {
                GroupError::StaleEpoch
            });
        }
        if holds_all && (member.granted_in.cast_signed()..member.visible_epoch()).contains(&by.generation) {
            probe!("kafka: a commit crosses its member's new epoch");
            return Ok(member.visible_epoch());
        }
        Ok(by.generation)
    }

    pub(super) fn check_fetch(&self, member: Option<&str>, epoch: i32) -> Result<(), GroupError> {
        let member = member.unwrap_or_default();
        if member.is_empty() && epoch < 0 { Ok(()) } else { self.check_epoch(member, epoch) }
    }

    /// A request can cross the reply that raises the member's epoch. That is harmless if the member has
    /// released nothing since, because nobody else can have committed for its partitions.
    fn check_epoch(&self, id: &str, epoch: i32) -> Result<(), GroupError> {
        let member = self.members.get(id).ok_or(GroupError::UnknownMember)?;
        let valid = member.epoch.min(member.released_in + 1).cast_signed()..=member.visible_epoch();
        if valid.contains(&epoch) { Ok(()) } else { Err(GroupError::StaleEpoch) }
    }

    pub(super) fn on_timer(&mut self, step: &mut Step<'_>) {
        let is_past = |deadline: Option<Instant>| deadline.is_some_and(|at| at <= step.now);
        let gone = self.members.iter().filter_map(|(id, Member { deadlines, .. })| {
            let expired = is_past(deadlines.session).then_some(Cause::SessionExpired);
            let is_late = is_past(deadlines.revocation) || is_past(deadlines.rejoin);
            Some((id.clone(), expired.or(is_late.then_some(Cause::RebalanceTimeout))?))
        });
        for (id, cause) in Vec::from_iter(gone) {
            self.evict(step, &id, cause);
        }
        self.members.values_mut().for_each(|member| member.start_deadlines(step));
    }

    pub(super) fn on_topics_changed(&mut self, step: &mut Step<'_>) {
        let before = &self.header.topics;
        let after = self.roster.topics().filter_map(|name| {
            let stored = before.get(name).copied();
            let shape = match step.topics.get(name) {
                // The former coordinator may have had a newer view. A topic never loses partitions.
                Some(it) => stored.filter(|(id, _)| *id == it.id).max(Some((it.id, it.partitions))),
                None => stored.filter(|_| !step.topics.is_known(name)),
            };
            Some((name.clone(), shape?))
        });
        let after = Topics::from_iter(after);
        let growth = partition_count(&after).saturating_sub(partition_count(before));
        self.is_full = step.ensure_room(2 * PARTITION_BYTES * growth).is_err();
        let changed = after.keys().chain(before.keys()).find(|name| before.get(*name) != after.get(*name));
        let Some(subject) = changed.filter(|_| !self.is_full).map(|name| format!("topic {name}")) else {
            return;
        };

        for (name, &(id, count)) in before {
            if step.topics.get(name).is_some_and(|it| it.is_elastic && it.id == id && it.partitions > count) {
                self.members.values_mut().for_each(|member| member.on_split(id, count));
            }
        }
        self.header.topics = after;
        self.charge_partitions();
        step.store();
        if self.header.epoch == self.header.assignment_epoch {
            self.rebalance(step, Cause::PartitionsChanged, subject);
        }
    }

    /// Clients translate assignments to names, so a new topic id alone does not make them drop a position.
    /// A classic member never says which topic of that name it reads.
    pub(super) fn evict_readers(
        &mut self,
        step: &mut Step<'_>,
        name: &TopicName,
        topic: TopicId,
        cause: Cause,
    ) {
        let readers = self.members.iter().filter(|(_, member)| {
            member.holds_topic(topic) || member.is_classic() && member.profile.topics.contains(name)
        });
        for id in Vec::from_iter(readers.map(|(id, _)| id.clone())) {
            self.evict(step, &id, cause);
        }
    }

    /// Raises the group epoch. A later heartbeat computes the targets.
    fn rebalance(&mut self, step: &mut Step<'_>, cause: Cause, subject: String) {
        let is_first = self.rebalancing_since.is_none();
        step.log(Change::Rebalancing { cause, is_first, subject, client_reason: None });
        self.rebalancing_since =
            (!self.members.is_empty()).then(|| self.rebalancing_since.unwrap_or(step.now));
        self.header.epoch = (self.header.epoch + 1).min(i32::MAX.cast_unsigned());
        self.header.topics.retain(|name, _| self.roster.has_topic(name));
        self.charge_partitions();
        step.store();
    }

    fn evict(&mut self, step: &mut Step<'_>, id: &str, cause: Cause) {
        let member = self.remove(id).expect("the caller has looked it up");
        self.rebalance(step, cause, member.subject(id));
    }

    fn insert(&mut self, id: Arc<str>, member: Member) {
        let profile = &member.profile;
        self.roster.add(&profile.user, profile.subscribed(), id.len() + profile.encoded_len());
        self.instances.extend(profile.instance.clone().map(|instance| (instance, id.clone())));
        self.held.extend(member.assigned.union(&member.revoking));
        self.members.insert(id, member);
    }

    fn remove(&mut self, id: &str) -> Option<Member> {
        let member = self.members.remove(id)?;
        let profile = &member.profile;
        self.roster.remove(&profile.user, profile.subscribed(), id.len() + profile.encoded_len());
        if let Some(instance) = &profile.instance {
            self.instances.remove(instance);
        }
        for partition in member.assigned.union(&member.revoking) {
            self.held.remove(partition);
        }
        Some(member)
    }

    fn charge_partitions(&mut self) {
        let bytes = PARTITION_BYTES * (partition_count(&self.header.topics) + self.held.len());
        self.roster.resize(std::mem::replace(&mut self.partition_bytes, bytes), bytes);
    }

    pub(super) fn to_row(&self) -> StoredGroup {
        let members = self.members.iter().map(|(id, member)| (id.clone(), member.to_bytes())).collect();
        StoredGroup { header: self.header.to_bytes(), members }
    }

    pub(super) fn from_row(row: StoredGroup) -> Option<Self> {
        let mut group = Self { header: Header::from_bytes(row.header).ok()?, ..Self::default() };
        for (id, row) in row.members {
            group.insert(id, Member::from_bytes(row).ok()?);
        }
        group.charge_partitions();
        Some(group)
    }
}

fn partition_count(topics: &Topics) -> usize {
    topics.values().map(|(_, count)| *count as usize).sum()
}
