//! Client quotas.

use std::collections::BTreeMap;

use serde::Deserialize;
use types::quota::{Entity, Name};
use types::settings::Changes;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use views::quota::QuotaList;
use wire::{Payload, Reason, Request};

use super::{ACKNOWLEDGED, Acknowledged, ApiError, Caller, Json, Shared};

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new().routes(routes!(list_quotas, set_quota))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct QuotaChanges {
    /// Names by type: `user`, `client-id`, both, or `ip`. Null stands for the default.
    entity: BTreeMap<String, Option<String>>,
    /// New values by name, such as `producer_byte_rate`. Null removes a value.
    rates: BTreeMap<String, Option<f64>>,
}

/// List the quotas of users, client ids and addresses
#[utoipa::path(get, path = "/api/v1/quotas", tag = "cluster",
    responses((status = 200, description = "All quotas", body = QuotaList)))]
async fn list_quotas(mut caller: Caller) -> Result<Json<QuotaList>, ApiError> {
    match caller.request(Request::ListQuotas).await? {
        Payload::Quotas(quotas) => Ok(Json(QuotaList::from(&quotas))),
        _ => Err(ApiError::unexpected_reply()),
    }
}

/// Change the quotas of a user, a client id or an address
///
/// Needs the admin role. The quotas that are not named stay.
#[utoipa::path(patch, path = "/api/v1/quotas", tag = "cluster", request_body = QuotaChanges,
    responses((status = 200, description = "Changed", body = Acknowledged)))]
async fn set_quota(
    mut caller: Caller,
    Json(body): Json<QuotaChanges>,
) -> Result<Json<Acknowledged>, ApiError> {
    let invalid = |message: String| ApiError::from(Reason::InvalidQuota).with_message(message);
    let mut entity = Entity::default();
    for (entity_type, name) in body.entity {
        let Some(part) = entity.part_mut(&entity_type) else {
            return Err(invalid("The types of entity are user, client-id and ip.".to_owned()));
        };
        *part = Some(Name::new(name.as_deref()));
    }
    let changes: Changes =
        body.rates.into_iter().map(|(name, rate)| (name, rate.map(|rate| format!("{rate:?}")))).collect();
    entity.check(&changes).map_err(|error| invalid(error.to_string()))?;
    caller
        .request(Request::SetQuota { entity: Box::new(entity), rates: changes.into(), dry_run: false })
        .await?;
    Ok(ACKNOWLEDGED)
}
