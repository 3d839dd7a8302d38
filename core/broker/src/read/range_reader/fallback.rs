//! Falls back to the other replicas when a read fails, and decides when records are lost.
//!
//! - A read fails only after it has failed on every replica.
//! - Readers skip records of a sealed segment that every replica reports as corrupt.
//! - Readers also skip records if each replica lacks them or is missing, once a read barrier confirms the
//!   replica set. The metadata keeps the segment, so files that an operator restores are served again.
//! - A replica on a removed node lacks every record: the operator has declared it lost.
//! - The location is the last source. It lacks only the records that its index lists as gaps, or that an operator
//!   has given up.

use std::collections::VecDeque;

use metadata::vnode::Segment;
use storage::format::batch::Batch;
use storage::store;
use storage::store::Damage;
use types::collections::SortedSet;
use types::{NodeId, Offset, SegmentId, limits};

use super::RangeReader;
use super::remote::location_error;
use crate::api::action::LogEvent;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::read::readahead::Key;
use crate::replica::{LOCATION, is_data_corruption, storage_error};
use crate::runtime::tags::Barrier;
use crate::runtime::tags::read::{ReadError, ReadIo};
use crate::runtime::{InternalEvent, ReplicaResponse};
use crate::write::Writer;

/// Maximum number of segments remembered as having missing replicas.
const CONFIRMED_MISSING_MAX: usize = 256;

/// Replica sets in which some replicas were missing and the rest could not serve a read. Stale metadata could
/// explain that, so each set is confirmed before records are skipped.
#[derive(Debug, Default)]
pub(crate) struct MissingReplicas {
    /// The set for which a read barrier is in progress.
    confirming: Option<(SegmentId, Vec<NodeId>)>,
    /// Reads to repeat after that barrier. Each has waiting readers, which bounds their number.
    deferred: SortedSet<(SegmentId, Offset)>,
    /// Sets that were unchanged after a read barrier, oldest first.
    confirmed: VecDeque<(SegmentId, Vec<NodeId>)>,
}

/// The replicas on which one read has failed.
#[derive(Clone, Debug, Default)]
pub(crate) struct FailedReplicas {
    nodes: Vec<NodeId>,
    /// A replica did not reply, and it may have the records.
    any_unreachable: bool,
    any_overloaded: bool,
    /// A replica failed in a way that may be temporary or fixable.
    may_recover: bool,
    /// Number of replicas that do not exist.
    absent: usize,
    /// A replica is on a node that was removed from the cluster.
    any_removed: bool,
    /// The lowest offset at which a corrupt replica becomes readable again.
    resumes: Option<Offset>,
}

/// Why a read failed on every replica.
#[derive(Clone, Debug)]
pub(crate) enum StoreFailure {
    /// A store refused or failed.
    Store(store::Error),
    /// A replica that may have the records is unreachable.
    Unavailable,
    /// The records are now read from the other tier.
    Moved,
    Location(ReadError),
    /// The records are corrupt or absent in every replica.
    Unrecoverable {
        /// The next readable offset.
        resumes: Offset,
    },
}

impl FailedReplicas {
    fn record(&mut self, replica: NodeId, failure: &StoreFailure) {
        use store::Error as E;
        self.nodes.push(replica);
        self.any_overloaded |= matches!(failure, StoreFailure::Store(E::Overloaded));
        match failure {
            StoreFailure::Unavailable => self.any_unreachable = true,
            StoreFailure::Store(E::Damaged(Damage { resume_at: Some(resumes), .. })) => {
                self.resumes = Some(self.resumes.map_or(*resumes, |lowest| lowest.min(*resumes)));
            }
            // The replica ends before the requested offset.
            StoreFailure::Store(E::EndOfData { .. } | E::Quarantined(store::FailReason::Other)) => {}
            // The replica was never sealed and ends at the corruption.
            StoreFailure::Store(E::Damaged(damage)) if is_data_corruption(*damage) => {}
            StoreFailure::Store(E::NoSuchSegment) => self.absent += 1,
            _ => self.may_recover = true,
        }
    }
}

