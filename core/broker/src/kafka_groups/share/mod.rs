//! The members of a share group (KIP-932), as a pure machine.
//!
//! Every member may read every partition of its topics, so nothing is divided or revoked. A member's assignment catches
//! up with its topics at each of its heartbeats. librdkafka is sent fewer partitions, by its [`Place`].
//!
//! Invariants:
//! - A member gets a topic only after its connection has reported that the group's row on it exists.
//! - A member gets a new epoch with each new assignment. The epoch that it last sent stays valid, so a lost reply
//!   fences nobody.
//! - The group has no members while it is *held* for a change of its offsets or of its key order.
//! - A hold and a deletion of the group exclude each other. The deletion would end the hold early, and miss a row
//!   that the holder creates.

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
use types::{GroupName, Instant, TopicName};

use super::machine::Step;
use super::roster::Roster;
use crate::api::event::RequestId;
use crate::api::kafka::consumer_groups::LEAVING;
use crate::api::kafka::groups::{Cause, Change, GroupError, GroupReply};
use crate::api::kafka::share_groups::{HOLD_TIMEOUT, Heartbeat, Membership, Place, Profile, Topic, Topics};
use crate::metadata::Catalog;

/// A member whose heartbeat is this late may have crashed, and no partition is left to it alone.
const LATENESS_MAX: Duration = Duration::from_secs(2);

/// The settings of a group that concern its members.
#[derive(Clone, Copy, Debug)]
struct Rules {
    heartbeat_interval: Duration,
    session_timeout: Duration,
    members_max: usize,
}

#[derive(Debug, Default)]
pub(super) struct Share {
    header: Header,
    members: SortedMap<Arc<str>, Member>,
    /// When all holds end. A new coordinator starts this time again.
    held_until: Option<Instant>,
    pub(super) roster: Roster,
}

/// What is stored of the group itself.
#[derive(Debug, Default, Codec)]
struct Header {
    epoch: u32,
    /// The holds that have not been released.
    holds: u32,
    /// As of the last heartbeat. A new coordinator gives each member this long for its next one.
    session_timeout_ms: u64,
}

#[derive(Debug, Default, Codec)]
struct Member {
    profile: Profile,
    epoch: u32,
    /// Its epoch if it has missed a reply.
    previous_epoch: u32,
    assigned: Topics,
    /// When its session began anew: at its last heartbeat, or when this coordinator loaded it.
    #[codec(absent = None)]
    heard_at: Option<Instant>,
}

impl Share {
    /// The first half of a heartbeat: adds the member, or updates its subscription. [`Self::reconcile`] must follow.
    fn admit(&mut self, step: &mut Step<'_>, beat: &Heartbeat, rules: Rules) -> Result<(), GroupError> {
        if !beat.is_joining() {
            let member = self.members.get(&beat.member).ok_or(GroupError::UnknownMember)?;
            if ![member.epoch, member.previous_epoch].contains(&beat.epoch.cast_unsigned()) {
                return Err(GroupError::FencedEpoch);
            }
        } else if self.is_held() {
            return Err(GroupError::Unavailable);
        }
        if beat.topics.is_some() || beat.rack.is_some() || beat.is_joining() {
            self.update_profile(step, beat, rules)?;
        }
        let session_timeout_ms = rules.session_timeout.as_millis() as u64;
        if self.header.session_timeout_ms != session_timeout_ms {
            self.header.session_timeout_ms = session_timeout_ms;
            step.store();
        }
        self.members.get_mut(&beat.member).expect("it was found or added").heard_at = Some(step.now);
        step.wake_at(step.now.plus(rules.session_timeout));
        Ok(())
    }

