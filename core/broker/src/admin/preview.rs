//! Admin requests that predict what a change of settings would make retention or compaction delete.

use std::time::Duration;

use bytes::Bytes;
use metadata::vnode::{Export, Topic, Vnode};
use serde_json::{Value, json};
use types::TopicId;
use types::collections::{SortedMap, SortedSet};
use types::settings::{ALL, Binding, CLEANUP_POLICY, Defaults, Layers, Scope, Settings, is_retention_limit};
use wire::request::{PreviewRetention, RetentionChange};
use wire::{Payload, Reason};

use super::settings::{self, Shared, lossy};
use super::{Outcome, policies, ready};
use crate::api::session::Session;
use crate::auth;
use crate::context::Context;
use crate::maintenance::{Hastened, preview_compaction, preview_loss};
use crate::metadata::Catalog;
use crate::metadata::retention_rules::{Bounds, bounds};

/// A preview includes the records that would expire before an operator could undo the change.
const PREVIEW_AHEAD_MIN: Duration = Duration::from_secs(60);
/// After an import, consumers also need time to start and to catch up.
const IMPORT_AHEAD_MIN: Duration = Duration::from_secs(600);

/// What a change lets go of one topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Tightened {
    /// Only the limits that it lowers.
    pub(super) bounds: Bounds,
    compaction: Hastened,
}

impl Tightened {
    fn between(before: &Layers<'_>, after: &Layers<'_>) -> Self {
        Self {
            bounds: Bounds::of(&after.resolve()).below(Bounds::of(&before.resolve())),
            compaction: Hastened::between(before, after),
        }
    }

    fn of_bounds(bounds: Bounds) -> Self {
        Self { bounds, compaction: Hastened::default() }
    }

    pub(super) fn is_harmless(self) -> bool {
        self == Self::of_bounds(Bounds::NONE)
    }
}

/// `export` comes from a member of the vnode if this node lacks the topic's positions.
pub(super) fn of_topic(ctx: &mut Context, request: PreviewRetention, export: Option<Bytes>) -> Outcome {
    let meta = &ctx.meta;
    let (topic, row) = settings::row_of(meta, &request.topic)?;
    let before = meta.layers(&row);
    let mut changed = row.clone();
    let ahead_min =
        if request.change == RetentionChange::FinishImport { IMPORT_AHEAD_MIN } else { PREVIEW_AHEAD_MIN };
    let tightened = match request.change {
        RetentionChange::FinishImport => Tightened::of_bounds(bounds(meta, &row)),
        RetentionChange::Alter(changes) => {
            settings::change_row(meta, &mut changed, &settings::parse(Scope::Topic, &changes)?)?;
            Tightened::between(&before, &meta.layers(&changed))
        }
        RetentionChange::Bind(name) => {
            changed.policy = name.map(|name| policies::bindable_policy(meta, &name)).transpose()?;
            Tightened::between(&before, &meta.layers(&changed))
        }
        RetentionChange::Define(json) => {
            let policy = policies::parse(&json)?;
            Tightened::between(&before, &Layers { policy: Binding::Defined(&policy), ..before })
        }
        RetentionChange::Undefine => {
            Tightened::between(&before, &Layers { policy: Binding::Undefined, ..before })
        }
        RetentionChange::Configure(scope, changes) => {
            let changes = settings::parse(scope.kind(), &changes)?;
            tightened_by(meta, &row, &Shared::after(meta, &scope, changes)?)
        }
    };
    let exported =
        export.map(Export::decode).transpose().map_err(|_| Reason::Unavailable)?.map(Export::into_vnode);
    let state = exported.as_ref().unwrap_or(ctx.meta.state_for(topic));
    let active = request.active.into_iter().map(|(range, end, bytes)| (range, (end, bytes))).collect();
    let ahead = ctx.rt.config.retention.interval.max(ahead_min);
    let loss = preview_loss(ctx, state, topic, tightened.bounds, &active, ahead);
    let compacted = preview_compaction(ctx, state, topic, tightened.compaction, &active, ahead);
    let json = json!({
        "records": loss.records,
        "bytes": loss.bytes,
        "may_be_more": loss.may_be_more,
        "compaction": {
            "records": compacted.superseded.records,
            "may_be_more": compacted.superseded.may_be_more,
            "tombstones": compacted.expires_tombstones,
        },
    });
    ready(Payload::Policies(json.to_string().into()))
}

/// What `new` lets go of a topic.
pub(super) fn tightened_by(meta: &Catalog, topic: &Topic, new: &Shared) -> Tightened {
    let before = meta.layers(topic);
    match new {
        Shared::Cluster(live) => {
            let defaults = Defaults { live: live.clone(), ..meta.defaults().clone() };
            Tightened::between(&before, &topic.layers(meta.cluster(), &defaults))
        }
        Shared::Policy(name, policy) if topic.policy.as_ref() == Some(name) => {
            Tightened::between(&before, &Layers { policy: Binding::Defined(policy), ..before })
        }
        Shared::Policy(..) => Tightened::of_bounds(Bounds::NONE),
    }
}

/// Whether `new` could let records of any topic go, whatever that topic's own settings.
pub(super) fn may_lower(meta: &Catalog, new: &Shared) -> bool {
    let mut names = ALL.iter().map(|definition| definition.name).filter(|name| is_retention_limit(name));
    match new {
        Shared::Cluster(live) => {
            let after = Defaults { live: live.clone(), ..meta.defaults().clone() };
            let limit =
                |defaults: &Defaults, name: &str| defaults.get(name).value.parse().unwrap_or(u64::MAX);
            let compacted = Settings::default().with(CLEANUP_POLICY, "compact");
            let hastened = Hastened::between(
                &meta.defaults().layers(Binding::None, &compacted),
                &after.layers(Binding::None, &compacted),
            );
            hastened != Hastened::default()
                || names.any(|name| limit(&after, name) < limit(meta.defaults(), name))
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
