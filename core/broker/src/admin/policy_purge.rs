//! The second phase of deleting a policy: removes its definition once no vnode has a topic bound to it.
//!
//! A deleted policy takes no new bindings, but one that was accepted just before may still be in flight. The
//! leader of the cluster Raft group therefore looks twice, minutes apart, each time behind a read barrier on
//! every vnode.

use std::time::Duration;

use bytes::Bytes;
use metadata::cluster::Command;
use types::collections::SortedMap;
use types::{Instant, RaftIndex};

use super::census::Barriers;
use super::census::topics::BoundPolicies;
use super::job::Job;
use super::text;
use crate::context::Context;
use crate::metadata::CLUSTER;
use crate::runtime::tags::ClusterProposal;

/// Far longer than any proposal's deadline.
const GRACE: Duration = Duration::from_secs(300);

pub(super) async fn run(job: Job) {
    // Since when each deleted policy has been unused, by the log index of its deletion.
    let mut unused_since: SortedMap<RaftIndex, Instant> = SortedMap::new();
    loop {
        job.sleep(job.with(|ctx| ctx.rt.config.retention.interval).await).await;
        let mut unused = job.with(|ctx| deleted_policies(ctx)).await;
        if unused.is_empty() {
            continue;
        }
        let started_at = job.with(|ctx| ctx.rt.now).await;
        let Ok(bound) = job.ask_vnodes(BoundPolicies {}, Barriers::All, None).await.complete() else {
            continue;
        };
        // A trashed topic does not prevent the deletion of its policy, but keeps the definition.
        unused.retain(|(name, _)| !bound.live.contains(name) && !bound.trashed.contains(name));
        let now = job.with(|ctx| ctx.rt.now).await;
        let before = std::mem::take(&mut unused_since);
        for (name, retired_at) in unused {
            let since = before.get(&retired_at).copied().unwrap_or(now);
            unused_since.insert(retired_at, since);
            if started_at >= since.plus(GRACE) {
                let command = Command::PurgePolicy { name, retired_at };
                job.with(move |ctx| ctx.propose_cluster(&command, ClusterProposal::Ignore)).await;
            }
        }
    }
}

/// Empty unless it is this node's duty to purge them.
fn deleted_policies(ctx: &Context) -> Vec<(Bytes, RaftIndex)> {
    if !ctx.rt.is_serving() || !ctx.raft.leads(CLUSTER) {
        return Vec::new();
    }
    ctx.meta.cluster().retired_policies().map(|(name, index)| (text(name.as_str()), index)).collect()
}
