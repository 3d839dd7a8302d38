//! Admin requests that change a topic's own settings, or predict what a change of limits would delete.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use metadata::cluster::{Policy, Setting};
use metadata::vnode::{Alteration, Command, Export, Settings, Topic, Vnode};
use serde_json::{Value, json};
use types::{TopicId, settings};
use wire::request::{PreviewRetention, RetentionChange, SettingChanges};
use wire::{Payload, Reason, Str};

use super::topics::Setup;
use super::{Outcome, policies, ready, resolve_topic, topics};
use crate::api::event::RequestId;
use crate::api::policy;
use crate::context::Context;
use crate::maintenance::preview_loss;
use crate::metadata::Catalog;
use crate::metadata::retention_rules::{Bounds, bounds, policy_bounds};
use crate::runtime::tags::admin::TopicChange;

/// A preview includes the records that would expire before an operator could undo the change.
const PREVIEW_AHEAD_MIN: Duration = Duration::from_secs(60);
/// A restore names its uploads with the round that is this far ahead.
const RESTORE_HORIZON_MS: u128 = 7 * 24 * 3600 * 1000;

/// What a request creates its topic with.
pub(super) fn initial(request: &wire::Request) -> Result<Setup, Reason> {
    use wire::Request as R;
    let own = |changes: &SettingChanges| {
        let mut own = Settings::default();
        own.merge(parse_initial(changes)?);
        Ok::<_, Reason>(own)
    };
    Ok(match *request {
        R::CreateTopic { keyspace_bits: bits, .. } => Setup::Plain { bits },
        R::CreateTopicWith { keyspace_bits: bits, ranges, ref settings, .. } => {
            Setup::Elastic { bits, ranges, settings: own(settings)? }
        }
        R::CreateFixedTopic { partitions, ref settings, dry_run, .. } => {
            Setup::Fixed { partitions, settings: own(settings)?, dry_run, import: None }
        }
        _ => return Err(Reason::UnknownApiKey),
    })
}

pub(super) fn alter(ctx: &mut Context, id: RequestId, topic: &Str, changes: &SettingChanges) -> Outcome {
    propose(ctx, id, topic, changes, TopicChange::Configure)
}

fn propose(
    ctx: &mut Context,
    id: RequestId,
    topic: &Str,
    changes: &SettingChanges,
    tag: TopicChange,
) -> Outcome {
    let (topic, row) = row_of(&ctx.meta, topic)?;
    let alteration = alteration(ctx, topic, &row, changes)?;
    topics::propose(ctx, id, &Command::AlterTopic { topic, alteration }, tag)
}

/// The settings outlast any leader. Repair then rebuilds the replicas, and `tier` detaches the uploads.
pub(super) fn recall(ctx: &mut Context, id: RequestId, topic: &Str) -> Outcome {
    let changes = [(Settings::REMOTE_STORAGE, "false"), (Settings::DELETE_ON_DISABLE, "true")];
    let changes = changes.into_iter().map(|(name, value)| (name.into(), Some(value.into())));
    propose(ctx, id, topic, &SettingChanges(changes.collect()), TopicChange::Recall)
}

pub(super) fn row_of(meta: &Catalog, name: &Str) -> Result<(TopicId, Topic), Reason> {
    let topic = resolve_topic(meta, name)?;
    Ok((topic, meta.stored(topic).ok_or(Reason::NoSuchTopic)?.clone()))
}

/// An `auto.*` policy is replaced in the same entry, or it would override the change and later overwrite it.
fn alteration(
    ctx: &Context,
    topic: TopicId,
    row: &Topic,
    changes: &SettingChanges,
) -> Result<Alteration, Reason> {
    let changes = parse(changes)?;
    if accepted_round(&changes).is_some_and(|round| round > upload_round_max(ctx, topic)) {
        return Err(Reason::InvalidTopicSetting);
    }
    Ok(Alteration { changes, ..Alteration::adopting(ctx.meta.cluster(), row) })
}

fn accepted_round(changes: &BTreeMap<String, Option<String>>) -> Option<u128> {
    changes.get(settings::REMOTE_ACCEPT_LOSS)?.as_ref()?.parse().ok()
}

/// Accepting the loss of a later round than this would give up only objects that are not written yet.
fn upload_round_max(ctx: &Context, topic: TopicId) -> u128 {
    let (vnode, next) = (ctx.meta.state_for(topic), ctx.meta.cluster().tier().next_round());
    // Folded rows hide their uploads' rounds. Restored rows are the oldest, though, and the oldest is unfolded.
    let mut rows = vnode.ranges_of(topic).flat_map(|(range, _)| vnode.segments_of(range));
    let is_ahead = rows.any(|(_, row)| row.remote.as_ref().is_some_and(|it| it.upload.round > next));
    let ahead = RESTORE_HORIZON_MS.div_ceil(ctx.rt.config.tier.backup_interval.as_millis().max(1));
    u128::from(next) + if is_ahead { ahead } else { 0 }
}

/// The settings of a new topic, which has no objects to give up.
pub(super) fn parse_initial(changes: &SettingChanges) -> Result<BTreeMap<String, Option<String>>, Reason> {
    Some(parse(changes)?).filter(|it| accepted_round(it).is_none()).ok_or(Reason::InvalidTopicSetting)
}

fn parse(changes: &SettingChanges) -> Result<BTreeMap<String, Option<String>>, Reason> {
    let mut parsed = BTreeMap::new();
    for (name, value) in &changes.0 {
        let (name, value) = (lossy(name), value.as_ref().map(|it| lossy(it).trim().to_owned()));
        if settings::check(&name, value.as_deref()).is_err() || parsed.insert(name, value).is_some() {
            return Err(Reason::InvalidTopicSetting);
        }
    }
    Ok(parsed)
}

