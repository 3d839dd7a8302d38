//! Admin requests that define, bind and show storage policies.
//!
//! Policies and topics live in different Raft groups, so this module makes the two checks that span both: a
//! topic binds only to an existing policy, and deleting a policy in use requires `force`.
//!
//! - In a cluster, requests wait for a read barrier, so they see changes acknowledged by other nodes.
//! - The checks precede the proposal, so a bind can race a delete. An unforced deletion therefore only
//!   retires the policy, which keeps applying to such a topic (see `policy_purge`).

use bytes::Bytes;
use metadata::cluster::{Command, Policy, PolicyName, Setting};
use metadata::vnode::{self, Topic};
use types::limits;
use wire::{Reason, Str};

use super::{Outcome, propose_cluster, ready, resolve_topic, topics};
use crate::api::event::RequestId;
use crate::api::policy::{EffectiveSetting, ListedPolicy, SettingSource, TopicPolicy};
use crate::api::reply::Reply;
use crate::context::Context;
use crate::runtime::tags::admin::{ClusterChange, TopicChange};

/// Size of an empty list response.
const LIST_BYTES: usize = 64;
/// Upper bound on one encoded policy: a fixed part, plus a name and an attribute that escaping may double in
/// size.
const POLICY_BYTES: usize = 256 + 2 * 2 * limits::POLICY_NAME_BYTES_MAX;
/// Upper bound on what constraints add to that.
const CONSTRAINT_BYTES: usize = 256 + 2 * types::selector::SELECTOR_BYTES_MAX;

pub(super) fn define(ctx: &mut Context, id: RequestId, name: Bytes, policy: Policy) -> Outcome {
    let parsed = PolicyName::new(&name).map_err(|_| Reason::InvalidPolicy)?;
    // An existing policy may be older than the rule for names.
    let is_name_usable = types::name::is_valid(&name, limits::POLICY_NAME_BYTES_MAX)
        || ctx.meta.cluster().policy(parsed.as_str()).is_some();
    if !is_name_usable || !policy.is_valid() {
        return Err(Reason::InvalidPolicy);
    }
    propose_cluster(ctx, id, &Command::DefinePolicy { name, policy }, ClusterChange::Plain)
}

/// The caller has checked that no topic uses the policy.
pub(super) fn delete(ctx: &mut Context, id: RequestId, name: Bytes) -> Outcome {
    bindable_policy(ctx, &name)?;
    propose_cluster(ctx, id, &Command::RetirePolicy { name }, ClusterChange::Plain)
}

/// Removes the definition at once, even a retired one, so that it deletes no more records of its topics.
pub(super) fn force_delete(ctx: &mut Context, id: RequestId, name: Bytes) -> Outcome {
    let parsed = PolicyName::new(&name).map_err(|_| Reason::NoSuchPolicy)?;
    ctx.meta.cluster().policy(parsed.as_str()).ok_or(Reason::NoSuchPolicy)?;
    propose_cluster(ctx, id, &Command::DeletePolicy { name }, ClusterChange::Plain)
}

pub(super) fn bind(ctx: &mut Context, id: RequestId, topic: &Str, policy: Str) -> Outcome {
    let topic = resolve_topic(ctx, topic)?;
    if let Some(name) = &policy {
        bindable_policy(ctx, name)?;
    }
    topics::propose(ctx, id, &vnode::Command::BindTopicPolicy { topic, policy }, TopicChange::BindPolicy)
}

pub(super) fn get(ctx: &mut Context, topic: &Str) -> Outcome {
    let topic = resolve_topic(ctx, topic)?;
    let topic = ctx.meta.state_for(topic).topic(topic).ok_or(Reason::NoSuchTopic)?;
    ready(Reply::Policy(Box::new(effective_policy(ctx, topic))))
}

pub(super) fn list(ctx: &Context) -> Outcome {
    let cluster = ctx.meta.cluster();
    let (mut bytes, mut rows) = (LIST_BYTES, Vec::new());
    for (name, policy) in cluster.policies().filter(|(name, _)| cluster.is_policy_bindable(name.as_str())) {
        let warnings = ctx.meta.placement_warnings(policy);
        bytes += POLICY_BYTES + usize::from(policy.is_extended()) * CONSTRAINT_BYTES;
        bytes += warnings.iter().map(|warning| 2 * warning.len()).sum::<usize>();
        if bytes > ctx.rt.config.frame_bytes_max {
            return Err(Reason::Unsupported);
        }
        rows.push(ListedPolicy { name: name.to_string(), policy: policy.clone(), warnings });
    }
    ready(Reply::Policies(rows))
}

pub(super) fn bindable_policy(ctx: &Context, name: &[u8]) -> Result<PolicyName, Reason> {
    let name = PolicyName::new(name).ok();
    name.filter(|name| ctx.meta.cluster().is_policy_bindable(name.as_str())).ok_or(Reason::NoSuchPolicy)
}

fn effective_policy(ctx: &Context, topic: &Topic) -> TopicPolicy {
    let (config, cluster) = (&ctx.rt.config, ctx.meta.cluster());
    let name = topic.policy.as_ref().map(ToString::to_string);
    let definition = name.as_ref().and_then(|name| cluster.policy(name));
    let policy = definition.unwrap_or(Policy::inherit());
    let mut warnings = ctx.meta.placement_warnings(policy);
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
    TopicPolicy {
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
        warnings,
    }
}

fn effective<T: Clone>(setting: &Setting<T>, default: Option<T>) -> EffectiveSetting<T> {
    let source = if let Setting::Inherit = setting { SettingSource::Default } else { SettingSource::Policy };
    EffectiveSetting { value: setting.or(default), source }
}
