//! The values in effect for a topic's settings, as Kafka's tools show them.
//!
//! A topic's own value is reported as it was set unless a policy overrides it, also where it is capped or has no
//! effect. Tools that manage topics would otherwise see drift, and set it again for ever.

use metadata::cluster::{Cluster, Policy, Setting};
use metadata::vnode::{Settings, Topic};
use types::settings::{
    ALL, Definition, MIN_INSYNC_REPLICAS, OFF, REPLICAS, RETENTION_BYTES, RETENTION_MS,
    RETENTION_TOPIC_BYTES, SEGMENT_BYTES, SEGMENT_MS,
};

use super::retention_rules::{bounds, policy_bounds};
use crate::api::config::Config;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Effective {
    pub(crate) definition: &'static Definition,
    pub(crate) value: String,
    /// Whether the topic sets it.
    pub(crate) is_own: bool,
}

/// All of Kafka's settings and those of ours that the topic sets, by name. Without a topic, the defaults.
pub(crate) fn effective(config: &Config, cluster: &Cluster, topic: Option<&Topic>) -> Vec<Effective> {
    let (none, defaults) = (Settings::default(), &config.retention);
    let settings = topic.map_or(&none, |topic| &topic.settings);
    let bound = topic.and_then(|topic| Some(cluster.policy(topic.policy.as_ref()?.as_str())));
    let policy = bound.flatten().unwrap_or(Policy::inherit());
    let limits =
        topic.map_or_else(|| policy_bounds(defaults, policy), |topic| bounds(defaults, cluster, topic));
    let replicas =
        settings.under(policy).placement.replicas.or(None).map_or(config.segment_replicas, usize::from);
    let tiering = topic.map_or_else(|| settings.tiering(policy), |topic| cluster.tiering_of(topic));
    let (has_location, is_undefined) = (cluster.tier().location.is_some(), matches!(bound, Some(None)));
    let describe = |definition: &'static Definition| {
        let own = settings.get(definition.name).map(str::to_owned);
        let is_own = own.is_some();
        let limit = |limit: Option<u64>, of_policy: &Setting<u64>| {
            let is_overridden = is_undefined || limit.is_some() || *of_policy == Setting::Off;
            let text = || limit.map_or(OFF.to_owned(), |limit| limit.min(i64::MAX as u64).to_string());
            Some(own.clone().filter(|_| !is_overridden).unwrap_or_else(text))
        };
        let is_overridden = |of_policy: &Setting<u64>| {
            has_location && (!is_own || is_undefined || *of_policy != Setting::Inherit)
        };
        let value = match definition.name {
            RETENTION_MS => limit(limits.age_max, &policy.age_ms_max),
            RETENTION_BYTES => limit(limits.bytes_max, &policy.bytes_max),
            RETENTION_TOPIC_BYTES => limit(limits.budgets.topic, &policy.topic_bytes_max),
            REPLICAS => Some(replicas.to_string()),
            Settings::REMOTE_STORAGE
                if has_location
                    && (!is_own || is_undefined || policy.tiering.enabled != Setting::Inherit) =>
            {
                Some(tiering.is_enabled().to_string())
            }
            Settings::LOCAL_RETENTION_MS if is_overridden(&policy.tiering.local_age_ms_max) => limit(
                tiering.local_age_ms_max.or(Some(config.tier.local_age_max.as_millis() as u64)),
                &Setting::Off,
            ),
            Settings::LOCAL_RETENTION_BYTES if is_overridden(&policy.tiering.local_bytes_max) => {
                limit(tiering.local_bytes_max.or(None), &Setting::Off)
            }
            _ if is_own => own,
            MIN_INSYNC_REPLICAS => Some((replicas.min(cluster.nodes().count()) / 2 + 1).to_string()),
            SEGMENT_BYTES => Some(config.segment_bytes.min(i32::MAX as u64).to_string()),
            SEGMENT_MS => config.segment_age.map(|age| age.as_millis().to_string()),
            _ => None,
        };
        Effective { definition, value: value.unwrap_or_else(|| definition.default.to_owned()), is_own }
    };
    ALL.iter().map(describe).filter(|it| it.definition.is_kafka || it.is_own).collect()
}
