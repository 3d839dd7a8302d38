//! The cluster's largest clients.

use serde::Deserialize;
use types::limits::{LIST_ITEMS_DEFAULT, LIST_ITEMS_MAX};
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use views::clients::ClientList;
use wire::Request;
use wire::clients::Order;

use super::source::ask;
use super::{AnyCaller, ApiError, Json, Query, Shared};

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new().routes(routes!(list_clients))
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct Selection {
    /// Only this user's clients.
    user: Option<String>,
    /// Only the clients that have this among their busiest topics. Their rates still cover all topics.
    topic: Option<String>,
    /// Only the clients whose user, id, address or software contains this text, or whose state is this: `throttled`,
    /// or the name of an error.
    search: Option<String>,
    /// Sum each user's clients into one item.
    #[serde(default)]
    by_user: bool,
    /// `load` (the default: all bytes, and 1 KiB for each request), `bytes_in`, `bytes_out`, `requests`, `errors` or
    /// `connections`.
    sort: Option<String>,
    /// Maximum number of items.
    #[param(minimum = 1, maximum = 1000, default = 100)]
    limit: Option<u32>,
}

/// List the clients of all nodes, the largest first
///
/// Needs no role. A user who may not describe the cluster gets only their own clients.
#[utoipa::path(get, path = "/api/v1/clients", tag = "cluster", params(Selection),
    responses((status = 200, description = "Rates over the last 10 seconds", body = ClientList)))]
async fn list_clients(
    AnyCaller(mut caller): AnyCaller,
    Query(selection): Query<Selection>,
) -> Result<Json<ClientList>, ApiError> {
    let Selection { user, topic, search, by_user, sort, limit } = selection;
    let Some(order) = Order::from_name(sort.as_deref().unwrap_or(Order::Load.name())) else {
        return Err(ApiError::invalid(format!(
            "sort must be one of: {}",
            Order::ALL.map(Order::name).join(", ")
        )));
    };
    let max = limit.unwrap_or(LIST_ITEMS_DEFAULT);
    if !(1..=LIST_ITEMS_MAX).contains(&max) {
        return Err(ApiError::invalid(format!("limit must be between 1 and {LIST_ITEMS_MAX}")));
    }
    let query = wire::clients::Query { user, topic, search, by_user, order, max };
    query.check().map_err(ApiError::invalid)?;
    let list = ask!(caller, Request::ListClients(Box::new(query)), Clients)?;
    Ok(Json(ClientList::from(*list)))
}
