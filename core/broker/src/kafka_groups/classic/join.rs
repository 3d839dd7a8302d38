//! The first half of a rebalance: members join, and the group starts a generation.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use types::codec::Codec;

use super::member::{Member, Row};
use super::{Classic, Header};
use crate::api::event::RequestId;
use crate::api::kafka::groups::GroupState::{CompletingRebalance, Empty, PreparingRebalance, Stable};
use crate::api::kafka::groups::{Cause, Change, GroupError, GroupReply, Identity, Join, Joined};
use crate::kafka_groups::machine::Step;

/// Bounds the work of the protocol vote.
const PROTOCOLS_MAX: usize = 32;
/// Of a protocol's type and name, and of the client's name in a member id.
const NAME_BYTES_MAX: usize = 255;
/// Estimated memory of an offered member id.
const OFFER_BYTES: usize = 320;

impl Classic {
    pub(in crate::kafka_groups) fn join(
        &mut self,
        step: &mut Step<'_>,
        request: RequestId,
        user: &Arc<str>,
        join: Join,
    ) -> Result<(), GroupError> {
        self.check_terms(step, &join)?;
        let former_id = self.identify(&join.member)?;
        let former = former_id.as_ref().and_then(|id| self.members.get(id)).map(|member| &member.row);
        let row = Row {
            user: user.clone(),
            instance: former.map_or(join.member.instance, |former| former.instance.clone()),
            client: join.client,
            session_timeout_ms: join.session_timeout_ms,
            rebalance_timeout_ms: join.rebalance_timeout_ms,
            protocols: join.protocols,
            topics: join.topics,
            assignment: former.map_or_else(Bytes::new, |former| former.assignment.clone()),
        };
        let cost = |row: &Row| self.roster.cost(&row.topics, row.encoded_len());
        if former_id.is_none() {
            step.ensure_place(self.members.len() + self.offered.len(), step.config.classic_members_max)?;
        }
        step.ensure_room(cost(&row).saturating_sub(former.map_or(0, cost)))?;

        let name = row.instance.as_ref().unwrap_or(&row.client.id);
        let id = if join.member.id.is_empty() { new_member_id(step, name) } else { join.member.id };
        if former_id.is_none() && row.instance.is_none() && join.can_retry_with_id {
            self.offer(step, request, id, &row);
            return Ok(());
        }
        let former_leader = self.header.leader.clone();
        let subject = row.subject(&id);
        self.header.protocol_type = join.protocol_type;
        let cause = match former_id.filter(|former_id| !self.withdraw_offer(former_id)) {
            Some(former_id) => self.readmit(step, &former_id, &id, row),
            None => {
                self.insert(id.clone(), Member::new(row));
                Some(Cause::MemberJoined)
            }
        };
        if let Some(cause) = cause {
            self.rebalance(step, cause, subject, join.reason);
        }
        let member = self.members.get_mut(&id).expect("inserted above");
        if self.header.state == PreparingRebalance {
            member.park(step, request);
            self.try_complete_join(step);
            return Ok(());
        }
        member.expires_at = None;
        // A stable group ignores assignments. A restarted leader that cannot be notified must think it follows.
        let leader = if join.can_skip_assignment { &self.header.leader } else { &former_leader };
        step.announce(request, self.joined(&id, leader));
        Ok(())
    }

    fn check_terms(&self, step: &Step<'_>, join: &Join) -> Result<(), GroupError> {
        check_join(step, join)?;
        let is_compatible = (self.members.is_empty() || join.protocol_type == self.header.protocol_type)
            && join.protocols.iter().any(|(name, _)| self.is_common(name));
        if is_compatible { Ok(()) } else { Err(GroupError::InconsistentProtocol) }
    }

    /// The id under which the group knows this client, as a member or by an offer.
    fn identify(&mut self, who: &Identity) -> Result<Option<Arc<str>>, GroupError> {
        if who.id.is_empty() {
            return Ok(who.instance.as_ref().and_then(|instance| self.instances.get(instance)).cloned());
        }
        if who.instance.is_some() || !self.offered.contains_key(&who.id) {
            self.check_member(who)?;
        }
        Ok(Some(who.id.clone()))
    }

