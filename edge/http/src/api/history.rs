//! The history behind the console's charts of throughput, latency and disk use.

use broker::api::overview::{Poll, Request};
use serde::Deserialize;
use server::metrics::history::{HOLD_MS, INTERVAL_MS, combine};
use types::WallTime;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use views::history::MetricsHistory;

use super::listing::{decode, missing};
use super::{ApiError, Caller, Json, Query, Shared};

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new().routes(routes!(get_metrics_history))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Period {
    /// Return only the points after this Unix time, in milliseconds.
    #[serde(default)]
    since_ms: u64,
    /// `cluster` sums over all nodes, and gives the highest of their latencies.
    #[serde(default)]
    #[param(inline)]
    scope: Scope,
}

#[derive(Default, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
enum Scope {
    #[default]
    Node,
    Cluster,
}

/// Get the recent throughput, latency and disk use of this node or of the cluster
#[utoipa::path(get, path = "/api/v1/metrics/history", tag = "cluster", params(Period),
    responses((status = 200, description = "At most 900 points", body = MetricsHistory)))]
async fn get_metrics_history(
    mut caller: Caller,
    Query(Period { since_ms, scope }): Query<Period>,
) -> Result<Json<MetricsHistory>, ApiError> {
    let poll = Poll::Activity { after: WallTime(since_ms.saturating_sub(HOLD_MS)) };
    let request = match scope {
        Scope::Node => Request::Local(poll),
        Scope::Cluster => Request::Poll(poll),
    };
    let report = caller.overview(request).await?;
    let nodes = report.answers.iter().map(decode).collect::<Result<Vec<_>, _>>()?;
    Ok(Json(MetricsHistory {
        node: caller.shared.config.cluster.name.to_string(),
        interval_ms: INTERVAL_MS,
        points: combine(&nodes, since_ms),
        missing: missing(&[&report]),
    }))
}