impl RangeReader {
    /// If the records at `from` in a sealed segment are permanently lost, returns the offset that readers
    /// should skip to. Defers the read if that needs confirmation.
    fn unrecoverable_until(
        &mut self,
        ctx: &mut Context,
        segment: SegmentId,
        from: Offset,
        tried: &FailedReplicas,
    ) -> Option<Offset> {
        let entry = ctx.meta.state_for(segment.range.topic).segment(segment)?;
        let end = entry.end().filter(|end| from < *end)?;
        let all_replied =
            !tried.any_unreachable && entry.replicas.iter().all(|node| tried.nodes.contains(node));
        if !all_replied || tried.may_recover {
            return None;
        }
        if entry.remote.is_some() && !tried.nodes.contains(&LOCATION) {
            return None;
        }
        let set = (segment, entry.replicas.clone());
        let missing = &mut self.missing_replicas;
        if (tried.absent == 0 && !tried.any_removed && tried.resumes.is_some())
            || missing.confirmed.contains(&set)
        {
            return Some(tried.resumes.unwrap_or(end));
        }
        // A replica may have moved. Skip only if the read finds the same set again after a read barrier.
        if missing.confirming.is_none() {
            let vnode = ctx.meta.owner_of(segment.range.topic)?;
            missing.confirming = Some(set);
            ctx.barriers.start(&mut ctx.rt, Barrier::ReplicaLookup, SortedSet::from([vnode]));
        }
        if self.has_waiters((segment, from)) {
            self.missing_replicas.deferred.insert((segment, from));
        }
        None
    }

    /// Confirms the pending replica set if the read barrier succeeded and the set is unchanged.
    /// Then repeats or fails the deferred store reads.
    pub(crate) fn on_missing_replica_barrier(&mut self, ctx: &mut Context, writer: &Writer, confirmed: bool) {
        let is_unchanged = |(segment, set): &(SegmentId, Vec<NodeId>)| {
            let entry = ctx.meta.state_for(segment.range.topic).segment(*segment);
            confirmed && entry.is_some_and(|entry| entry.replicas == *set)
        };
        let missing = &mut self.missing_replicas;
        let failed = missing.confirming.as_ref().map(|(segment, _)| *segment).filter(|_| !confirmed);
        missing.confirmed.extend(missing.confirming.take().filter(is_unchanged));
        if missing.confirmed.len() > CONFIRMED_MISSING_MAX {
            missing.confirmed.pop_front();
        }
        let deferred = std::mem::take(&mut missing.deferred).into_iter();
        let (failed, retried): (Vec<_>, _) = deferred.partition(|(segment, _)| failed == Some(*segment));
        for (segment, from) in retried {
            if self.reads_location(ctx, segment) {
                self.finish_store_read(ctx, writer, (segment, from), Err(StoreFailure::Moved));
                continue;
            }
            start_replica_read(ctx, segment, from, limits::READ_WINDOW_BYTES);
        }
        for key in failed {
            self.finish_store_read(ctx, writer, key, Err(StoreFailure::Unavailable));
        }
    }

