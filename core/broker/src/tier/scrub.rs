//! Finds missing and corrupt uploads. A row that still has replicas is then detached, and uploaded again.

use archive::StoreError;
use archive::object::is_damage;
use archive::upload::{get, read_block, read_index};
use metadata::vnode::{Remote, Span};
use types::collections::SortedMap;
use types::{SegmentId, VnodeId};

use super::store::JobStore;
use super::{Env, JobContext, detach, scan};
use crate::api::action::LogEvent;
use crate::api::tier::TierLog;

const DAMAGED_MAX: usize = 1024;

/// The damaged uploads of rows that have replicas.
pub(super) type Damaged = SortedMap<SegmentId, Remote>;

/// Reads one random block per interval in each vnode that this node leads.
pub(super) async fn run(job: JobContext) {
    while let Some(interval) = job.with(|ctx| ctx.rt.config.tier.scrub_interval).await {
        job.sleep(interval).await;
        for (_, state) in job.with(|ctx| scan::led_states(ctx)).await {
            let [row, block] = job.with(|ctx| [ctx.rt.random() as usize, ctx.rt.random() as usize]).await;
            let Some(row) = row.checked_rem(state.all_tier_totals().remote_rows) else { continue };
            let pick = move || {
                let (id, row) = state.segments().filter(|(_, it)| it.remote.is_some()).nth(row)?;
                Some((id, *row.remote.clone()?, row.clone()))
            };
            let Some((id, remote, row)) = job.compute(pick).await else { continue };
            if remote.has_gaps {
                // An operator may have put an intact replica back.
                detach::detach(&job, id, row).await;
            }
            inspect(&job, id, remote, Some(block)).await;
        }
    }
}

/// Follows up on a part that the sweep has missed.
pub(super) async fn check(job: &JobContext, vnode: VnodeId, segment: SegmentId) {
    if let Some(remote) =
        job.with(move |ctx| ctx.meta.vnode_state(vnode).segment(segment)?.remote.clone()).await
    {
        is_stored(job, segment, *remote).await;
    }
}

/// Whether the index is intact and no part is missing or short. `None` if that is unknown.
pub(super) async fn is_stored(job: &JobContext, segment: SegmentId, remote: Remote) -> Option<bool> {
    inspect(job, segment, remote, None).await
}

async fn inspect(
    job: &JobContext,
    segment: SegmentId,
    remote: Remote,
    sample: Option<usize>,
) -> Option<bool> {
    let store = job.store(job.with(|ctx| ctx.meta.cluster().tier().location().map(str::to_owned)).await?);
    let mut result = read(&store, remote, sample).await;
    // The damage may have been in the download.
    if result.as_ref().is_err_and(is_damage) {
        result = read(&store, remote, sample).await;
    }
    let Err(error) = result else { return Some(true) };
    let error = Some(error).filter(is_damage)?.detail;
    let vnode = job.with(move |ctx| ctx.meta.owner_of(segment.range.topic)).await?;
    job.barrier(vec![vnode]).await.then_some(())?;
    job.with_env(move |Env { ctx, state, .. }| {
        let row = ctx.meta.segment(segment).filter(|row| row.remote.as_deref() == Some(&remote))?;
        let has_replicas = !row.is_evicted();
        if has_replicas && state.damaged.len() < DAMAGED_MAX {
            state.damaged.insert(segment, remote);
        }
        ctx.rt.tier_stats.damaged += 1;
        ctx.log(LogEvent::Tier(TierLog::Damaged { segment, error, has_replicas }));
        Some(false)
    })
    .await
}

/// Reads the index, the segment's last byte in each earlier part, and the block that `sample` selects.
async fn read(store: &JobStore, mut remote: Remote, sample: Option<usize>) -> Result<(), StoreError> {
    let mut random = sample.unwrap_or(0);
    for _ in 0..remote.depth {
        let rows = archive::list::read(store, &remote).await?;
        let Some(inner) = pick(&rows, &mut random).and_then(|(_, row)| row.remote.as_deref()) else {
            return Ok(());
        };
        remote = *inner;
        if remote.depth == 0 {
            break;
        }
    }
    let blocks = read_index(store, &remote).await?.blocks;
    let mut last_spans = SortedMap::from_iter(blocks.iter().map(|block| (block.span.part, block.span)));
    last_spans.remove(&remote.index.part);
    for span in last_spans.into_values() {
        get(
            store,
            remote.upload,
            Span { position: span.position.saturating_add(span.len - 1), len: 1, ..span },
        )
        .await?;
    }
    if let Some(block) = sample.and(pick(&blocks, &mut random)) {
        read_block(store, &remote, block, remote.seed).await?;
    }
    Ok(())
}

/// Uses up some of the digits of `random`.
fn pick<'a, T>(items: &'a [T], random: &mut usize) -> Option<&'a T> {
    let at = random.checked_rem(items.len())?;
    *random /= items.len();
    items.get(at)
}
