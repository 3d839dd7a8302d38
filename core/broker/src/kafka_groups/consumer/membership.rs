//! The first half of a heartbeat: who the member is, and whether it joins, leaves or changes its
//! subscription.

use std::sync::Arc;
use std::time::Duration;

use types::codec::Codec;

use super::{Consumer, Member};
use crate::api::event::RequestId;
use crate::api::kafka::consumer_groups::{Heartbeat, JOINING, LEAVING, Membership, Profile, Unmatched};
use crate::api::kafka::groups::{Cause, Change, GroupError, GroupReply, Identity};
use crate::kafka_groups::machine::Step;
use crate::probe::probe;

/// How soon a group notices a new topic that matches a pattern.
const MATCH_INTERVAL: Duration = Duration::from_secs(5);

impl Consumer {
    /// Returns whether [`Self::reconcile`] must follow. Otherwise the request has its reply.
    pub(in crate::kafka_groups) fn admit(
        &mut self,
        step: &mut Step<'_>,
        request: RequestId,
        user: &Arc<str>,
        beat: &Heartbeat,
    ) -> Result<bool, GroupError> {
        let id = &beat.member.id;
        let is_joining = beat.epoch == JOINING;
        let former_id =
            if is_joining { self.predecessor(&beat.member)? } else { self.identify(&beat.member)? };
        if !is_joining && self.members[&former_id].is_classic() {
            return Err(GroupError::UnknownMember);
        }
        if beat.epoch < 0 {
            if beat.epoch == LEAVING {
                self.evict(step, id, Cause::MemberLeft)
            } else {
                self.keep_place(step, id)
            }
            let interval = step.config.consumer_heartbeat_interval();
            let left = Membership { member: id.clone(), epoch: beat.epoch, assignment: None, interval };
            step.announce(request, GroupReply::Member(left));
            return Ok(false);
        }
        if !is_joining {
            let member = &self.members[id];
            let missed_a_reply = beat.epoch.cast_unsigned() == member.previous_epoch
                && beat.owned.as_ref().is_some_and(|owned| owned.is_subset(&member.assigned));
            probe!("kafka: a member has missed its new epoch", missed_a_reply);
            if member.is_restarting || beat.epoch != member.visible_epoch() && !missed_a_reply {
                return Err(GroupError::FencedEpoch);
            }
        }
        if let Some(unmatched) = self.unmatched(step, &former_id, beat) {
            step.reply(request, GroupReply::Unmatched(unmatched));
            return Ok(false);
        }
        if beat.updates_profile() {
            self.update_profile(step, &former_id, user, beat)?;
        }
        let member = self.members.get_mut(id).expect("it was found or added");
        member.deadlines.rejoin = None;
        member.renew(step);
        Ok(true)
    }

    /// The id under which the group may already know a joining member.
    fn predecessor(&self, who: &Identity) -> Result<Arc<str>, GroupError> {
        let former =
            who.instance.as_ref().and_then(|instance| self.instances.get(instance)).unwrap_or(&who.id);
        // A static member of the classic protocol stops without saying so.
        let may_have_stopped = |member: &Member| member.is_restarting || member.is_classic();
        if *former != who.id
            && (!may_have_stopped(&self.members[former]) || self.members.contains_key(&who.id))
        {
            return Err(GroupError::UnreleasedInstance);
        }
        Ok(former.clone())
    }

    /// An administrator names a static member by its instance id alone.
    pub(super) fn identify(&self, who: &Identity) -> Result<Arc<str>, GroupError> {
        let id = match &who.instance {
            Some(instance) => self.instances.get(instance),
            None => self.members.contains_key(&who.id).then_some(&who.id),
        };
        let id = id.ok_or(GroupError::UnknownMember)?;
        if *id == who.id || who.id.is_empty() { Ok(id.clone()) } else { Err(GroupError::FencedInstance) }
    }

    pub(in crate::kafka_groups) fn leave(
        &mut self,
        step: &mut Step<'_>,
        request: RequestId,
        members: &[(Identity, Option<String>)],
    ) {
        let results = members
            .iter()
            .map(|(who, _)| self.identify(who).map(|id| self.evict(step, &id, Cause::MemberLeft)));
        let reply = GroupReply::Left(results.collect());
        step.announce(request, reply);
    }

    fn keep_place(&mut self, step: &mut Step<'_>, id: &str) {
        let member = self.members.get_mut(id).expect("the caller has looked it up");
        member.is_restarting = true;
        member.revoking.append(&mut member.assigned);
        member.release(&mut self.held);
        step.store();
    }

