//! Serves members of the classic protocol in a `consumer` group.
//!
//! Such a member's generation is its epoch. Its JoinGroup reports what it owns and moves it toward its target, and
//! its SyncGroup tells it the result. Neither waits for other members. A heartbeat asks it to join again whenever
//! that would change something.

use std::sync::Arc;

use bytes::Bytes;
use kafka::consumer::PROTOCOL_TYPE;

use super::{Consumer, Member};
use crate::api::event::RequestId;
use crate::api::kafka::consumer_groups::{ClassicTerms, Heartbeat, JOINING, Partitions, by_topic};
use crate::api::kafka::groups::{GroupError, GroupReply, Identity, Join, Joined, SyncGroup};
use crate::kafka_groups::classic::new_member_id;
use crate::kafka_groups::machine::Step;

impl Consumer {
    pub(in crate::kafka_groups) fn classic_join(
        &mut self,
        step: &mut Step<'_>,
        request: RequestId,
        user: &Arc<str>,
        join: Join,
    ) -> Result<(), GroupError> {
        let terms = ClassicTerms { session_timeout_ms: join.session_timeout_ms, protocols: join.protocols };
        let protocol = self.common_protocol(&terms).filter(|_| *join.protocol_type == *PROTOCOL_TYPE);
        let protocol = protocol.ok_or(GroupError::InconsistentProtocol)?;
        let who = join.member;
        let id = if who.id.is_empty() {
            new_member_id(step, who.instance.as_ref().unwrap_or(&join.client.id))
        } else {
            who.id.clone()
        };
        if who.id.is_empty() && who.instance.is_none() && join.can_retry_with_id {
            step.reply(request, GroupReply::MemberIdRequired(id));
            return Ok(());
        }
        let owned = kafka::consumer::owned_partitions(terms.subscription())
            .ok_or(GroupError::InconsistentProtocol)?;
        let owns_any = owned.iter().any(|(_, numbers)| !numbers.is_empty());
        let former_id = self.classic_predecessor(&who, owns_any)?.unwrap_or_else(|| id.clone());
        let former = self.members.get(&former_id);
        let instance = former.map_or(who.instance, |member| member.profile.instance.clone());
        let mut beat = Heartbeat {
            member: Identity { id: id.clone(), instance },
            epoch: JOINING,
            client: join.client,
            rebalance_timeout_ms: Some(join.rebalance_timeout_ms),
            topics: Some(join.topics.into_iter().collect()),
            classic: Some(terms.clone()),
            ..Heartbeat::default()
        };
        self.update_profile(step, &former_id, user, &beat)?;
        let member = self.members.get_mut(&id).expect("it was found or added");
        member.deadlines.rejoin = Some(member.rebalance_deadline(step.now));
        member.renew(step);

        beat.owned = Some(self.with_topic_ids(&owned));
        self.approach_target(step, &beat)?;
        let joined = Joined {
            generation: self.members[&id].visible_epoch(),
            protocol_type: join.protocol_type,
            protocol,
            leader: Arc::default(),
            member: id,
            members: Vec::new(),
            skip_assignment: false,
        };
        step.announce(request, GroupReply::Joined(joined));
        Ok(())
    }

    /// The id under which the group knows a joining member.
    fn classic_predecessor(&self, who: &Identity, owns_any: bool) -> Result<Option<Arc<str>>, GroupError> {
        if who.id.is_empty() {
            return Ok(who.instance.as_ref().and_then(|instance| self.instances.get(instance)).cloned());
        }
        // An unknown id was offered to the client, or has been removed. A removed member that still has partitions
        // must learn that it has lost them, or it would commit for them in its next generation.
        if who.instance.is_none() && !self.members.contains_key(&who.id) && !owns_any {
            return Ok(None);
        }
        self.classic_member(who)?;
        Ok(Some(who.id.clone()))
    }

    pub(in crate::kafka_groups) fn classic_sync(
        &mut self,
        step: &mut Step<'_>,
        request: RequestId,
        sync: SyncGroup,
    ) -> Result<(), GroupError> {
        let (member, terms) = self.classic_member(&sync.member)?;
        member.check_generation(sync.generation)?;
        let is_consumer = sync.protocol_type.is_none_or(|name| *name == *PROTOCOL_TYPE);
        let protocol = sync.protocol.or_else(|| self.common_protocol(terms));
        let protocol = protocol.filter(|name| is_consumer && terms.supports(name));
        let synced = GroupReply::Synced {
            protocol_type: PROTOCOL_TYPE.into(),
            protocol: protocol.ok_or(GroupError::InconsistentProtocol)?,
            assignment: self.encode_assignment(terms, &member.assigned),
        };
        step.announce(request, synced);
        let member = self.members.get_mut(&sync.member.id).expect("checked above");
        member.deadlines.rejoin = None;
        member.renew(step);
        Ok(())
    }

    pub(in crate::kafka_groups) fn classic_heartbeat(
        &mut self,
        step: &mut Step<'_>,
        who: &Identity,
        generation: i32,
    ) -> Result<(), GroupError> {
        let (member, _) = self.classic_member(who)?;
        member.check_generation(generation)?;
        let can_gain = !self.is_at_target(member) && self.can_grant(member);
        let must_join = member.epoch < self.header.epoch || can_gain || self.is_full;
        let member = self.members.get_mut(&who.id).expect("checked above");
        if must_join && member.deadlines.rejoin.is_none() {
            member.deadlines.rejoin = Some(member.rebalance_deadline(step.now));
        }
        member.renew(step);
        if must_join { Err(GroupError::RebalanceInProgress) } else { Ok(()) }
    }

    fn classic_member(&self, who: &Identity) -> Result<(&Member, &ClassicTerms), GroupError> {
        self.identify(who)?;
        let member = self.members.get(&who.id).ok_or(GroupError::UnknownMember)?;
        Ok((member, member.profile.classic.as_ref().ok_or(GroupError::UnknownMember)?))
    }

    /// The first of these assignors that all classic members have. The group needs one to become classic again.
    pub(super) fn common_protocol(&self, terms: &ClassicTerms) -> Option<Arc<str>> {
        let others = || self.members.values().filter_map(|member| member.profile.classic.as_ref());
        let mut names = terms.protocols.iter().map(|(name, _)| name);
        names.find(|name| others().all(|other| other.supports(name))).cloned()
    }

    /// Leaves out the topics that the group does not assign.
    pub(super) fn with_topic_ids(&self, topics: &[(&str, Vec<i32>)]) -> Partitions {
        let mut partitions = Partitions::new();
        for (name, numbers) in topics {
            if let Some((id, _)) = self.header.topics.get(*name) {
                partitions
                    .extend(numbers.iter().filter_map(|number| Some((*id, u32::try_from(*number).ok()?))));
            }
        }
        partitions
    }

    pub(super) fn encode_assignment(&self, terms: &ClassicTerms, partitions: &Partitions) -> Bytes {
        let numbers = by_topic(partitions);
        let named = self
            .header
            .topics
            .iter()
            .filter_map(|(name, (id, _))| Some((name.as_str(), numbers.get(id)?.clone())));
        kafka::consumer::assignment_for(terms.subscription(), &Vec::from_iter(named))
    }
}

impl Member {
    pub(super) fn check_generation(&self, generation: i32) -> Result<(), GroupError> {
        if generation == self.visible_epoch() { Ok(()) } else { Err(GroupError::IllegalGeneration) }
    }
}
