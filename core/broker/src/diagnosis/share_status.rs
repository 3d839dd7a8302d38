//! Sums up a share group's locks and unfinished records, for `describe_share_group` and `explain group`.

use std::time::Duration;

use metadata::machine::Version;
use types::WallTime;
use wire::response::{
    BlockedKey, Blocker, DeadLetterTopic, DelayedRecords, KeyOrder, RecordLock, ShareDetails, ShareGroup,
    UnreadableRecord,
};
use wire::{Payload, Reason};

use crate::admin::job::{Job, NODE_TIMEOUT};
use crate::admin::{Outcome, ready};
use crate::api::kafka::share_config::ShareConfig;
use crate::api::session::{Operation, Resource, Session};
use crate::auth;
use crate::context::Context;
use crate::groups::GroupKey;
use crate::metadata::Catalog;
use crate::share_groups::calls::{Inspect, InspectReply, OldestLock, PartitionStatus, QueueStatus, Refusal};
use crate::share_groups::ordered::calls::{
    self as ordered, DelayStatus, Details, DetailsReply, InspectDetails, OrderStatus,
};

pub(crate) async fn report(job: Job, session: Session, key: GroupKey) -> Outcome {
    let name = key.group.clone();
    let mut group = inspect(&job, key).await?;
    if let Some(details) = group.as_mut().and_then(|group| group.details.as_mut())
        && details.dead_letter_topic != DeadLetterTopic::Unset
        && !job.with(move |ctx| shows_configs(ctx, &session, name.as_bytes())).await
    {
        details.dead_letter_topic = DeadLetterTopic::Hidden;
    }
    ready(Payload::ShareGroup(group.map(Box::new)))
}

/// Whether the session may learn the name of the group's dead-letter topic.
pub(super) fn shows_configs(ctx: &Context, session: &Session, group: &[u8]) -> bool {
    auth::authorize(ctx, session, Operation::DescribeConfigs, Resource::Group(group))
}

/// Whether every node knows the details of share groups and the types of groups.
pub(super) fn has_details(meta: &Catalog) -> bool {
    meta.cluster().version() >= Version::RELEASE_0_6
}

/// `None` unless the topic has a share group of this name. The caller must redact the dead-letter topic.
pub(super) async fn inspect(job: &Job, key: GroupKey) -> Result<Option<ShareGroup>, Reason> {
    let asked = key.clone();
    if !job.with(move |ctx| may_be_share_group(ctx, &asked)).await {
        return Ok(None);
    }
    // A call to this node has no timeout of its own.
    match job.timeout(NODE_TIMEOUT, ask_leader(job, key)).await.flatten() {
        Some(Ok(group)) => Ok(Some(group)),
        Some(Err(Refusal::NoGroup | Refusal::WrongGroupKind)) => Ok(None),
        Some(Err(_)) | None => Err(Reason::Unavailable),
    }
}

/// `None` if no leader has answered.
async fn ask_leader(job: &Job, key: GroupKey) -> Option<Result<ShareGroup, Refusal>> {
    let topic = key.topic;
    let vnode = job.with(move |ctx| ctx.meta.owner_of(topic)).await?;
    if !job.with(|ctx| has_details(&ctx.meta)).await {
        return Some(match job.call_leader(vnode, Inspect { key }, NODE_TIMEOUT).await? {
            (_, InspectReply::Status(status)) => Ok(sum_up(status)),
            (_, InspectReply::Refused(refusal)) => Err(refusal),
        });
    }
    let name = key.group.clone();
    let config = job.with(move |ctx| ctx.meta.share_config(&name)).await;
    Some(match job.call_leader(vnode, InspectDetails { key }, NODE_TIMEOUT).await? {
        (_, DetailsReply::Status(details)) => {
            let now = job.with(|ctx| ctx.rt.wall).await;
            let delayed = details.delay.map(|delay| delayed_records(delay, now));
            Ok(ShareGroup { delayed, ..sum_up_details(*details, &config) })
        }
        (_, DetailsReply::Refused(refusal)) => Err(refusal),
    })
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

fn sum_up_details(Details { status, dead_total, order, .. }: Details, config: &ShareConfig) -> ShareGroup {
    let mut group = sum_up(status);
    if let Some(order) = &order {
        group.full_partitions = order.full_partitions;
    }
    let dead_letter_topic = match &config.dead_letters {
        Some(target) => DeadLetterTopic::Named(target.topic.as_str().to_owned()),
        None => DeadLetterTopic::Unset,
    };
    let key_order = order.map(|order| key_order(order, config.lock_duration));
    ShareGroup { details: Some(ShareDetails { dead_total, dead_letter_topic, key_order }), ..group }
}

fn delayed_records(delay: DelayStatus, now: WallTime) -> DelayedRecords {
    DelayedRecords {
        waiting: delay.waiting,
        next_due_ms: delay.next_due.map(|due| due.0.saturating_sub(now.0)),
        is_holding_back: delay.is_holding_back,
        unreadable: delay.unreadable.map(unreadable),
    }
}

fn unreadable(ordered::Unreadable { partition, offset }: ordered::Unreadable) -> UnreadableRecord {
    UnreadableRecord { partition, offset }
}

fn key_order(order: OrderStatus, lock_duration: Duration) -> KeyOrder {
    KeyOrder {
        waiting: order.waiting,
        ready: order.ready,
        is_lookahead_full: order.is_lookahead_full,
        unreadable: order.unreadable.map(unreadable),
        blocked_keys: order.blocked_keys.into_iter().map(|key| blocked_key(key, lock_duration)).collect(),
    }
}

fn blocked_key(key: ordered::BlockedKey, lock_duration: Duration) -> BlockedKey {
    let is_stuck = key.is_stuck(lock_duration);
    let ordered::BlockedKey { partition, offset, waiting, deliveries, state } = key;
    let state = match state {
        ordered::Blocker::Held { member, held_ms } => Blocker::Held { member: member.to_string(), held_ms },
        ordered::Blocker::BackingOff => Blocker::BackingOff,
        ordered::Blocker::Dead => Blocker::Dead,
        ordered::Blocker::Ready => Blocker::Ready,
    };
    BlockedKey { partition, offset, waiting, deliveries, state, is_stuck }
}
