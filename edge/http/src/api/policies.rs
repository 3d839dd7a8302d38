//! Storage policies and their bindings to topics.

use client::topic_setup::{self, Cause, Change};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use views::config::LiveConfig;
use views::policy::{Policies, Policy, PolicySettings, TopicPolicy};
use wire::request::ConfigScope;
use wire::{Payload, Reason, Request};

use super::name_paging::NamePaging;
use super::{ACKNOWLEDGED, Acknowledged, Admin, ApiError, Caller, Json, Path, Query, Shared, Success};

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new()
        .routes(routes!(list_policies))
        .routes(routes!(get_policy, define_policy, delete_policy))
        .routes(routes!(get_topic_policy, bind_policy, unbind_policy))
        .routes(routes!(preview_define_policy))
        .routes(routes!(preview_bind_policy))
}

/// Policies are already JSON in the client protocol.
pub(super) async fn read<T>(
    mut caller: Caller,
    request: Request,
    parse: fn(&[u8]) -> serde_json::Result<T>,
) -> Result<T, ApiError> {
    let Payload::Policies(json) = caller.request(request).await? else {
        return Err(ApiError::unexpected_reply());
    };
    parse(&json).map_err(|_| ApiError::unexpected_reply())
}

#[derive(Serialize, ToSchema)]
pub(crate) struct PolicyList {
    s: Success,
    policies: Vec<Policy>,
    /// Pass this as `after` to get the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

/// List storage policies by name
#[utoipa::path(get, path = "/api/v1/policies", tag = "policies", params(NamePaging),
    responses((status = 200, description = "A page of policies", body = PolicyList)))]
pub(crate) async fn list_policies(caller: Caller, paging: NamePaging) -> Result<Json<PolicyList>, ApiError> {
    let Policies { policies } =
        read(caller, Request::ListPolicies, |json| serde_json::from_slice(json)).await?;
    let (policies, next) = paging.select(policies, |policy| policy.name.clone());
    Ok(Json(PolicyList { s: Success::Ok, policies, next }))
}

/// Show a storage policy
#[utoipa::path(get, path = "/api/v1/policies/{name}", tag = "policies", params(("name" = String, Path)),
    responses((status = 200, description = "The policy", body = Policy)))]
pub(crate) async fn get_policy(caller: Caller, Path(name): Path<String>) -> Result<Json<Policy>, ApiError> {
    let Policies { policies } =
        read(caller, Request::ListPolicies, |json| serde_json::from_slice(json)).await?;
    Ok(Json(policies.into_iter().find(|policy| policy.name == name).ok_or(Reason::NoSuchPolicy)?))
}

#[derive(Serialize, ToSchema)]
pub(crate) struct PolicyDefined {
    s: Success,
    /// The placement rules that the cluster's nodes cannot meet. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

/// Create or replace a storage policy
///
/// Needs the admin role. An unknown setting is an error.
#[utoipa::path(put, path = "/api/v1/policies/{name}", tag = "policies", params(("name" = String, Path)),
    request_body = PolicySettings, responses((status = 200, description = "Defined", body = PolicyDefined)))]
pub(crate) async fn define_policy(
    Admin(mut caller): Admin,
    Path(name): Path<String>,
    Json(settings): Json<serde_json::Value>,
) -> Result<Json<PolicyDefined>, ApiError> {
    let json = checked(&settings)?;
    caller.request(Request::DefinePolicy { name: Some(name.clone().into()), json: json.into() }).await?;
    // The policy is defined, even if it cannot be read back.
    let request = Request::DescribeConfig { scope: ConfigScope::Policy(Some(name.into())) };
    let config = read(caller, request, |json| serde_json::from_slice::<LiveConfig>(json)).await;
    let warnings = config.map(|config| config.warnings).unwrap_or_default();
    Ok(Json(PolicyDefined { s: Success::Ok, warnings }))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct DeleteOptions {
    /// Delete the policy even if topics are bound to it. Their records then expire only by
    /// `retention.undefined.policy.ms`.
    #[serde(default)]
    force: bool,
}

/// Delete a storage policy
///
/// Needs the admin role.
#[utoipa::path(delete, path = "/api/v1/policies/{name}", tag = "policies",
    params(("name" = String, Path), DeleteOptions),
    responses((status = 200, description = "Deleted", body = Acknowledged)))]
pub(crate) async fn delete_policy(
    Admin(mut caller): Admin,
    Path(name): Path<String>,
    Query(options): Query<DeleteOptions>,
) -> Result<Json<Acknowledged>, ApiError> {
    caller.request(Request::DeletePolicy { name: Some(name.into()), force: options.force }).await?;
    Ok(ACKNOWLEDGED)
}

/// Show a topic's effective settings
#[utoipa::path(get, path = "/api/v1/topics/{topic}/policy", tag = "policies",
    params(("topic" = String, Path)),
    responses((status = 200, description = "Each setting and its source", body = TopicPolicy)))]
