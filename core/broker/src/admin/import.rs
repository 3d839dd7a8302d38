//! The steps of an import that change metadata: all but those that read, append or delete records.
//!
//! Offsets bypass the group's Kafka coordinator, which would make the importer the group's user. The coordinator is
//! only asked for members. If one joins right afterwards, its first commit still fences the importer.

use metadata::machine::Version;
use metadata::vnode::{Attribution, Command, CommitOrder, CommittedOffset, OffsetChanges, Settings};
use peer::Message;
use peer::message::group::{CommitReply, GroupKey, KafkaGroupReply, OffsetCommit, Refusal};
use types::mirror::{DETAIL_BYTES_MAX, FinishedRuns, Report};
use types::name::is_printable;
use types::settings::{OFF, RETENTION_BYTES, RETENTION_MS, RETENTION_TOPIC_BYTES};
use types::{Codec, Offset, TopicId};
use wire::import::{EXPRESSION_BYTES_MAX, ImportedOffset, SOURCE_BYTES_MAX, Step};
use wire::request::{ConfigScope, SettingChanges};
use wire::response::KafkaGroup;
use wire::{Payload, Reason};

use super::census::Barriers;
use super::promotion::{self, FindPromoted};
use super::share_offsets::import::ImportedStarts;
use super::topics::{self, Setup};
use super::{Admin, Outcome, PENDING, acls, propose, ready, text};
use crate::api::event::RequestId;
use crate::api::kafka::import::{Op, Request};
use crate::api::session::Session;
use crate::context::Context;
use crate::kafka::import::resolve;
use crate::kafka_groups::{COMMIT_METADATA_BYTES_MAX, coordinator_vnode, group_name};
use crate::metadata::Catalog;
use crate::metadata::leader_calls::{Retry, Target};
use crate::runtime::CallResult;
use crate::runtime::tags::admin::{AdminCall, TopicChange};

impl Admin {
    pub(crate) fn import(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        session: &Session,
        request: Request,
    ) -> Outcome {
        let guard = match &request.op {
            Op::Step(
                Step::Create { guard, .. } | Step::AddRules { guard, .. } | Step::RemoveRules { guard, .. },
            ) => guard.clone(),
            _ => None,
        };
        let Some(guard) = guard else { return self.run_import_step(ctx, id, session, request) };
        if guard.source_prefix.len() > SOURCE_BYTES_MAX
            || guard.include.len().max(guard.exclude.len()) > EXPRESSION_BYTES_MAX
        {
            return Err(Reason::MalformedRequest);
        }
        let question = FindPromoted { guard };
        // The importer may have been paused for any time since its own check.
        let session = session.clone();
        self.after_census(id, question, Barriers::All, None, move |admin, deps, answers| {
            if answers.complete()?.is_some() {
                return Err(Reason::NotImporting);
            }
            admin.run_import_step(deps.ctx, id, &session, request)
        })
    }

