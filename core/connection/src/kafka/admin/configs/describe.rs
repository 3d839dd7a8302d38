//! DescribeConfigs and ListConfigResources.

use interface::api::kafka::admin::{Broker, Request, Setting};
use interface::api::session::{Operation, Resource};
use kafka::messages::describe_configs_request::DescribeConfigsResource;
use kafka::messages::describe_configs_response::{
    DescribeConfigsResourceResult as Config, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka::messages::list_config_resources_response::ConfigResource;
use kafka::messages::{
    DescribeConfigsRequest, DescribeConfigsResponse, ListConfigResourcesRequest, ListConfigResourcesResponse,
};
use kafka::{ErrorCode, StrBytes};
use types::collections::SortedSet;
use types::settings::{self, Definition, Kind, Scope, Source, Sourced};

use super::{
    BROKER, BROKER_LOGGER, CLIENT_METRICS, FROM_LOGGER, GROUP, ROOT_LOGGER, TOPIC, Target, defaults_for,
    failure, is_routing, source, source_code,
};
use crate::kafka::Call;
use crate::kafka::admin::{Failure, ask, each, ensure, status};
use crate::kafka::repeats::{merged, widen};

/// Kafka lists these only while they are set, and its reassignment tool relies on that.
const THROTTLES: [&str; 3] =
    [settings::LEADER_THROTTLED_RATE, settings::FOLLOWER_THROTTLED_RATE, settings::LOG_DIR_THROTTLED_RATE];

enum Type {
    Boolean = 1,
    String = 2,
    Int = 3,
    Long = 5,
    Double = 6,
    List = 7,
}

pub(in crate::kafka) async fn describe_configs(
    cx: &Call,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let defaults = &defaults_for(cx, request.resources.len()).await;
    let with_synonyms = request.include_synonyms;
    let with_documentation = request.include_documentation;
    let describe = |resource: DescribeConfigsResource| async move {
        let described = match defaults {
            Ok(defaults) => describe_resource(cx, &resource, defaults).await,
            Err(reason) => Err(Failure::from(*reason)),
        };
        let mut result = DescribeConfigsResult::default();
        (result.error_code, result.error_message) = status(&described);
        let mut configs = described.unwrap_or_default();
        if let Some(keys) = &resource.configuration_keys {
            configs.retain(|config| keys.contains(&config.name));
        }
        for config in &mut configs {
            if !with_synonyms {
                config.synonyms = Vec::new();
            }
            if !with_documentation {
                config.documentation = None;
            }
        }
        result
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name)
            .with_configs(configs)
    };
    DescribeConfigsResponse::default().with_results(each(selections(request.resources), describe).await)
}

/// Each resource once, with the keys to list, or `None` for all.
fn selections(mut resources: Vec<DescribeConfigsResource>) -> Vec<DescribeConfigsResource> {
    for resource in &mut resources {
        if resource.configuration_keys.as_ref().is_some_and(Vec::is_empty) {
            resource.configuration_keys = None;
        }
    }
    merged(
        resources,
        |resource| (resource.resource_type, resource.resource_name.clone()),
        |first, later| widen(&mut first.configuration_keys, later.configuration_keys),
    )
}

