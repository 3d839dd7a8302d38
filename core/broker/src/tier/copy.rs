//! Copies a segment's batches from its replicas into an upload.

use std::ops::Range;

use archive::upload::{Sizes, Writer};
use archive::{ErrorKind, StoreError};
use metadata::vnode::UploadName;
use storage::store::{Error, FailReason, Reply, Request};
use types::collections::SharedSort;
use types::{NodeId, Offset, SegmentId};

use super::JobContext;
use super::jobs::JobStore;
use crate::payload;
use crate::replica::is_data_corruption;

/// Small enough to travel at bulk priority.
const READ_BYTES: usize = 512 * 1024;

/// Begins an upload under a new name.
pub(super) async fn writer<'a>(job: &JobContext, store: &'a JobStore, round: u64) -> Writer<'a, JobStore> {
    let (random, config) = job.with(|ctx| (ctx.rt.random(), ctx.rt.config.tier)).await;
    let sizes = Sizes { block_bytes: config.block_bytes, part_bytes: config.part_bytes };
    Writer::new(store, UploadName { random, round }, sizes).with_timestamps(payload::declared_timestamp_max)
}

/// Appends the committed `offsets` to the writer's open piece. Both bounds must lie between batches.
///
/// A batch becomes a gap only if no replica can ever supply it. After [`ErrorKind::NotFound`], which means that the
/// replicas failed, the writer can go on with another piece. Files that are missing everywhere may only have moved, so
/// they count only with `is_missing_lost`.
pub(super) async fn copy(
    job: &JobContext,
    writer: &mut Writer<'_, JobStore>,
    segment: SegmentId,
    replicas: &[NodeId],
    offsets: Range<Offset>,
    is_missing_lost: bool,
) -> Result<(), StoreError> {
    let mut from = offsets.start;
    let mut sources = replicas.to_vec();
    let mut sources = job
        .with(move |ctx| {
            sources.retain(|node| !ctx.is_node_gone(*node));
            sources.shared_sort_by_key(|node| *node != ctx.rt.config.node);
            sources
        })
        .await;
    'batches: while from < offsets.end {
        let mut is_damaged = (is_missing_lost || sources.is_empty()) && !replicas.is_empty();
        let mut gap_end = offsets.end;
        let mut may_exist = false;
        for _ in 0..sources.len() {
            let read = Request::Read { segment, from, bytes_max: READ_BYTES };
            match job.replica(sources[0], read).await.into_store_reply() {
                Reply::Read(mut batches) => {
                    // A replica that missed the seal may hold batches that are not part of the log.
                    batches.retain(|batch| batch.header.end_offset() <= offsets.end);
                    match (batches.last().map(|it| it.header.end_offset()), writer.push(batches).await) {
                        (Some(end), Ok(())) => {
                            from = end;
                            continue 'batches;
                        }
                        (_, Err(error)) if error.kind != ErrorKind::Corrupt => return Err(error),
                        _ => may_exist = true,
                    }
                }
                Reply::Failed(Error::Damaged(damage)) if is_data_corruption(damage) => {
                    is_damaged = true;
                    gap_end = damage.resume_at.map_or(gap_end, |at| at.min(gap_end));
                }
                Reply::Failed(
                    Error::NoSuchSegment | Error::EndOfData { .. } | Error::Quarantined(FailReason::Other),
                ) => {}
                _ => may_exist = true,
            }
            sources.rotate_left(1);
        }
        if may_exist || !is_damaged || gap_end <= from {
            return Err(StoreError::new(
                ErrorKind::NotFound,
                format!("no replica of segment {segment} served offset {from}"),
            ));
        }
        writer.skip_to(gap_end);
        from = gap_end;
    }
    Ok(())
}
