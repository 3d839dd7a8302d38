//! Asks a replica that missed a lossy seal where it ends, and records its answer. See [`metadata::vnode::Doubt`].
//!
//! Whatever is about to seal or delete such a replica asks it instead, and comes back later. So nothing here has state
//! or retries.

use metadata::vnode::{Command, Testimony};
use replication::sealing::FenceReply;
use replication::status::{Health, ReplicaStatus};
use storage::store::{Error, Reply, Request};
use types::{Epoch, NodeId, Offset, SegmentId};

use super::failover::to_sealing_reply;
use crate::api::action::LogEvent;
use crate::api::repair_log::RepairLogEvent;
use crate::context::Context;
use crate::replica::EPOCH_FIRST;
use crate::runtime::ReplicaResponse;
use crate::runtime::tags::maintenance::{MaintenanceProposal, RepairIo};

/// Asks the replica if it has yet to testify. Returns `true` in that case: it must then stay as it is.
pub(crate) fn ask_if_witness(ctx: &mut Context, segment: SegmentId, node: NodeId) -> bool {
    let is_witness = ctx.meta.state_for(segment.range.topic).doubt_awaiting(segment, node).is_some();
    if is_witness {
        fence(ctx, segment, node, EPOCH_FIRST.next());
    }
    is_witness
}

/// Only the reply to a fence tells of a torn tail, and tells a vanished replica from one that never existed.
fn fence(ctx: &mut Context, segment: SegmentId, node: NodeId, epoch: Epoch) {
    ctx.request_replica(node, RepairIo::Witness(segment), Request::Fence { segment, epoch });
}

pub(super) fn on_reply(ctx: &mut Context, segment: SegmentId, node: NodeId, response: ReplicaResponse) {
    let Some(doubt) = ctx.meta.state_for(segment.range.topic).doubt_awaiting(segment, node) else { return };
    let end = doubt.end;
    if matches!(
        response,
        ReplicaResponse::Unreachable
            | ReplicaResponse::NoReply
            | ReplicaResponse::Store(Reply::Failed(Error::Overloaded))
    ) {
        return;
    }
    // A seal may have truncated a replica, and a corrupt or rebuilt one may have had more.
    let ends_in_time =
        |status: ReplicaStatus| status.end <= end && matches!(status.health, Health::Open | Health::Stopped);
    let testimony = match to_sealing_reply(response) {
        FenceReply::Refused { epoch } => return fence(ctx, segment, node, epoch),
        FenceReply::Missing => Testimony::Confirms,
        FenceReply::Fenced(status) if ends_in_time(status) => Testimony::Confirms,
        FenceReply::Torn(status) if ends_in_time(status) => Testimony::Torn,
        _ => Testimony::Inconclusive,
    };
    ctx.propose(&Command::Testify { segment, node, testimony }, MaintenanceProposal::Testimony(segment, end));
}

pub(crate) fn on_testified(ctx: &mut Context, segment: SegmentId, end: Offset) {
    if ctx.meta.state_for(segment.range.topic).is_loss_withdrawn(segment.range, end) {
        ctx.log(LogEvent::Repair(RepairLogEvent::LossWithdrawn { segment, end }));
    }
}