    /// Returns the result of a store read, unless it is retried on the next replica.
    pub(crate) fn on_replica_read(
        &mut self,
        ctx: &mut Context,
        replica: NodeId,
        segment: SegmentId,
        from: Offset,
        response: ReplicaResponse,
    ) -> Option<Result<Vec<Batch>, StoreFailure>> {
        let key = (segment, from);
        let remote = ctx.meta.segment(segment).and_then(|row| row.remote.as_deref().copied());
        if replica == LOCATION
            && let Some(error) = location_error(&response, self.is_last_copy(&ctx.meta, key))
        {
            self.attempts.remove(&key);
            return Some(Err(remote.map_or(StoreFailure::Moved, |_| StoreFailure::Location(error))));
        }
        let failure = match response {
            ReplicaResponse::Store(store::Reply::Read(batches)) => {
                self.attempts.remove(&key);
                // A replica exists and may move again, so the next miss needs its own confirmation.
                self.missing_replicas.confirmed.retain(|(confirmed, _)| *confirmed != segment);
                return Some(Ok(batches));
            }
            ReplicaResponse::Store(store::Reply::Failed(error)) => StoreFailure::Store(error),
            ReplicaResponse::Store(reply) => {
                StoreFailure::Store(storage_error(format!("unexpected reply to a read: {reply:?}")))
            }
            ReplicaResponse::Unreachable | ReplicaResponse::NoReply => StoreFailure::Unavailable,
        };
        let mut tried = self.attempts.remove(&key).unwrap_or_default();
        if matches!(failure, StoreFailure::Unavailable) && ctx.is_node_gone(replica) {
            tried.nodes.push(replica);
            tried.any_removed = true;
        } else {
            tried.record(replica, &failure);
        }
        // A lagging replica is not an error as long as another replica may have the records.
        let is_lagging = matches!(failure, StoreFailure::Store(store::Error::EndOfData { .. }));
        let next = ctx.next_read_replica(segment, from, &tried.nodes).filter(|_| self.has_waiters(key));
        let Some(next) = next else {
            let any_unreachable = tried.any_unreachable || has_unreachable_replica(ctx, segment);
            let failure = match self.unrecoverable_until(ctx, segment, from, &tried) {
                Some(resumes) => StoreFailure::Unrecoverable { resumes },
                None if self.missing_replicas.deferred.contains(&key) => return None,
                None if any_unreachable && (is_lagging || tried.resumes.is_some()) => {
                    StoreFailure::Unavailable
                }
                None => failure,
            };
            return Some(Err(failure));
        };
        if let StoreFailure::Store(error) = &failure
            && replica == ctx.rt.config.node
            && !is_lagging
            && !ctx.meta.segment(segment).is_some_and(Segment::is_evicted)
        {
            // Another replica will serve the read, but the operator should still learn of the local failure.
            ctx.log(LogEvent::ReadFailed { segment, offset: from, detail: error.to_string() });
            ctx.emit(InternalEvent::ReadFailed(segment));
        }
        // A gap in the upload is a loss only together with the failures of the replicas.
        if next == LOCATION && remote.is_some_and(|remote| !remote.has_gaps) {
            return Some(Err(self.fall_back(ctx, key, tried)));
        }
        self.attempts.insert(key, tried);
        let bytes_max = limits::READ_WINDOW_BYTES;
        ctx.request_replica(
            next,
            ReadIo::Read { segment, from },
            store::Request::Read { segment, from, bytes_max },
        );
        None
    }

    /// Whether the segment is evicted, or each of its replicas has answered that it cannot serve the read.
    pub(super) fn is_last_copy(&self, meta: &Catalog, key @ (segment, from): Key) -> bool {
        let Some(row) = meta.segment(segment).filter(|row| !row.is_evicted()) else { return true };
        let earlier = self.fallbacks.get(&segment).filter(|(_, at, _)| *at == from);
        let tried = self.attempts.get(&key).or(earlier.map(|(.., tried)| tried));
        tried
            .filter(|tried| !tried.any_unreachable && !tried.any_overloaded)
            .is_some_and(|tried| row.replicas.iter().all(|node| tried.nodes.contains(node)))
    }

    fn has_waiters(&self, key: Key) -> bool {
        self.waiters.get(&key).is_some_and(|ids| !ids.is_empty())
    }
}

fn has_unreachable_replica(ctx: &Context, segment: SegmentId) -> bool {
    let entry = ctx.meta.state_for(segment.range.topic).segment(segment);
    entry.is_some_and(|entry| entry.replicas.iter().any(|node| !ctx.rt.liveness.is_up(*node)))
}

/// Starts a read on the preferred replica, local or remote.
pub(super) fn start_replica_read(ctx: &mut Context, segment: SegmentId, from: Offset, bytes_max: usize) {
    let local = ctx.rt.config.node;
    let replica = ctx.next_read_replica(segment, from, &[]).unwrap_or(local);
    ctx.request_replica(
        replica,
        ReadIo::Read { segment, from },
        store::Request::Read { segment, from, bytes_max },
    );
}
