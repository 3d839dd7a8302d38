//! The admin requests that list and give up a topic's unreadable records.

use metadata::machine::Version;
use metadata::vnode::{Command, LossStep};
use types::{AcceptedLoss, LostOffsets, OpenGap, RangeId, TopicId};
use wire::{Payload, Reason, Str};

use super::{Outcome, propose, ready, resolve_topic};
use crate::api::event::RequestId;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::read::{Reader, loss_token, stops_at_losses};
use crate::runtime::tags::admin::TopicChange;

/// A restore names its uploads with the round that is this far ahead.
const RESTORE_HORIZON_MS: u128 = 7 * 24 * 3600 * 1000;

pub(crate) fn list_gaps(meta: &Catalog, reader: &Reader, topic: &Str) -> Outcome {
    let mut gaps = reader.open_gaps(meta, resolve_topic(meta, topic)?);
    gaps.truncate(OpenGap::LIST_MAX);
    ready(Payload::Gaps(gaps))
}

/// Refuses offsets that are not lost, because their acceptance would hide a later loss.
pub(crate) fn accept_gaps(
    ctx: &mut Context,
    reader: &Reader,
    id: RequestId,
    topic: &Str,
    offsets: Vec<LostOffsets>,
) -> Outcome {
    let topic = resolve_topic(&ctx.meta, topic)?;
    let vnode = ctx.meta.state_for(topic);
    if !stops_at_losses(&ctx.meta) {
        return Err(Reason::UpgradePending);
    }
    // The vnode follows a finalized cluster in a moment.
    if vnode.version() < Version::RELEASE_0_7 {
        return Err(Reason::Unavailable);
    }
    let open = reader.open_gaps(&ctx.meta, topic);
    // A retry after a lost reply finds its gaps accepted.
    let is_lost = |lost: &LostOffsets| {
        open.binary_search_by_key(lost, |gap| gap.lost).is_ok()
            || vnode.is_loss_recorded(RangeId { topic, seq: lost.range }, lost.offsets())
    };
    if offsets.len() > OpenGap::LIST_MAX || !offsets.iter().all(is_lost) {
        return Err(Reason::NoSuchLoss);
    }
    let command = Command::ChangeLosses { topic, step: LossStep::Accepted, offsets };
    propose(ctx, id, &command, TopicChange::Configure)
}

pub(crate) fn serve(ctx: &mut Context, id: RequestId, topic: &Str, loss: AcceptedLoss) -> Outcome {
    let topic = resolve_topic(&ctx.meta, topic)?;
    let is_possible = match loss {
        AcceptedLoss::Nothing => true,
        AcceptedLoss::Objects { round } => u128::from(round) <= upload_round_max(ctx, topic),
        AcceptedLoss::Batches { token } => {
            let vnode = ctx.meta.state_for(topic);
            let mut segments = vnode.ranges_of(topic).flat_map(|(range, _)| vnode.segments_of(range));
            segments.any(|(segment, _)| loss_token(segment) == token)
        }
    };
    if !is_possible {
        return Err(Reason::NoSuchLoss);
    }
    propose(ctx, id, &Command::AcceptLoss { topic, loss }, TopicChange::Configure)
}

/// Accepting the loss of a later round than this would give up only objects that are not written yet.
fn upload_round_max(ctx: &Context, topic: TopicId) -> u128 {
    let vnode = ctx.meta.state_for(topic);
    let next = ctx.meta.cluster().tier().next_round();
    // Folded rows hide their uploads' rounds. Restored rows are the oldest, though, and the oldest is unfolded.
    let mut rows = vnode.ranges_of(topic).flat_map(|(range, _)| vnode.segments_of(range));
    let is_ahead = rows.any(|(_, row)| row.remote.as_ref().is_some_and(|it| it.upload.round > next));
    let ahead = RESTORE_HORIZON_MS.div_ceil(ctx.rt.config.settings().backup_interval.as_millis().max(1));
    u128::from(next) + if is_ahead { ahead } else { 0 }
}
