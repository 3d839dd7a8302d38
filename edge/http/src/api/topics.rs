//! Creates, describes, alters, seals and deletes topics.

use std::collections::BTreeMap;

use axum::http::StatusCode;
use client::topic_setup::{self, Change, Limit, Requester, SetupError, TopicSettings};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use views::topic::{Topic, TopicCreated, TopicDeleted, TopicSealed, TopicSetup};
use views::{quantity, wire_name};
use wire::{Payload, Reason, Request};

use super::params::TopicPath;
use super::policies::{RetentionPreview, preview};
use super::source::ask;
use super::{AnyCaller, ApiError, Caller, Json, Path, Query, Shared};

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new()
        .routes(routes!(create_topic))
        .routes(routes!(describe_topic))
        .routes(routes!(alter_topic))
        .routes(routes!(preview_alter_topic))
        .routes(routes!(seal_topic))
        .routes(routes!(delete_topic))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct CreateTopic {
    #[schema(pattern = "^[A-Za-z0-9._-]{1,249}$", example = "orders")]
    topic: String,
    /// Size of the key hash space in bits, which limits how often a range can split. 0 means 16.
    #[serde(default)]
    #[schema(maximum = 32)]
    keyspace_bits: u8,
    /// Succeed if the topic already exists.
    #[serde(default)]
    if_not_exists: bool,
    /// Number of partitions of a fixed topic, which Kafka producers can write to. It can only grow.
    #[schema(minimum = 1, maximum = 16384)]
    partitions: Option<u32>,
    /// Number of active ranges of an elastic topic. It can only grow.
    #[schema(minimum = 1, maximum = 16384)]
    ranges: Option<u32>,
    /// Age at which records are deleted: a duration with a unit, `off` or `default`. Needs `admin` or `manage`.
    #[schema(example = "7d")]
    retention: Option<String>,
    /// Size above which the topic's oldest records are deleted, `off` or `default`. Needs `admin` or `manage`.
    #[schema(example = "10GB")]
    retention_size: Option<String>,
    /// Replicas of each segment. Needs `admin` or `manage`.
    #[schema(minimum = 1, maximum = 16)]
    replicas: Option<u8>,
    /// Keep only the last record of each key. Records then expire only if this request also has a retention
    /// limit. Needs `admin` or `manage`.
    compact: Option<bool>,
    /// Whether new records are uploaded and backed up, if the cluster has a location.
    tier: Option<bool>,
    /// Age at which uploaded segments leave the disks, written like `retention`.
    local_max_age: Option<String>,
    /// Size of a range above which they do, written like `retention_size`.
    local_max_bytes: Option<String>,
    /// Settings by Kafka's names, such as `cleanup.policy`. Null is the default. Needs `admin` or `manage`.
    #[serde(default)]
    settings: BTreeMap<String, Option<String>>,
}

/// An absent setting stays as it is.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct AlterTopic {
    /// Number of partitions of a fixed topic, which Kafka producers can write to. It can only grow.
    #[schema(minimum = 1, maximum = 16384)]
    partitions: Option<u32>,
    /// Number of active ranges of an elastic topic. It can only grow.
    #[schema(minimum = 1, maximum = 16384)]
    ranges: Option<u32>,
    /// Age at which records are deleted: a duration with a unit, `off` or `default`. Needs `admin` or `manage`.
    #[schema(example = "7d")]
    retention: Option<String>,
    /// Size above which the topic's oldest records are deleted, `off` or `default`. Needs `admin` or `manage`.
    #[schema(example = "10GB")]
    retention_size: Option<String>,
    /// Replicas of each segment. Needs `admin` or `manage`.
    #[schema(minimum = 1, maximum = 16)]
    replicas: Option<u8>,
    /// Return to the cluster's replication factor. Needs `admin` or `manage`.
    #[serde(default)]
    default_replicas: bool,
    /// Make a topic elastic again that a Kafka write made fixed, unless it has grown or holds a transaction.
    #[serde(default)]
    elastic: bool,
    /// Let the cluster place manually assigned partitions again. The topic keeps the factor of its widest partition.
    /// Needs `admin` or `manage`.
    #[serde(default)]
    auto_assign: bool,
    /// Stop splits and merges, for readers that store their own offsets, or allow them again.
    pinned: Option<bool>,
    /// Keep only the last record of each key. Records then expire only if this request also has a retention
    /// limit. Needs `admin` or `manage`.
    compact: Option<bool>,
    /// Whether new records are uploaded and backed up, if the cluster has a location.
    tier: Option<bool>,
    /// Age at which uploaded segments leave the disks, written like `retention`.
    local_max_age: Option<String>,
    /// Size of a range above which they do, written like `retention_size`.
    local_max_bytes: Option<String>,
    /// Settings by Kafka's names, such as `cleanup.policy`. Null is the default. Needs `admin` or `manage`.
    #[serde(default)]
    settings: BTreeMap<String, Option<String>>,
}