async fn describe_resource(
    cx: &Call,
    resource: &DescribeConfigsResource,
    defaults: &[Setting],
) -> Result<Vec<Config>, Failure> {
    let name = resource.resource_name.as_str();
    Ok(match Target::of(cx, Operation::DescribeConfigs, resource.resource_type, name).await? {
        Target::Topic(topic) => {
            let mut listed = ask!(cx, Request::Settings { topic, to_change: false }, Settings)?;
            // Tools copy a topic's whole list to a new topic, so it leaves out the routing that Kafka has too.
            if resource.configuration_keys.is_none() {
                listed.retain(|setting| !is_routing(setting, settings::FIXED_ROUTING));
            }
            listed.iter().map(|setting| topic_config(setting, defaults)).collect()
        }
        Target::Cluster => {
            ask!(cx, Request::BrokerSettings, Settings)?.into_iter().filter_map(cluster_config).collect()
        }
        Target::Broker(id) => {
            let cluster = ask!(cx, Request::Cluster(cx.listener), Cluster)?;
            let mut listed = ask!(cx, Request::BrokerSettings, Settings)?;
            let request_bytes_max = cx.settings.batch_bytes_max.max(cx.settings.frame_bytes_max);
            listed.push(Setting::fact("socket.request.max.bytes", request_bytes_max));
            listed.extend(cluster.brokers.get(&id).map(advertised_listener));
            listed.iter().filter_map(broker_config).collect()
        }
        Target::Logger(_) => {
            let listed = ask!(cx, Request::BrokerSettings, Settings)?;
            let level = listed.iter().filter(|setting| setting.name == settings::LOG_LEVEL);
            let logger = |level: &Setting| {
                config(ROOT_LOGGER, level, &[]).with_config_source(FROM_LOGGER).with_synonyms(Vec::new())
            };
            level.map(logger).collect()
        }
        Target::Group(group) => {
            let listed = ask!(cx, Request::GroupSettings(group), Settings)?;
            listed.iter().map(|setting| config(setting.name, setting, &setting.inherited)).collect()
        }
        Target::ClientMetrics => Vec::new(),
    })
}

/// Only the listener that the client uses: outside clients need not learn internal addresses.
fn advertised_listener(Broker { host, port, .. }: &Broker) -> Setting {
    let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
    Setting::fact("advertised.listeners", format!("CLIENT://{host}:{port}"))
}

fn topic_config(setting: &Setting, defaults: &[Setting]) -> Config {
    let default = defaults.iter().find(|default| default.name == setting.name);
    let inherited = default.map(|default| default.inherited.as_slice()).unwrap_or_default();
    // MirrorMaker copies every setting that is not read-only, and Kafka refuses a topic with an unknown one.
    let is_kafka = settings::definition(setting.name).is_some_and(|definition| definition.is_kafka);
    config(setting.name, setting, inherited).with_read_only(!is_kafka)
}

/// It is read-only unless it can be set on a single broker.
fn broker_config(setting: &Setting) -> Option<Config> {
    let Some(definition) = settings::definition(setting.name) else {
        return Some(config(setting.name, setting, &[]).with_read_only(true));
    };
    if setting.source == Source::Default && THROTTLES.contains(&setting.name) {
        return None;
    }
    let config = config(definition.broker_name?, setting, &setting.inherited);
    Some(config.with_read_only(!definition.has_scope(Scope::Broker)))
}

/// The cluster's live value, even if this broker overrides it.
fn cluster_config(mut setting: Setting) -> Option<Config> {
    let name = settings::definition(setting.name)?.broker_name?;
    setting.inherited.retain(|candidate| candidate.source == Source::Cluster);
    setting.value = setting.inherited.first()?.value.clone();
    setting.source = Source::Cluster;
    // Only here does Kafka return the text as it was written.
    Some(config(name, &setting, &setting.inherited).with_value(Some(kafka::string(&setting.value))))
}

/// Its synonyms are the values of all sources, starting with the one in effect.
fn config(name: &'static str, setting: &Setting, inherited: &[Sourced<String>]) -> Config {
    let definition = settings::definition(setting.name);
    let is_inherited =
        inherited.first().is_some_and(|first| first.source == setting.source && first.value == setting.value);
    let value = definition.and_then(|definition| canonical(definition.kind, &setting.value));
    let value = value.as_deref().unwrap_or(&setting.value);
    let mut synonyms = Vec::new();
    if !is_inherited {
        synonyms.push(synonym(name, value, setting.source));
    }
    if let Some(broker_name) = definition.and_then(|definition| definition.broker_name) {
        synonyms.extend(inherited.iter().map(|other| synonym(broker_name, &other.value, other.source)));
    }
    Config::default()
        .with_name(StrBytes::from_static_str(name))
        .with_value(Some(kafka::string(value)))
        .with_config_source(source(setting))
        .with_config_type(type_of(setting.name) as i8)
        .with_documentation(definition.and_then(Definition::description).map(StrBytes::from_static_str))
        .with_synonyms(synonyms)
}

