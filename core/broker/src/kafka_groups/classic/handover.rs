//! Takes over the classic members of a `consumer` group, and hands members to one.

use std::sync::Arc;

use types::TopicName;
use types::collections::SortedMap;

use super::member::{Member, Row};
use super::{Classic, Header};
use crate::api::kafka::groups::{Cause, GroupError, GroupState};
use crate::kafka_groups::machine::Step;

/// What remains of a `consumer` group.
#[derive(Debug, Default)]
pub(in crate::kafka_groups) struct Handover {
    pub(crate) generation: u32,
    /// An assignor that all members have.
    pub(crate) protocol: Arc<str>,
    /// Whether the members' assignments cover all `partitions`.
    pub(crate) is_stable: bool,
    /// The partition count of each subscribed topic.
    pub(crate) partitions: SortedMap<TopicName, u32>,
    pub(crate) members: SortedMap<Arc<str>, Row>,
}

impl Classic {
    /// The group has no leader until its next rebalance.
    pub(in crate::kafka_groups) fn take_over(step: &mut Step<'_>, handover: Handover) -> Self {
        let Handover { generation, protocol, is_stable, partitions, members } = handover;
        let header = Header {
            state: if members.is_empty() { GroupState::Empty } else { GroupState::Stable },
            generation,
            protocol_type: kafka::consumer::PROTOCOL_TYPE.into(),
            protocol,
            leader: Arc::default(),
            partitions,
        };
        let mut group = Self { header, ..Self::default() };
        for (id, row) in members {
            let mut member = Member { is_new: false, ..Member::new(row) };
            member.renew(step);
            group.insert(id, member);
        }
        if !is_stable && !group.members.is_empty() {
            let subject = "the last member of the consumer protocol".to_owned();
            group.rebalance(step, Cause::MemberLeft, subject, None);
        }
        group
    }

    /// A topic with new partitions, if the group has no leader that would notice them.
    pub(super) fn unnoticed_growth(&self, step: &Step<'_>) -> Option<&TopicName> {
        if !self.header.leader.is_empty() {
            return None;
        }
        self.roster.topics().find(|topic| {
            let known = self.header.partitions.get(*topic).copied().unwrap_or(0);
            step.topics.get(topic).is_some_and(|shape| shape.partitions > known)
        })
    }

    /// Whether members need more from their leader than partitions. What librdkafka's sticky assignor adds is only a
    /// copy of their earlier assignments.
    pub(in crate::kafka_groups) fn has_custom_assignor(&self) -> bool {
        &*self.header.protocol != "cooperative-sticky"
            && self.established_members().any(|(_, row)| kafka::consumer::has_user_data(&row.assignment))
    }

    /// Leaves out those that are in no generation yet. They have no partitions, and may not know their ids.
    pub(in crate::kafka_groups) fn established_members(&self) -> impl Iterator<Item = (&Arc<str>, &Row)> {
        self.members.iter().filter(|(_, member)| !member.is_new).map(|(id, member)| (id, &member.row))
    }

    /// Makes the members whose requests wait here join the group's successor.
    pub(in crate::kafka_groups) fn dismiss_parked(&mut self, step: &mut Step<'_>) {
        for member in self.members.values_mut() {
            let error =
                if member.is_new { GroupError::UnknownMember } else { GroupError::RebalanceInProgress };
            member.fail(step, error);
        }
    }
}
