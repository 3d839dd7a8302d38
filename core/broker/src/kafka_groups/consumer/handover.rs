//! Takes over the members of a classic group, and hands them back.

use kafka::consumer::{assigned_partitions, owned_partitions};

use super::{Consumer, Member};
use crate::api::kafka::consumer_groups::{ClassicTerms, Profile};
use crate::api::kafka::groups::{Cause, GroupError, GroupState};
use crate::kafka_groups::classic::{Classic, Handover, Row};
use crate::kafka_groups::machine::Step;

impl Consumer {
    /// The members keep their generation and partitions. [`Self::start`] must follow.
    pub(in crate::kafka_groups) fn take_over(step: &Step<'_>, classic: &Classic) -> Result<Self, GroupError> {
        let mut group = Self::default();
        group.header.epoch = classic.generation().cast_unsigned();
        group.header.assignment_epoch = group.header.epoch;
        for name in classic.roster.topics() {
            // Its partitions would pass for free ones.
            if !step.topics.is_known(name) {
                return Err(GroupError::Unavailable);
            }
            if let Some(shape) = step.topics.get(name) {
                group.header.topics.insert(name.clone(), (shape.id, shape.partitions));
            }
        }
        for (id, row) in classic.established_members() {
            let member = group.member_from(row)?;
            group.insert(id.clone(), member);
        }
        group.hold_unreleased()?;
        group.withhold_splits(step);
        group.charge_partitions();
        Ok(group)
    }

    fn member_from(&self, row: &Row) -> Result<Member, GroupError> {
        let assigned =
            self.with_topic_ids(&assigned_partitions(&row.assignment).ok_or(GroupError::NotConsumers)?);
        if !assigned.is_disjoint(&self.held) {
            return Err(GroupError::CustomAssignor);
        }
        let terms =
            ClassicTerms { session_timeout_ms: row.session_timeout_ms, protocols: row.protocols.clone() };
        let profile = Profile {
            user: row.user.clone(),
            instance: row.instance.clone(),
            client: row.client.clone(),
            rebalance_timeout_ms: row.rebalance_timeout_ms,
            topics: row.topics.iter().cloned().collect(),
            classic: Some(terms),
            ..Profile::default()
        };
        let epoch = self.header.epoch;
        Ok(Member {
            profile,
            epoch,
            granted_in: epoch,
            released_in: epoch.saturating_sub(1),
            target: assigned.clone(),
            assigned,
            ..Member::default()
        })
    }

    /// Between the two rounds of a cooperative rebalance, a partition is in no assignment, but its owner may still
    /// read it.
    fn hold_unreleased(&mut self) -> Result<(), GroupError> {
        for id in Vec::from_iter(self.members.keys().cloned()) {
            let terms = self.members[&id].profile.classic.as_ref();
            let owned = terms.and_then(|terms| owned_partitions(terms.subscription()));
            let mut unreleased = self.with_topic_ids(&owned.ok_or(GroupError::NotConsumers)?);
            unreleased.retain(|partition| !self.held.contains(partition));
            self.held.extend(unreleased.iter().copied());
            self.members.get_mut(&id).expect("listed above").revoking = unreleased;
        }
        Ok(())
    }

    /// The classic group may have been about to rebalance for a split.
    fn withhold_splits(&mut self, step: &Step<'_>) {
        for (name, &(id, count)) in &self.header.topics {
            let last_held = self.held.range((id, 0)..=(id, u32::MAX)).next_back();
            let first_new = last_held.map_or(0, |(_, number)| number + 1);
            if first_new < count && step.topics.get(name).is_some_and(|shape| shape.is_elastic) {
                for member in self.members.values_mut() {
                    member.on_split(id, first_new);
                }
            }
        }
    }

    /// Call once the member that caused the takeover is admitted.
    pub(in crate::kafka_groups) fn start(&mut self, step: &mut Step<'_>, id: &str) {
        // Replacing a static member raises no epoch, but the leader's assignment may be incomplete.
        if self.header.epoch == self.header.assignment_epoch {
            self.rebalance(step, Cause::MemberRejoined, self.members[id].subject(id));
        }
        for member in self.members.values_mut() {
            member.start_deadlines(step);
        }
    }

    /// `None` unless all members are classic and in the assignment epoch. A classic group has only one generation, and
    /// would refuse the last commits of a member that lags.
    pub(in crate::kafka_groups) fn hand_over(&self) -> Option<Handover> {
        let generation = self.header.assignment_epoch;
        if !self.members.values().all(|member| member.is_classic() && member.epoch == generation) {
            return None;
        }
        let mut handover = Handover {
            generation,
            is_stable: self.state() == GroupState::Stable && !self.is_full,
            partitions: self.header.topics.iter().map(|(name, (_, count))| (name.clone(), *count)).collect(),
            ..Handover::default()
        };
        for (id, Member { profile, assigned, .. }) in &self.members {
            let terms = profile.classic.as_ref()?;
            if handover.members.is_empty() {
                handover.protocol = self.common_protocol(terms)?;
            }
            let row = Row {
                user: profile.user.clone(),
                instance: profile.instance.clone(),
                client: profile.client.clone(),
                session_timeout_ms: terms.session_timeout_ms,
                rebalance_timeout_ms: profile.rebalance_timeout_ms,
                protocols: terms.protocols.clone(),
                topics: profile.topics.iter().cloned().collect(),
                assignment: self.encode_assignment(terms, assigned),
            };
            handover.members.insert(id.clone(), row);
        }
        Some(handover)
    }
}