impl AlterTopic {
    fn parse(self) -> Result<TopicSettings, ApiError> {
        let limit = |text: Option<String>, number: fn(&str) -> Option<u64>, rule: &str| {
            let invalid = || ApiError::invalid(format!("{rule}, off or default"));
            text.map(|text| Limit::parse(&text, number).ok_or_else(invalid)).transpose()
        };
        Ok(TopicSettings {
            ranges: self.ranges,
            retention_ms: limit(
                self.retention,
                quantity::explicit_millis,
                "retention must be a duration such as 7d",
            )?,
            retention_bytes: limit(
                self.retention_size,
                quantity::bytes,
                "retention_size must be a size such as 10GB",
            )?,
            replicas: self.replicas,
            default_replicas: self.default_replicas,
            partitions: self.partitions,
            elastic: self.elastic,
            auto_assign: self.auto_assign,
            pinned: self.pinned,
            compact: self.compact,
            tier: self.tier,
            local_max_age_ms: limit(
                self.local_max_age,
                quantity::explicit_millis,
                "local_max_age must be a duration such as 6h",
            )?,
            local_max_bytes: limit(
                self.local_max_bytes,
                quantity::bytes,
                "local_max_bytes must be a size such as 10GB",
            )?,
            named: self.settings.into_iter().collect(),
        })
    }
}

impl Requester for Caller {
    type Error = ApiError;

    async fn send(&mut self, request: Request) -> Result<Payload, ApiError> {
        self.request(request).await
    }

    fn refusal(reason: Reason) -> ApiError {
        reason.into()
    }

    fn is_refusal(error: &ApiError, reason: Reason) -> bool {
        error.is(reason)
    }
}

impl From<SetupError<Self>> for ApiError {
    fn from(error: SetupError<Self>) -> Self {
        let message = error.to_string();
        match error {
            SetupError::Invalid(_) => Self::invalid(message),
            SetupError::Failed(cause) | SetupError::Incomplete(cause) => cause.with_message(message),
        }
    }
}

/// Create a topic
///
/// With `partitions`, the topic is fixed: it has Kafka's partitions and offsets, and suits any producer.
/// Otherwise it is elastic: its ranges split and merge with the load, which suits only Malachi's own producers.
/// It is created with all its settings or not at all.
#[utoipa::path(
    post, path = "/api/v1/topics", tag = "topics",
    request_body = CreateTopic,
    responses(
        (status = 201, description = "The topic was created", body = TopicCreated),
        (status = 200, description = "It exists, and `if_not_exists` is set", body = TopicCreated),
    ),
)]
async fn create_topic(
    mut caller: Caller,
    Json(body): Json<CreateTopic>,
) -> Result<(StatusCode, Json<TopicCreated>), ApiError> {
    let CreateTopic {
        topic,
        keyspace_bits,
        if_not_exists,
        ranges,
        retention,
        retention_size,
        replicas,
        partitions,
        compact,
        tier,
        local_max_age,
        local_max_bytes,
        settings,
    } = body;
    let settings = AlterTopic {
        ranges,
        retention,
        retention_size,
        replicas,
        default_replicas: false,
        partitions,
        elastic: false,
        auto_assign: false,
        pinned: None,
        compact,
        tier,
        local_max_age,
        local_max_bytes,
        settings,
    };
    let settings = settings.parse()?;
    let has_default_kind = partitions.is_none() && ranges.is_none();
    let note = has_default_kind.then(|| TopicCreated::explain_default("`partitions`"));
    match topic_setup::create(&mut caller, &topic, keyspace_bits, settings).await {
        Ok(()) => Ok((StatusCode::CREATED, Json(TopicCreated { topic, created: true, note }))),
        Err(SetupError::Failed(error)) if if_not_exists && error.is(Reason::AlreadyExists) => {
            Ok((StatusCode::OK, Json(TopicCreated { topic, created: false, note: None })))
        }
        Err(error) => Err(error.into()),
    }
}

#[derive(Serialize, ToSchema)]
struct TopicDescription {
    #[serde(flatten)]
    topic: Topic,
    #[serde(flatten)]
    setup: TopicSetup,
}

