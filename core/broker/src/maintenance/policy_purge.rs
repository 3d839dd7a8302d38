//! The second phase of deleting a policy: removes its definition once no vnode has a topic bound to it.
//!
//! A deleted policy takes no new bindings, but one that was accepted just before may still be in flight. The
//! leader of the cluster Raft group therefore looks twice, minutes apart, each time behind a read barrier on
//! every vnode.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use metadata::cluster::{Command, PolicyName};
use types::{Instant, RaftIndex, VnodeId};

use crate::context::Context;
use crate::metadata::CLUSTER;
use crate::runtime::tags::{Barrier, ClusterProposal};

/// Far longer than any proposal's deadline.
const GRACE: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(super) struct PolicyPurge {
    /// The ring version at the start of the pending read barrier.
    ring_version: Option<u64>,
    /// Since when each deleted policy has been unused, by the log index of its deletion.
    unused_since: BTreeMap<RaftIndex, Instant>,
}

impl PolicyPurge {
    pub(super) fn start(&mut self, ctx: &mut Context) {
        let cluster = ctx.meta.cluster();
        let is_due = ctx.meta.leads(CLUSTER) && cluster.retired_policies().next().is_some();
        let Some(ring) = cluster.topology().filter(|_| is_due && self.ring_version.is_none()) else {
            return;
        };
        self.ring_version = Some(ring.version);
        let groups: Vec<VnodeId> = ring.placements.keys().copied().chain([CLUSTER]).collect();
        ctx.meta.start_read_barrier(&mut ctx.rt, Barrier::PolicyPurge, groups);
    }

    pub(super) fn on_barrier(&mut self, ctx: &mut Context, confirmed: bool) {
        let (meta, now) = (&ctx.meta, ctx.rt.now);
        let stable = meta.cluster().topology().filter(|ring| ring.pending.is_none()).map(|ring| ring.version);
        if self.ring_version.take() != stable || !confirmed || !meta.is_fully_loaded() || !meta.covers_ring()
        {
            return;
        }
        let mut unused: BTreeMap<&PolicyName, RaftIndex> = meta.cluster().retired_policies().collect();
        for name in meta.all_topics().filter_map(|(_, _, topic)| topic.policy.as_ref()) {
            unused.remove(name);
        }
        let since = |index: &RaftIndex| (*index, self.unused_since.get(index).copied().unwrap_or(now));
        self.unused_since = unused.values().map(since).collect();
        unused.retain(|_, index| now.since(self.unused_since[index]) >= GRACE);
        let command = |(name, retired_at): (&PolicyName, _)| Command::PurgePolicy {
            name: Bytes::from(name.to_string()),
            retired_at,
        };
        for command in unused.into_iter().map(command).collect::<Vec<_>>() {
            ctx.propose_cluster(&command, ClusterProposal::Ignore);
        }
    }
}
