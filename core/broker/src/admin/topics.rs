//! Creates, pins, seals and deletes topics, and adds, splits and merges their ranges.

use metadata::machine::Version;
use metadata::vnode::{
    Attribution, Command, CreateTopic, Footprint, ImportStart, Life, Refusal, ReleaseAssignments,
    Reply as Applied, Settings,
};
use types::keyspace::{KeyHash, Keyspace};
use types::settings::{Binding, Source};
use types::{NodeId, RangeId, RangeSeq, TopicId, TopicName, limits};
use wire::{Payload, Reason, Str};

use super::capacity::Capacity;
use super::{Admin, Outcome, propose, ready, resolve_topic, settings, text};
use crate::api::action::LogEvent;
use crate::api::event::RequestId;
use crate::api::kafka;
use crate::api::session::{Role, Session};
use crate::auth;
use crate::context::Context;
use crate::jobs::Jobs;
use crate::metadata::Catalog;
use crate::metadata::{MetadataError, admission, assignments, redundancy, retriable_if_stale};
use crate::runtime::tags::admin::{AdminProposal, Closure, Deletion, TopicChange};
use crate::runtime::{InternalEvent, ProposalError, VnodeResult};

/// Partitions that a user who is no operator may give a topic.
const USER_PARTITIONS_MAX: u32 = 1024;

/// What a topic is created with.
pub(crate) enum Setup {
    Plain {
        bits: u8,
    },
    Elastic {
        bits: u8,
        ranges: u32,
        settings: Settings,
    },
    Fixed {
        partitions: u32,
        settings: Settings,
        dry_run: bool,
        /// The source and the start offsets of a topic that is imported.
        import: Option<(String, Vec<types::Offset>)>,
        assignments: Vec<Vec<NodeId>>,
    },
}

/// The partitions that a topic should have.
pub(crate) struct Growth {
    pub(crate) total: u32,
    /// The nodes of each added one, or empty.
    pub(crate) assignments: Vec<Vec<NodeId>>,
}

pub(super) fn create(
    ctx: &mut Context,
    capacity: &mut Capacity,
    id: RequestId,
    session: &Session,
    topic: &Str,
    setup: Setup,
) -> Outcome {
    let name = topic.as_deref().unwrap_or_default();
    let name = TopicName::new(name).map_err(|_| Reason::InvalidTopicName)?;
    // A caller that only makes sure that a topic exists must learn that it does.
    if let Setup::Elastic { settings, .. } | Setup::Fixed { settings, .. } = &setup
        && resolve_topic(&ctx.meta, topic).is_err()
    {
        super::settings::check_version(&ctx.meta, &settings.to_changes())?;
        let layers = ctx.meta.defaults().layers(Binding::None, settings);
        if layers.conflict(types::settings::Scope::Topic, &settings.to_changes()).is_some() {
            return Err(Reason::InvalidTopicSetting);
        }
        let config = layers.resolve();
        if let Setup::Fixed { assignments, .. } = &setup {
            assignments::check(&ctx.meta, &config, assignments)?;
        }
        redundancy::check_factor(&ctx.meta, &config)?;
        redundancy::check_in_sync_min(&ctx.meta, &config)?;
    }
    if let Setup::Fixed { partitions, dry_run, .. } = setup {
        match resolve_topic(&ctx.meta, topic).ok().and_then(|topic| ctx.meta.life(topic)) {
            Some(Life::Deleting { .. }) => return Err(Reason::TopicDeleting),
            Some(_) => return Err(Reason::AlreadyExists),
            None => check_partition_count(&ctx.meta, session, partitions)?,
        }
        if dry_run {
            return rehearse(ctx, Footprint { topics: 1, ranges: partitions.into() });
        }
    }
    // The vnode would refuse it too, but only after the user's quota has paid for all these ranges.
    if let Setup::Elastic { ranges, .. } = setup
        && ranges as usize > limits::ACTIVE_RANGES_PER_TOPIC_MAX
        && resolve_topic(&ctx.meta, topic).is_err()
    {
        return Err(Reason::InvalidPartitions);
    }
    // Zero is reserved for cursors of topics that do not exist yet (`Cursor::for_missing_topic`).
    let topic = TopicId(ctx.rt.random().max(1));
    let plain = |bits| {
        // An invalid width does not fail, because existing clients send arbitrary values.
        let bits = Keyspace::requested(bits).map_or(Keyspace::DEFAULT_BITS, Keyspace::bits);
        CreateTopic::new(text(name.as_str()), topic, bits)
    };
    let create = match setup {
        Setup::Plain { bits } => plain(bits),
        Setup::Elastic { bits, ranges, settings } => CreateTopic { ranges, settings, ..plain(bits) },
        Setup::Fixed { partitions, settings, import, assignments, .. } => CreateTopic {
            assignments,
            key_hash: KeyHash::MURMUR2_ID,
            ranges: partitions,
            settings,
            import: import.map(|(source, starts)| ImportStart { source, starts }),
            ..plain(Keyspace::FIXED.bits())
        },
    };
    if create.import.is_none() && ctx.meta.topic_by_name(&name).is_none() {
        capacity.mutations.admit(ctx, session, create.ranges as usize)?;
    }
    capacity.propose(ctx, id, session, Command::CreateTopic(create), TopicChange::Create(name))
}