/// In Kafka, a user who may create a topic may choose its settings. Turning retention off, or raising a limit
/// above the default, would let a producer fill the disks, so that is kept for those who manage the topic.
pub(super) fn are_open_to_creators(ctx: &Context, changes: &SettingChanges) -> bool {
    // Invalid ones are refused as such.
    let Ok(changes) = parse(changes) else { return true };
    let (config, mut own) = (&ctx.rt.config, Settings::default());
    own.merge(changes);
    let is_kafka = |name: &str| settings::definition(name).is_some_and(|it| it.is_kafka);
    let is_within = |name: &str, default: Option<u64>| {
        own.get(name).is_none() || own.limit(name).or(None).is_some_and(|it| it <= default.unwrap_or(it))
    };
    own.iter().all(|(name, _)| config.kafka.address.is_some() && is_kafka(name))
        && own.expires_records()
        && !own.is_recalled()
        && is_within(settings::RETENTION_MS, config.retention.age_ms_max)
        && is_within(settings::RETENTION_BYTES, config.retention.bytes_max)
}

fn lossy(bytes: &Bytes) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

pub(super) fn parse_policy(json: &[u8]) -> Result<Policy, Reason> {
    policy::parse(json).ok().filter(Policy::is_valid).ok_or(Reason::InvalidPolicy)
}

/// `export` comes from a member of the vnode if this node lacks the topic's positions.
pub(super) fn preview(ctx: &mut Context, request: PreviewRetention, export: Option<Bytes>) -> Outcome {
    let (topic, mut row) = row_of(&ctx.meta, &request.topic)?;
    let limits = |row: &Topic| bounds(&ctx.rt.config.retention, ctx.meta.cluster(), row);
    let before = limits(&row);
    let lowered = match request.change {
        RetentionChange::Alter(changes) => {
            let alteration = alteration(ctx, topic, &row, &changes)?;
            alteration.apply_to(&mut row).map_err(|_| Reason::InvalidTopicSetting)?;
            limits(&row).below(before)
        }
        RetentionChange::Bind(name) => {
            row.policy = name.map(|name| policies::policy_to_bind(&ctx.meta, &name)).transpose()?;
            limits(&row).below(before)
        }
        RetentionChange::Define(json) => lowered_by(ctx, &row, &parse_policy(&json)?),
    };
    let exported =
        export.map(Export::decode).transpose().map_err(|_| Reason::Unavailable)?.map(Export::into_vnode);
    let state = exported.as_ref().unwrap_or(ctx.meta.state_for(topic));
    let active = request.active.into_iter().map(|(range, end, bytes)| (range, (end, bytes))).collect();
    let loss = preview_loss(
        ctx,
        state,
        topic,
        lowered,
        &active,
        ctx.rt.config.retention.interval.max(PREVIEW_AHEAD_MIN),
    );
    let json = json!({ "records": loss.records, "bytes": loss.bytes, "may_be_more": loss.may_be_more });
    ready(Payload::Policies(json.to_string().into()))
}

/// The limits of a topic that a new definition of its policy lowers.
pub(super) fn lowered_by(ctx: &Context, topic: &Topic, policy: &Policy) -> Bounds {
    let defaults = &ctx.rt.config.retention;
    policy_bounds(defaults, &topic.settings.under(policy)).below(bounds(defaults, ctx.meta.cluster(), topic))
}

/// Whether a new definition could lower the limits of any topic, whatever that topic's own settings.
pub(super) fn may_lower(old: &Policy, new: &Policy) -> bool {
    let limits = |it: &Policy| {
        [&it.age_ms_max, &it.bytes_max, &it.topic_bytes_max, &it.read_age_ms_max, &it.unread_age_ms_max]
            .map(Setting::clone)
    };
    let is_raised =
        |old: &Setting<u64>, new: &Setting<u64>| old.value().is_some() && new.value() > old.value();
    limits(old).iter().zip(&limits(new)).any(|(old, new)| old != new && !is_raised(old, new))
}

/// A label and the JSON of what a trashed topic would lose to `policy`. No request can preview it by name.
pub(super) fn loss_in_trash(
    ctx: &Context,
    state: &Vnode,
    id: TopicId,
    policy: &Policy,
) -> Option<(Bytes, Bytes)> {
    let (row, ahead) = (state.stored(id)?, ctx.rt.config.retention.interval.max(PREVIEW_AHEAD_MIN));
    let mut lowered = lowered_by(ctx, row, policy);
    lowered.budgets.node = None;
    let loss = preview_loss(ctx, state, id, lowered, &BTreeMap::new(), ahead);
    let json = json!({ "records": loss.records, "bytes": loss.bytes, "may_be_more": loss.may_be_more });
    (loss.records > 0 || loss.may_be_more)
        .then(|| (format!("{} (trashed, {id})", row.name).into(), json.to_string().into()))
}

pub(super) fn list_lowered(
    ctx: &Context,
    names: &BTreeSet<Bytes>,
    trash: &BTreeMap<Bytes, Bytes>,
) -> Outcome {
    let trash = trash.iter().map(|(label, loss)| (lossy(label), serde_json::from_slice::<Value>(loss).ok()));
    let (topics, trash) = (Vec::from_iter(names.iter().map(lossy)), BTreeMap::from_iter(trash));
    let json = json!({ "topics": topics, "trash": trash }).to_string();
    if json.len() + policies::LIST_BYTES > ctx.rt.config.frame_bytes_max {
        return Err(Reason::Unsupported);
    }
    ready(Payload::Policies(json.into()))
}
