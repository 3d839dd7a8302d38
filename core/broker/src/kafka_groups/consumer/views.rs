//! What a group of the `consumer` protocol reports about itself.

use types::TopicName;

use super::Consumer;
use crate::api::kafka::consumer_groups::{Assignor, Details, MemberDetails, by_topic};
use crate::api::kafka::groups::{Client, DescribedMember, Description, GroupState};

impl Consumer {
    pub(in crate::kafka_groups) fn state(&self) -> GroupState {
        if self.members.is_empty() {
            GroupState::Empty
        } else if self.header.assignment_epoch < self.header.epoch {
            GroupState::Assigning
        } else if self.members.values().all(|member| !member.is_restarting && self.is_at_target(member)) {
            GroupState::Stable
        } else {
            GroupState::Reconciling
        }
    }

    pub(in crate::kafka_groups) fn generation(&self) -> i32 {
        self.header.epoch.cast_signed()
    }

    pub(in crate::kafka_groups) fn clients(&self) -> impl Iterator<Item = &Client> {
        self.members.values().map(|member| &member.profile.client)
    }

    /// The one that most members ask for.
    pub(super) fn assignor(&self) -> Assignor {
        let votes =
            |assignor| self.members.values().filter(|it| it.profile.assignor == Some(assignor)).count();
        if votes(Assignor::Range) > votes(Assignor::Uniform) { Assignor::Range } else { Assignor::Uniform }
    }

    pub(super) fn details(&self) -> Details {
        let members = self.members.iter().map(|(id, member)| MemberDetails {
            id: id.clone(),
            profile: member.profile.clone(),
            epoch: member.visible_epoch(),
            assigned: member.assigned.union(&member.revoking).copied().collect(),
            target: member.target.clone(),
        });
        Details {
            state: self.state(),
            epoch: self.header.epoch.cast_signed(),
            assignment_epoch: self.header.assignment_epoch.cast_signed(),
            assignor: self.assignor(),
            names: self.header.topics.iter().map(|(name, (id, _))| (*id, name.clone())).collect(),
            members: members.collect(),
        }
    }

    /// In the terms of a classic group, which are all that most monitoring tools know.
    pub(in crate::kafka_groups) fn describe(&self) -> Description {
        let Details { state, epoch, assignor, names, members, .. } = self.details();
        let members = members.into_iter().map(|MemberDetails { id, profile, assigned, .. }| {
            let named = || {
                by_topic(&assigned).into_iter().filter_map(|(id, numbers)| Some((names.get(&id)?, numbers)))
            };
            let unsigned = |numbers: Vec<i32>| numbers.into_iter().map(i32::cast_unsigned).collect();
            DescribedMember {
                heard_at: self.members[&id].heard_at,
                id,
                metadata: kafka::consumer::subscription(&Vec::from_iter(
                    profile.subscribed().map(TopicName::as_str),
                )),
                assignment: kafka::consumer::assignment(&Vec::from_iter(
                    named().map(|it| (it.0.as_str(), it.1)),
                )),
                partitions: named().map(|(name, numbers)| (name.clone(), unsigned(numbers))).collect(),
                instance: profile.instance,
                client: profile.client,
            }
        });
        Description {
            state,
            generation: epoch,
            protocol_type: kafka::consumer::PROTOCOL_TYPE.into(),
            protocol: assignor.name().into(),
            members: members.collect(),
            ..Description::default()
        }
    }
}
