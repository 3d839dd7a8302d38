//! The history behind the console's charts.

use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use views::history::MetricsHistory;

use super::{Caller, Json, Query, Shared};
use crate::metrics::history::INTERVAL_MS;

pub(super) fn routes() -> OpenApiRouter<Shared> {
    OpenApiRouter::new().routes(routes!(get_metrics_history))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Since {
    /// Return only the points after this Unix time, in milliseconds.
    since_ms: Option<u64>,
}

/// Get this node's recent throughput, latency and disk use
#[utoipa::path(get, path = "/api/v1/metrics/history", tag = "cluster", params(Since),
    responses((status = 200, description = "At most 900 points", body = MetricsHistory)))]
async fn get_metrics_history(caller: Caller, Query(since): Query<Since>) -> Json<MetricsHistory> {
    Json(MetricsHistory {
        node: caller.shared.config.cluster.name.to_string(),
        interval_ms: INTERVAL_MS,
        points: caller.shared.metrics.history.after(since.since_ms.unwrap_or(0)),
    })
}
