//! The live settings of the cluster, brokers, policies, topics and groups.

use std::collections::BTreeMap;

use client::topic_setup::Change;
use serde::Deserialize;
use types::settings::{self, Changes, Scope};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use views::config::{LiveConfig, may_have_risks, plain_value};
use wire::request::{ConfigScope, SettingChanges};
use wire::{Reason, Request};

use super::policies::{self, RetentionPreview};
use super::source::ask;
use super::{ACKNOWLEDGED, Acknowledged, ApiError, Caller, Json, Query, Shared};

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new().routes(routes!(describe_config, configure)).routes(routes!(preview_configure))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct Target {
    /// Use this topic's settings instead of the cluster's.
    topic: Option<String>,
    /// Use this policy's settings instead of the cluster's.
    policy: Option<String>,
    /// Use the settings of the node with this broker id or name instead of the cluster's.
    node: Option<String>,
    /// Use this Kafka consumer group's settings instead of the cluster's.
    group: Option<String>,
}

impl Target {
    fn scope(self) -> Result<ConfigScope, ApiError> {
        match (self.topic, self.policy, self.node, self.group) {
            (None, None, None, None) => Ok(ConfigScope::Cluster),
            (Some(topic), None, None, None) => Ok(ConfigScope::Topic(Some(topic.into()))),
            (None, Some(policy), None, None) => Ok(ConfigScope::Policy(Some(policy.into()))),
            (None, None, Some(node), None) => Ok(ConfigScope::Broker(Some(node.into()))),
            (None, None, None, Some(group)) => Ok(ConfigScope::Group(Some(group.into()))),
            _ => Err(ApiError::from(Reason::InvalidSetting)
                .with_message("give only one of topic, policy, node and group".to_owned())),
        }
    }
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ConfigChanges {
    /// New values by name, such as `retention.ms`. A value may have a unit, as in `7d` or `10GiB`. Null removes a value.
    settings: BTreeMap<String, Option<String>>,
}

impl ConfigChanges {
    /// The client protocol's refusal has no room to say which setting is invalid.
    fn checked(self, scope: Scope) -> Result<Changes, ApiError> {
        let mut changes = Changes::new();
        for (name, mut value) in self.settings {
            if let Some(definition) = settings::definition(&name) {
                value = value.map(|text| plain_value(definition, text.trim()));
            }
            settings::check(scope, &name, value.as_deref()).map_err(|error| {
                ApiError::from(Reason::invalid_setting(scope)).with_message(error.to_string())
            })?;
            changes.insert(name, value);
        }
        Ok(changes)
    }
}

/// Show the settings in effect for the cluster, a policy or a topic
#[utoipa::path(get, path = "/api/v1/config", tag = "cluster", params(Target),
    responses((status = 200, description = "Each setting and its source", body = LiveConfig)))]
async fn describe_config(caller: Caller, Query(target): Query<Target>) -> Result<Json<LiveConfig>, ApiError> {
    let request = Request::DescribeConfig { scope: target.scope()? };
    policies::read(caller, request, |json| serde_json::from_slice(json)).await.map(Json)
}

/// Change settings of the cluster, a policy or a topic without a restart
///
/// Needs the admin role, or for a topic the `manage` grant. The settings that are not named stay.
#[utoipa::path(patch, path = "/api/v1/config", tag = "cluster", params(Target), request_body = ConfigChanges,
    responses((status = 200, description = "Changed", body = Acknowledged)))]
async fn configure(
    mut caller: Caller,
    Query(target): Query<Target>,
    Json(body): Json<ConfigChanges>,
) -> Result<Json<Acknowledged>, ApiError> {
    let scope = target.scope()?;
    let settings = body.checked(scope.kind())?.into();
    let request = Request::Configure { scope: scope.clone(), settings, dry_run: false };
    let Err(error) = caller.request(request).await else { return Ok(ACKNOWLEDGED) };
    Err(match error.reason().and_then(|reason| scope.explain(reason)) {
        Some(cause) => error.with_message(cause),
        None => error,
    })
}

/// Predict what a change of settings would delete or leave without effect
#[utoipa::path(post, path = "/api/v1/config/preview", tag = "cluster", params(Target),
    request_body = ConfigChanges,
    responses((status = 200, description = "Nothing has changed", body = RetentionPreview)))]
async fn preview_configure(
    mut caller: Caller,
    Query(target): Query<Target>,
    Json(body): Json<ConfigChanges>,
) -> Result<Json<RetentionPreview>, ApiError> {
    let scope = target.scope()?;
    let changes = body.checked(scope.kind())?;
    let mut risks = Vec::new();
    if may_have_risks(scope.kind(), &changes) {
        let json = ask!(caller, Request::DescribeConfig { scope: scope.clone() }, Policies)?;
        let current: LiveConfig = serde_json::from_slice(&json).map_err(|_| ApiError::unexpected_reply())?;
        risks.extend(current.risks_of(scope.kind(), &changes).into_iter().map(|risk| risk.effect.to_owned()));
    }
    let settings = SettingChanges::from(changes);
    let Json(mut preview) = policies::preview(caller, Change::Configure(&scope, &settings)).await?;
    preview.risks = (!risks.is_empty()).then_some(risks);
    Ok(Json(preview))
}