    fn update_profile(
        &mut self,
        step: &mut Step<'_>,
        beat: &Heartbeat,
        rules: Rules,
    ) -> Result<(), GroupError> {
        let id = &beat.member;
        let before = self.members.get(id).map(|member| &member.profile);
        let kept = before.filter(|_| !beat.is_joining()).cloned().unwrap_or_default();
        let profile = Profile {
            client: beat.client.clone(),
            rack: beat.rack.clone().or(kept.rack),
            topics: beat.topics.clone().unwrap_or(kept.topics),
        };
        let cause = match before {
            None => Some(Cause::MemberJoined),
            Some(_) if beat.is_joining() => Some(Cause::MemberRejoined),
            Some(before) if *before == profile => return Ok(()),
            Some(before) => (before.topics != profile.topics).then_some(Cause::SubscriptionChanged),
        };
        if before.is_none() {
            step.ensure_place(self.members.len(), rules.members_max)?;
        }
        let cost = |profile: &Profile| self.roster.cost(&profile.topics, row_bytes(id, profile));
        step.ensure_room(cost(&profile).saturating_sub(before.map_or(0, cost)))?;

        let mut member = self.remove(id).unwrap_or_default();
        member.assigned.retain(|name, _| profile.topics.contains(name));
        member.profile = profile;
        if let Some(cause) = cause {
            log(step, cause, id, &member);
            member.enter_epoch(self.header.raise_epoch(), beat);
        }
        self.insert(id.clone(), member);
        step.store();
        Ok(())
    }

    /// Answers a heartbeat that [`Self::admit`] has accepted.
    fn reconcile(&mut self, step: &mut Step<'_>, request: RequestId, beat: &Heartbeat, rules: Rules) {
        let member = self.members.get_mut(&beat.member).expect("it was admitted");
        let mut assigned = Topics::new();
        let mut withheld = Topics::new();
        for name in &member.profile.topics {
            let before = member.assigned.get(name).copied();
            let Some(topic) = current_topic(step, name, before) else { continue };
            if before.is_some_and(|before| before.id == topic.id) || beat.ready.contains(&topic.id) {
                assigned.insert(name.clone(), topic);
            } else {
                withheld.insert(name.clone(), topic);
            }
        }
        if assigned != member.assigned {
            member.assigned = assigned.clone();
            member.enter_epoch(self.header.raise_epoch(), beat);
            step.store();
        }
        let epoch = member.epoch.cast_signed();
        let interval = rules.heartbeat_interval;
        let place = self.place_of(&beat.member, &assigned, step.now, rules);
        let reply = GroupReply::ShareMember(Membership { epoch, interval, assigned, withheld, place });
        if epoch == beat.epoch {
            step.reply(request, reply);
        } else {
            step.announce(request, reply);
        }
    }

    fn place_of(&self, id: &str, topics: &Topics, now: Instant, rules: Rules) -> Place {
        let mut place = Place::default();
        for (other, member) in &self.members {
            let is_late =
                member.heard_at.is_some_and(|at| at.plus(rules.heartbeat_interval + LATENESS_MAX) < now);
            if !is_late && member.assigned == *topics {
                place.peers += 1;
                place.rank += u32::from(**other < *id);
            }
        }
        place
    }

    fn leave(&mut self, step: &mut Step<'_>, request: RequestId, id: &str) -> Result<(), GroupError> {
        if !self.members.contains_key(id) {
            return Err(GroupError::UnknownMember);
        }
        self.evict(step, id, Cause::MemberLeft);
        let left = Membership {
            epoch: LEAVING,
            interval: Duration::ZERO,
            assigned: Topics::new(),
            withheld: Topics::new(),
            place: Place::default(),
        };
        step.announce(request, GroupReply::ShareMember(left));
        Ok(())
    }

    pub(super) fn is_held(&self) -> bool {
        self.header.holds > 0
    }

    fn hold(&mut self, step: &mut Step<'_>, request: RequestId) -> Result<(), GroupError> {
        if !self.members.is_empty() {
            return Err(GroupError::NonEmpty);
        }
        let until = step.now.plus(HOLD_TIMEOUT);
        self.held_until = Some(until);
        self.header.holds = self.header.holds.saturating_add(1);
        step.wake_at(until);
        step.store();
        step.announce(request, GroupReply::Done);
        Ok(())
    }

