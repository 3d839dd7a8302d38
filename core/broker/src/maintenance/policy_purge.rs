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

use crate::metadata::{BarrierPurpose, CLUSTER};
use crate::node::Node;
use crate::node::cluster_events::Continuation;

/// Far longer than any proposal's deadline.
const GRACE: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(super) struct PolicyPurge {
    /// The ring version at the start of the pending read barrier.
    ring_version: Option<u64>,
    /// Since when each deleted policy has been unused, by the log index of its deletion.
    unused_since: BTreeMap<RaftIndex, Instant>,
}

impl Node {
    pub(super) fn start_policy_purge(&mut self) {
        let (cluster, purge) = (self.ctx.meta.cluster(), &mut self.retention.policy_purge);
        let is_due = self.ctx.meta.leads(CLUSTER) && cluster.retired_policies().next().is_some();
        let Some(ring) = cluster.topology().filter(|_| is_due && purge.ring_version.is_none()) else {
            return;
        };
        purge.ring_version = Some(ring.version);
        let groups: Vec<VnodeId> = ring.placements.keys().copied().chain([CLUSTER]).collect();
        self.ctx.start_read_barrier(BarrierPurpose::PolicyPurge, groups);
    }

    pub(crate) fn on_policy_purge_barrier(&mut self, confirmed: bool) {
        let (meta, now, purge) = (&self.ctx.meta, self.ctx.now, &mut self.retention.policy_purge);
        let stable = meta.cluster().topology().filter(|ring| ring.pending.is_none()).map(|ring| ring.version);
        if purge.ring_version.take() != stable || !confirmed || !meta.is_fully_loaded() || !meta.covers_ring()
        {
            return;
        }
        let mut unused: BTreeMap<&PolicyName, RaftIndex> = meta.cluster().retired_policies().collect();
        for name in meta.all_topics().filter_map(|(_, _, topic)| topic.policy.as_ref()) {
            unused.remove(name);
        }
        let since = |index: &RaftIndex| (*index, purge.unused_since.get(index).copied().unwrap_or(now));
        purge.unused_since = unused.values().map(since).collect();
        unused.retain(|_, index| now.since(purge.unused_since[index]) >= GRACE);
        let command = |(name, retired_at): (&PolicyName, _)| Command::PurgePolicy {
            name: Bytes::from(name.to_string()),
            retired_at,
        };
        for command in unused.into_iter().map(command).collect::<Vec<_>>() {
            self.ctx.propose_cluster(&command, Continuation::PurgePolicy);
        }
    }
}