    fn run_import_step(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        session: &Session,
        request: Request,
    ) -> Outcome {
        let found = resolve(&ctx.meta, &request).map(|(topic, row)| (topic, row.partition_count()));
        let Request { topic: name, source, op } = request;
        match op {
            Op::Step(Step::Create { starts, settings: changes, dry_run, .. })
                if starts.iter().all(Offset::is_bounded) =>
            {
                // This cluster's defaults must not delete what the source keeps.
                let mut settings = Settings::default();
                let limits = [RETENTION_MS, RETENTION_BYTES, RETENTION_TOPIC_BYTES];
                settings.merge(limits.map(|name| (name.to_owned(), Some(OFF.to_owned()))));
                settings.merge(super::settings::parse(types::settings::Scope::Topic, &changes)?);
                let owner = ctx.meta.vnode_for_name(&name);
                let partitions = starts.len() as u32;
                self.refresh_summaries(ctx, |vnode| vnode == owner);
                let setup = Setup::Fixed {
                    partitions,
                    settings,
                    dry_run,
                    import: Some((source, starts)),
                    assignments: Vec::new(),
                };
                topics::create(ctx, &mut self.capacity, id, session, &Some(text(name.as_str())), setup)
            }
            Op::Step(Step::SetOffsets { offsets, .. }) if offsets.is_empty() => {
                found.and(ready(Payload::Empty))
            }
            Op::Step(Step::SetOffsets { group, offsets }) => {
                let (topic, partitions) = found?;
                let group = group_name(&group).map_err(|_| Reason::InvalidGroup)?;
                let epoch = ctx.meta.state_for(topic).reset_epoch(topic);
                let changes = (offset_changes(ctx, offsets, partitions)?, epoch).to_bytes();
                let key = GroupKey { topic, group: group.clone() };
                let user = session.user.clone();
                let commit = Box::new(OffsetCommit { key, user, is_from_member: false, changes });
                let coordinator = Target::Group(coordinator_vnode(&ctx.meta, &group));
                let query = Message::KafkaGroup { group, topic: name };
                let tag = AdminCall::ImportedGroup(id, commit);
                ctx.call_leader(coordinator, query, Retry::Idempotent, tag);
                PENDING
            }
            Op::Step(Step::SetShareStarts { .. }) if !ctx.meta.has_share_groups() => {
                Err(Reason::UpgradePending)
            }
            Op::Step(Step::SetShareStarts { group, starts }) => {
                let imported = ImportedStarts::new(name, found?, &group, starts, session)?;
                self.serve(id, move |job| imported.store(job, FinishedRuns::new()))
            }
            Op::Step(Step::SetShareProgress { .. })
                if ctx.meta.cluster().version() < Version::RELEASE_0_7 =>
            {
                Err(Reason::UpgradePending)
            }
            Op::Step(Step::SetShareProgress { group, starts, finished }) => {
                let imported = ImportedStarts::new(name, found?, &group, starts, session)?;
                self.serve(id, move |job| imported.store(job, finished))
            }
            Op::Step(Step::ConfigureGroup { group, settings }) => {
                found?;
                super::settings::configure(
                    self,
                    ctx,
                    id,
                    session,
                    &ConfigScope::Group(Some(group)),
                    &settings,
                    false,
                )
            }
            Op::Step(Step::Finish) => {
                let (topic, _) = found?;
                self.serve(id, move |job| promotion::promote(job, topic, Command::FinishImport { topic }))
            }
            Op::Step(Step::ForceFinish) => {
                let (topic, _) = found?;
                promotion::check_version(&ctx.meta, topic)?;
                let next = ctx.meta.state_for(topic).continuation(topic, ctx.rt.wall);
                let finish = Command::ForceFinishImport { topic, next };
                self.serve(id, move |job| promotion::promote(job, topic, finish))
            }
            Op::Step(Step::Jump { partition, offsets })
                if !offsets.is_empty() && offsets.end.is_bounded() =>
            {
                let (topic, _) = found?;
                promotion::check_version(&ctx.meta, topic)?;
                let chain = ctx.meta.state_for(topic).chain(topic, partition);
                let range = chain.ok_or(Reason::NoSuchRange)?.leaf();
                self.serve(id, move |job| promotion::jump(job, range, offsets))
            }
            Op::Step(Step::Grow { total }) => {
                let command = growth_command(&ctx.meta, found?.0, total, topics::attribution(ctx, session))?;
                self.capacity.propose(ctx, id, session, command, TopicChange::Grow(name))
            }
            Op::Step(Step::Report { report, settings }) => {
                let command = report_command(ctx, found?.0, report, &settings)?;
                propose(ctx, id, &command, TopicChange::Configure)
            }
            Op::Step(Step::AddRules { rules, .. }) => {
                found?;
                acls::add(ctx, id, rules)
            }
            Op::Step(Step::RemoveRules { rules, .. }) => {
                found?;
                acls::remove(ctx, id, rules)
            }
            _ => Err(Reason::MalformedRequest),
        }
    }
}

fn growth_command(meta: &Catalog, topic: TopicId, total: u32, by: Attribution) -> Result<Command, Reason> {
    if meta.state_for(topic).version() >= Version::RELEASE_0_7 {
        return Ok(Command::GrowMirror { topic, total, by });
    }
    // The vnode follows a finalized cluster in a moment. Until then, it would mark nothing for the groups.
    if meta.cluster().version() >= Version::RELEASE_0_7 {
        return Err(Reason::Unavailable);
    }
    Ok(Command::GrowImport { topic, total, by })
}

