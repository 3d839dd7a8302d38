//! Raises machine versions and the on-disk format, and reports the progress of a rolling upgrade.
//!
//! - Every Raft group starts at version 1 and rises only through an entry of its own log.
//! - The cluster Raft group rises when the cluster is created and when an operator finalizes. Each vnode's leader
//!   then follows it, so finalizing is one atomic decision, and completes by itself after any failure.
//! - Finalizing needs every registered node, not only Raft members, because all nodes apply all metadata.

use std::collections::BTreeMap;

use bytes::Bytes;
use metadata::cluster::{self, Command, NodeState};
use metadata::machine::Version;
use metadata::vnode::Vnode;
use types::{Instant, NodeId, VnodeId, quorum};
use wire::Reason;
use wire::response::{FormatFlag, UpgradeStatus};

use super::{RECONCILE_INTERVAL, advertised};
use crate::auth::users::cluster_error_reason;
use crate::metadata::CLUSTER;
use crate::node::Context;
use crate::node::cluster_events::{Continuation, Error};
use crate::{Action, BootstrapMode, Reply, RequestId};

/// Size of a response frame without its payload, rounded up.
const REPLY_OVERHEAD_BYTES: usize = 16;

/// Identifies a proposal made by this module.
#[derive(Clone, Copy, Debug)]
pub(crate) enum UpgradeProposal {
    /// Sets the version of a new cluster.
    Initial,
    /// Changes nothing. Once it is applied, the local node table is at least as recent as the request.
    Barrier(RequestId),
    Finalize(RequestId),
}

/// The part of the control loop that brings Raft groups to their version.
#[derive(Debug, Default)]
pub(super) struct Upgrader {
    /// When to repeat the proposal for a group that is still behind.
    retry_at: BTreeMap<VnodeId, Instant>,
}

impl Upgrader {
    /// Proposes the upgrades that are due. Returns whether a local replica is behind and needs another pass.
    pub(super) fn tick(&mut self, ctx: &mut Context) -> bool {
        self.retry_at.retain(|_, at| *at > ctx.now);
        let behind = groups_behind(ctx);
        for &(group, to) in &behind {
            // Until it is ready, the leader of an existing cluster may see a state that looks new.
            if self.retry_at.contains_key(&group) || !ctx.meta.group(group).is_some_and(raft::Group::is_ready)
            {
                continue;
            }
            self.retry_at.insert(group, ctx.now.plus(RECONCILE_INTERVAL));
            match group {
                CLUSTER => propose(ctx, to, UpgradeProposal::Initial),
                vnode => ctx.upgrade_vnode(vnode, to),
            }
        }
        !behind.is_empty()
    }
}

/// The groups with a local replica that is below the version it should have, each with that version.
fn groups_behind(ctx: &Context) -> Vec<(VnodeId, Version)> {
    let (config, state) = (&ctx.config, ctx.meta.cluster());
    let is_new = matches!(config.bootstrap, BootstrapMode::Create { .. }) && state.topology().is_none();
    let initial = config.machine_version_pin.into_iter().fold(config.build.version(), Ord::min);
    let cluster = (is_new && state.version() < initial).then_some((CLUSTER, initial));
    let vnodes = vnodes_behind(ctx).filter(|vnode| ctx.meta.hosts_group(*vnode));
    cluster.into_iter().chain(vnodes.map(|vnode| (vnode, state.version()))).collect()
}

fn vnodes_behind(ctx: &Context) -> impl Iterator<Item = VnodeId> {
    let state = ctx.meta.cluster();
    let vnodes = state.topology().into_iter().flat_map(|topology| topology.placements.keys().copied());
    vnodes.filter(|vnode| ctx.meta.vnode_state(*vnode).version() < state.version())
}

/// Raises the data directories to the format of the enabled flags. The node then registers the new format.
pub(super) fn raise_format(ctx: &mut Context) {
    let format = enabled_format(ctx);
    if format > ctx.config.format {
        ctx.config.format = format;
        ctx.out.push(Action::RaiseFormat(format));
    }
}

fn enabled_format(ctx: &Context) -> u16 {
    let enabled = ctx.config.build.flags().filter(|(flag, _)| ctx.meta.cluster().is_enabled(flag));
    enabled.map(|(_, format)| format).max().unwrap_or(0)
}