    fn release(&mut self, step: &mut Step<'_>, request: RequestId) {
        if self.is_held() {
            self.header.holds -= 1;
            step.store();
        }
        step.announce(request, GroupReply::Done);
    }

    pub(super) fn on_timer(&mut self, step: &mut Step<'_>) {
        let session_timeout = Duration::from_millis(self.header.session_timeout_ms);
        let mut expired = Vec::new();
        for (id, member) in &mut self.members {
            let deadline = member.heard_at.get_or_insert(step.now).plus(session_timeout);
            if deadline <= step.now {
                expired.push(id.clone());
            } else {
                step.wake_at(deadline);
            }
        }
        for id in expired {
            self.evict(step, &id, Cause::SessionExpired);
        }
        if self.is_held() {
            let until = *self.held_until.get_or_insert(step.now.plus(HOLD_TIMEOUT));
            if until <= step.now {
                self.header.holds = 0;
                step.store();
            } else {
                step.wake_at(until);
            }
        }
    }

    fn evict(&mut self, step: &mut Step<'_>, id: &str, cause: Cause) {
        let member = self.remove(id).expect("the caller has looked it up");
        log(step, cause, id, &member);
        self.header.raise_epoch();
        step.store();
    }

    fn insert(&mut self, id: Arc<str>, member: Member) {
        let profile = &member.profile;
        self.roster.add(&profile.client.user, &profile.topics, row_bytes(&id, profile));
        self.members.insert(id, member);
    }

    fn remove(&mut self, id: &str) -> Option<Member> {
        let member = self.members.remove(id)?;
        let profile = &member.profile;
        self.roster.remove(&profile.client.user, &profile.topics, row_bytes(id, profile));
        Some(member)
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
        Some(group)
    }
}

impl Header {
    /// Epochs are positive `i32`s, and are only compared for equality.
    fn raise_epoch(&mut self) -> u32 {
        self.epoch = self.epoch % i32::MAX.cast_unsigned() + 1;
        self.epoch
    }
}

impl Member {
    fn enter_epoch(&mut self, epoch: u32, beat: &Heartbeat) {
        self.previous_epoch = beat.epoch.cast_unsigned();
        self.epoch = epoch;
    }
}

/// The topics of one of the user's members. Only the replicas of the coordinator's vnode know them.
pub(crate) fn stored_assignment(meta: &Catalog, group: &GroupName, id: &str, user: &str) -> Vec<Topic> {
    let vnode = meta.vnode(super::coordinator_vnode(meta, group));
    let stored = vnode.and_then(|vnode| vnode.coordinator(&group.coordinator_topic())?.1.group(group));
    let row = stored.filter(|stored| super::is_share_group(stored)).and_then(|stored| stored.members.get(id));
    let member = row.and_then(|row| Member::from_bytes(row.clone()).ok());
    let own = member.filter(|member| *member.profile.client.user == *user);
    own.map_or_else(Vec::new, |member| member.assigned.values().copied().collect())
}

/// The topic that has this name, given the one that the member has now.
fn current_topic(step: &Step<'_>, name: &TopicName, before: Option<Topic>) -> Option<Topic> {
    let Some(shape) = step.topics.get(name) else {
        // A new coordinator takes nothing away while it loads the topics.
        return before.filter(|_| !step.topics.is_known(name));
    };
    // The former coordinator may have had a newer view. A topic never loses partitions.
    let known = before.filter(|before| before.id == shape.id).map_or(0, |before| before.partitions);
    Some(Topic { id: shape.id, partitions: shape.partitions.max(known) })
}

/// The size of a member's row once it has all its topics, so that an assignment needs no further room.
fn row_bytes(id: &str, profile: &Profile) -> usize {
    let assignment = profile.topics.encoded_len() + profile.topics.len() * size_of::<Topic>();
    id.len() + profile.encoded_len() + assignment
}

fn log(step: &mut Step<'_>, cause: Cause, id: &str, member: &Member) {
    let client = &member.profile.client;
    let subject = format!("{id} ({}) at {}", client.id, client.host);
    step.log(Change::Rebalancing { cause, is_first: true, subject, client_reason: None });
}
