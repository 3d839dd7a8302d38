//! Cluster-wide feature flags: listing and enabling them.
//!
//! A flag can be enabled only while every node is alive and advertises support for it, and the state machine
//! checks again when it applies the command. Flags cannot be disabled. A node stops if an enabled flag is
//! unknown to its build.

use std::time::Duration;

use bytes::Bytes;
use metadata::cluster::{self, Command, EnableFlag, FlagName, NodeCapabilities};
use peer::Message;
use types::collections::SharedSort;
use types::{Codec, NodeId};
use wire::response::{Flag, FlagEnabled, Flags};
use wire::{Payload, Reason};

use super::{Admin, Outcome, page, propose_cluster, ready, refusal, text, upgrade};
use crate::api::build::Build;
use crate::api::event::RequestId;
use crate::context::Context;
use crate::control::advertised;
use crate::jobs::Jobs;
use crate::runtime::liveness::Health;
use crate::runtime::tags::admin::ClusterChange;

/// Lists the flags that this build supports or that are enabled.
pub(crate) fn list(ctx: &Context) -> Outcome {
    let state = ctx.meta.cluster();
    let supported = &ctx.rt.config.identity.flags;
    let mut names: Vec<&str> = supported.iter().map(|flag| &**flag).collect();
    names.extend(state.flags().map(FlagName::as_str));
    names.shared_sort();
    names.dedup();
    let flags = names.into_iter().map(|name| Flag {
        name: text(name),
        known: supported.iter().any(|flag| &**flag == name),
        enabled: state.is_enabled(name),
        unsupported_by: nodes_blocking_flag(ctx, name),
    });
    let budget = ctx.rt.config.frame_bytes_max.saturating_sub(page::REPLY_OVERHEAD_BYTES);
    let (flags, _) = page::take_fitting(flags, 0, budget, Flag::encoded_len)?;
    ready(Payload::Flags(Flags { flags }))
}

/// Names of the nodes that do not appear alive from here, or do not support `flag`.
fn nodes_blocking_flag(ctx: &Context, flag: &str) -> Vec<Bytes> {
    let is_alive = |id: NodeId| ctx.rt.liveness.health(id) == Health::Alive;
    let nodes = ctx.meta.cluster().nodes();
    let blocking = nodes.filter(|(id, node)| !is_alive(*id) || !node.flags.contains(flag));
    blocking.map(|(_, node)| text(node.name.as_str())).collect()
}

pub(crate) fn enable(
    ctx: &mut Context,
    jobs: &mut Jobs<Admin>,
    id: RequestId,
    flag: Bytes,
    dry_run: bool,
) -> Outcome {
    let name = FlagName::new(&flag).map_err(|_| Reason::InvalidFlag)?;
    if name.as_str().starts_with(advertised::PREFIX) {
        return Err(Reason::InvalidFlag);
    }
    // Using a flag name as the trigger saves an api key in the real protocol.
    let is_canary = ctx.rt.config.build == Build::CANARY && name.as_str() == "canary-command";
    if is_canary && !dry_run {
        return send_canary(ctx, jobs, id);
    }
    let is_enabled = ctx.meta.cluster().is_enabled(name.as_str());
    let blocking = if is_enabled || is_canary { Vec::new() } else { nodes_blocking_flag(ctx, name.as_str()) };
    let refused = (!blocking.is_empty())
        .then_some(Reason::FlagUnsupported)
        .or_else(|| upgrade::is_flag_pinned(ctx, name.as_str()).then_some(Reason::UpgradePending));
    let refusal = refusal(refused, dry_run)?;
    if dry_run {
        return ready(Payload::FlagEnabled(FlagEnabled { refusal, unsupported_by: blocking }));
    }
    let seen = |(node, entry): (NodeId, &cluster::Node)| NodeCapabilities {
        node,
        incarnation: entry.incarnation,
        flags: entry.flags.iter().map(|flag| text(flag.as_str())).collect(),
    };
    let capabilities = ctx.meta.cluster().nodes().map(seen).collect();
    propose_cluster(ctx, id, &Command::EnableFlag(EnableFlag { flag, capabilities }), ClusterChange::Flag)
}

/// Imitates a future release for the upgrade drill: sends every peer a request that it cannot understand, and
/// proposes a command of the next machine version. The client gets the command's result.
fn send_canary(ctx: &mut Context, jobs: &mut Jobs<Admin>, id: RequestId) -> Outcome {
    for (to, _) in ctx.meta.cluster().nodes().filter(|(node, _)| ctx.raft.is_connected(*node)) {
        let request = Message::Job { leader_of: None, kind: u8::MAX, body: Bytes::from_static(b"canary") };
        jobs.spawn(move |job| async move {
            job.rpc(to, request, Duration::from_secs(1)).await;
        });
    }
    propose_cluster(ctx, id, &Command::Noop { version: Build::CANARY.version() }, ClusterChange::Flag)
}