/// A value as Java prints it after parsing it, if that can differ from `text`.
fn canonical(kind: Kind, text: &str) -> Option<String> {
    Some(match kind {
        Kind::Boolean => text.to_ascii_lowercase(),
        Kind::Int(..) | Kind::Long(_) | Kind::Millis(..) => text.parse::<i64>().ok()?.to_string(),
        Kind::List(_) => {
            let mut seen = SortedSet::new();
            Vec::from_iter(settings::items(text).filter(|item| seen.insert(*item))).join(",")
        }
        Kind::Replicas => Vec::from_iter(settings::items(text)).join(","),
        Kind::Ratio => {
            let ratio: f64 = text.parse().ok()?;
            let printed =
                if ratio > 0.0 && ratio < 0.001 { format!("{ratio:E}") } else { format!("{ratio:?}") };
            if printed.contains('.') { printed } else { printed.replace('E', ".0E") }
        }
        _ => return None,
    })
}

fn synonym(name: &'static str, value: &str, source: Source) -> DescribeConfigsSynonym {
    let synonym = DescribeConfigsSynonym::default().with_name(StrBytes::from_static_str(name));
    synonym.with_value(Some(kafka::string(value))).with_source(source_code(source))
}

fn type_of(name: &str) -> Type {
    match settings::definition(name).map(|definition| &definition.kind) {
        Some(Kind::Boolean) => Type::Boolean,
        Some(Kind::Long(..) | Kind::Limit(..) | Kind::Millis(..)) => Type::Long,
        Some(Kind::Ratio) => Type::Double,
        Some(
            Kind::Choice(_)
            | Kind::Attribute
            | Kind::Selector
            | Kind::OffsetReset
            | Kind::Topic
            | Kind::Header,
        ) => Type::String,
        Some(Kind::List(_) | Kind::Replicas | Kind::Pairs) => Type::List,
        None if name == "advertised.listeners" => Type::List,
        None if name == "broker.rack" || name == settings::KEY_ROUTING => Type::String,
        Some(Kind::Int(..)) | None => Type::Int,
    }
}

pub(in crate::kafka) async fn list_config_resources(
    cx: &Call,
    request: ListConfigResourcesRequest,
) -> ListConfigResourcesResponse {
    let kinds = if cx.version == 0 { vec![CLIENT_METRICS] } else { request.resource_types };
    let listed = list_resources(cx, &kinds).await;
    ListConfigResourcesResponse::default()
        .with_error_code(status(&listed).0)
        .with_config_resources(listed.unwrap_or_default())
}

/// Without `kinds`, lists those of every type.
async fn list_resources(cx: &Call, kinds: &[i8]) -> Result<Vec<ConfigResource>, Failure> {
    cx.authorize(Operation::DescribeConfigs, Resource::Cluster)
        .await
        .map_err(|reason| failure(BROKER, reason))?;
    let are_known =
        kinds.iter().all(|kind| [TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP].contains(kind));
    ensure(are_known, ErrorCode::UnsupportedVersion, "The resource type is unknown.")?;
    let is_wanted = |kind: i8| kinds.is_empty() || kinds.contains(&kind);
    let resource = |kind: i8, name: &str| {
        ConfigResource::default().with_resource_type(kind).with_resource_name(kafka::string(name))
    };
    let mut listed = Vec::new();
    if is_wanted(GROUP) {
        let groups = ask!(cx, Request::ConfiguredGroups, ConfiguredGroups)?;
        listed.extend(groups.iter().map(|group| resource(GROUP, &String::from_utf8_lossy(group.as_bytes()))));
    }
    let cluster = ask!(cx, Request::Cluster(cx.listener), Cluster)?;
    for kind in [BROKER_LOGGER, BROKER] {
        if is_wanted(kind) {
            listed.extend(cluster.brokers.keys().map(|id| resource(kind, &id.to_string())));
        }
    }
    if is_wanted(TOPIC) {
        let topics = ask!(cx, Request::AllTopics, AllTopics)?;
        cx.reserve(topics.len() * super::SETTING_BYTES).await?;
        listed.extend(topics.iter().map(|visible| resource(TOPIC, visible.topic.name.as_str())));
    }
    Ok(listed)
}
