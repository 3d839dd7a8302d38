//! Decides when the ring grows by itself, on the leader of the cluster Raft group. `ring` carries out each split.
//!
//! The ring gets one vnode for each settled node, and never loses one unasked. Whether it may grow is stored in the
//! cluster's metadata, so that a new leader respects an operator's `reshard`, and the pause after a rollback.

use std::time::Duration;

use metadata::cluster::{Command, RollbackCause, Topology, VnodeCount};
use placement::vnodes::{Goals, Planner, Reason};
use types::collections::SortedSet;
use types::{Instant, NodeId};

use super::survey::{Report, Survey};
use super::vnode_balancer::{automatic_planner, settled_nodes};
use super::vnode_placer::{is_finalized, vnode_size};
use super::vnode_status::Wait;
use super::{advertised, upgrade};
use crate::api::action::LogEvent;
use crate::context::Context;
use crate::metadata::{CLUSTER, Catalog, nodes};
use crate::runtime::ClusterResult;
use crate::runtime::tags::control::ControlClusterProposal;

/// A split freezes its topics, so one that has failed is not tried again soon.
const ROLLBACK_PAUSE_MS: u64 = 3_600_000;
/// How long the balancing of members gives way to a split that cannot begin.
const PRIORITY_TIME: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(super) struct RingGrowth {
    /// What this node has yet to store. It applies here already.
    pub(super) unstored: Option<VnodeCount>,
    in_flight: Option<VnodeCount>,
    /// Since when the next split has been due.
    due_since: Option<Instant>,
}

impl RingGrowth {
    pub(super) fn count(&self, meta: &Catalog) -> VnodeCount {
        self.unstored.unwrap_or(meta.cluster().vnode_count())
    }

    pub(super) fn set_count(&mut self, ctx: &mut Context, count: VnodeCount) {
        if is_finalized(&ctx.meta) && count != self.count(&ctx.meta) {
            self.unstored = Some(count);
            self.store(ctx);
        }
    }

    pub(super) fn on_rollback(&mut self, ctx: &mut Context, cause: RollbackCause) {
        ctx.log(LogEvent::ReshardRolledBack { cause: cause.as_str() });
        if self.count(&ctx.meta) != VnodeCount::Fixed {
            let at = ctx.rt.wall;
            self.set_count(ctx, VnodeCount::RolledBack { at, cause });
        }
    }

    /// Repeats the proposal until it has succeeded, or another node leads.
    pub(super) fn store(&mut self, ctx: &mut Context) {
        if !ctx.raft.leads(CLUSTER) {
            self.unstored = None;
        }
        if let Some(count) = self.unstored.filter(|_| self.in_flight.is_none()) {
            self.in_flight = Some(count);
            ctx.propose_cluster(&Command::SetVnodeCount(count), ControlClusterProposal::VnodeCount);
        }
    }

    pub(super) fn on_result(&mut self, result: &ClusterResult) {
        let proposed = self.in_flight.take();
        if result.is_ok() && proposed == self.unstored {
            self.unstored = None;
        }
    }

    /// Whether a split may begin now.
    pub(super) fn reconcile(&mut self, ctx: &Context, survey: &mut Survey) -> bool {
        let now = ctx.rt.now;
        let topology = ctx.meta.cluster().topology().filter(|topology| topology.pending.is_none());
        let is_due = ctx.raft.leads(CLUSTER)
            && self.splits_left(ctx, settled_nodes(ctx).len()) > 0
            && self.rollback_pause(ctx).is_none();
        let Some(topology) = topology.filter(|_| is_due) else {
            self.due_since = None;
            return false;
        };
        self.due_since.get_or_insert(now);
        survey.current(now).is_some_and(|report| obstacle(ctx, topology, report).is_none())
    }

    /// Whether a split is about to begin.
    pub(super) fn has_priority(&self, now: Instant) -> bool {
        self.due_since.is_some_and(|since| now.since(since) < PRIORITY_TIME)
    }

    /// The splits that a cluster of `node_count` nodes would make by itself, including a pending one.
    pub(super) fn splits_left(&self, ctx: &Context, node_count: usize) -> usize {
        let config = &ctx.rt.config;
        let is_on = is_finalized(&ctx.meta)
            && config.balance_delay().is_some()
            && self.count(&ctx.meta) != VnodeCount::Fixed;
        let Some(topology) = ctx.meta.cluster().topology().filter(|_| is_on) else { return 0 };
        node_count.min(config.automatic_vnodes_max).saturating_sub(topology.ring.len())
    }

    /// The last rollback, while it is recent. A time far in the future, from a wrong clock, stops nothing.
    pub(super) fn rollback_pause(&self, ctx: &Context) -> Option<Wait> {
        let VnodeCount::RolledBack { at, cause } = self.count(&ctx.meta) else { return None };
        let remaining_ms = ROLLBACK_PAUSE_MS.checked_sub(ctx.rt.wall.0.abs_diff(at.0))?;
        Some(Wait::RolledBack { cause, remaining_ms })
    }
}

/// What a split that is due waits for.
pub(super) fn obstacle(ctx: &Context, topology: &Topology, report: &Report) -> Option<Wait> {
    let mut planner = automatic_planner(ctx);
    if is_upgrading(&ctx.meta, &planner.up) {
        return Some(Wait::Upgrade);
    }
    let (source, _) = topology.ring.largest()?;
    let source_members = topology.placements.get(&source)?;
    if let Some(absent) = source_members.iter().find(|node| !planner.up.contains(node)) {
        return Some(Wait::Absent(*absent));
    }
    planner.goals = Goals { grows_groups: planner.goals.grows_groups, ..Goals::default() };
    if let Some(step) =
        planner.next_step(&topology.placements).filter(|step| step.reason == Reason::FiveMembers)
    {
        return Some(Wait::Members(step.vnode));
    }
    // Another vnode's absent member stops nothing.
    for (vnode, members) in &topology.placements {
        if members.iter().all(|node| planner.up.contains(node)) && !report.has_members(*vnode, members) {
            return Some(Wait::Members(*vnode));
        }
    }
    // The topics must not tolerate fewer failures on their new vnode.
    let members = new_members(ctx, &planner, source_members);
    let is_weaker = members.len() < source_members.len() || !planner.keeps_zones(source_members, &members);
    if is_weaker && let Some(unsettled) = planner.up.difference(&planner.settled).next() {
        return Some(Wait::Unsettled(*unsettled));
    }
    report.is_cutting.then_some(Wait::Backup)
}

/// The members of a vnode that takes topics from one with `source_members`.
pub(super) fn new_members(ctx: &Context, planner: &Planner, source_members: &[NodeId]) -> Vec<NodeId> {
    let Some(topology) = ctx.meta.cluster().topology() else { return Vec::new() };
    let size = vnode_size(ctx, source_members, &nodes::node_view(&ctx.rt, &ctx.meta));
    planner.new_members(&topology.placements, size)
}

/// Whether the nodes run different releases, or a vnode has yet to follow the cluster's version.
fn is_upgrading(meta: &Catalog, up: &SortedSet<NodeId>) -> bool {
    let rows = up.iter().filter_map(|node| meta.cluster().node(*node));
    let releases: SortedSet<_> = rows.map(|row| advertised::build_of(row, true).release).collect();
    releases.len() > 1 || upgrade::vnodes_behind(meta).next().is_some()
}
