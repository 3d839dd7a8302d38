//! Reads the state of the cluster: nodes, the ring, feature flags and this node's settings.

use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use views::change::Flags;
use views::cluster::{Cluster, NodeDetail, NodeNames, find_node};
use views::explain::Explanation;
use views::join::JoinSettings;
use views::ring::Vnode;
use views::setting::Setting;
use views::{Page, Source};
use wire::request::Subject;
use wire::{Reason, Request};

use super::params::{NodePath, Paging, Prefix};
use super::source::{ask, node_names};
use super::{ApiError, Caller, Json, Path, Query, Shared};

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new()
        .routes(routes!(cluster_status))
        .routes(routes!(describe_node))
        .routes(routes!(explain_node))
        .routes(routes!(explain_balance))
        .routes(routes!(join_settings))
        .routes(routes!(list_vnodes))
        .routes(routes!(list_flags))
        .routes(routes!(list_settings))
}

/// Show the health of all nodes and Raft groups
#[utoipa::path(
    get, path = "/api/v1/cluster", tag = "cluster",
    responses((status = 200, description = "The view of the node that answers", body = Cluster)),
)]
async fn cluster_status(mut caller: Caller) -> Result<Json<Cluster>, ApiError> {
    let status = caller.cluster().await?;
    let cluster_id = caller.shared.cluster_id.get().copied();
    Ok(Json(Cluster::gather(&mut caller, &status, cluster_id).await?))
}

/// Describe a node
#[utoipa::path(
    get, path = "/api/v1/cluster/nodes/{node}", tag = "cluster",
    params(NodePath),
    responses((status = 200, description = "Its disks, replica counts and diagnosis", body = NodeDetail)),
)]
async fn describe_node(
    mut caller: Caller,
    Path(NodePath { node }): Path<NodePath>,
) -> Result<Json<NodeDetail>, ApiError> {
    let status = caller.cluster().await?;
    let node = find_node(&status, &node).ok_or(Reason::NoSuchNode)?;
    let explanation = caller.explain(Subject::Node { node: node.node }).await?;
    Ok(Json(NodeDetail::new(node, &explanation, &NodeNames::from_status(&status))))
}

/// Explain a node's health
#[utoipa::path(
    get, path = "/api/v1/cluster/nodes/{node}/explain", tag = "cluster",
    params(NodePath),
    responses((status = 200, description = "The diagnosis", body = Explanation)),
)]
async fn explain_node(caller: Caller, node: Path<NodePath>) -> Result<Json<Explanation>, ApiError> {
    Ok(Json(describe_node(caller, node).await?.0.explanation))
}

/// Explain whether the cluster is balanced
#[utoipa::path(
    get, path = "/api/v1/cluster/balance/explain", tag = "cluster",
    responses((status = 200, description = "The diagnosis", body = Explanation)),
)]
async fn explain_balance(mut caller: Caller) -> Result<Json<Explanation>, ApiError> {
    let explanation = caller.explain(Subject::Balance).await?;
    let names = node_names(&mut caller).await?;
    Ok(Json(Explanation::new(&explanation, &names)))
}

/// Show how to add a node
///
/// A new node joins by itself when it starts with these settings.
#[utoipa::path(
    get, path = "/api/v1/cluster/join", tag = "cluster",
    responses((status = 200, description = "The new node's settings", body = JoinSettings)),
)]
async fn join_settings(mut caller: Caller) -> Result<Json<JoinSettings>, ApiError> {
    let status = caller.cluster().await?;
    Ok(Json(JoinSettings::gather(&mut caller, &status).await?))
}

/// List the vnodes and their Raft groups
#[utoipa::path(
    get, path = "/api/v1/cluster/ring", tag = "cluster",
    params(Paging),
    responses((status = 200, description = "Vnodes, sorted by token", body = Page<Vnode>)),
)]
async fn list_vnodes(
    mut caller: Caller,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<Vnode>>, ApiError> {
    let from_token = paging.start(|after| after.parse::<u32>().ok()?.checked_add(1))?;
    let max = paging.limit()?;
    let page = ask!(caller, Request::DescribeRing { from_token, max }, Ring)?;
    let names = node_names(&mut caller).await?;
    let vnodes = page.vnodes.iter().map(|vnode| Vnode::new(vnode, &names)).collect();
    Ok(Json(Page::new(vnodes, page.more, |last| last.token.to_string())))
}

/// List the feature flags
#[utoipa::path(
    get, path = "/api/v1/flags", tag = "cluster",
    responses((status = 200, description = "All flags", body = Flags)),
)]
async fn list_flags(mut caller: Caller) -> Result<Json<Flags>, ApiError> {
    Ok(Json(Flags::from(&ask!(caller, Request::ListFlags, Flags)?)))
}

/// List the effective settings
///
/// These are the settings that the answering node uses. Secrets are masked.
#[utoipa::path(
    get, path = "/api/v1/settings", tag = "cluster",
    params(Prefix, Paging),
    responses((status = 200, description = "Settings, in the order of their reference", body = Page<Setting>)),
)]
async fn list_settings(
    caller: Caller,
    Query(Prefix { prefix }): Query<Prefix>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<Setting>>, ApiError> {
    caller.check_deny_rules(broker::Operation::DescribeConfigs).await?;
    let overridden = caller.shared.core.inspect(broker::Node::overridden_settings).await;
    let overridden = overridden.ok_or(wire::Reason::Unavailable)?;
    let settings = server::config::report::effective(&caller.shared.config.settings, &overridden);
    let prefix = prefix.unwrap_or_default();
    let from = paging.start(|after| Some(settings.iter().position(|setting| setting.name == after)? + 1))?;
    let mut listed = settings[from..].iter().filter(|setting| setting.name.starts_with(&prefix));
    let items = listed.by_ref().take(paging.limit()? as usize).cloned().collect();
    Ok(Json(Page::new(items, listed.next().is_some(), |last| last.name.clone())))
}
