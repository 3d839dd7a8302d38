//! Falls back to the other sources when a read fails, and acts on the [`Verdict`].
//!
//! The metadata keeps the segment of lost records, so files that an operator restores are served again.

use std::collections::VecDeque;

use metadata::vnode::Segment;
use storage::format::batch::Batch;
use storage::store;
use types::collections::SortedSet;
use types::{NodeId, Offset, SegmentId, limits};

use super::RangeReader;
use super::remote::location_error;
use crate::api::action::LogEvent;
use crate::context::Context;
use crate::metadata::Catalog;
use crate::read::readahead::Key;
use crate::replica::{Attempts, SegmentRead, Source, Verdict, storage_error};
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
        /// Whether a replica still has their bytes, but cannot decode them.
        is_corrupt: bool,
    },
}

impl RangeReader {
    /// Whether a read barrier has confirmed the segment's replica set. If not, defers the read until one has run.
    fn confirm_replica_set(&mut self, ctx: &mut Context, key @ (segment, _): Key) -> bool {
        let Some(row) = ctx.meta.segment(segment) else { return false };
        let set = (segment, row.replicas.clone());
        let missing = &mut self.missing_replicas;
        if missing.confirmed.contains(&set) {
            return true;
        }
        if missing.confirming.is_none() {
            let Some(vnode) = ctx.meta.owner_of(segment.range.topic) else { return false };
            missing.confirming = Some(set);
            ctx.barriers.start(&mut ctx.rt, Barrier::ReplicaLookup, SortedSet::from([vnode]));
        }
        if self.has_waiters(key) {
            self.missing_replicas.deferred.insert(key);
        }
        false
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
        if let Some(set) = missing.confirming.take()
            && is_unchanged(&set)
        {
            missing.confirmed.push_back(set);
        }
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
        source: Source,
        segment: SegmentId,
        from: Offset,
        response: ReplicaResponse,
    ) -> Option<Result<Vec<Batch>, StoreFailure>> {
        let key = (segment, from);
        let is_uploaded = ctx.meta.segment(segment).is_some_and(|row| row.remote.is_some());
        if source == Source::Location
            && let Some(error) = location_error(&response, self.is_last_copy(&ctx.meta, key))
        {
            self.attempts.remove(&key);
            return Some(Err(if is_uploaded { StoreFailure::Location(error) } else { StoreFailure::Moved }));
        }
        let failure = match response {
            ReplicaResponse::Store(store::Reply::Read(batches)) => {
                self.attempts.remove(&key);
                // A replica exists and may move again, so the next miss needs its own confirmation.
                self.missing_replicas.confirmed.retain(|(confirmed, _)| *confirmed != segment);
                return Some(Ok(batches));
            }
            ReplicaResponse::Store(store::Reply::Failed(ref error)) => StoreFailure::Store(error.clone()),
            ReplicaResponse::Store(ref reply) => {
                StoreFailure::Store(storage_error(format!("unexpected reply to a read: {reply:?}")))
            }
            ReplicaResponse::Unreachable | ReplicaResponse::NoReply => StoreFailure::Unavailable,
        };
        let mut tried = self.attempts.remove(&key).unwrap_or(Attempts::new(segment, from));
        tried.record(&ctx.rt, &ctx.meta, source, &response);
        self.try_next_source(ctx, key, source, failure, tried).map(Err)
    }

    /// Acts on the verdict after `source` has failed. Returns why the read has failed, unless it goes on.
    fn try_next_source(
        &mut self,
        ctx: &mut Context,
        key @ (segment, from): Key,
        source: Source,
        failure: StoreFailure,
        tried: Attempts,
    ) -> Option<StoreFailure> {
        // A lagging replica is not an error as long as another replica may have the records.
        let is_lagging = matches!(failure, StoreFailure::Store(store::Error::EndOfData { .. }));
        // Nor is a missing one. A node that was cut off as the segment opened is listed for it until the repair.
        let is_missing = matches!(failure, StoreFailure::Store(store::Error::NoSuchSegment));
        let verdict = ctx.verdict(&tried);
        let is_confirmed = matches!(verdict, Verdict::Confirm { .. }) && self.confirm_replica_set(ctx, key);
        let next = match verdict {
            Verdict::Try(next) if self.has_waiters(key) => next,
            Verdict::Lost { until } => {
                return Some(StoreFailure::Unrecoverable { resumes: until, is_corrupt: tried.any_corrupt() });
            }
            Verdict::Confirm { until } if is_confirmed => {
                return Some(StoreFailure::Unrecoverable { resumes: until, is_corrupt: tried.any_corrupt() });
            }
            _ if self.missing_replicas.deferred.contains(&key) => return None,
            _ if (is_lagging || is_missing || tried.any_corrupt())
                && (tried.any_unanswered() || has_unreachable_replica(ctx, segment)) =>
            {
                if is_missing {
                    // A stale segment is then sealed sooner.
                    ctx.emit(InternalEvent::ReadFailed(segment));
                }
                return Some(StoreFailure::Unavailable);
            }
            _ => return Some(failure),
        };
        if let StoreFailure::Store(error) = &failure
            && source == Source::Node(ctx.rt.config.node)
            && !is_lagging
            && !ctx.meta.segment(segment).is_some_and(Segment::is_evicted)
        {
            if !is_missing {
                // Another replica will serve the read, but the operator should still learn of the local failure.
                ctx.log(LogEvent::ReadFailed { segment, offset: from, detail: error.to_string() });
            }
            ctx.emit(InternalEvent::ReadFailed(segment));
        }
        let remote = ctx.meta.segment(segment).and_then(|row| row.remote.as_deref());
        // A gap in the upload is a loss only together with the failures of the replicas.
        if next == Source::Location && remote.is_some_and(|remote| !remote.has_gaps) {
            return Some(self.fall_back(ctx, key, tried));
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
        let earlier = self.fallbacks.get(&segment).filter(|fallback| fallback.from == from);
        let tried = self.attempts.get(&key).or(earlier.map(|fallback| &fallback.tried));
        tried.is_some_and(|tried| tried.have_answered(&row.replicas))
    }

    fn has_waiters(&self, key: Key) -> bool {
        self.waiters.get(&key).is_some_and(|ids| !ids.is_empty())
    }
}

fn has_unreachable_replica(ctx: &Context, segment: SegmentId) -> bool {
    let entry = ctx.meta.state_for(segment.range.topic).segment(segment);
    let may_return = |node: &NodeId| !ctx.rt.liveness.is_up(*node) && !ctx.is_node_gone(*node);
    entry.is_some_and(|entry| entry.replicas.iter().any(may_return))
}

/// Starts a read on the preferred replica, local or remote.
pub(super) fn start_replica_read(ctx: &mut Context, segment: SegmentId, from: Offset, bytes_max: usize) {
    let first = ctx.first_source(segment, from);
    let tag = ReadIo::Read { segment, from };
    let read = SegmentRead { segment, from, bytes_max };
    ctx.replicas.read_nearby(&mut ctx.rt, &ctx.meta, first, tag.into(), read);
}
