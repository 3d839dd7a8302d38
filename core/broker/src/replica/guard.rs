//! Stops a stale primary from recreating a deleted replica.
//!
//! A fence is stored in its replica and disappears with it. A primary that returns from a partition could
//! otherwise recreate the replicas of a segment that was sealed empty and deleted, and acknowledge records
//! that no reader will find. The metadata never forgets a seal, so it stands in for the fence:
//!
//! - A primary may not create a replica of a segment that the local metadata shows as sealed.
//! - Nor may it create one of a deleted topic, whose name may belong to a new topic by now.
//! - A peer may not delete a replica until the local metadata shows its segment as sealed.
//!
//! A node that has deleted a replica therefore always knows not to recreate it.

use peer::message::replica::{Error, Reply};
use storage::store::Request;
use types::{SegmentId, TopicId};

use super::EPOCH_FIRST;
use crate::metadata::Catalog;

/// Refuses a peer's request that would break these rules.
pub(super) fn check(meta: &Catalog, request: &Request) -> Result<(), Reply> {
    match *request {
        Request::Create { segment, epoch: EPOCH_FIRST, .. } if is_sealed_or_deleted(meta, segment) => {
            Err(Reply::Failed(Error::Fenced { epoch: EPOCH_FIRST.next() }))
        }
        // The primary retries until it learns of the deletion, or this node of the topic.
        Request::Create { segment, epoch: EPOCH_FIRST, rebuilding, .. }
            if may_be_deleted(meta, segment.range.topic, rebuilding) =>
        {
            Err(Reply::NotServed)
        }
        // A stale primary's own failover would leave orphans.
        Request::Create { segment, epoch, .. }
            if epoch > EPOCH_FIRST && meta.has_tombstone(segment.range.topic) =>
        {
            Err(Reply::NotServed)
        }
        // The peer retries, or orphan GC deletes the replica later.
        Request::Delete { segment } if !is_sealed_or_deleted(meta, segment) => Err(Reply::NotServed),
        _ => Ok(()),
    }
}

/// Whether the local metadata shows the segment as sealed or deleted. False for a segment that it has not
/// seen yet.
fn is_sealed_or_deleted(meta: &Catalog, segment: SegmentId) -> bool {
    let vnode = meta.state_for(segment.range.topic);
    if vnode.references_segment(segment) {
        return vnode.segment(segment).is_some_and(|entry| !entry.is_active());
    }
    vnode.was_allocated(segment)
}

/// Whether the topic is unlisted, although this node may have known it. A restart can lose the route and the
/// tombstone, so a former replica counts too. Any other unlisted topic is taken to be new.
fn may_be_deleted(meta: &Catalog, topic: TopicId, had_replica: bool) -> bool {
    meta.stored(topic).is_none()
        && (had_replica
            || meta.owner_of(topic).is_some()
            || meta.has_tombstone(topic)
            || meta.may_lack_tombstone(topic))
}