/// Answers `upgrade_status`. With `stop`, takes time linear in the total number of segments.
pub(super) fn report(ctx: &Context, stop: Option<NodeId>) -> Result<Reply, Reason> {
    let mut status = status(ctx);
    if let Some(node) = stop {
        ctx.meta.cluster().node(node).ok_or(Reason::NoSuchNode)?;
        // An unloaded vnode may have segments on the node.
        if !ctx.meta.is_fully_loaded() {
            return Err(Reason::Unavailable);
        }
        status.segments_at_risk = segments_needing(ctx, node) as u64;
    }
    if status.encoded_len() + REPLY_OVERHEAD_BYTES > ctx.config.frame_bytes_max {
        return Err(Reason::Unsupported);
    }
    Ok(Reply::UpgradeStatus(Box::new(status)))
}

/// Counts the segments whose other live replicas need not include one with every acknowledged record. That
/// applies to sealed segments too, because repair may not have completed all their replicas. Also counts the
/// active segments whose successor could not be placed.
fn segments_needing(ctx: &Context, node: NodeId) -> usize {
    let remains = |other: &&NodeId| **other != node && ctx.liveness.is_usable(**other);
    ctx.meta
        .vnodes()
        .flat_map(Vnode::segments)
        .filter(|(id, segment)| {
            let set = &segment.replicas;
            set.contains(&node) && set.iter().filter(remains).count() < quorum::seal_count(set.len())
                || segment.sealed_at().is_none() && ctx.placement_needs(id.range.topic, node)
        })
        .count()
}

/// Whether the flag would raise the format, and so end rollback, although a node is pinned to keep it possible.
pub(super) fn is_flag_pinned(ctx: &Context, flag: &str) -> bool {
    let UpgradeStatus { flags, nodes, machine_version, target_version, .. } = status(ctx);
    machine_version < target_version
        && flags.iter().any(|other| other.name == flag)
        && nodes.iter().any(|node| node.pin.is_some_and(|pin| pin < target_version))
}

fn status(ctx: &Context) -> UpgradeStatus {
    let (build, state) = (ctx.config.build, ctx.meta.cluster());
    let describe = |(id, node): (NodeId, &cluster::Node)| {
        advertised::build_of(node, node.state != NodeState::Joining && ctx.liveness.is_usable(id))
    };
    let mut nodes: Vec<_> = state.nodes().map(describe).collect();
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    let version = state.version().0;
    let target = nodes.iter().map(|node| node.machine_version_max).fold(build.version().0, Ord::max);
    let format = nodes.iter().map(|node| node.format).fold(enabled_format(ctx), Ord::max);
    // Beyond what this build knows, the best answer is the release of the newest node.
    let newest = nodes.iter().max_by_key(|node| (node.machine_version_max, node.format_max));
    let newest = newest.map(|node| node.release.clone()).unwrap_or_default();
    let floor = |version, format| build.floor(Version(version), format).map_or(newest.clone(), Bytes::from);
    let flags = build
        .flags()
        .filter(|(flag, to)| !state.is_enabled(flag) && nodes.iter().any(|node| node.format < *to));
    let flags = flags.map(|(flag, to)| FormatFlag {
        name: flag.into(),
        format: to,
        floor: floor(version, format.max(to)),
    });
    UpgradeStatus {
        machine_version: version,
        target_version: target,
        vnodes_behind: u32::try_from(vnodes_behind(ctx).count()).unwrap_or(u32::MAX),
        floor: floor(version, format),
        finalized_floor: floor(target, format),
        segments_at_risk: 0,
        flags: flags.collect(),
        nodes,
    }
}

/// Starts `finalize_upgrade`. [`on_result`] replies.
pub(super) fn finalize(ctx: &mut Context, id: RequestId) {
    propose(ctx, Version::FIRST, UpgradeProposal::Barrier(id));
}

pub(crate) fn on_result(ctx: &mut Context, proposal: UpgradeProposal, result: Result<cluster::Reply, Error>) {
    use UpgradeProposal::{Barrier, Finalize, Initial};
    match (proposal, result) {
        (Initial, _) => {}
        (Barrier(id) | Finalize(id), Err(error)) => ctx.reply(id, Reply::Failed(cluster_error_reason(error))),
        (Finalize(id), Ok(_)) => ctx.reply(id, Reply::Done),
        (Barrier(id), Ok(_)) => {
            let status = status(ctx);
            if status.blockers().next().is_some() {
                return ctx.reply(id, Reply::Failed(Reason::UpgradePending));
            }
            propose(ctx, Version(status.target_version), Finalize(id));
        }
    }
}

fn propose(ctx: &mut Context, to: Version, proposal: UpgradeProposal) {
    ctx.propose_cluster(&Command::Upgrade { to }, Continuation::Upgrade(proposal));
}