#[derive(Serialize, ToSchema)]
struct TopicAltered {
    #[serde(flatten)]
    topic: TopicDescription,
    /// One sentence for each of the topic's own limits that its policy overrides. Absent if there is none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    overridden: Vec<String>,
}

/// Predict what changing a topic would delete
#[utoipa::path(
    post, path = "/api/v1/topics/{topic}/preview", tag = "topics",
    params(TopicPath),
    request_body = AlterTopic,
    responses((status = 200, description = "Nothing has changed", body = RetentionPreview)),
)]
async fn preview_alter_topic(
    caller: Caller,
    Path(path): Path<TopicPath>,
    Json(body): Json<AlterTopic>,
) -> Result<Json<RetentionPreview>, ApiError> {
    preview(caller, Change::Alter(&path.topic, &body.parse()?)).await
}

/// Change a topic's ranges, partitions, kind, pin, retention or other settings
#[utoipa::path(
    patch, path = "/api/v1/topics/{topic}", tag = "topics",
    params(TopicPath),
    request_body = AlterTopic,
    responses((status = 200, description = "The topic after the change", body = TopicAltered)),
)]
async fn alter_topic(
    mut caller: Caller,
    Path(path): Path<TopicPath>,
    Json(body): Json<AlterTopic>,
) -> Result<Json<TopicAltered>, ApiError> {
    let overridden = topic_setup::alter(&mut caller, &path.topic, body.parse()?, drop).await?;
    Ok(Json(TopicAltered { topic: describe_topic(AnyCaller(caller), Path(path)).await?.0, overridden }))
}

/// Describe a topic
#[utoipa::path(
    get, path = "/api/v1/topics/{topic}", tag = "topics",
    params(TopicPath),
    responses((status = 200, description = "Its state, totals, kind and settings", body = TopicDescription)),
)]
async fn describe_topic(
    AnyCaller(mut caller): AnyCaller,
    Path(TopicPath { topic }): Path<TopicPath>,
) -> Result<Json<TopicDescription>, ApiError> {
    let setup = *ask!(caller, Request::DescribeSetup { topic: wire_name(&topic) }, Setup)?;
    let request = Request::DescribeTopic { topic: wire_name(topic), from_range: 0, max: 1 };
    let summary = ask!(caller, request, Topic)?.summary;
    let mut topic = Topic::gather(&mut caller, &summary).await;
    topic.set_tiers(setup.extras.remote);
    Ok(Json(TopicDescription { topic, setup: setup.into() }))
}

/// Make a topic permanently read-only
#[utoipa::path(
    post, path = "/api/v1/topics/{topic}/seal", tag = "topics",
    params(TopicPath),
    responses((status = 200, description = "The topic is sealed", body = TopicSealed)),
)]
async fn seal_topic(
    mut caller: Caller,
    Path(TopicPath { topic }): Path<TopicPath>,
) -> Result<Json<TopicSealed>, ApiError> {
    caller.request(Request::SealTopic { topic: wire_name(&topic) }).await?;
    Ok(Json(TopicSealed { topic, sealed: true }))
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct DeleteOptions {
    /// Free the name after 10 s even if nodes do not answer. A node that is cut off but running can then still
    /// acknowledge records into the deleted topic, and those are lost.
    #[serde(default)]
    force: bool,
    /// Delete permanently, without the trash.
    #[serde(default)]
    purge: bool,
}

/// Delete a topic
///
/// Moves it to the trash, with its consumer groups' positions. Fails with `topic_deleting` if, after
/// 10 s, an unreachable node may still write to the topic.
#[utoipa::path(
    delete, path = "/api/v1/topics/{topic}", tag = "topics",
    params(TopicPath, DeleteOptions),
    responses((status = 200, description = "The topic is deleted", body = TopicDeleted)),
)]
async fn delete_topic(
    mut caller: Caller,
    Path(TopicPath { topic }): Path<TopicPath>,
    Query(DeleteOptions { force, purge }): Query<DeleteOptions>,
) -> Result<Json<TopicDeleted>, ApiError> {
    let name = wire_name(&topic);
    let request = if purge {
        Request::PurgeTopic { topic: name, id: None, force }
    } else if force {
        Request::ForceDeleteTopic { topic: name }
    } else {
        Request::DeleteTopic { topic: name }
    };
    caller.request(request).await?;
    Ok(Json(TopicDeleted { topic, deleted: true }))
}
