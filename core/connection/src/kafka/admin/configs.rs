//! DescribeConfigs, AlterConfigs and IncrementalAlterConfigs. Only topics have settings that clients can change.

use interface::api::kafka::admin::{Broker, Request, Setting};
use kafka::messages::describe_configs_request::DescribeConfigsResource;
use kafka::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka::messages::{
    AlterConfigsRequest, AlterConfigsResponse, DescribeConfigsRequest, DescribeConfigsResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, alter_configs_response,
    incremental_alter_configs_response,
};
use kafka::{ErrorCode, StrBytes};
use types::settings::{self, Kind, Scope};
use types::{Instant, TopicName};
use wire::Reason;
use wire::request::{ConfigScope, SettingChanges};

use super::{
    Call, Failure, RETRY_MS_MAX, ask, bytes, change, deadline, distinct, each, ensure, ensure_unique, status,
};

/// The approximate memory of one setting in a response.
const SETTING_BYTES: usize = 400;

// Resource types.
const TOPIC: i8 = 2;
pub(super) const BROKER: i8 = 4;
const BROKER_LOGGER: i8 = 8;
const CLIENT_METRICS: i8 = 16;
const GROUP: i8 = 32;

// Sources of a value.
pub(super) const FROM_TOPIC: i8 = 1;
const FROM_CLUSTER: i8 = 3;
const FROM_BROKER: i8 = 4;
const FROM_DEFAULT: i8 = 5;

// Operations of an incremental change.
pub(super) const SET: i8 = 0;
pub(super) const DELETE: i8 = 1;
pub(super) const APPEND: i8 = 2;
pub(super) const SUBTRACT: i8 = 3;

enum Type {
    Boolean = 1,
    String = 2,
    Int = 3,
    Long = 5,
    Double = 6,
    List = 7,
}

pub(super) fn source(setting: &Setting) -> i8 {
    match setting {
        Setting { is_own: true, .. } => FROM_TOPIC,
        Setting { is_live: true, .. } => FROM_CLUSTER,
        _ => FROM_DEFAULT,
    }
}

/// Reserves the memory to list all settings of `topics`, and returns the defaults.
pub(super) async fn defaults_for(cx: &Call, topics: usize) -> Result<Vec<Setting>, Reason> {
    cx.reserve(topics * settings::of_scope(Scope::Topic).count() * SETTING_BYTES).await?;
    ask!(cx, Request::DefaultSettings, Settings)
}

pub(in crate::kafka) async fn describe_configs(
    cx: &Call,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let defaults = &defaults_for(cx, request.resources.len()).await;
    let with_synonyms = request.include_synonyms;
    let describe = |(resource, _): (DescribeConfigsResource, bool)| async move {
        let described = match defaults {
            Ok(defaults) => describe_resource(cx, &resource, defaults).await,
            Err(reason) => Err(Failure::from(*reason)),
        };
        let mut result = DescribeConfigsResult::default();
        (result.error_code, result.error_message) = status(&described);
        let mut configs = described.unwrap_or_default();
        let keys = resource.configuration_keys.unwrap_or_default();
        configs.retain(|config| keys.is_empty() || keys.contains(&config.name));
        configs.iter_mut().filter(|_| !with_synonyms).for_each(|config| config.synonyms = Vec::new());
        result
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name)
            .with_configs(configs)
    };
    let resources = distinct(request.resources, |it| (it.resource_type, it.resource_name.clone()));
    DescribeConfigsResponse::default().with_results(each(resources, describe).await)
}