pub(crate) async fn get_topic_policy(
    caller: Caller,
    Path(topic): Path<String>,
) -> Result<Json<TopicPolicy>, ApiError> {
    read(caller, Request::GetPolicy { topic: Some(topic.into()) }, TopicPolicy::parse).await.map(Json)
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct PolicyBinding {
    /// The name of an existing policy.
    policy: String,
}

/// Apply a policy to a topic
///
/// Needs the operator role.
#[utoipa::path(put, path = "/api/v1/topics/{topic}/policy", tag = "policies",
    params(("topic" = String, Path)), request_body = PolicyBinding,
    responses((status = 200, description = "Bound", body = Acknowledged)))]
pub(crate) async fn bind_policy(
    mut caller: Caller,
    Path(topic): Path<String>,
    Json(body): Json<PolicyBinding>,
) -> Result<Json<Acknowledged>, ApiError> {
    caller
        .request(Request::BindTopicPolicy { topic: Some(topic.into()), name: Some(body.policy.into()) })
        .await?;
    Ok(ACKNOWLEDGED)
}

/// Return a topic to its own settings and the cluster defaults
///
/// Needs the operator role.
#[utoipa::path(delete, path = "/api/v1/topics/{topic}/policy", tag = "policies",
    params(("topic" = String, Path)),
    responses((status = 200, description = "Unbound", body = Acknowledged)))]
pub(crate) async fn unbind_policy(
    mut caller: Caller,
    Path(topic): Path<String>,
) -> Result<Json<Acknowledged>, ApiError> {
    caller.request(Request::BindTopicPolicy { topic: Some(topic.into()), name: None }).await?;
    Ok(ACKNOWLEDGED)
}

/// The client protocol's refusal has no room for details, such as the position of a syntax error.
fn checked(settings: &serde_json::Value) -> Result<String, ApiError> {
    let json = settings.to_string();
    broker::api::policy::parse(json.as_bytes())
        .map_err(|problem| ApiError::from(Reason::InvalidPolicy).with_message(problem))?;
    Ok(json)
}

/// The topics that would lose records to a change.
#[derive(Serialize, ToSchema)]
pub(super) struct RetentionPreview {
    /// Sorted by cause. A topic can have an entry for each.
    topics: Vec<RetentionLoss>,
    /// Other harm that a change of the cluster's or a group's settings does, such as deleting backups. Absent if there
    /// is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) risks: Option<Vec<String>>,
    /// One sentence for each setting of the topic that would have no effect. Absent if there is none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ignored: Vec<String>,
}

/// The records of one topic that a change lets go for one cause. An active segment counts as a whole.
#[derive(Serialize, ToSchema)]
struct RetentionLoss {
    topic: String,
    cause: LossCause,
    /// The cause in words, which continue "After this change,".
    effect: String,
    /// For `compaction` an upper bound, and for `tombstones` 0.
    records: u64,
    /// 0 unless the cause is `retention`.
    bytes: u64,
    /// A primary did not report its active segment, the topic becomes subject to the size limit of nodes, or the cause
    /// has no count.
    may_be_more: bool,
}

/// The records are beyond a lowered limit, superseded by later ones with their keys, or tombstones that expire sooner.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum LossCause {
    Retention,
    Compaction,
    Tombstones,
}

pub(super) async fn preview(
    mut caller: Caller,
    change: Change<'_>,
) -> Result<Json<RetentionPreview>, ApiError> {
    let losses = topic_setup::preview(&mut caller, change).await?;
    let ignored = topic_setup::ignored(&mut caller, change).await?;
    let view = |topic_setup::Loss { topic, cause, records, bytes, may_be_more }| RetentionLoss {
        topic,
        cause: match cause {
            Cause::Retention => LossCause::Retention,
            Cause::Compaction => LossCause::Compaction,
            Cause::Tombstones => LossCause::Tombstones,
        },
        effect: cause.effect().to_owned(),
        records,
        bytes,
        may_be_more,
    };
    Ok(Json(RetentionPreview { topics: losses.into_iter().map(view).collect(), risks: None, ignored }))
}

/// Predict what defining a policy would delete
#[utoipa::path(post, path = "/api/v1/policies/{name}/preview", tag = "policies",
    params(("name" = String, Path)), request_body = PolicySettings,
    responses((status = 200, description = "Nothing has changed", body = RetentionPreview)))]
async fn preview_define_policy(
    caller: Caller,
    Path(name): Path<String>,
    Json(settings): Json<serde_json::Value>,
) -> Result<Json<RetentionPreview>, ApiError> {
    let json = checked(&settings)?;
    preview(caller, Change::Define(&name, &json)).await
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct PreviewedBinding {
    /// The name of an existing policy. Absent to unbind the topic.
    policy: Option<String>,
}

/// Predict what binding or unbinding a topic would delete
#[utoipa::path(post, path = "/api/v1/topics/{topic}/policy/preview", tag = "policies",
    params(("topic" = String, Path)), request_body = PreviewedBinding,
    responses((status = 200, description = "Nothing has changed", body = RetentionPreview)))]
async fn preview_bind_policy(
    caller: Caller,
    Path(topic): Path<String>,
    Json(body): Json<PreviewedBinding>,
) -> Result<Json<RetentionPreview>, ApiError> {
    preview(caller, Change::Bind(&topic, body.policy.as_deref())).await
}
