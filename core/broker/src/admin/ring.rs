//! Describes the ring, and plans reshards and rebalances. `control` carries them out.

use metadata::machine::Version;
use placement::rebalance::Change;
use placement::reshard;
use types::Codec;
use wire::response::{RaftGroupStatus, Rebalancing, Resharding, RingPage, RingStep, VnodeInfo, VnodeMove};
use wire::{Payload, Reason, Str};

use super::{count, page, refusal};
use crate::context::Context;
use crate::control::{self, Control};
use crate::metadata::CLUSTER;

/// Size of a ring page, excluding its vnodes.
const RING_OVERHEAD_BYTES: usize = 6 + 8 + 4 + 1;

/// Builds a ring page. Each vnode's member status is filled in later.
pub(super) fn ring_page(ctx: &Context, from_token: u32, max: u32) -> Result<RingPage, Reason> {
    let meta = &ctx.meta;
    let topology = meta.cluster().topology().ok_or(Reason::NoRing)?;
    let token_ranges = topology.ring.token_ranges().filter(|(_, token_range)| token_range.upto >= from_token);
    let vnodes = token_ranges.map(|(vnode, token_range)| VnodeInfo {
        vnode,
        token: token_range.upto,
        hash_slots: token_range.slot_count(),
        members: topology.placements.get(&vnode).cloned().unwrap_or_default(),
        leader: ctx.raft.leader_hint(meta, vnode),
        topics: count(ctx.summaries.vnode_topic_count(meta, vnode)),
        group: RaftGroupStatus::default(),
    });
    let budget = ctx.rt.config.frame_bytes_max.saturating_sub(RING_OVERHEAD_BYTES);
    let (vnodes, more) = page::take_fitting(vnodes, max, budget, VnodeInfo::max_encoded_len)?;
    Ok(RingPage { version: topology.version, vnodes, more })
}

pub(super) fn reshard(
    ctx: &mut Context,
    control: &mut Control,
    to: u32,
    dry_run: bool,
) -> Result<Payload, Reason> {
    let topology = ctx.meta.cluster().topology().ok_or(Reason::NoRing)?;
    // Plan from the ring that any pending change will produce.
    let ring = topology.ring_after();
    let from = count(ring.len());
    if to == wire::request::AUTOMATIC_VNODES {
        return reshard_automatically(ctx, control, from, dry_run);
    }
    let plan = reshard::plan(&ring, topology.next_vnode, to as usize).map_err(|error| match error {
        reshard::Error::EmptyRing => Reason::NoRing,
        reshard::Error::InvalidVnodeCount => Reason::InvalidVnodeCount,
    })?;
    let refusal = check_leader(ctx, dry_run)?;
    if !dry_run {
        control.set_target_vnode_count(ctx, to as usize)?;
    }
    let steps =
        plan.iter().take(page::items_max(ctx, RingStep::BYTES_MAX)).copied().map(to_wire_step).collect();
    Ok(Payload::Resharding(Resharding { from, to, step_count: count(plan.len()), steps, refusal }))
}

/// The reply has no steps, because the cluster takes them when its nodes are ready.
fn reshard_automatically(
    ctx: &mut Context,
    control: &mut Control,
    from: u32,
    dry_run: bool,
) -> Result<Payload, Reason> {
    if ctx.meta.cluster().version() < Version::RELEASE_0_6 {
        return Err(Reason::UpgradePending);
    }
    let refusal = check_leader(ctx, dry_run)?;
    if !dry_run {
        control.let_ring_grow(ctx);
    }
    let to = from.max(count(ctx.meta.cluster().active_count().min(ctx.rt.config.automatic_vnodes_max)));
    Ok(Payload::Resharding(Resharding { from, to, step_count: to - from, steps: Vec::new(), refusal }))
}

pub(super) fn rebalance(ctx: &mut Context, control: &mut Control, dry_run: bool) -> Result<Payload, Reason> {
    ctx.meta.cluster().topology().ok_or(Reason::NoRing)?;
    let refusal = check_leader(ctx, dry_run)?;
    let plan = control::rebalance_plan(ctx);
    // The plan lists no change of a leader, so an empty one may still leave work.
    if !dry_run {
        control.start_rebalance(ctx);
    }
    let move_count = count(plan.len());
    let mut bytes = page::REPLY_OVERHEAD_BYTES;
    let moves = plan.into_iter().map(|Change { vnode, add, remove }| VnodeMove { vnode, add, remove });
    let moves = moves.take_while(|vnode_move| {
        bytes += vnode_move.encoded_len();
        bytes <= ctx.rt.config.frame_bytes_max
    });
    Ok(Payload::Rebalancing(Rebalancing { move_count, moves: moves.collect(), refusal }))
}

/// Only the cluster Raft leader acquires the lease, so only it can change the ring.
fn check_leader(ctx: &Context, dry_run: bool) -> Result<Str, Reason> {
    refusal((!ctx.raft.leads(CLUSTER)).then_some(Reason::NotLeaseHolder), dry_run)
}

fn to_wire_step(step: reshard::Step) -> RingStep {
    match step {
        reshard::Step::Split { source, vnode, token } => RingStep::Split { vnode, source, token },
        reshard::Step::Merge { vnode, into } => RingStep::Merge { vnode, into },
    }
}