async fn describe_resource(
    cx: &Call,
    resource: &DescribeConfigsResource,
    defaults: &[Setting],
) -> Result<Vec<DescribeConfigsResourceResult>, Failure> {
    let name = resource.resource_name.as_str();
    match resource.resource_type {
        TOPIC => {
            let topic = TopicName::new(name.as_bytes()).map_err(|_| Reason::InvalidTopicName)?;
            let mut listed = ask!(cx, Request::Settings { topic, to_change: false }, Settings)?;
            // Tools copy a topic's whole list to a new topic, so it leaves out the routing that Kafka has too.
            if resource.configuration_keys.as_ref().is_none_or(Vec::is_empty) {
                listed.retain(|setting| !is_routing(setting, settings::FIXED_ROUTING));
            }
            Ok(listed.iter().map(|setting| topic_config(setting, defaults)).collect())
        }
        BROKER if !name.is_empty() => {
            let cluster = ask!(cx, Request::Cluster(cx.listener), Cluster)?;
            let local = cluster.local.to_string();
            ensure(
                name == local,
                ErrorCode::InvalidRequest,
                &format!("This is broker {local}, not {name}."),
            )?;
            let mut own = ask!(cx, Request::BrokerSettings, Settings)?;
            own.extend(cluster.brokers.get(&cluster.local).map(advertised_listener));
            let own = own.iter().map(|it| config(it.name, it, FROM_BROKER));
            let defaults = defaults.iter().filter_map(|it| Some(config(broker_name(it)?, it, source(it))));
            Ok(own.chain(defaults).map(|config| config.with_read_only(true)).collect())
        }
        BROKER => {
            let live = defaults.iter().filter(|default| default.is_live);
            Ok(live
                .filter_map(|default| {
                    Some(config(broker_name(default)?, default, FROM_CLUSTER).with_read_only(true))
                })
                .collect())
        }
        // These list what clients have set, and they can set nothing.
        BROKER_LOGGER | CLIENT_METRICS | GROUP => Ok(Vec::new()),
        _ => Err(Failure::new(ErrorCode::InvalidRequest, "The resource type is unknown.")),
    }
}

fn is_routing(setting: &Setting, routing: &str) -> bool {
    setting.name == settings::KEY_ROUTING && setting.value == routing
}

/// Only the listener that the client uses: outside clients need not learn internal addresses.
fn advertised_listener(Broker { host, port, .. }: &Broker) -> Setting {
    let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
    Setting {
        name: "advertised.listeners",
        value: format!("CLIENT://{host}:{port}"),
        is_own: false,
        is_live: false,
    }
}

fn topic_config(setting: &Setting, defaults: &[Setting]) -> DescribeConfigsResourceResult {
    let mut config = config(setting.name, setting, source(setting));
    let default = defaults.iter().find(|default| default.name == setting.name);
    // A value from a bound policy also takes precedence over the broker's.
    config.synonyms.retain(|_| default != Some(setting));
    config.synonyms.extend(default.and_then(|it| Some(synonym(broker_name(it)?, it, source(it)))));
    // MirrorMaker copies every setting that is not read-only, and Kafka refuses a topic with an unknown one.
    config.with_read_only(settings::definition(setting.name).is_none_or(|it| !it.is_kafka))
}

fn broker_name(setting: &Setting) -> Option<&'static str> {
    settings::definition(setting.name)?.broker_name
}

fn config(name: &'static str, setting: &Setting, source: i8) -> DescribeConfigsResourceResult {
    let itself = synonym(name, setting, source);
    DescribeConfigsResourceResult::default()
        .with_name(itself.name.clone())
        .with_value(itself.value.clone())
        .with_config_source(source)
        .with_config_type(type_of(setting.name) as i8)
        .with_documentation(None)
        .with_synonyms(vec![itself])
}

fn synonym(name: &'static str, setting: &Setting, source: i8) -> DescribeConfigsSynonym {
    let synonym = DescribeConfigsSynonym::default().with_name(StrBytes::from_static_str(name));
    synonym.with_value(Some(kafka::string(&setting.value))).with_source(source)
}

