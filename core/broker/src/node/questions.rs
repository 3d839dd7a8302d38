//! Lists the questions that a census can ask of this node's vnodes.

use bytes::Bytes;

use crate::admin::census::{Answerer, Question, begin, topics, usage};
use crate::admin::kafka::{automatic, directory, directory_0_5, reassignments, revisions, topic_ids};
use crate::admin::share_offsets::questions::{KindsOf, OffsetsAndKind, ShareGroupsOf};
use crate::admin::{group_offsets, promotion, trash};
use crate::diagnosis::overview;

pub(super) fn decode(kind: u8, body: Bytes) -> Option<Box<dyn Answerer>> {
    match kind {
        topics::Summarize::KIND => begin::<topics::Summarize>(body),
        topics::ListTopics::KIND => begin::<topics::ListTopics>(body),
        topics::BoundPolicies::KIND => begin::<topics::BoundPolicies>(body),
        topics::Lowered::KIND => begin::<topics::Lowered>(body),
        topics::CountGroups::KIND => begin::<topics::CountGroups>(body),
        topics::ListGroups::KIND => begin::<topics::ListGroups>(body),
        topics::ExportTopic::KIND => begin::<topics::ExportTopic>(body),
        usage::HostedBy::KIND => begin::<usage::HostedBy>(body),
        usage::NeedsRunning::KIND => begin::<usage::NeedsRunning>(body),
        directory::Digests::KIND => begin::<directory::Digests>(body),
        revisions::ListRevisions::KIND => begin::<revisions::ListRevisions>(body),
        revisions::Describe::KIND => begin::<revisions::Describe>(body),
        directory_0_5::OldPartitions::KIND => begin::<directory_0_5::OldPartitions>(body),
        automatic::Electable::KIND => begin::<automatic::Electable>(body),
        topic_ids::Names::KIND => begin::<topic_ids::Names>(body),
        reassignments::Unsettled::KIND => begin::<reassignments::Unsettled>(body),
        group_offsets::OffsetsOf::KIND => begin::<group_offsets::OffsetsOf>(body),
        group_offsets::TopicsOf::KIND => begin::<group_offsets::TopicsOf>(body),
        group_offsets::GroupsOf::KIND => begin::<group_offsets::GroupsOf>(body),
        KindsOf::KIND => begin::<KindsOf>(body),
        ShareGroupsOf::KIND => begin::<ShareGroupsOf>(body),
        OffsetsAndKind::KIND => begin::<OffsetsAndKind>(body),
        overview::Query::KIND => begin::<overview::Query>(body),
        overview::group_states::ListKeys::KIND => begin::<overview::group_states::ListKeys>(body),
        promotion::FindPromoted::KIND => begin::<promotion::FindPromoted>(body),
        trash::Query::KIND => begin::<trash::Query>(body),
        _ => None,
    }
}