    /// Says what the connection must match before the heartbeat can be served, if anything.
    fn unmatched(&self, step: &Step<'_>, former_id: &str, beat: &Heartbeat) -> Option<Unmatched> {
        let member = self.members.get(former_id);
        let kept =
            member.filter(|_| beat.epoch != JOINING).and_then(|member| member.profile.pattern.as_ref());
        let pattern = beat.pattern.as_ref().or(kept).filter(|pattern| !pattern.is_empty())?;
        let is_settled = match &beat.matched {
            Some((matched, _)) => matched == pattern,
            None => kept == Some(pattern) && member.is_some_and(|it| step.now < it.deadlines.matching),
        };
        let candidates =
            self.roster.topics().filter(|it| step.topics.get(it).is_some() || !step.topics.is_known(it));
        // As in Kafka, the topics that the first member names do not wait for a search of every vnode.
        let needs_all_topics =
            !self.members.is_empty() || beat.topics.as_ref().is_none_or(|named| named.is_empty());
        (!is_settled).then(|| Unmatched {
            pattern: pattern.clone(),
            candidates: candidates.cloned().collect(),
            needs_all_topics,
        })
    }

    pub(super) fn update_profile(
        &mut self,
        step: &mut Step<'_>,
        former_id: &str,
        user: &Arc<str>,
        beat: &Heartbeat,
    ) -> Result<(), GroupError> {
        let id = &beat.member.id;
        let former = self.members.get(former_id);
        let before = former.map(|member| &member.profile);
        let profile = profile_after(beat, before, user);
        // Members with the same pattern and permissions share its matches, so that they rebalance once.
        let shares = |other: &Profile| {
            beat.matched.is_some() && other.user == profile.user && other.pattern == profile.pattern
        };
        let outdated = self.members.iter().filter(|(other, it)| {
            ***other != *former_id && shares(&it.profile) && it.profile.matched != profile.matched
        });
        let outdated = Vec::from_iter(outdated.map(|(id, _)| id.clone()));

        let cost =
            |profile: &Profile| self.roster.cost(profile.subscribed(), id.len() + profile.encoded_len());
        let shared_growth = outdated.iter().map(|id| {
            let added = || profile.matched.difference(&self.members[id].profile.matched);
            self.roster.cost(added(), added().map(Codec::encoded_len).sum())
        });
        let growth = cost(&profile).saturating_sub(before.map_or(0, cost)) + shared_growth.sum::<usize>();
        if former.is_none() {
            step.ensure_place(self.members.len(), step.config.consumer_members_max)?;
        }
        step.ensure_room(growth)?;

        let cause = before.map_or(Some(Cause::MemberJoined), |before| {
            let is_same = before.subscribed().eq(profile.subscribed()) && before.assignor == profile.assignor;
            (!is_same || !outdated.is_empty()).then_some(Cause::SubscriptionChanged)
        });
        let has_new_id = **id != *former_id;
        if has_new_id || former.is_none_or(|member| member.is_restarting || member.profile != profile) {
            // A client that was removed comes back with the same id. Its former epochs must stay invalid.
            let new = Member { released_in: self.header.epoch, ..Member::default() };
            let mut member = self.remove(former_id).unwrap_or(new);
            member.profile = profile.clone();
            if std::mem::take(&mut member.is_restarting) || has_new_id {
                step.log(Change::Replaced { subject: member.subject(id) });
            }
            self.insert(id.clone(), member);
            step.store();
        }
        for id in outdated {
            let mut member = self.remove(&id).expect("listed above");
            member.profile.matched.clone_from(&profile.matched);
            self.insert(id, member);
        }
        for member in self.members.values_mut().filter(|member| shares(&member.profile)) {
            member.deadlines.matching = step.now.plus(MATCH_INTERVAL);
        }
        if let Some(cause) = cause {
            self.rebalance(step, cause, self.members[id].subject(id));
        }
        Ok(())
    }
}

/// A join inherits nothing.
fn profile_after(heartbeat: &Heartbeat, before: Option<&Profile>, user: &Arc<str>) -> Profile {
    let before = before.filter(|_| heartbeat.epoch != JOINING).cloned().unwrap_or_default();
    let pattern = heartbeat.pattern.clone().or(before.pattern).filter(|pattern| !pattern.is_empty());
    let matched = heartbeat.matched.as_ref().map_or(before.matched, |(_, topics)| topics.clone());
    Profile {
        user: user.clone(),
        instance: heartbeat.member.instance.clone().or(before.instance),
        client: heartbeat.client.clone(),
        rack: heartbeat.rack.clone().or(before.rack),
        rebalance_timeout_ms: heartbeat.rebalance_timeout_ms.unwrap_or(before.rebalance_timeout_ms),
        assignor: heartbeat.assignor.or(before.assignor),
        topics: heartbeat.topics.clone().unwrap_or(before.topics),
        matched: if pattern.is_some() { matched } else { Default::default() },
        pattern,
        classic: heartbeat.classic.clone(),
    }
}
