//! Creates, seals and deletes topics, and splits and merges their ranges.

use metadata::machine::Version;
use metadata::vnode::{Command, CreateTopic, Refusal, Reply as Applied, Settings};
use types::keyspace::{KeyHash, Keyspace};
use types::{RangeId, RangeSeq, TopicId, TopicName};
use wire::{Payload, Reason, Str};

use super::{Outcome, PENDING, resolve_topic, text};
use crate::api::action::LogEvent;
use crate::api::event::RequestId;
use crate::api::session::{Operation, Role, Session};
use crate::auth;
use crate::budget::Reserve;
use crate::context::Context;
use crate::metadata::{MetadataError, retriable_if_stale};
use crate::runtime::tags::admin::{AdminProposal, Closure, TopicChange};
use crate::runtime::{InternalEvent, ProposalError, VnodeResult};

pub(super) fn create(
    ctx: &mut Context,
    reserve: &mut Reserve<TopicName>,
    id: RequestId,
    session: &Session,
    topic: &Str,
    bits: u8,
    setup: Option<(u32, Settings)>,
) -> Outcome {
    let name = topic.as_deref().unwrap_or_default();
    let is_operator = auth::has_role(&ctx.meta, session, Role::Operator);
    if !is_operator && !auth::is_authorized(ctx, session, Operation::Produce, name) {
        return Err(Reason::PermissionDenied);
    }
    let name = TopicName::new(name).map_err(|_| Reason::InvalidTopicName)?;
    // The last quarter of the limit is rationed, except to operators.
    let (count, max) = (ctx.summaries.cluster_topic_count(&ctx.meta), ctx.rt.config.budget.topics);
    let is_admitted = count < max / 4 * 3
        || resolve_topic(&ctx.meta, topic).is_ok()
        || count < max && (is_operator || reserve.take(&session.user, &name, ctx.rt.now));
    if !is_admitted {
        return Err(Reason::TooManyTopics);
    }
    let create = CreateTopic {
        name: text(name.as_str()),
        // Zero is reserved for cursors of topics that do not exist yet (`Cursor::for_missing_topic`).
        id: TopicId(ctx.rt.random().max(1)),
        // An invalid width does not fail, because existing clients send arbitrary values.
        keyspace_bits: Keyspace::requested(bits).map_or(Keyspace::DEFAULT_BITS, Keyspace::bits),
        key_hash: KeyHash::Xxh32.id(),
    };
    let Some((ranges, settings)) = setup else {
        return propose(ctx, id, &Command::CreateTopic(create), TopicChange::Create(name));
    };
    super::settings::require_version(ctx, &name)?;
    propose(ctx, id, &Command::CreateTopicWith { create, ranges, settings }, TopicChange::Create(name))
}

pub(super) fn seal(ctx: &mut Context, id: RequestId, topic: &Str) -> Outcome {
    let topic = resolve_topic(&ctx.meta, topic)?;
    propose(ctx, id, &Command::SealTopic { topic }, TopicChange::Close(topic, Closure::Seal))
}

pub(super) fn delete(ctx: &mut Context, id: RequestId, topic: &Str, closure: Closure) -> Outcome {
    let topic = resolve_topic(&ctx.meta, topic)?;
    let can_mark = ctx.meta.cluster().version() >= Version::V3;
    let command = if can_mark { Command::BeginDeletion { topic } } else { Command::SealTopic { topic } };
    propose(ctx, id, &command, TopicChange::Close(topic, closure))
}

pub(super) fn split_range(ctx: &mut Context, id: RequestId, topic: &Str, range: u64) -> Outcome {
    let range = RangeId { topic: resolve_topic(&ctx.meta, topic)?, seq: RangeSeq(range) };
    propose(ctx, id, &Command::SplitRange { range }, TopicChange::Split(range))
}

pub(super) fn merge_ranges(ctx: &mut Context, id: RequestId, topic: &Str, ranges: [u64; 2]) -> Outcome {
    let topic = resolve_topic(&ctx.meta, topic)?;
    let [a, b] = ranges.map(|seq| RangeId { topic, seq: RangeSeq(seq) });
    propose(ctx, id, &Command::MergeRanges { a, b }, TopicChange::Merge([a, b]))
}

pub(super) fn propose(ctx: &mut Context, id: RequestId, command: &Command, change: TopicChange) -> Outcome {
    ctx.propose(command, AdminProposal(id, change));
    PENDING
}

pub(crate) fn on_proposal(ctx: &mut Context, AdminProposal(id, change): AdminProposal, result: VnodeResult) {
    if let TopicChange::AnnouncePolicy(has_failed) = change {
        return super::policies::on_announced(ctx, id, has_failed, &result);
    }
    if let Err(ProposalError::Refused(Refusal::InvalidSettings)) = result {
        return super::finish(ctx, id, Err(Reason::InvalidTopicSetting));
    }
    match (&change, &result) {
        (&TopicChange::Close(topic, closure), Ok(applied)) => {
            log_change(ctx, change, applied);
            return ctx.emit(InternalEvent::TopicClosed(id, topic, closure));
        }
        // The vnode has not followed the cluster to version 3 yet.
        (&TopicChange::Close(topic, _), Err(ProposalError::Refused(Refusal::UnknownCommand))) => {
            return ctx.propose(&Command::SealTopic { topic }, AdminProposal(id, change));
        }
        // The range is unknown because its topic is.
        (TopicChange::Split(range) | TopicChange::Merge([range, _]), Err(ProposalError::Refused(_)))
            if ctx.meta.topic_state(range.topic).is_none() =>
        {
            return ctx.reply(id, Err(Reason::Unavailable));
        }
        _ => {}
    }
    let result = result.map_err(|error| retriable_if_stale(reason(&change, error.into()))).map(|applied| {
        log_change(ctx, change, &applied);
        match applied {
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
            if let Some(topic) = ctx.meta.state_for(topic).topic(topic) {
                let topic = topic.name.as_str().to_owned();
                ctx.log(match closure {
                    Closure::Seal => LogEvent::TopicSealed { topic },
                    Closure::Delete | Closure::ForceDelete => LogEvent::TopicDeleting { topic },
                });
            }
        }
        (TopicChange::Split(range), _) => ctx.log(LogEvent::RangeReplaced { range }),
        (TopicChange::Merge(ranges), _) => {
            ranges.into_iter().for_each(|range| ctx.log(LogEvent::RangeReplaced { range }))
        }
        _ => {}
    }
}

fn reason(change: &TopicChange, error: MetadataError) -> Reason {
    match error {
        MetadataError::AlreadyExists => Reason::AlreadyExists,
        MetadataError::Deleting => Reason::TopicDeleting,
        MetadataError::InvalidTopicName => Reason::InvalidTopicName,
        MetadataError::NoSuchTopic => Reason::NoSuchTopic,
        MetadataError::Unknown => Reason::Timeout,
        MetadataError::Unavailable => Reason::Unavailable,
        MetadataError::UpgradePending => Reason::UpgradePending,
        MetadataError::Migrating => Reason::Migrating,
        _ if !matches!(change, TopicChange::Split(_) | TopicChange::Merge(_)) => Reason::InternalError,
        MetadataError::NoSuchRange => Reason::NoSuchRange,
        MetadataError::Sealed => Reason::Sealed,
        MetadataError::CannotSplit => Reason::CannotSplit,
        MetadataError::NotBuddies => Reason::NotBuddies,
        MetadataError::TooManyRanges => Reason::TooManyRanges,
        _ => Reason::InternalError,
    }
}