fn check_partition_count(meta: &Catalog, session: &Session, total: u32) -> Result<(), Reason> {
    let is_allowed = total <= USER_PARTITIONS_MAX || auth::has_role(meta, session, Role::Operator);
    if !is_allowed || !(1..=Keyspace::FIXED.size()).contains(&total.into()) {
        return Err(Reason::InvalidPartitions);
    }
    Ok(())
}

/// Answers a dry run.
pub(super) fn rehearse(ctx: &Context, growth: Footprint) -> Outcome {
    admission::predict(&ctx.rt.config, &ctx.meta, &ctx.summaries, growth)
        .map_err(|refusal| reason(&TopicChange::Configure, ProposalError::Refused(refusal)))?;
    ready(Payload::Empty)
}

pub(super) fn add_partitions(
    ctx: &mut Context,
    capacity: &mut Capacity,
    id: RequestId,
    session: &Session,
    topic: &Str,
    Growth { total, assignments }: Growth,
    dry_run: bool,
) -> Outcome {
    let (topic, row) = settings::row_of(&ctx.meta, topic)?;
    row.check_growth(total.into())
        .map_err(|it| reason(&TopicChange::Configure, ProposalError::Refused(it)))?;
    check_partition_count(&ctx.meta, session, total)?;
    assignments::check(&ctx.meta, &ctx.meta.config(topic), &assignments)?;
    if dry_run {
        let ranges = u64::from(total).saturating_sub(row.partition_count() as u64);
        return rehearse(ctx, Footprint { topics: 0, ranges });
    }
    // The vnode follows a finalized cluster in a moment. Until then, it would mark nothing for the groups.
    if ctx.meta.cluster().version() >= Version::RELEASE_0_6 && !ctx.meta.has_group_commands(topic) {
        return Err(Reason::Unavailable);
    }
    capacity.mutations.admit(ctx, session, (total as usize).saturating_sub(row.partition_count()))?;
    let change = TopicChange::Grow(row.name.clone());
    let by = attribution(ctx, session);
    let command = if ctx.meta.has_group_commands(topic) {
        Command::GrowTopic { topic, total, by, assignments }
    } else {
        Command::AddPartitions { topic, total, by, assignments }
    };
    capacity.propose(ctx, id, session, command, change)
}

pub(crate) fn pin(ctx: &mut Context, id: RequestId, session: &Session, topic: &Str, pinned: bool) -> Outcome {
    let topic = resolve_topic(&ctx.meta, topic)?;
    let command = if pinned || ctx.meta.state_for(topic).version() < Version::RELEASE_0_7 {
        Command::SetPin { topic, pin: pinned.then(|| attribution(ctx, session)) }
    } else {
        Command::AllowSplits { topic }
    };
    propose(ctx, id, &command, TopicChange::Configure)
}

pub(crate) fn make_elastic(ctx: &mut Context, id: RequestId, topic: &Str) -> Outcome {
    let topic = resolve_topic(&ctx.meta, topic)?;
    propose(ctx, id, &Command::MakeElastic { topic }, TopicChange::Configure)
}

/// Hands the topic's manual assignments back. Its factor rises to that of its widest partition, and never falls.
pub(crate) fn auto_assign(ctx: &mut Context, id: RequestId, topic: &Str) -> Outcome {
    let topic = resolve_topic(&ctx.meta, topic)?;
    let state = ctx.meta.state_for(topic);
    if ctx.meta.cluster().version() < Version::RELEASE_0_6 {
        return Err(Reason::UpgradePending);
    }
    // The vnode follows a finalized cluster in a moment.
    if state.version() < Version::RELEASE_0_6 {
        return Err(Reason::Unavailable);
    }
    let widest = state.widest_assignment(topic);
    let factor = ctx.meta.config(topic).replicas;
    // A policy's factor has overridden the partitions' own ones all along.
    let sets_factor = factor.source != Source::Policy && usize::from(widest) > factor.value;
    let command = Command::ReleaseAssignments(ReleaseAssignments { topic, widest, sets_factor });
    propose(ctx, id, &command, TopicChange::Configure)
}

