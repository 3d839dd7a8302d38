//! The settings of a topic, of this broker and of a group, as Kafka's clients see them.

use metadata::vnode::Topic;
use types::GroupName;
use types::settings::{
    Binding, ELASTIC_ROUTING, FIXED_ROUTING, KEY_ROUTING, OFF, REPLICAS, RETENTION_RANGE_BYTES,
    RETENTION_TOPIC_BYTES, Scope, Settings, Source,
};

use crate::api::kafka::admin::{Cluster, Reply, Setting};
use crate::api::settings::ReportedSetting;
use crate::context::Context;
use crate::metadata::Catalog;

/// All of Kafka's settings, and those of ours that the topic sets. Without a topic, the defaults.
pub(super) fn of_topic(meta: &Catalog, topic: Option<&Topic>) -> Reply {
    let none = Settings::default();
    let layers = match topic {
        Some(topic) => meta.layers(topic),
        None => meta.defaults().layers(Binding::None, &none),
    };
    let mut settings = Vec::new();
    for mut reported in meta.report(Scope::Topic, layers) {
        let name = reported.definition.name;
        let is_own = layers.own.get(name).is_some();
        // Otherwise `retention.bytes=-1` would hide a maximum that deletes records.
        let is_maximum =
            [RETENTION_RANGE_BYTES, RETENTION_TOPIC_BYTES].contains(&name) && reported.value != OFF;
        // Kafka reports the factor in Metadata. Among the configs, Terraform would see it as drift.
        if name == REPLICAS || !(reported.definition.is_kafka || is_own || is_maximum) {
            continue;
        }
        if is_own {
            reported.source = Source::Topic;
        } else if is_maximum || reported.source == Source::Topic {
            // Tools that manage topics would take it for drift.
            reported.source = Source::Default;
        }
        settings.push(if topic.is_some() { plain(reported) } else { with_inherited(meta, reported) });
    }
    if let Some(topic) = topic {
        let routing = if topic.is_fixed() { FIXED_ROUTING } else { ELASTIC_ROUTING };
        settings.push(Setting { source: Source::Default, ..Setting::fact(KEY_ROUTING, routing) });
    }
    Reply::Settings(settings)
}

pub(super) fn of_broker(ctx: &Context, cluster: &Cluster) -> Reply {
    let config = &ctx.rt.config;
    let mut settings = vec![
        Setting::fact("broker.id", cluster.local),
        Setting::fact("node.id", cluster.local),
        Setting::fact("offsets.retention.minutes", config.settings().kafka_group_retention.as_secs() / 60),
    ];
    let rack = cluster.brokers.get(&cluster.local).and_then(|broker| broker.rack.as_ref());
    settings.extend(rack.map(|rack| Setting::fact("broker.rack", rack)));
    let none = Settings::default();
    for mut reported in ctx.meta.report(Scope::Cluster, ctx.meta.defaults().layers(Binding::None, &none)) {
        // Tools create topics with this factor, so it must fit a small cluster. A live one reads back as written.
        if reported.definition.name == REPLICAS && reported.source != Source::Cluster {
            reported.value = cluster.replication_factor.to_string();
        }
        settings.push(with_inherited(&ctx.meta, reported));
    }
    Reply::Settings(settings)
}

pub(super) fn of_group(meta: &Catalog, group: &GroupName) -> Reply {
    let all = meta.report(Scope::Group, meta.group_layers(group));
    Reply::Settings(all.into_iter().map(|reported| with_inherited(meta, reported)).collect())
}

fn plain(ReportedSetting { definition, value, source }: ReportedSetting) -> Setting {
    // An inherited limit may exceed Kafka's integers.
    let overflows = value.parse().is_ok_and(|number: u64| i64::try_from(number).is_err());
    let value = if overflows { i64::MAX.to_string() } else { value };
    Setting { name: definition.name, value, source, inherited: Vec::new() }
}

fn with_inherited(meta: &Catalog, reported: ReportedSetting) -> Setting {
    let mut setting = plain(reported);
    for candidate in meta.defaults().candidates(setting.name).into_iter().flatten() {
        let value = if candidate.source == setting.source { setting.value.as_str() } else { candidate.value };
        setting.inherited.push(candidate.source.of(value.to_owned()));
    }
    setting
}