fn type_of(name: &str) -> Type {
    match settings::definition(name).map(|definition| &definition.kind) {
        Some(Kind::Boolean) => Type::Boolean,
        Some(Kind::Long(..) | Kind::Limit(..) | Kind::Millis(..)) => Type::Long,
        Some(Kind::Ratio) => Type::Double,
        Some(Kind::Choice(_) | Kind::Attribute | Kind::Selector) => Type::String,
        Some(Kind::List(_) | Kind::Replicas | Kind::Pairs) => Type::List,
        None if name.ends_with(".enable") => Type::Boolean,
        None if name == "advertised.listeners" => Type::List,
        None if name == "broker.rack" || name == settings::KEY_ROUTING => Type::String,
        Some(Kind::Int(..)) | None => Type::Int,
    }
}

/// Validated changes of a topic's settings, in request order. `None` removes a setting.
#[derive(Debug, Default)]
pub(super) struct Changes(Vec<(String, Option<String>)>);

impl Changes {
    pub(super) fn set(&mut self, name: &str, value: Option<&str>) -> Result<(), Failure> {
        let message =
            "replication.factor is not a topic config. Change it with `malachi topic alter --replicas`.";
        ensure(name != settings::REPLICAS, ErrorCode::InvalidConfig, message)?;
        let value = value.map(str::trim);
        settings::check(Scope::Topic, name, value)
            .map_err(|it| Failure::new(ErrorCode::InvalidConfig, &it.to_string()))?;
        self.0.retain(|(other, _)| other != name);
        self.0.push((name.to_owned(), value.map(str::to_owned)));
        Ok(())
    }

    pub(super) fn value_of(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(other, _)| other == name)?.1.as_deref()
    }

    fn contains(&self, name: &str) -> bool {
        self.0.iter().any(|(other, _)| other == name)
    }

    pub(super) fn to_wire(&self) -> SettingChanges {
        SettingChanges(
            self.0.iter().map(|(name, value)| (bytes(name), value.as_deref().map(bytes))).collect(),
        )
    }
}

/// What either request asks of one resource.
struct Alteration {
    resource: (i8, StrBytes),
    /// Each setting's name, operation and value.
    edits: Vec<(StrBytes, i8, Option<StrBytes>)>,
    /// Whether the Kafka settings that are not named return to their defaults.
    resets_others: bool,
}

pub(in crate::kafka) async fn alter_configs(cx: &Call, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let all = Vec::from_iter(request.resources.into_iter().map(|it| Alteration {
        resource: (it.resource_type, it.resource_name),
        edits: it.configs.into_iter().map(|config| (config.name, SET, config.value)).collect(),
        resets_others: true,
    }));
    let results = alter_all(cx, all, request.validate_only).await.into_iter().map(|(resource, altered)| {
        let mut result = alter_configs_response::AlterConfigsResourceResponse::default();
        (result.resource_type, result.resource_name) = resource;
        (result.error_code, result.error_message) = status(&altered);
        result
    });
    AlterConfigsResponse::default().with_responses(results.collect())
}

pub(in crate::kafka) async fn incremental_alter_configs(
    cx: &Call,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let all = Vec::from_iter(request.resources.into_iter().map(|it| Alteration {
        resource: (it.resource_type, it.resource_name),
        edits: it.configs.into_iter().map(|it| (it.name, it.config_operation, it.value)).collect(),
        resets_others: false,
    }));
    let results = alter_all(cx, all, request.validate_only).await.into_iter().map(|(resource, altered)| {
        let mut result = incremental_alter_configs_response::AlterConfigsResourceResponse::default();
        (result.resource_type, result.resource_name) = resource;
        (result.error_code, result.error_message) = status(&altered);
        result
    });
    IncrementalAlterConfigsResponse::default().with_responses(results.collect())
}

async fn alter_all(
    cx: &Call,
    all: Vec<Alteration>,
    dry_run: bool,
) -> Vec<((i8, StrBytes), Result<(), Failure>)> {
    let deadline = deadline(cx, RETRY_MS_MAX);
    let alter = |(it, is_unique): (Alteration, bool)| async move {
        let result = if is_unique { it.run(cx, deadline, dry_run).await } else { ensure_unique(false) };
        (it.resource, result)
    };
    each(distinct(all, |it| it.resource.clone()), alter).await
}