    fn offer(&mut self, step: &mut Step<'_>, request: RequestId, id: Arc<str>, row: &Row) {
        let lapses_at = row.session_end(step.now);
        self.offered.insert(id.clone(), lapses_at);
        self.roster.resize(0, OFFER_BYTES);
        step.wake_at(lapses_at);
        step.reply(request, GroupReply::MemberIdRequired(id));
    }

    pub(super) fn withdraw_offer(&mut self, id: &str) -> bool {
        self.offered.remove(id).inspect(|_| self.roster.resize(OFFER_BYTES, 0)).is_some()
    }

    /// Updates a member, whose id changes if it is static and has restarted. Returns why that needs a rebalance.
    fn readmit(
        &mut self,
        step: &mut Step<'_>,
        former_id: &Arc<str>,
        id: &Arc<str>,
        row: Row,
    ) -> Option<Cause> {
        let mut member = self.remove(former_id).expect("the caller has looked it up");
        let has_restarted = former_id != id;
        let leads = *former_id == self.header.leader;
        let has_new_topics = member.row.topics != row.topics;
        let has_new_metadata = member.row.protocols != row.protocols;
        if has_restarted {
            member.fail(step, GroupError::FencedInstance);
            step.log(Change::Replaced { subject: row.subject(id) });
            step.store();
        }
        if leads {
            self.header.leader = id.clone();
        }
        self.insert(id.clone(), Member { row, ..member });
        let must_rebalance = match (self.state(), has_restarted) {
            _ if has_new_topics => return Some(Cause::SubscriptionChanged),
            (Stable, true) => self.vote() != self.header.protocol,
            // This is how a leader reports that the topics' partitions have changed.
            (Stable, false) => leads || has_new_metadata,
            // The leader is assigning partitions to the former id.
            (CompletingRebalance, _) => has_restarted || has_new_metadata,
            _ => false,
        };
        must_rebalance.then_some(Cause::MemberRejoined)
    }

    /// Asks all members to join again, unless the group is already waiting for that.
    pub(super) fn rebalance(
        &mut self,
        step: &mut Step<'_>,
        cause: Cause,
        subject: String,
        client_reason: Option<String>,
    ) {
        let before = std::mem::replace(&mut self.header.state, PreparingRebalance);
        let is_first = before != PreparingRebalance;
        step.log(Change::Rebalancing { cause, is_first, subject, client_reason });
        if is_first {
            self.members.values_mut().for_each(|member| member.fail(step, GroupError::RebalanceInProgress));
            self.started_at = step.now;
            self.start_deadline(step);
            step.store();
        }
        let delay = step.config.initial_delay;
        if cause == Cause::MemberJoined && !delay.is_zero() && (before == Empty || self.delay_until.is_some())
        {
            let until = step.now.plus(delay);
            step.wake_at(*self.delay_until.insert(until));
        }
    }

    pub(super) fn rebalance_timeout(&self) -> Duration {
        let longest = self.members.values().map(|member| member.row.rebalance_timeout_ms).max();
        Duration::from_millis(longest.unwrap_or(0).into())
    }

    pub(super) fn start_deadline(&mut self, step: &mut Step<'_>) {
        let deadline = step.now.plus(self.rebalance_timeout());
        step.wake_at(*self.deadline.insert(deadline));
    }

