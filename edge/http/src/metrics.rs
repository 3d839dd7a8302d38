//! Collects the two forms of `/metrics`. Both use the last known values if the core does not answer in time.
//!
//! There is no caller for the metrics token, or if logins are turned off.

use std::sync::Arc;

use server::http_ports::Handles;
use server::metrics::{JsonSnapshot, RestrictedReader, encode};
use wire::Reason;

use crate::caller::Caller;

/// The JSON form, which is also each event of `/stream`.
pub(super) async fn snapshot(shared: &Handles, caller: Option<&Caller>) -> Result<JsonSnapshot, Reason> {
    let Handles { metrics, core, auth, config, .. } = shared;
    let (_, mut topics) = tokio::join!(metrics.refresh_totals(core), metrics.list_topics(core));
    if let Some(reader) = restricted(caller).await? {
        topics = Arc::new(reader.filter_topics(&topics).await.ok_or(Reason::Unavailable)?);
    }
    Ok(metrics.json_snapshot(topics, auth.sessions.count(), config.metrics.tls_required))
}

/// The Prometheus text form.
pub(super) async fn exposition(shared: &Handles, caller: Option<&Caller>) -> Result<String, Reason> {
    shared.budgets.update_gauges();
    let Handles { metrics, core, auth, .. } = shared;
    let (stats, _, topics) =
        tokio::join!(core.stats(), metrics.refresh_totals(core), metrics.list_topics(core));
    let mut families = metrics.gather(stats, &topics.topics, auth.sessions.count());
    if let Some(reader) = restricted(caller).await? {
        families = reader.filter_families(families).await.ok_or(Reason::Unavailable)?;
    }
    Ok(encode(families))
}

async fn restricted(caller: Option<&Caller>) -> Result<Option<RestrictedReader<'_>>, Reason> {
    let Some(caller) = caller else { return Ok(None) };
    let is_restricted = !caller.user.permissions.admin && caller.has_deny_rules().await?;
    let reader = RestrictedReader { core: &caller.shared.core, session: &caller.session };
    Ok(is_restricted.then_some(reader))
}
