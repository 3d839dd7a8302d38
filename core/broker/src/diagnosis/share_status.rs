//! Sums up a share group's locks and unfinished records, for `describe_share_group` and `explain group`.

use wire::response::{RecordLock, ShareGroup};
use wire::{Payload, Reason};

use crate::admin::job::{Job, NODE_TIMEOUT};
use crate::admin::{Outcome, ready};
use crate::context::Context;
use crate::groups::GroupKey;
use crate::share_groups::calls::{Inspect, InspectReply, OldestLock, PartitionStatus, QueueStatus, Refusal};

pub(crate) async fn report(job: Job, key: GroupKey) -> Outcome {
    ready(Payload::ShareGroup(inspect(&job, key).await?.map(Box::new)))
}

/// `None` unless the topic has a share group of this name.
pub(in crate::diagnosis) async fn inspect(job: &Job, key: GroupKey) -> Result<Option<ShareGroup>, Reason> {
    let asked = key.clone();
    if !job.with(move |ctx| may_be_share_group(ctx, &asked)).await {
        return Ok(None);
    }
    let topic = key.topic;
    let vnode = job.with(move |ctx| ctx.meta.owner_of(topic)).await.ok_or(Reason::Unavailable)?;
    // A call to this node has no timeout of its own.
    let reply = job.timeout(NODE_TIMEOUT, job.call_leader(vnode, Inspect { key }, NODE_TIMEOUT)).await;
    match reply.flatten() {
        Some((_, InspectReply::Status(status))) => Ok(Some(sum_up(status))),
        Some((_, InspectReply::Refused(Refusal::NoGroup | Refusal::WrongGroupKind))) => Ok(None),
        Some((_, InspectReply::Refused(Refusal::NoTopic | Refusal::Unavailable))) | None => {
            Err(Reason::Unavailable)
        }
    }
}

/// The report on an ordinary group must not depend on a further call. A leader of an older release would not know it.
fn may_be_share_group(ctx: &Context, key: &GroupKey) -> bool {
    let knows_kind = ctx.meta.holds_positions(key.topic)
        || ctx.positions.committed(&ctx.meta, key).is_some_and(|positions| !positions.is_empty());
    if knows_kind { ctx.positions.is_share_group(&ctx.meta, key) } else { ctx.meta.has_share_groups() }
}

fn sum_up(status: QueueStatus) -> ShareGroup {
    let lock = |OldestLock { holder, partition, offset, held_ms }| RecordLock {
        member: holder.member.to_string(),
        partition,
        offset,
        held_ms,
    };
    let mut group = ShareGroup {
        is_topic_full: status.is_topic_full,
        oldest_lock: status.oldest_lock.map(lock),
        dead_letter_failure: status.dead_letter_failure,
        ..ShareGroup::default()
    };
    for partition in &status.partitions {
        group.locked = group.locked.saturating_add(partition.locked);
        group.redeliveries = group.redeliveries.saturating_add(partition.redeliveries);
        group.backing_off = group.backing_off.saturating_add(partition.backing_off);
        group.dead = group.dead.saturating_add(partition.dead);
        group.full_partitions += u32::from(partition.is_full && !can_redeliver(partition));
    }
    group
}

/// Whether an offset below the frontier is free. The limit on locks does not apply to those.
fn can_redeliver(partition: &PartitionStatus) -> bool {
    let taken = [partition.finished, partition.locked, partition.backing_off, partition.dead];
    taken.into_iter().fold(partition.start, u64::saturating_add) < partition.frontier
}