impl Alteration {
    async fn run(&self, cx: &Call, deadline: Instant, dry_run: bool) -> Result<(), Failure> {
        let (kind, name) = &self.resource;
        let message = "Only topics can be configured here. Change the cluster with `malachi config set`.";
        ensure(*kind == TOPIC, ErrorCode::InvalidRequest, message)?;
        let topic = TopicName::new(name.as_bytes()).map_err(|_| Reason::InvalidTopicName)?;
        let mut current = Vec::new();
        if self.edits.iter().any(|(config, operation, _)| {
            matches!(*operation, APPEND | SUBTRACT) || config.as_str() == settings::KEY_ROUTING
        }) {
            current = ask!(cx, Request::Settings { topic: topic.clone(), to_change: true }, Settings)?;
        }
        let settings = self.changes(&current)?.to_wire();
        let scope = ConfigScope::Topic(Some(bytes(name)));
        let request = wire::Request::Configure { scope, settings: settings.clone(), dry_run };
        let result = change(cx, deadline, request).await;
        if result == Err(Reason::PolicyViolation)
            && let Ok(Some(message)) = ask!(cx, Request::Violation(topic, settings), Violation)
        {
            return Err(Failure::new(ErrorCode::PolicyViolation, &message));
        }
        Ok(result?)
    }

    fn changes(&self, current: &[Setting]) -> Result<Changes, Failure> {
        let mut changes = Changes::default();
        for (name, operation, value) in &self.edits {
            let invalid =
                |problem| Err(Failure::new(ErrorCode::InvalidRequest, &format!("{name} {problem}.")));
            match (*operation, value.as_deref()) {
                _ if changes.contains(name) => invalid("appears twice"),
                // As in Kafka. MirrorMaker resets every default of its source, which may be of another version.
                (DELETE, _) if settings::check(Scope::Topic, name, None).is_err() => Ok(()),
                (DELETE, _) if name.as_str() == settings::REPLICAS => Ok(()),
                (DELETE, _) => changes.set(name, None),
                (_, None) => invalid("cannot be null"),
                // AlterConfigs replaces every config, so clients send back all that they were shown.
                (SET, Some(routing)) if name.as_str() == settings::KEY_ROUTING => {
                    let is_unchanged = current.iter().any(|setting| is_routing(setting, routing));
                    ensure(is_unchanged, ErrorCode::InvalidConfig, &format!("{name} is read-only."))
                }
                (SET, value) => changes.set(name, value),
                (APPEND | SUBTRACT, Some(items)) => {
                    changes.set(name, Some(&edit_list(current, name, *operation, items)?))
                }
                _ => invalid("has an unknown operation"),
            }?;
        }
        for definition in settings::ALL.iter().filter(|it| self.resets_others && it.is_kafka) {
            if !changes.contains(definition.name) {
                changes.set(definition.name, None)?;
            }
        }
        Ok(changes)
    }
}

fn edit_list(current: &[Setting], name: &str, operation: i8, items: &str) -> Result<String, Failure> {
    fn split(list: &str) -> impl Iterator<Item = &str> {
        list.split(',').map(str::trim).filter(|item| !item.is_empty())
    }
    ensure(matches!(type_of(name), Type::List), ErrorCode::InvalidConfig, &format!("{name} is not a list."))?;
    ensure(items.len() <= settings::BYTES_MAX, ErrorCode::InvalidConfig, "The value is too long.")?;
    let mut list: Vec<&str> =
        current.iter().filter(|it| it.name == name).flat_map(|it| split(&it.value)).collect();
    for item in split(items) {
        if operation == SUBTRACT {
            list.retain(|other| *other != item);
        } else if !list.contains(&item) {
            list.push(item);
        }
    }
    Ok(list.join(","))
}
