//! Collects the two forms of `/metrics`. Both use the last known values if the core does not answer in time.

use server::http_ports::Handles;
use server::metrics::JsonSnapshot;

/// The JSON form, which is also each event of `/stream`.
pub(super) async fn snapshot(shared: &Handles) -> JsonSnapshot {
    let Handles { metrics, core, auth, config, .. } = shared;
    let (_, topics) = tokio::join!(metrics.refresh_totals(core), metrics.list_topics(core));
    metrics.json_snapshot(topics, auth.sessions.count(), config.metrics.tls_required)
}

/// The Prometheus text form.
pub(super) async fn exposition(shared: &Handles) -> String {
    shared.budgets.update_gauges();
    let Handles { metrics, core, auth, .. } = shared;
    let (stats, _, topics) =
        tokio::join!(core.stats(), metrics.refresh_totals(core), metrics.list_topics(core));
    metrics.render(stats, &topics.topics, auth.sessions.count())
}
