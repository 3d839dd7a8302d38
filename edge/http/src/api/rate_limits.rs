//! Reports this node's rate limits and the clients that they refused most often.

use std::collections::BTreeMap;
use std::hash::Hash;

use serde::Serialize;
use server::http_ports::Handles;
use server::identity::{Rate, RateLimiter};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;

use super::{Caller, Json, Shared};

const TOP_BLOCKED_MAX: usize = 20;

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new().routes(routes!(get_rate_limits))
}

/// Both maps are keyed by action: `auth`, `dashboard_auth`, `publish` or `subscribe`.
#[derive(Serialize, ToSchema)]
pub(crate) struct RateLimits {
    enabled: bool,
    /// Up to 20 clients per action, most refusals first.
    top_blocked: BTreeMap<String, Vec<BlockedClient>>,
    config: BTreeMap<String, RateLimit>,
}

#[derive(Serialize, ToSchema)]
struct BlockedClient {
    /// A user name for `publish`, and otherwise an IP address.
    identifier: String,
    /// Refusals since the node started.
    count: u64,
}

#[derive(Serialize, ToSchema)]
struct RateLimit {
    /// Attempts per window; 0 is unlimited.
    limit: u32,
    window_ms: u64,
}

/// Show this node's rate limits
#[utoipa::path(get, path = "/api/v1/rate_limits", tag = "access",
    responses((status = 200, description = "The limits and their refusals", body = RateLimits)))]
async fn get_rate_limits(caller: Caller) -> Result<Json<RateLimits>, super::ApiError> {
    caller.check_deny_rules(broker::Operation::Describe).await?;
    Ok(Json(report(&caller.shared)))
}

pub(crate) fn report(Handles { auth, config, .. }: &Handles) -> RateLimits {
    let blocked = [
        ("auth", top_blocked(auth.login_limiter.as_deref())),
        ("dashboard_auth", top_blocked(auth.http_login_limiter.as_deref())),
        ("publish", top_blocked(auth.produce_limiter.as_ref())),
        // These actions are not limited, but existing readers expect the keys.
        ("subscribe", Vec::new()),
        ("channel_publish", Vec::new()),
        ("channel_subscribe", Vec::new()),
    ];
    let limits = config.http.rates.map(|(action, Rate { limit, window })| {
        (action.to_owned(), RateLimit { limit, window_ms: window.as_millis().try_into().unwrap_or(u64::MAX) })
    });
    RateLimits {
        enabled: config.http.rates_enabled,
        top_blocked: blocked.map(|(action, clients)| (action.to_owned(), clients)).into(),
        config: limits.into(),
    }
}

fn top_blocked<K: Clone + Eq + Hash + ToString>(limiter: Option<&RateLimiter<K>>) -> Vec<BlockedClient> {
    let top = limiter.into_iter().flat_map(RateLimiter::refusals).take(TOP_BLOCKED_MAX);
    top.map(|(key, count)| BlockedClient { identifier: key.to_string(), count }).collect()
}
