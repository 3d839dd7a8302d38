//! Stops a stale primary from recreating a deleted replica.
//!
//! A fence is stored in its replica and disappears with it. A primary that returns from a partition could
//! otherwise recreate the replicas of a segment that was sealed empty and deleted, and acknowledge records
//! that no reader will find. The metadata never forgets a seal, so it stands in for the fence:
//!
//! - A primary may not create a replica of a segment that the local metadata shows as sealed.
//! - A peer may not delete a replica until the local metadata shows its segment as sealed.
//!
//! A node that has deleted a replica therefore always knows not to recreate it.

use metadata::vnode::Segment;
use peer::message::replica;
use storage::store::Request;
use types::SegmentId;

use crate::mutants::Mutant;
use crate::node::Node;
use crate::write::range_writer::EPOCH_FIRST;

impl Node {
    /// Returns a refusal if a peer's request would break either rule.
    pub(super) fn guard_replica_request(&self, request: &Request) -> Option<replica::Reply> {
        match request {
            Request::Create { segment, epoch, .. } if *epoch == EPOCH_FIRST => {
                let sealed = self.is_sealed_or_deleted(*segment)
                    && !self.ctx.config.has_mutant(Mutant::RecreateSealed);
                let epoch = EPOCH_FIRST.next();
                sealed.then_some(replica::Reply::Failed(replica::Error::Fenced { epoch }))
            }
            // The peer retries, or orphan GC deletes the replica later.
            Request::Delete { segment } => {
                (!self.is_sealed_or_deleted(*segment)).then_some(replica::Reply::NotServed)
            }
            _ => None,
        }
    }

    /// Whether the local metadata shows the segment as sealed or deleted. False for a segment that it has not
    /// seen yet.
    fn is_sealed_or_deleted(&self, segment: SegmentId) -> bool {
        let vnode = self.ctx.meta.state_for(segment.range.topic);
        if vnode.references_segment(segment) {
            return vnode.segment(segment).is_some_and(|entry: &Segment| !entry.is_active());
        }
        vnode.range(segment.range).is_some_and(|range| segment.seq < range.next_segment_seq)
    }
}