pub(super) fn attribution(ctx: &Context, session: &Session) -> Attribution {
    Attribution { user: session.user.to_string(), at: ctx.rt.wall }
}

pub(crate) fn seal(ctx: &mut Context, id: RequestId, topic: &Str) -> Outcome {
    let topic = resolve_topic(&ctx.meta, topic)?;
    propose(ctx, id, &Command::SealTopic { topic }, TopicChange::Close(topic, Closure::Seal))
}

pub(crate) fn delete(
    ctx: &mut Context,
    capacity: &mut Capacity,
    id: RequestId,
    session: &Session,
    topic: &Str,
    deletion: Deletion,
) -> Outcome {
    if !ctx.meta.defaults().is_on(types::settings::TOPIC_DELETION) {
        return Err(Reason::DeletionDisabled);
    }
    let (topic, row) = settings::row_of(&ctx.meta, topic)?;
    capacity.mutations.admit(ctx, session, row.partition_count())?;
    let command = Command::BeginDeletion { topic, purges: deletion.purges };
    propose(ctx, id, &command, TopicChange::Close(topic, Closure::Delete(deletion)))
}

pub(crate) fn split_range(
    ctx: &mut Context,
    capacity: &mut Capacity,
    id: RequestId,
    session: &Session,
    topic: &Str,
    range: u64,
) -> Outcome {
    let range = RangeId { topic: resolve_topic(&ctx.meta, topic)?, seq: RangeSeq(range) };
    capacity.propose(ctx, id, session, Command::SplitRange { range }, TopicChange::Split(range))
}

pub(crate) fn force_split(
    ctx: &mut Context,
    capacity: &mut Capacity,
    id: RequestId,
    session: &Session,
    topic: &Str,
    range: u64,
) -> Outcome {
    let topic = resolve_topic(&ctx.meta, topic)?;
    let range = RangeId { topic, seq: RangeSeq(range) };
    capacity.propose(ctx, id, session, Command::ForceSplit { range }, TopicChange::Split(range))
}

pub(crate) fn merge_ranges(ctx: &mut Context, id: RequestId, topic: &Str, ranges: [u64; 2]) -> Outcome {
    let topic = resolve_topic(&ctx.meta, topic)?;
    let [a, b] = ranges.map(|seq| RangeId { topic, seq: RangeSeq(seq) });
    propose(ctx, id, &Command::MergeRanges { a, b }, TopicChange::Merge([a, b]))
}

pub(super) fn on_proposal(
    ctx: &mut Context,
    jobs: &mut Jobs<Admin>,
    AdminProposal(id, change): AdminProposal,
    result: VnodeResult,
) {
    if let TopicChange::AnnouncePolicy(has_failed) = change {
        return super::policies::on_announced(ctx, id, has_failed, &result);
    }
    match (&change, &result) {
        (&TopicChange::Close(topic, closure), Ok(applied)) => {
            log_change(ctx, change, applied);
            return ctx.emit(InternalEvent::TopicClosed(id, topic, closure));
        }
        (TopicChange::Assign { obstacles, elected }, Ok(_)) => {
            if !super::kafka::automatic::are_elected(&ctx.meta, elected) {
                return ctx.reply(id, Err(Reason::Unavailable));
            }
            return ctx.reply(id, kafka::admin::Reply::Obstacles(obstacles.clone()));
        }
        (TopicChange::Grow(topic), Ok(_)) => {
            return jobs.spawn(|job| super::growth::announce(job, id, topic.clone()));
        }
        // The range is unknown because its topic is.
        (TopicChange::Split(range) | TopicChange::Merge([range, _]), Err(ProposalError::Refused(_)))
            if ctx.meta.topic_name(range.topic).is_none() =>
        {
            return ctx.reply(id, Err(Reason::Unavailable));
        }
        _ => {}
    }
    let result = result.map_err(|error| retriable_if_stale(reason(&change, error))).map(|applied| {
        let is_recall = matches!(change, TopicChange::Recall);
        log_change(ctx, change, &applied);
        match applied {
            _ if is_recall => Payload::Tier(wire::tier::Response::Done),
            Applied::RangeSplit { left, right } => Payload::Split { left: left.seq.0, right: right.seq.0 },
            Applied::RangesMerged { child } => Payload::Merged(child.seq.0),
            _ => Payload::Empty,
        }
    });
    ctx.reply(id, result);
}

