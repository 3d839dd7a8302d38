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

use super::census::{Barriers, Census, Question, Tally};
use super::cluster_wide::Waiter;
use super::text;
use crate::context::Context;
use crate::metadata::CLUSTER;
use crate::runtime::tags::ClusterProposal;
use crate::runtime::tags::admin::AdminTimer;

/// Far longer than any proposal's deadline.
const GRACE: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(super) struct PolicyPurge {
    /// When the pending census started, and the policies that had been deleted by then.
    pending: Option<(Instant, Vec<(Bytes, RaftIndex)>)>,
    /// Since when each deleted policy has been unused, by the log index of its deletion.
    unused_since: SortedMap<RaftIndex, Instant>,
}

impl PolicyPurge {
    pub(super) fn start(&mut self, ctx: &mut Context, census: &mut Census<Waiter>) {
        ctx.rt.after(ctx.rt.config.retention.interval, AdminTimer::PolicyPurge);
        let retired = ctx.meta.cluster().retired_policies();
        let retired: Vec<_> = retired.map(|(name, index)| (text(name.as_str()), index)).collect();
        if ctx.raft.leads(CLUSTER) && !retired.is_empty() && self.pending.is_none() {
            self.pending = Some((ctx.rt.now, retired));
            census.start(ctx, Waiter::PolicyPurge, Question::Policies, Barriers::All, None);
        }
    }

    pub(super) fn on_tally(&mut self, ctx: &mut Context, tally: Tally) {
        let (started_at, mut unused) = self.pending.take().expect("a census is pending");
        let Ok(found) = tally.complete() else { return };
        // A trashed topic does not prevent the deletion of its policy, but keeps the definition.
        unused.retain(|(name, _)| !found.names.contains(name) && !found.rows.contains_key(name));
        let since = |index| (index, self.unused_since.get(&index).copied().unwrap_or(ctx.rt.now));
        self.unused_since = unused.iter().map(|(_, index)| since(*index)).collect();
        for (name, retired_at) in unused {
            if started_at >= self.unused_since[&retired_at].plus(GRACE) {
                ctx.propose_cluster(&Command::PurgePolicy { name, retired_at }, ClusterProposal::Ignore);
            }
        }
    }
}
