//! Admin requests that define, bind and show storage policies.
//!
//! Policies and topics live in different Raft groups, so this module makes the two checks that span both: a
//! topic binds only to an existing policy, and deleting a policy in use requires `force`.
//!
//! - In a cluster, requests wait for a read barrier, so they see changes acknowledged by other nodes.
//! - The checks precede the proposal, so a bind can race a delete. An unforced deletion therefore only
//!   retires the policy, which keeps applying to such a topic (see `policy_purge`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use metadata::cluster::{Command, Policy, PolicyName, Setting};
use metadata::machine::Version;
use metadata::vnode::{self, Alteration, Settings, Topic};
use types::limits;
use wire::{Payload, Reason, Str};

use super::{Outcome, PENDING, finish, propose_cluster, ready, resolve_topic, settings, topics};
use crate::api::event::RequestId;
use crate::api::policy::{EffectiveSetting, ListedPolicy, SettingSource, TopicPolicy};
use crate::api::reply::Reply;
use crate::context::Context;
use crate::metadata::{Catalog, placement_rules};
use crate::runtime::tags::admin::{AdminProposal, ClusterChange, TopicChange};
use crate::runtime::{ProposalError, VnodeResult};

/// Size of an empty list response.
pub(super) const LIST_BYTES: usize = 64;
/// Upper bound on one encoded policy: a fixed part, plus a name and an attribute that escaping may double in
/// size.
const POLICY_BYTES: usize = 256 + 2 * 2 * limits::POLICY_NAME_BYTES_MAX;
/// Upper bound on what constraints and tiering add to that.
const CONSTRAINT_BYTES: usize = 384 + 2 * types::selector::SELECTOR_BYTES_MAX;

pub(super) fn define(ctx: &mut Context, id: RequestId, name: Bytes, policy: Policy) -> Outcome {
    let parsed = PolicyName::new(&name).map_err(|_| Reason::InvalidPolicy)?;
    // An existing policy may be older than the rule for names.
    let is_name_usable = types::name::is_valid(&name, limits::POLICY_NAME_BYTES_MAX)
        || ctx.meta.cluster().policy(parsed.as_str()).is_some();
    if !is_name_usable || !policy.is_valid() {
        return Err(Reason::InvalidPolicy);
    }
    let (cluster, text) = (ctx.meta.cluster(), parsed.as_str());
    let is_auto = |policy: &Policy| {
        cluster.version() >= Version::V3 && Settings::of_auto_policy(text, policy).is_some()
    };
    // A client of release 0.2 would revert an operator's edit, and vnodes may be copying the values.
    let old = cluster.policy(text);
    if cluster.is_policy_bindable(text)
        && old.is_some_and(|old| *old != policy && (is_auto(old) || is_auto(&policy)))
    {
        return Err(Reason::PolicyInUse);
    }
    let had_limits = old.is_some() || ctx.rt.config.retention.unresolved_age_ms_max.is_some();
    let change = if had_limits && !is_auto(&policy) { ClusterChange::Policy } else { ClusterChange::Plain };
    propose_cluster(ctx, id, &Command::DefinePolicy { name, policy }, change)
}

/// Delays the reply to a changed policy until the vnodes refuse what retention decided under the old one. A vnode
/// without a quorum is left out, so that its outage stays confined to its own topics.
pub(super) fn announce(ctx: &mut Context, id: RequestId) -> Outcome {
    let mut vnodes = ctx.meta.all_vnodes();
    vnodes.retain(|vnode| !ctx.raft.lacks_quorum(*vnode));
    if vnodes.is_empty() {
        return ready(Payload::Empty);
    }
    let has_failed = Arc::new(AtomicBool::new(false));
    for vnode in vnodes {
        let tag = AdminProposal(id, TopicChange::AnnouncePolicy(Arc::clone(&has_failed)));
        ctx.propose_to(vnode, &vnode::Command::PoliciesChanged, tag);
    }
    PENDING
}

pub(super) fn on_announced(
    ctx: &mut Context,
    id: RequestId,
    has_failed: Arc<AtomicBool>,
    result: &VnodeResult,
) {
    has_failed.fetch_or(matches!(result, Err(ProposalError::Lost(_))), Ordering::Relaxed);
    if let Some(has_failed) = Arc::into_inner(has_failed) {
        finish(ctx, id, if has_failed.into_inner() { Err(Reason::Timeout) } else { ready(Payload::Empty) });
    }
}

/// The caller has checked that no topic uses the policy.
pub(super) fn delete(ctx: &mut Context, id: RequestId, name: Bytes) -> Outcome {
    bindable_policy(&ctx.meta, &name)?;
    propose_cluster(ctx, id, &Command::RetirePolicy { name }, ClusterChange::Plain)
}

