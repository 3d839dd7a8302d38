//! Reads from the location, which may take seconds or hang. No caller holds memory while it waits for that.

use std::task::Poll;
use std::time::Duration;

use storage::store::{Error, Reply, Request};
use types::{Instant, Offset, SegmentId};

use super::fallback::StoreFailure;
use super::{Found, RangeReader, ReadResult, stored_bytes};
use crate::context::Context;
use crate::read::Caller;
use crate::read::readahead::Key;
use crate::replica::{Attempts, Source};
use crate::runtime::ReplicaResponse;
use crate::runtime::tags::read::{ReadError, ReadIo};
use crate::write::Writer;

/// How long reads go straight to the location after all of a segment's replicas have failed one.
const FALLBACK_PERIOD: Duration = Duration::from_secs(2);

/// A period in which a segment is read from the location although it has replicas.
#[derive(Debug)]
pub(super) struct Fallback {
    until: Instant,
    /// The offset at which the replicas failed.
    pub(super) from: Offset,
    pub(super) tried: Attempts,
}

impl RangeReader {
    pub(super) fn reads_location(&self, ctx: &Context, segment: SegmentId) -> bool {
        let row = ctx.meta.segment(segment).filter(|row| row.remote.is_some());
        let falls_back = || self.fallbacks.get(&segment).is_some_and(|fallback| fallback.until > ctx.rt.now);
        row.is_some_and(|row| row.is_evicted() || falls_back())
    }

    /// Has the waiting reads start again, at the location.
    pub(super) fn fall_back(&mut self, ctx: &Context, (segment, from): Key, tried: Attempts) -> StoreFailure {
        self.fallbacks.retain(|_, fallback| fallback.until > ctx.rt.now);
        self.fallbacks.insert(segment, Fallback { until: ctx.rt.now.plus(FALLBACK_PERIOD), from, tried });
        StoreFailure::Moved
    }

    pub(super) fn read_location(
        &mut self,
        ctx: &mut Context,
        writer: &Writer,
        caller: &mut Caller,
        key @ (segment, from): Key,
    ) -> Poll<ReadResult> {
        let bytes_max = caller.window_bytes;
        let wake = ReadIo::Downloaded(segment.range);
        let wake = caller.skips_downloads.then_some(wake.into());
        match ctx.replicas.remote.poll(&mut ctx.rt, &ctx.meta, key, bytes_max, wake) {
            Some(ReplicaResponse::Store(Reply::Read(batches))) => {
                let bytes = stored_bytes(&batches);
                caller.uninterrupted_bytes += bytes;
                self.budget.on_batches_read(segment.range.topic, &batches);
                let found = self.committed_batches(ctx, writer, key, batches.into(), bytes);
                return Poll::Ready(found.unwrap_or(Err(ReadError::Unavailable)));
            }
            Some(response) => {
                if let Some(error) = location_error(&response, self.is_last_copy(&ctx.meta, key)) {
                    return Poll::Ready(Err(error));
                }
            }
            None if caller.skips_downloads => return Poll::Ready(Err(ReadError::Downloading)),
            None if !caller.allowance.may_queue() => return Poll::Ready(Ok(Found::OverBudget)),
            None => {}
        }
        if !self.waiters.contains_key(&key) {
            let request = Request::Read { segment, from, bytes_max };
            ctx.request_replica(Source::Location, ReadIo::Read { segment, from }, request);
        }
        self.waiters.entry(key).or_default().push(caller.tag);
        Poll::Pending
    }
}

/// `None` for a success, and for batches that were lost before their upload, or given up since. No other
/// response of the location proves a loss, because an operator can bring an object back.
///
/// `ObjectUnreadable` ends consumers and suggests giving the records up, so it is only for their last copy.
pub(crate) fn location_error(response: &ReplicaResponse, is_last_copy: bool) -> Option<ReadError> {
    match response {
        ReplicaResponse::Store(
            Reply::Read(_) | Reply::OffsetForTime(_) | Reply::Failed(Error::Damaged(_)),
        ) => None,
        ReplicaResponse::Store(Reply::Failed(Error::Overloaded)) => Some(ReadError::Overloaded),
        ReplicaResponse::Store(_) if !is_last_copy => Some(ReadError::Unavailable),
        ReplicaResponse::Store(_) => Some(ReadError::ObjectUnreadable),
        ReplicaResponse::Unreachable | ReplicaResponse::NoReply => Some(ReadError::ObjectStoreUnavailable),
    }
}
