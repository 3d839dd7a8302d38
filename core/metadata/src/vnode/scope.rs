//! Says once what each command acts on. Its routing, the partial states that need it, and whether it may touch a
//! trashed topic all follow from that.

use types::{TopicId, TopicName};

use super::Command;

/// What a command acts on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// A topic that need not exist yet. The command goes to the owner of the name.
    Creates(TopicName, TopicId),
    /// A topic, at a client's request. The command is refused if the topic is trashed.
    Client(TopicId),
    /// A topic, for the broker's own work, which goes on in the trash.
    Upkeep(TopicId),
    /// The positions on one topic, which must not be trashed, or a batch whose commits are routed and checked one
    /// by one. Partial states have no positions.
    Positions(Option<TopicId>),
    /// A topic that leaves the vnode which the proposer names. The command must not follow the topic.
    Migration(TopicId),
    /// A topic that arrives in the vnode which the proposer names, before that owns the name.
    Arrives(TopicName, TopicId),
    /// The vnode which the proposer names.
    Vnode,
}

impl Scope {
    /// The existing topic whose owner receives the command.
    #[must_use]
    pub fn routed_topic(&self) -> Option<TopicId> {
        match *self {
            Self::Client(topic) | Self::Upkeep(topic) => Some(topic),
            Self::Positions(topic) => topic,
            Self::Creates(..) | Self::Migration(_) | Self::Arrives(..) | Self::Vnode => None,
        }
    }
}

impl Command {
    #[must_use]
    pub fn scope(&self) -> Scope {
        match self {
            Self::CreateTopic(create) => match TopicName::new(&create.name) {
                Ok(name) => Scope::Creates(name, create.id),
                // Any vnode refuses it.
                Err(_) => Scope::Vnode,
            },
            Self::OpenCoordinator(open) => Scope::Creates(open.name.clone(), open.id),
            Self::StageProducers { name, part, .. } => Scope::Creates(name.clone(), part.topic),
            Self::RestoreTopic(export) | Self::RestoreStaged { export, .. } => {
                let (id, topic) = export.topic();
                Scope::Creates(topic.name.clone(), id)
            }

            Self::SealTopic { topic }
            | Self::BeginDeletion { topic, .. }
            | Self::BindTopicPolicy { topic, .. }
            | Self::FinishImport { topic }
            | Self::ForceFinishImport { topic, .. }
            | Self::GrowImport { topic, .. }
            | Self::GrowMirror { topic, .. }
            | Self::ReportImport { topic, .. }
            | Self::Configure { topic, .. }
            | Self::Recall { topic }
            | Self::AcceptLoss { topic, .. }
            | Self::SetPin { topic, .. }
            | Self::HoldSplits { topic, .. }
            | Self::AllowSplits { topic }
            | Self::CommitStarts { topic, .. }
            | Self::MakeFixed { topic, .. }
            | Self::MakeElastic { topic }
            | Self::AddPartitions { topic, .. }
            | Self::GrowTopic { topic, .. }
            | Self::DeleteGroup { topic, .. }
            | Self::TrimImport { topic, .. }
            | Self::TrimRanges { topic, .. }
            | Self::BeginReplay { topic, .. } => Scope::Client(*topic),
            Self::SplitRange { range } | Self::ForceSplit { range } | Self::MergeRanges { a: range, .. } => {
                Scope::Client(range.topic)
            }
            Self::JumpImport { range, .. } => Scope::Client(range.topic),
            Self::ReleaseAssignments(release) => Scope::Client(release.topic),
            Self::ResetGroup(to) => Scope::Client(to.topic),
            Self::SetShareStarts(set) => Scope::Client(set.topic),
            Self::SkipRecord(skip) => Scope::Client(skip.topic),
            Self::StoreGroup(store) => Scope::Client(store.topic),

            Self::Trash { topic, .. }
            | Self::ChangeLags { topic, .. }
            | Self::ChangeLosses { topic, .. }
            | Self::Assign { topic, .. }
            | Self::AssignAutomatically { topic, .. }
            | Self::RemoveRanges { topic, .. } => Scope::Upkeep(*topic),
            Self::SplitByLoad { range }
            | Self::MergeByLoad { a: range, .. }
            | Self::Compact { range, .. }
            | Self::EvictSegments { range, .. }
            | Self::OpenLedger { range } => Scope::Upkeep(range.topic),
            Self::SummarizeSegment { segment, .. }
            | Self::Testify { segment, .. }
            | Self::DeleteSegment { segment }
            | Self::ExpireSegment { segment, .. } => Scope::Upkeep(segment.range.topic),
            Self::RecordDoubt(doubt) => Scope::Upkeep(doubt.segment.range.topic),
            Self::RegisterSegment(register) => Scope::Upkeep(register.segment.range.topic),
            Self::PrepareSegment(prepare) => Scope::Upkeep(prepare.segment.range.topic),
            Self::SealSegment(seal) | Self::SealWithLags { seal, .. } => {
                Scope::Upkeep(seal.segment.range.topic)
            }
            Self::SetSegmentReplicas(set) => Scope::Upkeep(set.segment.range.topic),
            Self::AttachRemote(attach) => Scope::Upkeep(attach.range.topic),
            Self::AdvanceProducers(advance) => Scope::Upkeep(advance.range.topic),
            Self::ForgetProducers(forget) => Scope::Upkeep(forget.range.topic),
            Self::AdvanceLedger(advance) => Scope::Upkeep(advance.range.topic),

            Self::CommitPositions { .. } => Scope::Positions(None),
            Self::ExpireGroup(expire) => Scope::Positions(Some(expire.topic)),
            Self::StoreOutcomes(outcomes) => Scope::Positions(Some(outcomes.topic)),
            Self::LockRecords(request) => Scope::Positions(Some(request.topic)),
            Self::EndLocks(request) => Scope::Positions(Some(request.topic)),
            Self::RetryDead(request) => Scope::Positions(Some(request.topic)),
            Self::Redeliver(request) => Scope::Positions(Some(request.topic)),

            Self::BeginMigration(migration)
            | Self::EndMigration(migration)
            | Self::ExtractTopic(migration) => Scope::Migration(migration.topic),
            Self::InsertStaged { topic, name, .. } => Scope::Arrives(name.clone(), *topic),
            Self::InsertTopic { export, .. } => {
                let (id, topic) = export.topic();
                Scope::Arrives(topic.name.clone(), id)
            }

            Self::PoliciesChanged
            | Self::StageTopic { .. }
            | Self::BeginRound { .. }
            | Self::InheritNames(_)
            | Self::SetOwnership(_)
            | Self::Upgrade { .. } => Scope::Vnode,
        }
    }
}