fn report_command(
    ctx: &Context,
    topic: TopicId,
    report: Box<Report>,
    settings: &SettingChanges,
) -> Result<Command, Reason> {
    if report.stop.as_ref().is_some_and(|stop| !is_printable(stop.detail.as_bytes(), DETAIL_BYTES_MAX)) {
        return Err(Reason::MalformedRequest);
    }
    let changes = super::settings::parse(types::settings::Scope::Topic, settings)?;
    if !changes.is_empty() {
        let mut row = ctx.meta.resolve(topic).map_err(|_| Reason::NoSuchTopic)?.row().clone();
        super::settings::change_row(&ctx.meta, &mut row, &changes)?;
    }
    Ok(Command::ReportImport { topic, report, changes, now: ctx.rt.wall })
}

fn offset_changes(
    ctx: &Context,
    offsets: Vec<ImportedOffset>,
    partitions: usize,
) -> Result<OffsetChanges, Reason> {
    let sizes = offsets.iter().map(|it| it.metadata.len());
    if offsets.iter().any(|it| it.partition as usize >= partitions) {
        return Err(Reason::NoSuchRange);
    } else if sizes.clone().max() > Some(CommittedOffset::METADATA_BYTES_MAX)
        || sizes.sum::<usize>() > COMMIT_METADATA_BYTES_MAX
    {
        return Err(Reason::Unsupported);
    }
    let committed = |ImportedOffset { partition, offset, metadata }| {
        (
            partition,
            Some(CommittedOffset { metadata: metadata.into(), ..CommittedOffset::new(offset.cast_signed()) }),
        )
    };
    Ok(OffsetChanges {
        // A delayed request must not undo a later one. If this clock is behind, the importer has to retry.
        order: CommitOrder { coordinator_epoch: 0, sequence: ctx.rt.wall.0 },
        offsets: offsets.into_iter().map(committed).collect(),
        replaces: None,
        partitions_seen: 0,
        transaction: None,
    })
}

/// Fails unless the Kafka coordinator has answered that the group has no members on the topic.
pub(super) fn check_idle(result: CallResult) -> Result<(), Reason> {
    let is_idle = match result {
        Ok((_, Message::KafkaGroupReply(KafkaGroupReply::NoSuchGroup))) => true,
        Ok((
            _,
            Message::KafkaGroupReply(
                KafkaGroupReply::Group(group) | KafkaGroupReply::EmptyGroup { group, .. },
            ),
        )) => KafkaGroup::from_bytes(group).is_ok_and(|group| group.members.is_empty()),
        _ => return Err(Reason::Unavailable),
    };
    if is_idle { Ok(()) } else { Err(Reason::GroupActive) }
}

/// Sends the offsets to the topic's vnode, unless the group has Kafka members on that topic.
pub(super) fn on_group(ctx: &mut Context, id: RequestId, commit: Box<OffsetCommit>, result: CallResult) {
    if let Err(reason) = check_idle(result) {
        return ctx.reply(id, Err(reason));
    }
    let target = Target::Topic(commit.key.topic);
    let tag = AdminCall::ImportedOffsets(id);
    ctx.call_leader(target, Message::OffsetCommit(commit), Retry::IfNotExecuted, tag);
}

pub(super) fn outcome_of_offsets(result: CallResult) -> Result<Payload, Reason> {
    let Ok((_, Message::OffsetCommitReply(reply))) = result else { return Err(Reason::Unavailable) };
    match reply {
        CommitReply::Stored { .. } => Ok(Payload::Empty),
        CommitReply::NativeOffsets(_) | CommitReply::Refused(Refusal::GroupActive) => {
            Err(Reason::GroupActive)
        }
        CommitReply::Refused(Refusal::ShareGroup) => Err(Reason::WrongGroupKind),
        CommitReply::Refused(Refusal::TooManyGroups) => Err(Reason::TooManyGroups),
        _ => Err(Reason::Unavailable),
    }
}