    /// Starts the next generation if all members have joined, or if the deadline has passed and one has.
    pub(super) fn try_complete_join(&mut self, step: &mut Step<'_>) {
        if self.state() != PreparingRebalance {
            return;
        }
        let generation = self.header.generation % i32::MAX.cast_unsigned() + 1;
        if self.members.is_empty() {
            self.header = Header { generation, protocol_type: self.protocol_type(), ..Header::default() };
            (self.deadline, self.delay_until) = (None, None);
            return step.store();
        }
        let has_joined = |member: &Member| member.parked.is_some();
        let expects_more =
            self.delay_until.is_some() || !self.offered.is_empty() || !self.members.values().all(has_joined);
        if expects_more && self.deadline.is_some() {
            return;
        }
        let mut candidates = self.members.get_key_value(&self.header.leader).into_iter().chain(&self.members);
        let Some((leader, _)) = candidates.find(|(_, member)| has_joined(member)) else { return };
        self.header.leader = leader.clone();
        self.header.protocol = self.vote();
        (self.header.state, self.header.generation) = (CompletingRebalance, generation);
        (self.deadline, self.delay_until) = (None, None);
        step.store();
        for (id, request) in self.members.iter().filter_map(|(id, member)| Some((id, member.parked?))) {
            step.announce(request, self.joined(id, &self.header.leader));
        }
        for member in self.members.values_mut() {
            (member.owes_sync, member.is_new) = (member.parked.take().is_some(), false);
        }
    }

    fn is_common(&self, protocol: &Arc<str>) -> bool {
        self.members.values().all(|member| member.row.protocols.iter().any(|(name, _)| name == protocol))
    }

    /// Each member votes for the first of its protocols that all support. The leader's order breaks a tie.
    fn vote(&self) -> Arc<str> {
        let of_leader = self.members.get(&self.header.leader).into_iter().flat_map(|it| &it.row.protocols);
        let mut votes =
            Vec::from_iter(of_leader.map(|(name, _)| (name, 0)).filter(|it| self.is_common(it.0)));
        for member in self.members.values() {
            let mut names = member.row.protocols.iter().map(|(name, _)| name);
            if let Some(at) = names.find_map(|name| votes.iter().position(|it| it.0 == name)) {
                votes[at].1 += 1;
            }
        }
        votes.into_iter().rev().max_by_key(|it| it.1).map(|it| it.0.clone()).unwrap_or_default()
    }

    fn joined(&self, id: &Arc<str>, leader: &Arc<str>) -> GroupReply {
        let members = self.members.iter().map(|(id, Member { row, .. })| {
            let identity = Identity { id: id.clone(), instance: row.instance.clone() };
            (identity, row.metadata(&self.header.protocol).unwrap_or_default())
        });
        GroupReply::Joined(Joined {
            generation: self.generation(),
            protocol_type: self.protocol_type(),
            protocol: self.header.protocol.clone(),
            leader: leader.clone(),
            member: id.clone(),
            members: if id == leader { members.collect() } else { Vec::new() },
            skip_assignment: id == leader && self.state() == Stable,
        })
    }
}

/// The checks that do not depend on the group.
pub(in crate::kafka_groups) fn check_join(step: &Step<'_>, join: &Join) -> Result<(), GroupError> {
    let allowed = step.config.session_timeout_min..=step.config.session_timeout_max;
    if !allowed.contains(&Duration::from_millis(join.session_timeout_ms.into())) {
        return Err(GroupError::InvalidSessionTimeout);
    }
    let is_valid = (1..=NAME_BYTES_MAX).contains(&join.protocol_type.len())
            && join.protocols.len() <= PROTOCOLS_MAX
            && join.protocols.iter().all(|(name, _)| name.len() <= NAME_BYTES_MAX)
            // A longer one could not be sent to a leader that uses an older version.
            && join.member.instance.as_ref().is_none_or(|it| i16::try_from(it.len()).is_ok());
    if is_valid { Ok(()) } else { Err(GroupError::InconsistentProtocol) }
}

/// Has Kafka's form, by which operators find a member's process and some clients recognize their former self.
pub(in crate::kafka_groups) fn new_member_id(step: &mut Step<'_>, name: &str) -> Arc<str> {
    let name = String::from_iter(name.char_indices().take_while(|it| it.0 < NAME_BYTES_MAX).map(|it| it.1));
    format!("{name}-{}", kafka::Uuid::from_u64_pair(step.rng.u64(), step.rng.u64())).into()
}
