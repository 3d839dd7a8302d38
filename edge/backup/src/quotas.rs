//! Reads and restores the cluster's quotas.

use types::quota::{Kind, Quotas};
use types::settings::Changes;

use crate::Result;
use crate::cluster::{Cluster, retry};

pub(crate) async fn list(cluster: &Cluster) -> Result<Quotas> {
    retry(async || cluster.client.list_quotas().await).await
}

/// Adds the quotas that the cluster lacks, and returns warnings of the rest. A restore of named topics adds none,
/// because they would affect the clients of other topics.
pub(crate) async fn restore(
    cluster: &Cluster,
    wanted: &Quotas,
    is_named: bool,
    dry_run: bool,
) -> Result<Vec<String>> {
    let existing = list(cluster).await?;
    let mut warnings = Vec::new();
    let mut requests = Vec::new();
    for (entity, rates) in wanted.iter() {
        let mut changes = Changes::new();
        for kind in Kind::ALL {
            let name = kind.name();
            let Some(rate) = rates.get(name) else { continue };
            let current = existing.rate(entity, kind);
            if current.is_none() {
                changes.insert(name.to_owned(), Some(rate.to_owned()));
            } else if current != wanted.rate(entity, kind) {
                warnings.push(format!(
                    "the quota {name}={rate} of {entity} is not restored: the cluster keeps its own"
                ));
            }
        }
        if changes.is_empty() {
            continue;
        } else if is_named {
            return Ok(vec!["the quotas are not restored: they would also apply to other topics".to_owned()]);
        }
        let entity = Box::new(entity.clone());
        requests.push(wire::Request::SetQuota { entity, rates: changes.into(), dry_run });
    }
    // Each waits for an fsync, and there can be thousands.
    Box::pin(cluster.share(requests, async |cluster, requests| {
        for request in requests {
            cluster.call(request).await?;
        }
        Ok(())
    }))
    .await?;
    Ok(warnings)
}