/// Removes the definition at once, even a retired one, so that it deletes no more records of its topics.
pub(super) fn force_delete(ctx: &mut Context, id: RequestId, name: Bytes) -> Outcome {
    let parsed = PolicyName::new(&name).map_err(|_| Reason::NoSuchPolicy)?;
    ctx.meta.cluster().policy(parsed.as_str()).ok_or(Reason::NoSuchPolicy)?;
    propose_cluster(ctx, id, &Command::DeletePolicy { name }, ClusterChange::Policy)
}

/// Clients of release 0.2 set a topic's limits by binding an `auto.*` policy, and remove them by unbinding.
pub(super) fn bind(ctx: &mut Context, id: RequestId, topic: &Str, policy: Str) -> Outcome {
    let (topic, row) = settings::row_of(&ctx.meta, topic)?;
    let name = policy.as_ref().map(|name| policy_to_bind(&ctx.meta, name)).transpose()?;
    // A repeated unbind must not remove limits, and such a client must not believe that it has.
    if name.is_none() && row.policy.is_none() && row.settings != Settings::default() {
        return Err(Reason::TopicHasOwnLimits);
    }
    let command = match name.and_then(|name| ctx.meta.cluster().auto_policy(name.as_str())) {
        Some(own) => {
            let adopt = row.policy.map(|bound| (bound, Settings::default()));
            vnode::Command::AlterTopic {
                topic,
                alteration: Alteration { adopt, changes: own.to_changes().collect() },
            }
        }
        None => vnode::Command::BindTopicPolicy { topic, policy },
    };
    topics::propose(ctx, id, &command, TopicChange::Configure)
}

/// An `auto.*` policy may be retired at any time after a client has defined it.
pub(super) fn policy_to_bind(meta: &Catalog, name: &[u8]) -> Result<PolicyName, Reason> {
    let auto = PolicyName::new(name).ok().filter(|name| meta.cluster().auto_policy(name.as_str()).is_some());
    auto.map_or_else(|| bindable_policy(meta, name), Ok)
}

pub(super) fn get(ctx: &mut Context, topic: &Str) -> Outcome {
    let topic = resolve_topic(&ctx.meta, topic)?;
    let topic = ctx.meta.stored(topic).ok_or(Reason::NoSuchTopic)?;
    ready(Reply::Policy(Box::new(effective_policy(ctx, topic))))
}

pub(super) fn list(ctx: &Context) -> Outcome {
    let cluster = ctx.meta.cluster();
    let (mut bytes, mut rows) = (LIST_BYTES, Vec::new());
    for (name, policy) in cluster.policies().filter(|(name, _)| cluster.is_policy_bindable(name.as_str())) {
        let warnings = placement_rules::placement_warnings(&ctx.meta, policy);
        bytes += POLICY_BYTES + usize::from(policy.is_extended()) * CONSTRAINT_BYTES;
        bytes += warnings.iter().map(|warning| 2 * warning.len()).sum::<usize>();
        if bytes > ctx.rt.config.frame_bytes_max {
            return Err(Reason::Unsupported);
        }
        rows.push(ListedPolicy { name: name.to_string(), policy: policy.clone(), warnings });
    }
    ready(Reply::Policies(rows))
}

pub(super) fn bindable_policy(meta: &Catalog, name: &[u8]) -> Result<PolicyName, Reason> {
    let name = PolicyName::new(name).ok();
    name.filter(|name| meta.cluster().is_policy_bindable(name.as_str())).ok_or(Reason::NoSuchPolicy)
}

