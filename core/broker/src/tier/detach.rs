//! Clears a row's `remote` once its replicas are verified: to finish a recall, or to replace a damaged upload.

use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt as _};
use metadata::vnode::{AttachRemote, Command, RemoteChange, Segment};
use storage::store::{Error, Reply, Request};
use types::codec::Codec;
use types::collections::SortedMap;
use types::{SegmentId, limits};

use super::JobContext;
use crate::api::action::LogEvent;
use crate::api::tier::TierLog;
use crate::jobs::calls::Call;
use crate::maintenance::quarantine_replica;
use crate::replica::Source;

const VERIFY_TIMEOUT: Duration = Duration::from_secs(120);
const CONCURRENCY: usize = 2;

/// Asks a node whether its replica is intact. The reply is `None` if it has none to rely on.
///
/// A plain `Verify` would not do: a node whose metadata still shows the eviction is about to delete its replica.
#[derive(Debug, Codec)]
pub(super) struct Confirm(SegmentId);

impl Call for Confirm {
    const KIND: u8 = 3;
    type Host = super::Tier;
    type Reply = Option<bool>;

    async fn serve(self, job: &JobContext) -> Option<bool> {
        let Self(segment) = self;
        let vnode = job.with(move |ctx| ctx.meta.owner_of(segment.range.topic)).await?;
        job.barrier(vec![vnode]).await.then_some(())?;
        let (node, row) = job.with(move |ctx| (ctx.rt.config.node, ctx.meta.segment(segment).cloned())).await;
        let row = row.filter(|row| row.replicas.contains(&node))?;
        let reply = job.replica(node, Request::Verify { segment }).await;
        let Reply::Verified(report) = reply.into_store_reply() else { return None };
        if report.damage.is_some() && row.is_uploaded() {
            job.with(move |ctx| quarantine_replica(ctx, node, segment)).await;
        }
        Some(
            report.damage.is_none()
                && (report.records, report.bytes) == (row.end()?.since(row.start), row.sealed_bytes()),
        )
    }
}

pub(super) async fn detach_all(job: JobContext, rows: SortedMap<SegmentId, Segment>) {
    stream::iter(rows).for_each_concurrent(CONCURRENCY, |(id, row)| detach(&job, id, row)).await;
}

pub(super) async fn detach(job: &JobContext, segment: SegmentId, row: Segment) {
    let nodes = row.replicas.clone();
    let (is_recalled, are_up) = job
        .with(move |ctx| {
            (ctx.meta.is_recalled(segment.range.topic), nodes.iter().all(|node| ctx.rt.liveness.is_up(*node)))
        })
        .await;
    if is_recalled && !are_up {
        return;
    }
    let replies =
        join_all(row.replicas.iter().map(|node| job.call(*node, Confirm(segment), VERIFY_TIMEOUT))).await;
    let mut replies = replies.into_iter().map(Option::flatten);
    let is_safe = match is_recalled {
        true if replies.clone().any(|reply| reply.is_none()) => false,
        // An upload with gaps was made from these replicas, and they never left.
        true if !row.is_uploaded() || replies.clone().all(|reply| reply == Some(true)) => true,
        true => check_survivors(job, segment, &row).await.is_some(),
        false => replies.any(|reply| reply == Some(true)),
    };
    let rows = [(segment.seq, RemoteChange { expected: row.remote.map(|it| *it), remote: None })].into();
    let command = Command::AttachRemote(AttachRemote { round: 0, range: segment.range, rows });
    if is_safe && job.propose(command).await.is_ok() && is_recalled {
        job.with(move |ctx| ctx.log(LogEvent::Tier(TierLog::Recalled { segment }))).await;
    }
}

/// Passes if the replicas lack only batches that the upload has lost too, and that an operator has given up.
async fn check_survivors(job: &JobContext, segment: SegmentId, row: &Segment) -> Option<()> {
    let remote = *row.remote.as_deref()?;
    job.with(move |ctx| ctx.meta.accepts_loss_in(segment.range.topic, &remote)).await.then_some(())?;
    for &node in &row.replicas {
        let mut from = row.start;
        while from < row.end()? {
            let read = move || Request::Read { segment, from, bytes_max: limits::BACKFILL_READ_BYTES };
            from = match job.replica(node, read()).await.into_store_reply() {
                Reply::Read(batches) => batches.last()?.header.end_offset(),
                _ => match job.replica(Source::Location, read()).await.into_store_reply() {
                    Reply::Failed(Error::Damaged(damage)) => damage.resume_at?,
                    _ => return None,
                },
            };
        }
    }
    Some(())
}
