//! Redirects requests that only the cluster's lease holder accepts. Other nodes reply with
//! `not_lease_holder`.

use anyhow::Context;
use client::{Client, Error, Options, Reason, Rebalancing, Resharding};

use crate::failure;
use crate::print;

/// A response that describes planned work and may carry a refusal.
pub(in crate::command) trait Plan {
    /// The error code, or `None` if the plan is accepted.
    fn refusal(&self) -> Option<&[u8]>;
}

impl Plan for Resharding {
    fn refusal(&self) -> Option<&[u8]> {
        self.refusal.as_deref()
    }
}

impl Plan for Rebalancing {
    fn refusal(&self) -> Option<&[u8]> {
        self.refusal.as_deref()
    }
}

/// Sends a request, redirecting once to the lease holder if necessary. Returns the client used and its
/// response. If the lease holder is unknown, returns the first node's response.
pub(in crate::command) async fn call<P: Plan>(
    client: &Client,
    options: &Options,
    send: impl AsyncFn(&Client) -> Result<P, Error>,
) -> anyhow::Result<(Client, P)> {
    let result = send(client).await;
    let needs_redirect = match &result {
        Ok(plan) => plan.refusal() == Some(Reason::NotLeaseHolder.as_str().as_bytes()),
        Err(error) => error.reason() == Some(Reason::NotLeaseHolder),
    };
    if !needs_redirect {
        return Ok((client.clone(), result?));
    }
    let status = client.cluster().await?;
    let leader = status.nodes.iter().find(|node| Some(node.node) == status.leader);
    let Some(address) = leader.and_then(|node| node.client.as_ref()) else {
        return Ok((client.clone(), result?));
    };
    if !options.direct_routing && !options.fallback_addresses.contains(&print::lossy(address)) {
        let cause = format!("--no-direct-routing forbids the redirect to {}", print::lossy(address));
        return Err(failure::error(Reason::NotLeaseHolder, cause));
    }
    let redirected = || format!("redirected to the leader at {}", print::lossy(address));
    let leader = Client::connect_with(Options { address: print::lossy(address), ..options.clone() })
        .await
        .with_context(redirected)?;
    let plan = send(&leader).await.with_context(redirected)?;
    Ok((leader, plan))
}

/// Converts a dry run's refusal into an error.
pub(in crate::command) fn ensure_allowed(plan: &impl Plan) -> anyhow::Result<()> {
    plan.refusal().map_or(Ok(()), |token| Err(failure::refusal(token)))
}