fn effective_policy(ctx: &Context, topic: &Topic) -> TopicPolicy {
    let (config, cluster) = (&ctx.rt.config, ctx.meta.cluster());
    let name = topic.policy.as_ref().map(ToString::to_string);
    let definition = name.as_ref().and_then(|name| cluster.policy(name));
    let policy = definition.unwrap_or(Policy::inherit());
    let mut warnings = placement_rules::placement_warnings(&ctx.meta, &topic.settings.under(policy));
    if definition.is_some() && name.as_ref().is_some_and(|name| !cluster.is_policy_bindable(name)) {
        let text = "the policy was deleted, but applies until you unbind the topic or force the deletion";
        warnings.push(text.to_owned());
    }
    // If the policy does not exist, only the fallback age limit applies, and placement uses the defaults.
    let is_undefined = name.is_some() && definition.is_none();
    let limit = |setting: &Setting<u64>, default, fallback| match is_undefined {
        true => EffectiveSetting { value: fallback, source: SettingSource::Undefined },
        false => effective(setting, default),
    };
    let count = |setting: &Setting<u8>, default| effective(&setting.map(|it| usize::from(*it)), default);
    let switch = |setting: &Setting<bool>, default| {
        let EffectiveSetting { value, source } = effective(setting, Some(default));
        EffectiveSetting { value: value.or(Some(false)), source }
    };
    let (retention, placement) = (&config.retention, &policy.placement);
    let mut resolved = TopicPolicy {
        name,
        is_defined: definition.is_some(),
        age_ms_max: limit(&policy.age_ms_max, retention.age_ms_max, retention.unresolved_age_ms_max),
        bytes_max: limit(&policy.bytes_max, retention.bytes_max, None),
        topic_bytes_max: limit(&policy.topic_bytes_max, retention.topic_bytes_max, None),
        read_age_ms_max: limit(&policy.read_age_ms_max, None, None),
        unread_age_ms_max: limit(&policy.unread_age_ms_max, None, None),
        spread_by: effective(
            &policy.spread_by,
            config.placement.spread_by.as_ref().map(|key| Bytes::from(key.to_string())),
        ),
        auto_split: switch(&policy.auto_split, config.auto_split.enabled),
        replicas: count(&placement.replicas, Some(config.segment_replicas)),
        require: effective(&placement.require.map(ToString::to_string), None),
        prefer: effective(&placement.prefer.map(ToString::to_string), None),
        min_domains: count(&placement.min_domains, config.placement.min_domains.map(|min| min.count)),
        max_skew: count(&placement.max_skew, None),
        strict_domains: switch(&placement.strict_domains, config.placement.is_strict()),
        tier: match is_undefined {
            true => EffectiveSetting { value: Some(false), source: SettingSource::Undefined },
            false => switch(&policy.tiering.enabled, true),
        },
        local_age_ms_max: limit(
            &policy.tiering.local_age_ms_max,
            Some(config.tier.local_age_max.as_millis() as u64),
            None,
        ),
        local_bytes_max: limit(&policy.tiering.local_bytes_max, None, None),
        warnings,
        overridden: Vec::new(),
    };
    if topic.settings.is_recalled() {
        resolved.tier = EffectiveSetting { value: Some(false), source: SettingSource::Topic };
    }
    with_own_settings(resolved, &topic.settings.under(Policy::inherit()))
}

fn with_own_settings(mut all: TopicPolicy, own: &Policy) -> TopicPolicy {
    /// Returns whether the topic has a value that is not in effect.
    fn apply<T: Clone>(setting: &mut EffectiveSetting<T>, own: &Setting<T>) -> bool {
        let is_set = !matches!(own, Setting::Inherit);
        if is_set && setting.source == SettingSource::Default {
            *setting = EffectiveSetting { value: own.or(None), source: SettingSource::Topic };
        }
        is_set && setting.source != SettingSource::Topic
    }
    let has_other_ages = own.age_ms_max != Setting::Inherit && all.unread_age_ms_max.value.is_some();
    let fields = [
        ("retention", apply(&mut all.age_ms_max, &own.age_ms_max) || has_other_ages),
        ("retention size", apply(&mut all.topic_bytes_max, &own.topic_bytes_max)),
        ("size limit per range", apply(&mut all.bytes_max, &own.bytes_max)),
        ("tier", apply(&mut all.tier, &own.tiering.enabled)),
        ("local retention", apply(&mut all.local_age_ms_max, &own.tiering.local_age_ms_max)),
        ("local size limit", apply(&mut all.local_bytes_max, &own.tiering.local_bytes_max)),
        ("replicas", apply(&mut all.replicas, &own.placement.replicas.map(|it| usize::from(*it)))),
    ];
    let (kind, name) =
        (if all.is_defined { "" } else { "undefined " }, all.name.as_deref().unwrap_or_default());
    for (field, _) in fields.into_iter().filter(|(_, is_overridden)| *is_overridden) {
        all.overridden
            .push(format!("the {kind}policy {name:?} overrides the topic's own {field} until you unbind it"));
    }
    all
}

/// The limits that a topic can set itself, each with its source.
pub(super) fn describe_limits(ctx: &Context, topic: &Topic) -> String {
    let all = effective_policy(ctx, topic);
    let part = |label: &str, value: Option<String>, source| {
        let name = all.name.as_deref().unwrap_or_default();
        let source = match source {
            SettingSource::Topic => "topic".to_owned(),
            SettingSource::Default => "default".to_owned(),
            SettingSource::Policy => format!("policy {name:?}"),
            SettingSource::Undefined => format!("undefined policy {name:?}"),
        };
        format!("{label} {} ({source})", value.as_deref().unwrap_or("off"))
    };
    let age = if all.unread_age_ms_max.value.is_some() { &all.unread_age_ms_max } else { &all.age_ms_max };
    let (size, replicas) = (&all.topic_bytes_max, &all.replicas);
    [
        part("retention", age.value.map(|ms| format!("{ms} ms")), age.source),
        part("retention size", size.value.map(|bytes| format!("{bytes} bytes")), size.source),
        part("replicas", replicas.value.map(|count| count.to_string()), replicas.source),
    ]
    .join(", ")
}

fn effective<T: Clone>(setting: &Setting<T>, default: Option<T>) -> EffectiveSetting<T> {
    let source = if let Setting::Inherit = setting { SettingSource::Default } else { SettingSource::Policy };
    EffectiveSetting { value: setting.or(default), source }
}