fn log_change(ctx: &mut Context, change: TopicChange, applied: &Applied) {
    match (change, applied) {
        (TopicChange::Create(name), Applied::TopicCreated { root }) => {
            ctx.log(LogEvent::TopicCreated { topic: name.as_str().to_owned(), range: *root });
        }
        (TopicChange::Close(topic, closure), _) => {
            if let Some(topic) = ctx.meta.stored(topic) {
                let topic = topic.name.as_str().to_owned();
                ctx.log(match closure {
                    Closure::Seal => LogEvent::TopicSealed { topic },
                    _ => LogEvent::TopicDeleting { topic },
                });
            }
        }
        (TopicChange::Undelete(id), _) => {
            ctx.log(LogEvent::TopicUndeleted { topic: ctx.meta.topic_display_name(id), id })
        }
        (TopicChange::Purge(name, id), _) => {
            ctx.log(LogEvent::TrashPurged { topic: name.as_str().to_owned(), id, cause: "requested" })
        }
        (TopicChange::Split(range), _) => ctx.log(LogEvent::RangeReplaced { range }),
        (TopicChange::Merge(ranges), _) => {
            ranges.into_iter().for_each(|range| ctx.log(LogEvent::RangeReplaced { range }))
        }
        _ => {}
    }
}

pub(super) fn reason(change: &TopicChange, error: ProposalError<Refusal>) -> Reason {
    match error {
        ProposalError::Refused(Refusal::InvalidSettings) => Reason::InvalidTopicSetting,
        ProposalError::Refused(Refusal::TopicLimit) => Reason::TooManyTopics,
        ProposalError::Refused(Refusal::RangeLimit) => Reason::RangeLimit,
        ProposalError::Refused(Refusal::InvalidPartitions) => Reason::InvalidPartitions,
        ProposalError::Refused(Refusal::InvalidReplicaSet) => Reason::InvalidAssignment,
        ProposalError::Refused(Refusal::StaleReplicaSet) => Reason::Unavailable,
        ProposalError::Refused(Refusal::Reassigning) => Reason::Reassigning,
        ProposalError::Refused(Refusal::Pinned) => Reason::TopicPinned,
        ProposalError::Refused(Refusal::Transactional) => Reason::TopicHasTransactions,
        ProposalError::Refused(Refusal::Importing) => Reason::TopicImporting,
        ProposalError::Refused(Refusal::NotImporting) => Reason::NotImporting,
        ProposalError::Refused(Refusal::Fixed) => Reason::TopicFixed,
        ProposalError::Refused(Refusal::NotFixed) => Reason::TopicNotFixed,
        ProposalError::Refused(Refusal::DeletionChanged | Refusal::LimitsChanged | Refusal::StaleExport) => {
            Reason::Unavailable
        }
        ProposalError::Refused(Refusal::ConsumersMaySkip) => Reason::ConsumersMaySkip,
        ProposalError::Refused(Refusal::SegmentActive) if matches!(change, TopicChange::Undelete(_)) => {
            Reason::TopicDeleting
        }
        error => general_reason(change, error.into()),
    }
}

fn general_reason(change: &TopicChange, error: MetadataError) -> Reason {
    match error {
        MetadataError::AlreadyExists => Reason::AlreadyExists,
        MetadataError::Deleting => Reason::TopicDeleting,
        MetadataError::InvalidTopicName => Reason::InvalidTopicName,
        MetadataError::NoSuchTopic => Reason::NoSuchTopic,
        MetadataError::Unknown => Reason::Timeout,
        MetadataError::Unavailable => Reason::Unavailable,
        MetadataError::UpgradePending => Reason::UpgradePending,
        MetadataError::Migrating => Reason::Migrating,
        _ if !matches!(
            change,
            TopicChange::Split(_) | TopicChange::Merge(_) | TopicChange::Configure | TopicChange::Grow(_)
        ) =>
        {
            Reason::InternalError
        }
        MetadataError::NoSuchRange => Reason::NoSuchRange,
        MetadataError::Sealed => Reason::Sealed,
        MetadataError::CannotSplit => Reason::CannotSplit,
        MetadataError::NotBuddies => Reason::NotBuddies,
        MetadataError::TooManyRanges => Reason::TooManyRanges,
        _ => Reason::InternalError,
    }
}
