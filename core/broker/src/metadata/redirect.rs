//! Decides whether a command reached the wrong vnode during a topic migration, and where it can go instead.
//!
//! A refused command changed nothing, so retrying it is safe. Commands with an unknown outcome are never
//! redirected.

use bytes::Bytes;
use metadata::vnode::{Command, Ownership, Refusal, Vnode};
use types::{TopicId, TopicName, VnodeId};

use super::FIRST_VNODE;
use super::catalog::{Catalog, token_of};

/// Returns the decoded command if `group` refused it because another vnode owns, or will own, its topic.
pub(super) fn misrouted_command(
    meta: &Catalog,
    group: VnodeId,
    command: &Bytes,
    refusal: Refusal,
) -> Option<Command> {
    let command = Command::read(command)?;
    is_misrouted(meta, group, topic_of(&command), refusal).then_some(command)
}

/// A "no such topic" refusal also counts, if the topic is known to have migrated away from `group`.
pub(super) fn is_misrouted(meta: &Catalog, group: VnodeId, topic: Option<TopicId>, refusal: Refusal) -> bool {
    if matches!(refusal, Refusal::NotOwner | Refusal::Migrating) {
        return true;
    }
    let is_unknown = matches!(refusal, Refusal::NoSuchTopic | Refusal::NoSuchRange | Refusal::NoSuchSegment);
    let is_known = |topic: TopicId| meta.state_for(topic).topic(topic).is_some();
    is_unknown && topic.is_some_and(|topic| is_known(topic) && meta.owner_of(topic) != Some(group))
}

/// Whether the topic exists but is currently in no vnode's local state.
pub(super) fn is_in_transit(meta: &Catalog, topic: TopicId) -> bool {
    meta.owner_of(topic).is_none() && meta.state_for(topic).topic(topic).is_some()
}

/// The vnode that accepts `command` according to the local metadata, or `None` during a migration.
pub(super) fn writable_vnode_for_command(meta: &Catalog, command: &Command) -> Option<VnodeId> {
    match name_of(command) {
        Some(name) => Some(meta.vnode_for_name(&name)).filter(|owner| accepts_name(meta, *owner, &name)),
        None => writable_vnode_for_topic(meta, topic_of(command)?),
    }
}

/// The vnode that accepts commands for `topic`. An unknown topic maps to the first vnode, since any vnode
/// will refuse it.
pub(super) fn writable_vnode_for_topic(meta: &Catalog, topic: TopicId) -> Option<VnodeId> {
    let state = meta.state_for(topic);
    let Some(row) = state.topic(topic) else { return Some(FIRST_VNODE) };
    let owner = meta.owner_of(topic)?;
    (accepts_name(meta, owner, &row.name) && state.migration_of(topic).is_none()).then_some(owner)
}

fn accepts_name(meta: &Catalog, vnode: VnodeId, name: &TopicName) -> bool {
    let state: &Vnode = meta.vnode_state(vnode);
    state.ownership() == Ownership::All || meta.covers(vnode, token_of(name))
}

/// The id of the one topic that `command` targets, if it has one.
pub(super) fn topic_of(command: &Command) -> Option<TopicId> {
    match command {
        Command::OpenLedger { range } => Some(range.topic),
        Command::AttachRemote(it) => Some(it.range.topic),
        Command::AdvanceLedger(it) => Some(it.range.topic),
        Command::SealTopic { topic }
        | Command::BeginDeletion { topic }
        | Command::DeleteTopic { topic }
        | Command::Trash { topic, .. }
        | Command::RemoveRanges { topic, .. }
        | Command::TrimRanges { topic, .. }
        | Command::BeginReplay { topic, .. }
        | Command::AlterTopic { topic, .. }
        | Command::PinTopic { topic, .. }
        | Command::UnpinTopic { topic }
        | Command::FinishImport { topic }
        | Command::AddPartitions { topic, .. }
        | Command::BindTopicPolicy { topic, .. } => Some(*topic),
        Command::SplitRange { range }
        | Command::MergeRanges { a: range, .. }
        | Command::SplitByLoad { range }
        | Command::ForceSplit { range }
        | Command::Compact { range, .. }
        | Command::EvictSegments { range, .. }
        | Command::MergeByLoad { a: range, .. } => Some(range.topic),
        Command::RegisterSegment(register) => Some(register.segment.range.topic),
        Command::PrepareSegment(prepare) => Some(prepare.segment.range.topic),
        Command::SummarizeSegment { segment, .. } => Some(segment.range.topic),
        Command::SealSegment(seal) => Some(seal.segment.range.topic),
        Command::SetSegmentReplicas(set) => Some(set.segment.range.topic),
        Command::DeleteSegment { segment } | Command::ExpireSegment { segment, .. } => {
            Some(segment.range.topic)
        }
        Command::ResetGroup(to) => Some(to.topic),
        Command::SkipRecord(skip) => Some(skip.topic),
        Command::StoreGroup(store) => Some(store.topic),
        Command::ExpireGroup(expire) => Some(expire.topic),
        Command::CreateTopic(_)
        | Command::CreateTopicWith { .. }
        | Command::BeginImport { .. }
        | Command::PoliciesChanged
        | Command::BeginRound { .. }
        | Command::OpenCoordinator(_)
        | Command::CommitPositions { .. }
        | Command::CommitWithEpochs { .. }
        | Command::BeginMigration(_)
        | Command::EndMigration(_)
        | Command::ExtractTopic(_)
        | Command::RestoreTopic(_)
        | Command::InsertTopic { .. }
        | Command::SetOwnership(_)
        | Command::Upgrade { .. } => None,
    }
}

/// The name of the topic that `command` creates, if any.
pub(super) fn name_of(command: &Command) -> Option<TopicName> {
    match command {
        Command::CreateTopic(create)
        | Command::CreateTopicWith { create, .. }
        | Command::BeginImport { create, .. } => TopicName::new(&create.name).ok(),
        Command::OpenCoordinator(open) => Some(open.name.clone()),
        Command::RestoreTopic(export) => Some(export.topic().1.name.clone()),
        _ => None,
    }
}
