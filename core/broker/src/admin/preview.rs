//! Admin requests that predict what a change of limits would delete.

use std::time::Duration;

use bytes::Bytes;
use metadata::vnode::{Export, Topic, Vnode};
use serde_json::{Value, json};
use types::TopicId;
use types::collections::{SortedMap, SortedSet};
use types::settings::{ALL, Binding, Defaults, Layers, Scope, is_retention_limit};
use wire::request::{PreviewRetention, RetentionChange};
use wire::{Payload, Reason};

use super::settings::{self, Shared, lossy};
use super::{Outcome, policies, ready};
use crate::api::session::Session;
use crate::auth;
use crate::context::Context;
use crate::maintenance::preview_loss;
use crate::metadata::Catalog;
use crate::metadata::retention_rules::{Bounds, bounds};

/// A preview includes the records that would expire before an operator could undo the change.
const PREVIEW_AHEAD_MIN: Duration = Duration::from_secs(60);
/// After an import, consumers also need time to start and to catch up.
const IMPORT_AHEAD_MIN: Duration = Duration::from_secs(600);

/// `export` comes from a member of the vnode if this node lacks the topic's positions.
pub(super) fn of_topic(ctx: &mut Context, request: PreviewRetention, export: Option<Bytes>) -> Outcome {
    let meta = &ctx.meta;
    let (topic, mut row) = settings::row_of(meta, &request.topic)?;
    let before = bounds(meta, &row);
    let ahead_min =
        if request.change == RetentionChange::FinishImport { IMPORT_AHEAD_MIN } else { PREVIEW_AHEAD_MIN };
    let lowered = match request.change {
        RetentionChange::FinishImport => before,
        RetentionChange::Alter(changes) => {
            settings::change_row(meta, &mut row, &settings::parse(Scope::Topic, &changes)?)?;
            bounds(meta, &row).below(before)
        }
        RetentionChange::Bind(name) => {
            row.policy = name.map(|name| policies::bindable_policy(meta, &name)).transpose()?;
            bounds(meta, &row).below(before)
        }
        RetentionChange::Define(json) => {
            let policy = policies::parse(&json)?;
            Bounds::of(&Layers { policy: Binding::Defined(&policy), ..meta.layers(&row) }.resolve())
                .below(before)
        }
        RetentionChange::Configure(scope, changes) => {
            let changes = settings::parse(scope.kind(), &changes)?;
            lowered_by(meta, &row, &Shared::after(meta, &scope, changes)?)
        }
    };
    let exported =
        export.map(Export::decode).transpose().map_err(|_| Reason::Unavailable)?.map(Export::into_vnode);
    let state = exported.as_ref().unwrap_or(ctx.meta.state_for(topic));
    let active = request.active.into_iter().map(|(range, end, bytes)| (range, (end, bytes))).collect();
    let loss =
        preview_loss(ctx, state, topic, lowered, &active, ctx.rt.config.retention.interval.max(ahead_min));
    let json = json!({ "records": loss.records, "bytes": loss.bytes, "may_be_more": loss.may_be_more });
    ready(Payload::Policies(json.to_string().into()))
}

/// The limits of a topic that `new` lowers.
pub(super) fn lowered_by(meta: &Catalog, topic: &Topic, new: &Shared) -> Bounds {
    let after = match new {
        Shared::Cluster(live) => {
            let defaults = Defaults { live: live.clone(), ..meta.defaults().clone() };
            topic.layers(meta.cluster(), &defaults).resolve()
        }
        Shared::Policy(name, policy) if topic.policy.as_ref() == Some(name) => {
            Layers { policy: Binding::Defined(policy), ..meta.layers(topic) }.resolve()
        }
        Shared::Policy(..) => return Bounds::NONE,
    };
    Bounds::of(&after).below(bounds(meta, topic))
}

/// Whether `new` could lower the limits of any topic, whatever that topic's own settings.
pub(super) fn may_lower(meta: &Catalog, new: &Shared) -> bool {
    let mut names = ALL.iter().map(|definition| definition.name).filter(|name| is_retention_limit(name));
    match new {
        Shared::Cluster(live) => {
            let after = Defaults { live: live.clone(), ..meta.defaults().clone() };
            let limit =
                |defaults: &Defaults, name: &str| defaults.get(name).value.parse().unwrap_or(u64::MAX);
            names.any(|name| limit(&after, name) < limit(meta.defaults(), name))
        }
        Shared::Policy(policy, new) => {
            let Some(old) = meta.cluster().policy(policy.as_str()) else { return true };
            let is_raised = |name: &str| old.number(name).is_some() && new.number(name) > old.number(name);
            names.any(|name| old.get(name) != new.get(name) && !is_raised(name))
        }
    }
}

/// A label and the JSON of what a trashed topic would lose to `lowered`. No request can preview it by name.
pub(super) fn loss_in_trash(
    ctx: &Context,
    state: &Vnode,
    id: TopicId,
    mut lowered: Bounds,
) -> Option<(Bytes, Bytes)> {
    let row = state.stored(id)?;
    let ahead = ctx.rt.config.retention.interval.max(PREVIEW_AHEAD_MIN);
    lowered.budgets.node = None;
    let loss = preview_loss(ctx, state, id, lowered, &SortedMap::new(), ahead);
    let json = json!({ "records": loss.records, "bytes": loss.bytes, "may_be_more": loss.may_be_more });
    (loss.records > 0 || loss.may_be_more)
        .then(|| (format!("{} (trashed, {id})", row.name).into(), json.to_string().into()))
}

/// Refuses a session that may not see one of the topics, because a list without it would hide a loss.
pub(super) fn list_lowered(
    ctx: &Context,
    session: &Session,
    names: &SortedSet<Bytes>,
    trash: &SortedMap<Bytes, Bytes>,
) -> Outcome {
    // A label starts with its topic's name, which has no spaces.
    let mut listed =
        names.iter().chain(trash.keys()).filter_map(|label| label.split(|byte| *byte == b' ').next());
    if !listed.all(|name| auth::can_access_topic(ctx, session, name)) {
        return Err(Reason::PermissionDenied);
    }
    let trash = trash.iter().map(|(label, loss)| (lossy(label), serde_json::from_slice::<Value>(loss).ok()));
    let topics = Vec::from_iter(names.iter().map(lossy));
    let trash = Value::from_iter(trash);
    let json = json!({ "topics": topics, "trash": trash }).to_string();
    if json.len() + policies::LIST_BYTES > ctx.rt.config.frame_bytes_max {
        return Err(Reason::Unsupported);
    }
    ready(Payload::Policies(json.into()))
}
