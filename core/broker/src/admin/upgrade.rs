//! Reports the progress of a rolling upgrade, and finalizes it.
//!
//! Finalizing needs every registered node, not only Raft members, because any node may apply any command.

use bytes::Bytes;
use metadata::cluster::{self, Command, NodeState};
use metadata::machine::Version;
use types::collections::SharedSort;
use types::{Codec, NodeId};
use wire::response::{FormatFlag, UpgradeStatus};
use wire::{Payload, Reason};

use super::{Outcome, propose_cluster, ready};
use crate::api::event::RequestId;
use crate::context::Context;
use crate::control::advertised;
use crate::control::upgrade::{enabled_format, vnodes_behind};
use crate::runtime::tags::admin::ClusterChange;

/// Size of a response frame without its payload, rounded up.
const REPLY_OVERHEAD_BYTES: usize = 16;

/// Answers `upgrade_status`.
pub(crate) fn report(ctx: &Context, segments_at_risk: u64) -> Outcome {
    let status = UpgradeStatus { segments_at_risk, ..status(ctx) };
    if status.encoded_len() + REPLY_OVERHEAD_BYTES > ctx.rt.config.frame_bytes_max {
        return Err(Reason::Unsupported);
    }
    ready(Payload::UpgradeStatus(Box::new(status)))
}

/// Whether the flag would raise the format, and so end rollback, although a node is pinned to keep it
/// possible.
pub(super) fn is_flag_pinned(ctx: &Context, flag: &str) -> bool {
    let UpgradeStatus { flags, nodes, machine_version, target_version, floor, .. } = status(ctx);
    machine_version < target_version
        && flags.iter().any(|other| other.name == flag && other.floor != floor)
        && nodes.iter().any(|node| node.pin.is_some_and(|pin| pin < target_version))
}

fn status(ctx: &Context) -> UpgradeStatus {
    let build = ctx.rt.config.build;
    let state = ctx.meta.cluster();
    let describe = |(id, node): (NodeId, &cluster::Node)| {
        advertised::build_of(node, node.state != NodeState::Joining && ctx.rt.liveness.is_usable(id))
    };
    let mut nodes: Vec<_> = state.nodes().map(describe).collect();
    nodes.shared_sort_by(|a, b| a.name.cmp(&b.name));
    let version = state.version().0;
    let target = nodes.iter().map(|node| node.machine_version_max).fold(build.version().0, Ord::max);
    let format = nodes.iter().map(|node| node.format).fold(enabled_format(ctx), Ord::max);
    // Beyond what this build knows, the best answer is the release of the newest node.
    let newest = nodes.iter().max_by_key(|node| (node.machine_version_max, node.format_max));
    let newest = newest.map(|node| node.release.clone()).unwrap_or_default();
    let floor = |version, format| build.floor(Version(version), format).map_or(newest.clone(), Bytes::from);
    let flags = build.flags().filter(|(_, to)| {
        enabled_format(ctx) < *to && nodes.iter().any(|node| (1..*to).contains(&node.format))
    });
    let flags = flags.map(|(flag, to)| FormatFlag {
        name: flag.into(),
        format: to,
        floor: floor(version, format.max(to)),
    });
    UpgradeStatus {
        machine_version: version,
        target_version: target,
        vnodes_behind: u32::try_from(vnodes_behind(&ctx.meta).count()).unwrap_or(u32::MAX),
        floor: floor(version, format),
        finalized_floor: floor(target, format),
        segments_at_risk: 0,
        flags: flags.collect(),
        nodes,
    }
}

/// Brings the local node table up to date. [`raise_version`] continues.
pub(crate) fn finalize(ctx: &mut Context, id: RequestId) -> Outcome {
    propose_cluster(ctx, id, &Command::Upgrade { to: Version::FIRST }, ClusterChange::UpgradeBarrier)
}

pub(super) fn raise_version(ctx: &mut Context, id: RequestId) -> Outcome {
    let status = status(ctx);
    if status.blockers().next().is_some() {
        return Err(Reason::UpgradePending);
    }
    propose_cluster(ctx, id, &Command::Upgrade { to: Version(status.target_version) }, ClusterChange::Plain)
}
