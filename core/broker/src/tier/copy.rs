//! Copies a segment's batches from its replicas into an upload.

use std::ops::Range;

use archive::upload::{Sizes, Writer};
use archive::{ErrorKind, StoreError};
use metadata::vnode::UploadName;
use storage::store::{Reply, Request};
use types::collections::SharedSort;
use types::{NodeId, Offset, SegmentId};

use super::JobContext;
use super::store::JobStore;
use crate::payload;
use crate::replica::{Attempts, Source, Verdict};
use crate::runtime::ReplicaResponse;

/// Small enough to travel at bulk priority.
const READ_BYTES: usize = 512 * 1024;

/// Begins an upload under a new name.
pub(super) async fn writer<'a>(job: &JobContext, store: &'a JobStore, round: u64) -> Writer<'a, JobStore> {
    let random = job.with(|ctx| ctx.rt.random()).await;
    named_writer(job, store, UploadName { random, round }).await
}

pub(super) async fn named_writer<'a>(
    job: &JobContext,
    store: &'a JobStore,
    name: UploadName,
) -> Writer<'a, JobStore> {
    let config = job.with(|ctx| ctx.rt.config.tier).await;
    let sizes = Sizes { block_bytes: config.block_bytes, part_bytes: config.part_bytes };
    Writer::new(store, name, sizes).with_timestamps(payload::declared_timestamp_max)
}

/// Appends the committed `offsets` to the writer's open piece. Both bounds must lie between batches.
/// Stops early if the writer is full.
///
/// A batch becomes a gap only if no replica can ever supply it. After [`ErrorKind::NotFound`], which means that the
/// replicas failed, the writer can go on with another piece. Files that are missing everywhere may be put back, so
/// they count only with `is_missing_lost`.
pub(super) async fn copy(
    job: &JobContext,
    writer: &mut Writer<'_, JobStore>,
    segment: SegmentId,
    replicas: &[NodeId],
    offsets: Range<Offset>,
    is_missing_lost: bool,
) -> Result<(), StoreError> {
    let nodes = replicas.to_vec();
    let are_gone = job.with(move |ctx| nodes.iter().all(|node| ctx.is_node_gone(*node))).await;
    let local = job.with(|ctx| Source::Node(ctx.rt.config.node)).await;
    let mut sources: Vec<Source> = replicas.iter().copied().map(Source::Node).collect();
    sources.shared_sort_by_key(|source| *source != local);
    let mut from = offsets.start;
    let mut attempts = Attempts::new(segment, from);
    while from < offsets.end && !writer.is_full() {
        from = match attempts.verdict_among(&sources, offsets.end) {
            Verdict::Try(source) => {
                let mut response =
                    job.replica(source, Request::Read { segment, from, bytes_max: READ_BYTES }).await;
                let Some(end) = push(writer, &mut response, offsets.end).await? else {
                    attempts = job.record(attempts, source, response).await;
                    continue;
                };
                // The next read starts with the replica that has answered.
                sources.shared_sort_by_key(|other| *other != source);
                end
            }
            Verdict::Lost { until } => {
                writer.skip_to(until);
                until
            }
            Verdict::Confirm { until } if is_missing_lost || are_gone || attempts.any_corrupt() => {
                if job.current_row(segment).await.is_none_or(|row| row.replicas != replicas) {
                    return Err(not_served(segment, from));
                }
                writer.skip_to(until);
                until
            }
            Verdict::Confirm { .. } | Verdict::Later => return Err(not_served(segment, from)),
        };
        attempts = Attempts::new(segment, from);
    }
    Ok(())
}

/// Moves the response's batches to the writer. Returns where they end, or `None` if it had none that fit.
async fn push(
    writer: &mut Writer<'_, JobStore>,
    response: &mut ReplicaResponse,
    end: Offset,
) -> Result<Option<Offset>, StoreError> {
    let ReplicaResponse::Store(Reply::Read(batches)) = response else { return Ok(None) };
    // A replica that missed the seal may hold batches that are not part of the log.
    batches.retain(|batch| batch.header.end_offset() <= end);
    let pushed_end = batches.last().map(|batch| batch.header.end_offset());
    match writer.push(std::mem::take(batches)).await {
        Ok(()) => Ok(pushed_end),
        Err(error) if error.kind == ErrorKind::Corrupt => Ok(None),
        Err(error) => Err(error),
    }
}

fn not_served(segment: SegmentId, from: Offset) -> StoreError {
    StoreError::new(ErrorKind::NotFound, format!("no replica of segment {segment} served offset {from}"))
}
