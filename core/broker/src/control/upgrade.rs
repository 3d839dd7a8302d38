//! Raises machine versions and the on-disk format.
//!
//! - Every Raft group starts at the first version and rises only through an entry of its own log.
//! - The cluster Raft group rises when the cluster is created and when an operator finalizes. Each vnode's
//!   leader then follows it, so finalizing is one atomic decision, and completes by itself after any failure.
//! - Finalizing needs every registered node, not only Raft members, because any node may apply any command.

use metadata::machine::Version;
use metadata::{cluster, vnode};
use types::collections::SortedMap;
use types::{Instant, VnodeId};

use super::RECONCILE_INTERVAL;
use crate::api::action::{Action, StopReason};
use crate::api::config::{BootstrapMode, Config};
use crate::context::Context;
use crate::metadata::{CLUSTER, Catalog, FIRST_VNODE};
use crate::runtime::tags::{ClusterProposal, Proposal};

/// The part of the control loop that brings Raft groups to their version.
#[derive(Debug, Default)]
pub(super) struct Upgrader {
    /// When to repeat the proposal for a group that is still behind.
    retry_at: SortedMap<VnodeId, Instant>,
}

impl Upgrader {
    /// Proposes the upgrades that are due. Returns whether a local replica is behind and needs another pass.
    pub(super) fn reconcile(&mut self, ctx: &mut Context) -> bool {
        self.retry_at.retain(|_, at| *at > ctx.rt.now);
        let behind = groups_behind(ctx);
        for &(group, to) in &behind {
            // Until it is ready, the leader of an existing cluster may see a state that looks new.
            if self.retry_at.contains_key(&group) || !ctx.raft.is_ready_leader(group) {
                continue;
            }
            self.retry_at.insert(group, ctx.rt.now.plus(RECONCILE_INTERVAL));
            match group {
                CLUSTER => ctx.propose_cluster(&cluster::Command::Upgrade { to }, ClusterProposal::Ignore),
                _ => ctx.propose_to(group, &vnode::Command::Upgrade { to }, Proposal::Ignore),
            }
        }
        !behind.is_empty()
    }
}

/// The groups with a local replica that is below the version it should have, each with that version.
fn groups_behind(ctx: &Context) -> Vec<(VnodeId, Version)> {
    let config = &ctx.rt.config;
    let state = ctx.meta.cluster();
    let is_new = matches!(config.bootstrap, BootstrapMode::Create { .. }) && state.topology().is_none();
    let initial = initial_version(config);
    let cluster = (is_new && state.version() < initial).then_some((CLUSTER, initial));
    let vnodes = vnodes_behind(&ctx.meta).filter(|vnode| ctx.raft.hosts_group(*vnode));
    cluster.into_iter().chain(vnodes.map(|vnode| (vnode, state.version()))).collect()
}

/// The machine version of a cluster that this node creates.
pub(super) fn initial_version(config: &Config) -> Version {
    let build = config.build;
    config.machine_version_pin.map_or(build.version(), |pin| pin.clamp(build.version_min, build.version()))
}

/// The command that gives a new cluster the format of its machine version, unless it has that format.
pub(super) fn initial_flag(ctx: &Context) -> Option<cluster::Command> {
    let state = ctx.meta.cluster();
    let flag = ctx.rt.config.build.initial_flag(state.version()).filter(|flag| !state.is_enabled(flag))?;
    let capabilities = state.nodes().map(|(node, entry)| {
        // A joining node that lacks the flag will be refused when it registers.
        let may_support = entry.state == cluster::NodeState::Joining || entry.flags.contains(flag);
        let incarnation = entry.incarnation;
        let flags = vec![flag.into()];
        may_support.then_some(cluster::NodeCapabilities { node, incarnation, flags })
    });
    let capabilities = capabilities.collect::<Option<_>>()?;
    Some(cluster::Command::EnableFlag(cluster::EnableFlag { flag: flag.into(), capabilities }))
}

pub(crate) fn vnodes_behind(meta: &Catalog) -> impl Iterator<Item = VnodeId> {
    let state = meta.cluster();
    let vnodes = state.topology().into_iter().flat_map(|topology| topology.placements.keys().copied());
    let vnodes = vnodes.chain(state.topology().is_none().then_some(FIRST_VNODE));
    vnodes.filter(|vnode| meta.vnode_state(*vnode).version() < state.version())
}

/// Raises the data directories to the format of the enabled flags. The node then registers the new format.
pub(super) fn raise_format(ctx: &mut Context) {
    let format = enabled_format(ctx);
    // A node that only votes cannot write the marker of its log directory. It does so once it is back.
    if format > ctx.rt.config.format && ctx.meta.left_behind().is_none() && !ctx.raft.only_votes() {
        ctx.rt.config.format = format;
        ctx.rt.out.push(Action::RaiseFormat(format));
    }
}

pub(crate) fn enabled_format(ctx: &Context) -> u16 {
    let enabled = ctx.rt.config.build.flags().filter(|(flag, _)| ctx.meta.cluster().is_enabled(flag));
    enabled.map(|(_, format)| format).max().unwrap_or(0)
}

/// Stops the node and returns `false` if an enabled flag is not supported by this build.
pub(super) fn check_flags_supported(ctx: &mut Context) -> bool {
    let supported = &ctx.rt.config.identity.flags;
    let is_unknown = |flag: &&str| !supported.iter().any(|known| &**known == *flag);
    let unknown = ctx.meta.cluster().flags().map(cluster::FlagName::as_str).find(is_unknown);
    let Some(flag) = unknown.map(str::to_owned) else { return true };
    let known = supported.iter().map(|flag| flag.to_string()).collect();
    ctx.rt.stop(StopReason::UnknownFlag { flag, known });
    false
}
