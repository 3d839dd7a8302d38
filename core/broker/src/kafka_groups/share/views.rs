//! What a share group reports about itself.

use super::Share;
use crate::api::kafka::groups::{DescribedMember, Description, GroupState};
use crate::api::kafka::share_groups::{ASSIGNOR, Details, MemberDetails, SHARE};

impl Share {
    pub(in crate::kafka_groups) fn state(&self) -> GroupState {
        if self.members.is_empty() { GroupState::Empty } else { GroupState::Stable }
    }

    pub(super) fn details(&self) -> Details {
        let members = self.members.iter().map(|(id, member)| MemberDetails {
            id: id.clone(),
            profile: member.profile.clone(),
            epoch: member.epoch.cast_signed(),
            assigned: member.assigned.clone(),
        });
        Details { state: self.state(), epoch: self.header.epoch.cast_signed(), members: members.collect() }
    }

    /// For the native tools, and for a deletion.
    pub(in crate::kafka_groups) fn describe(&self) -> Description {
        let members = self.members.iter().map(|(id, member)| {
            let partitions =
                member.assigned.iter().map(|(name, topic)| (name.clone(), (0..topic.partitions).collect()));
            DescribedMember {
                id: id.clone(),
                heard_at: member.heard_at,
                client: member.profile.client.clone(),
                partitions: partitions.collect(),
                ..DescribedMember::default()
            }
        });
        Description {
            state: self.state(),
            generation: self.header.epoch.cast_signed(),
            protocol_type: SHARE.into(),
            protocol: ASSIGNOR.into(),
            members: members.collect(),
            is_share: true,
            ..Description::default()
        }
    }
}
