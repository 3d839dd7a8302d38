//! The configs of topics, brokers, loggers and groups. They are the settings of [`types::settings`].

mod alter;
mod describe;
#[cfg(test)]
mod tests;

use interface::api::kafka::admin::{Request, Setting};
use interface::api::session::{Operation, Resource};
use kafka::ErrorCode;
use types::settings::{self, Scope, Source};
use types::{GroupName, TopicName};
use wire::Reason;

pub(super) use self::alter::Changes;
pub(in crate::kafka) use self::alter::{alter_configs, incremental_alter_configs};
pub(in crate::kafka) use self::describe::{describe_configs, list_config_resources};
use super::{Call, Failure, ask, ensure};

/// The approximate memory of one setting in a response.
const SETTING_BYTES: usize = 400;
/// The only logger. Its level is [`settings::LOG_LEVEL`].
const ROOT_LOGGER: &str = "root";

// Resource types.
const TOPIC: i8 = 2;
pub(super) const BROKER: i8 = 4;
const BROKER_LOGGER: i8 = 8;
const CLIENT_METRICS: i8 = 16;
const GROUP: i8 = 32;

// Sources of a value.
pub(super) const FROM_TOPIC: i8 = 1;
const FROM_BROKER: i8 = 2;
const FROM_CLUSTER: i8 = 3;
const FROM_ENVIRONMENT: i8 = 4;
const FROM_DEFAULT: i8 = 5;
const FROM_LOGGER: i8 = 6;
const FROM_GROUP: i8 = 8;

// Operations of an incremental change.
pub(super) const SET: i8 = 0;
pub(super) const DELETE: i8 = 1;
pub(super) const APPEND: i8 = 2;
pub(super) const SUBTRACT: i8 = 3;

/// A resource that has configs.
enum Target {
    Topic(TopicName),
    /// The defaults of all brokers.
    Cluster,
    /// This broker, by its id. Clients send each broker's requests to that broker.
    Broker(i32),
    Logger(i32),
    Group(GroupName),
    ClientMetrics,
}

impl Target {
    /// Checks the permission first, and then the name.
    async fn of(cx: &Call, operation: Operation, kind: i8, name: &str) -> Result<Self, Failure> {
        let resource = match kind {
            TOPIC => Resource::Topic(name.as_bytes()),
            GROUP => Resource::Group(name.as_bytes()),
            BROKER | BROKER_LOGGER | CLIENT_METRICS => Resource::Cluster,
            _ => return Err(invalid_request(&format!("Unknown resource type {kind}"))),
        };
        cx.authorize(operation, resource).await.map_err(|reason| failure(kind, reason))?;
        Ok(match kind {
            TOPIC if name.is_empty() && operation == Operation::AlterConfigs => {
                return Err(invalid_request("Default topic resources are not allowed."));
            }
            TOPIC => Self::Topic(TopicName::new(name.as_bytes()).map_err(|_| Reason::InvalidTopicName)?),
            GROUP => {
                let group = GroupName::new(name.as_bytes()).ok().filter(|_| !name.is_empty());
                Self::Group(group.ok_or_else(|| invalid_request("The group's name is empty or too long."))?)
            }
            BROKER if name.is_empty() => Self::Cluster,
            BROKER => Self::Broker(local_id(cx, name).await?),
            BROKER_LOGGER => Self::Logger(local_id(cx, name).await?),
            _ => Self::ClientMetrics,
        })
    }
}

async fn local_id(cx: &Call, name: &str) -> Result<i32, Failure> {
    let local = ask!(cx, Request::Cluster(cx.listener), Cluster)?.local;
    let message = format!("Unexpected broker id, expected {local}, but received {name}");
    ensure(name.parse() == Ok(local), ErrorCode::InvalidRequest, &message)?;
    Ok(local)
}

/// The error for a resource of this type.
fn failure(kind: i8, reason: Reason) -> Failure {
    match (reason, kind) {
        (_, TOPIC) => reason.into(),
        (Reason::PermissionDenied, GROUP) => {
            Failure::new(ErrorCode::GroupAuthorizationFailed, "Group authorization failed.")
        }
        (Reason::PermissionDenied, _) => {
            Failure::new(ErrorCode::ClusterAuthorizationFailed, "Cluster authorization failed.")
        }
        (Reason::TooManyGroups, _) => Failure::new(
            ErrorCode::PolicyViolation,
            "Too many groups have configs. Delete those of unused ones.",
        ),
        _ => reason.into(),
    }
}

fn invalid_request(message: &str) -> Failure {
    Failure::new(ErrorCode::InvalidRequest, message)
}

pub(super) fn source(setting: &Setting) -> i8 {
    source_code(setting.source)
}

fn source_code(source: Source) -> i8 {
    match source {
        Source::Topic => FROM_TOPIC,
        Source::Group => FROM_GROUP,
        Source::Broker => FROM_BROKER,
        Source::Cluster => FROM_CLUSTER,
        Source::Environment => FROM_ENVIRONMENT,
        Source::Default | Source::Policy | Source::UndefinedPolicy | Source::Recall => FROM_DEFAULT,
    }
}

/// Reserves the memory to list all settings of `topics`, and returns the defaults. It passes a read barrier,
/// so what the node reports of brokers and groups afterwards is current too.
pub(super) async fn defaults_for(cx: &Call, topics: usize) -> Result<Vec<Setting>, Reason> {
    cx.reserve(topics * settings::of_scope(Scope::Topic).count() * SETTING_BYTES).await?;
    ask!(cx, Request::DefaultSettings, Settings)
}

fn is_routing(setting: &Setting, routing: &str) -> bool {
    setting.name == settings::KEY_ROUTING && setting.value == routing
}
