//! Keeps this node's summaries of the other vnodes recent, because the limits on topics and ranges count on them.

use std::time::Duration;

use types::collections::SortedMap;
use types::{Instant, VnodeId};

use super::Admin;
use super::census::topics::Summarize;
use super::census::{Barriers, sources};
use crate::context::Context;
use crate::runtime::tags::admin::AdminTimer;

/// A node asks one peer for summaries at this interval, so its traffic does not grow with the cluster.
pub(super) const SUMMARY_INTERVAL: Duration = Duration::from_secs(5);
const SUMMARY_AGE_MIN: Duration = Duration::from_millis(100);

/// When each vnode was last asked for its summary.
pub(super) type SummariesAsked = SortedMap<VnodeId, Instant>;

pub(super) fn summarized_vnodes(ctx: &Context) -> Vec<VnodeId> {
    ctx.summaries.summarized_vnodes(&ctx.meta).map(|(vnode, _)| vnode).collect()
}

impl Admin {
    /// Asks a member of the vnode that has waited longest about all that member's vnodes.
    pub(super) fn refresh_oldest_summaries(&mut self, ctx: &mut Context) {
        ctx.rt.after(SUMMARY_INTERVAL, AdminTimer::Summaries);
        self.summaries_asked.retain(|vnode, _| !ctx.meta.is_removed(*vnode));
        let source = |(vnode, _)| Some((vnode, sources(ctx, vnode).pop()?));
        let vnodes: SortedMap<_, _> = ctx.summaries.summarized_vnodes(&ctx.meta).filter_map(source).collect();
        // Nodes start at different vnodes, so that they do not all ask the same peer.
        let salt = ctx.rt.config.node.0 as u64;
        let oldest = vnodes.iter().min_by_key(|(vnode, _)| (self.summaries_asked.get(vnode), vnode.0 ^ salt));
        let peer = oldest.map(|(_, node)| node);
        self.refresh_summaries(ctx, |vnode| peer.is_some() && vnodes.get(&vnode) == peer);
    }

    pub(super) fn refresh_summaries(&mut self, ctx: &mut Context, include: impl Fn(VnodeId) -> bool) {
        let now = ctx.rt.now;
        let is_due =
            |vnode| self.summaries_asked.get(&vnode).is_none_or(|at| now.since(*at) >= SUMMARY_AGE_MIN);
        let vnodes = ctx.summaries.summarized_vnodes(&ctx.meta).map(|(vnode, _)| vnode);
        let vnodes: Vec<VnodeId> = vnodes.filter(|vnode| include(*vnode) && is_due(*vnode)).collect();
        self.summaries_asked.extend(vnodes.iter().map(|vnode| (*vnode, now)));
        if !vnodes.is_empty() {
            self.jobs.spawn(move |job| async move {
                job.ask_vnodes(Summarize {}, Barriers::None, Some(vnodes)).await;
            });
        }
    }
}
